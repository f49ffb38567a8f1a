//! The trace of an attempt: the events that the tracer writes while it runs, and the result that its node stores. See
//! `docs/design/reuse.md`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::dated::starts_of;
use super::observation::{Aspect, Observation, SubmittedFiles, result_hash};
use super::outside::{CheckedFacts, FactSource, NodeFiles, OutsideFacts};
use super::owner::JobOwner;
use super::personal::PersonalSearch;
use super::python::PythonPlace;
use super::trackers::TrackerFolders;
use super::variables::CountedVariables;
use super::zones::Zones;
use super::{records, walks};
use crate::history::event::Event;
use crate::history::record::JobRecord;
use crate::model::blob::FileKind;
use crate::model::codec::{decode_body, encode_body};
use crate::model::fields::{TRACED, TaggedFields};
use crate::{AttemptId, ContentId, Manifest};

/// The variable with the path of the file that gets the events. A runner traces the jobs that have it.
pub const TRACE_VARIABLE: &str = "FNODE_TRACE_FILE";
/// The internal command that starts a program under the tracer.
pub const TRACE_COMMAND: &str = "trace-job";

pub const NO_END: &str = "has no complete trace";

/// What a path outside of the job's directory has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fingerprint {
    Absent,
    Directory,
    Link(String),
    /// The time of the last change cannot be set back, and the inode tells files apart that have equal times.
    File {
        size: u64,
        modified_ns: i64,
        changed_ns: i64,
        inode: u64,
    },
    /// A hash of the names and the types in a directory.
    Listing([u8; 16]),
    /// A socket, a pipe or a device.
    Special,
    /// It equals nothing.
    Unknown,
    /// The job's account may not look there.
    Forbidden,
    /// A file of which each user has a copy.
    Content {
        size: u64,
        content: ContentId,
    },
    /// A file of a Python. The first line of a script does not count.
    Installed(ContentId),
    /// The modification time of a directory, in nanoseconds.
    DirectoryTime(i64),
    /// The first fact of a list, which has no path. A personal result is only for jobs with the same owner.
    Origin {
        owner: JobOwner,
        python: PythonPlace,
        is_personal: bool,
    },
    /// A program that was the first of its name in the job's `PATH`.
    FirstOnPath,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutsideFact {
    pub path: String,
    pub fingerprint: Fingerprint,
}

/// The file of an attempt is a list of these (`records.rs`). A runner keeps its release while jobs run. One that cannot
/// read the first event adds only a [`Self::Doubt`] or an [`Self::Untraceable`], so these two keep their places.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TraceEvent {
    /// The node writes it first.
    Began(Zones, JobOwner, PythonPlace),
    Inside(Observation),
    /// The job has got the size and the times of this file, and was not seen to use the times.
    Examined(String),
    Outside(OutsideFact),
    /// A path outside that was written. A result only holds while it stays as the job has left it.
    Wrote(String),
    Appended(String),
    /// An address and a port on which the job itself did not listen.
    Connected(String, u16),
    /// Why the trace is incomplete. Like the next one, it continues the word "it".
    Doubt(String),
    /// Why the attempt was ended, and must run again without the tracer.
    Untraceable(String),
    Ended {
        added_ms: u64,
    },
    /// The time of a path outside that the job has used.
    Timed(OutsideFact),
    /// A process outside of the job has sent it this signal.
    Signalled(u8),
    /// It is the job's own read unless a library or a tool of the system has made it.
    ReadVariable {
        name: String,
        is_own: bool,
    },
    /// A program, a library or a function that can read all variables unseen. `walks.rs` has the forms.
    Walked(String),
    /// Another way to the outside than [`Self::Connected`], for people.
    UsedNetwork(String),
    AskedHub(HubAnswer),
}

/// The commit of a branch or a tag on the Hugging Face Hub.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HubAnswer {
    /// That of a file, whose response has the commit in a header, or that of a revision in the API.
    pub url: String,
    /// Empty if the Hub has no such repository or revision for the job.
    pub commit: String,
}

/// A blob with a list of records, and its size.
pub type ListRef = (ContentId, u64);

/// What the record of a job says about its trace. The lists are stored with its artifacts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceSummary {
    pub attempt: AttemptId,
    /// With a doubt, all files of the job count.
    pub doubt: Option<String>,
    /// The two lists of [`Trace::inside`], each with the digest of its answers.
    pub inside: [(ListRef, ContentId); 2],
    /// A list of [`OutsideFact`].
    pub outside: ListRef,
    /// The list of its [`CountedVariables`].
    pub variables: ListRef,
    /// Those of them that have a part in the key.
    pub circumstances: BTreeSet<String>,
    /// Why all variables count. It continues the word "it".
    pub walk: Option<String>,
    pub asks_services: bool,
    /// Whom it has asked, other than the Hub, a tracker and the cluster.
    pub network: Option<String>,
    pub hub: BTreeSet<HubAnswer>,
}

