//! [`Message::Hold`] with the new files of the submission, so that the holder need not ask for them. Daemons exchange it,
//! and their cores see the plain message.

use serde::{Deserialize, Serialize};

use crate::cluster::message::Message;
use crate::history::entry::Position;
use crate::history::event::Frame;
use crate::model::codec::{MESSAGE_MAX, decode_body, encode_body};
use crate::model::job::BundleRef;

const KIND: u16 = 8;
/// Maximum size of all files in one message. Other control messages wait behind it.
pub const FILES_BYTES_MAX: u64 = MESSAGE_MAX as u64 / 2;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldWithFiles {
    pub position: Position,
    pub bundle: BundleRef,
    pub files: Vec<Vec<u8>>,
}

impl HoldWithFiles {
    #[must_use]
    pub fn of(frame: &Frame) -> Option<Self> {
        ((frame.kind, frame.version) == (KIND, 1)).then(|| decode_body(&frame.body).ok())?
    }
}

impl From<HoldWithFiles> for Message {
    fn from(message: HoldWithFiles) -> Self {
        Self::Framed(Frame { kind: KIND, version: 1, body: encode_body(&message) })
    }
}
