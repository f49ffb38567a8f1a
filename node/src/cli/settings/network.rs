//! The settings about addresses: where a node listens, what it tells other nodes, and TLS for services.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use api::node::SettingInfo;
use daemon::{API_PORT, AdvertisedAddr, P2P_PORT};
use server::Certificate;

use super::{ConfigFile, OneOrMore, Setting, SettingSources, plain, shown, yes_or_no};
use crate::cli::args::{StartArgs, address};
use crate::cli::error::CliError;

/// Peers remember eight addresses of a node, and those of its network interfaces need room, too.
const ADVERTISED_MAX: usize = 4;

#[derive(Clone, Debug)]
pub(super) struct NetworkSettings {
    pub(super) advertise: Setting<Vec<AdvertisedAddr>>,
    pub(super) dial_only: Setting<bool>,
    pub(super) gateway_tls: Setting<Option<Certificate>>,
}

impl NetworkSettings {
    pub(super) fn read(source: &SettingSources<'_>, args: &StartArgs, file: &mut ConfigFile) -> Result<Self, CliError> {
        let flag = (!args.advertise.is_empty()).then(|| advertised(&args.advertise.join(",")));
        let in_file = file.advertise.take().map(|addrs| advertised(&addrs.texts().join(",")));
        let names = ("--advertise", "FNODE_ADVERTISE");
        let advertise = source.pick("advertise", flag, names, advertised, in_file, Vec::new)?;
        let (flag, names) = (args.dial_only.then_some(Ok(true)), ("--dial-only", "FNODE_DIAL_ONLY"));
        let dial_only = source.pick("dial_only", flag, names, yes_or_no, file.dial_only.map(Ok), || false)?;
        let (chain, key) = (file.gateway_cert.as_deref(), file.gateway_key.as_deref());
        let tls = |is_on: bool| is_on.then(|| certificate("gateway", chain, key)).transpose();
        // A certificate alone turns TLS on, because nobody expects plain text after naming one.
        let in_file = file.gateway_tls.or(chain.or(key).map(|_| true)).map(tls);
        let parse = |text: &str| tls(yes_or_no(text)?);
        let gateway_tls = source.pick("gateway_tls", None, ("", "FNODE_GATEWAY_TLS"), parse, in_file, || None)?;
        Ok(Self { advertise, dial_only, gateway_tls })
    }

    pub(super) fn shown(&self) -> [SettingInfo; 3] {
        let addrs: Vec<String> = self.advertise.value.iter().map(ToString::to_string).collect();
        [
            shown("advertise", addrs.join(","), &self.advertise.origin),
            shown("dial_only", self.dial_only.value.to_string(), &self.dial_only.origin),
            shown("gateway_tls", self.gateway_tls.value.is_some().to_string(), &self.gateway_tls.origin),
        ]
    }
}

impl SettingSources<'_> {
    pub(super) fn listen(
        &self,
        args: &StartArgs,
        in_file: Option<OneOrMore>,
    ) -> Result<Setting<Vec<SocketAddr>>, CliError> {
        let any = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let addresses =
            |texts: Vec<String>, any| texts.iter().map(|text| address(text, any)).collect::<Result<Vec<_>, _>>();
        let flag = |texts: &Vec<String>| if texts.is_empty() { None } else { Some(texts.clone()) };
        let split = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
        self.pick(
            "listen",
            flag(&args.listen).map(|texts| addresses(texts, any)),
            ("--listen", "FNODE_LISTEN"),
            |text| addresses(split(text), any),
            in_file.map(|listen| addresses(listen.texts(), any)),
            || vec![SocketAddr::new(any, P2P_PORT)],
        )
    }

    pub(super) fn api(&self, args: &StartArgs, in_file: Option<OneOrMore>) -> Result<Setting<SocketAddr>, CliError> {
        let parse = |text: &str| address(text, Ipv4Addr::LOCALHOST.into());
        let (flag, in_file) = (args.api.as_deref().map(parse), in_file.map(|api| parse(&api.texts().join(","))));
        self.pick("api", flag, ("--api", "FNODE_API"), parse, in_file, || (Ipv4Addr::LOCALHOST, API_PORT).into())
    }

    pub(super) fn gateway(
        &self,
        args: &StartArgs,
        in_file: Option<toml::Value>,
        default: SocketAddr,
    ) -> Result<Setting<SocketAddr>, CliError> {
        let parse = |text: &str| address(text, default.ip());
        let (flag, in_file) = (args.gateway.as_deref().map(parse), in_file.map(|value| parse(&plain(&value))));
        self.pick("gateway", flag, ("--gateway", "FNODE_GATEWAY"), parse, in_file, || default)
    }
}

/// The certificate from the settings `NAME_cert` and `NAME_key`.
pub(super) fn certificate(name: &str, chain: Option<&Path>, key: Option<&Path>) -> Result<Certificate, String> {
    match (chain, key) {
        (Some(chain), Some(key)) => Ok(Certificate::Files { chain: chain.to_owned(), key: key.to_owned() }),
        (None, None) => Ok(Certificate::SelfSigned),
        _ => Err(format!("set both {name}_cert and {name}_key, or neither")),
    }
}

fn advertised(text: &str) -> Result<Vec<AdvertisedAddr>, String> {
    let addrs = text.split_terminator(',').map(str::parse).collect::<Result<Vec<AdvertisedAddr>, _>>();
    match addrs.map_err(|error| error.to_string())? {
        addrs if addrs.len() > ADVERTISED_MAX => Err(format!("write at most {ADVERTISED_MAX} addresses")),
        addrs => Ok(addrs),
    }
}
