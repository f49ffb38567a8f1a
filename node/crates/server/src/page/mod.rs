//! The server side of the web page. The page itself is in `node/web` and uses the same API as all other clients.
//!
//! `assets.rs` serves its files. `login.rs` lets browsers in, and `tls.rs` opens the page to the lab.
//! `views.rs` stores saved views. `tools.rs` starts TensorBoard and forwards requests to it.

pub(crate) mod assets;
pub(crate) mod login;
pub(crate) mod tls;
pub(crate) mod tools;
pub(crate) mod views;

use crate::auth::sessions::Sessions;

/// The state of the page on this node.
pub(crate) struct Page {
    pub(crate) sessions: std::sync::Arc<Sessions>,
    pub(crate) tools: tools::Tools,
    /// `None` if the page is only on loopback.
    pub(crate) lab: Option<tls::LabAddress>,
}
