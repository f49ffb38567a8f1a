//! The files of the workspaces that run on this node. This file begins and closes their sessions, `saves.rs` stores their
//! files, and `upkeep.rs` finishes what has failed. A controller in `server` decides when a running one is saved or
//! stopped. `proto::workspace` has the rules.

mod crash;
mod saves;
mod upkeep;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};

use proto::model::job::StartFailure;
use proto::version::to_text;
use proto::workspace::{Fence, Save, Session, StoredWorkspace, WorkspaceOrigin, collection};
use proto::{AttemptId, ContentId, GroupId, Manifest};
use rules::cluster::view::Presence;
use rules::effects::core_io::Run;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::bundle::{read_manifest, store_manifest, unpack_failure};
use crate::context::{Context, unix_ms};
use crate::error::{NodeError, blocking, system};
use crate::replication::Replication;
use crate::spawn::lock;
use crate::versions::Versions;

/// Maximum time for which a start waits for the last save of another node, and the interval for looking.
const LAST_SAVE_WAIT: Duration = Duration::from_secs(1_800);
const LAST_SAVE_CHECK_EVERY: Duration = Duration::from_millis(200);

pub struct Workspaces {
    context: Arc<Context>,
    replication: Arc<Replication>,
    versions: Arc<Versions>,
    /// The attempts that have begun to run and that no controller has taken yet.
    started: (mpsc::UnboundedSender<RunningWorkspace>, tokio::sync::Mutex<mpsc::UnboundedReceiver<RunningWorkspace>>),
    /// Held while a session is read, changed and written.
    edits: tokio::sync::Mutex<()>,
    /// For each workspace, held while its files are saved or restored.
    files: Mutex<BTreeMap<GroupId, Weak<tokio::sync::Mutex<()>>>>,
    /// The ended attempts whose last save has failed. It is tried again.
    unsaved: Mutex<BTreeMap<AttemptId, WorkspaceOrigin>>,
    held: OnceLock<Vec<AttemptId>>,
}

/// A running attempt, and a token that is cancelled at its end, before its last save.
type RunningWorkspace = (Hosted, CancellationToken);

impl Workspaces {
    pub(crate) fn new(context: Arc<Context>, replication: Arc<Replication>, versions: Arc<Versions>) -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        let (edits, files, unsaved) = Default::default();
        Self {
            context,
            replication,
            versions,
            started: (sender, receiver.into()),
            edits,
            files,
            unsaved,
            held: OnceLock::new(),
        }
    }

    /// Hands the attempt of a workspace to its controller, until the result is dropped. `None` for other jobs.
    pub(crate) fn on_running(self: &Arc<Self>, run: &Run) -> Option<DropGuard> {
        let (hosted, ended) = (Hosted::of(self, run)?, CancellationToken::new());
        let _ = self.started.0.send((hosted, ended.clone()));
        Some(ended.drop_guard())
    }

    /// Waits for the next workspace that runs here. Nothing may be done with it after the token was cancelled.
    pub async fn next_running(&self) -> Option<RunningWorkspace> {
        self.started.1.lock().await.recv().await
    }
}

/// An attempt of a workspace on this node.
#[derive(Clone)]
pub struct Hosted {
    all: Arc<Workspaces>,
    pub origin: WorkspaceOrigin,
    pub attempt: AttemptId,
}

impl Hosted {
    pub(crate) fn of(all: &Arc<Workspaces>, run: &Run) -> Option<Self> {
        Some(Self { origin: WorkspaceOrigin::of(&run.spec)?, all: all.clone(), attempt: run.attempt })
    }

    fn directory(&self) -> PathBuf {
        let (all, name) = (self.all.context.home.checkpoints(), self.origin.directory(self.attempt));
        let usual = all.join(&name);
        if usual.exists() {
            return usual;
        }
        // It begins with another name if the workspace has lost that one.
        let ids = &name[self.origin.name.len()..];
        let mut others = std::fs::read_dir(all).into_iter().flatten().flatten();
        others.find(|dir| dir.file_name().to_string_lossy().ends_with(ids)).map_or(usual, |dir| dir.path())
    }

