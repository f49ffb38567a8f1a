//! The files with which a job begins: its bundle, with the inputs that are in place, and without what it declares to
//! write. They are unpacked together, so such an input is an ordinary part of the job's directory.

use std::collections::BTreeSet;
use std::io::Write as _;

use exec::protocol::LOG_MODE;
use proto::checkpoint::files::merged;
use proto::core_io::Run;
use proto::directory::MODES_FILE;
use proto::job::StartFailure;
use proto::pipeline::paths::without_writes;
use proto::version::{Pattern, is_within};
use proto::{ContentId, Manifest, codec};

use super::missing;
use super::steps::{EarlierOutputs, outputs};
use crate::bundle::unpack_failure;
use crate::error::system;
use crate::jobs::Jobs;
use crate::jobs::attempt::layout::{start_files_path, work_dir};

/// The manifest to unpack, if there is any.
pub(super) async fn compose(
    jobs: &Jobs,
    run: &Run,
    earlier: &EarlierOutputs,
) -> Result<Option<ContentId>, StartFailure> {
    let (bundle, home) = (run.spec.bundle.map(|it| it.manifest), &jobs.context.home);
    let in_place: Vec<_> = earlier.sources.iter().filter(|(_, input, _)| input.is_in_place()).collect();
    if in_place.is_empty() && run.spec.options.writes.is_none() {
        return Ok(bundle);
    }
    let (mut files, mut inputs) = (read(jobs, bundle).await?, Manifest::default());
    for (job, input, source) in in_place {
        let pattern = Pattern::parse(&input.pattern).map_err(|error| StartFailure::System(error.to_string()))?;
        let (mut all, step) = (Manifest::default(), &input.step);
        for (_, record) in &source.jobs {
            let mut own = Manifest { removed: Vec::new(), ..read(jobs, outputs(record)).await? };
            own.files.retain(|file| pattern.matches(&file.path) && file.path != MODES_FILE);
            if let Some(file) = own.files.iter().find(|file| all.get(&file.path).is_some_and(|other| other != *file)) {
                return Err(StartFailure::System(format!(
                    "several jobs of {step} have written {}; put their index into its name",
                    file.path
                )));
            }
            all = merged(&all, &own);
        }
        if all.files.is_empty() && !source.jobs.is_empty() && source.has_completed() {
            return Err(StartFailure::System(format!(
                "{step} has written nothing that matches {:?}; correct the path",
                input.pattern
            )));
        }
        let submitted = jobs.group(job.group).ok().flatten().and_then(|group| group.submitted);
        for path in submitted.iter().flat_map(|it| it.spec.options.writes.iter().flatten()) {
            files.files.retain(|file| !is_within(&file.path, path));
        }
        inputs = merged(&inputs, &all);
    }
    let files = without_writes(merged(&files, &inputs), run.spec.options.writes.as_ref().unwrap_or(&BTreeSet::new()));
    let bytes = codec::encode_bounded(&files)
        .map_err(|_| StartFailure::System("its inputs have too many files; pack some into an archive".to_owned()))?;
    job_files::append_to(&start_files_path(home, run.attempt), LOG_MODE)
        .and_then(|mut file| file.set_len(0).and_then(|()| file.write_all(&bytes)))
        .map_err(|error| system(&error))?;
    // A job without a bundle has an empty directory already.
    let _ = std::fs::remove_dir(work_dir(home, run));
    jobs.context.blobs.put_bytes(&bytes).map(Some).map_err(|error| unpack_failure(error.into()))
}

pub(super) async fn read(jobs: &Jobs, id: Option<ContentId>) -> Result<Manifest, StartFailure> {
    let Some(id) = id else { return Ok(Manifest::default()) };
    match jobs.replication.fetch_manifest(id).await {
        Ok(files) => Ok(files),
        Err(_) => Err(missing::files(jobs, id, "the files of its directory").await),
    }
}
