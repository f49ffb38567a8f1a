//! The routes about experiments. Every project is one. A client in a project creates its experiments within that project.

use std::collections::BTreeMap;

use daemon::{NodeHandle, unix_ms};
use proto::scope::WrittenName;
use serde_json::{Value, json};

use crate::call::{MlflowCall, check_count};
use crate::fields::{Fields, pairs_json};
use crate::filter::{Field, FieldValue, Schema};
use crate::search::{MlflowSearch, Searchable, wants_deleted};
use server::auth::rights;
use server::auth::rights::Level;
use server::mlflow::documents::written;
use server::mlflow::error::{Code, Error, MlflowReply, Result, empty, invalid, not_found};
use server::mlflow::experiments::{COLLECTION, DEFAULT_ID, DEFAULT_PROJECT, Experiment, id_of_project};
use server::scope;

const NAME_MAX: usize = 500;
/// Leaves room for a number at the end of the project's name.
const PROJECT_MAX: usize = api::submit::NAME_MAX - 8;
const COUNT_MAX: usize = 10_000;

/// Clients ignore `project`. It is for the web page.
fn to_json(experiment: &Experiment) -> Value {
    let location = if experiment.location.is_empty() {
        &format!("mlflow-artifacts:/{}", experiment.id)
    } else {
        &experiment.location
    };
    json!({
        "experiment_id": experiment.id, "name": shown_name(experiment), "project": experiment.project, "artifact_location": location,
        "lifecycle_stage": if experiment.is_deleted { "deleted" } else { "active" }, "tags": pairs_json(&experiment.tags),
        "creation_time": experiment.created_unix_ms, "last_update_time": experiment.updated_unix_ms,
    })
}

/// The name with which the caller finds it.
fn shown_name(experiment: &Experiment) -> String {
    let own = scope::own_project();
    let is_near = if own.is_empty() { experiment.user == scope::own_user() } else { experiment.project == own };
    if is_near || experiment.part.is_empty() {
        experiment.name.clone()
    } else {
        format!("{}/{}", experiment.project, experiment.name)
    }
}

impl Searchable for Experiment {
    const SCHEMA: Schema =
        Schema { texts: &["name", "experiment_id"], numbers: &["creation_time", "last_update_time"], has_data: false };
    const ORDER: &[&str] = &["creation_time DESC", "experiment_id"];
    const PAGE: (u64, u64) = (1_000, 50_000);

    fn get(&self, field: &Field) -> Option<FieldValue<'_>> {
        match field {
            Field::Text("name") => Some(FieldValue::text(&self.name)),
            Field::Text("experiment_id") => Some(FieldValue::text(&self.id)),
            Field::Number("creation_time") => Some(FieldValue::Number(self.created_unix_ms as f64)),
            Field::Number("last_update_time") => Some(FieldValue::Number(self.updated_unix_ms as f64)),
            Field::Tag(key) => self.tags.get(key).map(FieldValue::text),
            _ => None,
        }
    }
}

/// All experiments by their id. Blocks.
pub(crate) fn all(node: &NodeHandle) -> Result<BTreeMap<String, Experiment>> {
    let projects = node.projects()?.into_iter().map(|project| Experiment::new(&project.name));
    let policy = node.policy()?;
    let projects = projects.chain(policy.closed.iter().map(|project| Experiment::new(project)));
    let all = projects.chain([Experiment::new(DEFAULT_PROJECT)]).chain(COLLECTION.values(node)?);
    Ok(all.map(|experiment| (experiment.id.clone(), experiment)).collect())
}

/// Like [`all`], without those that the caller cannot read.
pub(crate) fn visible(node: &NodeHandle) -> Result<BTreeMap<String, Experiment>> {
    let (mut all, visible) = (all(node)?, rights::visible());
    all.retain(|_, experiment| visible.allows(&experiment.project));
    Ok(all)
}

