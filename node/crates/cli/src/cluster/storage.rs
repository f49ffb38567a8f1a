//! `fnode storage`: whether everything is safe, and who uses the space.

use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use api::storage::{Amount, DeletionEstimate, ItemAtRisk, NodeStorage, RiskKind, SpaceUse, StorageReport};
use api::{Done, Finding, Verdict};
use comfy_table::{Cell, Color};
use http_body_util::BodyExt as _;
use proto::ByteSize;

use crate::args::{FreesArgs, StorageArgs, StorageCommand};
use crate::exit::Exit;
use crate::output::question::confirmed;
use crate::output::time::{ago, now_unix_ms};
use crate::output::{Printer, fields, print_done, say, table};
use client::error::ClientError;
use client::find_job::find_job;
use client::report::bar;
use client::report::counted;
use client::{Client, query, segment};

pub(super) const REPORT: &str = "/storage/report";
const FRESH_REPORT: &str = "/storage/report?fresh=true";
/// Number of rows in each table about the space, and in a list of items. `--json` has more.
const LARGEST: usize = 5;
const LISTED: usize = 20;
const LOOK_EVERY: Duration = Duration::from_millis(500);

pub(crate) async fn storage(mut client: Client, args: StorageArgs, output: Printer) -> Result<Exit, ClientError> {
    match args.command {
        None => {
            let report = client.get(if args.fresh { FRESH_REPORT } else { REPORT }).await?;
            output.print(&report, |report| {
                [safety(report, output), nodes(report), space(report)].concat().join("\n\n")
            })?;
            Ok(exit(&report))
        }
        Some(StorageCommand::Check) => check(client, output).await,
        Some(StorageCommand::Frees(args)) => frees(client, args, output).await,
        Some(StorageCommand::Salvage { hash, to }) => salvage(client, &hash, &to, output).await,
        Some(StorageCommand::AcceptLoss { yes }) => {
            let StorageReport { no_copy, nodes, at_risk: mut lost, .. } = client.get(FRESH_REPORT).await?;
            if let Some(NodeStorage { name, .. }) = nodes.iter().find(|it| it.is_away && no_copy.items > 0) {
                return Err(ClientError::Start(format!(
                    "{name} is away and may have these files; start it, or remove it first"
                )));
            }
            lost.retain(|it| it.held_by.is_empty());
            let list = at_risk(&lost, no_copy.items).unwrap_or_default();
            let question = format!(
                "{list}\nGive up {no_copy}? Where the list of files is lost, the clean-up then removes these files."
            );
            if no_copy.items > 0 && !yes && !confirmed(&question)? {
                return Err(ClientError::usage(
                    "nothing was changed",
                    format!("use --yes to give up {no_copy}; fnode storage lists them"),
                ));
            }
            print_done(&client.post("/storage/accept-loss", &()).await?, output)
        }
    }
}

fn exit(report: &StorageReport) -> Exit {
    if report.risks.is_empty() { Exit::Done } else { Exit::Failed }
}

/// The lines of `fnode doctor`.
pub(super) fn findings(report: &StorageReport) -> Vec<Finding> {
    let finding = |verdict, text: &str, remedy: &str| Finding {
        subject: "stored files".to_owned(),
        verdict,
        text: text.to_owned(),
        remedy: remedy.to_owned(),
    };
    let risks = report.risks.iter().map(|risk| {
        let is_bad = !matches!(
            risk.kind,
            RiskKind::TooFewCopies | RiskKind::NoRoom | RiskKind::CheckOverdue | RiskKind::IncompleteBackup
        );
        finding(if is_bad { Verdict::Bad } else { Verdict::Warning }, &risk.text, &risk.remedy)
    });
    risks.chain(report.risks.is_empty().then(|| finding(Verdict::Good, "everything is safe", ""))).collect()
}

