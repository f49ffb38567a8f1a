//! Reads the `#SBATCH` lines of a script, and translates them to options of `fnode submit`.

use std::collections::BTreeMap;

/// The last value of each header, by its long name.
pub(super) type Headers = BTreeMap<&'static str, String>;

/// The supported headers, with their short forms. All of them take a value.
const KNOWN: [(&str, &str); 19] = [
    ("job-name", "J"),
    ("nodes", "N"),
    ("ntasks", "n"),
    ("ntasks-per-node", ""),
    ("cpus-per-task", "c"),
    ("mem", ""),
    ("mem-per-cpu", ""),
    ("gres", ""),
    ("gpus", "G"),
    ("gpus-per-node", ""),
    ("time", "t"),
    ("array", "a"),
    ("partition", "p"),
    ("constraint", "C"),
    ("account", "A"),
    ("mail-type", ""),
    ("mail-user", ""),
    ("output", "o"),
    ("error", "e"),
];
pub(super) const IGNORED: [&str; 5] = ["account", "mail-type", "mail-user", "output", "error"];

/// Reads the headers before the first command.
pub(super) fn read(script: &str) -> Result<Headers, String> {
    let mut headers = Headers::new();
    let lines = script.lines().take_while(|line| line.trim().is_empty() || line.trim_start().starts_with('#'));
    for line in lines.filter_map(|line| line.strip_prefix("#SBATCH")) {
        let mut words = words(line)?.into_iter();
        while let Some(word) = words.next() {
            let (known, value) = if let Some(long) = word.strip_prefix("--") {
                let (name, value) = long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
                (KNOWN.iter().find(|known| known.0 == name), value)
            } else {
                let known = KNOWN.iter().find(|known| word.starts_with('-') && word.get(1..2) == Some(known.1));
                (known, word.get(2..).filter(|rest| !rest.is_empty()))
            };
            let (name, _) = known.ok_or_else(|| {
                format!(
                    "#SBATCH {word} is not supported; write its full name, or replace it with an option of fnode submit"
                )
            })?;
            let value = value.map(str::to_owned).or_else(|| words.next());
            headers.insert(name, value.ok_or_else(|| format!("#SBATCH {word} has no value; add one"))?);
        }
    }
    Ok(headers)
}

/// Splits a line at spaces outside of quotes, up to a comment.
fn words(line: &str) -> Result<Vec<String>, String> {
    let (mut words, mut word, mut quote) = (Vec::new(), String::new(), None);
    let mut letters = line.chars();
    while let Some(letter) = letters.next() {
        match (quote, letter) {
            (_, '\\') => word.extend(letters.next()),
            (None, '#') => break,
            (None, '"' | '\'') => quote = Some(letter),
            (None, ' ' | '\t') => words.push(std::mem::take(&mut word)),
            _ if quote == Some(letter) => quote = None,
            _ => word.push(letter),
        }
    }
    if quote.is_some() {
        return Err(format!("#SBATCH{line} has an open quote; close it"));
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    Ok(words)
}

/// The number of tasks, if the script names one.
pub(super) fn tasks(headers: &Headers) -> Option<&String> {
    headers.get("ntasks").or(headers.get("ntasks-per-node"))
}

/// The options of `fnode submit` with the same meaning.
pub(super) fn translate(headers: &Headers) -> Result<Vec<String>, String> {
    for group in [&["mem", "mem-per-cpu"][..], &["gres", "gpus", "gpus-per-node"]] {
        if group.iter().filter(|name| headers.contains_key(**name)).count() > 1 {
            return Err(format!("the script has several of --{}; keep one", group.join(", --")));
        }
    }
    let factor = |value: Option<&String>| value.and_then(|value| count(value)).unwrap_or(1);
    let cpus = factor(tasks(headers)).saturating_mul(factor(headers.get("cpus-per-task")));
    let mut options = vec![format!("--cpus={cpus}")];
    for (name, value) in headers {
        let bad = |remedy: &str| format!("#SBATCH --{name}={value} cannot be translated; {remedy}");
        match *name {
            "job-name" => options.push(format!("--name={value}")),
            "nodes" if value != "1" && value != "1-1" => {
                return Err(bad("for several nodes, use fnode submit --nodes N -- COMMAND"));
            }
            "ntasks-per-node" if tasks(headers) != Some(value) => return Err(bad("make it equal to --ntasks")),
            "ntasks" | "ntasks-per-node" | "cpus-per-task" if count(value).is_none() => {
                return Err(bad("write a number above 0"));
            }
            "mem" | "mem-per-cpu" => {
                let each = kibibytes(value).ok_or_else(|| bad("write a size above 0, such as 32G"))?;
                let all = each.saturating_mul(if *name == "mem" { 1 } else { cpus });
                options.push(format!("--memory={}MiB", all.div_ceil(1024)));
            }
            "gres" | "gpus" | "gpus-per-node" => {
                options.extend(gpus(name, value).ok_or_else(|| bad("write --gres=gpu:2 or --gres=gpu:a100:2"))?);
            }
            "time" => {
                let minutes = minutes(value).ok_or_else(|| bad("write 30, 2:00:00 or 1-12, or remove it"))?;
                options.extend((minutes > 0).then(|| format!("--timeout={minutes}m")));
            }
            "array" => {
                options.push(format!("--array={}", array(value).ok_or_else(|| bad("write for example 0-15:4%2"))?))
            }
            "partition" | "constraint" => {
                if value.contains([',', '|', '[', '(', '*', '=']) {
                    return Err(bad("name one label, or several with &"));
                }
                options.extend(value.split('&').map(|label| format!("--label={label}")));
            }
            _ => {}
        }
    }
    Ok(options)
}

fn count(text: &str) -> Option<u64> {
    text.parse::<u32>().ok().filter(|count| *count > 0).map(u64::from)
}

fn kibibytes(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len()));
    let shift = match unit.to_ascii_uppercase().as_str() {
        "K" | "KB" => 0,
        "" | "M" | "MB" => 10,
        "G" | "GB" => 20,
        "T" | "TB" => 30,
        _ => return None,
    };
    Some(count(number)? << shift)
}

