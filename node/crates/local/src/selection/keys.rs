//! A job that depends on some keys of a file gets a file with only these keys. So no other key can change its result.

use toml::Spanned;
use toml::de::{DeTable, DeValue};
use yaml::KeyChoice;

pub(super) fn excerpt(text: &str, path: &str, wanted: &[&str]) -> Result<String, String> {
    let (mut keys, text) = (KeyChoice::new(wanted), text.trim_start_matches('\u{feff}'));
    let written = match path.rsplit('.').next() {
        _ if text.is_empty() => return Err(format!("{path} is empty, a link, or too large for single keys")),
        Some("yaml" | "yml" | "json") => yaml::excerpt(text, path, &mut keys).map_err(|error| error.0)?,
        Some("toml") => {
            let table = DeTable::parse(text).map_err(|error| format!("{path}: {}", error.message()))?;
            entries(table.get_ref(), "", text, &mut keys).join("\n") + "\n"
        }
        _ => return Err(format!("{path} has no keys, because it is not YAML, JSON or TOML")),
    };
    keys.missing().map_or(Ok(written), |key| Err(format!("{path} has no key {key}")))
}

/// The chosen entries of a table of TOML, in the order and the spelling of its `text`.
fn entries(table: &DeTable<'_>, above: &str, text: &str, keys: &mut KeyChoice<'_>) -> Vec<String> {
    let mut kept: Vec<_> = table.iter().filter(|(key, _)| keys.keeps(&format!("{above}{}", key.get_ref()))).collect();
    kept.sort_by_key(|(key, _)| key.span().start);
    kept.into_iter()
        .map(|(key, value)| {
            format!("{} = {}", &text[key.span()], inline(value, &format!("{above}{}.", key.get_ref()), text, keys))
        })
        .collect()
}

fn inline(value: &Spanned<DeValue<'_>>, above: &str, text: &str, keys: &mut KeyChoice<'_>) -> String {
    match value.get_ref() {
        DeValue::Table(table) => format!("{{{}}}", entries(table, above, text, keys).join(", ")),
        DeValue::Array(items) => {
            format!("[{}]", Vec::from_iter(items.iter().map(|it| inline(it, above, text, keys))).join(", "))
        }
        _ => text[value.span()].to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chosen_keys_keep_their_order_and_their_spelling() {
        for (path, text, wanted) in [
            (
                "a.yaml",
                "x: &x {1: no, '2': '1e-3'}\nt: {z: 1e-3, b: 1, a: [*x]} # c",
                "t:\n  z: 1e-3\n  a:\n    -\n      1: no\n      \"2\": \"1e-3\"\n",
            ),
            (
                "a.json",
                r#"{"x":1,"t":{"z":1.10,"b":1,"a":[null,"1"]}}"#,
                "{\"t\": {\"z\": 1.10, \"a\": [null, \"1\"]}}\n",
            ),
            ("a.toml", "x = 1\n[t]\nz = 1_0\nb = 1\n[[t.a]]\n'c d' = 'e'", "t = {z = 1_0, a = [{'c d' = 'e'}]}\n"),
        ] {
            for text in [text, wanted] {
                assert_eq!(excerpt(text, path, &["t.a", "t.z"]).as_deref(), Ok(wanted));
            }
            assert_eq!(excerpt(text, path, &["t", "t.c"]), Err(format!("{path} has no key t.c")));
        }
    }
}
