//! What the keepers of nodes ask each other.

use proto::{ContentId, JobId};
use rules::keeping::{Holding, Root};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum KeeperRequest {
    /// Its room, its clock and its problems, in JSON.
    Status,
    /// What it has of these items. With `verify`, it hashes them and makes them durable first. A slow node answers only
    /// for the first ones.
    Holdings { roots: Vec<Root>, verify: bool },
    /// Copies have changed, so it should make a pass soon.
    Wake,
    /// It should copy the new files of a job, for which the sender has no room.
    Take(JobId),
    /// It should hash everything now.
    Check,
    /// The bytes that a deletion would free there. Both are in JSON.
    Frees(String),
    /// Its copy of a secret.
    Secret(ContentId),
    /// The next bytes of a file that it has set aside. There are none at the end.
    Damaged { id: ContentId, offset: u64 },
    /// It should copy a new private value from the sender.
    TakeSecret(ContentId),
}

/// It does not implement `Debug` outside of tests, because it can contain a secret.
#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
pub(crate) enum KeeperResponse {
    Json(String),
    Holdings(Vec<Holding>),
    Bytes(Vec<u8>),
    Done,
}

#[cfg(test)]
mod tests {
    use fixtures::golden::{check, sections};

    use super::*;

    fn written(message: &impl Serialize) -> Vec<u8> {
        frames::encode_message(message, 1_000).unwrap().to_vec()
    }

    #[test]
    fn golden_messages() {
        let id = fixtures::samples::content(0xaa);
        let requests = [
            KeeperRequest::Status,
            KeeperRequest::Holdings { roots: vec![Root::manifest(id)], verify: true },
            KeeperRequest::Wake,
            KeeperRequest::Take(fixtures::samples::attempt().job),
            KeeperRequest::Check,
            KeeperRequest::Frees("{}".to_owned()),
            KeeperRequest::Secret(id),
            KeeperRequest::Damaged { id, offset: 300 },
            KeeperRequest::TakeSecret(id),
        ];
        check("node.KeeperRequest", &sections(&requests, written));
        let responses = [
            KeeperResponse::Json("{}".to_owned()),
            KeeperResponse::Holdings(vec![Holding::Part(3), Holding::Whole]),
            KeeperResponse::Bytes(vec![7]),
            KeeperResponse::Done,
        ];
        check("node.KeeperResponse", &sections(&responses, written));
    }
}