fn gpus(name: &str, value: &str) -> Option<Vec<String>> {
    let value = match (name, value) {
        (_, list) if list.contains(',') => return None,
        ("gres", "gpu") => "1",
        ("gres", _) => value.strip_prefix("gpu:")?,
        _ => value,
    };
    let (model, number) = value.split_once(':').map_or((None, value), |(model, number)| (Some(model), number));
    let number = format!("--gpus={}", number.parse::<u32>().ok()?);
    Some(std::iter::once(number).chain(model.map(|model| format!("--gpu-model={model}"))).collect())
}

/// Slurm rounds a limit up to minutes. 0 is no limit.
fn minutes(text: &str) -> Option<u64> {
    let number = |text: &str| text.parse::<u32>().ok().map(u64::from);
    let (days, clock) = text.split_once('-').map_or((None, text), |(days, clock)| (Some(days), clock));
    let parts: Vec<u64> = clock.split(':').map(number).collect::<Option<_>>()?;
    let units: &[u64] = match (days, parts.len()) {
        (_, 4..) => return None,
        (None, 1 | 2) => &[60, 1],
        _ => &[3600, 60, 1],
    };
    let seconds: u64 = parts.iter().zip(units).map(|(part, unit)| part * unit).sum();
    Some(days.map_or(Some(0), number)? * 1440 + seconds.div_ceil(60))
}

/// Writes out the ranges that have a step.
fn array(text: &str) -> Option<String> {
    let (ranges, limit) = text.split_at(text.find('%').unwrap_or(text.len()));
    let mut indices = Vec::new();
    for range in ranges.split(',') {
        let Some((range, step)) = range.split_once(':') else {
            indices.push(range.to_owned());
            continue;
        };
        let (first, last) = range.split_once('-')?;
        let (first, last) = (first.parse::<u32>().ok()?, last.parse::<u32>().ok()?);
        last.checked_sub(first).filter(|span| *span <= 1_000_000)?;
        indices.extend((first..=last).step_by(usize::try_from(count(step)?).ok()?).map(|index| index.to_string()));
    }
    Some(format!("{}{limit}", indices.join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(headers: &str) -> Result<String, String> {
        Ok(translate(&read(&format!("#!/bin/sh\n#SBATCH {headers}\ntrue\n#SBATCH -c 99\n"))?)?.join(" "))
    }

    #[test]
    fn headers_become_options() {
        for (headers, expected) in [
            ("-n2 -c 4 --mem-per-cpu=1G # -c 5", "--cpus=8 --memory=8192MiB"),
            ("-J 'a # b' -t 1:30", "--cpus=1 --name=a # b --timeout=2m"),
            ("--time 1-12 -a 0-15:4%2", "--cpus=1 --array=0,4,8,12%2 --timeout=2160m"),
            ("--gres=gpu:a100:2 -p big -A lab", "--cpus=1 --gpus=2 --gpu-model=a100 --label=big"),
        ] {
            assert_eq!(options(headers).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn what_cannot_be_honoured_is_refused() {
        for headers in ["-N 2", "--mem=0", "--gres=fpga:1", "--exclusive", "-p a,b", "-c $N", "-t", "-J 'a"] {
            assert!(options(headers).unwrap_err().contains("; "), "{headers}");
        }
    }
}
