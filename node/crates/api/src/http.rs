//! The paths and headers on which the server and its clients agree.

/// Prefix of all paths of the API.
pub const API_PREFIX: &str = "/api/fnode/v1";
/// Prefix of the paths that are compatible with the Atlas tracker.
pub const ATLAS_PREFIX: &str = "/api/v2beta";
/// Response header with the version of the daemon's software.
pub const VERSION_HEADER: &str = "fnode-version";
/// Response header with a problem of the node that affects all its answers. A client shows it once.
pub const WARNING_HEADER: &str = "fnode-warning";
/// Response header of a log: the attempt that wrote it, as `EPOCH.NUMBER`.
pub const ATTEMPT_HEADER: &str = "fnode-attempt";
/// Response header of a log: the position of the first byte of the response in the log.
pub const OFFSET_HEADER: &str = "fnode-offset";

/// Request header of a client in a job: a UUID of version 7 that stays the same when the request is sent again.
pub const REQUEST_HEADER: &str = "fnode-request";
/// Request header that marks a request which may have arrived before, because its response was lost.
pub const REPEATED_HEADER: &str = "fnode-repeated";
/// Asks for the [`crate::Preview`] of a change, in place of the change.
pub const PREVIEW_HEADER: &str = "fnode-preview";

/// Request header with a random challenge. A client on loopback sends it before its token, to check that it talks to
/// the right node.
pub const CHALLENGE_HEADER: &str = "fnode-challenge";
/// Response header with the answer to the challenge. Only a process that knows the token can compute it.
pub const PROOF_HEADER: &str = "fnode-proof";
/// Path of the socket that other users of the machine connect to.
pub const SHARED_SOCKET: &str = "/run/fnode/api.sock";
