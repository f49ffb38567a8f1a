//! Compares the inputs of a job with the user's files at the same places. It reads the directory, because such files are
//! often not sent.

use std::collections::BTreeMap;
use std::path::Path;

use api::blob::Outputs;
use api::submit::SubmitRequest;
use api::version::VersionFiles;
use blobs::{PackError, survey_data};
use local::hidden_files::{JobInput, inputs};
use proto::version::Pattern;

use super::bundle::cache_file;
use crate::client::{Client, query, segment};
use crate::error::CliError;

/// A comparison must not delay a submission. It reads at most so many bytes that were not hashed before.
const READ_MAX: u64 = 1 << 30;
const FILES_MAX: u32 = 100_000;

/// Returns the warnings.
pub(super) async fn find(client: &mut Client, dir: &Path, job: &SubmitRequest) -> Vec<String> {
    let mut warnings = Vec::new();
    for input in inputs(job) {
        warnings.extend(compare(client, &dir.join(&input.place), &input).await);
    }
    warnings
}

async fn compare(client: &mut Client, place: &Path, input: &JobInput) -> Option<String> {
    // In a job or a workspace, the place may be the read-only input itself.
    place.metadata().ok().filter(|meta| !meta.permissions().readonly())?;
    let too_large = input.warning(&format!("{}, which is too large to compare", input.place));
    // The submission reports an input that does not exist.
    let Some(given) = contents(client, input).await.ok()? else { return Some(too_large) };
    match survey_data(place, &Pattern::parse(&input.pattern).ok()?, &cache_file(place), READ_MAX, |_| {}) {
        Ok(own) => input.difference(&own.manifest.files, &given),
        Err(PackError::Empty(_)) => None,
        Err(PackError::NoRoom { .. } | PackError::TooManyFiles { .. }) => Some(too_large),
        Err(_) => Some(input.warning(&format!("{}, which cannot be read", input.place))),
    }
}

/// The content id of each file of an input. `None` if it has too many.
async fn contents(client: &mut Client, input: &JobInput) -> Result<Option<BTreeMap<String, String>>, CliError> {
    let reference = segment(&input.reference);
    let Some(kind) = input.kind else {
        // A job that has not ended has no outputs yet, so all files differ.
        let outputs = client.get::<Outputs>(&format!("/jobs/{reference}/files")).await;
        let files = outputs.map(|outputs| outputs.files).unwrap_or_default();
        return Ok(Some(files.into_iter().map(|file| (file.path, file.content)).collect()));
    };
    let mut contents = BTreeMap::<String, String>::new();
    loop {
        let after = contents.keys().next_back().map_or("", String::as_str);
        let query = query(&[("pattern", input.pattern.as_str()), ("after", after), ("limit", "10000")]);
        let page: VersionFiles = client.get(&format!("/{}/{reference}/files{query}", kind.plural())).await?;
        if page.total > FILES_MAX {
            return Ok(None);
        }
        if page.files.is_empty() {
            return Ok(Some(contents));
        }
        contents.extend(page.files.into_iter().map(|file| (file.path, file.hash)));
    }
}
