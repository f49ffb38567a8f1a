//! The state of the router. It knows no feature: each has its state in it by type, and a handler takes the parts that it
//! needs as arguments.

use std::sync::Arc;

use axum::http::Extensions;
use daemon::NodeHandle;
use tokio::sync::watch;

use crate::auth::guard::Caller;
use crate::auth::rights::Rights;

/// State that every handler can use. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    pub node: NodeHandle,
    /// Properties of this daemon that [`NodeHandle`] does not know.
    pub facts: Arc<Facts>,
}

/// Properties of a daemon that do not change after its start.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// Addresses at which other nodes reach this node, as multiaddresses.
    pub addrs: Vec<String>,
    /// Address of the API on loopback, `127.0.0.1:PORT`.
    pub api: String,
    /// Path of the API's Unix socket. Empty if there is none.
    pub socket: String,
    /// The settings with which the daemon was started.
    pub settings: Vec<api::node::SettingInfo>,
    /// Whether this start has created the cluster.
    pub is_new_cluster: bool,
}

/// State of the router, which every handler can extract.
#[derive(Clone)]
pub struct RouterState {
    pub api: Api,
    pub serving: serving::Serving,
    /// Becomes true when the node shuts down. Streams end then.
    pub(crate) closing: watch::Receiver<bool>,
    pub(crate) parts: Arc<Extensions>,
}

impl RouterState {
    /// The state of a feature.
    #[must_use]
    pub fn part<T: Send + Sync + 'static>(&self) -> &T {
        self.parts.get().expect("the listener adds the state of each feature")
    }
}

/// Lets handlers take a type as an argument. Without a closure, it is a [`RouterState::part`].
macro_rules! handler_argument {
    ($type:ty) => {
        $crate::state::handler_argument!($type, |_, state| Some(state.part()));
    };
    ($type:ty, $find:expr) => {
        impl axum::extract::FromRequestParts<$crate::state::RouterState> for $type {
            type Rejection = axum::http::StatusCode;

            async fn from_request_parts(
                parts: &mut axum::http::request::Parts,
                state: &$crate::state::RouterState,
            ) -> Result<Self, Self::Rejection> {
                type Parts = axum::http::request::Parts;
                let find: for<'a> fn(&'a Parts, &'a $crate::state::RouterState) -> Option<&'a Self> = $find;
                find(parts, state).cloned().ok_or(axum::http::StatusCode::INTERNAL_SERVER_ERROR)
            }
        }
    };
}
pub(crate) use handler_argument;

handler_argument!(RouterState, |_, state| Some(state));
handler_argument!(Api, |_, state| Some(&state.api));
handler_argument!(NodeHandle, |_, state| Some(&state.api.node));
handler_argument!(Caller, |parts, _| parts.extensions.get());
handler_argument!(Arc<Rights>, |parts, _| parts.extensions.get());