impl TraceSummary {
    #[must_use]
    pub fn of(record: &JobRecord) -> Option<Self> {
        decode_body(&record.fields.get(&TRACED).ok()??).ok()
    }

    #[must_use]
    pub fn event(&self) -> Event {
        Event::JobFields { job: self.attempt.job, fields: TaggedFields::of(&TRACED, &encode_body(self)) }
    }
}

/// Sorts the events of one attempt into lists.
#[derive(Debug)]
pub struct Trace<'a> {
    files: &'a SubmittedFiles,
    outputs: &'a Manifest,
    /// The observations of submitted paths. Most runs of a command have the same, so a search answers them once.
    of_present: BTreeSet<Observation>,
    of_absent: Vec<u8>,
    examined: BTreeSet<String>,
    trackers: TrackerFolders,
    outside: OutsideFacts,
    /// Whether the job's own code has asked for the home.
    knows_home: bool,
    has_begun: bool,
    has_ended: bool,
    doubt: Option<String>,
    pub variables: CountedVariables,
    pub walk: Option<String>,
    pub signal: Option<u8>,
    pub appended: Option<String>,
    pub connected: Vec<(String, u16)>,
    pub network: Option<String>,
    pub hub: BTreeSet<HubAnswer>,
}

impl<'a> Trace<'a> {
    #[must_use]
    pub fn new(files: &'a SubmittedFiles, outputs: &'a Manifest) -> Self {
        Self {
            files,
            outputs,
            of_present: BTreeSet::new(),
            of_absent: Vec::new(),
            examined: BTreeSet::new(),
            trackers: TrackerFolders::new(outputs),
            outside: OutsideFacts::default(),
            knows_home: false,
            has_begun: false,
            has_ended: false,
            doubt: None,
            variables: CountedVariables::default(),
            walk: None,
            signal: None,
            appended: None,
            connected: Vec::new(),
            network: None,
            hub: BTreeSet::new(),
        }
    }

    pub fn add(&mut self, event: TraceEvent, node: &impl NodeFiles) {
        match event {
            TraceEvent::Began(zones, owner, python) => {
                (self.outside.zones, self.outside.owner, self.outside.python) = (zones, owner, python);
                self.has_begun = true;
            }
            TraceEvent::Inside(observation) => self.observe(observation),
            TraceEvent::Examined(path) => {
                self.examined.insert(path);
            }
            TraceEvent::Outside(fact) => self.outside.add(&fact, FactSource::Found),
            TraceEvent::Wrote(path) => self.outside.add_written(path, node),
            TraceEvent::Timed(fact) => self.outside.add(&fact, FactSource::Timed),
            TraceEvent::Signalled(signal) => self.signal = Some(signal),
            // A download grows under a temporary name.
            TraceEvent::Appended(path) if node.fingerprint(&path) == Fingerprint::Absent => {
                self.outside.add_written(path, node)
            }
            TraceEvent::Appended(path) => self.appended = self.appended.take().or(Some(path)),
            TraceEvent::Connected(address, port) => self.connected.push((address, port)),
            TraceEvent::UsedNetwork(whom) => self.network = self.network.take().or(Some(whom)),
            TraceEvent::AskedHub(answer) => {
                self.hub.insert(answer);
            }
            TraceEvent::ReadVariable { name, is_own: true } => {
                self.knows_home |= name == "HOME";
                self.variables.add(&name);
            }
            TraceEvent::ReadVariable { name, is_own: false } => self.variables.add_read_by_library(&name),
            TraceEvent::Walked(place) => {
                if !self.variables.add_walk(&place, |directory, package| node.version(directory, package)) {
                    self.walk.get_or_insert_with(|| walks::describe(&place));
                }
            }
            TraceEvent::Doubt(why) | TraceEvent::Untraceable(why) => self.doubt = self.doubt.take().or(Some(why)),
            TraceEvent::Ended { .. } => self.has_ended = true,
        }
    }

    /// Why the trace is incomplete. It continues the word "it".
    #[must_use]
    pub fn doubt(&self) -> Option<String> {
        self.doubt.clone().or_else(|| (!self.has_begun || !self.has_ended).then(|| NO_END.to_owned()))
    }

