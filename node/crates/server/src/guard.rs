//! Authentication of requests. On a Unix socket, the kernel reports the calling process: a job, the owner of the
//! node, root, or a user with access. Every local user and every web page can connect to loopback. There, a token is
//! required, and the `Host` header must be that of this node. This stops attacks with DNS rebinding.
//!
//! This file does no I/O. `listener.rs` calls it. `access.rs` decides what a caller may do.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use axum::http::{HeaderMap, Uri};
use ring::hmac;

use api::error::{ErrorBody, ErrorCode};
use daemon::jobs::processes::RunningJob;

/// Maximum length of a challenge, in bytes.
const CHALLENGE_MAX: usize = 128;

/// The sender of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// The owner of the node, or root, on a Unix socket.
    Owner {
        /// Id of the user.
        uid: u32,
    },
    /// Another user of this machine with access to the node, on a Unix socket.
    User {
        /// Name of the account.
        name: String,
    },
    /// A job that runs on this node, whatever account it uses.
    Job(Arc<RunningJob>),
    /// A process that was started by a job that is not known any more.
    UnknownJob,
    /// Another user of this machine without access to the node.
    Stranger,
    /// A client on loopback TCP. A client with the token can read the owner's files, and has the rights of the owner.
    Loopback,
}

/// Checks requests.
#[derive(Clone, Debug)]
pub(crate) struct Guard {
    /// The value that `Authorization: Bearer` must have on loopback.
    pub(crate) token: String,
    /// Address of the API on loopback.
    pub(crate) addr: SocketAddr,
}

/// The answer to `challenge` from the node that listens on `addr` (`127.0.0.1:PORT`). Only a process that knows the
/// token can compute it, and it does not reveal the token. It depends on the address, so that a program on another
/// port cannot forward the challenge to the node.
pub(crate) fn proof(token: &str, addr: &str, challenge: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, token.as_bytes());
    let tag = hmac::sign(&key, format!("fnode {addr} {challenge}").as_bytes());
    tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Whether `proof_given` is the correct answer to `challenge`. The comparison takes the same time for all values.
pub fn is_proof(token: &str, addr: &str, challenge: &str, proof_given: &[u8]) -> bool {
    blake3::hash(proof(token, addr, challenge).as_bytes()) == blake3::hash(proof_given)
}

impl Guard {
    /// Returns an error if the request must be refused.
    pub(crate) fn check(&self, caller: &Caller, uri: &Uri, headers: &HeaderMap) -> Result<(), ErrorBody> {
        match caller {
            Caller::Owner { .. } | Caller::User { .. } | Caller::Job(_) => Ok(()),
            Caller::UnknownJob => {
                let message = "this program was started by a job that no longer runs on this node";
                let hint = "start it from a terminal, or submit it with: fnode submit";
                Err(ErrorBody::new(ErrorCode::Forbidden, message, hint))
            }
            Caller::Stranger => {
                let message = "this node is not open to your user";
                let hint = "ask its owner to add you to users in config.toml, or start a node of your own: fnode start";
                Err(ErrorBody::new(ErrorCode::Forbidden, message, hint))
            }
            Caller::Loopback => {
                self.check_names(uri, headers)?;
                self.check_token(headers)
            }
        }
    }

    /// The answer to a client that checks the identity of the node before it sends the token. `None` if the challenge
    /// is invalid.
    pub(crate) fn answer_challenge(&self, challenge: &[u8]) -> Option<String> {
        let challenge = std::str::from_utf8(challenge).ok().filter(|text| text.len() <= CHALLENGE_MAX)?;
        Some(proof(&self.token, &self.addr.to_string(), challenge))
    }

    fn check_names(&self, uri: &Uri, headers: &HeaderMap) -> Result<(), ErrorBody> {
        let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
        let host = text(HOST).or(uri.authority().map(|authority| authority.as_str())).unwrap_or("");
        let origin = text(ORIGIN);
        let own_origin = |origin: &str| origin.strip_prefix("http://").is_some_and(|host| self.is_own(host));
        if self.is_own(host) && origin.is_none_or(own_origin) {
            return Ok(());
        }
        let hint = format!("use http://127.0.0.1:{}", self.addr.port());
        Err(ErrorBody::new(ErrorCode::Forbidden, "the Host or Origin header does not belong to this node", hint))
    }

    fn is_own(&self, host: &str) -> bool {
        let (name, port) = host.rsplit_once(':').unwrap_or((host, ""));
        matches!(name, "127.0.0.1" | "localhost" | "[::1]") && port.parse() == Ok(self.addr.port())
    }

