//! Reads the options of a job from words, and completes them from this process. `api::options` declares them.

use std::path::Path;

use api::options::{JobOption, Options};
use api::submit::SubmitRequest;
use proto::ByteSize;

use crate::error::ClientError;
use crate::report;

/// Maximum size of parameters, because they are stored in the log.
const PARAMS_MAX: u64 = 128 << 10;

/// Lets `--build-env KEY` stand for the job's own variable, which must be set in this process.
pub fn completed(option: &JobOption, text: &str) -> Result<String, String> {
    if option.name != "build-env" || text.contains('=') || text == "none" {
        return Ok(text.to_owned());
    }
    match std::env::var_os(text) {
        Some(_) => Ok(format!("{text}={}", api::submit::shell::own_value(text))),
        None => Err("no such variable is set here; export it, or write KEY=VALUE".to_owned()),
    }
}

/// Options that the program itself gives, by their names. A flag has the value `true`.
pub fn of_values<'a>(values: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Options, ClientError> {
    let words: Vec<String> = values.into_iter().map(|(name, value)| format!("--{name}={value}")).collect();
    of_words(&words)
}

pub fn of_words(words: &[String]) -> Result<Options, ClientError> {
    let complete = |word: &String| match word
        .split_once('=')
        .and_then(|(flag, text)| Some((text, JobOption::named(flag.strip_prefix("--")?)?)))
    {
        Some((text, option)) => completed(option, text)
            .map(|text| format!("--{}={text}", option.name))
            .map_err(|why| ClientError::Wrong(format!("{word}: {why}"))),
        None => Ok(word.clone()),
    };
    let words: Vec<String> = words.iter().map(complete).collect::<Result<_, _>>()?;
    Options::parse(&api::options::entrances::SUBMIT, &words)
        .map_err(|error| ClientError::Wrong(ClientError::Refused(error).to_string()))
}

/// Replaces the name of a file with parameters by its text.
pub fn with_params(options: &Options) -> Result<Options, ClientError> {
    let Some(given) = options.value("params") else { return Ok(options.clone()) };
    Ok(options.clone().without("params").then(&of_values([("params", params(given)?.as_str())])?))
}

/// Names the values of repeatable options that a change has removed, although it gives others.
pub(crate) fn note_replaced(earlier: &SubmitRequest, given: &Options) {
    let mut changed = earlier.clone();
    given.apply(&mut changed);
    let now = Options::of(&changed).words();
    for word in Options::of(earlier).without("env").words().iter().filter(|word| !now.contains(word)) {
        let option = word[2..].split('=').next().and_then(JobOption::named);
        if let Some(option) = option.filter(|option| option.is_repeatable() && given.value(option.name).is_some()) {
            report::note(&format!("the new {} replaces {word}", option.flag));
        }
    }
}

/// The parameters from JSON text, or from a file with JSON or YAML. A laptop sends YAML as text after a line `---`.
fn params(given: &str) -> Result<String, ClientError> {
    // An empty file means that there are no parameters. Readers of the parameters have the same rule.
    let checked = |name: &str, text: String| match serde_json::from_str::<serde_json::Map<String, _>>(&text) {
        Err(error) if !text.trim().is_empty() => Err(ClientError::Wrong(format!(
            "{name} is not a JSON object: {}",
            proto::text::explain_json(&text, &error)
        ))),
        _ => Ok(text),
    };
    if given.trim_start().starts_with(['{', '[']) {
        return checked("--params", given.to_owned());
    }
    if let Some(text) = given.strip_prefix("---\n") {
        return params_of_yaml("--params", text);
    }
    let path = Path::new(given);
    let remedy = r#"use a file with JSON or YAML, or JSON text such as '{"lr": 0.1}'"#;
    let refuse = |source| ClientError::File { verb: "read", path: path.to_owned(), source, remedy };
    let size = std::fs::metadata(path).map_err(refuse)?.len();
    if size > PARAMS_MAX {
        let what = format!("{given} has {}, more than {}", ByteSize(size), ByteSize(PARAMS_MAX));
        return Err(ClientError::usage(what, "put it into the directory instead"));
    }
    let text = crate::text_file::read(path, u64::MAX, remedy)?;
    let is_yaml = path.extension().is_some_and(|it| it.eq_ignore_ascii_case("yaml") || it.eq_ignore_ascii_case("yml"));
    if is_yaml { params_of_yaml(given, &text) } else { checked(given, text) }
}

fn params_of_yaml(name: &str, text: &str) -> Result<String, ClientError> {
    let plain = |_: &[&str], text: &str| match text.trim_start_matches(['-', '+']).to_lowercase().as_str() {
        ".inf" | ".nan" => yaml::Plain::Refused("the job gets JSON, which lacks this number; write it in quotes"),
        _ => yaml::Plain::Typed,
    };
    match yaml::parse_with(text, &name, yaml::Rules { plain, ..yaml::Rules::TYPED }) {
        Ok(yaml::Value::Null) => Ok(String::new()),
        Ok(values @ yaml::Value::Map(_)) => Ok(serde_json::Value::from(values).to_string()),
        Ok(_) => Err(ClientError::usage(format!("{name} has no keys with values"), "write for example lr: 0.1")),
        Err(error) => Err(ClientError::Wrong(error.0)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_a_json_object_or_a_file_with_one() {
        let tmp = tempfile::tempdir().unwrap();
        let file = tmp.path().join("params.json");
        std::fs::write(&file, "{\"lr\": 0.1}").unwrap();
        assert_eq!(params(file.to_str().unwrap()).unwrap(), "{\"lr\": 0.1}");
        assert!(params("[1]").is_err(), "parameters must be an object");
        assert!(params("{").is_err() && params("/no/such/file").is_err());
        std::fs::write(&file, "lr: 1").unwrap();
        assert!(params(file.to_str().unwrap()).is_err());
        let file = file.with_extension("yaml");
        std::fs::write(&file, "train:\n  lr: 1e-3\n").unwrap();
        assert_eq!(params(file.to_str().unwrap()).unwrap(), r#"{"train":{"lr":0.001}}"#);
        assert_eq!(params("---\nlr: 1").unwrap(), r#"{"lr":1}"#);
    }
}
