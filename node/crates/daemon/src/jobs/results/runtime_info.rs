//! Records the environment in which attempts run: the machine, the GPUs, the Python environment and its packages. The
//! information is stored as JSON in a small blob within a log entry. Thousands of jobs have the same information, so it
//! is written only once, and the record of each job refers to it by its hash.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use api::runtime_info::{LeasedGpu, RuntimeInfo};
use proto::history::event::INLINE_MAX;
use proto::model::track::Summary;
use proto::{AttemptId, ContentId, GroupId};
use serde_json::value::RawValue;

use crate::jobs::attempt::layout::attempt_dir;
use crate::jobs::environments::{active, interpreter};
use crate::jobs::{Jobs, LocalAttempt};
use crate::spawn::lock;
use exec::environment::installation::Installation;
use exec::environment::{Environment, packages};
use exec::inventory::machine::memory_total;
use local::home::Home;

/// Maximum number of hashes that are remembered as written. Beyond it, they are looked up in the log again.
const LOGGED_MAX: usize = 1_024;
/// Name of the file in an attempt's directory. It exists only if the attempt has more than the information about the
/// machine.
const FILE: &str = "runtime_info";

/// The runtime information that the log already contains.
#[derive(Default)]
pub(crate) struct RuntimeInfos {
    /// The encoded information for attempts without GPUs and without a known Python.
    plain: OnceLock<Vec<u8>>,
    logged: Mutex<BTreeSet<ContentId>>,
    /// The trials of a sweep usually have the same packages, so these are converted only once.
    last_moved: Mutex<Option<Arc<MovedPackages>>>,
    /// The jobs of a group share one listing of their packages.
    last_listed: Mutex<Option<(GroupId, RuntimeInfo)>>,
}

/// The arguments and the results of [`move_packages`].
struct MovedPackages {
    record: String,
    info: Vec<u8>,
    shortened_record: String,
    info_with_packages: Vec<u8>,
    content: ContentId,
}

/// The hash for the job's record, and the bytes if they must be written into the same log entry.
pub(crate) type StoredInfo = (ContentId, Option<Vec<u8>>);

/// Encodes the information. Removes packages until it fits into a log entry.
fn encode(mut info: RuntimeInfo) -> Vec<u8> {
    loop {
        let bytes = serde_json::to_vec(&info).unwrap_or_default();
        if bytes.len() <= INLINE_MAX || info.packages.is_empty() {
            return bytes;
        }
        let keep = info.packages.len() * INLINE_MAX / bytes.len();
        info.packages_left_out += info.packages.len() - keep.min(info.packages.len() - 1);
        info.packages.truncate(keep.min(info.packages.len() - 1));
    }
}

/// Moves the packages from the `record` that Python has written to `info`. All trials of a sweep have the same list,
/// which would be most of their data in the log. `None` if there is no list, or if it does not fit.
fn move_packages(record: &str, info: &[u8]) -> Option<MovedPackages> {
    let mut fields: BTreeMap<String, &RawValue> = serde_json::from_str(record).ok()?;
    let packages: Vec<String> = serde_json::from_str(fields.remove("packages")?.get()).ok()?;
    let python = serde_json::from_str(fields.get("python_version").filter(|_| !packages.is_empty())?.get()).ok()?;
    let joined = RuntimeInfo { python, packages, packages_left_out: 0, ..serde_json::from_slice(info).ok()? };
    let joined = serde_json::to_vec(&joined).ok().filter(|bytes| bytes.len() <= INLINE_MAX)?;
    Some(MovedPackages {
        record: record.to_owned(),
        info: info.to_vec(),
        shortened_record: serde_json::to_string(&fields).ok()?,
        content: ContentId::of(&joined),
        info_with_packages: joined,
    })
}

/// The information about this machine. Blocks.
fn this_machine(jobs: &Jobs) -> RuntimeInfo {
    RuntimeInfo { memory_bytes: memory_total(Path::new("/")), ..RuntimeInfo::of_facts(&jobs.machine.capacity().facts) }
}

/// Ids of the Python environments in which jobs of this node run. Blocks.
pub(crate) fn environments_in_use(home: &Home) -> BTreeSet<String> {
    let dirs = std::fs::read_dir(home.jobs()).into_iter().flatten().flatten();
    let infos = dirs.filter_map(|dir| {
        let bytes = job_files::read(&dir.path().join(FILE)).ok()?;
        serde_json::from_slice::<RuntimeInfo>(&bytes).ok()
    });
    infos.map(|info| info.environment).filter(|id| !id.is_empty()).collect()
}

fn path(home: &Home, attempt: AttemptId) -> PathBuf {
    attempt_dir(home, attempt).join(FILE)
}

