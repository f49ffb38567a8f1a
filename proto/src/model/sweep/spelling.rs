//! How the receivers of a trial's parameters spell a value: Python as W&B passes it, JSON as Python writes it, and the
//! overrides of Hydra.

use serde_json::Value;

/// Words that Hydra does not read as texts, in any case.
const HYDRA_WORDS: [&str; 5] = ["true", "false", "null", "inf", "nan"];

/// `inf`, `-inf` or `nan`, if `value` stands for such a number. JSON has none, so they are written as `{"f": "inf"}`.
#[must_use]
pub fn non_finite(value: &Value) -> Option<&str> {
    let name = value.as_object().filter(|object| object.len() == 1)?.get("f")?.as_str()?;
    ["inf", "-inf", "nan"].contains(&name).then_some(name)
}

/// What `str` returns in Python, which W&B passes to a program.
#[must_use]
pub fn python(value: &Value) -> String {
    value.as_str().map_or_else(|| python_literal(value), str::to_owned)
}

fn python_literal(value: &Value) -> String {
    match (value, non_finite(value)) {
        (_, Some(name)) => name.to_owned(),
        (Value::Null, _) => "None".to_owned(),
        (Value::Bool(value), _) => if *value { "True" } else { "False" }.to_owned(),
        (Value::Number(number), _) => number.to_string(),
        (Value::String(text), _) => python_text(text),
        _ => nested(value, (", ", ": "), python_text, python_literal),
    }
}

fn python_text(text: &str) -> String {
    let quote = if text.contains('\'') && !text.contains('"') { '"' } else { '\'' };
    let escaped = |letter: char| match letter {
        '\\' | '\n' | '\r' | '\t' => letter.escape_default().to_string(),
        _ if letter == quote => format!("\\{quote}"),
        _ if letter.is_control() => format!("\\x{:02x}", u32::from(letter)),
        _ => letter.to_string(),
    };
    format!("{quote}{}{quote}", text.chars().map(escaped).collect::<String>())
}

/// An object with parameters as JSON, with `Infinity` and `NaN` as Python reads them.
#[must_use]
pub fn json(params: &Value) -> String {
    let inner = |value: &Value| match non_finite(value) {
        Some(name) => name.replace("inf", "Infinity").replace("nan", "NaN"),
        None => json(value),
    };
    nested(params, (",", ":"), |key| Value::from(key).to_string(), inner)
}

/// The value of an override of Hydra.
pub(crate) fn hydra(value: &Value) -> String {
    match value {
        Value::Null => "null".to_owned(),
        Value::String(text) if is_word(text) => text.clone(),
        Value::String(text) => {
            // OmegaConf would replace `${…}`, after Hydra has removed the quotes.
            let text = escape(&escape(text, "${", false), "'", true);
            format!("'{text}'")
        }
        Value::Array(_) | Value::Object(_) if non_finite(value).is_none() => {
            let escaped = |letter: char| {
                if "\\()[]{}:=, \t".contains(letter) { format!("\\{letter}") } else { letter.to_string() }
            };
            nested(value, (",", ":"), |key| key.chars().map(escaped).collect(), hydra)
        }
        _ => python(value),
    }
}

/// Whether every receiver takes this text without quotes.
pub(crate) fn is_word(text: &str) -> bool {
    text.starts_with(|letter: char| letter.is_ascii_alphabetic() || "_/".contains(letter))
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "_-./:".contains(letter))
        && !HYDRA_WORDS.iter().any(|word| text.eq_ignore_ascii_case(word))
}

/// Puts a backslash before each `mark`, and doubles the backslashes that are already there.
fn escape(text: &str, mark: &str, ends_with_mark: bool) -> String {
    let doubled = |part: &str| format!("{part}{}", &part[part.trim_end_matches('\\').len()..]);
    let mut parts: Vec<String> = text.split(mark).map(str::to_owned).collect();
    let marked = parts.len() - usize::from(!ends_with_mark);
    parts[..marked].iter_mut().for_each(|part| *part = doubled(part));
    parts.join(&format!("\\{mark}"))
}

fn nested(
    value: &Value,
    (comma, colon): (&str, &str),
    key: impl Fn(&str) -> String,
    inner: impl Fn(&Value) -> String,
) -> String {
    match value {
        Value::Array(items) => format!("[{}]", items.iter().map(inner).collect::<Vec<_>>().join(comma)),
        Value::Object(entries) => {
            let entries = entries.iter().map(|(name, value)| format!("{}{colon}{}", key(name), inner(value)));
            format!("{{{}}}", entries.collect::<Vec<_>>().join(comma))
        }
        _ => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn each_receiver_gets_a_value_in_its_own_spelling() {
        for (value, for_python, for_hydra) in [
            (json!("data/a-1.csv"), "data/a-1.csv", "data/a-1.csv"),
            (json!("/tmp"), "/tmp", "/tmp"),
            (json!("TRUE"), "TRUE", "'TRUE'"),
            (json!("1e3"), "1e3", "'1e3'"),
            (json!(r"it\'s ${x}\"), r"it\'s ${x}\", r"'it\\\'s \${x}\\'"),
            (json!([null, true, {"f": "-inf"}]), "[None, True, -inf]", "[null,True,-inf]"),
            (json!({"a b": "c"}), "{'a b': 'c'}", r"{a\ b:c}"),
        ] {
            assert_eq!((&*python(&value), &*hydra(&value)), (for_python, for_hydra));
        }
        assert_eq!(python(&json!(["it's", "'\"", "\\\n\u{1}"])), r#"["it's", '\'"', '\\\n\x01']"#);
        assert_eq!(
            json(&json!({"a": [{"f": "nan"}], "b": {"f": "inf", "g": 1}})),
            r#"{"a":[NaN],"b":{"f":"inf","g":1}}"#
        );
    }
}
