//! Checks the body of a request in OpenAI's protocol. Engines ignore what they do not know, so they get only what they
//! are known to obey. `foundations/_serving/engine_options.py` has the rules.

mod answers;
pub(crate) mod llama;

use std::collections::BTreeMap;

use api::replica::form;
use hyper::http::request::Parts;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::response::{HttpError, header};

/// The values keep their text, because the order of the keys in a schema matters.
pub(crate) type BodyFields<'a> = BTreeMap<String, &'a RawValue>;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct OptionRule {
    /// The types of JSON with which it is passed on.
    types: Vec<String>,
    range: Option<(f64, f64)>,
    /// Single values with which it is passed on.
    values: Vec<Value>,
    /// Values that ask for what the engine does anyway.
    neutral: Vec<Value>,
    /// It only labels the request, and no value changes the answer.
    is_label: bool,
    is_required: bool,
    /// The engine's name for it, if that differs.
    rename: Option<String>,
    /// A value that the engine would ignore, and what it gets instead.
    replace: Option<(Value, Box<RawValue>)>,
    /// For messages: the types that the parts of their content may have.
    parts: Vec<String>,
    /// Why other values are refused, and the remedy. Without it, the error lists the accepted values.
    reason: Option<String>,
}

impl OptionRule {
    fn passes(&self, value: &Value) -> bool {
        let has_type = |name: &String| match name.as_str() {
            "integer" => value.is_i64(),
            "number" => value.is_number(),
            "string" => value.is_string(),
            "boolean" => value.is_boolean(),
            "array" => value.is_array(),
            "strings" => value.as_array().is_some_and(|all| all.iter().all(Value::is_string)),
            _ => value.is_object(),
        };
        let is_in_range = self.range.zip(value.as_f64()).is_none_or(|((min, max), it)| (min..=max).contains(&it));
        (self.types.iter().any(has_type) && is_in_range) || contains(&self.values, value)
    }

    fn accepted(&self) -> String {
        let range = self.range.map(|(min, max)| format!(" from {min} to {max}")).unwrap_or_default();
        let types = self.types.iter().map(|name| format!("{name}{range}"));
        let neutral = self.neutral.iter().filter(|value| !self.passes(value));
        types.chain(self.values.iter().chain(neutral).map(Value::to_string)).collect::<Vec<_>>().join(" or ")
    }

    fn check_parts(&self, messages: &Value) -> Result<(), HttpError> {
        let contents = messages.as_array().into_iter().flatten().flat_map(|it| [&it["content"], &it["output"]]);
        for part in contents.filter_map(Value::as_array).flatten() {
            if !self.parts.iter().any(|name| part["type"] == *name) {
                let known = self.parts.join(", ");
                return Err(HttpError::bad_request(format!("this model takes only content of the types {known}")));
            }
            // An engine would open an address or a path with the rights of the service.
            let image = part["image_url"].as_str().or(part["image_url"]["url"].as_str());
            if image.is_some_and(|address| !address.starts_with("data:")) {
                return Err(HttpError::bad_request("send the image itself, as in data:image/png;base64,…"));
            }
        }
        Ok(())
    }
}

