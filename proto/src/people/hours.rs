//! What attempts have reserved and really used, by week. It is computed from the records of jobs, and not stored.

use crate::history::event::{Event, Mark};
use crate::history::record::{AttemptKey, AttemptRecord, GroupRecord, JobRecord};
use crate::model::job::GroupSpec;

pub const WEEK_MS: u64 = 7 * 24 * HOUR_MS;
const HOUR_MS: u64 = 3_600_000;
/// 1970 began three days after a Monday.
const MONDAY_SHIFT_MS: u64 = 3 * 24 * HOUR_MS;
/// With this many measurements, their mean is better than the total of the runner, which lacks processes that were
/// killed.
const SAMPLES_MIN: u64 = 12;
/// The CPU time of a shorter attempt is mostly the start of its process.
const MEASURED_MIN_MS: u64 = 1_000;

/// Hours of one CPU or of one GPU.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ResourceHours {
    pub reserved: f64,
    /// What reused jobs would have reserved.
    pub saved: f64,
    /// The part of `reserved` for which the use is known.
    measured: f64,
    used: f64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct JobHours {
    pub cpu: ResourceHours,
    pub gpu: ResourceHours,
}

impl ResourceHours {
    fn new(reserved: f64, used_share: Option<f64>) -> Self {
        let known = used_share.filter(|share| share.is_finite());
        Self {
            reserved,
            saved: 0.0,
            measured: known.map_or(0.0, |_| reserved),
            used: known.map_or(0.0, |share| share * reserved),
        }
    }

    /// The part of the reserved hours that was really used. `None` if nothing was measured.
    #[must_use]
    pub fn used_share(self) -> Option<f64> {
        (self.measured > 0.0).then(|| self.used / self.measured)
    }
}

impl JobHours {
    pub fn add(&mut self, other: Self) {
        for (sum, more) in [(&mut self.cpu, other.cpu), (&mut self.gpu, other.gpu)] {
            sum.reserved += more.reserved;
            sum.saved += more.saved;
            sum.measured += more.measured;
            sum.used += more.used;
        }
    }
}

/// The start of the week of a time: Monday, 00:00 UTC. Both are milliseconds since 1970.
#[must_use]
pub fn week_of(unix_ms: u64) -> u64 {
    unix_ms.saturating_sub(unix_ms.saturating_add(MONDAY_SHIFT_MS) % WEEK_MS)
}

/// The hours that a job has saved because it has reused another one, with the start of their week.
#[must_use]
pub fn saved_hours(spec: &GroupSpec, job: &JobRecord) -> Option<(u64, JobHours)> {
    let hours = crate::reuse::origin(job)?.1 as f64 / HOUR_MS as f64;
    let saved = |milli: f64| ResourceHours { saved: hours * milli / 1e3, ..ResourceHours::default() };
    let (cpu, gpu) = (saved(spec.requirement.cpu_milli.into()), saved(spec.requirement.gpu_milli() as f64));
    Some((week_of(job.outcome.as_ref()?.hlc.unix_ms), JobHours { cpu, gpu }))
}

fn lost_tag(epoch: u32, number: u32) -> String {
    format!("fnode=lost {epoch}.{number}")
}

/// If `event` gives an attempt up, the event that notes when. Its resources were reserved until then.
#[must_use]
pub fn lost_end_event(event: &Event, unix_ms: u64) -> Option<Event> {
    let Event::AttemptLost { attempt, .. } = event else { return None };
    let mark = Mark::Tagged { key: lost_tag(attempt.epoch, attempt.number), value: unix_ms.to_string() };
    Some(Event::Marked { job: attempt.job, mark })
}

/// When an attempt of the job with the record `job` was given up.
#[must_use]
pub fn lost_unix_ms(group: &GroupRecord, job: &JobRecord, attempt: AttemptKey) -> Option<u64> {
    let tag = lost_tag(attempt.epoch, attempt.number);
    job.marks.tags.get(&tag).or_else(|| group.marks.tags.get(&tag))?.1.as_ref()?.parse().ok()
}

