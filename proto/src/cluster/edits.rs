//! What users change about a job after its submission: a hold, the priority, the timeout, the limit of an array, the name.
//! A job can also be put first, be requeued, or get other resources (`resources.rs`).
//!
//! An edit is a tag with a key that users cannot write, so all releases store and merge it. The last writer wins.

mod resources;

use std::sync::Arc;

use crate::history::event::{Event, Mark};
use crate::history::record::{GroupRecord, JobRecord, Marks, Stamp};
use crate::injected_bug::{InjectedBug, is_injected};
use crate::model::gpus::{CUDA_LABEL, GpuNeeds};
use crate::model::id::{AttemptId, GroupId, JobId, Member, NodeId};
use crate::model::time::Hlc;

pub use resources::{JobResources, ResourceHistory};

const PREFIX: &str = "fnode=";
const HOLD: &str = "fnode=hold";
const PRIORITY: &str = "fnode=priority";
const TIMEOUT: &str = "fnode=timeout_s";
const ARRAY_LIMIT: &str = "fnode=array_limit";
const FIRST: &str = "fnode=first";
const RESOURCES: &str = "fnode=resources";
/// The ids of the attempts that must give up their nodes, separated by spaces.
const REQUEUE: &str = "fnode=requeue";
const NAME: &str = "fnode=name";
/// A tag of an array in which single jobs were edited.
const MEMBERS: &str = "fnode=members";
/// A warning of the worker, after the id of the attempt and a space. It is no edit.
const WARNING: &str = "fnode=warning";
/// Why the result of one job of an array may be wrong, after its index and a space. It is no edit, either.
const DOUBT: &str = "fnode=doubt";
/// The ids of the nodes on which the jobs of an array keep failing, separated by spaces. It is no edit, either.
const SET_ASIDE: &str = "fnode=set-aside";
/// What the packages of a group were built for. A worker writes it, and it changes the requirements like an edit.
const CUDA_CODE: &str = "fnode=cuda-code";

/// One change. The priority, the limit and the first place only apply to a whole group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobEdit {
    Hold(bool),
    Priority(i32),
    /// In seconds. 0: no limit.
    Timeout(u64),
    /// Maximum number of jobs that run at a time. 0: no limit.
    ArrayLimit(u32),
    /// Whether it comes before the jobs of all users.
    First(bool),
}

/// The part of a group's record that decides which of its jobs are offered, and in which order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueRules {
    pub is_held: bool,
    pub limit: Option<u32>,
    /// A release of the group also ends the earlier holds of its jobs.
    hold_changed: Option<Stamp>,
    priority: Option<i32>,
    is_first: bool,
    resources_changed: Option<Stamp>,
    gpu_needs_changed: Option<Hlc>,
    has_edited_jobs: bool,
}

/// Whether nodes write the tag for themselves. Users do not see such tags, and jobs cannot set them.
#[must_use]
pub fn is_reserved_tag(key: &str) -> bool {
    key.starts_with(PREFIX)
}

/// Whether a new round of a sweep gets this tag of the first round. Its specification already has the other edits, unless
/// its user has replaced them.
#[must_use]
pub fn is_inherited_tag(key: &str) -> bool {
    ![PRIORITY, TIMEOUT, ARRAY_LIMIT, FIRST, RESOURCES, CUDA_CODE, crate::history::newest::ORDER_TAG].contains(&key)
}

/// The events that end these `attempts` of `job`, so that it waits again.
#[must_use]
pub fn requeue_events(job: JobId, attempts: &[AttemptId]) -> Vec<Event> {
    let value = attempts.iter().map(AttemptId::to_string).collect::<Vec<_>>().join(" ");
    marking(job, Mark::Tagged { key: REQUEUE.to_owned(), value })
}

fn marking(job: JobId, mark: Mark) -> Vec<Event> {
    let of_array = Mark::Tagged { key: MEMBERS.to_owned(), value: String::new() };
    let of_array = Event::Marked { job: JobId::only(job.group), mark: of_array };
    (job.member != Member::Only).then_some(of_array).into_iter().chain([Event::Marked { job, mark }]).collect()
}

/// The mark that gives a whole group another name. Unlike a [`JobEdit`], it does not concern scheduling.
#[must_use]
pub fn renaming(name: &str) -> Mark {
    Mark::Tagged { key: NAME.to_owned(), value: name.to_owned() }
}

