//! The variables that all jobs get from their node: some of the daemon's own, and the table `env` of its configuration.

use std::collections::BTreeMap;

use proto::private::credential::{credential_in, may_name_credential};

/// Variables of the daemon that jobs inherit.
const NAMES: [&str; 27] = [
    "PATH",
    "USER",
    "LOGNAME",
    "SHELL",
    "LANG",
    "LC_ALL",
    "TZ",
    "http_proxy",
    "https_proxy",
    "no_proxy",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "REQUESTS_CA_BUNDLE",
    "CURL_CA_BUNDLE",
    "AWS_CA_BUNDLE",
    "GIT_SSL_CAINFO",
    "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH",
    "NODE_EXTRA_CA_CERTS",
    "PIP_CERT",
    "PIP_NO_INDEX",
    "PIP_FIND_LINKS",
    "LD_LIBRARY_PATH",
    "CUDA_HOME",
    "HSA_OVERRIDE_GFX_VERSION",
];
/// Jobs also inherit the variables with these prefixes, except credentials. All but the first are for fast networks.
const PREFIXES: &str =
    "HF_ NCCL_ TORCH_NCCL_ RCCL_ GLOO_ NVSHMEM_ FI_ OFI_NCCL_ UCX_ UCC_ RDMAV_ IBV_ MLX5_ PSM2_ PSM3_ SLINGSHOT_";
/// `PATH` of jobs if the daemon has none.
const PATH_DEFAULT: &str = "/usr/local/bin:/usr/bin:/bin";

/// `configured` replaces the variables of the daemon. The result always has `PATH`.
pub(crate) fn variables(configured: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let own = std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let mut env: BTreeMap<String, String> = own.filter(|(name, value)| is_inherited(name, value)).collect();
    env.entry("PATH".to_owned()).or_insert_with(|| PATH_DEFAULT.to_owned());
    env.extend(configured.clone());
    env
}

fn is_inherited(name: &str, value: &str) -> bool {
    let is_of_owner = may_name_credential(name) || credential_in(name, value).is_some();
    NAMES.contains(&name) || (PREFIXES.split(' ').any(|prefix| name.starts_with(prefix)) && !is_of_owner)
}
