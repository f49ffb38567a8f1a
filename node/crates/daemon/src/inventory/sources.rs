//! Where each feature names its files. A new feature with files adds a function here, and nothing else.

use std::collections::{BTreeMap, BTreeSet};

use proto::history::record::{Record, RecordKey};
use proto::image::{IMAGES, StoredImage};
use proto::model::ranking::placement_key;
use proto::pipeline::job_inputs;
use proto::private::secret::NamedSecret;
use proto::private::shell::ids_in;
use proto::scope::FullName;
use proto::sweep::Definition;
use proto::version::series::bare_name;
use proto::version::{AssetKind, History, PINS, Pin, collection};
use proto::workspace::{StoredWorkspace, WORKSPACES, Workspace, named};
use proto::{Collection, GroupId, JobId, Member};
use rules::keeping::{Item, ItemKind, Need, Root, of_group, of_job};
use rules::schedule::{SCHEDULES, WORK};
use rules::service::{REVISIONS, SERVICES};
use serde_json::Value;
use store::Store;

use super::{Inventory, ItemOwner, WITNESSED_ENDS};
use crate::context::unix_ms;
use crate::error::NodeError;
use crate::jobs::clients::client_runs;
use crate::jobs::prepare::needs;
use crate::records::{for_each_group, for_each_job, in_batches};

impl Inventory {
    pub(super) fn add_all(&mut self, store: &Store, now_unix_ms: u64) -> Result<(), NodeError> {
        self.add_jobs(store, &registered_runs(store)?, now_unix_ms)?;
        self.add_versions(store)?;
        self.add_workspaces(store)?;
        self.add_images_and_pins(store)?;
        self.add_cached_results(store)?;
        self.add_shells(store)?;
        self.add_secrets(store)
    }

    fn add_jobs(&mut self, store: &Store, registered: &BTreeSet<JobId>, now: u64) -> Result<(), NodeError> {
        let witnessed: BTreeMap<GroupId, u64> = WITNESSED_ENDS.by_id(store)?;
        // The groups whose outputs or checkpoints a later job still needs.
        let (mut awaited, mut visited) = (BTreeSet::new(), BTreeSet::new());
        for_each_group(store, true, |_, record| {
            let Some(spec) = record.submitted.as_ref().map(|it| &it.spec) else { return Ok(()) };
            awaited.extend(job_inputs(spec).into_iter().map(|(job, _)| job.group));
            awaited.extend(spec.options.continues.iter().flatten());
            let mut open = needs::of(spec);
            while let Some(step) = open.pop() {
                if visited.insert(step)
                    && let Some(Record::Group(earlier)) = store.record(&RecordKey::Group(step))?
                {
                    open.extend(earlier.submitted.iter().flat_map(|it| needs::of(&it.spec)));
                }
            }
            Ok(())
        })?;
        awaited.extend(visited);
        for_each_group(store, false, |group, record| {
            let Some(spec) = record.submitted.as_ref().map(|it| &it.spec) else { return Ok(()) };
            // The best trial can be in an earlier round. These have lower ids, so they come later.
            if awaited.contains(&group) {
                awaited.extend(Definition::of(spec).iter().flat_map(Definition::earlier_rounds));
            }
            let owner = self.owner(ItemOwner {
                project: spec.project.clone(),
                user: spec.user.clone(),
                ..ItemOwner::default()
            });
            let mut shared = (!record.is_finished()).then_some(Need::IN_USE);
            for_each_job(store, group, |id, job| {
                // The log says that a run of an MLflow client has ended from its start on.
                let mut run = client_runs::is_client_run(job).then(|| job.clone());
                run.iter_mut().for_each(client_runs::present);
                let is_protected = registered.contains(&id) || awaited.contains(&group);
                let Some(mut need) = Need::of_job(record, run.as_ref().unwrap_or(job), is_protected, now) else {
                    return;
                };
                need.ended_unix_ms =
                    need.ended_unix_ms.max(witnessed.get(&group).copied().filter(|&end| end <= now).unwrap_or(0));
                shared = Some(shared.map_or(need, |shared| shared.and(need)));
                self.smaller.extend(job.smaller_bundles());
                of_job(group, job, need).into_iter().for_each(|item| self.add(item, &owner, Some(id.member)));
            })?;
            self.smaller.extend(record.smaller_code().filter(|_| shared.is_some()));
            for item in shared.into_iter().flat_map(|need| of_group(group, record, need)) {
                self.add(item, &owner, Some(Member::Only));
            }
            Ok(())
        })
    }

    /// Adds an item that stays until a user removes it.
    fn add_protected(&mut self, kind: ItemKind, root: Root, bytes: u64, owner: ItemOwner) {
        let key = placement_key(if owner.series.is_empty() { &owner.name } else { &owner.series });
        let owner = self.owner(owner);
        self.add(Item { root, kind, bytes, key, need: Need::PROTECTED }, &owner, None);
    }

    fn add_versions(&mut self, store: &Store) -> Result<(), NodeError> {
        for (asset_kind, kind) in [(AssetKind::Dataset, ItemKind::Dataset), (AssetKind::Model, ItemKind::Model)] {
            for (name, asset) in self.documents(store, proto::version::assets(asset_kind))? {
                let full = FullName::new(&asset.project, bare_name(&name));
                for version in History::read(collection(asset_kind, &name).all(store)?).versions() {
                    let (project, user, series) =
                        (asset.project.clone(), version.user.clone(), collection(asset_kind, &name).name().to_owned());
                    let owner = ItemOwner { project, user, name: format!("{full}@{}", version.label), series };
                    self.add_protected(kind, Root::manifest(version.manifest), version.total_bytes, owner);
                }
            }
        }
        Ok(())
    }

