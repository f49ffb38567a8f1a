//! Answers a search from the rows in memory: selects, sorts, groups and counts. Does no I/O.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use api::error::ErrorBody;
use api::job::{Counts, JobStatus};
use api::search::{ColumnInfo, SearchRequest, SearchResponse};
use api::text::moment::WallClock;
use proto::model::statistic::Statistic;
use serde_json::Value;

use super::filter::SearchFilter;
use super::groups::{self, SortKey, sort_value};
use super::index::Table;
use super::row::{FIELDS, KeyId, Keys, Logged, SearchColumn, SearchRow};
use crate::columns::cell::Cell;
use crate::columns::names;
use crate::error::ApiError;
use crate::page_size::limit;

const SORT_COLUMNS_MAX: usize = 8;
const GROUP_COLUMNS_MAX: usize = 16;
const SUMMARIES_MAX: usize = 200;
const GROUPS_MAX: usize = 1_000;
const COLUMNS_MAX: usize = 2_000;

pub(super) fn run(table: &Table, request: &SearchRequest) -> Result<SearchResponse, ApiError> {
    let keys = &table.keys;
    if request.sort.len() > SORT_COLUMNS_MAX || request.columns.as_ref().is_some_and(|all| all.len() > COLUMNS_MAX) {
        let hint = format!("sort by at most {SORT_COLUMNS_MAX}, and request at most {COLUMNS_MAX}");
        return Err(ErrorBody::bad_input("the search has too many columns", hint).into());
    }
    if request.group_by.len() > GROUP_COLUMNS_MAX || request.summarize.len() > SUMMARIES_MAX {
        let hint = format!("group by at most {GROUP_COLUMNS_MAX}, and summarize at most {SUMMARIES_MAX}");
        return Err(ErrorBody::bad_input("the groups have too many columns", hint).into());
    }
    let group_names = Some(&request.group).filter(|group| !group.is_empty()).into_iter().chain(&request.group_by);
    let mut order = Vec::new();
    for name in group_names.chain(&request.sort) {
        order.push((keys.column(name.strip_prefix('-').unwrap_or(name))?, name.starts_with('-')));
    }
    let (grouping, sorting) = order.split_at(order.len() - request.sort.len());
    let mut summarized = Vec::new();
    for name in &request.summarize {
        summarized.push((name.as_str(), keys.column(name)?));
    }
    let mut columns = FIELDS.to_vec();
    for name in request.columns.iter().flatten() {
        columns.push((name, keys.column(name)?));
    }
    let mut rows = select(table, request)?;
    if grouping.iter().any(|(column, _)| *column == SearchColumn::Configuration) {
        rows.retain(|row| !row.configuration.is_empty());
    }
    let mut response = SearchResponse { counts: count(&rows), is_partial: table.is_partial, ..Default::default() };
    if request.describe {
        response.columns = describe(&rows, keys);
    }
    let rows = sorted(&rows, &order);
    let mut parts = groups::split(&rows, grouping);
    if let Some(&key) = sorting.first().filter(|_| !request.group_by.is_empty()) {
        parts = groups::sorted_by_mean(&parts, key);
    }
    if !grouping.is_empty() {
        let listed = parts.iter().take(GROUPS_MAX);
        response.groups = listed.map(|rows| groups::describe(rows, grouping, &summarized)).collect();
    }
    let page = parts.into_iter().flatten().skip(request.offset as usize).take(limit(request.limit)?);
    for row in page {
        let mut json = to_json(row, &columns, keys, request.columns.is_none());
        let experiment = table.joined.info(row.id).filter(|_| request.experiments);
        json.extend(experiment.map(|info| ("experiment".to_owned(), serde_json::json!(info))));
        response.rows.push(json);
    }
    Ok(response)
}

