//! Records which of its submitted files a job has used. The kernel reports its reads, and this adds what it gets from
//! files without reading them. An attempt that an earlier daemon has started has no record.

use proto::experiment::used::UsedFiles;
use proto::reuse::observation::{Aspect, Observation};
use proto::version::is_within;

use crate::bundle::submitted_files;
use crate::jobs::LocalAttempt;
use crate::jobs::attempt::layout::{start_files, work_dir};
use crate::jobs::storing::UseWatch;
use crate::spawn::lock;

/// With this variable, Python takes the bytecode of an earlier job, and opens no module.
const BYTECODE_VARIABLE: &str = "PYTHONPYCACHEPREFIX";

/// Call it last, when the node has read what it needs. Blocks.
pub(crate) fn begin(
    run: &LocalAttempt,
    variables: &std::collections::BTreeMap<String, String>,
    of_environment: impl FnOnce() -> Vec<Observation>,
) {
    if run.spec.external_process.is_some() || run.spec.round().len() > 1 {
        return;
    }
    let Some(files) = submitted_files(&run.context.blobs, &run.spec) else { return };
    let has_shared_bytecode = variables.contains_key(BYTECODE_VARIABLE)
        || run.spec.command.iter().any(|word| word.contains(BYTECODE_VARIABLE));
    let of_environment = of_environment();
    let reads = run.context.blobs.watch_reads(&work_dir(&run.context.home, run), files);
    *lock(&run.state.uses) = Some(UseWatch { reads, of_environment, has_shared_bytecode });
}

/// Call it first, before the node reads any result. Blocks.
pub(crate) fn end(run: &LocalAttempt) -> Option<UsedFiles> {
    let UseWatch { reads, of_environment, has_shared_bytecode } = lock(&run.state.uses).take()?;
    let (mut is_used, given) = (run.context.blobs.used_files(&reads), start_files(&run.context.home, run.attempt));
    for (file, is_used) in reads.files().files.iter().zip(&mut is_used) {
        let is_meant = |it: &Observation| match &it.aspect {
            Aspect::Below(glob) => {
                (it.path.is_empty() || is_within(&file.path, &it.path))
                    && proto::text::matches_glob(glob, file.path.rsplit('/').next().unwrap_or_default())
            }
            _ => it.path == file.path,
        };
        let is_module = has_shared_bytecode && file.path.rsplit('.').next() == Some("py");
        // An input may have taken the place of a submitted file.
        let is_given = given.as_ref().is_none_or(|given| given.get(&file.path) == Some(file));
        *is_used = is_given && (*is_used || is_module || of_environment.iter().any(is_meant));
    }
    Some(UsedFiles::new(reads.files(), &is_used))
}
