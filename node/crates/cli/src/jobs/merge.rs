//! Applies the changes of a job to the directory that was submitted, where its user may have gone on working.
//! `proto::directory` has the rule for each path. `_laptop/merge.py` does the same on machines without a node.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use api::blob::{OutputFile, OutputKind, Outputs};
use api::job::{JobDetails, JobStatus};
use proto::blob::{FileKind, os_path, path_text};
use proto::checkpoint::moves::ancestors;
use proto::directory::{FETCHED_MARK, FetchAction, LocalEntry, MODES_FILE, is_in_repository};
use proto::{ContentId, Manifest, ManifestFile};

use crate::client::{Client, segment};
use crate::error::CliError;
use crate::output::place::{Aside, is_directory, make_room};
use crate::output::{clean, say};

/// Further conflicts are only counted.
const NAMED_MAX: usize = 20;
/// A wrong declaration must not cost the user a file.
const REPLACED: &str = ".fnode-replaced";

pub(crate) struct Merge {
    pub(crate) root: PathBuf,
    given: Manifest,
    /// The `writes` of a completed job. They are replaced whole.
    declared: Vec<String>,
    submitted_unix_ms: u64,
    /// The end of the job's id, for the names of second versions.
    tag: String,
    /// All files get one time, so that `make` takes none of them for outdated.
    now: SystemTime,
    /// The paths that both sides have changed.
    pub(crate) conflicts: Vec<String>,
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

pub(crate) fn declared_paths(job: &JobDetails) -> Vec<String> {
    job.options.iter().filter_map(|word| word.strip_prefix("--writes=")).map(str::to_owned).collect()
}

impl Merge {
    /// For the `writes` of a job, and none of its other changes.
    pub(crate) fn of_declared(job: &JobDetails, root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            given: Manifest::default(),
            declared: if job.line.state == JobStatus::Completed { declared_paths(job) } else { Vec::new() },

            submitted_unix_ms: job.files_unix_ms.unwrap_or(job.line.submitted_unix_ms),
            tag: job.line.id.get(28..).unwrap_or(&job.line.id).replace('/', "."),
            now: SystemTime::now(),
            conflicts: Vec::new(),
        }
    }

    /// Moves what earlier runs have left at a declared path into [`REPLACED`]. Returns whether there was anything.
    fn retire(&self, path: &str, made: &Manifest) -> io::Result<bool> {
        let (place, new) = (self.place(path), made.get(path).map(|file| &file.kind));
        if self.obstacle(path).is_some() || is_in_repository(path) {
            return Ok(false);
        }
        if is_directory(&place) {
            let mut has_moved = false;
            for entry in fs::read_dir(&place)?.collect::<io::Result<Vec<_>>>()? {
                has_moved |= self.retire(&format!("{path}/{}", path_text(Path::new(&entry.file_name()))), made)?;
            }
            // It stays unless it is empty now.
            let _ = fs::remove_dir(place);
            return Ok(has_moved);
        }
        let local = self.local(path, new);
        let is_old = matches!(local, LocalEntry::Present { is_older_than_job: true, .. })
            || (place.is_symlink() && made.below(path).is_empty());
        if !is_old || local.equals(new) {
            return Ok(false);
        }
        let kept = self.free_name(&format!("{REPLACED}/{}/{path}", self.tag), &FileKind::EmptyDirectory);
        fs::rename(place, make_room(&self.root, &kept)?)?;
        for name in [FETCHED_MARK, ".gitignore"] {
            // It exists after the first file.
            let _ = File::create_new(self.place(REPLACED).join(name))
                .and_then(|mut file| io::Write::write_all(&mut file, b"*\n"));
        }
        Ok(true)
    }

    /// `sent` may be the bundle of the job, which then is not requested.
    pub(crate) async fn new(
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
        while let Some(route) = resumed.map(|id| format!("/jobs/{}", segment(&id))) {
            let mut fetched =
                client.get(&format!("{route}/files")).await.map(|it| manifest_of(&it)).unwrap_or_default();
            fetched.files.retain(|it| merge.local(&it.path, Some(&it.kind)).equals(Some(&it.kind)));
            merge.given = merge.given.overlaid(&Manifest { removed: Vec::new(), ..fetched });
            resumed = client.get::<JobDetails>(&route).await.ok().and_then(|it| it.resumes);
        }
        Ok(merge)
    }

    /// Whether the directory has any of the submitted files.
    pub(crate) fn is_submitted_directory(&self) -> bool {
        self.given.files.iter().any(|file| self.place(&file.path).symlink_metadata().is_ok())
    }

