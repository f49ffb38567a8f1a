//! Asks the event loop for the short list of running and waiting jobs.

use crate::error::NodeError;
use crate::event_loop::LoopCommand;
use crate::jobs::Jobs;
pub use crate::unfinished::Unfinished;

impl Jobs {
    /// # Errors
    /// [`NodeError`].
    pub async fn unfinished(&self) -> Result<Unfinished, NodeError> {
        self.context.event_loop.ask(LoopCommand::Unfinished).await
    }
}
