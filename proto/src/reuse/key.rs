//! Everything that can change the result of a job. Each part has its own hash, so that users learn which one differs.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::trace::TraceSummary;
use super::variables::{CIRCUMSTANCES, is_token};
use crate::history::event::Event;
use crate::history::record::JobRecord;
use crate::model::blob::FileKind;
use crate::model::codec::encode_body;
use crate::model::fields::{REUSE_KEY, TaggedFields};
use crate::model::labels::user_labels;
use crate::sweep::Definition;
use crate::{ContentId, GroupSpec, JobId, JobRole, ManifestFile, Member};

/// The file of a bundle with the uncommitted changes. It only repeats what the other files say.
pub const DIFF_FILE: &str = ".fnode.diff";
/// The variable that turns the cache off, or lets it check its results.
pub const CACHE_MODE: &str = "FNODE_CACHE";
/// Files with these endings, or without one, are source files.
const SOURCE_ENDINGS: &str = "py ipynb sh bash zsh sbatch slurm r jl m pl rb lua js ts c cc cpp cu h rs go java scala mk \
    smk nf yaml yml toml cfg ini env";
const SOURCE_BYTES_MAX: u64 = 1 << 20;
const VARIABLE: &str = "the variable ";
/// Options that do not change a result, or that count by their content. All others count, also future ones.
#[rustfmt::skip]
const IGNORED_OPTIONS: [&str; 12] = [
    "cache", "cache_trust", "files", "grace_s", "warning", "array_limit", "hang_s", "round", "job_inputs", "step",
    "lost_after_s", "shell",
];
/// It rises when more counts than before, so that the results of earlier releases are not reused.
const RULES: u32 = 2;
/// Parts beyond this number share one hash.
const PARTS_MAX: usize = 100;
const BEYOND_LIMIT: &str = "one of its more than 100 variables, secrets and inputs";

/// The hash of each part, by its name for people.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobKey(BTreeMap<String, [u8; 16]>);

impl JobKey {
    pub const CODE: &str = "the files";
    pub const SERVICES: &str = "the services";

    /// The parts that a specification has. That of a trial must be specialized. The caller adds the files, the secrets and
    /// the outputs of other jobs. The variables of the shell are private, so no part has their hash.
    #[must_use]
    pub fn new(spec: &GroupSpec, member: Member) -> Self {
        let (mut key, required) = (Self::default(), &spec.requirement);
        key.add("the release of fnode", &RULES);
        key.add("the command", &spec.command);
        key.add("the CPUs", &required.cpu_milli.div_ceil(1_000));
        key.add("the name of the step", &spec.variables().remove("FNODE_STEP"));
        key.add("the parameters", &spec.params_json);
        key.add("the packages", &(&spec.environment, &required.python));
        key.add("the GPUs", &(required.gpus, required.gpu_model(), required.gpu_vendor(), required.gpu_share()));
        key.add("the labels", &user_labels(&required.labels));
        let mut options = spec.options.texts();
        options.retain(|name, _| !IGNORED_OPTIONS.contains(&name.as_str()));
        key.add("the options", &(options, spec.capture, spec.keep_outputs));
        required.data.iter().for_each(|path| key.add("the paths of --data", path));
        spec.image.iter().for_each(|image| key.add("the image", &image.text()));
        for it in crate::version::inputs(spec) {
            let name = crate::version::series::bare_name(&it.name);
            key.add(&format!("the {} {name}", it.kind), &(it.path, it.manifest, it.pattern));
        }
        match (&spec.role, member) {
            (JobRole::Trial(trial), _) => key.add("the seed or the objective", &(trial.seed, &trial.objective)),
            (_, Member::Index(index)) => key.add("the index", &index),
            (_, Member::Only) => {}
        }
        for name in CIRCUMSTANCES {
            let value = match name {
                "FNODE_USER" | "FOUNDATIONS_USER" => Some(spec.user.clone()),
                "FNODE_PROJECT" | "FOUNDATIONS_PROJECT_NAME" => Some(spec.project.clone()),
                "FNODE_NODE" => Some(crate::model::codec::to_text(&required.nodes)),
                "FNODE_ARRAY_INDEX" | "SLURM_ARRAY_TASK_ID" if let Member::Index(at) = member => Some(at.to_string()),
                _ => spec.variables().remove(name),
            };
            key.add(&format!("{VARIABLE}{name}"), &value);
        }
        let is_chosen = |name: &str| !is_token(name) && ![CACHE_MODE, "FOUNDATIONS_CHOICES"].contains(&name);
        for (name, value) in spec.env.iter().filter(|(name, _)| is_chosen(name)) {
            key.add(&format!("{VARIABLE}{name}"), value);
        }
        key
    }

