//! Runs a merge on this machine: it chooses the downloads, takes its turn, and makes the result durable. The crate
//! `merge` decides where each file goes.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use api::blob::{OutputFile, OutputKind, Outputs};
use api::job::JobDetails;
pub use merge::declared_paths;
use merge::{DiskEntry, MergedDirectory as _, Merger, Side, kind_of, manifest_of};
use proto::checkpoint::moves::ancestors;
use proto::directory::{MODES_FILE, is_in_repository};
use proto::model::blob::{FileKind, os_path};
use proto::{Manifest, ManifestFile};

use super::disk::Disk;
use super::place::Aside;
use super::record::FetchTurn;
use super::times;
use crate::error::ClientError;
use crate::report::{self, clean};
use crate::submit::stored;
use crate::{Client, segment};

/// A smaller file is downloaded even if the directory has it, because another fetch may replace it in the meantime.
const REUSED_MIN: u64 = 1 << 20;

pub struct Merge {
    pub root: PathBuf,
    merger: Merger<Disk>,
    /// The paths that both sides have changed.
    pub conflicts: Vec<String>,
}

impl Merge {
    /// `sent` may be the bundle of the job, which then is not requested.
    pub async fn new(
        client: &mut Client,
        job: &JobDetails,
        root: &Path,
        sent: Option<Manifest>,
    ) -> Result<Self, ClientError> {
        let sent = match (&job.bundle, sent) {
            // The manifest is read faster than its listing, which a user with fewer rights gets.
            (Some(bundle), None) => stored::manifest(client, &bundle.manifest).await,
            (_, sent) => sent,
        };
        let given = match (&job.bundle, sent) {
            (None, _) => Manifest::default(),
            (Some(bundle), Some(sent)) if sent.id().to_string() == bundle.manifest => sent,
            _ => manifest_of(&client.get(&format!("/jobs/{}/bundle", segment(&job.line.id))).await?),
        };
        let mut merge = Self::with_given(job, root, given);
        let mut resumed = job.resumes.clone();
        while let Some(job) = resumed {
            let route = format!("/jobs/{}", segment(&job));
            // Without the list of a deleted job, its files count as edits.
            let outputs = client.get(&format!("{route}/files")).await;
            merge.merger.add_resumed(&job, outputs.map(|listed| manifest_of(&listed).files).unwrap_or_default());
            resumed = client.get::<JobDetails>(&route).await.ok().and_then(|earlier| earlier.resumes);
        }
        Ok(merge)
    }

    /// For the `writes` of a job, and none of its other changes.
    pub fn of_declared(job: &JobDetails, root: &Path) -> Self {
        Self::with_given(job, root, Manifest::default())
    }

    fn with_given(job: &JobDetails, root: &Path, given: Manifest) -> Self {
        Self { root: root.to_owned(), merger: Merger::new(Disk::new(root), job, given), conflicts: Vec::new() }
    }

    /// For the fetch at the end of a run. It leaves no second version of what a later job has written.
    pub fn after_run(mut self) -> Self {
        self.merger.is_requested = false;
        self
    }

    /// Whether the directory has any of the submitted files.
    pub fn is_submitted_directory(&self) -> bool {
        self.merger.is_submitted_directory()
    }

    /// The outputs whose content must be downloaded, with their paths in the temporary directory.
    pub(super) fn downloads(&mut self, outputs: &[OutputFile]) -> Vec<OutputFile> {
        let mut names = BTreeSet::new();
        let mut needed = Vec::from_iter(outputs.iter().filter(|file| self.needs(file)).cloned());
        for file in &mut needed {
            if !names.insert(file.path.to_lowercase()) {
                let twins = &mut self.merger.directory.twins;
                let twin = format!("{}.fnode-twin-{}", file.path, twins.len());
                twins.insert(std::mem::replace(&mut file.path, twin.clone()), twin);
            }
        }
        needed
    }

    fn needs(&self, file: &OutputFile) -> bool {
        if is_in_repository(&file.path) {
            return false;
        }
        file.kind != OutputKind::File
            || file.path == MODES_FILE
            || file.size_bytes < REUSED_MIN
            || !self.merger.has_content(&file.path, &kind_of(file))
            || self.merger.has_given_twin(&file.path)
    }

