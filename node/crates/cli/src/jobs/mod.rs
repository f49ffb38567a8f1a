//! Commands for jobs: lists, details, explanations and changes.

mod changed_lines;
pub(crate) mod changes;
pub(crate) mod compare;
pub(crate) mod export;
pub mod get;
pub(crate) mod get_live;
pub(crate) mod graph;
pub(crate) mod job_files;
mod modes;
pub(crate) mod origin;
pub(crate) mod queue;
pub(crate) mod record;
pub(crate) mod rerun;
pub(crate) mod results;
pub(crate) mod retract;
pub(crate) mod tidying;
pub(crate) mod typed_paths;
pub(crate) mod waiting;

use comfy_table::Cell;
use hyper::Method;
use proto::ByteSize;

use super::args::{EditArgs, ExplainArgs, FilterArgs, ListArgs, MarkArgs, NoteArgs, StopArgs};
use super::exit::Exit;
use super::output::{ColumnRank, Printer, fields, print_done, ranked_table, say, screen, table};
use crate::follow::alone;
use crate::output::time::{ago, date, length, now_unix_ms};
use crate::output::tracking;
use api::error::ErrorCode;
use api::explain::JobExplanation;
use api::job::experiment::ExperimentChange;
use api::job::{
    ArchiveInfo, AttemptInfo, CheckpointInfo, Counts, JobDetails, JobLine, JobPage, JobStatus, MarkRequest,
};
use api::submit::EditRequest;
use api::track::ScriptError;
use client::error::ClientError;
use client::find_job::{find_job, find_work};
use client::report::clean;
use client::report::counted;
use client::{Client, query, segment};

/// Number of jobs per request.
const PAGE: u32 = 1_000;
/// Maximum length of a command in lists. `job show` prints the whole command.
const COMMAND_MAX: usize = 40;
/// Maximum number of characters of a variable, label or tag in `job show`. `--json` has all of them.
const VALUE_MAX: usize = 200;

pub(crate) async fn list(mut client: Client, mut args: ListArgs, output: Printer) -> Result<Exit, ClientError> {
    let names_nothing = args.filter.of.project.is_none() && args.filter.node.is_none();
    let is_whole_list = args.array.is_none() && args.parent.is_none();
    if is_whole_list {
        args.filter.of = args.filter.of.completed(&mut client).await?;
    }
    let args = &args;
    let mut all = JobPage::default();
    let wanted = args.limit as usize;
    let has_params = shows_params(args) && !output.is_json();
    let mut rounds = match args.array.as_ref().or(args.parent.as_ref()) {
        Some(job) => find_work(&mut client, job, "kind=job").await?.jobs,
        None => vec![String::new()],
    };
    if rounds.len() > 1 && args.sort.is_some() {
        say("fnode: each round of the sweep is sorted by itself; fnode sweep trials sorts all trials");
    }
    // JSON keeps one row for each job.
    let has_experiments = is_whole_list && !args.parts && (args.changes || (shows_values(args) && !output.is_json()));
    while let Some(above) = rounds.first().filter(|_| all.jobs.len() < wanted) {
        let left = u32::try_from(wanted - all.jobs.len()).unwrap_or(PAGE).min(PAGE);
        // Only the record has the parameters of the submission.
        let path = page_path(args, above, left, &all.next) + if has_params { "&record=1" } else { "" };
        let path = path + if has_experiments { "&experiments=true" } else { "" };
        let mut page: JobPage = match client.get(&path).await {
            // The project of this directory has no work yet.
            Err(error) if is_whole_list && names_nothing && error.has_code(ErrorCode::NotFound) => JobPage::default(),
            page => page?,
        };
        if has_params {
            page.jobs.iter_mut().for_each(tracking::add_given_params);
        }
        // The steps of a pipeline can be on several pages.
        page.jobs.retain(|job| job.experiment.is_none() || all.jobs.iter().all(|known| known.id != job.id));
        all.jobs.extend(page.jobs);
        all.next = page.next;
        if all.next.is_empty() {
            rounds.remove(0);
        }
    }
    if args.changes {
        changes::print_list(&mut client, &all.jobs, output).await?;
    } else {
        output.print(&all, |all| list_table(&all.jobs, args, output))?;
    }
    if let Some(hint) = list_hint(&all.jobs, args).filter(|_| screen::width().is_some() && !output.is_json()) {
        say(&format!("fnode: {hint}"));
    }
    if let Some(name) = unknown_metric(&all.jobs, args) {
        say(&format!(
            "fnode: none of these jobs has the metric {}, so it sorts nothing; --metrics shows the names",
            clean(name, &[])
        ));
    }
    if !rounds.is_empty() && !output.is_json() {
        say("fnode: there are more jobs; show them with a larger --limit");
    }
    Ok(Exit::Done)
}

