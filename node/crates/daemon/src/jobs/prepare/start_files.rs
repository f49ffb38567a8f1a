//! The files with which a job begins: its bundle, with its inputs, and without what it declares to write. They are
//! unpacked together, so an input is an ordinary part of the job's directory. The rules are in `proto::pipeline::placing`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Permissions;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use exec::protocol::LOG_MODE;
use proto::checkpoint::files::{inside, merged, placed, prefixed};
use proto::directory::times::{FileTimes, date_after};
use proto::directory::{MODES_FILE, beside, is_metadata_file};
use proto::model::blob::{FileKind, os_path};
use proto::model::codec;
use proto::model::job::StartFailure;
use proto::pipeline::paths::without_writes;
use proto::pipeline::placing::{Placing, moved, open_links, pure_directories, upper_layer};
use proto::version::{Input, Pattern, check_paths, from_text, is_within};
use proto::{ByteSize, ContentId, JobRole, Manifest, ManifestFile};

use super::missing;
use super::shared_inputs::{SharedInputs, open};
use super::steps::{EarlierOutputs, outputs_for};
use crate::bundle::{self, unpack_failure};
use crate::error::{NodeError, system};
use crate::jobs::attempt::extensions;
use crate::jobs::attempt::layout::{BESIDE_FILE, attempt_dir, note_in_log, start_files_path, warn_of_result, work_dir};
use crate::jobs::results::times;
use crate::jobs::rounds::sharing;
use crate::jobs::{Jobs, LocalAttempt};
use crate::spawn::lock;

/// The log explains a copy of this many bytes.
const SLOW_COPY: u64 = 1 << 30;

struct StartFiles<'a> {
    jobs: &'a Arc<Jobs>,
    run: &'a LocalAttempt,
    /// With all files of the inputs.
    all: Manifest,
    /// The same for the directory above.
    beside: Manifest,
    modes: BTreeMap<String, u32>,
    /// The modification times of the submitted files.
    submitted_times: FileTimes,
    /// Those of the outputs of other jobs, by their paths in this job.
    input_times: BTreeMap<String, i64>,
    shared: SharedInputs,
    /// The path of each named input, with its linked directory.
    linked: Vec<(String, PathBuf)>,
}

/// Fills the directory of a job. The result has the inputs that are still to be mounted or linked, and the
/// hash of the sources that it may compile.
pub(super) async fn unpack(
    jobs: &Arc<Jobs>,
    run: &LocalAttempt,
    earlier: &EarlierOutputs,
) -> Result<(SharedInputs, Option<ContentId>), StartFailure> {
    let (bundle, versions) = (run.spec.bundle.map(|it| it.manifest), proto::version::inputs(&run.spec));
    let (all, beside, modes, submitted_times, input_times, shared) = Default::default();
    let mut start =
        StartFiles { jobs, run, all, beside, modes, submitted_times, input_times, shared, linked: Vec::new() };
    let has_changes = earlier.changes != Manifest::default();
    if earlier.sources.is_empty() && !has_changes && versions.is_empty() && run.spec.options.writes.is_none() {
        let Some(id) = bundle else { return Ok((start.shared, None)) };
        start.fill(id, false).await?;
        return Ok((start.shared, sources_of_bundle(jobs, id).await?));
    }
    start.all = read(jobs, bundle).await?;
    if let Some(id) = bundle {
        start.submitted_times = read_times(jobs, id, &start.all).await?;
    }
    let submitted: BTreeSet<String> = open_links(&start.all).map(|(link, _)| link.to_owned()).collect();
    let in_place = start.add_in_place(earlier).await?;
    for input in versions.iter().chain(&earlier.inputs) {
        start.add(input, !versions.contains(input)).await?;
    }
    for (path, text) in &earlier.params {
        let kind =
            FileKind::File { content: start.store(text.as_bytes())?, size: text.len() as u64, executable: false };
        let (side, path) = start.side(path);
        *side = merged(side, &Manifest { files: vec![ManifestFile { path, kind }], removed: Vec::new() });
    }
    start.all = without_writes(start.all, run.spec.options.writes.as_ref().unwrap_or(&BTreeSet::new()));
    for (input, files) in in_place {
        start.share_in_place(&input, &files).await?;
    }
    let broken = open_links(&start.all).find(|(link, _)| !submitted.contains(*link));
    if let Some((link, to)) = broken {
        let text =
            format!("the link {link} leads to {to}, which this job does not get; add that to its inputs or its files");
        warn_of_result(run, text).await;
    }
    let sources = extensions::sources(&start.all);
    Ok((start.write().await?, sources))
}

