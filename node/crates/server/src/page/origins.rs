//! The origins of tools on the page for the lab. A tool must share its origin neither with the page nor with another
//! tool. It gets a host name on the port of the page, if there is a domain for such names. An IP address has no names
//! below it, so the tool gets a port of its own otherwise.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::task::Poll;

use api::error::{ErrorBody, ErrorCode};
use axum::http::HeaderMap;
use axum::http::header::{HOST, ORIGIN};
use axum::http::uri::Authority;
use daemon::spawn::lock;
use futures::task::AtomicWaker;
use proto::JobId;
use proto::workspace::is_name;
use tokio::net::{TcpListener, TcpStream};

/// Maximum number of ports. The one whose last link is the oldest is closed for a new one.
const PORTS_MAX: usize = 128;
/// Browsers resolve the names below it themselves.
const LOCAL_DOMAIN: &str = "localhost";

/// What an origin serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ToolOwner {
    Job(JobId),
    /// Its label, `NAME.1a2b3c4d`.
    Workspace(String),
}

impl ToolOwner {
    /// It has no dot, because the `*` of a certificate stands for one label.
    fn host_label(&self) -> String {
        match self {
            Self::Job(job) => job.to_string().replace('/', "x"),
            Self::Workspace(label) => label.replace('.', "-"),
        }
    }

    fn of_host_label(label: &str) -> Option<Self> {
        if let Ok(job) = label.replace('x', "/").parse() {
            return Some(Self::Job(job));
        }
        let (name, id) = label.rsplit_once('-')?;
        let is_id = id.len() == 8 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        (is_id && is_name(name)).then(|| Self::Workspace(format!("{name}.{id}")))
    }
}

pub(crate) struct ToolOrigins {
    /// The address on which the page listens.
    ip: IpAddr,
    /// All names directly below it lead to this machine.
    domain: Option<String>,
    ports: Mutex<VecDeque<(ToolOwner, TcpListener)>>,
    /// The task that accepts connections.
    acceptor: AtomicWaker,
}

impl ToolOrigins {
    pub(crate) fn new(ip: IpAddr, domain: Option<String>) -> Self {
        Self { ip, domain, ports: Mutex::default(), acceptor: AtomicWaker::new() }
    }

    /// The origin of a tool, for the browser that has sent these headers. `None` if it does not use the page for the lab.
    pub(crate) fn origin(&self, owner: &ToolOwner, headers: &HeaderMap) -> Result<Option<String>, ErrorBody> {
        let page = headers.get(ORIGIN).and_then(|origin| origin.to_str().ok()?.strip_prefix("https://"));
        let Some(page) = page.and_then(|page| page.parse::<Authority>().ok()) else { return Ok(None) };
        let is_local = matches!(page.host(), "127.0.0.1" | "[::1]" | LOCAL_DOMAIN);
        let (host, port) = match self.domain.as_deref().or(is_local.then_some(LOCAL_DOMAIN)) {
            Some(domain) => (format!("{}.{domain}", owner.host_label()), page.port_u16().unwrap_or(443)),
            None => (page.host().to_owned(), self.open_port(owner).map_err(|error| no_port(&error))?),
        };
        Ok(Some(format!("https://{host}:{port}")))
    }

    /// The tool whose host name a request has.
    pub(crate) fn find(&self, headers: &HeaderMap) -> Option<ToolOwner> {
        let (label, domain) = headers.get(HOST)?.to_str().ok()?.split(':').next()?.split_once('.')?;
        ToolOwner::of_host_label(label).filter(|_| domain == LOCAL_DOMAIN || self.domain.as_deref() == Some(domain))
    }

    /// The next connection to the port of any tool. Only one task may wait for it.
    pub(crate) async fn accept(&self) -> (io::Result<(TcpStream, SocketAddr)>, ToolOwner) {
        std::future::poll_fn(|context| {
            self.acceptor.register(context.waker());
            for (owner, listener) in &*lock(&self.ports) {
                if let Poll::Ready(accepted) = listener.poll_accept(context) {
                    return Poll::Ready((accepted, owner.clone()));
                }
            }
            Poll::Pending
        })
        .await
    }

    fn open_port(&self, owner: &ToolOwner) -> io::Result<u16> {
        let mut ports = lock(&self.ports);
        let known = ports.iter().position(|(known, _)| known == owner);
        let listener = match known.and_then(|at| ports.remove(at)) {
            Some((_, listener)) => listener,
            None => {
                let listener = std::net::TcpListener::bind((self.ip, 0))?;
                listener.set_nonblocking(true)?;
                TcpListener::from_std(listener)?
            }
        };
        let port = listener.local_addr()?.port();
        ports.push_front((owner.clone(), listener));
        ports.truncate(PORTS_MAX);
        self.acceptor.wake();
        Ok(port)
    }
}

fn no_port(error: &io::Error) -> ErrorBody {
    let hint = "try again, or give the node a name that begins with *. in the setting page_names";
    ErrorBody::new(ErrorCode::Conflict, format!("cannot open a port for the tool: {error}"), hint)
}

#[cfg(test)]
mod tests {
    use proto::{GroupId, Member};

    use super::*;

    #[test]
    fn a_host_name_leads_back_to_its_tool() {
        let origins = ToolOrigins::new([127, 0, 0, 1].into(), Some("tools.example".to_owned()));
        let find = |host: &str| origins.find(&[(HOST, host.parse().unwrap())].into_iter().collect());
        let page = [(ORIGIN, "https://lab.example:4682".parse().unwrap())].into_iter().collect();
        let job = |member| ToolOwner::Job(JobId { group: GroupId::v7(1, [3; 10]), member });
        for owner in [job(Member::Only), job(Member::Index(12_345_678)), ToolOwner::Workspace("x-1.1a2b3c4d".into())] {
            let origin = origins.origin(&owner, &page).unwrap().unwrap();
            assert!(origin.ends_with(".tools.example:4682"), "{origin}");
            assert_eq!(find(origin.strip_prefix("https://").unwrap()), Some(owner));
        }
        for page in ["lab-a.tools.example", "tools.example", "a-1a2b3c4d.other.example", "10.0.0.1:4682"] {
            assert_eq!(find(page), None, "{page}");
        }
    }
}
