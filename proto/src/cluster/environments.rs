//! One environment for all attempts and ranks of a job, and for all jobs of an array or a sweep: which one was the
//! first, how another differs from it, and which nodes suit it. Workers apply these rules while they prepare an attempt.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::collection::Collection;
use crate::history::event::{Event, Mark};
use crate::history::record::GroupRecord;
use crate::model::capacity::{Capacity, Requirement, Reservation, UnmetRequirement};
use crate::model::codec::to_text;
use crate::model::id::{GroupId, JobId, NodeId};
use crate::{ContentId, GroupSpec, JobRole};

/// The versions of packages by their names. The name of a document is its hash, so equal lists are stored once.
pub const PACKAGE_LISTS: Collection<BTreeMap<String, String>> = Collection::json("package-lists");
/// The output of a failed installation begins with this and a name, if a package could not be compiled.
pub const UNBUILT_PACKAGE: &str = "cannot build ";
/// The fact of a node that can only copy environments from other nodes. It has the cause and the remedy.
pub const NO_ENVIRONMENTS_FACT: &str = "no environments";
/// With the id of a node: the tag of a group with the Python and the list of packages that it had there.
const TAG: &str = "fnode=environment/";
/// The [`build_key`] whose value has the CUDA and the architectures that the files of torch name.
pub const TORCH_CODE_KEY: &str = "torch (CUDA)";

/// The Python and the packages of an attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EnvironmentVersions {
    /// With two or three numbers.
    pub python: String,
    /// The versions by name, and the entries of [`build_key`].
    pub packages: BTreeMap<String, String>,
}

/// The environment that a node has recorded for a group before all others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstEnvironment {
    pub node: NodeId,
    pub recorded_unix_ms: u64,
    /// With two numbers, because machines rarely agree on the third.
    pub python: String,
    /// Its name in [`PACKAGE_LISTS`].
    pub list: String,
}

/// What the environment of a job asks of a node. Unlike a [`Requirement`], it gives way if too few nodes have it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeWishes {
    /// Empty if any version is suitable.
    pub python: String,
}

/// The first two numbers of a version of Python.
#[must_use]
pub fn minor_version(python: &str) -> &str {
    python.match_indices('.').nth(1).map_or(python, |(at, _)| &python[..at])
}

/// The name of an entry that tells builds of one version apart, such as the commit of a package from git. No installer
/// takes it as a pin, so a difference is only named.
#[must_use]
pub fn build_key(package: &str, what: &str) -> String {
    format!("{package} ({what})")
}

#[must_use]
pub fn is_build_key(name: &str) -> bool {
    package_of_build(name).is_some()
}

/// The package of a [`build_key`].
fn package_of_build(key: &str) -> Option<&str> {
    key.split_once(" (").map(|(package, _)| package)
}

/// The group whose tags say which environment the jobs of `group` get. All rounds of a sweep share one.
#[must_use]
pub fn recording_group(group: GroupId, spec: &GroupSpec) -> GroupId {
    if let JobRole::Trial(trial) = &spec.role { trial.sweep } else { group }
}

impl EnvironmentVersions {
    /// The name of its packages in [`PACKAGE_LISTS`].
    #[must_use]
    pub fn list(&self) -> String {
        ContentId::of(to_text(&self.packages).as_bytes()).to_string()
    }

    /// The event that says that jobs of `group` have had these versions on `node`.
    #[must_use]
    pub fn event(&self, group: GroupId, node: NodeId) -> Event {
        let value = format!("{} {}", minor_version(&self.python), self.list());
        Event::Marked { job: JobId::only(group), mark: Mark::Tagged { key: format!("{TAG}{node}"), value } }
    }

    /// Whether the packages that both have are of the same versions.
    #[must_use]
    pub fn agrees_with(&self, other: &Self) -> bool {
        other.versions().all(|(name, version)| self.packages.get(name).is_none_or(|own| own == version))
    }

    /// The packages without their builds.
    pub fn versions(&self) -> impl Iterator<Item = (&String, &String)> {
        self.packages.iter().filter(|(name, _)| !is_build_key(name))
    }

    /// Names what has changed from these versions to `now`. If that `is_partial`, it may have further packages.
    #[must_use]
    pub fn differences(&self, now: &Self, is_partial: bool) -> Option<String> {
        let is_same = [now.python.as_str(), minor_version(&now.python)].contains(&self.python.as_str());
        let python = (!is_same).then(|| format!("python was {} and is {}", self.python, now.python));
        let mut names: BTreeSet<&String> = now.packages.keys().collect();
        names.extend(self.packages.keys().filter(|_| !is_partial));
        let describe = |name: &String| {
            let [before, after] = [self, now].map(|it| it.packages.get(name).map_or("absent", String::as_str));
            // Another version has another build anyway, and the record of a rerun has no builds.
            let is_news = package_of_build(name).is_none_or(|package| {
                self.packages.get(package) == now.packages.get(package) && before != "absent" && after != "absent"
            });
            (before != after && is_news && name != "python").then(|| format!("{name} was {before} and is {after}"))
        };
        let all: Vec<String> = python.into_iter().chain(names.into_iter().filter_map(describe)).collect();
        (!all.is_empty()).then(|| all.join(", "))
    }
}

