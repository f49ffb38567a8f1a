//! Gives the ranks of a round one directory: on the file system of the lab, or that of rank 0 (`exec::share`). See
//! `docs/design/shared-directory.md`.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use exec::place::ROOT;
use exec::protocol::StartOrder;
use exec::session::{OWN_PROGRAM, SessionFrame, SessionOrder};
use exec::share::{self, DIRECTORIES, MARKS};
use futures::future::join_all;
use net::BulkProtocol;
use proto::model::job::StartFailure;
use proto::model::sharing::{SharingMethod, SharingOffer, choose_method, wants_sharing};
use proto::{AttemptId, JobRole};
use rules::effects::core_io::Run;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, copy_bidirectional_with_sizes};
use tokio::net::UnixStream;

use crate::error::system;
use crate::jobs::attempt::layout::{INPUTS_LINK, attempt_dir, is_mounted, note_in_log, shared_dir, sharing_link};
use crate::jobs::attempt::processes::{ProcessOrigin, SocketPeer};
use crate::jobs::attempt::ranks::{ask, until};
use crate::jobs::{Jobs, LocalAttempt};
use crate::peer_messages::payloads::RankQuestion;
use crate::peer_messages::write_message;
use crate::spawn;
use local::home::Home;

const RETRY_AFTER: Duration = Duration::from_millis(50);
const NO_NAMESPACE: &str = "its jobs have no mount namespace, which inputs need; run fnode doctor there";
const BUFFER_BYTES: usize = 256 << 10;

/// The directory of a round on the file system of the lab, as this node sees it.
fn in_lab(jobs: &Jobs, attempt: AttemptId) -> Option<PathBuf> {
    Some(jobs.programs.shared_directory.as_ref()?.join(attempt.of_rank(0).file_name()))
}

/// What this rank can do. `None` until [`agree`] has found that out. Blocks.
pub(super) fn offer(jobs: &Jobs, attempt: AttemptId) -> Option<SharingOffer> {
    let mut offer = jobs.storing.of(attempt).rank.offer.get()?.clone();
    offer.sees_lab &= in_lab(jobs, attempt).is_some_and(|dir| dir.is_dir());
    Some(offer)
}

/// Blocks.
fn examine(jobs: &Jobs, run: &LocalAttempt, is_fixed: bool) -> SharingOffer {
    let (spec, account) = (&run.spec, run.user().map(|user| user.account));
    let is_step = matches!(spec.role, JobRole::Step { .. }) || spec.options.names_earlier_jobs();
    let finds_inputs = is_fixed || (spec.inputs.is_none() && !is_step);
    let obstacle = if !finds_inputs {
        Some(NO_NAMESPACE.to_owned())
    } else if proto::image::has_image(spec) {
        Some("a container needs the file system of the lab; name it in the setting shared_directory".to_owned())
    } else {
        share::try_mount(account.as_ref()).err().map(|error| error.to_string())
    };
    if let Some(dir) = in_lab(jobs, run.attempt).filter(|_| run.attempt.node_rank() == 0) {
        // A node that has restarted may begin the same attempt again.
        let _ = job_files::remove_tree(&dir);
        let mode = if account.is_some() { 0o711 } else { job_files::OWN };
        let made =
            note(&run.context.home, run.attempt, &dir).and_then(|()| fs::DirBuilder::new().mode(mode).create(&dir));
        if let Err(error) = made {
            note_in_log(run, &format!("cannot create {}: {error}; check the setting shared_directory", dir.display()));
        }
    }
    SharingOffer { node: run.context.name.clone(), sees_lab: finds_inputs, obstacle }
}

