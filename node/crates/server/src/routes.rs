//! The table of all routes. The router and the OpenAPI document are both made from it, so they cannot differ.

use axum::extract::DefaultBodyLimit;
use axum::http::Method;
use axum::routing::get;
use axum::{Json, Router};
use proto::model::codec::MANIFEST_MAX;

use super::error::ApiError;
use super::handlers::{
    atlas, blobs, cache, cluster, events, jobs, journals, nodes, overview, projects, prometheus, secrets, settings,
};
use super::page::{assets, login, tools, views};
use super::people::{self, audit, tokens, users};
use super::state::RouterState;
use super::sweeps::{self, control};
use super::versions::{change, describe, files};
use super::{search, webhooks};
use crate::features::Features;
use crate::handlers::jobs::{
    curves, directory, explain, log_search, logs, members, points, record, runs, submit, track,
};
use crate::route::Right::{Admin, AnyUser, JobUser, Owner, ProjectAdmin, Reader, Visitor};
use crate::route::{Described, JSON_MAX, ResponseKind, Route};
use api::atlas::{
    AtlasDescription, AtlasListing, AtlasLog, AtlasNote, AtlasNoteRequest, AtlasOverview, AtlasOverviewQuery,
    AtlasProject, AtlasQuery, AtlasTagRequest,
};
use api::blob::{
    BATCH_BYTES_MAX, BlobBatchResponse, BlobCheck, BlobReadRequest, BlobResponse, BundleResponse, FetchEvent,
    FetchOutputsQuery, Outputs, OutputsQuery,
};
use api::cache::{
    CacheCheckRequest, CacheChecked, CacheCollectRequest, CacheCollected, CacheEntries, CacheEntryInfo,
    CacheKeepRequest, CachePurgeRequest, CachePurged, CacheQuery, CacheStats, CacheWhy,
};
use api::directory::{DirectoryFileQuery, DirectoryPage, DirectoryQuery};
use api::error::{ErrorBody, ErrorCode};
use api::explain::JobExplanation;
use api::image::{AddImageRequest, AddImageResponse, Images, RemoveImageQuery};
use api::job::{JobDetails, JobPage, JobQuery, LogEvent, LogQuery, MarkRequest, MemberQuery, OneJobQuery, WaitQuery};
use api::journal::{AppendRequest, JournalPage, JournalQuery, Journals};
use api::node::{
    DrainRequest, LabelRequest, LimitRequest, NodeInfo, NodeStatus, Nodes, RemoveNodeQuery, SettingsInfo, Status,
};
use api::overview::{EndedQuery, Overview};
use api::page::{
    EndSessionsQuery, LinkRequest, LoginRequest, LoginResponse, PageLink, SavedView, SavedViews, SessionInfo,
    TensorBoardRequest, ToolLink, Webhook, Webhooks,
};
use api::part::PartRequest;
use api::people::{
    AddUserRequest, AuditPage, AuditQuery, Identity, MemberRequest, NewToken, ProjectMembers, QuotaInfo, TokenList,
    TokenRequest, UserChange, UserInfo, UserList,
};
use api::project::{ProjectInfo, ProjectNoteRequest, ProjectNotes, ProjectRequest, Projects};
use api::search::{Curves, CurvesRequest, LogMatches, LogSearchQuery, SearchRequest, SearchResponse};
use api::submit::SECRET_MAX;
use api::submit::shell::{SHELL_BYTES_MAX, ShellInfo, ShellRequest};
use api::submit::{EditRequest, RerunRequest, SubmitRequest, SubmitResponse};
use api::sweep::{
    ExtendRequest, PreviewRequest, ReportRequest, ReportResponse, ResumeRequest, SweepDetails, SweepPreview,
    SweepQuery, SweepRequest, Sweeps, TrialPage, TrialQuery,
};
use api::track::{
    Artifacts, FollowQuery, MetricSeries, RunRequest, RunResponse, SeriesNames, SeriesNamesQuery, SeriesQuery,
};
use api::version::{
    AddVersionRequest, AddVersionResponse, AssetDetails, AssetInfo, AssetQuery, Assets, ChangeAssetRequest,
    CopyResponse, ImportRequest, ImportResponse, LineageJob, RemoveVersionsQuery, UseRequest, UseResponse,
    VersionFiles, VersionFilesQuery,
};
use api::{
    CollectRequest, Collected, Done, EventInfo, EventQuery, Findings, Invitation, InviteRequest, SecretNames,
    ShutdownRequest,
};

/// All routes of the node.
pub(crate) fn all_routes(features: &Features) -> Vec<Route> {
    described_routes().into_iter().chain(features.services.routes()).collect()
}

async fn openapi(features: Features) -> Json<serde_json::Value> {
    Json(crate::openapi::document(all_routes(&features)))
}