/// The matching rows, the newest first.
pub(super) fn select<'a>(table: &'a Table, request: &SearchRequest) -> Result<Vec<&'a SearchRow>, ErrorBody> {
    let clock = match request.timezone.as_str() {
        "" => WallClock::utc(),
        zone => WallClock::new(zone).map_err(|error| ErrorBody::bad_input(error.to_string(), error.hint()))?,
    };
    let filter = SearchFilter::parse(&request.filter, &table.keys, &clock)?;
    filter.check_texts(&|column| table.has_only_numbers(column))?;
    let experiment = table.keys.column(&format!("tag:{}", crate::describe::cached_run::EXPERIMENT_TAG))?;
    let project = Some(Cell::Text(request.project.as_str().into()));
    let visible = crate::auth::rights::visible();
    let is_wanted = |row: &&SearchRow| {
        (request.archived || !row.is_archived)
            && visible.allows(&row.project)
            && (request.project.is_empty() || *row.project == request.project || row.get(experiment) == project)
            && filter.matches(row, &table.keys)
    };
    Ok(if request.experiments {
        table.experiments(|id| filter.names(id), is_wanted)
    } else {
        table.newest_first(is_wanted)
    })
}

fn sorted<'a>(rows: &[&'a SearchRow], order: &[SortKey]) -> Vec<&'a SearchRow> {
    let mut rows = rows.to_vec();
    // The sort is stable, so sorting by the last column first gives the order by all of them.
    for &(column, is_descending) in order.iter().rev() {
        let mut cells: Vec<_> = rows.iter().map(|&row| (sort_value(row, column), row)).collect();
        let is_id = column == SearchColumn::Id;
        cells.sort_by(|(one, _), (other, _)| Cell::natural_order(one.as_ref(), other.as_ref(), is_descending, is_id));
        rows = cells.into_iter().map(|(_, row)| row).collect();
    }
    rows
}

fn count(rows: &[&SearchRow]) -> Counts {
    let mut counts = Counts { total: rows.len() as u64, ..Counts::default() };
    for row in rows {
        *match row.state {
            JobStatus::Queued => &mut counts.queued,
            JobStatus::Preparing => &mut counts.preparing,
            JobStatus::Running => &mut counts.running,
            JobStatus::Completed => &mut counts.completed,
            JobStatus::Failed => &mut counts.failed,
            JobStatus::Stopped => &mut counts.stopped,
            JobStatus::Skipped => &mut counts.skipped,
        } += 1;
    }
    counts
}

fn describe(rows: &[&SearchRow], keys: &Keys) -> Vec<ColumnInfo> {
    let mut columns = vec![(ColumnInfo::default(), None); keys.names.len()];
    for (row, (key, value)) in rows.iter().flat_map(|row| row.logged.iter().map(move |logged| (row, logged))) {
        let ((info, first), cell) = (&mut columns[*key as usize], value.cell());
        info.jobs += 1;
        info.goal = info.goal.or_else(|| row.goal(&keys.names[*key as usize], value));
        if let Logged::Curve(statistic, _) = value
            && info.summary.as_deref().is_none_or(|known| known != statistic.name() && known != "mixed")
        {
            info.summary = Some(if info.summary.is_some() { "mixed" } else { statistic.name() }.to_owned());
        }
        info.varies = info.varies || first.get_or_insert_with(|| cell.clone()).compare(&cell) != Ordering::Equal;
        if let Cell::Number(number) = cell
            && number.is_finite()
            && row.retracted.is_empty()
        {
            info.min = Some(info.min.map_or(number, |min| min.min(number)));
            info.max = Some(info.max.map_or(number, |max| max.max(number)));
        }
    }
    let mut used: Vec<_> = columns.into_iter().zip(&keys.names).filter(|((info, _), _)| info.jobs > 0).collect();
    used.sort_by(|((one, _), first), ((other, _), second)| {
        other.jobs.cmp(&one.jobs).then_with(|| names::compare(first, second))
    });
    used.into_iter().take(COLUMNS_MAX).map(|((info, _), name)| ColumnInfo { name: name.clone(), ..info }).collect()
}