    fn observe(&mut self, observation: Observation) {
        let Some(mut observation) = self.trackers.trim(observation) else { return };
        let path = &observation.path;
        let is_output = || self.outputs.get(path).is_some() || !self.outputs.below(path).is_empty();
        match observation.aspect {
            Aspect::Product if !self.files.contains(path) => return,
            // The outputs do not bring this path into its last state, so it must have had the same first one.
            Aspect::Overwritten if !is_output() => observation.aspect = Aspect::Content,
            _ => {}
        }
        let is_replaced = matches!(observation.aspect, Aspect::Overwritten | Aspect::Directory);
        if self.files.contains(&observation.path) && !is_replaced {
            self.of_present.insert(observation);
        } else {
            records::append(&mut self.of_absent, &observation);
        }
    }

    /// The submitted files whose content counts.
    #[must_use]
    pub fn read_files(&self) -> Manifest {
        let is_read = |it: &&Observation| matches!(it.aspect, Aspect::Content | Aspect::Time | Aspect::Stamp);
        let mut paths: BTreeSet<&str> = self.of_present.iter().filter(is_read).map(|it| it.path.as_str()).collect();
        for tree in self.of_present.iter().filter(|it| matches!(it.aspect, Aspect::Below(_))) {
            paths.insert(&tree.path);
            paths.extend(self.files.manifest.below(&tree.path).iter().map(|file| file.path.as_str()));
        }
        let files = paths.into_iter().filter_map(|path| self.files.manifest.get(path)).cloned().collect();
        Manifest { files, removed: Vec::new() }
    }

    /// The first step of [`Self::outside`], which needs the rights of the job. Blocks.
    pub fn hash_outside(&mut self, node: &impl NodeFiles) -> CheckedFacts {
        self.outside.take_checked(node)
    }

    /// The list of [`OutsideFact`]. If the results show the name of the job's account, that counts from now on.
    /// `read` returns the content of an output, unless it is too large to search. Blocks.
    pub fn outside(
        &mut self,
        facts: CheckedFacts,
        log: &[u8],
        read: impl FnMut(ContentId, u64) -> Option<Vec<u8>>,
    ) -> Vec<u8> {
        let OutsideFacts { owner, python, .. } = &self.outside;
        let search = PersonalSearch { owner, python, facts: &facts, knows_home: self.knows_home };
        let shown = search.search(self.outputs, log, read);
        if shown.has_name {
            self.variables.add("USER");
        }
        facts.into_list(Fingerprint::Origin {
            owner: owner.clone(),
            python: python.clone(),
            is_personal: shown.has_path,
        })
    }

    /// Lets a later job have the results at these [dated](super::dated) paths. It must not have edited them, because a
    /// hit would put them back.
    pub fn allow_own_results(&mut self, mut dated: BTreeSet<String>) {
        dated.retain(|path| !self.files.contains(path));
        if dated.is_empty() {
            return;
        }
        let is_dated = |path: &str| starts_of(path).any(|start| dated.contains(start));
        let mut kept = Vec::new();
        for observation in observations(&self.of_absent).filter(|it| !is_dated(&it.path)) {
            records::append(&mut kept, &observation);
        }
        for file in self.outputs.files.iter().filter(|it| it.kind != FileKind::EmptyDirectory && is_dated(&it.path)) {
            records::append(&mut kept, &Observation::new(Aspect::OwnResult(result_hash(&file.kind)), &file.path));
        }
        self.of_absent = kept;
    }

    /// Takes the observations of submitted paths, and the others.
    pub fn inside(&mut self) -> [Vec<u8>; 2] {
        // Such an output would replace the files that another job has there.
        for file in self.outputs.files.iter().filter(|file| file.kind == FileKind::EmptyDirectory) {
            self.observe(Observation::listing(&file.path));
        }
        // A program compares times in order to skip a file, so one that it has examined and not read may be a product.
        let examined = std::mem::take(&mut self.examined);
        let is_skipped = |path: &&String| {
            self.files.contains(path) && !self.of_present.contains(&Observation::new(Aspect::Content, *path))
        };
        let skipped = Vec::from_iter(examined.iter().filter(is_skipped).cloned());
        // Libraries take the size and the time of a file for its content.
        let aspect = if skipped.is_empty() { Aspect::Content } else { Aspect::Time };
        examined.into_iter().for_each(|path| self.observe(Observation::new(aspect.clone(), path)));
        skipped.into_iter().for_each(|path| self.observe(Observation::new(Aspect::Product, path)));
        let mut of_present = Vec::new();
        std::mem::take(&mut self.of_present).iter().for_each(|it| records::append(&mut of_present, it));
        [of_present, std::mem::take(&mut self.of_absent)]
    }
}