/// The routes of this crate.
pub(crate) fn described_routes() -> Vec<Route> {
    own_routes()
        .into_iter()
        .chain(project_routes())
        .chain(scheduling_routes().into_iter().chain(jobs::levers::routes()))
        .chain(page_routes())
        .chain(people_routes().into_iter().chain(people::bookings::routes()).chain(people::queue_policy::routes()))
        .chain(cache_routes())
        .chain(sweep_routes().into_iter().chain([control::edit_route()]))
        .chain(pipeline_routes())
        .chain(schedule_routes())
        .chain(version_routes())
        .chain(workspace_routes().into_iter().chain(jobs::result_routes()).chain(crate::retractions::routes()))
        .chain(session_routes().into_iter().chain([crate::handlers::forecasts::route()]))
        .chain(environment_routes().into_iter().chain([crate::lookup::parts::route()]))
        .chain(image_routes().into_iter().chain(crate::handlers::storage::routes()))
        .chain(crate::laptops::routes().into_iter().chain(crate::pools::routes()))
        .chain(atlas_routes().into_iter().chain([webhooks::alert_route()]))
        .collect()
}

#[rustfmt::skip]
fn project_routes() -> Vec<Route> {
    use Method as M;
    vec![
        Route::new(M::GET, "/projects", Reader, "List all projects", projects::list).gives::<Projects>(),
        Route::new(M::GET, "/projects/{name}", Reader, "Get a project", projects::show).gives::<ProjectInfo>(),
        Route::new(M::PUT, "/projects/{name}", ProjectAdmin, "Set the description of a project", projects::describe).takes::<ProjectRequest>().gives::<Done>(),
        Route::new(M::DELETE, "/projects/{name}", ProjectAdmin, "Stop and delete a project with all that it has", super::handlers::project_deletion::delete).gives::<Done>().previews(),
        Route::new(M::DELETE, "/projects/{name}/notes/{note}", AnyUser, "Remove a note from a project", projects::remove_note).gives::<Done>(),
        Route::new(M::GET, "/projects/{name}/notes", Reader, "List the notes on a project, the oldest first", projects::notes).gives::<ProjectNotes>(),
        Route::new(M::POST, "/projects/{name}/notes", AnyUser, "Add a note to a project", projects::note).takes::<ProjectNoteRequest>().gives::<Done>(),
    ]
}

#[rustfmt::skip]
fn image_routes() -> Vec<Route> {
    use {Method as M, super::images};
    vec![
        Route::new(M::GET, "/images", Reader, "List the stored container images", images::list).gives::<Images>(),
        Route::new(M::POST, "/images", AnyUser, "Store a container image in the cluster", images::add).takes::<AddImageRequest>().gives::<AddImageResponse>(),
        Route::new(M::DELETE, "/images/{name}", AnyUser, "Remove a container image", images::remove).asks::<RemoveImageQuery>().gives::<Done>(),
    ]
}

