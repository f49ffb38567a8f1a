//! Which variables of a job count. The rule is the same for those of the shell, the node and the account: each counts by
//! its value, unless a list here says why it cannot change a result.

use std::collections::{BTreeMap, BTreeSet};

use crate::ContentId;

/// Variables of the node that differ between jobs which are otherwise equal. They count if the code names them.
#[rustfmt::skip]
pub const CIRCUMSTANCES: [&str; 12] = [
    "FNODE_STEP", "FNODE_TRIAL", "FNODE_ARRAY_INDEX", "SLURM_ARRAY_TASK_ID", "FNODE_SCHEDULE", "FNODE_SCHEDULE_TICK",
    "FNODE_USER", "FOUNDATIONS_USER", "FNODE_PROJECT", "FOUNDATIONS_PROJECT_NAME", "FNODE_JOB_CPUS", "FNODE_NODE",
];
/// The variables that libraries use without an effect on results. They count if the code names them.
const HARMLESS: [&str; 5] = [
    // Who runs the job.
    "USER LOGNAME SHELL",
    // How many threads share the work.
    "OMP_NUM_THREADS MKL_NUM_THREADS OPENBLAS_NUM_THREADS NUMEXPR_NUM_THREADS NUMEXPR_MAX_THREADS NUMBA_NUM_THREADS \
        RAYON_NUM_THREADS POLARS_MAX_THREADS LOKY_MAX_CPU_COUNT TF_NUM_INTRAOP_THREADS TF_NUM_INTEROP_THREADS \
        TOKENIZERS_PARALLELISM",
    // Where a tracker files a run.
    "WANDB_ENTITY WANDB_PROJECT WANDB_USERNAME WANDB_USER_EMAIL WANDB_BASE_URL WANDB_NOTES WANDB_RUN_GROUP",
    // How memory is allocated, and what is reported.
    "PYTORCH_ALLOC_CONF PYTORCH_CUDA_ALLOC_CONF XLA_PYTHON_CLIENT_PREALLOCATE XLA_PYTHON_CLIENT_MEM_FRACTION \
        TF_FORCE_GPU_ALLOW_GROWTH TF_CPP_MIN_LOG_LEVEL NCCL_DEBUG NCCL_DEBUG_SUBSYS CUDA_LAUNCH_BLOCKING \
        TORCH_SHOW_CPP_STACKTRACES HYDRA_FULL_ERROR WANDB_SILENT WANDB_QUIET WANDB_ERROR_REPORTING DO_NOT_TRACK \
        DVC_NO_ANALYTICS HF_HUB_DISABLE_TELEMETRY",
    // How a machine reaches the network.
    "http_proxy https_proxy no_proxy HTTP_PROXY HTTPS_PROXY NO_PROXY SSL_CERT_FILE SSL_CERT_DIR REQUESTS_CA_BUNDLE \
        CURL_CA_BUNDLE AWS_CA_BUNDLE GIT_SSL_CAINFO GRPC_DEFAULT_SSL_ROOTS_FILE_PATH NODE_EXTRA_CA_CERTS PIP_CERT \
        GLOO_SOCKET_IFNAME NCCL_SOCKET_IFNAME NCCL_IB_HCA UCX_NET_DEVICES",
];
/// Personal tokens of trackers and hubs. Code names them only to log in, so they never count.
const TOKENS: &str = "WANDB_API_KEY HF_TOKEN HUGGING_FACE_HUB_TOKEN HUGGINGFACE_HUB_TOKEN COMET_API_KEY \
    NEPTUNE_API_TOKEN CLEARML_API_ACCESS_KEY CLEARML_API_SECRET_KEY MLFLOW_TRACKING_TOKEN MLFLOW_TRACKING_USERNAME \
    MLFLOW_TRACKING_PASSWORD DAGSHUB_USER_TOKEN KAGGLE_USERNAME KAGGLE_KEY";
/// Words with which code gets the value of a variable without its name. A node sets the threads from `--cpus`.
const OTHER_NAMES: [(&str, &str); 2] =
    [("USER", "getuser getlogin getpwuid whoami logname user.name user.email"), ("FNODE_JOB_CPUS", "OMP_NUM_THREADS")];

/// The variables that count only if the code names them.
fn optional() -> impl Iterator<Item = &'static str> {
    CIRCUMSTANCES.into_iter().chain(HARMLESS.into_iter().flat_map(|names| names.split(' ')))
}