    fn check_token(&self, headers: &HeaderMap) -> Result<(), ErrorBody> {
        let given = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        let given = given.and_then(|text| text.strip_prefix("Bearer ")).unwrap_or("");
        // Comparing BLAKE3 hashes takes constant time and also hides the length.
        if blake3::hash(given.as_bytes()) == blake3::hash(self.token.as_bytes()) {
            return Ok(());
        }
        let hint = "send Authorization: Bearer with the token from api.json in the node's data directory";
        Err(ErrorBody::new(ErrorCode::Unauthorized, "the token is missing or wrong", hint))
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderName;

    use super::*;

    fn check(caller: &Caller, headers: &[(HeaderName, &str)]) -> Option<ErrorCode> {
        let guard = Guard { token: "secret".to_owned(), addr: "127.0.0.1:4681".parse().unwrap() };
        let headers = headers.iter().map(|(name, value)| (name.clone(), value.parse().unwrap())).collect();
        guard.check(caller, &Uri::from_static("/x"), &headers).err().map(|error| error.code)
    }

    #[test]
    fn only_the_owner_users_with_access_and_jobs_may_use_a_socket() {
        assert_eq!(check(&Caller::Owner { uid: 1_000 }, &[]), None);
        assert_eq!(check(&Caller::User { name: "ada".to_owned() }, &[]), None);
        assert_eq!(check(&Caller::UnknownJob, &[]), Some(ErrorCode::Forbidden));
        assert_eq!(check(&Caller::Stranger, &[]), Some(ErrorCode::Forbidden));
        let token = (AUTHORIZATION, "Bearer secret");
        assert_eq!(
            check(&Caller::Stranger, &[token]),
            Some(ErrorCode::Forbidden),
            "the token is only valid on loopback"
        );
    }

    #[test]
    fn the_answer_to_a_challenge_depends_on_token_address_and_challenge() {
        let guard = Guard { token: "secret".to_owned(), addr: "127.0.0.1:4681".parse().unwrap() };
        let proof = guard.answer_challenge(b"question").unwrap();
        // Output of `printf 'fnode 127.0.0.1:4681 question' | openssl dgst -sha256 -hmac secret`.
        assert_eq!(proof, "d8862b52e8337bea8161afcd013bf141c1eaf1292747c56c73873fb02313183e");
        assert!(is_proof("secret", "127.0.0.1:4681", "question", proof.as_bytes()));
        for (token, addr, challenge) in [
            ("other", "127.0.0.1:4681", "question"),
            ("secret", "127.0.0.1:4682", "question"),
            ("secret", "127.0.0.1:4681", "another"),
        ] {
            assert!(!is_proof(token, addr, challenge, proof.as_bytes()), "{token} {addr} {challenge}");
        }
        assert_eq!(guard.answer_challenge(&[b'a'; CHALLENGE_MAX + 1]), None);
    }

    #[test]
    fn loopback_needs_the_token() {
        let host = (HOST, "127.0.0.1:4681");
        let asks = |token: &str| check(&Caller::Loopback, &[host.clone(), (AUTHORIZATION, token)]);
        assert_eq!(asks("Bearer secret"), None);
        for wrong in ["Bearer secret2", "Bearer ", "secret", "Basic secret"] {
            assert_eq!(asks(wrong), Some(ErrorCode::Unauthorized), "{wrong}");
        }
        assert_eq!(check(&Caller::Loopback, &[host]), Some(ErrorCode::Unauthorized));
    }

    #[test]
    fn a_foreign_host_or_origin_is_refused_even_with_the_token() {
        let token = (AUTHORIZATION, "Bearer secret");
        let asks = |host: &str| check(&Caller::Loopback, &[token.clone(), (HOST, host)]);
        for own in ["localhost:4681", "127.0.0.1:4681", "[::1]:4681"] {
            assert_eq!(asks(own), None, "{own}");
        }
        for foreign in ["evil.example:4681", "127.0.0.1:80", "127.0.0.1", "127.0.0.1.evil.example:4681", ""] {
            assert_eq!(asks(foreign), Some(ErrorCode::Forbidden), "{foreign}");
        }
        let from =
            |origin: &str| check(&Caller::Loopback, &[token.clone(), (HOST, "localhost:4681"), (ORIGIN, origin)]);
        assert_eq!(from("http://localhost:4681"), None);
        assert_eq!(from("http://evil.example"), Some(ErrorCode::Forbidden));
        assert_eq!(from("null"), Some(ErrorCode::Forbidden));
    }
}
