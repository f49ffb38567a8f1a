//! Translates headers to options of `fnode submit`. Each header is translated, ignored with a warning, or refused.

use std::collections::BTreeMap;
use std::fmt::Display;

use api::submit::{parse_array, signal_name};
use proto::model::batch;

use super::options::{SlurmOptions, take};
use super::table::SlurmCommand;
use super::{resources, values};
use api::options::{JobOption, Options};

/// The signal that the node sends before the timeout.
pub const SIGNAL_VARIABLE: &str = "SBATCH_SIGNAL";
/// The working directory of the script.
pub const DIRECTORY_VARIABLE: &str = "SBATCH_CHDIR";
/// Set if the job runs in a container.
pub const IMAGE_VARIABLE: &str = "SBATCH_CONTAINER";

/// The modules and the environments that the job's own environment replaces, separated by commas.
pub const PROVIDED_VARIABLE: &str = "SBATCH_PROVIDED";

/// The type of GPUs that the headers name.
pub const GPU_TYPE_VARIABLE: &str = "SBATCH_GPU_TYPE";

/// Options of fnode, and the headers that say the same. A label may be a partition or a feature, so no header replaces it.
const HEADERS_OF_OPTIONS: [(&str, &str); 11] = [
    ("name", "job-name"),
    ("cpus", "cpus-per-task cpus-per-gpu mincpus exclusive ntasks ntasks-per-node ntasks-per-gpu"),
    ("memory", "mem mem-per-cpu mem-per-gpu"),
    ("gpus gpu-share", "gres gpus gpus-per-node gpus-per-task"),
    ("nodes", "nodes nodelist ntasks"),
    ("node", "nodelist exclude"),
    ("after", "dependency"),
    ("timeout", "time"),
    ("signal", "signal"),
    ("array", "array"),
    ("on-lost", "requeue no-requeue"),
];

/// The `usual` options of a project count like those of the command line, but only where the `headers` are silent. Returns
/// those that count, and the options that take back the others.
#[must_use]
pub fn divide_usual(usual: Options, headers: &SlurmOptions) -> (Options, Options) {
    let mut headers = headers.clone();
    let gres = headers.remove("gres").and_then(|list| values::split_gres(&list).0);
    let counts = ["gpus", "gpus-per-node", "gpus-per-task"].map(|name| values::gpus(headers.get(name)?));
    let mut gpus = counts.into_iter().chain([gres.as_deref().and_then(values::gres)]).flatten();
    let has_gpu_type = gpus.any(|(model, _)| model.is_some());
    headers.extend(gres.map(|gres| ("gres", gres)));
    let replaced = HEADERS_OF_OPTIONS.iter().filter(|(_, names)| headers.keys().any(|name| has(names, name)));
    let replaced = replaced.flat_map(|(options, _)| options.split(' ')).chain(has_gpu_type.then_some("gpu-model"));
    let (mut kept, mut taken_back) = (usual, Options::default());
    for option in replaced.filter_map(JobOption::named) {
        if kept.has(option.name) {
            kept = kept.without(option.name);
            taken_back.clear(option);
        }
    }
    (kept, taken_back)
}

#[derive(Debug, Default)]
pub struct Translation {
    /// Words for `fnode submit`.
    pub options: Vec<String>,
    /// The variables of Slurm that are known before the job starts.
    pub variables: BTreeMap<String, String>,
    pub warnings: Vec<String>,
}