/// The jobs of an array share one look at their bundle.
async fn sources_of_bundle(jobs: &Jobs, id: ContentId) -> Result<Option<ContentId>, StartFailure> {
    static LAST: Mutex<Option<(ContentId, Option<ContentId>)>> = Mutex::new(None);
    let last = *lock(&LAST);
    if let Some((_, sources)) = last.filter(|(of, _)| *of == id) {
        return Ok(sources);
    }
    let sources = extensions::sources(&read(jobs, Some(id)).await?);
    *lock(&LAST) = Some((id, sources));
    Ok(sources)
}

impl StartFiles<'_> {
    /// The manifest for `path`, and the path in it.
    fn side(&mut self, path: &str) -> (&mut Manifest, String) {
        beside(path).map_or((&mut self.all, path.to_owned()), |rest| (&mut self.beside, rest.to_owned()))
    }

    fn store(&self, bytes: &[u8]) -> Result<ContentId, StartFailure> {
        self.jobs.context.blobs.put_bytes(bytes).map_err(|error| unpack_failure(error.into()))
    }

    /// The files that the pattern of an input selects, and the paths of the others.
    async fn select(&mut self, input: &Input) -> Result<(Manifest, BTreeSet<String>), StartFailure> {
        let pattern = Pattern::parse(&input.pattern).map_err(|error| StartFailure::System(error.to_string()))?;
        let all = read(self.jobs, Some(input.manifest)).await?;
        if let Some((id, size)) = bundle::file(&all, MODES_FILE).filter(|(_, size)| *size <= codec::BODY_MAX as u64) {
            self.jobs
                .replication
                .fetch_blob(id, size)
                .await
                .map_err(|_| StartFailure::BundleMissing(input.manifest))?;
            let bytes = self.jobs.context.blobs.read_small(id, size).unwrap_or_default();
            let modes: BTreeMap<String, u32> = from_text(&String::from_utf8_lossy(&bytes)).unwrap_or_default();
            let place = |path: String| if input.path == "." { path } else { format!("{}/{path}", input.path) };
            self.modes
                .extend(modes.into_iter().filter(|it| pattern.matches(&it.0)).map(|(path, mode)| (place(path), mode)));
        }
        let times = read_times(self.jobs, input.manifest, &all).await?;
        let (files, others): (_, Vec<_>) =
            all.files.into_iter().partition(|it| pattern.matches(&it.path) && !is_metadata_file(&it.path));
        let files = Manifest { files, removed: Vec::new() };
        self.add_times(input, &files, &times);
        Ok((files, others.into_iter().map(|file| file.path).collect()))
    }

    fn add_times(&mut self, input: &Input, files: &Manifest, times: &FileTimes) {
        let mut of_paths = times.by_path(files);
        if input.path != "." {
            self.input_times.extend(of_paths.into_iter().map(|(path, time)| (format!("{}/{path}", input.path), time)));
            return;
        }
        // By hand, an earlier step writes after the last edit. From the cache, its files can be much older.
        if let Some(newest) = self.submitted_times.newest() {
            date_after(&mut of_paths, times.started_ns..=times.ended_ns, newest);
        }
        self.input_times.extend(of_paths);
    }

    /// Gives both manifests lists that also have the times of the inputs.
    fn attach_times(&mut self) -> Result<(), StartFailure> {
        if self.input_times.is_empty() {
            return Ok(());
        }
        let of_inside = FileTimes::describe(&self.all, |path| {
            self.input_times.get(path).copied().or_else(|| self.submitted_times.of_path(&self.all, path))
        });
        let of_beside = FileTimes::describe(&self.beside, |path| self.input_times.get(&format!("../{path}")).copied());
        for (files, times) in [(&mut self.all, of_inside), (&mut self.beside, of_beside)] {
            if !times.is_empty() {
                self.jobs.context.blobs.attach_times(files, &times).map_err(|error| unpack_failure(error.into()))?;
            }
        }
        Ok(())
    }

    /// Adds the outputs that appear where they were written. Returns those of each job.
    async fn add_in_place(&mut self, earlier: &EarlierOutputs) -> Result<Vec<(Input, Manifest)>, StartFailure> {
        let (mut inputs, mut added) = (Manifest::default(), Vec::new());
        for input in &earlier.needed {
            added.push((input.clone(), self.select(input).await?.0));
        }
        self.all = Manifest { removed: Vec::new(), ..merged(&self.all, &earlier.changes) };
        self.input_times.extend(earlier.times.clone());
        for (job, input, source) in earlier.sources.iter().filter(|(_, input, _)| input.is_in_place()) {
            let (mut all, step) = (Manifest::default(), &input.step);
            for (_, record) in &source.jobs {
                let Some(files) = outputs_for(self.jobs, &self.run.spec.user, *job, record).await? else { continue };
                let input = input.with_files(files);
                let (own, _) = self.select(&input).await?;
                if let Some(file) =
                    own.files.iter().find(|file| all.get(&file.path).is_some_and(|other| other != *file))
                {
                    let text =
                        format!("several jobs of {step} have written {}; put their index into its name", file.path);
                    return Err(StartFailure::System(text));
                }
                all = merged(&all, &own);
                added.push((input, own));
            }
            if all.files.is_empty() && !source.jobs.is_empty() && source.has_completed() {
                let text = format!("{step} has written nothing that matches {:?}; correct the path", input.pattern);
                return Err(StartFailure::System(text));
            }
            let submitted = self.jobs.group(job.group).ok().flatten().and_then(|group| group.submitted);
            for path in submitted.iter().flat_map(|it| it.spec.options.writes.iter().flatten()) {
                self.all.files.retain(|file| !is_within(&file.path, path));
            }
            inputs = merged(&inputs, &all);
        }
        self.all = merged(&self.all, &inputs);
        Ok(added)
    }

    /// The paths in which the node itself reads and writes for the job. It does not see the job's mounts.
    fn written(&self) -> Vec<&str> {
        let options = &self.run.spec.options;
        options.writes.iter().flatten().map(String::as_str).chain(options.saved_paths().map(|(path, _)| path)).collect()
    }

    async fn share_in_place(&mut self, input: &Input, files: &Manifest) -> Result<(), StartFailure> {
        for dir in pure_directories(files, &self.all, &self.written()) {
            let path = format!("./{dir}");
            let overlaps = |(other, _): &(String, _)| is_within(&path, other) || is_within(other, &path);
            if !self.shared.mounts.iter().any(overlaps)
                && self.shared.choose(self.jobs, self.run, &inside(files, dir)) == Placing::Mount
            {
                self.shared.mounts.push((path, open(self.jobs, self.run, input).await?.join(os_path(dir))));
            }
        }
        Ok(())
    }

    /// Adds an input that has a directory of its own.
    async fn add(&mut self, input: &Input, is_of_job: bool) -> Result<(), StartFailure> {
        let (jobs, run, path) = (self.jobs, self.run, &input.path);
        check_paths(std::slice::from_ref(input)).map_err(|error| StartFailure::System(error.to_string()))?;
        let (is_workspace, options) = (matches!(run.spec.role, JobRole::Workspace(_)), &run.spec.options);
        if is_workspace && beside(path).is_some() {
            return Err(StartFailure::System(format!("a workspace has nothing at {path}; choose a path inside it")));
        }
        let (lower, (files, others)) = (open(jobs, run, input).await?, self.select(input).await?);
        // A directory that is saved whole must not contain the files, and each rank must read its own node's.
        let is_saved = is_workspace || (options.checkpoint_paths.is_none() && options.is_saved(path));
        let placing =
            if is_saved || sharing::is_expected(jobs, run) { Placing::Link } else { self.choose(path, &files) };
        self.linked.push((path.clone(), lower.clone()));
        match placing {
            Placing::Copy => {}
            Placing::Mount => self.shared.mounts.push((path.clone(), lower)),
            Placing::Link => self.shared.links.push((path.clone(), lower)),
        }
        let (side, place) = self.side(path);
        let files = moved(&files, &place, |to| is_of_job && beside(path).is_none() && !others.contains(to));
        *side = merged(&placed(side, &place, &Manifest::default()), &files);
        Ok(())
    }

    /// Tells the user if the choice has a price.
    fn choose(&mut self, path: &str, files: &Manifest) -> Placing {
        let (jobs, run, all) = (self.jobs, self.run, prefixed(files, path));
        // A mount would show what must be absent, and hide it from a save.
        if self.written().iter().any(|it| is_within(it, path) && (all.get(it).is_some() || !all.below(it).is_empty())) {
            return Placing::Copy;
        }
        let (placing, node, size) = (self.shared.choose(jobs, run, files), &jobs.context.name, files.total_bytes());
        let remedy = format!("{node} cannot mount it; run fnode doctor there");
        let text = match placing {
            Placing::Copy if size >= SLOW_COPY => {
                format!("the job gets a copy of {path} ({}), because {remedy}", ByteSize(size))
            }
            Placing::Link if proto::image::has_image(&run.spec) => {
                format!("{path} is a link to a read-only directory, because it is too large to copy for a container")
            }
            Placing::Link => format!(
                "warning: {path} is a link to files that all jobs share, because it is too large to copy, and {remedy}"
            ),
            _ => return placing,
        };
        note_in_log(run, &text);
        placing
    }

    async fn fill(&self, files: ContentId, has_mounts: bool) -> Result<(), StartFailure> {
        let Self { jobs, run, .. } = *self;
        let work = work_dir(&jobs.context.home, run);
        // A job without a bundle has an empty directory already.
        let _ = std::fs::remove_dir(&work);
        let checkout = blobs::Checkout { inputs: self.linked.clone(), has_mounts, ..checkout(run) };
        run.fetching("its directory", unpack_bundle(jobs, run, files, &work, checkout)).await
    }

    /// Unpacks all that the job does not share with the store.
    async fn write(mut self) -> Result<SharedInputs, StartFailure> {
        let (shared, home) = (std::mem::take(&mut self.shared), &self.jobs.context.home);
        for (at, (path, lower)) in shared.mounts.iter().chain(&shared.links).enumerate() {
            let (side, path) = self.side(path.trim_start_matches("./"));
            let is_program = |file: &str| starts_as_program(&lower.join(os_path(file)));
            let own = if at < shared.mounts.len() {
                upper_layer(&inside(side, &path), is_program)
            } else {
                Manifest::default()
            };
            *side = merged(&placed(side, &path, &Manifest::default()), &moved(&own, &path, |_| false));
        }
        self.attach_times()?;
        let files = self.store(&remember(&start_files_path(home, self.run.attempt), &self.all)?)?;
        self.fill(files, !shared.mounts.is_empty()).await?;
        for (path, mode) in self.modes.iter().rev() {
            // Only the manifest shows that no link is on the way.
            if self.all.get(path).map_or(!self.all.below(path).is_empty(), |it| !matches!(it.kind, FileKind::Link(_))) {
                let place = work_dir(home, self.run).join(os_path(path));
                // The node still works in the directories, so no other user may write to them.
                let mode = if place.is_dir() { mode & 0o755 | 0o700 } else { mode & 0o777 };
                std::fs::set_permissions(place, Permissions::from_mode(mode)).map_err(|it| system(&it))?;
            }
        }
        if !self.beside.files.is_empty() {
            self.write_beside(&attempt_dir(home, self.run.attempt)).await?;
        }
        Ok(shared)
    }

    async fn write_beside(&self, dir: &Path) -> Result<(), StartFailure> {
        let (id, aside) = (self.store(&remember(&dir.join(BESIDE_FILE), &self.beside)?)?, dir.join(".fnode-unpacked"));
        let linked =
            self.linked.iter().filter_map(|(path, linked)| Some((beside(path)?.to_owned(), linked.clone()))).collect();
        let checkout = blobs::Checkout { inputs: linked, ..checkout(self.run) };
        unpack_bundle(self.jobs, self.run, id, &aside, checkout).await?;
        let lift = |entry: std::fs::DirEntry| std::fs::rename(entry.path(), dir.join(entry.file_name()));
        aside.read_dir().and_then(|mut all| all.try_for_each(|entry| lift(entry?))).map_err(|error| system(&error))
    }
}