/// The first step of each rank. Rank 0 returns how the round shares its directory, and has then called [`begin`].
pub(crate) async fn agree(
    jobs: &Arc<Jobs>,
    run: &LocalAttempt,
    is_fixed: bool,
) -> Result<Option<SharingMethod>, StartFailure> {
    if !wants_sharing(&run.spec) {
        return Ok(None);
    }
    fs::create_dir_all(attempt_dir(&run.context.home, run.attempt)).map_err(|error| system(&error))?;
    let shared = (jobs.clone(), run.clone());
    let own =
        spawn::blocking(move || examine(&shared.0, &shared.1, is_fixed)).await.map_err(|it| system(&it.into()))?;
    run.state.rank.offer.get_or_init(|| own);
    if run.attempt.node_rank() > 0 {
        return Ok(None);
    }
    let offer_of = |rank| until(move || ask::<SharingOffer>(run, rank, RankQuestion::Sharing));
    let others = join_all((1..run.spec.round().len()).map(offer_of)).await;
    let offers: Vec<SharingOffer> = offer(jobs, run.attempt).into_iter().chain(others).collect();
    let method = choose_method(&offers);
    if let Some(unused) = in_lab(jobs, run.attempt).filter(|_| method != Ok(SharingMethod::Lab)) {
        let _ = (fs::remove_dir(&unused), fs::remove_file(sharing_link(&run.context.home, run.attempt)));
        if let Some(blind) = offers.iter().find(|it| !it.sees_lab && it.obstacle.as_deref() != Some(NO_NAMESPACE)) {
            note_in_log(
                run,
                &format!("the setting shared_directory is not used, because {} does not see it", blind.node),
            );
        }
    }
    match method {
        Ok(method) => begin(jobs, run, method).map(|()| Some(method)),
        Err(why) if run.spec.options.shared_directory.is_some() => Err(StartFailure::System(why)),
        Err(why) => {
            note_in_log(run, &format!("warning: each node has its own copy of the directory, because {why}"));
            Ok(None)
        }
    }
}

fn note(home: &Home, attempt: AttemptId, dir: &Path) -> io::Result<()> {
    let link = sharing_link(home, attempt);
    let _ = fs::remove_file(&link);
    fs::create_dir_all(home.shared()).and_then(|()| symlink(dir, link))
}

/// Notes where the shared directory is, and makes the places at which it is mounted.
pub(super) fn begin(jobs: &Jobs, run: &LocalAttempt, method: SharingMethod) -> Result<(), StartFailure> {
    let own = attempt_dir(&run.context.home, run.attempt);
    let lab = in_lab(jobs, run.attempt).filter(|_| method == SharingMethod::Lab);
    let make = || {
        let dir = lab.as_ref().unwrap_or(&own);
        note(&run.context.home, run.attempt, dir)?;
        if lab.is_some() {
            DIRECTORIES.iter().try_for_each(|name| fs::create_dir_all(own.join(name)))?;
        }
        fs::create_dir_all(dir.join(MARKS))?;
        let user = run.user().filter(|_| run.attempt.node_rank() == 0);
        user.map_or(Ok(()), |user| crate::jobs::accounts::give(&dir.join(MARKS), &user.account))
    };
    make().map_err(|error| system(&error))
}

/// Whether a rank must prepare its inputs for a shared directory. A higher rank learns the method only when its files
/// are ready, so it goes by what it has offered.
pub(crate) fn is_expected(jobs: &Jobs, run: &LocalAttempt) -> bool {
    if run.attempt.node_rank() == 0 {
        return shared_dir(&run.context.home, run).is_some();
    }
    let Some(mut offer) = run.state.rank.offer.get().cloned() else { return false };
    // Rank 0 may not have made the directory yet.
    offer.sees_lab &= in_lab(jobs, run.attempt).is_some();
    choose_method(&[offer]).is_ok()
}

/// Makes the `link` to an input lead to the copy of whichever node follows it.
pub(crate) fn keep_local(home: &Home, run: &Run, link: &Path) -> io::Result<()> {
    let target = link.read_link()?;
    let Some((all, name)) = shared_dir(home, run).and(target.parent().zip(target.file_name())) else { return Ok(()) };
    // All inputs are in one directory, so an earlier one may have made this link.
    let _ = symlink(all, attempt_dir(home, run.attempt).join(INPUTS_LINK));
    fs::remove_file(link).and_then(|()| symlink(Path::new(ROOT).join(INPUTS_LINK).join(name), link))
}

