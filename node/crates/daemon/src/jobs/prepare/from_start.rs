//! Gives the outputs of an earlier job the paths at which that job has written them. If its user stood in `scripts`, the
//! output `scripts/rows.csv` becomes `inputs/JOB/rows.csv`, and `data/all.csv` becomes `inputs/JOB/fnode-beside/data/all.csv`.

use api::submit::Choices;
use proto::checkpoint::files::{inside, merged, prefixed};
use proto::directory::{BESIDE_DIR, is_metadata_file};
use proto::model::codec;
use proto::model::job::StartFailure;
use proto::version::is_within;
use proto::{ContentId, JobId, Manifest};

use super::start_files::read;
use crate::bundle::unpack_failure;
use crate::jobs::Jobs;

/// `files` are outputs of a job of the group of `source`.
pub(super) async fn outputs(
    jobs: &Jobs,
    source: JobId,
    files: Option<ContentId>,
) -> Result<Option<ContentId>, StartFailure> {
    let group = jobs.group(source.group).map_err(|error| StartFailure::System(error.to_string()))?;
    let spec = group.and_then(|group| group.submitted).map(|it| it.spec);
    let Some(start) = spec.and_then(|spec| Choices::of(&spec.env).start).filter(|_| files.is_some()) else {
        return Ok(files);
    };
    let moved = codec::encode(&seen_from(&start, read(jobs, files).await?));
    jobs.context.blobs.put_bytes(&moved).map(Some).map_err(|error| unpack_failure(error.into()))
}

fn seen_from(start: &str, all: Manifest) -> Manifest {
    let all = Manifest { removed: Vec::new(), ..all };
    // The node has chosen these paths itself.
    let is_of_node =
        |path: &str| is_metadata_file(path) || path.starts_with("checkpoint/") || path.starts_with(BESIDE_DIR);
    let others = all.files.iter().filter(|file| !is_within(&file.path, start)).cloned();
    let (of_node, beside) = others.partition(|file| is_of_node(&file.path));
    let [of_node, beside] = [of_node, beside].map(|files| Manifest { files, removed: Vec::new() });
    merged(&merged(&of_node, &prefixed(&beside, BESIDE_DIR)), &inside(&all, start))
}
