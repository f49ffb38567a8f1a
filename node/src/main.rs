//! The `fnode` binary. It acts as `foundations` or `atlas-server` when it is started under these names. Internal
//! commands are dispatched first, because the runner needs a process in which nothing is initialised.

mod first_node;
mod hypot;
mod logging;
mod program;
mod restore;
mod settings;
mod start;
mod temporary;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use program::Fnode;

fn main() -> ExitCode {
    client::report::set_reporter(&cli::output::reporter::StandardError);
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_default();
    match args.next() {
        Some(arg) if arg == "runner" => exec::runner::main(args),
        Some(arg) if arg == exec::runner::INSTALL_COMMAND => exec::runner::install_main(args),
        Some(arg) if arg == exec::container::COMMAND => exec::container::main(args),
        Some(arg) if arg == exec::session::COMMAND => exec::session::main(args),
        Some(arg) if arg == exec::share::COMMAND => exec::share::main(args),
        Some(arg) if arg == proto::reuse::trace::TRACE_COMMAND => tracer::start_main(args),
        Some(arg) if arg == tracer::FOLLOW_COMMAND => tracer::follow_main(args),
        Some(arg) if arg == "wait-for-process" => daemon::external_process_main(args),
        Some(arg) if arg == "batch" => slurm::main(args),
        Some(arg) if arg == "replica" => replica::main(),
        Some(arg) if arg == "gpu-probe" => cli::gpu_probe(args),
        Some(arg) if arg == "sdk-request" => foundations::sdk_request(args),
        _ => command(&name),
    }
}

/// Selects the command line by the name of the program.
fn command(name: &OsString) -> ExitCode {
    let args = std::env::args_os();
    match Path::new(name).file_name().and_then(|name| name.to_str()) {
        Some("foundations") => foundations::foundations(args, &Fnode),
        Some("atlas-server") => foundations::atlas_server(args, &Fnode),
        _ => cli::main(args, &Fnode),
    }
}
