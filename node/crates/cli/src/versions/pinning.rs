//! Replaces each `hf://` input of a request by its commit, after the cluster has got a copy. All commands that start
//! work get this from the client.

use std::collections::BTreeMap;

use api::version::InputRequest;
use api::version::hub::{HubAddress, SCHEME};
use futures::future::LocalBoxFuture;
use proto::version::AssetKind;
use serde_json::Value;

use super::hub;
use client::Client;
use client::error::ClientError;

const ROUTES: [&str; 7] = ["forecasts", "jobs", "sweeps", "pipelines", "services", "schedules", "workspaces"];
/// The fields that lead to jobs. Other fields may have any JSON of the user.
const NESTED: [&str; 6] = ["job", "definition", "steps", "pipeline", "revision", "settings"];

/// A text in a request that contains an address.
struct Mention<'a> {
    text: &'a mut String,
    kind: AssetKind,
    /// The pattern, if it has a field of its own.
    pattern: String,
    project: String,
}

/// The body for a request to `path`. The future is boxed, because it sends requests itself.
pub(crate) fn pinned<'a>(
    client: &'a mut Client,
    path: &'a str,
    body: Vec<u8>,
) -> LocalBoxFuture<'a, Result<Vec<u8>, ClientError>> {
    Box::pin(async move {
        if path.split(['/', '?']).nth(1).is_some_and(|noun| ROUTES.contains(&noun))
            && str::from_utf8(&body).is_ok_and(|text| text.contains(SCHEME))
            && let Ok(mut request) = serde_json::from_slice(&body)
            && pin(client, &mut request, path == "/forecasts").await?
        {
            return Ok(request.to_string().into_bytes());
        }
        Ok(body)
    })
}

/// Returns whether the request has such inputs. A dry run downloads nothing.
pub async fn pin(client: &mut Client, request: &mut Value, is_dry: bool) -> Result<bool, ClientError> {
    let (mut found, mut commits) = (Vec::new(), BTreeMap::new());
    let mut copies = Vec::new();
    mentions(request, "", &mut found);
    for Mention { text, kind, pattern, project } in found {
        let Some(start) = text.find(SCHEME) else { continue };
        let written = HubAddress::parse(&text[start..]).map_err(ClientError::Wrong)?;
        let address = if pattern.is_empty() { written.clone() } else { HubAddress { pattern, ..written.clone() } };
        let key = (kind, address.to_string());
        if !commits.contains_key(&key) {
            let commit = if is_dry {
                hub::commit(client, kind, &address).await?
            } else {
                let copy = hub::provide(client, kind, &address, &project).await?;
                copies.push((copy.clone(), project));
                copy.commit
            };
            commits.insert(key.clone(), commit);
        }
        text.replace_range(start.., &written.at(&commits[&key]).to_string());
    }
    for (copy, project) in &copies {
        if copy.base().is_some_and(|base| copies.iter().all(|(other, _)| other.repository != base.repository)) {
            hub::provide_base(client, copy, project).await;
        }
    }
    Ok(!commits.is_empty())
}

fn mentions<'a>(value: &'a mut Value, project: &str, found: &mut Vec<Mention<'a>>) {
    let project = value["project"].as_str().filter(|own| !own.is_empty()).unwrap_or(project).to_owned();
    for (field, value) in value.as_object_mut().into_iter().flatten() {
        let items = match value {
            Value::Array(items) => items.as_mut_slice(),
            one => std::slice::from_mut(one),
        };
        for item in items {
            let is_option = |kind: &AssetKind| item.as_str().is_some_and(|it| it.starts_with(&format!("--{kind}=")));
            let (kind, pattern, text) = match field.as_str() {
                "models" => (Some(AssetKind::Model), String::new(), Some(item)),
                "options" => (AssetKind::ALL.into_iter().find(is_option), String::new(), Some(item)),
                "inputs" => {
                    let input: InputRequest = serde_json::from_value(item.clone()).unwrap_or_default();
                    (Some(input.kind.into()), input.pattern, item.get_mut("reference"))
                }
                _ if NESTED.contains(&field.as_str()) => {
                    mentions(item, &project, found);
                    continue;
                }
                _ => break,
            };
            if let (Some(kind), Some(Value::String(text))) = (kind, text) {
                found.push(Mention { text, kind, pattern, project: project.clone() });
            }
        }
    }
}