/// The event with which a worker shows a warning about a running attempt to users, or removes it.
#[must_use]
pub fn warning_event(attempt: AttemptId, text: Option<&str>) -> Event {
    let key = WARNING.to_owned();
    let mark = match text {
        Some(text) => Mark::Tagged { key, value: format!("{attempt} {text}") },
        None => Mark::Untagged { key },
    };
    Event::Marked { job: attempt.job, mark }
}

/// The event with which a worker tells those who only look at an array that the result of one job may be wrong.
#[must_use]
pub fn doubt_event(group: GroupId, index: u32, text: &str) -> Event {
    let mark = Mark::Tagged { key: DOUBT.to_owned(), value: format!("{index} {text}") };
    Event::Marked { job: JobId::only(group), mark }
}

/// The event with which a worker keeps the jobs of `group` from GPUs that cannot run their packages.
#[must_use]
pub fn gpu_needs_event(group: GroupId, needs: &GpuNeeds) -> Event {
    let mark = Mark::Tagged { key: CUDA_CODE.to_owned(), value: needs.to_string() };
    Event::Marked { job: JobId::only(group), mark }
}

/// The event with which a coordinator shows the nodes that get no jobs of `group`.
pub fn set_aside_event(group: GroupId, nodes: &[NodeId]) -> Event {
    let value = nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" ");
    Event::Marked { job: JobId::only(group), mark: Mark::Tagged { key: SET_ASIDE.to_owned(), value } }
}

impl JobEdit {
    /// The events that make this change to `job`, or to a whole array.
    #[must_use]
    pub fn events(self, job: JobId) -> Vec<Event> {
        let tagged = |key: &str, value: String| Mark::Tagged { key: key.to_owned(), value };
        let mark = match self {
            Self::Hold(true) => tagged(HOLD, String::new()),
            Self::Hold(false) => Mark::Untagged { key: HOLD.to_owned() },
            Self::Priority(priority) => tagged(PRIORITY, priority.to_string()),
            Self::Timeout(seconds) => tagged(TIMEOUT, seconds.to_string()),
            Self::ArrayLimit(jobs) => tagged(ARRAY_LIMIT, jobs.to_string()),
            Self::First(true) => tagged(FIRST, String::new()),
            Self::First(false) => Mark::Untagged { key: FIRST.to_owned() },
        };
        marking(job, mark)
    }
}

impl Marks {
    fn edit<T: std::str::FromStr>(&self, key: &str) -> Option<(Stamp, T)> {
        let (stamp, text) = self.tags.get(key)?;
        Some((*stamp, text.as_ref()?.parse().ok()?))
    }

    fn has(&self, key: &str) -> bool {
        self.tags.get(key).is_some_and(|(_, value)| value.is_some())
    }

    pub fn is_edited(&self) -> bool {
        let edits = [HOLD, PRIORITY, TIMEOUT, ARRAY_LIMIT, FIRST, RESOURCES, REQUEUE, MEMBERS];
        !self.tags.is_empty() && edits.iter().any(|key| self.has(key))
    }
}

impl GroupRecord {
    /// The nodes on which the jobs of this array fail, while they complete on another one.
    #[must_use]
    pub fn set_aside(&self) -> Vec<NodeId> {
        let text = self.marks.tags.get(SET_ASIDE).and_then(|(_, text)| text.as_deref());
        text.unwrap_or_default().split_whitespace().filter_map(|node| node.parse().ok()).collect()
    }

    /// The warning about an attempt of the job with the record `job`.
    #[must_use]
    pub fn warning<'a>(&'a self, job: &'a JobRecord, attempt: AttemptId) -> Option<&'a str> {
        let (_, text) = job.marks.tags.get(WARNING).or_else(|| self.marks.tags.get(WARNING))?;
        text.as_ref()?.strip_prefix(&format!("{attempt} "))
    }

    /// The index and the text of a [`doubt_event`]. Other jobs of the array may have warnings, too.
    #[must_use]
    pub fn doubt(&self) -> Option<(&str, &str)> {
        self.marks.tags.get(DOUBT)?.1.as_ref()?.split_once(' ')
    }

