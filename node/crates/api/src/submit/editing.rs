//! The request that changes how a job is scheduled, after its submission.

use proto::GroupSpec;
use proto::edits::JobEdit;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{SignalInfo, SubmitRequest};
use crate::error::ErrorBody;

/// `PATCH /jobs/{id}/scheduling`. Fields that are absent do not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct EditRequest {
    /// `true` keeps a waiting job from starting, and `false` releases it. Running jobs of an array go on.
    pub on_hold: Option<bool>,
    /// Jobs with a higher priority start first. All jobs of an array have the same one.
    pub priority: Option<i32>,
    /// Maximum duration of an attempt, in seconds. It also applies to attempts that run. 0: no limit.
    pub timeout_s: Option<u64>,
    /// Maximum number of jobs of an array that run at a time. 0: no limit.
    pub array_limit: Option<u32>,
}

impl EditRequest {
    /// The changes to a job with this specification. A release comes last, so that the job starts with the others.
    ///
    /// # Errors
    /// There is none, or a submission could not have such a value.
    pub fn to_edits(&self, spec: &GroupSpec) -> Result<Vec<JobEdit>, ErrorBody> {
        let (timeout_s, priority) = (self.timeout_s.unwrap_or(0), self.priority.unwrap_or(0));
        SubmitRequest { timeout_s, priority, ..SubmitRequest::default() }.check_amounts()?;
        if let Some(warning) = spec.options.warning.filter(|it| (1..=it.before_s).contains(&timeout_s)) {
            let SignalInfo { name, before_s } = warning.into();
            let message = format!("the job gets SIG{name} {before_s} s before its timeout");
            return Err(ErrorBody::bad_input(message, "give a timeout that is longer than that"));
        }
        let edits = [
            self.priority.map(JobEdit::Priority),
            self.timeout_s.map(JobEdit::Timeout),
            self.array_limit.map(JobEdit::ArrayLimit),
            self.on_hold.map(JobEdit::Hold),
        ];
        if edits.iter().all(Option::is_none) {
            let hint = "set on_hold, priority, timeout_s or array_limit";
            return Err(ErrorBody::bad_input("the request changes nothing", hint));
        }
        Ok(edits.into_iter().flatten().collect())
    }
}
