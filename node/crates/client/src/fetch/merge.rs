//! Applies the changes of a job to the directory that was submitted, where its user may have gone on working.
//! `proto::directory` has the rule for each path. `_laptop/merge.py` does the same on machines without a node.

mod appends;
mod marks;
mod named;
mod overlaps;
mod record;
mod units;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use api::blob::{OutputFile, OutputKind, Outputs};
use api::job::{JobDetails, JobStatus};
use proto::checkpoint::moves::ancestors;
use proto::directory::{EntryWriter, FETCHED_MARK, FetchAction, LocalEntry, MODES_FILE, is_in_repository};
use proto::model::blob::{FileKind, os_path, path_text};
use proto::{ContentId, Manifest, ManifestFile};

use crate::error::CliError;
use crate::fetch::mover::{Mover, inherit_owners};
use crate::fetch::place::{Aside, is_directory, make_room};
use crate::report;
use crate::report::clean;
use crate::{Client, segment};
use overlaps::Overlaps;
pub(crate) use record::fetched_among;
pub use record::fetched_from;
use record::{FetchRecord, JobOrder};

/// Further conflicts are only counted.
const NAMED_MAX: usize = 20;
/// A wrong declaration must not cost the user a file.
const REPLACED: &str = ".fnode-replaced";
/// A smaller file is downloaded even if the directory has it, because another fetch may replace it in the meantime.
const REUSED_MIN: u64 = 1 << 20;
const SET_GROUP: u32 = 0o2000;

pub struct Merge {
    pub root: PathBuf,
    given: Manifest,
    /// The `writes` of a completed job. They are replaced whole.
    declared: Vec<String>,
    submitted_unix_ms: u64,
    order: JobOrder,
    /// Whether the user has asked for this job's files, although a later job may have their places.
    is_requested: bool,
    /// It is empty until the files are applied.
    record: FetchRecord,
    mover: Mover,
    /// The names under which files are downloaded that differ from another one only in case.
    twins: BTreeMap<String, String>,
    overlaps: Overlaps,
    /// The end of the job's id, for the names of second versions.
    tag: String,
    /// The tags of the jobs that this one continues.
    resumed: Vec<String>,
    /// All files get one time, so that `make` takes none of them for outdated.
    now: SystemTime,
    /// The paths that both sides have changed.
    pub conflicts: Vec<String>,
}

/// What a declared path has lost.
#[derive(Default)]
struct RetiredFiles {
    /// Results of earlier jobs, which still have them.
    removed: Vec<String>,
    has_moved: bool,
}

impl RetiredFiles {
    fn report(&self, path: &str, tag: &str) {
        if let Some(first) = self.removed.iter().min() {
            let others = self.removed.len() - 1;
            let more = if others > 0 { format!(" and {others} more") } else { String::new() };
            let line = format!("removed {first}{more}, because the job replaces {path} whole");
            report::note(&clean(&format!("{line}; fnode job get brings the results of an earlier job back"), &[]));
        }
        if self.has_moved {
            report::note(&format!("the earlier files of {path} are now in {REPLACED}/{tag}"));
        }
    }
}

fn kind_of(file: &OutputFile) -> FileKind {
    match file.kind {
        OutputKind::File => {
            let content = file.content.parse().unwrap_or(ContentId([0; 32]));
            FileKind::File { content, size: file.size_bytes, executable: file.executable }
        }
        OutputKind::Link => FileKind::Link(file.target.clone()),
        OutputKind::EmptyDirectory => FileKind::EmptyDirectory,
    }
}

fn tag_of(id: &str) -> String {
    id.get(28..).unwrap_or(id).replace('/', ".")
}

fn manifest_of(listed: &Outputs) -> Manifest {
    let files = listed.files.iter().map(|file| ManifestFile { path: file.path.clone(), kind: kind_of(file) });
    Manifest { files: files.collect(), removed: listed.removed.clone() }
}

