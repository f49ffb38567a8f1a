//! The Unix socket through which programs on this machine use the cache. Requests and responses are lines of JSON. A
//! response contains the ID of its request, and responses can come in any order. Each connection belongs to one
//! program, whose leases end when it disconnects.
//!
//! The kernel identifies the program. For a job, the user is the one who submitted it, whatever its requests say.
//!
//! Connections, line lengths and concurrent requests are limited. If a request fails, the program gets one line with
//! the reason and computes the result itself.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use proto::model::place::Place;
use proto::{CacheKey, ContentId};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::cache::files::RECORD_INLINE_MAX;
use crate::cache::object_store;
use crate::cache::queries::{EntryFilter, Parts};
use crate::cache::single_flight::{self, LookupResult};
use crate::cache::trust::CacheClient;
use crate::cache::{self, Cache, FetchedEntry, NAME_MAX, ResultOffer};
use crate::context::unix_ms;
use crate::error::{NodeError, blocking};
use crate::jobs::attempt::processes::{ProcessOrigin, RunningJob, SocketPeer};
use crate::spawn;

/// Maximum number of connected programs. This is enough for all workers of several large process pools.
const CONNECTIONS_MAX: usize = 1024;
/// Maximum length of a line in both directions. A small result in base64 with its names needs less.
const LINE_MAX: usize = 1 << 20;
/// Maximum number of waiting requests of one program. Further requests are rejected, and the program computes.
const ASKS_MAX: usize = 256;
/// Maximum number of results of one program that are stored at the same time. Further lines of the program wait.
const STORES_MAX: usize = 8;
/// Maximum number of responses that are queued for one program.
const ANSWERS_MAX: usize = 64;
/// Maximum time that a request can wait for another program.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// A line that a program sends.
#[derive(Debug, Deserialize)]
struct Request {
    id: u64,
    #[serde(flatten)]
    kind: RequestKind,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum RequestKind {
    Ask(Ask),
    Store(Box<Store>),
    Drop(Lease),
    Purge(Key),
    /// Asks how much of a result has arrived. Any response shows that the daemon still works on earlier requests.
    Progress(Key),
    Why(WhyRequest),
}

#[derive(Debug, Deserialize)]
struct Ask {
    key: String,
    #[serde(default)]
    function: String,
    #[serde(default)]
    project: String,
    #[serde(default)]
    user: String,
    #[serde(default)]
    wait_ms: u64,
    /// Do not count this request as a hit, because the program only passes the result on.
    #[serde(default)]
    quiet: bool,
    /// The object store for the cached results of the program's project.
    place: Option<String>,
}

/// Asks why there was no result for a key.
#[derive(Debug, Deserialize)]
struct WhyRequest {
    key: String,
    function: String,
    project: String,
    user: String,
    /// Kind, name and value of each part of the key.
    parts: Vec<(String, String, String)>,
}

#[derive(Debug, Deserialize)]
struct Store {
    key: String,
    function: String,
    project: String,
    user: String,
    seconds: f64,
    expires_unix_ms: Option<u64>,
    inline: Option<String>,
    file: Option<String>,
    parts_digest: String,
    place: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Lease {
    key: String,
}

#[derive(Debug, Deserialize)]
struct Key {
    key: String,
}

/// A line that the daemon sends. `id` is missing if the request had no valid ID.
#[derive(Debug, Serialize)]
struct Response {
    id: Option<u64>,
    #[serde(flatten)]
    said: ResponseBody,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum ResponseBody {
    Hit {},
    Compute { lease: String },
    Busy { node: String, seconds: f64 },
    Alone {},
    Stored { bytes: u64 },
    Dropped {},
    Purged {},
    Progress { bytes_done: u64, bytes_total: u64 },
    // `refused` says why an existing result was not used. `changed` is `None` if no result can be compared.
    Why { refused: Option<String>, changed: Option<Vec<String>> },
    Error { code: &'static str, message: String },
}

/// The code and the message of a rejected request.
struct SocketError(&'static str, String);

impl From<NodeError> for SocketError {
    fn from(error: NodeError) -> Self {
        Self("node", error.to_string())
    }
}

/// Creates the socket at `path`. Replaces the socket of a daemon that was killed; the caller must have locked the data
/// directory. With `is_shared`, jobs of other users can connect, too.
///
/// # Errors
/// The error of the operating system. The most common one is that the path is too long for a socket.
pub(crate) fn open(path: &Path, is_shared: bool) -> io::Result<UnixListener> {
    use std::os::unix::fs::PermissionsExt as _;
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(path)?;
    // Nobody else can connect before this call, because the directory has mode 0700.
    let mode = if is_shared { 0o666 } else { 0o600 };
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
    Ok(listener)
}

/// Accepts and serves programs.
pub(crate) async fn serve(cache: Arc<Cache>, listener: UnixListener) {
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let accept = || async {
        let (stream, _) = listener.accept().await?;
        Ok((SocketPeer::of(&stream)?, stream))
    };
    while let Ok(permit) = room.clone().acquire_owned().await {
        let (peer, stream) = listener::accept("the cache socket", accept).await;
        spawn::task(admit(cache.clone(), peer, stream, permit));
    }
}

/// Serves jobs of this node, and programs of its owner and of root.
async fn admit(cache: Arc<Cache>, peer: SocketPeer, stream: UnixStream, permit: OwnedSemaphorePermit) {
    let uid = peer.uid;
    let is_owner = uid == 0 || uid == rustix::process::getuid().as_raw();
    match cache.jobs.origin(&peer).await {
        ProcessOrigin::Job(job) => program(cache, uid, Some(job), stream, permit).await,
        ProcessOrigin::External if is_owner => program(cache, uid, None, stream, permit).await,
        ProcessOrigin::External | ProcessOrigin::UnknownJob => {
            tracing::debug!(uid, "rejected a program that may not use the cache")
        }
    }
}

/// Serves one program until it disconnects.
async fn program(
    cache: Arc<Cache>,
    uid: u32,
    job: Option<Arc<RunningJob>>,
    stream: UnixStream,
    permit: OwnedSemaphorePermit,
) {
    let number = rand::random();
    cache.single_flight.begin(number);
    let (read, mut write) = stream.into_split();
    let (answers, mut queue) = mpsc::channel::<Response>(ANSWERS_MAX);
    let writing = spawn::task(async move {
        while let Some(answer) = queue.recv().await {
            let mut line = serde_json::to_vec(&answer).unwrap_or_default();
            line.push(b'\n');
            if write.write_all(&line).await.is_err() {
                return;
            }
        }
    });
    let program = Program {
        cache: cache.clone(),
        uid,
        job,
        number,
        answers,
        asks: Arc::new(Semaphore::new(ASKS_MAX)),
        stores: Arc::new(Semaphore::new(STORES_MAX)),
    };
    read_lines(&program, BufReader::new(read)).await;
    single_flight::end(&cache, number).await;
    drop(program);
    // Results that the program has sent before are still stored. Their responses are discarded.
    let _ = writing.await;
    drop(permit);
}

async fn read_lines(program: &Program, mut read: BufReader<tokio::net::unix::OwnedReadHalf>) {
    let mut line = Vec::new();
    loop {
        line.clear();
        let max = LINE_MAX as u64 + 1;
        match (&mut read).take(max).read_until(b'\n', &mut line).await {
            Ok(0) | Err(_) => return,
            Ok(_) if line.len() > LINE_MAX => {
                let message = format!("the line is longer than {LINE_MAX} bytes; send large results as files");
                return program.refuse(None, SocketError("too_long", message)).await;
            }
            Ok(_) => program.take(&line).await,
        }
    }
}

#[derive(Clone)]
struct Program {
    cache: Arc<Cache>,
    /// The user ID of the program.
    uid: u32,
    /// The job to which the program belongs. `None` if the owner started it by hand.
    job: Option<Arc<RunningJob>>,
    number: u64,
    answers: mpsc::Sender<Response>,
    asks: Arc<Semaphore>,
    stores: Arc<Semaphore>,
}

impl Program {
    async fn respond(&self, id: u64, said: Result<ResponseBody, SocketError>) {
        match said {
            // Sending fails if the program has disconnected, which is fine.
            Ok(said) => drop(self.answers.send(Response { id: Some(id), said }).await),
            Err(refused) => self.refuse(Some(id), refused).await,
        }
    }

    async fn refuse(&self, id: Option<u64>, SocketError(code, message): SocketError) {
        let _ = self.answers.send(Response { id, said: ResponseBody::Error { code, message } }).await;
    }

    async fn take(&self, line: &[u8]) {
        let Request { id, kind } = match serde_json::from_slice(line) {
            Ok(request) => request,
            Err(error) => return self.refuse(id_in(line), SocketError("wrong_line", error.to_string())).await,
        };
        let this = self.clone();
        match kind {
            RequestKind::Ask(ask) => match self.asks.clone().try_acquire_owned() {
                Ok(permit) => drop(spawn::task(async move {
                    this.respond(id, this.ask(ask).await).await;
                    drop(permit);
                })),
                Err(_) => {
                    let message = format!("more than {ASKS_MAX} requests of this program are waiting");
                    self.refuse(Some(id), SocketError("too_many", message)).await;
                }
            },
            RequestKind::Progress(Key { key }) => self.respond(id, self.progress(&key)).await,
            kind => {
                // This limits the memory in use. These requests do not wait for other programs, so a permit becomes
                // free soon.
                let Ok(permit) = self.stores.clone().acquire_owned().await else { return };
                spawn::task(async move {
                    this.respond(id, this.change(kind).await).await;
                    drop(permit);
                });
            }
        }
    }

    async fn change(&self, kind: RequestKind) -> Result<ResponseBody, SocketError> {
        match kind {
            RequestKind::Ask(ask) => self.ask(ask).await,
            RequestKind::Store(store) => self.store(*store).await,
            RequestKind::Drop(Lease { key }) => self.drop_lease(&key).await,
            RequestKind::Purge(Key { key }) => self.purge(&key).await,
            RequestKind::Progress(Key { key }) => self.progress(&key),
            RequestKind::Why(why) => self.why(why).await,
        }
    }

    /// The object store that the program names. `None` if it names none; then the node's own one is used. Invalid names
    /// were rejected when the job was submitted. Programs of other users cannot name a directory, because the node
    /// would write there with its own rights.
    fn place(&self, named: Option<&str>) -> Option<Place> {
        let place = named.and_then(|text| Place::parse(text).ok());
        let is_other_user = self.uid != rustix::process::getuid().as_raw();
        place.filter(|place| !(is_other_user && place.is_directory()))
    }

    /// The user for whom the program works. Only programs of the owner can choose it themselves.
    fn reader(&self, named: &str) -> CacheClient {
        let user = self.job.as_ref().map_or(named, |job| &job.user).to_owned();
        CacheClient { user, uid: self.uid, is_job: self.job.is_some() }
    }

    /// The key of the program's lease for `key`.
    fn lease_key(&self, key: CacheKey) -> CacheKey {
        self.cache.trust.lease_key(key, &self.reader(""))
    }

    async fn ask(&self, ask: Ask) -> Result<ResponseBody, SocketError> {
        let key = key_of(&ask.key)?;
        check_name("function", &ask.function)?;
        check_name("project", &ask.project)?;
        check_name("user", &ask.user)?;
        let place = self.place(ask.place.as_deref());
        let wait = Duration::from_millis(ask.wait_ms).min(WAIT_MAX);
        let reader = self.reader(&ask.user);
        let wanted = single_flight::want(&self.cache, self.number, &reader, key, &ask.function, wait);
        let found = match wanted.await? {
            // Only the program with the lease searches the object store. The others wait for it.
            LookupResult::Compute | LookupResult::Alone
                if object_store::import(&self.cache, key, &reader, place.as_ref()).await =>
            {
                single_flight::release_lease(&self.cache, self.number, self.lease_key(key), true).await;
                LookupResult::Hit
            }
            found => found,
        };
        Ok(match found {
            LookupResult::Hit => {
                if !ask.quiet {
                    self.count_hit(key, ask.project, reader.user).await?;
                }
                ResponseBody::Hit {}
            }
            LookupResult::Compute => ResponseBody::Compute { lease: lease_of(self.number) },
            LookupResult::Alone => ResponseBody::Alone {},
            LookupResult::Busy { node, since_ms } => {
                let (name, _) = self.cache.context.event_loop.name_of(node).await?;
                ResponseBody::Busy { node: name, seconds: Duration::from_millis(since_ms).as_secs_f64() }
            }
        })
    }

    fn progress(&self, key: &str) -> Result<ResponseBody, SocketError> {
        let progress = self.cache.transfers().get(&key_of(key)?).copied().unwrap_or_default();
        Ok(ResponseBody::Progress { bytes_done: progress.bytes_done, bytes_total: progress.bytes_total })
    }

    async fn why(&self, why: WhyRequest) -> Result<ResponseBody, SocketError> {
        let (key, reader) = (key_of(&why.key)?, self.reader(&why.user));
        let known = self.cache.blocking(move |cache| Ok(cache.context.store.cache_entry(key)?)).await?;
        let refused = known.unwrap_or_default().values.into_values().next().map(|entry| {
            let (user, trust) = (&entry.user, &self.cache.trust);
            match (self.cache.is_trusted(&entry, &reader), entry.is_fresh(unix_ms())) {
                (false, _) => format!("{user} has a result, but cache_trust is {trust}"),
                (true, false) => format!("the result of {user} has expired"),
                (true, true) => format!("the result of {user} is too old, or no running node could deliver it"),
            }
        });
        let call = EntryFilter { function: why.function, project: why.project, user: reader.user };
        let parts: Parts = why.parts.into_iter().map(|(kind, name, value)| ((kind, name), value)).collect();
        Ok(ResponseBody::Why { refused, changed: self.cache.changed_parts(&call, &parts).await? })
    }

    async fn count_hit(&self, key: CacheKey, project: String, user: String) -> Result<(), NodeError> {
        let cache = self.cache.clone();
        blocking(move || {
            let known = cache.context.store.cache_entry(key)?.unwrap_or_default();
            let took_ms = known.canonical(unix_ms()).map_or(0, |(_, entry)| entry.took_ms);
            cache.hits.note(&project, &user, took_ms);
            Ok(())
        })
        .await
    }

    async fn store(&self, store: Store) -> Result<ResponseBody, SocketError> {
        let key = key_of(&store.key)?;
        let place = self.place(store.place.as_deref());
        let stored = match self.offer(key, store) {
            Ok(offer) => {
                let reader = self.reader(&offer.user);
                let kept = cache::keep(&self.cache, offer, reader).await.map_err(SocketError::from);
                kept.inspect(|_| self.cache.archives.enqueue_cache_entry(key, place.as_ref()))
            }
            Err(refused) => Err(refused),
        };
        single_flight::release_lease(&self.cache, self.number, self.lease_key(key), stored.is_ok()).await;
        Ok(ResponseBody::Stored { bytes: stored? })
    }

    fn offer(&self, key: CacheKey, store: Store) -> Result<ResultOffer, SocketError> {
        for (what, name) in [("function", &store.function), ("project", &store.project), ("user", &store.user)] {
            check_name(what, name)?;
        }
        let parts: Option<ContentId> = store.parts_digest.parse().ok();
        let parts = parts.ok_or_else(|| wrong("parts_digest is not 64 hexadecimal digits"))?;
        if !(store.seconds >= 0.0 && store.seconds.is_finite()) {
            return Err(wrong("seconds is not a valid duration"));
        }
        let entry = match (store.inline, store.file) {
            (Some(text), None) => {
                let bytes = base64::engine::general_purpose::STANDARD.decode(text);
                let bytes = bytes.map_err(|error| wrong(&format!("inline is not base64: {error}")))?;
                if bytes.len() as u64 > RECORD_INLINE_MAX {
                    return Err(wrong(&format!("inline has more than {RECORD_INLINE_MAX} bytes; send a file instead")));
                }
                FetchedEntry::Here(bytes)
            }
            (None, Some(name)) => {
                let path = self.cache.files.incoming(&name);
                FetchedEntry::File(path.ok_or_else(|| wrong(&format!("there is no file {name:?} in incoming/")))?)
            }
            _ => return Err(wrong("a result must have either inline or file")),
        };
        Ok(ResultOffer {
            key,
            function: store.function,
            project: store.project,
            user: self.reader(&store.user).user,
            took_ms: cache::millis(store.seconds),
            made_unix_ms: unix_ms(),
            expires_unix_ms: store.expires_unix_ms,
            parts,
            entry,
        })
    }

    async fn drop_lease(&self, key: &str) -> Result<ResponseBody, SocketError> {
        single_flight::release_lease(&self.cache, self.number, self.lease_key(key_of(key)?), false).await;
        Ok(ResponseBody::Dropped {})
    }

    async fn purge(&self, key: &str) -> Result<ResponseBody, SocketError> {
        let key = key_of(key)?;
        if self.job.is_some() {
            let (cache, reader) = (self.cache.clone(), self.reader(""));
            let is_of_others = blocking(move || {
                let (known, trust) = (cache.context.store.cache_entry(key)?.unwrap_or_default(), &cache.trust);
                let counting = trust.counting(&known, unix_ms());
                Ok(counting.iter().any(|(_, entry)| !trust.is_trusted(&entry.user, Some(&reader))))
            });
            if is_of_others.await? {
                let message = "another user has also computed this result, so only the owner of the node can remove it";
                return Err(SocketError("forbidden", message.to_owned()));
            }
        }
        cache::purge(&self.cache, key).await?;
        Ok(ResponseBody::Purged {})
    }
}

/// The text of a lease in responses. It identifies the program and only helps with debugging.
fn lease_of(number: u64) -> String {
    format!("{number:016x}")
}

fn wrong(message: &str) -> SocketError {
    SocketError("wrong_line", message.to_owned())
}

fn key_of(text: &str) -> Result<CacheKey, SocketError> {
    text.parse().map_err(|_| wrong("a key is 64 lower-case hexadecimal digits"))
}

fn check_name(what: &str, name: &str) -> Result<(), SocketError> {
    if name.len() <= NAME_MAX {
        return Ok(());
    }
    Err(wrong(&format!("{what} has more than {NAME_MAX} bytes")))
}

/// The ID in a line that is otherwise invalid, so that the error can be assigned to the request.
fn id_in(line: &[u8]) -> Option<u64> {
    #[derive(Deserialize)]
    struct Id {
        id: u64,
    }
    serde_json::from_slice::<Id>(line).ok().map(|found| found.id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use fixtures::attack::attack_lenient;
    use fixtures::golden::{Sample, check};

    #[test]
    fn golden_answers_are_what_the_python_package_reads() {
        let said = [
            ("Hit", ResponseBody::Hit {}),
            ("Compute", ResponseBody::Compute { lease: lease_of(7) }),
            ("Busy", ResponseBody::Busy { node: "n2".to_owned(), seconds: 12.5 }),
            ("Alone", ResponseBody::Alone {}),
            ("Stored", ResponseBody::Stored { bytes: 70_000 }),
            ("Dropped", ResponseBody::Dropped {}),
            ("Purged", ResponseBody::Purged {}),
            ("Progress", ResponseBody::Progress { bytes_done: 1, bytes_total: 2 }),
            ("Why", ResponseBody::Why { refused: None, changed: Some(vec!["code".to_owned()]) }),
            ("Error", ResponseBody::Error { code: "wrong_line", message: "inline is not base64".to_owned() }),
        ];
        let line = |(name, said)| {
            let answer = Response { id: Some(1), said };
            Sample::text(name, &answer, &serde_json::to_string(&answer).unwrap())
        };
        check("node.ResponseBody", &said.map(line));
    }

    #[test]
    fn invalid_lines_do_no_harm() {
        let key = "ab".repeat(32);
        let ask = format!(r#"{{"id":1,"ask":{{"key":"{key}","function":"f","project":"p","wait_ms":30000}}}}"#);
        let store = format!(
            r#"{{"id":2,"store":{{"key":"{key}","lease":null,"function":"f","project":"p","user":"u","seconds":1.5,"expires_unix_ms":null,"inline":"AAAA","file":null,"parts_digest":"{key}"}}}}"#
        );
        for line in [ask, store] {
            assert!(serde_json::from_str::<Request>(&line).is_ok(), "{line}");
            attack_lenient("line of a program", line.as_bytes(), 500, |line| {
                let _ = id_in(line);
                serde_json::from_slice::<Request>(line).is_ok()
            });
        }
    }
}
