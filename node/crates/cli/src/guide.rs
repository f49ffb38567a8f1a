//! `fnode guide`: prints the page of the manual for scripts and coding agents.

use crate::exit::Exit;
use crate::output::Printer;
use client::error::ClientError;

const PAGE: &str = include_str!("../../../../docs/guides/agents.md");

pub(crate) fn print(output: Printer) -> Result<Exit, ClientError> {
    output.finish(&serde_json::json!({ "text": PAGE }), |_| PAGE.to_owned())
}