/// The first key of the order, if it is a metric that no job has. The newest job would look like the best one.
fn unknown_metric<'a>(jobs: &[JobLine], args: &'a ListArgs) -> Option<&'a str> {
    let (kind, name) = args.sort.as_ref()?.split(',').next()?.trim_start_matches('-').split_once(':')?;
    let is_known = jobs.iter().any(|job| job.tracking.metrics.contains_key(name));
    (!["param", "tag"].contains(&kind) && !jobs.is_empty() && !is_known).then_some(name)
}

/// Explains a list that has no rows, or rows without values.
fn list_hint(jobs: &[JobLine], args: &ListArgs) -> Option<&'static str> {
    if jobs.is_empty() && args.condition.is_some() {
        return Some("no job matches; check the names in --where with: fnode jobs --params --metrics");
    }
    let has_arrays = (args.params || args.metrics) && jobs.iter().any(|job| job.array.is_some());
    has_arrays.then_some("a sweep or an array is one row; for its jobs, use: fnode jobs NAME --params --metrics")
}

fn shows_params(args: &ListArgs) -> bool {
    args.params || args.sort.iter().chain(&args.condition).any(|text| text.contains("param:"))
}

fn shows_values(args: &ListArgs) -> bool {
    let names_metric = |text: &String| ["metric:", "min:", "max:", "last:"].iter().any(|kind| text.contains(kind));
    shows_params(args) || args.metrics || args.sort.iter().chain(&args.condition).any(names_metric)
}

/// The path of a page. `above` is the id of the array or of the parent if the arguments name one.
fn page_path(args: &ListArgs, above: &str, limit: u32, after: &str) -> String {
    let sort = args.sort.clone().unwrap_or_default();
    let more = [("sort", sort), ("limit", limit.to_string()), ("after", after.to_owned()), ("reasons", "1".to_owned())];
    match &args.array {
        Some(_) => {
            let state = ("state", args.filter.state.clone().unwrap_or_default());
            let all = ("all", if args.filter.all { "true" } else { "" }.to_owned());
            format!("/jobs/{}/members{}", segment(above), query(&[&[state, all], &more[..]].concat()))
        }
        None => {
            let parts = if args.parts { "true".to_owned() } else { String::new() };
            let parts = vec![
                ("parts", parts),
                ("parent", above.to_owned()),
                ("filter", args.condition.clone().unwrap_or_default()),
            ];
            format!("/jobs{}", query(&[filter_pairs(&args.filter), parts, more.to_vec()].concat()))
        }
    }
}

fn saved_paths(job: &JobDetails) -> String {
    job.checkpoint_path.clone().filter(|_| job.checkpoint_paths.is_empty()).unwrap_or(job.checkpoint_paths.join(", "))
}

fn progress_text(progress: api::overview::Progress) -> String {
    let left = progress.left_ms.map(|ms| format!(", about {} left", length(ms))).unwrap_or_default();
    format!("{} %{left}", progress.per_mille / 10)
}

/// The query parameters for the filter.
pub(super) fn filter_pairs(filter: &FilterArgs) -> Vec<(&'static str, String)> {
    let text = |given: &Option<String>| given.clone().unwrap_or_default();
    vec![
        ("state", text(&filter.state)),
        ("project", text(&filter.of.project)),
        ("node", text(&filter.node)),
        ("name", text(&filter.name)),
        ("user", text(&filter.of.user)),
        ("within_s", filter.age.map_or_else(String::new, |age| age.as_secs().max(1).to_string())),
        ("all", if filter.all { "true".to_owned() } else { String::new() }),
    ]
}

