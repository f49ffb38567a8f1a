//! The change of a waiting job's resources.
//!
//! An attempt that still gets the earlier resources is requeued, because quotas count every attempt with the present ones.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::RESOURCES;
use crate::history::event::{Event, Mark};
use crate::history::record::{AttemptRecord, GroupRecord};
use crate::model::capacity::Requirement;
use crate::model::codec::{from_text, to_text};
use crate::model::gpus::{CUDA_LABEL, GPUS_LABEL, is_gpu_key};
use crate::model::id::{GroupId, JobId};
use crate::model::job::GroupSpec;
use crate::model::size::ByteSize;

/// Maximum number of earlier resources that a job remembers.
const EARLIER_MAX: usize = 64;

/// The part of a [`Requirement`] that can change after the submission.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobResources {
    cpu_milli: u32,
    memory_bytes: u64,
    gpus: u32,
    gpu_memory_bytes: u64,
    /// The model, the vendor and the share.
    gpu_labels: BTreeMap<String, String>,
}

/// The value of the tag.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResourceHistory {
    pub present: JobResources,
    /// The oldest first, each with the time of its replacement in milliseconds since 1970.
    pub earlier: Vec<(u64, JobResources)>,
}

impl JobResources {
    #[must_use]
    pub fn of(required: &Requirement) -> Self {
        let of_gpus = required.labels.iter().filter(|(key, _)| is_gpu_key(key) && *key != CUDA_LABEL);
        Self {
            cpu_milli: required.cpu_milli,
            memory_bytes: required.memory.0,
            gpus: required.gpus,
            gpu_memory_bytes: required.gpu_memory.0,
            gpu_labels: of_gpus.map(|(key, value)| (key.clone(), value.clone())).collect(),
        }
    }

    /// Gives a job these resources.
    pub fn write_to(&self, spec: &mut GroupSpec) {
        let required = &mut spec.requirement;
        required.cpu_milli = self.cpu_milli;
        required.memory = ByteSize(self.memory_bytes);
        required.gpus = self.gpus;
        required.gpu_memory = ByteSize(self.gpu_memory_bytes);
        required.labels.retain(|key, _| !is_gpu_key(key));
        required.labels.extend(self.gpu_labels.clone());
        if spec.image.is_some() {
            required.labels.remove(GPUS_LABEL);
            required.labels.extend((self.gpus > 0).then(|| (GPUS_LABEL.to_owned(), String::new())));
        }
    }

    /// The event that gives these resources to `group`. Its `record` must have its edits applied.
    #[must_use]
    pub fn event(self, now_unix_ms: u64, group: GroupId, record: &GroupRecord) -> Event {
        let mut earlier = record.resource_history().unwrap_or_default().earlier;
        earlier.extend(record.submitted.as_ref().map(|it| (now_unix_ms, Self::of(&it.spec.requirement))));
        earlier.drain(..earlier.len().saturating_sub(EARLIER_MAX));
        let value = to_text(&ResourceHistory { present: self, earlier });
        Event::Marked { job: JobId::only(group), mark: Mark::Tagged { key: RESOURCES.to_owned(), value } }
    }
}

impl GroupRecord {
    pub fn resource_history(&self) -> Option<ResourceHistory> {
        let (_, text) = self.marks.tags.get(RESOURCES)?;
        from_text(text.as_ref()?)
    }

    pub(super) fn apply_resources(&mut self) {
        if let Some((history, submitted)) = self.resource_history().zip(self.submitted.as_mut()) {
            history.present.write_to(Arc::make_mut(&mut submitted.spec));
        }
    }

    /// The group's `spec` with the resources that `attempt` had.
    #[must_use]
    pub fn spec_during<'a>(&self, spec: &'a GroupSpec, attempt: &AttemptRecord) -> Cow<'a, GroupSpec> {
        // No attempt runs during a change, so its middle is on the right side even if the clocks differ a little.
        let middle = match attempt.finished.as_deref() {
            Some(end) if end.started_unix_ms > 0 => Some(end.started_unix_ms.midpoint(end.ended_unix_ms)),
            _ => attempt.started_unix_ms.filter(|_| !attempt.is_running()),
        };
        let earlier = self.resource_history().unwrap_or_default().earlier;
        let mut spec = Cow::Borrowed(spec);
        if let Some((_, then)) = earlier.iter().find(|(until, _)| middle.is_some_and(|middle| middle < *until)) {
            then.write_to(spec.to_mut());
        }
        spec
    }
}
