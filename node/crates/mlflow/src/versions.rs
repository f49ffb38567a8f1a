//! The routes about versions of registered models, their aliases and their stages. Whoever may write to its project
//! may add a version. Only the user of the model decides which versions have aliases and stages.

use daemon::jobs::clients::receive::Addition;
use daemon::unix_ms;
use proto::history::event::{Event, Mark};
use proto::scope::SHELF;
use serde_json::{Value, json};

use crate::call::{MlflowCall, check_count, decode_path};
use crate::fields::{Fields, missing, pairs_json};
use crate::filter::{Field, FieldValue, Schema};
use crate::search::{MlflowSearch, Searchable};
use crate::{logged_models, runs};
use server::auth::rights;
use server::auth::rights::Level;
use server::mlflow::documents::written;
use server::mlflow::error::{Code, Error, MlflowReply, Result, empty, invalid};
use server::mlflow::registry;
use server::mlflow::versions::{
    Version, Versions, alias_collection, project, projects, readable, registered_sizes, version_collection,
};
use server::{scope, storage_quota};

const STAGES: [&str; 4] = ["None", "Staging", "Production", "Archived"];
const VERSIONS_MAX: usize = 10_000;
const ALIASES_MAX: usize = 1_000;
const ALIAS_MAX: usize = 255;

async fn of_name(call: &MlflowCall, name: &str) -> Result<Versions> {
    let name = name.to_owned();
    call.blocking(move |node| Versions::read(node, crate::registry::find(node, &name)?)).await
}

async fn requested(call: &MlflowCall) -> Result<Versions> {
    of_name(call, call.fields().required("name")?).await
}

fn chosen<'a>(versions: &'a Versions, call: &MlflowCall) -> Result<&'a Version> {
    versions.numbered(call.fields().unsigned("version")?.ok_or_else(|| missing("version"))?)
}

/// The newest version in each of the stages, or in every stage if there are none.
pub(crate) fn latest_json(versions: &Versions, stages: &[&str]) -> Value {
    let stages = STAGES.iter().filter(|stage| stages.is_empty() || stages.contains(stage));
    stages
        .filter_map(|stage| versions.existing().filter(|it| it.stage == *stage).last())
        .map(|it| to_json(versions, it))
        .collect()
}

pub(crate) fn aliases_json(versions: &Versions) -> Value {
    let entry =
        |alias: &String| Some(json!({"alias": alias, "version": versions.aliased(alias).ok()?.number.to_string()}));
    versions.aliases.keys().filter_map(entry).collect()
}

fn to_json(versions: &Versions, version: &Version) -> Value {
    let aliases: Vec<_> =
        versions.aliases.iter().filter(|(_, id)| **id == version.id).map(|(alias, _)| alias).collect();
    json!({
        "name": versions.model.shown_name(), "version": version.number.to_string(), "user_id": version.user, "status": "READY",
        "source": version.source, "run_id": version.run, "run_link": version.run_link, "aliases": aliases,
        "model_id": version.logged_model, "current_stage": version.stage, "description": version.description,
        "tags": pairs_json(&version.tags), "creation_timestamp": version.created_unix_ms,
        "last_updated_timestamp": version.updated_unix_ms,
    })
}

fn reply(versions: &Versions, call: &MlflowCall, version: &Version) -> MlflowReply {
    let mut json = to_json(versions, version);
    if let Ok(mut data) = logged_models::find(call, &version.logged_model).map(|model| logged_models::data_json(&model))
    {
        json["model_params"] = data["params"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|it| json!({"name": it["key"], "value": it["value"]}))
            .collect();
        json["model_metrics"] = data["metrics"].take();
    }
    Ok(json!({"model_version": json}).to_string())
}

/// New numbers from [`Versions::read`] are stored first. They would change again when a higher number is stored.
async fn write(versions: &Versions, call: &MlflowCall, changed: &[Version]) -> Result<()> {
    let changed = versions.all.iter().filter(|version| version.is_renumbered).chain(changed);
    let events = changed
        .map(|version| written(&version_collection(&versions.model), &version.id, version))
        .collect::<Result<_>>()?;
    Ok(call.node().write_all(events).await?)
}

