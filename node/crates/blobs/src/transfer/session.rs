//! The execution of one fetch, in one task. It either follows another receiver, as [`proto::chain`] advises, or asks
//! the providers according to a plan. It changes between the two whenever the advice changes.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::NodeId;
use proto::chain::{Advice, REPORT_EVERY_MS, Report};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::download::Download;
use super::fetch::{FetchError, OpenStream, Patience, ProviderFailure, StopCause};
use super::plan::{FetchPlan, Outcome, Provider, Work};
use super::receive::ProviderStream;
use crate::threads::{joined, lock};

/// Maximum number of times that a failed stream is opened again before its provider is given up.
const REOPEN_MAX: u32 = 3;
/// Maximum number of consecutive `Busy` responses before a provider is given up.
const BUSY_MAX: u32 = 20;
/// Maximum time to wait for advice. The providers are asked until it comes.
const ADVICE_MAX: Duration = Duration::from_secs(1);
/// A source is avoided for this time after its first failure, and four times as long after each further one.
const AVOID_MIN: Duration = Duration::from_secs(3);
/// A fetch that will end within this number of reports keeps its source.
const LAST_REPORTS: u64 = 5;
/// Interval between two looks at the rate of a request.
const JUDGE_EVERY: Duration = Duration::from_millis(50);

pub(crate) struct Session<'a, O> {
    download: &'a Arc<Download>,
    opener: &'a O,
    patience: Patience,
    providers: &'a [NodeId],
    /// The receivers that have nothing more for this one, or have failed: since when and how long they are avoided.
    avoided: Mutex<BTreeMap<NodeId, (Instant, Duration)>>,
    needs_advice: Notify,
}

/// What is kept between two requests on one stream to a provider.
struct Contact<S> {
    stream: Option<ProviderStream<S>>,
    breaks: u32,
    refusals: u32,
}

impl<'a, O: OpenStream> Session<'a, O> {
    pub(crate) fn new(download: &'a Arc<Download>, opener: &'a O, patience: Patience, providers: &'a [NodeId]) -> Self {
        Self { download, opener, patience, providers, avoided: Mutex::default(), needs_advice: Notify::new() }
    }

    /// Ends when the download is complete, or when no provider is left.
    pub(crate) async fn run(&self) -> Result<(), FetchError> {
        let (sender, advice) = watch::channel(None);
        tokio::select! {
            never = self.report(sender) => match never {},
            result = self.obey(advice) => result,
        }
    }

    async fn report(&self, current: watch::Sender<Option<Advice>>) -> Infallible {
        let mut left_before = 0_u64;
        loop {
            let (bytes_left, avoided) = (self.download.progress().bytes_left(), self.avoided());
            let ends_soon = bytes_left / LAST_REPORTS < left_before.saturating_sub(bytes_left);
            left_before = bytes_left;
            let new = self.opener.advise(self.download.key, Report { bytes_left, avoided }).await;
            let has_failed = |old: &Advice| old.source.is_some_and(|node| self.avoided().contains(&node));
            let is_outdated = |old: &Advice| old.source != new.source && (!ends_soon || has_failed(old));
            if current.borrow().as_ref().is_none_or(is_outdated) {
                current.send_replace(Some(new));
            }
            let _ = timeout(Duration::from_millis(REPORT_EVERY_MS), self.needs_advice.notified()).await;
        }
    }

    async fn obey(&self, mut advice: watch::Receiver<Option<Advice>>) -> Result<(), FetchError> {
        let _ = timeout(ADVICE_MAX, advice.changed()).await;
        let mut last_source = None;
        loop {
            let Advice { source, receivers } = advice.borrow_and_update().clone().unwrap_or_default();
            let (key, left) = (self.download.key.short(), self.download.progress().bytes_left());
            tracing::debug!(key, left, source = source.map(|node| node.short()), "fetching");
            let Some(source) = source.filter(|node| !self.avoided().contains(node)) else {
                tokio::select! {
                    result = self.ask_providers(last_source, &receivers) => return result,
                    _ = advice.changed() => continue,
                }
            };
            last_source = Some(source);
            let followed = tokio::select! {
                followed = self.follow(source) => followed,
                _ = advice.changed() => continue,
            };
            match followed {
                Err(StopCause::Local(error)) => return Err(error.into()),
                _ if self.download.is_complete() => return Ok(()),
                ended => {
                    tracing::debug!(%source, ?ended, "leaving a source");
                    self.avoid(source, ended.is_ok());
                }
            }
            self.needs_advice.notify_one();
            let _ = timeout(ADVICE_MAX, advice.changed()).await;
        }
    }

    fn avoided(&self) -> BTreeSet<NodeId> {
        lock(&self.avoided).iter().filter(|(_, (since, time))| since.elapsed() < *time).map(|(&node, _)| node).collect()
    }

    fn avoid(&self, source: NodeId, is_final: bool) {
        let mut avoided = lock(&self.avoided);
        let time = avoided.get(&source).map_or(AVOID_MIN, |(_, before)| before.saturating_mul(4));
        avoided.insert(source, (Instant::now(), if is_final { Duration::MAX } else { time }));
    }

