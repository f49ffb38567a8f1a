//! Gives a job its models from the Hub as a cache of the Hub's client, which consists of links. In Python,
//! `foundations._versions.hub` then keeps all other repositories working as usual.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use api::version::hub::{HubCopy, MAIN};
use proto::model::job::StartFailure;

use super::layout::temporary_dir;
use crate::error::{NodeError, system};
use crate::jobs::{Jobs, LocalAttempt};
use crate::versions::Polled;

const CACHE_VARIABLE: &str = "FNODE_HUB_CACHE";
const USUAL_VARIABLE: &str = "FNODE_USUAL_HUB_CACHE";

/// Makes the cache from inputs that are already on this node. Returns the variable that names it.
pub(crate) async fn make_cache(jobs: &Jobs, run: &LocalAttempt) -> Result<Option<(String, String)>, StartFailure> {
    if !run.spec.requirement.flags.uses_hub {
        return Ok(None);
    }
    let models = models(jobs, run).await.map_err(|error| StartFailure::System(error.to_string()))?;
    if models.is_empty() {
        return Err(StartFailure::System("the record of its model from the Hub is gone; submit a new job".to_owned()));
    }
    let cache = temporary_dir(&run.context.home, run.attempt).join(".hub");
    fill(&cache, models).map_err(|error| system(&error))?;
    Ok(Some((CACHE_VARIABLE.to_owned(), cache.display().to_string())))
}

async fn models(jobs: &Jobs, run: &LocalAttempt) -> Result<Vec<(HubCopy, PathBuf)>, NodeError> {
    let (mut inputs, mut models) = (proto::version::inputs(&run.spec), Vec::new());
    inputs.retain(|input| input.kind == proto::version::AssetKind::Model);
    // The job can arrive before the documents that another node has written about its models.
    if inputs.iter().any(|input| jobs.versions.hub_origins(input).is_ok_and(|all| all.is_empty())) {
        run.replication.catch_up().await?;
    }
    // Of two revisions, the plain name means the one without a path of its own.
    inputs.sort_by_key(|input| !input.path.starts_with("models/"));
    for input in inputs {
        let mut origins = jobs.versions.hub_origins(&input)?;
        origins.sort_by_key(|copy| std::cmp::Reverse(copy.unix_ms));
        for copy in origins {
            let files = loop {
                if let Polled::Done(files) = jobs.versions.open(&input, Duration::from_secs(60)).await? {
                    break files;
                }
            };
            models.push((copy, files));
        }
    }
    Ok(models)
}

fn fill(cache: &Path, models: Vec<(HubCopy, PathBuf)>) -> io::Result<()> {
    let folder = |copy: &HubCopy| cache.join(format!("models--{}", copy.repository.replace('/', "--")));
    let mut references = BTreeMap::new();
    for (copy, files) in &models {
        link_all(files, &folder(copy).join("snapshots").join(&copy.commit))?;
        fs::write(folder(copy).join(".facts"), proto::version::to_text(&copy.facts))?;
        // Code that names no revision gets that of the job.
        for revision in [MAIN, &copy.revision] {
            references.entry(folder(copy).join("refs").join(revision)).or_insert(&copy.commit);
        }
    }
    for (path, commit) in &references {
        // A tag `a` and a branch `a/b` cannot both be files.
        if !path.ancestors().skip(1).any(|above| references.contains_key(above)) {
            fs::create_dir_all(path.parent().unwrap_or(cache))?;
            fs::write(path, commit)?;
        }
    }
    Ok(())
}

fn link_all(from: &Path, to: &Path) -> io::Result<()> {
    if to.is_symlink() {
        return Ok(());
    }
    if !from.symlink_metadata()?.is_dir() {
        return std::os::unix::fs::symlink(from, to);
    }
    fs::create_dir_all(to)?;
    fs::read_dir(from)?.try_for_each(|entry| entry.and_then(|it| link_all(&it.path(), &to.join(it.file_name()))))
}

/// Directs the Hub's client to the cache of the job, if it has one.
pub(crate) fn add_variables(env: &mut BTreeMap<String, String>) {
    let Some(cache) = env.get(CACHE_VARIABLE).cloned() else { return };
    let usual = env.insert("HF_HUB_CACHE".to_owned(), cache);
    env.extend(usual.map(|usual| (USUAL_VARIABLE.to_owned(), usual)));
    // A server for warm starts gets only this one of our variables.
    env.insert("FNODE_WARM_HUB".to_owned(), "1".to_owned());
    // A client that is online would follow a branch that has moved. The spelling tells this value from a user's.
    env.entry("HF_HUB_OFFLINE".to_owned()).or_insert_with(|| "Yes".to_owned());
}

/// Names the usual cache again, which a container may not have.
pub(crate) fn remove_variables(env: &mut BTreeMap<String, String>) {
    if env.contains_key(CACHE_VARIABLE) {
        match env.remove(USUAL_VARIABLE) {
            Some(usual) => env.insert("HF_HUB_CACHE".to_owned(), usual),
            None => env.remove("HF_HUB_CACHE"),
        };
    }
}
