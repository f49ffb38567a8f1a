//! Gives a job that lists no packages the Python that its command has by hand. A node that sees that very Python uses it.
//! Any other node builds the environment again, or leaves the job to a node that sees it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use api::submit::{Choices, Packages};
use exec::environment::frozen::{FROZEN_FILE, is_conda_list};
use exec::environment::installation::{Installation, find_interpreter};
use exec::environment::versions_in;
use futures::future::join_all;
use proto::model::job::{EnvironmentRule, EnvironmentSpec, StartFailure};
use proto::private::shell_python::{PythonKind, ShellPython};
use proto::{ContentId, GroupId, GroupSpec, JobRole};

use super::installed::home_of;
use super::interpreter;
use super::{passing, recent};
use crate::jobs::accounts::with_rights_of;
use crate::jobs::attempt::layout::{start_dir, work_dir};
use crate::jobs::{Jobs, LocalAttempt};
use crate::spawn::lock;

/// The start of the question whether a node sees a Python. The user, the stamp and the interpreter follow.
const QUESTION: &str = "sees\n";
const REMEDY: &str = "list the packages in requirements.txt, or give --no-env for the Python of the node";

/// Where the Python of a job comes from.
#[derive(Debug)]
pub(crate) enum PythonSource {
    /// The job has the environment of its list, or else the Python of the node.
    AsSubmitted,
    /// The very Python of the shell.
    Same(Installation),
    /// A Python of the node with the version of the shell's. `conflicts` is for `_fnode_packages.py`, which ends a process
    /// that imports a package in another version than by hand.
    OfNode { installation: Installation, is_default: bool, conflicts: String },
    /// The environment must be built from its list.
    Rebuilt(EnvironmentSpec),
    /// The node has no such Python, for this reason.
    Missing(String),
}

/// What each group has got, and when.
pub(super) type RecentSources = Mutex<BTreeMap<GroupId, (Instant, Arc<PythonSource>)>>;

/// Whether the options of a job leave its Python to its shell.
pub(crate) fn applies(spec: &GroupSpec, python: &ShellPython) -> bool {
    let is_here =
        spec.image.is_none() && spec.external_process.is_none() && !matches!(spec.role, JobRole::Workspace(_));
    let is_chosen = spec.env.contains_key("PATH") || Choices::of(&spec.env).packages == Some(Packages::None);
    is_here && !is_chosen && ["", python.version.as_str()].contains(&spec.requirement.python.as_str())
}

/// Whether the job asks for all of that Python, and not for the packages of a list.
pub(crate) fn is_wanted(spec: &GroupSpec, python: &ShellPython) -> bool {
    let content = python.list.as_ref().map(|list| ContentId::of(list.as_bytes()));
    spec.environment.as_ref().is_none_or(|listed| listed.path == FROZEN_FILE && Some(listed.content) == content)
}

/// The jobs of a group share one search. Blocks.
pub(crate) fn source(jobs: &Jobs, run: &LocalAttempt, python: Option<&ShellPython>) -> Arc<PythonSource> {
    let Some(python) = python else { return Arc::new(PythonSource::AsSubmitted) };
    let group = run.attempt.job.group;
    {
        let mut recent = lock(&jobs.transfers.sources);
        recent.retain(|_, (since, _)| since.elapsed() < recent::VALID_FOR);
        if let Some((_, known)) = recent.get(&group) {
            return known.clone();
        }
    }
    let found = Arc::new(choose(jobs, run, python));
    lock(&jobs.transfers.sources).insert(group, (Instant::now(), found.clone()));
    found
}

fn choose(jobs: &Jobs, run: &LocalAttempt, python: &ShellPython) -> PythonSource {
    let spec = &run.spec;
    let same = || same(jobs, &spec.user, &python.interpreter, &python.stamp).map(PythonSource::Same);
    if spec.environment.is_some() {
        return is_wanted(spec, python).then(same).flatten().unwrap_or(PythonSource::AsSubmitted);
    }
    let source = match (python.kind, &python.list) {
        (PythonKind::System, _) => of_system(jobs, run, python),
        _ if let Some(same) = same() => same,
        (_, Some(list)) if python.is_named => PythonSource::Rebuilt(EnvironmentSpec {
            path: FROZEN_FILE.to_owned(),
            content: ContentId::of(list.as_bytes()),
            python: if is_conda_list(list) { String::new() } else { python.version.clone() },
            rule: EnvironmentRule::Exact,
        }),
        _ => PythonSource::Missing(format!(
            "node {} does not have your active environment, and has not built it, because the command seemed to need \
             no Python; submit the job with --active-env",
            run.context.name
        )),
    };
    let is_lenient =
        Choices::of(&spec.env).rule.is_some_and(|rule| EnvironmentRule::from(rule) != EnvironmentRule::Exact);
    if is_lenient && !matches!(source, PythonSource::Same(_)) { PythonSource::AsSubmitted } else { source }
}

