//! Checks the secrets of new work. Whoever submits a job with a secret can read it, so a job gets only those of its own
//! user and its own project. `proto::private::secret` chooses between the two.

use api::error::{ErrorBody, ErrorCode};
use daemon::NodeHandle;
use proto::GroupSpec;
use proto::model::job_options::secret_parts;
use proto::private::secret::NamedSecret;

use crate::auth::guard::Caller;
use crate::auth::rights::tokens::token_without_secrets;
use crate::error::ApiError;

/// Fails if the caller has a token that may not use secrets.
pub(crate) fn require_right_to_secrets() -> Result<(), ApiError> {
    if token_without_secrets().is_none() {
        return Ok(());
    }
    let hint = "use a new token from: fnode token create NAME";
    Err(ErrorBody::new(ErrorCode::Forbidden, "this token may not use secrets", hint).into())
}

/// Fails unless the caller may give the secrets of `spec` to a job.
pub(crate) fn may_use_secrets(spec: &GroupSpec, caller: &Caller) -> Result<(), ApiError> {
    for variable in spec.secret_variables() {
        match caller {
            Caller::Job(job) if job.secrets.iter().all(|given| secret_parts(given).0 != variable) => {
                let message = format!("secret {variable:?} was not given to this job");
                return Err(
                    ErrorBody::new(ErrorCode::Forbidden, message, "submit this job with --secret as well").into()
                );
            }
            _ => require_right_to_secrets()?,
        }
    }
    Ok(())
}

/// Also checks that the secrets exist for the user and the project of `spec`. A missing one would make the job fail later.
pub async fn check_secrets(node: &NodeHandle, caller: &Caller, spec: &GroupSpec) -> Result<(), ApiError> {
    if spec.secrets.is_empty() {
        return Ok(());
    }
    may_use_secrets(spec, caller)?;
    let all = node.private().secrets().await?;
    for (variable, user) in spec.secrets.iter().map(|name| secret_parts(name)) {
        if let Some(user) = user.filter(|user| *user != spec.user) {
            let message = format!("secret {variable:?} belongs to {user}");
            return Err(
                ErrorBody::new(ErrorCode::Forbidden, message, format!("use your own: --secret {variable}")).into()
            );
        }
        if NamedSecret::for_job(&all, spec, variable, node.me()).is_none() {
            let message = format!("neither {} nor project {} has a secret {variable:?}", spec.user, spec.project);
            return Err(ErrorBody::not_found(message, format!("set it first with: fnode secret set {variable}")).into());
        }
    }
    Ok(())
}
