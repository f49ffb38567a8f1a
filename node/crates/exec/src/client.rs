//! The daemon's client for the runner. A [`RunnerHandle`] sends orders, and one [`RunnerEvents`] receives events. The
//! latter also starts a runner if there is none, and reconnects after the connection ended. This file makes no
//! decisions about attempts.
//!
//! No task runs in between. The caller of the handle writes the orders itself, and the reader of the events reads the
//! socket itself. For short jobs, each switch between tasks would cost more than the start of the job. Therefore
//! [`RunnerEvents::recv`] must be awaited, or messages that need more than one write are not sent.
//!
//! **Reconciliation.** The list in each [`RunnerEvent::Connected`] is complete. If an attempt was ordered earlier but
//! is not in the list, it does not run, and the old order will never start it. It must be ordered again, or counts as
//! lost. For the same reason, orders are rejected while there is no connection.

use std::collections::VecDeque;
use std::future::Future;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind};
use std::os::linux::net::SocketAddrExt as _;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proto::AttemptId;
use tokio::net::unix::OwnedWriteHalf;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::sleep;

use super::link::RunnerLink;
pub use super::link::{RunnerError, RunnerLaunch};
use super::protocol::{
    AttemptStatus, BATCH_MAX, EnterOrder, Event, ITEMS_MAX, JobOrder, ShutdownWhen, ToDaemon, ToRunner, VERSION,
    Welcome, put_frame,
};

/// Maximum number of unsent bytes. The runner always reads, so the limit is only reached if its process is suspended.
const UNSENT_MAX: usize = 64 << 20;
/// First and longest pause between attempts to connect to a runner.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(5);

/// Sends orders to the runner. Clones are cheap, and no call waits for the runner.
#[derive(Clone, Debug)]
pub struct RunnerHandle {
    outgoing: Arc<Mutex<Outgoing>>,
}

/// Receives events from the runner and maintains the connection. Dropping it closes the connection.
pub struct RunnerEvents {
    launch: RunnerLaunch,
    outgoing: Arc<Mutex<Outgoing>>,
    state: ClientState,
    ready: VecDeque<RunnerEvent>,
    /// The received part of a list, until its last frame arrives.
    listed: Vec<AttemptStatus>,
}

/// An event from the runner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunnerEvent {
    /// The connection is established. This is always the first event, and the next one after [`RunnerEvent::Gone`].
    Connected {
        /// Information about the runner.
        runner: Welcome,
        /// All attempts that wait, run, or have ended but are not yet forgotten.
        attempts: Vec<AttemptStatus>,
    },
    /// Events of attempts, oldest first. They may repeat the content of [`RunnerEvent::Connected`].
    Progress(Vec<Event>),
    /// The response to [`RunnerHandle::list`], with the same content as in [`RunnerEvent::Connected`].
    Listed(Vec<AttemptStatus>),
    /// The connection ended. The runner may still be alive. The next [`RunnerEvent::Connected`] shows its state.
    Gone,
}

enum ClientState {
    Linked(RunnerLink),
    Connecting(Pin<Box<dyn Future<Output = RunnerLink> + Send>>),
    Over,
}

#[derive(Debug)]
struct Outgoing {
    /// `None` if there is no connection.
    writer: Option<Arc<OwnedWriteHalf>>,
    unsent: Vec<u8>,
    /// Whether this connection ends on purpose. If so, do not reconnect.
    is_last: bool,
}

impl RunnerHandle {
    /// Connects to the runner in the directory of `launch`. Starts one if there is none.
    ///
    /// # Errors
    /// Any [`RunnerError`] except [`RunnerError::Gone`]. Must be called inside a tokio runtime.
    pub async fn connect_or_spawn(launch: RunnerLaunch) -> Result<(Self, RunnerEvents), RunnerError> {
        let link = launch.open().await?;
        let outgoing = Outgoing { writer: None, unsent: Vec::new(), is_last: false };
        let outgoing = Arc::new(Mutex::new(outgoing));
        let mut events = RunnerEvents {
            launch,
            outgoing: Arc::clone(&outgoing),
            state: ClientState::Over,
            ready: VecDeque::new(),
            listed: Vec::new(),
        };
        events.adopt(link);
        Ok((Self { outgoing }, events))
    }

    /// Orders the start of attempts, in this order. Events report when they run.
    ///
    /// # Errors
    /// [`RunnerError::Order`] if an order cannot be sent. No order is sent in this case. Also
    /// [`RunnerError::Gone`] and [`RunnerError::Full`].
    pub fn start<O: Into<JobOrder>>(&self, orders: Vec<O>) -> Result<(), RunnerError> {
        let orders: Vec<JobOrder> = orders.into_iter().map(Into::into).collect();
        for JobOrder { start, .. } in &orders {
            start.check().map_err(|source| RunnerError::Order { attempt: start.attempt, source })?;
        }
        let mut outgoing = lock(&self.outgoing);
        let mut batch = Vec::new();
        let mut size = 0;
        for order in orders {
            let order_size = order.size_max();
            if !batch.is_empty() && size + order_size > BATCH_MAX {
                outgoing.queue(&ToRunner::StartAs(std::mem::take(&mut batch)))?;
                size = 0;
            }
            size += order_size;
            batch.push(order);
        }
        if !batch.is_empty() {
            outgoing.queue(&ToRunner::StartAs(batch))?;
        }
        outgoing.flush()
    }