/// A table of jobs. An array is one row.
pub(crate) fn lines_table(jobs: &[JobLine], output: Printer) -> String {
    let now = now_unix_ms();
    let short: Vec<String> = shown_ids(jobs);
    let rows = jobs.iter().zip(short).map(|(job, id)| {
        let state = state_cell(job, output);
        let duration = job.duration_ms(now).map(length).unwrap_or_default();
        vec![
            Cell::new(id),
            Cell::new(&job.project),
            Cell::new(&job.name),
            state,
            Cell::new(detail(job)),
            Cell::new(job.node.as_ref().map(|node| node.name.clone()).unwrap_or_default()),
            Cell::new(&job.user),
            Cell::new(format!("{} ago", ago(job.submitted_unix_ms, now))),
            Cell::new(duration),
            Cell::new(command(&job.command)),
        ]
    });
    let has_note = screen::width().is_some() && jobs.iter().any(|job| job.provisional);
    let note = if has_note { "\n(* only stored on this node)" } else { "" };
    table(&["job", "project", "name", "state", "detail", "node", "user", "submitted", "took", "command"], rows) + note
}

/// A table of jobs with their parameters or metrics.
fn list_table(jobs: &[JobLine], args: &ListArgs, output: Printer) -> String {
    let query = [&args.sort, &args.condition].map(|text| text.as_deref().unwrap_or_default()).join(" ");
    let (params, metrics) = (shows_params(args), args.metrics || query.contains("metric:"));
    let (mut columns, left_out) = if params { tracking::param_columns(jobs, &query) } else { (Vec::new(), 0) };
    let param_count = columns.len();
    columns.extend(tracking::metric_columns(jobs, metrics, &query));
    if !params && !metrics && columns.is_empty() {
        return lines_table(jobs, output);
    }
    let has_projects = jobs.iter().any(|job| job.project != jobs[0].project);
    let has_users = jobs.iter().any(|job| job.user != jobs[0].user);
    let rows = jobs.iter().zip(shown_ids(jobs)).enumerate().map(|(at, (job, id))| {
        let mut row = vec![Cell::new(id), Cell::new(&job.project), Cell::new(&job.name), state_cell(job, output)];
        row.extend(has_users.then(|| Cell::new(&job.user)));
        row.extend(columns.iter().map(|(_, cells)| Cell::new(&cells[at])));
        row
    });
    let names: Vec<&str> = columns.iter().map(|(title, _)| title.as_str()).collect();
    let all_completed = jobs.iter().all(|job| job.state == JobStatus::Completed && job.retracted.is_empty());
    let state = if all_completed { ColumnRank::Minor(0) } else { ColumnRank::Usual(1) };
    let project = if has_projects { ColumnRank::Vital } else { ColumnRank::Minor(usize::MAX) };
    let mut ranks = vec![ColumnRank::Vital, project, ColumnRank::Usual(0), state];
    ranks.extend(has_users.then_some(ColumnRank::Vital));
    if screen::width().is_some() {
        ranks.extend(tracking::ranks(jobs, &names[..param_count], &columns[param_count..], &query));
    }
    let titles = ["job", "project", "name", "state"]
        .iter()
        .chain(has_users.then_some(&"user"))
        .chain(&names)
        .map(|name| clean(name, &[]).to_uppercase());
    let table = ranked_table(&titles.collect::<Vec<_>>(), &ranks, rows);
    match left_out {
        0 => table,
        count => format!("{table}\n(without {}; --json shows all)", counted(count, "minor parameter")),
    }
}

pub(super) fn shown_ids(jobs: &[JobLine]) -> Vec<String> {
    screen::short_ids(jobs.iter().map(|job| job.id.clone()).collect())
}

fn state_cell(job: &JobLine, output: Printer) -> Cell {
    if !job.retracted.is_empty() {
        return output.cell("retracted", comfy_table::Color::Red);
    }
    if job.paused.is_empty() { output.state(job.state) } else { output.cell("paused", comfy_table::Color::Yellow) }
}

