//! The options of a job as users give them, and the one merge of such options into a request.
//!
//! `table.rs` declares each option. `entrances.rs` says which of them each way to start or change work refuses.

pub mod entrances;
mod table;
pub mod values;

use clap::{ArgMatches, Command};
use proto::text::shell;

use crate::error::ErrorBody;
use crate::submit::SubmitRequest;
use crate::submit::shell::ShellInfo;
pub use entrances::Entrance;
pub use table::OPTIONS;

/// The value that sets an option back to its default.
const NONE: &str = "none";
const WORDS_MAX: usize = 5_000;
/// Maximum number of datasets and models of a job.
pub const INPUTS_MAX: usize = 64;
/// An option, and those that cannot be given together with it. None of them is repeatable.
const CONFLICTS: [(&str, &str); 5] = [
    ("shared-directory", "separate-directories"),
    ("no-bundle", "chdir git"),
    ("packages", "no-env no-bundle active-env"),
    ("active-env", "no-env no-bundle"),
    ("image", "python active-env"),
];

/// The declaration of an option.
#[derive(Debug)]
pub struct JobOption {
    /// Its name on the command line, without the dashes.
    pub name: &'static str,
    /// With the dashes.
    pub flag: &'static str,
    /// The placeholder for its value in the help. Empty for a flag.
    pub value_name: &'static str,
    pub heading: &'static str,
    pub help: &'static str,
    access: Access,
}

/// How an option gets into a request, and out of it again.
#[derive(Debug)]
struct Access {
    is_repeatable: bool,
    /// Without a text, it restores the default.
    set: fn(&mut SubmitRequest, Option<&str>) -> Result<(), String>,
    /// Empty if the request has the default.
    get: fn(&SubmitRequest) -> Vec<String>,
}

impl JobOption {
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        OPTIONS.iter().find(|option| option.name == name)
    }

    #[must_use]
    pub fn is_flag(&self) -> bool {
        self.value_name.is_empty()
    }

    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        self.access.is_repeatable
    }

    /// Whether its value is a number, with or without a unit.
    #[must_use]
    pub fn is_amount(&self) -> bool {
        ["N", "N[:MAX]", "SIZE", "DURATION", "INDICES"].contains(&self.value_name)
    }

    /// Checks a value. Returns `None` if it stands for the default.
    ///
    /// # Errors
    /// The cause and the remedy.
    pub fn read(&self, entrance: &Entrance, text: &str) -> Result<Option<String>, String> {
        if self.is_flag() {
            return Ok(text.parse::<bool>().map_err(|_| "write true or false")?.then(String::new));
        }
        let checked = (self.access.set)(&mut SubmitRequest::default(), Some(text));
        // New work has nothing to remove, so there `none` can also be the name of something.
        let is_value = checked.is_ok() && (!entrance.is_change || has("project name hang-timeout", self.name));
        if text.trim() == NONE && !is_value { Ok(None) } else { checked.map(|()| Some(text.to_owned())) }
    }
}

impl PartialEq for JobOption {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

/// Checked options, in the order in which they apply. An option that is absent was not given, and one without a value
/// returns to its default.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Options(Vec<(&'static JobOption, Option<String>)>);

impl Options {
    /// Reads words such as `--gpus=2` and `--warm`.
    ///
    /// # Errors
    /// The first word that is wrong, or that the entrance refuses.
    pub fn parse(entrance: &Entrance, words: &[impl AsRef<str>]) -> Result<Self, ErrorBody> {
        if words.len() > WORDS_MAX {
            return Err(ErrorBody::bad_input(
                format!("there are more than {WORDS_MAX} options"),
                "put values into a file",
            ));
        }
        let mut options = Self::default();
        for word in words.iter().map(AsRef::as_ref) {
            let (name, text) = word.split_once('=').unwrap_or((word, "true"));
            let option = name.strip_prefix("--").and_then(JobOption::named);
            let option = option.or((entrance.is_change && name == table::SHELL.flag).then_some(&table::SHELL));
            let option = option.filter(|option| option.is_flag() || name != word).ok_or_else(|| {
                ErrorBody::bad_input(format!("{name:?} is no option with a value"), "write for example --gpus=1")
            })?;
            options.add(entrance, option, text).map_err(|why| ErrorBody::bad_input(format!("{name}: {why}"), ""))?;
        }
        Ok(options)
    }

    /// # Errors
    /// The entrance refuses the option, its value is wrong, or it contradicts one that is already there.
    pub fn add(&mut self, entrance: &Entrance, option: &'static JobOption, text: &str) -> Result<(), String> {
        entrance.check(option.name)?;
        let value = option.read(entrance, text)?;
        // Comparing each of thousands of values with all earlier ones would take seconds.
        let limit = [("dataset model", INPUTS_MAX), ("input", crate::submit::AFTER_MAX)]
            .into_iter()
            .find(|it| has(it.0, option.name));
        if let Some((_, max)) = limit
            && self.0.iter().filter(|(other, given)| *other == option && given.is_some()).count() >= max
        {
            return Err(format!("it is given more than {max} times; combine the files into fewer datasets"));
        }
        let earlier = if option.is_repeatable() && limit.is_none() { &[] } else { self.0.as_slice() };
        for (other, given) in earlier.iter().filter_map(|(other, given)| Some((*other, given.as_ref()?))) {
            let excludes = |one: &str, two| CONFLICTS.iter().any(|&(name, others)| name == one && has(others, two));
            if value.is_some() && (excludes(option.name, other.name) || excludes(other.name, option.name)) {
                return Err(format!("it cannot be used with --{}; leave out one of them", other.name));
            }
            if other == option
                && option.name == "input"
                && values::job_input_path(given) == values::job_input_path(text)
            {
                return Err("two inputs have the same path; choose another one with PATH=JOB".to_owned());
            }
            if other == option && has("dataset model", option.name) {
                values::check_apart(option.name, given, text)?;
            }
        }
        if (has("node checkpoint", option.name) || has(entrance.replaces, option.name)) && !self.has(option.name) {
            self.clear(option);
        }
        self.0.push((option, value));
        Ok(())
    }

