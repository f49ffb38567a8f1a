//! Decides when a workspace is idle, from what it does. Open connections do not count.

/// Work needs at least this share of one CPU. Servers that answer an open tab need far less.
const BUSY_CPU_PERCENT: u64 = 10;
const BUSY_GPU_PERCENT: u32 = 5;
/// The kernel counts CPU time in steps of 10 ms, so a shorter measurement says nothing.
const MEASURED_MIN_MS: u64 = 400;
/// The warning lasts for half of the idle time, and at most for this time.
const WARNING_MAX_MS: u64 = 600_000;

/// One measurement of a workspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// Changes with each input of a person.
    pub inputs: u64,
    /// Whether a kernel executes a cell, even if that only waits.
    pub is_busy: bool,
    /// CPU time of all its processes so far.
    pub cpu_ms: u64,
    pub gpu_percent: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idleness {
    Fine,
    /// It stops after this time unless something happens.
    Warning {
        left_ms: u64,
    },
    Stop,
}

/// Times are milliseconds of a monotonic clock. It begins anew with each start, so old times never stop a workspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IdleClock {
    active_ms: u64,
    inputs: u64,
    /// The time and the CPU time of the last measurement.
    cpu: Option<(u64, u64)>,
    warned_ms: Option<u64>,
}

impl IdleClock {
    /// `None` means that it could not be measured. That counts as activity, because a stop loses what is in memory.
    pub fn observe(&mut self, now_ms: u64, activity: Option<Activity>) {
        let Some(Activity { inputs, is_busy, cpu_ms, gpu_percent }) = activity else {
            self.active_ms = now_ms;
            return;
        };
        let mut is_active = is_busy || gpu_percent >= BUSY_GPU_PERCENT || inputs != self.inputs;
        self.inputs = inputs;
        match self.cpu {
            Some((at, _)) if now_ms < at + MEASURED_MIN_MS => {}
            before => {
                let works =
                    |(at, used): (u64, u64)| cpu_ms.saturating_sub(used) >= (now_ms - at) * BUSY_CPU_PERCENT / 100;
                is_active |= before.is_none_or(works);
                self.cpu = Some((now_ms, cpu_ms));
            }
        }
        if is_active {
            self.active_ms = now_ms;
        }
    }

    /// `kept_ms` is the time for which the user still wants to keep it. A complete warning precedes every stop.
    pub fn judge(&mut self, now_ms: u64, idle_s: u32, kept_ms: u64) -> Idleness {
        let idle_ms = u64::from(idle_s) * 1_000;
        let warning_ms = (idle_ms / 2).min(WARNING_MAX_MS);
        let left_ms = (self.active_ms + idle_ms).saturating_sub(now_ms).max(kept_ms);
        if idle_s == 0 || left_ms > warning_ms {
            self.warned_ms = None;
            return Idleness::Fine;
        }
        match (*self.warned_ms.get_or_insert(now_ms) + warning_ms).saturating_sub(now_ms).max(left_ms) {
            0 => Idleness::Stop,
            left_ms => Idleness::Warning { left_ms },
        }
    }
}
