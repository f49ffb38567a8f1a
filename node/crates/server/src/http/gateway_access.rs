//! What the gateway of services needs from the server: its address, who the users of the node are, and who may
//! change a service.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use api::error::{ErrorBody, ErrorCode};
use axum::response::{IntoResponse as _, Response};
use daemon::spawn;
use daemon::{NodeError, NodeHandle};
use futures::FutureExt as _;
use proto::people::TOKEN_PREFIX;
use rules::service::SERVICES;
use serving::gateway::{ChangeCall, GATEWAY_PORT, Gateway, GatewayConfig, MayRead};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;

use crate::auth::guard::Caller;
use crate::auth::local_caller::{is_owner, local_caller};
use crate::auth::rights::{self, Level, Rights};
use crate::auth::sessions::Person;
use crate::error::ApiError;
use crate::features::ServicesFeature;
use crate::people::audit::{Audit, Visit};
use local::accounts::Users;
use local::tcp_holder::holder;

/// Limits the searches for the process of a connection. Each one reads the open files of all processes.
static SEARCHES: Semaphore = Semaphore::const_new(2);

/// The address of the gateway if no setting names one. It follows the addresses for other nodes and for the API.
#[must_use]
pub fn default_gateway(listen: &[SocketAddr], api: SocketAddr) -> SocketAddr {
    let is_local = listen.iter().all(|addr| addr.ip().is_loopback());
    let ip = if is_local { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
    SocketAddr::new(ip.into(), if api.port() == 0 { 0 } else { GATEWAY_PORT })
}

#[derive(Clone)]
pub(crate) struct GatewayAccess {
    pub(crate) node: NodeHandle,
    pub(crate) users: Arc<Users>,
    pub(crate) audit: Arc<Audit>,
    pub(crate) services: &'static dyn ServicesFeature,
}

impl GatewayAccess {
    /// Without `addr`, the gateway takes a free port on loopback.
    pub(crate) fn config(self, addr: Option<SocketAddr>, tls: Option<TlsAcceptor>) -> GatewayConfig {
        let (users, node, for_tokens) = (self.users.clone(), self.node.clone(), self.node.clone());
        GatewayConfig {
            addr: addr.unwrap_or_else(|| SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 0)),
            tls,
            is_user: Arc::new(move |from, to| {
                let (users, node) = (users.clone(), node.clone());
                async move { Some(may_read(&caller(from, to, users, &node).await?, None, node)) }.boxed()
            }),
            check_token: Arc::new(move |token| {
                let node = for_tokens.clone();
                async move {
                    let person = rights::tokens::person(&node, &token).await.ok()?;
                    Some(may_read(&Caller::User { name: person.user.clone() }, Some(&person), node))
                }
                .boxed()
            }),
            on_change: Arc::new(move |gateway, call| self.clone().on_change(gateway, call).boxed()),
        }
    }

    async fn on_change(self, gateway: Gateway, call: ChangeCall) -> Response {
        let ChangeCall { change, service, ends, is_public, token, request } = call;
        let from = if ends.0.ip().is_loopback() { "loopback".to_owned() } else { ends.0.ip().to_string() };
        let mut visit = Visit::new(&self.audit, &from, format!("POST /services/{service}/{}", change.as_str()), true);
        let known = match is_public {
            true => Err(forbidden(format!("the token of a public service does not allow {}", change.as_str()))),
            false => self.rights(ends, token).await,
        };
        let result = match known {
            Ok(known) => {
                visit.rights = Some(known.clone());
                let changed = self.services.change((&self.node, &gateway), &known.caller, (&service, change), request);
                rights::with_rights(known.clone(), changed).await
            }
            Err(error) => Err(error),
        };
        let response = result.unwrap_or_else(error_response);
        visit.end(&response);
        response
    }

    /// The rights of a connection on loopback, as on the Unix socket: a job acts as itself, and others as their token.
    async fn rights(
        &self,
        (from, to): (SocketAddr, SocketAddr),
        token: Option<String>,
    ) -> Result<Arc<Rights>, ApiError> {
        let turn = SEARCHES.acquire().await;
        let program = local_caller(holder(from, Some(to)), self.users.clone(), self.node.clone()).await;
        drop(turn);
        let (caller, person) = match (program, token.filter(|token| token.starts_with(TOKEN_PREFIX))) {
            (Some(job @ Caller::Job(_)), _) => (job, None),
            (Some(Caller::Owner { .. } | Caller::User { .. }), Some(token)) => {
                let person = rights::tokens::person(&self.node, &token).await?;
                (Caller::User { name: person.user.clone() }, Some(person))
            }
            (Some(account @ (Caller::Owner { .. } | Caller::User { .. })), None) => (account, None),
            _ => return Err(forbidden("the gateway cannot tell who has sent this change".to_owned())),
        };
        Ok(Arc::new(Rights::new(&self.node, &caller, person.as_ref())?))
    }
}

fn forbidden(message: String) -> ApiError {
    ErrorBody::new(ErrorCode::Forbidden, message, "use fnode service call as a user who may change the service").into()
}

/// The errors of services have only a text.
fn error_response(ApiError(error): ApiError) -> Response {
    let text = if error.hint.is_empty() { error.message.clone() } else { format!("{}; {}", error.message, error.hint) };
    ApiError(error).into_response().map(|_| serde_json::json!({ "error": text }).to_string().into())
}

/// The projects that the caller of a connection can read. The answer follows changes while the connection is open.
fn may_read(caller: &Caller, person: Option<&Person>, node: NodeHandle) -> Box<MayRead> {
    let actor = Rights::new(&node, caller, person).map(|rights| rights.actor).ok();
    Box::new(move |project| {
        let known = actor.as_ref().zip(node.policy().ok());
        known.is_some_and(|(actor, policy)| policy.check(actor, project, Level::Read).is_ok())
    })
}

async fn caller(from: SocketAddr, to: SocketAddr, users: Arc<Users>, node: &NodeHandle) -> Option<Caller> {
    let holder = holder(from, Some(to)).filter(|holder| holder.is_connected)?;
    let account = match is_owner(holder.uid) {
        true => Some(Caller::Owner { uid: holder.uid }),
        false => admitted(holder.uid, users.clone()).await.map(|name| Caller::User { name }),
    };
    // Jobs may call services, too. Which process of an account calls matters only for closed projects.
    // Every account can connect, so strangers must not cause the slow search for the process.
    let is_searched = match account {
        Some(_) => has_closed_service(node).unwrap_or(true),
        None => node.jobs().has_job_under(holder.uid).await,
    };
    if !is_searched {
        return account;
    }
    let _turn = SEARCHES.acquire().await;
    local_caller(Some(holder), users, node.clone()).await.filter(|caller| matches!(caller, Caller::Job(_))).or(account)
}

fn has_closed_service(node: &NodeHandle) -> Result<bool, NodeError> {
    let policy = node.policy()?;
    Ok(!policy.closed.is_empty() && SERVICES.values(node)?.iter().any(|it| policy.closed.contains(&it.project)))
}

async fn admitted(uid: u32, users: Arc<Users>) -> Option<String> {
    if users.is_empty() { None } else { spawn::blocking(move || users.admit(uid)).await.ok()? }
}