/// The observations in a list whose hash was checked. One that cannot be read ends it, and so changes its digest.
pub fn observations(list: &[u8]) -> impl Iterator<Item = Observation> {
    records::read(list).map_while(Result::ok)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reuse::observation::tests::files;
    use crate::reuse::outside::tests::ListedFiles;

    /// Whether a job with the files `now` can reuse one that has made `outputs` from the files `then`.
    fn holds(events: &[TraceEvent], (then, outputs): (&str, &str), now: &str) -> bool {
        let (then, outputs, now) = (files(then), files(outputs).manifest, files(now));
        let mut trace = Trace::new(&then, &outputs);
        events.iter().for_each(|event| trace.add(event.clone(), &ListedFiles(Vec::new())));
        trace.allow_own_results(["dated".to_owned()].into());
        trace.inside().iter().all(|list| then.digest(observations(list)) == now.digest(observations(list)))
    }

    #[test]
    fn an_overwritten_file_is_no_input_if_the_outputs_have_it() {
        let events = [TraceEvent::Inside(Observation::new(Aspect::Overwritten, "a"))];
        assert!(holds(&events, ("", "a=1"), "a=2"));
        assert!(holds(&events, ("a=1", "a=1"), ""));
        assert!(!holds(&events, ("", ""), "a=2"), "the job has removed it again");
    }

    #[test]
    fn a_dated_result_may_stay_unless_it_was_edited() {
        let events = ["dated/log", "other/log"].map(|path| TraceEvent::Inside(Observation::new(Aspect::Content, path)));
        let origin = ("", "dated/log=1 other/log=1");
        assert!(holds(&events, origin, ""));
        assert!(holds(&events, origin, "dated/log=1 dated/notes=1"));
        assert!(!holds(&events, origin, "dated/log=2"));
        assert!(!holds(&events, origin, "other/log=1"), "the job would append to it");
    }

    #[test]
    fn earlier_runs_of_a_tracker_are_no_input_unless_the_job_reads_them() {
        let seen = |aspect, path: &str| TraceEvent::Inside(Observation::new(aspect, path));
        let mut events = vec![seen(Aspect::Kind, "wandb"), seen(Aspect::Kind, "wandb/latest-run")];
        let (origin, used) = (("", "wandb/run-2/run.wandb=1"), "wandb/latest-run>run-1 wandb/run-1/run.wandb=1");
        assert!(holds(&events, origin, used));
        assert!(!holds(&events, ("", "model=1"), used), "that job has no tracker");
        events.push(seen(Aspect::Directory, "wandb/latest-run"));
        assert!(!holds(&events, origin, used));
    }

    #[test]
    fn an_empty_directory_replaces_no_files() {
        assert!(holds(&[], ("", "logs/"), "logs/"));
        assert!(!holds(&[], ("", "logs/"), "logs/old=1"));
    }

    #[test]
    fn the_time_of_a_file_counts_if_it_was_examined_and_not_read() {
        let mut events = ["a", "b"].map(|path| TraceEvent::Examined(path.to_owned())).to_vec();
        let read = |path: &str| TraceEvent::Inside(Observation::new(Aspect::Content, path));
        events.push(read("a"));
        assert!(!holds(&events, ("a=1 b=1", ""), "b=1 a=1"));
        assert!(!holds(&events, ("a=1 b=1", ""), "a=1 b=2"));
        events.push(read("b"));
        assert!(holds(&events, ("a=1 b=1", ""), "b=1 a=1"));
    }

    #[test]
    fn a_written_path_outside_must_stay_as_it_was_left() {
        let (none, outputs) = (files(""), Manifest::default());
        let mut trace = Trace::new(&none, &outputs);
        let node = ListedFiles(vec![("/nfs/out", Fingerprint::Directory)]);
        trace.add(TraceEvent::Wrote("/nfs/out".to_owned()), &node);
        let hashed = trace.hash_outside(&node);
        let list = trace.outside(hashed, b"", |_, _| None);
        let facts: Vec<OutsideFact> = records::read(&list[..]).skip(1).map(Result::unwrap).collect();
        assert_eq!(facts, [OutsideFact { path: "/nfs/out".to_owned(), fingerprint: Fingerprint::Directory }]);
    }
}
