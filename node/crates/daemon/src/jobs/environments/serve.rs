//! Answers the questions of other nodes about environments: describes them, packs them, and builds them on request.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use exec::environment::{EnvironmentError, EnvironmentNeeds, EnvironmentRequest, Origin, Sharing, platform};
use proto::ContentId;
use proto::cluster::message::Accepting;
use proto::model::codec;

use super::{read_requirements, request, sharing};
use crate::bundle::read_manifest;
use crate::jobs::Jobs;
use crate::peer_messages::environments::{
    BuildOrder, EnvironmentAnswer, EnvironmentQuestion, PROJECT_MARK, StoredEnvironment, WISHES_MARK,
};
use crate::spawn;

/// Maximum number of environments in a list. More do not fit into a message.
const LISTED_MAX: usize = 400;
/// Maximum number of manifests that are remembered.
const PACKED_MAX: usize = 64;

pub(crate) async fn respond(jobs: &Arc<Jobs>, question: EnvironmentQuestion) -> EnvironmentAnswer {
    let is_work = matches!(question, EnvironmentQuestion::Pack(_) | EnvironmentQuestion::Build(..));
    let turn = is_work.then(|| jobs.transfers.served.try_acquire());
    let answer = match question {
        EnvironmentQuestion::List | EnvironmentQuestion::Packages(_) => Ok(describe(jobs, question).await),
        _ if !jobs.transfers.is_enabled => Err("it does not share environments".to_owned()),
        _ if matches!(turn, Some(Err(_))) => Ok(EnvironmentAnswer::Busy),
        EnvironmentQuestion::Offer(needs) => offer(jobs, needs).await,
        EnvironmentQuestion::Pack(key) => pack(jobs, key).await,
        EnvironmentQuestion::Build(needs, order) => build(jobs, needs, order).await,
    };
    answer.unwrap_or_else(EnvironmentAnswer::Unable)
}

/// Answers the questions that a node also asks itself.
pub(super) async fn describe(jobs: &Arc<Jobs>, question: EnvironmentQuestion) -> EnvironmentAnswer {
    let answer = on_disk(jobs, move |jobs| match question {
        EnvironmentQuestion::Packages(key) => {
            let lines = super::installed::answer(jobs, &key).unwrap_or_else(|| jobs.environments.packages(&key));
            Ok(EnvironmentAnswer::Packages(lines))
        }
        _ => Ok(EnvironmentAnswer::List(stored(jobs).take(LISTED_MAX).collect())),
    });
    answer.await.unwrap_or_else(EnvironmentAnswer::Unable)
}

/// Runs `work` on a thread where it may block.
async fn on_disk<T: Send + 'static>(
    jobs: &Arc<Jobs>,
    work: impl FnOnce(&Jobs) -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let jobs = jobs.clone();
    let done = spawn::blocking(move || work(&jobs)).await;
    done.map_err(|_| "it is shutting down".to_owned())?.map_err(|error| error.to_string())
}

/// The environments of this node, the most recently used first. Blocks.
fn stored(jobs: &Jobs) -> impl Iterator<Item = StoredEnvironment> {
    jobs.environments.list().into_iter().rev().map(move |listed| {
        let mut origin = jobs.environments.origin(&listed.id).unwrap_or_else(|| {
            let obstacle = "an earlier version of fnode has built it".to_owned();
            Origin { id: listed.id.clone(), tool: listed.tool.clone(), obstacle, ..Origin::default() }
        });
        if !jobs.transfers.is_enabled {
            origin.obstacle = format!("the node runs with {}=0", super::SWITCH);
        }
        let (bytes, built_unix_s, used_unix_s) = (listed.bytes, listed.built_unix_s, listed.used_unix_s);
        StoredEnvironment { key: listed.id, python: listed.python, bytes, built_unix_s, used_unix_s, origin }
    })
}

async fn offer(jobs: &Arc<Jobs>, needs: EnvironmentNeeds) -> Result<EnvironmentAnswer, String> {
    let may_build = may_build(jobs, &needs).await;
    on_disk(jobs, move |jobs| {
        let suitable = stored(jobs).filter(|stored| needs.accepts(&stored.origin));
        let best = suitable.min_by_key(|stored| stored.origin.indexes != needs.indexes);
        let is_able =
            may_build && jobs.environments.interpreter(&needs.python, jobs.accounts.of(&needs.user).is_some()).is_ok();
        Ok(EnvironmentAnswer::Offer {
            stored: best.map(Box::new),
            index: is_able.then(|| jobs.environments.index_state()),
        })
    })
    .await
}

