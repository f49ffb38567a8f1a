//! The one way from a text to work of any kind. It collects what has a name, and `proto::names` chooses.

use std::collections::BTreeMap;

use api::error::{ErrorBody, ErrorCode};
use api::job::names::NameQuery;
use daemon::{NodeError, NodeHandle};
use proto::history::entry::Position;
use proto::history::record::{GroupRecord, Submitted};
use proto::names::{NamedWork, WorkKind, choose};
use proto::pipeline::{PIPELINES, Pipeline};
use proto::sweep::Definition;
use proto::sweep::history::best_trial;
use proto::{GroupId, Hlc, JobId, JobRole, Member};
use rules::schedule::{SCHEDULES, TickHistory};
use rules::service::SERVICES;
use store::{GroupFilter, Parts};

use super::parts::rounds;
use crate::auth::blocking::blocking;
use crate::auth::rights::{self, Level};
use crate::describe::{Names, job_line};
use crate::error::ApiError;
use crate::explain::clock_time;

/// Maximum number of submissions that are searched for a name, the newest first. Names have no index. An older job
/// can still be found by its id.
const NAMED_MAX: usize = 20_000;
/// Maximum number of submissions that are read for the beginning of an id.
const PREFIXED_MAX: usize = 1_000;
/// A shorter text is first compared with names, and a longer one with ids.
const PREFIX_MIN: usize = 4;
/// So many digits of an id cannot be guessed. Whoever has them learns that the project is closed.
const KNOWN_DIGITS: usize = 26;
/// Number of candidates in an error, and of the characters of their names.
const SHOWN: usize = 5;
const DESCRIBED_MAX: usize = 40;

/// Finds work by its id, a unique prefix or its name. `/INDEX` and `/best` select a job of an array or a sweep.
pub(crate) async fn resolve(node: &NodeHandle, text: &str, query: &NameQuery) -> Result<NamedWork, ApiError> {
    let search = Search { node: node.clone(), text: text.to_owned(), kind: query.kind };
    let (mut found, caller) = (search.clone().run().await?, rights::current());
    let context = caller.as_ref().map(|rights| rights.names.clone()).unwrap_or_default();
    let is_change = query.change || context.change;
    let (candidates, is_name, _) = &found;
    let has_own_work = candidates.iter().any(|work| work.user == context.user);
    if candidates.is_empty() || (is_change && *is_name && !has_own_work) {
        // The caller's work may have been submitted on another node a moment ago.
        node.replication().catch_up().await?;
        found = search.clone().run().await?;
    }
    let (all, is_name, is_best) = found;
    let chosen = choose(&all, &context.user, &context.project);
    let work = chosen.ok_or_else(|| missing(text, query.kind))?.clone();
    rights::require(&work.project, Level::Read)?;
    if let Some(caller) = caller.filter(|_| is_name && (all.len() > 1 || work.user != context.user)) {
        if is_change && all.len() > 1 && work.user != context.user {
            let message = format!("nothing of yours has the name {text:?}, and it has several meanings");
            return Err(search.ambiguous(&message, &all, "to change the work of a colleague, use its id"));
        }
        if !context.destination.is_empty() && work.user != context.user {
            return Err(of_colleague(text, &work.user, work.id));
        }
        // The web UI shows whose work it is.
        if all.len() > 1 || !caller.is_from_page {
            caller.noted().names.insert(search.note(&work, &all, &context.user));
        }
    }
    match work.kind {
        WorkKind::Sweep if is_best => blocking(move || search.best_trial(work)).await,
        WorkKind::Schedule if query.run => blocking(move || search.newest_run()).await,
        _ => Ok(work),
    }
}

/// New work builds on that of a colleague only by its id. The user may have thought that the name was their own.
pub(crate) fn of_colleague(name: &str, user: &str, id: JobId) -> ApiError {
    let message = format!("nothing of yours has the name {name:?}");
    ErrorBody::new(ErrorCode::Ambiguous, message, format!("to build on the work of {user}, use its id {id}")).into()
}

