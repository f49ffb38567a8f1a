//! Decides what an access says about the inputs of a job, and writes each such fact once.
//!
//! Facts are about the state in which the job has found a path. Once the job has replaced a path, it is *settled*, and
//! nothing that the job learns there later is an input.

use std::collections::{BTreeMap, HashMap};
use std::fs::{File, Metadata};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use proto::model::blob::{os_path, path_text};
use proto::reuse::observation::{Aspect, Observation};
use proto::reuse::owner::JobOwner;
use proto::reuse::records;
use proto::reuse::trace::{Fingerprint, OutsideFact, TraceEvent};
use proto::reuse::zones::{Zone, Zones};

use crate::calls::FileAccess;
use crate::fingerprint::{fingerprint, listing, of_metadata};
use crate::programs::first_on_path;

/// A longer trace stops recording, and its job goes on.
const PATHS_MAX: usize = 5_000_000;
const CHANGED_MAX: usize = 200_000;
const PROBED_MAX: usize = 10_000;
/// After this many equal answers about a path, a job is taken to wait for it.
const WAITING_PROBES: u64 = 3;

/// What is known about a path. Most are facts that have been written.
#[derive(Clone, Copy)]
enum Mark {
    Settled,
    /// The job works with and without this directory.
    Ensured,
    Kind,
    Content,
    Examined,
    Overwritten,
    Directory,
    Listed,
    Below,
    Written,
    Opened,
    /// The job has made it under a unique name in a temporary directory.
    Scratch,
    Started,
    Executed,
}

/// A path without links, as a job has found it.
#[derive(Clone, Debug)]
pub(crate) struct FoundPath {
    pub(crate) path: PathBuf,
    /// `None` if it is absent, or cannot be examined.
    pub(crate) meta: Option<Metadata>,
    /// Whether it is settled, or a directory above it.
    pub(crate) is_settled: bool,
    pub(crate) zone: Zone,
    /// The path as a text. Inside of the job's directory, it is that in a manifest.
    pub(crate) text: String,
    /// What the job has found instead, if somebody has changed the path before the tracer looked.
    pub(crate) outdated: Option<Fingerprint>,
}

impl FoundPath {
    pub(crate) fn is_directory(&self) -> bool {
        self.meta.as_ref().is_some_and(Metadata::is_dir)
    }

    pub(crate) fn is_link(&self) -> bool {
        self.meta.as_ref().is_some_and(Metadata::is_symlink)
    }

    /// The path in a manifest, if it is inside and is not settled.
    pub(crate) fn submitted(&self) -> Option<String> {
        (self.zone == Zone::Inside && !self.is_settled).then(|| self.text.clone())
    }

    fn fingerprint(&self) -> Fingerprint {
        let now = || self.meta.as_ref().map_or_else(|| fingerprint(&self.path), |meta| of_metadata(&self.path, meta));
        self.outdated.clone().unwrap_or_else(now)
    }
}

pub(crate) struct Recorder {
    /// `None` after an error.
    file: Option<BufWriter<File>>,
    pub(crate) zones: Zones,
    owner: JobOwner,
    /// By a hash of the path, which keeps a million paths within 40 MB.
    marks: HashMap<u64, u16>,
    hasher: RandomState,
    /// The first state of the paths outside that the job has changed without settling them.
    changed: HashMap<PathBuf, Fingerprint>,
    /// The paths outside that the job has only looked at, and how often it has got that answer.
    probed: BTreeMap<String, (Fingerprint, u64)>,
    /// The ensured directories of the job, and whether each was there before.
    ensured: Vec<(PathBuf, bool)>,
    has_doubt: bool,
    has_ended: bool,
}

impl Recorder {
    pub(crate) fn new(file: File, zones: Zones, owner: JobOwner) -> Self {
        let file = Some(BufWriter::new(file));
        Self {
            file,
            zones,
            owner,
            marks: HashMap::new(),
            hasher: RandomState::new(),
            changed: HashMap::new(),
            probed: BTreeMap::new(),
            ensured: Vec::new(),
            has_doubt: false,
            has_ended: false,
        }
    }

