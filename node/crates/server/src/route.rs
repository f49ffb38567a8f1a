//! How a feature describes one of its routes. `routes.rs` collects them.

use std::sync::Arc;

use api::http::{API_PREFIX, ATLAS_PREFIX};
use axum::extract::Request;
use axum::handler::Handler;
use axum::http::Method;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, on};
use futures::future::BoxFuture;
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use crate::state::RouterState;

/// Maximum size of a JSON request. The largest valid job specification fits, even if every character is escaped.
pub(crate) const JSON_MAX: usize = 2 << 20;

/// The callers that may use a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// Everybody with access to the node, also people who may only read.
    Reader,
    /// Like `AnyUser`, but the level `read` is enough.
    Visitor,
    /// All users with access to the node, and all jobs.
    AnyUser,
    /// The user who submitted the job `{id}` in the path, the jobs of that user, and admins.
    JobUser,
    /// The admins of the project in the path. For an open project, also the owner of the node.
    ProjectAdmin,
    /// The admins of the cluster.
    Admin,
    /// Only the owner of the node.
    Owner,
}

/// A route: its right, its description for the OpenAPI document, and its handler.
pub struct Route {
    pub method: Method,
    /// [`API_PREFIX`] or [`ATLAS_PREFIX`].
    pub prefix: &'static str,
    /// Path after the prefix, with parameters in braces, such as `/jobs/{id}`.
    pub path: &'static str,
    /// One line for the OpenAPI document.
    pub summary: &'static str,
    /// Query parameters.
    pub query: Option<Describe>,
    /// Request body.
    pub body: Body,
    /// Response body.
    pub response: ResponseKind,
    pub right: Right,
    pub is_internal: bool,
    /// Whether its handler ends at `preview::end` if the caller asks for that.
    pub has_preview: bool,
    pub(crate) body_max: usize,
    pub(crate) handler: MethodRouter<RouterState>,
}

/// A handler of any type. Axum wraps each handler in several generic services, which are then compiled only once.
#[derive(Clone)]
struct BoxedHandler(Arc<dyn Fn(Request, RouterState) -> BoxFuture<'static, Response> + Send + Sync>);

impl BoxedHandler {
    fn new<T>(handler: impl Handler<T, RouterState>) -> Self {
        Self(Arc::new(move |request, shared| Box::pin(handler.clone().call(request, shared))))
    }
}

impl Handler<(), RouterState> for BoxedHandler {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, shared: RouterState) -> Self::Future {
        self.0(request, shared)
    }
}

/// Request body of a route.
pub enum Body {
    None,
    Json(Describe),
    /// JSON that may be missing or `null`.
    OptionalJson(Describe),
    /// Raw bytes.
    Bytes,
}

/// Response body of a route.
pub enum ResponseKind {
    Json(Describe),
    /// The OpenAPI document.
    Page,
    /// Raw bytes.
    Bytes,
    Text,
    /// Server-sent events.
    Events(Describe),
    /// A log: raw bytes, or server-sent events if the client asks for them.
    Log(Describe),
}

impl Route {
    pub fn new<H, T>(method: Method, path: &'static str, right: Right, summary: &'static str, handler: H) -> Self
    where
        H: Handler<T, RouterState>,
        T: 'static,
    {
        let filter = MethodFilter::try_from(method.clone()).expect("the table contains only standard methods");
        let handler = on(filter, BoxedHandler::new(handler));
        let (query, body, response) = (None, Body::None, ResponseKind::Bytes);
        let prefix = API_PREFIX;
        Self {
            method,
            prefix,
            path,
            summary,
            query,
            body,
            response,
            right,
            is_internal: false,
            has_preview: false,
            body_max: 0,
            handler,
        }
    }

    pub fn asks<Q: ToSchema>(mut self) -> Self {
        self.query = Some(Described::of::<Q>);
        self
    }

    pub fn takes<B: ToSchema>(mut self) -> Self {
        self.body = Body::Json(Described::of::<B>);
        self.body_max = JSON_MAX;
        self
    }

    pub(crate) fn at_most(self, body_max: usize) -> Self {
        Self { body_max, ..self }
    }

    pub fn may_take<B: ToSchema>(mut self) -> Self {
        self.body = Body::OptionalJson(Described::of::<B>);
        self.body_max = JSON_MAX;
        self
    }

    pub(crate) fn takes_bytes(mut self, max: usize) -> Self {
        self.body = Body::Bytes;
        self.body_max = max;
        self
    }

    pub fn gives<A: ToSchema>(mut self) -> Self {
        self.response = ResponseKind::Json(Described::of::<A>);
        self
    }

    /// Marks a route that only our own programs use. The manual leaves it out, so it may change in any release.
    #[must_use]
    pub fn internal(self) -> Self {
        Self { is_internal: true, ..self }
    }

    #[must_use]
    pub fn previews(self) -> Self {
        Self { has_preview: true, ..self }
    }

    pub(crate) fn gives_text(self) -> Self {
        Self { response: ResponseKind::Text, ..self }
    }

    pub(crate) fn of_atlas(self) -> Self {
        Self { prefix: ATLAS_PREFIX, ..self }
    }

    /// The operation's id in the OpenAPI document, such as `get_jobs_id_log`.
    #[must_use]
    pub fn operation_id(&self) -> String {
        let whole = if self.prefix == API_PREFIX { self.path.to_owned() } else { format!("atlas{}", self.path) };
        let path: String = whole.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect();
        let parts = path.split('_').filter(|part| !part.is_empty());
        std::iter::once(self.method.as_str().to_lowercase().as_str()).chain(parts).collect::<Vec<_>>().join("_")
    }
}

/// Makes the schema of a type when the document is requested. Those of all routes together need about 10 MiB.
pub(crate) type Describe = fn() -> Described;

/// A JSON type with its schema.
#[derive(Clone)]
pub struct Described {
    pub(crate) name: String,
    pub(crate) schemas: Vec<(String, RefOr<Schema>)>,
}

impl Described {
    /// The schema of `T` and of all types that it contains.
    #[must_use]
    pub fn of<T: ToSchema>() -> Self {
        let mut schemas = vec![(T::name().into_owned(), <T as PartialSchema>::schema())];
        T::schemas(&mut schemas);
        Self { name: T::name().into_owned(), schemas }
    }
}
