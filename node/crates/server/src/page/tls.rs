//! The optional listener for the lab. Other machines can reach it, so it speaks only TLS. Without a configured
//! certificate, the node signs one itself and keeps it, so that browsers warn only once. The gateway of services
//! gets its certificate in the same way.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::submit::laptop::LabPort;
use daemon::NodeHandle;
use proto::Collection;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject as _};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::origins::{ToolOrigins, ToolOwner};

/// Settings of the page for the lab.
#[derive(Clone, Debug)]
pub struct LabConfig {
    pub addr: SocketAddr,
    pub certificate: Certificate,
    /// The host name in links. `None`: the address, or the name of the machine if the certificate is in files.
    pub name: Option<String>,
    /// The domain below which each tool gets a host name. `None`: each tool gets a port.
    pub tool_domain: Option<String>,
}

/// Where a TLS certificate comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Certificate {
    SelfSigned,
    /// Both are PEM files.
    Files {
        chain: PathBuf,
        key: PathBuf,
    },
}

/// What an invited person must know about the listener.
#[derive(Clone)]
pub(crate) struct LabAddress {
    pub(crate) url: String,
    /// SHA-256 of the certificate, as browsers show it.
    pub(crate) fingerprint: String,
    pub(crate) tools: Arc<ToolOrigins>,
}

pub(crate) struct LabListener {
    tcp: TcpListener,
    pub(crate) tls: TlsAcceptor,
    pub(crate) address: LabAddress,
}

impl LabListener {
    /// `hosts` are the names and IP addresses at which other nodes reach this machine.
    pub(crate) fn open(config: &LabConfig, home: &Path, hosts: &[String]) -> io::Result<Self> {
        let tcp = std::net::TcpListener::bind(config.addr)?;
        tcp.set_nonblocking(true)?;
        let mut addr = tcp.local_addr()?;
        if addr.ip().is_unspecified() {
            let mut ips = hosts.iter().filter_map(|host| host.parse::<IpAddr>().ok());
            let ip = ips.find(|ip| !ip.is_loopback() && ip.is_ipv4() == addr.is_ipv4());
            addr.set_ip(ip.unwrap_or(IpAddr::from([127, 0, 0, 1])));
        }
        let url = match (&config.name, &config.certificate) {
            (Some(name), _) => format!("https://{name}:{}", addr.port()),
            (None, Certificate::Files { .. }) => format!("https://{}:{}", host_name(), addr.port()),
            (None, Certificate::SelfSigned) => format!("https://{addr}"),
        };
        let wildcard = config.tool_domain.as_ref().map(|domain| format!("*.{domain}"));
        let hosts = hosts.iter().cloned().chain([addr.ip().to_string()]).chain(config.name.clone()).chain(wildcard);
        let (tls, fingerprint) = config.certificate.load(&home.join("page"), hosts)?;
        let tools = Arc::new(ToolOrigins::new(config.addr.ip(), config.tool_domain.clone()));
        Ok(Self { tcp: TcpListener::from_std(tcp)?, tls, address: LabAddress { url, fingerprint, tools } })
    }

    /// The next connection. If it has come to the port of a tool, that tool is returned too.
    pub(crate) async fn accept(&self) -> io::Result<((TcpStream, SocketAddr), Option<ToolOwner>)> {
        tokio::select! {
            accepted = self.tcp.accept() => Ok((accepted?, None)),
            (accepted, owner) = self.address.tools.accept() => Ok((accepted?, Some(owner))),
        }
    }
}

impl Certificate {
    /// Also returns the SHA-256 fingerprint. A self-signed certificate is created for `hosts` if it does not exist. Its
    /// files are `own` with the extensions `crt` and `key`.
    pub(crate) fn load(&self, own: &Path, hosts: impl Iterator<Item = String>) -> io::Result<(TlsAcceptor, String)> {
        let (chain, key) = match self {
            Self::Files { chain, key } => (chain.clone(), key.clone()),
            Self::SelfSigned => self_signed(own, hosts.chain([host_name()]).filter(|name| name.is_ascii()).collect())?,
        };
        let unreadable = |path: &Path, wanted: &str, error| {
            let cause =
                if let pem::Error::Io(error) = error { error.to_string() } else { format!("it has no {wanted}") };
            let remedy = if *self == Self::SelfSigned { "; remove it to get a new one" } else { "" };
            io::Error::other(format!("cannot use {}: {cause}{remedy}", path.display()))
        };
        let certificates = CertificateDer::pem_file_iter(&chain).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let certificates = certificates
            .and_then(|found| if found.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(found) })
            .map_err(|error| unreadable(&chain, "certificate in PEM format", error))?;
        let private = PrivateKeyDer::from_pem_file(&key)
            .map_err(|error| unreadable(&key, "private key in PEM format without a password", error))?;
        let digest = ring::digest::digest(&ring::digest::SHA256, certificates.first().map_or(&[], |first| first));
        let fingerprint = digest.as_ref().iter().map(|byte| format!("{byte:02X}")).collect::<Vec<_>>().join(":");
        let tls = ServerConfig::builder().with_no_client_auth().with_single_cert(certificates, private);
        let unfit = |error| io::Error::other(format!("{} does not fit {} ({error})", key.display(), chain.display()));
        Ok((Arc::new(tls.map_err(unfit)?).into(), fingerprint))
    }
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// The files of the node's own certificate and key. Creates them if they do not exist.
fn self_signed(own: &Path, names: Vec<String>) -> io::Result<(PathBuf, PathBuf)> {
    let (certificate, key) = (own.with_extension("crt"), own.with_extension("key"));
    if !certificate.exists() || !key.exists() {
        let new = rcgen::generate_simple_self_signed(names).map_err(io::Error::other)?;
        daemon::write_private(&key, new.key_pair.serialize_pem().as_bytes())?;
        daemon::write_private(&certificate, new.cert.pem().as_bytes())?;
    }
    Ok((certificate, key))
}

/// The collection of documents. Each node writes the one with its id.
pub(crate) const PORTS: Collection<LabPort> = Collection::json("lab-port");

/// Tells the cluster about the port of this node, if that has changed since the last start.
pub(crate) async fn announce(node: NodeHandle, address: Option<LabAddress>) {
    let me = node.me().to_string();
    let port = address.map(|LabAddress { url, fingerprint, .. }| LabPort { node: me.clone(), url, fingerprint });
    if PORTS.get(&node, &me).is_ok_and(|known| known != port)
        && let Err(error) = node.write(PORTS.set(&me, port.as_ref())).await
    {
        tracing::warn!(%error, "cannot tell the cluster about the TLS port; laptops will not find it by themselves");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_that_cannot_be_used_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let [(chain, key), (_, other)] = ["a", "b"].map(|name| self_signed(&dir.path().join(name), vec![]).unwrap());
        for (chain, key, expected) in [
            (&key, &chain, "a.key: it has no certificate"),
            (&chain, &chain, "a.crt: it has no private key"),
            (&chain, &other, "b.key does not fit"),
        ] {
            let files = Certificate::Files { chain: chain.clone(), key: key.clone() };
            let error = files.load(dir.path(), std::iter::empty()).err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
