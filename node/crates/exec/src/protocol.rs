//! Messages between a node's daemon and its runner, and their encoding on the Unix socket.
//!
//! A frame is `len u32 | version u16 | body`. Integers are little-endian. `len` is the number of bytes after it. The
//! body uses bincode's standard configuration.
//!
//! The first frame of each side has version 0. Its layout ([`Hello`], [`Welcome`]) never changes, so any two builds can
//! tell whether they have a version in common. All other messages have [`VERSION`]. The runner is only replaced when it
//! is idle, so a release must speak the version of the one before it.
//!
//! Used by `exec::client` and `exec::runner`. This file does no I/O.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use frames::{HEADER_BYTES, Parsed, TooLongError};
use proto::AttemptId;
use proto::model::job::{Ending, Usage};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Version of the frames that carry [`Hello`] and [`Welcome`].
pub const HANDSHAKE: u16 = 0;
/// Version of all other messages.
pub const VERSION: u16 = 6;
/// Maximum size of a frame in bytes, without its length field. Three commands with the largest environment that Linux
/// allows fit in it.
pub const FRAME_MAX: usize = 8 << 20;
/// Maximum size of a frame before the handshake is complete. It limits the memory that an unknown client can use.
pub const HANDSHAKE_MAX: usize = 4 << 10;
/// Maximum estimated size of the start orders that are combined in one frame. It is far below [`FRAME_MAX`].
pub const BATCH_MAX: usize = 1 << 20;
/// Maximum number of statuses, events or ids in one frame. With texts of up to [`TEXT_MAX`] bytes, they fit in
/// [`FRAME_MAX`].
pub const ITEMS_MAX: usize = 4096;
/// Maximum length of an error text that the runner reports, in bytes.
pub const TEXT_MAX: usize = 1 << 10;
/// This variable is set in the environment of every job. It identifies processes that left their parent and their
/// process group.
pub const MARKER: &str = "FNODE_ATTEMPT_ID";
/// The umask of the job, in octal. Without it, the job has that of the node.
pub const UMASK_VARIABLE: &str = "FNODE_UMASK";
/// With this variable, the process of a warm job may offer to run the next job of its group instead of exiting.
pub const REUSE_VARIABLE: &str = "FOUNDATIONS_REUSE_PROCESS";
/// The daemon sets this variable to the Python program that serves warm starts.
pub const WARM_SERVER_VARIABLE: &str = "FNODE_WARM_SERVER";
/// If a job has this variable, only its main process is asked to pause, with SIGTSTP. It may run a container, whose
/// processes are out of the runner's reach.
pub const PAUSES_ITSELF: &str = "FNODE_PAUSES_ITSELF";
/// The directory next to the runner's directory that contains one directory per attempt. [`AttemptId::file_name`] is
/// the name.
pub const JOBS_DIR: &str = "jobs";
/// Permissions of the file with a job's output. It may contain secrets, so only the node's user may read it.
pub const LOG_MODE: u32 = 0o600;

const VERSION_BYTES: usize = 2;

/// The first message of the daemon. Its layout must never change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Oldest version that the daemon supports.
    pub version_min: u16,
    /// Newest version that the daemon supports.
    pub version_max: u16,
    /// The daemon's program version, for log messages.
    pub build: String,
}

/// The runner's response to [`Hello`]. Its layout must never change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The version that both sides use from now on. 0 if there is no common version. Then the runner closes the
    /// connection.
    pub version: u16,
    /// Oldest version that the runner supports.
    pub version_min: u16,
    /// Newest version that the runner supports.
    pub version_max: u16,
    /// The runner's program version, for log messages.
    pub build: String,
    /// The kernel's id of the current boot.
    pub boot_id: String,
    /// The process of the runner.
    pub runner: ProcessId,
}

/// Identifies a process uniquely within one boot, even if its process number is reused later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ProcessId {
    pub pid: u32,
    /// Start time in clock ticks since boot (`/proc/PID/stat`, field 22).
    pub start_time: u64,
}