/// Routes of this API, without those of the cache.
#[rustfmt::skip]
fn own_routes() -> Vec<Route> {
    use Method as M;
    let mut events = Route::new(M::GET, "/events", Reader, "Stream events of the cluster", events::events).asks::<EventQuery>();
    events.response = ResponseKind::Events(Described::of::<EventInfo>);
    let mut fetch = Route::new(M::GET, "/jobs/{id}/outputs/fetch", Reader, "Fetch the outputs of a job to this node and stream the progress", blobs::fetch_outputs).asks::<FetchOutputsQuery>().internal();
    fetch.response = ResponseKind::Events(Described::of::<FetchEvent>);
    let mut log = Route::new(M::GET, "/jobs/{id}/log", Reader, "Get or follow the log of a job", logs::log).asks::<LogQuery>();
    log.response = ResponseKind::Log(Described::of::<LogEvent>);
    let mut points = Route::new(M::GET, "/jobs/{id}/series/{key}/events", Reader, "Stream new points of a metric", points::follow).asks::<FollowQuery>();
    points.response = ResponseKind::Events(Described::of::<MetricSeries>);
    let mut backup = Route::new(M::POST, "/backups", Owner, "Back up the cluster and stream the progress", super::handlers::backups::save).takes::<api::backup::BackupRequest>();
    backup.response = ResponseKind::Events(Described::of::<api::backup::BackupEvent>);
    let mut page = Route::new(M::GET, "/openapi.json", Reader, "Get this document", openapi);
    page.response = ResponseKind::Page;
    vec![
        page,
        Route::new(M::GET, "/node", Reader, "Get the answering node", cluster::node).gives::<NodeInfo>(),
        Route::new(M::GET, "/status", Reader, "Get an overview: nodes, free resources and unfinished jobs", cluster::status).gives::<Status>(),
        Route::new(M::GET, "/metrics", Reader, "Get the metrics of this node for Prometheus, which also finds them at /metrics", prometheus::metrics).gives_text(),
        Route::new(M::GET, "/doctor", Owner, "Check this machine for problems", cluster::doctor).gives::<Findings>(),
        Route::new(M::GET, "/storage", Owner, "Check the object stores that this node writes to", cluster::storage).gives::<Findings>(),
        Route::new(M::POST, "/invite", Owner, "Create a ticket with which a new node can join", cluster::invite).takes::<InviteRequest>().gives::<Invitation>(),
        Route::new(M::GET, "/settings", Owner, "Get the settings that this node uses", settings::show).gives::<SettingsInfo>(),
        Route::new(M::POST, "/limits", Owner, "Change how much of this machine is offered to jobs", settings::limit).takes::<LimitRequest>().gives::<Done>(),
        Route::new(M::POST, "/pause", Owner, "Stop accepting jobs on this node", cluster::pause).gives::<Done>(),
        Route::new(M::POST, "/resume", Owner, "Accept jobs on this node again", cluster::resume).gives::<Done>(),
        Route::new(M::POST, "/shutdown", Owner, "Shut down the daemon of this node", cluster::shutdown).takes::<ShutdownRequest>().gives::<Done>(),
        Route::new(M::POST, "/gc", Owner, "Remove files that are no longer needed from this node, and erase deleted data from all", cluster::gc).takes::<CollectRequest>().gives::<Collected>(),
        backup,
        events,
        Route::new(M::GET, "/nodes", Reader, "List all nodes", nodes::list).gives::<Nodes>(),
        Route::new(M::GET, "/nodes/{node}", Reader, "Get a node by name, id or id prefix", nodes::show).gives::<NodeStatus>(),
        Route::new(M::DELETE, "/nodes/{node}", Owner, "Remove a node from the cluster permanently", super::handlers::node_removal::remove).asks::<RemoveNodeQuery>().gives::<Done>().previews(),
        Route::new(M::PUT, "/nodes/{node}/drained", Owner, "Drain a node, or let it accept jobs again", nodes::drain).takes::<DrainRequest>().gives::<Done>(),
        Route::new(M::PATCH, "/nodes/{node}/labels", Owner, "Change the labels of a node", nodes::label).takes::<LabelRequest>().gives::<Done>(),
        Route::new(M::POST, "/bundles", AnyUser, "Register the manifest of a bundle and get the ids of its missing files", blobs::bundle).takes_bytes(MANIFEST_MAX + 64).gives::<BundleResponse>().internal(),
        Route::new(M::POST, "/blobs", AnyUser, "Store many small blobs. Each follows its length as 4 bytes in little-endian order", blobs::put_batch).takes_bytes(BATCH_BYTES_MAX).gives::<BlobBatchResponse>().internal(),
        Route::new(M::POST, "/blob-reads", Reader, "Get many small blobs that are on this node. Each follows its length as 4 bytes in little-endian order", blobs::get_batch).takes::<BlobReadRequest>().internal(),
        Route::new(M::GET, "/blobs/{id}", Reader, "Get the content of a blob that is on this node", blobs::get).internal(),
        Route::new(M::POST, "/blobs/{id}/check", AnyUser, "Verify the hash of a blob and remove a damaged one, so that it is fetched again", blobs::check).gives::<BlobCheck>().internal(),
        Route::new(M::PUT, "/blobs/{id}", AnyUser, "Store a blob under its content id", blobs::put).takes_bytes(usize::MAX).gives::<BlobResponse>().internal(),
        Route::new(M::GET, "/jobs", Reader, "List jobs, the newest first", jobs::list).asks::<JobQuery>().gives::<JobPage>(),
        Route::new(M::POST, "/jobs", AnyUser, "Submit a job or an array", submit::submit).takes::<SubmitRequest>().gives::<SubmitResponse>(),
        Route::new(M::GET, "/jobs/{id}", Reader, "Get a job by id, unique prefix or name. The caller's newest job with a name is meant", jobs::show).asks::<OneJobQuery>().gives::<JobDetails>(),
        Route::new(M::DELETE, "/jobs/{id}", JobUser, "Delete a job that has ended", jobs::change::delete).gives::<Done>().previews(),
        Route::new(M::GET, "/jobs/{id}/members", Reader, "List the jobs of an array", members::list).asks::<MemberQuery>().gives::<JobPage>(),
        Route::new(M::GET, "/jobs/{id}/explanation", Reader, "Explain why a job waits", explain::show).gives::<JobExplanation>(),
        Route::new(M::GET, "/jobs/{id}/wait", Reader, "Wait until a job has ended or the timeout has passed", jobs::wait).asks::<WaitQuery>().gives::<JobDetails>(),
        Route::new(M::POST, "/jobs/{id}/stop", JobUser, "Stop a job", jobs::change::stop_or_interrupt).asks::<api::job::StopQuery>().gives::<Done>(),
        Route::new(M::POST, "/jobs/{id}/rerun", AnyUser, "Submit a job again, with the same or with new files", submit::rerun).may_take::<RerunRequest>().gives::<SubmitResponse>().previews(),
        Route::new(M::POST, "/jobs/{id}/parts", JobUser, "Submit a part of a running job", submit::part).takes::<PartRequest>().gives::<SubmitResponse>().internal(),
        Route::new(M::PATCH, "/jobs/{id}/marks", JobUser, "Change the note, the tags and other marks of a job", jobs::change::mark).takes::<MarkRequest>().gives::<Done>().previews(),
        Route::new(M::GET, "/jobs/{id}/outputs", Reader, "List the files that a job created or changed", blobs::outputs).asks::<OutputsQuery>().gives::<Outputs>(),
        fetch,
        Route::new(M::GET, "/jobs/{id}/bundle", Reader, "List the files that were submitted with a job", blobs::bundle_files).gives::<Outputs>(),
        Route::new(M::GET, "/jobs/{id}/diff", Reader, "Get the uncommitted changes of the git checkout that a job was submitted from", record::diff),
        log,
        Route::new(M::GET, "/jobs/{id}/series", Reader, "List the names of a job's metrics", track::names).asks::<SeriesNamesQuery>().gives::<SeriesNames>(),
        Route::new(M::GET, "/jobs/{id}/series/{key}", Reader, "Get the points of a metric, even while the job runs", track::series).asks::<SeriesQuery>().gives::<MetricSeries>(),
        points,
        Route::new(M::GET, "/jobs/{id}/artifacts", Reader, "List the artifacts of a job", track::artifacts).gives::<Artifacts>(),
        Route::new(M::GET, "/jobs/{id}/artifacts/{file}", Reader, "Get the content of an artifact", track::artifact),
        Route::new(M::POST, "/runs", Owner, "Track a process that already runs on this node as a job", runs::begin).takes::<RunRequest>().gives::<RunResponse>().internal(),
        Route::new(M::POST, "/shells", AnyUser, "Store environment variables privately for the jobs of the caller", crate::submission::shells::store).takes::<ShellRequest>().at_most(JSON_MAX + 6 * SHELL_BYTES_MAX).gives::<ShellInfo>().internal(),
        Route::new(M::GET, "/secrets", AnyUser, "List the secrets of the caller and of its projects", secrets::list).gives::<SecretNames>(),
        Route::new(M::PUT, "/secrets/{name}", AnyUser, "Store a secret of the caller, or as PROJECT/NAME one of a project", secrets::set).takes_bytes(SECRET_MAX + 1).gives::<Done>(),
        Route::new(M::DELETE, "/secrets/{name}", AnyUser, "Delete a secret of the caller or of a project", secrets::remove).gives::<Done>(),
    ]
}

