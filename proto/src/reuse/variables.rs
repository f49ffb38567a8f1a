//! Which variables of a job count: those that it has read. The rule is the same for those of the shell, the node and the
//! account.

use std::collections::{BTreeMap, BTreeSet};

use super::walks;
use crate::ContentId;
use crate::text::matches_glob;

/// Variables of the node that differ between jobs which are otherwise equal. The key has a part for each.
#[rustfmt::skip]
pub const CIRCUMSTANCES: [&str; 10] = [
    "FNODE_TRIAL", "FNODE_ARRAY_INDEX", "SLURM_ARRAY_TASK_ID", "FNODE_SCHEDULE", "FNODE_SCHEDULE_TICK", "FNODE_USER",
    "FOUNDATIONS_USER", "FNODE_PROJECT", "FOUNDATIONS_PROJECT_NAME", "FNODE_NODE",
];
/// They say who runs a job, so no two colleagues have the same. Libraries read them to name their caches and logs, and
/// a shell can read any variable. They count if the job's own code reads or names them, or if its results show them.
const IDENTITY: [&str; 7] =
    ["USER", "LOGNAME", "FNODE_USER", "FOUNDATIONS_USER", "FNODE_PROJECT", "FOUNDATIONS_PROJECT_NAME", "FNODE_NODE"];
/// Words with which code gets the name of its account without a variable.
const USER_WORDS: &str = "getuser getlogin getpwuid whoami logname user.name user.email";
/// The C library, the start of Python and the node read these unseen. The last ones are choices of the user.
const ALWAYS: &str = "TZ TZDIR LANG LANGUAGE LC_* LOCPATH NLSPATH GCONV_PATH DATEMSK POSIXLY_CORRECT GLIBC_TUNABLES \
    MALLOC_* LD_* PYTHON* SETUPTOOLS_* COVERAGE_* FNODE_FIRST_* FNODE_LAST_* *_NUM_THREADS WANDB_PROJECT";
/// Personal tokens of trackers and hubs. They say who asks a server.
const TOKENS: &str = "WANDB_API_KEY HF_TOKEN HUGGING_FACE_HUB_TOKEN HUGGINGFACE_HUB_TOKEN COMET_API_KEY \
    NEPTUNE_API_TOKEN CLEARML_API_ACCESS_KEY CLEARML_API_SECRET_KEY MLFLOW_TRACKING_TOKEN MLFLOW_TRACKING_USERNAME \
    MLFLOW_TRACKING_PASSWORD DAGSHUB_USER_TOKEN KAGGLE_USERNAME KAGGLE_KEY";
/// Settings of a node that lead to programs, which count themselves, or into the network, which is a doubt anyway.
const OF_MACHINE: &str = "PATH SHELL http_proxy https_proxy no_proxy HTTP_PROXY HTTPS_PROXY NO_PROXY SSL_CERT_FILE \
    SSL_CERT_DIR REQUESTS_CA_BUNDLE CURL_CA_BUNDLE AWS_CA_BUNDLE GIT_SSL_CAINFO GRPC_DEFAULT_SSL_ROOTS_FILE_PATH \
    NODE_EXTRA_CA_CERTS PIP_CERT GLOO_SOCKET_IFNAME NCCL_SOCKET_IFNAME NCCL_IB_HCA UCX_NET_DEVICES";
/// A job that wants the cache gets these, unless it has them. Otherwise its libraries would use the network by themselves.
pub const WITHOUT_TELEMETRY: [(&str, &str); 11] = [
    ("DISABLE_SAFETENSORS_CONVERSION", "1"),
    ("DO_NOT_TRACK", "1"),
    ("DVC_NO_ANALYTICS", "1"),
    ("GRADIO_ANALYTICS_ENABLED", "False"),
    ("HF_HUB_DISABLE_TELEMETRY", "1"),
    ("HF_UPDATE_DOWNLOAD_COUNTS", "0"),
    ("MLFLOW_DISABLE_TELEMETRY", "true"),
    ("NO_ALBUMENTATIONS_UPDATE", "1"),
    ("RAY_USAGE_STATS_ENABLED", "0"),
    ("VLLM_NO_USAGE_STATS", "1"),
    ("WANDB_ERROR_REPORTING", "false"),
];

#[must_use]
pub fn is_token(name: &str) -> bool {
    TOKENS.split(' ').any(|token| token == name)
}

/// The variables of the job's identity that a text names.
pub fn identity_named_in(text: &str) -> impl Iterator<Item = &'static str> {
    let has_user_word = USER_WORDS.split(' ').any(|word| has_word(text, word));
    IDENTITY.into_iter().filter(move |name| has_word(text, name) || (has_user_word && *name == "USER"))
}

/// Whether `word` is in `text`, and not as a part of a longer name.
fn has_word(text: &str, word: &str) -> bool {
    let is_of_name = |letter: char| letter == '_' || letter.is_ascii_alphanumeric();
    let is_whole =
        |start: usize| !text[..start].ends_with(is_of_name) && !text[start + word.len()..].starts_with(is_of_name);
    text.contains(word) && text.match_indices(word).any(|(start, _)| is_whole(start))
}

/// The names of the variables on which a result depends, and globs for further ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CountedVariables(BTreeSet<String>);

