//! `fnode sdk install`: writes the Python package, which is a part of this program, to the packages of an interpreter
//! or to a directory. It also creates the commands `foundations` and `atlas-server` as links to this program.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Serialize;

use super::args::SdkInstallArgs;
use super::exit::Exit;
use super::output::{Printer, say};
use client::error::{ClientError, plain};
use local::{EmbeddedFiles, sdk};

/// Prints the directories for packages and commands of an interpreter: those of its virtual environment, or those of
/// the user.
const PLACES: &str = "import sys, sysconfig, site, os
venv = sys.prefix != sys.base_prefix
paths = sysconfig.get_paths()
own = venv or os.access(paths['purelib'], os.W_OK)
print(paths['purelib'] if own else site.getusersitepackages())
print(paths['scripts'] if own else os.path.join(site.getuserbase(), 'bin'))";
/// Other names of this program.
const COMMANDS: [&str; 2] = ["foundations", "atlas-server"];

#[derive(Serialize)]
struct InstalledSdk {
    directory: PathBuf,
    files: usize,
    /// Links to this program.
    commands: Vec<PathBuf>,
}

/// Writes the package and the commands. This works without a daemon and without a network.
pub(crate) fn install(package: &EmbeddedFiles, args: &SdkInstallArgs, output: Printer) -> Result<Exit, ClientError> {
    let (directory, bin) = match &args.dir {
        Some(dir) => (dir.clone(), dir.join("bin")),
        None => places(args)?,
    };
    let remedy = "give this user write access, or choose another directory with --dir DIR";
    let unwritable = |path: &Path, source| ClientError::File { verb: "write", path: path.to_owned(), source, remedy };
    let written = sdk::write_to(package, &directory).map_err(|source| unwritable(&directory, source))?;
    let program = std::env::current_exe();
    let program =
        program.map_err(|error| ClientError::Start(format!("cannot find this program: {}", plain(&error))))?;
    let mut commands = Vec::new();
    for name in COMMANDS {
        let link = bin.join(name);
        if place_link(&program, &link).map_err(|source| unwritable(&link, source))? {
            commands.push(link);
        } else {
            let link = link.display();
            say(&format!(
                "fnode: warning: {link} exists and was not created by fnode; remove it to install this command"
            ));
        }
    }
    let is_found = std::env::var_os("PATH").is_some_and(|path| std::env::split_paths(&path).any(|dir| dir == bin));
    if !is_found && args.dir.is_none() {
        say(&format!("fnode: warning: {} is not in PATH, so the shell does not find the commands", bin.display()));
    }
    let installed = InstalledSdk { directory, files: written.len(), commands };
    output.finish(&installed, |installed| {
        let directory = installed.directory.display();
        let files = client::report::counted(installed.files, "file");
        let commands: Vec<String> = installed.commands.iter().map(|path| path.display().to_string()).collect();
        let commands = if commands.is_empty() { String::new() } else { format!("; commands: {}", commands.join(", ")) };
        format!(
            "foundations was installed in {directory} ({files}){commands}; test it with: \
             python3 -c 'import foundations'"
        )
    })
}

/// Creates a link to this program. Returns false if another file has this name. That file is not changed.
fn place_link(program: &Path, link: &Path) -> io::Result<bool> {
    if let Some(parent) = link.parent() {
        std::fs::create_dir_all(parent)?;
    }
    match std::fs::symlink_metadata(link) {
        // A link from an earlier installation is replaced, because the program may have moved.
        Ok(there) if there.is_symlink() => std::fs::remove_file(link)?,
        Ok(_) => return Ok(false),
        Err(_) => {}
    }
    std::os::unix::fs::symlink(program, link).map(|()| true)
}

/// The directories for packages and commands of the interpreter.
fn places(args: &SdkInstallArgs) -> Result<(PathBuf, PathBuf), ClientError> {
    let program = args.python.display();
    let mut command = Command::new(&args.python);
    command.arg("-c").arg(PLACES).env("FOUNDATIONS_COMMAND_LINE", "True").stdin(Stdio::null());
    let refuse = |what: String| {
        ClientError::usage(what, "choose another interpreter with --python PROGRAM, or a directory with --dir DIR")
    };
    let ran = command.output().map_err(|error| refuse(format!("cannot run {program}: {}", plain(&error))))?;
    let text = String::from_utf8_lossy(&ran.stdout).trim().to_owned();
    match (ran.status.success(), text.split_once('\n')) {
        (true, Some((packages, commands))) => Ok((PathBuf::from(packages.trim()), PathBuf::from(commands.trim()))),
        _ => Err(refuse(format!("{program} did not print the directory of its packages"))),
    }
}
