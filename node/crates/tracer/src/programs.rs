//! What is known about some programs beyond their calls, and what the kernel does to start one.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Read as _;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::recorder::FoundPath;
use crate::sys::Tid;

/// Shells, make, and the tools that scripts use to move files.
const COMPARING: &str = "bash chmod cp dash git gmake ln make mkdir mv readlink realpath rm sh test touch zsh [";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum KnownProgram {
    /// It says which times it uses.
    Python,
    /// `mkdir -p` works whether or not its directory exists.
    EnsuresDirectories,
    /// It prints the time of a file, also of one that it opens.
    PrintsTimes,
    /// It can compare two times, and never shows one.
    ComparesTimes,
    /// `ls` without options.
    ListsNames,
    /// The service through which all data of a run goes to W&B, and its monitor of the machine.
    Tracker,
    #[default]
    Other,
}

impl KnownProgram {
    /// `path` is that of the program which the thread runs.
    pub(crate) fn of(tid: Tid, path: &Path) -> Self {
        match path.file_name().and_then(OsStr::to_str).unwrap_or_default() {
            "mkdir" if matches!(&options(tid)[..], [only] if only == "-p" || only == "--parents") => {
                Self::EnsuresDirectories
            }
            "ls" if options(tid).is_empty() => Self::ListsNames,
            name if COMPARING.split(' ').any(|known| known == name) => Self::ComparesTimes,
            "date" | "stat" => Self::PrintsTimes,
            "wandb-core" | "wandb-symon" => Self::Tracker,
            name if name.starts_with("python") => Self::Python,
            _ => Self::Other,
        }
    }
}

fn options(tid: Tid) -> Vec<String> {
    let line = fs::read(format!("/proc/{tid}/cmdline")).unwrap_or_default();
    let options = line.split(|&byte| byte == 0).filter(|word| word.starts_with(b"-") && *word != b"--");
    options.map(|word| String::from_utf8_lossy(word).into_owned()).collect()
}

/// Empty if the thread is gone.
pub(crate) fn executable(tid: Tid) -> PathBuf {
    fs::read_link(format!("/proc/{tid}/exe")).unwrap_or_default()
}

/// The program that a shell with this `PATH` starts for `name`.
pub(crate) fn first_on_path(name: &OsStr, search_path: &OsStr) -> Option<PathBuf> {
    let is_program = |path: &PathBuf| path.metadata().is_ok_and(|meta| meta.is_file() && meta.mode() & 0o111 != 0);
    std::env::split_paths(search_path).filter(|it| it.is_absolute()).map(|it| it.join(name)).find(is_program)
}

/// The program in the first line of a script, which the kernel opens without a call.
pub(crate) fn interpreter(script: &FoundPath) -> Option<Vec<u8>> {
    let mut start = [0; 256];
    script.meta.as_ref().filter(|meta| meta.is_file())?;
    let len = File::open(&script.path).and_then(|mut file| file.read(&mut start)).ok()?;
    let line = start[..len].strip_prefix(b"#!")?.trim_ascii_start();
    line.split(|byte| b" \t\n".contains(byte)).next().filter(|path| !path.is_empty()).map(<[u8]>::to_vec)
}

/// The files that a thread has mapped, each with its addresses.
fn mappings(tid: Tid) -> Vec<(Range<u64>, PathBuf)> {
    let maps = fs::read(format!("/proc/{tid}/maps")).unwrap_or_default();
    let mapping = |line: &[u8]| {
        let (fields, path) = line.split_at(line.iter().position(|&byte| byte == b'/')?);
        let (first, end) = str::from_utf8(fields).ok()?.split(' ').next()?.split_once('-')?;
        let addresses = u64::from_str_radix(first, 16).ok()?..u64::from_str_radix(end, 16).ok()?;
        Some((addresses, Path::new(OsStr::from_bytes(path)).to_owned()))
    };
    maps.split(|&byte| byte == b'\n').filter_map(mapping).collect()
}

/// The files that the kernel has mapped for a new program. One of them is its dynamic loader.
pub(crate) fn mapped_files(tid: Tid) -> BTreeSet<PathBuf> {
    mappings(tid).into_iter().map(|(_, path)| path).collect()
}

pub(crate) fn mapped_at(tid: Tid, address: u64) -> Option<PathBuf> {
    mappings(tid).into_iter().find(|(addresses, _)| addresses.contains(&address)).map(|(_, path)| path)
}

/// Whether a program would get other rights than this process has. A traced one does not.
pub(crate) fn gains_privileges(program: &FoundPath) -> bool {
    let Some(meta) = program.meta.as_ref().filter(|meta| meta.is_file()) else { return false };
    let user = rustix::process::geteuid();
    let has_capabilities = || rustix::fs::getxattr(&program.path, "security.capability", &mut [0_u8; 0][..]).is_ok();
    !user.is_root()
        && ((meta.mode() & libc::S_ISUID != 0 && meta.uid() != user.as_raw())
            || (meta.mode() & libc::S_ISGID != 0 && meta.gid() != rustix::process::getegid().as_raw())
            || has_capabilities())
}
