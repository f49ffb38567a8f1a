//! The OpenAPI 3.1 document. It is made from the table of routes and the schemas of the JSON types.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use utoipa::openapi::{RefOr, Schema};

use crate::route::{Body, Described, ResponseKind, Route};
use api::error::ErrorResponse;

impl Described {
    /// Reference to the schema. The schema of a list is inserted directly, because all lists have the same name.
    fn reference(&self) -> Value {
        match self.list() {
            Some(list) => serde_json::to_value(list).unwrap_or_default(),
            None => json!({ "$ref": format!("#/components/schemas/{}", self.name) }),
        }
    }

    /// The schemas of the types that this one contains.
    fn parts(&self) -> &[(String, RefOr<Schema>)] {
        self.schemas.get(1..).unwrap_or_default()
    }

    /// The schemas that [`Self::reference`] needs in the document.
    fn components(&self) -> &[(String, RefOr<Schema>)] {
        if self.list().is_some() { self.parts() } else { &self.schemas }
    }

    /// The schema, if this is a list.
    fn list(&self) -> Option<&RefOr<Schema>> {
        self.schemas.first().map(|(_, schema)| schema).filter(|schema| matches!(schema, RefOr::T(Schema::Array(_))))
    }

    /// The fields of a query as parameters.
    fn parameters(&self) -> Vec<Value> {
        let schema = self.schemas.iter().find(|(name, _)| *name == self.name);
        let schema = schema.and_then(|(_, schema)| serde_json::to_value(schema).ok()).unwrap_or_default();
        let fields = schema.get("properties").and_then(Value::as_object).cloned().unwrap_or_default();
        fields
            .into_iter()
            .map(|(name, mut schema)| {
                let description = schema.as_object_mut().and_then(|schema| schema.remove("description"));
                json!({ "name": name, "in": "query", "required": false, "description": description, "schema": schema })
            })
            .collect()
    }
}

/// The document about these routes.
pub(crate) fn document(routes: Vec<Route>) -> Value {
    let mut paths: BTreeMap<String, Map<String, Value>> = BTreeMap::new();
    let mut schemas = BTreeMap::new();
    let mut add = |named: &[(String, RefOr<Schema>)]| {
        for (name, schema) in named {
            schemas.entry(name.clone()).or_insert_with(|| serde_json::to_value(schema).unwrap_or_default());
        }
    };
    add(Described::of::<ErrorResponse>().components());
    for route in routes {
        route.query.iter().for_each(|describe| add(describe().parts()));
        if let Body::Json(describe) | Body::OptionalJson(describe) = &route.body {
            add(describe().components());
        }
        if let ResponseKind::Json(describe) | ResponseKind::Events(describe) | ResponseKind::Log(describe) =
            &route.response
        {
            add(describe().components());
        }
        let path = format!("{}{}", route.prefix, route.path);
        paths.entry(path).or_default().insert(route.method.as_str().to_lowercase(), operation(&route));
    }
    let mut page = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "fnode",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "The API of one node. \
                On loopback, requests need the token from api.json in the data directory of the node.",
            "license": { "name": "Apache-2.0 OR MIT" },
        },
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    });
    correct_schemas(&mut page);
    page
}

/// utoipa describes a `u64` as an `int64` with a minimum of 0. This excludes the upper half of its range, so this
/// function changes the format to `uint64`. It also removes `uniqueItems`, because a request may repeat items of a set.
fn correct_schemas(value: &mut Value) {
    let is_unsigned = value["minimum"] == 0;
    match value {
        Value::Object(fields) => {
            if let Some(Value::String(format)) = fields.get_mut("format").filter(|_| is_unsigned)
                && format.starts_with("int")
            {
                format.insert(0, 'u');
            }
            fields.remove("uniqueItems");
            fields.values_mut().for_each(correct_schemas);
        }
        Value::Array(items) => items.iter_mut().for_each(correct_schemas),
        _ => {}
    }
}

fn operation(route: &Route) -> Value {
    let error = json!({
        "description": "the request failed",
        "content": { "application/json": { "schema": { "$ref": "#/components/schemas/ErrorResponse" } } },
    });
    let success = json!({ "description": "success", "content": response_content(&route.response) });
    let mut operation = json!({
        "summary": route.summary,
        "operationId": route.operation_id(),
        "parameters": parameters(route),
        "responses": { "200": success, "default": error },
    });
    if route.is_internal {
        operation["x-internal"] = true.into();
    }
    let body = match &route.body {
        Body::None => return operation,
        Body::Json(describe) => json!({ "application/json": { "schema": describe().reference() } }),
        Body::OptionalJson(describe) => {
            json!({ "application/json": { "schema": { "oneOf": [describe().reference(), { "type": "null" }] } } })
        }
        Body::Bytes => bytes(),
    };
    // Bytes may be missing, because a file may be empty.
    operation["requestBody"] = json!({ "required": matches!(route.body, Body::Json(_)), "content": body });
    operation
}

fn parameters(route: &Route) -> Vec<Value> {
    let names = route.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let in_path =
        names.map(|name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }));
    in_path.chain(route.query.iter().flat_map(|describe| describe().parameters())).collect()
}

fn response_content(kind: &ResponseKind) -> Value {
    match kind {
        ResponseKind::Json(describe) => json!({ "application/json": { "schema": describe().reference() } }),
        ResponseKind::Page => json!({ "application/json": { "schema": { "type": "object" } } }),
        ResponseKind::Bytes => bytes(),
        ResponseKind::Text => json!({ "text/plain": { "schema": { "type": "string" } } }),
        ResponseKind::Events(describe) => json!({ "text/event-stream": { "schema": describe().reference() } }),
        ResponseKind::Log(describe) => json!({
            "application/octet-stream": {},
            "text/event-stream": { "schema": describe().reference() },
        }),
    }
}

fn bytes() -> Value {
    json!({ "application/octet-stream": {} })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::described_routes;

    #[test]
    fn each_list_has_the_schema_of_its_items() {
        let page = document(described_routes());
        let fields = |path: &str| {
            let operation = &page["paths"][format!("/api/v2beta{path}")]["get"];
            let list = &operation["responses"]["200"]["content"]["application/json"]["schema"];
            list["items"]["properties"].as_object().map(|fields| fields.keys().cloned().collect::<Vec<_>>())
        };
        assert_eq!(fields("/projects"), Some(vec!["created_at".to_owned(), "name".to_owned(), "owner".to_owned()]));
        let note = vec!["author".to_owned(), "date".to_owned(), "message".to_owned()];
        assert_eq!(fields("/projects/{project}/note_listing"), Some(note));
        assert_eq!(page["components"]["schemas"].get("Vec"), None);
    }

    #[test]
    fn unsigned_numbers_have_an_unsigned_format() {
        let page = document(described_routes());
        let format =
            |field: &str| page["components"]["schemas"]["CollectRequest"]["properties"][field]["format"].clone();
        assert_eq!(format("older_than_s"), "uint64");
    }
}
