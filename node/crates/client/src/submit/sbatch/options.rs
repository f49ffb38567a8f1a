//! Reads options as `sbatch` and `srun` do: short and long ones, and every clear beginning of a long name.

use std::collections::BTreeMap;

use super::table::{KnownOption, SlurmCommand, Treatment};

/// The last value of each option, by its long name. It is empty for a flag.
pub type SlurmOptions = BTreeMap<&'static str, String>;

fn by_name(known: &[KnownOption], given: &str) -> Result<KnownOption, String> {
    let near: Vec<KnownOption> = known.iter().copied().filter(|option| option.name.starts_with(given)).collect();
    match near.iter().find(|option| option.name == given).or(near.first()) {
        None => Err(format!("--{given} is not a known option; correct or remove it")),
        Some(first) if first.name == given || near.iter().all(|option| option.name == first.name) => Ok(*first),
        Some(_) => {
            let names: Vec<&str> = near.iter().map(|option| option.name).collect();
            Err(format!("--{given} is ambiguous; write one of --{}", names.join(", --")))
        }
    }
}

/// Adds the options at the beginning of `words` to `found`, and returns the remaining words.
pub fn parse<'a>(
    command: SlurmCommand,
    mut words: &'a [String],
    found: &mut SlurmOptions,
) -> Result<&'a [String], String> {
    let known = Vec::from_iter(command.options());
    while let Some((word, rest)) = words.split_first().filter(|(word, _)| word.len() > 1 && word.starts_with('-')) {
        words = rest;
        let mut given = Vec::new();
        if word == "--" {
            break;
        } else if let Some(long) = word.strip_prefix("--") {
            let (name, value) = long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
            given.push((by_name(&known, name)?, value));
        } else {
            for (at, letter) in word.char_indices().skip(1) {
                let option = known.iter().find(|option| option.short == Some(letter));
                let option = option.ok_or_else(|| format!("-{letter} is not a known option; correct or remove it"))?;
                let rest = &word[at + letter.len_utf8()..];
                given.push((*option, Some(rest).filter(|rest| option.allows_value && !rest.is_empty())));
                if option.allows_value {
                    break;
                }
            }
        }
        for (KnownOption { name, needs_value, allows_value, .. }, value) in given {
            let value = match value {
                Some(_) if !allows_value => return Err(format!("--{name} takes no value; remove the value")),
                None if needs_value => words.split_off_first().ok_or(format!("--{name} has no value; add one"))?,
                value => value.unwrap_or_default(),
            };
            insert(found, name, value)?;
        }
    }
    Ok(words)
}

/// The options that the input variables of `command` give. `read` returns the value of a variable.
pub fn of_variables(command: SlurmCommand, read: impl Fn(&str) -> Option<String>) -> Result<SlurmOptions, String> {
    let mut found = SlurmOptions::new();
    for (variable, option) in command.variables() {
        let is_off = |value: &str| value.is_empty() || (!option.needs_value && ["0", "no"].contains(&value));
        if let Some(value) = read(variable).filter(|value| !is_off(value)) {
            if let Treatment::Refused(remedy) = option.treatment {
                return Err(format!("fnode cannot honour the variable {variable}; {remedy}"));
            }
            insert(&mut found, option.name, if option.allows_value { &value } else { "" })?;
        }
    }
    Ok(found)
}

/// Options that say the same are stored under one name.
fn insert(found: &mut SlurmOptions, name: &'static str, value: &str) -> Result<(), String> {
    if name == "requeue" {
        found.remove("no-requeue");
    }
    if name != "tres-per-task" {
        found.insert(if name == "tasks-per-node" { "ntasks-per-node" } else { name }, value.to_owned());
        return Ok(());
    }
    for part in value.split(',').map(|part| part.replace('=', ":")) {
        let gpus = ["gres/gpu:", "gres:gpu:"].iter().find_map(|start| part.strip_prefix(start));
        let (name, amount) = match (part.strip_prefix("cpu:"), gpus) {
            (Some(cpus), _) => ("cpus-per-task", cpus),
            (_, Some(gpus)) => ("gpus-per-task", gpus),
            _ => return Err(format!("--{name}={value} cannot be used; write for example cpu=4,gres/gpu=1")),
        };
        found.insert(name, amount.to_owned());
    }
    Ok(())
}

/// Removes an option, and reads its value. `remedy` says what `read` accepts.
pub fn take<T>(
    options: &mut SlurmOptions,
    name: &str,
    read: impl FnOnce(&str) -> Option<T>,
    remedy: &str,
) -> Result<Option<T>, String> {
    let Some(value) = options.remove(name) else { return Ok(None) };
    let remedy = if value.contains('$') { "no variable is replaced here, so write its value" } else { remedy };
    read(&value).map(Some).ok_or_else(|| format!("--{name}={value} cannot be used; {remedy}"))
}

pub fn take_count(options: &mut SlurmOptions, name: &str) -> Result<Option<u64>, String> {
    take(options, name, super::values::count, "write a number above 0")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<String, String> {
        let (words, mut found) = (line.split(' ').map(str::to_owned).collect::<Vec<_>>(), SlurmOptions::new());
        let rest = parse(SlurmCommand::Srun, &words, &mut found)?.join(" ");
        Ok(found.iter().map(|(name, value)| format!("{name}={value} ")).collect::<String>() + &rest)
    }

    #[test]
    fn options_end_at_the_first_other_word() {
        let all = "job-name=x kill-on-bad-exit= label= mem=1 ntasks=2 wait=5 python -n 3";
        assert_eq!(read("-ln2 --job-n x -K --mem=1 -W 5 python -n 3").as_deref(), Ok(all));
        assert_eq!(read("--tasks-per-node 2 -- -x").as_deref(), Ok("ntasks-per-node=2 -x"));
    }

    #[test]
    fn resources_of_a_task_are_those_of_the_older_options() {
        let all = "cpus-per-task=4 gpus-per-task=a100:2 x";
        assert_eq!(read("--tres-per-task=cpu=4,gres/gpu:a100=2 x").as_deref(), Ok(all));
        assert!(read("--tres-per-task=license/matlab=1 x").is_err());
    }

    #[test]
    fn each_command_reads_its_own_variables() {
        let given = [("SBATCH_GRES", "gpu:1"), ("SLURM_GRES", "none"), ("SLURM_OVERLAP", "0"), ("SLURM_LABELIO", "1")];
        let read = |name: &str| given.iter().find(|it| it.0 == name).map(|it| it.1.to_owned());
        assert_eq!(of_variables(SlurmCommand::Sbatch, read), Ok([("gres", "gpu:1".to_owned())].into()));
        let of_step = [("gres", "none".to_owned()), ("label", String::new())];
        assert_eq!(of_variables(SlurmCommand::Srun, read), Ok(of_step.into()));
        assert!(of_variables(SlurmCommand::Srun, |name| (name == "SLURM_TASK_PROLOG").then(|| "x".into())).is_err());
    }

    #[test]
    fn an_unclear_abbreviation_names_its_meanings() {
        assert_eq!(read("--tim=5").unwrap_err(), "--tim is ambiguous; write one of --time, --time-min");
        assert!(["--nope", "-é", "-n", "--label=1"].iter().all(|line| read(line).is_err()));
    }
}
