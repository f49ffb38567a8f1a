//! The trace of an attempt: the events that the tracer writes while it runs, and the result that its node stores. See
//! `docs/design/reuse.md`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::dated::starts_of;
use super::observation::{Aspect, Observation, SubmittedFiles, result_hash};
use super::outside::{NodeFiles, OutsideFacts};
use super::owner::JobOwner;
use super::records;
use super::zones::Zones;
use crate::history::event::Event;
use crate::history::record::JobRecord;
use crate::model::blob::FileKind;
use crate::model::codec::{decode_body, encode_body};
use crate::model::fields::{TRACED, TaggedFields};
use crate::{AttemptId, ContentId, Manifest, ManifestFile};

/// The variable with the path of the file that gets the events. A runner traces the jobs that have it.
pub const TRACE_VARIABLE: &str = "FNODE_TRACE_FILE";
/// The internal command that starts a program under the tracer.
pub const TRACE_COMMAND: &str = "trace-job";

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
    /// A file of a Python, which may be installed elsewhere. `name` is its path below the packages or the programs.
    Installed {
        name: String,
        content: ContentId,
    },
    /// The modification time of a directory, in nanoseconds.
    DirectoryTime(i64),
    /// The first fact of a list, which has no path: the name of the job's account, and the Python that the job has asked for.
    Origin {
        user_name: String,
        python: String,
    },
    /// A program that was the first of its name in the job's `PATH`.
    FirstOnPath,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutsideFact {
    pub path: String,
    pub fingerprint: Fingerprint,
}

