//! Reads the arguments of a call that has stopped, and tells the tracer what it does.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use proto::reuse::trace::{HubAnswer, TraceEvent};
use proto::reuse::walks::FROM_PROC;
use proto::reuse::zones::Zone;

use crate::calls::{self, Call, FileAccess, Follow, PathArgument};
use crate::follow::{TracedThread, Tracer};
use crate::hints::{Hint, PathHint};
use crate::paths::absolute;
use crate::programs::{self, KnownProgram};
use crate::recorder::FoundPath;
use crate::sockets::{self, Address};
use crate::sys::{self, Tid};
use crate::times::TimeUse;

/// The kernel follows this many scripts to their interpreters.
const INTERPRETERS_MAX: usize = 5;
/// The threads with this name fetch the pieces of a file from the Hub, by their hashes.
const XET_THREADS: &[u8] = b"hf-xet";

pub(crate) struct StoppedCall<'a> {
    pub(crate) tracer: &'a mut Tracer,
    pub(crate) thread: &'a mut TracedThread,
    pub(crate) tid: Tid,
    /// The address from which the call is made.
    pub(crate) instruction: u64,
    pub(crate) stack: u64,
    pub(crate) arguments: [u64; 6],
}

/// Whether other paths lead elsewhere after this access.
pub(crate) fn changes_ways(place: &FoundPath, access: FileAccess) -> bool {
    matches!(access, FileAccess::Remove | FileAccess::MoveAway | FileAccess::ReplaceDirectory | FileAccess::Overwrite)
        && (place.is_directory() || place.is_link())
}

