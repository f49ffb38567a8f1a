//! Handlers for journals. Every user may append to every journal, so that colleagues can share a study.

use axum::Json;

use crate::auth::acting_user;
use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::error::{ApiError, ApiResult, Path, ValidJson, ValidQuery};
use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::journal::{APPEND_MAX, AppendRequest, JournalInfo, JournalPage, JournalQuery, Journals};
use daemon::{Cursor, JournalAppend, NodeHandle};

/// Maximum length of the name of a journal and of the id of a request, in bytes.
const NAME_MAX: usize = 100;

pub(crate) async fn list(node: NodeHandle) -> ApiResult<Journals> {
    Ok(Json(Journals { journals: all(&node).await? }))
}

pub(crate) async fn read(
    node: NodeHandle,
    Path(name): Path<String>,
    ValidQuery(query): ValidQuery<JournalQuery>,
) -> ApiResult<JournalPage> {
    check_name(&name)?;
    Ok(Json(node.journals().read_journal(&name, cursor(&query.after)?).await?))
}

pub(crate) async fn append(
    node: NodeHandle,
    caller: Caller,
    Path(name): Path<String>,
    ValidJson(request): ValidJson<AppendRequest>,
) -> ApiResult<JournalPage> {
    check_name(&name)?;
    check_entries(&request)?;
    let (after, user) = (cursor(&request.after)?, acting_user::user(&caller, "").await?);
    let append = JournalAppend { journal: name.clone(), after, id: request.id, user, entries: request.entries };
    node.journals().append_to_journal(append).await?;
    Ok(Json(node.journals().read_journal(&name, after).await?))
}

pub(crate) async fn remove(node: NodeHandle, caller: Caller, Path(name): Path<String>) -> ApiResult<Done> {
    let Some(journal) = all(&node).await?.into_iter().find(|journal| journal.name == name) else {
        return Err(ErrorBody::not_found(format!("there is no journal {name:?}"), "see the list").into());
    };
    if !crate::auth::rights::acts_for_all() && acting_user::user(&caller, "").await? != journal.user {
        let message = format!("journal {name:?} belongs to {}", journal.user);
        return Err(ErrorBody::new(ErrorCode::Forbidden, message, "ask that user, or the owner of this node").into());
    }
    node.journals().delete_journal(&name).await?;
    Ok(Json(Done { action: "delete".to_owned(), done: format!("journal {name} was deleted"), ..Done::default() }))
}

async fn all(node: &NodeHandle) -> Result<Vec<JournalInfo>, ApiError> {
    let node = node.clone();
    let journals = blocking(move || node.journals().list()).await?;
    Ok(journals.into_iter().map(|(name, user)| JournalInfo { name, user }).collect())
}

fn cursor(text: &str) -> Result<Cursor, ErrorBody> {
    Cursor::parse(text).ok_or_else(|| ErrorBody::bad_input("after is not a cursor", "use that of the last response"))
}

fn check_name(name: &str) -> Result<(), ErrorBody> {
    if name.trim().is_empty() || name.len() > NAME_MAX || name.contains(char::is_control) {
        let message = format!("the name of a journal must be printable and have 1 to {NAME_MAX} bytes");
        return Err(ErrorBody::bad_input(message, "choose another name"));
    }
    Ok(())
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
