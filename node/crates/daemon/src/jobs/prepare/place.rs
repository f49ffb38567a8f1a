//! Decides whether a job sees its directory at the fixed path (`exec::place`), and writes that path into its order.

use std::io;
use std::path::Path;

use exec::place::{REAL_VARIABLE, ROOT};
use exec::protocol::StartOrder;
use job_files::JobDirectory;
use proto::directory::TEMPORARY_DIR;
use proto::model::job::{StartFailure, WARM_VARIABLE};
use proto::{GroupSpec, JobRole};

use crate::error::system;
use crate::jobs::attempt::home_writes;
use crate::jobs::attempt::layout::{PARAMS_FILE, attempt_dir, note_in_log, work_dir};
use crate::jobs::{Jobs, LocalAttempt};
use local::home::{ARTIFACTS_DIR, CHECKPOINTS_DIR};

/// Tells a server for warm starts that its jobs need mount namespaces.
const WARM_ROOT_VARIABLE: &str = "FNODE_WARM_ROOT";

/// The other jobs keep nothing in their directory, or work in another one.
fn wants_fixed(spec: &GroupSpec) -> bool {
    let is_server = matches!(spec.role, JobRole::Replica { .. } | JobRole::Workspace(_));
    !is_server && spec.external_process.is_none()
}

pub(crate) fn is_fixed(jobs: &Jobs, spec: &GroupSpec) -> bool {
    wants_fixed(spec) && (jobs.processes.has_fixed_path(&jobs.context.home) || proto::image::has_image(spec))
}

/// Tells the cluster if a new runner has no namespaces.
pub(crate) fn publish(jobs: &Jobs) {
    let remedy = (!jobs.processes.has_fixed_path(&jobs.context.home)).then(exec::namespaces::remedy_for_node);
    jobs.machine.set_facts([(proto::model::capacity::NO_NAMESPACES_FACT, remedy)]);
}

/// Replaces the real paths in an order.
pub(super) fn apply(jobs: &Jobs, run: &LocalAttempt, order: &mut StartOrder) {
    let dir = attempt_dir(&run.context.home, run.attempt).display().to_string();
    // The runner mounts with the rights of the node, so no job may order that itself.
    order.env.remove(exec::runner::HomeOverlay::VARIABLE);
    if is_fixed(jobs, &run.spec) {
        home_writes::observe(jobs, run, order);
        let real = memchr::memmem::Finder::new(&dir);
        for text in order.env.values_mut().chain(&mut order.command) {
            for start in Vec::from_iter(real.find_iter(text.as_bytes())).into_iter().rev() {
                let below = text[start + dir.len()..].strip_prefix('/').unwrap_or_default();
                if ["work", TEMPORARY_DIR, ARTIFACTS_DIR, CHECKPOINTS_DIR].iter().any(|name| below.starts_with(name)) {
                    text.replace_range(start..start + dir.len(), ROOT);
                }
            }
        }
        if let Some(fixed) = exec::place::fixed(&order.cwd) {
            order.cwd = fixed;
        }
        if order.env.contains_key(WARM_VARIABLE) {
            order.env.insert(WARM_ROOT_VARIABLE.to_owned(), ROOT.to_owned());
        }
    } else {
        // The client writes the fixed path into arguments that lead into the submitted directory.
        let (fixed, real) = (format!("{ROOT}/work"), work_dir(&run.context.home, run).display().to_string());
        for word in order.command.iter_mut().filter(|word| !word.contains(&real)) {
            *word = word.replacen(&fixed, &real, 1);
        }
    }
    order.env.insert(REAL_VARIABLE.to_owned(), dir);
}

/// Programs open the file with the parameters by its name, so it must be where the command starts.
pub(super) fn copy_params_to_start(run: &LocalAttempt) -> Result<(), StartFailure> {
    let Some(start) = run.spec.options.chdir.as_deref().filter(|_| !run.spec.params_json.is_empty()) else {
        return Ok(());
    };
    copy_params(&work_dir(&run.context.home, run), &Path::new(start).join(PARAMS_FILE)).map_err(|error| system(&error))
}

/// An input may have put a link on the way, which must not be followed.
fn copy_params(work: &Path, to: &Path) -> io::Result<()> {
    let work = JobDirectory::open(work)?;
    if work.metadata(to).is_ok() {
        work.remove(to)?;
    }
    let (mut original, mut copy) = (work.read(Path::new(PARAMS_FILE))?, work.create(to, 0o644)?);
    io::copy(&mut original, &mut copy)?;
    copy.set_modified(original.metadata()?.modified()?)
}

/// Call this for a job that has checkpoints or several ranks.
pub(super) fn warn_unless_fixed(jobs: &Jobs, run: &LocalAttempt) {
    if run.spec.capture && wants_fixed(&run.spec) && !is_fixed(jobs, &run.spec) {
        let text = format!(
            "warning: node {} cannot give this job a mount namespace, so its directory has another path in each attempt \
             and on each rank, and a saved path of the best checkpoint leads nowhere; run fnode doctor there",
            run.context.name
        );
        note_in_log(run, &text);
    }
}
