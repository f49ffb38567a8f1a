//! The tracer's side of the crate `preload`. The library and the memory for its records are files that only the tracer
//! holds, so they need no room on a disk, and end with the job.

use std::collections::HashSet;
use std::ffi::{CStr, CString, OsStr};
use std::fs::{File, Metadata};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use preload::slots::{CallRecord, RecordSlots};
use proto::reuse::trace::Fingerprint;
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

use crate::calls::{self, FileAccess};
use crate::recorder::FoundPath;
use crate::sys;

const PRELOAD_VARIABLE: &str = "LD_PRELOAD";
const KNOWN_MAX: usize = 1 << 18;

/// The calls whose repetition with the same result says nothing new. `realpath` asks about the same folders for each file.
#[derive(Default)]
pub(crate) struct KnownCalls {
    hashes: HashSet<u64>,
    hasher: RandomState,
}

impl KnownCalls {
    pub(crate) fn hash_of(&self, record: &CallRecord) -> u64 {
        self.hasher.hash_one((record.kind, record.flags, record.is_present, record.stamp, text_of(record)))
    }

    pub(crate) fn contains(&self, hash: u64) -> bool {
        self.hashes.contains(&hash)
    }

    pub(crate) fn insert(&mut self, hash: u64) {
        if self.hashes.len() >= KNOWN_MAX {
            self.forget();
        }
        self.hashes.insert(hash);
    }

    /// Call it when a directory or a link was moved or removed.
    pub(crate) fn forget(&mut self) {
        self.hashes.clear();
    }
}

pub(crate) struct Preloading {
    library: File,
    memory: File,
    slots: &'static RecordSlots,
}

impl Preloading {
    pub(crate) fn new() -> io::Result<Self> {
        let create = |name| memfd_create(name, MemfdFlags::ALLOW_SEALING).map(File::from);
        let (mut library, memory) = (create("fnode-preload")?, create("fnode-records")?);
        library.write_all(preload::LIBRARY)?;
        // With all its pages, and a size that cannot change, no write to the memory can end a job with SIGBUS.
        rustix::fs::fallocate(&memory, rustix::fs::FallocateFlags::empty(), 0, size_of::<RecordSlots>() as u64)?;
        fcntl_add_seals(&memory, SealFlags::SHRINK | SealFlags::GROW)?;
        fcntl_add_seals(&library, SealFlags::SHRINK | SealFlags::GROW)?;
        let slots = sys::map_slots(&memory)?;
        Ok(Self { library, memory, slots })
    }

    /// The descriptors for [`variables`].
    pub(crate) fn descriptors(&self) -> [i32; 2] {
        [self.library.as_raw_fd(), self.memory.as_raw_fd()]
    }

    /// The finished records, in the order of their calls.
    pub(crate) fn take_records(&self) -> Vec<CallRecord> {
        let mut records = Vec::new();
        self.slots.take_done(|record| records.push(record));
        records.sort_by_cached_key(|record| record.number);
        records
    }
}

/// All variables of this process, and those that preload the library of the process `tracer`, if it can be loaded here.
pub(crate) fn variables(of_tracer: Option<(i32, [i32; 2])>) -> Vec<CString> {
    let mut all: Vec<_> = std::env::vars_os().collect();
    let paths = of_tracer.map(|(tracer, descriptors)| descriptors.map(|it| format!("/proc/{tracer}/fd/{it}")));
    if let Some([library, memory]) = paths.filter(|[library, _]| sys::check_executable(library).is_ok()) {
        let slots_variable = OsStr::from_bytes(preload::SLOTS_VARIABLE.to_bytes());
        // The libraries of the job come first, so that they still get all calls.
        let mut libraries = std::env::var_os(PRELOAD_VARIABLE).unwrap_or_default();
        libraries.push(if libraries.is_empty() { library } else { format!(":{library}") });
        all.retain(|(name, _)| name != PRELOAD_VARIABLE && name != slots_variable);
        all.extend([(PRELOAD_VARIABLE.into(), libraries), (slots_variable.to_owned(), memory.into())]);
    }
    let entry = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        CString::new([name.into_vec(), b"=".to_vec(), value.into_vec()].concat()).ok()
    };
    all.into_iter().filter_map(entry).collect()
}

pub(crate) fn text_of(record: &CallRecord) -> &[u8] {
    CStr::from_bytes_until_nul(&record.path).map_or(&record.path, CStr::to_bytes)
}

/// The path of a record, what its call does, and whether it follows a link.
pub(crate) fn call_of(record: &CallRecord) -> (&Path, FileAccess, bool) {
    let path = text_of(record);
    let (access, follows) = match record.kind {
        CallRecord::OPEN => calls::of_open(record.flags),
        CallRecord::STAT => (FileAccess::Examine, record.flags & libc::AT_SYMLINK_NOFOLLOW == 0),
        _ => (FileAccess::Exists, true),
    };
    (Path::new(OsStr::from_bytes(path)), access, follows || path.ends_with(b"/") || path.ends_with(b"/."))
}

/// The tracer looks at a path later than the call has. The job's own changes stop for the tracer, which takes all records
/// first. But somebody else may have changed the path meanwhile, and `place` must not pass that off as what the job found.
pub(crate) fn correct(place: &mut FoundPath, record: &CallRecord) {
    let stamp =
        |meta: &Metadata| [meta.ino(), meta.len(), meta.ctime().cast_unsigned(), meta.ctime_nsec().cast_unsigned()];
    place.outdated = match (record.is_present != 0, &place.meta) {
        (false, None) => None,
        (false, Some(_)) => Some(Fingerprint::Absent),
        (true, Some(meta)) if record.kind == CallRecord::ACCESS || stamp(meta) == record.stamp => None,
        // Only its time is unknown.
        (true, Some(meta)) if meta.is_dir() && meta.ino() == record.stamp[0] => Some(Fingerprint::Directory),
        (true, _) => Some(Fingerprint::Unknown),
    };
    place.meta.take_if(|_| record.is_present == 0);
}
