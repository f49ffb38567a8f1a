//! Asks the Hugging Face Hub before a hit whether the branches that the origin has used are still at the same commits.
//! `node/sdk/_fnode_network.py` has recorded them with the same requests.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::time::Duration;

use proto::private::shell::Variables;
use proto::reuse::trace::HubAnswer;
use proto::{GroupSpec, JobId};

use crate::jobs::Jobs;
use crate::jobs::accounts::with_rights_of;
use crate::jobs::environments::installed::home_of;

const USUAL_ENDPOINT: &str = "https://huggingface.co";
const ANSWER_MAX: Duration = Duration::from_secs(10);
const REDIRECTS_MAX: usize = 3;
const TOKEN_BYTES_MAX: u64 = 4_096;

/// What the Hub has answered for the jobs of one group, by URL.
#[derive(Default)]
pub(super) struct HubSurvey(BTreeMap<String, Result<String, String>>);

impl HubSurvey {
    /// Why a job of `spec` with this `shell` could get other files from the Hub than the earlier `job` has got.
    pub(super) async fn change(
        &mut self,
        jobs: &Jobs,
        (spec, shell): (&GroupSpec, &Variables),
        job: JobId,
        answers: impl IntoIterator<Item = HubAnswer>,
    ) -> Option<String> {
        let variable =
            |name: &str| [&spec.env, shell, &jobs.programs.variables].into_iter().find_map(|it| it.get(name));
        let endpoint = variable("HF_ENDPOINT").map_or(USUAL_ENDPOINT, |url| url.trim_end_matches('/'));
        for HubAnswer { url, commit } in answers {
            // The token goes only where the new job would send it.
            let Some(route) = url.strip_prefix(endpoint).filter(|route| route.starts_with('/')) else {
                return Some(format!("job {job} has asked another Hub"));
            };
            if !self.0.contains_key(route) {
                let token = variable("HF_TOKEN").cloned().or_else(|| stored_token(jobs, spec, variable("HF_HOME")));
                self.0.insert(route.to_owned(), ask(endpoint, route, token.as_deref()).await);
            }
            let name = route.trim_start_matches("/api/models").trim_start_matches('/');
            let name = name.split("/resolve/").next().and_then(|name| name.split("/revision/").next()).unwrap_or(name);
            match &self.0[route] {
                Ok(now) if *now == commit => {}
                Ok(_) => return Some(format!("{name} has another commit on the Hub than job {job} has got")),
                Err(why) => {
                    return Some(format!("the Hub does not say whether {name} has changed since job {job} ({why})"));
                }
            }
        }
        None
    }
}

/// The token of `hf auth login`, if this node has the user's home. Without it, a private repository is a miss. Blocks.
fn stored_token(jobs: &Jobs, spec: &GroupSpec, folder: Option<&String>) -> Option<String> {
    let folder = folder.map(Into::into).or_else(|| Some(home_of(jobs, &spec.user)?.join(".cache/huggingface")))?;
    let read = || {
        let mut text = String::new();
        job_files::open(&folder.join("token"), rustix::fs::OFlags::RDONLY, 0)?
            .take(TOKEN_BYTES_MAX)
            .read_to_string(&mut text)?;
        Ok::<_, std::io::Error>(text)
    };
    let text = with_rights_of(jobs.accounts.of(&spec.user).as_ref(), read).ok()?.ok()?;
    Some(text.trim().to_owned()).filter(|token| token.starts_with("hf_"))
}

/// The commit that a route leads to now. It is empty if the Hub has no such repository or revision.
async fn ask(endpoint: &str, route: &str, token: Option<&str>) -> Result<String, String> {
    let client = objects::http::client().map_err(ToString::to_string)?;
    let (is_of_api, mut url) = (route.starts_with("/api/"), format!("{endpoint}{route}"));
    for _ in 0..REDIRECTS_MAX {
        let request = if is_of_api { client.get(&url) } else { client.head(&url) }.timeout(ANSWER_MAX);
        let request = token.into_iter().fold(request, |request, token| request.bearer_auth(token));
        let response = request.send().await.map_err(|error| objects::http::root_cause(&error))?;
        let header = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok());
        if let Some(commit) = header("x-repo-commit") {
            return Ok(commit.to_owned());
        }
        // The Hub redirects the former name of a repository.
        if let Some(path) = header("location").filter(|path| path.starts_with('/') && !path.starts_with("//")) {
            url = response.url().join(path).map_err(|error| error.to_string())?.into();
            continue;
        }
        let status = response.status();
        if [401, 403, 404].contains(&status.as_u16()) {
            return Ok(String::new());
        }
        let body = response.bytes().await.map_err(|error| objects::http::root_cause(&error))?;
        let facts: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        return facts["sha"].as_str().map(str::to_owned).ok_or_else(|| format!("its answer is {status}"));
    }
    Err("it redirects too often".to_owned())
}
