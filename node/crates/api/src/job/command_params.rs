//! Reads parameters from the command of a job, so that a job has them before it logs any.

use std::collections::BTreeMap;

use serde_json::Value;

const PARAMS_MAX: usize = 200;

/// The values of `--name value`, `--name=value`, `--flag` and Hydra's `name=value`. A dash in a name becomes an
/// underscore, as in argparse. The last value of a name counts.
#[must_use]
pub fn command_params(command: &[String]) -> BTreeMap<String, Value> {
    let script = command.iter().find(|word| word.ends_with(".py"));
    let is_number = |word: &&String| value_of(word).is_number();
    let (mut params, mut words) = (BTreeMap::new(), command.iter().skip(1).peekable());
    while let Some(word) = words.next().filter(|_| params.len() < PARAMS_MAX) {
        let (name, text) = match (word.split_once('='), word.strip_prefix("--")) {
            (Some((name, text)), Some(_)) => (&name[2..], text.to_owned()),
            // The code after `-c` may begin with an assignment.
            (Some((name, text)), None) if !text.contains([' ', '\n', ';']) => {
                (name.trim_start_matches('+'), text.to_owned())
            }
            (None, Some(name)) => match words.next_if(|next| !next.starts_with('-') || is_number(next)) {
                // As in `torchrun --standalone train.py`.
                Some(next) if Some(next) == script => continue,
                Some(first) => {
                    let more = std::iter::from_fn(|| words.next_if(|next| is_number(&first) && is_number(next)));
                    (name, more.fold(first.clone(), |all, next| all + " " + next))
                }
                None => (name, "true".to_owned()),
            },
            _ => continue,
        };
        let is_name =
            name.starts_with(char::is_alphabetic) && name.chars().all(|it| it.is_alphanumeric() || "_-./".contains(it));
        // A placeholder gets its value when the job starts.
        if is_name && !text.contains(['$', '{']) {
            params.insert(name.replace('-', "_"), value_of(&text));
        }
    }
    params
}

fn value_of(text: &str) -> Value {
    match (text, text.parse::<f64>()) {
        ("true" | "True", _) => true.into(),
        ("false" | "False", _) => false.into(),
        // Long numbers are usually ids, and would lose digits.
        (_, Ok(number)) if number.abs() < 1e15 => crate::track::number(number),
        _ => text.into(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn options_become_parameters() {
        for (command, wanted) in [
            ("python t.py --lr 1e-3 data --batch-size=8 --amp", json!({"lr": 0.001, "batch_size": 8, "amp": true})),
            ("torchrun --standalone t.py --low -1 --sizes 64 32 -v", json!({"low": -1, "sizes": "64 32"})),
            ("python t.py model=big +optim.lr=0.1 model=small", json!({"model": "small", "optim.lr": 0.1})),
            ("python -c a=1;b --port $PORT -- x --=1 -D=2", json!({})),
        ] {
            let words: Vec<String> = command.split(' ').map(str::to_owned).collect();
            assert_eq!(json!(super::command_params(&words)), wanted, "{command}");
        }
    }
}
