//! Builds the environment of an attempt with the Python and the versions that its job, array or sweep had first. A new job
//! gets those of its active environment, as far as its list allows them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api::submit::Choices;
use exec::environment::frozen::FROZEN_FILE;
use exec::environment::{
    BuildSecrets, Environment, EnvironmentError, EnvironmentRequest, OPTIONAL_FAILURE_KEPT, packages, versions_in,
};
use proto::cluster::environments::{EnvironmentVersions, FirstEnvironment, TORCH_CODE_KEY, build_key, minor_version};
use proto::model::job::{EnvironmentRule, EnvironmentSpec, StartFailure};
use proto::private::shell_python::{PythonKind, ShellPython};

use super::{first, gpu_fit, passing, request_of, request_with, rerun, sharing};
use crate::jobs::attempt::layout::{log_path, note_in_log};
use crate::jobs::storing::UsedEnvironment;
use crate::jobs::{Jobs, LocalAttempt};
use crate::peer_messages::environments::{BuildOrder, PROJECT_MARK, WISHES_MARK};

/// A job that waits for the node of its first environment is offered here every minute. Its build is repeated less often.
const WAITING_FAILURE_KEPT: Duration = Duration::from_secs(300);

type Built = Option<(Arc<Environment>, EnvironmentVersions)>;

struct EnvironmentChoice<'a> {
    jobs: &'a Arc<Jobs>,
    run: &'a LocalAttempt,
    request: EnvironmentRequest,
    is_lenient: bool,
    /// The versions of the job that this one repeats.
    of_rerun: Option<EnvironmentVersions>,
    /// The versions that the command has by hand.
    of_shell: Option<EnvironmentVersions>,
}

/// `None` if the job must use the node's own Python.
pub(super) async fn build(
    jobs: &Arc<Jobs>,
    run: &LocalAttempt,
    wanted: &EnvironmentSpec,
    work: &Path,
    secrets: BuildSecrets,
    python: Option<&ShellPython>,
) -> Result<Option<Arc<Environment>>, StartFailure> {
    let list = python.and_then(|python| python.list.as_ref()).filter(|_| run.spec.environment.is_none());
    let mut request = match list {
        Some(list) => request_with(jobs, run, wanted, list.clone().into_bytes(), work),
        None => request_of(jobs, run, wanted, work)?,
    };
    request.secrets = secrets;
    request.wishes.list = list.cloned().unwrap_or_default();
    let is_partial = request.is_layered;
    let is_lenient = wanted.rule == EnvironmentRule::Lenient;
    let of_shell = python.filter(|_| !is_lenient).and_then(|python| versions_by_hand(&request, python));
    let choice = EnvironmentChoice { jobs, run, request, is_lenient, of_rerun: rerun::first_run(run), of_shell };
    let known = first::read(run);
    let mut built = choice.build_like(known.as_ref()).await?;
    let Some((_, own)) = &built else { return Ok(None) };
    let first = first::agree(jobs, run, own).await;
    let is_other = |it: &FirstEnvironment| it.python != minor_version(&own.python) || it.list != own.list();
    if first != known && first.as_ref().is_some_and(is_other) {
        built = choice.build_like(first.as_ref()).await?;
    }
    let Some((environment, versions)) = built else { return Ok(None) };
    if !is_lenient {
        choice.check(first.as_ref(), &versions).await?;
    }
    rerun::warn_of_differences(run, choice.of_rerun.as_ref(), &versions, is_partial).await;
    first::note(run, UsedEnvironment { versions, is_partial, first }).await;
    Ok(Some(environment))
}

/// `None` unless the active environment is one way to install the requirements.
fn versions_by_hand(request: &EnvironmentRequest, python: &ShellPython) -> Option<EnvironmentVersions> {
    let listed = Vec::from_iter(python.packages.iter().map(|(name, version)| format!("{name}=={version}")));
    let packages = versions_in(&listed);
    let is_frozen = !request.wishes.list.is_empty();
    let is_allowed = python.kind != PythonKind::System
        && ["", python.version.as_str()].contains(&request.pinned_python().as_str())
        && request.allows(&packages);
    (is_frozen || is_allowed).then(|| EnvironmentVersions { python: python.version.clone(), packages })
}

/// What both have in different versions or builds. A package that only one has may be for its platform alone.
fn conflicts(before: &EnvironmentVersions, now: &EnvironmentVersions) -> Option<String> {
    let mut shared = now.clone();
    shared.packages.retain(|name, _| before.packages.contains_key(name));
    let before = EnvironmentVersions { python: minor_version(&before.python).to_owned(), ..before.clone() };
    before.differences(&shared, true)
}