    /// Whether the group, or its job with the record `job`, must not start.
    #[must_use]
    pub fn is_on_hold(&self, job: Option<&JobRecord>) -> bool {
        let changed = |marks: &Marks| marks.tags.get(HOLD).map(|(stamp, _)| *stamp);
        self.marks.has(HOLD) || job.is_some_and(|job| job.marks.has(HOLD) && changed(&job.marks) > changed(&self.marks))
    }

    /// The last timeout that was set for the group or for its job with the record `job`, in seconds.
    #[must_use]
    pub fn edited_timeout_s(&self, job: Option<&JobRecord>) -> Option<u64> {
        let of_job = job.and_then(|job| job.marks.edit::<u64>(TIMEOUT));
        self.marks.edit::<u64>(TIMEOUT).max(of_job).map(|(_, seconds)| seconds)
    }

    /// Whether an administrator has put it before the jobs of all users.
    #[must_use]
    pub fn is_first(&self) -> bool {
        self.marks.has(FIRST)
    }

    /// Whether a user has requeued this attempt, or the round of this rank. `job` is the record of its job.
    #[must_use]
    pub fn is_requeued(&self, job: Option<&JobRecord>, attempt: AttemptId) -> bool {
        let tag = job.and_then(|job| job.marks.tags.get(REQUEUE)).or_else(|| self.marks.tags.get(REQUEUE));
        let text = tag.and_then(|(_, text)| text.as_deref());
        text.is_some_and(|text| text.split(' ').any(|id| id == attempt.of_rank(0).to_string()))
    }

    /// The last limit that was set for the jobs of an array, or for the trials of a sweep. 0: no limit.
    #[must_use]
    pub fn edited_limit(&self) -> Option<u32> {
        self.marks.edit::<u32>(ARRAY_LIMIT).map(|(_, jobs)| jobs)
    }

    /// Maximum number of its jobs that run at a time.
    #[must_use]
    pub fn array_limit(&self) -> Option<u32> {
        let submitted = || self.submitted.as_ref()?.spec.options.array_limit;
        self.edited_limit().or_else(submitted).filter(|&jobs| jobs > 0)
    }

    /// Writes the edited name, priority, timeout and resources into the specification. The record must not be stored
    /// afterwards.
    pub fn apply_edits(&mut self) {
        self.apply_resources();
        if let Some(((_, code), submitted)) = self.marks.edit::<String>(CUDA_CODE).zip(self.submitted.as_mut()) {
            Arc::make_mut(&mut submitted.spec).requirement.labels.insert(CUDA_LABEL.to_owned(), code);
        }
        if let Some(((_, name), submitted)) = self.marks.edit::<String>(NAME).zip(self.submitted.as_mut()) {
            Arc::make_mut(&mut submitted.spec).name = name;
        }
        let (priority, timeout_s) = (self.marks.edit::<i32>(PRIORITY), self.edited_timeout_s(None));
        if let Some(submitted) = self.submitted.as_mut().filter(|_| priority.is_some() || timeout_s.is_some()) {
            let spec = Arc::make_mut(&mut submitted.spec);
            spec.priority = priority.map_or(spec.priority, |(_, priority)| priority);
            spec.timeout_s = timeout_s.unwrap_or(spec.timeout_s);
            if spec.requirement.outside_time().is_some() {
                let time_s = Some(spec.timeout_s).filter(|&time_s| time_s > 0).unwrap_or(u32::MAX.into());
                spec.requirement.allow_outside(Some(std::time::Duration::from_secs(time_s)));
            }
        }
    }

    pub fn queue_rules(&self) -> QueueRules {
        QueueRules {
            is_held: self.is_on_hold(None) && !is_injected(InjectedBug::IgnoreHold),
            limit: self.array_limit().filter(|_| !is_injected(InjectedBug::IgnoreArrayLimit)),
            hold_changed: self.marks.tags.get(HOLD).map(|(stamp, _)| *stamp),
            priority: self.marks.edit::<i32>(PRIORITY).map(|(_, priority)| priority),
            is_first: self.is_first(),
            resources_changed: self.marks.tags.get(RESOURCES).map(|(stamp, _)| *stamp),
            gpu_needs_changed: self.marks.tags.get(CUDA_CODE).map(|(stamp, _)| stamp.hlc),
            has_edited_jobs: self.marks.has(MEMBERS),
        }
    }
}
