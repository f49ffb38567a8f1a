//! Tools with a web interface that run as jobs, such as TensorBoard. This node forwards requests to them.
//!
//! A job decides which scripts its interface runs, so it must not share the origin of the page. Each tool therefore has
//! its own host name below `localhost`, which browsers resolve themselves. The name is a secret and replaces the login.
//! In the lab, others can see host names and ports, so a tool needs a cookie there.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use api::error::{ErrorBody, ErrorCode};
use api::page::{TensorBoardRequest, ToolLink};
use api::submit::{EnvironmentInfo, EnvironmentRuleOption, OnLostOption, SubmitRequest, SubmitResponse};
use axum::body::Body;
use axum::http::header::{AUTHORIZATION, COOKIE, HOST, REFERRER_POLICY};
use axum::http::{HeaderMap, HeaderValue, Request, StatusCode};
use axum::response::Response;
use axum::{Extension, Json};
use daemon::NodeHandle;
use daemon::spawn::{self, lock};
use futures::StreamExt as _;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use proto::model::blob::FileKind;
use proto::{ContentId, JobId, Manifest, ManifestFile};
use tokio::sync::{Notify, Semaphore};

use super::origins::ToolOwner;
use super::tool_login::{self, CODE_LIFETIME, LOGIN_PREFIX, LoginState, ToolLogin};
use crate::Api;
use crate::auth::blocking::blocking;
use crate::auth::guard::Caller;
use crate::auth::sessions::{Person, Purpose, new_secret};
use crate::error::{ApiError, ApiResult, Path, ValidJson};
use crate::lookup::job_id;
use crate::page::Page;
use crate::state::RouterState;
use crate::submission;
use local::accounts::Users;

/// Maximum number of host names. The oldest one is dropped for a new one.
const HOSTS_MAX: usize = 256;
/// Maximum number of WebSockets to all tools. The limits of the listener no longer count a connection after its upgrade.
const WEBSOCKETS_MAX: usize = 128;
const TENSORBOARD_JOBS_MAX: usize = 100;
const REQUIREMENTS: (&str, &str) = ("requirements.txt", "tensorboard\n");
const SCRIPT: (&str, &str) = ("serve_tensorboard.py", include_str!("serve_tensorboard.py"));

pub(crate) struct Tools {
    /// The secret host name of each tool.
    hosts: Mutex<VecDeque<(String, JobId)>>,
    websockets: Arc<Semaphore>,
    /// Notified when the host names stop working.
    cleared: Arc<Notify>,
}

impl Default for Tools {
    fn default() -> Self {
        Self { hosts: Mutex::default(), websockets: Arc::new(Semaphore::new(WEBSOCKETS_MAX)), cleared: Arc::default() }
    }
}

impl Tools {
    /// The job whose host name a request has.
    pub(crate) fn find(&self, headers: &HeaderMap) -> Option<JobId> {
        let host = headers.get(HOST)?.to_str().ok()?.split(':').next().filter(|host| host.ends_with(".localhost"))?;
        // Comparing hashes takes constant time.
        let hash = blake3::hash(host.as_bytes());
        lock(&self.hosts).iter().find(|(known, _)| blake3::hash(known.as_bytes()) == hash).map(|(_, job)| *job)
    }

    /// Forwards a request to the server of a job. Streams and WebSockets are passed through.
    pub(crate) async fn forward(
        &self,
        node: &NodeHandle,
        job: JobId,
        mut request: Request<Incoming>,
    ) -> Result<Response, ApiError> {
        for secret in [AUTHORIZATION, COOKIE] {
            request.headers_mut().remove(secret);
        }
        self.pass_on(node, job, request).await
    }

    /// Like [`Self::forward`]. The caller has removed the secrets from the request.
    pub(crate) async fn pass_on(
        &self,
        node: &NodeHandle,
        job: JobId,
        mut request: Request<Incoming>,
    ) -> Result<Response, ApiError> {
        let cleared = self.cleared.clone().notified_owned();
        let gone =
            || ErrorBody::new(ErrorCode::Unreachable, format!("job {job} does not respond"), "start the tool again");
        let tunnel = node.open_tunnel(job).await?.ok_or_else(gone)?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(tunnel)).await.map_err(|_| gone())?;
        spawn::task(connection.with_upgrades());
        let browser = hyper::upgrade::on(&mut request);
        let mut response = sender.send_request(request).await.map_err(|_| gone())?;
        // Links to other sites must not reveal the host name.
        response.headers_mut().insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Ok(response.map(|body| Body::from_stream(Body::new(body).into_data_stream().take_until(cleared))));
        }
        let permit = self.websockets.clone().try_acquire_owned().map_err(|_| {
            let message = format!("this node already has {WEBSOCKETS_MAX} WebSockets to tools");
            ErrorBody::new(ErrorCode::Conflict, message, "close some tabs, or run: fnode page --end-all")
        })?;
        let tool = hyper::upgrade::on(&mut response);
        let copy = async move {
            let (browser, tool) = tokio::try_join!(browser, tool).map_err(std::io::Error::other)?;
            tokio::io::copy_bidirectional(&mut TokioIo::new(browser), &mut TokioIo::new(tool)).await
        };
        spawn::task(async move {
            tokio::select! {
                _ = copy => {}
                () = cleared => {}
            }
            drop(permit);
        });
        Ok(response.map(Body::new))
    }

    /// Forgets all host names, and closes the streams and WebSockets that were opened with them.
    pub(super) fn clear(&self) {
        lock(&self.hosts).clear();
        self.cleared.notify_waiters();
    }

    fn host_of(&self, job: JobId) -> String {
        let mut hosts = lock(&self.hosts);
        if let Some((host, _)) = hosts.iter().find(|(_, known)| *known == job) {
            return host.clone();
        }
        let host = format!("{}.localhost", new_secret());
        hosts.push_front((host.clone(), job));
        hosts.truncate(HOSTS_MAX);
        host
    }
}