pub(crate) fn missing(text: &str, kind: Option<WorkKind>) -> ApiError {
    let hint = match kind.unwrap_or_default() {
        WorkKind::Job => "see fnode jobs --all; fnode jobs ARRAY lists the jobs of an array".to_owned(),
        kind => format!("see fnode {} list", kind.as_str()),
    };
    ErrorBody::not_found(format!("there is no {} {text:?}", kind.unwrap_or_default().as_str()), hint).into()
}

fn of_document(kind: WorkKind, id: GroupId, user: String, project: String) -> NamedWork {
    NamedWork { kind, id: JobId::only(id), user, project, submitted: None }
}

/// See [`NamedWork::submitted`].
fn beginning(record: &GroupRecord) -> Option<(Position, Hlc)> {
    record.submitted.as_ref().map(|submitted| submitted.position).zip(record.accepted_at())
}

/// All its methods but `run` block.
#[derive(Clone)]
struct Search {
    node: NodeHandle,
    text: String,
    kind: Option<WorkKind>,
}

impl Search {
    /// The candidates, whether the text is their name, and whether it asks for their best trial.
    async fn run(self) -> Result<(Vec<NamedWork>, bool, bool), ApiError> {
        blocking(move || {
            let (head, tail) = self.text.rsplit_once('/').unwrap_or((&self.text, ""));
            let (index, is_best) = (tail.parse().ok().map(Member::Index), tail == "best");
            let has_tail = index.is_some() || is_best;
            let head = if has_tail { head } else { &self.text };
            let (mut found, mut is_name) =
                (if head.len() < PREFIX_MIN { Vec::new() } else { self.by_id(head)? }, false);
            if found.is_empty() && !head.is_empty() {
                // A name may itself have a slash.
                let whole = if has_tail { self.by_name(&self.text)? } else { Vec::new() };
                if !whole.is_empty() {
                    return Ok((whole, true, false));
                }
                found = self.by_name(head)?;
                is_name = !found.is_empty();
                found.extend(if is_name { Vec::new() } else { self.by_id(head)? });
            }
            found.retain(|work| !is_best || work.kind == WorkKind::Sweep);
            if let Some(member) = index {
                let members = found.into_iter().filter_map(|work| self.member(work, member, is_name).transpose());
                found = members.collect::<Result<_, _>>()?;
            }
            Ok::<_, ApiError>((found, is_name, is_best))
        })
        .await
    }

    fn wants(&self, kind: WorkKind) -> bool {
        self.kind.is_none_or(|wanted| wanted == kind || (wanted, kind) == (WorkKind::Job, WorkKind::Sweep))
    }

    /// The work of a submission, and whether that is a later round of a sweep.
    fn of_group(&self, id: GroupId, record: &GroupRecord) -> Option<(NamedWork, bool)> {
        let spec = &record.submitted.as_ref()?.spec;
        let sweep = Definition::of(spec).map(|definition| definition.sweep(id));
        let whole = sweep.filter(|&sweep| sweep == id || self.kind == Some(WorkKind::Sweep));
        let (kind, group) = whole.map_or((WorkKind::Job, id), |sweep| (WorkKind::Sweep, sweep));
        let work = of_document(kind, group, spec.user.clone(), spec.project.clone());
        Some((NamedWork { submitted: beginning(record), ..work }, sweep.is_some_and(|sweep| sweep != id)))
    }

    fn pipelines(&self, fits: impl Fn(&str, &Pipeline) -> bool) -> Result<Vec<NamedWork>, NodeError> {
        let all: Vec<(GroupId, Pipeline)> = match self.text.parse() {
            _ if !self.wants(WorkKind::Pipeline) => Vec::new(),
            Ok(id) => PIPELINES.get(&self.node, id)?.map(|it| (id, it)).into_iter().collect(),
            Err(_) => PIPELINES.by_id(&self.node)?.into_iter().collect(),
        };
        let fitting = all.into_iter().filter(|(id, pipeline)| fits(&id.to_string(), pipeline));
        Ok(fitting.map(|(id, it)| of_document(WorkKind::Pipeline, id, it.user, it.project)).collect())
    }

