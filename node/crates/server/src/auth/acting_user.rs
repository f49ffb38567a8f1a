//! Decides in whose name a caller creates a job, a note or a version.

use api::error::{ErrorBody, ErrorCode};

use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::auth::rights::{current, may_name};
use crate::error::ApiError;
use local::accounts::name_of;

/// Maximum length of the name of a user, in characters.
const USER_MAX: usize = 64;

/// The user for whom a job or a note is created. This is normally the calling user. Only the owner of the node and
/// root may name another user. Jobs that submit jobs use this.
pub async fn user(caller: &Caller, named: &str) -> Result<String, ApiError> {
    let uid = match caller {
        Caller::User { name } if named.is_empty() || named == name => return Ok(name.clone()),
        Caller::User { name } => {
            let message = format!("you are {name}, and only the owner of this node may act for {named:?}");
            let hint = "unset FNODE_USER and FOUNDATIONS_USER";
            return Err(ErrorBody::new(ErrorCode::Forbidden, message, hint).into());
        }
        Caller::Job(job) if named.is_empty() || named == job.user => return Ok(job.user.clone()),
        Caller::Job(job) => {
            let message = format!("this is a job of {}, which cannot act for {named:?}", job.user);
            let hint = "do not change FNODE_USER and FOUNDATIONS_USER in a job";
            return Err(ErrorBody::new(ErrorCode::Forbidden, message, hint).into());
        }
        _ if !named.is_empty() && !may_name(named) => {
            let message = format!("only an admin may act for {named:?}");
            return Err(ErrorBody::new(ErrorCode::Forbidden, message, "unset FNODE_USER and FOUNDATIONS_USER").into());
        }
        _ if named.chars().count() > USER_MAX => {
            let message = format!("the name of a user may have at most {USER_MAX} characters");
            return Err(ErrorBody::bad_input(message, "check FNODE_USER and FOUNDATIONS_USER").into());
        }
        _ if !named.is_empty() => return Ok(named.chars().filter(|c| !c.is_control()).collect()),
        _ if let Some(rights) = current().filter(|it| it.via == "page") => return Ok(rights.names.user.clone()),
        Caller::Owner { uid } => *uid,
        _ => rustix::process::getuid().as_raw(),
    };
    blocking(move || Ok::<_, ApiError>(name_of(uid))).await
}

/// Like [`user`], for a request whose body names no user. The client says in a header for whom it acts.
pub(crate) async fn of_request(caller: &Caller) -> Result<String, ApiError> {
    let named = current().filter(|rights| rights.names.user != rights.actor.user);
    user(caller, &named.map(|rights| rights.names.user.clone()).unwrap_or_default()).await
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::auth::rights::as_node;
    use daemon::jobs::running::processes::RunningJob;
    use proto::{GroupId, JobId};

    #[tokio::test]
    async fn only_the_owner_may_name_another_user() {
        let is =
            async |caller: Caller, named: &str| as_node(user(&caller, named)).await.map_err(|refusal| refusal.0.code);
        let ada = || Caller::User { name: "ada".to_owned() };
        assert_eq!(is(ada(), "").await, Ok("ada".to_owned()));
        assert_eq!(is(ada(), "ada").await, Ok("ada".to_owned()));
        assert_eq!(is(ada(), "bob").await, Err(ErrorCode::Forbidden));
        let job = || {
            let id = JobId::only(GroupId([1; 16]));
            Caller::Job(RunningJob { id, user: "ada".to_owned(), secrets: BTreeSet::new() }.into())
        };
        assert_eq!((is(job(), "").await, is(job(), "ada").await), (Ok("ada".to_owned()), Ok("ada".to_owned())));
        assert_eq!(is(job(), "root").await, Err(ErrorCode::Forbidden));
        assert_eq!(is(Caller::Owner { uid: 0 }, "").await, Ok("root".to_owned()));
        assert_eq!(is(Caller::Owner { uid: 0 }, "b\nob").await, Ok("bob".to_owned()));
        assert_eq!(is(Caller::Loopback, "bob").await, Ok("bob".to_owned()));
    }
}