/// Checks the level of the caller for the registered model that the request names, if there is one.
pub(crate) async fn check_level(call: &MlflowCall, level: Level) -> Result<()> {
    let Some(name) = call.fields().0["name"].as_str().map(str::to_owned) else { return Ok(()) };
    call.blocking(move |node| {
        let own = scope::own_project();
        let Ok(model) = registry::find(node, &own, &name) else { return Ok(()) };
        if level > Level::Read {
            registry::find_to_change(node, &own, &name)?;
        }
        if rights::acts_for_all() || !node.policy()?.is_set_up() {
            return Ok(());
        }
        Ok(projects(node, model)?.iter().try_for_each(|project| rights::require(project, level))?)
    })
    .await
}

pub(crate) async fn create(call: &MlflowCall) -> MlflowReply {
    let (fields, versions, now) = (call.fields(), requested(call).await?, unix_ms());
    check_count(versions.all.len(), VERSIONS_MAX, "versions of a model")?;
    let mut version = Version {
        id: format!("{now:016x}{:016x}", rand::random::<u64>()),
        user: call.user().await?,
        source: fields.required("source")?.to_owned(),
        run: fields.text("run_id")?.to_owned(),
        run_link: fields.text("run_link")?.to_owned(),
        logged_model: fields.text("model_id")?.to_owned(),
        stage: STAGES[0].to_owned(),
        description: fields.text("description")?.to_owned(),
        tags: fields.pairs("tags", Fields::tag)?,
        created_unix_ms: now,
        updated_unix_ms: now,
        ..Version::default()
    };
    version.location = locate(call, &mut version).await?;
    if call.node().policy()?.is_set_up() && project(call.node(), &version)?.is_none() {
        call.node().replication().catch_up().await?;
    }
    // A version keeps its run from being deleted, and puts the model into the project of the run.
    project(call.node(), &version)?.iter().try_for_each(|project| rights::require(project, Level::Write))?;
    check_contributor(call, &versions, &version)?;
    if let Some(path) = version.location.strip_prefix("mlflow-artifacts:")
        && let Ok((run, path)) = crate::artifacts::locate(call, path)
    {
        let (id, project) = (run.id, run.spec.project.clone());
        // Every node must find the files, and garbage collection must not remove them. If the host of the run is away,
        // the version uses what it has published.
        let _ = call.node().jobs().add_to_job(id, Addition::Publish).await;
        let quotas = call.node().policy()?.quotas_of(&version.user, &project);
        let (files, bytes) = match crate::artifacts::totals(call, run, &path).await {
            Err(_) if quotas.iter().all(|(_, quota)| quota.stored_bytes.is_none()) => (0, 0),
            totals => totals?,
        };
        storage_quota::check_storage(call.node(), &version.user, &project, bytes, registered_sizes).await?;
        (version.stored, version.files) = (Some((project, bytes)), files);
        call.node().write(Event::Marked { job: id, mark: Mark::Kept(true) }).await?;
    }
    let unused = versions.all.last().map_or(1, |last| last.number.saturating_add(1));
    version.number = call.node().next_number(&versions.model.id, unused).await?;
    write(&versions, call, std::slice::from_ref(&version)).await?;
    // There may be no logged model, or it may belong to another user.
    let _ = logged_models::add_version(call, &version.logged_model, &versions.model.shown_name(), version.number).await;
    reply(&versions, call, &version)
}

/// Two colleagues whose clients are in no project may choose the same name by chance. So a model without a project takes
/// the version of another user only from a project that it has versions of, or if the shelf is named.
fn check_contributor(call: &MlflowCall, versions: &Versions, version: &Version) -> Result<()> {
    let model = &versions.model;
    let is_named = registry::parse(call.fields().required("name")?).project.is_some();
    if is_named || model.user == version.user || model.full_name().project != SHELF {
        return Ok(());
    }
    let known = projects(call.node(), model.clone())?;
    if project(call.node(), version)?.is_some_and(|project| known.contains(&project)) {
        return Ok(());
    }
    let (user, name) = (&model.user, &model.name);
    Err(invalid(format!(
        "{user} has the model {name}; write PROJECT:{name} for your own, or {SHELF}:{name} to add to it"
    )))
}

