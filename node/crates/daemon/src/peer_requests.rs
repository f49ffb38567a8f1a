//! Requests from one node to another that do not use the log. Each has its own stream. Only members of the cluster can
//! send them, because the `net` crate rejects all others. They change nothing on disk, except that
//! [`PeerRequest::Removed`] is remembered, that [`PeerRequest::Receive`] adds to a job, that
//! [`PeerRequest::AppendToJournal`] adds to a journal, and that [`PeerRequest::Version`],
//! [`PeerRequest::Keeper`] and [`PeerRequest::FetchEarly`] can ask for a copy.
//! [`PeerRequest::Environment`] can ask to build or to pack a Python environment, and [`PeerRequest::Erase`] to erase.
//! `peer_server.rs` answers them. The values in them are defined in `peer_messages`.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::time::Duration;

use proto::history::log::VersionVector;
use proto::model::track::Tracked;
use proto::{AttemptId, CacheKey, ContentId, JobId, NodeId};
use rules::keeping::{Holding, Root};
use rules::storage::lease::LeaseResponse;
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::error::NodeError;
use crate::log_targets::JOBS_LOG_TARGET;
use crate::peer_messages::environments::{EnvironmentAnswer, EnvironmentQuestion};
use crate::peer_messages::files::FilesRequest;
use crate::peer_messages::keeper::{KeeperRequest, KeeperResponse};
use crate::peer_messages::payloads::{
    Addition, AppendOutcome, Archived, HeldRequest, HitRow, JournalAppend, OutsideCheck, RankQuestion, Receipt,
    Renewal, StorageNotices,
};
use crate::peer_messages::versions::{VersionRequest, VersionResponse};
use crate::peer_messages::{read_message, write_message};
use metrics::{Names, Page, PointRange, PointSelection};
use net::{BulkProtocol, BulkStream};

/// Maximum time to wait for a response.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// A request to another node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerRequest {
    /// Unused. It holds its place, because variants are sent by their numbers.
    Secrets(Vec<String>),
    /// Data points of a metric of an attempt that runs on the receiving node.
    Series {
        attempt: AttemptId,
        metric: String,
        cut: PointSelection,
    },
    /// Names of the metrics of an attempt that runs on the receiving node, starting after `after`.
    SeriesNames {
        attempt: AttemptId,
        after: String,
    },
    /// Unused, like [`Self::Secrets`].
    Held(HeldRequest),
    /// Requests the lease of a key, which the receiving node manages, for a process of the requesting node.
    Lease {
        key: CacheKey,
        number: u64,
        patience_ms: Option<u64>,
        wait_ms: u64,
    },
    /// These processes of the requesting node still hold their leases.
    Renew(Vec<Renewal>),
    /// A process of the requesting node has stored the result of the key, or has given up.
    Release {
        key: CacheKey,
        number: u64,
        stored: bool,
    },
    /// Which of these blobs the receiving node has.
    Having(Vec<ContentId>),
    /// The statistics of the cache on the receiving node.
    CacheHits,
    /// Whether the files of a job that ran on the receiving node are in an archive.
    Archived(JobId),
    /// The receiving node was removed from the cluster. It is disconnected afterwards.
    Removed,
    /// The current summary of an attempt that runs on the receiving node.
    Tracked(AttemptId),
    /// Number of second copies that the receiving node still has to make.
    CopiesPending,
    /// The entries of its own logs and of the sender's that the receiving node has on disk.
    Written,
    /// Like `Tracked`, but includes the latest lines of the attempt. With `files`, its artifacts are stored first.
    TrackedNow {
        attempt: AttemptId,
        files: bool,
    },
    /// The jobs that the receiving node prepares.
    Preparing,
    /// Like `Series`, for a range of steps or times.
    SeriesRange {
        attempt: AttemptId,
        metric: String,
        range: PointRange,
    },
    /// Data from an MLflow client, for an attempt of the receiving node.
    Receive {
        attempt: AttemptId,
        addition: Addition,
    },
    /// The next value of a counter that the receiving node manages.
    NextNumber {
        counter: [u8; 16],
        at_least: u64,
    },
    /// Entries for a journal that the receiving node orders.
    AppendToJournal(JournalAppend),
    /// Number of batches of this journal on the receiving node.
    JournalLength(String),
    Version(VersionRequest),
    Environment(EnvironmentQuestion),
    /// Files of an attempt that runs on the receiving node. The replies have a type of their own.
    Files(FilesRequest),
    /// The jobs whose files the receiving node cannot store.
    StorageNotices,
    /// Like `SeriesRange`, but for the means of sections.
    SeriesMeans {
        attempt: AttemptId,
        metric: String,
        range: PointRange,
    },
    /// The receiving node must erase what was deleted now.
    Erase,
    /// Unused, like [`Self::Secrets`].
    SecretNames,
    /// A question to a rank of a job on several nodes. The reply has a format of its own.
    Rank {
        attempt: AttemptId,
        question: RankQuestion,
    },
    Keeper(KeeperRequest),
    /// What the jobs of the receiving node fetch.
    Fetching,
    /// The nodes that could not prepare the jobs that the receiving node coordinates.
    Unfit,
    /// The attempt of a job that the receiving node coordinates, and its node.
    Placement(JobId),
    /// Whether data outside of a job is as it was, on the receiving node.
    CheckOutside(OutsideCheck),
    /// The resources of each attempt on the receiving node.
    Leases,
    /// The receiving node should fetch these outputs of a job from the sender now.
    FetchEarly(Vec<(ContentId, u64)>),
}