fn starts_as_program(file: &Path) -> bool {
    let mut start = [0; 4];
    let is_read = std::fs::File::open(file).and_then(|mut file| file.read_exact(&mut start)).is_ok();
    is_read && (start.starts_with(b"#!") || start == *b"\x7fELF")
}

/// Writes down what a job was given, so that only its changes become outputs. Returns the bytes.
fn remember(path: &Path, files: &Manifest) -> Result<Vec<u8>, StartFailure> {
    let bytes = codec::encode_bounded(files)
        .map_err(|_| StartFailure::System("its inputs have too many files; pack some into an archive".to_owned()))?;
    job_files::append_to(path, LOG_MODE)
        .and_then(|mut file| file.set_len(0).and_then(|()| file.write_all(&bytes)))
        .map_err(|error| system(&error))?;
    Ok(bytes)
}

pub(super) async fn read(jobs: &Jobs, id: Option<ContentId>) -> Result<Manifest, StartFailure> {
    let Some(id) = id else { return Ok(Manifest::default()) };
    match jobs.replication.fetch_manifest(id).await {
        Ok(files) => Ok(files),
        Err(_) => Err(missing::files(jobs, id, "the files of its directory").await),
    }
}

/// The times of `files`, which are the manifest `id`.
async fn read_times(jobs: &Jobs, id: ContentId, files: &Manifest) -> Result<FileTimes, StartFailure> {
    match times::fetch(jobs, files).await {
        Ok(times) => Ok(times),
        Err(_) => Err(missing::files(jobs, id, "the files of its directory").await),
    }
}