fn detail(job: &JobLine) -> String {
    let detail = match (&job.array, &job.ending) {
        (Some(counts), _) if job.reason.is_empty() => counts_text(counts),
        (Some(counts), _) => format!("{}; {}", counts_text(counts), job.reason),
        (None, _) if !job.retracted.is_empty() => cut(&job.retracted, COMMAND_MAX),
        (None, _) if job.waits_for_storage => {
            "has ended, but its files are not stored yet; see fnode job show".to_owned()
        }
        (None, _) if !job.reason.is_empty() && job.state != api::job::JobStatus::Failed => job.reason.clone(),
        (None, Some(ending)) if job.reused_from.is_some() => match screen::width() {
            Some(_) => format!("reused from {}", screen::short_ids(Vec::from_iter(job.reused_from.clone())).concat()),
            None => ending.text.clone(),
        },
        (None, Some(ending)) if matches!(job.state, JobStatus::Failed | JobStatus::Skipped) => {
            cut(&job.failure().unwrap_or_else(|| ending.text.clone()), COMMAND_MAX)
        }
        _ => String::new(),
    };
    let note = if job.provisional && screen::width().is_some() { " *" } else { alone(job) };
    format!("{detail}{note}").trim_start().to_owned()
}

/// The number of jobs by state, such as `12/100 completed, 3 running`.
fn counts_text(counts: &Counts) -> String {
    let mut parts = vec![format!("{}/{} completed", counts.completed, counts.total)];
    let named = [
        (counts.queued, "queued"),
        (counts.preparing, "preparing"),
        (counts.running, "running"),
        (counts.failed, "failed"),
        (counts.stopped, "stopped"),
        (counts.skipped, "skipped"),
    ];
    parts.extend(named.iter().filter(|(count, _)| *count > 0).map(|(count, name)| format!("{count} {name}")));
    parts.join(", ")
}

/// A script that was started by hand has the absolute path of its Python, which would leave no room for the script.
fn command(words: &[String]) -> String {
    let mut words = Vec::from_iter(words.iter().map(String::as_str));
    if let Some(program) = words.first_mut().filter(|it| it.starts_with('/'))
        && let Some(name) = program.rsplit('/').next().filter(|it| it.starts_with("python"))
    {
        *program = name;
    }
    cut(&words.join(" ").replace(['\n', '\t'], " "), COMMAND_MAX)
}

fn cut(text: &str, max: usize) -> String {
    if text.chars().count() <= max {
        return text.to_owned();
    }
    text.chars().take(max - 1).chain(['…']).collect()
}

pub(crate) async fn show(mut client: Client, args: &ExplainArgs, output: Printer) -> Result<Exit, ClientError> {
    let id = find_job(&mut client, &args.job).await?;
    let job: JobDetails = client.get(&format!("/jobs/{}", segment(&id))).await?;
    if output.is_json() {
        return output.print_json(&job).map(|()| Exit::Done);
    }
    let link = crate::page::job_link(&mut client, &job.line.id).await;
    let is_experiment = job.line.array.is_none() && job.line.parent.is_none();
    let change = if is_experiment { changes::read_or_warn(&mut client, &job.line.id).await } else { None };
    output.finish(&job, |job| job_text(job, link, change.as_ref()))
}

/// The parent of a replica is its service, whose id no command takes.
fn parent_text(line: &JobLine) -> String {
    let is_replica = line.parent.is_some() && line.command == api::replica::COMMAND;
    match line.name.rsplit_once('@').filter(|_| is_replica) {
        Some((service, revision)) => format!("service {service}, revision {revision}"),
        None => line.parent.clone().unwrap_or_default(),
    }
}

fn pairs(map: &std::collections::BTreeMap<String, String>) -> String {
    let texts = map.iter().map(|(key, value)| match value.as_str() {
        "" => key.clone(),
        text => format!("{key}={}", cut(text, VALUE_MAX)),
    });
    screen::first(texts)
}

