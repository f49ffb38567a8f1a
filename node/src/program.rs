//! Gives the command line the commands that need the code of the daemon.

use std::path::{Path, PathBuf};

use cli::args::{InitNodeArgs, NewTicketArgs, RestoreArgs, StartArgs};
use cli::exit::Exit;
use cli::output::Printer;
use cli::settings::Setting;
use cli::{NextSettings, NodeProgram};
use client::error::ClientError;

use crate::settings::Settings;
use crate::{first_node, restore, start, temporary};

pub(crate) struct Fnode;

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

impl NodeProgram for Fnode {
    fn start(&self, home: Setting<PathBuf>, args: StartArgs, output: Printer) -> Result<Exit, ClientError> {
        if args.temporary.is_on {
            return temporary::start(home, args, &variable, output);
        }
        start::start(Settings::for_start(home, &args, &variable)?, &args, output)
    }

    fn restore(&self, home: &Setting<PathBuf>, args: &RestoreArgs, output: Printer) -> Result<Exit, ClientError> {
        cli::small_runtime()?.block_on(restore::restore(home, args, output))
    }

    fn new_ticket(&self, args: &NewTicketArgs, output: Printer) -> Result<Exit, ClientError> {
        first_node::ticket(args, output)
    }

    fn init(&self, home: &Path, args: &InitNodeArgs, output: Printer) -> Result<Exit, ClientError> {
        first_node::init(home, args, output)
    }

    fn next_settings(&self, home: Setting<PathBuf>) -> Result<NextSettings, ClientError> {
        let all = Settings::read(home, &StartArgs::default(), &variable)?;
        Ok(NextSettings { port: all.port(), shown: all.shown, shared_directory: all.config.shared_directory })
    }

    fn python_package(&self) -> local::EmbeddedFiles {
        assets::python_package()
    }
}
