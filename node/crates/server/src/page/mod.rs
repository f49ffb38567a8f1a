//! The server side of the web page. The page itself is in `node/web` and uses the same API as all other clients.
//!
//! `assets.rs` serves its files. `login.rs` lets browsers in, and `tls.rs` opens the page to the lab.
//! `views.rs` stores saved views. `tools.rs` starts TensorBoard and forwards requests to it. `origins.rs` gives
//! tools their addresses in the lab, and `tool_login.rs` lets browsers into them.

pub(crate) mod assets;
pub(crate) mod login;
pub(crate) mod origins;
pub(crate) mod tls;
pub(crate) mod tool_login;
pub(crate) mod tools;
pub(crate) mod views;

use api::error::ErrorBody;
use axum::http::HeaderMap;

use crate::auth::sessions::Sessions;

/// The state of the page on this node.
pub(crate) struct Page {
    pub(crate) sessions: std::sync::Arc<Sessions>,
    pub(crate) tools: tools::Tools,
    /// `None` if the page is only on loopback.
    pub(crate) lab: Option<tls::LabAddress>,
}

crate::state::handler_argument!(std::sync::Arc<Page>);

impl Page {
    /// The origin of a tool, if the request with these headers comes from the page for the lab.
    pub(crate) fn lab_origin(
        &self,
        owner: &origins::ToolOwner,
        headers: &HeaderMap,
    ) -> Result<Option<String>, ErrorBody> {
        self.lab.as_ref().map_or(Ok(None), |lab| lab.tools.origin(owner, headers))
    }
}