/// The response to a [`PeerRequest`]. It does not implement `Debug` outside of tests, because it can contain secrets.
#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
pub(crate) enum PeerResponse {
    /// Unused, like its request.
    Secrets(BTreeMap<String, String>),
    /// `None` if the attempt does not run there or does not have this metric.
    Series(Option<Page>),
    /// Some of the names. The type says whether there are more.
    SeriesNames(Names),
    Held(bool),
    /// What the process must do.
    Lease(LeaseResponse),
    /// For each blob, in the order of the request.
    Having(Vec<bool>),
    /// By project and user.
    CacheHits(Vec<HitRow>),
    /// Confirms a request that has no other response.
    Noted,
    Archived(Archived),
    /// Confirms that the node knows it was removed.
    Removed,
    /// `None` if the attempt does not run there or has reported nothing.
    Tracked(Option<Box<Tracked>>),
    CopiesPending(u64),
    /// For the logs of all starts of the node.
    Written(VersionVector),
    Preparing(Vec<JobId>),
    Received(Receipt),
    Number(u64),
    Appended(AppendOutcome),
    JournalLength(usize),
    Version(VersionResponse),
    Environment(EnvironmentAnswer),
    StorageNotices(Vec<(JobId, StorageNotices)>),
    /// Whether there was something to erase, or why that is not done.
    Erased(Result<bool, String>),
    SecretNames(Vec<String>),
    Keeper(KeeperResponse),
    Fetching(Vec<(JobId, api::job::JobFetch)>),
    Unfit(rules::scheduling::explain::UnfitNodes),
    Placement(Option<(AttemptId, NodeId)>),
    /// The first path that has changed.
    ChangedOutside(Option<String>),
    Leases(rules::scheduling::queue::Leases),
}

/// A request whose response has the type `R`.
pub(crate) struct PeerCall<R> {
    request: PeerRequest,
    read: fn(PeerResponse) -> Option<R>,
    limit: Duration,
}

/// Each row is a constructor of [`PeerCall`]: its signature, the request, the response, and the value in that.
macro_rules! calls {
    ($($name:ident($($arg:ident: $of:ty),*) -> $type:ty = $request:expr, $response:pat => $value:expr;)*) => {$(
        impl PeerCall<$type> {
            pub(crate) fn $name($($arg: $of),*) -> Self {
                use {PeerRequest as Q, PeerResponse as R};
                let read = |response| if let $response = response { Some($value) } else { None };
                Self { request: $request, read, limit: ANSWER_MAX }
            }
        }
    )*};
}