#[rustfmt::skip]
fn scheduling_routes() -> Vec<Route> {
    vec![
        Route::new(Method::PATCH, "/jobs/{id}/scheduling", JobUser, "Hold or release a job, or change its priority, its timeout, its resources or the limit of its array", jobs::edit::edit).takes::<EditRequest>().gives::<Done>(),
        Route::new(Method::GET, "/queue", Reader, "Get who holds which GPUs, and the waiting jobs in the order of their turn", crate::queue::show).asks::<api::job::queue::QueueQuery>().gives::<api::job::queue::QueueReport>(),
        Route::new(Method::GET, "/usage", Reader, "Get the GPU hours and CPU hours of users and projects, by week", people::hours::show).asks::<api::people::UsageQuery>().gives::<api::people::UsageReport>(),
    ]
}

/// Routes that the web page needs.
#[rustfmt::skip]
fn page_routes() -> Vec<Route> {
    use Method as M;
    vec![
        Route::new(M::GET, "/overview", Reader, "Get running and waiting jobs with their resources and expected times", overview::show).gives::<Overview>().internal(),
        Route::new(M::GET, "/overview/ended", Reader, "List the 6 jobs or arrays that ended last, by their end", jobs::ended::list).asks::<EndedQuery>().gives::<JobPage>().internal(),
        Route::new(M::POST, "/search", Reader, "Filter, sort, group and count all jobs", search::search).takes::<SearchRequest>().gives::<SearchResponse>(),
        Route::new(M::POST, "/curves", Reader, "Get a range of several metrics of several jobs", curves::read).takes::<CurvesRequest>().gives::<Curves>().internal(),
        Route::new(M::GET, "/jobs/{id}/log/search", Reader, "Find lines in the log of a job", log_search::search).asks::<LogSearchQuery>().gives::<LogMatches>(),
        Route::new(M::GET, "/jobs/{id}/files", Reader, "List the outputs of a job without fetching them", blobs::output_files).gives::<Outputs>(),
        Route::new(M::GET, "/jobs/{id}/files/{file}", Reader, "Get the content of an output", blobs::output_content),
        Route::new(M::GET, "/jobs/{id}/directory", Reader, "List the directory of a job, even while it runs", directory::list).asks::<DirectoryQuery>().gives::<DirectoryPage>(),
        Route::new(M::GET, "/jobs/{id}/directory/{file}", Reader, "Get a file of a job, even while it runs. The body ends early if the job overwrites the file meanwhile", directory::content).asks::<DirectoryFileQuery>(),
        Route::new(M::GET, "/jobs/{id}/bundle/{file}", Reader, "Get the content of a submitted file", blobs::bundle_content),
        Route::new(M::POST, "/jobs/{id}/tool", JobUser, "Get the host name of the web server that a job runs", tools::link).gives::<ToolLink>().internal(),
        Route::new(M::POST, "/tensorboards", AnyUser, "Submit a job that shows other jobs in TensorBoard", tools::start_tensorboard).takes::<TensorBoardRequest>().gives::<SubmitResponse>().internal(),
        Route::new(M::GET, "/views", Reader, "List the saved views", views::list).gives::<SavedViews>().internal(),
        Route::new(M::POST, "/views/{name}", AnyUser, "Save a view under a new name", views::put).takes::<SavedView>().gives::<Done>().internal(),
        Route::new(M::DELETE, "/views/{name}", AnyUser, "Remove a saved view", views::remove).gives::<Done>().internal(),
        Route::new(M::GET, "/webhooks", Owner, "List the webhooks", webhooks::list).gives::<Webhooks>(),
        Route::new(M::PUT, "/webhooks/{name}", Owner, "Add or replace a webhook", webhooks::put).takes::<Webhook>().gives::<Done>(),
        Route::new(M::POST, "/webhooks/{name}", Owner, "Add a webhook with a new name", webhooks::add).takes::<Webhook>().gives::<Done>(),
        Route::new(M::PATCH, "/webhooks/{name}", Owner, "Change some fields of a webhook", webhooks::change).takes::<api::FieldChanges>().gives::<Done>().internal(),
        Route::new(M::DELETE, "/webhooks/{name}", Owner, "Remove a webhook", webhooks::remove).gives::<Done>(),
        Route::new(M::POST, "/webhooks/{name}/test", Owner, "Send a test message to a webhook", webhooks::test).gives::<Done>(),
        Route::new(M::POST, "/page/links", Visitor, "Create a link to the web UI, or a token", login::link).may_take::<LinkRequest>().gives::<PageLink>(),
        Route::new(M::POST, "/page/login", Reader, "Exchange the code of a link for a session", login::log_in).takes::<LoginRequest>().at_most(1 << 10).gives::<LoginResponse>().internal(),
        Route::new(M::GET, "/page/session", Reader, "Get the person of this session", login::show).gives::<SessionInfo>().internal(),
        Route::new(M::DELETE, "/page/session", Reader, "End this session", login::log_out).gives::<Done>().internal(),
        Route::new(M::DELETE, "/page/sessions", Owner, "End the sessions, links and tokens of a person, or all", login::end_all).asks::<EndSessionsQuery>().gives::<Done>(),
    ]
}

