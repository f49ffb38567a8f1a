//! `fnode queue`: who holds which GPUs, and the waiting jobs in the order of their turn.

use std::collections::{BTreeMap, BTreeSet};

use api::job::queue::{ExpectedTime, GpuState, QueueBooking, QueueEntry, QueueHolder, QueueJob, QueueReport};
use api::node::GpuInfo;
use comfy_table::Cell;
use proto::ByteSize;

use crate::args::QueueArgs;
use crate::exit::Exit;
use crate::output::time::{ago, date, length};
use crate::output::{ColumnRank, Printer, ranked_table, screen};
use client::error::ClientError;
use client::report::counted;
use client::{Client, query};

/// Maximum number of nodes that one line names.
const NODES_MAX: usize = 3;

pub(crate) async fn queue(mut client: Client, args: QueueArgs, output: Printer) -> Result<Exit, ClientError> {
    let of = args.of.completed(&mut client).await?;
    let is_filtered = of.user.is_some() || of.project.is_some();
    let pairs = [
        ("user", of.user.unwrap_or_default()),
        ("project", of.project.unwrap_or_default()),
        ("limit", args.limit.to_string()),
    ];
    let report: QueueReport = client.get(&format!("/queue{}", query(&pairs))).await?;
    output.finish(&report, |report| text(report, args.limit as usize, is_filtered))
}

fn text(report: &QueueReport, limit: usize, is_filtered: bool) -> String {
    let mut parts = vec![headline(report)];
    parts.extend((!report.running.is_empty()).then(|| running_table(report, limit)));
    parts.extend((!report.waiting.is_empty()).then(|| waiting_table(report)));
    if is_filtered && parts.len() == 1 {
        parts.push("no running or waiting job matches; fnode queue --all-projects shows all".to_owned());
    }
    parts.join("\n\n")
}

/// The numbers of jobs, and the GPUs that no job has.
fn headline(report: &QueueReport) -> String {
    let mut lines = vec![format!("jobs: {} running, {} waiting", report.running_count, report.waiting_count)];
    let in_state = |state| report.gpus.iter().filter(move |gpu| gpu.state == state);
    if !report.gpus.is_empty() {
        let states = [GpuState::Held, GpuState::Reserved, GpuState::Booked, GpuState::Unavailable, GpuState::Free];
        let counts = states.map(|state| (in_state(state).count(), state)).into_iter();
        let counts = counts.filter(|&(count, state)| count > 0 || state == GpuState::Free);
        let counts =
            Vec::from_iter(counts.map(|(count, state)| format!("{count} {}", crate::output::serde_text(&state))));
        lines[0] += &format!("; GPUs: {}", counts.join(", "));
    }
    let mut idle: BTreeMap<String, Vec<(&str, u32)>> = BTreeMap::new();
    for gpu in in_state(GpuState::Free).chain(in_state(GpuState::Reserved)) {
        let label = gpu.reserved_for.as_ref().map_or("free".to_owned(), |job| format!("reserved for {}", job.text()));
        idle.entry(label).or_default().push((&gpu.node.name, gpu.number));
    }
    lines.extend(idle.into_iter().map(|(label, gpus)| format!("{label}: {}", by_node(gpus).join(" "))));
    lines.extend(report.bookings.iter().map(booking_text));
    Vec::from_iter(lines.iter().map(|line| screen::hanging("", line).trim_end().to_owned())).join("\n")
}

fn running_table(report: &QueueReport, limit: usize) -> String {
    let mut lines: Vec<Vec<&QueueHolder>> = Vec::new();
    let mut line_of = BTreeMap::new();
    for holder in &report.running {
        let at = match group_of(&holder.job) {
            "" => lines.len(),
            group => *line_of.entry(group).or_insert(lines.len()),
        };
        lines.resize(lines.len().max(at + 1), Vec::new());
        lines[at].push(holder);
    }
    let shown = lines.iter().filter(|line| !line[0].gpus.is_empty()).count() + limit;
    let more = lines.len().saturating_sub(shown);
    lines.truncate(shown);
    let jobs = |line: &[&QueueHolder]| BTreeSet::from_iter(line.iter().map(|it| it.job.id.clone())).len() as u64;
    let ids = lines.iter().map(|line| if jobs(line) > 1 { group_of(&line[0].job) } else { &line[0].job.id });
    let ids = screen::short_ids(ids.map(str::to_owned).collect());
    let rows = lines.iter().zip(ids).map(|(line, id)| {
        let since = line.iter().filter_map(|it| it.started_unix_ms).min();
        let [id, user, name] = owner_cells(&line[0].job, id, jobs(line));
        let runs_for = since.map_or("preparing".to_owned(), |since| ago(since, report.now_unix_ms));
        [id, user, name, holdings(line), runs_for, time_left(line)].map(Cell::new).to_vec()
    });
    let titles = ["JOB", "USER", "NAME", "HOLDS", "FOR", "TIME LEFT"].map(str::to_owned);
    let ranks = [ColumnRank::Minor(0), ColumnRank::Vital, ColumnRank::Vital, ColumnRank::Vital, ColumnRank::Usual(0)];
    ranked_table(&titles, &[&ranks[..], &[ColumnRank::Vital]].concat(), rows) + &more_text(more as u64)
}