/// Packages execute code while they are installed, so only a node that accepts jobs builds for others.
async fn may_build(jobs: &Jobs, needs: &EnvironmentNeeds) -> bool {
    needs.platform == platform()
        && needs.trusts(jobs.owner(&needs.user).as_deref())
        && jobs
            .context
            .event_loop
            .view()
            .await
            .is_ok_and(|view| view.nodes.get(&view.me).is_some_and(|me| me.accepting() == Accepting::Yes))
}

async fn pack(jobs: &Arc<Jobs>, key: String) -> Result<EnvironmentAnswer, String> {
    let mut packed = jobs.transfers.packed.lock().await;
    jobs.transfers.note();
    let (place, known) = (jobs.environments.place(&key), packed.clone());
    let (name, manifest) = on_disk(jobs, move |jobs| {
        let found = stored(jobs).find(|stored| stored.key == key && stored.origin.obstacle.is_empty());
        let name = (key, found.ok_or_else(|| io::Error::other("it has no such environment"))?.built_unix_s);
        let manifest = match known.get(&name).filter(|&&manifest| renew(jobs, manifest)) {
            Some(&manifest) => manifest,
            None => store_files(jobs, &name.0)?,
        };
        Ok((name, manifest))
    })
    .await?;
    if packed.len() >= PACKED_MAX {
        packed.clear();
    }
    packed.insert(name, manifest);
    Ok(EnvironmentAnswer::Packed { manifest, place })
}

/// Whether all blobs of a manifest are still there. They then count as just used, so that they stay for a while.
fn renew(jobs: &Jobs, manifest: ContentId) -> bool {
    let blobs = &jobs.context.blobs;
    read_manifest(blobs, manifest).is_ok_and(|files| files.contents().all(|(id, size)| blobs.renew(id, size)))
}

fn store_files(jobs: &Jobs, key: &str) -> io::Result<ContentId> {
    let blobs = &jobs.context.blobs;
    let files = jobs.environments.pack(key, |path: &Path| blobs.put_file_of_job(path).map_err(io::Error::other))?;
    if !blobs::is_small_enough(&files) {
        return Err(io::Error::other("the environment has too many files"));
    }
    blobs.put_bytes(&codec::encode(&files)).map_err(io::Error::other)
}

/// Builds an environment as for a job of the same user on this node.
async fn build(jobs: &Arc<Jobs>, needs: EnvironmentNeeds, order: BuildOrder) -> Result<EnvironmentAnswer, String> {
    if !may_build(jobs, &needs).await {
        return Err("it accepts no jobs".to_owned());
    }
    let built = tokio::select! {
        biased;
        () = jobs.environments.needs_help() => return Err("it cannot download them either".to_owned()),
        built = install(jobs, &needs, order) => built?,
    };
    match built {
        Ok(()) => offer(jobs, needs).await,
        Err(error) if error.is_transient() || error.is_offline() => Err(error.to_string()),
        Err(EnvironmentError::Build { tail, .. }) => Ok(EnvironmentAnswer::Failed(tail)),
        Err(error) => Ok(EnvironmentAnswer::Failed(error.to_string())),
    }
}

async fn install(
    jobs: &Arc<Jobs>,
    needs: &EnvironmentNeeds,
    order: BuildOrder,
) -> Result<Result<(), EnvironmentError>, String> {
    let providers = jobs.context.event_loop.providers().await.map_err(|error| error.to_string())?;
    let files =
        jobs.context.blob_link.fetch_bundle(order.bundle, &providers).await.map_err(|error| error.to_string())?;
    let is_project = order.path.starts_with(PROJECT_MARK);
    let (path, wishes) = order.path.split_once(WISHES_MARK).unwrap_or((&order.path, "{}"));
    let wishes: exec::environment::BuildWishes =
        serde_json::from_str(wishes).map_err(|_| "its release is too old for this job".to_owned())?;
    let list = wishes.list.clone();
    let (user, path) = (needs.user.clone(), path.trim_start_matches(PROJECT_MARK).to_owned());
    let (directory, wanted) = on_disk(jobs, move |jobs| {
        let directory = tempfile::tempdir_in(jobs.context.blobs.temp_dir())?;
        let project = directory.path().join("project");
        jobs.context.blobs.unpack(&files, &project).map_err(io::Error::other)?;
        let bytes = if list.is_empty() { read_requirements(&project, &path)? } else { list.into_bytes() };
        let wanted = request(jobs, &user, &path, bytes, &project);
        Ok((directory, wanted))
    })
    .await?;
    let wanted =
        EnvironmentRequest { python: needs.python.clone(), is_layered: order.is_layered, is_project, wishes, ..wanted };
    let sharing = Sharing { below: Some(needs.below.clone()), ..sharing(jobs, &needs.user, Some(order)).await };
    let built = jobs.environments.ensure_shared(&wanted, &directory.path().join("log"), Duration::ZERO, sharing).await;
    spawn::blocking(move || drop(directory));
    Ok(built.map(drop))
}