    /// Whether the content of an output must be downloaded.
    pub(crate) fn needs(&self, file: &OutputFile) -> bool {
        let made = kind_of(file);
        let is_equal =
            || self.given(&file.path) == Some(&made) || self.local(&file.path, Some(&made)).equals(Some(&made));
        !is_in_repository(&file.path) && (file.kind != OutputKind::File || file.path == MODES_FILE || !is_equal())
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
        let is_known = |len| {
            [made, self.given(path)].iter().any(|it| matches!(it, Some(FileKind::File { size, .. }) if *size == len))
        };
        let changed_unix_ms = (meta.ctime() * 1_000 + meta.ctime_nsec() / 1_000_000).cast_unsigned();
        LocalEntry::Present {
            kind: read_kind(&place, is_known),
            is_older_than_job: meta.is_file() && changed_unix_ms < self.submitted_unix_ms,
        }
    }

    /// Moves the files of `aside` in, and removes what the job has removed. A repetition changes nothing.
    pub(crate) fn apply(&mut self, outputs: &Outputs, mut aside: Aside) -> Result<(), CliError> {
        let made = manifest_of(outputs);
        made.check().map_err(|error| CliError::Wrong(format!("the outputs of the job are invalid: {error}")))?;
        aside.make_durable(&self.root)?;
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
        for path in
            self.declared.iter().filter(|path| is_whole && (made.get(path).is_some() || !made.below(path).is_empty()))
        {
            match self.retire(path, &made) {
                Ok(true) => say(&format!("fnode: the earlier files of {path} are now in {REPLACED}/{}", self.tag)),
                Ok(false) => {}
                Err(error) => aside.failures.add_unwritable(path, &error),
            }
        }
        self.now = SystemTime::now();
        for ManifestFile { path, kind } in made.files.iter().filter(|file| !is_own(&file.path)) {
            if let Err(error) = self.put(path, kind, &aside.files().join(os_path(path)))
                && (is_whole || error.kind() != io::ErrorKind::NotFound)
            {
                aside.failures.add_unwritable(path, &error);
            }
        }
        self.note_paths_of_job(&made);
        self.set_modes(&modes.unwrap_or_default(), &made);
        if let Some(file) = made.files.iter().find(|it| is_in_repository(&it.path) && !it.path.ends_with(".git/index"))
        {
            let (path, job) = (clean(&file.path, &[]), &outputs.job);
            say(&format!(
                "fnode: nothing is written into .git, such as {path}; for a copy of all files, use: fnode job get {job}"
            ));
        }
        if self.conflicts.len() > NAMED_MAX {
            say(&format!(
                "fnode: {} files have two versions; list them with: find . -name '*-{}*'",
                self.conflicts.len(),
                self.tag
            ));
        }
        let paths = made.files.iter().map(|file| &file.path).chain(&made.removed);
        let changed: BTreeSet<&str> = paths.flat_map(|path| ancestors(path)).chain(["."]).collect();
        aside.finish(&self.root, changed.into_iter().map(|dir| self.place(dir)).collect())
    }