/// A message from the daemon to its runner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToRunner {
    /// Ignored, like [`ToRunner::Withdraw`].
    Start(Vec<StartOrder>),
    /// Stops an attempt. Sends SIGTERM to its whole process tree, and SIGKILL after the grace period.
    Stop {
        attempt: AttemptId,
        /// Milliseconds between the two signals.
        grace_ms: u64,
    },
    /// Requests a list of all attempts. The response is [`ToDaemon::Listed`].
    List,
    /// Confirms that the daemon has stored how these attempts ended. The runner can forget them.
    Forget(Vec<AttemptId>),
    /// Asks the runner to exit.
    Shutdown(ShutdownWhen),
    /// The daemon exits on purpose, so the runner must not start it again.
    Goodbye,
    /// Starts these attempts in this order. An attempt that the runner already knows is not started again. Instead, its
    /// last [`Event`] is repeated.
    StartAs(Vec<JobOrder>),
    /// Pauses exactly these attempts, and continues all others.
    Pause {
        attempts: Vec<AttemptId>,
        /// They continue after this time, unless the order is repeated.
        lease_ms: u64,
    },
    /// Ignored. It keeps the numbers of the later variants.
    Withdraw(AttemptId),
    /// Replaces [`StartOrder::timeout_s`] of an attempt whose process runs.
    SetTimeout { attempt: AttemptId, timeout_s: u64 },
    /// Starts the agent of a session in a running attempt.
    Enter(EnterOrder),
}

/// The runner connects to the daemon, and gives that connection to the agent. A refusal is written there, too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnterOrder {
    pub attempt: AttemptId,
    /// The abstract name of a Unix socket on which the daemon listens.
    pub socket: String,
    /// See [`Rights::may_signal`].
    pub may_signal: bool,
}

/// A start order together with the rights of the attempt on this machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobOrder {
    pub start: StartOrder,
    pub rights: Rights,
}

/// Additional rights of an attempt on this machine, beyond those of every job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rights {
    /// The user that the attempt runs as. `None` means the user of the runner.
    pub account: Option<Account>,
    /// Whether the attempt may send signals to processes that it did not start. The usual limits of its user still
    /// apply.
    pub may_signal: bool,
}

/// A user of the operating system, identified by numeric ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    pub uid: u32,
    /// The primary group.
    pub gid: u32,
    /// All groups of the user.
    pub groups: Vec<u32>,
}

impl From<StartOrder> for JobOrder {
    fn from(start: StartOrder) -> Self {
        Self { start, rights: Rights::default() }
    }
}

impl JobOrder {
    /// An upper bound for the encoded size in bytes.
    #[must_use]
    pub fn size_max(&self) -> usize {
        let groups = self.rights.account.as_ref().map_or(0, |account| account.groups.len());
        self.start.size_max() + 64 + groups * 5
    }
}

/// Specifies when the runner exits after a shutdown request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShutdownWhen {
    /// As soon as no attempt runs. New start orders are accepted until then.
    Idle,
    /// Immediately. Running attempts are stopped with their own grace periods, and are reported as lost with their
    /// runner.
    Now,
}

/// All information that the runner needs to start an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartOrder {
    pub attempt: AttemptId,
    /// The program and its arguments. A name without `/` is searched in the `PATH` of `env`. Other paths are relative
    /// to `cwd`.
    pub command: Vec<String>,
    /// The working directory, as an absolute path.
    pub cwd: PathBuf,
    /// The complete environment. The runner adds only [`MARKER`].
    pub env: BTreeMap<String, String>,
    /// Destination of the standard output.
    pub stdout: Output,
    /// Destination of the standard error. It may be the same file.
    pub stderr: Output,
    /// Memory limit for the whole process tree, in bytes. 0 means no limit.
    pub memory_limit_bytes: u64,
    /// Share of the CPU time when CPUs are busy, in thousandths of a CPU. 0 means the default share.
    pub cpu_milli: u32,
    /// Maximum run time in seconds. 0 means no limit.
    pub timeout_s: u64,
    /// Time between SIGTERM and SIGKILL at a timeout or shutdown, in milliseconds.
    pub grace_ms: u64,
    /// Unused, like `after`. Both are part of the layout.
    pub cleanup_dir: Option<PathBuf>,
    pub after: Option<AttemptId>,
}

