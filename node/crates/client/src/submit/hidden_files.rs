//! Compares the inputs of a job with the user's files at the same places. It reads the directory, because such files are
//! often not sent.

use std::collections::BTreeMap;
use std::path::Path;

use api::blob::Outputs;
use api::submit::SubmitRequest;
use api::version::VersionFiles;
use blobs::{PackError, PackProgress, survey_data};
use local::hidden_files::{JobInput, compared_inputs};
use proto::version::Pattern;

use crate::directory::user_cache::cache_file;
use crate::error::ClientError;
use crate::report::bar;
use crate::{Client, query, segment};

/// Fails if an input would hide a file that differs from it.
pub(super) async fn check(
    client: &mut Client,
    dir: &Path,
    job: &SubmitRequest,
    is_quiet: bool,
) -> Result<(), ClientError> {
    for input in compared_inputs(job) {
        compare(client, &dir.join(&input.place), &input, is_quiet).await?;
    }
    Ok(())
}

async fn compare(client: &mut Client, place: &Path, input: &JobInput, is_quiet: bool) -> Result<(), ClientError> {
    // In a job or a workspace, the place may be the read-only input itself.
    if !place.metadata().is_ok_and(|meta| !meta.permissions().readonly()) {
        return Ok(());
    }
    // The submission reports an input that does not exist, and a wrong pattern.
    let (Ok(given), Ok(pattern)) = (contents(client, input).await, Pattern::parse(&input.pattern)) else {
        return Ok(());
    };
    let bar = bar("comparing", is_quiet);
    let progress = |PackProgress { bytes_done, bytes_total, .. }| {
        bar.set_length(bytes_total);
        bar.set_position(bytes_done);
    };
    let surveyed = survey_data(place, &pattern, &cache_file(place), u64::MAX, progress);
    bar.finish_and_clear();
    let checked = match surveyed {
        Ok(own) => input.check(&own.manifest.files, &given),
        Err(PackError::Empty(_)) => Ok(()),
        Err(error) => Err(input.refusal(&format!("{}, which cannot be compared with it ({error})", input.place))),
    };
    checked.map_err(ClientError::Refused)
}

/// The content id of each file of an input.
async fn contents(client: &mut Client, input: &JobInput) -> Result<BTreeMap<String, String>, ClientError> {
    let reference = segment(&input.reference);
    let Some(kind) = input.kind else {
        // A job that has not ended has no outputs yet, so all files differ.
        let outputs = client.get::<Outputs>(&format!("/jobs/{reference}/files")).await;
        let files = outputs.map(|outputs| outputs.files).unwrap_or_default();
        return Ok(files.into_iter().map(|file| (file.path, file.content)).collect());
    };
    let mut contents = BTreeMap::<String, String>::new();
    loop {
        let after = contents.keys().next_back().map_or("", String::as_str);
        let query = query(&[("pattern", input.pattern.as_str()), ("after", after), ("limit", "10000")]);
        let page: VersionFiles = client.get(&format!("/{}/{reference}/files{query}", kind.plural())).await?;
        if page.files.is_empty() {
            return Ok(contents);
        }
        contents.extend(page.files.into_iter().map(|file| (file.path, file.hash)));
    }
}