fn waiting_table(report: &QueueReport) -> String {
    let ids = screen::short_ids(report.waiting.iter().map(|entry| entry.job.id.clone()).collect());
    let rows = report.waiting.iter().zip(ids).map(|(entry, id)| {
        let turn =
            entry.turn.map_or_else(|| if entry.is_ready { "later" } else { "-" }.to_owned(), |it| it.to_string());
        let [id, user, name] = owner_cells(&entry.job, id, entry.count);
        let waited = ago(entry.submitted_unix_ms, report.now_unix_ms);
        let starts = entry.start.map_or_else(|| "unknown".to_owned(), start_text);
        [turn, id, user, name, needs(entry), waited, starts, entry.reason.clone()].map(Cell::new).to_vec()
    });
    let titles = ["TURN", "JOB", "USER", "NAME", "NEEDS", "WAITED", "STARTS", "REASON"].map(str::to_owned);
    let mut ranks = [ColumnRank::Vital; 8];
    (ranks[1], ranks[4], ranks[5]) = (ColumnRank::Minor(1), ColumnRank::Usual(0), ColumnRank::Minor(0));
    ranked_table(&titles, &ranks, rows) + &more_text(report.more)
}

pub(crate) fn start_text(start: ExpectedTime) -> String {
    match start {
        ExpectedTime { in_ms: 0, .. } => "about now".to_owned(),
        ExpectedTime { in_ms, is_bound: true } => format!("within {}", bound(in_ms)),
        ExpectedTime { in_ms, .. } => format!("in about {}", guess(in_ms)),
    }
}

/// For example `booked for user ada from … until …: alpha beta`.
pub(crate) fn booking_text(booking: &QueueBooking) -> String {
    let nodes = Vec::from_iter(booking.nodes.iter().map(|node| node.name.as_str())).join(" ");
    let [from, until] = [booking.from_unix_ms, booking.until_unix_ms].map(date);
    format!("booked for {} from {from} until {until}: {nodes}", booking.holder)
}

fn more_text(more: u64) -> String {
    if more == 0 { String::new() } else { format!("\n({more} more; show them with a larger --limit)") }
}

fn group_of(job: &QueueJob) -> &str {
    job.id.split('/').next().unwrap_or_default()
}

/// The id, the user and the name of `count` jobs of one group.
fn owner_cells(job: &QueueJob, id: String, count: u64) -> [String; 3] {
    let jobs = if count > 1 { format!(" ({count} jobs)") } else { String::new() };
    match job.id.as_str() {
        "" => ["-".to_owned(), "-".to_owned(), format!("closed project{jobs}")],
        _ => [id, job.user.clone(), format!("{}{jobs}", super::cut(&job.name, super::COMMAND_MAX))],
    }
}

/// For example `3 GPUs on a:0-1 b:3`, or `4 CPUs on a b`.
fn holdings(line: &[&QueueHolder]) -> String {
    let gpus = Vec::from_iter(line.iter().flat_map(|it| it.gpus.iter().map(|&gpu| (it.node.name.as_str(), gpu))));
    let amount = match line[0].gpu_share_bytes {
        _ if gpus.is_empty() => cpus(line.iter().map(|it| u64::from(it.cpu_milli)).sum()),
        Some(bytes) => format!("{} of {}", counted(gpus.len(), "share"), ByteSize(bytes)),
        None => counted(gpus.len(), "GPU"),
    };
    let places = match gpus.is_empty() || line.iter().any(|it| !it.are_gpus_known) {
        true => BTreeSet::from_iter(line.iter().map(|it| it.node.name.clone())).into_iter().collect(),
        false => by_node(gpus),
    };
    let places = if places.len() > NODES_MAX { counted(places.len(), "node") } else { places.join(" ") };
    format!("{amount} on {places}")
}

