//! What a merge can ask about the user's directory, and what it can do there. All paths are those of manifests.

use std::io;
use std::ops::Range;

use proto::ContentId;
use serde::{Deserialize, Serialize};

use crate::record::FetchedFile;

/// The two sets of files that a merge compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Side {
    /// The directory of the user.
    User,
    /// The downloaded files of the job.
    Job,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum DiskEntry {
    File {
        size: u64,
        executable: bool,
        /// When its content, its name or its permissions have last changed.
        changed_unix_ms: u64,
    },
    Directory,
    Link {
        target: String,
    },
    /// A socket, a named pipe or a device.
    Other,
}

/// One step of a merge. `from` is a path of the job, and every other path is one of the user. A step creates the
/// directories above its destination, and follows no link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum Change {
    /// Moves a download to its place.
    Put {
        from: String,
        path: String,
        modified_ns: i64,
    },
    /// Like `Put`, but the file gets the permissions and the group of the one that it replaces.
    Replace {
        from: String,
        path: String,
        executable: Option<bool>,
        modified_ns: i64,
    },
    /// The user's file has the content of the job's already, and takes only its time.
    Touch {
        path: String,
        executable: Option<bool>,
        modified_ns: i64,
    },
    /// Adds the bytes of a download from `start` on. Unless `in_place` is set, a longer copy replaces the file.
    Append {
        from: String,
        start: u64,
        path: String,
        in_place: bool,
    },
    /// Makes a download that was left out, because the user had its content.
    CopyToJob {
        path: String,
    },
    /// Gives a file or a link of the user another name.
    Rename {
        path: String,
        to: String,
    },
    Remove {
        path: String,
    },
    /// Fails unless the directory is empty.
    RemoveDirectory {
        path: String,
    },
    /// Creates a file with the line `*`, unless it exists.
    IgnoreAll {
        path: String,
    },
    SetMode {
        path: String,
        mode: u32,
    },
    /// Dates a directory. These steps come last.
    SetTime {
        path: String,
        modified_ns: i64,
    },
}

/// The disk of this machine, or the answers of a laptop about its own.
pub trait MergedDirectory {
    /// It does not follow a link at `path`.
    fn entry(&self, side: Side, path: &str) -> Option<DiskEntry>;
    /// Makes a network file system forget what it has cached about a file of the user.
    fn refresh(&self, _path: &str) {}
    /// The first names in a directory of the user, in any order.
    fn names(&self, path: &str, count: usize) -> io::Result<Vec<String>>;
    /// The id of the first `size` bytes of a file.
    fn content(&self, side: Side, path: &str, size: u64) -> io::Result<ContentId>;
    /// `None` if the range is too long.
    fn bytes(&self, side: Side, path: &str, range: Range<u64>) -> io::Result<Option<Vec<u8>>>;
    /// The time by the clock that dates the user's edits. All times are nanoseconds since 1970.
    fn now_ns(&self) -> i64;
    fn modified_ns(&self, path: &str) -> Option<i64>;
    /// The files that a bundle would have and that are newer than `time`, with their times.
    fn modified_after(&self, time: i64) -> io::Result<Vec<(String, i64)>>;
    /// What the fetch of another person has noted on a file.
    fn mark(&self, _path: &str) -> Option<FetchedFile> {
        None
    }
    fn apply(&mut self, change: Change) -> io::Result<()>;
}