    /// Pauses exactly `attempts`, for at most `lease`. All others continue.
    ///
    /// # Errors
    /// [`RunnerError::Gone`], [`RunnerError::Full`].
    pub fn pause(&self, attempts: &[AttemptId], lease: Duration) -> Result<(), RunnerError> {
        let lease_ms = u64::try_from(lease.as_millis()).unwrap_or(u64::MAX);
        let mut outgoing = lock(&self.outgoing);
        outgoing.queue(&ToRunner::Pause { attempts: attempts.to_vec(), lease_ms })?;
        outgoing.flush()
    }

    /// Replaces the timeout of an attempt whose process runs. It still counts from the start. 0: no limit.
    ///
    /// # Errors
    /// [`RunnerError::Gone`], [`RunnerError::Full`].
    pub fn set_timeout(&self, attempt: AttemptId, timeout_s: u64) -> Result<(), RunnerError> {
        let mut outgoing = lock(&self.outgoing);
        outgoing.queue(&ToRunner::SetTimeout { attempt, timeout_s })?;
        outgoing.flush()
    }

    /// Stops an attempt: sends SIGTERM to its process tree, and SIGKILL after `grace`. If the attempt has ended or is
    /// unknown, the runner reports this again.
    ///
    /// # Errors
    /// [`RunnerError::Gone`], [`RunnerError::Full`].
    pub fn stop(&self, attempt: AttemptId, grace: Duration) -> Result<(), RunnerError> {
        let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        let mut outgoing = lock(&self.outgoing);
        outgoing.queue(&ToRunner::Stop { attempt, grace_ms })?;
        outgoing.flush()
    }

    /// Starts the agent of a session in `attempt`, and returns the connection to it.
    /// It never returns if the runner dies meanwhile.
    ///
    /// # Errors
    /// There is no connection to the runner, or no socket can be opened.
    pub async fn enter(&self, attempt: AttemptId, may_signal: bool) -> io::Result<UnixStream> {
        let socket = format!("fnode-session-{:x}", RandomState::new().hash_one(std::process::id()));
        let address = std::os::unix::net::SocketAddr::from_abstract_name(&socket)?;
        let listener = std::os::unix::net::UnixListener::bind_addr(&address)?;
        listener.set_nonblocking(true)?;
        let listener = UnixListener::from_std(listener)?;
        let runner = {
            let mut outgoing = lock(&self.outgoing);
            let order = ToRunner::Enter(EnterOrder { attempt, socket, may_signal });
            outgoing.queue(&order).and_then(|()| outgoing.flush()).map_err(io::Error::other)?;
            let connection: &UnixStream = outgoing.writer.as_deref().ok_or(ErrorKind::NotConnected)?.as_ref();
            connection.peer_cred()?.pid()
        };
        loop {
            // Every program on this machine can connect to an abstract name.
            let (stream, _) = listener.accept().await?;
            if stream.peer_cred()?.pid() == runner {
                return Ok(stream);
            }
        }
    }

    /// Informs the runner that the endings of `attempts` are stored. The message is sent with the next order or the
    /// next [`RunnerEvents::recv`].
    ///
    /// # Errors
    /// [`RunnerError::Gone`], [`RunnerError::Full`].
    pub fn forget(&self, attempts: &[AttemptId]) -> Result<(), RunnerError> {
        let mut outgoing = lock(&self.outgoing);
        attempts.chunks(ITEMS_MAX).try_for_each(|chunk| outgoing.queue(&ToRunner::Forget(chunk.to_vec())))
    }

    /// Requests a list of all attempts that the runner knows. The response is [`RunnerEvent::Listed`].
    ///
    /// # Errors
    /// [`RunnerError::Gone`], [`RunnerError::Full`].
    pub fn list(&self) -> Result<(), RunnerError> {
        let mut outgoing = lock(&self.outgoing);
        outgoing.queue(&ToRunner::List)?;
        outgoing.flush()
    }

    /// Stops the runner. The last event is [`RunnerEvent::Gone`]. To use another runner, connect again. Returns after
    /// the request was sent. If the future is dropped earlier, the request may or may not have been sent.
    ///
    /// # Errors
    /// [`RunnerError::Gone`] if the request could not be sent.
    pub async fn shutdown(&self, when: ShutdownWhen) -> Result<(), RunnerError> {
        self.send_last(&ToRunner::Shutdown(when)).await
    }

    /// Informs the runner that the daemon exits on purpose. The runner does not restart it, and exits after its last
    /// job. Returns after the message was sent. If the future is dropped earlier, the message may or may not have been
    /// sent.
    ///
    /// # Errors
    /// [`RunnerError::Gone`] if the message could not be sent.
    pub async fn goodbye(&self) -> Result<(), RunnerError> {
        self.send_last(&ToRunner::Goodbye).await
    }

