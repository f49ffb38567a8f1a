//! The requests to a keeper, and their way: its socket on the same node, or a session into the job on another one.
//!
//! A request is a line of JSON, and the response consists of the frames of a session. The restart of a daemon ends all
//! sessions, so every request can be repeated, and the response then continues where it was cut.

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use api::error::ErrorCode;
use api::job::session::{PROTOCOL, SessionRequest};
use client::error::plain;
use client::{Client, segment};
use exec::session::{CHUNK_MAX, SessionFrame};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep};

use crate::tasks::StepOrder;
use crate::{VariableMap, number, own_variables, text};

/// Time for which a node may be out of reach. A lost node ends the job earlier.
const PATIENCE: Duration = Duration::from_secs(300);
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(2);
/// Maximum size of a request. It contains the standard input of a step.
const REQUEST_MAX: u64 = 32 << 20;
const RELAY: [&str; 3] = ["sh", "-c", r#"exec "$FNODE_BIN" batch relay"#];
/// The script may change the variables from which these two are derived.
pub(crate) const DIRECTORY: &str = "FNODE_BATCH_DIR";
pub(crate) const KEY: &str = "FNODE_BATCH_KEY";
pub(crate) const RANK: &str = "FNODE_BATCH_RANK";

#[derive(Serialize, Deserialize)]
pub(crate) enum KeeperRequest {
    /// The response is the JSON of the variables with these names, or of all variables.
    Variables(Option<Vec<String>>),
    /// Starts tasks, unless they run already. The response has their output, and an exit code for each of them.
    Start(Box<StepOrder>),
    Signal {
        step: u64,
        number: i32,
    },
    /// Ends the job on this node with an exit code.
    End(u8),
    /// Lets the job fail, and says why in its log.
    Fail(String),
}

pub(crate) fn directory(variables: &VariableMap) -> PathBuf {
    variables.get(DIRECTORY).map_or_else(|| PathBuf::from(text(variables, "TMPDIR")).join("batch"), PathBuf::from)
}

/// Other jobs may be able to reach the socket. They do not know the token that the node has given to this job.
pub(crate) fn key(variables: &VariableMap) -> String {
    let derived = || blake3::derive_key("fnode batch keeper 1", text(variables, "LAB_API_TOKEN").as_bytes());
    variables.get(KEY).cloned().unwrap_or_else(|| blake3::Hash::from(derived()).to_hex().to_string())
}

pub(crate) fn client() -> Result<Client, String> {
    let variables = |name: &str| std::env::var(name).ok();
    let home = cli::settings::home(None, &variables).map_err(|error| error.to_string())?;
    Ok(cli::client(&home, &variables))
}

/// The keeper's side. Returns the number of frames that the client has already, and its request.
pub(crate) async fn read_request(stream: impl AsyncRead + Unpin, key: &str) -> io::Result<(u64, KeeperRequest)> {
    let (mut reader, mut given, mut line) = (BufReader::new(stream), [0; 2 * blake3::OUT_LEN], Vec::new());
    reader.read_exact(&mut given).await?;
    // Hashes are compared in constant time.
    if blake3::hash(&given) != blake3::hash(key.as_bytes()) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    reader.take(REQUEST_MAX).read_until(b'\n', &mut line).await?;
    Ok(serde_json::from_slice(&line)?)
}

/// Sends a request to the keeper with this node rank, and passes each frame to `on_frame` until that returns false.
pub(crate) async fn call(
    rank: u64,
    request: &KeeperRequest,
    mut on_frame: impl FnMut(SessionFrame) -> bool,
) -> Result<(), String> {
    let (variables, mut received) = (own_variables(), 0_u64);
    let is_local = number(&variables, RANK).or(number(&variables, "NODE_RANK")).unwrap_or(0) == rank;
    let (mut reached, mut pause) = (Instant::now(), RETRY_MIN);
    loop {
        let mut line = serde_json::to_vec(&(received, request)).map_err(|error| error.to_string())?;
        line.push(b'\n');
        let opened = if is_local {
            let stream = connect(&variables, &line).await;
            Ok(Box::new(stream.map_err(|error| format!("the job has ended: {}", plain(&error)))?) as KeeperStream)
        } else {
            through_session(&variables, rank, &line).await?
        };
        let cause = match opened {
            Ok(response) => {
                let mut response = BufReader::new(response);
                while let Ok(frame) = SessionFrame::read(&mut response).await {
                    match frame {
                        SessionFrame::Refused(line) => return Err(line),
                        SessionFrame::Ready => (reached, pause) = (Instant::now(), RETRY_MIN),
                        frame => {
                            received += 1;
                            if !on_frame(frame) {
                                return Ok(());
                            }
                        }
                    }
                }
                "the connection was closed; see fnode job show".to_owned()
            }
            Err(cause) => cause,
        };
        // A step may have been silent for days before its connection broke.
        if pause == RETRY_MIN {
            reached = Instant::now();
        } else if reached.elapsed() > PATIENCE {
            return Err(format!("cannot reach the node with rank {rank}: {cause}"));
        }
        sleep(pause).await;
        pause = RETRY_MAX.min(pause * 2);
    }
}

/// For the requests that have one frame as their response.
pub(crate) async fn ask(rank: u64, request: &KeeperRequest) -> Result<Vec<u8>, String> {
    let mut response = Vec::new();
    let keep = |frame| {
        if let SessionFrame::Output(bytes) = frame {
            response = bytes;
        }
        false
    };
    call(rank, request, keep).await.map(|()| response)
}

/// Ends the whole job with a message, because few scripts look at exit codes. The script must not run its next line, so
/// this returns only errors.
pub(crate) async fn fail_job(message: String) -> Result<u8, String> {
    ask(crate::number(&crate::own_variables(), RANK).unwrap_or(0), &KeeperRequest::Fail(message)).await?;
    std::future::pending().await
}

pub(crate) async fn variables_of(rank: u64, names: Option<&[&str]>) -> Result<VariableMap, String> {
    let names = names.map(|names| names.iter().map(|&name| name.to_owned()).collect());
    let response = ask(rank, &KeeperRequest::Variables(names)).await?;
    serde_json::from_slice(&response)
        .map_err(|_| format!("rank {rank} has another version of fnode; upgrade the nodes"))
}

type KeeperStream = Box<dyn AsyncRead + Unpin>;

async fn connect(variables: &VariableMap, line: &[u8]) -> io::Result<UnixStream> {
    let mut stream = UnixStream::connect(directory(variables).join("socket")).await?;
    stream.write_all(&[key(variables).as_bytes(), line].concat()).await?;
    Ok(stream)
}

/// The inner error may pass. The request travels as input, because the audit records the command of a session.
async fn through_session(
    variables: &VariableMap,
    rank: u64,
    line: &[u8],
) -> Result<Result<KeeperStream, String>, String> {
    let (command, rank) = (RELAY.map(str::to_owned).to_vec(), u32::try_from(rank).unwrap_or(u32::MAX));
    let request = SessionRequest { command, rank, ..SessionRequest::default() };
    let path = format!("/jobs/{}/sessions", segment(text(variables, "FNODE_JOB_ID")));
    let mut session = match client()?.switch(PROTOCOL, &path, &request).await {
        Ok(session) => session,
        Err(error) if error.has_code(ErrorCode::Forbidden) => return Err(error.to_string()),
        Err(error) => return Ok(Err(error.to_string())),
    };
    // The relay reads all input before it writes, so there is no need to wait for credit.
    for chunk in line.chunks(CHUNK_MAX) {
        if let Err(error) = SessionFrame::Input(chunk.to_vec()).write(&mut session).await {
            return Ok(Err(plain(&error)));
        }
    }
    let (response, mut unwrapped) = tokio::io::duplex(2 * CHUNK_MAX);
    tokio::spawn(async move {
        let mut session = BufReader::new(session);
        let (mut closed, mut unwrapped) = tokio::io::split(&mut unwrapped);
        let copy = async {
            loop {
                match SessionFrame::read(&mut session).await {
                    Ok(SessionFrame::Output(bytes)) if unwrapped.write_all(&bytes).await.is_err() => return,
                    Ok(SessionFrame::Exit(_)) | Err(_) => return,
                    Ok(_) => {}
                }
            }
        };
        tokio::select! {
            () = copy => {}
            _ = closed.read_u8() => {}
        }
    });
    Ok(Ok(Box::new(response)))
}

/// The command of a session. It passes one request to the keeper of its node, and prints the response.
pub(crate) async fn relay() -> Result<u8, String> {
    let copy = async {
        let (mut line, mut buffer) = (String::new(), vec![0; CHUNK_MAX]);
        io::stdin().read_line(&mut line)?;
        let mut stream = connect(&own_variables(), line.as_bytes()).await?;
        loop {
            let len @ 1.. = stream.read(&mut buffer).await? else { return Ok(0) };
            io::stdout().write_all(&buffer[..len]).and_then(|()| io::stdout().flush())?;
        }
    };
    copy.await.map_err(|error: io::Error| plain(&error))
}