/// The hours of an attempt between `since_unix_ms` and now, with the start of each week.
#[must_use]
pub fn hours_by_week(
    spec: &GroupSpec,
    (attempt, lost_unix_ms): (&AttemptRecord, Option<u64>),
    since_unix_ms: u64,
    now_unix_ms: u64,
) -> Vec<(u64, JobHours)> {
    let finished = attempt.finished.as_deref();
    let start = attempt.started_unix_ms.or(finished.map(|finished| finished.started_unix_ms));
    let Some(start) = start.filter(|&start| start > 0 && spec.external_process.is_none()) else { return Vec::new() };
    let metric = |name: &str| attempt.tracked.as_ref()?.summary.metrics.get(name).filter(|metric| metric.count > 0);
    let mean = |name: &str| metric(name).map(|metric| metric.sum.get() / metric.count as f64);
    let end = match finished {
        Some(finished) => finished.ended_unix_ms,
        None if attempt.is_running() => now_unix_ms,
        // Nobody has seen the end of a lost attempt.
        None => lost_unix_ms.or(metric("system/memory_bytes").map(|metric| metric.at_unix_ms)).unwrap_or(start),
    };
    let total = finished
        .filter(|it| it.usage.cpu_ms > 0 && end.saturating_sub(start) >= MEASURED_MIN_MS)
        .map(|it| it.usage.cpu_ms as f64 / (end - start) as f64);
    let sampled = mean("system/cpu");
    let has_many = metric("system/cpu").is_some_and(|metric| metric.count >= SAMPLES_MIN);
    let (cpus, gpus) = (f64::from(spec.requirement.cpu_milli) / 1e3, spec.requirement.gpu_milli() as f64 / 1e3);
    let cpu_share = if has_many { sampled } else { total.or(sampled) }.map(|used| used / cpus);
    let gpu_share = mean("system/gpu_percent").map(|percent| percent / 100.0);
    let (mut from, end, mut weeks) = (start.max(since_unix_ms), end.min(now_unix_ms), Vec::new());
    while from < end {
        let (week, until) = (week_of(from), end.min(week_of(from.saturating_add(WEEK_MS))));
        let hours = (until - from) as f64 / HOUR_MS as f64;
        let (cpu, gpu) = (ResourceHours::new(hours * cpus, cpu_share), ResourceHours::new(hours * gpus, gpu_share));
        weeks.push((week, JobHours { cpu, gpu }));
        from = until;
    }
    weeks
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::job::{Ending, LostReason};
    use crate::model::track::{MetricSummary, Scalar, Summary, Tracked};
    use crate::test_support::{ME, assert_near, job, record, with_outcome};
    use crate::test_support::{attempt, finished, spec};

    /// 2024-01-01.
    const MONDAY: u64 = 1_704_067_200_000;

    #[test]
    fn an_attempt_is_split_at_midnight_before_monday() {
        let (mut spec, mut end) = (spec(2_000), finished(attempt(7, 1, 1), Ending::Exited { code: 0 }));
        spec.requirement.gpus = 1;
        (end.started_unix_ms, end.ended_unix_ms, end.usage.cpu_ms) =
            (MONDAY - HOUR_MS, MONDAY + 3 * HOUR_MS, 2 * HOUR_MS);
        let record = AttemptRecord { finished: Some(Box::new(end)), ..AttemptRecord::default() };
        let seen =
            |since| {
                let weeks = hours_by_week(&spec, (&record, None), since, MONDAY + WEEK_MS).into_iter();
                Vec::from_iter(weeks.map(|(week, it)| {
                    (week, it.cpu.reserved, it.cpu.used_share(), it.gpu.reserved, it.gpu.used_share())
                }))
            };
        let second = (MONDAY, 6.0, Some(0.25), 3.0, None);
        assert_eq!(seen(0), [(MONDAY - WEEK_MS, 2.0, Some(0.25), 1.0, None), second]);
        assert_eq!(seen(MONDAY), [second]);
    }

    #[test]
    fn the_use_of_a_very_short_attempt_is_unknown() {
        let mut end = finished(attempt(7, 1, 1), Ending::Exited { code: 0 });
        (end.started_unix_ms, end.ended_unix_ms, end.usage.cpu_ms) = (MONDAY, MONDAY + 5, 1);
        let record = AttemptRecord { finished: Some(Box::new(end)), ..AttemptRecord::default() };
        assert!(hours_by_week(&spec(100), (&record, None), 0, MONDAY + HOUR_MS)[0].1.cpu.used_share().is_none());
    }

    #[test]
    fn a_running_attempt_counts_until_now_and_a_lost_one_does_not() {
        let running = AttemptRecord { started_unix_ms: Some(MONDAY), ..AttemptRecord::default() };
        assert_eq!(hours_by_week(&spec(1_000), (&running, None), 0, MONDAY + HOUR_MS)[0].1.cpu.reserved, 1.0);
        let lost = AttemptRecord { lost: Some(LostReason::NodeDown), ..running };
        assert!(hours_by_week(&spec(1_000), (&lost, None), 0, MONDAY + HOUR_MS).is_empty());
        let given_up = hours_by_week(&spec(1_000), (&lost, Some(MONDAY + HOUR_MS)), 0, MONDAY + WEEK_MS);
        assert_eq!(given_up[0].1.cpu.reserved, 1.0);
    }

    fn with_three_gpus() -> GroupSpec {
        let mut spec = spec(4_000);
        spec.requirement.gpus = 3;
        spec
    }

    #[test]
    fn a_sum_of_hours_weighs_each_share_by_its_measured_time() {
        let mut sum = JobHours::default();
        for (reserved, share) in [(2.0, Some(1.0)), (6.0, Some(0.5)), (5.0, None)] {
            sum.add(JobHours {
                gpu: ResourceHours { saved: 3.0, ..ResourceHours::new(reserved, share) },
                ..JobHours::default()
            });
        }
        assert_eq!(
            (sum.gpu.reserved, sum.gpu.saved, sum.gpu.used_share(), sum.cpu.used_share()),
            (13.0, 9.0, Some(0.625), None)
        );
    }

    #[test]
    fn a_reused_job_saves_the_hours_of_its_origin() {
        let success = Ending::Exited { code: 0 };
        let mut reused = with_outcome(
            record([(1, 1, ME, crate::test_support::ended(attempt(7, 1, 1), success.clone()))]),
            ME,
            success,
        );
        reused.outcome.as_mut().unwrap().hlc.unix_ms = MONDAY + 5;
        reused.fields = crate::model::fields::TaggedFields::of(&crate::model::fields::REUSED, &(job(6), 2 * HOUR_MS));
        let (week, hours) = saved_hours(&with_three_gpus(), &reused).unwrap();
        assert_eq!((week, hours.cpu.saved, hours.gpu.saved), (MONDAY, 8.0, 6.0));
    }

    #[test]
    fn twelve_samples_count_more_than_the_total_cpu_time() {
        for (count, cpu_ms, cpu_share) in [(12, 2 * HOUR_MS, 0.75), (11, 2 * HOUR_MS, 0.25), (11, 0, 0.75)] {
            let metric = |(name, mean): (&str, f64)| {
                (
                    name.to_owned(),
                    MetricSummary {
                        count,
                        sum: (mean * count as f64).into(),
                        ..MetricSummary::of(Scalar::Bool(true), 0, 0)
                    },
                )
            };
            let summary = Summary {
                metrics: [("system/cpu", 3.0), ("system/gpu_percent", 40.0)].map(metric).into(),
                ..Summary::default()
            };
            let mut end = crate::history::event::AttemptFinished::bare(
                attempt(7, 1, 1),
                Ending::Stopped,
                MONDAY,
                MONDAY + 2 * HOUR_MS,
            );
            end.usage.cpu_ms = cpu_ms;
            let attempt = AttemptRecord {
                finished: Some(Box::new(end)),
                tracked: Some(Box::new(Tracked { revision: 1, summary, files: None })),
                ..AttemptRecord::default()
            };
            let (_, hours) = hours_by_week(&with_three_gpus(), (&attempt, None), 0, MONDAY + WEEK_MS)[0];
            assert_eq!((hours.cpu.used_share(), hours.gpu.reserved), (Some(cpu_share), 6.0));
            assert_near(hours.gpu.used_share().unwrap(), 0.4, 1e-9);
        }
    }
}
