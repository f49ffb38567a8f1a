//! Counts the requests of each service, and writes metrics in the text format of Prometheus.

use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use api::replica::{BATCH_BOUNDS, Histogram, LATENCY_BOUNDS_MS};
use hyper::StatusCode;
use proto::NodeId;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::targets::GatewayTarget;
use super::upload::UPLOADS_MAX;

/// Maximum number of unanswered copies for the shadow revision of a service.
const SHADOWS_MAX: usize = 64;
const STATUS_MAX: Duration = Duration::from_secs(1);
/// HTTP defines no higher status.
const STATUS_CODES: usize = 600;

/// The responses of one revision.
pub(super) struct Counters {
    by_status: [AtomicU64; STATUS_CODES],
    by_latency: [AtomicU64; LATENCY_BOUNDS_MS.len() + 1],
    micros: AtomicU64,
}

/// What a gateway keeps about a service while its routes change.
pub(super) struct ServiceStats {
    /// Requests that ended without a replica.
    pub(super) unrouted: Arc<Counters>,
    pub(super) shadows: Arc<Semaphore>,
    pub(super) uploads: Arc<Semaphore>,
    waiting: AtomicU64,
    repetitions: AtomicU64,
}

/// Counts a request that waits for a replica.
pub(super) struct WaitingRequest(Arc<ServiceStats>);

/// A page of metrics. Samples can be added in any order.
#[derive(Default)]
pub struct Exposition(BTreeMap<&'static str, String>);

type Labels<'a> = &'a [(&'a str, &'a str)];

impl Counters {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            by_status: [const { AtomicU64::new(0) }; STATUS_CODES],
            by_latency: [const { AtomicU64::new(0) }; LATENCY_BOUNDS_MS.len() + 1],
            micros: AtomicU64::new(0),
        })
    }

    pub(super) fn record(&self, status: StatusCode, took: Duration) {
        let ms = took.as_secs_f64() * 1e3;
        self.by_status[usize::from(status.as_u16()).min(STATUS_CODES - 1)].fetch_add(1, Relaxed);
        self.by_latency[LATENCY_BOUNDS_MS.partition_point(|&bound| bound < ms)].fetch_add(1, Relaxed);
        self.micros.fetch_add(took.as_micros() as u64, Relaxed);
    }

    fn write(&self, page: &mut Exposition, labels: Labels<'_>) {
        for (code, count) in self.by_status.iter().map(|count| count.load(Relaxed)).enumerate() {
            // A rate needs the zero before the first error.
            if count > 0 || matches!(code, 200 | 500 | 503) {
                let code = code.to_string();
                let labels = [labels, &[("code", code.as_str())]].concat();
                page.counter("fnode_service_requests_total", "Responses of this gateway.", &labels, count);
            }
        }
        let counts = self.by_latency.iter().map(|count| count.load(Relaxed)).collect();
        let latency = Histogram { counts, sum: self.micros.load(Relaxed) as f64 / 1e6 };
        let bounds = LATENCY_BOUNDS_MS.map(|ms| ms / 1e3);
        page.histogram("fnode_service_request_seconds", "Time until the response starts.", labels, &bounds, &latency);
    }
}

impl ServiceStats {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            unrouted: Counters::new(),
            shadows: Arc::new(Semaphore::new(SHADOWS_MAX)),
            uploads: Arc::new(Semaphore::new(UPLOADS_MAX)),
            waiting: AtomicU64::new(0),
            repetitions: AtomicU64::new(0),
        })
    }

    pub(super) fn waiting(&self) -> u64 {
        self.waiting.load(Relaxed)
    }

    pub(super) fn count_repetition(&self) {
        self.repetitions.fetch_add(1, Relaxed);
    }
}

impl WaitingRequest {
    pub(super) fn new(stats: Arc<ServiceStats>) -> Self {
        stats.waiting.fetch_add(1, Relaxed);
        Self(stats)
    }
}

impl Drop for WaitingRequest {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Relaxed);
    }
}

