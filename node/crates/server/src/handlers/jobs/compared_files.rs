//! The part of a comparison that is about submitted files: which of them differ, which are only results of earlier
//! jobs, and which keys have changed. Clients fetch the two versions of a file to show its lines.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use api::blob::BundleInfo;
use api::job::JobDetails;
use api::job::compare::{ComparedFile, JobProperties};
use daemon::NodeHandle;
use proto::model::blob::FileKind;
use proto::reuse::DIFF_FILE;
use proto::{Manifest, ManifestFile};
use serde_json::Value;

use crate::auth::rights;
use crate::error::ApiError;
use crate::handlers::blobs::content_id;
use crate::settings_files::{self, FileSettings};
use crate::writers::{SoughtFile, WriterIndex, WriterPreference};

/// The files that fnode adds to a directory. They only repeat other differences.
const ADDED_FILES: [&str; 2] = [DIFF_FILE, exec::environment::DESCRIPTION_FILE];
/// Maximum number of files whose keys are compared.
const FILES_WITH_KEYS_MAX: usize = 20;
/// A file with more changed keys holds data, so only its lines are shown.
const CHANGED_KEYS_MAX: usize = 100;

/// The jobs of one experiment, by the names of their steps.
pub(super) type SubmittedBy<'a> = &'a [(String, JobDetails)];

#[derive(Default)]
pub(super) struct FileDifferences {
    /// The compared files of each experiment, by name.
    files: Vec<BTreeMap<String, ComparedFile>>,
    /// The names of those that jobs wrote.
    pub(super) earlier_results: BTreeSet<String>,
    /// Those of them that all experiments got, and where none of them writes, such as prepared data.
    pub(super) inputs: BTreeSet<String>,
    /// The names of those that no job has read.
    pub(super) unused: BTreeSet<String>,
    /// Whether the files of each experiment are known.
    is_complete: bool,
}

/// Joins the values of the steps of each experiment. If the steps of any experiment disagree about a name, it gets the
/// step in all experiments, as in `command (train)`.
pub(super) fn by_step<V>(
    all: Vec<Vec<(String, BTreeMap<String, V>)>>,
    is_same: impl Fn(&V, &V) -> bool,
) -> Vec<BTreeMap<String, V>> {
    let mut disputed = BTreeSet::new();
    for steps in all.iter().filter(|steps| steps.len() > 1) {
        let mut first = BTreeMap::new();
        for (name, value) in steps.iter().flat_map(|(_, values)| values) {
            if !is_same(first.entry(name).or_insert(value), value) {
                disputed.insert(name.clone());
            }
        }
    }
    let mut joined = Vec::new();
    for steps in all {
        let mut own = BTreeMap::new();
        for (step, values) in steps {
            for (name, value) in values {
                let has_step = !step.is_empty() && disputed.contains(&name);
                own.insert(if has_step { format!("{name} ({step})") } else { name }, value);
            }
        }
        joined.push(own);
    }
    joined
}

fn all_jobs<'a>(experiments: &[SubmittedBy<'a>]) -> Vec<&'a JobDetails> {
    experiments.iter().copied().flatten().map(|(_, job)| job).collect()
}

/// Jobs with the same key show the caller the same files.
fn files_key(job: &JobDetails) -> (String, bool) {
    let manifest = job.bundle.as_ref().map(|bundle| bundle.manifest.clone()).unwrap_or_default();
    (manifest, rights::private::sees_files_of(&job.line.user))
}

fn is_same_file(one: &ComparedFile, other: &ComparedFile) -> bool {
    (&one.content, &one.target, one.executable) == (&other.content, &other.target, other.executable)
}

