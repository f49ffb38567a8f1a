//! The tracer: one process for each job, which looks at each stopped call and lets it go on. It serves the job until
//! all its processes have ended, also when it records nothing more.

use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io::{self, BufReader, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use preload::slots::CallRecord;
use proto::model::blob::{os_path, path_text};
use proto::reuse::records;
use proto::reuse::trace::{TRACE_VARIABLE, TraceEvent};
use proto::reuse::zones::Zone;
use rustix::time::{ClockId, clock_gettime};

use crate::calls::{self, Call, FileAccess};
use crate::filter;
use crate::hints::Listings;
use crate::paths::{KnownDirectories, Lookup, without_links};
use crate::preloading::{self, KnownCalls, Preloading};
use crate::programs::{self, KnownProgram};
use crate::recorder::{FoundPath, Recorder};
use crate::sockets::Connections;
use crate::stopped::{StoppedCall, changes_ways};
use crate::sys::{self, Resume, ThreadChange, Tid};
use crate::times::{SeenTimes, TimeUse};
use crate::variables::VariableUse;

/// A stop costs the job about as much again as it costs the tracer.
const COST_FACTOR: u64 = 2;
/// It is shorter than the time after which the runner takes processes to rest.
const REST: Duration = Duration::from_millis(100);
/// The signals with which people and schedulers ask a program to save and to end.
const ENDING_SIGNALS: [i32; 7] =
    [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM, libc::SIGUSR1, libc::SIGUSR2, libc::SIGXCPU];

#[derive(Default)]
pub(crate) struct TracedThread {
    /// Unlike its id, this changes when it executes a program.
    pub(crate) number: u64,
    pub(crate) program: KnownProgram,
    /// Whether its program belongs neither to the system nor to a Python.
    pub(crate) is_own_program: bool,
    /// The directory that an importer is about to list, and whether it has been opened.
    pub(crate) imported: Option<(PathBuf, bool)>,
    /// Whether Python judges the request that it is making.
    pub(crate) is_in_request: bool,
    /// Whether it is about to execute one of the node's own scripts.
    pub(crate) starts_script_of_node: bool,
    /// The accesses of the call that the kernel executes.
    pub(crate) awaited: Vec<(FoundPath, FileAccess)>,
    /// Whether that call takes a connection.
    pub(crate) accepts: bool,
}

impl TracedThread {
    /// The first `open` after the hint of an importer is that of its directory. The second one ends the hint.
    pub(crate) fn imported_after_open(&mut self) -> Option<(PathBuf, bool)> {
        self.imported.take().filter(|(_, is_open)| !is_open).map(|(directory, _)| (directory, true))
    }
}

pub(crate) struct Tracer {
    main: Tid,
    has_main_ended: bool,
    pub(crate) recorder: Recorder,
    /// `None` if the library cannot be offered. All calls then stop.
    preloading: Option<Preloading>,
    known_calls: KnownCalls,
    directories: KnownDirectories,
    pub(crate) listings: Listings,
    pub(crate) connections: Connections,
    pub(crate) variables: VariableUse,
    pub(crate) times: SeenTimes,
    threads: HashMap<Tid, TracedThread>,
    /// The ids of all threads that the job has had. The sender of a signal may have ended before it arrives.
    own_ids: HashSet<Tid>,
    next_number: u64,
    /// Whether programs could gain privileges without the tracer.
    pub(crate) allows_privileges: bool,
    /// Whether Python judges what goes through the service of the tracker.
    pub(crate) is_tracker_observed: bool,
    /// Why the job cannot go on.
    pub(crate) obstacle: Option<String>,
}

/// The argument is the process to trace, which has the other end of standard input. Its messages go nowhere: the node
/// notices a trace without an end.
pub fn follow_main(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let Some(main) = args.next().and_then(|arg| arg.to_str()?.parse().ok()) else { return ExitCode::FAILURE };
    Tracer::attach(main).and_then(Tracer::serve).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

impl Tracer {
    fn attach(main: Tid) -> io::Result<Self> {
        let path = std::env::var_os(TRACE_VARIABLE).unwrap_or_default();
        let file = OpenOptions::new().read(true).append(true).open(path)?;
        let Some(Ok(TraceEvent::Began(mut zones, owner, _))) = records::read(BufReader::new(&file)).next() else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        zones.follow_links(|path| Some(path_text(&without_links(&os_path(path))?)));
        std::env::set_current_dir("/")?;
        let mut job = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        job.write_all(&std::process::id().to_ne_bytes())?;
        let preloading = Preloading::new().ok();
        let descriptors = preloading.as_ref().map_or([-1; 2], Preloading::descriptors);
        job.write_all(descriptors.map(i32::to_ne_bytes).as_flattened())?;
        // The job must not measure it itself, because a thread changes how a process takes some signals.
        job.write_all(&filter::distance_in_fstat().unwrap_or(0).to_ne_bytes())?;
        job.read_exact(&mut [0])?;
        let seized = sys::seize(main);
        job.write_all(
            &seized.as_ref().map_or_else(|it| it.raw_os_error().unwrap_or(libc::EPERM), |()| 0).to_ne_bytes(),
        )?;
        seized?;
        // In a user namespace, the owners of privileged programs are not mapped.
        let has_all_users = std::fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| map.contains("4294967295"));
        Ok(Self {
            main,
            has_main_ended: false,
            recorder: Recorder::new(file, zones, owner),
            preloading,
            known_calls: KnownCalls::default(),
            directories: KnownDirectories::default(),
            variables: VariableUse::default(),
            times: SeenTimes::default(),
            is_tracker_observed: false,
            listings: Listings::default(),
            connections: Connections::default(),
            threads: HashMap::new(),
            own_ids: HashSet::from([main]),
            next_number: 0,
            allows_privileges: has_all_users && rustix::thread::no_new_privs() == Ok(false),
            obstacle: None,
        })
    }

    fn serve(mut self) -> io::Result<()> {
        loop {
            let (tid, change) = match self.next_change() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) if error.raw_os_error() == Some(libc::ECHILD) => {
                    self.end_trace();
                    return Ok(());
                }
                change => change?,
            };
            self.take_records();
            let handled = match change {
                ThreadChange::Ended => self.on_end(tid),
                ThreadChange::Stopped(signal, event) => self.on_stop(tid, signal, event),
            };
            if let Some(why) = self.obstacle.take() {
                // The kernel kills the job when its tracer exits.
                self.recorder.close(&TraceEvent::Untraceable(why));
                return Ok(());
            }
            // A thread can be killed at any moment.
            if let Err(error) = handled
                && !matches!(error.raw_os_error(), Some(libc::ESRCH | libc::ECHILD))
            {
                return Err(error);
            }
        }
    }

    /// Call it before anything else is done about a thread, so that the records see the files before the job changes them.
    fn take_records(&mut self) {
        for record in self.preloading.as_ref().map(Preloading::take_records).unwrap_or_default() {
            self.recorder.on_call();
            if self.recorder.is_recording() {
                self.on_record(&record);
            }
        }
    }

    fn on_record(&mut self, record: &CallRecord) {
        let thread = self.threads.get_mut(&record.thread);
        if record.kind == CallRecord::GETENV {
            return self.variables.on_read(preloading::text_of(record), thread.is_some_and(|it| it.is_own_program));
        }
        let program = thread.as_ref().map_or(KnownProgram::Other, |thread| thread.program);
        if let Some(thread) = thread.filter(|_| record.kind == CallRecord::OPEN) {
            thread.imported = thread.imported_after_open();
        }
        let (path, access, follows) = preloading::call_of(record);
        let hash = self.known_calls.hash_of(record);
        if self.known_calls.contains(hash) || !path.is_absolute() {
            return;
        }
        let Some(mut place) = self.find(record.thread, path, follows) else { return };
        preloading::correct(&mut place, record);
        self.note(program, &place, access);
        // Elsewhere it counts who asks, and how often.
        if matches!(place.zone, Zone::Packages | Zone::System) {
            self.known_calls.insert(hash);
        }
    }

    /// Notes an access of a program, whether or not its call has stopped.
    pub(crate) fn note(&mut self, program: KnownProgram, place: &FoundPath, access: FileAccess) {
        self.recorder.note(place, access);
        let time_use = match (access, program) {
            (FileAccess::Read | FileAccess::Examine, KnownProgram::PrintsTimes) => TimeUse::Taken,
            (FileAccess::Read, KnownProgram::Python) => TimeUse::Opened,
            (FileAccess::Examine, KnownProgram::Python) => TimeUse::Examined,
            (FileAccess::Examine, KnownProgram::ComparesTimes) => TimeUse::Compared,
            (FileAccess::Examine, KnownProgram::Other) => TimeUse::Taken,
            _ => return,
        };
        self.times.note(place, time_use, &mut self.recorder);
    }

    /// After the main process, the runner kills the others and the tracer when they have come to rest. So the trace ends
    /// a little earlier.
    fn next_change(&mut self) -> io::Result<(Tid, ThreadChange)> {
        let began = Instant::now();
        while self.has_main_ended && !self.recorder.has_ended() {
            match sys::peek_change(false)? {
                (0, _) if began.elapsed() >= REST => self.end_trace(),
                (0, _) => std::thread::sleep(Duration::from_millis(1)),
                change => return Ok(change),
            }
        }
        sys::peek_change(true)
    }

    fn end_trace(&mut self) {
        self.take_records();
        if self.recorder.has_ended() {
            return;
        }
        self.variables.finish(&mut self.recorder);
        self.times.finish(&mut self.recorder, self.variables.has_silent_python);
        self.recorder.finish();
        self.listings.finish(&mut self.recorder);
        self.connections.finish(&mut self.recorder);
        let used = clock_gettime(ClockId::ProcessCPUTime);
        let used_ms = (used.tv_sec * 1_000 + used.tv_nsec / 1_000_000).unsigned_abs();
        self.recorder.close(&TraceEvent::Ended { added_ms: COST_FACTOR * used_ms });
    }

    fn on_end(&mut self, tid: Tid) -> io::Result<()> {
        self.threads.remove(&tid);
        self.variables.on_end(tid);
        self.has_main_ended |= tid == self.main;
        // The runner need not wait for the tracer of a job that has no other process.
        if self.has_main_ended && self.threads.is_empty() {
            self.end_trace();
        }
        sys::take_change(tid, true)
    }

    fn on_stop(&mut self, tid: Tid, signal: i32, event: i32) -> io::Result<()> {
        let how = match event {
            // Resuming clears this stop, which saves a wait for each call.
            libc::PTRACE_EVENT_SECCOMP => self.on_call(tid)?,
            libc::PTRACE_EVENT_EXEC => {
                sys::take_change(tid, false)?;
                self.on_new_program(tid)?;
                Resume::Run(0)
            }
            libc::PTRACE_EVENT_STOP if signal != libc::SIGTRAP => {
                self.meet(tid);
                Resume::Listen
            }
            0 if signal == libc::SIGTRAP | 0x80 => {
                self.on_return(tid)?;
                Resume::Run(0)
            }
            0 => {
                self.on_signal(tid, signal)?;
                Resume::Run(signal)
            }
            _ => {
                self.meet(tid);
                Resume::Run(0)
            }
        };
        if self.obstacle.is_some() { Ok(()) } else { sys::resume(tid, &how) }
    }

    /// A training that saves and exits after `kill` has exit code 0, but not the result of its command.
    fn on_signal(&mut self, tid: Tid, signal: i32) -> io::Result<()> {
        if ENDING_SIGNALS.contains(&signal) && !self.own_ids.contains(&sys::signal_sender(tid)?) {
            self.recorder.write(&TraceEvent::Signalled(signal as u8));
        }
        Ok(())
    }

    /// A new thread stops once before it runs.
    fn meet(&mut self, tid: Tid) {
        self.own_ids.insert(tid);
        if !self.threads.contains_key(&tid) {
            self.identify(tid, &programs::executable(tid));
        }
    }

    fn identify(&mut self, tid: Tid, executable: &Path) -> KnownProgram {
        self.next_number += 1;
        let program = KnownProgram::of(tid, executable);
        let is_own_program = program != KnownProgram::Python && self.recorder.is_own(executable);
        self.threads
            .insert(tid, TracedThread { number: self.next_number, program, is_own_program, ..Default::default() });
        program
    }

    fn on_new_program(&mut self, tid: Tid) -> io::Result<()> {
        let is_of_node = self.threads.remove(&sys::former_id(tid)?).is_some_and(|it| it.starts_script_of_node);
        let executable = programs::executable(tid);
        let program = self.identify(tid, &executable);
        self.variables.on_program(tid, executable, program == KnownProgram::Python);
        if is_of_node {
            self.variables.acquit(tid);
        }
        for path in programs::mapped_files(tid) {
            if let Some(place) = self.find(tid, &path, true) {
                self.recorder.note(&place, FileAccess::Read);
            }
        }
        Ok(())
    }

    fn on_call(&mut self, tid: Tid) -> io::Result<Resume> {
        let info = sys::call_info(tid)?;
        let Some(call) = calls::of(info.architecture, info.number) else { return Ok(Resume::Run(0)) };
        self.recorder.on_call();
        if !self.recorder.is_recording() && !matches!(call, Call::Ptrace | Call::Clone3) {
            return Ok(Resume::Run(0));
        }
        self.meet(tid);
        let mut thread = self.threads.remove(&tid).unwrap_or_default();
        thread.awaited.clear();
        thread.accepts = false;
        let seen = StoppedCall {
            tracer: self,
            thread: &mut thread,
            tid,
            instruction: info.instruction,
            stack: info.stack,
            arguments: info.arguments,
        }
        .examine(call);
        // With these errors, the call itself fails, or the thread is gone.
        let harmless = [libc::EFAULT, libc::ENOENT, libc::ENOTDIR, libc::ESRCH];
        if let Err(error) = seen
            && error.raw_os_error().is_none_or(|errno| !harmless.contains(&errno))
        {
            self.recorder.doubt(format!("has a process that cannot be observed ({error})"));
        }
        let how = if thread.awaited.is_empty() && !thread.accepts { Resume::Run(0) } else { Resume::UntilReturn };
        self.threads.insert(tid, thread);
        Ok(how)
    }

    fn on_return(&mut self, tid: Tid) -> io::Result<()> {
        let Some(thread) = self.threads.get_mut(&tid) else { return Ok(()) };
        let (awaited, result) = (std::mem::take(&mut thread.awaited), sys::call_info(tid)?.number);
        if result >= 0 {
            if thread.accepts {
                self.connections.on_accepted(tid, result as i32);
            }
            for (place, access) in awaited {
                if changes_ways(&place, access) {
                    self.directories.forget();
                    self.known_calls.forget();
                }
                self.recorder.on_success(&place, access);
            }
        }
        Ok(())
    }

    pub(crate) fn find(&mut self, tid: Tid, path: &Path, follows: bool) -> Option<FoundPath> {
        Lookup::new(tid, &mut self.recorder, &mut self.directories).find(path, follows)
    }
}
