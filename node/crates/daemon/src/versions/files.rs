//! Brings the files of versions to this node, from a directory of its owner or from other nodes, and gives them to jobs.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::PathBuf;
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};

use blobs::{BlobError, PackError, RESERVE_BYTES, UnpackError};
use proto::model::blob::FileKind;
use proto::version::{AssetKind, Input, Pattern, collection};
use proto::{ContentId, Manifest, ManifestFile};

use super::Versions;
use super::tasks::{Polled, ProgressSink};
use crate::blob_link::BlobLink;
use crate::blob_link::chunks::ALWAYS_MIN;
use crate::bundle::read_manifest;
use crate::error::{NodeError, blocking};
use crate::peer_messages::versions::Progress;
use crate::spawn::lock;

/// Maximum number of times that damaged files are fetched again.
const REPAIRS_MAX: usize = 3;
/// Number of versions among which an earlier form of a large file is searched.
const BASES_MAX: usize = 16;
/// Interval in which a task passes on the progress of another one.
const PROGRESS_EVERY: Duration = Duration::from_millis(250);
/// Within this time, a call of [`Versions::confirm`] continues one that has not seen the end of its check.
const REPEATED_WITHIN: Duration = Duration::from_secs(60);

impl Versions {
    /// The manifests that are known to be complete here. The removal of any blob ends that knowledge.
    pub(super) fn held(&self) -> MutexGuard<'_, (u64, BTreeSet<ContentId>)> {
        let (mut held, removals) = (lock(&self.held), self.context.blobs.removals());
        if held.0 != removals {
            *held = (removals, BTreeSet::new());
        }
        held
    }

    /// Stores a file or a directory of this machine. Returns the id of its manifest.
    ///
    /// # Errors
    /// It cannot be read, or does not fit on the disk.
    pub async fn import(
        self: &Arc<Self>,
        (kind, name): (AssetKind, String),
        (path, pattern): (PathBuf, String),
        wait: Duration,
    ) -> Result<Polled<ContentId>, NodeError> {
        let (this, key, pattern) = (self.clone(), (path.clone(), pattern.clone()), Pattern::parse(&pattern)?);
        let work = move |report: ProgressSink| {
            blocking(move || {
                let removals = this.context.blobs.removals();
                let kept = || this.latest_contents(kind, &name).unwrap_or_default();
                let imported = this.context.blobs.import(&path, &pattern, kept, |so_far| {
                    report(Progress { bytes_done: so_far.bytes_done, bytes_total: so_far.bytes_total });
                });
                if let Ok(manifest) = imported {
                    this.note_held(manifest, removals);
                    this.note_check(manifest);
                }
                imported.map_err(|error| match error {
                    PackError::Store(error) => error.into(),
                    error => NodeError::Invalid(error.to_string()),
                })
            })
        };
        self.imports.poll(key, wait, work).await
    }

    /// The files of the latest version, if this node has and keeps them.
    fn latest_contents(&self, kind: AssetKind, name: &str) -> Option<HashSet<ContentId>> {
        let latest = self.history(kind, name).ok()?.versions().last()?.manifest;
        let is_held = self.held().1.contains(&latest);
        if !is_held || self.replication.own().leaving.contains(&rules::keeping::Root::manifest(latest)) {
            return None;
        }
        Some(read_manifest(&self.context.blobs, latest).ok()?.contents().map(|(id, _)| id).collect())
    }

    /// Makes all files of a manifest durable on this node. `series` is the collection that has its earlier versions.
    ///
    /// # Errors
    /// No reachable node has a file, or the disk is full.
    pub async fn hold(
        self: &Arc<Self>,
        series: &str,
        manifest: ContentId,
        wait: Duration,
    ) -> Result<Polled<()>, NodeError> {
        self.hold_with(self.context.blob_link.clone(), series, manifest, wait).await
    }

    /// Like [`Self::hold`], but looks at the disk even if the files were all here before. Use it before a copy is
    /// promised to a user.
    ///
    /// # Errors
    /// The same as for [`Self::hold`].
    pub async fn confirm(
        self: &Arc<Self>,
        series: &str,
        manifest: ContentId,
        wait: Duration,
    ) -> Result<Polled<()>, NodeError> {
        // A long check can end between two calls, and would then begin again each time.
        if lock(&self.unconfirmed).remove(&manifest).is_none_or(|at| at.elapsed() >= REPEATED_WITHIN) {
            self.held().1.remove(&manifest);
        }
        let polled = self.hold_with(self.context.blob_link.for_copies(), series, manifest, wait).await?;
        if polled != Polled::Done(()) {
            self.note_check(manifest);
        }
        Ok(polled)
    }

    /// Lets the next call of [`Self::confirm`] take the result of a look at the disk that runs, or has just ended.
    fn note_check(&self, manifest: ContentId) {
        let mut unconfirmed = lock(&self.unconfirmed);
        unconfirmed.retain(|_, at| at.elapsed() < REPEATED_WITHIN);
        unconfirmed.insert(manifest, Instant::now());
    }

    /// `removals` is their number from before the files were looked at.
    fn note_held(&self, manifest: ContentId, removals: u64) {
        let mut held = self.held();
        if held.0 == removals {
            held.1.insert(manifest);
        }
    }

    pub(crate) async fn hold_with(
        self: &Arc<Self>,
        link: BlobLink,
        series: &str,
        manifest: ContentId,
        wait: Duration,
    ) -> Result<Polled<()>, NodeError> {
        if self.held().1.contains(&manifest) {
            return Ok(Polled::Done(()));
        }
        self.note_if_save(series, manifest);
        let (this, series) = (self.clone(), series.to_owned());
        let work = move |report: ProgressSink| async move {
            let removals = this.context.blobs.removals();
            let files = link.fetch_manifest(manifest, &this.context.event_loop.providers().await?).await?;
            this.note_if_save(&series, manifest);
            this.fetch(&link, &series, (manifest, Arc::new(files)), report).await?;
            this.note_held(manifest, removals);
            Ok(())
        };
        self.fetches.poll(manifest, wait, work).await
    }

    /// Fetches `files`, which are all or some files of `manifest`, and makes them durable.
    async fn fetch(
        self: &Arc<Self>,
        link: &BlobLink,
        series: &str,
        (manifest, files): (ContentId, Arc<Manifest>),
        report: ProgressSink,
    ) -> Result<(), NodeError> {
        let (this, listed) = (self.clone(), files.clone());
        let missing = blocking(move || this.missing(&listed)).await?;
        if !missing.is_empty() {
            let bytes_total = missing.values().sum();
            report(Progress { bytes_done: 0, bytes_total });
            let providers = self.context.event_loop.providers().await?;
            if missing.values().any(|&size| size >= ALWAYS_MIN) {
                let (this, series) = (self.clone(), series.to_owned());
                let base = blocking(move || this.base(&series, Some(manifest))).await?;
                for file in &files.files {
                    if let Some(new) = large(file).filter(|(id, _)| missing.contains_key(id))
// The only file may have been renamed.
&& let Some(old) = base.get(&file.path).or(base.files.first().filter(|_| base.files.len() == 1))
&& let Some((old, _)) = large(old)
                    {
                        link.seed_from(old, new, &providers).await;
                    }
                }
            }
            let wanted = missing.into_iter().map(|(id, size)| blobs::Wanted { id, size: Some(size) }).collect();
            let progress = |so_far: blobs::FetchProgress| {
                let left = so_far.bytes_total.saturating_sub(so_far.bytes_done);
                report(Progress { bytes_done: bytes_total.saturating_sub(left), bytes_total });
            };
            link.fetch_with_progress(wanted, &providers, &progress).await?;
        }
        let blobs = self.context.blobs.clone();
        blocking(move || Ok(blobs.sync(&files.contents().map(|(id, _)| id).chain([manifest]).collect::<Vec<_>>())?))
            .await
    }

    /// The files that are not here, or were damaged. Fails if they would not fit.
    fn missing(&self, files: &Manifest) -> Result<BTreeMap<ContentId, u64>, NodeError> {
        let blobs = &self.context.blobs;
        let missing: BTreeMap<ContentId, u64> =
            files.contents().filter(|&(id, _)| blobs.has_intact(id).is_none()).collect();
        let need = missing.values().fold(0_u64, |sum, &size| sum.saturating_add(size));
        if need > 0 {
            // An interrupted transfer continues with the space that it has.
            let (free, partial) = (blobs.free_bytes()?, blobs.partial_bytes()?);
            if free.saturating_add(partial) < need.saturating_add(RESERVE_BYTES) {
                return Err(BlobError::DiskFull { dir: self.context.home.blobs(), need, free }.into());
            }
        }
        Ok(missing)
    }

    /// The large files on this node that belong to the newest other version that has any.
    fn base(&self, series: &str, manifest: Option<ContentId>) -> Result<Manifest, NodeError> {
        let (prefix, name) = series.split_once('/').unwrap_or_default();
        let kind = AssetKind::ALL.into_iter().find(|kind| kind.plural() == prefix);
        let history = kind.map(|kind| self.history(kind, name)).transpose()?.unwrap_or_default();
        let blobs = &self.context.blobs;
        let all = history.versions().iter().rev().map(|it| it.manifest).chain(self.saves_in(series)?);
        let others = all.filter(|&id| Some(id) != manifest && blobs.has(id).is_some());
        let mut bases = others.take(BASES_MAX).filter_map(|id| read_manifest(blobs, id).ok()).map(|mut base| {
            base.files.retain(|file| large(file).is_some_and(|(id, _)| blobs.has(id).is_some()));
            base
        });
        Ok(bases.find(|base| !base.files.is_empty()).unwrap_or_default())
    }

    /// Fetches and verifies the files of an input. Returns a directory in which jobs can read them.
    ///
    /// # Errors
    /// No reachable node has an undamaged copy of a file, or the disk is full.
    pub async fn open(self: &Arc<Self>, input: &Input, wait: Duration) -> Result<Polled<PathBuf>, NodeError> {
        let (this, input) = (self.clone(), input.clone());
        let key = (input.manifest, input.pattern.clone());
        self.links.poll(key, wait, move |report| async move { this.link(input, report).await }).await
    }

    async fn link(self: &Arc<Self>, input: Input, report: ProgressSink) -> Result<PathBuf, NodeError> {
        let (series, pattern) = (collection(input.kind, &input.name), Pattern::parse(&input.pattern)?);
        let unreachable = || NodeError::Unreachable(format!("an undamaged copy of {}@{}", input.name, input.label));
        let name_version = |error| if matches!(error, NodeError::Unreachable(_)) { unreachable() } else { error };
        let mut files = self.replication.fetch_manifest(input.manifest).await.map_err(name_version)?;
        let files = Arc::new(
            blocking(move || {
                files.files.retain(|file| pattern.matches(&file.path));
                Ok(files)
            })
            .await?,
        );
        for _ in 0..=REPAIRS_MAX {
            if input.pattern.is_empty() {
                while let Polled::Running(progress) =
                    self.hold(series.name(), input.manifest, PROGRESS_EVERY).await.map_err(name_version)?
                {
                    report(progress);
                }
            } else {
                let part = (input.manifest, files.clone());
                self.fetch(&self.context.blob_link, series.name(), part, report.clone()).await.map_err(name_version)?;
            }
            let (blobs, files, Input { manifest, pattern, .. }) =
                (self.context.blobs.clone(), files.clone(), input.clone());
            match blocking(move || Ok(blobs.link(manifest, &pattern, &files))).await? {
                Ok(path) => return Ok(path),
                Err(error) if error.is_repairable() => {}
                Err(UnpackError::Store(error)) => return Err(error.into()),
                Err(error) => return Err(NodeError::Invalid(error.to_string())),
            }
        }
        Err(unreachable())
    }
}

fn large(file: &ManifestFile) -> Option<(ContentId, u64)> {
    match file.kind {
        FileKind::File { content, size: size @ ALWAYS_MIN.., .. } => Some((content, size)),
        _ => None,
    }
}