/// Lets the process of a finished `order` see the shared directory.
pub(crate) fn apply(jobs: &Jobs, run: &LocalAttempt, order: &mut StartOrder) {
    let home = &run.context.home;
    let Some(shared) = shared_dir(home, run) else { return };
    let (own, is_fixed) = (attempt_dir(home, run.attempt), order.cwd.starts_with(ROOT));
    let (from, to) = if is_fixed { (shared.as_path(), Path::new(ROOT)) } else { (own.as_path(), shared.as_path()) };
    let text = |dir: &Path, name| dir.join(name).display().to_string();
    for word in order.env.values_mut().chain(&mut order.command) {
        *word = DIRECTORIES.iter().fold(word.clone(), |word, name| word.replace(&text(from, *name), &text(to, *name)));
    }
    order.cwd = to.join("work");
    order.env.insert(share::MARKS_VARIABLE.to_owned(), text(to, MARKS));
    let (name, value) = if is_mounted(home, run) {
        (share::KEY_VARIABLE, jobs.programs.tokens.share_key(run.attempt))
    } else if is_fixed && !proto::image::has_image(&run.spec) {
        (share::LAB_VARIABLE, shared.display().to_string())
    } else {
        return;
    };
    order.env.insert(name.to_owned(), value);
    let (rank, nodes) = (run.attempt.node_rank().to_string(), run.spec.round().len().to_string());
    let program = if is_fixed { OWN_PROGRAM.to_owned() } else { jobs.programs.exe.display().to_string() };
    order.command.splice(..0, [program, share::COMMAND.to_owned(), rank, nodes]);
}

/// Connects to the main process of the rank `own`, for the rank `from`. The error is `ConnectionRefused` if that
/// process does not run, or has given up the other rank.
pub(crate) async fn connect(jobs: &Arc<Jobs>, own: AttemptId, from: AttemptId) -> io::Result<UnixStream> {
    let key = jobs.programs.tokens.share_key(own);
    let stream = UnixStream::connect(share::socket_path(&key)).await?;
    match jobs.origin(&SocketPeer::of(&stream)?).await {
        ProcessOrigin::Job(job) if job.id == own.job => introduce(stream, from, key).await,
        _ => Err(io::ErrorKind::PermissionDenied.into()),
    }
}

async fn introduce<S: AsyncRead + AsyncWrite + Unpin>(mut stream: S, from: AttemptId, key: String) -> io::Result<S> {
    SessionFrame::Open(SessionOrder::to_directory(Some(from), key)).write(&mut stream).await?;
    match SessionFrame::read(&mut stream).await? {
        SessionFrame::Ready => Ok(stream),
        SessionFrame::Refused(_) => Err(io::ErrorKind::ConnectionRefused.into()),
        _ => Err(io::ErrorKind::NotConnected.into()),
    }
}

/// Keeps a session between a higher rank and rank 0 open, until the task is aborted.
pub(crate) async fn keep_connected(jobs: Arc<Jobs>, run: LocalAttempt) {
    while run.attempt.node_rank() > 0 && is_mounted(&run.context.home, &run) {
        if let Err(error) = pass_on(&jobs, &run).await {
            tracing::trace!(attempt = %run.attempt, %error, "the shared directory has no connection");
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

async fn pass_on(jobs: &Arc<Jobs>, run: &LocalAttempt) -> io::Result<()> {
    let stream = run.context.net.open_bulk(run.spec.round()[0], BulkProtocol::Session).await;
    let (mut stream, inside) = (stream.map_err(io::Error::other)?, connect(jobs, run.attempt, run.attempt.of_rank(0)));
    write_message(&mut stream, &run.attempt.job).await?;
    match introduce(stream, run.attempt, String::new()).await {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => inside.await?.write_u64(share::ABSENT).await,
        first => {
            copy_bidirectional_with_sizes(&mut first?, &mut inside.await?, BUFFER_BYTES, BUFFER_BYTES).await.map(drop)
        }
    }
}

/// Removes the shared directories of attempts whose own directories are gone. Blocks.
pub(crate) fn remove_unused(home: &Home) {
    let names = fs::read_dir(home.shared()).into_iter().flatten().flatten().map(|entry| entry.file_name());
    for attempt in names.filter_map(|name| AttemptId::from_file_name(name.to_str()?)) {
        let link = sharing_link(home, attempt);
        let remove = || attempt.node_rank() > 0 || link.read_link().and_then(job_files::remove_tree).is_ok();
        if matches!(attempt_dir(home, attempt).try_exists(), Ok(false)) && (remove() || !link.exists()) {
            let _ = fs::remove_file(&link);
        }
    }
}
