//! The number of jobs on one page of a list or of a search.

use api::error::ErrorBody;

use crate::error::ApiError;

/// Default and maximum number of jobs on a page.
const LIMIT: u32 = 100;
pub(crate) const LIMIT_MAX: u32 = 1_000;

pub(crate) fn limit(limit: u32) -> Result<usize, ApiError> {
    match limit {
        0 => Ok(LIMIT as usize),
        1..=LIMIT_MAX => Ok(limit as usize),
        _ => Err(ErrorBody::bad_input(format!("a page has at most {LIMIT_MAX} jobs"), "use a smaller limit").into()),
    }
}
