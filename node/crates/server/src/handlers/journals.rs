//! Handlers for journals. Each belongs to a project, whose writers may all append, so that colleagues can share a study.

use std::collections::BTreeSet;

use axum::Json;
use proto::scope::{FullName, SHELF, ScopeError, WrittenName};

use crate::auth::acting_user;
use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::auth::rights::{self, Level};
use crate::error::{ApiError, ApiResult, Path, ValidJson, ValidQuery};
use crate::scope::own_project;
use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::journal::{APPEND_MAX, AppendRequest, JournalInfo, JournalPage, JournalQuery, Journals};
use api::submit::check_project;
use daemon::{Cursor, JournalAppend, NodeHandle};

/// Maximum length of the name of a journal and of the id of a request, in bytes.
const NAME_MAX: usize = 100;

pub(crate) async fn list(node: NodeHandle) -> ApiResult<Journals> {
    Ok(Json(Journals { journals: readable(&node).await? }))
}

pub(crate) async fn read(
    node: NodeHandle,
    Path(text): Path<String>,
    ValidQuery(query): ValidQuery<JournalQuery>,
) -> ApiResult<JournalPage> {
    let written = parse(&text)?;
    let own = own_project();
    // The processes of a study read all the time, with a full name. That needs no list.
    let known = if written.project.is_some() { BTreeSet::new() } else { holders(&node, written).await? };
    let name = match written.to_read(&own, &known) {
        Err(ScopeError::Unknown { .. }) => FullName::new(written.project.unwrap_or(own_or_shelf(&own)), written.name),
        found => found?,
    };
    page(&node, &name, cursor(&query.after)?).await
}

pub(crate) async fn append(
    node: NodeHandle,
    caller: Caller,
    Path(text): Path<String>,
    ValidJson(request): ValidJson<AppendRequest>,
) -> ApiResult<JournalPage> {
    check_entries(&request)?;
    let is_write = !request.entries.is_empty();
    let name = to_append(&node, parse(&text)?, is_write).await?;
    rights::require(&name.project, if is_write { Level::Write } else { Level::Read })?;
    let (after, user) = (cursor(&request.after)?, acting_user::of_request(&caller).await?);
    let append = JournalAppend { journal: key(&name), after, id: request.id, user, entries: request.entries };
    node.journals().append_to_journal(append).await?;
    page(&node, &name, after).await
}

pub(crate) async fn remove(node: NodeHandle, caller: Caller, Path(text): Path<String>) -> ApiResult<Done> {
    let written = parse(&text)?;
    let name = written.to_change(&own_project(), &holders(&node, written).await?)?;
    rights::require(&name.project, Level::Write)?;
    let all = readable(&node).await?;
    let user = acting_user::user(&caller, "").await?;
    let journal = all.iter().find(|journal| (&journal.project, &journal.name) == (&name.project, &name.name));
    if let Some(journal) = journal.filter(|journal| journal.user != user) {
        rights::require_owner(&format!("journal {name}"), &journal.user, &name.project)?;
    }
    node.journals().delete_journal(&key(&name)).await?;
    Ok(Json(Done { action: "delete".to_owned(), done: format!("journal {name} was deleted"), ..Done::default() }))
}

pub(crate) async fn remove_of_project(node: &NodeHandle, project: &str) -> Result<(), ApiError> {
    for journal in readable(node).await?.iter().filter(|journal| journal.project == project) {
        node.journals().delete_journal(&key(&FullName::new(project, &journal.name))).await?;
    }
    Ok(())
}

