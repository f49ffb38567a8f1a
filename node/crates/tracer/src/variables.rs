//! Collects which variables a job reads, and what can read them unseen. A program can find all of them on its stack, so
//! each is suspected, until it turns out to be a Python that reports its reads. A library needs the symbol `environ`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::path::{Path, PathBuf};

use object::read::ReadCache;
use object::read::elf::{FileHeader as _, Sym as _};
use object::{Endianness, elf};
use proto::model::blob::path_text;
use proto::reuse::trace::TraceEvent;
use proto::reuse::walks::WITH_GETENV;

use crate::recorder::Recorder;
use crate::sys::Tid;

/// With more names, all variables count.
const NAMES_MAX: usize = 20_000;

/// A program that a process runs now.
struct Suspect {
    path: PathBuf,
    is_python: bool,
    has_preloaded: bool,
}

#[derive(Default)]
pub(crate) struct VariableUse {
    /// Whether the job's own code has read it.
    names: BTreeMap<String, bool>,
    suspects: HashMap<Tid, Suspect>,
    walks: BTreeSet<String>,
    libraries: BTreeSet<PathBuf>,
    /// Whether a Python has run that has reported nothing.
    pub(crate) has_silent_python: bool,
}

impl VariableUse {
    pub(crate) fn on_read(&mut self, name: &[u8], is_own: bool) {
        let name = if self.names.len() < NAMES_MAX { name } else { b"*" };
        *self.names.entry(String::from_utf8_lossy(name).into_owned()).or_default() |= is_own;
    }

    pub(crate) fn on_walk(&mut self, place: &[u8]) {
        self.walks.insert(String::from_utf8_lossy(place).into_owned());
    }

    pub(crate) fn on_program(&mut self, process: Tid, path: PathBuf, is_python: bool) {
        self.on_end(process);
        self.suspects.insert(process, Suspect { path, is_python, has_preloaded: false });
    }

    pub(crate) fn on_preloaded(&mut self, process: Tid) {
        if let Some(suspect) = self.suspects.get_mut(&process) {
            suspect.has_preloaded = true;
        }
    }

    pub(crate) fn on_python_observes(&mut self, process: Tid) {
        if self.suspects.get(&process).is_some_and(|it| it.is_python && it.has_preloaded) {
            self.suspects.remove(&process);
        }
    }

    /// The process runs one of the node's own scripts, which only start another program.
    pub(crate) fn acquit(&mut self, process: Tid) {
        self.suspects.remove(&process);
    }

    pub(crate) fn on_end(&mut self, process: Tid) {
        let Some(Suspect { path, is_python, has_preloaded }) = self.suspects.remove(&process) else { return };
        self.has_silent_python |= is_python;
        self.walks.insert(path_text(&path) + if has_preloaded { WITH_GETENV } else { "" });
    }

    /// The dynamic loader may be about to load this file.
    pub(crate) fn on_open(&mut self, path: &Path) {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.ends_with(".so") || name.contains(".so.") {
            self.libraries.insert(path.to_owned());
        }
    }

    pub(crate) fn finish(&mut self, recorder: &mut Recorder) {
        Vec::from_iter(self.suspects.keys().copied()).into_iter().for_each(|process| self.on_end(process));
        let linked = self.libraries.iter().filter(|path| imports_environ(path).unwrap_or(true));
        for place in self.walks.iter().cloned().chain(linked.map(|path| path_text(path))) {
            recorder.write(&TraceEvent::Walked(place));
        }
        for (name, is_own) in std::mem::take(&mut self.names) {
            recorder.write(&TraceEvent::ReadVariable { name, is_own });
        }
    }
}

/// `None` if the file is gone, or is a library whose symbols cannot be read.
fn imports_environ(library: &Path) -> Option<bool> {
    let data = &ReadCache::new(File::open(library).ok()?);
    let Ok(header) = elf::FileHeader64::<Endianness>::parse(data) else { return Some(false) };
    let endian = header.endian().ok()?;
    let symbols = header.sections(endian, data).ok()?.symbols(endian, data, elf::SHT_DYNSYM).ok()?;
    let mut imported = symbols.iter().filter(|symbol| symbol.is_undefined(endian));
    let is_environ = |name: &[u8]| matches!(name, b"environ" | b"_environ" | b"__environ");
    (!symbols.is_empty()).then(|| imported.any(|symbol| symbols.symbol_name(endian, symbol).is_ok_and(is_environ)))
}
