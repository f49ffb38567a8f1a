//! Downloads a URL into the cache directory of the user. The command line does this and not the node, so a URL reaches
//! only what its user can reach. An interrupted download continues if the server says that the file is unchanged.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use objects::http;
use proto::ContentId;
use reqwest::header::{CONTENT_LENGTH, CONTENT_RANGE, ETAG, HeaderName, IF_RANGE, LAST_MODIFIED, LOCATION, RANGE};
use reqwest::{Response, StatusCode, Url};
use tokio::time::timeout;

use api::error::{ErrorBody, ErrorCode};
use client::directory::user_cache::cache_file;
use client::error::ClientError;
use client::report::bar;

const REDIRECTS_MAX: usize = 10;
/// Maximum time without any data from the server.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The file beside a download that identifies the version of its content.
const VALIDATOR: &str = ".validator";

/// The directory of one download. Only its user can enter it, and only one command works in it at a time.
pub(super) struct Staging {
    pub(super) dir: PathBuf,
    lock: Option<fs::File>,
}

impl Staging {
    pub(super) fn open(source: &str) -> Result<Self, ClientError> {
        let dir = cache_file(Path::new(&ContentId::of(source.as_bytes()).to_string())).with_extension("download");
        let mut staging = Self { dir, lock: None };
        // Some network file systems have no locks.
        staging.lock = fs::File::create(staging.dir.with_extension("lock")).ok().filter(|file| {
            if matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock)) {
                crate::output::say("fnode: another command of yours downloads this; waiting until it ends");
            }
            file.lock().is_ok()
        });
        super::get::make_private(&staging.dir).map_err(|source| staging.unwritable(source))?;
        Ok(staging)
    }

    /// An empty directory in it.
    pub(super) fn empty(&self, name: &str) -> Result<PathBuf, ClientError> {
        let dir = self.dir.join(name);
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir(&dir).map(|()| dir).map_err(|source| self.unwritable(source))
    }

    pub(super) fn unwritable(&self, source: std::io::Error) -> ClientError {
        let remedy = "free some space, or set XDG_CACHE_HOME to another disk";
        ClientError::File { verb: "write to", path: self.dir.clone(), source, remedy }
    }

    pub(super) fn remove(self) {
        let _ = fs::remove_dir_all(&self.dir);
    }
}

/// A URL without password and query, because all members of the cluster can read it.
pub(super) fn without_secrets(url: &str) -> String {
    let url = url.split(['?', '#']).next().unwrap_or(url);
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let user_end = rest.split('/').next().and_then(|authority| authority.rfind('@'));
    format!("{scheme}://{}", &rest[user_end.map_or(0, |at| at + 1)..])
}

/// Returns the path of the downloaded file.
pub(super) async fn download(url: &str, staging: &Staging, is_quiet: bool) -> Result<PathBuf, ClientError> {
    let failed = |why: String| {
        let message = format!("cannot download {}: {why}", without_secrets(url));
        ClientError::Refused(ErrorBody::new(ErrorCode::Unreachable, message, "check the URL, or repeat the command"))
    };
    let uri = url.parse::<Url>().ok().filter(|uri| matches!(uri.scheme(), "http" | "https"));
    let uri = uri.ok_or_else(|| {
        ClientError::usage("the source is not an http, https, hf, s3, gs or az URL", "download it first")
    })?;
    let dir = &staging.dir;
    let path = dir.join(file_name(uri.path()).unwrap_or_else(|| "data".to_owned()));
    let unwritable = |source| staging.unwritable(source);
    let have = path.metadata().map_or(0, |meta| meta.len());
    let validator = fs::read_to_string(dir.join(VALIDATOR)).ok().filter(|text| have > 0 && !text.is_empty());
    let mut response = follow(uri.clone(), validator.as_deref().map(|text| (have, text))).await.map_err(failed)?;
    let is_resumed = response.status() == StatusCode::PARTIAL_CONTENT
        && header(&response, CONTENT_RANGE).is_some_and(|range| range.starts_with(&format!("bytes {have}-")));
    if !is_resumed && validator.is_some() && response.status() != StatusCode::OK {
        response = follow(uri, None).await.map_err(failed)?;
    }
    if !is_resumed && response.status() != StatusCode::OK {
        return Err(failed(format!("the server returned {}", response.status())));
    }
    let mut file = fs::OpenOptions::new().create(true).append(true).open(&path).map_err(unwritable)?;
    let start = if is_resumed { have } else { 0 };
    if !is_resumed {
        let tag = header(&response, ETAG).filter(|tag| !tag.starts_with("W/")).or(header(&response, LAST_MODIFIED));
        file.set_len(0).and_then(|()| fs::write(dir.join(VALIDATOR), tag.unwrap_or_default())).map_err(unwritable)?;
    }
    let bar = bar("downloading", is_quiet).with_position(start);
    let length = header(&response, CONTENT_LENGTH).and_then(|length| length.parse().ok());
    bar.set_length(start.saturating_add(length.unwrap_or(0)));
    loop {
        let chunk =
            timeout(SILENCE_MAX, response.chunk()).await.map_err(|_| failed("the server is silent".to_owned()))?;
        let Some(data) = chunk.map_err(|_| failed("the connection ended early".to_owned()))? else { break };
        file.write_all(&data).map_err(unwritable)?;
        bar.inc(data.len() as u64);
    }
    bar.finish_and_clear();
    Ok(path)
}

/// The last part of the path of a URL, decoded. `None` if it is no good name for a file.
fn file_name(path: &str) -> Option<String> {
    let name = percent_encoding::percent_decode_str(path.rsplit('/').next()?).decode_utf8().ok()?.into_owned();
    let is_plain = !name.starts_with('.') && !name.contains(|c: char| c == '/' || c == '\\' || c.is_control());
    (is_plain && (1..256).contains(&name.len())).then_some(name)
}

fn header(response: &Response, name: HeaderName) -> Option<&str> {
    response.headers().get(name)?.to_str().ok()
}

/// Follows redirects. `rest` is the number of bytes that are already here, and their validator.
async fn follow(mut uri: Url, rest: Option<(u64, &str)>) -> Result<Response, String> {
    for _ in 0..REDIRECTS_MAX {
        let mut request = http::client().map_err(ToString::to_string)?.get(uri.clone());
        if let Some((have, validator)) = rest {
            request = request.header(RANGE, format!("bytes={have}-")).header(IF_RANGE, validator);
        }
        let response = timeout(SILENCE_MAX, request.send()).await.map_err(|_| "the server is silent")?;
        let response = response.map_err(|error| http::root_cause(&error.without_url()))?;
        let Some(location) = header(&response, LOCATION).filter(|_| response.status().is_redirection()) else {
            return Ok(response);
        };
        let next = uri.join(location).map_err(|_| "the server redirects to an invalid URL")?;
        if uri.scheme() == "https" && next.scheme() != "https" {
            return Err("the server redirects to a URL without encryption".to_owned());
        }
        uri = next;
    }
    Err("the server redirects too often".to_owned())
}