    /// `None` if the workspace was removed.
    fn workspace(&self) -> Result<Option<StoredWorkspace>, NodeError> {
        self.all.versions.workspace_of(&self.origin)
    }

    /// `None` also if this attempt has no session.
    pub fn read(&self) -> Result<Option<(StoredWorkspace, Session)>, NodeError> {
        let Some(stored) = self.workspace()? else { return Ok(None) };
        let session = stored.history.session(self.attempt, self.all.context.me).cloned();
        Ok(session.map(|session| (stored, session)))
    }

    /// Writes the session if `change` changes it.
    pub async fn edit(&self, change: impl FnOnce(&mut Session)) -> Result<(), NodeError> {
        let _turn = self.all.edits.lock().await;
        let Some((stored, before)) = self.read()? else { return Ok(()) };
        let mut session = before.clone();
        change(&mut session);
        if session == before { Ok(()) } else { self.write(&stored, session).await }
    }

    async fn write(&self, stored: &StoredWorkspace, session: Session) -> Result<(), NodeError> {
        self.all.context.store.check_room()?;
        let (collection, changes) = (collection(self.origin.id), stored.history.changes(session));
        let events = changes.iter().map(|(key, session)| collection.set(key, session.as_ref().map(to_text).as_ref()));
        let events: Vec<_> = events.collect();
        self.all.context.event_loop.write_all(events).await
    }

    pub async fn lock_files(&self) -> tokio::sync::OwnedMutexGuard<()> {
        let mutex = {
            let mut all = lock(&self.all.files);
            all.retain(|_, mutex| mutex.strong_count() > 0);
            let mutex = all.get(&self.origin.id).and_then(Weak::upgrade).unwrap_or_default();
            all.insert(self.origin.id, Arc::downgrade(&mutex));
            mutex
        };
        mutex.lock_owned().await
    }

    /// Saves the files for the last time. The directory is removed only if the save has everything.
    async fn close(&self) -> Result<(), NodeError> {
        if let Some(aside) = self.set_aside_after_crash().await?
            && let Err(error) = Box::pin(aside.close_or_retry()).await
        {
            tracing::warn!(workspace = self.origin.name, %error, "cannot save the files that a crash has left");
        }
        let (directory, mut is_unneeded) = (self.directory(), self.workspace()?.is_none());
        if self.read()?.is_some_and(|(_, session)| !session.is_closed) {
            is_unneeded = !directory.exists() || self.save(None).await?;
            if !is_unneeded {
                // A later session takes the unsaved files from there, perhaps after a power cut.
                let left = directory.clone();
                blocking(move || job_files::sync_tree(&left).map_err(|it| NodeError::Invalid(it.to_string()))).await?;
            }
            self.edit(|session| (session.is_closed, session.stops_unix_ms) = (true, None)).await?;
        }
        blocking(move || {
            // An empty directory remains if the attempt could not be prepared.
            let _ = if is_unneeded { job_files::remove_tree(directory) } else { std::fs::remove_dir(directory) };
            Ok(())
        })
        .await
    }

