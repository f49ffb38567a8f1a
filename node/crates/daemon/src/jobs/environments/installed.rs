//! The Python and the packages that a job with the option `cache` really had. Its result is reused while a node that
//! could run the new job still has the same ones.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::runtime_info::RuntimeInfo;
use exec::environment::{Environment, frozen, installed_files, packages, versions_in};
use futures::future::join_all;
use proto::cluster::environments::{EnvironmentVersions, minor_version};
use proto::history::event::Event;
use proto::history::record::JobRecord;
use proto::model::codec::to_text;
use proto::model::fields::{INSTALLED, TaggedFields};
use proto::model::job::EnvironmentRule;
use proto::private::shell_python::{PythonKind, ShellPython};
use proto::{ContentId, GroupSpec, NodeId};

use super::{active, node_variables};
use crate::error::{NodeError, blocking};
use crate::jobs::{Jobs, LocalAttempt};
use crate::spawn::lock;

/// The start of a key that means the node's own Python, and no built environment.
const OF_NODE: &str = "node\n";
/// The starts of the keys that mean a built environment. A node can build a pinned one again.
const OF_BUILT: &str = "built\n";
const OF_PINNED: &str = "pinned\n";
/// The key for the Python of the shell, and the start of its digest if the job has got that very environment.
const OF_SHELL: &str = "shell\n";
const ACTIVE: &str = "active ";
const ASK: &str = "import sys; print('\\n'.join([sys.version.split()[0]] + sys.path))";
const ASK_MAX: Duration = Duration::from_secs(20);
/// The answer of an interpreter is used for this time. Its directories are read each time.
const ANSWER_KEPT: Duration = Duration::from_secs(60);

fn digest(lines: &[String]) -> String {
    ContentId::of(lines.join("\n").as_bytes()).short()
}

/// Answers a question about what a job would get on this node. `None` if `key` is only the id of an environment. Blocks.
pub(super) fn answer(jobs: &Jobs, key: &str) -> Option<Vec<String>> {
    if key.starts_with(OF_NODE) {
        return Some(of_node(jobs, key));
    }
    let Some(id) = key.strip_prefix(OF_BUILT).or_else(|| key.strip_prefix(OF_PINNED)) else {
        return active::answer(jobs, key).or_else(|| node_variables::answer(jobs, key));
    };
    Some(jobs.environments.built_root(id).map(|root| of_built(&root)).unwrap_or_default())
}

/// Blocks.
fn of_built(root: &Path) -> Vec<String> {
    vec![digest(&installed_files::of_environment(root))]
}

/// The key with which nodes are asked what they would give to a job.
fn key_of(spec: &GroupSpec) -> String {
    let is_exact = spec.environment.as_ref().is_some_and(|it| it.rule == EnvironmentRule::Exact);
    let program = spec.command.first().filter(|program| program.starts_with('/'));
    format!("{OF_NODE}{}\n{is_exact}\n{}\n{}", spec.requirement.python, spec.user, program.map_or("", String::as_str))
}

/// The version of an interpreter, and then the directories of its packages. Empty if there is none. Blocks.
fn ask_python(jobs: &Jobs, python: PathBuf) -> String {
    let mut known = lock(&jobs.transfers.pythons);
    known.retain(|_, (at, _)| at.elapsed() < ANSWER_KEPT);
    let ask = |python: &PathBuf| {
        let mut command = Command::new(python);
        command.args(["-s", "-c", ASK]).current_dir("/").env_clear().envs(&jobs.programs.variables);
        let answer = exec::inventory::command::run(&mut command, ASK_MAX).ok().and_then(|done| done.success());
        (Instant::now(), answer.unwrap_or_default())
    };
    known.entry(python).or_insert_with_key(ask).1.clone()
}

/// The version in an answer of [`ask_python`], and the packages in its directories unless `is_exact`. Blocks.
fn contents(answer: &str, is_exact: bool) -> impl Iterator<Item = String> {
    let directories = answer.lines().skip(1).filter(move |_| !is_exact);
    let packages = directories.flat_map(|directory| installed_files::in_directory(Path::new(directory)));
    answer.lines().take(1).map(str::to_owned).chain(packages)
}