impl Translation {
    /// `given` is the command line. Its options replace the headers about the same thing.
    pub fn new(mut headers: SlurmOptions, given: &Options) -> Result<Self, String> {
        let replaced = [
            ("name", "job-name"),
            ("cpus", "exclusive cpus-per-gpu"),
            ("image", "container container-image"),
            ("node", "nodelist exclude"),
            ("label", "partition constraint"),
            ("after", "dependency"),
            ("timeout", "time"),
            ("signal", "signal"),
            ("array", "array"),
        ];
        let mut out = Self::default();
        if given.has("cpus") && headers.contains_key("exclusive") {
            out.warnings.push("--cpus replaces --exclusive, so other jobs may share the node".to_owned());
        }
        headers.retain(|name, _| !replaced.iter().any(|&(option, names)| given.has(option) && has(names, name)));

        resources::translate(&mut headers, given, &mut out)?;
        out.add_limits(&mut headers, given)?;
        out.add_array(&mut headers, given)?;
        let mut ignored = BTreeMap::<&str, Vec<&str>>::new();
        for (name, value) in &headers {
            out.add(name, value)?;
            if let Ok(hint) = SlurmCommand::Sbatch.may_ignore(name) {
                ignored.entry(hint).or_default().push(name);
            }
        }
        out.warnings.extend(ignored.iter().map(|(hint, names)| format!("ignoring --{}; {hint}", names.join(", --"))));
        Ok(out)
    }

    pub fn option(&mut self, name: &str, value: impl Display) {
        self.options.push(format!("--{name}={value}"));
    }

    pub fn variable(&mut self, name: &str, value: Option<impl Display>) {
        self.variables.extend(value.map(|value| (name.to_owned(), value.to_string())));
    }

    /// Passes a header to the accepting node, and shows it among the options.
    pub fn pass(&mut self, variable: &str, value: impl Display) {
        self.option("env", format!("{variable}={value}"));
        self.variable(variable, Some(value));
    }

    fn add_limits(&mut self, headers: &mut SlurmOptions, given: &Options) -> Result<(), String> {
        let minutes = take(headers, "time", values::minutes, "write 30, 2:00:00 or 1-12")?.filter(|&it| it > 0);
        if let Some(minutes) = minutes {
            self.option("timeout", format!("{minutes}m"));
        }
        let signal = take(headers, "signal", signal, "write for example USR1@600")?;
        match &signal {
            Some(_) if minutes.is_none() && given.value("timeout").is_none() => {
                self.warnings.push("ignoring --signal, because the job has no time limit; add --time".to_owned());
            }
            Some((name, seconds)) => {
                self.option("signal", format!("{name}@{seconds}s"));
                self.warnings
                    .push(format!("SIG{name} goes to every process that handles it, in the script and in its tasks"));
                self.variable(SIGNAL_VARIABLE, Some(name));
            }
            None => self.variable(SIGNAL_VARIABLE, given.request().signal.map(|signal| short_name(&signal.name))),
        }
        self.variable("SLURM_GPU_BIND", super::binding::take_binding(headers)?);
        Ok(())
    }

    fn add_array(&mut self, headers: &mut SlurmOptions, given: &Options) -> Result<(), String> {
        let array = take(headers, "array", values::array, "write for example 0-15:4%2")?;
        if let Some(array) = &array {
            self.option("array", array);
        }
        // The parser of the option reports a wrong limit.
        if let Some(Ok((indices, _))) = array.as_deref().or(given.value("array")).map(parse_array) {
            let (first, last) = (indices.nth(0).unwrap_or(0), indices.last().unwrap_or(0));
            let step = indices.nth(1).map_or(1, |second| second - first);
            let is_regular = indices.iter().zip(indices.iter().skip(1)).all(|(index, next)| next - index == step);
            self.variable("SLURM_ARRAY_TASK_COUNT", Some(indices.len()));
            self.variable("SLURM_ARRAY_TASK_MIN", Some(first));
            self.variable("SLURM_ARRAY_TASK_MAX", Some(last));
            self.variable("SLURM_ARRAY_TASK_STEP", Some(if is_regular { step } else { 1 }));
        }
        Ok(())
    }