    /// Whether the node's disk is too full for a save.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.all.context.store.check_room().is_err()
    }

    /// Like [`Self::close`], and has it tried again after a failure.
    async fn close_or_retry(&self) -> Result<(), NodeError> {
        let closed = self.close().await;
        if closed.is_err() {
            lock(&self.all.unsaved).insert(self.attempt, self.origin.clone());
        }
        closed
    }

    /// Moves the files that an earlier session could not save into the directory, which has those of `current`.
    async fn bring_back(&self, session: &Session, current: Manifest) -> Result<(), NodeError> {
        let (earlier, context) = (Self { attempt: session.attempt_id(), ..self.clone() }, self.all.context.clone());
        let (left, directory) = (earlier.directory(), self.directory());
        if let Some(last) = session.saves.last().filter(|_| left.exists()) {
            let saved = self.all.replication.fetch_manifest(last.manifest).await?;
            let work = move || {
                let moved = context.blobs.bring_back((&left, &saved), (&directory, &current), context.home.dir());
                moved.map_err(|error| NodeError::Invalid(error.to_string()))?;
                let _ = job_files::remove_tree(left);
                Ok(())
            };
            blocking(work).await?;
            // The warning passes to this session before the earlier one loses it.
            self.save(None).await?;
        }
        earlier.edit(|session| session.problem.clear()).await
    }

    /// Saves what earlier attempts have left on this node, so that the new one begins with it.
    async fn save_earlier(&self, stored: &StoredWorkspace, runs: impl Fn(AttemptId) -> bool) -> Result<(), NodeError> {
        let is_open_here = |session: &&Session| session.node == self.all.context.me && !session.is_closed;
        for session in stored.history.sessions().iter().filter(is_open_here) {
            let earlier = Self { attempt: session.attempt_id(), ..self.clone() };
            if runs(earlier.attempt) {
                earlier.save(None).await?;
            } else if earlier.attempt != self.attempt {
                earlier.close().await?;
            }
        }
        Ok(())
    }

    /// Waits while a reachable node has the newest session open. After a restart, that node saves what it had.
    async fn wait_for_last_save(&self) -> Result<(), NodeError> {
        let (context, deadline) = (&self.all.context, Instant::now() + LAST_SAVE_WAIT);
        while Instant::now() < deadline {
            let (stored, view) = (self.workspace()?, context.event_loop.view().await?);
            let newest = stored.as_ref().and_then(|stored| stored.history.newest());
            let open = newest.filter(|session| !session.is_closed && session.node != context.me);
            let seen = open.and_then(|session| view.nodes.get(&session.node));
            if !seen.is_some_and(|seen| seen.connected && seen.presence() == Presence::Up) {
                return Ok(());
            }
            tokio::time::sleep(LAST_SAVE_CHECK_EVERY).await;
        }
        let why =
            "its last node is up, but has not saved the newest files; see fnode workspace show, and start it again";
        Err(NodeError::Invalid(why.to_owned()))
    }

    /// Fills the directory.
    async fn restore(&self, files: ContentId) -> Result<Manifest, StartFailure> {
        let (context, directory) = (&self.all.context, self.directory());
        let failure = |error: NodeError| match error {
            NodeError::Blob(error) if error.is_disk_full() => StartFailure::DiskFull,
            _ => StartFailure::BundleMissing(files),
        };
        let providers = context.event_loop.providers().await.map_err(failure)?;
        job_files::remove_tree(&directory).map_err(|error| system(&error))?;
        let manifest = context.blob_link.fetch_manifest(files, &providers).await.map_err(failure)?;
        let unpacked = context.blob_link.unpack_bundle(files, &providers, &directory).await;
        unpacked.map_err(failure)?.map_err(unpack_failure)?;
        let blobs = context.blobs.clone();
        blocking(move || {
            blobs.restore_links(&manifest, &directory);
            Ok(manifest)
        })
        .await
        .map_err(failure)
    }

    /// `runs` tells whether an earlier attempt still has a process.
    pub(crate) async fn begin(&self, runs: impl Fn(AttemptId) -> bool) -> Result<(), StartFailure> {
        let failure = |error: NodeError| match self.all.context.blobs.is_full() {
            true => StartFailure::DiskFull,
            false => StartFailure::System(error.to_string()),
        };
        let current = || {
            let stored = self.workspace().map_err(failure)?;
            let why = "this job does not belong to the workspace any more; use fnode workspace start";
            let stored = stored.filter(|stored| stored.workspace.job == self.attempt.job.group);
            stored.ok_or_else(|| StartFailure::System(why.to_owned()))
        };
        // The offer of a job can arrive before the last save of another node.
        self.all.replication.catch_up().await.map_err(failure)?;
        self.wait_for_last_save().await.map_err(failure)?;
        let _files = self.lock_files().await;
        self.save_earlier(&current()?, runs).await.map_err(failure)?;
        let (stored, context) = (current()?, &self.all.context);
        let empty = || store_manifest(&context.blobs, &Manifest::default()).ok().map(|bundle| bundle.manifest);
        let files = stored.next_files().or_else(empty).ok_or(StartFailure::DiskFull)?;
        let restored = self.restore(files).await;
        if matches!(restored, Err(StartFailure::BundleMissing(_)))
            && self.all.replication.is_lost(rules::keeping::Root::manifest(files)).await
        {
            let why = format!("no node has the save {} any more; start from another one with --from", files.short());
            return Err(StartFailure::System(why));
        }
        let manifest = restored?;
        let mut session = stored.history.successor(self.attempt, context.me, unix_ms());
        let copies = self.copy(files).await.map_err(failure)?;
        let last = stored.history.last_save().filter(|last| last.manifest == files);
        let unix_ms = last.map_or(session.began_unix_ms, |last| last.unix_ms);
        session.add(Save { unix_ms, ..saves::describe(files, &manifest, copies) });
        session.boot = exec::process::boot_id().unwrap_or_default();
        session.served = stored.requests.saves;
        let turn = self.all.edits.lock().await;
        self.write(&current()?, session).await.map_err(failure)?;
        drop(turn);
        // This comes last, because only the directory of a recorded session is saved after a crash.
        for earlier in stored
            .history
            .sessions()
            .iter()
            .filter(|it| it.node == context.me && it.has_left_files() && !it.is_salvage())
        {
            if let Err(error) = self.bring_back(earlier, manifest.clone()).await {
                context.notice(format!("cannot bring back the unsaved files of workspace {}: {error}", stored.name));
            }
        }
        Ok(())
    }

    fn manifest(&self, id: ContentId) -> Manifest {
        read_manifest(&self.all.context.blobs, id).unwrap_or_default()
    }
}

