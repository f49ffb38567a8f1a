//! The life of an attempt, step by step. Every attempt takes all steps, and a step returns at once if the job does not
//! use its feature. They run in one task that may block, so the event loop (`lifecycle/`) only passes messages.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use exec::protocol::{Ended, JobOrder};
use futures::FutureExt as _;
use proto::AttemptId;
use proto::ending::SUCCESS;
use proto::history::record::Checkpoint;
use proto::model::job::StartFailure;
use tokio::sync::{mpsc, oneshot};

use crate::jobs::attempt::collected::Collected;
use crate::jobs::attempt::phases::PhaseTimes;
use crate::jobs::attempt::retries::until_stored;
use crate::jobs::attempt::{layout, masks};
use crate::jobs::checkpoints::{self, advice, earlier};
use crate::jobs::collect;
use crate::jobs::environments::{first, passing};
use crate::jobs::observe::{self, ObservedEnd};
use crate::jobs::results::used;
use crate::jobs::reuse::recording;
use crate::jobs::rounds::ending::RoundEnd;
use crate::jobs::tracks::imports;
use crate::jobs::{Jobs, LocalAttempt, prepare};

/// What an attempt tells the event loop.
pub(crate) enum AttemptUpdate {
    Prepared(AttemptId, Result<Box<JobOrder>, StartFailure>),
    /// The next job may have its resources.
    Vacated(AttemptId),
    /// A checkpoint has been stored.
    Saved(AttemptId, Checkpoint),
    /// The times are missing if an earlier daemon has prepared it.
    Collected(Collected, Option<PhaseTimes>),
}

pub(super) type Updates = mpsc::UnboundedSender<AttemptUpdate>;

/// What the event loop tells an attempt, once.
pub(super) enum AttemptEnd {
    /// It will not start, and leaves nothing.
    Cancelled,
    Ended {
        ended: Ended,
        /// For rank 0: where the endings of the others arrive.
        round_end: Option<oneshot::Receiver<RoundEnd>>,
    },
}

/// Between preparing and collecting, the runner has the process, and `running/watch.rs` observes it. Afterwards,
/// `lifecycle/remains.rs` removes the directory. An adopted attempt was prepared by an earlier daemon.
pub(super) async fn live(
    jobs: &Arc<Jobs>,
    run: &LocalAttempt,
    is_adopted: bool,
    end: oneshot::Receiver<AttemptEnd>,
    updates: &Updates,
) -> Option<()> {
    let mut times = PhaseTimes::default();
    let preparing = async {
        let bug = |_| Err(StartFailure::System("an internal error occurred while the job was prepared".to_owned()));
        let order = AssertUnwindSafe(prepare(jobs, run, &mut times)).catch_unwind().await.unwrap_or_else(bug);
        if order.as_ref().is_err_and(StartFailure::is_unmet_requirement) {
            discard(run);
        }
        updates.send(AttemptUpdate::Prepared(run.attempt, order.map(Box::new)))
    };
    let vacating = run.state.exited_in_doubt.notified().map(|()| vacate(jobs, run, updates));
    // Without the event loop, the attempt is left to the next daemon.
    let end = tokio::select! {
        biased;
        end = end => end.ok()?,
        Err(_) = preparing, if !is_adopted => return None,
        None = vacating, if !proto::image::has_image(&run.spec) => return None,
    };
    let AttemptEnd::Ended { ended, round_end } = end else {
        discard(run);
        return None;
    };
    let began = Instant::now();
    let collected = Box::pin(collect(jobs, run, &ended, round_end, updates)).await?;
    times.storing = began.elapsed();
    // A job that was cut off has had no time to end what it has started through a daemon.
    let may_have_remains =
        !matches!(ended.ending, proto::Ending::Exited { .. }) || prepare::tools::has_used_docker(run);
    run.context.blobs.note_end(&layout::work_dir(&run.context.home, run), may_have_remains);
    updates.send(AttemptUpdate::Collected(collected, (!is_adopted).then_some(times))).ok()
}

/// Removes what an attempt has that will not start. Blocks.
fn discard(run: &LocalAttempt) {
    layout::discard(run);
    masks::remove(&run.context.home, run.attempt);
}

async fn prepare(jobs: &Arc<Jobs>, run: &LocalAttempt, times: &mut PhaseTimes) -> Result<JobOrder, StartFailure> {
    prepare::check(run)?;
    passing::check_first(jobs, run).await?;
    let private = timed(&mut times.environment, prepare::JobValues::fetch(jobs, run)).await?;
    let mut env = private.secrets.clone();
    let secrets = exec::environment::BuildSecrets::new(env.clone());
    let inputs = timed(&mut times.files, prepare::files(jobs, run, &mut env)).await?;
    let given = private.given_to(run, &env);
    env.extend(timed(&mut times.environment, prepare::python(jobs, &given, secrets, private.python())).await?);
    env.extend(prepare::variables::of_gpus(jobs, run)?);
    timed(&mut times.files, prepare::workspace(jobs, run)).await?;
    env.extend(inputs.mount(run)?);
    prepare::hand_over(run)?;
    let mut order = timed(&mut times.environment, prepare::order(jobs, &private.given_to(run, &env), env)).await?;
    recording::begin(jobs, run, private.python(), &mut order);
    imports::before_start(run);
    used::begin(run, &order.start.env, || recording::inputs_of_environment(jobs, run));
    Ok(order)
}

/// The end is not reported before all files are stored, however long that takes. `None` if the node shuts down.
async fn collect(
    jobs: &Arc<Jobs>,
    run: &LocalAttempt,
    ended: &Ended,
    round_end: Option<oneshot::Receiver<RoundEnd>>,
    updates: &Updates,
) -> Option<Collected> {
    let used = used::end(run);
    checkpoints::put_aside(&run.context.home, run);
    let ObservedEnd { mut result, last_save } =
        observe::end(jobs, run, ended, round_end, || vacate(jobs, run, updates)).await?;
    first::compare_again(run).await;
    recording::note_limits(run, ended);
    advice::check_restart(run).await;
    let left = earlier::for_result(run).await;
    let work = layout::work_dir(&run.context.home, run);
    let store_files = || collect::store_files(jobs, run, &result, last_save, &left.outputs);
    let (outputs, checkpoint) =
        until_stored(run, ended, || run.context.blobs.with_differences(&work, store_files)).await;
    result.outputs = outputs;
    if let Some(checkpoint) = checkpoint {
        updates.send(AttemptUpdate::Saved(run.attempt, checkpoint)).ok()?;
        collect::await_copy(run, &result.ending, checkpoint).await;
    }
    let mut all = until_stored(run, ended, || collect::store_records(jobs, run, result.clone(), &left.artifacts)).await;
    recording::store(jobs, run, &mut all, !left.outputs.files.is_empty()).await;
    Some(Collected { used, ..all })
}

/// Passes the GPUs of a successful job on. A failure is judged first, because it may show that the node is broken.
/// Blocks. `None` if the node shuts down.
fn vacate(jobs: &Jobs, run: &LocalAttempt, updates: &Updates) -> Option<()> {
    if run.reservation.gpus.is_empty()
        || run.spec.round().len() > 1
        || observe::gpu_fault(jobs, run, &SUCCESS).is_some()
    {
        return Some(());
    }
    updates.send(AttemptUpdate::Vacated(run.attempt)).ok()
}

/// Adds the duration of a step to `sum`.
fn timed<T>(sum: &mut Duration, step: impl Future<Output = T>) -> impl Future<Output = T> {
    let began = Instant::now();
    Box::pin(step).inspect(move |_| *sum += began.elapsed())
}
