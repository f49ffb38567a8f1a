//! Finds a model in a backup for `fnode restore --model`, with the same rules as in the registry of a running node.

use daemon::NodeError;
use daemon::backup::{BackupItem, OpenBackup};
use proto::history::record::{Record, RecordKey};
use proto::version::{AssetKind, Reference};

use super::catalog::{LABEL_PREFIX, label};
use super::documents::job_id;
use super::error::{Error, not_found};
use super::model_files::{earlier_attempts, files_at, locate};
use super::registry::{self, Model};

/// `text` is a reference such as `net@v2`, or an address of MLflow. A name of `fnode model add` hides a registered one.
///
/// # Errors
/// [`NodeError`].
pub async fn find_model_in_backup(backup: &OpenBackup<'_>, text: &str) -> Result<BackupItem, NodeError> {
    let own = backup.names(AssetKind::Model)?;
    let is_own = match Reference::parse(AssetKind::Model, text) {
        Ok(reference) => !backup.series(AssetKind::Model, &reference.name)?.is_empty(),
        Err(_) => false,
    };
    if is_own && !text.contains(&format!("@{LABEL_PREFIX}")) {
        return backup.find_version(AssetKind::Model, text);
    }
    let registered = registry::all(backup)?;
    let Some(address) = address_of(text, &registered) else {
        let names = registered.iter().map(|model| model.full_name().to_string());
        return Err(backup.unknown(&format!("model {text:?}"), own.into_iter().chain(names)));
    };
    let missing = |why: &str| backup.unknown(&format!("model {text:?}: {}", why.trim_end_matches('.')), []);
    let (name, number, run, path) =
        locate(backup, &address, |name| only_one(&registered, name)).map_err(|Error(_, why)| missing(&why))?;
    let record = job_id(&run).map(|id| backup.store.record(&RecordKey::Job(id))).transpose()?;
    let Some(Record::Job(mut job)) = record.flatten() else { return Err(missing("there is no such run")) };
    daemon::add_lent(&backup.store, &mut job)?;
    loop {
        if let Some(files) = files_at(backup, &backup.artifacts(&job).await?, &path) {
            let name = number.map_or(address, |number| format!("{name}@{}", label(number)));
            return Ok(BackupItem::new(format!("model {name}"), files));
        }
        job = earlier_attempts(job).ok_or_else(|| missing("the run has no such directory"))?;
    }
}

/// A restore happens in no project, so a bare name may be in any.
fn is_meant(model: &Model, text: &str) -> bool {
    let written = registry::parse(text);
    model.name == written.name && written.project.is_none_or(|project| project == model.full_name().project)
}

fn only_one(registered: &[Model], text: &str) -> Result<Model, Error> {
    match Vec::from_iter(registered.iter().filter(|model| is_meant(model, text)))[..] {
        [] => Err(not_found(format!("Registered Model with name={text} not found"))),
        [model] => Ok(model.clone()),
        _ => Err(not_found(format!("several projects have this name, so write PROJECT/{text}"))),
    }
}

fn address_of(text: &str, registered: &[Model]) -> Option<String> {
    let rest = text.strip_prefix("models:/").unwrap_or(text);
    let mut readings = [(rest, "latest")].into_iter().chain(rest.rsplit_once('@'));
    match readings.find(|(name, _)| registered.iter().any(|model| is_meant(model, name))) {
        Some((name, which)) => {
            let number = which.strip_prefix(LABEL_PREFIX).or_else(|| which.strip_prefix('v'));
            Some(format!("models:/{name}/{}", number.filter(|it| it.parse::<u64>().is_ok()).unwrap_or(which)))
        }
        None => (rest != text || text.starts_with("runs:/")).then(|| text.to_owned()),
    }
}
