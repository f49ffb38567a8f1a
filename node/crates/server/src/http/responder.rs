//! Serves one connection: authenticates each request, checks the access rights, calls the handler, and adds the
//! headers that every response has.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api::error::{ErrorBody, ErrorCode};
use api::job::names::{CONTEXT_HEADER, NOTE_HEADER, NameContext};
use axum::Router;
use axum::body::{Body, HttpBody as _};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Request, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use daemon::jobs::running::processes::{ProcessOrigin, RunningJob};
use futures::{FutureExt as _, StreamExt as _};
use hyper::body::Incoming;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use listener::HttpLimits;
use proto::people::TOKEN_PREFIX;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::CHALLENGE_HEADER;
use crate::PROOF_HEADER;
use crate::VERSION_HEADER;
use crate::WARNING_HEADER;
use crate::auth::blocking::blocking;
use crate::auth::guard::{Caller, Guard, not_admitted};
use crate::auth::rights;
use crate::auth::rights::Rights;
use crate::auth::sessions::Person;
use crate::error::ApiError;
use crate::features::Features;
use crate::features::MlflowFeature;
use crate::http::access::{Access, Found};
use crate::page::Page;
use crate::page::origins::ToolOwner;
use crate::page::{assets, tool_login, tools};
use crate::people::audit::{Audit, Visit, note_done};
use crate::repeats;
use crate::routes::router;
use crate::search::JobIndex;
use crate::state::RouterState;
use crate::workspaces::browser;
use local::accounts::Users;

/// Maximum time to send the headers of a request. This is also the maximum time between two requests on a connection.
const HEAD_MAX: Duration = Duration::from_secs(30);
/// The same time for unknown callers.
pub(crate) const STRANGER_HEAD_MAX: Duration = Duration::from_secs(5);
/// Size of the buffer for unread data of a connection, in bytes. Larger request headers are refused.
const BUFFER_MAX: usize = 64 << 10;
/// Maximum number of names that a response explains.
const NOTES_MAX: usize = 5;
const STALE_WARNING: &str = "the disk of this node is full, so its answers may be out of date; \
    use another node, or free some space (fnode gc --dry-run lists what fills it)";

/// The other end of a connection on loopback, on systems where the kernel reports it.
#[derive(Clone)]
pub(crate) struct LocalCaller {
    /// `None` if the client has already closed the connection.
    pub(crate) uid: Option<u32>,
    /// The program is searched once, when a request first needs it.
    pub(crate) program: futures::future::Shared<futures::future::BoxFuture<'static, Option<Caller>>>,
}

pub(crate) struct Responder {
    pub(crate) mlflow: Arc<dyn MlflowFeature>,
    guard: Guard,
    users: Arc<Users>,
    access: Access,
    router: Router,
    shared: RouterState,
}

/// A handler that takes over the connection returns that work as its body. So it ends with the caller's rights, like
/// every stream. Such a body is not sent, so a task runs it.
fn run_upgrade(response: Response) -> Response {
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return response;
    }
    response.map(|body| {
        daemon::spawn::task(body.into_data_stream().count());
        Body::empty()
    })
}

fn name_context(headers: &HeaderMap) -> Option<NameContext> {
    let uri = format!("/?{}", headers.get(CONTEXT_HEADER)?.to_str().ok()?).parse().ok()?;
    Some(axum::extract::Query::try_from_uri(&uri).ok()?.0)
}

impl Responder {
    pub(crate) fn new(guard: Guard, users: Arc<Users>, shared: RouterState) -> Self {
        let mlflow = (shared.part::<Features>().mlflow)(shared.api.node.clone(), shared.part::<JobIndex>().clone());
        Self {
            mlflow,
            guard,
            users,
            access: Access::new(shared.api.node.clone(), crate::routes::all_routes(shared.part())),
            router: router(shared.clone()),
            shared,
        }
    }