impl FileDifferences {
    /// With `has_equal`, all files are compared unless the experiments have the same ones.
    pub(super) async fn read(
        node: &NodeHandle,
        index: &WriterIndex,
        experiments: &[SubmittedBy<'_>],
        has_equal: bool,
    ) -> Result<Self, ApiError> {
        let bundles = |jobs: SubmittedBy<'_>| Vec::from_iter(jobs.iter().map(|(_, job)| job.bundle.clone()));
        let mut is_complete = experiments.iter().all(|jobs| jobs.iter().any(|(_, job)| job.bundle.is_some()));
        if experiments.iter().all(|jobs| bundles(jobs) == bundles(experiments[0])) {
            return Ok(Self { files: vec![BTreeMap::new(); experiments.len()], is_complete, ..Self::default() });
        }
        let mut manifests = BTreeMap::new();
        for job in all_jobs(experiments) {
            if let Entry::Vacant(place) = manifests.entry(files_key(job)) {
                let read = manifest(node, job, job.bundle.as_ref()).await;
                is_complete &= read.is_some();
                place.insert(read.unwrap_or_default());
            }
        }
        let paths = compared_paths(&Vec::from_iter(manifests.values()), has_equal);
        let of_step = |(step, job): &(String, JobDetails)| {
            let manifest = &manifests[&files_key(job)];
            let files = paths.iter().filter_map(|path| compared_file(job, manifest.get(path)?));
            (step.clone(), files.map(|file| (file.path.clone(), file)).collect())
        };
        let steps = experiments.iter().map(|jobs| jobs.iter().map(of_step).collect()).collect();
        let mut differences = Self { files: by_step(steps, is_same_file), is_complete, ..Self::default() };
        if !has_equal {
            differences.remove_equal();
        }
        let (of_any_job, own) = differences.written_by_jobs(node, index, experiments).await?;
        let is_in_all = |name: &&String| differences.files.iter().all(|files| files.contains_key(*name));
        differences.inputs = of_any_job.difference(&own).filter(is_in_all).cloned().collect();
        differences.earlier_results = &of_any_job | &own;
        let used = used_paths(node, experiments).await?;
        let unused = differences
            .files
            .iter()
            .flatten()
            .filter(|(_, it)| used.as_ref().is_some_and(|all| !all.contains(&it.path)));
        differences.unused = unused.map(|(name, _)| name.clone()).collect();
        Ok(differences)
    }

    fn remove_equal(&mut self) {
        let Some((first, others)) = self.files.split_first() else { return };
        let mut equal = Vec::new();
        for (name, file) in first {
            if others.iter().all(|files| files.get(name).is_some_and(|other| is_same_file(file, other))) {
                equal.push(name.clone());
            }
        }
        for files in &mut self.files {
            for name in &equal {
                files.remove(name);
            }
        }
    }

    /// The files that are no code: those of which a job wrote each content, and those where a compared job writes.
    async fn written_by_jobs(
        &self,
        node: &NodeHandle,
        index: &WriterIndex,
        experiments: &[SubmittedBy<'_>],
    ) -> Result<(BTreeSet<String>, BTreeSet<String>), ApiError> {
        let (mut names, mut sought) = (Vec::new(), Vec::new());
        for (name, file) in self.files.iter().flatten().filter(|(_, file)| !file.content.is_empty()) {
            names.push(name);
            sought.push(SoughtFile { content: content_id(&file.content)?, path: Some(file.path.clone()) });
        }
        if sought.is_empty() {
            return Ok(Default::default());
        }
        index.update_briefly(false).await;
        let writers = index.writers(&sought, 1, &WriterPreference::default()).await?;
        let chosen = |has_writer: bool| -> BTreeSet<String> {
            let chosen =
                names.iter().zip(&writers).filter(|(_, writers)| writers.iter().any(|it| !it.is_by_hand) == has_writer);
            chosen.map(|(name, _)| (*name).clone()).collect()
        };
        let mut own = BTreeSet::new();
        for job in all_jobs(experiments) {
            let written = manifest(node, job, job.outputs.as_ref()).await.unwrap_or_default();
            let files = self.files.iter().flatten().filter(|(_, file)| written.get(&file.path).is_some());
            own.extend(files.map(|(name, _)| name.clone()));
        }
        Ok((&chosen(true) - &chosen(false), own))
    }

    /// Adds the files, and the keys that differ in them. Returns the names of the files that have such keys.
    pub(super) async fn add_properties(&self, node: &NodeHandle, all: &mut [JobProperties]) -> BTreeSet<String> {
        for (files, values) in self.files.iter().zip(all.iter_mut()) {
            let shown = |file: &ComparedFile| Value::from(format!("{}{}", file.content, file.target));
            values.extend(files.iter().map(|(name, file)| (format!("file {name}"), shown(file))));
        }
        let mut with_keys = BTreeSet::new();
        for name in self.changed_with_keys() {
            match self.versions(node, name).await {
                Ok(Some(versions)) => with_keys.extend(add_keys(name, &versions, all).then(|| name.clone())),
                Ok(None) => {}
                Err(ApiError(error)) => rights::tell_caller(format!("cannot read {name}: {}", error.message)),
            }
        }
        with_keys
    }

    /// The names of the first changed files in YAML, JSON or TOML.
    fn changed_with_keys(&self) -> Vec<&String> {
        let changed = self.files.iter().take(1).flatten().filter(|(name, file)| {
            settings_files::has_keys(&file.path)
                && !self.earlier_results.contains(*name)
                && self.files.iter().any(|files| files.get(*name).is_some_and(|other| other.content != file.content))
        });
        changed.map(|(name, _)| name).take(FILES_WITH_KEYS_MAX).collect()
    }

    /// The keys of a file in each experiment. `None` unless all have it as a small, valid file.
    async fn versions(&self, node: &NodeHandle, name: &str) -> Result<Option<Vec<FileSettings>>, ApiError> {
        let mut versions = Vec::new();
        for files in &self.files {
            let is_small = |file: &&ComparedFile| file.target.is_empty() && file.size_bytes <= settings_files::FILE_MAX;
            let Some(file) = files.get(name).filter(is_small) else { return Ok(None) };
            let blob = (content_id(&file.content)?, file.size_bytes);
            // The keys would not tell all that has changed.
            match settings_files::read(node, &file.path, blob).await? {
                Ok(settings) if settings.left_out.is_empty() => versions.push(settings.values),
                _ => return Ok(None),
            }
        }
        Ok(Some(versions))
    }

    /// See [`api::job::compare::JobComparison::files`].
    pub(super) fn into_code(mut self) -> Vec<Vec<ComparedFile>> {
        if !self.is_complete {
            return Vec::new();
        }
        self.remove_equal();
        let Self { files, earlier_results, .. } = self;
        let code = |files: BTreeMap<String, ComparedFile>| {
            let code = files.into_iter().filter(|(name, _)| !earlier_results.contains(name));
            code.map(|(name, file)| ComparedFile { name, ..file }).collect()
        };
        files.into_iter().map(code).collect()
    }
}

/// The paths that any of these jobs has read. `None` if one has no record of them.
async fn used_paths(node: &NodeHandle, experiments: &[SubmittedBy<'_>]) -> Result<Option<BTreeSet<String>>, ApiError> {
    let mut paths = BTreeSet::new();
    for job in all_jobs(experiments) {
        let Ok(id) = job.line.id.parse() else { return Ok(None) };
        let Some(used) = crate::lookup::files::used_by(node, id).await? else { return Ok(None) };
        paths.extend(used);
    }
    Ok(Some(paths))
}

/// Adds the keys whose values differ, unless a parameter says the same. Returns whether they are all that has changed.
fn add_keys(file: &str, versions: &[FileSettings], all: &mut [JobProperties]) -> bool {
    let mut keys: BTreeSet<&String> = versions.iter().flat_map(FileSettings::keys).collect();
    keys.retain(|key| versions.iter().any(|version| version.get(*key) != versions[0].get(*key)));
    let is_secret =
        |key: &String| versions.iter().filter_map(|it| it.get(key)).any(|value| settings_files::is_secret(key, value));
    let has_secret = keys.iter().any(|key| is_secret(key));
    keys.retain(|key| !is_secret(key));
    if !(1..=CHANGED_KEYS_MAX).contains(&keys.len()) {
        return false;
    }
    let path = file.rsplit_once(" (").map_or(file, |(path, _step)| path);
    for key in keys {
        let says_it =
            |param: &String| versions.iter().zip(all.iter()).all(|(version, it)| version.get(key) == it.get(param));
        if [format!("params.{key}"), format!("params.{path}:{key}")].iter().any(says_it) {
            continue;
        }
        for (version, values) in versions.iter().zip(all.iter_mut()) {
            // In a row, null means that the key is missing.
            let value = version.get(key).map(|value| if value.is_null() { "null".into() } else { value.clone() });
            values.extend(value.map(|value| (format!("key {key} in {file}"), value)));
        }
    }
    !has_secret
}

/// The paths that are not the same in all manifests, or all paths. Manifests are sorted, so one pass is enough.
fn compared_paths<'a>(manifests: &[&'a Manifest], has_equal: bool) -> BTreeSet<&'a str> {
    let mut paths = BTreeSet::new();
    if has_equal {
        paths.extend(manifests.iter().flat_map(|manifest| &manifest.files).map(|file| file.path.as_str()));
    }
    for pair in manifests.windows(2).filter(|_| !has_equal) {
        let (mut left, mut right) = (pair[0].files.as_slice(), pair[1].files.as_slice());
        while let ([one, after_one @ ..], [other, after_other @ ..]) = (left, right) {
            let order = one.path.cmp(&other.path);
            if order.is_ne() || one.kind != other.kind {
                paths.insert(if order.is_le() { one.path.as_str() } else { other.path.as_str() });
            }
            left = if order.is_le() { after_one } else { left };
            right = if order.is_ge() { after_other } else { right };
        }
        paths.extend(left.iter().chain(right).map(|file| file.path.as_str()));
    }
    paths.retain(|path| !ADDED_FILES.contains(path));
    paths
}

