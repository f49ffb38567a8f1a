//! Handlers for saved views of the job table. Everybody in the cluster sees the same ones.

use api::Done;
use api::error::ErrorBody;
use api::page::{SavedView, SavedViews};
use axum::Json;
use daemon::NodeHandle;

use crate::documents::UserCollection;
use crate::error::{ApiResult, Path, ValidJson};

static VIEWS: UserCollection<SavedView> = UserCollection::new("view", 500);

pub(crate) async fn list(node: NodeHandle) -> ApiResult<SavedViews> {
    Ok(Json(SavedViews { views: VIEWS.list(&node)? }))
}

pub(crate) async fn put(
    node: NodeHandle,
    Path(name): Path<String>,
    ValidJson(view): ValidJson<SavedView>,
) -> ApiResult<Done> {
    if !view.route.starts_with('/') {
        return Err(
            ErrorBody::bad_input("the route does not start with /", "use the address of the page after #").into()
        );
    }
    VIEWS.check_new(&node, &name)?;
    VIEWS.put(&node, &name, &view).await
}

pub(crate) async fn remove(node: NodeHandle, Path(name): Path<String>) -> ApiResult<Done> {
    VIEWS.remove(&node, &name).await
}
