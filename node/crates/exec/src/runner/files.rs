//! The runner's files, which are all in one directory (`<home>/run`). Defines their names, and reads and writes the
//! files that both processes use. A lock ensures that only one runner uses the directory.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use crate::process::{boot_id, exists, this_process};
use crate::protocol::ProcessId;

/// Maximum length of a socket path without the terminating zero.
const SOCKET_PATH_MAX: usize = 107;
/// Maximum size of a log file in bytes. When the next runner or daemon starts, a larger file is replaced by a new one.
const LOG_MAX: u64 = 1 << 20;

/// The paths of the runner's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunnerFiles {
    directory: PathBuf,
}

/// The content of the pid file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunnerRecord {
    pub process: ProcessId,
    /// The id of the boot in which the runner was started.
    pub boot_id: String,
}

/// A path for binding or connecting a socket. It is valid as long as this value exists.
#[derive(Debug)]
pub(crate) struct SocketPath {
    pub(crate) path: PathBuf,
    _directory: Option<File>,
}

impl RunnerFiles {
    /// The files in `directory`, which is converted to an absolute path.
    ///
    /// # Errors
    /// The current directory does not exist any more.
    pub fn new(directory: &Path) -> io::Result<Self> {
        Ok(Self { directory: std::path::absolute(directory)? })
    }

    /// The directory that contains all files.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The socket that the daemon connects to.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.directory.join("runner.sock")
    }

    /// The pid file. It has one line: process number, start time, boot id.
    #[must_use]
    pub fn pid(&self) -> PathBuf {
        self.directory.join("runner.pid")
    }

    /// The lock file. The runner holds the lock as long as it runs.
    #[must_use]
    pub fn lock(&self) -> PathBuf {
        self.directory.join("runner.lock")
    }

    /// The runner's log.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.directory.join("runner.log")
    }

    /// The output of a daemon that was started by the runner.
    #[must_use]
    pub fn daemon_log(&self) -> PathBuf {
        self.directory.join("daemon.log")
    }

    /// The endings that a runner saved for the next one.
    #[must_use]
    pub fn endings(&self) -> PathBuf {
        self.directory.join("endings")
    }

    /// Whether `runner` can mount the directories of jobs at their fixed path.
    #[must_use]
    pub fn has_fixed_path(&self, runner: ProcessId) -> bool {
        let (path, text) = self.fixed_path_note(runner);
        fs::read_to_string(path).is_ok_and(|found| found == text)
    }

    pub(super) fn fixed_path_note(&self, runner: ProcessId) -> (PathBuf, String) {
        (self.directory.join("fixed-path"), format!("{} {}\n", runner.pid, runner.start_time))
    }

    /// Reads the pid file. Returns `None` if its runner has exited.
    #[must_use]
    pub fn live_runner(&self) -> Option<RunnerRecord> {
        let record = parse_record(&fs::read_to_string(self.pid()).ok()?)?;
        (boot_id().ok()? == record.boot_id && exists(record.process)).then_some(record)
    }

    /// Creates the directory with access only for its owner. Keeps the permission for others to enter it, if the daemon
    /// has set it.
    pub(crate) fn make_directory(&self) -> io::Result<()> {
        let mode = fs::metadata(&self.directory).map_or(0o700, |found| found.permissions().mode() & 0o711);
        fs::create_dir_all(&self.directory)?;
        fs::set_permissions(&self.directory, fs::Permissions::from_mode(mode))
    }

    /// Takes the lock. Returns `None` if another runner has it. The file is closed on exec, so jobs never hold the
    /// lock.
    pub(super) fn take_lock(&self) -> io::Result<Option<File>> {
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(self.lock())?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(file)),
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Writes the pid file of this process atomically.
    pub(super) fn write_record(&self) -> io::Result<RunnerRecord> {
        let record = RunnerRecord { process: this_process()?, boot_id: boot_id()? };
        let aside = self.pid().with_extension("new");
        let mut file = File::create(&aside)?;
        writeln!(file, "{} {} {}", record.process.pid, record.process.start_time, record.boot_id)?;
        fs::rename(&aside, self.pid())?;
        Ok(record)
    }

    /// A path for the socket that is never too long. Long paths are replaced by a path through `/proc/self/fd`.
    pub(crate) fn socket_path(&self) -> io::Result<SocketPath> {
        let path = self.socket();
        if path.as_os_str().as_bytes().len() <= SOCKET_PATH_MAX {
            return Ok(SocketPath { path, _directory: None });
        }
        let directory = File::open(&self.directory)?;
        let number = std::os::fd::AsRawFd::as_raw_fd(&directory);
        let path = PathBuf::from(format!("/proc/self/fd/{number}/runner.sock"));
        Ok(SocketPath { path, _directory: Some(directory) })
    }
}

