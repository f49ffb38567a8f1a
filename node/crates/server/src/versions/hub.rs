//! Finds and records the copies of repositories of the Hub. A node never contacts the Hub: the command line downloads,
//! with the token of its user.

use std::convert::Infallible;
use std::task::Poll;

use api::error::{ErrorBody, ErrorCode};
use api::version::hub::{HubAddress, HubCopies, HubCopy, is_commit};
use axum::Json;
use axum::body::{Body, Bytes};
use axum::http::Method;
use daemon::versions::hub_event;
use daemon::{NodeError, NodeHandle, unix_ms};
use proto::version::AssetKind;
use proto::version::series::lasting_name;
use proto::{CacheKey, ContentId};

use super::names::Purpose;
use super::{Found, RouteKind};
use crate::auth::blocking::blocking;
use crate::auth::rights;
use crate::error::{ApiError, ApiResult, Path, ValidJson};
use crate::route::Right::{AnyUser, Reader};
use crate::route::Route;

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    macro_rules! below {
        ($kind:literal) => {[
            Route::new(Method::GET, concat!($kind, "/{reference}/hub-copies"), Reader, "List the copies of a repository, such as hf://OWNER/NAME", list).gives::<HubCopies>().internal(),
            Route::new(Method::POST, concat!($kind, "/{reference}/hub-copies"), AnyUser, "Record that a version is a copy of a repository", record).takes::<HubCopy>().at_most(16 << 10).gives::<HubCopy>().internal(),
            Route::new(Method::POST, concat!($kind, "/{reference}/hub-turns"), AnyUser, "Be the only one who downloads a repository, until the connection closes", turn).internal(),
        ]};
    }
    below!("/datasets").into_iter().chain(below!("/models")).collect()
}

pub(super) fn parse(text: &str) -> Result<HubAddress, ApiError> {
    HubAddress::parse(text).map_err(|line| ErrorBody::bad_input(line, "").into())
}

/// The existing copies that the caller can read.
async fn copies(node: &NodeHandle, kind: AssetKind, address: &HubAddress) -> Result<Vec<HubCopy>, ApiError> {
    let (versions, repository) = (node.versions().clone(), address.repository.clone());
    blocking(move || {
        let (mut found, visible) = (Vec::new(), rights::visible());
        for (name, _) in versions.assets(kind)?.iter().filter(|(_, asset)| visible.allows(&asset.project)) {
            let mut copies = versions.hub_copies(kind, name)?;
            copies.retain(|copy| copy.repository == repository);
            if !copies.is_empty() {
                let history = versions.history(kind, name)?;
                copies.retain(|copy| copy.hash.parse().is_ok_and(|id| history.with_content(id).is_some()));
                found.append(&mut copies);
            }
        }
        Ok::<_, NodeError>(found)
    })
    .await
}

pub(super) async fn find(node: &NodeHandle, kind: AssetKind, address: &HubAddress) -> Result<Found, ApiError> {
    let copies = copies(node, kind, address).await?;
    let Some(copy) = address.choose(&copies) else {
        let message = format!("the cluster has no copy of {address} that you can read");
        return Err(ErrorBody::not_found(message, format!("download it with: fnode {kind} add {address}")).into());
    };
    Found::of_cluster(node, kind, "", &lasting_name(&copy.reference()), Purpose::Read).await
}

async fn list(node: NodeHandle, RouteKind(kind): RouteKind, Path(text): Path<String>) -> ApiResult<HubCopies> {
    let address = parse(&text)?;
    node.replication().catch_up().await?;
    let copies = copies(&node, kind, &address).await?;
    // The caller may add such a copy under another name.
    for manifest in copies.iter().filter_map(|copy| copy.hash.parse().ok()) {
        crate::auth::rights::private::allow_bundle(&node, manifest);
    }
    Ok(Json(HubCopies { copies }))
}

async fn record(
    node: NodeHandle,
    RouteKind(kind): RouteKind,
    Path(text): Path<String>,
    ValidJson(copy): ValidJson<HubCopy>,
) -> ApiResult<HubCopy> {
    let address = parse(&text)?;
    if !copy.is_valid() || copy.address() != address || is_commit(&copy.revision) && copy.revision != copy.commit {
        return Err(ErrorBody::bad_input(format!("this is no copy of {address}"), "give its whole commit").into());
    }
    let Found { name, version, .. } =
        Found::of_cluster(&node, kind, &crate::scope::own_project(), &copy.reference(), Purpose::Read).await?;
    let mut copy = HubCopy { name, hash: version.manifest.to_string(), ..copy };
    let known = copies(&node, kind, &address).await?;
    let is_same = |it: &&HubCopy| it.reference() == copy.reference() && it.commit == copy.commit;
    // Every reader may note a further revision of a commit, or a part of its files.
    match known.iter().filter(is_same).find(|it| it.pattern.is_empty() || it.pattern == copy.pattern) {
        Some(same) => copy.is_restricted |= same.is_restricted,
        None => {
            let asset = node.versions().asset(kind, &copy.name)?.unwrap_or_default();
            // A colleague may have added this version.
            let owner = if rights::may_name(&version.user) { &version.user } else { &asset.owner };
            rights::require_owner(&format!("the {kind} {}", copy.name), owner, &asset.project)?;
        }
    }
    copy.unix_ms = proto::history::newest::time_after(known.iter().map(|it| it.unix_ms), unix_ms());
    node.write_all(vec![hub_event(kind, &copy)]).await?;
    Ok(Json(copy))
}

/// The caller has the turn until it closes the connection.
async fn turn(node: NodeHandle, RouteKind(kind): RouteKind, Path(text): Path<String>) -> Result<Body, ApiError> {
    let repository = parse(&text)?.repository;
    let key = CacheKey(ContentId::of(format!("download of the {kind} {repository}").as_bytes()).0);
    match daemon::cache::turn::take(node.cache(), key).await? {
        Ok(turn) => Ok(Body::from_stream(futures::stream::poll_fn(move |_| {
            let _held = &turn;
            Poll::<Option<Result<Bytes, Infallible>>>::Pending
        }))),
        Err(holder) => {
            let message =
                format!("{repository} is being downloaded on {}", crate::lookup::view(&node).await?.1.of(holder).name);
            Err(ErrorBody::new(ErrorCode::Busy, message, "repeat the request").into())
        }
    }
}
