//! The table of the routes about services.

use api::Done;
use api::service::{
    CallRequest, CallResponse, HistoryQuery, RollbackRequest, ServiceDetails, ServiceHistory, ServiceQuery,
    ServiceSettingsRequest, Services, StartServiceRequest, UpdateServiceRequest,
};
use axum::http::Method;
use server::route::Right::{AnyUser, Reader, Visitor};
use server::route::Route;

use crate::{control, history};

#[rustfmt::skip]
pub(crate) fn all() -> Vec<Route> {
    use Method as M;
    vec![
        Route::new(M::GET, "/services", Reader, "List services", crate::list).asks::<ServiceQuery>().gives::<Services>(),
        Route::new(M::POST, "/services", AnyUser, "Start a service", control::start).takes::<StartServiceRequest>().gives::<ServiceDetails>(),
        Route::new(M::GET, "/services/{name}", Reader, "Get a service with its revisions and replicas", crate::show).gives::<ServiceDetails>(),
        Route::new(M::PATCH, "/services/{name}", AnyUser, "Scale, stop or start a service, or change its traffic or access", control::change).takes::<ServiceSettingsRequest>().gives::<ServiceDetails>().previews(),
        Route::new(M::DELETE, "/services/{name}", AnyUser, "Remove a service and stop its replicas", control::remove).gives::<Done>().previews(),
        Route::new(M::POST, "/services/{name}/revisions", AnyUser, "Update a service with a new revision", control::update).takes::<UpdateServiceRequest>().gives::<ServiceDetails>().previews(),
        Route::new(M::POST, "/services/{name}/rollback", AnyUser, "Give all traffic to an earlier revision", control::rollback).may_take::<RollbackRequest>().gives::<ServiceDetails>().previews(),
        Route::new(M::POST, "/services/{name}/calls", Visitor, "Send one request to a service", crate::call).takes::<CallRequest>().gives::<CallResponse>().internal(),
        Route::new(M::GET, "/services/{name}/history", Reader, "Get the traffic and the production metrics of a service over time", history::show).asks::<HistoryQuery>().gives::<ServiceHistory>(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_may_only_get_and_call() {
        let for_readers = all().into_iter().filter(|route| matches!(route.right, Reader | Visitor));
        let paths: Vec<&str> = for_readers.filter(|route| route.method != "GET").map(|route| route.path).collect();
        // `entrypoints.rs` checks the calls that would start a job.
        assert_eq!(paths, ["/services/{name}/calls"]);
    }
}