#[must_use]
pub fn is_token(name: &str) -> bool {
    TOKENS.split(' ').any(|token| token == name)
}

/// Whether a variable or a secret counts for code that names the optional variables for which `is_named` holds.
pub(super) fn counts(name: &str, is_named: impl Fn(&str) -> bool) -> bool {
    !is_token(name) && (is_named(name) || optional().all(|other| other != name))
}

/// The optional variables that a text names.
pub fn named_in(text: &str) -> impl Iterator<Item = &'static str> {
    let indirect = OTHER_NAMES.into_iter().filter(|(_, words)| words.split(' ').any(|word| has_word(text, word)));
    optional().filter(|name| has_word(text, name)).chain(indirect.map(|(name, _)| name))
}

/// Whether `word` is in `text`, and not as a part of a longer name.
pub(super) fn has_word(text: &str, word: &str) -> bool {
    let is_of_name = |letter: char| letter == '_' || letter.is_ascii_alphanumeric();
    let is_whole =
        |start: usize| !text[..start].ends_with(is_of_name) && !text[start + word.len()..].starts_with(is_of_name);
    text.contains(word) && text.match_indices(word).any(|(start, _)| is_whole(start))
}

/// The variables that a job gets from its node and its account, each as `NAME=HASH`. Their values may be private.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeVariables(pub Vec<String>);

impl NodeVariables {
    /// `PATH` is left out, because the Python that it leads to is compared. A value in the `home` equals the same one in
    /// another home.
    #[must_use]
    pub fn new(variables: &BTreeMap<String, String>, home: &str) -> Self {
        let mut lines = Vec::new();
        for (name, value) in variables.iter().filter(|(name, _)| *name != "PATH" && !is_token(name)) {
            let value = if home.is_empty() { value.clone() } else { value.replace(&format!("{home}/"), "~/") };
            lines.push(format!("{name}={}", ContentId::of(value.as_bytes()).short()));
        }
        Self(lines)
    }

    /// The first variable that counts and differs. Those that the job is `given` replace those of a node.
    pub fn difference<'a>(
        &'a self,
        other: &'a Self,
        given: &BTreeMap<String, String>,
        is_named: impl Fn(&str) -> bool,
    ) -> Option<&'a str> {
        let [own, theirs] = [self, other].map(|all| BTreeSet::from_iter(all.0.iter().map(String::as_str)));
        let names = own.symmetric_difference(&theirs).filter_map(|line| Some(line.split_once('=')?.0));
        names.into_iter().find(|name| !given.contains_key(*name) && counts(name, &is_named))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_names_a_variable_by_a_whole_word() {
        for (text, expected) in [
            ("cd /scratch/$USER", &["USER"][..]),
            ("echo $FNODE_USER $USERS", &["FNODE_USER"]),
            ("getpass.getuser()", &["USER"]),
            ("-j $OMP_NUM_THREADS", &["OMP_NUM_THREADS", "FNODE_JOB_CPUS"]),
            ("login(os.environ['HF_TOKEN'])", &[]),
        ] {
            assert_eq!(Vec::from_iter(named_in(text)), expected, "{text}");
        }
    }

    #[test]
    fn a_variable_of_a_node_counts_unless_a_list_has_it() {
        let map = |words: &str| {
            let pairs = words.split_whitespace().filter_map(|word| word.split_once('='));
            pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
        };
        for (of_ada, of_bob, given, named, expected) in [
            ("DATA_ROOT=/a", "DATA_ROOT=/b", "", "", Some("DATA_ROOT")),
            ("", "TZ=UTC", "", "", Some("TZ")),
            ("DATA_ROOT=/a", "DATA_ROOT=/b", "DATA_ROOT=/c", "", None),
            ("DATA_ROOT=/home/ada/data", "DATA_ROOT=/home/bob/data", "", "", None),
            ("USER=ada PATH=/a HF_TOKEN=a", "USER=bob PATH=/b HF_TOKEN=b", "", "HF_TOKEN", None),
            ("USER=ada", "USER=bob", "", "USER", Some("USER")),
        ] {
            let ada = NodeVariables::new(&map(of_ada), "/home/ada");
            let bob = NodeVariables::new(&map(of_bob), "/home/bob");
            assert_eq!(ada.difference(&bob, &map(given), |name| name == named), expected, "{of_ada} | {of_bob}");
        }
    }
}