    /// Translates a header that does not depend on others.
    fn add(&mut self, name: &str, value: &str) -> Result<(), String> {
        let bad = |remedy: &str| format!("--{name}={value} cannot be used; {remedy}");
        match name {
            "job-name" => self.option("name", value),
            "account" => self.variable("SLURM_JOB_ACCOUNT", Some(value)),
            "qos" => self.variable("SLURM_JOB_QOS", Some(value)),
            "reservation" => self.variable("SLURM_JOB_RESERVATION", Some(value)),
            "ntasks-per-core" | "ntasks-per-socket" | "threads-per-core" | "hint" => {
                self.variable(&format!("SLURM_{}", name.to_uppercase().replace('-', "_")), Some(value))
            }
            "output" | "error" | "input" => self.variable(&format!("SBATCH_{}", name.to_uppercase()), Some(value)),
            "open-mode" => self.variable("SLURM_OPEN_MODE", value.to_lowercase().get(..1)),
            "partition" => {
                self.add_labels(&value.replace(',', "|"))?;
                // The node chooses the first one that it is in.
                self.variable("SLURM_JOB_PARTITION", Some(value));
            }
            "constraint" => self.add_labels(value)?,
            "exclusive" if !["", "exclusive", "user", "mcs", "topo"].contains(&value) => {
                return Err(bad("remove the value"));
            }
            "exclusive" => self.pass(batch::EXCLUSIVE, 1),
            "exclude" if value.is_empty() => {}
            "exclude" => {
                let names = values::hosts(value).ok_or_else(|| bad("write names such as alpha,gpu[1-2]"))?;
                self.pass(batch::EXCLUDED, names.join(","));
            }
            "begin" if matches!(value, "now" | "now+0") => {}
            "dependency" => self.add_dependencies(value).map_err(bad)?,
            "export" => self.add_exports(value),
            "chdir" => {
                if value.starts_with('/') {
                    self.option("data", value);
                    self.warnings.push(format!("the script runs in {value} of its node, so its files are no outputs"));
                }
                self.variable(DIRECTORY_VARIABLE, Some(value));
            }
            "distribution" if matches!(value.split(':').next(), Some("block" | "cyclic" | "*")) => {
                self.variable("SLURM_DISTRIBUTION", Some(value));
            }
            // A job runs again after the loss of its node anyway.
            "requeue" => {}
            "no-requeue" => self.option("on-lost", "fail"),
            "wait" => self.options.push("--propagate".to_owned()),
            "test-only" => self.options.push("--dry-run".to_owned()),
            _ => return SlurmCommand::Sbatch.may_ignore(name).map(drop),
        }
        Ok(())
    }

    /// The accepting node refuses the labels that no node has, and chooses among alternatives.
    fn add_labels(&mut self, text: &str) -> Result<(), String> {
        let is_nested =
            text.split('(').skip(1).any(|rest| rest.split(')').next().is_some_and(|inner| inner.contains('&')));
        if is_nested || text.contains(['*', '!']) {
            return Err(format!("fnode cannot honour the constraint {text}; give --label or --node before --sbatch"));
        }
        for choice in text.replace(['[', ']', '(', ')'], "").split(['&', ',']).filter(|choice| !choice.is_empty()) {
            if choice.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(letter)) {
                self.option("label", choice);
            }
            let all =
                self.variables.get(batch::LABELS).map_or(choice.to_owned(), |others| format!("{others}&{choice}"));
            self.variable(batch::LABELS, Some(all));
        }
        Ok(())
    }

    fn add_dependencies(&mut self, value: &str) -> Result<(), &'static str> {
        let (is_any, kinds) = (value.contains('?'), value.split([',', '?']).map(|part| part.split(':').next()));
        let has_lists = value.split('?').any(|part| part.matches(':').count() != 1);
        if is_any && (has_lists || kinds.collect::<std::collections::BTreeSet<_>>().len() > 1) {
            return Err("with ?, write one job in each part, and the same condition in all parts");
        }
        for part in value.split([',', '?']) {
            let (trigger, jobs) = match part.split_once(':') {
                None if part == "singleton" => {
                    self.pass(batch::SINGLETON, 1);
                    continue;
                }
                Some(("afterok", jobs)) => ("succeeded", jobs),
                Some(("afterany", jobs)) => ("done", jobs),
                Some(("afternotok", jobs)) => ("failed", jobs),
                _ => return Err("write afterok:JOB, afterany:JOB or afternotok:JOB"),
            };
            for job in jobs.split(':') {
                if job.contains('$') || job.chars().all(|letter| letter.is_ascii_digit() || letter == '_') {
                    return Err("write the name or the whole id of a job of fnode, or give --after before --sbatch");
                }
                self.option("after", format!("{job}:{}_{trigger}", if is_any { "one" } else { "all" }));
            }
        }
        if is_any {
            self.warnings.push("if a dependency is an array, one of its jobs satisfies the condition".to_owned());
        } else if value.contains("afternotok:") {
            self.warnings.push("if afternotok names an array, all of its jobs must fail".to_owned());
        }
        Ok(())
    }

    /// As in Slurm, a list without `ALL` is complete.
    fn add_exports(&mut self, value: &str) {
        let items = Vec::from_iter(value.split(',').filter(|item| !item.is_empty()));
        if !items.iter().any(|item| item.eq_ignore_ascii_case("ALL")) {
            self.option("env", "none");
        }
        for item in items.into_iter().filter(|item| !["ALL", "NONE", "NIL"].contains(&item.to_uppercase().as_str())) {
            self.option("env", item);
        }
    }
}