    /// Returns when the client has closed the connection, or when the node shuts down. `ip` is the address of another
    /// machine. A connection to the port of a `tool` reaches nothing else.
    pub(crate) async fn serve<S>(
        self: Arc<Self>,
        stream: S,
        caller: Caller,
        local: Option<LocalCaller>,
        ip: Option<IpAddr>,
        tool: Option<ToolOwner>,
    ) where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let is_known = matches!(caller, Caller::Owner { .. } | Caller::User { .. } | Caller::Job(_));
        let mut closing = self.shared.closing.clone();
        let closed = async move { drop(closing.wait_for(|&closing| closing).await) };
        let limits = HttpLimits {
            head_max: Some(if is_known { HEAD_MAX } else { STRANGER_HEAD_MAX }),
            buffer_max: Some(BUFFER_MAX),
            // The next connection of this caller may find a free file.
            keep_alive: caller != Caller::Unexamined,
        };
        let near = if matches!(caller, Caller::Anonymous { .. }) { "loopback" } else { "socket" };
        let from: Arc<str> = ip.map_or_else(|| near.into(), |ip| ip.to_string().into());
        let respond =
            move |request| self.clone().respond(caller.clone(), local.clone(), from.clone(), tool.clone(), request);
        listener::serve_http(stream, limits, closed, respond).await;
    }

    async fn respond(
        self: Arc<Self>,
        caller: Caller,
        local: Option<LocalCaller>,
        from: Arc<str>,
        tool: Option<ToolOwner>,
        request: Request<Incoming>,
    ) -> Result<Response, Infallible> {
        let headers = request.headers();
        let is_loopback = caller == Caller::Anonymous { is_tls: false };
        if let Some(job) = self.shared.part::<Arc<Page>>().tools.find(headers).filter(|_| is_loopback) {
            // The host name of a tool is its secret.
            return Ok(rights::as_node(self.shared.part::<Arc<Page>>().tools.forward(
                &self.shared.api.node,
                job,
                request,
            ))
            .await
            .into_response());
        }
        // A service worker would stay in the browser when another tool gets the port.
        if tool.is_some() && headers.contains_key("service-worker") {
            return Ok(StatusCode::FORBIDDEN.into_response());
        }
        if let Some(tool) = tool.or_else(|| self.named_tool(&caller, headers)) {
            return Ok(rights::as_node(self.call_tool(tool, !is_loopback, request)).await);
        }
        let challenge = headers.get(CHALLENGE_HEADER).filter(|_| is_loopback);
        let proof = challenge.and_then(|challenge| self.guard.answer_challenge(challenge.as_bytes()));
        // Only browsers send `Sec-Fetch-Site`. For programs on this machine, compression would only cost time.
        let encodings = headers.get("accept-encoding").and_then(|value| value.to_str().ok()).unwrap_or_default();
        let wants_gzip = encodings.contains("gzip") && headers.contains_key("sec-fetch-site");
        let has_tried = headers.contains_key("authorization") || !matches!(caller, Caller::Anonymous { .. });
        let action = format!("{} {}", request.method(), request.uri().path());
        let mut visit = Visit::new(self.shared.part::<Arc<Audit>>(), &from, action, has_tried);
        let mut response = if self.mlflow.serves(request.uri().path()) {
            self.call_mlflow(caller, local, request, &mut visit).await
        } else {
            let (of_job, method) = (repeats::RequestMarks::of(request.headers()), request.method().clone());
            let handler = async { self.call_handler(caller, request, &mut visit).await.into_response() };
            run_upgrade(of_job.run(&self.shared.api.node, method, handler).await)
        };
        visit.end(&response);
        // An error about a full disk needs no second line.
        let may_mislead = !matches!(response.status(), StatusCode::UNAUTHORIZED | StatusCode::INSUFFICIENT_STORAGE);
        if has_tried && may_mislead && self.shared.api.node.misses_changes().await {
            response.headers_mut().insert(WARNING_HEADER, HeaderValue::from_static(STALE_WARNING));
        }
        for (name, value) in [
            (VERSION_HEADER, env!("CARGO_PKG_VERSION")),
            ("x-content-type-options", "nosniff"),
            ("cache-control", "no-store"),
            ("content-security-policy", assets::SANDBOX_POLICY),
            ("cross-origin-resource-policy", "same-origin"),
            ("referrer-policy", "same-origin"),
        ] {
            response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
        }
        if let Some(proof) = proof.and_then(|proof| HeaderValue::from_str(&proof).ok()) {
            response.headers_mut().insert(PROOF_HEADER, proof);
        }
        Ok(if wants_gzip { assets::compress(response).await } else { response })
    }

    /// The tool whose host name a request has, unless that name is a secret.
    fn named_tool(&self, caller: &Caller, headers: &HeaderMap) -> Option<ToolOwner> {
        match caller {
            Caller::Anonymous { is_tls: true } => self.shared.part::<Arc<Page>>().lab.as_ref()?.tools.find(headers),
            Caller::Anonymous { is_tls: false } => browser::label(headers).map(ToolOwner::Workspace),
            _ => None,
        }
    }

    /// These functions find the tool first, and then check the person themselves.
    async fn call_tool(&self, tool: ToolOwner, is_tls: bool, request: Request<Incoming>) -> Response {
        let (Self { shared, users, .. }, is_navigation) = (self, tool_login::is_navigation(request.headers()));
        let (response, screen) = match tool {
            ToolOwner::Job(job) => (tools::admit_and_forward(shared, users, job, request).await, format!("tool/{job}")),
            ToolOwner::Workspace(label) => {
                (browser::admit_and_forward(shared, users, &label, is_tls, request).await, "workspaces".to_owned())
            }
        };
        let screen =
            shared.part::<Arc<Page>>().lab.as_ref().filter(|_| is_tls).map(|lab| format!("{}/#/{screen}", lab.url));
        response.unwrap_or_else(|error| tool_login::refusal(&error, is_navigation, screen.as_deref()))
    }

    async fn call_mlflow(
        &self,
        caller: Caller,
        local: Option<LocalCaller>,
        request: Request<Incoming>,
        visit: &mut Visit<'_>,
    ) -> Response {
        let (head, body) = request.into_parts();
        let (mlflow, body) = (self.mlflow.clone(), Body::new(body));
        let known = async {
            let (caller, person) = self.mlflow_caller(caller, local, &head).await?;
            self.note_request(&caller, &head).await?;
            Ok::<_, ApiError>((Arc::new(Rights::new(&self.shared.api.node, &caller, person.as_ref())?), caller))
        };
        match known.await {
            Ok((rights, caller)) => {
                visit.action = visit.action.replacen("/api/2.0/", "", 1);
                (visit.is_change, visit.rights) = (mlflow.is_audited(&head), Some(rights.clone()));
                rights::with_rights(rights, mlflow.respond(Ok(caller), head, body)).await
            }
            Err(error) => mlflow.respond(Err(error), head, body).await,
        }
    }

    /// MLflow clients cannot use a Unix socket. On loopback, they get the same rights without a token.
    async fn mlflow_caller(
        &self,
        mut caller: Caller,
        local: Option<LocalCaller>,
        head: &Parts,
    ) -> Result<(Caller, Option<Person>), ApiError> {
        let Parts { uri, headers, .. } = head;
        if caller == (Caller::Anonymous { is_tls: false }) {
            self.guard.check_names(false, uri, headers)?;
            let token = headers.get("authorization").and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
            // A browser runs as its user, but acts for any web site.
            let is_browser =
                ["origin", "referer", "sec-fetch-site", "cookie"].iter().any(|name| headers.contains_key(*name));
            caller = match (self.shared.api.node.jobs().origin_of_token(token.unwrap_or_default()).await, local) {
                (Some(ProcessOrigin::Job(job)), local) => self.caller_with_token(job, local).await?,
                (Some(_), _) => Caller::UnknownJob,
                (None, Some(local)) if token.is_none() && !is_browser => local.program.await.unwrap_or(caller),
                _ => caller,
            };
        }
        self.authenticate(caller, uri, headers).await
    }

    /// The caller that has sent the token of `job`.
    async fn caller_with_token(&self, job: Arc<RunningJob>, local: Option<LocalCaller>) -> Result<Caller, ApiError> {
        let is_allowed = match local.map(|local| local.uid) {
            Some(Some(uid)) => self.shared.api.node.jobs().may_use_token_of(&job, uid).await,
            Some(None) => false,
            None => true,
        };
        if is_allowed {
            return Ok(Caller::Job(job));
        }
        let message = format!("the token belongs to job {}, which runs as another user", job.id);
        Err(ErrorBody::new(ErrorCode::Forbidden, message, "unset MLFLOW_TRACKING_TOKEN").into())
    }

    /// Like [`Guard::check`]. Also knows the tokens of the cluster, and refuses the sessions and tokens of an account
    /// that has lost its access.
    async fn authenticate(
        &self,
        caller: Caller,
        uri: &Uri,
        headers: &HeaderMap,
    ) -> Result<(Caller, Option<Person>), ApiError> {
        let token = headers.get("authorization").and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
        // A job always acts as itself, also if it has inherited `FNODE_TOKEN`.
        let is_job = matches!(caller, Caller::Job(_) | Caller::UnknownJob | Caller::Unexamined);
        if let Some(token) = token.filter(|token| token.starts_with(TOKEN_PREFIX) && !is_job) {
            if let Caller::Anonymous { is_tls } = caller {
                self.guard.check_names(is_tls, uri, headers)?;
            }
            let person = rights::tokens::person(&self.shared.api.node, token).await?;
            return Ok((Caller::User { name: person.user.clone() }, Some(person)));
        }
        let (caller, person) = self.guard.check(caller, uri, headers)?;
        if person.as_ref().is_some_and(|person| person.token.is_some()) {
            rights::tokens::check_current(&self.shared.api.node).await?;
        }
        if let Some(person) = person.as_ref().filter(|person| person.is_local_user) {
            let (users, name) = (self.users.clone(), person.user.clone());
            blocking(move || if users.admits_name(&name) { Ok(()) } else { Err(not_admitted()) }).await?;
        }
        Ok((caller, person))
    }

    /// What a job asks of the cluster decides whether it can be reused.
    async fn note_request(&self, caller: &Caller, head: &Parts) -> Result<(), ApiError> {
        let Caller::Job(job) = caller else { return Ok(()) };
        Ok(self.shared.api.node.jobs().note_request(job.id, head.method.as_str(), head.uri.path()).await?)
    }

    /// Checks the rights for a request, and returns its route.
    async fn authorize(
        &self,
        (caller, rights): (&Caller, &Arc<Rights>),
        head: &mut Parts,
        visit: &mut Visit<'_>,
    ) -> Result<Option<Found>, ApiError> {
        visit.rights = Some(rights.clone());
        // The guard lets unknown callers through only where no right is needed.
        if matches!(caller, Caller::Anonymous { .. }) {
            return Ok(None);
        }
        let Some(found) = self.access.find(&head.method, &head.uri).await? else {
            return Ok(rights.policy.check_enabled(&rights.actor.user).map(|()| None)?);
        };
        (visit.action, visit.summary, visit.is_change) = (found.action(), found.summary, found.is_change());
        rights.note_target(found.target());
        rights::with_rights(rights.clone(), self.access.check(caller, rights, &found, &mut head.uri)).await?;
        if head.method != axum::http::Method::GET {
            crate::scope::check_repository(&self.shared.api.node, rights).await?;
        }
        Ok(Some(found))
    }

    async fn call_handler(
        &self,
        caller: Caller,
        request: Request<Incoming>,
        visit: &mut Visit<'_>,
    ) -> Result<Response, ApiError> {
        let (mut head, body) = request.into_parts();
        let (caller, person) = self.authenticate(caller, &head.uri, &head.headers).await?;
        let ended = person.as_ref().map(|person| self.guard.sessions.ended(person.user.clone()));
        let names = name_context(&head.headers).unwrap_or_default();
        let mut rights = Rights::new(&self.shared.api.node, &caller, person.as_ref())?.with_names(names);
        rights.is_from_page = head.headers.contains_key(axum::http::header::COOKIE);
        let rights = Arc::new(rights);
        let found = self.authorize((&caller, &rights), &mut head, visit).await?;
        let is_preview = head.headers.contains_key(api::http::PREVIEW_HEADER);
        rights.noted().is_preview = is_preview;
        if is_preview && !found.as_ref().is_some_and(|found| found.has_preview) {
            return Err(ErrorBody::bad_input("this request has no preview", "leave out the header").into());
        }
        if let Some(found) = &found {
            repeats::check(&found.action(), &found.target())?;
        }
        self.note_request(&caller, &head).await?;
        let is_anonymous = matches!(caller, Caller::Anonymous { .. });
        let mut request = Request::from_parts(head, body);
        request.extensions_mut().insert(caller);
        request.extensions_mut().insert(rights.clone());
        if let Some(person) = person {
            request.extensions_mut().insert(person);
        }
        let response = rights::with_rights(rights.clone(), TowerToHyperService::new(self.router.clone()).call(request));
        // A stranger must not occupy a connection with a body that never ends.
        let Ok(mut response) = match is_anonymous {
            true => tokio::time::timeout(HEAD_MAX, response).await.map_err(|_| daemon::NodeError::Timeout)?,
            false => response.await,
        };
        response = crate::preview::response(&rights, response);
        if visit.is_change {
            response = note_done(&rights, response).await;
        }
        let notes: Vec<String> = rights.noted().names.iter().take(NOTES_MAX).cloned().collect();
        if !notes.is_empty()
            && response.status().is_success()
            && let Ok(note) = HeaderValue::try_from(notes.join("; "))
        {
            response.headers_mut().insert(NOTE_HEADER, note);
        }
        if response.body().size_hint().exact().is_some() {
            return Ok(response);
        }
        let response =
            response.map(|body| Body::from_stream(rights::stream_with_rights(rights.clone(), body.into_data_stream())));
        // A stream, such as the log of a running job, must not outlive the session or the right that has opened it.
        if rights.actor.node_account.is_some() && rights.is_admin() && ended.is_none() {
            return Ok(response);
        }
        let ended = ended.map_or_else(|| std::future::pending().boxed(), |ended| ended.boxed());
        let end = futures::future::select(ended, self.access.clone().lost(rights, found).boxed());
        Ok(response.map(|body| Body::from_stream(body.into_data_stream().take_until(end))))
    }
}