    /// At most one. Work that the caller cannot read is left out, or an outsider could find its id digit by digit.
    fn by_id(&self, start: &str) -> Result<Vec<NamedWork>, ApiError> {
        // With empty variables, `$A-$B` would be the beginning of every id.
        if start.trim_matches('-').is_empty() {
            return Ok(Vec::new());
        }
        let (visible, is_known) =
            (rights::visible(), start.chars().filter(char::is_ascii_hexdigit).count() >= KNOWN_DIGITS);
        let fits = |work: &NamedWork| self.wants(work.kind) && (is_known || visible.allows(&work.project));
        let groups =
            if self.wants(WorkKind::Sweep) { self.node.groups_with_prefix(start, PREFIXED_MAX)? } else { Vec::new() };
        let mut found = BTreeMap::new();
        for &id in &groups {
            let work = self.node.group(id)?.and_then(|group| self.of_group(id, &group)).map(|(work, _)| work);
            found.extend(work.filter(fits).map(|work| (work.id, work)));
        }
        let mut found: Vec<NamedWork> = found.into_values().collect();
        if found.is_empty() && start.len() >= PREFIX_MIN {
            let digits = start.replace('-', "").to_lowercase();
            found = self.pipelines(|id, _| !digits.is_empty() && id.replace('-', "").starts_with(&digits))?;
            found.retain(fits);
        }
        if found.len() > 1 || groups.len() == PREFIXED_MAX {
            let message =
                format!("{start:?} is the beginning of several {} ids", self.kind.unwrap_or_default().as_str());
            return Err(self.ambiguous(&message, &found, "write more characters of the id"));
        }
        Ok(found)
    }

    fn by_name(&self, name: &str) -> Result<Vec<NamedWork>, NodeError> {
        let (node, visible, mut found) = (&self.node, rights::visible(), Vec::new());
        if name.len() > api::submit::NAME_MAX {
            return Ok(found);
        }
        // All users share these names, so an outsider may learn that the project is closed.
        let is_unique = self.kind.is_some_and(WorkKind::has_unique_name);
        let workspace = if proto::workspace::is_name(name) { node.versions().workspace(name)? } else { None };
        found.extend(
            SCHEDULES.get(&self.node, name)?.map(|it| of_document(WorkKind::Schedule, it.id, it.user, it.project)),
        );
        found.extend(SERVICES.get(node, name)?.map(|it| of_document(WorkKind::Service, it.id, it.user, it.project)));
        found.extend(
            workspace.map(|it| it.workspace).map(|it| of_document(WorkKind::Workspace, it.job, it.user, it.project)),
        );
        let fits = |work: &NamedWork| self.wants(work.kind) && (is_unique || visible.allows(&work.project));
        found.retain(fits);
        // The runs of a schedule have its name, and are no further meanings of it.
        let has_schedule = found.iter().any(|work| work.kind == WorkKind::Schedule);
        let pipelines = self.pipelines(|_, pipeline| pipeline.name == name)?;
        let mut pipelines: BTreeMap<GroupId, NamedWork> =
            pipelines.into_iter().map(|work| (work.id.group, work)).collect();
        let filter = GroupFilter { hidden: true, parts: Parts::Shown, ..GroupFilter::default() };
        for read in node.all_groups(filter).take(if is_unique { 0 } else { NAMED_MAX }) {
            let (id, group) = &read?;
            let Some(Submitted { spec, .. }) = &group.submitted else { continue };
            let is_run = has_schedule && spec.origin.schedule.as_ref().is_some_and(|(of, _)| of == name);
            if let JobRole::Step { pipeline, .. } = spec.role
                && let Some(work) = pipelines.remove(&pipeline).filter(|_| !is_run)
            {
                pipelines.insert(pipeline, NamedWork { submitted: beginning(group), ..work });
            }
            let renamed = group.marks.tags.get("mlflow.runName").and_then(|(_, name)| name.as_deref());
            if (spec.name == name || renamed == Some(name))
                && !group.marks.deleted
                && !is_run
                && let Some((work, is_later_round)) = self.of_group(*id, group)
            {
                found.extend((!is_later_round).then_some(work));
            }
        }
        Ok(found.into_iter().chain(pipelines.into_values()).filter(fits).collect())
    }