/// Saves the files of a workspace whose attempt has ended. Returns whether a later session has replaced it.
pub(crate) async fn finish(all: &Arc<Workspaces>, run: &Run) -> bool {
    let Some(hosted) = Hosted::of(all, run) else { return false };
    let _files = hosted.lock_files().await;
    if let Err(error) = hosted.close_or_retry().await {
        let (name, directory) = (&hosted.origin.name, hosted.directory());
        all.context.notice(format!("cannot save workspace {name}, so it stays in {}: {error}", directory.display()));
    }
    matches!(hosted.read(), Ok(Some((stored, session))) if stored.fence(&session) != Fence::Open)
}

/// Saves the files of the sessions that were lost when this machine went down. `held` are the attempts that survived.
pub(crate) async fn recover(all: Arc<Workspaces>, held: Vec<AttemptId>) {
    let (now, me) = (unix_ms(), all.context.me);
    let is_lost = |session: &&Session| {
        session.node == me && !session.is_closed && session.began_unix_ms < now && !held.contains(&session.attempt_id())
    };
    for stored in all.versions.workspaces().unwrap_or_default() {
        for session in stored.history.sessions().iter().filter(is_lost) {
            let hosted = Hosted { all: all.clone(), origin: stored.origin(), attempt: session.attempt_id() };
            let _files = hosted.lock_files().await;
            if let Err(error) = hosted.close_or_retry().await {
                tracing::warn!(workspace = stored.name, %error, "cannot save the files of a lost workspace");
            }
        }
    }
}

/// Waits for the end of all saves and restores that have begun.
pub(crate) async fn wait_for_saves(all: &Workspaces) {
    let locks: Vec<_> = lock(&all.files).values().filter_map(Weak::upgrade).collect();
    for files in locks {
        drop(files.lock().await);
    }
}

/// Whether `name` is a directory of a workspace that was removed.
pub(crate) fn is_abandoned(all: &Workspaces, name: &str) -> Result<bool, NodeError> {
    let parts: Vec<&str> = name.split('.').collect();
    let [workspace, _, _] = parts[..] else { return Ok(false) };
    // Only the id counts, because the workspace may have lost its name.
    let label = |id| WorkspaceOrigin { name: workspace.to_owned(), id }.label();
    Ok(!all.versions.workspace_names()?.iter().any(|it| name.starts_with(&label(it.workspace.id))))
}
