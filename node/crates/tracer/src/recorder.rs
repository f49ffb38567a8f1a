//! Decides what an access says about the inputs of a job, and writes each such fact once.
//!
//! Facts are about the state in which the job has found a path. Once the job has replaced a path, it is *settled*, and
//! nothing that the job learns there later is an input.

use std::collections::{BTreeMap, HashMap};
use std::fs::{File, Metadata};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use proto::blob::{os_path, path_text};
use proto::reuse::observation::{Aspect, Observation};
use proto::reuse::records;
use proto::reuse::trace::{Fingerprint, OutsideFact, TraceEvent};
use proto::reuse::zones::{Zone, Zones};

use crate::calls::FileAccess;
use crate::fingerprint::{fingerprint, listing, of_metadata};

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
    Time,
    Examined,
    Overwritten,
    Directory,
    Listed,
    Below,
    Written,
}

/// A path without links, as a job has found it.
#[derive(Clone, Debug)]
pub(crate) struct FoundPath {
    pub(crate) path: PathBuf,
    /// `None` if it is absent, or cannot be examined.
    pub(crate) meta: Option<Metadata>,
    /// Whether it is settled, or a directory above it.
    pub(crate) is_settled: bool,
}

impl FoundPath {
    pub(crate) fn is_directory(&self) -> bool {
        self.meta.as_ref().is_some_and(Metadata::is_dir)
    }

    pub(crate) fn is_link(&self) -> bool {
        self.meta.as_ref().is_some_and(Metadata::is_symlink)
    }

    fn fingerprint(&self) -> Fingerprint {
        self.meta.as_ref().map_or_else(|| fingerprint(&self.path), |meta| of_metadata(&self.path, meta))
    }
}

pub(crate) struct Recorder {
    /// `None` when the trace has ended.
    file: Option<BufWriter<File>>,
    pub(crate) zones: Zones,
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
}

impl Recorder {
    pub(crate) fn new(file: File, zones: Zones) -> Self {
        let file = Some(BufWriter::new(file));
        Self {
            file,
            zones,
            marks: HashMap::new(),
            hasher: RandomState::new(),
            changed: HashMap::new(),
            probed: BTreeMap::new(),
            ensured: Vec::new(),
            has_doubt: false,
        }
    }

    pub(crate) fn is_recording(&self) -> bool {
        self.file.is_some() && self.marks.len() < PATHS_MAX
    }

    /// After an error, the trace lacks its end. The node reports that.
    pub(crate) fn write(&mut self, event: &TraceEvent) {
        let mut bytes = Vec::new();
        records::append(&mut bytes, event);
        self.file = self.file.take().and_then(|mut file| file.write_all(&bytes).is_ok().then_some(file));
    }

    /// Writes the last event. Returns whether the trace is on the disk.
    pub(crate) fn close(&mut self, last: &TraceEvent) -> bool {
        if self.marks.len() >= PATHS_MAX {
            self.doubt(format!("has used more than {PATHS_MAX} paths"));
        }
        self.write(last);
        self.file.take().is_some_and(|mut file| file.flush().is_ok())
    }

    pub(crate) fn doubt(&mut self, why: String) {
        if !std::mem::replace(&mut self.has_doubt, true) {
            self.write(&TraceEvent::Doubt(why));
        }
    }

    /// The zone of a place, and its path in a manifest if it is inside.
    pub(crate) fn zone(&self, place: &FoundPath) -> (Zone, String) {
        let path = path_text(&place.path);
        let (zone, rest) = self.zones.of(&path);
        if zone == Zone::Inside { (zone, rest.to_owned()) } else { (zone, path) }
    }

    fn has(&self, path: &str, mark: Mark) -> bool {
        self.marks.get(&self.hasher.hash_one(path)).is_some_and(|marks| marks & 1 << mark as u16 != 0)
    }

    /// Returns whether the mark is new.
    fn mark(&mut self, path: &str, mark: Mark) -> bool {
        let marks = self.marks.entry(self.hasher.hash_one(path)).or_default();
        std::mem::replace(marks, *marks | 1 << mark as u16) != *marks
    }

    pub(crate) fn is_settled(&self, place: &FoundPath) -> bool {
        let (zone, path) = self.zone(place);
        !matches!(zone, Zone::System | Zone::Ignored) && self.has(&path, Mark::Settled)
    }

    /// The path in a manifest, if the place is inside and is not settled.
    pub(crate) fn submitted(&self, place: &FoundPath) -> Option<String> {
        let (zone, path) = self.zone(place);
        (zone == Zone::Inside && !place.is_settled).then_some(path)
    }