    /// A small file may point at a checkpoint by the path that it had in the job.
    fn note_paths_of_job(&self, made: &Manifest) {
        let work = format!("{}/work/", exec::place::ROOT);
        let small = made
            .files
            .iter()
            .filter(|it| matches!(it.kind, FileKind::File { size: 1..4_096, .. }) && !it.path.ends_with(".log"));
        let has_path =
            |place: PathBuf| place.is_file() && fs::read_to_string(place).is_ok_and(|text| text.contains(&work));
        if let Some(file) = small.take(1_000).find(|file| has_path(self.place(&file.path))) {
            say(&format!(
                "fnode: {} has paths in {work}, which is your directory in jobs, but not on this machine",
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
            local if local.equals(self.given(path)) => fs::remove_file(place)?,
            _ => self.note(path, "was changed here, so it stays although the job has removed it"),
        }
        // This ends at the first directory that is not empty.
        let _ = ancestors(path).rev().take_while(|dir| !stays(dir)).try_for_each(|dir| fs::remove_dir(self.place(dir)));
        Ok(())
    }

    fn put(&mut self, path: &str, made: &FileKind, new: &Path) -> io::Result<()> {
        if let Some(above) = self.obstacle(path) {
            let other = self.free_name(&format!("{above}.fnode-{}{}", self.tag, &path[above.len()..]), made);
            self.note(path, &format!("is behind a link or a file here, so it is now {other}"));
            return self.move_in(new, &other);
        }
        let place = self.place(path);
        match self.local(path, Some(made)).action(self.given(path), made) {
            _ if *made == FileKind::EmptyDirectory && is_directory(&place) => Ok(()),
            FetchAction::Skip => Ok(()),
            FetchAction::Touch => {
                self.touch(&place);
                self.inherit_mode(path, made, &place)
            }
            FetchAction::Replace => self.inherit_mode(path, made, new).and_then(|()| self.move_in(new, path)),
            FetchAction::PutBeside => {
                let other = self.free_name(&format!("{path}.fnode-{}", self.tag), made);
                self.move_in(new, &other)?;
                self.note(path, &format!("was changed here and stays; the job's version is {other}"));
                Ok(())
            }
            FetchAction::Displace => {
                let other = self.free_name(&format!("{path}.before-{}", self.tag), made);
                new.symlink_metadata().and_then(|_| fs::rename(place, self.place(&other)))?;
                self.note(
                    path,
                    &format!("was not sent, and the job has written its own; the earlier one is now {other}"),
                );
                self.move_in(new, path)
            }
        }
    }

    /// `wanted`, or that with a number. Nothing but `made` is there.
    fn free_name(&self, wanted: &str, made: &FileKind) -> String {
        let mut names = std::iter::once(wanted.to_owned()).chain((2_u32..).map(|number| format!("{wanted}-{number}")));
        names
            .find(|name| {
                matches!(self.local(name, Some(made)).action(None, made), FetchAction::Touch | FetchAction::Replace)
            })
            .unwrap_or_default()
    }

    fn move_in(&self, new: &Path, path: &str) -> io::Result<()> {
        let (is_new_directory, place) = (new.symlink_metadata()?.is_dir(), make_room(&self.root, path)?);
        match place.symlink_metadata() {
            Ok(old) if old.is_dir() => fs::remove_dir(&place)?,
            Ok(_) if is_new_directory => fs::remove_file(&place)?,
            _ => {}
        }
        self.touch(new);
        fs::rename(new, place)
    }

    fn touch(&self, file: &Path) {
        if !file.is_symlink() {
            // Only its owner may set the time of a file.
            let _ = File::open(file).and_then(|file| file.set_modified(self.now));
        }
    }

    /// Gives `file` the permissions that the user has at `path`, with the job's change of the executable bit.
    fn inherit_mode(&self, path: &str, made: &FileKind, file: &Path) -> io::Result<()> {
        let (Ok(old), &FileKind::File { executable, .. }) = (self.place(path).symlink_metadata(), made) else {
            return Ok(());
        };
        let mode = match self.given(path) {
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

    fn set_modes(&self, modes: &BTreeMap<String, u32>, made: &Manifest) {
        for (path, mode) in modes.iter().rev() {
            let is_known = [made, &self.given].iter().any(|it| it.get(path).is_some() || !it.below(path).is_empty());
            if is_known
                && !is_in_repository(path)
                && !self.conflicts.contains(path)
                && self.obstacle(path).is_none()
                && !self.place(path).is_symlink()
            {
                // The user may have removed it, and some file systems have no modes.
                let _ = fs::set_permissions(self.place(path), Permissions::from_mode(mode & 0o777));
            }
        }
    }

    /// Before chosen files replace those in the directory: takes out of `aside` what would replace an edit.
    pub(crate) fn protect<'a>(&mut self, paths: impl Iterator<Item = &'a str>, aside: &Aside) -> io::Result<()> {
        for path in paths {
            let new = aside.files().join(os_path(path));
            let is_repository = is_in_repository(path) && self.place(".git").exists();
            if is_repository || self.given(path).is_some() {
                let Some(made) = read_kind(&new, |_| true).filter(|kind| *kind != FileKind::EmptyDirectory) else {
                    continue;
                };
                let local = self.local(path, Some(&made));
                match local.action(self.given(path), &made) {
                    _ if is_repository => fs::remove_file(new)?,
                    FetchAction::Skip | FetchAction::PutBeside if local != LocalEntry::Absent => {
                        let other = self.free_name(&format!("{path}.fnode-{}", self.tag), &made);
                        self.move_in(&new, &other)?;
                        self.note(path, &format!("was changed here and stays; the job's version is {other}"));
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    fn note(&mut self, path: &str, what: &str) {
        self.conflicts.push(path.to_owned());
        if self.conflicts.len() <= NAMED_MAX {
            say(&clean(&format!("fnode: {path} {what}"), &[]));
        }
    }
}
