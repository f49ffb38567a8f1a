//! What a user has asked for, where the other fields of a request or a specification have only the result.
//!
//! The stored form is a variable of the job. Released nodes refuse stored requests with a field that they do not know,
//! but they pass a variable on. It is absent if the result shows the choice, as it does for most jobs.

use std::collections::BTreeMap;

use proto::version::{from_text, to_text};
use serde::{Deserialize, Serialize};

use super::{EnvironmentInfo, EnvironmentRuleOption, SubmitRequest};
use crate::error::ErrorBody;
use crate::options::values;
use crate::record::CheckoutInfo;

/// The name of the variable.
pub const CHOICES: &str = "FOUNDATIONS_CHOICES";
/// The file in a bundle that lists the packages of `--active-env`.
pub const ACTIVE_PACKAGES: &str = ".fnode.requirements.txt";

pub const USUAL_UMASK: u32 = 0o022;

/// Where the Python packages of a job come from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Packages {
    Automatic,
    None,
    Active,
    File(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Choices {
    pub packages: Option<Packages>,
    pub rule: Option<EnvironmentRuleOption>,
    /// Services and workspaces have another default.
    has_priority_zero: bool,
    /// In a specification: the flags `--outside` and `--interruptible`, which other options can imply.
    pub(super) outside: Option<(bool, bool)>,
    /// In a rerun: the content id of the runtime information whose versions of packages it wants.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_run: Option<String>,
    /// In a rerun: the Python and the name of the list of packages that the repeated job has recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_environment: Option<(String, String)>,
    /// What the headers of a batch script ask for and the job does not get.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The umask of the submitter, unless it is the usual one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub umask: Option<u32>,
    /// In a rerun: when its files were submitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files_unix_ms: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_git: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_separate_directories: bool,
    /// `--no-trace`. Nodes that do not know it trace nothing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_untraced: bool,
    /// `--cache-ttl`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache_ttl_s: Option<u64>,
    /// The job is of `fnode run`. It can get Ctrl-C, and its outputs may have [`proto::directory::MODES_FILE`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_run: bool,
    /// In a rerun of some jobs of an array: the id of that array.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repairs: Option<String>,
    /// In a rerun with new files: the id of the job that it replaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaces: Option<String>,
    /// The folder of the repository in which the user stood, if no directory was named.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// The content id of the standard input.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standard_input: Option<String>,
    /// The user has sent standard output and standard error to different files.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_separate_streams: bool,
    /// The inode of the user's home, and when it was made, in nanoseconds. A node with another home keeps what the job
    /// writes there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home: Option<(u64, Option<u64>)>,
    /// In the job of a step: the ids of the jobs of the steps that it needs directly.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<String>,
    /// In a step with a `dir` of its own: a name for that directory. Only steps with the same one pass files on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step_directory: Option<String>,
    /// In a step: its `files` may name what earlier steps write without declaring it. Its worker checks them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_files: bool,
}

impl Choices {
    /// The array of which this one repeats some jobs.
    #[must_use]
    pub fn repaired_array(&self) -> Option<proto::GroupId> {
        self.repairs.as_ref()?.parse::<proto::JobId>().ok().map(|array| array.group)
    }

    #[must_use]
    pub fn of(variables: &BTreeMap<String, String>) -> Self {
        variables.get(CHOICES).and_then(|text| from_text(text)).unwrap_or_default()
    }

    pub fn edit(variables: &mut BTreeMap<String, String>, edit: impl FnOnce(&mut Self)) {
        let mut choices = Self::of(variables);
        edit(&mut choices);
        variables.remove(CHOICES);
        variables.extend((choices != Self::default()).then(|| (CHOICES.to_owned(), to_text(&choices))));
    }
}

impl SubmitRequest {
    #[must_use]
    pub fn packages(&self) -> Packages {
        Choices::of(&self.env).packages.unwrap_or_else(|| self.evident_packages())
    }

    fn evident_packages(&self) -> Packages {
        match self.environment.as_ref().map(|environment| environment.path.as_str()) {
            None | Some("requirements.txt") => Packages::Automatic,
            Some(ACTIVE_PACKAGES) => Packages::Active,
            Some(path) => Packages::File(path.to_owned()),
        }
    }

    /// Unless [`Self::set_files`] follows, the node finds the environment among the present files.
    pub fn choose_packages(&mut self, packages: Packages) {
        let rule = self.environment.take().map(|environment| environment.rule);
        Choices::edit(&mut self.env, |it| (it.packages, it.rule) = (Some(packages), it.rule.or(rule)));
    }

    /// # Errors
    /// The packages should come from files, and there are none.
    pub fn check_files(&self) -> Result<(), ErrorBody> {
        if self.bundle.is_empty() && matches!(self.packages(), Packages::Active | Packages::File(_)) {
            return Err(ErrorBody::bad_input("--packages and --active-env need files", "give the directory as well"));
        }
        Ok(())
    }

    pub(super) fn check_build(&self) -> Result<(), ErrorBody> {
        if self.image.is_some() && !(self.extras.is_empty() && self.build_env.is_empty()) {
            return Err(ErrorBody::bad_input(
                "--extra and --build-env do not reach an image",
                "install the packages in the image",
            ));
        }
        let has_packages = self.environment.is_some() || Choices::of(&self.env).packages.is_some();
        if !self.extras.is_empty() && !self.bundle.is_empty() && !has_packages {
            return Err(ErrorBody::bad_input("--extra needs a project with packages", "name its file with --packages"));
        }
        let extras = self.extras.iter().map(|extra| values::extra(extra).map(drop));
        let variables =
            self.build_env.iter().map(|(name, value)| values::variable(&format!("{name}={value}")).map(drop));
        extras.chain(variables).collect::<Result<(), _>>().map_err(|why| ErrorBody::bad_input(why, ""))
    }

    /// Replaces the files. The choice of packages stays, unless `environment` contradicts it.
    pub fn set_files(&mut self, bundle: String, environment: Option<EnvironmentInfo>, checkout: Option<CheckoutInfo>) {
        let (asked, rule) = (self.packages(), self.rule());
        let holds = match (&asked, &environment) {
            (Packages::File(path), Some(found)) => found.path == path.trim_start_matches("./"),
            (Packages::None, None) | (Packages::Automatic, Some(_)) => true,
            _ => false,
        };
        let rule = Some(rule).filter(|&rule| environment.is_none() && rule != EnvironmentRuleOption::Exact);
        (self.bundle, self.environment, self.checkout) = (bundle, environment, checkout);
        let packages = Some(asked).filter(|asked| holds && *asked != self.evident_packages());
        Choices::edit(&mut self.env, |it| (it.packages, it.rule, it.files_unix_ms) = (packages, rule, None));
    }

    #[must_use]
    pub fn rule(&self) -> EnvironmentRuleOption {
        self.environment
            .as_ref()
            .map(|environment| environment.rule)
            .or(Choices::of(&self.env).rule)
            .unwrap_or_default()
    }

    pub fn set_rule(&mut self, rule: EnvironmentRuleOption) {
        self.environment.iter_mut().for_each(|environment| environment.rule = rule);
        Choices::edit(&mut self.env, |it| it.rule = self.environment.is_none().then_some(rule));
    }

    pub fn set_umask(&mut self, umask: u32) {
        Choices::edit(&mut self.env, |it| it.umask = Some(umask & 0o077).filter(|&umask| umask != USUAL_UMASK));
    }

    pub fn set_python(&mut self, version: String) {
        self.environment.iter_mut().for_each(|environment| environment.python.clone_from(&version));
        self.python = version;
    }

    /// A job that leaves its container needs its packages again.
    pub(crate) fn set_image(&mut self, image: Option<String>) {
        if self.image.is_some() && image.is_none() {
            self.choose_packages(self.packages());
        }
        self.image = image;
    }

    #[must_use]
    pub fn given_priority(&self) -> Option<i32> {
        Some(self.priority).filter(|&priority| priority != 0 || Choices::of(&self.env).has_priority_zero)
    }

    pub(crate) fn set_priority(&mut self, priority: Option<i32>) {
        self.priority = priority.unwrap_or(0);
        Choices::edit(&mut self.env, |it| it.has_priority_zero = priority == Some(0));
    }
}