calls! {
    series(attempt: AttemptId, metric: String, cut: PointSelection) -> Option<Page> =
        Q::Series { attempt, metric, cut }, R::Series(it) => it;
    series_range(attempt: AttemptId, metric: String, range: PointRange) -> Option<Page> =
        Q::SeriesRange { attempt, metric, range }, R::Series(it) => it;
    series_means(attempt: AttemptId, metric: String, range: PointRange) -> Option<Page> =
        Q::SeriesMeans { attempt, metric, range }, R::Series(it) => it;
    series_names(attempt: AttemptId, after: String) -> Names =
        Q::SeriesNames { attempt, after }, R::SeriesNames(it) => it;
    tracked(attempt: AttemptId) -> Option<Box<Tracked>> = Q::Tracked(attempt), R::Tracked(it) => it;
    tracked_now(attempt: AttemptId, files: bool) -> Option<Box<Tracked>> =
        Q::TrackedNow { attempt, files }, R::Tracked(it) => it;
    receive(attempt: AttemptId, addition: Addition) -> Receipt = Q::Receive { attempt, addition }, R::Received(it) => it;
    lease(key: CacheKey, number: u64, patience_ms: Option<u64>, wait_ms: u64) -> LeaseResponse =
        Q::Lease { key, number, patience_ms, wait_ms }, R::Lease(it) => it;
    renew(renewals: Vec<Renewal>) -> () = Q::Renew(renewals), R::Noted => ();
    release(key: CacheKey, number: u64, stored: bool) -> () = Q::Release { key, number, stored }, R::Noted => ();
    cache_hits() -> Vec<HitRow> = Q::CacheHits, R::CacheHits(it) => it;
    having(blobs: Vec<ContentId>) -> Vec<bool> = Q::Having(blobs), R::Having(it) => it;
    archived(job: JobId) -> Archived = Q::Archived(job), R::Archived(it) => it;
    removed() -> () = Q::Removed, R::Removed => ();
    copies_pending() -> u64 = Q::CopiesPending, R::CopiesPending(it) => it;
    written() -> VersionVector = Q::Written, R::Written(it) => it;
    next_number(counter: [u8; 16], at_least: u64) -> u64 = Q::NextNumber { counter, at_least }, R::Number(it) => it;
    append_to_journal(append: JournalAppend) -> AppendOutcome = Q::AppendToJournal(append), R::Appended(it) => it;
    journal_length(name: String) -> usize = Q::JournalLength(name), R::JournalLength(it) => it;
    version(request: VersionRequest) -> VersionResponse = Q::Version(request), R::Version(it) => it;
    environment(question: EnvironmentQuestion) -> EnvironmentAnswer = Q::Environment(question), R::Environment(it) => it;
    storage_notices() -> Vec<(JobId, StorageNotices)> = Q::StorageNotices, R::StorageNotices(it) => it;
    erase() -> Result<bool, String> = Q::Erase, R::Erased(it) => it;
    preparing() -> Vec<JobId> = Q::Preparing, R::Preparing(it) => it;
    fetching() -> Vec<(JobId, api::job::JobFetch)> = Q::Fetching, R::Fetching(it) => it;
    unfit() -> rules::scheduling::explain::UnfitNodes = Q::Unfit, R::Unfit(it) => it;
    leases() -> rules::scheduling::queue::Leases = Q::Leases, R::Leases(it) => it;
    placement(job: JobId) -> Option<(AttemptId, NodeId)> = Q::Placement(job), R::Placement(it) => it;
    check_outside(check: OutsideCheck) -> Option<String> = Q::CheckOutside(check), R::ChangedOutside(it) => it;
    fetch_early(files: Vec<(ContentId, u64)>) -> () = Q::FetchEarly(files), R::Noted => ();
    disk_status() -> String = Q::Keeper(KeeperRequest::Status), R::Keeper(KeeperResponse::Json(it)) => it;
    frees(query: String) -> String = Q::Keeper(KeeperRequest::Frees(query)), R::Keeper(KeeperResponse::Json(it)) => it;
    wake_keeper() -> () = Q::Keeper(KeeperRequest::Wake), R::Keeper(KeeperResponse::Done) => ();
    check_files() -> () = Q::Keeper(KeeperRequest::Check), R::Keeper(KeeperResponse::Done) => ();
    take_files(job: JobId) -> () = Q::Keeper(KeeperRequest::Take(job)), R::Keeper(KeeperResponse::Done) => ();
    holdings(roots: Vec<Root>, verify: bool) -> Vec<Holding> =
        Q::Keeper(KeeperRequest::Holdings { roots, verify }), R::Keeper(KeeperResponse::Holdings(it)) => it;
    secret_copy(id: ContentId) -> Vec<u8> =
        Q::Keeper(KeeperRequest::Secret(id)), R::Keeper(KeeperResponse::Bytes(it)) => it;
    take_secret(id: ContentId) -> () = Q::Keeper(KeeperRequest::TakeSecret(id)), R::Keeper(KeeperResponse::Done) => ();
    damaged_bytes(id: ContentId, offset: u64) -> Vec<u8> =
        Q::Keeper(KeeperRequest::Damaged { id, offset }), R::Keeper(KeeperResponse::Bytes(it)) => it;
}