#[rustfmt::skip]
fn people_routes() -> Vec<Route> {
    use Method as M;
    vec![
        Route::new(M::GET, "/whoami", Reader, "Get the user and the permissions of this request", users::whoami).gives::<Identity>(),
        Route::new(M::GET, "/users", Reader, "List the users with their quotas and what they use", users::list).gives::<UserList>(),
        Route::new(M::POST, "/users", Admin, "Add a user", users::add).takes::<AddUserRequest>().gives::<Done>(),
        Route::new(M::GET, "/users/{name}", Reader, "Get a user", users::show).gives::<UserInfo>(),
        Route::new(M::PATCH, "/users/{name}", Admin, "Change the settings of a user", users::change).takes::<UserChange>().gives::<Done>(),
        Route::new(M::DELETE, "/users/{name}", Admin, "Remove a user with all tokens, secrets and memberships", users::remove).gives::<Done>().previews(),
        Route::new(M::POST, "/recovery", Owner, "Make the owner of this node an admin", users::recover).gives::<Done>(),
        Route::new(M::GET, "/projects/{name}/members", Reader, "Get the members and the quota of a project", people::members::list).gives::<ProjectMembers>(),
        Route::new(M::DELETE, "/projects/{name}/members", ProjectAdmin, "Remove all members, and open the project to all users", people::members::open).gives::<Done>(),
        Route::new(M::PUT, "/projects/{name}/members/{user}", AnyUser, "Set the level of a member. The first one closes the project", people::members::put).takes::<MemberRequest>().gives::<Done>(),
        Route::new(M::DELETE, "/projects/{name}/members/{user}", ProjectAdmin, "Remove a member", people::members::remove).gives::<Done>(),
        Route::new(M::PUT, "/projects/{name}/quota", Admin, "Replace the quota of a project", people::members::set_quota).takes::<QuotaInfo>().gives::<Done>(),
        Route::new(M::PATCH, "/projects/{name}/quota", Admin, "Change some limits of the quota of a project", people::members::change_quota).takes::<api::people::QuotaChange>().gives::<Done>(),
        Route::new(M::GET, "/tokens", Visitor, "List the tokens that the caller manages", tokens::list).gives::<TokenList>(),
        Route::new(M::POST, "/tokens", AnyUser, "Create a token", tokens::create).takes::<TokenRequest>().gives::<NewToken>().previews(),
        Route::new(M::DELETE, "/tokens/{id}", AnyUser, "Revoke a token", tokens::revoke).gives::<Done>().previews(),
        Route::new(M::GET, "/audit", Visitor, "List changes and refusals, the newest first", audit::list).asks::<AuditQuery>().gives::<AuditPage>(),
    ]
}

