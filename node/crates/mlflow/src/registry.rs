//! The routes about registered models.

use daemon::{NodeHandle, unix_ms};
use proto::scope::SHELF;
use serde_json::{Value, json};

use crate::call::{MlflowCall, check_count};
use crate::fields::{Fields, pairs_json};
use crate::filter::{Field, FieldValue, Schema};
use crate::search::{MlflowSearch, Searchable};
use crate::versions::{aliases_json, latest_json};
use server::auth::rights;
use server::auth::rights::Level;
use server::mlflow::documents::Pairs;
use server::mlflow::documents::id_of;
use server::mlflow::documents::written;
use server::mlflow::error::{Code, Error, MlflowReply, Result, invalid};
use server::mlflow::registry::{COLLECTION, Model, PROMPT_TAG, all, by_project, parse};
use server::mlflow::versions::{Versions, readable};
use server::scope;

const NAME_MAX: usize = 256;
const COUNT_MAX: usize = 10_000;

fn to_json(model: &Model, node: &NodeHandle) -> Result<Value> {
    let versions = Versions::read(node, model.clone())?;
    Ok(json!({
        "name": model.shown_name(), "user_id": model.user, "description": model.description, "tags": pairs_json(&model.tags),
        "creation_timestamp": model.created_unix_ms,
        "last_updated_timestamp": model.updated_unix_ms.max(versions.updated_unix_ms()),
        "latest_versions": latest_json(&versions, &[]), "aliases": aliases_json(&versions),
    }))
}

async fn reply(model: Model, call: &MlflowCall) -> MlflowReply {
    call.blocking(move |node| Ok(json!({"registered_model": to_json(&model, node)?}).to_string())).await
}

impl Searchable for Model {
    const SCHEMA: Schema = Schema {
        texts: &["name"],
        numbers: &["creation_timestamp", "last_updated_timestamp|timestamp"],
        has_data: false,
    };
    const ORDER: &[&str] = &["name"];
    const PAGE: (u64, u64) = (100, 1_000);

    fn get(&self, field: &Field) -> Option<FieldValue<'_>> {
        match field {
            Field::Text("name") => Some(FieldValue::text(&self.name)),
            Field::Number("creation_timestamp") => Some(FieldValue::Number(self.created_unix_ms as f64)),
            Field::Number("last_updated_timestamp") => Some(FieldValue::Number(self.updated_unix_ms as f64)),
            Field::Tag(key) => tag(&self.tags, key),
            _ => None,
        }
    }
}

/// Clients exclude prompts with `!= 'true'`, which must match models without that tag.
pub(crate) fn tag<'a>(tags: &'a Pairs, key: &str) -> Option<FieldValue<'a>> {
    tags.get(key).map(FieldValue::text).or((key == PROMPT_TAG).then(|| FieldValue::text("false")))
}

/// The model that the caller means with a name.
pub(crate) fn find(node: &NodeHandle, name: &str) -> Result<Model> {
    server::mlflow::registry::find(node, &scope::own_project(), name)
}

/// The project and the name in a field. A bare name is in `project`, which is empty for a client outside of any.
fn unused_name(call: &MlflowCall, field: &str, project: &str) -> Result<(String, String)> {
    let text = call.fields().name(field, NAME_MAX)?;
    let written = parse(text);
    if written.name.is_empty() || written.name.contains(['/', ':']) {
        return Err(invalid(format!("Invalid model name '{text}'; write NAME or PROJECT:NAME")));
    }
    let project = written.project.unwrap_or(project);
    let models = by_project(call.node(), &scope::own_project(), written.name)?;
    let is_taken = if project.is_empty() {
        models.contains_key(SHELF) || models.values().any(|model| model.user == scope::own_user())
    } else {
        api::submit::check_project(project).map_err(server::error::ApiError::from)?;
        rights::require(project, Level::Write)?;
        models.contains_key(project)
    };
    if is_taken {
        return Err(Error(Code::Exists, format!("Registered Model (name={text}) already exists.")));
    }
    Ok((project.to_owned(), written.name.to_owned()))
}

pub(crate) async fn create(call: &MlflowCall) -> MlflowReply {
    let _editing = call.lock().await;
    let ((project, name), now) = (unused_name(call, "name", &scope::own_project())?, unix_ms());
    check_count(call.blocking(|node| Ok(all(node)?)).await?.len(), COUNT_MAX, "registered models")?;
    // Two nodes that create the model at the same time choose the same id.
    let mut id = if project.is_empty() { id_of(&name) } else { id_of(&format!("{project}/{name}")) };
    while COLLECTION.get(call.node(), &id)?.is_some() {
        id = id_of(&id);
    }
    let (description, tags) =
        (call.fields().text("description")?.to_owned(), call.fields().pairs("tags", Fields::tag)?);
    let model = Model {
        id,
        project,
        name,
        user: call.user().await?,
        description,
        tags,
        is_deleted: false,
        created_unix_ms: now,
        updated_unix_ms: now,
    };
    call.node().write(written(&COLLECTION, &model.id, &model)?).await?;
    reply(model, call).await
}

pub(crate) async fn get(call: &MlflowCall) -> MlflowReply {
    reply(find(call.node(), call.fields().required("name")?)?, call).await
}

pub(crate) async fn search(call: &MlflowCall) -> MlflowReply {
    let search = MlflowSearch::new::<Model>(call.fields())?;
    call.blocking(move |node| {
        let mut all = readable(node, all(node)?)?;
        if search.uses(&Field::Number("last_updated_timestamp")) {
            for model in &mut all {
                model.updated_unix_ms =
                    Versions::read(node, model.clone())?.updated_unix_ms().max(model.updated_unix_ms);
            }
        }
        search.reply("registered_models", all.iter(), |model| Ok(to_json(model, node)?.to_string()))
    })
    .await
}

async fn edit(call: &MlflowCall, change: impl FnOnce(&mut Model) -> Result<()>) -> MlflowReply {
    let _editing = call.lock().await;
    let mut model = find(call.node(), call.fields().required("name")?)?;
    call.check_right(&model.user, "registered model")?;
    change(&mut model)?;
    model.updated_unix_ms = unix_ms();
    call.node().write(written(&COLLECTION, &model.id, &model)?).await?;
    reply(model, call).await
}

/// A new name with a project moves the model.
pub(crate) async fn rename(call: &MlflowCall) -> MlflowReply {
    edit(call, |model| {
        (model.project, model.name) = unused_name(call, "new_name", &model.project)?;
        Ok(())
    })
    .await
}

pub(crate) async fn update(call: &MlflowCall) -> MlflowReply {
    edit(call, |model| call.fields().text("description").map(|text| text.clone_into(&mut model.description))).await
}

pub(crate) async fn delete(call: &MlflowCall) -> MlflowReply {
    edit(call, |model| {
        *model = Model { id: model.id.clone(), is_deleted: true, ..Model::default() };
        Ok(())
    })
    .await
}

pub(crate) async fn set_tag(call: &MlflowCall) -> MlflowReply {
    edit(call, |model| call.fields().tag().map(|tag| model.tags.extend([tag]))).await
}

pub(crate) async fn delete_tag(call: &MlflowCall) -> MlflowReply {
    edit(call, |model| call.fields().key().map(|key| drop(model.tags.remove(key)))).await
}