/// A bare name that only the shelf has can be read. An append is refused, because it is unclear whether it continues
/// that journal, or begins one of the caller's project.
async fn to_append(node: &NodeHandle, written: WrittenName<'_>, is_write: bool) -> Result<FullName, ApiError> {
    let own = own_project();
    if written.project.is_some() || own == SHELF {
        return Ok(written.to_write(&own)?);
    }
    let mut known = holders(node, written).await?;
    if known.contains(SHELF) && !known.contains(&own) {
        // The caller's journal may have been begun on another node a moment ago.
        node.replication().catch_up().await?;
        known = holders(node, written).await?;
    }
    let name = written.name;
    match written.to_read(&own, &known) {
        Ok(found) if found.project == own || !is_write => Ok(found),
        Ok(_) if !own.is_empty() => {
            let message =
                format!("project {own} has no journal {name:?}, and that of {SHELF} is written only when named");
            let hint = format!("write {SHELF}/{name} to continue it, or {own}/{name} to begin one of your own");
            Err(ErrorBody::new(ErrorCode::Ambiguous, message, hint).into())
        }
        _ if is_write => Ok(written.to_write(&own)?),
        _ => Ok(FullName::new(own_or_shelf(&own), name)),
    }
}

fn own_or_shelf(own: &str) -> &str {
    if own.is_empty() { SHELF } else { own }
}

async fn page(node: &NodeHandle, name: &FullName, after: Cursor) -> ApiResult<JournalPage> {
    rights::require(&name.project, Level::Read)?;
    let page = node.journals().read_journal(&key(name), after).await?;
    Ok(Json(JournalPage { project: name.project.clone(), ..page }))
}

/// The stored name. On the shelf it is bare, as were all names before they belonged to projects.
fn key(name: &FullName) -> String {
    name.seen_from(SHELF)
}

fn of_key(key: &str) -> FullName {
    match key.split_once('/') {
        Some((project, name)) if project != SHELF && check_project(project).is_ok() => FullName::new(project, name),
        _ => FullName::new(SHELF, key),
    }
}

async fn readable(node: &NodeHandle) -> Result<Vec<JournalInfo>, ApiError> {
    let node = node.clone();
    let visible = rights::visible();
    let journals = blocking(move || node.journals().list()).await?.into_iter().map(|(key, user)| {
        let FullName { project, name } = of_key(&key);
        JournalInfo { name, project, user }
    });
    Ok(journals.filter(|journal| visible.allows(&journal.project)).collect())
}

/// The projects that have a journal with this name.
async fn holders(node: &NodeHandle, written: WrittenName<'_>) -> Result<BTreeSet<String>, ApiError> {
    let journals = readable(node).await?.into_iter();
    Ok(journals.filter(|journal| journal.name == written.name).map(|journal| journal.project).collect())
}

fn cursor(text: &str) -> Result<Cursor, ErrorBody> {
    Cursor::parse(text).ok_or_else(|| ErrorBody::bad_input("after is not a cursor", "use that of the last response"))
}

fn parse(text: &str) -> Result<WrittenName<'_>, ErrorBody> {
    let written = WrittenName::parse("journal", text);
    written.project.map(check_project).transpose()?;
    let name = written.name;
    if name.trim().is_empty() || name.len() > NAME_MAX || name.contains(char::is_control) {
        let message = format!("the name of a journal must be printable and have 1 to {NAME_MAX} bytes");
        return Err(ErrorBody::bad_input(message, "choose another name"));
    }
    Ok(written)
}

fn check_entries(AppendRequest { id, entries, .. }: &AppendRequest) -> Result<(), ErrorBody> {
    if id.len() > NAME_MAX || (id.is_empty() && !entries.is_empty()) {
        return Err(ErrorBody::bad_input(format!("the id must have 1 to {NAME_MAX} bytes"), "send a random text"));
    }
    if entries.iter().any(|entry| entry.contains('\n')) {
        return Err(ErrorBody::bad_input("an entry contains a line break", "escape it, for example as JSON"));
    }
    if entries.iter().map(|entry| entry.len() + 1).sum::<usize>() > APPEND_MAX {
        let message = format!("the entries are larger than {} KiB", APPEND_MAX >> 10);
        return Err(ErrorBody::new(ErrorCode::TooLarge, message, "store large values as artifacts"));
    }
    Ok(())
}