/// Writes the runtime information of an attempt that is about to start, so that it survives a restart of the daemon.
/// `environment` was built for it, or `installation` was chosen. `is_named` says whether it may start Python. Blocks.
pub(crate) fn note(
    jobs: &Jobs,
    run: &LocalAttempt,
    environment: Option<&Environment>,
    installation: Option<&Installation>,
    is_named: bool,
) {
    let is_named = (is_named && run.spec.image.is_none()) || !run.spec.requirement.python.is_empty();
    if environment.is_none() && run.reservation.gpus.is_empty() && !is_named {
        return;
    }
    let mut with = of_group(jobs, run, environment, installation, is_named);
    if let Some(program) = interpreter::named(run).filter(|_| installation.is_none()) {
        with.python = interpreter::version(jobs, run, program, &with.python).unwrap_or_default();
    }
    let known = jobs.machine.capacity().gpus;
    let leased = known.into_iter().filter(|gpu| run.reservation.cards().contains(&gpu.uuid));
    with.gpus = leased
        .map(|gpu| LeasedGpu { driver: gpu.driver_name(), uuid: gpu.uuid, name: gpu.name, memory_bytes: gpu.memory.0 })
        .collect();
    if let Err(error) = std::fs::write(path(&run.context.home, run.attempt), encode(with)) {
        tracing::warn!(attempt = %run.attempt, %error, "cannot write the runtime information of an attempt");
    }
}

/// The information without the GPUs of the attempt. Blocks.
fn of_group(
    jobs: &Jobs,
    run: &LocalAttempt,
    environment: Option<&Environment>,
    installation: Option<&Installation>,
    is_named: bool,
) -> RuntimeInfo {
    let group = run.attempt.job.group;
    let id = environment.map(|it| it.id.clone()).unwrap_or_default();
    let last = lock(&jobs.runtime_infos.last_listed).clone();
    if let Some((_, info)) = last.filter(|(of, info)| *of == group && info.environment == id) {
        return info;
    }
    let mut info = RuntimeInfo { environment: id, ..this_machine(jobs) };
    if let Some(environment) = environment {
        info.packages = packages::packages(&environment.root);
        info.python = packages::python_version(&environment.root);
    } else if let Some(installation) = installation.filter(|_| is_named) {
        info.packages = installation.packages();
        info.python = interpreter::version_in(jobs, installation);
    } else if is_named && run.spec.external_process.is_none() {
        info.packages = of_node(jobs, run).map(|found| found.packages()).unwrap_or_default();
        info.python.clone_from(&run.spec.requirement.python);
    }
    *lock(&jobs.runtime_infos.last_listed) = Some((group, info.clone()));
    info
}

/// The Python of a job that takes what its node has. Blocks.
fn of_node(jobs: &Jobs, run: &LocalAttempt) -> Option<Installation> {
    let wanted = &run.spec.requirement.python;
    let interpreter = match interpreter::named(run).filter(|program| program.contains('/')) {
        Some(program) => Some(PathBuf::from(program)).filter(|program| program.is_absolute())?,
        None if wanted.is_empty() => active::default_interpreter(jobs, run)?,
        None => jobs.environments.interpreter(wanted, run.user().is_some()).ok()?,
    };
    active::look(jobs, &run.spec.user, &interpreter)
}

impl RuntimeInfos {
    /// Collects the information for attempts that have nothing special. Blocks.
    pub(crate) fn warm(&self, jobs: &Jobs) {
        self.is_logged(jobs, ContentId::of(self.plain_bytes(jobs)));
    }

    /// Blocks until [`Self::warm`] has finished.
    fn plain_bytes(&self, jobs: &Jobs) -> &[u8] {
        self.plain.get_or_init(|| encode(this_machine(jobs)))
    }

    /// The information for an attempt that has ended. Blocks.
    pub(crate) fn of(&self, jobs: &Jobs, run: &LocalAttempt, trial: Option<&mut Summary>) -> StoredInfo {
        match job_files::read(&path(&run.context.home, run.attempt)) {
            // The job may be able to change this file, so invalid contents are ignored.
            Ok(own) if own.len() <= INLINE_MAX && serde_json::from_slice::<RuntimeInfo>(&own).is_ok() => {
                self.stored_info(jobs, &own, trial)
            }
            _ => self.stored_info(jobs, self.plain_bytes(jobs), trial),
        }
    }

    /// `trial` is the last summary of the attempt, if that is a trial. Its packages are moved to the result.
    fn stored_info(&self, jobs: &Jobs, bytes: &[u8], trial: Option<&mut Summary>) -> StoredInfo {
        let moved = trial.and_then(|summary| self.take_packages(&mut summary.record, bytes));
        let (content, bytes) = match &moved {
            Some(moved) => (moved.content, moved.info_with_packages.as_slice()),
            None => (ContentId::of(bytes), bytes),
        };
        (content, (!self.is_logged(jobs, content)).then(|| self.mark_logged(content, bytes)))
    }

