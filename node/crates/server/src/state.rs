//! The state of the router. It contains the state of all features, and every handler can extract it.

use tokio::sync::watch;

use crate::Api;
use crate::page::Page;
use crate::people::audit;
use crate::search::JobIndex;
use crate::sweeps::TrialCache;

/// State of the router, which every handler can extract.
#[derive(Clone)]
pub(crate) struct RouterState {
    pub(crate) api: Api,
    pub(crate) page: std::sync::Arc<Page>,
    pub(crate) index: JobIndex,
    pub(crate) audit: std::sync::Arc<audit::Audit>,
    pub(crate) trials: TrialCache,
    pub(crate) serving: serving::Serving,
    /// Becomes true when the node shuts down. Streams end then.
    pub(crate) closing: watch::Receiver<bool>,
}