/// Destination of a job's output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Output {
    /// Discards the output.
    Null,
    /// Appends the output to this file, which is created if necessary. The path is absolute.
    File(PathBuf),
}

/// A message from the runner to its daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToDaemon {
    /// Events since the last frame, oldest first.
    Events(Vec<Event>),
    /// The response to [`ToRunner::List`], in one or more frames.
    Listed {
        /// All attempts that wait, run, or have ended but are not yet forgotten. Sorted by id.
        attempts: Vec<AttemptStatus>,
        more: bool,
    },
}

/// Something that happened to one attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// The process has started.
    Started(Started),
    /// All processes of the attempt have exited.
    Ended(Ended),
    /// The daemon asked to stop an attempt that this runner does not know.
    Unknown(AttemptId),
    /// All processes have exited, the main one with code 0, but perhaps because of a shutdown. [`Event::Ended`] follows.
    ExitedInDoubt(AttemptId),
}

/// A running attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Started {
    pub attempt: AttemptId,
    /// The main process, which also leads the process group.
    pub process: ProcessId,
    /// Start time in milliseconds since 1970. It is taken before the job can write a file, so it tells which are its own.
    pub started_unix_ms: u64,
}

/// An attempt that has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    pub attempt: AttemptId,
    pub ending: Ending,
    /// Resources used by the main process and by those of its children that it waited for.
    pub usage: Usage,
    /// Start time in milliseconds since 1970. 0 if the attempt was never started.
    pub started_unix_ms: u64,
    /// End time in milliseconds since 1970.
    pub ended_unix_ms: u64,
}

/// The current state of an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptStatus {
    /// The attempt has not started yet.
    Waiting(AttemptId),
    /// The attempt runs, or is being stopped.
    Running(Started),
    /// The attempt has ended, and the daemon has not yet sent [`ToRunner::Forget`].
    Ended(Ended),
}

/// Reasons why received bytes are not a valid frame, or why a message cannot be encoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The length field exceeds the limit.
    #[error("a frame of {len} bytes is more than the {max} allowed")]
    TooLong {
        /// Announced or required length in bytes.
        len: usize,
        /// Maximum length in bytes.
        max: usize,
    },
    /// The frame is too short to contain a version.
    #[error("a frame of {0} bytes is too short")]
    TooShort(usize),
    /// The version differs from the agreed one.
    #[error("a frame of version {found} where version {wanted} was agreed on")]
    Version { found: u16, wanted: u16 },
    /// The body cannot be decoded, or has additional bytes at its end.
    #[error("malformed frame")]
    Body,
    /// The message cannot be encoded, because it contains a path that is not UTF-8.
    #[error("a path or text is not UTF-8")]
    Encode,
}

/// A frame in a receive buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BufferedFrame<'a> {
    /// Version of the body's layout.
    pub version: u16,
    /// The encoded message.
    pub body: &'a [u8],
    /// Number of bytes from the start of the buffer to the end of this frame.
    pub used: usize,
}

impl Hello {
    /// The message of this build.
    #[must_use]
    pub fn ours() -> Self {
        Self { version_min: VERSION, version_max: VERSION, build: env!("CARGO_PKG_VERSION").to_owned() }
    }

    /// Whether the other side supports [`VERSION`].
    #[must_use]
    pub fn is_supported(&self) -> bool {
        (self.version_min..=self.version_max).contains(&VERSION)
    }
}

