//! Counts requests for the status of a replica, and for the series in its job's track file.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use api::replica::{
    BATCH_BOUNDS, Histogram, LATENCY_BOUNDS_MS, ReplicaStatus, SERIES_ERRORS, SERIES_MEDIAN_MS, SERIES_P99_MS,
    SERIES_PREDICTION, SERIES_REQUESTS,
};
use api::service::TrafficInfo;

/// Number of seconds for which details are kept.
const SECONDS_KEPT: u64 = 60;
/// Number of seconds over which the number of requests is averaged.
const LOAD_SECONDS: u64 = 5;

/// What happened in a period.
#[derive(Default)]
struct Period {
    errors: u64,
    latency: Histogram,
    /// The number of requests, integrated over time.
    request_seconds: f64,
}

impl Period {
    fn record(&mut self, is_error: bool, latency_ms: f64) {
        self.errors += u64::from(is_error);
        self.latency.record(&LATENCY_BOUNDS_MS, latency_ms);
    }
}

pub(crate) struct Traffic {
    /// The fields that are counted directly.
    pub(crate) totals: ReplicaStatus,
    started: Instant,
    /// The last change of the number of requests.
    changed: Instant,
    /// Seconds in which something happened, by their number since the start.
    seconds: VecDeque<(u64, Period)>,
    unreported: Period,
    /// Sum and number of the numeric predictions that are not reported yet.
    predictions: (f64, u64),
}

impl Traffic {
    pub(crate) fn new(now: Instant) -> Self {
        let (totals, seconds, unreported) = Default::default();
        Self { totals, started: now, changed: now, seconds, unreported, predictions: (0.0, 0) }
    }

    pub(crate) fn set_ready(&mut self, now: Instant) {
        *self = Self { totals: ReplicaStatus { ready: true, ..self.totals.clone() }, ..Self::new(now) };
    }

    /// Records that a request has arrived (1) or has ended (-1).
    pub(crate) fn change_requests(&mut self, now: Instant, change: i32) {
        self.integrate(now);
        self.totals.requests = self.totals.requests.saturating_add_signed(change);
    }

    fn integrate(&mut self, now: Instant) {
        let elapsed = now.duration_since(self.changed).min(Duration::from_secs(LOAD_SECONDS));
        let request_seconds = f64::from(self.totals.requests) * elapsed.as_secs_f64();
        self.changed = now;
        self.second(now).request_seconds += request_seconds;
    }

    fn second(&mut self, now: Instant) -> &mut Period {
        let number = now.duration_since(self.started).as_secs();
        if self.seconds.back().is_none_or(|(last, _)| *last < number) {
            self.seconds.retain(|(old, _)| old + SECONDS_KEPT > number);
            self.seconds.push_back((number, Period::default()));
        }
        let last = self.seconds.len() - 1;
        &mut self.seconds[last].1
    }

    pub(crate) fn record_response(&mut self, now: Instant, status: u16, latency: Duration) {
        let counts = &mut self.totals.responses;
        match status {
            429 => counts.full += 1,
            500.. => counts.server_errors += 1,
            400.. => counts.client_errors += 1,
            _ => counts.ok += 1,
        }
        let latency_ms = latency.as_secs_f64() * 1e3;
        self.totals.latency.record(&LATENCY_BOUNDS_MS, latency_ms);
        self.unreported.record(status >= 500, latency_ms);
        self.second(now).record(status >= 500, latency_ms);
    }

    pub(crate) fn record_batch(&mut self, rows: u32) {
        self.totals.batch_rows.record(&BATCH_BOUNDS, f64::from(rows));
    }

    pub(crate) fn record_predictions(&mut self, sum: f64, count: u32) {
        if count > 0 && sum.is_finite() {
            self.predictions = (self.predictions.0 + sum, self.predictions.1 + u64::from(count));
        }
    }

    pub(crate) fn status(&mut self, now: Instant) -> ReplicaStatus {
        let mut status = self.totals.clone();
        if status.requests > 0 {
            self.integrate(now);
        } else if status.background == 0 {
            status.idle_ms = u64::try_from(now.duration_since(self.changed).as_millis()).unwrap_or(u64::MAX);
        }
        let age = now.duration_since(self.started);
        let last = |seconds: u64| self.seconds.iter().filter(move |(number, _)| number + seconds > age.as_secs());
        // The current second is not complete.
        let length = |seconds: u64| age.as_secs_f64().min(seconds as f64 - 1.0 + age.as_secs_f64().fract()).max(1.0);
        status.mean_requests =
            last(LOAD_SECONDS).map(|(_, period)| period.request_seconds).sum::<f64>() / length(LOAD_SECONDS);
        let mut minute = Period::default();
        for (_, period) in last(SECONDS_KEPT) {
            minute.errors += period.errors;
            minute.latency.add(&period.latency);
        }
        status.last_minute = TrafficInfo {
            requests_per_s: minute.latency.count() as f64 / length(SECONDS_KEPT),
            errors_per_s: minute.errors as f64 / length(SECONDS_KEPT),
            median_ms: minute.latency.quantile(&LATENCY_BOUNDS_MS, 0.5),
            p99_ms: minute.latency.quantile(&LATENCY_BOUNDS_MS, 0.99),
        };
        status.ready &= !status.draining;
        status
    }

    /// Lines for the track file about the time since the last call. Empty if there were no requests.
    pub(crate) fn take_series(&mut self, unix_s: f64) -> String {
        let (period, (sum, count)) = (std::mem::take(&mut self.unreported), std::mem::take(&mut self.predictions));
        let mut lines = String::new();
        if period.latency.count() == 0 {
            return lines;
        }
        for (name, value) in [
            (SERIES_REQUESTS, Some(period.latency.count() as f64)),
            (SERIES_ERRORS, Some(period.errors as f64)),
            (SERIES_MEDIAN_MS, period.latency.quantile(&LATENCY_BOUNDS_MS, 0.5)),
            (SERIES_P99_MS, period.latency.quantile(&LATENCY_BOUNDS_MS, 0.99)),
            (SERIES_PREDICTION, Some(sum / count as f64)),
        ] {
            if let Some(value) = value.filter(|value| value.is_finite()) {
                let _ = writeln!(lines, "{}", serde_json::json!(["m", name, value, null, unix_s]));
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_minute_forgets_and_the_totals_do_not() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut traffic = Traffic::new(start);
        traffic.change_requests(at(0), 1);
        traffic.record_response(at(2), 500, Duration::from_secs(2));
        traffic.change_requests(at(2), -1);
        let status = traffic.status(at(4));
        assert_eq!((status.mean_requests, status.last_minute.errors_per_s, status.idle_ms), (0.5, 0.25, 2_000));
        let status = traffic.status(at(70));
        assert_eq!((status.last_minute, status.responses.server_errors), (TrafficInfo::default(), 1));
    }
}