    /// Removes the packages from `record`, if [`move_packages`] succeeds.
    fn take_packages(&self, record: &mut String, info: &[u8]) -> Option<Arc<MovedPackages>> {
        let last = || self.last_moved.lock().unwrap_or_else(PoisonError::into_inner);
        let known = last().clone().filter(|moved| moved.record == *record && moved.info == info);
        let moved = known.or_else(|| move_packages(record, info).map(Arc::new))?;
        *last() = Some(moved.clone());
        *record = moved.shortened_record.clone();
        Some(moved)
    }

    fn mark_logged(&self, content: ContentId, bytes: &[u8]) -> Vec<u8> {
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.len() >= LOGGED_MAX {
            logged.clear();
        }
        logged.insert(content);
        bytes.to_vec()
    }

    /// Whether a log entry contains this information, or will contain it soon.
    fn is_logged(&self, jobs: &Jobs, content: ContentId) -> bool {
        if self.logged.lock().unwrap_or_else(PoisonError::into_inner).contains(&content) {
            return true;
        }
        let is_there = matches!(jobs.context.store.inline(content), Ok(Some(_)));
        if is_there {
            self.mark_logged(content, &[]);
        }
        is_there
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fixtures::golden::{Sample, check};

    #[test]
    fn golden_runtime_info() {
        let gpu = LeasedGpu {
            uuid: "GPU-1".to_owned(),
            name: "NVIDIA H200".to_owned(),
            memory_bytes: 1,
            driver: "550".to_owned(),
        };
        let facts = ["hostname", "os", "kernel", "architecture", "cpu", "fnode"].map(|key| (key.into(), key.into()));
        let with = RuntimeInfo {
            cpu_threads: 8,
            memory_bytes: 1 << 34,
            python: "3.11.7".to_owned(),
            gpus: vec![gpu],
            environment: "e1".to_owned(),
            packages: vec!["numpy==2.0.0".to_owned()],
            packages_left_out: 1,
            ..RuntimeInfo::of_facts(&BTreeMap::from(facts))
        };
        let bytes = encode(with.clone());
        assert_eq!(serde_json::from_slice::<RuntimeInfo>(&bytes).unwrap(), with);
        check("node.RuntimeInfo", &[Sample::text("everything", &with, &String::from_utf8(bytes).unwrap())]);
        assert_eq!(serde_json::from_str::<RuntimeInfo>("{}").unwrap(), RuntimeInfo::default());
    }

    #[test]
    fn the_packages_of_a_trial_move_to_its_runtime_information_if_they_fit() {
        let infos = RuntimeInfos::default();
        let info = |cpu_threads| encode(RuntimeInfo { cpu_threads, ..RuntimeInfo::default() });
        for (threads, package) in [(8, "b==1"), (8, "b==1"), (8, "b==2"), (4, "b==2")] {
            let mut record = format!(r#"{{"packages":["{package}"],"python_version":"3.9.1"}}"#);
            let moved = infos.take_packages(&mut record, &info(threads)).unwrap();
            let found: RuntimeInfo = serde_json::from_slice(&moved.info_with_packages).unwrap();
            assert_eq!((found.cpu_threads, found.python.as_str()), (threads, "3.9.1"));
            assert_eq!(found.packages, [package]);
            assert_eq!(moved.content, ContentId::of(&moved.info_with_packages));
            assert_eq!(record, r#"{"python_version":"3.9.1"}"#);
        }
        let too_long = format!(r#"{{"packages":["{}"],"python_version":"3"}}"#, "a".repeat(INLINE_MAX));
        for text in ["", "{}", r#"{"packages":3}"#, r#"{"packages":[],"python_version":"3"}"#, &too_long] {
            let mut record = text.to_owned();
            assert!(infos.take_packages(&mut record, &info(8)).is_none());
            assert_eq!(record, text);
        }
    }

    #[test]
    fn packages_that_do_not_fit_are_counted() {
        let packages: Vec<String> = (0..2_000).map(|at| format!("package-{at}==1.0.{at}")).collect();
        let bytes = encode(RuntimeInfo { packages: packages.clone(), ..RuntimeInfo::default() });
        assert!(bytes.len() <= INLINE_MAX && bytes.len() > INLINE_MAX / 2, "{}", bytes.len());
        let with: RuntimeInfo = serde_json::from_slice(&bytes).unwrap();
        assert_eq!(with.packages.len() + with.packages_left_out, packages.len());
        assert_eq!(with.packages, packages[..with.packages.len()]);
    }
}