fn checkout(run: &LocalAttempt) -> blobs::Checkout {
    let files_unix_ms = api::submit::Choices::of(&run.spec.env).files_unix_ms;
    // All trials of a sweep have its files.
    let submission =
        if let proto::JobRole::Trial(trial) = &run.spec.role { trial.sweep } else { run.attempt.job.group };
    let owner = run.user().map(|user| (user.account.uid, user.account.gid));
    blobs::Checkout {
        user: run.spec.user.clone(),
        project: run.spec.project.clone(),
        submitted_ns: files_unix_ms.unwrap_or(submission.unix_ms()).saturating_mul(1_000_000).cast_signed(),
        owner,
        inputs: Vec::new(),
        has_mounts: false,
    }
}

/// Unpacks a bundle. Its files come from this disk, from a log entry, or from other nodes.
async fn unpack_bundle(
    jobs: &Arc<Jobs>,
    run: &LocalAttempt,
    id: proto::ContentId,
    work: &Path,
    checkout: blobs::Checkout,
) -> Result<(), StartFailure> {
    match run.context.blob_link.unpack_dated(id, &run.providers, work, Some(checkout)).await {
        Ok(unpacked) => unpacked.map_err(unpack_failure),
        Err(NodeError::Blob(error)) if error.is_disk_full() => Err(StartFailure::DiskFull),
        Err(_) => Err(missing::files(jobs, id, "the files of its directory").await),
    }
}
