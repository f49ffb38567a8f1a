//! The secrets with which people use a node over TCP: one-time codes, the sessions of browsers, and tokens for
//! programs. Only their hashes are stored, in `sessions.json`. They are valid on this node only.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use api::error::{ErrorBody, ErrorCode};
use api::page::Role;
use axum::http::HeaderMap;
use axum::http::header::COOKIE;
use daemon::spawn::lock;
use daemon::unix_ms;
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast;

pub(crate) const SESSION_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3_600);
/// The request header with the second secret of a session.
const KEY_HEADER: &str = "fnode-session-key";
/// Maximum number of secrets of one person. The one that expires first is dropped for a new one.
const PER_USER_MAX: usize = 50;
const GRANTS_MAX: usize = 5_000;
/// Maximum number of endings that a stream has not seen yet. Beyond it, the stream ends.
const ENDINGS_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Person {
    pub(crate) user: String,
    pub(crate) role: Role,
    /// Whether the person has access because of an account on this machine. The secret then works only while that
    /// account may use the node.
    #[serde(default)]
    pub(crate) is_local_user: bool,
    /// The hash of the token with which the person has logged in. The session has its rights, and ends with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Purpose {
    Code,
    Token,
    Session {
        key_hash: String,
    },
    /// The link to the workspace with this id, and the cookie that it sets.
    WorkspaceCode(proto::GroupId),
    Workspace(proto::GroupId),
    /// The same for the tool of a job, on the page for the lab.
    ToolCode(proto::GroupId),
    Tool(proto::GroupId),
}

#[derive(Clone, Serialize, Deserialize)]
struct Grant {
    person: Person,
    purpose: Purpose,
    expires_unix_ms: u64,
}

pub(crate) struct Sessions {
    path: PathBuf,
    /// Cookies do not depend on the port, so each node of a machine needs another name.
    pub(crate) cookie_name: String,
    /// By the hash of the secret.
    grants: Mutex<BTreeMap<String, Grant>>,
    /// The users whose secrets were ended. An empty name stands for everybody.
    endings: broadcast::Sender<String>,
}

impl Sessions {
    /// If the file is missing or damaged, everybody must log in again.
    pub(crate) fn open(path: PathBuf, node: &str) -> Self {
        let grants = std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self {
            path,
            cookie_name: format!("fnode-{node}"),
            grants: Mutex::new(grants.unwrap_or_default()),
            endings: broadcast::channel(ENDINGS_MAX).0,
        }
    }

    /// Creates a secret. Blocks.
    pub(crate) fn grant(&self, person: Person, purpose: Purpose, lifetime: Duration) -> Result<String, ErrorBody> {
        let (mut grants, now) = (lock(&self.grants), unix_ms());
        grants.retain(|_, grant| grant.expires_unix_ms > now);
        let own: Vec<_> = grants.iter().filter(|(_, grant)| grant.person.user == person.user).collect();
        let first = own.iter().min_by_key(|(_, grant)| grant.expires_unix_ms).map(|(hash, _)| (*hash).clone());
        if let Some(first) = first.filter(|_| own.len() >= PER_USER_MAX) {
            grants.remove(&first);
        }
        if grants.len() >= GRANTS_MAX {
            return Err(ErrorBody::new(
                ErrorCode::Conflict,
                "this node has too many sessions",
                "end them: fnode page --end-all",
            ));
        }
        let secret = new_secret();
        grants.insert(hash(&secret), Grant { person, purpose, expires_unix_ms: now + lifetime.as_secs() * 1_000 });
        // People need the page when the disk is full, too. The secret then works until the node restarts.
        if let Err(error) = self.save(&grants) {
            tracing::warn!("{}", error.message);
        }
        Ok(secret)
    }

    /// Exchanges a code for the cookie and the key of a new session. Blocks.
    pub(crate) fn log_in(&self, code: &str) -> Result<(String, String), ErrorBody> {
        let grant = self.find(code).filter(|grant| grant.purpose == Purpose::Code);
        let Some(grant) = grant.and_then(|_| lock(&self.grants).remove(&hash(code))) else {
            let message = "this link has expired or was already used";
            return Err(ErrorBody::new(ErrorCode::Unauthorized, message, "get a new one with: fnode page"));
        };
        self.begin(grant.person)
    }

    /// Creates the cookie and the key of a new session. Blocks.
    pub(crate) fn begin(&self, person: Person) -> Result<(String, String), ErrorBody> {
        let key = new_secret();
        Ok((self.grant(person, Purpose::Session { key_hash: hash(&key) }, SESSION_LIFETIME)?, key))
    }

