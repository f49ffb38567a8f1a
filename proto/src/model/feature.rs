//! What a node can do that nodes of an earlier release cannot. A node announces each feature as a label, and a job
//! requires the labels of the features that it needs. All releases enforce labels, so no older node runs such a job.
//!
//! The first two releases announce nothing. [`NodeView::has`] knows their features.

use std::collections::BTreeMap;

use crate::capacity::Requirement;
use crate::id::NodeId;
use crate::injected_bug::{InjectedBug, is_injected};
use crate::job::GroupSpec;
use crate::job_options::secret_parts;
use crate::role::JobRole;
use crate::view::{NodeView, View};

const LABEL_PREFIX: &str = "fnode.feature/";
/// The label of nodes that have micromamba or conda.
pub const CONDA_LABEL: &str = "fnode.tool/conda";
/// The version of the release that has no feature.
const FIRST_RELEASE: &str = "0.1.0";

macro_rules! features {
    ($($(#[$doc:meta])* $name:ident: $label:literal, $purpose:literal,)*) => {
        /// Something that a job or another node can need from the software of a node.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Feature {
            $($(#[$doc])* $name,)*
        }

        impl Feature {
            const ALL: &[Self] = &[$(Self::$name),*];

            /// Its label, and how users know it.
            fn texts(self) -> (&'static str, &'static str) {
                match self {
                    $(Self::$name => (concat!("fnode.feature/", $label), $purpose),)*
                }
            }
        }
    };
}

features! {
    /// Relayed entries, digests of version vectors, and one question about the jobs of all groups.
    LargeClusters: "large-clusters", "large clusters",
    Sweeps: "sweeps", "sweeps",
    Inputs: "inputs", "the datasets and models of this job",
    Services: "services", "services",
    Schedules: "schedules", "schedules",
    Workspaces: "workspaces", "workspaces",
    /// The last feature that the second release has.
    Pipelines: "pipelines", "pipelines",
    /// Bundles that do not pass [`crate::Manifest::check_portable`].
    AnyNames: "any-names", "the links or the file names of this job",
    /// The options in [`crate::job_options::JobOptions`] about checkpoints and signals.
    SaveOptions: "save-options", "--checkpoint, --grace, --signal and --resume",
    /// Sweeps for which [`crate::sweep::command::needs_exact_values`] holds.
    ExactValues: "exact-values", "the values of this sweep",
    LiveFiles: "live-files", "the files of running jobs",
    /// Its snapshots leave out what was deleted, and it erases that from its disk.
    Erasure: "erasure", "the erasure of deleted jobs",
    /// The project's own tool builds the environment, and installs the packages in the project too.
    Projects: "projects", "the Python environment of this project",
    /// It also includes drained cards.
    GpuChoice: "gpu-choice", "--gpu-model and --gpu-vendor",
    /// An update of a service that names the revision on which it is based.
    Retraining: "retraining", "the update of a service after its retraining",
    /// See [`crate::edits`].
    JobEdits: "job-edits", "the limit of this array",
    GpuShare: "gpu-share", "--gpu-share",
    /// A job that requires it is preemptible.
    Preemption: "preemption", "--preemptible",
    Sessions: "sessions", "fnode shell",
    /// It also understands [`crate::round_message::RoundMessage`].
    SeveralNodes: "several-nodes", "--nodes, --processes and --engine",
    /// It knows the rules of [`crate::temporary`].
    Temporary: "temporary-nodes", "--outside, --interruptible and --pool",
    /// It follows the rules of [`crate::keeping`], and answers their questions.
    Keeper: "keeper", "repairs of files",
    /// It gives no [`crate::duty::Duty`] to a temporary node, once all available nodes have this feature.
    PermanentDuties: "permanent-duties", "the choice of responsible nodes",
    /// The options in [`crate::job_options::JobOptions`] that name earlier jobs.
    EarlierJobs: "earlier-jobs", "the inputs or the checkpoints of this job",
    PersonalSecrets: "personal-secrets", "personal secrets",
}

impl Feature {
    fn label(self) -> String {
        self.texts().0.to_owned()
    }

    /// The labels of a node with this software.
    pub fn labels() -> impl Iterator<Item = (String, String)> {
        Self::ALL.iter().map(|feature| (feature.label(), String::new()))
    }

    /// The features that the role, the inputs and the secrets of a job need.
    pub fn of_job(spec: &GroupSpec) -> impl Iterator<Item = Self> + use<> {
        let of_role = match spec.role {
            JobRole::Plain => None,
            JobRole::Sweep { .. } | JobRole::Trial(_) => Some(Self::Sweeps),
            JobRole::Step { .. } => Some(Self::Pipelines),
            JobRole::Replica { .. } => Some(Self::Services),
            JobRole::Workspace(_) => Some(Self::Workspaces),
        };
        let personal = spec.secrets.iter().find_map(|name| secret_parts(name).1).map(|_| Self::PersonalSecrets);
        of_role.into_iter().chain(spec.inputs.is_some().then_some(Self::Inputs)).chain(personal)
    }

    /// Adds this feature to the requirements of a job, or removes it.
    pub fn require(self, requirement: &mut Requirement, is_needed: bool) {
        if is_needed {
            requirement.labels.insert(self.label(), String::new());
        } else {
            requirement.labels.remove(&self.label());
        }
    }

    #[must_use]
    pub fn is_required(self, requirement: &Requirement) -> bool {
        requirement.labels.contains_key(self.texts().0)
    }

    /// For what a node without the label `key` needs an upgrade. `None` if the label is not that of a feature.
    #[must_use]
    pub fn purpose_of(key: &str) -> Option<&str> {
        let name = key.strip_prefix(LABEL_PREFIX)?;
        Some(Self::ALL.iter().map(|feature| feature.texts()).find(|texts| texts.0 == key).map_or(name, |texts| texts.1))
    }
}

impl Requirement {
    /// Whether the job only uses what is idle, and gives way to other jobs.
    #[must_use]
    pub fn is_preemptible(&self) -> bool {
        self.labels.contains_key(Feature::Preemption.texts().0)
    }
}

impl NodeView {
    /// Whether the software of the node has this feature.
    #[must_use]
    pub fn has(&self, feature: Feature) -> bool {
        self.announces(feature) || (feature <= Feature::Pipelines && self.software() != Some(FIRST_RELEASE))
    }

    fn announces(&self, feature: Feature) -> bool {
        self.capacity.labels.contains_key(feature.texts().0)
    }

    /// Number of features in its advert.
    pub(crate) fn features(&self) -> usize {
        self.capacity.labels.keys().filter(|key| key.starts_with(LABEL_PREFIX)).count()
    }
}

impl View {
    /// The label of a feature that `spec` needs, and that `node` is known to lack. The node must then neither run nor
    /// coordinate the job.
    pub(crate) fn missing_feature<'a>(&self, node: NodeId, spec: &'a GroupSpec) -> Option<&'a str> {
        let seen = self.nodes.get(&node).filter(|_| !is_injected(InjectedBug::IgnoreFeatures))?;
        let is_missing = |key: &&str| {
            key.starts_with(LABEL_PREFIX) && seen.advert.is_some() && !seen.capacity.labels.contains_key(*key)
        };
        let of_job = Feature::of_job(spec).find(|&feature| !seen.has(feature)).map(|feature| feature.texts().0);
        of_job.or_else(|| spec.requirement.labels.keys().map(String::as_str).find(is_missing))
    }

    /// Makes a new job require the labels of its features, so that also an older coordinator keeps it from older nodes.
    /// The second release has these features without their labels. Its nodes still get such jobs while no member lacks
    /// the feature.
    pub(crate) fn require_features(&self, spec: &mut GroupSpec) {
        Feature::ALL
            .iter()
            .filter(|&&it| it <= Feature::Pipelines)
            .for_each(|it| it.require(&mut spec.requirement, false));
        for feature in Feature::of_job(spec).filter(|_| !is_injected(InjectedBug::IgnoreFeatures)) {
            let nodes = || self.nodes.values();
            let is_needed = nodes().any(|seen| !seen.has(feature)) || nodes().all(|seen| seen.announces(feature));
            feature.require(&mut spec.requirement, is_needed);
        }
    }
}

/// The labels that users see: all but those of features, tools, GPUs and temporary nodes.
#[must_use]
pub fn user_labels(labels: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let own = labels.iter().filter(|(key, _)| Feature::purpose_of(key).is_none() && !crate::gpus::is_gpu_key(key));
    let own = own.filter(|(key, _)| *key != CONDA_LABEL && !crate::temporary::is_temporary_key(key));
    own.map(|(key, value)| (key.clone(), value.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::capacity::{Capacity, Reservation, UnmetRequirement};

    #[test]
    fn a_step_requires_its_label_unless_that_would_only_exclude_the_second_release() {
        use crate::message::Advert;
        use crate::test_support::{ME, TWO, group, spec};
        let mut step = spec(1);
        step.role = JobRole::Step { pipeline: group(1), name: "publish".to_owned(), plan: None };
        let current = Capacity { labels: Feature::labels().collect(), ..Capacity::default() };
        for (software, capacity, is_required, may_run) in [
            (FIRST_RELEASE, Capacity::default(), true, false),
            ("0.2.0", Capacity::default(), false, true),
            ("0.3.0", current.clone(), true, true),
        ] {
            let mut view = View::new(ME);
            view.on_advert(ME, Advert { capacity: current.clone(), ..Advert::default() });
            view.on_advert(TWO, Advert { software: software.to_owned(), capacity, ..Advert::default() });
            view.require_features(&mut step);
            assert_eq!(!step.requirement.labels.is_empty(), is_required, "{software}");
            assert_eq!(view.missing_feature(TWO, &step).is_none(), may_run, "{software}");
        }
    }

    #[test]
    fn only_a_node_with_the_feature_runs_a_job_that_needs_it() {
        let older = Capacity { cpu_milli: 1_000, ..Capacity::default() };
        let newer = Capacity { labels: Feature::labels().collect(), ..older.clone() };
        let (mut required, idle) = (Requirement::default(), Reservation::default());
        Feature::SaveOptions.require(&mut required, true);
        assert!(newer.fits(&required, &idle) && user_labels(&newer.labels).is_empty());
        let lacks = older.lacks(&required, &idle);
        let [UnmetRequirement::Label(key)] = lacks.as_slice() else { panic!("{lacks:?}") };
        assert!(Feature::purpose_of(key).is_some_and(|purpose| purpose.contains("--grace")));
        Feature::SaveOptions.require(&mut required, false);
        assert!(older.fits(&required, &idle));
    }
}
