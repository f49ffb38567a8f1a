//! The settings of a node that its installers get: indexes, proxies and certificates. `build.rs` passes them on, and
//! those that select packages are part of the key of an environment.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use crate::inventory::command;

/// Those of [`INDEX_VARIABLES`] that choose between versions. A copy from a node with other values is never used.
const CHOICE_VARIABLES: [&str; 5] = ["PIP_PRE", "PIP_CONSTRAINT", "UV_PRERELEASE", "UV_CONSTRAINT", "UV_TORCH_BACKEND"];

/// Settings of pip, uv and the network that select the packages. They are passed to the tools, and are part of the
/// environment's key.
const INDEX_VARIABLES: [&str; 16] = [
    "PIP_INDEX_URL",
    "PIP_EXTRA_INDEX_URL",
    "PIP_FIND_LINKS",
    "PIP_NO_INDEX",
    "PIP_PRE",
    "PIP_CONSTRAINT",
    "UV_INDEX",
    "UV_DEFAULT_INDEX",
    "UV_INDEX_URL",
    "UV_EXTRA_INDEX_URL",
    "UV_FIND_LINKS",
    "UV_NO_INDEX",
    "UV_INDEX_STRATEGY",
    "UV_PRERELEASE",
    "UV_CONSTRAINT",
    "UV_TORCH_BACKEND",
];
/// Settings for the access to the network. They are passed to the tools, but are not part of the key, because they do
/// not change the packages.
const NET_VARIABLES: [&str; 24] = [
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "ALL_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "all_proxy",
    "no_proxy",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "REQUESTS_CA_BUNDLE",
    "CURL_CA_BUNDLE",
    "NETRC",
    "PIP_CERT",
    "PIP_CLIENT_CERT",
    "PIP_TRUSTED_HOST",
    "PIP_PROXY",
    "PIP_CONFIG_FILE",
    "UV_CONFIG_FILE",
    "UV_INSECURE_HOST",
    "UV_NATIVE_TLS",
    "UV_SYSTEM_CERTS",
    "UV_HTTP_TIMEOUT",
    "UV_KEYRING_PROVIDER",
];
/// Variables that any program needs, and the one that disables the isolation.
const BASIC_VARIABLES: [&str; 4] = ["PATH", "LANG", "LC_ALL", "FNODE_ISOLATION"];
/// Variables that locate the configuration of pip, uv and netrc, which may contain private indexes and passwords. They
/// are only passed to builds of the node's own user.
pub(super) const HOME_VARIABLES: [&str; 3] = ["HOME", "XDG_CONFIG_HOME", "XDG_CONFIG_DIRS"];

/// The part of the daemon's environment that a build can see.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) variables: Vec<(String, OsString)>,
    /// The contents of pip's and uv's configuration files, in order.
    configs: Vec<Vec<u8>>,
    /// Path of the program `fnode`, which runs the tools with the restrictions of a job.
    pub(super) fnode: PathBuf,
}

impl Settings {
    pub(super) fn of_this_process(fnode: &Path) -> Self {
        let variables = env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
            .filter(|(name, _)| is_passed_on(name))
            // Sorted, so that nodes with the same settings have the same hash.
            .collect::<BTreeMap<_, _>>()
            .into_iter()
            .collect();
        let home = env::var_os("HOME").map(PathBuf::from).unwrap_or_default();
        let config = env::var_os("XDG_CONFIG_HOME").map_or_else(|| home.join(".config"), PathBuf::from);
        let named = ["PIP_CONFIG_FILE", "UV_CONFIG_FILE"].into_iter().filter_map(env::var_os).map(PathBuf::from);
        let usual = ["/etc/pip.conf", "/etc/xdg/pip/pip.conf", "/etc/uv/uv.toml"].map(PathBuf::from);
        let own = [config.join("pip/pip.conf"), home.join(".pip/pip.conf"), config.join("uv/uv.toml")];
        let configs = named.chain(usual).chain(own).filter_map(|path| fs::read(path).ok()).collect();
        Self { variables, configs, fnode: fnode.to_owned() }
    }

    /// Settings that contain only a `PATH`.
    #[cfg(test)]
    pub(super) fn with_path(path: &str, fnode: &Path) -> Self {
        Self { variables: vec![("PATH".to_owned(), path.into())], configs: Vec::new(), fnode: fnode.to_owned() }
    }

    /// Adds the settings that choose between versions to a hash.
    pub(super) fn hash_choices_into(&self, hasher: &mut blake3::Hasher) {
        for choice in CHOICE_VARIABLES {
            let value = self.variables.iter().find(|(name, _)| name == choice);
            super::recipe::frame(hasher, value.map_or(&[][..], |(_, value)| value.as_encoded_bytes()));
        }
    }

    /// Adds all settings that select the packages to the key.
    pub(super) fn hash_into(&self, hasher: &mut blake3::Hasher) {
        for (name, value) in &self.variables {
            if INDEX_VARIABLES.contains(&name.as_str()) {
                super::recipe::frame(hasher, name.as_bytes());
                super::recipe::frame(hasher, value.as_encoded_bytes());
            }
        }
        for config in &self.configs {
            super::recipe::frame(hasher, config);
        }
    }

    /// Returns the path of `uv` if it is installed. With `is_for_others`, all users must be able to execute it.
    pub(super) fn uv(&self, is_for_others: bool) -> Option<PathBuf> {
        let path = self.variables.iter().find(|(name, _)| name == "PATH").map(|(_, value)| value)?;
        command::on_path(path, "uv").filter(|uv| !is_for_others || command::is_open_to_all(uv))
    }
}

fn is_passed_on(name: &str) -> bool {
    let listed = |list: &[&str]| list.contains(&name);
    // uv takes the passwords of named indexes from `UV_INDEX_<NAME>_USERNAME` and `…_PASSWORD`.
    let password = name.starts_with("UV_INDEX_") && (name.ends_with("_USERNAME") || name.ends_with("_PASSWORD"));
    let basic = listed(&BASIC_VARIABLES) || listed(&HOME_VARIABLES);
    listed(&INDEX_VARIABLES) || listed(&NET_VARIABLES) || basic || password
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_for_indexes_and_proxies_are_passed_but_secrets_are_not() {
        for name in ["PIP_INDEX_URL", "https_proxy", "UV_INDEX_LAB_PASSWORD", "PATH", "HOME"] {
            assert!(is_passed_on(name), "{name}");
        }
        for name in ["AWS_SECRET_ACCESS_KEY", "PYTHONPATH", "VIRTUAL_ENV", "LD_PRELOAD", "PIP_TARGET", "UV_PYTHON"] {
            assert!(!is_passed_on(name), "{name}");
        }
    }

    #[test]
    fn the_index_is_part_of_the_key_but_the_proxy_is_not() {
        let hash = |name: &str, value: &str| {
            let variables = vec![(name.to_owned(), value.into())];
            let mut hasher = blake3::Hasher::new();
            Settings { variables, ..Settings::default() }.hash_into(&mut hasher);
            hasher.finalize()
        };
        assert_ne!(hash("PIP_INDEX_URL", "https://a"), hash("PIP_INDEX_URL", "https://b"));
        assert_eq!(hash("HTTPS_PROXY", "https://a"), hash("HTTPS_PROXY", "https://b"));
    }
}