/// Reads an entry. A file is hashed only if its size `is_known`.
fn read_kind(place: &Path, is_known: impl Fn(u64) -> bool) -> Option<FileKind> {
    let meta = place.symlink_metadata().ok()?;
    if meta.is_dir() {
        fs::read_dir(place).ok()?.next().is_none().then_some(FileKind::EmptyDirectory)
    } else if meta.is_file() && is_known(meta.len()) {
        let content =
            ContentId(*blake3::Hasher::new().update_reader(File::open(place).ok()?).ok()?.finalize().as_bytes());
        Some(FileKind::File { content, size: meta.len(), executable: meta.mode() & 0o100 != 0 })
    } else {
        Some(FileKind::Link(path_text(&place.read_link().ok()?)))
    }
}

pub fn declared_paths(job: &JobDetails) -> Vec<String> {
    job.options.iter().filter_map(|word| word.strip_prefix("--writes=")).map(str::to_owned).collect()
}

impl Merge {
    /// For the `writes` of a job, and none of its other changes.
    pub fn of_declared(job: &JobDetails, root: &Path) -> Self {
        let submitted_unix_ms = job.files_unix_ms.unwrap_or(job.line.submitted_unix_ms);
        Self {
            root: root.to_owned(),
            given: Manifest::default(),
            declared: if job.line.state == JobStatus::Completed { declared_paths(job) } else { Vec::new() },
            submitted_unix_ms,
            order: (submitted_unix_ms, job.line.submitted_unix_ms),
            is_requested: true,
            record: FetchRecord::default(),
            mover: Mover::default(),
            twins: BTreeMap::new(),
            overlaps: Overlaps::default(),
            tag: tag_of(&job.line.id),
            resumed: Vec::new(),
            now: SystemTime::now(),
            conflicts: Vec::new(),
        }
    }

    /// For the fetch at the end of a run. It leaves no second version of what a later job has written.
    pub fn after_run(self) -> Self {
        Self { is_requested: false, ..self }
    }

    /// Removes the earlier results at a declared path, and moves other old files into [`REPLACED`].
    fn retire(&mut self, path: &str, made: &Manifest, retired: &mut RetiredFiles) -> io::Result<()> {
        let (place, new) = (self.place(path), made.get(path).map(|file| &file.kind));
        if self.obstacle(path).is_some() || is_in_repository(path) {
            return Ok(());
        }
        if is_directory(&place) {
            for entry in fs::read_dir(&place)?.collect::<io::Result<Vec<_>>>()? {
                self.retire(&format!("{path}/{}", path_text(Path::new(&entry.file_name()))), made, retired)?;
            }
            // It stays unless it is empty now.
            let _ = fs::remove_dir(place);
            return Ok(());
        }
        let local = self.local(path, new);
        if local.is_outdated_result() {
            if new.is_none() {
                fs::remove_file(place)?;
                retired.removed.push(path.to_owned());
            }
            return Ok(());
        }
        let is_old = matches!(local, LocalEntry::Present { is_older_than_job: true, .. })
            || (place.is_symlink() && made.below(path).is_empty());
        if !is_old || local.equals(new) {
            return Ok(());
        }
        let kept = self.free_name(&format!("{REPLACED}/{}/{path}", self.tag), &FileKind::EmptyDirectory);
        self.mover.keep(&place, &make_room(&self.root, &kept)?)?;
        for name in [FETCHED_MARK, ".gitignore"] {
            // It exists after the first file.
            let _ = File::create_new(self.place(REPLACED).join(name))
                .and_then(|mut file| io::Write::write_all(&mut file, b"*\n"));
        }
        retired.has_moved = true;
        Ok(())
    }