pub(crate) async fn find(call: &MlflowCall, id: &str) -> Result<Experiment> {
    let experiment: Experiment = match COLLECTION.get(call.node(), id)? {
        Some(experiment) => experiment,
        None => call
            .blocking(all)
            .await?
            .remove(id)
            .ok_or_else(|| not_found(format!("No Experiment with id={id} exists")))?,
    };
    rights::require(&experiment.project, Level::Read)?;
    Ok(experiment)
}

/// The experiment that the caller means with a name. A client asks for it before it logs, and creates it if there is
/// none. So a name that only another project has is unknown, and not refused.
fn named(node: &NodeHandle, name: &str) -> Result<Option<Experiment>> {
    let (own, user, all) = (scope::own_project(), scope::own_user(), all(node)?);
    let written = WrittenName::parse("experiment", name);
    let in_full = all.values().find(|it| written.project == Some(&it.project) && it.has_name(written.name));
    let with_name: Vec<&Experiment> = all.values().filter(|it| it.has_name(name)).collect();
    // A project that was first used later can have the name of a renamed experiment.
    let newest = |is_meant: &dyn Fn(&Experiment) -> bool| {
        with_name.iter().copied().filter(|it| is_meant(it)).max_by_key(|it| it.updated_unix_ms)
    };
    if own.is_empty() {
        // Such a client cannot say in which project it is. It means the experiment of its user, or a whole project.
        let mut of_user = with_name.iter().copied().filter(|it| it.user == user);
        return match (of_user.next(), of_user.next()) {
            (Some(one), Some(other)) => {
                let names = format!("{}/{name} or {}/{name}", one.project, other.project);
                Err(invalid(format!("you have this experiment in several projects; write {names}")))
            }
            (only, _) => Ok(only.or(newest(&|it| it.part.is_empty())).or(in_full).cloned()),
        };
    }
    // A script finds the same experiment by hand and as a job, unless that would take runs out of a closed project.
    let policy = node.policy()?;
    let is_open = !policy.closed.contains(&own);
    let of_user = newest(&|it| it.part.is_empty() && (it.id == DEFAULT_ID || is_open && it.user == user));
    // Runs that are meant for a closed project must not land in an open one.
    let closed = newest(&|it| it.part.is_empty() && policy.closed.contains(&it.project));
    Ok(newest(&|it| it.project == own).or(in_full).or(of_user).or(closed).cloned())
}

fn check_unused(node: &NodeHandle, name: &str, own_id: &str) -> Result<()> {
    match named(node, name)? {
        Some(other) if other.id != own_id => Err(Error(Code::Exists, format!("Experiment '{name}' already exists"))),
        _ => Ok(()),
    }
}

/// A new experiment in the project `own`. Without one, it is a new project.
fn place(all: &BTreeMap<String, Experiment>, own: &str, name: &str) -> Option<Experiment> {
    let base = name[..name.floor_char_boundary(PROJECT_MAX)].trim_matches('/').replace('/', "-");
    let words = std::iter::once(base.clone()).chain((2..=COUNT_MAX + 2).map(|number| format!("{base}-{number}")));
    let with_word = |word: String| {
        if own.is_empty() {
            return Experiment::new(&word);
        }
        let part = format!("{own}/{word}");
        Experiment { id: id_of_project(&part), part, ..Experiment::new(own) }
    };
    let mut candidates = words.filter(|word| api::submit::check_project(word).is_ok()).map(with_word);
    candidates.find(|experiment| !all.contains_key(&experiment.id))
}

pub(crate) async fn create(call: &MlflowCall) -> MlflowReply {
    let fields = call.fields();
    let (name, location) = (fields.name("name", NAME_MAX)?, fields.text("artifact_location")?);
    let _editing = call.lock().await;
    let wanted = name.to_owned();
    call.blocking(move |node| check_unused(node, &wanted, "")).await?;
    let all = call.blocking(all).await?;
    check_count(all.len(), COUNT_MAX, "experiments")?;
    let place = place(&all, &scope::own_project(), name).ok_or_else(|| fields.wrong("name"))?;
    rights::require(&place.project, Level::Write)?;
    let (user, now) = (call.user().await?, unix_ms());
    let experiment = Experiment {
        name: name.to_owned(),
        user,
        // Within the cluster, files always belong to their job.
        location: if location.starts_with("mlflow-artifacts:") { "" } else { location }.to_owned(),
        tags: fields.pairs("tags", Fields::tag)?,
        created_unix_ms: now,
        updated_unix_ms: now,
        ..place
    };
    call.node().write(written(&COLLECTION, &experiment.id, &experiment)?).await?;
    Ok(json!({"experiment_id": experiment.id}).to_string())
}

