//! What the command line needs from the rest of the program. The crate `node` implements it.

use std::path::{Path, PathBuf};

use api::node::SettingInfo;
use local::EmbeddedFiles;

use crate::args::{InitNodeArgs, NewTicketArgs, RestoreArgs, StartArgs};
use crate::exit::Exit;
use crate::output::Printer;
use crate::settings::Setting;
use client::error::ClientError;

/// The commands that run code of the daemon in their own process, and the embedded files.
pub trait NodeProgram {
    /// `fnode start`.
    fn start(&self, home: Setting<PathBuf>, args: StartArgs, output: Printer) -> Result<Exit, ClientError>;
    /// `fnode restore`.
    fn restore(&self, home: &Setting<PathBuf>, args: &RestoreArgs, output: Printer) -> Result<Exit, ClientError>;
    /// `fnode node ticket`.
    fn new_ticket(&self, args: &NewTicketArgs, output: Printer) -> Result<Exit, ClientError>;
    /// `fnode node init`.
    fn init(&self, home: &Path, args: &InitNodeArgs, output: Printer) -> Result<Exit, ClientError>;
    fn next_settings(&self, home: Setting<PathBuf>) -> Result<NextSettings, ClientError>;
    fn python_package(&self) -> EmbeddedFiles;
}

/// The settings that `fnode start` would use without options.
pub struct NextSettings {
    /// Every setting with its source.
    pub shown: Vec<SettingInfo>,
    /// The first port for connections from other nodes.
    pub port: u16,
    pub shared_directory: Option<PathBuf>,
}
