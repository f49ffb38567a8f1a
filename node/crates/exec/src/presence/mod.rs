//! Notices that a person uses this machine: at a keyboard or mouse, in a terminal, in a graphical session, or on a GPU.
//! The daemon looks several times per second, so a look only reads a few files. Slow sources have their own threads.

mod gpu;
mod input;
mod logind;
mod terminals;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use input::InputDevices;
use terminals::Terminals;

/// Tests name a directory here, in which `dev` and `run` replace those of the machine.
const ROOT_VARIABLE: &str = "FNODE_DESKTOP_ROOT";
/// Interval at which new input devices and consoles are searched.
const SEARCH_EVERY: Duration = Duration::from_secs(5);

/// Whose activity counts.
#[derive(Clone)]
pub struct Owners {
    pub uids: BTreeSet<u32>,
    /// Whether a process belongs to a job. Jobs may run with the user id of an owner.
    pub is_job: Arc<dyn Fn(u32) -> bool + Send + Sync>,
}

/// A sign of a person.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Activity {
    /// Completes the sentence "The owner …".
    pub what: &'static str,
    pub ago: Duration,
}

/// All sources of activity that this process may read.
pub struct Presence {
    root: PathBuf,
    owners: Owners,
    input: InputDevices,
    terminals: Terminals,
    searched_at: Instant,
    gpu: Arc<SourceState>,
    session: Arc<SourceState>,
}

/// What the thread of a slow source has found last. The thread ends when this is dropped.
#[derive(Default)]
struct SourceState {
    is_readable: AtomicBool,
    is_active: AtomicBool,
    /// Whether jobs would be paused now. Otherwise, the thread asks less often.
    is_urgent: AtomicBool,
}

impl SourceState {
    /// Starts a thread that calls the function that `open` returns. Its result is `None` while the source is not readable.
    fn watch<F: FnMut() -> Option<bool>>(open: impl FnOnce() -> Option<F> + Send + 'static) -> Arc<Self> {
        const EVERY: Duration = Duration::from_millis(500);
        const CALM_ROUNDS: u32 = 10;
        let shared = Arc::<Self>::default();
        let weak = Arc::downgrade(&shared);
        std::thread::spawn(move || {
            let Some(mut ask) = open() else { return };
            for round in (0..CALM_ROUNDS).cycle() {
                let Some(shared) = weak.upgrade() else { return };
                if round == 0 || shared.is_urgent.load(Ordering::Relaxed) {
                    // A source that hangs must not keep the owner present.
                    shared.is_active.store(false, Ordering::Relaxed);
                    let found = ask();
                    shared.is_readable.store(found.is_some(), Ordering::Relaxed);
                    shared.is_active.store(found == Some(true), Ordering::Relaxed);
                }
                std::thread::sleep(EVERY);
            }
        });
        shared
    }

    fn look(&self, is_urgent: bool, what: &'static str) -> Option<Activity> {
        self.is_urgent.store(is_urgent, Ordering::Relaxed);
        self.is_active.load(Ordering::Relaxed).then_some(Activity { what, ago: Duration::ZERO })
    }
}

impl Presence {
    #[must_use]
    pub fn open(owners: Owners) -> Self {
        let root = root();
        let (input, of_gpu) = (InputDevices::open(&root), owners.clone());
        // The idle hint comes minutes after the last input, so it is only used if there is nothing better.
        let uses_logind = input.readable() == 0 && logind::has_seat(&root);
        Self {
            terminals: Terminals::open(&root, &owners),
            searched_at: Instant::now(),
            gpu: SourceState::watch(move || gpu::open(of_gpu)),
            session: SourceState::watch(move || uses_logind.then_some(logind::is_active)),
            input,
            owners,
            root,
        }
    }

    /// The latest activity since the last look. The first look also finds earlier input in terminals.
    pub fn look(&mut self, has_foreign_jobs: bool) -> Option<Activity> {
        if self.searched_at.elapsed() >= SEARCH_EVERY {
            self.searched_at = Instant::now();
            self.input.search(&self.root);
            self.terminals.search(&self.root, &self.owners);
        }
        let found = [
            self.input.was_used().then_some(Activity { what: "uses the keyboard or mouse", ago: Duration::ZERO }),
            self.terminals.last_input(&self.owners).map(|ago| Activity { what: "types in a terminal", ago }),
            self.session.look(has_foreign_jobs, "uses the desktop"),
            self.gpu.look(has_foreign_jobs, "uses the GPU"),
        ];
        found.into_iter().flatten().min_by_key(|activity| activity.ago)
    }

    /// The sources that can be read, for people.
    #[must_use]
    pub fn sources(&self) -> String {
        let input = format!("input devices ({})", self.input.readable());
        let sources = [
            (self.input.readable() > 0, input.as_str()),
            (true, "terminals"),
            (self.session.is_readable.load(Ordering::Relaxed), "the idle hint of logind"),
            (self.gpu.is_readable.load(Ordering::Relaxed), "NVIDIA GPUs"),
        ];
        sources.iter().filter(|(is_readable, _)| *is_readable).map(|(_, name)| *name).collect::<Vec<_>>().join(", ")
    }

    /// Whether the machine has input devices that this process may not read.
    #[must_use]
    pub fn is_input_hidden(&self) -> bool {
        self.input.is_hidden()
    }
}

fn root() -> PathBuf {
    std::env::var_os(ROOT_VARIABLE).filter(|root| !root.is_empty()).map_or_else(|| "/".into(), PathBuf::from)
}

/// The entries of a directory whose names begin with `prefix`, followed by a number.
fn numbered(directory: &std::path::Path, prefix: &str) -> Vec<PathBuf> {
    const ENTRIES_MAX: usize = 65_536;
    let is_numbered = |name: &str| name.strip_prefix(prefix).is_some_and(|rest| rest.parse::<u32>().is_ok());
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let found = entries.filter(|entry| entry.file_name().to_str().is_some_and(is_numbered));
    found.take(ENTRIES_MAX).map(|entry| entry.path()).collect()
}

fn user_of(pid: u32) -> Option<u32> {
    use std::os::unix::fs::MetadataExt as _;
    std::fs::metadata(format!("/proc/{pid}")).ok().map(|found| found.uid())
}