/// Answers the question of [`key_of`] with the digest of what the job would get. If its account cannot execute the
/// node's Python, it gets a substitute. Blocks.
fn of_node(jobs: &Jobs, key: &str) -> Vec<String> {
    let [_, version, is_exact, user, program] = key.splitn(5, '\n').collect::<Vec<_>>()[..] else { return Vec::new() };
    let (is_exact, account) = (is_exact == "true", jobs.accounts.of(user));
    let interpreter = |is_for_others| jobs.environments.interpreter(version, is_for_others).ok();
    let pythons = match version {
        "" => [Some("python3".into()), Some("python".into())],
        // Environments are built with the second one.
        _ => [false, jobs.accounts.are_used()].map(interpreter),
    };
    let answers = pythons.map(|python| python.map(|python| ask_python(jobs, python)).unwrap_or_default());
    let mut found = BTreeSet::from([std::env::consts::ARCH.to_owned()]);
    found.extend(BTreeSet::from_iter(&answers).into_iter().flat_map(|answer| contents(answer, is_exact)));
    let home = home_of(jobs, user);
    found.extend(
        home.iter().filter(|_| !is_exact).flat_map(|home| installed_files::of_environment(&home.join(".local"))),
    );
    // The program may be in an environment of its user, so the node must not run it.
    found.extend(Path::new(program).ancestors().nth(2).into_iter().flat_map(installed_files::of_environment));
    let own = digest(&Vec::from_iter(found));
    let of_account = account.and_then(|_| interpreter(true)).map(|python| ask_python(jobs, python));
    let substitute = of_account.filter(|answer| *answer != answers[0]).map(|answer| {
        // The account may still reach the node's Python through a group, so that one counts, too.
        let both: BTreeSet<String> = contents(&answer, is_exact).chain([own.clone()]).collect();
        digest(&Vec::from_iter(both))
    });
    vec![substitute.unwrap_or(own)]
}

/// The home directory that a job of `user` gets on this node. Blocks.
pub(crate) fn home_of(jobs: &Jobs, user: &str) -> Option<PathBuf> {
    let account = jobs.accounts.of(user);
    let home = account.as_ref().map_or(&jobs.own_home, |it| &it.home).clone();
    home.or_else(|| crate::jobs::attempt::homes::kept(&jobs.context.home, user, account.as_ref()))
}

/// Whether the job's list of packages allows no other versions than the `installed` ones. Blocks.
fn is_pinned(jobs: &Jobs, spec: &GroupSpec, installed: &[String]) -> bool {
    let Some(list) = &spec.environment else { return true };
    let bytes = jobs.context.blobs.read_small(list.content, 16 << 20).unwrap_or_default();
    let words: Vec<String> = String::from_utf8_lossy(&bytes).split_whitespace().map(str::to_owned).collect();
    let (pins, is_lock) = (versions_in(&words), list.path.ends_with(".lock") || list.path.contains("pylock."));
    is_lock || versions_in(installed).iter().all(|(name, version)| pins.get(name) == Some(version))
}

/// What the Python of its shell means for the result of a job. Blocks.
fn of_shell(spec: &GroupSpec, python: Option<&ShellPython>) -> String {
    let Some(python) = python else { return String::new() };
    let is_own = python.kind != PythonKind::System && spec.environment.is_none();
    if !is_own {
        return digest(&[python.version.clone(), to_text(&python.packages)]);
    }
    // Code that is on no index has no version.
    let list = python.list.as_ref().filter(|list| frozen::obstacles(list).is_none());
    let files = format!("{} {:?}", python.stamp, python.list);
    format!("{ACTIVE}{}", digest(&[python.version.clone(), list.cloned().unwrap_or(files)]))
}

/// Whether the job `earlier`, whose shell `had` this digest, has used the packages that the shell of `spec` asks for.
async fn agrees_with_shell(jobs: &Jobs, spec: &GroupSpec, earlier: &JobRecord, had: &str) -> Result<bool, NodeError> {
    let shell = match spec.shell() {
        Some(reference) => jobs.private.shell(reference).await?,
        None => None,
    };
    let python = shell.and_then(|shell| shell.python).filter(|python| active::applies(spec, python));
    let own = of_shell(spec, python.as_ref());
    if own == had || own.starts_with(ACTIVE) || had.starts_with(ACTIVE) {
        return Ok(own == had);
    }
    let Some(python) = python.filter(|it| it.kind != PythonKind::System || spec.environment.is_none()) else {
        return Ok(true);
    };
    let content = earlier.counted().and_then(|(_, attempt)| attempt.finished.as_ref()?.runtime_info);
    let bytes = content.map(|content| jobs.context.store.inline(content)).transpose()?.flatten();
    let info: RuntimeInfo = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
    let recorded = EnvironmentVersions { packages: versions_in(&info.packages), python: info.python };
    let by_hand = EnvironmentVersions { packages: python.packages, python: python.version };
    Ok(["", by_hand.python.as_str()].contains(&minor_version(&recorded.python)) && by_hand.agrees_with(&recorded))
}