    /// The person of a browser's request. Without the key of the session, the person may only read.
    pub(crate) fn of_browser(&self, headers: &HeaderMap) -> Option<Person> {
        let Grant { person, purpose: Purpose::Session { key_hash }, .. } = self.find(self.cookie(headers)?)? else {
            return None;
        };
        let key = headers.get(KEY_HEADER).and_then(|key| key.to_str().ok());
        Some(if key.map(hash) == Some(key_hash) { person } else { Person { role: Role::Read, ..person } })
    }

    pub(crate) fn of_token(&self, token: &str) -> Option<Person> {
        self.find(token).filter(|grant| grant.purpose == Purpose::Token).map(|grant| grant.person)
    }

    pub(crate) fn person(&self, secret: &str, purpose: &Purpose) -> Option<Person> {
        self.find(secret).filter(|grant| grant.purpose == *purpose).map(|grant| grant.person)
    }

    /// Like [`Self::person`], for a secret that works only once.
    pub(crate) fn take(&self, secret: &str, purpose: &Purpose) -> Option<Person> {
        self.person(secret, purpose).filter(|_| lock(&self.grants).remove(&hash(secret)).is_some())
    }

    /// Ends the session of a browser's request. Blocks.
    pub(crate) fn log_out(&self, headers: &HeaderMap) -> Result<(), ErrorBody> {
        let mut grants = lock(&self.grants);
        grants.remove(&hash(self.cookie(headers).unwrap_or_default()));
        self.save(&grants)
    }

    /// Ends all secrets of `user`, or of everybody if it is empty. Returns their number. Blocks.
    pub(crate) fn end(&self, user: &str) -> Result<usize, ErrorBody> {
        let mut grants = lock(&self.grants);
        let count = grants.extract_if(.., |_, grant| user.is_empty() || grant.person.user == user).count();
        // This fails if no stream is open.
        let _ = self.endings.send(user.to_owned());
        self.save(&grants).map(|()| count)
    }

    /// Completes at the next call of [`Self::end`] that concerns `user`.
    pub(crate) fn ended(&self, user: String) -> impl Future<Output = ()> + Send + use<> {
        let mut endings = self.endings.subscribe();
        async move { while endings.recv().await.is_ok_and(|ended| !ended.is_empty() && ended != user) {} }
    }

    fn cookie<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        let cookies = headers.get_all(COOKIE).iter().flat_map(|line| line.as_bytes().split(|&byte| byte == b';'));
        let mut cookies = cookies.filter_map(|cookie| std::str::from_utf8(cookie).ok());
        cookies.find_map(|cookie| cookie.trim().strip_prefix(&self.cookie_name)?.strip_prefix('='))
    }

    fn find(&self, secret: &str) -> Option<Grant> {
        lock(&self.grants).get(&hash(secret)).filter(|grant| grant.expires_unix_ms > unix_ms()).cloned()
    }

    fn save(&self, grants: &BTreeMap<String, Grant>) -> Result<(), ErrorBody> {
        daemon::write_private(&self.path, &serde_json::to_vec(grants).unwrap_or_default()).map_err(|error| {
            let message = format!("cannot write {}: {error}", self.path.display());
            ErrorBody::new(ErrorCode::DiskFull, message, "free some space and try again")
        })
    }
}

fn hash(secret: &str) -> String {
    blake3::hash(secret.as_bytes()).to_string()
}

/// A random text of 128 bits.
pub(crate) fn new_secret() -> String {
    format!("{:032x}", rand::random::<u128>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_secret_works_only_for_its_purpose_and_until_it_expires() {
        let dir = tempfile::tempdir().unwrap();
        let sessions = Sessions::open(dir.path().join("sessions.json"), "n");
        let ada = Person { user: "ada".to_owned(), role: Role::Submit, is_local_user: false, token: None };
        let grant = |purpose, lifetime| sessions.grant(ada.clone(), purpose, lifetime).unwrap();
        assert!(sessions.log_in(&grant(Purpose::Code, Duration::ZERO)).is_err());
        let (code, token) = (grant(Purpose::Code, SESSION_LIFETIME), grant(Purpose::Token, SESSION_LIFETIME));
        assert!(sessions.of_token(&code).is_none() && sessions.log_in(&token).is_err());
        let (cookie, _) = sessions.log_in(&code).unwrap();
        assert!(sessions.of_token(&cookie).is_none() && sessions.log_in(&cookie).is_err());
        assert_eq!(sessions.of_token(&token), Some(ada));
        assert_eq!((sessions.end("bob"), sessions.end("ada")), (Ok(0), Ok(2)));
    }
}
