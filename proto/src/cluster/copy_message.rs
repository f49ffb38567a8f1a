//! The question whether an attempt really runs, and how much work it has.

use serde::{Deserialize, Serialize};

use crate::cluster::message::Message;
use crate::history::event::Frame;
use crate::model::codec::{decode_body, encode_body};
use crate::model::id::AttemptId;

const KIND: u16 = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyMessage {
    Ask(AttemptId),
    /// A worker whose process has ended, or is being stopped, does not answer.
    Runs(AttemptId, CopyWork),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyWork {
    /// Without the time in which its machine was suspended, and with the work of its checkpoint if that is known.
    pub ran_ms: u64,
    /// When the checkpoint from which it has continued was saved. 0 without one, or if `ran_ms` includes it.
    pub restored_unix_ms: u64,
}

impl CopyMessage {
    pub fn of(frame: &Frame) -> Option<Self> {
        ((frame.kind, frame.version) == (KIND, 1)).then(|| decode_body(&frame.body).ok())?
    }
}

impl From<CopyMessage> for Message {
    fn from(message: CopyMessage) -> Self {
        Self::Framed(Frame { kind: KIND, version: 1, body: encode_body(&message) })
    }
}