impl StoppedCall<'_> {
    pub(crate) fn examine(&mut self, call: Call) -> io::Result<()> {
        match call {
            Call::Path(argument, access, follow) => {
                let follows = match follow {
                    Follow::UnlessFlag(at) => self.number(at) & libc::AT_SYMLINK_NOFOLLOW == 0,
                    follow => matches!(follow, Follow::Always),
                };
                self.on_path(argument, access, follows)?;
            }
            Call::Open(argument, flags) => self.on_open(argument, self.number(flags))?,
            Call::OpenHow => {
                let [flags, _, resolve] = self.words(2)?;
                if resolve & libc::RESOLVE_IN_ROOT != 0 {
                    self.tracer.recorder.doubt("has changed its view of the file system".to_owned());
                }
                self.on_open(calls::at(0), flags as i32)?;
            }
            Call::List => self.on_list()?,
            Call::Rename(from, to, flags) => self.on_rename(from, to, flags.map_or(0, |at| self.number(at)))?,
            Call::HardLink(from, to) => {
                // Whether it follows a link depends on a flag, so both count.
                self.on_path(from, FileAccess::Read, true)?;
                self.on_path(to, FileAccess::Create, false)?;
            }
            Call::Connect(at) => self.on_connect(self.arguments[at], self.arguments[at + 1])?,
            Call::Send => {
                // Further messages of `sendmmsg` usually go to the same address.
                let [address, length] = self.words(1)?;
                self.on_connect(address, length)?;
            }
            Call::Bind => self.on_bind()?,
            Call::Accept => self.thread.accepts = self.tracer.connections.is_server(),
            Call::Listen => self.tracer.connections.on_listen(self.tid, self.arguments[0] as i32),
            Call::Clone3 if self.words::<1>(0)?[0] & libc::CLONE_UNTRACED as u64 == 0 => {}
            Call::Clone3 | Call::Ptrace => self.tracer.obstacle = Some("uses ptrace itself".to_owned()),
            Call::Seccomp if self.arguments[1] & libc::SECCOMP_FILTER_FLAG_NEW_LISTENER == 0 => {}
            Call::Seccomp => self.tracer.recorder.doubt("has intercepted its own system calls".to_owned()),
            Call::Unobserved(why) => self.tracer.recorder.doubt(why.to_owned()),
        }
        Ok(())
    }

    fn number(&self, position: usize) -> i32 {
        self.arguments[position] as i32
    }

    /// The start of the structure to which an argument points.
    fn words<const N: usize>(&self, position: usize) -> io::Result<[u64; N]> {
        let mut bytes = [[0; 8]; N];
        sys::read_memory(self.tid, self.arguments[position], bytes.as_flattened_mut())?;
        Ok(bytes.map(u64::from_ne_bytes))
    }

    fn find(&mut self, directory: Option<usize>, path: &[u8], follows: bool) -> io::Result<Option<FoundPath>> {
        let whole = absolute(self.tid, directory.map_or(libc::AT_FDCWD, |at| self.number(at)), path)?;
        Ok(self.tracer.find(self.tid, &whole, follows || path.ends_with(b"/") || path.ends_with(b"/.")))
    }

    fn place(&mut self, argument: PathArgument) -> io::Result<Option<FoundPath>> {
        let path = sys::read_path(self.tid, self.arguments[argument.path])?;
        if path.is_empty() { Ok(None) } else { self.find(argument.directory, &path, false) }
    }

    fn on_open(&mut self, argument: PathArgument, flags: i32) -> io::Result<()> {
        let imported = self.thread.imported_after_open();
        let (access, follows) = calls::of_open(flags);
        self.on_path(argument, access, follows)?;
        self.thread.imported = imported;
        Ok(())
    }

    fn on_path(&mut self, argument: PathArgument, access: FileAccess, follows: bool) -> io::Result<()> {
        let path = sys::read_path(self.tid, self.arguments[argument.path])?;
        // The call is about a descriptor, whose file was noted when it was opened.
        if path.is_empty()
            && (argument.directory.is_none() || !matches!(access, FileAccess::Execute | FileAccess::Read))
        {
            return Ok(());
        }
        self.thread.imported = None;
        if let Some((hint, text)) = Hint::parse(&path) {
            return self.on_hint(hint, text);
        }
        if access == FileAccess::MakeDirectory && self.thread.program == KnownProgram::EnsuresDirectories {
            self.find(argument.directory, &path, true)?.inspect(|place| self.tracer.recorder.ensure(place));
        }
        let Some(place) = self.find(argument.directory, &path, follows)? else { return Ok(()) };
        if access == FileAccess::Execute {
            self.tracer.recorder.note_search(Path::new(OsStr::from_bytes(&path)), &place);
            return self.on_execute(place);
        }
        if place.text.starts_with("/proc/") && place.text.ends_with("/environ") {
            self.on_environ();
        } else if access == FileAccess::Read && place.meta.is_some() {
            self.tracer.variables.on_open(&place.path);
        }
        self.note(place, access);
        Ok(())
    }

    /// MKL has a `getenv` of its own, which reads that file. It makes the call itself, or through the function `syscall`,
    /// whose caller is at the top of the stack.
    fn on_environ(&mut self) {
        if self.thread.program == KnownProgram::Tracker {
            return;
        }
        let mut top = [0; 8];
        let returns_to = sys::read_memory(self.tid, self.stack, &mut top).map(|()| u64::from_ne_bytes(top));
        let mut files =
            [self.instruction].into_iter().chain(returns_to).filter_map(|at| programs::mapped_at(self.tid, at));
        let caller = files.find(|file| file.file_name().is_some_and(|name| !name.as_bytes().starts_with(b"libc.")));
        let caller = caller.unwrap_or_else(|| programs::executable(self.tid));
        self.tracer.variables.on_walk(&[caller.as_os_str().as_bytes(), FROM_PROC.as_bytes()].concat());
    }

    fn note(&mut self, place: FoundPath, access: FileAccess) {
        self.tracer.note(self.thread.program, &place, access);
        if self.tracer.recorder.awaits(&place, access) || changes_ways(&place, access) {
            self.thread.awaited.push((place, access));
        }
    }

    fn on_execute(&mut self, mut program: FoundPath) -> io::Result<()> {
        if self.tracer.allows_privileges && programs::gains_privileges(&program) {
            self.tracer.obstacle = Some(format!("starts {}, which needs privileges", program.path.display()));
        }
        let name = program.path.file_name().unwrap_or_default();
        let is_launcher = program.zone == Zone::Ignored && name.as_bytes().starts_with(b"python");
        self.thread.starts_script_of_node = is_launcher && programs::interpreter(&program).is_some();
        for _ in 0..=INTERPRETERS_MAX {
            self.tracer.recorder.note(&program, FileAccess::Execute);
            let Some(path) = programs::interpreter(&program) else { break };
            let Some(interpreter) = self.find(None, &path, true)? else { break };
            program = interpreter;
        }
        Ok(())
    }

    fn on_hint(&mut self, hint: Hint, text: &[u8]) -> io::Result<()> {
        let (tracer, words) = (&mut *self.tracer, String::from_utf8_lossy(text));
        match hint {
            Hint::Path(hint) => return self.on_path_hint(hint, text),
            Hint::Preloaded => tracer.variables.on_preloaded(self.tid),
            Hint::PythonObserves => tracer.variables.on_python_observes(self.tid),
            Hint::Getenv => tracer.variables.on_read(text, self.thread.is_own_program),
            Hint::Variable | Hint::OwnVariable => tracer.variables.on_read(text, hint == Hint::OwnVariable),
            Hint::Walk => tracer.variables.on_walk(text),
            Hint::Attributes => tracer.times.on_use(words.parse().map_err(io::Error::other)?, TimeUse::Attributes),
            Hint::Time | Hint::OwnTime => {
                let how = if hint == Hint::OwnTime { TimeUse::Taken } else { TimeUse::Compared };
                tracer.times.on_use(words.parse().map_err(io::Error::other)?, how);
            }
            Hint::RequestBegins | Hint::RequestEnds => self.thread.is_in_request = hint == Hint::RequestBegins,
            Hint::TrackerObserved => tracer.is_tracker_observed = true,
            Hint::Network => tracer.connections.on_other(words.into_owned()),
            Hint::Hub => {
                let (commit, url) = words.split_once(' ').ok_or(io::ErrorKind::InvalidData)?;
                tracer
                    .recorder
                    .write(&TraceEvent::AskedHub(HubAnswer { url: url.to_owned(), commit: commit.to_owned() }));
            }
        }
        Ok(())
    }

    fn on_path_hint(&mut self, hint: PathHint, path: &[u8]) -> io::Result<()> {
        if hint == PathHint::EnsuresPath {
            for end in (1..path.len()).filter(|&at| path[at] == b'/') {
                self.find(None, &path[..end], true)?.inspect(|place| self.tracer.recorder.ensure(place));
            }
        }
        let Some(place) = self.find(None, path, true)? else { return Ok(()) };
        let submitted = place.submitted();
        let listings = &mut self.tracer.listings;
        match hint {
            PathHint::EnsuresDirectory | PathHint::EnsuresPath => {
                self.tracer.recorder.ensure(&place);
                return Ok(());
            }
            PathHint::ImporterLists => self.thread.imported = Some((place.path, false)),
            PathHint::ImporterListed => {
                if let Some(threads) = submitted.as_ref().and_then(|path| listings.whole.get_mut(path)) {
                    threads.remove(&self.thread.number);
                }
            }
        }
        listings.by_importer.extend(submitted);
        Ok(())
    }

    fn on_list(&mut self) -> io::Result<()> {
        let Some(place) = self.find(Some(0), b"", true)? else { return Ok(()) };
        match place.submitted() {
            _ if self.thread.imported.as_ref().is_some_and(|(directory, _)| *directory == place.path) => {}
            Some(path) => self.tracer.listings.whole.entry(path).or_default().extend([self.thread.number]),
            None => self.note(place, FileAccess::List),
        }
        Ok(())
    }

    fn on_rename(&mut self, from: PathArgument, to: PathArgument, flags: i32) -> io::Result<()> {
        let source = self.place(from)?;
        let onto = match flags.cast_unsigned() {
            flags if flags & libc::RENAME_EXCHANGE != 0 => FileAccess::MoveAway,
            // Unlike a new temporary file, the target of `mv` has a name that another job would use, too.
            flags if flags & libc::RENAME_NOREPLACE != 0 => {
                self.place(to)?.into_iter().for_each(|place| self.note(place, FileAccess::Exists));
                FileAccess::Overwrite
            }
            _ if source.as_ref().is_some_and(FoundPath::is_directory) => FileAccess::ReplaceDirectory,
            _ => FileAccess::Overwrite,
        };
        self.place(to)?.into_iter().for_each(|place| self.note(place, onto));
        source.into_iter().for_each(|place| self.note(place, FileAccess::MoveAway));
        Ok(())
    }

    fn on_bind(&mut self) -> io::Result<()> {
        match sockets::address(self.tid, self.arguments[1], self.arguments[2])? {
            Address::File(path) => {
                let Some(place) = self.find(None, &path, false)? else { return Ok(()) };
                self.tracer.connections.on_bind(place.path.as_os_str().as_bytes());
                self.note(place, FileAccess::Create);
            }
            Address::Abstract(name) => self.tracer.connections.on_bind(&name),
            Address::Internet(_) | Address::Harmless | Address::Other => {}
        }
        Ok(())
    }

    fn on_connect(&mut self, pointer: u64, length: u64) -> io::Result<()> {
        match sockets::address(self.tid, pointer, length)? {
            Address::Harmless => {}
            Address::Internet(_) if self.is_judged_by_python() => {}
            Address::Internet(to) => self.tracer.connections.on_connect(self.tid, self.arguments[0] as i32, to),
            Address::File(path) => {
                let Some(place) = self.find(None, &path, true)? else { return Ok(()) };
                if place.meta.is_some() && !place.is_settled && place.zone != Zone::Ignored {
                    if self.tracer.connections.on_connect_locally(place.path.as_os_str().as_bytes()) {
                        // Such a service may read the job's files for it, as Docker does.
                        self.tracer.recorder.doubt(format!("has asked the service at {}", place.text));
                    }
                } else {
                    self.note(place, FileAccess::Exists);
                }
            }
            Address::Abstract(name) => {
                self.tracer.connections.on_connect_locally(&name);
            }
            Address::Other => self.tracer.connections.on_other("a socket of a rare kind".to_owned()),
        }
        Ok(())
    }

    /// Python reports a request for the Hub or for a tracker itself, unless it is harmless.
    fn is_judged_by_python(&self) -> bool {
        let name = || std::fs::read(format!("/proc/{}/comm", self.tid));
        match self.thread.program {
            KnownProgram::Tracker => self.tracer.is_tracker_observed,
            KnownProgram::Python => self.thread.is_in_request || name().is_ok_and(|it| it.starts_with(XET_THREADS)),
            _ => false,
        }
    }
}