impl EnvironmentChoice<'_> {
    /// Fails unless the environment has the versions that the job must have.
    async fn check(&self, first: Option<&FirstEnvironment>, built: &EnvironmentVersions) -> Result<(), StartFailure> {
        let run = self.run;
        let build = built.packages.get(&build_key("python", "build"));
        if build.is_some_and(|it| it != packages::FREE_THREADED) && self.request.pins_free_threads() {
            let cause = ".python-version names a free-threaded Python, but that of this node has the GIL";
            return Err(StartFailure::Environment(format!("{cause}; choose a node that has one with --node")));
        }
        if let Some(first) =
            first.filter(|first| first.list != built.list() || first.python != minor_version(&built.python))
            && let Some(list) = conflicts(&first::versions(run, first), built)
        {
            return Err(passing::unlike_first(run, first, &list).await);
        }
        self.check_origin(built)
    }

    /// Compares with the first run of a rerun, or else with the shell.
    fn check_origin(&self, built: &EnvironmentVersions) -> Result<(), StartFailure> {
        // Other files may ask for other versions, and `--python` for another Python.
        let keeps_files = Choices::of(&self.run.spec.env).files_unix_ms.is_some();
        let (expected, what, remedy) = match (&self.of_rerun, &self.of_shell) {
            (Some(earlier), _)
                if keeps_files && ["", minor_version(&earlier.python)].contains(&&*self.request.python) =>
            {
                (earlier, "the first run", "to take what the list gives today, add --fresh DIR")
            }
            (None, Some(by_hand)) if self.request.file_name == FROZEN_FILE => {
                (by_hand, "your active environment", "list the packages and their index in requirements.txt")
            }
            (None, Some(by_hand)) => {
                (by_hand, "your active environment", "pin them in the list, or give --python or --active-env")
            }
            _ => return Ok(()),
        };
        let Some(list) = conflicts(expected, built) else { return Ok(()) };
        Err(StartFailure::Environment(format!("the node cannot install the versions of {what}: {list}; {remedy}")))
    }

    async fn build_like(&self, first: Option<&FirstEnvironment>) -> Result<Built, StartFailure> {
        let Self { jobs, run, .. } = *self;
        let origin = self.of_rerun.as_ref().or(self.of_shell.as_ref());
        let earlier = first.map(|first| first::versions(run, first)).or_else(|| origin.cloned());
        // The user of a rerun may have changed the pin.
        let pinned = Some(self.request.pinned_python()).filter(|it| first.is_none() && !it.is_empty());
        let python = pinned.or_else(|| Some(minor_version(&earlier.as_ref()?.python).to_owned())).unwrap_or_default();
        let wishes = passing::wishes(run, &python);
        passing::check(jobs, run, &wishes).await?;
        let request = EnvironmentRequest { preferred_python: python.clone(), ..self.request.clone() };
        let failure_kept = match first {
            _ if self.is_lenient => OPTIONAL_FAILURE_KEPT,
            Some(first) if first.node != run.context.me => WAITING_FAILURE_KEPT,
            _ => Duration::ZERO,
        };
        match self.ensure_versions(request, earlier.as_ref(), failure_kept).await {
            Ok(Some(built)) => {
                // Wrong versions must not become the first ones of the job.
                if first.is_none() && !self.is_lenient {
                    self.check_origin(&built.1)?;
                }
                gpu_fit::check(jobs, run, &built.1).await.map(|()| Some(built))
            }
            Ok(None) => Ok(None),
            Err(error) if self.is_lenient => {
                let why = match &error {
                    EnvironmentError::Build { tail, .. } => api::ending::installer_error(tail),
                    error => error.to_string(),
                };
                self.forbid_reuse().await;
                let what = format!("{} could not be installed ({why})", self.request.file_name);
                note_in_log(run, &format!("{what}; a lenient job has the node's own packages then"));
                Ok(None)
            }
            Err(error) => Err(passing::failure(jobs, run, error, (first, &wishes), self.order(&self.request)).await),
        }
    }

    /// Tries the usual environment first, because some node mostly has it still.
    async fn ensure_versions(
        &self,
        mut request: EnvironmentRequest,
        earlier: Option<&EnvironmentVersions>,
        failure_kept: Duration,
    ) -> Result<Built, EnvironmentError> {
        let usual = self.ensure(&request, failure_kept).await;
        let is_open = request.file_name != FROZEN_FILE;
        let Some(earlier) = earlier.filter(|it| is_open && !it.packages.is_empty()) else { return usual };
        if usual.as_ref().is_ok_and(|built| built.as_ref().is_none_or(|(_, now)| earlier.agrees_with(now))) {
            return usual;
        }
        if self.of_rerun.is_some() {
            note_in_log(self.run, "looking for the versions that the first run had");
            self.forbid_reuse().await;
        }
        request.wishes.pins = earlier.versions().map(|(name, version)| format!("{name}=={version}")).collect();
        self.ensure(&request, failure_kept).await.or(usual)
    }

    async fn ensure(&self, request: &EnvironmentRequest, failure_kept: Duration) -> Result<Built, EnvironmentError> {
        let Self { jobs, run, .. } = *self;
        let sharing = sharing(jobs, &run.spec.user, self.order(request)).await;
        let log = log_path(&run.context.home, run.attempt);
        let built = jobs.environments.ensure_shared(request, &log, failure_kept, sharing).await?;
        Ok(built.map(|built| {
            let python = packages::python_version(&built.root);
            let mut packages = versions_in(&packages::packages(&built.root));
            packages.extend(packages::builds(&built.root));
            if packages.contains_key("torch") || packages.contains_key("pytorch") {
                packages.extend(built.torch_code().map(|code| (TORCH_CODE_KEY.to_owned(), code)));
            }
            (built, EnvironmentVersions { python, packages })
        }))
    }

    /// How another node finds the same requirements.
    fn order(&self, request: &EnvironmentRequest) -> Option<BuildOrder> {
        let wishes = request.wishes.text().map(|text| format!("{WISHES_MARK}{text}")).unwrap_or_default();
        let path = format!("{}{}{wishes}", if request.is_project { PROJECT_MARK } else { "" }, request.file_name);
        Some(BuildOrder { bundle: self.run.spec.bundle?.manifest, path, is_layered: request.is_layered })
    }

    async fn forbid_reuse(&self) {
        let why = "had other packages than its files ask for".to_owned();
        if let Err(error) = self.jobs.forbid_reuse(self.run.attempt.job, why).await {
            tracing::warn!(%error, "cannot record that a job must not be reused");
        }
    }
}