impl StartOrder {
    /// An upper bound for the encoded size in bytes.
    #[must_use]
    pub fn size_max(&self) -> usize {
        // Bincode uses at most nine bytes for a length or an integer. The ids and numbers need fewer than 256 bytes
        // together.
        let text = |len: usize| len + 9;
        let path = |path: &PathBuf| text(path.as_os_str().len());
        let output = |output: &Output| match output {
            Output::Null => 9,
            Output::File(file) => 9 + path(file),
        };
        256 + self.command.iter().map(|argument| text(argument.len())).sum::<usize>()
            + self.env.iter().map(|(name, value)| text(name.len()) + text(value.len())).sum::<usize>()
            + path(&self.cwd)
            + output(&self.stdout)
            + output(&self.stderr)
            + self.cleanup_dir.as_ref().map_or(9, path)
    }
}

impl StartOrder {
    /// Checks that the order can be sent: it must fit in a frame, and its paths must be UTF-8.
    ///
    /// # Errors
    /// [`ProtocolError::TooLong`] and [`ProtocolError::Encode`].
    pub fn check(&self) -> Result<(), ProtocolError> {
        let size = self.size_max();
        if size + BATCH_MAX > FRAME_MAX {
            return Err(ProtocolError::TooLong { len: size, max: FRAME_MAX - BATCH_MAX });
        }
        let is_text = |path: &Path| path.to_str().is_some();
        let output = |output: &Output| match output {
            Output::Null => true,
            Output::File(path) => is_text(path),
        };
        let all = is_text(&self.cwd) && output(&self.stdout) && output(&self.stderr);
        if all && self.cleanup_dir.as_deref().is_none_or(is_text) { Ok(()) } else { Err(ProtocolError::Encode) }
    }
}

impl AttemptStatus {
    /// The id of the attempt.
    #[must_use]
    pub fn attempt(&self) -> AttemptId {
        match self {
            Self::Waiting(attempt) => *attempt,
            Self::Running(started) => started.attempt,
            Self::Ended(ended) => ended.attempt,
        }
    }
}

impl From<TooLongError> for ProtocolError {
    fn from(TooLongError { len, max }: TooLongError) -> Self {
        Self::TooLong { len, max }
    }
}

/// Appends a frame with `message` to `out`. Leaves `out` unchanged after an error.
///
/// # Errors
/// [`ProtocolError::Encode`] and [`ProtocolError::TooLong`].
pub fn put_frame<T: Serialize>(out: &mut Vec<u8>, version: u16, message: &T) -> Result<(), ProtocolError> {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    out.extend_from_slice(&version.to_le_bytes());
    let encoded = bincode::serde::encode_into_std_write(message, &mut *out, bincode::config::standard());
    let len = encoded.map(|len| VERSION_BYTES + len).map_err(|_| ProtocolError::Encode);
    let header = len.and_then(|len| Ok(frames::header(len, FRAME_MAX)?)).inspect_err(|_| out.truncate(start))?;
    out[start..start + HEADER_BYTES].copy_from_slice(&header);
    Ok(())
}

/// Returns the first frame of `buffer`, or `None` if it is not complete yet.
///
/// # Errors
/// [`ProtocolError::TooLong`] if the frame is larger than `max`, or [`ProtocolError::TooShort`]. The caller should
/// close the stream.
pub fn take_frame(buffer: &[u8], max: usize) -> Result<Option<BufferedFrame<'_>>, ProtocolError> {
    let Parsed::Body(frame) = frames::parse(buffer, max)? else { return Ok(None) };
    let (&version, body) = frame.split_first_chunk().ok_or(ProtocolError::TooShort(frame.len()))?;
    Ok(Some(BufferedFrame { version: u16::from_le_bytes(version), body, used: HEADER_BYTES + frame.len() }))
}

