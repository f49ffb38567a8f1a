//! What nodes ask each other about the files of versions. `versions/peers.rs` answers these requests.
//! Those about the content of a blob serve all large files (`blob_link/chunks.rs`).

use proto::ContentId;
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum VersionRequest {
    /// No longer sent or answered. It keeps the numbers of the other variants.
    Holds(Vec<ContentId>),
    /// Make a copy. The request is repeated until the copy is complete.
    Hold {
        series: String,
        manifest: ContentId,
    },
    /// The next chunks of a blob.
    Chunks {
        content: ContentId,
        offset: u64,
    },
    Bytes {
        content: ContentId,
        offset: u64,
        length: u32,
    },
    /// A part of the hash tree of a blob.
    Tree {
        content: ContentId,
        offset: u64,
        length: u32,
    },
    /// The bytes of a file follow any response. A node that does not want them closes the stream.
    Early {
        size: u64,
        is_awaited: bool,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum VersionResponse {
    Holds(Vec<bool>),
    Held,
    Copying(Progress),
    Chunks(Vec<ChunkDigest>),
    Bytes(Vec<u8>),
    Failed,
}

/// The length of a chunk, and the start of its hash.
pub(crate) type ChunkDigest = (u32, [u8; 16]);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub bytes_done: u64,
    pub bytes_total: u64,
}

#[cfg(test)]
mod tests {
    use fixtures::golden::{check, sections};

    use super::*;

    fn written(message: &impl Serialize) -> Vec<u8> {
        frames::encode_message(message, 1 << 10).unwrap().to_vec()
    }

    #[test]
    fn golden_version_messages() {
        let content = fixtures::samples::content(0xcc);
        let requests = [
            VersionRequest::Holds(vec![content]),
            VersionRequest::Hold { series: "datasets/images".to_owned(), manifest: content },
            VersionRequest::Chunks { content, offset: 7 },
            VersionRequest::Bytes { content, offset: 7, length: 3 },
            VersionRequest::Tree { content, offset: 7, length: 3 },
            VersionRequest::Early { size: 7, is_awaited: true },
        ];
        check("node.VersionRequest", &sections(&requests, written));
        let responses = [
            VersionResponse::Holds(vec![true]),
            VersionResponse::Held,
            VersionResponse::Copying(Progress { bytes_done: 1, bytes_total: 2 }),
            VersionResponse::Chunks(vec![(3, [0xab; 16])]),
            VersionResponse::Bytes(vec![1, 2, 3]),
            VersionResponse::Failed,
        ];
        check("node.VersionResponse", &sections(&responses, written));
    }
}
