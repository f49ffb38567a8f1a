//! Fetches the private values of a job: its secrets, and the variables of its user's shell.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto::GroupSpec;
use proto::model::job::StartFailure;
use proto::private::credential::credential_in;
use proto::private::machine::is_of_machine;
use proto::private::mask::Masks;
use proto::private::secret::{NamedSecret, SecretOwner};
use proto::private::shell::{SET_BY_NODE, Shell, ShellRef, Variables, mark_of};
use proto::private::shell_python::ShellPython;
use proto::workspace::WorkspaceOrigin;

use crate::error::{NodeError, system};
use crate::jobs::attempt::layout::{checkpoint_dir, work_dir};
use crate::jobs::attempt::masks;
use crate::jobs::{Jobs, LocalAttempt};

/// How a waiting job calls the variables of its shell, in place of the name of a secret.
const SHELL: &str = "variables of the shell";
/// Tells a job with a sent function which variables have their values from the caller. `_functions/receiving.py` reads it.
const FROM_SHELL: &str = "FNODE_FROM_SHELL";
const IMPORT_PATH: &str = "PYTHONPATH";

pub(crate) struct JobValues {
    pub(crate) secrets: Variables,
    shell: Option<Arc<Shell>>,
}

impl JobValues {
    /// Fetches the values, and makes sure that the log of the attempt will not show the secret ones. Blocks.
    pub(crate) async fn fetch(jobs: &Jobs, run: &LocalAttempt) -> Result<Self, StartFailure> {
        let secrets = secrets(jobs, run).await?;
        let shell = match run.spec.shell() {
            Some(reference) => Some(shell(jobs, &run.spec, reference).await?),
            None => None,
        };
        let of_shell = shell.iter().flat_map(|shell| shell.values.iter().filter(|it| !shell.shown.contains(it.0)));
        let of_secrets = secrets.iter().flat_map(|(name, value)| [Some(value.as_str()), credential_in(name, value)]);
        let all = Masks::new(of_secrets.flatten(), of_shell.map(|(name, value)| (name.as_str(), value.as_str())));
        masks::store(&run.context.home, run.attempt, &all, !secrets.is_empty()).map_err(|error| system(&error))?;
        Ok(Self { secrets, shell })
    }

    pub(crate) fn python(&self) -> Option<&ShellPython> {
        self.shell.as_ref()?.python.as_ref()
    }

    /// The attempt as the steps see it that start programs: the variables of the shell count as given, except those that
    /// the node has `chosen` for this job. Nothing may store its specification.
    pub(crate) fn given_to(&self, run: &LocalAttempt, chosen: &Variables) -> LocalAttempt {
        let Some(shell) = &self.shell else { return run.clone() };
        let home = &run.context.home;
        let is_workspace = WorkspaceOrigin::of(&run.spec).is_some();
        let directory = if is_workspace { checkpoint_dir(home, run) } else { work_dir(home, run) };
        let (mut env, mut of_shell) = (run.spec.env.clone(), Vec::new());
        for (name, value) in shell.for_job(&directory.display().to_string()) {
            match env.get_mut(&name) {
                // Foundations only adds the job's directory.
                Some(given) if name == IMPORT_PATH && given == "." => *given = format!("{value}:."),
                Some(_) => {}
                None if chosen.contains_key(&name) => {}
                None => {
                    of_shell.push(name.clone());
                    env.insert(name, value);
                }
            }
        }
        let mut given = run.with_spec(|spec| spec.env = env);
        given.of_shell = of_shell.into();
        given
    }
}

/// Tells a job which of its variables `env` are for this job alone, so that it passes only the others on.
pub(super) fn list_origins(run: &LocalAttempt, env: &mut Variables) {
    let spec = &run.spec;
    let secrets: BTreeSet<&str> = spec.secret_variables().collect();
    let mut entries = Vec::new();
    for (name, value) in env.iter() {
        let is_given = spec.env.get(name).is_some_and(|given| given == value || name == IMPORT_PATH);
        if secrets.contains(name.as_str()) {
            entries.push(name.clone());
        } else if !is_given && !is_of_machine(name) {
            entries.push(mark_of(name, value));
        }
    }
    env.insert(SET_BY_NODE.to_owned(), entries.join(" "));
    if spec.env.contains_key("FOUNDATIONS_CALL_FORMAT") {
        env.insert(FROM_SHELL.to_owned(), run.of_shell.join(" "));
    }
}

/// The job waits as long as a node that is away may have a value.
async fn secrets(jobs: &Jobs, run: &LocalAttempt) -> Result<Variables, StartFailure> {
    let mut values = Variables::new();
    let Some(first) = run.spec.secret_variables().next() else { return Ok(values) };
    let all = jobs.private.secrets().await.map_err(|error| waiting(first, &error))?;
    // The offer of a job can be faster than the log, and so than a secret that its user has just set.
    if !run.context.group(run.attempt.job.group).is_ok_and(|group| group.is_some_and(|it| it.submitted.is_some())) {
        return Err(StartFailure::SecretMissing(first.to_owned()));
    }
    for variable in run.spec.secret_variables() {
        let remedy = format!("set it again with: fnode secret set {variable}");
        let Some(secret) = NamedSecret::for_job(&all, &run.spec, variable, run.position.log.author) else {
            let awaits_migration =
                all.iter().any(|it| it.key.owner == SecretOwner::Node && it.key.variable == variable);
            return Err(match awaits_migration {
                true => StartFailure::SecretMissing(variable.to_owned()),
                false => StartFailure::System(format!("secret {variable:?} was removed; {remedy}")),
            });
        };
        match jobs.private.fetch(secret.id).await.map_err(|error| waiting(variable, &error))? {
            Some(value) => drop(values.insert(variable.to_owned(), String::from_utf8_lossy(&value).into_owned())),
            None if jobs.private.is_lost(secret.id).await => {
                return Err(StartFailure::System(format!("no node has the secret {variable:?} any more; {remedy}")));
            }
            None => return Err(StartFailure::SecretMissing(variable.to_owned())),
        }
    }
    Ok(values)
}

async fn shell(jobs: &Jobs, spec: &GroupSpec, reference: &ShellRef) -> Result<Arc<Shell>, StartFailure> {
    if reference.owner.user != spec.user {
        return Err(StartFailure::System(format!("its variables belong to {}; submit it again", reference.owner.user)));
    }
    match jobs.private.shared_shell(reference).await {
        Ok(Some(shell)) => Ok(shell),
        Ok(None) => match reference.content_id() {
            Some(id) if jobs.private.is_lost(id).await => {
                Err(StartFailure::System(format!("no node has the {SHELL} any more; submit the work again")))
            }
            _ => Err(StartFailure::SecretMissing(SHELL.to_owned())),
        },
        Err(NodeError::Invalid(why)) => Err(StartFailure::System(why)),
        Err(error) => Err(waiting(SHELL, &error)),
    }
}

fn waiting(name: &str, error: &NodeError) -> StartFailure {
    tracing::info!(name, %error, "cannot fetch a private value of a job");
    StartFailure::SecretMissing(name.to_owned())
}