    /// A trial that was run again is in several rounds. A name means its last run, and an id its run in that round.
    fn member(&self, work: NamedWork, member: Member, is_name: bool) -> Result<Option<NamedWork>, NodeError> {
        let rounds = rounds(&self.node, work.id)?.into_iter();
        let mut with_it = rounds.filter(|(_, round)| round.submitted.iter().any(|it| it.spec.contains(member)));
        let first = with_it.next().map(|(id, _)| id);
        let round = first.filter(|&id| id == work.id && !is_name).or(with_it.next_back().map(|(id, _)| id)).or(first);
        Ok(round.map(|round| NamedWork { kind: WorkKind::Job, id: JobId { member, ..round }, ..work }))
    }

    fn best_trial(&self, sweep: NamedWork) -> Result<NamedWork, ApiError> {
        let message = format!("no trial of sweep {} has a value of its objective, so none is the best", sweep.id);
        let none = || ErrorBody::new(ErrorCode::Conflict, message, format!("see fnode sweep show {}", sweep.id));
        let last = rounds(&self.node, sweep.id)?
            .into_iter()
            .rev()
            .find_map(|(id, it)| Some((id, Definition::of(&it.submitted?.spec)?)));
        let best = last.map(|(id, definition)| best_trial(&self.node.sweeps().stored(), id.group, &definition));
        let (id, _) = best.transpose()?.flatten().ok_or_else(none)?;
        Ok(NamedWork { kind: WorkKind::Job, id, ..sweep })
    }

    fn newest_run(&self) -> Result<NamedWork, ApiError> {
        let (name, mut runs) = (&self.text, Vec::new());
        let schedule = SCHEDULES.get(&self.node, name)?.ok_or_else(|| missing(name, self.kind))?;
        for row in TickHistory::read(&self.node, schedule.id)?.rows() {
            let run = Self { text: schedule.run_id(row).to_string(), kind: None, ..self.clone() };
            runs.extend(run.by_id(&run.text)?);
        }
        let newest = choose(&runs, "", "").cloned();
        let hint = format!("use fnode schedule run {name}, or fnode schedule pause {name}");
        Ok(newest
            .ok_or_else(|| ErrorBody::new(ErrorCode::Conflict, format!("schedule {name} has not run yet"), hint))?)
    }

    fn note(&self, work: &NamedWork, all: &[NamedWork], caller: &str) -> String {
        let (name, kind, which) = (&self.text, work.kind.as_str(), self.describe(work));
        if all.iter().any(|other| (&other.user, &other.project) != (&work.user, &work.project)) {
            format!("several users or projects have the name {name:?}; this is {kind} {which}")
        } else if let Some(other) = all.iter().find(|other| other.kind != work.kind).map(|other| other.kind.as_str()) {
            format!("{name:?} means {kind} {which}; for the {other} with this name, use fnode {other} or its id")
        } else if work.user == caller {
            format!("several {kind}s have the name {name:?}; this is the newest: {which}")
        } else {
            format!("{name:?} means {kind} {which}")
        }
    }

    /// What lets a user recognize it.
    fn describe(&self, NamedWork { kind, id, user, project, .. }: &NamedWork) -> String {
        let line = || {
            job_line(*id, &self.node.group(id.group).ok()??, self.node.job(*id).ok()?.as_ref(), 0, &Names::default())
        };
        let which = match line().filter(|_| *kind == WorkKind::Job) {
            Some(line) => {
                let name = if line.name.is_empty() { line.command.join(" ") } else { line.name };
                let name = if name == self.text { String::new() } else { format!("{name:.DESCRIBED_MAX$}, ") };
                format!("{id} ({name}{}, submitted {})", line.state.as_str(), clock_time(id.group.unix_ms()))
            }
            None if kind.has_unique_name() => self.text.clone(),
            None => id.to_string(),
        };
        format!("{which} of {user} in project {project}")
    }

    fn ambiguous(&self, message: &str, all: &[NamedWork], hint: &str) -> ApiError {
        let readable = all.iter().filter(|work| rights::visible().allows(&work.project));
        let some: Vec<String> = readable.take(SHOWN).map(|work| self.describe(work)).collect();
        let message = format!("{message}: {}", some.join(", "));
        ErrorBody::new(ErrorCode::Ambiguous, message.trim_end_matches(": "), hint).into()
    }
}