/// With `all`, the row also contains everything that the job has logged.
fn to_json(row: &SearchRow, columns: &[(&str, SearchColumn)], keys: &Keys, all: bool) -> BTreeMap<String, Value> {
    let cells = columns.iter().filter_map(|&(name, column)| Some((name.to_owned(), row.get(column)?.to_json())));
    let mut json: BTreeMap<_, _> = cells.collect();
    if all {
        json.extend(row.logged.iter().map(|(key, value)| (keys.names[*key as usize].clone(), value.cell().to_json())));
    }
    for (key, value) in &row.logged {
        let name = &keys.names[*key as usize];
        if let Logged::Curve(statistic, _) = value
            && *statistic != Statistic::Last
            && json.contains_key(name)
        {
            json.insert(name.replacen("metric", "summary", 1), statistic.name().into());
        }
    }
    let goal = |(key, value): &(KeyId, Logged)| {
        let name = Some(&keys.names[*key as usize]).filter(|name| json.contains_key(*name))?;
        Some((name.clone(), Value::from(row.goal(name, value)?)))
    };
    let goals = serde_json::Map::from_iter(row.logged.iter().filter_map(goal));
    json.extend((!goals.is_empty()).then(|| ("goals".to_owned(), goals.into())));
    json.extend((!row.retracted.is_empty()).then(|| ("retracted".to_owned(), Value::from(&*row.retracted))));
    json.extend(row.waiting.map(|count| ("waiting".to_owned(), count.into())));
    json.extend(row.is_archived.then(|| ("archived".to_owned(), true.into())));
    json
}

#[cfg(test)]
mod tests {
    use api::job::JobLine;
    use futures::FutureExt as _;
    use proto::model::track::{MetricSummary, Scalar, Summary};
    use proto::{GroupId, JobId};
    use serde_json::json;

    use super::*;