fn job_text(job: &JobDetails, link: String, change: Option<&ExperimentChange>) -> String {
    let [previous, changed, result] = changes::fields(change);
    let line = &job.line;
    let size = |bytes: u64| if bytes == 0 { String::new() } else { ByteSize(bytes).to_string() };
    let after = job.after.iter().map(|after| format!("{}:{}", after.job, super::output::serde_text(&after.trigger)));
    let count = |count: u32| if count == 0 { String::new() } else { count.to_string() };
    let runtime_info =
        job.attempts.iter().max_by_key(|it| (it.counts, !it.is_superseded)).and_then(|it| it.runtime_info.as_ref());
    fields(&[
        ("job", line.id.clone()),
        ("project", line.project.clone()),
        ("name", line.name.clone()),
        ("user", line.user.clone()),
        ("part of", parent_text(line)),
        ("state", state_text(line)),
        ("retracted", line.retracted.clone()),
        ("cache", line.cache.clone()),
        ("progress", job.progress.map(progress_text).unwrap_or_default()),
        ("node", line.node.as_ref().map(|node| node.name.clone()).unwrap_or_default()),
        ("command", screen::paragraph(line.command.join(" "))),
        ("indices", job.array_limit.map_or_else(|| job.indices.clone(), |jobs| format!("{}%{jobs}", job.indices))),
        ("submitted", date(line.submitted_unix_ms)),
        ("started", line.started_unix_ms.map(date).unwrap_or_default()),
        ("ended", line.ended_unix_ms.map(date).unwrap_or_default()),
        ("time", times_text(job).unwrap_or_default()),
        ("needs", needs(job)),
        ("labels", pairs(&job.labels)),
        ("nodes", job.nodes.iter().cloned().collect::<Vec<_>>().join("\n")),
        ("data", job.data.iter().cloned().collect::<Vec<_>>().join("\n")),
        ("read", crate::output::lineage::links_text(&job.read)),
        ("made", crate::output::lineage::links_text(&job.made)),
        ("inputs", job.options.iter().filter_map(|word| word.strip_prefix("--input=")).collect::<Vec<_>>().join(" ")),
        ("after", Vec::from_iter(after).join("\n")),
        ("env", pairs(&job.env)),
        ("secrets", job.secrets.iter().cloned().collect::<Vec<_>>().join(" ")),
        ("params given", tracking::given_params(job)),
        ("params", tracking::params(job)),
        ("left out", job.settings_left_out.join("\n")),
        ("metrics", tracking::metrics(&line.tracking.metrics)),
        previous,
        changed,
        result,
        ("left out", tracking::left_out(job)),
        ("used", tracking::system(job)),
        ("artifacts", tracking::artifacts(job)),
        ("error", line.tracking.error.as_ref().map(ScriptError::text).unwrap_or_default()),
        ("timeout", if job.timeout_s == 0 { String::new() } else { length(job.timeout_s * 1_000) }),
        ("signal", job.signal.as_ref().map(signal_text).unwrap_or_default()),
        ("grace", job.grace_s.map(|grace_s| length(grace_s * 1_000)).unwrap_or_default()),
        ("retries", count(job.retries)),
        ("priority", if job.priority == 0 { String::new() } else { job.priority.to_string() }),
        ("place", if job.is_first { "first in the queue".to_owned() } else { String::new() }),
        ("code", job.checkout.as_ref().map(|checkout| record::checkout(&line.id, checkout)).unwrap_or_default()),
        ("bundle", job.bundle.as_ref().map(bundle_text).unwrap_or_default()),
        ("image", job.image.clone().unwrap_or_default()),
        ("environment", job.environment.as_ref().map(|environment| environment.path.clone()).unwrap_or_default()),
        ("ran with", runtime_info.map(record::runtime_info).unwrap_or_default()),
        ("outputs", job.outputs.as_ref().map(bundle_text).unwrap_or_default()),
        ("resumes", job.resumes.clone().unwrap_or_default()),
        ("saves in", saved_paths(job)),
        ("checkpoint", job.checkpoint.as_ref().map(checkpoint_text).unwrap_or_default()),
        ("held by", job.held_by.as_deref().map(held_by).unwrap_or_default()),
        ("expired", job.expired_unix_ms.map(date).unwrap_or_default()),
        ("archive", job.archive.as_ref().map(archive).unwrap_or_default()),
        ("link", link),
        ("tags", pairs(&line.tags)),
        ("note", job.note.clone()),
        ("marks", marks_text(job)),
        ("attempts", job.attempts.iter().map(|attempt| attempt_text(attempt, &size)).collect::<Vec<_>>().join("\n")),
    ])
}

