//! Values that the record of a job got after its stored layout was fixed.
//!
//! They travel in an event of their own, [`crate::history::event::Event::JobFields`], and snapshots keep that event as it is.
//! Older nodes store and forward it like any event that they do not know, and their snapshots have the same bytes.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::model::codec::{DecodeError, decode_body, encode_body};

/// The tag and the type of a value. A tag is never used again, also not for another type.
#[derive(Debug)]
pub struct FieldTag<T>(u16, PhantomData<fn() -> T>);

/// Why a step of a pipeline was skipped, for people.
pub const SKIP_REASON: FieldTag<String> = FieldTag(1, PhantomData);
/// An attempt that its node has stopped, and why, for people.
pub const STOP_REASON: FieldTag<(crate::AttemptId, String)> = FieldTag(27, PhantomData);
/// An attempt that was interrupted although nobody had stopped its job, and why, for people.
pub const INTERRUPTION_CAUSE: FieldTag<(crate::AttemptId, String)> = FieldTag(48, PhantomData);
/// An attempt, and the milliseconds that its node took for its files, for its environment, and to store its results.
pub const PHASE_TIMES: FieldTag<(crate::AttemptId, [u64; 3])> = FieldTag(49, PhantomData);

/// The attempt of rank 0 of a round that has not completed, and which rank was the cause, for people.
pub const ROUND_CAUSE: FieldTag<(crate::AttemptId, String)> = FieldTag(28, PhantomData);
/// The attempt of rank 0 of a round, a rank that its node has stopped because it hung, and why, for people.
pub const HANG_REASON: FieldTag<(crate::AttemptId, u32, String)> = FieldTag(62, PhantomData);
/// A rule has removed copies of the files of the job, at this time in milliseconds since 1970.
pub const EXPIRED: FieldTag<u64> = FieldTag(29, PhantomData);

/// The parts of a [`crate::reuse::JobKey`].
pub(crate) const REUSE_KEY: FieldTag<BTreeMap<String, [u8; 16]>> = FieldTag(30, PhantomData);

/// A [`crate::reuse::ReuseStage`]: a big-endian revision, whether the job runs, the job that it waits for, and a reason.
pub(crate) const REUSE_NOTE: FieldTag<([u8; 4], bool, Option<crate::JobId>, String)> = FieldTag(31, PhantomData);

/// See [`crate::reuse::origin`].
pub(crate) const REUSED: FieldTag<(crate::JobId, u64)> = FieldTag(32, PhantomData);

/// An attempt, a hash of the packages in each Python environment that it had, and hashes of the variables of its node.
pub const INSTALLED: FieldTag<(crate::AttemptId, BTreeMap<String, String>)> = FieldTag(33, PhantomData);

/// Why no job may reuse this one. It continues a sentence about the job.
pub const UNREUSABLE: FieldTag<String> = FieldTag(34, PhantomData);
/// An encoded `TraceSummary`: what the job has read and written. The tag 50 has the traces of releases before 0.7.0.
pub(crate) const TRACED: FieldTag<Vec<u8>> = FieldTag(63, PhantomData);
/// What the job has asked the cluster, which may answer differently later. It continues a sentence about the job.
pub const ASKED_CLUSTER: FieldTag<String> = FieldTag(64, PhantomData);
/// Why the later attempts of the job run without the tracer. It continues a sentence about the job.
pub const UNTRACEABLE: FieldTag<String> = FieldTag(51, PhantomData);
/// Why the result of a job may be wrong although it completes.
pub const JOB_WARNING: FieldTag<String> = FieldTag(35, PhantomData);
/// The stop that follows comes from Ctrl-C.
pub const INTERRUPTED: FieldTag<bool> = FieldTag(36, PhantomData);

/// A big-endian revision, and the parameters that users have corrected, each as JSON text.
pub(crate) const CORRECTED_PARAMS: FieldTag<([u8; 8], BTreeMap<String, String>)> = FieldTag(61, PhantomData);

/// A [`crate::experiment::used::UsedFiles`] with its attempt.
pub(crate) const USED: FieldTag<(crate::AttemptId, [u8; 16], Vec<u32>)> = FieldTag(65, PhantomData);

/// The big-endian number of dropped files, and a list of [`crate::experiment::dropped::SmallerBundle`] as JSON.
pub(crate) const DROPPED: FieldTag<([u8; 8], String)> = FieldTag(66, PhantomData);

/// Encoded values by tag. Tags of newer software are kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaggedFields(BTreeMap<u16, Vec<u8>>);

impl TaggedFields {
    #[must_use]
    pub fn of<T: Serialize>(tag: &FieldTag<T>, value: &T) -> Self {
        Self([(tag.0, encode_body(value))].into())
    }

    /// # Errors
    /// The value is not of the type of its tag.
    pub fn get<T: DeserializeOwned>(&self, tag: &FieldTag<T>) -> Result<Option<T>, DecodeError> {
        self.0.get(&tag.0).map(|bytes| decode_body(bytes)).transpose()
    }

    pub(crate) fn remove<T>(&mut self, tag: &FieldTag<T>) {
        self.0.remove(&tag.0);
    }

    /// Of two values with one tag, the greater bytes win. So the order of events does not matter.
    pub(crate) fn merge(&mut self, other: &Self) {
        for (&tag, bytes) in &other.0 {
            if self.0.get(&tag).is_none_or(|known| known < bytes) {
                self.0.insert(tag, bytes.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_merged_in_any_order_and_unknown_tags_are_kept() {
        let newer = FieldTag::<u64>(999, PhantomData);
        let reason = |text: &str| TaggedFields::of(&SKIP_REASON, &text.to_owned());
        let all = [reason("a"), TaggedFields::of(&newer, &7), reason("b")];
        let (mut forwards, mut backwards) = (TaggedFields::default(), TaggedFields::default());
        all.iter().for_each(|fields| forwards.merge(fields));
        all.iter().rev().for_each(|fields| backwards.merge(fields));
        assert_eq!(forwards, backwards);
        assert_eq!((forwards.get(&SKIP_REASON), forwards.get(&newer)), (Ok(Some("b".to_owned())), Ok(Some(7))));
        assert!(forwards.get(&FieldTag::<String>(999, PhantomData)).is_err());
    }
}
