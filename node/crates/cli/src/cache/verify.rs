//! `fnode cache verify`: verifies cached results. The daemon compares the bytes with their hashes. To check whether
//! functions still compute the same results, the command runs a program that calls them. Its cached calls are then
//! computed again.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::{Command, ExitStatus};

use comfy_table::Cell;
use proto::ByteSize;
use serde::{Deserialize, Serialize};

use crate::args::CacheVerifyArgs;
use crate::exit::Exit;
use crate::output::{Printer, say, table};
use api::cache::{CacheCheckRequest, CacheChecked};
use api::submit::CACHE_MODE;
use client::Client;
use client::error::ClientError;
use client::report::bar;
use client::report::counted;

/// Variable with the path of a file. The Python package writes a line to this file for each cached call that it
/// computed again.
const REPORT: &str = "FNODE_CACHE_REPORT";

/// A line of this file.
#[derive(Debug, Deserialize)]
struct VerifyLine {
    function: String,
    key: String,
    same: bool,
}

/// The result of computing cached calls again.
#[derive(Debug, Default, Serialize)]
struct Verified {
    /// Number of calls that were computed again.
    calls: u64,
    /// Number of functions with such calls.
    functions: u64,
    /// Calls with a different result.
    differ: Vec<Differing>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Differing {
    function: String,
    key: String,
}

pub(crate) async fn verify(mut client: Client, args: CacheVerifyArgs, output: Printer) -> Result<Exit, ClientError> {
    if args.command.is_empty() {
        return check(&mut client, output).await;
    }
    recompute(&args, output)
}

/// Verifies the hashes of all cached results on this node.
async fn check(client: &mut Client, output: Printer) -> Result<Exit, ClientError> {
    let mut all = CacheChecked::default();
    let bar = bar("hashing", output.is_json());
    loop {
        let request = CacheCheckRequest { after: all.next.take() };
        let part: CacheChecked = client.post("/cache/check", &request).await?;
        all.entries += part.entries;
        all.bytes += part.bytes;
        all.damaged.extend(part.damaged);
        all.next = part.next;
        bar.set_length(part.held_bytes.max(all.bytes));
        bar.set_position(all.bytes);
        all.held_bytes = part.held_bytes;
        if all.next.is_none() {
            break;
        }
    }
    bar.finish_and_clear();
    output.print(&all, checked_text)?;
    Ok(if all.damaged.iter().all(|damage| damage.repaired) { Exit::Done } else { Exit::Failed })
}

fn checked_text(all: &CacheChecked) -> String {
    let entries = format!("{} of {} on this node", counted(all.entries, "cached result"), ByteSize(all.bytes));
    if all.damaged.is_empty() {
        return format!("{entries}: all hashes are correct");
    }
    let rows = all.damaged.iter().map(|damage| {
        let now = if damage.repaired { "fetched again" } else { "removed; the next call computes it again" };
        vec![Cell::new(&damage.key), Cell::new(&damage.function), Cell::new(now)]
    });
    format!("{entries}: {} damaged\n", all.damaged.len()) + &table(&["key", "function", "now"], rows)
}

/// Runs a program whose cached calls are computed again, and prints the differences.
fn recompute(args: &CacheVerifyArgs, output: Printer) -> Result<Exit, ClientError> {
    let report = tempfile::NamedTempFile::new().map_err(|source| ClientError::File {
        verb: "create a file in",
        path: std::env::temp_dir(),
        source,
        remedy: "free some space in this directory",
    })?;
    let mode = args.sample.map_or_else(|| "verify".to_owned(), |sample| format!("verify:{sample}"));
    let status = run(args, &mode, report.path(), output)?;
    let text = fs::read_to_string(report.path()).unwrap_or_default();
    let verified = sum(&text);
    output.print(&verified, verified_text)?;
    if verified.calls == 0 {
        say("jobs that the command submits are also verified; see the differences in their logs");
    }
    if !status.success() {
        say(&format!("the command failed: {status}"));
    }
    Ok(if status.success() && verified.differ.is_empty() { Exit::Done } else { Exit::Failed })
}

fn run(args: &CacheVerifyArgs, mode: &str, report: &Path, output: Printer) -> Result<ExitStatus, ClientError> {
    let Some((program, words)) = args.command.split_first() else {
        return Err(ClientError::usage(
            "there is no command",
            "write for example: fnode cache verify -- python3 train.py",
        ));
    };
    let mut command = Command::new(program);
    // `node/sdk/foundations/_cache/verify.py` in the Python package reads these variables.
    command.args(words).env(CACHE_MODE, mode).env(REPORT, report);
    if output.is_json() {
        // Standard output is only for JSON, so the output of the program goes to standard error.
        let errors = io::stderr().as_fd().try_clone_to_owned().map_err(ClientError::Output)?;
        command.stdout(errors);
    }
    command.status().map_err(|source: io::Error| ClientError::File {
        verb: "run",
        path: program.into(),
        source,
        remedy: "use an existing program",
    })
}

fn sum(report: &str) -> Verified {
    let mut verified = Verified::default();
    let mut functions: BTreeMap<String, u64> = BTreeMap::new();
    for line in report.lines().filter_map(|line| serde_json::from_str::<VerifyLine>(line).ok()) {
        verified.calls += 1;
        *functions.entry(line.function.clone()).or_default() += 1;
        if !line.same {
            verified.differ.push(Differing { function: line.function, key: line.key });
        }
    }
    verified.differ.sort();
    verified.differ.dedup();
    verified.functions = functions.len() as u64;
    verified
}

fn verified_text(verified: &Verified) -> String {
    if verified.calls == 0 {
        return "nothing was compared, because no call of the command had a cached result".to_owned();
    }
    let calls = format!("{} of {}", counted(verified.calls, "call"), counted(verified.functions, "function"));
    if verified.differ.is_empty() {
        return format!("{calls} computed again: the results are the same");
    }
    let rows = verified.differ.iter().map(|differing| vec![Cell::new(&differing.key), Cell::new(&differing.function)]);
    format!("{calls} computed again; these have different results:\n")
        + &table(&["key", "function"], rows)
        + "\nAdd their missing inputs (depends_on=, files=), and then run fnode cache purge KEY"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_summed_up_without_invalid_lines() {
        let line = |function, key, same| format!("{{\"function\":\"{function}\",\"key\":\"{key}\",\"same\":{same}}}\n");
        let report = [line("f", "1a", true), line("f", "1b", false), line("f", "1b", false), line("g", "2", true)];
        let verified = sum(&(report.concat() + "{\"fun"));
        assert_eq!((verified.calls, verified.functions), (4, 2));
        assert_eq!(verified.differ, [Differing { function: "f".to_owned(), key: "1b".to_owned() }]);
        assert!(
            verified_text(&verified)
                .starts_with("4 calls of 2 functions computed again; these have different results:")
        );
        assert_eq!(verified_text(&sum("")), "nothing was compared, because no call of the command had a cached result");
    }
}