    pub fn clear(&mut self, option: &'static JobOption) {
        self.0.push((option, None));
    }

    /// The options with which `fnode submit` would make this request.
    #[must_use]
    pub fn of(request: &SubmitRequest) -> Self {
        let values =
            |option: &'static JobOption| (option.access.get)(request).into_iter().map(move |it| (option, Some(it)));
        Self(OPTIONS.iter().flat_map(values).collect())
    }

    /// These options, and then those that have precedence.
    #[must_use]
    pub fn then(mut self, later: &Self) -> Self {
        self.0.extend_from_slice(&later.0);
        self
    }

    /// The options of a change for the node. They have the stored `shell` in place of each `--env NAME`.
    #[must_use]
    pub fn with_shell(mut self, shell: &ShellInfo) -> Self {
        self.0.retain(|(option, value)| option.name != "env" || value.as_ref().is_none_or(|text| text.contains('=')));
        self.0.push((&table::SHELL, Some(proto::version::to_text(shell))));
        self
    }

    /// Whether these `words` of a change ask for anything. Each change has the caller's shell, in case it gets the work.
    #[must_use]
    pub fn is_change(words: &[String]) -> bool {
        words.iter().any(|word| match word.strip_prefix("--shell=") {
            Some(shell) => serde_json::from_str::<ShellInfo>(shell).is_ok_and(|shell| !shell.replaces.is_empty()),
            None => true,
        })
    }

    /// Leaves out the options with these names, which spaces separate.
    #[must_use]
    pub fn without(mut self, names: &str) -> Self {
        self.0.retain(|(option, _)| !has(names, option.name));
        self
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether one of the options with these names is given.
    #[must_use]
    pub fn has(&self, names: &str) -> bool {
        self.0.iter().any(|(option, _)| has(names, option.name))
    }

    /// The last value of an option. That of a flag is empty.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<&str> {
        self.0.iter().rfind(|(option, _)| option.name == name)?.1.as_deref()
    }

    /// The merge. A value replaces the earlier one, and a repeatable option replaces the value with the same key.
    pub fn apply(&self, request: &mut SubmitRequest) {
        // All values were checked when they were added.
        self.0.iter().for_each(|(option, value)| drop((option.access.set)(request, value.as_deref())));
        let of_gpus = "gpu-memory gpu-model gpu-vendor gpu-share";
        if !self.has("gpus") && of_gpus.split(' ').any(|name| self.value(name).is_some()) {
            request.gpus = request.gpus.max(1);
        }
        // Earlier values that have lost their meaning go. If they are given now, the check of the request refuses them.
        let needless = [
            (request.gpus == 0, of_gpus),
            (request.timeout_s == 0, "signal"),
            (!request.has_ranks(), "hang-timeout"),
            (request.image.is_none(), "no-entrypoint"),
            (["image", "no-env", "active-env", "no-bundle"].iter().any(|name| self.value(name).is_some()), "extra"),
            (request.image.is_some(), "build-env"),
            (self.value("image").or(self.value("active-env")).is_some(), "python"),
        ];
        let names = needless.iter().filter(|rule| rule.0).flat_map(|rule| rule.1.split(' '));
        for option in names.filter(|name| !self.has(name)).filter_map(JobOption::named) {
            drop((option.access.set)(request, None));
        }
    }

    /// A request that has nothing but these options.
    #[must_use]
    pub fn request(&self) -> SubmitRequest {
        let mut request = SubmitRequest::default();
        self.apply(&mut request);
        request
    }

    /// The form that [`Self::parse`] reads.
    #[must_use]
    pub fn words(&self) -> Vec<String> {
        let word = |(option, value): &(&JobOption, Option<String>)| match (option.is_flag(), value) {
            (true, Some(_)) => option.flag.to_owned(),
            (true, None) => format!("--{}=false", option.name),
            (false, value) => format!("--{}={}", option.name, value.as_deref().unwrap_or(NONE)),
        };
        self.0.iter().map(word).collect()
    }

    /// The line for a shell that submits `command` with these options.
    #[must_use]
    pub fn submit_command(&self, command: &[String]) -> String {
        let words = self.words();
        let options = words.iter().flat_map(|word| word.splitn(if word.contains("=-") { 1 } else { 2 }, '='));
        let command = command.first().map(|_| "--").into_iter().chain(command.iter().map(String::as_str));
        shell::join(["fnode", "submit"].into_iter().chain(options).chain(command))
    }
}

fn has(names: &str, name: &str) -> bool {
    names.split(' ').any(|other| other == name)
}

/// What the command line has read for an option. The id of its argument is `--NAME`.
#[derive(Clone, Debug)]
pub struct Argument(pub &'static Entrance, pub String);

impl clap::FromArgMatches for Options {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut options = Self::default();
        options.update_from_arg_matches(matches).map(|()| options)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for id in matches.ids().map(clap::Id::as_str) {
            let Some(option) = id.strip_prefix("--").and_then(JobOption::named) else { continue };
            for Argument(entrance, text) in matches.get_many(id).into_iter().flatten() {
                let refuse = |why| clap::Error::raw(clap::error::ErrorKind::ArgumentConflict, format!("{id}: {why}"));
                self.add(entrance, option, text).map_err(refuse)?;
            }
        }
        Ok(())
    }
}

/// Each command adds the arguments for its own entrance.
impl clap::Args for Options {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}