    /// `sent` may be the bundle of the job, which then is not requested.
    pub async fn new(
        client: &mut Client,
        job: &JobDetails,
        root: &Path,
        sent: Option<Manifest>,
    ) -> Result<Self, CliError> {
        let id = &job.line.id;
        let given = match (&job.bundle, sent) {
            (None, _) => Manifest::default(),
            (Some(bundle), Some(sent)) if sent.id().to_string() == bundle.manifest => sent,
            _ => manifest_of(&client.get(&format!("/jobs/{}/bundle", segment(id))).await?),
        };
        let mut merge = Self { given, ..Self::of_declared(job, root) };
        // What was fetched from the jobs that this one continues is no edit.
        let mut resumed = job.resumes.clone();
        while let Some(id) = resumed {
            let route = format!("/jobs/{}", segment(&id));
            merge.resumed.push(tag_of(&id));
            let mut fetched =
                client.get(&format!("{route}/files")).await.map(|it| manifest_of(&it)).unwrap_or_default();
            fetched.files.retain(|it| merge.local(&it.path, Some(&it.kind)).equals(Some(&it.kind)));
            merge.given = merge.given.overlaid(&Manifest { removed: Vec::new(), ..fetched });
            resumed = client.get::<JobDetails>(&route).await.ok().and_then(|it| it.resumes);
        }
        Ok(merge)
    }

    /// Whether the directory has any of the submitted files.
    pub fn is_submitted_directory(&self) -> bool {
        self.given.files.iter().any(|file| self.place(&file.path).symlink_metadata().is_ok())
    }

    /// The outputs whose content must be downloaded, with their paths in the temporary directory.
    pub fn downloads(&mut self, outputs: &[OutputFile]) -> Vec<OutputFile> {
        let mut names = BTreeSet::new();
        let mut needed = Vec::new();
        for file in outputs {
            if !self.needs(file) {
                continue;
            }
            let mut file = file.clone();
            if !names.insert(file.path.to_lowercase()) {
                let twin = format!("{}.fnode-{}-{}", file.path, self.tag, self.twins.len());
                self.twins.insert(std::mem::replace(&mut file.path, twin.clone()), twin);
            }
            needed.push(file);
        }
        needed
    }

    fn needs(&self, file: &OutputFile) -> bool {
        let made = kind_of(file);
        let is_here = || {
            file.size_bytes >= REUSED_MIN
                && self.local(&file.path, Some(&made)).equals(Some(&made))
                && !self.has_given_twin(&file.path)
        };
        !is_in_repository(&file.path) && (file.kind != OutputKind::File || file.path == MODES_FILE || !is_here())
    }

    /// Whether a file system that ignores case takes `path` for a submitted file with another name.
    fn has_given_twin(&self, path: &str) -> bool {
        let lower = path.to_lowercase();
        let is_twin = |it: &ManifestFile| it.path.len() == path.len() && it.path.to_lowercase() == lower;
        self.given(path).is_none() && self.given.files.iter().any(is_twin)
    }

    /// Makes a download that was left out, because the directory had its content at `path`.
    fn provide(&self, path: &str, made: &FileKind, new: &Path) -> io::Result<()> {
        if new.symlink_metadata().is_err() && self.local(path, Some(made)).equals(Some(made)) {
            fs::create_dir_all(new.parent().unwrap_or(new))?;
            fs::copy(self.place(path), new)?;
            File::open(new)?.sync_all()?;
        }
        Ok(())
    }

    fn place(&self, path: &str) -> PathBuf {
        self.root.join(os_path(path))
    }

    fn given(&self, path: &str) -> Option<&FileKind> {
        self.given.get(path).map(|file| &file.kind)
    }