/// Records what an attempt is about to run with. Without this record, its result is not reused.
pub(crate) async fn record(
    jobs: &Arc<Jobs>,
    run: &LocalAttempt,
    built: Option<Arc<Environment>>,
    python: Option<&ShellPython>,
) {
    if run.spec.options.cache.is_none() || run.attempt.node_rank() > 0 {
        return;
    }
    let (shared, spec, attempt) = (jobs.clone(), run.spec.clone(), run.attempt);
    let by_hand = of_shell(&spec, python);
    let look = move || {
        let mut digests = BTreeMap::from([node_variables::record(&shared, &spec.user)]);
        digests.insert(OF_SHELL.to_owned(), by_hand);
        if spec.image.is_none() {
            let key = key_of(&spec);
            digests.insert(key.clone(), digest(&of_node(&shared, &key)));
        }
        if let Some(built) = built {
            let start = if is_pinned(&shared, &spec, &packages::packages(&built.root)) { OF_PINNED } else { OF_BUILT };
            digests.insert(format!("{start}{}", built.id), digest(&of_built(&built.root)));
        }
        Ok(TaggedFields::of(&INSTALLED, &(attempt, digests)))
    };
    if let Ok(fields) = blocking(look).await {
        let _ = run.context.event_loop.write(Event::JobFields { job: attempt.job, fields }).await;
    }
}

/// What the nodes have answered for the jobs of one group, by key. `None` if no node could be asked, or if none has
/// a pinned environment.
#[derive(Default)]
pub(crate) struct InstalledSurvey(BTreeMap<String, Option<BTreeSet<String>>>);

impl InstalledSurvey {
    /// Whether a job of `spec` could get the packages that the job `earlier` had.
    pub(crate) async fn agrees(
        &mut self,
        jobs: &Arc<Jobs>,
        spec: &GroupSpec,
        earlier: &JobRecord,
    ) -> Result<bool, NodeError> {
        let Ok(Some((attempt, mut digests))) = earlier.fields.get(&INSTALLED) else { return Ok(false) };
        if !agrees_with_shell(jobs, spec, earlier, &digests.remove(OF_SHELL).unwrap_or_default()).await? {
            return Ok(false);
        }
        for (key, had) in digests.into_iter().filter(|(key, _)| key != node_variables::KEY) {
            // The new job may have another user.
            let key = if key.starts_with(OF_NODE) { key_of(spec) } else { key };
            if !self.0.contains_key(&key) {
                // Built environments travel, so any node may have them.
                let nodes = connected(jobs, key.starts_with(OF_NODE).then_some(spec)).await?;
                let answers = join_all(nodes.iter().map(|&node| jobs.packages_of_environment(node, &key))).await;
                let found = answers.iter().flatten().filter(|lines| !lines.is_empty());
                let digests: BTreeSet<String> = found.map(|lines| digest(lines)).collect();
                let is_unknown = nodes.is_empty() || (digests.is_empty() && key.starts_with(OF_PINNED));
                self.0.insert(key.clone(), (!is_unknown).then_some(digests));
            }
            if self.0[&key].as_ref().is_some_and(|now| !now.contains(&had)) {
                return Ok(false);
            }
        }
        Ok(earlier.counted().is_some_and(|(key, _)| key.id(attempt.job) == attempt))
    }
}

/// The reachable nodes. With `spec`, only those that could run its jobs if they were idle.
pub(crate) async fn connected(jobs: &Jobs, spec: Option<&GroupSpec>) -> Result<Vec<NodeId>, NodeError> {
    let mut view = jobs.context.event_loop.view().await?;
    view.nodes.retain(|&node, seen| {
        let is_called = |name: &String| seen.advert.as_ref().is_some_and(|advert| advert.is_called(node, name));
        let fits = spec.map(|spec| &spec.requirement).is_none_or(|wanted| {
            (wanted.nodes.is_empty() || wanted.nodes.iter().any(is_called)) && seen.capacity.could_run(wanted)
        });
        fits && (seen.connected || node == view.me)
    });
    Ok(view.nodes.into_keys().collect())
}