/// Decodes a handshake message of type `T`.
///
/// # Errors
/// [`ProtocolError::Version`] and [`ProtocolError::Body`].
pub fn decode_handshake<T: DeserializeOwned>(frame: BufferedFrame<'_>) -> Result<T, ProtocolError> {
    check_version(frame, HANDSHAKE)?;
    decode(frame.body)
}

/// Decodes a message that follows the handshake.
///
/// # Errors
/// [`ProtocolError::Version`] and [`ProtocolError::Body`].
pub fn decode_message<T: DeserializeOwned>(frame: BufferedFrame<'_>) -> Result<T, ProtocolError> {
    check_version(frame, VERSION)?;
    decode(frame.body)
}

fn check_version(frame: BufferedFrame<'_>, wanted: u16) -> Result<(), ProtocolError> {
    if frame.version == wanted { Ok(()) } else { Err(ProtocolError::Version { found: frame.version, wanted }) }
}

pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, ProtocolError> {
    proto::model::codec::decode_body(body).map_err(|_| ProtocolError::Body)
}

#[cfg(test)]
mod tests {
    use proto::{GroupId, JobId};

    use super::*;
    use fixtures::attack::attack;
    use fixtures::golden::{Sample, check, sections};

    fn attempt() -> AttemptId {
        AttemptId { job: JobId::only(GroupId([1; 16])), epoch: 1, number: 2 }
    }

    fn order() -> StartOrder {
        StartOrder {
            attempt: attempt(),
            command: vec!["sh".to_owned(), "-c".to_owned(), "x".repeat(300)],
            cwd: PathBuf::from("/tmp"),
            env: BTreeMap::from([("PATH".to_owned(), "/bin".to_owned())]),
            stdout: Output::File(PathBuf::from("/tmp/log")),
            stderr: Output::Null,
            memory_limit_bytes: u64::MAX,
            cpu_milli: u32::MAX,
            timeout_s: u64::MAX,
            grace_ms: u64::MAX,
            cleanup_dir: Some(PathBuf::from("/tmp/x")),
            after: Some(attempt()),
        }
    }

    #[test]
    fn messages_survive_encoding_and_decoding() {
        let messages = [
            ToRunner::Start(vec![order()]),
            ToRunner::Stop { attempt: attempt(), grace_ms: 5 },
            ToRunner::List,
            ToRunner::Forget(vec![attempt()]),
            ToRunner::Shutdown(ShutdownWhen::Idle),
            ToRunner::Goodbye,
        ];
        let mut buffer = Vec::new();
        for message in &messages {
            put_frame(&mut buffer, VERSION, message).expect("fits");
        }
        let mut rest = buffer.as_slice();
        for message in &messages {
            let frame = take_frame(rest, FRAME_MAX).expect("valid").expect("complete");
            assert_eq!(&decode_message::<ToRunner>(frame).expect("valid"), message);
            rest = &rest[frame.used..];
        }
        assert!(rest.is_empty());
    }

    #[test]
    fn the_encoding_of_the_handshake_does_not_change() {
        let mut buffer = Vec::new();
        let hello = Hello { version_min: 1, version_max: 2, build: "b".to_owned() };
        put_frame(&mut buffer, HANDSHAKE, &hello).expect("fits");
        assert_eq!(buffer, [6, 0, 0, 0, 0, 0, 1, 2, 1, b'b']);
        let welcome = Welcome {
            version: 1,
            version_min: 1,
            version_max: 3,
            build: "b".to_owned(),
            boot_id: "i".to_owned(),
            runner: ProcessId { pid: 4, start_time: 5 },
        };
        buffer.clear();
        put_frame(&mut buffer, HANDSHAKE, &welcome).expect("fits");
        assert_eq!(buffer, [11, 0, 0, 0, 0, 0, 1, 1, 3, 1, b'b', 1, b'i', 4, 5]);
    }

