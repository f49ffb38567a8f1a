//! Handles the case that the other members of the cluster reject this node. Its users then see the reason.

use std::sync::{Arc, Mutex};

use crate::context::Context;
use crate::spawn::lock;

/// Why the other members of a cluster reject a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exclusion {
    /// A member has removed the node. This is permanent.
    Removed,
    /// The node does not know the current secret. The secret was changed before the node joined, or several times while
    /// it was offline.
    TicketNeeded,
}

impl Exclusion {
    /// The message for users of the rejected node.
    pub(crate) fn text(self, cluster: &str) -> String {
        match self {
            Self::Removed => format!(
                "this node was removed from cluster {cluster:?}; start with another --home, or remove its data directory and join again"
            ),
            Self::TicketNeeded => format!(
                "this node does not know the current secret of cluster {cluster:?}; ask a member for a ticket (fnode invite) and start this node with --join"
            ),
        }
    }
}

/// Whether the other members of the cluster accept this node.
pub struct Membership {
    pub(super) context: Arc<Context>,
    exclusion: Mutex<Option<Exclusion>>,
}

impl Membership {
    /// `exclusion` is the reason that was known at the end of the last start.
    pub(crate) fn new(context: Arc<Context>, exclusion: Option<Exclusion>) -> Self {
        Self { context, exclusion: Mutex::new(exclusion) }
    }

    /// Why the other members reject this node. `None` while they accept it.
    pub(crate) fn exclusion(&self) -> Option<Exclusion> {
        *lock(&self.exclusion)
    }

    /// Records that the other members reject this node, and informs its users. If the node was removed, this is also
    /// written to disk for the next start.
    pub(crate) fn exclude(&self, why: Exclusion) {
        let mut exclusion = lock(&self.exclusion);
        if *exclusion == Some(why) || *exclusion == Some(Exclusion::Removed) {
            return;
        }
        *exclusion = Some(why);
        let Context { home, cluster: (_, cluster), .. } = &*self.context;
        self.context.notice(why.text(cluster));
        if why == Exclusion::Removed
            && let Err(error) = std::fs::write(home.removed(), cluster)
        {
            tracing::warn!(%error, "cannot write to disk that this node was removed from its cluster");
        }
    }

    /// Records that a member has accepted this node.
    pub(crate) fn on_admitted(&self) {
        lock(&self.exclusion).take_if(|why| *why == Exclusion::TicketNeeded);
    }
}
