//! The address and the token with which the MLflow client of a job reaches this node. A token is derived from the key
//! of the node, so it stays valid after a restart of the daemon. It works only while its job runs here.
//! Another key that is derived in the same way signs the notes of attempts (`jobs/prepare/mod.rs`).

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};

use proto::{GroupId, JobId};

use crate::jobs::Jobs;
use crate::jobs::attempt::processes::{ProcessOrigin, RunningJob};
use crate::spawn;

const URI_VARIABLE: &str = "MLFLOW_TRACKING_URI";

pub(crate) struct JobTokens {
    uri: String,
    /// The host in `uri`.
    pub(crate) host: IpAddr,
    gateway: Mutex<Option<SocketAddr>>,
    key: [u8; 32],
    note_key: [u8; 32],
}

impl JobTokens {
    pub(crate) fn new(api: SocketAddr, node_key: &[u8]) -> Self {
        Self {
            uri: format!("http://{api}"),
            host: api.ip(),
            gateway: Mutex::default(),
            key: blake3::derive_key("fnode job tokens 1", node_key),
            note_key: blake3::derive_key("fnode attempt notes 1", node_key),
        }
    }

    /// The id of the job, a dot and a signature.
    fn of_job(&self, job: JobId) -> String {
        let job = job.to_string();
        [&job, ".", &self.sign(&job).to_hex()].concat()
    }

    /// Adds the variables that MLflow and programs for ML Lab read, unless the user has set them. MLflow gets no token
    /// if the user has chosen a tracking server.
    pub(crate) fn add_variables(&self, job: JobId, project: &str, env: &mut BTreeMap<String, String>) {
        if let Some(gateway) = *spawn::lock(&self.gateway) {
            env.insert("FNODE_OPENAI_URL".to_owned(), format!("http://{gateway}/v1"));
        }
        let token = self.of_job(job);
        let (uri, token) = (self.uri.as_str(), token.as_str());
        let mlflow =
            (!env.contains_key(URI_VARIABLE)).then_some([(URI_VARIABLE, uri), ("MLFLOW_TRACKING_TOKEN", token)]);
        let lab =
            [("LAB_PROJECT", project), ("LAB_ENDPOINT", uri), ("LAB_API_ENDPOINT", uri), ("LAB_API_TOKEN", token)];
        for (name, value) in mlflow.into_iter().flatten().chain(lab) {
            env.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        }
    }

    /// Whether a job reaches the API of this node on this port.
    pub(crate) fn is_api_port(&self, port: u16) -> bool {
        self.uri.ends_with(&format!(":{port}"))
    }

    pub(crate) fn is_gateway_port(&self, port: u16) -> bool {
        spawn::lock(&self.gateway).is_some_and(|gateway| gateway.port() == port)
    }

    /// The secret by which the shell of `job` knows this node.
    pub(crate) fn shell_key(&self, job: JobId) -> String {
        self.sign(&format!("shell {job}")).to_hex().to_string()
    }

    pub(crate) fn share_key(&self, attempt: proto::AttemptId) -> String {
        self.sign(&format!("share {}", attempt.file_name())).to_hex().to_string()
    }

    fn sign(&self, job: &str) -> blake3::Hash {
        blake3::keyed_hash(&self.key, job.as_bytes())
    }

    /// Appends a signature to the note of an attempt. It is valid for the whole group, because the jobs of an array
    /// reuse each other's directories.
    pub(crate) fn sign_note(&self, group: GroupId, mut note: Vec<u8>) -> Vec<u8> {
        let signature = self.signature_of_note(group, &note);
        note.extend_from_slice(signature.as_bytes());
        note
    }

    /// The note without its signature. `None` if this node has not written it for `group`.
    pub(crate) fn verify_note<'a>(&self, group: GroupId, signed: &'a [u8]) -> Option<&'a [u8]> {
        let (note, signature) = signed.split_last_chunk::<{ blake3::OUT_LEN }>()?;
        (self.signature_of_note(group, note) == *signature).then_some(note)
    }

    fn signature_of_note(&self, group: GroupId, note: &[u8]) -> blake3::Hash {
        blake3::Hasher::new_keyed(&self.note_key).update(&group.0).update(note).finalize()
    }
}

impl Jobs {
    /// Sets the address at which new jobs find the services.
    pub fn set_gateway(&self, addr: SocketAddr) {
        *spawn::lock(&self.programs.tokens.gateway) = Some(addr);
    }

    /// The job to which this node has given `token`. `None` if it is not the token of a job.
    pub async fn origin_of_token(&self, token: &str) -> Option<ProcessOrigin> {
        let (job, signature) = token.split_once('.')?;
        // Hashes are compared in constant time.
        if blake3::Hash::from_hex(signature).ok()? != self.programs.tokens.sign(job) {
            return None;
        }
        let job: JobId = job.parse().ok()?;
        Some(self.processes.wait_for(|| self.running().into_iter().find(|run| run.attempt.job == job)).await)
    }

    /// Whether programs of the account `uid` may use the token of `job`. A token alone is not enough, because a job
    /// that prints its variables shows it to everybody who can read the log.
    pub async fn may_use_token_of(self: &Arc<Self>, job: &RunningJob, uid: u32) -> bool {
        if uid == 0 || uid == rustix::process::getuid().as_raw() {
            return true;
        }
        let (jobs, name) = (self.clone(), job.user.clone());
        let user = spawn::blocking(move || jobs.accounts.of(&name)).await;
        user.ok().flatten().is_some_and(|user| user.account.uid == uid)
    }

    /// Whether a job runs under `uid`, which is not the account of the node. This looks at no process.
    pub async fn has_job_under(self: &Arc<Self>, uid: u32) -> bool {
        let (jobs, running) = (self.clone(), self.running());
        let is_under = move |run: &crate::jobs::LocalAttempt| {
            jobs.accounts.of(&run.spec.user).is_some_and(|user| user.account.uid == uid)
        };
        spawn::blocking(move || running.iter().any(is_under)).await.unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_is_valid_only_unchanged_and_for_its_group_and_its_node() {
        let of_node = |key: &[u8]| JobTokens::new(SocketAddr::from(([127, 0, 0, 1], 1)), key);
        let (tokens, group) = (of_node(b"a"), GroupId([1; 16]));
        let mut signed = tokens.sign_note(group, b"ada".to_vec());
        assert_eq!(tokens.verify_note(group, &signed), Some(&b"ada"[..]));
        assert_eq!(tokens.verify_note(GroupId([2; 16]), &signed), None);
        assert_eq!(of_node(b"b").verify_note(group, &signed), None);
        assert_eq!(tokens.verify_note(group, b"ada"), None);
        signed[0] = b'i';
        assert_eq!(tokens.verify_note(group, &signed), None);
    }
}
