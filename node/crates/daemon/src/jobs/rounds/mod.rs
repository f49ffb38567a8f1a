//! The attempts on this node that are ranks of a job on several nodes. The core starts and stops them together.
//!
//! `meeting.rs` tells them where to meet, `watch.rs` finds a round that hangs, and `ending.rs` lets rank 0 collect what
//! the others leave. `checkpoints/parts.rs` joins their saves. This file has their questions to each other.

pub(crate) mod ending;
pub(crate) mod meeting;
pub(crate) mod watch;

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use net::BulkProtocol;
use proto::AttemptId;
use proto::core_io::Run;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::jobs::Jobs;
use crate::jobs::checkpoints::parts;
use crate::peer_messages::payloads::RankQuestion;
use crate::peer_messages::write_message;
use crate::peer_requests::PeerRequest;
use crate::spawn;

const ANSWER_MAX: Duration = Duration::from_secs(20);
/// A part of a checkpoint may have a hundred gigabytes.
const STORING_MAX: Duration = Duration::from_secs(3_600);
/// Maximum size of an answer. The largest is the listing of a directory.
pub(crate) const ANSWER_BYTES_MAX: u64 = 256 << 20;

/// What this daemon knows about one rank.
#[derive(Default)]
pub(crate) struct RankNotes {
    meeting: std::sync::OnceLock<meeting::Meeting>,
    activity: Mutex<watch::RankActivity>,
}

/// Whether the attempt is rank 0 of a round.
pub(crate) fn is_first(run: &Run) -> bool {
    !run.spec.round().is_empty() && run.attempt.node_rank() == 0
}

/// Asks the node of another rank in the round of `run`. `None` if it has no answer. The answer is JSON, and ends with
/// the stream.
pub(crate) async fn ask<T: DeserializeOwned>(jobs: &Jobs, run: &Run, rank: usize, question: RankQuestion) -> Option<T> {
    let asked = async {
        let node = *run.spec.round().get(rank)?;
        let mut stream = jobs.context.net.open_bulk(node, BulkProtocol::Ask).await.ok()?;
        write_message(&mut stream, &PeerRequest::Rank { attempt: run.attempt.of_rank(rank), question }).await.ok()?;
        let mut answer = Vec::new();
        stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await.ok()?;
        serde_json::from_slice(&answer).ok()
    };
    let limit = if question == RankQuestion::StorePart { STORING_MAX } else { ANSWER_MAX };
    let is_connected = || run.spec.round().get(rank).is_some_and(|&node| jobs.context.net.remote_addr(node).is_some());
    let gone = async {
        while is_connected() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        answer = tokio::time::timeout(limit, asked) => answer.ok().flatten(),
        () = gone => None,
    }
}

/// Answers a question about an attempt of this node.
pub(crate) async fn respond(
    jobs: Arc<Jobs>,
    attempt: AttemptId,
    question: RankQuestion,
    stream: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let answer = move || {
        let running = || jobs.running().into_iter().find(|run| run.attempt == attempt);
        let json = match question {
            RankQuestion::Meeting => serde_json::to_vec(&meeting::of_first(&jobs, attempt)?),
            RankQuestion::StillFor => serde_json::to_vec(&watch::still_for(&jobs, attempt).as_secs()),
            RankQuestion::ListPart => serde_json::to_vec(&parts::list_own(&jobs, &*running()?)?),
            RankQuestion::StorePart => serde_json::to_vec(&parts::store_own(&jobs, &*running()?)),
            RankQuestion::PartStored => serde_json::to_vec(&parts::rename_marker(&jobs, &*running()?)),
        };
        json.ok()
    };
    stream.write_all(&spawn::blocking(answer).await.ok().flatten().unwrap_or_default()).await?;
    stream.shutdown().await
}
