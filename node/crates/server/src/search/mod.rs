//! Searches all jobs by their fields, metrics, parameters and tags. Reading 100,000 records from the store takes
//! seconds, so `index.rs` keeps a compact row for each job in memory. `row.rs` defines rows and columns, `filter.rs`
//! the filter language, and `query.rs` sorts, groups and counts.

mod filter;
mod index;
mod query;
mod row;

use std::collections::BTreeSet;

use api::search::{SearchRequest, SearchResponse};
use axum::Json;
use axum::extract::State;
use proto::JobId;

use crate::error::{ApiError, ValidJson};
use crate::handlers::ApiResult;
use crate::routes::Shared;
pub(crate) use index::JobIndex;

pub(crate) async fn search(
    State(shared): State<Shared>,
    ValidJson(request): ValidJson<SearchRequest>,
) -> ApiResult<SearchResponse> {
    shared.index.read(move |table| query::run(table, &request)).await.map(Json)
}

/// The ids of all jobs that match a filter.
pub(crate) async fn matching(index: &JobIndex, filter: String) -> Result<BTreeSet<JobId>, ApiError> {
    let request = SearchRequest { filter, archived: true, ..SearchRequest::default() };
    index.read(move |table| Ok(query::select(table, &request)?.iter().map(|row| row.id).collect())).await
}
