//! Brings the files of a job to the user's disk. [`bring_back`] has the steps: the node gets the files from its peers,
//! `download.rs` copies them into a temporary directory, and `merge.rs` gives each its place.

use std::path::Path;

use api::blob::{BlobCheck, FetchEvent, OutputKind, Outputs};
use api::error::ErrorCode;
use indicatif::ProgressBar;
use proto::ByteSize;
use proto::directory::{MODES_FILE, is_in_repository};
use serde::Serialize;

use self::download::{copy_from_store, write, write_small};
use self::merge::Merge;
use self::place::{Aside, file_error};
use crate::connection::restarts::RestartWait;
use crate::error::ClientError;
use crate::report::bar;
use crate::report::clean;
use crate::report::counted;
use crate::{Client, query, segment};

mod disk;
pub(crate) mod download;
pub mod home;
mod marks;
pub mod merge;
pub(crate) mod mover;
pub mod place;
pub mod record;
mod times;

/// What a fetch has brought.
#[derive(Serialize)]
pub struct Got {
    pub job: String,
    pub dir: String,
    pub files: usize,
    pub total_bytes: u64,
    /// Submitted files that the job removed.
    pub removed: Vec<String>,
    /// The running attempt whose files these are. `None` for stored files.
    pub attempt: Option<String>,
    /// The paths at which the user's own version was kept.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conflicts: Vec<String>,
}

impl Got {
    /// Empty if the job has changed nothing.
    pub fn summary(&self) -> String {
        let written = (self.files > 0)
            .then(|| format!("; wrote {}, {}", counted(self.files, "file"), ByteSize(self.total_bytes)));
        written
            .into_iter()
            .chain((!self.removed.is_empty()).then(|| format!("; removed {}", self.removed.len())))
            .collect()
    }
}

/// Which stored files of a job are meant.
#[derive(Clone, Copy, Default)]
pub struct WantedFiles<'a> {
    /// The submitted files, too.
    pub whole: bool,
    /// Only the submitted files, as they were sent.
    pub submitted: bool,
    pub artifacts: bool,
    /// Empty for the result of the job.
    pub attempt: &'a str,
}

impl WantedFiles<'_> {
    fn query(self) -> String {
        let flag = |is_set| if is_set { "1" } else { "" }.to_owned();
        query(&[
            ("whole", flag(self.whole)),
            ("submitted", flag(self.submitted)),
            ("artifacts", flag(self.artifacts)),
            ("attempt", self.attempt.to_owned()),
        ])
    }
}

/// Applies the changes of a job to the user's directory.
pub async fn bring_back(client: &mut Client, id: &str, merge: Merge, is_quiet: bool) -> Result<Got, ClientError> {
    let all = changes(client, id, is_quiet).await?;
    apply_changes(client, all, merge, is_quiet).await
}

/// What a job that has ended has changed. The daemon has fetched these files.
pub async fn changes(client: &mut Client, id: &str, is_quiet: bool) -> Result<Outputs, ClientError> {
    match outputs(client, id, WantedFiles::default(), is_quiet).await {
        // The job may only have removed files.
        Err(error) if error.has_code(ErrorCode::NotFound) => client.get(&format!("/jobs/{}/files", segment(id))).await,
        all => all,
    }
}

/// Only differences are downloaded.
pub async fn apply_changes(
    client: &mut Client,
    mut all: Outputs,
    mut merge: Merge,
    is_quiet: bool,
) -> Result<Got, ClientError> {
    if !all.files.is_empty() || !all.removed.is_empty() {
        let files = merge.downloads(&all.files);
        let needed =
            Outputs { total_bytes: files.iter().map(|file| file.size_bytes).sum(), files, times: None, ..all.clone() };
        let mut aside = copy(client, &needed, WantedFiles::default(), &merge.root, is_quiet).await?;
        aside.withdraw_incomplete_folders().map_err(|error| file_error(&merge.root, error))?;
        merge.apply(&all, aside)?;
    }
    all.files.retain(|file| file.path != MODES_FILE && !is_in_repository(&file.path));
    let (dir, total_bytes) = (merge.root.display().to_string(), all.files.iter().map(|file| file.size_bytes).sum());
    Ok(Got {
        job: all.job,
        dir,
        files: all.files.len(),
        total_bytes,
        removed: all.removed,
        attempt: None,
        conflicts: merge.conflicts,
    })
}

/// The list of files that a job created or changed. The daemon has fetched all of them.
pub async fn outputs(
    client: &mut Client,
    job: &str,
    wanted: WantedFiles<'_>,
    is_quiet: bool,
) -> Result<Outputs, ClientError> {
    fetch_to_node(client, job, &wanted.query(), is_quiet).await?;
    client.get(&format!("/jobs/{}/outputs{}", segment(job), wanted.query())).await
}

/// Copies the files to a temporary directory on the file system of `dest`. `wanted` must have the same value as for
/// [`outputs`].
pub async fn copy(
    client: &mut Client,
    outputs: &Outputs,
    wanted: WantedFiles<'_>,
    dest: &Path,
    is_quiet: bool,
) -> Result<Aside, ClientError> {
    let mut aside = Aside::new(dest)?;
    let root = aside.files();
    let bar = bar("fetching", is_quiet);
    bar.set_length(outputs.total_bytes);
    let files = outputs.files.iter().filter(|file| file.kind == OutputKind::File);
    let large = write_small(client, &root, files, &bar).await;
    for file in copy_from_store(client, &root, large, &bar).await {
        let mut written = write(client, &root, file, &bar).await?;
        // The daemon removes a damaged copy, and fetches the file from another node.
        if matches!(written, Ok(false)) {
            let _ = client.post::<BlobCheck>(&format!("/blobs/{}/check", segment(&file.content)), &()).await;
            if fetch_to_node(client, &outputs.job, &wanted.query(), is_quiet).await.is_ok() {
                written = write(client, &root, file, &ProgressBar::hidden()).await?;
            }
        }
        if matches!(written, Ok(false)) {
            let path = clean(&file.path, &[]);
            return Err(client.broken(format!("has a damaged copy of {path}, and no other node has an intact one")));
        }
        if let Err(error) = written {
            bar.suspend(|| aside.failures.add_unwritable(&file.path, &error));
            aside.missing.push(file.path.clone());
        }
    }
    bar.finish_and_clear();
    aside.add_others(&outputs.files);
    times::date_copy(&root, outputs);
    Ok(aside)
}

/// Lets the daemon fetch the files from other nodes. This has no time limit, because it can take long. Existing files
/// are not fetched again. The query selects the files.
pub async fn fetch_to_node(client: &mut Client, job: &str, query: &str, is_quiet: bool) -> Result<(), ClientError> {
    let route = format!("/jobs/{}/outputs/fetch{query}", segment(job));
    let bar = bar("from other nodes", is_quiet);
    let take = |FetchEvent { bytes_done, bytes_total, done, error }| {
        bar.set_length(bytes_total);
        bar.set_position(bytes_done);
        error.map_or(Ok(done.then(|| bar.finish_and_clear())), |error| Err(ClientError::Refused(error)))
    };
    let mut wait = RestartWait::default();
    loop {
        let response = client.open(&route).await?;
        match client.follow(response, &take).await {
            Err(error) if wait.pause(client, &error).await => {}
            result => return result,
        }
    }
}
