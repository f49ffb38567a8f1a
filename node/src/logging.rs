//! The log of the daemon, on standard error. Routine lines are written in batches by a thread of their own, so a slow
//! disk or reader does not delay jobs. A log in the data directory is rotated.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, Once};
use std::time::Duration;

use daemon::{CLUSTER_LOG_TARGET, Home, JOBS_LOG_TARGET};
use local::lock;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::MakeWriterExt as _;

/// A larger log becomes `daemon.log.1`, in place of the one before.
const FILE_MAX: u64 = 16 << 20;
/// While this many bytes wait for the disk, further routine lines are dropped.
const PENDING_MAX: usize = 1 << 20;
const BATCH_TIME: Duration = Duration::from_millis(200);

struct LogOutput {
    pending: Mutex<PendingLines>,
    has_lines: Condvar,
    thread: Once,
    /// The files that may be rotated. The lock keeps the batches in order.
    own_files: Mutex<Vec<PathBuf>>,
}

#[derive(Default)]
struct PendingLines {
    bytes: Vec<u8>,
    dropped: u64,
}

#[derive(Clone)]
struct LogWriter {
    output: Arc<LogOutput>,
    may_wait: bool,
}

/// Writes the last lines when it is dropped.
pub(crate) struct LogGuard(Arc<LogOutput>);

/// `FNODE_LOG` changes the filter, and `FNODE_LOG_FORMAT` the format.
pub(crate) fn start(home: &Home) -> LogGuard {
    let own_files = Mutex::new(vec![home.daemon_log(), home.run().join("daemon.log")]);
    let output =
        Arc::new(LogOutput { pending: Mutex::default(), has_lines: Condvar::new(), thread: Once::new(), own_files });
    let writer = |may_wait| {
        let writer = LogWriter { output: output.clone(), may_wait };
        move || writer.clone()
    };
    let writer = writer(true).with_filter(|line| line.target() == JOBS_LOG_TARGET).or_else(writer(false));
    let usual = || EnvFilter::new(format!("warn,{CLUSTER_LOG_TARGET}=info,{JOBS_LOG_TARGET}=info"));
    let filter = EnvFilter::try_from_env("FNODE_LOG").unwrap_or_else(|_| usual());
    // A failed write would be reported with `eprintln!`, which panics if the log is on a full disk.
    let builder = tracing_subscriber::fmt().log_internal_errors(false).with_env_filter(filter).with_writer(writer);
    let format = std::env::var("FNODE_LOG_FORMAT").unwrap_or_default().to_lowercase();
    if format == "json" {
        builder.json().flatten_event(true).with_span_list(false).init();
    } else {
        builder.with_ansi(io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none()).init();
    }
    if !["", "json", "text"].contains(&format.as_str()) {
        tracing::warn!("FNODE_LOG_FORMAT={format} is not known; use text or json");
    }
    LogGuard(output)
}

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut pending = lock(&self.output.pending);
        let is_first = pending.bytes.is_empty();
        if self.may_wait && pending.bytes.len() >= PENDING_MAX {
            pending.dropped += 1;
        } else {
            pending.bytes.extend_from_slice(line);
        }
        drop(pending);
        if !self.may_wait {
            self.flush()?;
        } else if is_first {
            let output = self.output.clone();
            // Without the thread, these lines are written with the next warning.
            self.output.thread.call_once(|| drop(std::thread::Builder::new().spawn(move || output.write_batches())));
            self.output.has_lines.notify_one();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

impl LogOutput {
    fn write_batches(&self) {
        loop {
            drop(self.has_lines.wait_while(lock(&self.pending), |pending| pending.bytes.is_empty()));
            std::thread::sleep(BATCH_TIME);
            // There is no other place for an error of the log.
            let _ = self.flush();
            let lines = std::mem::take(&mut lock(&self.pending).dropped);
            if lines > 0 {
                tracing::warn!(lines, "the log was too slow, and lacks lines about jobs");
            }
        }
    }

    fn flush(&self) -> io::Result<()> {
        let own_files = lock(&self.own_files);
        let bytes = std::mem::take(&mut lock(&self.pending).bytes);
        let rotated = rotate(&own_files);
        io::stderr().write_all(&bytes).and(rotated)
    }
}

fn rotate(own_files: &[PathBuf]) -> io::Result<()> {
    let log = rustix::fs::fstat(io::stderr())?;
    let is_log =
        |path: &&PathBuf| path.symlink_metadata().is_ok_and(|it| (it.dev(), it.ino()) == (log.st_dev, log.st_ino));
    let Some(path) = own_files.iter().filter(|_| log.st_size.unsigned_abs() > FILE_MAX).find(is_log) else {
        return Ok(());
    };
    let new =
        File::options().create(true).append(true).mode(log.st_mode & 0o777).open(path.with_extension("log.new"))?;
    fs::rename(path, path.with_extension("log.1"))?;
    fs::rename(path.with_extension("log.new"), path)?;
    rustix::stdio::dup2_stdout(&new)?;
    Ok(rustix::stdio::dup2_stderr(&new)?)
}

impl Drop for LogGuard {
    fn drop(&mut self) {
        let _ = self.0.flush();
    }
}