    pub(crate) fn is_recording(&self) -> bool {
        self.file.is_some() && !self.has_ended && self.marks.len() < PATHS_MAX
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// A call after the end of the trace may still change the result.
    pub(crate) fn on_call(&mut self) {
        if self.has_ended && !self.has_doubt {
            self.doubt("has a process that went on after its command".to_owned());
            self.flush();
        }
    }

    fn flush(&mut self) {
        self.file = self.file.take().and_then(|mut file| file.flush().is_ok().then_some(file));
    }

    /// After an error, the trace lacks its end. The node reports that.
    pub(crate) fn write(&mut self, event: &TraceEvent) {
        let mut bytes = Vec::new();
        records::append(&mut bytes, event);
        self.file = self.file.take().and_then(|mut file| file.write_all(&bytes).is_ok().then_some(file));
    }

    /// Writes the last event.
    pub(crate) fn close(&mut self, last: &TraceEvent) {
        if self.marks.len() >= PATHS_MAX {
            self.doubt(format!("has used more than {PATHS_MAX} paths"));
        }
        self.write(last);
        self.flush();
        self.has_ended = true;
    }

    pub(crate) fn doubt(&mut self, why: String) {
        if !std::mem::replace(&mut self.has_doubt, true) {
            self.write(&TraceEvent::Doubt(why));
        }
    }

    /// Finds the zone of a path once, for all rules about it.
    pub(crate) fn locate(&self, path: PathBuf, meta: Option<Metadata>, is_below_settled: bool) -> FoundPath {
        let whole = path_text(&path);
        let (zone, rest) = self.zones.of(&whole);
        let text = if zone == Zone::Inside { rest.to_owned() } else { whole };
        let is_settled =
            is_below_settled || (!matches!(zone, Zone::System | Zone::Ignored) && self.has(&text, Mark::Settled));
        FoundPath { path, meta, is_settled, zone, text, outdated: None }
    }

    fn has(&self, path: &str, mark: Mark) -> bool {
        self.marks.get(&self.hasher.hash_one(path)).is_some_and(|marks| marks & 1 << mark as u16 != 0)
    }

    /// Returns whether the mark is new.
    fn mark(&mut self, path: &str, mark: Mark) -> bool {
        let marks = self.marks.entry(self.hasher.hash_one(path)).or_default();
        std::mem::replace(marks, *marks | 1 << mark as u16) != *marks
    }

    /// Writes an observation about the job's directory.
    fn observe(&mut self, aspect: Aspect, path: &str) {
        let mark = match aspect {
            Aspect::Kind => Mark::Kind,
            Aspect::Content | Aspect::OwnResult(_) | Aspect::Time | Aspect::Product | Aspect::Stamp => Mark::Content,
            Aspect::Overwritten => Mark::Overwritten,
            Aspect::Directory => Mark::Directory,
            Aspect::Names(_) => Mark::Listed,
            Aspect::Below(_) => Mark::Below,
        };
        let is_of_entries = matches!(mark, Mark::Listed | Mark::Below);
        let is_certain = path.is_empty() || self.has(path, Mark::Ensured);
        if (is_of_entries || !is_certain) && self.mark(path, mark) {
            self.write(&TraceEvent::Inside(Observation::new(aspect, path)));
        }
    }

    /// A lookup has passed through this place. Whether it exists follows from what is found at the end.
    pub(crate) fn pass(&mut self, place: &FoundPath) {
        if let Some(path) = place.submitted() {
            self.observe(Aspect::Directory, &path);
        }
    }

    /// The job will make this directory unless it exists.
    pub(crate) fn ensure(&mut self, place: &FoundPath) {
        if place.meta.is_some() && !place.is_directory() {
            return self.note(place, FileAccess::Exists);
        }
        self.pass(place);
        let (zone, path) = (place.zone, place.text.clone());
        let is_new = !matches!(zone, Zone::System | Zone::Ignored) && self.mark(&path, Mark::Ensured);
        if is_new && zone == Zone::Inside && !place.is_settled {
            self.ensured.push((place.path.clone(), place.meta.is_some()));
        }
    }

    /// Writes the facts that were held back. Outputs make an ensured directory only if it is new or has results.
    /// Otherwise its first state counts after all.
    pub(crate) fn finish(&mut self) {
        self.write_probed();
        for (path, was_there) in std::mem::take(&mut self.ensured) {
            if !path.is_dir() || (was_there && !self.has_result(&path)) {
                let relative = self.zones.of(&path_text(&path)).1.to_owned();
                self.write(&TraceEvent::Inside(Observation::new(Aspect::Kind, relative)));
            }
        }
    }

    fn has_result(&self, directory: &Path) -> bool {
        let mut entries = directory.read_dir().into_iter().flatten().flatten();
        entries.any(|entry| {
            let is_made = self.has(self.zones.of(&path_text(&entry.path())).1, Mark::Settled);
            let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
            entry.file_name() != "__pycache__" && (is_made || (is_directory && self.has_result(&entry.path())))
        })
    }

    /// Call it before the kernel executes the access.
    pub(crate) fn note(&mut self, place: &FoundPath, access: FileAccess) {
        match place.zone {
            _ if place.is_settled => {}
            Zone::Inside => self.note_inside(place, &place.text, access),
            Zone::Data | Zone::Temporary | Zone::Packages => self.note_outside(place, &place.text, place.zone, access),
            Zone::System | Zone::Ignored => {}
        }
    }

    /// Notes that `program` was started as `path`. The `PATH` of a later job may have another program of that name first.
    /// Python counts by its version instead.
    pub(crate) fn note_search(&mut self, path: &Path, program: &FoundPath) {
        let Some(name) = path.file_name().filter(|name| !name.as_encoded_bytes().starts_with(b"python")) else {
            return;
        };
        let text = path_text(path);
        if matches!(program.zone, Zone::System | Zone::Data)
            && self.mark(&text, Mark::Started)
            && first_on_path(name, &std::env::var_os("PATH").unwrap_or_default()).as_deref() == Some(path)
        {
            self.write(&TraceEvent::Outside(OutsideFact { path: text, fingerprint: Fingerprint::FirstOnPath }));
        }
    }

    /// Whether the facts about a path would miss a change of its time. Those of shared data have its times already.
    pub(crate) fn lacks_time(&self, place: &FoundPath) -> bool {
        let path = &place.text;
        let lacks = match place.zone {
            _ if place.is_settled || place.is_link() => false,
            Zone::Inside => !path.is_empty(),
            Zone::Data | Zone::Temporary if place.is_directory() => !self.zones.is_on_the_way(path),
            Zone::Data | Zone::Temporary => self.owner.root_of(path).is_some(),
            Zone::Packages | Zone::System | Zone::Ignored => false,
        };
        lacks && !self.has(path, Mark::Ensured) && !self.changed.contains_key(&place.path)
    }

    /// Whether the job has listed the directory of a path outside, and has not opened the path.
    pub(crate) fn has_passed_over(&self, path: &str) -> bool {
        self.has(path.rsplit_once('/').map_or("", |(parent, _)| parent), Mark::Listed) && !self.has(path, Mark::Opened)
    }

    /// A shell examines a program outside before it starts it.
    pub(crate) fn has_executed(&self, path: &str) -> bool {
        self.has(path, Mark::Executed)
    }

    /// Whether a program belongs neither to the system nor to a Python.
    pub(crate) fn is_own(&self, program: &Path) -> bool {
        matches!(self.zones.of(&path_text(program)).0, Zone::Inside | Zone::Data | Zone::Temporary)
    }

    fn note_inside(&mut self, place: &FoundPath, path: &str, access: FileAccess) {
        use FileAccess::{Append, Create, MakeDirectory, Modify, Overwrite, ReplaceDirectory, Update};
        if matches!(access, Append | Create | MakeDirectory | Modify | Overwrite | ReplaceDirectory | Update) {
            let parent = place.path.parent().map(|parent| self.locate(parent.to_owned(), None, false));
            if let Some(parent) = parent.and_then(|parent| parent.submitted()) {
                self.observe(Aspect::Kind, &parent);
            }
        }
        let aspect = match access {
            FileAccess::Examine if place.meta.as_ref().is_some_and(Metadata::is_file) => {
                if self.mark(path, Mark::Examined) {
                    self.write(&TraceEvent::Examined(path.to_owned()));
                }
                return;
            }
            FileAccess::Remove if place.is_directory() => {
                self.observe(Observation::listing(path).aspect, path);
                Aspect::Kind
            }
            FileAccess::Exists | FileAccess::Examine | FileAccess::Remove | Create | MakeDirectory => Aspect::Kind,
            // The outputs of a job have whole files, so a changed one depends on its earlier content.
            FileAccess::Read | FileAccess::Execute | Modify | Append | Update => Aspect::Content,
            FileAccess::List => Observation::listing(path).aspect,
            Overwrite => Aspect::Overwritten,
            FileAccess::MoveAway | ReplaceDirectory => Aspect::Below("*".to_owned()),
        };
        self.observe(aspect, path);
    }

    fn note_outside(&mut self, place: &FoundPath, path: &str, zone: Zone, access: FileAccess) {
        // Whether it can be removed or replaced depends on its entries.
        if matches!(access, FileAccess::Remove | FileAccess::ReplaceDirectory) && place.is_directory() {
            self.note_outside(place, path, zone, FileAccess::List);
        }
        let may_be_directory = place.meta.is_none() || place.is_directory();
        let is_input = match access {
            FileAccess::Modify | FileAccess::Append | FileAccess::Overwrite => false,
            FileAccess::List | FileAccess::MoveAway => true,
            _ => !(self.has(path, Mark::Ensured) || (may_be_directory && self.zones.is_on_the_way(path))),
        };
        match access {
            FileAccess::Execute => drop(self.mark(path, Mark::Executed)),
            FileAccess::Read | FileAccess::List => drop(self.mark(path, Mark::Opened)),
            _ => {}
        }
        let mark = match access {
            FileAccess::List => Mark::Listed,
            FileAccess::MoveAway => Mark::Below,
            FileAccess::Read if place.meta.as_ref().is_some_and(|meta| !meta.is_file()) => Mark::Content,
            _ => Mark::Kind,
        };
        if is_input
            && zone != Zone::Packages
            && matches!(access, FileAccess::Exists | FileAccess::Examine)
            && !self.changed.contains_key(&place.path)
        {
            return self.probe(place, path);
        }
        if let Some((fingerprint, _)) = self.probed.remove(path) {
            self.write(&TraceEvent::Outside(OutsideFact { path: path.to_owned(), fingerprint }));
        }
        // A path that changes while the job runs matches no later state.
        let is_new = is_input && (self.mark(path, mark) || place.outdated == Some(Fingerprint::Unknown));
        if !is_new {
            return;
        }
        let fingerprint = match (self.changed.get(&place.path), access, place.fingerprint()) {
            (Some(first), ..) => first.clone(),
            (None, FileAccess::List, _) => listing(&place.path),
            // Nothing shows later what it had.
            (None, FileAccess::MoveAway, Fingerprint::Directory) | (None, FileAccess::Read, Fingerprint::Special) => {
                Fingerprint::Unknown
            }
            (None, _, now) => now,
        };
        self.write(&TraceEvent::Outside(OutsideFact { path: path.to_owned(), fingerprint }));
    }

    /// A job that waits for a path to appear or to go depends only on its last state, so these facts are written late.
    fn probe(&mut self, place: &FoundPath, path: &str) {
        if let Some((known, count)) = self.probed.get_mut(path) {
            let now = place.fingerprint();
            if now == *known {
                *count += 1;
            } else if *count >= WAITING_PROBES && (now == Fingerprint::Absent || *known == Fingerprint::Absent) {
                (*known, *count) = (now, 1);
            }
        } else if self.mark(path, Mark::Kind) {
            if self.probed.len() >= PROBED_MAX {
                self.write_probed();
            }
            self.probed.insert(path.to_owned(), (place.fingerprint(), 1));
        }
    }

    fn write_probed(&mut self) {
        for (path, (fingerprint, _)) in std::mem::take(&mut self.probed) {
            self.write(&TraceEvent::Outside(OutsideFact { path, fingerprint }));
        }
    }

    /// Whether [`Self::on_success`] must follow this access.
    pub(crate) fn awaits(&self, place: &FoundPath, access: FileAccess) -> bool {
        let zone = place.zone;
        match access {
            FileAccess::Exists | FileAccess::Examine | FileAccess::Read | FileAccess::Execute | FileAccess::List => {
                false
            }
            _ if matches!(zone, Zone::Data | Zone::Packages) => true,
            _ if zone == Zone::Temporary => !self.is_in_scratch(&place.path),
            _ if place.is_settled || matches!(zone, Zone::System | Zone::Ignored) => false,
            FileAccess::Modify | FileAccess::Append | FileAccess::Update => false,
            _ => true,
        }
    }

    /// Whether no fact says that this directory was absent. What the job misses below it must then be recorded.
    fn is_made_on_demand(&self, directory: &FoundPath) -> bool {
        self.has(&directory.text, Mark::Ensured)
            || (directory.zone != Zone::Inside && self.zones.is_on_the_way(&directory.text))
            || (directory.zone == Zone::Temporary && !has_unique_name(&directory.path, FileAccess::MakeDirectory))
    }

    fn is_in_scratch(&self, path: &Path) -> bool {
        path.ancestors().any(|above| self.has(&path_text(above), Mark::Scratch))
    }

    /// `place` is as it was before the access.
    pub(crate) fn on_success(&mut self, place: &FoundPath, access: FileAccess) {
        let (zone, path) = (place.zone, place.text.clone());
        let is_partial = matches!(access, FileAccess::Modify | FileAccess::Append | FileAccess::Update)
            || (access == FileAccess::MakeDirectory && self.is_made_on_demand(place));
        match zone {
            Zone::System | Zone::Ignored => return,
            _ if place.is_settled => {}
            _ if !is_partial => {
                self.mark(&path, Mark::Settled);
            }
            Zone::Inside => {}
            _ if self.changed.len() >= CHANGED_MAX => self.doubt("has changed too many files outside".to_owned()),
            _ => {
                let first = place.meta.as_ref().map_or(Fingerprint::Absent, |meta| of_metadata(&place.path, meta));
                self.changed.entry(os_path(&path)).or_insert(first);
            }
        }
        if zone == Zone::Temporary && !is_partial && has_unique_name(&place.path, access) {
            self.mark(&path, Mark::Scratch);
        } else if matches!(zone, Zone::Data | Zone::Temporary | Zone::Packages)
            && !self.zones.is_on_the_way(&path)
            && self.mark(&path, Mark::Written)
        {
            self.write(&if access == FileAccess::Append && !place.is_settled && !is_lock(place) {
                TraceEvent::Appended(path)
            } else {
                TraceEvent::Wrote(path)
            });
        }
    }
}

/// `flock` opens its file for appending, and leaves it empty.
fn is_lock(place: &FoundPath) -> bool {
    place.text.ends_with(".lock")
}

/// `mkstemp` insists on a new file, and `mkdtemp` makes a private directory. Another job can find and replace all else
/// that a job leaves in `/tmp`.
fn has_unique_name(made: &Path, access: FileAccess) -> bool {
    let is_private = || made.symlink_metadata().is_ok_and(|meta| meta.mode() & 0o777 == 0o700);
    access == FileAccess::Create || (access == FileAccess::MakeDirectory && is_private())
}