/// The GPUs of each node, such as `a:0-2,5`.
fn by_node(gpus: Vec<(&str, u32)>) -> Vec<String> {
    let mut ranges: BTreeMap<&str, Vec<(u32, u32)>> = BTreeMap::new();
    for (node, number) in BTreeSet::from_iter(gpus) {
        let of_node = ranges.entry(node).or_default();
        match of_node.last_mut() {
            Some((_, last)) if *last + 1 == number => *last = number,
            _ => of_node.push((number, number)),
        }
    }
    let range = |&(first, last): &(u32, u32)| if first == last { first.to_string() } else { format!("{first}-{last}") };
    ranges.iter().map(|(node, all)| format!("{node}:{}", Vec::from_iter(all.iter().map(range)).join(","))).collect()
}

/// The time until the last of these jobs ends.
fn time_left(line: &[&QueueHolder]) -> String {
    let Some(ends) = Option::<Vec<_>>::from_iter(line.iter().map(|it| it.end)) else { return "no limit".to_owned() };
    let last = ends.iter().map(|end| end.in_ms).max().unwrap_or(0);
    let longest =
        Option::<Vec<_>>::from_iter(line.iter().map(|it| it.longest_ms)).and_then(|all| all.into_iter().max());
    let text = match longest {
        Some(longest) if longest <= last => format!("at most {}", bound(longest)),
        Some(longest) => format!("about {}, at most {}", guess(last), bound(longest)),
        None => format!("about {}", guess(last)),
    };
    if line[0].is_preemptible { text + ", preemptible" } else { text }
}

fn needs(entry: &QueueEntry) -> String {
    let each = if entry.gpus > 0 { counted(entry.gpus, "GPU") } else { cpus(entry.cpu_milli.into()) };
    if entry.nodes > 1 { format!("{} x {each}", entry.nodes) } else { each }
}

fn cpus(milli: u64) -> String {
    if milli == 1_000 { "1 CPU".to_owned() } else { format!("{} CPUs", milli as f64 / 1e3) }
}

/// Rounds up to the last unit that is shown, so that a bound stays one.
fn bound(ms: u64) -> String {
    match ms.div_ceil(1_000) {
        seconds @ 0..60 => format!("{seconds}s"),
        seconds @ 60..3_600 => length(seconds * 1_000),
        3_600..86_400 => length(ms.next_multiple_of(60_000)),
        _ => length(ms.checked_next_multiple_of(3_600_000).unwrap_or(ms)),
    }
}

/// A guess has only one unit.
fn guess(ms: u64) -> String {
    let unit = [86_400_000, 3_600_000, 60_000].into_iter().find(|unit| ms >= 2 * unit).unwrap_or(1_000);
    ago(0, ms.saturating_add(unit / 2))
}

/// Who has a GPU, as the end of its description in `fnode node show`.
pub(crate) fn use_of_gpu(gpu: &GpuInfo) -> String {
    let jobs = Vec::from_iter(gpu.jobs.iter().map(QueueJob::text)).join(" and ");
    let (state, preposition) = match gpu.shared_bytes {
        0 if gpu.is_leased => ("leased".to_owned(), "to"),
        0 if gpu.is_reserved => ("reserved".to_owned(), "for"),
        0 => return String::new(),
        bytes => (format!("{} leased in shares", ByteSize(bytes)), "to"),
    };
    if jobs.is_empty() { format!(", {state}") } else { format!(", {state} {preposition} {jobs}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_rounded_up_and_guesses_to_one_unit() {
        assert_eq!([59_001, 3_600_001, 604_790_000].map(bound), ["1m00s", "1h01m", "7d00h"]);
        assert_eq!([60_000, 170_000, 604_790_000].map(guess), ["60s", "3m", "7d"]);
    }

    #[test]
    fn the_gpus_of_a_node_are_ranges() {
        assert_eq!(by_node(vec![("b", 3), ("a", 5), ("a", 1), ("a", 0), ("a", 2)]), ["a:0-2,5", "b:3"]);
    }
}