impl<R> PeerCall<R> {
    /// Replaces the time limit of [`ANSWER_MAX`].
    pub(crate) fn within(self, limit: Duration) -> Self {
        Self { limit, ..self }
    }

    /// An error is logged, so a caller that can do without the response may drop it.
    pub(crate) async fn send(self, context: &Context, node: NodeId) -> Result<R, PeerError> {
        let response = Box::pin(self.request.response(context, node));
        let read = async { (self.read)(response.await?).ok_or(PeerError::WrongResponse) };
        self.request.finish(node, self.limit, read).await
    }
}

/// Why a peer has given no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error(transparent)]
    Unreachable(#[from] net::BulkError),
    /// The peer is overloaded, shuts down, does not know the request, or cannot fulfil it.
    #[error("the node closed the stream without a response")]
    Refused,
    #[error("no response within {0:?}")]
    TimedOut(Duration),
    #[error("the response cannot be decoded: {0}")]
    Undecodable(io::Error),
    #[error("the response belongs to another kind of request")]
    WrongResponse,
    #[error("the stream has failed: {0}")]
    Stream(io::Error),
}

impl PeerError {
    fn of_reading(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::UnexpectedEof => Self::Refused,
            ErrorKind::InvalidData => Self::Undecodable(error),
            _ => Self::Stream(error),
        }
    }

    /// The error for a user who needs `what` from `node`.
    pub(crate) fn about(self, what: &str, node: &str) -> NodeError {
        NodeError::Unavailable(format!("{what} is on node {node}, which cannot be reached: {self}; see fnode status"))
    }
}

impl PeerRequest {
    /// Sends a request whose replies the caller reads itself. An error is logged.
    pub(crate) async fn open(&self, context: &Context, node: NodeId, limit: Duration) -> Result<BulkStream, PeerError> {
        self.finish(node, limit, self.write(context, node)).await
    }

    pub(crate) async fn write(&self, context: &Context, node: NodeId) -> Result<BulkStream, PeerError> {
        let mut stream = context.net.open_bulk(node, BulkProtocol::Ask).await?;
        write_message(&mut stream, self).await.map_err(PeerError::Stream)?;
        Ok(stream)
    }

    async fn response(&self, context: &Context, node: NodeId) -> Result<PeerResponse, PeerError> {
        read_message(&mut self.write(context, node).await?).await.map_err(PeerError::of_reading)
    }