fn bundle_text(bundle: &api::blob::BundleInfo) -> String {
    let id = &bundle.manifest[..bundle.manifest.len().min(10)];
    format!("{}, {}, {id}", counted(bundle.files, "file"), ByteSize(bundle.total_bytes))
}

fn signal_text(signal: &api::submit::SignalInfo) -> String {
    format!("{}, {} before the timeout", signal.name, length(signal.before_s * 1_000))
}

/// The state of a job, and how it ended.
fn state_text(line: &JobLine) -> String {
    let state = line.state.as_str();
    let text = match (&line.ending, &line.array) {
        (_, Some(counts)) if line.reason.is_empty() => format!("{state}: {}", counts_text(counts)),
        (_, Some(counts)) => format!("{state}: {}; {}", counts_text(counts), line.reason),
        (Some(ending), None) if !line.reason.is_empty() && ending.text.starts_with(state) => {
            format!("{}; {}", ending.text, line.reason)
        }
        (Some(ending), None) if !line.reason.is_empty() => format!("{state}: {}; {}", ending.text, line.reason),
        (None, None) if !line.reason.is_empty() => format!("{state}: {}", line.reason),
        (Some(ending), _) if ending.text.starts_with(state) => ending.text.clone(),
        (Some(ending), _) => format!("{state}: {}", ending.text),
        _ => state.to_owned(),
    };
    format!("{text}{}", alone(line))
}

/// The checkpoint from which the job would continue.
fn checkpoint_text(checkpoint: &CheckpointInfo) -> String {
    let CheckpointInfo { attempt, node, saved_unix_ms, total_bytes, files } = checkpoint;
    let at = date(*saved_unix_ms);
    format!("{}, {} of attempt {attempt} on {}, {at}", counted(*files, "file"), ByteSize(*total_bytes), node.name)
}

/// The nodes that have stored the outputs of the job.
fn held_by(names: &[String]) -> String {
    match names {
        [] => "no reachable node; see fnode status".to_owned(),
        [one] => format!("1 node: {one}; if this node is lost, the files of the job are lost"),
        several => format!("{} nodes: {}", several.len(), several.join(", ")),
    }
}

/// The archive of the job, or why it does not exist yet.
fn archive(archive: &ArchiveInfo) -> String {
    let ArchiveInfo { place, archived_unix_ms, pending, why } = archive;
    match (archived_unix_ms, pending, why.as_str()) {
        (Some(at), ..) => format!("{place}, {}", date(*at)),
        (None, true, "") => format!("{place}, upload is pending"),
        (None, true, why) => format!("not archived yet, will be retried: {why}"),
        (None, false, why) => format!("currently unknown: {why}"),
    }
}

fn marks_text(job: &JobDetails) -> String {
    let marks = [
        (job.line.archived, "archived"),
        (job.kept, "kept"),
        (job.on_hold, "on hold"),
        (job.preemptible, "preemptible"),
        (job.outside && !job.interruptible, "may run outside"),
        (job.interruptible, "interruptible"),
        (job.stop_requested, "asked to stop"),
    ];
    marks.iter().filter(|(is_on, _)| *is_on).map(|(_, name)| *name).collect::<Vec<_>>().join(", ")
}

/// The phases of the attempt that counts.
fn times_text(job: &JobDetails) -> Option<String> {
    let times = job.attempts.iter().find(|attempt| attempt.counts)?.times?;
    let phases = [
        ("queue", Some(times.queue_ms)),
        ("files", times.files_ms),
        ("environment", times.environment_ms),
        ("process", Some(times.process_ms)),
        ("storing", times.storing_ms),
    ];
    Some(Vec::from_iter(phases.into_iter().filter_map(|(name, ms)| Some(format!("{name} {}", length(ms?))))).join(", "))
}