#[rustfmt::skip]
fn cache_routes() -> Vec<Route> {
    use Method as M;
    vec![
        Route::new(M::GET, "/cache/stats", Reader, "Get the size of the cache and the computing time that it saved", cache::stats).gives::<CacheStats>(),
        Route::new(M::POST, "/cache/check", Owner, "Verify the hashes of cached results on this node", cache::check).takes::<CacheCheckRequest>().gives::<CacheChecked>(),
        Route::new(M::POST, "/cache/gc", Owner, "Remove the least recently used cached results from this node", cache::gc).takes::<CacheCollectRequest>().gives::<CacheCollected>(),
        Route::new(M::GET, "/cache/entries", Reader, "List cached results, the newest first", cache::list).asks::<CacheQuery>().gives::<CacheEntries>(),
        Route::new(M::GET, "/cache/entries/{key}", Reader, "Get a cached result by key or unique prefix", cache::show).gives::<CacheEntryInfo>(),
        Route::new(M::DELETE, "/cache/entries/{key}", Owner, "Remove a cached result from every node", cache::purge).gives::<Done>(),
        Route::new(M::POST, "/cache/entries/{key}/keep", Owner, "Protect a cached result from eviction, or end the protection", cache::keep).takes::<CacheKeepRequest>().gives::<Done>(),
        Route::new(M::POST, "/cache/purge", Owner, "Remove the cached results of a function, project or user from every node", cache::purge_many).takes::<CachePurgeRequest>().gives::<CachePurged>(),
        Route::new(M::GET, "/cache/entries/{key}/why", Reader, "Explain why a result was computed again", cache::why).gives::<CacheWhy>(),
    ]
}

/// Routes about the Python environments of jobs.
#[rustfmt::skip]
fn environment_routes() -> Vec<Route> {
    use super::handlers::environments;
    use api::environment::{EnvironmentDetails, EnvironmentGcRequest, EnvironmentList, EnvironmentsRemoved};
    vec![
        Route::new(Method::GET, "/environments", Reader, "List the Python environments of all nodes", environments::list).gives::<EnvironmentList>(),
        Route::new(Method::GET, "/environments/{environment}", Reader, "Get an environment with its packages, by id or unique prefix", environments::show).gives::<EnvironmentDetails>(),
        Route::new(Method::POST, "/environments/gc", Owner, "Remove unused environments from this node", environments::gc).takes::<EnvironmentGcRequest>().gives::<EnvironmentsRemoved>(),
    ]
}

/// Routes about sweeps.
#[rustfmt::skip]
fn sweep_routes() -> Vec<Route> {
    use Method as M;
    vec![
        Route::new(M::GET, "/sweeps", Reader, "List sweeps, the newest first", sweeps::list).asks::<SweepQuery>().gives::<Sweeps>(),
        Route::new(M::POST, "/sweeps", AnyUser, "Start a sweep", control::start).takes::<SweepRequest>().gives::<SubmitResponse>(),
        Route::new(M::POST, "/sweep-previews", AnyUser, "Check the definition of a sweep and get its first trials", sweeps::preview).takes::<PreviewRequest>().gives::<SweepPreview>().internal(),
        Route::new(M::GET, "/sweeps/{id}", Reader, "Get a sweep by id, unique prefix or name", sweeps::show).gives::<SweepDetails>(),
        Route::new(M::GET, "/sweeps/{id}/trials", Reader, "List the trials of a sweep", sweeps::trials).asks::<TrialQuery>().gives::<TrialPage>(),
        Route::new(M::POST, "/sweeps/{id}/pause", JobUser, "Start no further trials", control::pause).gives::<Done>(),
        Route::new(M::POST, "/sweeps/{id}/resume", JobUser, "Continue a paused sweep, or run stopped and failed trials again", control::resume).may_take::<ResumeRequest>().gives::<Done>(),
        Route::new(M::POST, "/sweeps/{id}/stop", JobUser, "Stop a sweep and its running trials", control::stop).gives::<Done>(),
        Route::new(M::POST, "/sweeps/{id}/extend", JobUser, "Add trials to a sweep", control::extend).takes::<ExtendRequest>().gives::<Done>(),
        Route::new(M::POST, "/jobs/{id}/reports", JobUser, "Report the objective of a trial and ask whether it may go on", sweeps::report).takes::<ReportRequest>().gives::<ReportResponse>().internal(),
        Route::new(M::GET, "/journals", Reader, "List the journals, which store Optuna studies", journals::list).gives::<Journals>(),
        Route::new(M::GET, "/journals/{name}", Reader, "Get the entries of a journal after a cursor", journals::read).asks::<JournalQuery>().gives::<JournalPage>().internal(),
        Route::new(M::POST, "/journals/{name}", AnyUser, "Append to a journal and get the entries after a cursor", journals::append).takes::<AppendRequest>().gives::<JournalPage>().internal(),
        Route::new(M::DELETE, "/journals/{name}", AnyUser, "Delete a journal", journals::remove).gives::<Done>(),
    ]
}

#[rustfmt::skip]
fn pipeline_routes() -> Vec<Route> {
    use Method as M;
    use api::pipeline::{PipelineDetails, PipelineQuery, PipelineRequest, Pipelines, RetryRequest};
    use super::pipelines;
    vec![
        Route::new(M::GET, "/pipelines", Reader, "List pipelines, the newest first", pipelines::describe::list).asks::<PipelineQuery>().gives::<Pipelines>(),
        Route::new(M::POST, "/pipelines", AnyUser, "Submit the steps of a pipeline", pipelines::submit::run).takes::<PipelineRequest>().gives::<PipelineDetails>(),
        Route::new(M::GET, "/pipelines/{id}", Reader, "Get a pipeline with its steps, by id, unique prefix or name", pipelines::describe::show).gives::<PipelineDetails>(),
        Route::new(M::DELETE, "/pipelines/{id}", AnyUser, "Remove a pipeline that has ended, but not its jobs", pipelines::remove).gives::<Done>().previews(),
        Route::new(M::POST, "/pipelines/{id}/stop", AnyUser, "Stop all steps that run or wait", pipelines::stop).gives::<Done>(),
        Route::new(M::POST, "/pipelines/{id}/retry", AnyUser, "Run the failed steps again, and those after them", pipelines::submit::retry).may_take::<RetryRequest>().gives::<PipelineDetails>(),
    ]
}

