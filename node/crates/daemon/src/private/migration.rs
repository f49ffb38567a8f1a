//! Gives the secrets that belonged to a node, up to the release 0.6.0, to the users who could use them. These are the
//! owner of that node, and the users for whom the owner has submitted jobs with the secret.
//!
//! Such a secret is a file `secrets/NAME`. From 0.3.0 on, it also has a document and copies.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use local::home::Home;
use local::private_files::write_private;
use proto::history::event::Event;
use proto::private::secret::{NamedSecret, SecretKey, SecretOwner};
use proto::{ContentId, NodeId};
use store::Store;

use super::PrivateValues;
use crate::context::Context;
use crate::error::{NodeError, blocking};
use crate::records::for_each_group;
use crate::secrets::Secrets;

impl PrivateValues {
    /// Migrates the secrets of this node, and those of removed nodes. The caller has caught up, and holds `changing`.
    pub(super) async fn migrate(&self) -> Result<(), NodeError> {
        let context = self.context.clone();
        let (events, files) = blocking(move || plan(&context)).await?;
        if !events.is_empty() {
            self.context.event_loop.write_all(events).await?;
        }
        files.iter().for_each(|file| job_files::remove_or_log(file));
        Ok(())
    }
}

/// Restores a secret of a node from a backup, which has one value for each name. The restored node migrates it.
pub(crate) fn restore_secret_of_node(home: &Home, name: &str, value: &[u8]) -> io::Result<()> {
    std::fs::create_dir_all(home.secrets())?;
    write_private(&home.secrets().join(name), value)
}

/// The events to write, and the files that are needless afterwards. Blocks.
fn plan(context: &Context) -> Result<(Vec<Event>, Vec<PathBuf>), NodeError> {
    let (store, me, owner) = (&context.store, context.me, local::accounts::own_name());
    let all = NamedSecret::all(store)?;
    let mut old: Vec<NamedSecret> = all.iter().filter(|it| it.key.owner == SecretOwner::Node).cloned().collect();
    let files = old_files(&context.home);
    if old.is_empty() && files.is_empty() {
        return Ok(Default::default());
    }
    for (variable, path) in &files {
        let key = SecretKey { variable: variable.clone(), owner: SecretOwner::Node };
        if let Some(id) = import(context, &key, path, &old)? {
            old.retain(|it| it.node != me || it.key != key);
            old.push(NamedSecret { node: me, key, id });
        }
    }
    let removed: BTreeSet<NodeId> = store.nodes()?.into_iter().filter(|it| it.1.removed).map(|it| it.0).collect();
    old.retain(|it| it.node == me || removed.contains(&it.node));
    // The value of this node had precedence over that of a removed one.
    old.sort_by_key(|it| it.node != me);
    let mut taken: BTreeSet<SecretKey> = all.into_iter().map(|it| it.key).collect();
    let mut events = Vec::new();
    for secret in &old {
        let is_own = secret.node == me;
        let mut users = users_of(store, secret)?;
        if is_own || users.is_empty() {
            users.insert(owner.to_owned());
        }
        // After a restore, the file of this node has the value of the only node that had such a secret.
        let namesakes: Vec<&NamedSecret> = old.iter().filter(|it| it.key == secret.key && it.node != me).collect();
        if let [former] = namesakes[..]
            && is_own
            && Secrets::of(&context.home).copy(former.id).is_none()
            && store.nodes()?.iter().all(|(node, record)| *node == me || record.removed)
        {
            users.extend(users_of(store, former)?);
        }
        for user in users {
            let key = SecretKey::of_user(&user, &secret.key.variable);
            // On their own node, an owner got this value and not a personal one.
            if taken.insert(key.clone()) || (is_own && user == owner) {
                events.push(key.event(me, Some(secret.id)));
            }
        }
        events.push(secret.removal());
    }
    Ok((events, files.into_iter().map(|(_, path)| path).collect()))
}

fn old_files(home: &Home) -> Vec<(String, PathBuf)> {
    let entries = std::fs::read_dir(home.secrets()).into_iter().flatten().flatten();
    let named = entries.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())));
    named.filter(|(name, _)| name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')).collect()
}

/// Gives the value in a file an id, unless the log knows better. That is so if the node has started from an older image
/// of its disk, or has ended during an earlier migration. Blocks.
fn import(
    context: &Context,
    key: &SecretKey,
    path: &Path,
    old: &[NamedSecret],
) -> Result<Option<ContentId>, NodeError> {
    let failed = |error| NodeError::Unavailable(format!("cannot migrate the secret in {}: {error}", path.display()));
    let (copies, value) = (Secrets::of(&context.home), std::fs::read(path).map_err(failed)?);
    let record = key.event(context.me, None).changed_record();
    let was_named = record.map(|record| context.store.record(&record)).transpose()?.flatten().is_some();
    let is_named = old.iter().any(|it| it.node == context.me && it.key == *key);
    // Each value that the log has ever named has a copy, so a value without a copy is new.
    let has_copy = copies.ids().into_iter().any(|id| copies.copy(id).is_some_and(|copy| copy == value));
    if was_named && (has_copy || !is_named) {
        return Ok(None);
    }
    let id = ContentId(rand::random());
    copies.store_copy(id, &value).map_err(failed)?;
    Ok(Some(id))
}

/// The users of the jobs that were submitted with a secret on its node. Blocks.
fn users_of(store: &Store, secret: &NamedSecret) -> Result<BTreeSet<String>, NodeError> {
    let mut users = BTreeSet::new();
    for_each_group(store, false, |_, group| {
        if let Some(job) = group.submitted.as_ref().filter(|it| it.spec.secrets.contains(&secret.key.variable))
            && *job.spec.origin.submitted_on.first().unwrap_or(&job.position.log.author) == secret.node
        {
            users.insert(job.spec.user.clone());
        }
        Ok(())
    })?;
    Ok(users)
}