    fn add_workspaces(&mut self, store: &Store) -> Result<(), NodeError> {
        self.documents(store, WORKSPACES)?;
        for it in named(store)? {
            let documents = proto::workspace::collection(it.workspace.id).all(store)?;
            let stored = StoredWorkspace::new(it.name, it.workspace, documents);
            let Workspace { id, project, user, .. } = stored.workspace.clone();
            let owner = ItemOwner {
                project,
                user,
                name: stored.name.clone(),
                series: proto::workspace::collection(id).name().to_owned(),
            };
            for manifest in stored.manifests() {
                let mut saves = stored.history.sessions().iter().flat_map(|session| &session.saves);
                let bytes = saves.find(|save| save.manifest == manifest).map_or(0, |save| save.bytes);
                self.add_protected(ItemKind::Workspace, Root::manifest(manifest), bytes, owner.clone());
            }
        }
        Ok(())
    }

    fn add_images_and_pins(&mut self, store: &Store) -> Result<(), NodeError> {
        for (_, StoredImage { name, manifest, bytes, project, user, .. }) in self.documents(store, IMAGES)? {
            let Ok(manifest) = manifest.parse() else { continue };
            // All images prefer the same nodes, so that layers which they share are kept once.
            let owner = ItemOwner { project, user, name, series: IMAGES.name().to_owned() };
            self.add_protected(ItemKind::Image, Root::manifest(manifest), bytes, owner);
        }
        for (_, Pin { manifest, service }) in self.documents(store, PINS)? {
            let name = if service.contains('/') { service.replace('/', " ") } else { format!("service {service}") };
            let owner = ItemOwner { name, series: PINS.of(service).name().to_owned(), ..ItemOwner::default() };
            self.add_protected(ItemKind::Pin, Root::manifest(manifest), 0, owner);
        }
        Ok(())
    }

    fn add_cached_results(&mut self, store: &Store) -> Result<(), NodeError> {
        for found in in_batches(None, |after, max| store.cache_entries(after, max)) {
            let (key, record) = found?;
            let Some((_, entry)) = record.canonical(unix_ms()).filter(|_| record.is_kept()) else { continue };
            let (project, user, name) =
                (entry.project.clone(), entry.user.clone(), format!("{} ({key})", entry.function));
            let owner = ItemOwner { project, user, name, series: String::new() };
            self.add_protected(ItemKind::CachedResult, Root::blob(entry.content), entry.bytes, owner);
        }
        Ok(())
    }

    fn add_secrets(&mut self, store: &Store) -> Result<(), NodeError> {
        for NamedSecret { key, id, .. } in NamedSecret::all(store)? {
            let owner = ItemOwner { name: key.to_string(), ..ItemOwner::default() };
            self.add_protected(ItemKind::Secret, Root::secret(id), 0, owner);
        }
        Ok(())
    }

    /// The shells of the work that outlasts its jobs.
    fn add_shells(&mut self, store: &Store) -> Result<(), NodeError> {
        let mut documents = Vec::new();
        let work: BTreeMap<GroupId, Value> = WORK.by_id(store)?;
        for (name, schedule) in SCHEDULES.all(store)? {
            let text = work.get(&schedule.id).map(Value::to_string).unwrap_or_default();
            documents.push((format!("of schedule {name}"), schedule.project, schedule.user, text));
        }
        for (name, service) in SERVICES.all(store)? {
            let requests: String = REVISIONS.of(&name).values(store)?.into_iter().map(|it| it.request).collect();
            documents.push((format!("of service {name}"), service.project, service.user, requests));
        }
        for it in named(store)? {
            let Workspace { project, user, request, .. } = it.workspace;
            documents.push((format!("of workspace {}", it.name), project, user, request));
        }
        for (name, project, user, text) in documents {
            let owner = ItemOwner { project, user, name, series: String::new() };
            for id in ids_in(&text).collect::<BTreeSet<_>>() {
                self.add_protected(ItemKind::Variables, Root::secret(id), 0, owner.clone());
            }
        }
        Ok(())
    }

    /// The documents of a collection. It notes one that cannot be read.
    fn documents<T>(&mut self, store: &Store, collection: Collection<T>) -> Result<Vec<(String, T)>, NodeError> {
        let mut all = Vec::new();
        for (name, value) in collection.entries(store)? {
            match value {
                Some(value) => all.push((name, value)),
                None => self.unreadable = Some(format!("{}/{name}", collection.name())),
            }
        }
        Ok(all)
    }
}

/// The jobs that have the files of the models in the registry of MLflow. They are protected like kept jobs.
fn registered_runs(store: &Store) -> Result<BTreeSet<JobId>, NodeError> {
    let existing = |collection: Collection<Value>| -> Result<Vec<Value>, NodeError> {
        Ok(collection.values(store)?.into_iter().filter(|it| it["is_deleted"] != true).collect())
    };
    let (text, mut runs) = (|value: &Value| value.as_str().unwrap_or_default().to_owned(), BTreeSet::new());
    for model in existing(Collection::json("mlflow-registered"))? {
        for version in existing(Collection::json("mlflow-version").of(text(&model["id"])))? {
            let run = match text(&version["location"]).split('/').filter(|it| !it.is_empty()).collect::<Vec<_>>()[..] {
                [_, experiment, "models", id, ..] => {
                    let logged: Option<Value> = Collection::json("mlflow-model").of(experiment).get(store, id)?;
                    text(&logged.unwrap_or_default()["files_run"])
                }
                [_, _, run, ..] => run.to_owned(),
                _ => continue,
            };
            runs.extend(run.parse::<JobId>().or_else(|_| run.replace('-', "/").parse()));
        }
    }
    Ok(runs)
}