/// The address of the files of a new version. The node never opens it; only clients do.
async fn locate(call: &MlflowCall, version: &mut Version) -> Result<String> {
    let source = version.source.as_str();
    if decode_path(source).split(['/', '\\']).any(|part| part == "..") {
        return Err(invalid(format!("Invalid model version source: '{source}'; it must not contain '..'")));
    }
    if let Some((run, path)) = source.strip_prefix("runs:/").and_then(|rest| rest.split_once('/')) {
        return match runs::find(call, run) {
            Ok(run) => Ok(format!("{}/{path}", run.artifact_uri())),
            Err(refusal @ Error(Code::Forbidden, _)) => Err(refusal),
            Err(_) => Ok(source.to_owned()),
        };
    }
    let Some(model) = source.strip_prefix("models:/") else { return Ok(source.to_owned()) };
    if let Some((name, which)) = model.rsplit_once(['/', '@']) {
        let others = of_name(call, name).await?;
        let model = others.model.clone();
        let of_others = call.blocking(move |node| projects(node, model)).await?;
        of_others.iter().try_for_each(|project| rights::require(project, Level::Read))?;
        return Ok(which
            .parse()
            .map_or_else(|_| others.aliased(which), |number| others.numbered(number))?
            .location
            .clone());
    }
    let logged = logged_models::find(call, model)?;
    version.logged_model = model.to_owned();
    if version.run.is_empty() {
        version.run = logged.source_run;
    }
    Ok(logged.artifact_uri)
}

pub(crate) async fn get(call: &MlflowCall) -> MlflowReply {
    let versions = requested(call).await?;
    reply(&versions, call, chosen(&versions, call)?)
}

pub(crate) async fn download_uri(call: &MlflowCall) -> MlflowReply {
    let versions = requested(call).await?;
    Ok(json!({"artifact_uri": chosen(&versions, call)?.location}).to_string())
}

fn stage(text: &str) -> Result<&'static str> {
    let unknown =
        || invalid(format!("Invalid Model Version stage: {text}. Value must be one of {}.", STAGES.join(", ")));
    STAGES.into_iter().find(|stage| stage.eq_ignore_ascii_case(text)).ok_or_else(unknown)
}

pub(crate) async fn get_latest(call: &MlflowCall) -> MlflowReply {
    let stages = call.fields().texts("stages")?.into_iter().map(stage).collect::<Result<Vec<_>>>()?;
    call.node().replication().catch_up().await?;
    let versions = requested(call).await?;
    Ok(json!({"model_versions": latest_json(&versions, &stages)}).to_string())
}

async fn edit(call: &MlflowCall, change: impl FnOnce(&mut Version) -> Result<()>) -> MlflowReply {
    let _editing = call.lock().await;
    let versions = requested(call).await?;
    let mut version = Version { updated_unix_ms: unix_ms(), ..chosen(&versions, call)?.clone() };
    call.check_right(&versions.model.user, "version").or_else(|_| call.check_right(&version.user, "version"))?;
    change(&mut version)?;
    write(&versions, call, std::slice::from_ref(&version)).await?;
    reply(&versions, call, &version)
}

pub(crate) async fn update(call: &MlflowCall) -> MlflowReply {
    edit(call, |version| call.fields().text("description").map(|text| text.clone_into(&mut version.description))).await
}

pub(crate) async fn delete(call: &MlflowCall) -> MlflowReply {
    edit(call, |version| {
        version.is_deleted = true;
        version.staged_unix_ms = version.updated_unix_ms;
        Ok(())
    })
    .await
}

pub(crate) async fn set_tag(call: &MlflowCall) -> MlflowReply {
    edit(call, |version| call.fields().tag().map(|tag| version.tags.extend([tag]))).await
}

pub(crate) async fn delete_tag(call: &MlflowCall) -> MlflowReply {
    edit(call, |version| call.fields().key().map(|key| drop(version.tags.remove(key)))).await
}

/// The requested model, if the caller may change it.
async fn writable(call: &MlflowCall) -> Result<Versions> {
    let versions = requested(call).await?;
    call.check_right(&versions.model.user, "registered model").map(|()| versions)
}