    /// The key with only those [`CIRCUMSTANCES`] that count.
    #[must_use]
    pub fn counting(&self, counts: impl Fn(&str) -> bool) -> Self {
        let mut key = self.clone();
        key.0.retain(|part, _| part.strip_prefix(VARIABLE).is_none_or(|it| !CIRCUMSTANCES.contains(&it) || counts(it)));
        key
    }

    #[must_use]
    pub fn without(mut self, part: &str) -> Self {
        self.0.remove(part);
        self
    }

    /// The parts that must be equal beside the observations, for a result with this trace.
    #[must_use]
    pub fn beside(&self, trace: &TraceSummary) -> Self {
        let key = self.counting(|name| trace.circumstances.contains(name)).without(Self::CODE);
        if trace.asks_services { key } else { key.without(Self::SERVICES) }
    }

    /// The parts that depend on no file. All traced results of a command are listed under it.
    #[must_use]
    pub fn base(&self) -> Self {
        self.counting(|_| false).without(Self::CODE).without(Self::SERVICES)
    }

    /// Adds a part, or a further value to a part.
    pub fn add(&mut self, name: &str, value: &impl Serialize) {
        let part = if self.0.len() < PARTS_MAX { format!("{name:.100}") } else { BEYOND_LIMIT.to_owned() };
        let hash = self.0.entry(part).or_default();
        let new = ContentId::of(&encode_body(&(*hash, name, value)));
        hash.copy_from_slice(&new.0[..16]);
    }

    #[must_use]
    pub fn of(record: &JobRecord) -> Option<Self> {
        record.fields.get(&REUSE_KEY).ok()?.map(Self)
    }

    #[must_use]
    pub fn event(&self, job: JobId) -> Event {
        Event::JobFields { job, fields: TaggedFields::of(&REUSE_KEY, &self.0) }
    }

    /// A short hash under which jobs are listed. Different keys can have the same one.
    #[must_use]
    pub fn shelf(&self) -> String {
        ContentId::of(&encode_body(&self.0)).short()
    }

    /// The names of the parts that differ. Show them only to a user who may read both jobs.
    #[must_use]
    pub fn differences<'a>(&'a self, other: &'a Self) -> BTreeSet<&'a str> {
        let names = self.0.keys().chain(other.0.keys());
        names.filter(|name| self.0.get(*name) != other.0.get(*name)).map(String::as_str).collect()
    }
}

/// Why the jobs of a group neither take nor give results, although they ask for the cache.
#[must_use]
pub fn obstacle(spec: &GroupSpec) -> Option<&'static str> {
    if spec.env.get(CACHE_MODE).is_some_and(|mode| !["", "on"].contains(&mode.as_str())) {
        Some("FNODE_CACHE is set")
    } else if spec.options.resume.is_some() || spec.options.continues.is_some() {
        Some("it continues from the checkpoint of another job")
    } else if spec.options.each_checkpoint.is_some() {
        Some("it evaluates the checkpoint that is the newest at its start")
    } else if Definition::of(spec).is_some_and(|sweep| sweep.scheduler.is_some()) {
        Some("the scheduler of its sweep makes a trial depend on the others")
    } else {
        spec.check_readable().err().map(|_| "a newer fnode has submitted it")
    }
}

/// Whether a file is searched for the names of its user, and for the times of its results.
#[must_use]
pub fn is_source(file: &ManifestFile) -> bool {
    let ending = std::path::Path::new(&file.path).extension();
    matches!(file.kind, FileKind::File { size: ..=SOURCE_BYTES_MAX, .. })
        && ending.is_none_or(|ending| SOURCE_ENDINGS.split(' ').any(|known| ending.eq_ignore_ascii_case(known)))
}
