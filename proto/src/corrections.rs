//! What is added to the description of a job beside its specification: the project to which it was moved, corrected
//! parameters, and the values in its files of settings. None of these changes what runs. Earlier releases store and
//! forward them without reading them.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use crate::history::event::{Event, Mark};
use crate::history::record::{GroupRecord, JobRecord};
use crate::model::codec::{DecodeError, from_text, to_text};
use crate::model::fields::{CORRECTED_PARAMS, TaggedFields};
use crate::model::track::{Summary, Tracked};
use crate::{GroupId, JobId};

/// These are reserved tags, like those of [`crate::cluster::edits`].
const PROJECT_TAG: &str = "fnode=project";
const SETTINGS_TAG: &str = "fnode=settings";
const LEFT_OUT_TAG: &str = "fnode=settings-left-out";

fn tagging(group: GroupId, key: &str, value: String) -> Event {
    Event::Marked { job: JobId::only(group), mark: Mark::Tagged { key: key.to_owned(), value } }
}

/// The event that moves a finished group to another project.
#[must_use]
pub fn move_event(group: GroupId, project: &str) -> Event {
    tagging(group, PROJECT_TAG, project.to_owned())
}

/// The events that record the values in the files of settings of a group, and the names of those that are left out.
#[must_use]
pub fn settings_events(group: GroupId, values: &BTreeMap<String, Value>, left_out: &[String]) -> Vec<Event> {
    let of_values = (!values.is_empty()).then(|| tagging(group, SETTINGS_TAG, to_text(values)));
    let of_left_out = (!left_out.is_empty()).then(|| tagging(group, LEFT_OUT_TAG, to_text(&left_out)));
    of_values.into_iter().chain(of_left_out).collect()
}

impl GroupRecord {
    fn reserved_tag(&self, key: &str) -> Option<&str> {
        self.marks.tags.get(key)?.1.as_deref()
    }

    /// The project to which the group belongs now. `None` if its submission is not known yet.
    #[must_use]
    pub fn project(&self) -> Option<&str> {
        let submitted = self.submitted.as_ref()?;
        Some(self.reserved_tag(PROJECT_TAG).unwrap_or(&submitted.spec.project))
    }

    /// Writes the project to which the group was moved into its specification. The record must not be stored afterwards.
    pub fn apply_move(&mut self) {
        if let Some(project) = self.reserved_tag(PROJECT_TAG).map(str::to_owned)
            && let Some(submitted) = &mut self.submitted
            && submitted.spec.project != project
        {
            Arc::make_mut(&mut submitted.spec).project = project;
        }
    }

    /// The values of [`settings_events`].
    #[must_use]
    pub fn settings(&self) -> BTreeMap<String, Value> {
        self.reserved_tag(SETTINGS_TAG).and_then(from_text).unwrap_or_default()
    }

    #[must_use]
    pub fn settings_left_out(&self) -> Vec<String> {
        self.reserved_tag(LEFT_OUT_TAG).and_then(from_text).unwrap_or_default()
    }
}

impl JobRecord {
    /// The event that corrects the parameters of this job, which has the id `job`. Earlier corrections of other
    /// parameters stay. It wins against them even if this clock is behind.
    ///
    /// # Errors
    /// The earlier corrections cannot be read.
    pub fn correction_event(
        &self,
        job: JobId,
        params: &BTreeMap<String, Value>,
        now_unix_ms: u64,
    ) -> Result<Event, DecodeError> {
        let (earlier, mut all) = self.fields.get(&CORRECTED_PARAMS)?.unwrap_or_default();
        all.extend(params.iter().map(|(name, value)| (name.clone(), value.to_string())));
        let revision = now_unix_ms.max(u64::from_be_bytes(earlier).saturating_add(1));
        Ok(Event::JobFields { job, fields: TaggedFields::of(&CORRECTED_PARAMS, &(revision.to_be_bytes(), all)) })
    }

    /// Lets the corrected parameters replace those that the job has logged. The record must not be stored afterwards.
    pub fn apply_corrections(&mut self) {
        let Ok(Some((_, corrected))) = self.fields.get(&CORRECTED_PARAMS) else { return };
        let counted = self.counted().map(|(key, _)| key);
        if let Some(attempt) = counted.and_then(|key| self.attempts.get_mut(&key)) {
            let nothing = || Box::new(Tracked { revision: 0, summary: Summary::default(), files: None });
            attempt.tracked.get_or_insert_with(nothing).summary.params.extend(corrected);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_cannot_write_the_tags() {
        assert!([PROJECT_TAG, SETTINGS_TAG].into_iter().all(crate::cluster::edits::is_reserved_tag));
    }

    #[test]
    fn a_later_correction_wins_on_a_clock_that_is_behind_and_keeps_the_others() {
        let mut record = JobRecord::default();
        for (name, value, now_unix_ms) in [("lr", 9, 5_000), ("depth", 3, 6_000), ("lr", 1, 10)] {
            let params = [(name.to_owned(), Value::from(value))].into();
            let event = record.correction_event(JobId::only(GroupId([0; 16])), &params, now_unix_ms);
            let Ok(Event::JobFields { fields, .. }) = event else { panic!("a correction is a field") };
            record.fields.merge(&fields);
        }
        let (_, all) = record.fields.get(&CORRECTED_PARAMS).unwrap().unwrap();
        assert_eq!(to_text(&all), r#"{"depth":"3","lr":"1"}"#);
    }
}