/// Returns paragraphs, as do the next two functions.
fn safety(report: &StorageReport, output: Printer) -> Vec<String> {
    let risks =
        report.risks.iter().map(|risk| format!("{} {}; {}", output.paint("risk:", Color::Red), risk.text, risk.remedy));
    let verdict = risks.chain(report.risks.is_empty().then(|| output.paint("everything is safe", Color::Green)));
    let row = |what: &str, it: Amount| vec![Cell::new(what), Cell::new(it.items), Cell::new(ByteSize(it.bytes))];
    let counts = [
        row(&format!("enough ({})", report.copies), report.enough),
        row("too few", report.too_few),
        row("none", report.no_copy),
        row("expired", report.expired),
    ];
    let mut parts = vec![verdict.collect::<Vec<_>>().join("\n"), table(&["copies", "items", "size"], counts)];
    if !report.repairs.is_empty() {
        let rows = report.repairs.iter().map(|it| row(&it.why, Amount { items: it.items, bytes: it.bytes }));
        parts.push(table(&["repairs", "items", "size"], rows));
    }
    parts.extend(at_risk(&report.at_risk, report.too_few.items + report.no_copy.items));
    let damaged = report.nodes.iter().flat_map(|node| node.damaged.iter().map(move |it| (node, it))).take(LISTED);
    let rows: Vec<_> = damaged
        .map(|(node, it)| {
            [it.id.get(..12).unwrap_or(&it.id), &node.name, &ByteSize(it.bytes).to_string(), &it.what]
                .map(Cell::new)
                .to_vec()
        })
        .collect();
    parts.extend((!rows.is_empty()).then(|| table(&["hash", "on", "size", "damaged file"], rows)));
    parts
}

/// A table of the first items, of `total` in all.
pub(super) fn at_risk(items: &[ItemAtRisk], total: u64) -> Option<String> {
    let rows = items.iter().take(LISTED).map(|it| {
        let holders = if it.held_by.is_empty() { "none".to_owned() } else { it.held_by.join(", ") };
        vec![Cell::new(holders), Cell::new(ByteSize(it.bytes)), Cell::new(&it.user), Cell::new(&it.what)]
    });
    let more = total.saturating_sub(rows.len() as u64);
    let more = if more > 0 { format!("\nand {more} more; see fnode storage --json") } else { String::new() };
    (!items.is_empty()).then(|| table(&["copies left", "size", "user", "item at risk"], rows) + &more)
}

fn nodes(report: &StorageReport) -> Vec<String> {
    let since = |unix_ms| format!("{} ago", ago(unix_ms, now_unix_ms()));
    let rows = report.nodes.iter().map(|node| {
        let state = match node {
            NodeStorage { is_away: true, .. } => "away",
            NodeStorage { is_drained: true, .. } => "drained",
            NodeStorage { has_reported: false, .. } => "no answer",
            _ => "up",
        };
        let checked = match node.check.ended_unix_ms {
            _ if node.check.is_running => format!("running, {} read", ByteSize(node.check.bytes)),
            0 => "not yet".to_owned(),
            ended if node.check.found > 0 => format!("{}, {} damaged", since(ended), node.check.found),
            ended => since(ended),
        };
        let sizes = [Some(node.used_bytes), Some(node.free_bytes), node.max_bytes]
            .map(|bytes| bytes.map(|it| ByteSize(it).to_string()).unwrap_or_default());
        let figures =
            sizes.into_iter().chain([checked]).map(|text| if node.has_reported { text } else { String::new() });
        [node.name.clone(), state.to_owned()].into_iter().chain(figures).map(Cell::new).collect()
    });
    let backup = report.last_backup.as_ref().map(|it| format!("{}, to {}", since(it.unix_ms), it.place));
    let times = [
        ("last backup", backup.unwrap_or_else(|| "none; see fnode backup".to_owned())),
        ("counted", since(report.counted_unix_ms)),
    ];
    vec![table(&["node", "state", "stored", "free", "limit", "last check"], rows), fields(&times).trim_end().to_owned()]
}

fn space(report: &StorageReport) -> Vec<String> {
    let lists = [("project", &report.projects), ("user", &report.users), ("kind", &report.kinds)];
    let mut parts: Vec<String> =
        lists.iter().filter(|(_, all)| !all.is_empty()).map(|(title, all)| sizes(title, all, LARGEST)).collect();
    let jobs = report
        .jobs
        .iter()
        .take(LARGEST)
        .map(|it| [&it.id, &it.name, &it.user, &ByteSize(it.bytes).to_string()].map(Cell::new).to_vec());
    parts.extend((!report.jobs.is_empty()).then(|| table(&["largest jobs", "name", "user", "size"], jobs)));
    parts
}

