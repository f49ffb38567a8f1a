//! Routes that a release had under another path. `api::deprecated` has the fields.

use serde_json::Value;

use crate::routes::Route;

/// The current path, and the deprecated one.
const PATHS: [(&str, &str); 4] = [
    ("/cache/entries", "/cache/values"),
    ("/cache/entries/{key}", "/cache/values/{key}"),
    ("/cache/entries/{key}/keep", "/cache/values/{key}/keep"),
    ("/cache/entries/{key}/why", "/cache/values/{key}/why"),
];

/// Those of the `current` routes that had another path, with that path.
pub(crate) fn routes(current: Vec<Route>) -> impl Iterator<Item = Route> {
    current.into_iter().filter_map(|mut route| {
        (route.path, route.is_deprecated) = (PATHS.iter().find(|paths| paths.0 == route.path)?.1, true);
        Some(route)
    })
}

/// Adds the deprecated fields to the schemas of the OpenAPI document.
pub(crate) fn describe_fields(schemas: &mut Value) {
    for (owner, old, new) in api::deprecated::FIELDS {
        let schema = &mut schemas[*owner];
        let own = match schema.get_mut("allOf").and_then(Value::as_array_mut).and_then(|parts| parts.last_mut()) {
            Some(part) => part,
            None => schema,
        };
        let mut field = own["properties"][*new].clone();
        (field["deprecated"], field["description"]) = (true.into(), format!("Deprecated: use `{new}`.").into());
        own["properties"][*old] = field;
    }
}
