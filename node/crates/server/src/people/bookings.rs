//! Handlers that add, list and remove bookings of nodes. Workers enforce them (`proto::people::Booking`).

use std::collections::BTreeSet;
use std::sync::Arc;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::levers::{BookingDetails, BookingList, BookingRequest, JobInTheWay};
use api::text::check_plain_name;
use api::text::moment::WallClock;
use axum::Json;
use axum::http::Method;
use daemon::{NodeHandle, ViewSnapshot, unix_ms};
use proto::NodeId;
use proto::people::{BookedFor, Booking, Key, Policy};
use rules::cluster::occupants::Occupant;

use super::{Edit, NAME_MAX, check_count, set, unset};
use crate::auth::blocking::blocking;
use crate::auth::rights::{Rights, note_lever, visible};
use crate::describe::Names;
use crate::error::{ApiError, ApiResult, Path, ValidJson};
use crate::lookup::{check_project, check_user, node_id, view};
use crate::route::{Right, Route};

const BOOKINGS_MAX: usize = 500;
/// A start that is at most this late means now. The clock of the client may differ.
const LATE_MAX_MS: u64 = 10 * 60_000;
/// A later end is a typing error.
const AHEAD_MAX_MS: u64 = 2 * 366 * 86_400_000;
/// Maximum number of jobs that a refusal names.
const NAMED_MAX: usize = 3;

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(Method::GET, "/bookings", Right::Reader, "List the bookings of nodes, with the jobs that are in their way", list).gives::<BookingList>(),
        Route::new(Method::POST, "/bookings", Right::Admin, "Book nodes for a user, a project or maintenance", add).takes::<BookingRequest>().gives::<BookingDetails>(),
        Route::new(Method::DELETE, "/bookings/{name}", Right::Admin, "Remove a booking", remove).gives::<Done>(),
    ]
}

fn in_the_way(occupant: &Occupant, names: &Names) -> JobInTheWay {
    let known = Some(occupant).filter(|it| visible().allows(&it.spec.project));
    JobInTheWay {
        job: known.map(|it| it.attempt.job.to_string()).unwrap_or_default(),
        user: known.map(|it| it.spec.user.clone()).unwrap_or_default(),
        node: names.of(occupant.node),
        until_unix_ms: occupant.until_unix_ms,
    }
}

fn details(name: &str, booking: &Booking, running: &[Occupant], names: &Names) -> BookingDetails {
    let (user, project) = match &booking.holder {
        BookedFor::User(user) => (Some(user.clone()), None),
        BookedFor::Project(project) if visible().allows(project) => (None, Some(project.clone())),
        BookedFor::Project(_) => (None, Some("(closed)".to_owned())),
        BookedFor::Maintenance => (None, None),
    };
    let mut nodes: Vec<_> = booking.nodes.iter().map(|&node| names.of(node)).collect();
    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    BookingDetails {
        name: name.to_owned(),
        nodes,
        user,
        project,
        maintenance: booking.holder == BookedFor::Maintenance,
        from_unix_ms: booking.from_unix_ms,
        until_unix_ms: booking.until_unix_ms,
        is_active: booking.from_unix_ms <= unix_ms(),
        in_the_way: running.iter().filter(|it| it.may_disturb(booking)).map(|it| in_the_way(it, names)).collect(),
    }
}

async fn list(node: NodeHandle, rights: Arc<Rights>) -> ApiResult<BookingList> {
    let (_, names) = view(&node).await?;
    let running = node.occupants().await?;
    let lasting = rights.policy.bookings.iter().filter(|(_, booking)| unix_ms() < booking.until_unix_ms);
    let mut bookings: Vec<_> = lasting.map(|(name, booking)| details(name, booking, &running, &names)).collect();
    bookings.sort_by_key(|booking| booking.from_unix_ms);
    Ok(Json(BookingList { bookings }))
}