fn has(names: &str, name: &str) -> bool {
    names.split(' ').any(|other| other == name)
}

/// The name and the seconds in `B:USR1@600`.
fn signal(text: &str) -> Option<(String, u64)> {
    let (flags, text) = text.split_once(':').unwrap_or(("", text));
    let (name, seconds) = text.split_once('@').unwrap_or((text, "60"));
    flags.chars().all(|flag| "BRbr".contains(flag)).then_some((short_name(name), values::count(seconds)?))
}

fn short_name(signal: &str) -> String {
    signal.parse().map_or_else(|_| signal.to_uppercase().trim_start_matches("SIG").to_owned(), signal_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(headers: &str, given: &Options) -> Result<String, String> {
        let headers = super::super::headers::read(&format!("#SBATCH {headers}"), &mut Vec::new())?;
        Ok(Translation::new(headers, given)?.options.join(" "))
    }

    #[test]
    fn headers_become_options() {
        for (headers, expected) in [
            ("-n2 -c 4 --mem-per-cpu=1G", "--cpus=8 --memory=8192MiB"),
            ("-N 2-4 -n 6 --gpus-per-task=a100:1", "--nodes=2:4 --gpus=3 --gpu-model=a100 --cpus=3"),
            ("-n 8 --ntasks-per-node=4 -G 4", "--nodes=2 --gpus=2 --cpus=4"),
            ("-w n[1-2] --no-requeue", "--node=n1 --node=n2 --nodes=2 --cpus=1 --on-lost=fail"),
            ("-t 1-12 -a 0-15:4%2 --sig=B:10", "--cpus=1 --timeout=2160m --signal=USR1@60s --array=0,4,8,12%2"),
            ("--gres=gpu:1,scratch:9 -p a,b -x n[1-2]", "--gpus=1 --cpus=1 --env=SBATCH_EXCLUDE=n1,n2"),
            ("-d afterok:a,afterany:b", "--cpus=1 --after=a:all_succeeded --after=b:all_done"),
            ("--export=NONE,A=1 -p big -A lab", "--cpus=1 --env=none --env=A=1 --label=big"),
        ] {
            assert_eq!(options(headers, &Options::default()).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn what_cannot_be_honoured_is_refused() {
        let wrong = "--gres=shard:1|-x a[|--hold|-c $N|-N2 -G3|-N2 -w a|-d afterok:7|-C a100*2";
        for headers in wrong.split('|') {
            assert!(options(headers, &Options::default()).unwrap_err().contains("; "), "{headers}");
        }
    }

    #[test]
    fn the_command_line_replaces_headers() {
        let given = crate::options::of_values([("node", "a"), ("cpus", "3")]).unwrap();
        assert_eq!(options("--exclusive -x b -c 8 --mem-per-cpu=10", &given).as_deref(), Ok("--memory=30MiB"));
    }
}