    /// Limits the time of an exchange, and logs its failure.
    pub(crate) async fn finish<T>(
        &self,
        node: NodeId,
        limit: Duration,
        exchange: impl Future<Output = Result<T, PeerError>>,
    ) -> Result<T, PeerError> {
        let result = tokio::time::timeout(limit, exchange).await.unwrap_or(Err(PeerError::TimedOut(limit)));
        result.inspect_err(|error| {
            tracing::info!(target: JOBS_LOG_TARGET, peer = %node.short(), request = %self.kind(), %error, "a request has failed");
        })
    }

    /// The name of the variant, without its values.
    fn kind(&self) -> String {
        format!("{self:?}").chars().take_while(char::is_ascii_alphabetic).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer_messages::payloads::Cursor;
    use fixtures::attack::attack;
    use fixtures::golden::{Sample, check};

    fn written(word: &impl Serialize) -> Vec<u8> {
        let mut bytes = Vec::new();
        futures::executor::block_on(write_message(&mut bytes, word)).expect("writing to a Vec never fails");
        bytes
    }

    #[tokio::test]
    async fn a_failed_request_has_its_cause() {
        let read = async |mut bytes: &[u8]| read_message(&mut bytes).await.map_err(PeerError::of_reading);
        let call = PeerCall::copies_pending();
        for (response, value) in [(PeerResponse::CopiesPending(7), Some(7)), (PeerResponse::Number(7), None)] {
            assert_eq!((call.read)(read(&written(&response)).await.unwrap()), value);
        }
        assert!(matches!(read(&[]).await, Err(PeerError::Refused)));
        assert!(matches!(read(&written(&200_u8)).await, Err(PeerError::Undecodable(_))));
        let silent = call.request.finish::<()>(NodeId([1; 32]), Duration::ZERO, std::future::pending());
        assert!(matches!(silent.await, Err(PeerError::TimedOut(_))));
    }

    #[test]
    fn golden_ask() {
        let question = PeerRequest::Secrets(vec!["TOKEN".to_owned()]);
        let attempt = fixtures::samples::attempt();
        let points = PeerRequest::Series {
            attempt,
            metric: "loss".to_owned(),
            cut: PointSelection { after: 3, points: 500, every: true },
        };
        let asked = PeerRequest::SeriesNames { attempt, after: "loss".to_owned() };
        let held = PeerRequest::Held(HeldRequest::sample());
        let key = CacheKey([0xab; 32]);
        let lease = PeerRequest::Lease { key, number: 7, patience_ms: Some(70_000), wait_ms: 1_000 };
        let renew = PeerRequest::Renew(vec![(key, 7, true)]);
        let release = PeerRequest::Release { key, number: 7, stored: true };
        let samples =
            [("Secrets", &question), ("Series", &points), ("Held", &held), ("Removed", &PeerRequest::Removed)];
        let having = PeerRequest::Having(vec![fixtures::samples::content(0xcc)]);
        let range = PointRange { by_time: true, from: -1, to: 9, points: 500 };
        let archived = PeerRequest::Archived(attempt.job);
        let append = PeerRequest::AppendToJournal(JournalAppend {
            journal: "studies".to_owned(),
            after: Cursor { length: 2, last: 0xab },
            id: "first".to_owned(),
            user: "ada".to_owned(),
            entries: vec!["{}".to_owned()],
        });
        let more = [
            ("Archived", &archived),
            ("Having", &having),
            ("CacheHits", &PeerRequest::CacheHits),
            ("SeriesNames", &asked),
            ("Tracked", &PeerRequest::Tracked(attempt)),
            ("CopiesPending", &PeerRequest::CopiesPending),
            ("Written", &PeerRequest::Written),
            ("TrackedNow", &PeerRequest::TrackedNow { attempt, files: true }),
            ("Preparing", &PeerRequest::Preparing),
            ("SeriesRange", &PeerRequest::SeriesRange { attempt, metric: "loss".to_owned(), range }),
            ("Receive", &PeerRequest::Receive { attempt, addition: Addition::Lines("[]".to_owned()) }),
            ("NextNumber", &PeerRequest::NextNumber { counter: [1; 16], at_least: 3 }),
            ("AppendToJournal", &append),
            ("JournalLength", &PeerRequest::JournalLength("studies".to_owned())),
            ("Version", &PeerRequest::Version(VersionRequest::Holds(Vec::new()))),
            ("Environment", &PeerRequest::Environment(EnvironmentQuestion::List)),
            ("Files", &PeerRequest::Files(FilesRequest::Read { attempt, path: "loss.csv".to_owned(), offset: 7 })),
            ("StorageNotices", &PeerRequest::StorageNotices),
            ("SeriesMeans", &PeerRequest::SeriesMeans { attempt, metric: "loss".to_owned(), range }),
            ("Erase", &PeerRequest::Erase),
            ("SecretNames", &PeerRequest::SecretNames),
            ("Rank", &PeerRequest::Rank { attempt: fixtures::samples::attempt(), question: RankQuestion::ListPart }),
            ("Keeper", &PeerRequest::Keeper(KeeperRequest::Wake)),
            ("Fetching", &PeerRequest::Fetching),
            ("Unfit", &PeerRequest::Unfit),
            ("Placement", &PeerRequest::Placement(attempt.job)),
            (
                "CheckOutside",
                &PeerRequest::CheckOutside(OutsideCheck {
                    facts: (ContentId([7; 32]), 300),
                    python: "/home/ada".to_owned(),
                    user: "bob".to_owned(),
                }),
            ),
            ("Leases", &PeerRequest::Leases),
            ("FetchEarly", &PeerRequest::FetchEarly(vec![(ContentId([7; 32]), 300)])),
        ];
        let samples =
            [samples.as_slice(), &[("Lease", &lease), ("Renew", &renew), ("Release", &release)], &more].concat();
        let samples: Vec<Sample> = samples.iter().map(|(name, word)| Sample::new(name, word, written(word))).collect();
        check("node.PeerRequest", &samples);
    }

    #[test]
    fn golden_additions() {
        let end = Addition::End(proto::model::job::Ending::Stopped, 7);
        let additions = [
            ("Lines", Addition::Lines("[]".to_owned())),
            ("Resume", Addition::Resume),
            ("End", end),
            ("Publish", Addition::Publish),
        ];
        check("node.Addition", &additions.map(|(name, value)| Sample::new(name, &value, written(&value))));
        let receipts = [
            ("Stored", Receipt::Stored(None)),
            ("Refused", Receipt::Refused("no".to_owned())),
            ("NotReady", Receipt::NotReady),
        ];
        check("node.Receipt", &receipts.map(|(name, value)| Sample::new(name, &value, written(&value))));
    }

    #[test]
    fn golden_rank_questions() {
        use RankQuestion::{ListPart, Meeting, PartStored, StillFor, StorePart};
        let questions =
            [Meeting, StillFor, ListPart, StorePart, PartStored, RankQuestion::Sharing, RankQuestion::OpenFiles];
        check("node.RankQuestion", &fixtures::golden::sections(&questions, written));
    }

    #[test]
    fn golden_append_outcomes() {
        let outcomes = [AppendOutcome::Ordered(3), AppendOutcome::TryAgain, AppendOutcome::Refused("full".to_owned())];
        check("node.AppendOutcome", &fixtures::golden::sections(&outcomes, written));
    }

    #[test]
    fn golden_responses() {
        let attempt = fixtures::samples::attempt();
        let answer = PeerResponse::Secrets(BTreeMap::from([("TOKEN".to_owned(), "s3cret".to_owned())]));
        let text = proto::model::track::Scalar::Text("warm".to_owned());
        let point = metrics::Point { step: 3, at_unix_ms: 1_700_000_000_500, value: 0.25 };
        let page =
            PeerResponse::Series(Some(Page { points: vec![point], texts: BTreeMap::from([(0, text)]), count: 4 }));
        let names = PeerResponse::SeriesNames(Names { series: vec![("phase".to_owned(), 7)], has_more: true });
        let here = PeerResponse::Held(true);
        let lease = PeerResponse::Lease(LeaseResponse::Compute);
        let queued = PeerResponse::Archived(Archived::Queued {
            place: "s3://lab/x".to_owned(),
            why: Some("it is down".to_owned()),
        });
        let samples = [("Secrets", &answer), ("Series", &page), ("Held", &here), ("Removed", &PeerResponse::Removed)];
        let having = PeerResponse::Having(vec![true, false]);
        let row = HitRow { project: "vision".to_owned(), user: "ada".to_owned(), hits: 2, saved_ms: 180_000 };
        let hits = PeerResponse::CacheHits(vec![row]);
        let tracked =
            PeerResponse::Tracked(Some(Box::new(Tracked { revision: 7, summary: Default::default(), files: None })));
        let log = proto::history::entry::LogId { author: fixtures::samples::node(3), incarnation: 2 };
        let written_answer = PeerResponse::Written(VersionVector(BTreeMap::from([(log, 41)])));
        let more = [
            ("Archived", &queued),
            ("Having", &having),
            ("CacheHits", &hits),
            ("SeriesNames", &names),
            ("Tracked", &tracked),
            ("CopiesPending", &PeerResponse::CopiesPending(12)),
            ("Written", &written_answer),
            ("Preparing", &PeerResponse::Preparing(vec![attempt.job])),
            ("Received", &PeerResponse::Received(Receipt::Stored(None))),
            ("Number", &PeerResponse::Number(3)),
            ("Appended", &PeerResponse::Appended(AppendOutcome::Ordered(3))),
            ("JournalLength", &PeerResponse::JournalLength(3)),
            ("Version", &PeerResponse::Version(VersionResponse::Held)),
            ("Environment", &PeerResponse::Environment(EnvironmentAnswer::Busy)),
            ("StorageNotices", &PeerResponse::StorageNotices(vec![(attempt.job, StorageNotices::default())])),
            ("Erased", &PeerResponse::Erased(Ok(true))),
            ("SecretNames", &PeerResponse::SecretNames(vec!["TOKEN".to_owned()])),
            ("Keeper", &PeerResponse::Keeper(KeeperResponse::Done)),
            ("Fetching", &PeerResponse::Fetching(vec![(attempt.job, Default::default())])),
            ("Unfit", &PeerResponse::Unfit(BTreeMap::new())),
            ("Placement", &PeerResponse::Placement(None)),
            ("ChangedOutside", &PeerResponse::ChangedOutside(Some("/data/rows".to_owned()))),
            ("Leases", &PeerResponse::Leases(vec![(attempt, Default::default())])),
        ];
        let samples = [samples.as_slice(), &[("Lease", &lease), ("Noted", &PeerResponse::Noted)], &more].concat();
        let samples: Vec<Sample> = samples.iter().map(|(name, word)| Sample::new(name, word, written(word))).collect();
        check("node.PeerResponse", &samples);
    }

    #[test]
    fn invalid_requests_and_responses_do_no_harm() {
        let secrets = PeerRequest::Secrets(vec!["TOKEN".to_owned()]);
        for question in [secrets, PeerRequest::Held(HeldRequest::sample()), PeerRequest::Removed] {
            attack("PeerRequest", &written(&question), |mut bytes: &[u8]| {
                futures::executor::block_on(read_message::<PeerRequest>(&mut bytes)).is_ok() && bytes.is_empty()
            });
        }
        attack("PeerResponse", &written(&PeerResponse::Held(true)), |mut bytes: &[u8]| {
            futures::executor::block_on(read_message::<PeerResponse>(&mut bytes)).is_ok() && bytes.is_empty()
        });
    }
}