    /// Writes an observation about the job's directory.
    pub(crate) fn observe(&mut self, aspect: Aspect, path: &str) {
        let mark = match aspect {
            Aspect::Kind => Mark::Kind,
            Aspect::Content => Mark::Content,
            Aspect::Time | Aspect::Product => Mark::Time,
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
        if let Some(path) = self.submitted(place) {
            self.observe(Aspect::Directory, &path);
        }
    }

    /// The job will make this directory unless it exists.
    pub(crate) fn ensure(&mut self, place: &FoundPath) {
        if place.meta.is_some() && !place.is_directory() {
            return self.note(place, FileAccess::Exists);
        }
        self.pass(place);
        let (zone, path) = self.zone(place);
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
        match self.zone(place) {
            _ if place.is_settled => {}
            (Zone::Inside, path) => self.note_inside(place, &path, access),
            (zone @ (Zone::Data | Zone::Temporary), path) => self.note_outside(place, &path, zone, access),
            (Zone::System | Zone::Ignored, _) => {}
        }
    }

    fn note_inside(&mut self, place: &FoundPath, path: &str, access: FileAccess) {
        use FileAccess::{Append, Create, MakeDirectory, Modify, Overwrite, ReplaceDirectory, Update};
        if matches!(access, Append | Create | MakeDirectory | Modify | Overwrite | ReplaceDirectory | Update) {
            let parent = place.path.parent().map(|it| FoundPath { path: it.to_owned(), meta: None, is_settled: false });
            if let Some(parent) = parent.and_then(|parent| self.submitted(&parent)) {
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
        let is_new_scratch = zone == Zone::Temporary && place.meta.is_none();
        let may_be_directory = place.meta.is_none() || place.is_directory();
        let is_input = match access {
            FileAccess::Modify | FileAccess::Append | FileAccess::Overwrite => false,
            FileAccess::Create | FileAccess::MakeDirectory | FileAccess::ReplaceDirectory if is_new_scratch => false,
            FileAccess::List | FileAccess::MoveAway => true,
            _ => !(self.has(path, Mark::Ensured) || (may_be_directory && self.zones.is_on_the_way(path))),
        };
        let mark = match access {
            FileAccess::List => Mark::Listed,
            FileAccess::MoveAway => Mark::Below,
            FileAccess::Read if place.meta.as_ref().is_some_and(|meta| !meta.is_file()) => Mark::Content,
            _ => Mark::Kind,
        };
        if is_input
            && matches!(access, FileAccess::Exists | FileAccess::Examine)
            && !self.changed.contains_key(&place.path)
        {
            return self.probe(place, path);
        }
        if let Some((fingerprint, _)) = self.probed.remove(path) {
            self.write(&TraceEvent::Outside(OutsideFact { path: path.to_owned(), fingerprint }));
        }
        if !is_input || !self.mark(path, mark) {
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
        let zone = self.zone(place).0;
        match access {
            FileAccess::Exists | FileAccess::Examine | FileAccess::Read | FileAccess::Execute | FileAccess::List => {
                false
            }
            _ if zone == Zone::Data => true,
            _ if place.is_settled || matches!(zone, Zone::System | Zone::Ignored) => false,
            FileAccess::Modify | FileAccess::Append | FileAccess::Update => zone == Zone::Temporary,
            _ => true,
        }
    }

    /// A directory that somebody has made in `/tmp` is like any other, except for files with new, unique names.
    fn is_scratch(&self, place: &FoundPath, access: FileAccess) -> bool {
        let is_at_top = !self.zones.of(&path_text(&place.path)).1.contains('/');
        let is_in_own = place.path.parent().is_some_and(|parent| self.changed.contains_key(parent));
        match access {
            _ if place.is_settled || is_in_own => true,
            FileAccess::Append => false,
            FileAccess::Overwrite | FileAccess::Modify | FileAccess::Update => is_at_top,
            _ => true,
        }
    }

    /// `place` is as it was before the access.
    pub(crate) fn on_success(&mut self, place: &FoundPath, access: FileAccess) {
        let (zone, path) = self.zone(place);
        let is_partial = matches!(access, FileAccess::Modify | FileAccess::Append | FileAccess::Update)
            || (access == FileAccess::MakeDirectory && self.has(&path, Mark::Ensured));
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
        let is_kept = zone == Zone::Data || (zone == Zone::Temporary && !self.is_scratch(place, access));
        if is_kept && !self.zones.is_on_the_way(&path) && self.mark(&path, Mark::Written) {
            self.write(&if access == FileAccess::Append {
                TraceEvent::Appended(path)
            } else {
                TraceEvent::Wrote(path)
            });
        }
    }
}