impl GroupRecord {
    /// The earliest record wins, so a later one changes nothing, whatever the order of arrival.
    #[must_use]
    pub fn first_environment(&self) -> Option<FirstEnvironment> {
        let tags = self.marks.tags.iter().filter_map(|(key, tag)| Some((key.strip_prefix(TAG)?, tag)));
        let (node, (stamp, value)) = tags.min_by_key(|(_, (stamp, _))| *stamp)?;
        let (python, list) = value.as_ref()?.split_once(' ')?;
        Some(FirstEnvironment {
            node: node.parse().ok()?,
            recorded_unix_ms: stamp.hlc.unix_ms,
            python: python.to_owned(),
            list: list.to_owned(),
        })
    }
}

impl Capacity {
    /// Whether the job fits when this node is idle.
    #[must_use]
    pub fn could_run(&self, requirement: &Requirement) -> bool {
        self.lacks(requirement, &Reservation::default()).iter().all(UnmetRequirement::is_passing)
    }
}

impl NodeWishes {
    fn added_to(&self, base: &Requirement) -> Requirement {
        Requirement { python: self.python.clone(), ..base.clone() }
    }

    #[must_use]
    pub fn are_met_by(&self, node: &Capacity, base: &Requirement) -> bool {
        self.python.is_empty() || node.could_run(&self.added_to(base))
    }

    /// Those of `nodes` that build environments and meet the wishes. These count only if `count` nodes meet them, so
    /// no job waits for a machine that does not exist. All nodes find the same ones, so they never pass a job in a circle.
    ///
    /// # Errors
    /// What `own` lacks, if it must leave the job to those nodes.
    pub fn suitable<'a>(
        &self,
        base: &Requirement,
        own: &Capacity,
        mut nodes: Vec<(NodeId, &'a Capacity)>,
        count: usize,
    ) -> Result<Vec<(NodeId, &'a Capacity)>, String> {
        nodes.retain(|(_, node)| node.could_run(base) && !node.facts.contains_key(NO_ENVIRONMENTS_FACT));
        let fitting: Vec<_> = nodes.iter().copied().filter(|(_, node)| self.are_met_by(node, base)).collect();
        if fitting.len() < count.max(1) {
            return Ok(nodes);
        }
        if !self.are_met_by(own, base) {
            return Err(format!("Python {}, which the job's environment has (or choose with --python)", self.python));
        }
        Ok(fitting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn versions(python: &str, packages: &str) -> EnvironmentVersions {
        let pairs = packages.split_whitespace().filter_map(|it| it.split_once('='));
        let packages = pairs.map(|(name, version)| (name.to_owned(), version.to_owned())).collect();
        EnvironmentVersions { python: python.to_owned(), packages }
    }

    fn node(python: &str) -> Capacity {
        Capacity { cpu_milli: 1_000, pythons: [python.to_owned()].into(), ..Capacity::default() }
    }

    #[test]
    fn differences_name_both_versions() {
        let first = versions("3.11", "a=1 b=2");
        assert_eq!(first.differences(&versions("3.11.9", "a=1 b=2"), false), None);
        assert_eq!(first.differences(&versions("3.11.9", "a=1"), true), None);
        assert_eq!(
            first.differences(&versions("3.13.0", "a=3 c=1"), false).as_deref(),
            Some("python was 3.11 and is 3.13.0, a was 1 and is 3, b was 2 and is absent, c was absent and is 1")
        );
        assert!(versions("3.11.2", "").differences(&versions("3.11.9", ""), false).is_some());
    }

    #[test]
    fn another_build_of_one_version_is_named_but_is_no_pin() {
        let built = |version: &str, commit: &str| {
            let mut all = versions("3.11", &format!("a={version}"));
            all.packages.insert(build_key("a", "commit"), commit.to_owned());
            all
        };
        let first = built("1", "one");
        assert_eq!(first.differences(&built("1", "two"), false).as_deref(), Some("a (commit) was one and is two"));
        assert_eq!(first.differences(&built("2", "two"), false).as_deref(), Some("a was 1 and is 2"));
        assert_eq!(versions("3.11", "a=1").differences(&first, false), None);
        assert!(first.agrees_with(&built("1", "two")) && first.versions().count() == 1);
    }

    #[test]
    fn a_node_passes_a_job_on_only_if_enough_others_meet_the_wish() {
        let mut all = [node("3.11"), node("3.13"), node("3.13")];
        let passing = |all: &[Capacity; 3], python: &str, count| {
            let wishes = NodeWishes { python: python.to_owned() };
            let nodes = Vec::from_iter(all.iter().map(|it| (crate::test_support::ME, it)));
            all.each_ref().map(|own| wishes.suitable(&Requirement::default(), own, nodes.clone(), count).is_err())
        };
        assert_eq!(passing(&all, "3.11", 1), [false, true, true]);
        assert_eq!(passing(&all, "3.11", 2), [false; 3], "two ranks need two nodes");
        assert_eq!([passing(&all, "3.9", 1), passing(&all, "", 1)], [[false; 3]; 2]);
        all[0].facts.insert(NO_ENVIRONMENTS_FACT.to_owned(), String::new());
        assert_eq!(passing(&all, "3.11", 1), [false; 3]);
    }
}
