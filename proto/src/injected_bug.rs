//! Known bugs, to test the tests. Each of them violates an invariant of the simulator, which must find it with random
//! seeds.
//!
//! Builds with debug assertions contain all of them, and the simulator activates one at run time. So no special build
//! is needed. In release builds, `is_injected` is always false.

#[cfg(debug_assertions)]
use std::sync::atomic::{AtomicU8, Ordering};

/// A bug that can be activated. Each comment starts with the invariant that finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum InjectedBug {
    /// I7: accepts an entry that does not contain the hash of the previous one.
    BrokenChain = 1,
    /// I2: decides a job again while its outcome is being written to the log.
    DecideTwice = 2,
    /// I1: confirms an entry that is not on disk yet.
    EarlyHold = 3,
    /// I5: forgets a job that a worker refused.
    ForgetRefused = 4,
    /// Endings: believes the exit code of a process that was told to stop.
    ExitCodeDecides = 60,
    /// I6: does not stop running jobs.
    IgnoreStop = 5,
    /// I4: the last claim to arrive wins.
    LastArrivalWins = 6,
    /// I2: continues to coordinate a group that another node has taken over.
    NoFence = 7,
    /// I3: ignores existing reservations.
    Overcommit = 8,
    /// I7: accepts an entry without checking its signature.
    UnsignedEntries = 9,
    /// I4: ignores deletions when it merges a snapshot.
    ForgetTombstones = 10,
    /// I8: counts attempts on lost nodes as failures of the job.
    LossesUseUpRetries = 11,
    /// I9: does not replace lost copies of files that unfinished groups need.
    ForgetCopies = 12,
    /// Size limits: always sends its whole version vector in one message.
    WholeVector = 13,
    /// I10: runs one trial more at a time than a sweep allows.
    OneTrialTooMany = 14,
    /// I10: ends a trial that was interrupted, instead of running it again.
    LoseTrial = 15,
    /// I10: promotes a trial past a rung for which it has reported no result.
    SkipRung = 16,
    /// I11: does not look for replicas that the state of their service does not list.
    ForgetReplicas = 17,
    /// I12: gives the same label to versions with the same number.
    SameLabels = 18,
    /// I13: makes the id of a run from the clock of the node, and not from the tick.
    IdFromClock = 19,
    /// I14: places and coordinates jobs without a look at the protocol of nodes.
    IgnoreProtocol = 20,
    /// I3: gives a job any free GPUs, whatever their model is.
    AnyGpu = 21,
    /// I15: offers and starts jobs that are on hold.
    IgnoreHold = 22,
    /// I15: runs more jobs of an array at a time than its limit allows.
    IgnoreArrayLimit = 23,
    /// I3: gives a job a share of a GPU without a look at the shares of other jobs.
    OverpromiseGpu = 24,
    /// I16: also stops jobs that are not preemptible to make room.
    PreemptAnyJob = 25,
    /// I16: lets preemptible jobs displace each other.
    PreemptInCircles = 26,
    /// I8: counts an attempt that gave way as one of the retries.
    PreemptionUsesRetry = 27,
    /// I17: completes a job on several nodes without a look at the higher ranks.
    FirstRankDecides = 28,
    /// I17: starts a rank although others are not prepared.
    StartAlone = 29,
    /// I18: counts the disk of a temporary node as a copy.
    CountTemporary = 31,
    /// I18: a temporary node writes the end of an attempt before a permanent node has its files.
    EndBeforeHandover = 32,
    /// I19: does not repair the files of jobs that ended more than a week ago.
    ForgetOldFiles = 33,
    /// I19: leaves a copy to a node that has no room for it.
    IgnoreRoom = 34,
    /// I19: counts the copies on a drained node, so nothing is handed over.
    CountDrained = 35,
    /// I19: removes a copy because of copies that other nodes are removing, too.
    CountLeaving = 36,
    /// I19: lets files expire by a clock that the other nodes dispute.
    TrustOwnClock = 37,
    /// I20: takes every node that misses its probes for dead.
    SlowMeansDead = 38,
    /// Once: repeats an offer while its refusal may be on the way.
    RepeatOffers = 39,
    /// I21: replaces an attempt as soon as its node is declared dead.
    NoPatience = 40,
    /// I21: takes all other nodes for dead when its own cable is pulled.
    MinorityJudges = 41,
    /// I22: lets all copies of a job go on.
    KeepCopies = 42,
    /// I23: keeps the copy with the highest id.
    YoungestSurvives = 43,
    /// I23: leaves the checkpoint of a superseded copy as the newest one.
    KeepLosersCheckpoint = 44,
    /// I23: lets the failure of a copy end a job whose original may live.
    FailAtOnce = 45,
    /// I24: a node without a majority takes itself for the whole cluster after a while.
    ForgetAbsent = 50,
    /// I23: forgets the checkpoint of a rebooted machine when that of a replacement arrives.
    ForgetDisplaced = 51,
    /// I25: keeps giving jobs to a node that fails them all.
    FeedBrokenNode = 52,
    /// I25: sets a node aside although its jobs succeed nowhere.
    BlameAnyNode = 53,
    /// I26: each coordinator hands out the whole quota.
    QuotaPerCoordinator = 54,
    /// I27: a worker asks for the jobs of a user by their age alone.
    IgnorePriority = 55,
    /// I31: small jobs pass a large one that waits for their quota.
    NoQuotaTurn = 56,
    /// I31: the room of a turn moves to the node that is expected to be free first.
    MoveTurn = 73,
    /// I29: after a restart, the clock of the log begins at the time of the node's own last entry.
    RestartForgetsTime = 70,
    /// I29: takes the last entries of a snapshot's logs for its latest ones.
    SnapshotHidesTime = 71,
    /// I29: orders submissions by the wall clock alone.
    ClockOrdersJobs = 72,
}