    async fn open(&self, node: NodeId) -> Result<ProviderStream<O::Stream>, ProviderFailure> {
        ProviderStream::open(self.opener, node, self.download.clone(), self.patience).await
    }

    /// Ends when `source` has nothing more to send.
    async fn follow(&self, source: NodeId) -> Result<(), StopCause> {
        let (mut stream, mut before) = (self.open(source).await?, None);
        while !self.download.is_complete() && before != Some(self.download.fetched()) {
            before = Some(self.download.fetched());
            stream = stream.follow().await?;
        }
        Ok(())
    }

    fn plan(&self, last_source: Option<NodeId>, receivers: &[NodeId]) -> FetchPlan {
        let mut seen = BTreeSet::new();
        let nodes = last_source.iter().chain(self.providers).filter(|&&node| seen.insert(node));
        let providers = nodes.map(|&node| Provider::new(node, self.opener.is_far(node), receivers.contains(&node)));
        let work = Work::all(&self.download.missing()).into_iter().filter_map(|work| self.download.rest_of(work));
        FetchPlan::new(work.collect(), providers.collect())
    }

    async fn ask_providers(&self, last_source: Option<NodeId>, receivers: &[NodeId]) -> Result<(), FetchError> {
        let plan = &Mutex::new(self.plan(last_source, receivers));
        let (mut contacts, mut failures, mut requests) =
            (BTreeMap::<NodeId, Vec<_>>::new(), Vec::new(), FuturesUnordered::new());
        loop {
            while let Some((node, work)) = lock(plan).take(self.opener.streams_max()) {
                let mut contact = contacts.get_mut(&node).and_then(Vec::pop).unwrap_or(Contact {
                    stream: None,
                    breaks: 0,
                    refusals: 0,
                });
                requests.push(async move { (node, self.perform(plan, node, &mut contact, work).await, contact) });
            }
            match requests.next().await {
                Some((node, Ok(()), contact)) => contacts.entry(node).or_default().push(contact),
                Some((node, Err(StopCause::Provider(failure)), _)) => {
                    tracing::debug!(%node, %failure, "giving up a provider");
                    if failures.iter().all(|(failed, _)| *failed != node) {
                        failures.push((node, failure));
                    }
                }
                Some((_, Err(StopCause::Local(error)), _)) => return Err(error.into()),
                None => break,
            }
        }
        if !self.download.is_complete() {
            // An interrupted transfer may have written the last piece of a blob.
            let download = self.download.clone();
            joined(tokio::task::spawn_blocking(move || download.finish_whole())).await?;
        }
        let missing: Vec<_> = self.download.missing().iter().map(|wanted| wanted.id).collect();
        if missing.is_empty() { Ok(()) } else { Err(FetchError::Unavailable { missing, failures }) }
    }

    /// Executes one request, and settles it. After an error, the provider is given up.
    async fn perform(
        &self,
        plan: &Mutex<FetchPlan>,
        node: NodeId,
        contact: &mut Contact<O::Stream>,
        work: Work,
    ) -> Result<(), StopCause> {
        let (arrived, began, open) = (Arc::new(AtomicU64::new(0)), Instant::now(), contact.stream.take());
        let bytes = || arrived.load(Ordering::Relaxed);
        let request = async {
            let stream = if let Some(stream) = open { stream } else { self.open(node).await? };
            stream.request(work.clone(), arrived.clone()).await.map(Some)
        };
        let gives_way = || {
            let mut plan = lock(plan);
            plan.is_surplus(node, bytes(), self.download.is_followed())
                || plan.is_too_slow(&work, bytes(), began.elapsed())
        };
        let too_slow = async {
            while self.opener.is_paced() || !gives_way() {
                sleep(JUDGE_EVERY).await;
            }
        };
        let ended = tokio::select! { ended = request => ended, () = too_slow => Ok(None) };
        let outcome = match ended {
            Ok(Some(stream)) => {
                // Streams to the many nodes without the blobs would use up their limits.
                (contact.stream, contact.refusals) = ((bytes() > 0).then_some(stream), 0);
                Ok(Outcome::Served)
            }
            Ok(None) => Ok(Outcome::Interrupted),
            Err(StopCause::Provider(ProviderFailure::Busy)) if contact.refusals < BUSY_MAX => {
                contact.refusals += 1;
                sleep(self.patience.busy).await;
                Ok(Outcome::Interrupted)
            }
            Err(StopCause::Provider(ProviderFailure::Stream(_))) if contact.breaks < REOPEN_MAX => {
                contact.breaks += 1;
                Ok(Outcome::Interrupted)
            }
            Err(cause) => Err(cause),
        };
        let rest = self.download.rest_of(work);
        lock(plan).settle(node, *outcome.as_ref().unwrap_or(&Outcome::Failed), rest, bytes(), began.elapsed());
        outcome.map(drop)
    }
}
