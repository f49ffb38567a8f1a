//! What holds one node or one quota until when, and what is kept there for waiting jobs. Times are milliseconds from now.
//!
//! Kept room is never planned twice: the jobs for which it is kept fit side by side.

/// The end of what runs until somebody stops it, and the latest end of a job without a timeout.
pub const FOREVER: u64 = u64::MAX;
/// The earliest end of a running job.
pub(super) const SOON: u64 = 1;

/// The positions in [`Amounts`]. A node has one from `GPUS` on for each model of its cards.
pub(super) const CPUS: usize = 0;
pub(super) const MEMORY: usize = 1;
pub(super) const GPUS: usize = 2;

pub(super) type Amounts = [u64; 8];

/// When a job gives its room back.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct JobEnd {
    pub(super) expected: u64,
    /// By its timeout.
    pub(super) latest: u64,
    /// Whether only the age of the job says when it is expected to end.
    pub(super) is_guess: bool,
}

/// When a waiting job has its room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GapTimes {
    pub(super) expected: u64,
    /// By the timeouts of the jobs in its way.
    pub(super) latest: u64,
    /// Later jobs may use its room if they are expected to end within this time.
    pub(super) backfill: u64,
    /// The number of jobs in its way, and of those whose ends are guesses.
    pub(super) jobs: u64,
    pub(super) guesses: u64,
}

#[derive(Clone, Copy)]
pub(super) struct HeldAmounts {
    pub(super) amounts: Amounts,
    pub(super) end: JobEnd,
    pub(super) started_unix_ms: u64,
}

struct KeptAmounts {
    times: GapTimes,
    /// What the job is sure not to need.
    spare: Amounts,
}

pub(super) struct Timeline {
    pub(super) limit: Amounts,
    held: Vec<HeldAmounts>,
    /// The sum of `held`.
    load: Amounts,
    kept: Vec<KeptAmounts>,
    /// The sum of the needs of `kept`.
    wanted: Amounts,
}

pub(super) fn sum(one: &Amounts, other: &Amounts) -> Amounts {
    std::array::from_fn(|at| one[at].saturating_add(other[at]))
}

fn difference(one: &Amounts, other: &Amounts) -> Amounts {
    std::array::from_fn(|at| one[at].saturating_sub(other[at]))
}

fn is_within(part: &Amounts, all: &Amounts) -> bool {
    part.iter().zip(all).all(|(part, all)| part <= all)
}

impl JobEnd {
    pub(super) const fn at(time: u64) -> Self {
        Self { expected: time, latest: time, is_guess: false }
    }

    pub(super) fn later(self, other: Self) -> Self {
        let (expected, latest) = (self.expected.max(other.expected), self.latest.max(other.latest));
        Self { expected, latest, is_guess: self.is_guess || other.is_guess }
    }
}

impl GapTimes {
    /// The times of a job that needs both gaps.
    pub(super) fn and(self, other: Self) -> Self {
        Self {
            expected: self.expected.max(other.expected),
            latest: self.latest.max(other.latest),
            backfill: self.backfill.max(other.backfill),
            jobs: self.jobs + other.jobs,
            guesses: self.guesses + other.guesses,
        }
    }
}

impl KeptAmounts {
    /// Where timeouts promise a start, only a job with a timeout is sure to keep that promise.
    fn lets_backfill(&self, end: JobEnd) -> bool {
        end.expected <= self.times.backfill && end.latest <= self.times.latest
    }

    fn lend(&mut self, amounts: &Amounts, end: JobEnd) {
        if !self.lets_backfill(end) {
            self.spare = difference(&self.spare, amounts);
        }
    }
}

impl Timeline {
    pub(super) fn new(limit: Amounts) -> Self {
        Self { limit, held: Vec::new(), load: Amounts::default(), kept: Vec::new(), wanted: Amounts::default() }
    }

    /// Returns the position for [`Self::prolong`].
    pub(super) fn hold(&mut self, held: HeldAmounts) -> usize {
        self.kept.iter_mut().for_each(|kept| kept.lend(&held.amounts, held.end));
        self.load = sum(&self.load, &held.amounts);
        self.held.push(held);
        self.held.len() - 1
    }