    #[test]
    fn only_a_daemon_with_this_version_is_supported() {
        let hello = |(version_min, version_max)| Hello { version_min, version_max, build: String::new() };
        let ranges = [(1, VERSION), (VERSION, 99), (VERSION + 1, 99), (1, VERSION - 1)];
        assert_eq!(ranges.map(|range| hello(range).is_supported()), [true, true, false, false]);
    }

    #[test]
    fn hostile_bytes_are_refused() {
        assert_eq!(take_frame(&[1, 0], FRAME_MAX), Ok(None));
        assert_eq!(take_frame(&[9, 0, 0, 0, 1, 0], FRAME_MAX), Ok(None));
        assert_eq!(take_frame(&[1, 0, 0, 0, 1], FRAME_MAX), Err(ProtocolError::TooShort(1)));
        assert_eq!(
            take_frame(b"GET / HTTP/1.1", HANDSHAKE_MAX),
            Err(ProtocolError::TooLong { len: 0x2054_4547, max: HANDSHAKE_MAX })
        );
        let body = |body| BufferedFrame { version: VERSION, body, used: 0 };
        // A vector that claims to have 2^32 orders, an unknown message, and one byte too many.
        for bytes in [&[0, 253, 0, 0, 0, 0, 1, 0, 0, 0][..], &[77], &[2, 0]] {
            assert_eq!(decode_message::<ToRunner>(body(bytes)), Err(ProtocolError::Body));
        }
        let older = BufferedFrame { version: 5, ..body(&[2]) };
        assert_eq!(decode_message::<ToRunner>(older), Err(ProtocolError::Version { found: 5, wanted: VERSION }));
    }

    #[test]
    fn the_size_of_an_order_is_not_underestimated() {
        let mut buffer = Vec::new();
        put_frame(&mut buffer, 1, &ToRunner::Start(vec![order()])).expect("fits");
        assert!(order().size_max() >= buffer.len());
    }

    #[test]
    fn a_message_that_is_too_large_leaves_the_buffer_unchanged() {
        let mut buffer = vec![7];
        let big = Hello { version_min: 1, version_max: 1, build: "x".repeat(FRAME_MAX) };
        assert!(matches!(put_frame(&mut buffer, 0, &big), Err(ProtocolError::TooLong { .. })));
        assert_eq!(buffer, [7]);
    }