    fn search(request: Value) -> Result<SearchResponse, String> {
        let mut table = Table::default();
        let jobs = [
            ("a", "ada", 0.5, r#"{"rate": 0.1, "net": {"kind": "ResNet 50"}}"#),
            ("b", "bob", 0.2, r#"{"rate": "1e-3"}"#),
            ("c", "ada", f64::NAN, r#"{"rate": "auto"}"#),
            ("d", "ada", 0.3, ""),
        ];
        for (day, (name, user, loss, params)) in (0..).zip(jobs) {
            let id = JobId::only(GroupId::v7(day * 86_400_000, [0; 10]));
            let tags = (name == "b").then(|| ("baseline".to_owned(), String::new())).into_iter().collect();
            let state = JobStatus::Completed;
            let line = JobLine { name: name.to_owned(), user: user.to_owned(), tags, state, ..JobLine::default() };
            let mut metric = MetricSummary::of(Scalar::Number(0.4.into()), 0, 0);
            metric.push(Scalar::Number(loss.into()), 1, 0);
            let summary = Summary { metrics: [("loss".to_owned(), metric)].into(), ..Summary::default() };
            table.rows.insert(id, Box::new(SearchRow::new(id, &line, "", params, &summary, &mut table.keys)));
        }
        let search = async { run(&table, &serde_json::from_value(request).unwrap()) };
        crate::auth::rights::as_node(search).now_or_never().unwrap().map_err(|error| error.0.message)
    }

    fn names(request: Value) -> String {
        search(request).unwrap().rows.iter().map(|row| row["name"].as_str().unwrap()).collect()
    }

    #[test]
    fn filters_select_the_right_jobs() {
        for (filter, expected) in [
            ("", "dcba"),
            ("metric:loss<0.4", "db"),
            ("metric:loss = nan", "c"),
            ("min:loss >= 0.4 max:loss > 0.4", "a"),
            ("param:rate > 0", "ba"),
            ("param:rate != 0.001", "ca"),
            ("name = a OR name = b and user = bob", "ba"),
            ("(name = a or name = b) and user = bob", "b"),
            ("not param:rate or tag:baseline", "db"),
            ("\"param:net.kind\" ~ 'resnet 5'", "a"),
            ("BASEL", "b"),
            ("\"or\" or metric:unknown > 1", ""),
            ("submitted >= 1970-01-03", "dc"),
            ("submitted > 1970-01-02 and submitted < yesterday", "dc"),
            ("submitted <= 1970-01-03 and submitted != 1970-01-01", "cb"),
            ("metric:loss ≤ 0.39", "db"),
            ("id = 00000000-0000-7000-8000-000000000000 or name = d", "da"),
        ] {
            assert_eq!(names(json!({ "filter": filter })), expected, "{filter}");
        }
    }

    #[test]
    fn wrong_filters_are_explained() {
        for (filter, expected) in [
            ("loss < 1", "\"loss\" is not a column"),
            ("name =", "a value is missing"),
            ("(a or b", "not closed"),
            ("a) b", "no matching"),
            ("a or", "missing at its end"),
            ("name = 'a", "quote"),
            ("state = done", "is not one of"),
            ("duration > long", "not a duration"),
            ("metric:loss < 0,5", "not a number"),
            ("metric:unknown < 50%", "not a number"),
            ("min:loss = low", "not a number"),
            ("submitted > 20270106", "not a time"),
            ("submitted ~ 2027", "does not fit"),
            ("state < failed", "does not fit"),
            ("duration > 60", "with its unit"),
            ("state is failed", "follows a condition or a column"),
            ("duration < 5m ago", "follows a condition"),
            ("submitted > 2027-01-08 15:00", "follows a condition"),
            ("param:lr in (0.5, 0.001)", "follows a condition"),
            ("name = a && name = b", "no operator"),
            ("name = “a”", "typographic"),
            (&"(".repeat(1_000), "too deeply"),
            (&"a ".repeat(10_000), "too long"),
        ] {
            let error = search(json!({ "filter": filter })).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn missing_values_and_nan_come_last_in_both_directions() {
        assert_eq!(names(json!({ "sort": ["metric:loss"] })), "bdac");
        assert_eq!(names(json!({ "sort": ["-metric:loss"] })), "adbc");
        assert_eq!(names(json!({ "sort": ["param:rate"], "offset": 1, "limit": 2 })), "ac");
    }

    #[test]
    fn groups_and_columns_cover_all_matching_jobs() {
        let group = |user: &str, rows: u64| json!({ "value": user, "values": [user], "rows": rows });
        assert_eq!(names(json!({ "group": "user", "sort": ["metric:loss"] })), "dacb");
        let response = search(json!({ "group": "user", "describe": true, "limit": 1 })).unwrap();
        assert_eq!(json!(response.groups), json!([group("ada", 3), group("bob", 1)]));
        let loss =
            json!({ "name": "metric:loss", "jobs": 4, "varies": true, "min": 0.2, "max": 0.5, "summary": "last" });
        assert_eq!((response.counts.total, json!(response.columns[0])), (4, loss));
    }

    #[test]
    fn groups_have_the_mean_of_their_finite_numbers_and_are_sorted_by_it() {
        assert_eq!(names(json!({ "group_by": ["user"], "sort": ["metric:loss"] })), "bdac");
        assert_eq!(names(json!({ "group_by": ["user"], "sort": ["-user"] })), "bdca");
        assert_eq!(names(json!({ "group_by": ["user", "param:rate"] })), "acdb");
        let groups = search(json!({ "group_by": ["user"], "summarize": ["metric:loss", "name"] })).unwrap().groups;
        let [ada, bob] = [0, 1].map(|at| &groups[at].summaries["metric:loss"]);
        assert_eq!((ada.jobs, bob.jobs, bob.deviation, groups[0].summaries.len()), (2, 1, None, 1));
        assert!((ada.mean - 0.4).abs() < 1e-12 && (ada.deviation.unwrap() - 0.02_f64.sqrt()).abs() < 1e-12);
        assert!(search(json!({ "group_by": vec!["user"; 17] })).unwrap_err().contains("too many"));
    }
}