fn needs(job: &JobDetails) -> String {
    let plural = |is_one: bool| if is_one { "" } else { "s" };
    let mut parts = vec![format!("{} CPU{}", f64::from(job.cpu_milli) / 1_000.0, plural(job.cpu_milli == 1_000))];
    if job.memory_bytes > 0 {
        parts.push(format!("{} memory", memory_text(job.memory_bytes)));
    }
    if job.gpus > 0 {
        let memory =
            if job.gpu_memory_bytes > 0 { format!(" with {}", ByteSize(job.gpu_memory_bytes)) } else { String::new() };
        let kind: String = job.gpu_vendor.iter().chain(&job.gpu_model).flat_map(|word| [word, " "]).collect();
        let share = job.gpu_share_bytes.map(|bytes| format!("a share of {} of ", ByteSize(bytes))).unwrap_or_default();
        parts.push(format!("{share}{} {kind}GPU{}{memory}", job.gpus, plural(job.gpus == 1)));
    }
    if !job.python.is_empty() {
        parts.push(format!("Python {}", job.python));
    }
    parts.extend(job.processes.map(|count| format!("{count} processes")));
    parts.extend(job.engine.map(|engine| super::output::serde_text(&engine)));
    let nodes = job.node_count.filter(|count| count.max > 1).map(|count| format!(" on each of {count} nodes"));
    parts.join(", ") + &nodes.unwrap_or_default()
}

/// Prints a size in the unit that the user probably used: 3 GB must not become 2.8 GiB.
fn memory_text(bytes: u64) -> String {
    const TENTH_OF_GB: u64 = 100_000_000;
    if bytes > 0 && bytes.is_multiple_of(TENTH_OF_GB) {
        return format!("{} GB", bytes as f64 / 1e9);
    }
    ByteSize(bytes).to_string()
}

fn attempt_text(attempt: &AttemptInfo, size: &impl Fn(u64) -> String) -> String {
    let how = attempt.ending.as_ref().map_or_else(|| "running".to_owned(), |ending| ending.text.clone());
    let duration = match (attempt.started_unix_ms, attempt.ended_unix_ms) {
        (Some(started), Some(ended)) => format!(", took {}", length(ended.saturating_sub(started))),
        _ => String::new(),
    };
    let used = if attempt.cpu_ms > 0 { format!(", CPU {}", length(attempt.cpu_ms)) } else { String::new() };
    let memory = match size(attempt.memory_max_bytes) {
        text if text.is_empty() => text,
        text => format!(", at most {text}"),
    };
    let of_rank = |it: &api::submit::RankInfo| {
        format!(
            "\n  rank {} on {}: {}",
            it.rank,
            it.node.name,
            it.ending.as_ref().map_or("running", |ending| &ending.text)
        )
    };
    let ranks: String = attempt.ranks.iter().map(of_rank).collect();
    format!("{} on {}: {how}{duration}{used}{memory}{ranks}", attempt.id, attempt.node.name)
}

pub(crate) async fn explain(mut client: Client, args: &ExplainArgs, output: Printer) -> Result<Exit, ClientError> {
    let id = find_job(&mut client, &args.job).await?;
    let explanation: JobExplanation = client.get(&format!("/jobs/{}/explanation", segment(&id))).await?;
    output.finish(&explanation, explanation_text)
}

fn explanation_text(explanation: &JobExplanation) -> String {
    let mut text = fields(&[
        ("job", explanation.job.clone()),
        ("state", explanation.state.as_str().to_owned()),
        ("why", explanation.summary.clone()),
        ("help", explanation.help.clone()),
        ("turn", explanation.turn.map(|turn| turn.to_string()).unwrap_or_default()),
        ("starts", explanation.start.map(queue::start_text).unwrap_or_default()),
        ("coordinator", explanation.coordinator.as_ref().map(|node| node.name.clone()).unwrap_or_default()),
        ("waits for", explanation.waits_for.join("\n")),
    ]);
    if explanation.state == JobStatus::Queued && !explanation.nodes.is_empty() {
        let rows = explanation.nodes.iter().map(|near| {
            let lacks = if near.lacks.is_empty() { "fits now".to_owned() } else { near.lacks.join(", ") };
            let fits_later = match (near.lacks.is_empty(), near.is_passing) {
                (true, _) => "",
                (false, true) => "yes",
                (false, false) => "no",
            };
            vec![Cell::new(&near.node.name), Cell::new(fits_later), Cell::new(lacks)]
        });
        text.push('\n');
        text.push_str(&table(&["node", "fits later", "missing"], rows));
    }
    text
}