pub(crate) async fn link(
    api: Api,
    page: Arc<Page>,
    session: Option<Extension<Person>>,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> ApiResult<ToolLink> {
    let job = job_id(&api.node, &id).await?;
    let submitted = api.node.group(job.group)?.and_then(|group| group.submitted);
    // A workspace has links of its own, which only its user gets.
    if submitted.as_ref().is_some_and(|submitted| proto::workspace::WorkspaceOrigin::of(&submitted.spec).is_some()) {
        return Ok(Json(ToolLink::default()));
    }
    let (Some(submitted), Some(_)) = (submitted, api.node.open_tunnel(job).await?) else {
        return Ok(Json(ToolLink::default()));
    };
    // A tool such as a notebook runs any code of its visitor.
    crate::submission::work::require_rights_of(&api.node, &format!("job {job}"), &submitted.spec)?;
    let (Some(origin), Some(Extension(person))) = (page.lab_origin(&ToolOwner::Job(job), &headers)?, session) else {
        return Ok(Json(ToolLink { host: Some(page.tools.host_of(job)), url: None }));
    };
    let code = blocking(move || page.sessions.grant(person, Purpose::ToolCode(job.group), CODE_LIFETIME)).await?;
    Ok(Json(ToolLink { host: None, url: Some(format!("{origin}{LOGIN_PREFIX}{code}/")) }))
}

/// Answers a request to the origin that the tool of `job` has in the lab.
pub(crate) async fn admit_and_forward(
    shared: &RouterState,
    users: &Arc<Users>,
    job: JobId,
    mut request: Request<Incoming>,
) -> Result<Response, ApiError> {
    tool_login::check_site(request.method(), request.headers(), true)?;
    let (node, unknown) = (&shared.api.node, || tool_login::not_logged_in("open the tool from the web UI"));
    let purposes = (Purpose::ToolCode(job.group), Purpose::Tool(job.group));
    let login =
        ToolLogin { sessions: shared.part::<Arc<Page>>().sessions.clone(), id: job.group, purposes, is_tls: true };
    let person = match login.admit(&mut request).await? {
        LoginState::LoggedIn(response) => return Ok(response),
        LoginState::Known(person) => person,
        LoginState::Unknown => return Err(unknown()),
    };
    let spec = node.group(job.group)?.and_then(|group| group.submitted).ok_or_else(unknown)?.spec;
    tool_login::check_person(node, users, (&spec.project, &spec), person).await?;
    shared.part::<Arc<Page>>().tools.forward(node, job, request).await
}

/// Submits a job that shows the metrics and event files of other jobs in TensorBoard.
pub(crate) async fn start_tensorboard(
    node: NodeHandle,
    caller: Extension<Caller>,
    ValidJson(request): ValidJson<TensorBoardRequest>,
) -> ApiResult<SubmitResponse> {
    if !(1..=TENSORBOARD_JOBS_MAX).contains(&request.jobs.len()) {
        let message = format!("TensorBoard can show 1 to {TENSORBOARD_JOBS_MAX} jobs");
        return Err(ErrorBody::bad_input(message, "change the selection").into());
    }
    let mut command = vec!["python3".to_owned(), SCRIPT.0.to_owned()];
    for job in &request.jobs {
        command.push(job_id(&node, job).await?.to_string());
    }
    let blobs = node.blobs().clone();
    let store_bundle = move || {
        let mut manifest = Manifest::default();
        for (path, text) in [REQUIREMENTS, SCRIPT] {
            let kind = FileKind::File {
                content: blobs.put_bytes(text.as_bytes())?,
                size: text.len() as u64,
                executable: false,
            };
            manifest.files.push(ManifestFile { path: path.to_owned(), kind });
        }
        blobs.put_bytes(&proto::model::codec::encode(&manifest))
    };
    let request = SubmitRequest {
        project: "tensorboard".to_owned(),
        name: "TensorBoard".to_owned(),
        command,
        bundle: blocking(store_bundle).await?.to_string(),
        environment: Some(EnvironmentInfo {
            path: REQUIREMENTS.0.to_owned(),
            content: ContentId::of(REQUIREMENTS.1.as_bytes()).to_string(),
            python: String::new(),
            rule: EnvironmentRuleOption::Lenient,
        }),
        cpu_milli: 100,
        keep_outputs: false,
        on_lost: OnLostOption::Fail,
        ..SubmitRequest::default()
    };
    submission::submit(&node, &caller, &request).await
}
