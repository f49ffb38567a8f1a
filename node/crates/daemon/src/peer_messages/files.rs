//! What nodes ask each other about the files of running attempts. `jobs/live_files` sends and answers these requests.
//! Unlike other requests, one request gets a series of replies.

use proto::AttemptId;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum FilesRequest {
    /// The replies are any number of `Entries`, then `Done`.
    List { attempt: AttemptId, selection: FileSelection },
    /// The replies are `Opened`, then `Data` until the announced number of bytes is sent.
    Read { attempt: AttemptId, path: String, offset: u64 },
}

/// The part of a directory that is listed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FileSelection {
    /// A file or a directory. Empty for all files.
    pub path: String,
    /// Text that a path must contain.
    pub contains: String,
    pub is_changed_only: bool,
    /// Only paths that are greater than this one.
    pub after: String,
    pub limit: u32,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum FilesReply {
    /// The next entries in the order of their paths. It is empty if the node still works and has nothing to send.
    Entries(Vec<LiveEntry>),
    Done,
    Opened {
        bytes: u64,
    },
    /// This number of raw bytes follows the message. It is 0 if the node still works and has nothing to send.
    Data(u32),
    /// The last reply to a request that has failed.
    Failed(LiveFileProblem),
}

/// Why the node of an attempt cannot list or send a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LiveFileProblem {
    /// The end of the attempt is recorded, or its directory is gone.
    Ended,
    Missing,
    /// Bytes that were already sent have changed.
    Rewritten,
    /// Contains the reason that the system gives.
    Unreadable(String),
}

/// A file, a link or an empty directory of a running attempt.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LiveEntry {
    pub path: String,
    pub kind: LiveKind,
    pub modified_unix_ms: u64,
    /// Whether the job has created or changed it.
    pub is_changed: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LiveKind {
    File { size: u64, executable: bool },
    Link(String),
    EmptyDirectory,
}

#[cfg(test)]
mod tests {
    use fixtures::golden::{check, sections};

    use super::*;

    fn written(message: &impl Serialize) -> Vec<u8> {
        frames::encode_message(message, 1 << 10).unwrap()
    }

    #[test]
    fn golden_file_messages() {
        let (attempt, path) = (fixtures::samples::attempt(), || "runs/a".to_owned());
        let selection = FileSelection {
            path: "runs".to_owned(),
            contains: "events".to_owned(),
            is_changed_only: true,
            after: path(),
            limit: 500,
        };
        let requests =
            [FilesRequest::List { attempt, selection }, FilesRequest::Read { attempt, path: path(), offset: 70_000 }];
        check("node.FilesRequest", &sections(&requests, written));
        let kinds = [LiveKind::File { size: 7, executable: true }, LiveKind::Link(path()), LiveKind::EmptyDirectory];
        check("node.LiveKind", &sections(&kinds, written));
        let entry = |kind| LiveEntry { path: path(), kind, modified_unix_ms: 1_700_000_000_500, is_changed: true };
        let replies = [
            FilesReply::Entries(kinds.map(entry).to_vec()),
            FilesReply::Done,
            FilesReply::Opened { bytes: 70_000 },
            FilesReply::Data(300),
            FilesReply::Failed(LiveFileProblem::Ended),
        ];
        check("node.FilesReply", &sections(&replies, written));
        let problems = [
            LiveFileProblem::Ended,
            LiveFileProblem::Missing,
            LiveFileProblem::Rewritten,
            LiveFileProblem::Unreadable("permission denied".to_owned()),
        ];
        check("node.LiveFileProblem", &sections(&problems, written));
    }
}
