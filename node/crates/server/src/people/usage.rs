//! What users and projects use, for their quotas.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::people::UsageInfo;
use daemon::{NodeError, NodeHandle};
use proto::people::{Holder, Ledger, Refusal};
use proto::version::AssetKind;
use tokio::sync::Mutex;

use crate::error::{ApiError, blocking};

/// If reading all versions takes longer than this, the result is shown for a minute. Quotas always use new numbers.
const SLOW: Duration = Duration::from_millis(500);
const SHOWN_FOR: Duration = Duration::from_secs(60);

static SHOWN: Mutex<Option<(Instant, Arc<Stored>)>> = Mutex::const_new(None);

/// The size of all versions of datasets and models, by the user who added them and by project.
#[derive(Default)]
struct Stored {
    users: BTreeMap<String, u64>,
    projects: BTreeMap<String, u64>,
}

impl Stored {
    async fn read(node: &NodeHandle) -> Result<Self, ApiError> {
        let node = node.clone();
        blocking(move || {
            let (mut stored, versions) = (Self::default(), node.versions());
            for kind in AssetKind::ALL {
                for (name, asset) in versions.assets(kind)? {
                    for version in versions.history(kind, &name)?.versions() {
                        stored.add(&version.user, &asset.project, version.total_bytes);
                    }
                }
            }
            for (user, project, bytes) in crate::mlflow::registered_sizes(&node)? {
                stored.add(&user, &project, bytes);
            }
            Ok::<_, NodeError>(stored)
        })
        .await
    }

    fn add(&mut self, user: &str, project: &str, bytes: u64) {
        for (all, name) in [(&mut self.users, user), (&mut self.projects, project)] {
            let sum = all.entry(name.to_owned()).or_default();
            *sum = sum.saturating_add(bytes);
        }
    }

    fn of(&self, holder: &Holder) -> u64 {
        let bytes = match holder {
            Holder::User(name) => self.users.get(name),
            Holder::Project(name) => self.projects.get(name),
        };
        bytes.copied().unwrap_or(0)
    }
}

pub(super) struct AllUsage {
    ledger: Ledger,
    stored: Arc<Stored>,
}

impl AllUsage {
    pub(super) async fn read(node: &NodeHandle) -> Result<Self, ApiError> {
        let (ledger, mut shown) = (node.ledger().await?, SHOWN.lock().await);
        if let Some((_, stored)) = shown.as_ref().filter(|(read_at, _)| read_at.elapsed() < SHOWN_FOR) {
            return Ok(Self { ledger, stored: stored.clone() });
        }
        let (began, stored) = (Instant::now(), Arc::new(Stored::read(node).await?));
        *shown = (began.elapsed() > SLOW).then(|| (Instant::now(), stored.clone()));
        Ok(Self { ledger, stored })
    }

    /// The users who have unfinished jobs or data.
    pub(super) fn users(&self) -> impl Iterator<Item = &String> {
        self.ledger.users.keys().chain(self.stored.users.keys())
    }

    pub(super) fn of(&self, holder: &Holder) -> UsageInfo {
        let jobs = self.ledger.of(holder);
        UsageInfo {
            cpu_milli: jobs.cpu_milli,
            gpus: jobs.gpus,
            queued: jobs.queued,
            stored_bytes: self.stored.of(holder),
        }
    }
}

/// Fails if a new version of this size exceeds a quota.
pub(crate) async fn check_storage(node: &NodeHandle, user: &str, project: &str, bytes: u64) -> Result<(), ApiError> {
    let policy = node.policy()?;
    if policy.quotas_of(user, project).iter().all(|(_, quota)| quota.stored_bytes.is_none()) {
        return Ok(());
    }
    let stored = Stored::read(node).await?;
    Ok(policy.check_storage((user, project), bytes, |holder| stored.of(holder)).map_err(Refusal::Quota)?)
}