    /// The first file or link that is where `path` needs a directory.
    fn obstacle<'a>(&self, path: &'a str) -> Option<&'a str> {
        ancestors(path).find(|above| self.place(above).symlink_metadata().is_ok_and(|meta| !meta.is_dir()))
    }

    fn local(&self, path: &str, made: Option<&FileKind>) -> LocalEntry {
        let place = self.place(path);
        job_files::refresh_attributes(&place);
        let Some(meta) = place.symlink_metadata().ok().filter(|_| self.obstacle(path).is_none()) else {
            return LocalEntry::Absent;
        };
        let fetched = self.record.get(path);
        let is_known = |len| {
            [made, self.given(path), fetched.and_then(|it| it.kind.as_ref())]
                .iter()
                .any(|it| matches!(it, Some(FileKind::File { size, .. }) if *size == len))
        };
        let changed_unix_ms = (meta.ctime() * 1_000 + meta.ctime_nsec() / 1_000_000).cast_unsigned();
        let kind = read_kind(&place, is_known);
        // Bytes of the user's that were not sent with this job are not its to replace.
        let fetched = fetched.filter(|it| it.is(kind.as_ref()) && (it.inherited == 0 || self.given(path).is_some()));
        LocalEntry::Present {
            kind,
            writer: fetched.map_or(EntryWriter::User, |it| it.writer(&self.tag, self.order)),
            is_older_than_job: meta.is_file() && changed_unix_ms < self.submitted_unix_ms,
        }
    }

    /// Moves the files of `aside` in, and removes what the job has removed. A repetition changes nothing.
    pub fn apply(&mut self, outputs: &Outputs, mut aside: Aside) -> Result<(), CliError> {
        let made = manifest_of(outputs);
        made.check().map_err(|error| CliError::Wrong(format!("the outputs of the job are invalid: {error}")))?;
        aside.make_durable(&self.root)?;
        self.begin_turn(&made);
        self.find_rivals(&made, &aside.files());
        self.mover = Mover::out_of(&aside);
        let modes =
            fs::read_to_string(aside.files().join(MODES_FILE)).ok().and_then(|text| serde_json::from_str(&text).ok());
        // After a failed download, a removed file may be the only copy here of what the job has renamed.
        let (is_whole, is_own) =
            (aside.failures.check(&self.root).is_ok(), |path: &str| is_in_repository(path) || path == MODES_FILE);
        for path in made.removed.iter().filter(|path| is_whole && !is_own(path)) {
            if let Err(error) = self.remove(path, &made) {
                aside.failures.add_unwritable(path, &error);
            }
        }
        let mut declared = self.declared.clone();
        declared.retain(|path| is_whole && (made.get(path).is_some() || !made.below(path).is_empty()));
        let mut detours = self.detours(&made);
        for path in &declared {
            if self.has_later_result(path) {
                detours.add_superseded(self, path);
                continue;
            }
            let mut retired = RetiredFiles::default();
            if let Err(error) = self.retire(path, &made, &mut retired) {
                aside.failures.add_unwritable(path, &error);
            }
            retired.report(path, &self.tag);
        }
        self.now = SystemTime::now();
        for ManifestFile { path, kind } in made.files.iter().filter(|file| !is_own(&file.path)) {
            let new = aside.files().join(os_path(self.twins.get(path).unwrap_or(path)));
            let put = match detours.path_of(path) {
                Some(other) if other == *path => self.put(path, kind, &new, &made),
                Some(other) => self.put_in_unit(path, &other, kind, &new, &made),
                None => Ok(()),
            };
            if let Err(error) = put
                && (is_whole || error.kind() != io::ErrorKind::NotFound)
            {
                aside.failures.add_unwritable(path, &error);
            }
        }
        self.note_paths_of_job(&made);
        self.set_modes(&modes.unwrap_or_default(), &made, &detours);
        self.summarize(&made, &outputs.job);
        let moved: Vec<String> = made.files.iter().filter_map(|file| detours.path_of(&file.path)).collect();
        let paths = moved.iter().chain(&made.removed);
        let changed: BTreeSet<&str> = paths.flat_map(|path| ancestors(path)).chain(["."]).collect();
        self.mover = Mover::default();
        let finished = aside.finish(&self.root, changed.into_iter().map(|dir| self.place(dir)).collect());
        // It comes last, so that it never has what a power cut takes from the directory.
        std::mem::take(&mut self.record).save(&self.root);
        finished
    }

    fn summarize(&self, made: &Manifest, job: &str) {
        if let Some(file) = made.files.iter().find(|it| is_in_repository(&it.path) && !it.path.ends_with(".git/index"))
        {
            let path = clean(&file.path, &[]);
            report::note(&format!(
                "nothing is written into .git, such as {path}; for a copy of all files, use: fnode job get {job}"
            ));
        }
        self.name_overlaps(job);
        if self.conflicts.len() > NAMED_MAX {
            report::note(&format!(
                "{} files have two versions; list them with: find . -name '*-{}*'",
                self.conflicts.len(),
                self.tag
            ));
        }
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
        if let Some(file) = small.take(1_000).find(|file| has_path(self.place(&file.path))) {
            report::note(&format!(
                "{} has paths in {work}, which is your directory in jobs, but not on this machine",
                clean(&file.path, &[])
            ));
        }
    }

    fn remove(&mut self, path: &str, made: &Manifest) -> io::Result<()> {
        let (place, stays) = (self.place(path), |dir: &str| {
            made.get(dir).is_some_and(|it| it.kind == FileKind::EmptyDirectory) || !made.below(dir).is_empty()
        });
        match self.local(path, None) {
            _ if self.given(path).is_none() || self.obstacle(path).is_some() => return Ok(()),
            LocalEntry::Absent => {}
            // A directory with files that the job has not seen stays.
            _ if is_directory(&place) => drop(fs::remove_dir(place)),
            local if local.equals(self.given(path)) || local.is_outdated_result() => fs::remove_file(place)?,
            local if local.writer() == Some(EntryWriter::LaterJob) => {}
            _ => self.note(path, "was changed here, so it stays although the job has removed it"),
        }
        // This ends at the first directory that is not empty.
        let _ = ancestors(path).rev().take_while(|dir| !stays(dir)).try_for_each(|dir| fs::remove_dir(self.place(dir)));
        Ok(())
    }

    /// `all` has the other files of the job, too.
    fn put(&mut self, path: &str, made: &FileKind, new: &Path, all: &Manifest) -> io::Result<()> {
        if let Some(above) = self.obstacle(path) {
            let other = self.free_name(&format!("{above}.fnode-{}{}", self.tag, &path[above.len()..]), made);
            self.note(path, &format!("is behind a link or a file here, so it is now {other}"));
            return self.move_in(new, &other);
        }
        let place = self.place(path);
        let local = self.local(path, Some(made));
        if (*made == FileKind::EmptyDirectory && is_directory(&place)) || self.append(path, made, new, &local)? {
            return Ok(());
        }
        match self.action_among_runs(path, made, new, &local, all)? {
            FetchAction::Skip => return Ok(()),
            FetchAction::Yield if !self.is_requested => {
                self.overlaps.yielded.push(path.to_owned());
                return Ok(());
            }
            FetchAction::Prevail => {
                self.replace(path, made, new)?;
                self.overlaps.prevailed.push(path.to_owned());
            }
            FetchAction::Touch => {
                touch(&place, self.now);
                inherit_mode(&place, self.given(path), made, &place)?;
            }
            FetchAction::Replace => {
                self.replace(path, made, new)?;
                let is_unseen = matches!(
                    local,
                    LocalEntry::Present { is_older_than_job: false, writer: EntryWriter::EarlierJob, .. }
                );
                if is_unseen && matches!(made, FileKind::File { .. }) && !local.equals(self.given(path)) {
                    self.overlaps.overtaken.push(path.to_owned());
                    self.overlaps.overtaken_jobs.extend(self.record.get(path).map(|it| it.job.clone()));
                }
            }
            FetchAction::Superseded if !self.is_requested => {
                self.overlaps.superseded.push(path.to_owned());
                return Ok(());
            }
            FetchAction::Displace if !self.has_given_twin(path) && !self.twins.contains_key(path) => {
                self.displace(path, made, new, "was not sent, and the job has written its own")?;
            }
            _ => return self.put_beside(path, made, new, &local),
        }
        self.note_fetched(path, made, &local);
        Ok(())
    }

    fn put_beside(&mut self, path: &str, made: &FileKind, new: &Path, local: &LocalEntry) -> io::Result<()> {
        let other = self.free_name(&format!("{path}.fnode-{}", self.tag), made);
        let before = self.local(&other, Some(made));
        self.move_in(new, &other)?;
        self.note_fetched(&other, made, &before);
        let why = match local.writer() {
            _ if *local == LocalEntry::Absent => "is gone here and stays away",
            None | Some(EntryWriter::User) => "was changed here and stays",
            Some(_) => "is the result of another job and stays",
        };
        self.note(path, &format!("{why}; the job's version is {other}"));
        Ok(())
    }

    fn displace(&mut self, path: &str, made: &FileKind, new: &Path, why: &str) -> io::Result<()> {
        let other = self.free_name(&format!("{path}.before-{}", self.tag), &FileKind::EmptyDirectory);
        self.provide(path, made, new)?;
        new.symlink_metadata().and_then(|_| fs::rename(self.place(path), self.place(&other)))?;
        self.note(path, &format!("{why}; the earlier one is now {other}"));
        self.move_in(new, path)
    }

    /// `wanted`, or that with a number. Nothing is there but `made`, or what this job had written at an earlier time.
    fn free_name(&self, wanted: &str, made: &FileKind) -> String {
        let mut names = std::iter::once(wanted.to_owned()).chain((2_u32..).map(|number| format!("{wanted}-{number}")));
        let is_free =
            |local: LocalEntry| local.equals(Some(made)) || matches!(local.writer(), None | Some(EntryWriter::SameJob));
        names.find(|name| is_free(self.local(name, Some(made)))).unwrap_or_default()
    }

    fn move_in(&mut self, new: &Path, path: &str) -> io::Result<()> {
        let now = self.now;
        self.mover.put(new, &make_room(&self.root, path)?, &|file| {
            touch(file, now);
            Ok(())
        })
    }

    /// The new file gets the permissions and the group of the old one, as if the job had written into that.
    fn replace(&mut self, path: &str, made: &FileKind, new: &Path) -> io::Result<()> {
        let now = self.now;
        let place = make_room(&self.root, path)?;
        let given = self.given.get(path).map(|file| &file.kind);
        self.mover.put(new, &place, &|file| {
            touch(file, now);
            inherit_owners(&place, file);
            inherit_mode(&place, given, made, file)
        })
    }

    fn set_modes(&self, modes: &BTreeMap<String, u32>, made: &Manifest, detours: &units::Detours) {
        for (path, mode) in modes.iter().rev() {
            let is_known = [made, &self.given].iter().any(|it| it.get(path).is_some() || !it.below(path).is_empty());
            let Some(path) = detours.path_of(path).filter(|_| is_known) else { continue };
            let place = self.place(&path);
            if !is_in_repository(&path)
                && !self.conflicts.contains(&path)
                && !self.overlaps.superseded.contains(&path)
                && !self.overlaps.yielded.contains(&path)
                && self.obstacle(&path).is_none()
                && let Ok(old) = place.symlink_metadata()
                && !old.is_symlink()
            {
                let inherited = if old.is_dir() { old.mode() & SET_GROUP } else { 0 };
                // Some file systems have no modes.
                let _ = fs::set_permissions(place, Permissions::from_mode(mode & 0o777 | inherited));
            }
        }
    }

    fn note(&mut self, path: &str, what: &str) {
        self.conflicts.push(path.to_owned());
        if self.conflicts.len() <= NAMED_MAX {
            report::note(&clean(&format!("{path} {what}"), &[]));
        }
    }
}

fn touch(file: &Path, now: SystemTime) {
    if !file.is_symlink() {
        // Only its owner may set the time of a file.
        let _ = File::open(file).and_then(|file| file.set_modified(now));
    }
}

/// Gives `file` the permissions that the user has at `place`, with the job's change of the executable bit.
fn inherit_mode(place: &Path, given: Option<&FileKind>, made: &FileKind, file: &Path) -> io::Result<()> {
    let (Ok(old), &FileKind::File { executable, .. }) = (place.symlink_metadata(), made) else { return Ok(()) };
    let mode = match given {
        Some(FileKind::File { executable: was, .. }) if *was == executable => old.mode(),
        _ if executable => old.mode() | (old.mode() & 0o444) >> 2,
        _ => old.mode() & !0o111,
    };
    if old.is_file() && mode != file.metadata()?.mode() {
        fs::set_permissions(file, Permissions::from_mode(mode & 0o777))
    } else {
        Ok(())
    }
}