/// Routes about datasets and models. Both kinds have the same ones.
#[rustfmt::skip]
fn version_routes() -> Vec<Route> {
    use Method as M;
    macro_rules! below {
        ($kind:literal) => {[
            Route::new(M::GET, $kind, Reader, "List the names, in sorted order", describe::list).asks::<AssetQuery>().gives::<Assets>(),
            Route::new(M::GET, concat!($kind, "/{reference}"), Reader, "Get a version with its lineage, and the other versions", describe::show).gives::<AssetDetails>(),
            Route::new(M::PATCH, concat!($kind, "/{reference}"), AnyUser, "Change the description, tags, aliases and metadata, or move the name to another project", change::change).takes::<ChangeAssetRequest>().gives::<AssetInfo>(),
            Route::new(M::DELETE, concat!($kind, "/{reference}"), AnyUser, "Remove one version, or the versions of a name", change::remove).asks::<RemoveVersionsQuery>().gives::<Done>().previews(),
            Route::new(M::POST, concat!($kind, "/{reference}/versions"), AnyUser, "Add a version to a name", change::add).takes::<AddVersionRequest>().gives::<AddVersionResponse>(),
            Route::new(M::POST, concat!($kind, "/{reference}/imports"), Owner, "Store files of this machine for a new version", files::import).takes::<ImportRequest>().gives::<ImportResponse>(),
            Route::new(M::POST, concat!($kind, "/{reference}/copies"), Visitor, "Wait until this node and another one have the files", files::copy).gives::<CopyResponse>().internal(),
            Route::new(M::POST, concat!($kind, "/{reference}/uses"), Visitor, "Get a read-only directory with the files, and record the use", files::open).may_take::<UseRequest>().gives::<UseResponse>().internal(),
            Route::new(M::GET, concat!($kind, "/{reference}/files"), Reader, "List the files of a version", files::list).asks::<VersionFilesQuery>().gives::<VersionFiles>(),
            Route::new(M::GET, concat!($kind, "/{reference}/files/{file}"), Reader, "Get the content of a file of a version", files::content),
        ]};
    }
    let lineage = Route::new(M::GET, "/jobs/{id}/lineage", Reader, "Get the versions that a job has read and made", describe::lineage).gives::<LineageJob>();
    below!("/datasets").into_iter().chain(below!("/models")).chain([lineage]).chain(crate::versions::hub::routes()).collect()
}

#[rustfmt::skip]
fn workspace_routes() -> Vec<Route> {
    use {Method as M, super::workspaces as of, api::workspace as types, api::workspace::WorkspaceDetails as Details};
    vec![
        Route::new(M::GET, "/workspaces", Reader, "List workspaces", of::list).asks::<types::WorkspaceQuery>().gives::<types::Workspaces>(),
        Route::new(M::POST, "/workspaces", AnyUser, "Create a workspace, or start one again", of::start::start).takes::<types::StartWorkspaceRequest>().gives::<Details>(),
        Route::new(M::GET, "/workspaces/{name}", Reader, "Get a workspace with its saves", of::show).gives::<Details>(),
        Route::new(M::DELETE, "/workspaces/{name}", AnyUser, "Stop a workspace and delete its saves", of::remove).gives::<Done>().previews(),
        Route::new(M::POST, "/workspaces/{name}/stop", AnyUser, "Save a workspace and stop it", of::stop).gives::<Details>(),
        Route::new(M::POST, "/workspaces/{name}/saves", AnyUser, "Ask a running workspace to save its files now", of::save).gives::<Details>(),
        Route::new(M::POST, "/workspaces/{name}/keep", AnyUser, "Keep an idle workspace running for some time", of::keep).takes::<types::KeepWorkspaceRequest>().gives::<Details>(),
        Route::new(M::POST, "/workspaces/{name}/move", AnyUser, "Stop a workspace and start it on another node", of::start::relocate).may_take::<types::MoveWorkspaceRequest>().gives::<Details>(),
        Route::new(M::POST, "/workspaces/{name}/links", AnyUser, "Create a link that lets one browser into a workspace", of::browser::link).may_take::<types::WorkspaceLinkRequest>().gives::<types::WorkspaceLink>().internal(),
        Route::new(M::GET, "/workspaces/{name}/files", AnyUser, "Fetch the files of a save to this node and list them", of::files).asks::<types::WorkspaceFilesQuery>().gives::<Outputs>().internal(),
    ]
}

