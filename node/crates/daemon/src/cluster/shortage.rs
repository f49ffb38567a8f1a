//! Notices that this node is out of processes or open files. The result is a fact about this machine, so every member
//! shows it.

use std::io;

use proto::model::job::StartFailure;
use rules::cluster::problem::Shortage;
use rustix::io::Errno;

use crate::error::is_out_of_files;

/// With fewer free descriptors, not even one job can be prepared and started.
const FILES_FREE_MIN: usize = 16;

/// Looks at the daemon, and at the process `runner`. It needs no other thread, because there may be none.
pub(crate) fn find(runner: Option<u32>) -> Option<Shortage> {
    let mut processes = std::iter::once(std::process::id()).chain(runner);
    if processes.any(lacks_files) {
        return Some(Shortage::OpenFiles);
    }
    // A thread counts against the same limits as a process.
    let error = std::thread::Builder::new().spawn(|| {}).err()?;
    of_error(&error)
}

/// The shortage that has prevented the start of a job. The runner can have other limits than the daemon.
pub(crate) fn of_failure(failure: &StartFailure) -> Option<Shortage> {
    let StartFailure::System(text) = failure else { return None };
    let errors = [Errno::AGAIN, Errno::MFILE, Errno::NFILE].map(io::Error::from);
    errors.iter().find(|error| text.contains(&error.to_string())).and_then(of_error)
}

fn of_error(error: &io::Error) -> Option<Shortage> {
    match Errno::from_io_error(error)? {
        Errno::AGAIN => Some(Shortage::Processes),
        Errno::MFILE | Errno::NFILE => Some(Shortage::OpenFiles),
        _ => None,
    }
}

fn lacks_files(process: u32) -> bool {
    match free_files(process) {
        Ok(free) => free < FILES_FREE_MIN,
        // Other errors mean that the process has ended, or hides its files.
        Err(error) => is_out_of_files(&error),
    }
}

fn free_files(process: u32) -> io::Result<usize> {
    let limit = job_files::processes::limits(process)?.max_open_files.soft_limit;
    let limit = job_files::processes::finite(limit).map_or(usize::MAX, |limit| limit as usize);
    let open = std::fs::read_dir(format!("/proc/{process}/fd"))?.count();
    Ok(limit.saturating_sub(open))
}