/// llama.cpp ignores these mistakes, or reports them as its own errors.
fn check_shape(name: &str, value: &Value) -> Result<(), HttpError> {
    let is_chat = |all: &Vec<Value>| !all.is_empty() && all.iter().all(|message| message["role"].is_string());
    let lacks_schema = value["type"] == "json_schema" && !value["json_schema"]["schema"].is_object();
    let is_empty = |it: &Value| it == "" || it.as_array().is_some_and(Vec::is_empty);
    let is_function = |it: &Value| it["type"] == "function" && it.get("function").unwrap_or(it)["name"].is_string();
    let items = value.as_array().map_or(&[][..], Vec::as_slice);
    match name {
        "prompt" | "input" if is_empty(value) || items.iter().any(is_empty) => {
            Err(HttpError::bad_request(format!("{name} is empty or has an empty item; send a text")))
        }
        "tools" if !items.iter().all(is_function) => {
            Err(HttpError::bad_request(r#"each of the tools needs "type": "function" and a name; none is built in"#))
        }
        "messages" if !value.as_array().is_some_and(is_chat) => {
            Err(HttpError::bad_request(r#"messages must look like [{"role": "user", "content": "a text"}]"#))
        }
        "response_format" if lacks_schema => Err(HttpError::bad_request("response_format needs json_schema.schema")),
        _ => Ok(()),
    }
}

fn contains(values: &[Value], value: &Value) -> bool {
    values.iter().any(|other| other == value || (value.is_number() && other.as_f64() == value.as_f64()))
}

pub(crate) fn parse(body: &[u8]) -> Result<BodyFields<'_>, HttpError> {
    serde_json::from_slice(body).map_err(|_| HttpError::bad_request("the body must be a JSON object"))
}

/// The body for a server that knows its model by this name.
pub(crate) fn with_model(fields: &BodyFields<'_>, model: &str) -> Vec<u8> {
    let name = serde_json::value::to_raw_value(model).unwrap_or_default();
    let mut fields: BodyFields<'_> = fields.clone();
    fields.insert("model".to_owned(), &name);
    serde_json::to_vec(&fields).unwrap_or_default()
}

/// Gives a request to a command the name by which that knows its model. Returns the new body.
pub(crate) fn rename_model(head: &mut Parts, body: &[u8], model: &str) -> Result<Vec<u8>, HttpError> {
    if let Some(place) = form::find_in_multipart(header(&head.headers, "content-type"), body, "model") {
        return Ok([&body[..place.start], model.as_bytes(), &body[place.end..]].concat());
    }
    let mut target = head.uri.to_string();
    let Some(place) = form::find_in_query(&target, "model") else { return Ok(with_model(&parse(body)?, model)) };
    let escape = |byte: u8| if byte.is_ascii_alphanumeric() { char::from(byte).into() } else { format!("%{byte:02X}") };
    target.replace_range(place, &model.bytes().map(escape).collect::<String>());
    head.uri = target.parse().map_err(|_| HttpError::bad_request("the query of the request is too long"))?;
    let fields = parse(body).ok().filter(|fields| fields.contains_key("model"));
    Ok(fields.map_or_else(|| body.to_vec(), |fields| with_model(&fields, model)))
}

/// The fields that `engine` gets, or why it would not obey one of them.
pub(crate) fn obeyed<'a>(
    fields: BodyFields<'a>,
    rules: &'a BTreeMap<String, OptionRule>,
    engine: &str,
) -> Result<BodyFields<'a>, HttpError> {
    let refuse = |message: String| Err(HttpError::bad_request(message));
    let mut kept = BodyFields::new();
    for (name, text) in fields.into_iter().filter(|(_, text)| text.get() != "null") {
        let Some(rule) = rules.get(&name) else {
            let known: Vec<&str> = rules.iter().filter(|it| !it.1.types.is_empty()).map(|it| it.0.as_str()).collect();
            return refuse(format!("{engine} has no option {name:.60} for this model; it has: {}", known.join(", ")));
        };
        let value: Value = serde_json::from_str(text.get()).unwrap_or_default();
        if rule.passes(&value) {
            rule.check_parts(&value)?;
            check_shape(&name, &value)?;
            let text = rule.replace.as_ref().filter(|(from, _)| *from == value).map_or(text, |(_, to)| &**to);
            let own_name = rule.rename.as_ref().unwrap_or(&name);
            if kept.insert(own_name.clone(), text).is_some_and(|other| other.get() != text.get()) {
                return refuse(format!("the request has two values for {own_name}; leave one out"));
            }
        } else if !rule.is_label && !contains(&rule.neutral, &value) {
            let of_engine = || format!("{engine} would not obey this value of {name}; it takes: {}", rule.accepted());
            return refuse(rule.reason.clone().unwrap_or_else(of_engine));
        }
    }
    match rules.iter().find(|(name, rule)| rule.is_required && !kept.contains_key(*name)) {
        Some((name, _)) => refuse(format!("the request needs {name}")),
        None => Ok(kept),
    }
}
