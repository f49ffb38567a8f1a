//! Lets the nodes that fetch the same files find each other. They all choose the same node of their site as the
//! tracker, and report to it. It answers with [`proto::chain`], and keeps nothing that the next one could not learn.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use proto::chain::{Advice, Chain, Report};
use proto::{ContentId, NodeId};
use tokio::time::timeout;

use super::BlobLink;
use super::site::Site;
use crate::peer_messages::{read_message, write_message};
use crate::spawn::{self, lock};
use net::{BulkError, BulkProtocol, BulkStream};

/// Maximum time for the answer of a tracker. The next node then takes its place.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// The stream of a receiver is closed after this time without a report.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The largest missing blob and the fields of a [`Report`]. The response has the fields of an [`Advice`].
type ChainRequest = (ContentId, u64, BTreeSet<NodeId>);

/// The chains of which this node is the tracker, with the times at which they began.
#[derive(Default)]
pub(super) struct Chains(Mutex<BTreeMap<ContentId, (Instant, Chain)>>);

/// The place of a node in one of these chains. The node leaves when this value is dropped.
struct ChainPlace<'a> {
    chains: &'a Chains,
    key: ContentId,
    node: NodeId,
}

/// The connection of one fetch to its tracker.
#[derive(Default)]
pub(super) struct TrackerClient<'a> {
    key: Option<ContentId>,
    /// The possible trackers. The first one is in use.
    candidates: Vec<NodeId>,
    /// Trackers that have failed, and answer again.
    returned: Arc<Mutex<Vec<NodeId>>>,
    stream: Option<BulkStream>,
    local: Option<ChainPlace<'a>>,
}

impl ChainPlace<'_> {
    fn advise(&self, report: Report) -> Advice {
        let mut chains = lock(&self.chains.0);
        let (began, chain) = chains.entry(self.key).or_insert_with(|| (Instant::now(), Chain::default()));
        chain.advise(began.elapsed().as_millis() as u64, self.node, report)
    }
}

impl Drop for ChainPlace<'_> {
    fn drop(&mut self) {
        let mut chains = lock(&self.chains.0);
        chains.entry(self.key).and_modify(|(_, chain)| chain.leave(self.node));
        chains.retain(|_, (_, chain)| !chain.is_empty());
    }
}

impl<'a> TrackerClient<'a> {
    /// Reports to the first node of `site` that answers.
    pub(super) async fn advise(&mut self, link: &'a BlobLink, site: &Site, key: ContentId, report: Report) -> Advice {
        let me = link.net.local();
        if self.key != Some(key) {
            *self = Self { key: Some(key), candidates: site.trackers(me, key), ..Self::default() };
        }
        let in_use = self.candidates.first().copied();
        let returned = std::mem::take(&mut *lock(&self.returned));
        if !returned.is_empty() {
            let answers = |node: &NodeId| self.candidates.contains(node) || returned.contains(node);
            self.candidates = site.trackers(me, key).into_iter().filter(answers).collect();
        }
        if self.candidates.first().copied() != in_use {
            self.stream = None;
            self.local = None;
        }
        let request: ChainRequest = (key, report.bytes_left, report.avoided.clone());
        while let Some(&tracker) = self.candidates.first().filter(|&&node| node != me) {
            if let Ok(Some(advice)) = timeout(ANSWER_MAX, self.ask(link, tracker, &request)).await {
                return advice;
            }
            self.candidates.remove(0);
            self.await_return(link, tracker);
        }
        self.local.get_or_insert_with(|| ChainPlace { chains: &link.chains, key, node: me }).advise(report)
    }

    /// The other receivers may still use `tracker`, and two chains would share the links of the holders.
    fn await_return(&self, link: &BlobLink, tracker: NodeId) {
        let (net, returned) = (link.net.clone(), Arc::downgrade(&self.returned));
        spawn::task(async move {
            loop {
                tokio::time::sleep(ANSWER_MAX).await;
                let opened = net.open_bulk(tracker, BulkProtocol::Chain).await;
                let Some(returned) = returned.upgrade() else { return };
                match opened {
                    Ok(_) => {
                        lock(&returned).push(tracker);
                        return;
                    }
                    Err(BulkError::UnsupportedProtocol) => return,
                    Err(_) => {}
                }
            }
        });
    }

    async fn ask(&mut self, link: &BlobLink, tracker: NodeId, request: &ChainRequest) -> Option<Advice> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => link.net.open_bulk(tracker, BulkProtocol::Chain).await.ok()?,
        };
        write_message(&mut stream, request).await.ok()?;
        let (source, receivers) = read_message(&mut stream).await.ok()?;
        self.stream = Some(stream);
        Some(Advice { source, receivers })
    }
}

impl BlobLink {
    /// Answers the reports of one fetch of `node`, until it closes the stream.
    pub(crate) async fn serve_chain(&self, node: NodeId, mut stream: BulkStream) -> io::Result<()> {
        let mut place = None;
        loop {
            let (key, bytes_left, avoided): ChainRequest = timeout(IDLE_MAX, read_message(&mut stream)).await??;
            let place = place.get_or_insert_with(|| ChainPlace { chains: &self.chains, key, node });
            let Advice { source, receivers } = place.advise(Report { bytes_left, avoided });
            write_message(&mut stream, &(source, receivers)).await?;
        }
    }
}