/// All bugs, each with its name on the simulator's command line and the invariant that finds it.
pub const INJECTED_BUGS: [(InjectedBug, &str, &str); 56] = [
    (InjectedBug::BrokenChain, "broken-chain", "I7"),
    (InjectedBug::DecideTwice, "decide-twice", "I2"),
    (InjectedBug::EarlyHold, "early-hold", "I1"),
    (InjectedBug::ForgetRefused, "forget-refused", "I5"),
    (InjectedBug::ExitCodeDecides, "exit-code-decides", "endings"),
    (InjectedBug::IgnoreStop, "ignore-stop", "I6"),
    (InjectedBug::LastArrivalWins, "last-arrival-wins", "I4"),
    (InjectedBug::NoFence, "no-fence", "I2"),
    (InjectedBug::Overcommit, "overcommit", "I3"),
    (InjectedBug::UnsignedEntries, "unsigned-entries", "I7"),
    (InjectedBug::ForgetTombstones, "forget-tombstones", "I4"),
    (InjectedBug::LossesUseUpRetries, "losses-use-up-retries", "I8"),
    (InjectedBug::ForgetCopies, "forget-copies", "I9"),
    (InjectedBug::WholeVector, "whole-vector", "limits"),
    (InjectedBug::OneTrialTooMany, "one-trial-too-many", "I10"),
    (InjectedBug::LoseTrial, "lose-trial", "I10"),
    (InjectedBug::SkipRung, "skip-rung", "I10"),
    (InjectedBug::ForgetReplicas, "forget-replicas", "I11"),
    (InjectedBug::SameLabels, "same-labels", "I12"),
    (InjectedBug::IdFromClock, "id-from-clock", "I13"),
    (InjectedBug::IgnoreProtocol, "ignore-protocol", "I14"),
    (InjectedBug::AnyGpu, "any-gpu", "I3"),
    (InjectedBug::IgnoreHold, "ignore-hold", "I15"),
    (InjectedBug::IgnoreArrayLimit, "ignore-array-limit", "I15"),
    (InjectedBug::OverpromiseGpu, "overpromise-gpu", "I3"),
    (InjectedBug::PreemptAnyJob, "preempt-any-job", "I16"),
    (InjectedBug::PreemptInCircles, "preempt-in-circles", "I16"),
    (InjectedBug::PreemptionUsesRetry, "preemption-uses-retry", "I8"),
    (InjectedBug::FirstRankDecides, "first-rank-decides", "I17"),
    (InjectedBug::StartAlone, "start-alone", "I17"),
    (InjectedBug::CountTemporary, "count-temporary", "I18"),
    (InjectedBug::EndBeforeHandover, "end-before-handover", "I18"),
    (InjectedBug::ForgetOldFiles, "forget-old-files", "I19"),
    (InjectedBug::IgnoreRoom, "ignore-room", "I19"),
    (InjectedBug::CountDrained, "count-drained", "I19"),
    (InjectedBug::CountLeaving, "count-leaving", "I19"),
    (InjectedBug::TrustOwnClock, "trust-own-clock", "I19"),
    (InjectedBug::SlowMeansDead, "slow-means-dead", "I20"),
    (InjectedBug::RepeatOffers, "repeat-offers", "once"),
    (InjectedBug::NoPatience, "no-patience", "I21"),
    (InjectedBug::MinorityJudges, "minority-judges", "I21"),
    (InjectedBug::KeepCopies, "keep-copies", "I22"),
    (InjectedBug::YoungestSurvives, "youngest-survives", "I23"),
    (InjectedBug::KeepLosersCheckpoint, "keep-losers-checkpoint", "I23"),
    (InjectedBug::FailAtOnce, "fail-at-once", "I23"),
    (InjectedBug::ForgetAbsent, "forget-absent", "I24"),
    (InjectedBug::ForgetDisplaced, "forget-displaced", "I23"),
    (InjectedBug::FeedBrokenNode, "feed-broken-node", "I25"),
    (InjectedBug::BlameAnyNode, "blame-any-node", "I25"),
    (InjectedBug::QuotaPerCoordinator, "quota-per-coordinator", "I26"),
    (InjectedBug::IgnorePriority, "ignore-priority", "I27"),
    (InjectedBug::NoQuotaTurn, "no-quota-turn", "I31"),
    (InjectedBug::MoveTurn, "move-turn", "I31"),
    (InjectedBug::RestartForgetsTime, "restart-forgets-time", "I29"),
    (InjectedBug::SnapshotHidesTime, "snapshot-hides-time", "I29"),
    (InjectedBug::ClockOrdersJobs, "clock-orders-jobs", "I29"),
];

#[cfg(debug_assertions)]
static INJECTED: AtomicU8 = AtomicU8::new(0);

/// Activates a bug in every core of this process.
#[cfg(debug_assertions)]
pub fn inject(bug: InjectedBug) {
    INJECTED.store(bug as u8, Ordering::Relaxed);
}

/// Whether this bug is active.
#[cfg(debug_assertions)]
pub fn is_injected(bug: InjectedBug) -> bool {
    INJECTED.load(Ordering::Relaxed) == bug as u8
}

/// Whether this bug is active. Always false in release builds.
#[cfg(not(debug_assertions))]
#[must_use]
pub const fn is_injected(_: InjectedBug) -> bool {
    false
}
