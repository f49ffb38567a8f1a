//! The options of a submission that let it run on temporary nodes.

use std::time::Duration;

use proto::Requirement;

use super::{OnLostOption, SubmitRequest, check_text};
use crate::error::ErrorBody;

impl SubmitRequest {
    /// Whether the job may run on temporary nodes.
    #[must_use]
    pub fn allows_outside(&self) -> bool {
        self.outside || self.interruptible || self.pool.is_some()
    }

    fn can_be_interrupted(&self) -> bool {
        self.interruptible || self.preemptible || (self.pool.is_some() && self.timeout_s == 0)
    }

    pub(super) fn check_outside(&self) -> Result<(), ErrorBody> {
        self.pool.as_deref().map(|pool| check_text("the name of the pool", pool)).transpose()?;
        if self.pool.as_ref().is_some_and(String::is_empty) {
            return Err(ErrorBody::bad_input("the name of the pool is empty", "see the names in fnode pool list"));
        }
        if self.outside && self.timeout_s == 0 && !self.can_be_interrupted() {
            let hint = "add --timeout, or --interruptible if the job can start again from its checkpoint";
            return Err(ErrorBody::bad_input("a temporary node must know whether the job ends in time", hint));
        }
        if self.allows_outside() && self.on_lost == OnLostOption::Fail {
            let hint = "leave out --on-lost fail";
            return Err(ErrorBody::bad_input("a job runs again if its temporary node leaves early", hint));
        }
        Ok(())
    }

    pub(super) fn allow_outside(&self, requirement: &mut Requirement) {
        if self.allows_outside() {
            requirement.allow_outside((!self.can_be_interrupted()).then(|| Duration::from_secs(self.timeout_s)));
        }
        if let Some(pool) = &self.pool {
            requirement.require_pool(pool);
        }
    }
}
