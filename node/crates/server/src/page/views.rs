//! Handlers for saved views of the job table. Everybody in the cluster sees the same ones.

use api::Done;
use api::error::ErrorBody;
use api::page::{SavedView, SavedViews};
use axum::Json;
use axum::extract::State;

use crate::documents::UserCollection;
use crate::error::{ApiResult, Path, ValidJson};
use crate::state::RouterState;

static VIEWS: UserCollection<SavedView> = UserCollection::new("view", 500);

pub(crate) async fn list(State(RouterState { api, .. }): State<RouterState>) -> ApiResult<SavedViews> {
    Ok(Json(SavedViews { views: VIEWS.list(&api.node)? }))
}

pub(crate) async fn put(
    State(RouterState { api, .. }): State<RouterState>,
    Path(name): Path<String>,
    ValidJson(view): ValidJson<SavedView>,
) -> ApiResult<Done> {
    if !view.route.starts_with('/') {
        return Err(
            ErrorBody::bad_input("the route does not start with /", "use the address of the page after #").into()
        );
    }
    VIEWS.put(&api.node, &name, &view).await
}

pub(crate) async fn remove(
    State(RouterState { api, .. }): State<RouterState>,
    Path(name): Path<String>,
) -> ApiResult<Done> {
    VIEWS.remove(&api.node, &name).await
}