/// The Python of a system has hundreds of packages that belong to its machine, and that no job imports. So another one
/// will do as long as the job meets no difference.
fn of_system(jobs: &Jobs, run: &LocalAttempt, python: &ShellPython) -> PythonSource {
    let spec = &run.spec;
    let given = interpreter::named(run).filter(|program| program.starts_with('/'));
    let is_other = jobs.accounts.is_other(&spec.user);
    let fitting = |interpreter: &Path| look(jobs, &spec.user, interpreter).filter(|it| it.version == python.version);
    let default = given.map(PathBuf::from).or_else(|| default_interpreter(jobs, run));
    let own = default.as_deref().and_then(fitting).map(|it| of_node(it, true, python));
    let own = match own {
        Some(own) if matches!(&own, PythonSource::OfNode { conflicts, .. } if conflicts.is_empty()) => return own,
        own => own,
    };
    let other = || {
        let found = jobs.environments.interpreter(&python.version, is_other).ok().filter(|_| given.is_none())?;
        Some(of_node(fitting(&found)?, false, python))
    };
    let same = same(jobs, &spec.user, &python.interpreter, &python.stamp).map(PythonSource::Same);
    same.or(own).or_else(other).unwrap_or_else(|| {
        let (node, version) = (&run.context.name, &python.version);
        PythonSource::Missing(format!("your shell has Python {version}, and node {node} has not; {REMEDY}"))
    })
}

fn of_node(installation: Installation, is_default: bool, python: &ShellPython) -> PythonSource {
    let compared = versions_in(&installation.packages());
    let mut conflicts = String::new();
    for (name, own) in installation.distributions().into_iter().filter(|(name, _)| compared.contains_key(name)) {
        let Some(by_hand) = python.packages.get(&name).filter(|version| **version != own.version) else { continue };
        let modules = Some(own.modules()).filter(|all| !all.is_empty()).unwrap_or_else(|| vec![name.replace('-', "_")]);
        for module in modules {
            conflicts += &format!("{module} {name} {} {by_hand} {}\n", own.version, own.site().display());
        }
    }
    PythonSource::OfNode { installation, is_default, conflicts }
}

/// The Python that the job finds on the `PATH` of the node. Blocks.
pub(crate) fn default_interpreter(jobs: &Jobs, run: &LocalAttempt) -> Option<PathBuf> {
    let name = interpreter::named(run).filter(|name| name.contains('.') && !name.contains('/')).unwrap_or("python3");
    let path = run.spec.env.get("PATH").unwrap_or(&jobs.programs.variables["PATH"]);
    let start = start_dir(&run.spec, &work_dir(&run.context.home, run));
    as_user(jobs, &run.spec.user, || find_interpreter(name, path.as_ref(), &start, None))
}

/// What a job of `user` would find in an interpreter. Blocks.
pub(crate) fn look(jobs: &Jobs, user: &str, interpreter: &Path) -> Option<Installation> {
    let home = home_of(jobs, user);
    as_user(jobs, user, || Installation::at(interpreter, home.as_deref()))
}

/// Blocks.
pub(crate) fn same(jobs: &Jobs, user: &str, interpreter: &str, stamp: &str) -> Option<Installation> {
    let home = home_of(jobs, user);
    as_user(jobs, user, || Installation::at(Path::new(interpreter), home.as_deref()).filter(|it| it.stamp() == stamp))
}

fn as_user<T: Send>(jobs: &Jobs, user: &str, work: impl FnOnce() -> Option<T> + Send) -> Option<T> {
    let done = with_rights_of(jobs.accounts.of(user).as_ref(), work);
    done.inspect_err(|error| tracing::warn!(user, %error, "cannot look for a Python with the rights of its user"))
        .ok()?
}

/// Answers another node that cannot give a job its Python. `None` if `key` is another question. Blocks.
pub(super) fn answer(jobs: &Jobs, key: &str) -> Option<Vec<String>> {
    let [user, stamp, interpreter] = Vec::from_iter(key.strip_prefix(QUESTION)?.splitn(3, '\n'))[..] else {
        return None;
    };
    Some(Vec::from_iter(same(jobs, user, interpreter, stamp).map(|it| it.version)))
}

/// The failure of a job whose Python this node cannot provide, for the reason `why`. It ends the job, unless enough
/// other nodes can.
pub(crate) async fn failure(jobs: &Arc<Jobs>, run: &LocalAttempt, python: &ShellPython, why: String) -> StartFailure {
    let key = format!("{QUESTION}{}\n{}\n{}", run.spec.user, python.stamp, python.interpreter);
    let others = passing::others(run).await;
    let answers = join_all(others.iter().map(|(node, _)| jobs.packages_of_environment(*node, &key))).await;
    // A node that has that version takes the job of a system's Python, unless the command names a path.
    let is_system = python.kind == PythonKind::System && run.spec.environment.is_none();
    let takes_any = is_system && interpreter::named(run).is_none_or(|it| !it.contains('/'));
    let able = others.iter().zip(answers).filter(|((_, capacity), answer)| {
        answer.as_ref().is_some_and(|it| !it.is_empty()) || (takes_any && capacity.pythons.contains(&python.version))
    });
    let has_version = takes_any && jobs.machine.capacity().pythons.contains(&python.version);
    if able.count() >= run.spec.round().len().max(1) && !has_version {
        // The remedy follows the cause. It is not needed while another node will run the job.
        let cause = api::ending::installer_error(why.split("; ").next().unwrap_or_default());
        return StartFailure::DataMissing(format!("Python like that of the shell: {cause:.300}"));
    }
    StartFailure::Environment(why)
}