async fn add(
    node: NodeHandle,
    rights: Arc<Rights>,
    ValidJson(request): ValidJson<BookingRequest>,
) -> ApiResult<BookingDetails> {
    let name = &request.name;
    check_plain_name(name, "booking", NAME_MAX)?;
    let clock = WallClock::new(request.timezone.as_deref().unwrap_or("UTC"))
        .map_err(|error| ErrorBody::bad_input(error.to_string(), error.hint()))?;
    let (view, names) = view(&node).await?;
    let now = unix_ms();
    let booking = Booking {
        holder: holder(&node, &request).await?,
        nodes: nodes(&request, &view, &names)?,
        from_unix_ms: start(&request, now, &clock)?,
        until_unix_ms: request.until_unix_ms,
    };
    let edit = Edit::as_admin(&node, &rights).await?;
    let policy = edit.rights.policy.clone();
    check_others(&policy, (name, &booking), &names, &clock)?;
    let running = node.occupants().await?;
    let preventing: Vec<_> = running.iter().filter(|it| it.prevents(now, &booking)).collect();
    if !preventing.is_empty() && !request.force {
        let mut jobs: Vec<String> =
            preventing.iter().take(NAMED_MAX).map(|it| in_the_way(it, &names).text(&clock)).collect();
        jobs.extend(
            (preventing.len() > NAMED_MAX).then(|| format!("{} more are in the way", preventing.len() - NAMED_MAX)),
        );
        let hint =
            "begin later, or add --force and then move the jobs with fnode job requeue; services move by themselves";
        return Err(ErrorBody::new(ErrorCode::Conflict, jobs.join(", and "), hint).into());
    }
    let ended = policy.bookings.iter().filter(|(other, it)| it.until_unix_ms <= now && *other != name);
    let ended = ended.map(|(other, it)| (Key::Booking(other), it.until_unix_ms));
    let mut events = super::delete_ended(&node, ended.collect()).await;
    events.push(set(Key::Booking(name), &booking));
    edit.write(events).await?;
    let added = details(name, &booking, &running, &names);
    let nodes: Vec<&str> = added.nodes.iter().map(|node| node.name.as_str()).collect();
    note_lever(&format!("{name}: for {} {}, on {}", added.holder(), period(&booking, &clock), nodes.join(", ")));
    Ok(Json(added))
}

fn period(booking: &Booking, clock: &WallClock) -> String {
    format!("from {} until {}", clock.show(booking.from_unix_ms), clock.show(booking.until_unix_ms))
}

async fn holder(node: &NodeHandle, request: &BookingRequest) -> Result<BookedFor, ApiError> {
    let node = node.clone();
    let given = (request.user.clone(), request.project.clone(), request.maintenance);
    blocking(move || match given {
        (Some(user), None, false) => check_user(&node, &user).map(|()| BookedFor::User(user)),
        (None, Some(project), false) => check_project(&node, &project).map(|()| BookedFor::Project(project)),
        (None, None, true) => Ok(BookedFor::Maintenance),
        _ => Err(ErrorBody::bad_input("a booking has one purpose", "set user, project or maintenance").into()),
    })
    .await
}

fn nodes(request: &BookingRequest, view: &ViewSnapshot, names: &Names) -> Result<BTreeSet<NodeId>, ApiError> {
    let nodes: BTreeSet<NodeId> = match (request.nodes.is_empty(), request.all_nodes) {
        (true, true) => view.nodes.iter().filter(|(_, seen)| !seen.is_temporary()).map(|(&id, _)| id).collect(),
        (false, false) => request.nodes.iter().map(|name| node_id(view, names, name)).collect::<Result<_, _>>()?,
        _ => return Err(ErrorBody::bad_input("a booking needs its nodes", "set either nodes or all_nodes").into()),
    };
    Ok(nodes)
}

/// Checks the period, and returns its start.
fn start(request: &BookingRequest, now: u64, clock: &WallClock) -> Result<u64, ErrorBody> {
    let from = request.from_unix_ms.unwrap_or(now);
    let until = request.until_unix_ms;
    let message = if from.max(until) > now + AHEAD_MAX_MS {
        "the booking would end in more than two years".to_owned()
    } else if until <= now {
        format!("its end, {}, has passed", clock.show(until))
    } else if until <= from {
        format!("its end, {}, is not after its start, {}", clock.show(until), clock.show(from))
    } else if from + LATE_MAX_MS < now {
        format!("its start, {}, has passed", clock.show(from))
    } else {
        return Ok(from.max(now));
    };
    Err(ErrorBody::bad_input(message, format!("correct the times; it is {} now", clock.show(now))))
}

fn check_others(
    policy: &Policy,
    (name, booking): (&str, &Booking),
    names: &Names,
    clock: &WallClock,
) -> Result<(), ErrorBody> {
    let lasting: Vec<_> = policy.bookings.iter().filter(|(_, other)| unix_ms() < other.until_unix_ms).collect();
    for &(known, other) in &lasting {
        let (message, remedy) = match booking.shared_node(other) {
            _ if known == name => (format!("booking {name} already exists"), "name"),
            Some(node) => (
                format!("booking {known} already reserves node {} {}", names.name(node), period(other, clock)),
                "time or node",
            ),
            None => continue,
        };
        let hint = format!("choose another {remedy}, or first use: fnode booking remove {known}");
        return Err(ErrorBody::new(ErrorCode::Conflict, message, hint));
    }
    check_count(lasting.len(), BOOKINGS_MAX, "bookings")
}

async fn remove(node: NodeHandle, rights: Arc<Rights>, Path(name): Path<String>) -> ApiResult<Done> {
    let edit = Edit::as_admin(&node, &rights).await?;
    if !edit.rights.policy.bookings.contains_key(&name) {
        return Err(ErrorBody::not_found(format!("there is no booking {name:?}"), "see fnode booking list").into());
    }
    let done = edit.finish(vec![unset(Key::Booking(&name))], "remove", format!("booking {name} was removed")).await?;
    note_lever(&done.done);
    Ok(done)
}
