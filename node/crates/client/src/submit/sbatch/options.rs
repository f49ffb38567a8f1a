//! Reads options as `sbatch` and `srun` do: short and long ones, and every clear beginning of a long name.

use std::collections::BTreeMap;

/// The last value of each option, by its long name. It is empty for a flag.
pub type SlurmOptions = BTreeMap<&'static str, String>;

/// All options of `sbatch`, also those that are refused, because they decide what an abbreviation means. A letter
/// after `/` is the short form. `=` marks a required value, and `?` an optional one.
pub const SBATCH: &str = "account/A= acctg-freq= array/a= batch= bb= bbf= begin/b= chdir/D= \
    cluster-constraint= clusters/M= comment= constraint/C= container= contiguous core-spec/S= cores-per-socket= \
    cpu-freq= cpus-per-gpu= cpus-per-task/c= deadline= delay-boot= dependency/d= distribution/m= error/e= exclude/x= \
    exclusive? export= export-file= extra-node-info/B= get-user-env? gid= gpu-bind= gpu-freq= gpus/G= gpus-per-node= \
    gpus-per-socket= gpus-per-task= gres= gres-flags= help/h hint= hold/H ignore-pbs input/i= job-name/J= \
    kill-on-invalid-dep= licenses/L= mail-type= mail-user= mcs-label= mem= mem-bind= mem-per-cpu= mem-per-gpu= \
    mincpus= network= nice? no-kill/k? no-requeue nodefile/F= nodelist/w= nodes/N= ntasks/n= ntasks-per-core= \
    ntasks-per-gpu= ntasks-per-node= ntasks-per-socket= open-mode= output/o= overcommit/O oversubscribe/s parsable \
    partition/p= power= prefer= priority= profile= propagate? qos/q= quiet/Q reboot requeue reservation= signal= \
    sockets-per-node= spread-job switches= tasks-per-node= test-only thread-spec= threads-per-core= time/t= time-min= \
    tmp= uid= usage use-min-nodes verbose/v version/V wait/W wait-all-nodes= wckey= wrap= \
    container-image= extra= oom-kill-step? quotatype= resv-ports? segment= stepmgr tres-bind=";
/// What `srun` has in addition, or with another meaning.
pub const SRUN: &str = "cpu-bind= cpu_bind= exact jobid= kill-on-bad-exit/K? label/l mpi= multi-prog overlap \
    preserve-env/E pty relative/r= unbuffered/u wait/W= whole";

#[derive(Clone, Copy)]
struct KnownOption {
    name: &'static str,
    short: Option<char>,
    needs_value: bool,
    allows_value: bool,
}

fn known(tables: &[&'static str]) -> Vec<KnownOption> {
    let entry = |text: &'static str| {
        let names = text.trim_end_matches(['=', '?']);
        let (name, short) = names.split_once('/').unwrap_or((names, ""));
        KnownOption { name, short: short.chars().next(), needs_value: text.ends_with('='), allows_value: names != text }
    };
    tables.iter().copied().flat_map(str::split_whitespace).map(entry).collect()
}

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
    tables: &[&'static str],
    mut words: &'a [String],
    found: &mut SlurmOptions,
) -> Result<&'a [String], String> {
    let known = known(tables);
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
            if name == "requeue" {
                found.remove("no-requeue");
            }
            found.insert(if name == "tasks-per-node" { "ntasks-per-node" } else { name }, value.to_owned());
        }
    }
    Ok(words)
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
        let rest = parse(&[SRUN, SBATCH], &words, &mut found)?.join(" ");
        Ok(found.iter().map(|(name, value)| format!("{name}={value} ")).collect::<String>() + &rest)
    }

    #[test]
    fn options_end_at_the_first_other_word() {
        let all = "job-name=x kill-on-bad-exit= label= mem=1 ntasks=2 wait=5 python -n 3";
        assert_eq!(read("-ln2 --job-n x -K --mem=1 -W 5 python -n 3").as_deref(), Ok(all));
        assert_eq!(read("--tasks-per-node 2 -- -x").as_deref(), Ok("ntasks-per-node=2 -x"));
    }

    #[test]
    fn an_unclear_abbreviation_names_its_meanings() {
        assert_eq!(read("--tim=5").unwrap_err(), "--tim is ambiguous; write one of --time, --time-min");
        assert!(["--nope", "-é", "-n", "--label=1"].iter().all(|line| read(line).is_err()));
    }
}