pub(crate) async fn set_stage(call: &MlflowCall) -> MlflowReply {
    let (stage, should_archive) =
        (stage(call.fields().required("stage")?)?, call.fields().flag("archive_existing_versions"));
    if should_archive && matches!(stage, "None" | "Archived") {
        return Err(invalid("only versions in Staging or Production can be archived by a transition"));
    }
    let _editing = call.lock().await;
    let versions = writable(call).await?;
    let moved = |version: &Version, stage: &str| Version {
        stage: stage.to_owned(),
        staged_unix_ms: unix_ms(),
        updated_unix_ms: unix_ms(),
        ..version.clone()
    };
    let chosen = chosen(&versions, call)?;
    let mut changed = vec![moved(chosen, stage)];
    changed.extend(
        versions
            .existing()
            .filter(|it| should_archive && it.stage == stage && it.id != chosen.id)
            .map(|it| moved(it, "Archived")),
    );
    write(&versions, call, &changed).await?;
    reply(&versions, call, &changed[0])
}

pub(crate) async fn get_by_alias(call: &MlflowCall) -> MlflowReply {
    // A program that loads a model must not get the version from before a change on another node.
    call.node().replication().catch_up().await?;
    let versions = requested(call).await?;
    reply(&versions, call, versions.aliased(call.fields().required("alias")?)?)
}

pub(crate) async fn set_alias(call: &MlflowCall) -> MlflowReply {
    let (alias, versions) = (call.fields().name("alias", ALIAS_MAX)?, writable(call).await?);
    let is_number = alias.strip_prefix(['v', 'V']).is_some_and(|rest| rest.parse::<u64>().is_ok());
    if is_number
        || alias.eq_ignore_ascii_case("latest")
        || !alias.chars().all(|c| c.is_alphanumeric() || "_-".contains(c))
    {
        return Err(invalid("an alias has letters, digits, '_' and '-'; 'latest' and names like 'v3' are reserved"));
    }
    check_count(versions.aliases.keys().filter(|other| *other != alias).count(), ALIASES_MAX, "aliases of a model")?;
    call.node().write(alias_collection(&versions.model).put(alias, &chosen(&versions, call)?.id)).await?;
    empty()
}

pub(crate) async fn delete_alias(call: &MlflowCall) -> MlflowReply {
    let (alias, versions) = (call.fields().name("alias", ALIAS_MAX)?, writable(call).await?);
    call.node().write(alias_collection(&versions.model).delete(alias)).await?;
    empty()
}

struct VersionCandidate<'a>(&'a Versions, &'a Version);

impl Searchable for VersionCandidate<'_> {
    const SCHEMA: Schema = Schema {
        texts: &["name", "run_id", "source_path", "model_id"],
        numbers: &["version_number", "creation_timestamp", "last_updated_timestamp|timestamp"],
        has_data: false,
    };
    const ORDER: &'static [&'static str] = &["name", "version_number DESC"];
    const PAGE: (u64, u64) = (10_000, 200_000);

    fn get(&self, field: &Field) -> Option<FieldValue<'_>> {
        let Self(versions, version) = self;
        match field {
            Field::Text("name") => Some(FieldValue::text(&versions.model.name)),
            Field::Text("run_id") => Some(FieldValue::text(&version.run)),
            Field::Text("source_path") => Some(FieldValue::text(&version.source)),
            Field::Text("model_id") => Some(FieldValue::text(&version.logged_model)),
            Field::Number("version_number") => Some(FieldValue::Number(version.number as f64)),
            Field::Number("creation_timestamp") => Some(FieldValue::Number(version.created_unix_ms as f64)),
            Field::Number("last_updated_timestamp") => Some(FieldValue::Number(version.updated_unix_ms as f64)),
            Field::Tag(key) => crate::registry::tag(&version.tags, key),
            _ => None,
        }
    }
}

pub(crate) async fn search(call: &MlflowCall) -> MlflowReply {
    let order = call.fields().texts("order_by")?;
    let order = if order.is_empty() { vec!["last_updated_timestamp DESC"] } else { order };
    let search = MlflowSearch::with_order::<VersionCandidate<'_>>(call.fields(), &order)?;
    call.blocking(move |node| {
        let mut models = readable(node, registry::all(node)?)?;
        models.retain(|model| {
            search.clauses.iter().all(|clause| clause.field != Field::Text("name") || model.matches(clause))
        });
        let models = models.into_iter().map(|model| Versions::read(node, model)).collect::<Result<Vec<_>>>()?;
        let all: Vec<_> =
            models.iter().flat_map(|model| model.existing().map(move |it| VersionCandidate(model, it))).collect();
        search.reply("model_versions", all.iter(), |it| Ok(to_json(it.0, it.1).to_string()))
    })
    .await
}