/// Opens a log file for appending. Replaces it if it is larger than [`LOG_MAX`].
pub(super) fn open_log(path: &Path) -> io::Result<File> {
    let large = fs::metadata(path).is_ok_and(|metadata| metadata.len() > LOG_MAX);
    if large {
        fs::remove_file(path)?;
    }
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

fn parse_record(text: &str) -> Option<RunnerRecord> {
    let mut fields = text.split_ascii_whitespace();
    let process = ProcessId { pid: fields.next()?.parse().ok()?, start_time: fields.next()?.parse().ok()? };
    Some(RunnerRecord { process, boot_id: fields.next()?.to_owned() })
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;
    use fixtures::attack::attack_lenient;
    use fixtures::golden::{Sample, check};

    #[test]
    fn the_pid_file_distinguishes_a_running_runner_from_an_exited_one() {
        let home = tempfile::tempdir().expect("made");
        let files = RunnerFiles::new(home.path()).expect("absolute");
        assert_eq!(files.live_runner(), None);
        let record = files.write_record().expect("written");
        assert_eq!(files.live_runner(), Some(record.clone()));
        let ProcessId { pid, start_time } = record.process;
        for text in
            [format!("{pid} {} {}", start_time + 1, record.boot_id), format!("{pid} {start_time} x"), String::new()]
        {
            fs::write(files.pid(), text).expect("written");
            assert_eq!(files.live_runner(), None);
        }
    }

    #[test]
    fn one_runner_holds_the_lock() {
        let home = tempfile::tempdir().expect("made");
        let files = RunnerFiles::new(home.path()).expect("absolute");
        let lock = files.take_lock().expect("opens").expect("free");
        assert!(files.take_lock().expect("opens").is_none());
        drop(lock);
        assert!(files.take_lock().expect("opens").is_some());
    }

    #[test]
    fn a_socket_with_a_long_path_works() {
        let home = tempfile::tempdir().expect("made");
        let files = RunnerFiles::new(&home.path().join("x".repeat(200))).expect("absolute");
        files.make_directory().expect("made");
        let address = files.socket_path().expect("opens");
        let _listener = UnixListener::bind(&address.path).expect("binds");
        UnixStream::connect(files.socket_path().expect("opens").path).expect("connects");
        assert!(files.socket().exists());
    }

    #[test]
    fn golden_pid_file() {
        let home = tempfile::tempdir().expect("made");
        let files = RunnerFiles::new(home.path()).expect("absolute");
        let RunnerRecord { process, boot_id } = files.write_record().expect("written");
        let text = fs::read_to_string(files.pid()).expect("just written");
        // The process and the boot differ in every run.
        let stable =
            text.replacen(&process.pid.to_string(), "PID", 1).replace(&process.start_time.to_string(), "START");
        let stable = stable.replace(&boot_id, "BOOT");
        check("runner.Pid", &[Sample::text("runner.pid", &"", &stable)]);
        attack_lenient("runner.pid", text.as_bytes(), 500, |bytes| {
            String::from_utf8(bytes.to_vec()).is_ok_and(|text| parse_record(&text).is_some())
        });
    }
}
