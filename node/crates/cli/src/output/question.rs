//! Asks the user before something is lost.

use std::io::{IsTerminal as _, Write as _};

use client::error::ClientError;

/// Asks for confirmation on a terminal. Without a terminal, the answer is no.
pub(crate) fn confirmed(question: &str) -> Result<bool, ClientError> {
    if !std::io::stdin().is_terminal() {
        return Ok(false);
    }
    let _ = write!(std::io::stderr(), "{question} [y/N] ");
    let mut answer = String::new();
    let read = std::io::stdin().read_line(&mut answer);
    read.map_err(|source| ClientError::File { verb: "read", path: "the answer".into(), source, remedy: "use --yes" })?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

/// Prints what the node says that a change will do.
pub(crate) fn show(effects: &[String]) {
    effects.iter().for_each(|effect| super::say(&format!("fnode: {}", client::report::clean(effect, &[]))));
}

/// Fails unless the user has agreed before, or does so now.
pub(crate) fn require(has_agreed: bool, question: &str) -> Result<(), ClientError> {
    if has_agreed || confirmed(question)? {
        return Ok(());
    }
    Err(ClientError::usage("nothing was changed", "answer y, or use --yes"))
}
