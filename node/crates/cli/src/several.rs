//! Runs a command for each of several names.

use client::error::ClientError;

use crate::exit::Exit;
use crate::output::{Printer, say};

/// Returns the first exit code that is not 0. A refusal for one of several names does not keep back the others.
pub(crate) async fn each(
    names: &[String],
    output: Printer,
    mut act: impl AsyncFnMut(&str, Printer) -> Result<Exit, ClientError>,
) -> Result<Exit, ClientError> {
    let mut first = Exit::Done;
    for name in names {
        let exit = match act(name, output.in_lines(names.len() > 1)).await {
            Err(error @ ClientError::Refused(_)) if names.len() > 1 => {
                say(&format!("fnode: {}", crate::error::message(&error)));
                Exit::Failed
            }
            Ok(Exit::Interrupted) => return Ok(Exit::Interrupted),
            exit => exit?,
        };
        first = if first == Exit::Done { exit } else { first };
    }
    Ok(first)
}