/// `None` for a directory.
fn compared_file(job: &JobDetails, file: &ManifestFile) -> Option<ComparedFile> {
    let plain = ComparedFile { job: job.line.id.clone(), path: file.path.clone(), ..ComparedFile::default() };
    match &file.kind {
        &FileKind::File { content, size, executable } => {
            Some(ComparedFile { content: content.to_string(), size_bytes: size, executable, ..plain })
        }
        FileKind::Link(target) => Some(ComparedFile { target: target.clone(), ..plain }),
        FileKind::EmptyDirectory => None,
    }
}

/// `None` if the files are gone. The rest of a comparison is useful without them.
async fn manifest(node: &NodeHandle, job: &JobDetails, bundle: Option<&BundleInfo>) -> Option<Manifest> {
    let Some(bundle) = bundle else { return Some(Manifest::default()) };
    let read = async {
        let files = node.replication().fetch_manifest(content_id(&bundle.manifest)?).await?;
        // Of the outputs, only the paths of compared files are looked up.
        let is_submitted = job.bundle.as_ref() == Some(bundle);
        Ok::<_, ApiError>(if is_submitted {
            rights::private::submitted(node, &job.line.user, files).await?
        } else {
            files
        })
    };
    let tell = |ApiError(error): &ApiError| {
        rights::tell_caller(format!("cannot list files of job {}: {}", job.line.id, error.message));
    };
    read.await.inspect_err(tell).ok()
}