pub(crate) async fn get(call: &MlflowCall) -> MlflowReply {
    let experiment = find(call, call.fields().required("experiment_id")?).await?;
    Ok(json!({"experiment": to_json(&experiment)}).to_string())
}

pub(crate) async fn get_by_name(call: &MlflowCall) -> MlflowReply {
    let name = call.fields().required("experiment_name")?;
    let wanted = name.to_owned();
    let found = call.blocking(move |node| named(node, &wanted)).await?;
    let experiment = found.ok_or_else(|| not_found(format!("Could not find experiment with name '{name}'")))?;
    rights::require(&experiment.project, Level::Read)?;
    Ok(json!({"experiment": to_json(&experiment)}).to_string())
}

pub(crate) async fn search(call: &MlflowCall) -> MlflowReply {
    let (search, deleted) =
        (MlflowSearch::new::<Experiment>(call.fields())?, wants_deleted(call.fields(), "view_type")?);
    let reply = move |node: &NodeHandle| {
        let all = visible(node)?;
        let shown = all.values().filter(|it| deleted.is_none_or(|deleted| deleted == it.is_deleted));
        search.reply("experiments", shown, |it| Ok(to_json(it).to_string()))
    };
    call.blocking(reply).await
}

async fn edit(call: &MlflowCall, change: impl FnOnce(&mut Experiment) -> Result<()>) -> MlflowReply {
    let _editing = call.lock().await;
    let mut experiment = find(call, call.fields().required("experiment_id")?).await?;
    rights::require(&experiment.project, Level::Write)?;
    change(&mut experiment)?;
    experiment.updated_unix_ms = unix_ms();
    call.node().write(written(&COLLECTION, &experiment.id, &experiment)?).await?;
    empty()
}

pub(crate) async fn rename(call: &MlflowCall) -> MlflowReply {
    edit(call, |experiment| {
        call.check_right_in(&experiment.project, &experiment.user, "experiment")?;
        experiment.check_active()?;
        experiment.name = call.fields().name("new_name", NAME_MAX)?.to_owned();
        check_unused(call.node(), &experiment.name, &experiment.id)
    })
    .await
}

pub(crate) async fn set_deleted(call: &MlflowCall, is_deleted: bool) -> MlflowReply {
    edit(call, |experiment| {
        if experiment.id == DEFAULT_ID {
            return Err(invalid("Cannot delete the default experiment"));
        }
        experiment.is_deleted = is_deleted;
        call.check_right_in(&experiment.project, &experiment.user, "experiment")
    })
    .await
}

/// All users may add tags, because colleagues run the same script. Only the creator may replace them.
pub(crate) async fn set_tag(call: &MlflowCall) -> MlflowReply {
    let (key, value) = call.fields().tag()?;
    edit(call, |experiment| {
        if experiment.tags.insert(key, value.clone()).is_some_and(|old| old != value) && !experiment.user.is_empty() {
            call.check_right_in(&experiment.project, &experiment.user, "experiment")?;
        }
        experiment.check_active()
    })
    .await
}

pub(crate) async fn delete_tag(call: &MlflowCall) -> MlflowReply {
    let key = call.fields().required("key")?;
    edit(call, |experiment| {
        call.check_right_in(&experiment.project, &experiment.user, "experiment")?;
        experiment.tags.remove(key).map(drop).ok_or_else(|| not_found(format!("No tag with name: {key}")))
    })
    .await
}
