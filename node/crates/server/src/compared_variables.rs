//! Adds the private variables of jobs to their comparison. It says which ones differ, and shows a value only to the
//! user of the job.

use std::collections::BTreeMap;

use api::job::JobDetails;
use api::job::compare::JobProperties;
use daemon::NodeHandle;
use proto::JobId;
use proto::private::credential::credential_in;
use proto::private::shell::{Shell, ShellRef};

use crate::auth::guard::Caller;
use crate::auth::rights::tokens::token_without_secrets;
use crate::auth::rights::{self, Level};
use crate::error::ApiError;

/// The properties of the variables that the jobs have got from their shells, by the ids of the jobs. It is empty unless
/// all have a shell. Otherwise, every variable would seem to differ.
pub(crate) async fn properties(
    node: &NodeHandle,
    jobs: &[&JobDetails],
    has_equal: bool,
) -> Result<BTreeMap<String, JobProperties>, ApiError> {
    let mut references = Vec::new();
    for job in jobs {
        let group = job.line.id.parse::<JobId>().ok().map(|id| node.group(id.group)).transpose()?.flatten();
        let Some(reference) = group.and_then(|it| it.submitted?.spec.shell().cloned()) else {
            return Ok(BTreeMap::new());
        };
        references.push(reference);
    }
    Ok(jobs.iter().map(|job| job.line.id.clone()).zip(of_shells(node, &references, has_equal).await?).collect())
}

/// The properties of each shell. Empty if they cannot be compared, or need not be.
pub(crate) async fn of_shells(
    node: &NodeHandle,
    references: &[ShellRef],
    has_equal: bool,
) -> Result<Vec<JobProperties>, ApiError> {
    let mut shells = BTreeMap::new();
    if has_equal || references.iter().any(|it| it.id != references[0].id) {
        for reference in references {
            if shells.contains_key(&reference.id) {
                continue;
            }
            let Some(shell) = node.private().shell(reference).await? else {
                rights::tell_caller(
                    "private variables are not compared, because no connected node has them".to_owned(),
                );
                return Ok(Vec::new());
            };
            shells.insert(reference.id.clone(), shell);
        }
    }
    let loaded = references.iter().filter_map(|reference| Some((reference, shells.get(&reference.id)?)));
    Ok(rows(&Vec::from_iter(loaded)))
}

/// A hidden value is called `private 1`, `private 2` and so on. Equal values of a variable have equal numbers. That
/// holds for all jobs if one hides the variable, because an equal value beside it would give it away.
fn rows(shells: &[(&ShellRef, &Shell)]) -> Vec<JobProperties> {
    let values = Vec::from_iter(shells.iter().map(|(_, shell)| shell.for_people()));
    let is_visible = |name: &String| {
        shells.iter().zip(&values).all(|((reference, shell), values)| match values.get(name) {
            Some(value) => shell.shown.contains(name) || (is_own(reference) && credential_in(name, value).is_none()),
            None => true,
        })
    };
    let shown = |name: &String, value: &String| {
        if is_visible(name) {
            return value.clone();
        }
        let first = values.iter().position(|other| other.get(name) == Some(value)).unwrap_or_default();
        format!("private {}", first + 1)
    };
    let of_job = |own: &BTreeMap<String, String>| {
        own.iter().map(|(name, value)| (format!("env {name}"), shown(name, value).into())).collect()
    };
    values.iter().map(of_job).collect()
}

/// Whether the caller could also let a job print these variables. A job would print them into its own log.
fn is_own(reference: &ShellRef) -> bool {
    let is_user = rights::current()
        .is_some_and(|rights| rights.names.user == reference.owner.user && !matches!(rights.caller, Caller::Job(_)));
    is_user
        && rights::require_scope(Level::Write).is_ok()
        && token_without_secrets().is_none_or(|token| reference.owner.token == Some(token))
}
