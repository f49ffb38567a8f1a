//! `fnode export`: writes jobs, or the points of their metrics, as a table for other tools. Jobs are requested in
//! pages. Their rows are stored in a temporary file until all columns are known, so memory does not grow with the
//! number of jobs.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader, BufWriter, IsTerminal as _, Seek as _, Write};
use std::path::Path;

use serde_json::{Map, Value};

use crate::args::{ExportArgs, ExportFormat, FilterArgs};
use crate::exit::Exit;
use crate::jobs::filter_pairs;
use crate::output::sheet::{ColumnKind, Sheet, SheetColumn};
use crate::output::{ForTerminal, Printer, say};
use api::Done;
use api::error::ErrorCode;
use api::job::columns;
use api::job::columns::{FIXED, FRACTION, WHOLE};
use api::job::{JobLine, JobPage};
use api::track::{MetricSeries, SeriesNames};
use client::error::ClientError;
use client::report::counted;
use client::{Client, query, segment};

/// Number of jobs per request. With their records, a response has about one megabyte.
const PAGE: u32 = 200;
/// Number of points per request. This is the maximum.
const POINTS: u32 = 5_000;

pub(crate) async fn export(mut client: Client, mut args: ExportArgs, output: Printer) -> Result<Exit, ClientError> {
    args.filter.of = args.filter.of.completed(&mut client).await?;
    let args = &args;
    let mut target = ExportTarget::open(&args.out)?;
    let (out, format) = (target.writer()?, args.format(output.is_json()));
    let (rows, missed) = if args.series {
        series(&mut client, args, format, out).await?
    } else {
        (jobs(&mut client, args, format, out).await?, 0)
    };
    target.finish(&args.out)?;
    print_exported(&args.out, rows, if args.series { "points" } else { "jobs" }, output)?;
    if missed > 0 {
        say(&format!(
            "fnode: the points of {missed} metrics are on unreachable nodes; repeat the command when more nodes are up"
        ));
        return Ok(Exit::Failed);
    }
    Ok(Exit::Done)
}

/// Says what was written to the file `out`. Prints nothing if the table itself went to standard output.
pub(crate) fn print_exported(out: &Path, rows: u64, what: &str, output: Printer) -> Result<(), ClientError> {
    if out == Path::new("-") {
        return Ok(());
    }
    let done = Done {
        action: "export".to_owned(),
        file: out.display().to_string(),
        rows: Some(rows),
        done: format!("exported {} of {what} to {}", counted(rows, "row"), out.display()),
        ..Done::default()
    };
    crate::output::print_done(&done, output).map(drop)
}

/// Standard output, or a file. The file gets its name only when it is complete.
pub(crate) struct ExportTarget(Option<tempfile::NamedTempFile>);

impl ExportTarget {
    pub(crate) fn open(out: &Path) -> Result<Self, ClientError> {
        if out == Path::new("-") {
            return Ok(Self(None));
        }
        let dir = out.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        tempfile::NamedTempFile::new_in(dir).map(|file| Self(Some(file))).map_err(|error| unwritable(out, error))
    }

    pub(crate) fn writer(&mut self) -> Result<Box<dyn Write + Send>, ClientError> {
        let out: Box<dyn Write + Send> = match &self.0 {
            None if std::io::stdout().is_terminal() => Box::new(ForTerminal::new(std::io::stdout())),
            None => Box::new(std::io::stdout()),
            Some(file) => Box::new(file.reopen().map_err(ClientError::Output)?),
        };
        Ok(Box::new(BufWriter::with_capacity(1 << 16, out)))
    }

    pub(crate) fn finish(&mut self, out: &Path) -> Result<(), ClientError> {
        use std::os::unix::fs::PermissionsExt as _;
        let Some(file) = self.0.take() else { return Ok(()) };
        // Temporary files are only readable for their owner, but other users can normally read files that a user
        // creates.
        let mode = std::fs::Permissions::from_mode(0o644);
        file.as_file()
            .set_permissions(mode)
            .and_then(|()| file.as_file().sync_all())
            .map_err(|error| unwritable(out, error))?;
        file.persist(out).map(drop).map_err(|error| unwritable(out, error.error))
    }
}

fn unwritable(out: &Path, source: std::io::Error) -> ClientError {
    ClientError::File { verb: "write", path: out.to_owned(), source, remedy: "choose another file with --out FILE" }
}

/// Reads jobs with their records, page by page. An array is replaced by its jobs.
struct Pages<'a> {
    filter: &'a FilterArgs,
    condition: Option<&'a String>,
    next: Option<String>,
}

