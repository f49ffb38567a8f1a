//! Prints the record of a job: the code that it was submitted from, and the machine and packages that it ran with.

use std::io::IsTerminal as _;

use proto::ByteSize;
use serde_json::json;

use crate::exit::Exit;
use crate::output::{Printer, say, write_out};
use api::job::JobDetails;
use api::record::CheckoutInfo;
use api::runtime_info::RuntimeInfo;
use client::directory::large_diff::LEFT_OUT;
use client::error::ClientError;
use client::find_job::find_job;
use client::{Client, segment};

/// Number of characters of a commit id that are printed. `--json` prints the whole id.
const COMMIT_SHOWN: usize = 12;
/// Number of files that a message names.
const NAMED_MAX: usize = 5;

pub(crate) async fn diff(mut client: Client, job: &str, output: Printer) -> Result<Exit, ClientError> {
    let id = find_job(&mut client, job).await?;
    let bytes = client.get_bytes(&format!("/jobs/{}/diff", segment(&id))).await?;
    let job: JobDetails = client.get(&format!("/jobs/{}", segment(&id))).await?;
    let is_cut = job.checkout.and_then(|checkout| checkout.diff).is_some_and(|diff| diff.is_cut);
    let text = String::from_utf8_lossy(&bytes);
    let left_out: Vec<&str> = text.lines().map_while(|line| line.strip_prefix(LEFT_OUT)).collect();
    if output.is_json() {
        output.print_json(&json!({ "diff": text, "is_cut": is_cut, "left_out": left_out }))?;
    } else if std::io::stdout().is_terminal() {
        output.write_text(&text)?;
    } else {
        write_out(&bytes)?;
    }
    if !is_cut {
        return Ok(Exit::Done);
    }
    let what = match left_out.as_slice() {
        [] => "the diff ends early, because the changes were too large".to_owned(),
        all if all.len() <= NAMED_MAX => {
            format!("the diff lacks the changes of {}, which were too large", all.join(", "))
        }
        all => format!("the diff lacks the large changes of {} files, which its first lines name", all.len()),
    };
    let remedy = match job.bundle {
        Some(_) => format!("get all files as they were submitted with: fnode job get {id} --submitted"),
        None => format!("see the files that were kept with: fnode job files {id}"),
    };
    say(&format!("fnode: {what}; {remedy}"));
    Ok(Exit::Failed)
}

/// For example `commit 0123456789ab on main`.
pub(crate) fn commit_text(checkout: &CheckoutInfo) -> String {
    let commit = checkout.commit.get(..COMMIT_SHOWN).unwrap_or(&checkout.commit);
    let branch = if checkout.branch.is_empty() { String::new() } else { format!(" on {}", checkout.branch) };
    format!("commit {commit}{branch}")
}

/// The git checkout of a job, in a few lines.
pub(crate) fn checkout(job: &str, checkout: &CheckoutInfo) -> String {
    let changes = match &checkout.diff {
        Some(diff) => {
            let more = if diff.is_cut { " and more" } else { "" };
            format!(", with uncommitted changes ({}{more}; fnode job diff {job})", ByteSize(diff.size))
        }
        None if checkout.is_dirty => ", with uncommitted changes".to_owned(),
        None => String::new(),
    };
    let mut lines = vec![format!("{}{changes}", commit_text(checkout))];
    lines.extend([&checkout.remote, &checkout.author].into_iter().filter(|text| !text.is_empty()).cloned());
    lines.join("\n")
}

/// The machine, GPUs and packages of an attempt, in a few lines.
pub(crate) fn runtime_info(with: &RuntimeInfo) -> String {
    let mut machine: Vec<String> =
        [&with.hostname, &with.os, &with.cpu].into_iter().filter(|text| !text.is_empty()).cloned().collect();
    if with.cpu_threads > 0 {
        machine.push(format!("{} CPU threads", with.cpu_threads));
    }
    if with.memory_bytes > 0 {
        machine.push(format!("{} memory", ByteSize(with.memory_bytes)));
    }
    let mut lines = vec![machine.join(", ")];
    lines.extend(with.gpus.iter().map(|gpu| format!("{}, {}, {}", gpu.name, ByteSize(gpu.memory_bytes), gpu.uuid)));
    let packages = match with.packages.len() + with.packages_left_out {
        0 => String::new(),
        count => format!(", {count} packages (see them with --json)"),
    };
    if !with.python.is_empty() {
        lines.push(format!("Python {}{packages}", with.python));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::record::DiffInfo;

    #[test]
    fn a_checkout_is_described_in_a_few_lines() {
        let mut info = CheckoutInfo {
            commit: "0123456789abcdef".to_owned(),
            branch: "main".to_owned(),
            ..CheckoutInfo::default()
        };
        assert_eq!(checkout("7", &info), "commit 0123456789ab on main");
        info.is_dirty = true;
        assert_eq!(checkout("7", &info), "commit 0123456789ab on main, with uncommitted changes");
        info.diff = Some(DiffInfo { content: String::new(), size: 10, is_cut: true });
        info.remote = "https://x/y".to_owned();
        let text =
            "commit 0123456789ab on main, with uncommitted changes (10 B and more; fnode job diff 7)\nhttps://x/y";
        assert_eq!(checkout("7", &info), text);
    }

    #[test]
    fn a_machine_is_described_in_a_few_lines() {
        let with = RuntimeInfo {
            hostname: "alpha".to_owned(),
            cpu_threads: 2,
            python: "3.11.7".to_owned(),
            packages: vec!["numpy==2".to_owned()],
            ..RuntimeInfo::default()
        };
        assert_eq!(runtime_info(&with), "alpha, 2 CPU threads\nPython 3.11.7, 1 packages (see them with --json)");
        assert_eq!(runtime_info(&RuntimeInfo::default()), "");
    }
}
