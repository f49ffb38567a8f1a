//! When a rank starts its command, and when it ends. No command starts before all ranks have mounted, and rank 0 serves
//! its files until all commands have ended.
//!
//! | frame | from rank 0 | to rank 0 |
//! | --- | --- | --- |
//! | `Input` | the paths of its directories | |
//! | `Ready` | all have mounted | this rank has mounted |
//! | `Signal` | it must stop | |
//! | `Errors` | | a line for the log |
//! | `Exit` | it has noted the end | the command has ended |

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::rc::Rc;
use std::time::Duration;

use rustix::process::Signal;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::task::{LocalSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::link::Link;
use super::listener::listen;
use super::mount::{FileProgram, has_lock, start_client, start_server};
use super::program::{self, Flag};
use super::{MARKS_VARIABLE, say};
use crate::session::{SessionFrame, plain};

/// If rank 0 must stop, the other nodes usually signal their ranks within this time. A second signal could disturb a save.
const TERM_DELAY: Duration = Duration::from_secs(2);
/// Time for which a rank that ends because of another one waits to be stopped by its node. It is then not the cause.
const STOP_PATIENCE: Duration = Duration::from_secs(15);
/// The kernel releases files after their process has ended. Only then does `sshfs` remove those that were deleted.
const RELEASE_TIME: Duration = Duration::from_millis(50);
const LOOK_FOR_LOCKS_EVERY: Duration = Duration::from_millis(100);

/// What one rank knows about another.
#[derive(Default)]
struct Peer {
    link: Link,
    directories: OnceCell<Vec<PathBuf>>,
    has_directories: Flag,
    is_ready: Flag,
    is_stopping: Flag,
    has_ended: Flag,
    is_gone: Flag,
}

impl Peer {
    /// Also returns where its connections must go.
    fn start(
        tasks: &LocalSet,
        (program, local): (FileProgram, UnixStream),
        must_stop: Flag,
    ) -> (Rc<Self>, mpsc::Sender<UnixStream>) {
        let (peer, (sender, connections)) = (Rc::<Self>::default(), mpsc::channel(1));
        let own = peer.clone();
        tasks.spawn_local(async move {
            own.link.run(local, connections, &must_stop, |frame| own.on_frame(frame)).await;
            drop(program);
            own.is_gone.set();
        });
        (peer, sender)
    }

    fn on_frame(&self, frame: SessionFrame) {
        match frame {
            SessionFrame::Input(json) => {
                self.directories.get_or_init(|| serde_json::from_slice(&json).unwrap_or_default());
                self.has_directories.set();
            }
            SessionFrame::Ready => self.is_ready.set(),
            SessionFrame::Signal(_) => self.is_stopping.set(),
            SessionFrame::Errors(line) => say(&String::from_utf8_lossy(&line)),
            SessionFrame::Exit(_) if !self.has_ended.is_set() => {
                self.link.send(&frame);
                self.has_ended.set();
            }
            _ => {}
        }
    }

    async fn wait(&self, event: &Flag) -> io::Result<()> {
        tokio::select! {
            biased;
            () = event.wait() => Ok(()),
            () = self.is_gone.wait() => Err(io::Error::other(
                "the shared directory has lost its connection to another rank; see fnode job show"
            )),
        }
    }
}

/// The directory of the job, its checkpoint directory if that is elsewhere, and the directory of the marks.
fn directories() -> io::Result<Vec<PathBuf>> {
    let work = std::env::current_dir()?;
    let others = ["FNODE_CHECKPOINT_DIR", MARKS_VARIABLE].into_iter().filter_map(std::env::var_os);
    let others = others.filter_map(|path| Path::new(&path).canonicalize().ok()).filter(|it| !it.starts_with(&work));
    Ok([work.clone()].into_iter().chain(others).collect())
}

/// The life of rank 0.
pub(super) async fn serve(nodes: usize, command: &[OsString]) -> io::Result<ExitStatus> {
    let (tasks, must_stop, directories) = (LocalSet::new(), Flag::of_termination()?, directories()?);
    let (mut peers, mut servers, mut links, has_started) = (Vec::new(), Vec::new(), BTreeMap::new(), Flag::default());

    for rank in 1..nodes {
        let server = start_server()?;
        servers.push(server.0.process);
        let (peer, connections) = Peer::start(&tasks, server, must_stop.clone());
        peer.link.send(&SessionFrame::Input(serde_json::to_vec(&directories)?));
        links.insert(rank, connections);
        peers.push(peer);
    }
    listen(links, has_started.clone())?;
    let (stopped, others) = (must_stop.clone(), peers.clone());
    tasks.spawn_local(async move {
        stopped.wait().await;
        others.iter().for_each(|peer| peer.link.send(&SessionFrame::Signal(libc::SIGTERM as u8)));
    });
    let life = async {
        for peer in &peers {
            peer.wait(&peer.is_ready).await?;
        }
        peers.iter().for_each(|peer| peer.link.send(&SessionFrame::Ready));
        has_started.set();
        let mut ended = program::run(command, &directories[0], &servers, || must_stop.is_set()).await;
        if ended.as_ref().is_ok_and(ExitStatus::success) || must_stop.is_set() {
            for peer in &peers {
                ended = peer.wait(&peer.has_ended).await.and(ended);
            }
        }
        ended
    };
    tasks.run_until(life).await
}

/// The life of a higher rank.
pub(super) async fn mount(rank: usize, command: &[OsString]) -> io::Result<ExitStatus> {
    let (tasks, must_stop, directories) = (LocalSet::new(), Flag::of_termination()?, directories()?);
    let failed = |error| io::Error::other(format!("cannot mount the shared directory: {}", plain(&error)));
    let client = start_client(&directories[directories.len() - 1]).map_err(failed)?;
    let spared = [client.0.process];
    let (first, connections) = Peer::start(&tasks, client, must_stop.clone());
    listen([(0, connections)].into(), first.is_ready.clone())?;
    let (stopped, peer) = (must_stop.clone(), first.clone());
    tasks.spawn_local(async move {
        let _ = peer.wait(&peer.is_stopping).await;
        if timeout(TERM_DELAY, stopped.wait()).await.is_err() {
            program::signal_all(&spared, Signal::TERM);
        }
    });
    let life = async {
        first.wait(&first.has_directories).await?;
        let (theirs, own) = (first.directories.get().cloned().unwrap_or_default(), directories.clone());
        let device = spawn_blocking(move || bind(&theirs, &own)).await?.map_err(failed)?;
        tasks.spawn_local(warn_of_locks(first.clone(), rank, device));
        first.link.send(&SessionFrame::Ready);
        first.wait(&first.is_ready).await?;
        let has_grace = || must_stop.is_set() || first.is_stopping.is_set();
        let status = program::run(command, &directories[0], &spared, has_grace).await?;
        sleep(RELEASE_TIME).await;
        // If the files have gone too early, rank 0 misses this frame, and the round fails.
        first.link.send(&SessionFrame::Exit(0));
        if first.is_gone.is_set() {
            say("the shared directory is gone, because rank 0 has ended or cannot be reached");
        }
        if first.is_gone.is_set() || first.is_stopping.is_set() {
            let _ = timeout(STOP_PATIENCE, must_stop.wait()).await;
        }
        let _ = first.wait(&first.has_ended).await;
        Ok(status)
    };
    tasks.run_until(life).await
}

/// Puts the directories of rank 0 over those of this rank. The last one covers the mount from which they all come.
/// Returns its device. Blocks.
fn bind(theirs: &[PathBuf], own: &[PathBuf]) -> io::Result<u64> {
    let root = own.last().filter(|_| own.len() == theirs.len()).ok_or(io::ErrorKind::InvalidData)?;
    for (source, target) in theirs.iter().zip(own) {
        crate::runner::bind_mount(&root.join(source.strip_prefix("/").unwrap_or(source)), target)?;
    }
    Ok(root.metadata()?.dev())
}

/// SFTP has no locks, so the kernel keeps them to this node. A lock matters while files are used.
async fn warn_of_locks(first: Rc<Peer>, rank: usize, device: u64) {
    while !spawn_blocking(move || has_lock(device)).await.unwrap_or(false) {
        sleep(LOOK_FOR_LOCKS_EVERY).await;
        first.link.is_used.notified().await;
    }
    let text = format!(
        "warning: rank {rank} has locked a file in the shared directory, but such a lock holds only on its own node; \
         if several nodes change that file, use a barrier, or the setting shared_directory of the nodes"
    );
    first.link.send(&SessionFrame::Errors(text.into_bytes()));
}