impl Pages<'_> {
    /// The next jobs. Empty if there are no more.
    async fn next(&mut self, client: &mut Client) -> Result<Vec<JobLine>, ClientError> {
        let Some(after) = self.next.take() else { return Ok(Vec::new()) };
        let mut pairs = filter_pairs(self.filter);
        pairs.extend([("record", "1".to_owned()), ("limit", PAGE.to_string()), ("after", after)]);
        pairs.extend(self.condition.map(|condition| ("filter", condition.clone())));
        let page: JobPage = client.get(&format!("/jobs{}", query(&pairs))).await?;
        self.next = Some(page.next).filter(|next| !next.is_empty());
        let mut jobs = Vec::with_capacity(page.jobs.len());
        for job in page.jobs {
            if job.array.is_some() { jobs.extend(self.members(client, &job.id).await?) } else { jobs.push(job) }
        }
        // If all jobs of a page were filtered out, read the next page.
        if jobs.is_empty() && self.next.is_some() { Box::pin(self.next(client)).await } else { Ok(jobs) }
    }

    async fn members(&self, client: &mut Client, id: &str) -> Result<Vec<JobLine>, ClientError> {
        let all = if self.filter.all { "true" } else { "" };
        let filters = [("state", self.filter.state.as_deref().unwrap_or_default()), ("record", "1"), ("all", all)];
        let members = client.all_jobs(&format!("/jobs/{}/members", segment(id)), &filters).await?;
        Ok(members.into_iter().filter(|job| self.is_on_node(job)).collect())
    }

    fn is_on_node(&self, job: &JobLine) -> bool {
        let named =
            |wanted: &String| job.node.as_ref().is_some_and(|node| node.name == *wanted || node.id.starts_with(wanted));
        self.filter.node.as_ref().is_none_or(named)
    }
}

/// Writes a row for each job. Returns the number of rows.
async fn jobs(
    client: &mut Client,
    args: &ExportArgs,
    format: ExportFormat,
    out: Box<dyn Write + Send>,
) -> Result<u64, ClientError> {
    let mut spool = Spool::new(job_columns())?;
    let mut pages = Pages { filter: &args.filter, condition: args.condition.as_ref(), next: Some(String::new()) };
    loop {
        let page = pages.next(client).await?;
        if page.is_empty() {
            break;
        }
        for job in page {
            let recorded = job.recorded.clone().unwrap_or_default();
            let mut row = columns::row(&job, &recorded);
            let retracted = Some(job.retracted.clone()).filter(|why| !why.is_empty());
            let links =
                [("resumes", recorded.resumes), ("reused_from", job.reused_from.clone()), ("retracted", retracted)];
            let links = links.into_iter().filter_map(|(name, text)| Some((name.to_owned(), text?)));
            row.extend(links.chain(recorded.versions).map(|(name, text)| (name, text.into())));
            row.extend(job.tracking.metrics.iter().flat_map(columns::statistics));
            spool.push(row)?;
        }
    }
    spool.write(format, out)
}

/// Rows in a temporary file, and the columns that they have.
pub(crate) struct Spool {
    file: BufWriter<File>,
    /// The columns that come first, even if no row has them.
    fixed: Vec<SheetColumn>,
    /// Types of the additional columns by name.
    kinds: BTreeMap<String, ColumnKind>,
    rows: u64,
}

impl Spool {
    pub(crate) fn new(fixed: Vec<SheetColumn>) -> Result<Self, ClientError> {
        let file = tempfile::tempfile().map_err(ClientError::Output)?;
        Ok(Self { file: BufWriter::new(file), fixed, kinds: BTreeMap::new(), rows: 0 })
    }

    pub(crate) fn push(&mut self, row: Vec<(String, Value)>) -> Result<(), ClientError> {
        let is_fixed = |name: &String| self.fixed.iter().any(|column| column.name == *name);
        for (name, value) in row.iter().filter(|(name, value)| !is_fixed(name) && !value.is_null()) {
            let kind = ColumnKind::of(value);
            let known = self.kinds.entry(name.clone()).or_insert(kind);
            *known = known.join(kind);
        }
        let row: Map<String, Value> = row.into_iter().collect();
        serde_json::to_writer(&mut self.file, &row).map_err(|error| ClientError::Output(error.into()))?;
        self.file.write_all(b"\n").map_err(ClientError::Output)?;
        self.rows += 1;
        Ok(())
    }

    pub(crate) fn write(self, format: ExportFormat, out: Box<dyn Write + Send>) -> Result<u64, ClientError> {
        let mut file = self.file.into_inner().map_err(|error| ClientError::Output(error.into_error()))?;
        file.rewind().map_err(ClientError::Output)?;
        let logged = self.kinds.into_iter().map(|(name, kind)| SheetColumn { name, kind });
        let columns: Vec<SheetColumn> = self.fixed.into_iter().chain(logged).collect();
        let names: Vec<String> = columns.iter().map(|column| column.name.clone()).collect();
        let mut sheet = Sheet::new(format, columns, out)?;
        for line in BufReader::new(file).lines() {
            let line = line.map_err(ClientError::Output)?;
            let mut row: Map<String, Value> = serde_json::from_str(&line).unwrap_or_default();
            sheet.push(names.iter().map(|name| row.remove(name).unwrap_or_default()).collect())?;
        }
        sheet.finish()?;
        Ok(self.rows)
    }
}

