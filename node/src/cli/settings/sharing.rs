//! The settings that open a node to other people: its page for the lab, and the users of this machine.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use server::{LabConfig, SHARED_SOCKET, Users};

use super::network::certificate;
use super::{SOCKET_VARIABLE, Setting, SettingSources};
use crate::cli::args::{StartArgs, address};
use crate::cli::error::CliError;

impl SettingSources<'_> {
    /// The address and the certificate of the page for the lab.
    pub(super) fn page(
        &self,
        addr: Option<toml::Value>,
        cert: Option<PathBuf>,
        key: Option<PathBuf>,
    ) -> Result<Setting<Option<LabConfig>>, CliError> {
        let parse = |text: &str| {
            let certificate = certificate("page", cert.as_deref(), key.as_deref())?;
            Ok(LabConfig { addr: address(text, Ipv4Addr::UNSPECIFIED.into())?, certificate })
        };
        self.cap("page", None, ("", "FNODE_PAGE"), parse, addr)
    }

    /// The other users of this machine with access to the node, and the path of their socket.
    pub(super) fn sharing(
        &self,
        args: &StartArgs,
        users: Option<Vec<String>>,
        socket: Option<PathBuf>,
    ) -> Result<(Setting<Users>, Setting<PathBuf>), CliError> {
        let names = ("--users", "FNODE_USERS");
        let in_file = users.map(|users| users.join(",").parse());
        let users = self.pick("users", args.users.clone().map(Ok), names, str::parse, in_file, Users::default)?;
        let whole = |path: &Path| match path.is_absolute() {
            true => Ok(path.to_owned()),
            false => Err("write the absolute path of a socket".to_owned()),
        };
        let parse = |text: &str| whole(Path::new(text));
        let in_file = socket.map(|path| whole(&path));
        let socket =
            self.pick("socket", None, ("", SOCKET_VARIABLE), parse, in_file, || PathBuf::from(SHARED_SOCKET))?;
        Ok((users, socket))
    }
}