impl CountedVariables {
    /// For a job whose reads are unknown, and whose code names these variables of its identity.
    #[must_use]
    pub fn all(identity: &BTreeSet<&str>) -> Self {
        Self(identity.iter().chain(&["*"]).map(|name| (*name).to_owned()).collect())
    }

    #[must_use]
    pub fn from_list(list: &[u8]) -> Self {
        Self(String::from_utf8_lossy(list).split('\0').map(str::to_owned).collect())
    }

    #[must_use]
    pub fn to_list(&self) -> Vec<u8> {
        Vec::from_iter(self.0.iter().map(String::as_str)).join("\0").into_bytes()
    }

    pub fn add(&mut self, name: &str) {
        self.0.insert(name.to_owned());
    }

    /// Notes that a library or a tool has read a variable.
    pub(super) fn add_read_by_library(&mut self, name: &str) {
        if !IDENTITY.contains(&name) {
            self.add(name);
        }
    }

    /// Notes a [place](walks) that can read all variables. Returns whether it is a known one.
    pub(super) fn add_walk(&mut self, place: &str, version_of: impl Fn(&str, &str) -> Option<String>) -> bool {
        let uses = walks::uses(place, version_of);
        uses.unwrap_or("*").split_whitespace().for_each(|glob| self.add(glob));
        uses.is_some()
    }

    /// Whether the job may have read a personal token.
    #[must_use]
    pub fn may_have_token(&self) -> bool {
        TOKENS.split(' ').any(|token| self.0.iter().any(|glob| matches_glob(glob, token)))
    }

    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        let globs = self.0.iter().map(String::as_str).filter(|it| it.contains('*')).chain(ALWAYS.split(' '));
        let is_matched = || !IDENTITY.contains(&name) && globs.into_iter().any(|glob| matches_glob(glob, name));
        !is_token(name) && (self.0.contains(name) || is_matched())
    }
}

/// The variables that a job gets from its node and its account, each as `NAME=HASH`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeVariables(pub Vec<String>);

impl NodeVariables {
    /// A value in the `home` equals the same one in another home.
    #[must_use]
    pub fn new(variables: &BTreeMap<String, String>, home: &str) -> Self {
        let is_compared = |name: &str| !is_token(name) && OF_MACHINE.split(' ').all(|other| other != name);
        let mut lines = Vec::new();
        for (name, value) in variables.iter().filter(|(name, _)| is_compared(name)) {
            let value = if home.is_empty() { value.clone() } else { value.replace(&format!("{home}/"), "~/") };
            lines.push(format!("{name}={}", ContentId::of(value.as_bytes()).short()));
        }
        Self(lines)
    }

    /// The first variable that counts and differs. Those that the job is `given` replace those of a node.
    #[must_use]
    pub fn difference<'a>(
        &'a self,
        other: &'a Self,
        given: &BTreeMap<String, String>,
        counted: &CountedVariables,
    ) -> Option<&'a str> {
        let [own, theirs] = [self, other].map(|all| BTreeSet::from_iter(all.0.iter().map(String::as_str)));
        let names = own.symmetric_difference(&theirs).filter_map(|line| Some(line.split_once('=')?.0));
        names.into_iter().find(|name| !given.contains_key(*name) && counted.contains(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_names_its_identity_by_a_whole_word() {
        for (text, expected) in [
            ("cd /scratch/$USER", &["USER"][..]),
            ("echo $FNODE_USER $USERS", &["FNODE_USER"]),
            ("getpass.getuser()", &["USER"]),
            ("login(os.environ['HF_TOKEN'])", &[]),
        ] {
            assert_eq!(Vec::from_iter(identity_named_in(text)), expected, "{text}");
        }
    }

    #[test]
    fn a_variable_of_a_node_counts_if_it_was_read() {
        let map = |words: &str| {
            let pairs = words.split_whitespace().filter_map(|word| word.split_once('='));
            pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
        };
        for (of_ada, of_bob, given, read, expected) in [
            ("DATA_ROOT=/a", "DATA_ROOT=/b", "", "DATA_ROOT", Some("DATA_ROOT")),
            ("DATA_ROOT=/a", "DATA_ROOT=/b", "", "DATA_*", Some("DATA_ROOT")),
            ("DATA_ROOT=/a", "DATA_ROOT=/b", "", "OTHER", None),
            ("", "TZ=UTC", "", "", Some("TZ")),
            ("DATA_ROOT=/a", "DATA_ROOT=/b", "DATA_ROOT=/c", "*", None),
            ("DATA_ROOT=/home/ada/data", "DATA_ROOT=/home/bob/data", "", "*", None),
            ("USER=ada PATH=/a HF_TOKEN=a", "USER=bob PATH=/b HF_TOKEN=b", "", "*", None),
            ("USER=ada", "USER=bob", "", "USER", Some("USER")),
        ] {
            let ada = NodeVariables::new(&map(of_ada), "/home/ada");
            let bob = NodeVariables::new(&map(of_bob), "/home/bob");
            let counted = CountedVariables::from_list(read.as_bytes());
            assert_eq!(ada.difference(&bob, &map(given), &counted), expected, "{of_ada} | {of_bob}");
        }
    }
}