fn sizes(title: &str, all: &[SpaceUse], shown: usize) -> String {
    let (first, rest) = all.split_at(if all.len().saturating_sub(shown) > 1 { shown } else { all.len() });
    let others = SpaceUse { name: format!("({} more)", rest.len()), bytes: rest.iter().map(|it| it.bytes).sum() };
    let rows = first.iter().chain((!rest.is_empty()).then_some(&others));
    table(&[title, "size"], rows.map(|it| vec![Cell::new(&it.name), Cell::new(ByteSize(it.bytes))]))
}

/// Lets all nodes make a check, and waits for its end.
pub(super) async fn check_all(client: &mut Client, output: Printer) -> Result<(), ClientError> {
    let (started, bar): (Done, _) = (client.post("/storage/check", &()).await?, bar("checking", output.is_json()));
    if !output.is_json() {
        say(&format!("{}; they go on after Ctrl-C", started.done));
    }
    loop {
        let StorageReport { nodes, .. } = client.get(REPORT).await?;
        bar.set_length(nodes.iter().map(|it| it.used_bytes.max(it.check.bytes)).sum());
        bar.set_position(nodes.iter().map(|it| it.check.bytes).sum());
        if nodes.iter().all(|it| !it.check.is_running || it.is_away) {
            break;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    bar.finish_and_clear();
    Ok(())
}

async fn check(mut client: Client, output: Printer) -> Result<Exit, ClientError> {
    check_all(&mut client, output).await?;
    let report: StorageReport = client.get(FRESH_REPORT).await?;
    output.print(&report, |report| {
        let rows = report.nodes.iter().map(|it| {
            let figures =
                [ByteSize(it.check.bytes).to_string(), it.check.found.to_string(), it.damaged.len().to_string()];
            let figures =
                if it.has_reported && !it.is_away { figures } else { ["not checked", "", ""].map(str::to_owned) };
            std::iter::once(&it.name).chain(&figures).map(Cell::new).collect()
        });
        [vec![table(&["node", "read", "damaged", "not mended"], rows)], safety(report, output)].concat().join("\n\n")
    })?;
    Ok(exit(&report))
}

async fn frees(mut client: Client, args: FreesArgs, output: Printer) -> Result<Exit, ClientError> {
    let job = match &args.job {
        Some(job) => Some(find_job(&mut client, job).await?),
        None => None,
    };
    let given = [
        ("job", job),
        ("project", args.project),
        ("user", args.user),
        ("dataset", args.dataset),
        ("model", args.model),
    ];
    let estimate: DeletionEstimate = client
        .get(&format!("/storage/deletion{}", query(&given.map(|(key, value)| (key, value.unwrap_or_default())))))
        .await?;
    output.finish(&estimate, |DeletionEstimate { bytes, nodes, unanswered }| {
        let without =
            if unanswered.is_empty() { String::new() } else { format!(", not counting {}", unanswered.join(", ")) };
        format!(
            "the deletion would free {}{without}; files that something else also has stay\n\n{}",
            ByteSize(*bytes),
            sizes("node", nodes, usize::MAX)
        )
    })
}

async fn salvage(mut client: Client, hash: &str, to: &Path, output: Printer) -> Result<Exit, ClientError> {
    let StorageReport { nodes, .. } = client.get(REPORT).await?;
    let listed = nodes.iter().flat_map(|node| &node.damaged).map(|it| it.id.as_str()).filter(|id| id.starts_with(hash));
    let found: std::collections::BTreeSet<&str> = listed.chain((hash.len() == 64).then_some(hash)).collect();
    let Some(id) = found.first().filter(|_| found.len() == 1) else {
        return Err(ClientError::usage(
            format!("this hash matches {}", counted(found.len(), "damaged file")),
            "copy one from fnode storage",
        ));
    };
    let path = format!("/storage/damaged/{}", segment(id));
    let mut body = client.open(&path).await?.into_body();
    let unwritable =
        |source| ClientError::File { verb: "write", path: to.to_owned(), source, remedy: "choose another --to" };
    let mut file = std::fs::File::create_new(to).map_err(unwritable)?;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| client.broken(format!("has sent only a part of the file: {error}")))?;
        file.write_all(&frame.into_data().unwrap_or_default()).map_err(unwritable)?;
    }
    let file = to.display().to_string();
    print_done(
        &Done {
            action: "export".to_owned(),
            done: format!("wrote {file}; some of its bytes are wrong"),
            file,
            ..Done::default()
        },
        output,
    )
}