/// Adds the requests of this gateway, and the queues of the replicas on the node `me`. So sums over all nodes are right.
pub(super) async fn write(page: &mut Exposition, targets: &[Arc<GatewayTarget>], me: NodeId) {
    let mut statuses = JoinSet::new();
    for target in targets {
        let (service, stats) = (("service", target.name()), &target.stats);
        stats.unrouted.write(page, &[service, ("version", "none")]);
        let (waiting, repetitions) = (stats.waiting.load(Relaxed), stats.repetitions.load(Relaxed));
        page.gauge("fnode_service_waiting", "Requests that wait for a ready replica.", &[service], waiting);
        page.counter("fnode_service_repeats_total", "Requests that were sent again.", &[service], repetitions);
        for (number, counters) in &target.counters {
            counters.write(page, &[service, ("version", number.to_string().as_str())]);
        }
        for revision in &target.revisions {
            let version = revision.number.to_string();
            let labels = [service, ("version", version.as_str())];
            let requests: u32 = revision.replicas.iter().map(|replica| replica.requests()).sum();
            page.gauge("fnode_service_in_progress", "Requests of this gateway in replicas.", &labels, requests);
            let here: Vec<_> = revision.replicas.iter().filter(|replica| replica.worker == me).cloned().collect();
            page.gauge("fnode_service_replicas", "Ready replicas on this node.", &labels, here.len());
            for replica in here {
                let key = (target.name().to_owned(), version.clone());
                statuses
                    .spawn(async move { Some((key, tokio::time::timeout(STATUS_MAX, replica.status()).await.ok()??)) });
            }
        }
    }
    let mut sums: BTreeMap<(String, String), (u64, Histogram)> = BTreeMap::new();
    for (key, status) in statuses.join_all().await.into_iter().flatten() {
        let (queued, batches) = sums.entry(key).or_default();
        *queued += u64::from(status.queued);
        batches.add(&status.batch_rows);
    }
    for ((service, version), (queued, batches)) in &sums {
        let labels = [("service", service.as_str()), ("version", version.as_str())];
        page.gauge("fnode_service_queue", "Requests that wait for a worker on this node.", &labels, queued);
        page.histogram(
            "fnode_service_batch_size",
            "Rows in the batches on this node.",
            &labels,
            &BATCH_BOUNDS,
            batches,
        );
    }
}

impl Exposition {
    pub fn gauge(&mut self, name: &'static str, help: &str, labels: Labels<'_>, value: impl Display) {
        sample(self.family(name, "gauge", help), name, labels, value);
    }

    pub fn counter(&mut self, name: &'static str, help: &str, labels: Labels<'_>, value: u64) {
        sample(self.family(name, "counter", help), name, labels, value);
    }

    fn histogram(&mut self, name: &'static str, help: &str, labels: Labels<'_>, bounds: &[f64], values: &Histogram) {
        let (text, mut total) = (self.family(name, "histogram", help), 0_u64);
        for (bucket, bound) in bounds.iter().map(f64::to_string).chain(["+Inf".to_owned()]).enumerate() {
            total = total.saturating_add(values.counts.get(bucket).copied().unwrap_or(0));
            sample(text, &format!("{name}_bucket"), &[labels, &[("le", bound.as_str())]].concat(), total);
        }
        sample(text, &format!("{name}_sum"), labels, values.sum);
        sample(text, &format!("{name}_count"), labels, total);
    }

    fn family(&mut self, name: &'static str, kind: &str, help: &str) -> &mut String {
        self.0.entry(name).or_insert_with(|| format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"))
    }

    #[must_use]
    pub fn into_text(self) -> String {
        self.0.into_values().collect()
    }
}

fn sample(text: &mut String, name: &str, labels: Labels<'_>, value: impl Display) {
    let escaped = |value: &str| value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    let labels: Vec<String> = labels.iter().map(|(name, value)| format!("{name}=\"{}\"", escaped(value))).collect();
    let _ = if labels.is_empty() {
        writeln!(text, "{name} {value}")
    } else {
        writeln!(text, "{name}{{{}}} {value}", labels.join(","))
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_grouped_and_buckets_are_cumulative() {
        let mut page = Exposition::default();
        page.gauge("a", "A.", &[("name", "x\"\n")], 1);
        page.histogram("b", "B.", &[], &[0.5], &Histogram { counts: vec![2, 1], sum: 1.5 });
        page.gauge("a", "A.", &[], 2);
        let expected = "# HELP a A.\n# TYPE a gauge\na{name=\"x\\\"\\n\"} 1\na 2\n# HELP b B.\n# TYPE b histogram\n\
                        b_bucket{le=\"0.5\"} 2\nb_bucket{le=\"+Inf\"} 3\nb_sum 1.5\nb_count 3\n";
        assert_eq!(page.into_text(), expected);
    }
}