pub(crate) async fn stop(client: Client, args: &StopArgs, output: Printer) -> Result<Exit, ClientError> {
    change_each(client, &args.jobs, (Method::POST, "stop"), &(), output).await
}

pub(crate) async fn hold(client: Client, args: &StopArgs, on_hold: bool, output: Printer) -> Result<Exit, ClientError> {
    let request = EditRequest { on_hold: Some(on_hold), ..EditRequest::default() };
    change_each(client, &args.jobs, (Method::PATCH, "scheduling"), &request, output).await
}

pub(crate) async fn edit(client: Client, args: EditArgs, output: Printer) -> Result<Exit, ClientError> {
    let EditArgs { job, name, project, params, priority, timeout, array_limit, resources } = args;
    if name.is_some() || project.is_some() || !params.is_empty() {
        let request = MarkRequest { name, project, params: params.into_iter().collect(), ..MarkRequest::default() };
        return change_each(client, &[job], (Method::PATCH, "marks"), &request, output).await;
    }
    let request = EditRequest { priority, timeout_s: timeout, array_limit, ..resources.into() };
    change_each(client, &[job], (Method::PATCH, "scheduling"), &request, output).await
}

pub(crate) async fn change_each(
    mut client: Client,
    jobs: &[String],
    (method, route): (Method, &str),
    request: &impl serde::Serialize,
    output: Printer,
) -> Result<Exit, ClientError> {
    crate::several::each(jobs, output, async |job, output| {
        print_done(
            &client.json(method.clone(), &format!("/jobs/{}/{route}", segment(job)), Some(request)).await?,
            output,
        )
    })
    .await
}

pub(crate) async fn mark(
    client: Client,
    args: &MarkArgs,
    request: impl Fn(bool) -> MarkRequest,
    output: Printer,
) -> Result<Exit, ClientError> {
    change_each(client, &args.jobs, (Method::PATCH, "marks"), &request(!args.undo), output).await
}

pub(crate) async fn note(client: Client, args: NoteArgs, output: Printer) -> Result<Exit, ClientError> {
    let request = MarkRequest { note: Some(args.text), ..MarkRequest::default() };
    change_each(client, &[args.job], (Method::PATCH, "marks"), &request, output).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(id: &str) -> JobLine {
        JobLine { id: id.to_owned(), ..JobLine::default() }
    }

    #[test]
    fn memory_is_shown_in_the_unit_of_the_request() {
        let shown = [3_000_000_000, 1_500_000_000, 100_000_000, 2 << 30, 64 << 20].map(memory_text);
        assert_eq!(shown, ["3 GB", "1.5 GB", "0.1 GB", "2.0 GiB", "64.0 MiB"]);
    }

    #[test]
    fn ids_are_shortened_only_if_they_stay_unique() {
        let (a, b) = ("01935f3a-0b1c-7aaa-8000-000000000001", "01935f3a-0b1c-7bbb-8000-000000000001");
        assert_eq!(shown_ids(&[line(a), line(b)]), ["01935f3a-0b1c-7aaa", "01935f3a-0b1c-7bbb"]);
        let twin = "01935f3a-0b1c-7aaa-8000-000000000002";
        assert_eq!(shown_ids(&[line(a), line(twin)]), [a, twin]);
        assert_eq!(shown_ids(&[line(&format!("{a}/7"))]), ["01935f3a-0b1c-7aaa/7"]);
    }

    #[test]
    fn an_array_is_one_row_with_counts() {
        let counts = Counts { total: 100, completed: 85, running: 3, queued: 12, ..Counts::default() };
        assert_eq!(counts_text(&counts), "85/100 completed, 12 queued, 3 running");
        let array = JobLine { array: Some(counts), state: JobStatus::Running, ..line("x") };
        let text = lines_table(&[array], Printer::new(false));
        assert_eq!(text.lines().count(), 2, "{text}");
    }

    #[test]
    fn long_commands_are_shortened_between_characters() {
        assert_eq!(cut("äöü", 3), "äöü");
        assert_eq!(cut("äöüx", 3), "äö…");
    }
}