    fn framed<T: Serialize>(message: &T) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_frame(&mut bytes, 1, message).expect("fits");
        bytes
    }

    fn ended() -> Ended {
        let usage = Usage { cpu_ms: 61_000, memory_max_bytes: 300_000_000 };
        let ending = Ending::Signalled { signal: 9 };
        Ended { attempt: attempt(), ending, usage, started_unix_ms: 5, ended_unix_ms: 70_000 }
    }

    fn started() -> Started {
        let process = ProcessId { pid: 70_000, start_time: 5 };
        Started { attempt: attempt(), process, started_unix_ms: 1_700_000_000_500 }
    }

    fn to_runner() -> [ToRunner; 6] {
        [
            ToRunner::Start(vec![order()]),
            ToRunner::Stop { attempt: attempt(), grace_ms: 10_000 },
            ToRunner::List,
            ToRunner::Forget(vec![attempt()]),
            ToRunner::Shutdown(ShutdownWhen::Now),
            ToRunner::Goodbye,
        ]
    }

    fn to_daemon() -> [ToDaemon; 2] {
        let events = vec![Event::Started(started()), Event::Ended(ended()), Event::Unknown(attempt())];
        let waiting = AttemptStatus::Waiting(attempt());
        let attempts = vec![waiting, AttemptStatus::Running(started()), AttemptStatus::Ended(ended())];
        [ToDaemon::Events(events), ToDaemon::Listed { attempts, more: true }]
    }

    fn handshake() -> (Hello, Welcome) {
        let hello = Hello { version_min: 1, version_max: 2, build: "0.1.0".to_owned() };
        let welcome = Welcome {
            version: 1,
            version_min: 1,
            version_max: 3,
            build: "0.1.0".to_owned(),
            boot_id: "9a1c".to_owned(),
            runner: ProcessId { pid: 70_000, start_time: 5 },
        };
        (hello, welcome)
    }

    #[test]
    fn golden_runner_messages() {
        check("runner.ToRunner", &sections(&to_runner(), framed));
        check("runner.ToDaemon", &sections(&to_daemon(), framed));
        check("runner.ShutdownWhen", &sections(&[ShutdownWhen::Idle, ShutdownWhen::Now], framed));
        check("runner.Output", &sections(&[Output::Null, Output::File("/tmp/log".into())], framed));
        let [ToDaemon::Events(events), ToDaemon::Listed { attempts, .. }] = to_daemon() else {
            unreachable!("made so above")
        };
        check("runner.Event", &sections(&events, framed));
        check("runner.Event.ExitedInDoubt", &sections(&[Event::ExitedInDoubt(attempt())], framed));
        check("runner.AttemptStatus", &sections(&attempts, framed));
        let (hello, welcome) = handshake();
        let mut bytes = Vec::new();
        put_frame(&mut bytes, HANDSHAKE, &hello).expect("fits");
        let first = Sample::new("Hello", &hello, std::mem::take(&mut bytes));
        put_frame(&mut bytes, HANDSHAKE, &welcome).expect("fits");
        let account = Account { uid: 1_000, gid: 1_000, groups: vec![1_000, 44] };
        let order = JobOrder { start: order(), rights: Rights { account: Some(account), may_signal: true } };
        check("runner.ToRunner.StartAs", &sections(&[ToRunner::StartAs(vec![order])], framed));
        let pause = ToRunner::Pause { attempts: vec![attempt()], lease_ms: 60_000 };
        check("runner.ToRunner.Pause", &sections(&[pause], framed));
        check("runner.ToRunner.Withdraw", &sections(&[ToRunner::Withdraw(attempt())], framed));
        let timeout = ToRunner::SetTimeout { attempt: attempt(), timeout_s: 60 };
        check("runner.ToRunner.SetTimeout", &sections(&[timeout], framed));
        let enter = EnterOrder { attempt: attempt(), socket: "name".to_owned(), may_signal: true };
        check("runner.ToRunner.Enter", &sections(&[ToRunner::Enter(enter)], framed));
        check("runner.Handshake", &[first, Sample::new("Welcome", &welcome, bytes)]);
    }

    /// Decodes `bytes` as exactly one frame.
    fn whole(bytes: &[u8]) -> Option<BufferedFrame<'_>> {
        take_frame(bytes, FRAME_MAX).ok().flatten().filter(|frame| frame.used == bytes.len())
    }

    #[test]
    fn hostile_bytes_in_place_of_any_frame_are_harmless() {
        for message in to_runner() {
            let takes = |bytes: &[u8]| whole(bytes).is_some_and(|frame| decode::<ToRunner>(frame.body).is_ok());
            attack("ToRunner", &framed(&message), takes);
        }
        for message in to_daemon() {
            let takes = |bytes: &[u8]| whole(bytes).is_some_and(|frame| decode::<ToDaemon>(frame.body).is_ok());
            attack("ToDaemon", &framed(&message), takes);
        }
        let (hello, welcome) = handshake();
        let (mut first, mut answer) = (Vec::new(), Vec::new());
        put_frame(&mut first, HANDSHAKE, &hello).expect("fits");
        put_frame(&mut answer, HANDSHAKE, &welcome).expect("fits");
        attack("Hello", &first, |bytes| whole(bytes).is_some_and(|frame| decode_handshake::<Hello>(frame).is_ok()));
        attack("Welcome", &answer, |bytes| {
            whole(bytes).is_some_and(|frame| decode_handshake::<Welcome>(frame).is_ok())
        });
    }
}