fn job_columns() -> Vec<SheetColumn> {
    FIXED.iter().map(|&name| SheetColumn { name: name.to_owned(), kind: fixed_kind(name) }).collect()
}

fn fixed_kind(name: &str) -> ColumnKind {
    match name {
        "git_dirty" => ColumnKind::Bool,
        name if WHOLE.contains(&name) => ColumnKind::Whole,
        name if FRACTION.contains(&name) => ColumnKind::Number,
        _ => ColumnKind::Text,
    }
}

/// Writes a row for each point. Returns the number of rows, and the number of metrics that could not be read.
async fn series(
    client: &mut Client,
    args: &ExportArgs,
    format: ExportFormat,
    out: Box<dyn Write + Send>,
) -> Result<(u64, u64), ClientError> {
    let kinds = [
        ("job", ColumnKind::Text),
        ("key", ColumnKind::Text),
        ("step", ColumnKind::Whole),
        ("time", ColumnKind::Number),
        ("value", ColumnKind::Number),
        ("text", ColumnKind::Text),
    ];
    let columns = kinds.map(|(name, kind)| SheetColumn { name: name.to_owned(), kind });
    let mut sheet = Sheet::new(format, columns.into(), out)?;
    let mut pages = Pages { filter: &args.filter, condition: args.condition.as_ref(), next: Some(String::new()) };
    let (mut rows, mut missed) = (0, 0);
    loop {
        let page = pages.next(client).await?;
        if page.is_empty() {
            break;
        }
        for job in page {
            let keys = match series_names(client, &job).await {
                Ok(keys) => keys,
                Err(error) if error.has_code(ErrorCode::Unreachable) => {
                    missed += job.tracking.metrics.len() as u64 + u64::from(job.tracking.more_metrics);
                    continue;
                }
                Err(error) => return Err(error),
            };
            for key in keys {
                match one_series(client, &job.id, &key, &mut sheet).await {
                    Ok(count) => rows += count,
                    Err(error) if error.has_code(ErrorCode::Unreachable) => missed += 1,
                    Err(error) => return Err(error),
                }
            }
        }
    }
    sheet.finish()?;
    Ok((rows, missed))
}

/// Names of the metrics of a job. They are in the record of the job unless there are too many.
async fn series_names(client: &mut Client, job: &JobLine) -> Result<Vec<String>, ClientError> {
    if job.tracking.more_metrics == 0 {
        return Ok(job.tracking.metrics.keys().chain(job.tracking.system.keys()).cloned().collect());
    }
    let (mut names, mut after) = (Vec::new(), String::new());
    loop {
        let page: SeriesNames =
            client.get(&format!("/jobs/{}/series{}", segment(&job.id), query(&[("after", after)]))).await?;
        names.extend(page.series.into_iter().map(|series| series.key));
        if page.next.is_empty() {
            return Ok(names);
        }
        after = page.next;
    }
}

/// The columns `value` and `text` of a point. A boolean has both.
fn value_and_text(value: Value) -> (Value, Value) {
    match value {
        Value::Bool(value) => (u8::from(value).into(), value.to_string().into()),
        Value::String(_) => (Value::Null, value),
        number => (number, Value::Null),
    }
}

async fn one_series(client: &mut Client, job: &str, key: &str, sheet: &mut Sheet) -> Result<u64, ClientError> {
    let mut after = 0;
    loop {
        let pairs = [("every", "1".to_owned()), ("points", POINTS.to_string()), ("after", after.to_string())];
        let path = format!("/jobs/{}/series/{}{}", segment(job), segment(key), query(&pairs));
        let page: MetricSeries = client.get(&path).await?;
        let count = page.points.len() as u64;
        for (step, time, value) in page.points {
            let (value, text) = value_and_text(value);
            sheet.push(vec![job.into(), key.into(), step.into(), time.into(), value, text])?;
        }
        after += count;
        if count == 0 || after >= page.count {
            return Ok(after);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn rows_of_different_jobs_share_their_columns() {
        let mut spool = Spool::new(job_columns()).unwrap();
        let row =
            |pairs: &[(&str, Value)]| pairs.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        spool
            .push(row(&[("job", json!("a")), ("params.lr", json!(0.5)), ("metrics.loss", json!({"f": "nan"}))]))
            .unwrap();
        spool
            .push(row(&[("job", json!("b")), ("params.lr", json!("adaptive, \"yes\"")), ("tags.x", json!(true))]))
            .unwrap();
        let path = tempfile::NamedTempFile::new().unwrap();
        spool.write(ExportFormat::Csv, Box::new(path.reopen().unwrap())).unwrap();
        let text = std::fs::read_to_string(path.path()).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert!(
            lines[0].starts_with("job,project,") && lines[0].ends_with(",note,metrics.loss,params.lr,tags.x"),
            "{text}"
        );
        assert!(lines[1].starts_with("a,,") && lines[1].ends_with(",NaN,0.5,"), "{text}");
        assert!(lines[2].ends_with(",,\"adaptive, \"\"yes\"\"\",true"), "{text}");
    }
}
