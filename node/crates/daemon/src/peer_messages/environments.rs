//! What nodes ask each other about Python environments. `jobs/environments` sends and answers these requests.

use exec::environment::{EnvironmentNeeds, IndexState, Origin};
use proto::ContentId;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum EnvironmentQuestion {
    List,
    /// The packages of the environment with this key.
    Packages(String),
    /// Whether the node has such an environment, or could build it.
    Offer(EnvironmentNeeds),
    /// Store the files of the environment with this key as blobs. The answer comes when that is done.
    Pack(String),
    /// Build such an environment. The answer is an offer, and comes when that is done.
    Build(EnvironmentNeeds, BuildOrder),
}

/// Stands before the path in a [`BuildOrder`] if the job installs its project.
pub(crate) const PROJECT_MARK: &str = "project:";
/// Stands between the path and the `BuildWishes` of the job, if it has any.
pub(crate) const WISHES_MARK: char = '\0';

/// Where the requirements of a job are.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BuildOrder {
    pub(crate) bundle: ContentId,
    pub(crate) path: String,
    pub(crate) is_layered: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum EnvironmentAnswer {
    List(Vec<StoredEnvironment>),
    Packages(Vec<String>),
    Offer {
        stored: Option<Box<StoredEnvironment>>,
        /// `None` if the node would not build it.
        index: Option<IndexState>,
    },
    Packed {
        manifest: ContentId,
        /// The directory of the environment, which some of its files name.
        place: String,
    },
    /// The node serves too many others. Ask again.
    Busy,
    /// The node cannot do it, for this reason. Another one may.
    Unable(String),
    /// The node reaches its index, but the requirements cannot be installed. Contains the output of the installer.
    Failed(String),
}

/// An environment on one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StoredEnvironment {
    /// Its name on that node.
    pub key: String,
    /// The full version, such as `3.11.7`.
    pub python: String,
    pub bytes: u64,
    pub built_unix_s: u64,
    pub used_unix_s: u64,
    pub origin: Origin,
}

#[cfg(test)]
mod tests {
    use fixtures::golden::{check, sections};

    use super::*;

    fn written(message: &impl Serialize) -> Vec<u8> {
        frames::encode_message(message, 1 << 10).unwrap().to_vec()
    }

    #[test]
    fn golden_environment_messages() {
        let (content, key) = (fixtures::samples::content(0xcc), || "1a".to_owned());
        let needs = EnvironmentNeeds {
            id: key(),
            glibc: (2, 28),
            owner: Some("ada".to_owned()),
            ..EnvironmentNeeds::default()
        };
        let questions = [
            EnvironmentQuestion::List,
            EnvironmentQuestion::Packages(key()),
            EnvironmentQuestion::Offer(needs.clone()),
            EnvironmentQuestion::Pack(key()),
            EnvironmentQuestion::Build(
                needs,
                BuildOrder { bundle: content, path: "uv.lock".to_owned(), is_layered: true },
            ),
        ];
        check("node.EnvironmentQuestion", &sections(&questions, written));
        let answers = [
            EnvironmentAnswer::List(vec![StoredEnvironment { key: key(), bytes: 7, ..StoredEnvironment::default() }]),
            EnvironmentAnswer::Packages(vec!["a==1".to_owned()]),
            EnvironmentAnswer::Offer { stored: None, index: Some(IndexState::Unreachable) },
            EnvironmentAnswer::Packed { manifest: content, place: "/a".to_owned() },
            EnvironmentAnswer::Busy,
            EnvironmentAnswer::Unable("paused".to_owned()),
            EnvironmentAnswer::Failed("no such package".to_owned()),
        ];
        check("node.EnvironmentAnswer", &sections(&answers, written));
    }
}
