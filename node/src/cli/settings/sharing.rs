//! The settings that open a node to other people: its page for the lab, and the users of this machine.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use server::{LabConfig, SHARED_SOCKET, Users};

use super::network::certificate;
use super::{SOCKET_VARIABLE, Setting, SettingSources};
use crate::cli::args::{StartArgs, address};
use crate::cli::error::CliError;

/// The first of the setting `page_names` that is a wildcard, or the first that is none. A wildcard loses its `*.`.
fn page_name(names: &[String], is_wildcard: bool) -> Result<Option<String>, String> {
    let Some(given) = names.iter().find(|name| name.starts_with("*.") == is_wildcard) else { return Ok(None) };
    let name = given.strip_prefix("*.").unwrap_or(given).to_ascii_lowercase();
    let is_label = |label: &str| !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    if !name.split('.').all(is_label) || (is_wildcard && name.parse::<Ipv4Addr>().is_ok()) {
        let example = r#"["lab-a.example.org", "*.lab-a.example.org"]"#;
        return Err(format!("{given:?} in page_names is not a host name; write for example {example}"));
    }
    Ok(Some(name))
}

impl SettingSources<'_> {
    /// The address, the certificate and the names of the page for the lab.
    pub(super) fn page(
        &self,
        addr: Option<toml::Value>,
        cert: Option<PathBuf>,
        key: Option<PathBuf>,
        names: Option<Vec<String>>,
    ) -> Result<Setting<Option<LabConfig>>, CliError> {
        let names = names.unwrap_or_default();
        let parse = |text: &str| {
            let certificate = certificate("page", cert.as_deref(), key.as_deref())?;
            let (name, tool_domain) = (page_name(&names, false)?, page_name(&names, true)?);
            Ok(LabConfig { addr: address(text, Ipv4Addr::UNSPECIFIED.into())?, certificate, name, tool_domain })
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