    /// A further job shares what is held at this position.
    pub(super) fn prolong(&mut self, position: usize, end: JobEnd, started_unix_ms: u64) {
        let held = &mut self.held[position];
        self.kept.iter_mut().for_each(|kept| kept.lend(&held.amounts, end));
        (held.end, held.started_unix_ms) = (held.end.later(end), held.started_unix_ms.min(started_unix_ms));
    }

    pub(super) fn free(&self) -> Amounts {
        difference(&self.limit, &self.load)
    }

    pub(super) fn fits(&self, need: &Amounts) -> bool {
        is_within(need, &self.free())
    }

    /// Whether `need` fits beside the jobs that never end.
    pub(super) fn will_fit(&self, need: &Amounts) -> bool {
        let endless = self.held.iter().filter(|held| held.end.expected == FOREVER);
        is_within(need, &endless.fold(self.limit, |left, held| difference(&left, &held.amounts)))
    }

    /// What is free, and kept for no job.
    pub(super) fn unclaimed(&self) -> Amounts {
        difference(&self.free(), &self.wanted)
    }

    pub(super) fn keeps_room(&self) -> bool {
        !self.kept.is_empty()
    }

    /// Whether a job that takes `amounts` until `end` delays none for which room is kept.
    pub(super) fn admits(&self, amounts: &Amounts, end: JobEnd) -> bool {
        self.kept.iter().all(|kept| kept.lets_backfill(end) || is_within(amounts, &kept.spare))
    }

    /// The timeout with which [`Self::admits`] holds for a job that takes `amounts`. `None` if it needs none.
    pub(super) fn timeout_for(&self, amounts: &Amounts) -> Option<u64> {
        self.kept.iter().filter(|kept| !is_within(amounts, &kept.spare)).map(|kept| kept.times.backfill).min()
    }

    /// When `need` fits beside all that is kept. `None` if it never will. The jobs that have started from
    /// `backfilled_unix_ms` on leave no time for further ones, so there is only one round of backfill.
    pub(super) fn gap(&self, need: &Amounts, backfilled_unix_ms: u64) -> Option<GapTimes> {
        let times = self.first_fit(need, |held| held.end.expected);
        let of_earlier = |held: &HeldAmounts| {
            if held.started_unix_ms < backfilled_unix_ms || held.end.expected == FOREVER {
                held.end.expected
            } else {
                0
            }
        };
        (times.expected < FOREVER).then(|| GapTimes {
            latest: self.first_fit(need, |held| held.end.latest).expected,
            backfill: self.first_fit(need, of_earlier).expected,
            ..times
        })
    }

    /// Finds the expected time and the jobs in the way, if each job ends at `end_of`.
    fn first_fit(&self, need: &Amounts, end_of: impl Fn(&HeldAmounts) -> u64) -> GapTimes {
        let mut taken = sum(&self.load, &self.wanted);
        let lacks = |at: usize, taken: &Amounts| need[at] > 0 && taken[at].saturating_add(need[at]) > self.limit[at];
        let is_in_the_way = |held: &&HeldAmounts| (0..need.len()).any(|at| held.amounts[at] > 0 && lacks(at, &taken));
        let mut in_the_way = Vec::from_iter(self.held.iter().filter(is_in_the_way));
        in_the_way.sort_by_key(|held| end_of(held));
        let (mut ending, mut times) = (in_the_way.into_iter(), GapTimes::default());
        while (0..need.len()).any(|at| lacks(at, &taken)) {
            let Some(held) = ending.next() else { return GapTimes { expected: FOREVER, ..times } };
            taken = difference(&taken, &held.amounts);
            times.expected = end_of(held);
            times.jobs += 1;
            times.guesses += u64::from(held.end.is_guess);
        }
        times
    }

    /// Keeps `need` for a waiting job. What it will not need is spare only if timeouts say so.
    pub(super) fn keep(&mut self, need: &Amounts, times: GapTimes) {
        self.wanted = sum(&self.wanted, need);
        let staying = self.held.iter().filter(|held| times.latest == FOREVER || times.latest < held.end.latest);
        let taken = staying.fold(self.wanted, |taken, held| sum(&taken, &held.amounts));
        let mut spare = difference(&self.limit, &taken);
        if self.free()[MEMORY] < need[MEMORY] {
            // Jobs that ask for no memory use some too.
            spare[CPUS] = 0;
        }
        self.kept.push(KeptAmounts { times, spare });
    }
}