/// The file of an attempt is a list of these (`records.rs`). A runner keeps its release while jobs run, so new kinds
/// go to the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TraceEvent {
    /// A node of 0.5.0 writes it first.
    Began(Zones),
    Inside(Observation),
    /// A program other than make has read the times of this path.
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
    /// The node writes it first. A tracer of 0.5.0 cannot read it, and so records no trace that lacks the next kinds.
    Prepared(Zones, JobOwner),
    /// A file of the node's Python, with its path below the packages or the programs.
    Installed(OutsideFact, String),
    /// The time of a path outside that the job has examined. It is passed over if the job has listed its directory, and
    /// has not opened it.
    Timed {
        fact: OutsideFact,
        is_passed_over: bool,
    },
    /// A process outside of the job has sent it this signal.
    Signalled(u8),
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
    /// The home directory that the job had.
    pub home: String,
    /// The optional variables that its command or one of the files that it has read names.
    pub named: BTreeSet<String>,
    pub asks_services: bool,
    /// What a job that reuses it must know. Each continues the word "it".
    pub remarks: Vec<String>,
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
    pub outside: OutsideFacts,
    pub signal: Option<u8>,
    pub doubt: Option<String>,
    pub appended: Option<String>,
    has_appended_to_own: bool,
    pub connected: Vec<(String, u16)>,
    /// `None` if the tracer has not seen the end.
    pub added_ms: Option<u64>,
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
            outside: OutsideFacts::default(),
            signal: None,
            doubt: None,
            appended: None,
            has_appended_to_own: false,
            connected: Vec::new(),
            added_ms: None,
        }
    }

    pub fn add(&mut self, event: TraceEvent, node: &impl NodeFiles) {
        match event {
            TraceEvent::Began(_) => {}
            TraceEvent::Prepared(_, owner) => self.outside.owner = owner,
            TraceEvent::Inside(observation) => self.observe(observation),
            TraceEvent::Examined(path) => {
                self.examined.extend(self.files.manifest.get(&path).map(|file| file.path.clone()));
                self.observe(Observation::new(Aspect::Time, path));
            }
            TraceEvent::Outside(fact) => self.outside.add_found(fact, node),
            TraceEvent::Wrote(path) => self.outside.add_written(path, node),
            TraceEvent::Installed(fact, name) => self.outside.add_installed(fact, name, node),
            TraceEvent::Timed { fact, is_passed_over } => self.outside.add_time(&fact, is_passed_over),
            TraceEvent::Signalled(signal) => self.signal = Some(signal),
            TraceEvent::Appended(path) => {
                self.has_appended_to_own |= self.outside.owner.root_of(&path).is_some();
                self.appended = self.appended.take().or(Some(path));
            }
            TraceEvent::Connected(address, port) => self.connected.push((address, port)),
            TraceEvent::Doubt(why) | TraceEvent::Untraceable(why) => self.doubt = self.doubt.take().or(Some(why)),
            TraceEvent::Ended { added_ms } => self.added_ms = Some(added_ms),
        }
    }

    fn observe(&mut self, mut observation: Observation) {
        let path = &observation.path;
        let is_output = || self.outputs.get(path).is_some() || !self.outputs.below(path).is_empty();
        match observation.aspect {
            Aspect::Product if self.files.manifest.get(path).is_none() => return,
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
        let is_read = |it: &&Observation| matches!(it.aspect, Aspect::Content | Aspect::Time);
        let mut paths: BTreeSet<&str> = self.of_present.iter().filter(is_read).map(|it| it.path.as_str()).collect();
        for tree in self.of_present.iter().filter(|it| matches!(it.aspect, Aspect::Below(_))) {
            paths.insert(&tree.path);
            paths.extend(self.files.manifest.below(&tree.path).iter().map(|file| file.path.as_str()));
        }
        let files = paths.into_iter().filter_map(|path| self.files.manifest.get(path)).cloned().collect();
        Manifest { files, removed: Vec::new() }
    }

    /// Lets [`Self::has_used_name`] search for every path in the home, and not only for those that the job has used.
    pub fn expect_home(&mut self) {
        let home = &self.outside.owner.home;
        self.outside.places.extend((home.len() > 1).then(|| home.clone()));
    }

    /// Whether these bytes have one of the personal paths that are searched for.
    #[must_use]
    pub fn has_personal_path(&self, bytes: &[u8]) -> bool {
        let text = String::from_utf8_lossy(bytes);
        self.outside.places.iter().any(|place| text.contains(place.as_str()))
    }

    /// Whether the result belongs to the job's user. That is so if the path of an output has the name, as in
    /// `runs/ada/model`, if an output leads to the user's files or names them, or if the job has appended to one.
    /// `read` returns the content of an output, or nothing if it is too large to search.
    pub fn has_used_name(&self, mut read: impl FnMut(ContentId, u64) -> Vec<u8>) -> bool {
        let OutsideFacts { owner, places, .. } = &self.outside;
        let is_personal = |file: &ManifestFile| match &file.kind {
            _ if owner.is_named_in(&file.path) => true,
            FileKind::Link(target) => target.starts_with('/') && owner.root_of(target).is_some(),
            &FileKind::File { content, size, .. } if !places.is_empty() => self.has_personal_path(&read(content, size)),
            _ => false,
        };
        self.has_appended_to_own || self.outputs.files.iter().any(is_personal)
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

    /// For code that names times. It may compare those of files that it also reads, and those of directories.
    pub fn compare_all_times(&mut self) {
        let is_folder = |path: &&String| !self.files.manifest.below(path).is_empty();
        let kinds = self.of_present.iter().filter(|it| it.aspect == Aspect::Kind).map(|it| &it.path);
        let folders = Vec::from_iter(kinds.filter(is_folder).cloned());
        for path in std::mem::take(&mut self.examined).into_iter().chain(folders) {
            self.of_present.extend([Observation::new(Aspect::Product, &path), Observation::new(Aspect::Time, path)]);
        }
    }

    /// Takes the observations of submitted paths, and the others.
    pub fn inside(&mut self) -> [Vec<u8>; 2] {
        // Such an output would replace the files that another job has there.
        for file in self.outputs.files.iter().filter(|file| file.kind == FileKind::EmptyDirectory) {
            self.observe(Observation::listing(&file.path));
        }
        // A program compares times in order to skip a file, so one that it has examined and not read may be a product.
        for path in std::mem::take(&mut self.examined) {
            let read = Observation::new(Aspect::Content, path);
            if !self.of_present.contains(&read) {
                self.of_present.insert(Observation::new(Aspect::Product, read.path));
            }
        }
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
    use crate::reuse::outside::tests::UniformFiles;

    /// Whether a job with the files `now` can reuse one that has made `outputs` from the files `then`.
    fn holds(events: &[TraceEvent], (then, outputs): (&str, &str), now: &str) -> bool {
        let (then, outputs, now) = (files(then), files(outputs).manifest, files(now));
        let mut trace = Trace::new(&then, &outputs);
        events.iter().for_each(|event| trace.add(event.clone(), &UniformFiles(Fingerprint::Absent)));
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
        trace.add(TraceEvent::Wrote("/nfs/out".to_owned()), &UniformFiles(Fingerprint::Directory));
        let facts: Vec<OutsideFact> =
            records::read(&trace.outside.take_list("", false)[..]).skip(1).map(Result::unwrap).collect();
        assert_eq!(facts, [OutsideFact { path: "/nfs/out".to_owned(), fingerprint: Fingerprint::Directory }]);
    }
}
