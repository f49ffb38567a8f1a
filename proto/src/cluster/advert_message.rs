//! The change of an advert, in a few bytes.

use serde::{Deserialize, Serialize};

use crate::cluster::message::Message;
use crate::cluster::reserved::{QueueNotes, ReservedRoom};
use crate::history::event::Frame;
use crate::model::capacity::Reservation;
use crate::model::codec::{decode_body, encode_body};
use crate::model::id::AttemptId;

const KIND: u16 = 7;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdvertMessage {
    /// The adverts from the counter `since` to `version` differ only in the reserved resources.
    Used { since: u64, version: (u64, u64), used: Reservation },
    /// The sender has none of these adverts, and needs the whole one.
    Repeat,
    /// All room that the sender keeps for waiting jobs.
    Reserved(Vec<ReservedRoom>),
    /// Only these nodes get it, too.
    Notes(QueueNotes),
    /// These attempts have given their room back. Only coordinators of contested groups get it.
    Vacated(Vec<AttemptId>),
}

impl AdvertMessage {
    pub fn of(frame: &Frame) -> Option<Self> {
        ((frame.kind, frame.version) == (KIND, 1)).then(|| decode_body(&frame.body).ok())?
    }
}

impl From<AdvertMessage> for Message {
    fn from(message: AdvertMessage) -> Self {
        Self::Framed(Frame { kind: KIND, version: 1, body: encode_body(&message) })
    }
}