#[rustfmt::skip]
fn session_routes() -> Vec<Route> {
    vec![Route::new(Method::POST, "/jobs/{id}/sessions", JobUser, "Enter a running job. The request needs `Upgrade: fnode-session`, and the response has the status 101", jobs::sessions::open).takes::<api::job::session::SessionRequest>().internal()]
}

/// Routes that are compatible with the Atlas tracker.
#[rustfmt::skip]
fn atlas_routes() -> Vec<Route> {
    use Method as M;
    let routes = vec![
        Route::new(M::GET, "/projects", Reader, "List all projects", atlas::list).gives::<Vec<AtlasProject>>(),
        Route::new(M::GET, "/projects/{project}/job_listing", Reader, "List the jobs of a project", atlas::listing).asks::<AtlasQuery>().gives::<AtlasListing>(),
        Route::new(M::DELETE, "/projects/{project}/job_listing/{job}", Owner, "Delete a job that has ended", atlas::delete).gives::<Done>(),
        Route::new(M::GET, "/projects/{project}/job_listing/{job}/{order}", Reader, "List the jobs of a project, sorted by one column", atlas::sorted).gives::<AtlasListing>(),
        Route::new(M::GET, "/projects/{project}/job_listing/{job}/logs", Reader, "Get the log of a job", atlas::logs).gives::<AtlasLog>(),
        Route::new(M::POST, "/projects/{project}/job_listing/{job}/tags", Owner, "Add a tag to a job", atlas::tag).takes::<AtlasTagRequest>().gives::<Done>(),
        Route::new(M::DELETE, "/projects/{project}/job_listing/{job}/tags/{key}", Owner, "Remove a tag from a job", atlas::untag).gives::<Done>(),
        Route::new(M::GET, "/projects/{project}/description", Reader, "Get the description of a project", atlas::description).gives::<AtlasDescription>(),
        Route::new(M::PUT, "/projects/{project}/description", ProjectAdmin, "Set the description of a project", atlas::describe).takes::<AtlasDescription>().gives::<AtlasDescription>(),
        Route::new(M::GET, "/projects/{project}/note_listing", Reader, "List the notes on a project, the oldest first", atlas::notes).gives::<Vec<AtlasNote>>(),
        Route::new(M::POST, "/projects/{project}/note_listing", AnyUser, "Add a note to a project", atlas::note).takes::<AtlasNoteRequest>().gives::<Done>(),
        Route::new(M::GET, "/projects/{project}/overview_metrics", Reader, "Get the metrics of all jobs of a project", atlas::overview).asks::<AtlasOverviewQuery>().gives::<AtlasOverview>(),
    ];
    routes.into_iter().map(Route::of_atlas).collect()
}

#[rustfmt::skip]
fn schedule_routes() -> Vec<Route> {
    use {Method as M, super::schedules::{control, describe}, api::schedule as types, api::schedule::ScheduleDetails as Details};
    vec![
        Route::new(M::GET, "/schedules", Reader, "List schedules", describe::list).asks::<types::ScheduleQuery>().gives::<types::Schedules>(),
        Route::new(M::POST, "/schedules", AnyUser, "Add a schedule", control::add).takes::<types::AddScheduleRequest>().gives::<Details>(),
        Route::new(M::GET, "/schedules/{name}", Reader, "Get a schedule with its history", describe::show).gives::<Details>(),
        Route::new(M::PATCH, "/schedules/{name}", AnyUser, "Change, pause or resume a schedule", control::change).takes::<types::ScheduleSettings>().gives::<Details>().previews(),
        Route::new(M::DELETE, "/schedules/{name}", AnyUser, "Remove a schedule", control::remove).gives::<Done>().previews(),
        Route::new(M::POST, "/schedules/{name}/run", AnyUser, "Start a run of a schedule now", control::run).may_take::<types::RunScheduleRequest>().gives::<types::TickInfo>(),
        Route::new(M::GET, "/schedule-preview", Reader, "Get a cron pattern in words, and its next ticks", describe::preview).asks::<types::PreviewQuery>().gives::<types::SchedulePreview>().internal(),
    ]
}

/// The router of all routes.
pub(crate) fn router(shared: RouterState) -> Router {
    let mut routes = Router::new().route("/", get(assets::index)).route("/ui/{version}/{*name}", get(assets::file));
    routes = routes.route("/metrics", get(prometheus::metrics));
    for route in all_routes(shared.part()) {
        let limit = match route.body_max {
            // The handler of blobs limits the size itself while it writes them.
            usize::MAX => DefaultBodyLimit::disable(),
            max => DefaultBodyLimit::max(max),
        };
        routes = routes.route(&format!("{}{}", route.prefix, route.path), route.handler.layer(limit));
    }
    routes.fallback(no_route).method_not_allowed_fallback(no_method).with_state(shared)
}

async fn no_route() -> ApiError {
    ApiError(ErrorBody::not_found("this path does not exist", "see /api/fnode/v1/openapi.json"))
}

async fn no_method(method: Method) -> ApiError {
    let message = format!("this path does not support {method}");
    ApiError(ErrorBody::new(ErrorCode::MethodNotAllowed, message, "see /api/fnode/v1/openapi.json"))
}