    async fn send_last(&self, message: &ToRunner) -> Result<(), RunnerError> {
        {
            let mut outgoing = lock(&self.outgoing);
            outgoing.queue(message)?;
            outgoing.is_last = true;
        }
        flush(&self.outgoing).await
    }
}

impl RunnerEvents {
    /// Returns the next event, or `None` after the last one ([`RunnerHandle::shutdown`], [`RunnerHandle::goodbye`]).
    /// The future can be dropped at any time without losing an event.
    pub async fn recv(&mut self) -> Option<RunnerEvent> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Some(event);
            }
            match &mut self.state {
                ClientState::Over => return None,
                ClientState::Connecting(connecting) => {
                    let link = connecting.await;
                    self.adopt(link);
                }
                ClientState::Linked(link) => {
                    let outgoing = &self.outgoing;
                    let result = tokio::select! {
                        biased;
                        Err(error) = flush(outgoing) => Err(error),
                        messages = link.receive() => messages,
                    };
                    match result {
                        Ok(messages) => messages.into_iter().for_each(|message| self.on_message(message)),
                        Err(error) => self.on_broken(&error),
                    }
                }
            }
        }
    }

    fn adopt(&mut self, mut link: RunnerLink) {
        {
            let mut outgoing = lock(&self.outgoing);
            outgoing.writer = Some(Arc::clone(&link.writer));
            outgoing.unsent.clear();
        }
        let (runner, attempts, early) = link.introduction();
        self.ready.push_back(RunnerEvent::Connected { runner, attempts });
        if !early.is_empty() {
            self.ready.push_back(RunnerEvent::Progress(early));
        }
        self.state = ClientState::Linked(link);
    }

    fn on_message(&mut self, message: ToDaemon) {
        match message {
            ToDaemon::Events(events) => self.ready.push_back(RunnerEvent::Progress(events)),
            ToDaemon::Listed { mut attempts, more } => {
                self.listed.append(&mut attempts);
                if !more {
                    self.ready.push_back(RunnerEvent::Listed(std::mem::take(&mut self.listed)));
                }
            }
        }
    }

    fn on_broken(&mut self, error: &RunnerError) {
        tracing::debug!(%error, "the connection to the runner ended");
        let is_last = {
            let mut outgoing = lock(&self.outgoing);
            outgoing.writer = None;
            outgoing.unsent = Vec::new();
            outgoing.is_last
        };
        self.listed.clear();
        self.ready.push_back(RunnerEvent::Gone);
        self.state =
            if is_last { ClientState::Over } else { ClientState::Connecting(Box::pin(reconnect(self.launch.clone()))) };
    }
}

impl Drop for RunnerEvents {
    fn drop(&mut self) {
        // Handles may still exist. The socket is closed when both halves are dropped.
        lock(&self.outgoing).writer = None;
    }
}

impl Outgoing {
    /// Adds a message to the buffer.
    fn queue(&mut self, message: &ToRunner) -> Result<(), RunnerError> {
        if self.writer.is_none() {
            return Err(RunnerError::Gone);
        }
        if self.unsent.len() > UNSENT_MAX {
            return Err(RunnerError::Full);
        }
        Ok(put_frame(&mut self.unsent, VERSION, message)?)
    }

    /// Writes as much as possible without blocking. [`flush`] writes the rest.
    fn flush(&mut self) -> Result<(), RunnerError> {
        let Some(writer) = &self.writer else { return Err(RunnerError::Gone) };
        let mut sent = 0;
        while sent < self.unsent.len() {
            match writer.try_write(&self.unsent[sent..]) {
                Ok(len) => sent += len,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // The reader gets the same error and handles it.
                Err(_) => return Err(RunnerError::Gone),
            }
        }
        self.unsent.drain(..sent);
        Ok(())
    }
}

/// Writes all queued messages. The future can be dropped at any time.
async fn flush(outgoing: &Mutex<Outgoing>) -> Result<(), RunnerError> {
    loop {
        let writer = {
            let mut outgoing = lock(outgoing);
            outgoing.flush()?;
            if outgoing.unsent.is_empty() {
                return Ok(());
            }
            outgoing.writer.clone().ok_or(RunnerError::Gone)?
        };
        writer.writable().await.map_err(|_| RunnerError::Gone)?;
    }
}

/// Tries to connect until it succeeds.
async fn reconnect(launch: RunnerLaunch) -> RunnerLink {
    let mut pause = RETRY_MIN;
    loop {
        match launch.open().await {
            Ok(link) => return link,
            Err(error) => tracing::warn!(%error, "cannot connect to the runner"),
        }
        sleep(pause).await;
        pause = (pause * 2).min(RETRY_MAX);
    }
}

fn lock(outgoing: &Mutex<Outgoing>) -> MutexGuard<'_, Outgoing> {
    outgoing.lock().unwrap_or_else(PoisonError::into_inner)
}
