//! The address and the token with which the MLflow client of a job reaches this node. A token is derived from the key
//! of the node, so it stays valid after a restart of the daemon. It works only while its job runs here.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use proto::JobId;

use crate::handle::NodeHandle;
use crate::jobs::processes::Origin;

const URI_VARIABLE: &str = "MLFLOW_TRACKING_URI";

pub(crate) struct JobTokens {
    uri: String,
    key: [u8; 32],
}

impl JobTokens {
    pub(crate) fn new(api: SocketAddr, node_key: &[u8]) -> Self {
        Self { uri: format!("http://{api}"), key: blake3::derive_key("fnode job tokens 1", node_key) }
    }

    /// Adds nothing if the user has chosen a tracking server.
    pub(super) fn add_variables(&self, job: JobId, env: &mut BTreeMap<String, String>) {
        if !env.contains_key(URI_VARIABLE) {
            env.insert(URI_VARIABLE.to_owned(), self.uri.clone());
            let job = job.to_string();
            env.entry("MLFLOW_TRACKING_TOKEN".to_owned()).or_insert_with(|| format!("{job}.{}", self.sign(&job)));
        }
    }

    fn sign(&self, job: &str) -> blake3::Hash {
        blake3::keyed_hash(&self.key, job.as_bytes())
    }
}

impl NodeHandle {
    /// The job to which this node has given `token`. `None` if it is not the token of a job.
    pub async fn origin_of_token(&self, token: &str) -> Option<Origin> {
        let (job, signature) = token.split_once('.')?;
        // Hashes are compared in constant time.
        if blake3::Hash::from_hex(signature).ok()? != self.jobs.programs.tokens.sign(job) {
            return None;
        }
        let job: JobId = job.parse().ok()?;
        Some(self.jobs.processes.wait_for(|| self.jobs.running().into_iter().find(|run| run.attempt.job == job)).await)
    }
}