    /// Moves the files of `aside` in, and removes what the job has removed.
    pub(super) fn apply(&mut self, outputs: &Outputs, mut aside: Aside) -> Result<(), ClientError> {
        let made = manifest_of(outputs);
        made.check().map_err(|error| ClientError::Wrong(format!("the outputs of the job are invalid: {error}")))?;
        aside.make_durable(&self.root)?;
        let modes = fs::read(aside.files().join(MODES_FILE)).ok().and_then(|text| serde_json::from_slice(&text).ok());
        let (turn, record) = FetchTurn::begin(&self.root);
        self.merger.directory.open(&aside);
        self.merger.begin(record, &made);
        self.merger.apply(
            &made,
            &modes.unwrap_or_default(),
            outputs.times.as_ref(),
            aside.failures.check(&self.root).is_ok(),
        );
        self.report();
        for (path, error) in self.merger.failures.drain(..) {
            aside.failures.add_unwritable(&path, &error);
        }
        self.note_paths_of_job(&made);
        let finished = aside.finish(&self.root, self.merger.directory.close());
        turn.end(&self.root, &mut self.merger.record);
        finished
    }

    /// Moves the files that the user has named in, so that none replaces an edit. What is left in `aside` may replace
    /// what is in its way.
    pub fn protect<'a>(&mut self, paths: impl Iterator<Item = &'a str>, aside: &mut Aside) -> io::Result<()> {
        self.merger.directory.open(aside);
        let files = BTreeSet::from_iter(paths).into_iter().filter_map(|path| self.downloaded(path)).collect();
        let made = Manifest { files, removed: Vec::new() };
        let (turn, record) = FetchTurn::begin(&self.root);
        self.merger.begin(record, &made);
        let times = times::of_copy(&aside.files(), &made, self.merger.submitted_ns());
        let left = BTreeSet::from_iter(self.merger.apply_named(&made, Some(&times)));
        self.report();
        for (path, error) in self.merger.failures.drain(..) {
            aside.failures.add_unwritable(&path, &error);
        }
        for path in made.files.iter().map(|file| &file.path).filter(|path| !left.contains(*path)) {
            let download = aside.files().join(os_path(path));
            if download.symlink_metadata().is_ok() {
                fs::remove_file(download)?;
            }
            // This ends at the first directory that is not empty.
            let _ = ancestors(path).rev().try_for_each(|dir| fs::remove_dir(aside.files().join(os_path(dir))));
        }
        job_files::sync_paths(&self.root, &self.merger.directory.close())?;
        turn.end(&self.root, &mut self.merger.record);
        Ok(())
    }

    /// The list of a running job has no content ids, so the download itself is read.
    fn downloaded(&self, path: &str) -> Option<ManifestFile> {
        let disk = &self.merger.directory;
        let kind = match disk.entry(Side::Job, path)? {
            DiskEntry::File { size, executable, .. } => {
                FileKind::File { content: disk.content(Side::Job, path, size).ok()?, size, executable }
            }
            DiskEntry::Link { target } => FileKind::Link(target),
            DiskEntry::Directory | DiskEntry::Other => return None,
        };
        Some(ManifestFile { path: path.to_owned(), kind })
    }

    fn report(&mut self) {
        for note in self.merger.notes.drain(..) {
            report::note(&clean(&note, &[]));
        }
        self.conflicts.clone_from(&self.merger.conflicts);
    }

    /// A small file may point at a checkpoint by the path that it had in the job.
    fn note_paths_of_job(&self, made: &Manifest) {
        let work = format!("{}/work/", exec::place::ROOT);
        let is_record = |path: &str| path.ends_with(".log") || path.ends_with(".hydra/hydra.yaml");
        let small = made
            .files
            .iter()
            .filter(|it| matches!(it.kind, FileKind::File { size: 1..4_096, .. }) && !is_record(&it.path));
        let has_path =
            |place: PathBuf| place.is_file() && fs::read_to_string(place).is_ok_and(|text| text.contains(&work));
        if let Some(file) = small.take(1_000).find(|file| has_path(self.root.join(os_path(&file.path)))) {
            report::note(&format!(
                "{} has paths in {work}, which is your directory in jobs, but not on this machine",
                clean(&file.path, &[])
            ));
        }
    }
}
