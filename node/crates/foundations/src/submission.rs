//! Submits a project of Foundations as a job. This combines the values of the caller with `job.config.yaml` and the
//! other configurations, writes the parameters to the directory, and submits it like `fnode submit`.
//!
//! The callers are the commands in `submit.rs` and, through `sdk_request.rs`, the Python package.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::config::{ConfigDirs, ObjectStores, absolute, is_local};
use crate::console::Console;
use crate::deployment::ChosenConfig;
use crate::error::AtlasError;
use crate::job_config::{self, JobConfig};
use crate::job_values::JobValues;
use crate::params::{self, AtlasParams};
use api::node::NodeInfo;
use api::submit::{CACHE_MODE, SubmitRequest};
use cli::args::SubmitArgs;
use cli::submit::{self, Submitted};
use client::Client;
use client::error::{ClientError, plain};
use client::options::{of_values, of_words};
use client::project;
use client::submit::prepare::WorkKind;
use yaml::ConfigError;

pub(crate) const LENIENT: &str = "--environment=lenient";
const STARTED: &str = "Job submission started. Ctrl-C to cancel.";

/// Sizes of a bundle, in megabytes, above which a warning is printed, with their descriptions.
const LARGE_MB: [(f64, &str); 3] = [(500.0, "very large"), (100.0, "large"), (50.0, "rather large")];

/// What to submit, besides the directory. The Python package sends it as JSON.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Submission {
    pub(crate) task: AtlasTask,
    /// Values of the caller. They have precedence over `job.config.yaml`.
    #[serde(default)]
    pub(crate) values: JobValues,
    /// Values that the Python process has set for all its jobs. `job.config.yaml` has precedence over them.
    #[serde(default)]
    pub(crate) process_values: JobValues,
    /// Object stores that the Python process has set.
    #[serde(default)]
    pub(crate) process_stores: ObjectStores,
    /// Parameters of the caller. They replace those in `job.config.yaml`.
    #[serde(default)]
    pub(crate) params: Option<AtlasParams>,
    /// Further options of `fnode submit`, each as `--name=value`.
    #[serde(default)]
    pub(crate) options: Vec<String>,
    /// Whether the directory is only where the caller stands. The job then gets the repository around it.
    #[serde(skip)]
    pub(crate) is_here: bool,
}

/// What the job runs, and which configuration belongs to it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum AtlasTask {
    /// `submit`: a command. If it is empty, the entrypoint or `main.py` runs.
    Command {
        /// Name of the configuration of a scheduler.
        config: String,
        /// Program that runs the command instead of Python.
        entrypoint: Option<CommandLine>,
        command: CommandLine,
    },
    /// `deploy`: a script in the directory, also written as `package.module`.
    Script { environment: String, script: String },
    /// Stages of a Python program. The command loads and runs them.
    Stages { command: Vec<String> },
}

/// A command, as arguments or as a text that is split like in a shell.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub(crate) enum CommandLine {
    Text(String),
    List(Vec<String>),
}

/// A submitted job.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct SubmittedJob {
    pub(crate) id: String,
    pub(crate) project: String,
    /// Whether the caller waits for the end of the job, because its environment is local.
    pub(crate) is_local: bool,
}

/// A job with all its values.
#[derive(Debug, PartialEq)]
struct JobRequest {
    directory: PathBuf,
    is_here: bool,
    project: String,
    params: Option<AtlasParams>,
    memory_bytes: u64,
    gpus: u32,
    environment: Vec<(String, String)>,
    stores: ObjectStores,
    options: Vec<String>,
    command: Vec<String>,
    /// The image in `job.config.yaml`.
    image: Option<String>,
}

impl JobRequest {
    /// Adds the option for the place that the configuration names.
    async fn place(
        &mut self,
        client: &mut Client,
        config: ChosenConfig<'_>,
        console: Console,
    ) -> Result<(), AtlasError> {
        let option = crate::deployment::option(client, config, &arguments(self)?.options, console).await?;
        self.options.extend(option);
        Ok(())
    }

    /// Adds the options for the configured image, unless the caller has chosen one.
    async fn with_image(self, client: &mut Client, console: Console) -> Result<Self, ClientError> {
        let has_engine = self.image.is_some() && crate::worker_image::has_engine(client).await?;
        self.with_image_if(has_engine, console)
    }

    fn with_image_if(mut self, has_engine: bool, console: Console) -> Result<Self, ClientError> {
        if self.options.iter().any(|option| option.starts_with("--image=")) {
            self.options.push("--no-entrypoint".to_owned());
        } else if let Some(image) = &self.image {
            self.options.extend(crate::worker_image::options(image, has_engine, is_lenient(&self.options), console)?);
        }
        // As in Foundations, the requirements are installed on top of an image.
        let has = |start: &str| self.options.iter().any(|option| option.starts_with(start));
        let is_chosen = ["--packages", "--no-env", "--active-env", "--no-bundle", LENIENT].into_iter().any(has);
        // Calls and the trials of a function get their packages like any job.
        let is_stages = self.command.iter().any(|word| word == "foundations._stages");
        let is_call = has("--env=FOUNDATIONS_CALL_FORMAT=") && !is_stages;
        if has("--image=") && !is_chosen && !is_call {
            let list =
                ["requirements.txt", "config/requirements.txt"].into_iter().find(|it| self.directory.join(it).exists());
            self.options.extend(list.map(|list| format!("--packages={list}")));
        }
        Ok(self)
    }
}

impl Submission {
    /// A submission from the command line.
    pub(crate) fn new(task: AtlasTask, values: JobValues) -> Self {
        Self {
            task,
            values,
            process_values: JobValues::default(),
            process_stores: ObjectStores::default(),
            params: None,
            options: Vec::new(),
            is_here: false,
        }
    }

    /// Sends `directory`, and returns the request that would submit it. The trials of a sweep are made from it.
    pub(crate) async fn prepare(
        self,
        client: &mut Client,
        directory: &Path,
        console: Console,
    ) -> Result<SubmitRequest, AtlasError> {
        let places = ConfigDirs::of_process();
        let config = self.task.config_file(&places)?;
        let stores = self.stores(&places, config.as_deref(), console)?;
        let task = self.task.clone();
        // Each trial has its own parameters.
        let request = JobRequest { params: None, ..self.into_request(directory, stores, console)? };
        let mut request = request.with_image(client, console).await?;
        request.place(client, task.chosen(config.as_deref()), console).await?;
        let args = arguments(&request)?;
        let mut prepared = submit::request(&args)?;
        let sent =
            client::submit::prepare_job(client, &mut prepared, args.top()?.as_deref(), WorkKind::Sweep, false).await?;
        add_root_to_python_path(&mut prepared);
        warn_of_size(sent.map_or(0, |sent| sent.answer.total_bytes), console);
        Ok(prepared)
    }

    /// Submits `directory`.
    pub(crate) async fn submit(
        self,
        client: &mut Client,
        directory: &Path,
        console: Console,
    ) -> Result<SubmittedJob, AtlasError> {
        let places = ConfigDirs::of_process();
        let config = self.task.config_file(&places)?;
        let is_local = self.task.is_local(config.as_deref())?;
        let stores = self.stores(&places, config.as_deref(), console)?;
        let task = self.task.clone();
        let mut request = self.into_request(directory, stores, console)?.with_image(client, console).await?;
        // Foundations checks the files and prints this line before it finds that no server runs.
        request.place(client, task.chosen(config.as_deref()), console).await.inspect_err(|_| console.info(STARTED))?;
        let id = launch(client, &request, console).await?.answer.id;
        let project = request.project;
        console.info(&match task {
            AtlasTask::Command { .. } => format!("Job submitted with ID '{id}' in project '{project}'."),
            AtlasTask::Script { .. } => format!("Job '{id}' deployed."),
            AtlasTask::Stages { .. } => format!("Job '{id}' deployed in project '{project}'."),
        });
        Ok(SubmittedJob { id, project, is_local })
    }

    /// Does what [`Self::submit`] does without a daemon, or [`Self::prepare`] for a template. Returns the arguments for
    /// `fnode submit`, and whether the caller waits for the job.
    pub(crate) fn plan(
        self,
        directory: &Path,
        is_template: bool,
        has_engine: bool,
        console: Console,
    ) -> Result<(SubmitArgs, bool), AtlasError> {
        let places = ConfigDirs::of_process();
        let config = self.task.config_file(&places)?;
        let is_local = self.task.is_local(config.as_deref())?;
        let stores = self.stores(&places, config.as_deref(), console)?;
        crate::deployment::warn_laptop(self.task.chosen(config.as_deref()), &self.options, console)?;
        let mut request = self.into_request(directory, stores, console)?.with_image_if(has_engine, console)?;
        request.params = request.params.take().filter(|_| !is_template);
        if let Some(params) = &request.params {
            write_parameters(&request.directory, params)?;
        }
        Ok((arguments(&request)?, is_local))
    }

    /// The object stores for the job. A configuration that was chosen for it replaces those of the process.
    fn stores(
        &self,
        places: &ConfigDirs,
        config: Option<&Path>,
        console: Console,
    ) -> Result<ObjectStores, ConfigError> {
        let of_process = self.process_stores.clone().supported(console);
        let in_file = |path: &Path| ObjectStores::in_file(path, console);
        match (&self.task, config) {
            // Nobody chooses a configuration for stages. So all of them are used, those of the process first.
            (AtlasTask::Stages { .. }, config) => {
                let of_scheduler = config.map(in_file).transpose()?.unwrap_or_default();
                let of_scripts = places.execution().as_deref().map(in_file).transpose()?.unwrap_or_default();
                Ok(of_process.or(of_scheduler).or(of_scripts))
            }
            (_, Some(config)) => in_file(config),
            (_, None) => Ok(of_process),
        }
    }

    /// Adds the values from `job.config.yaml` and the defaults.
    fn into_request(self, directory: &Path, stores: ObjectStores, console: Console) -> Result<JobRequest, AtlasError> {
        let directory = check_directory(directory)?;
        let config = read_config(&directory, is_lenient(&self.options), console)?;
        let values = self.values.or(config.values.clone()).or(self.process_values);
        let is_stages = matches!(self.task, AtlasTask::Stages { .. });
        let of_options = self.options.iter().rev().find_map(|option| option.strip_prefix("--project="));
        let project = project::for_work(of_options.or(values.project_name.as_deref()), Some(&directory))
            .map_err(|error| ConfigError(error.to_string()))?;
        // Stages have their own parameters.
        let params =
            if is_stages { None } else { self.params.or_else(|| config.params.as_ref().map(AtlasParams::from)) };
        let has_script = self.options.iter().any(|option| option.starts_with("--sbatch="));
        let command = match self.task {
            AtlasTask::Command { entrypoint: None, command, .. } if has_script => command.split()?,
            _ if has_script => return Err(ClientError::usage("sbatch replaces the program", "give only one").into()),
            task => task.command(config.entrypoint.as_deref(), &directory, console)?,
        };
        Ok(JobRequest {
            command,
            project,
            params,
            memory_bytes: values.ram_bytes.unwrap_or(0),
            gpus: values.num_gpus.unwrap_or(0),
            image: config.image.clone(),
            environment: environment(config, std::env::var(CACHE_MODE).is_ok_and(|mode| !mode.is_empty())),
            stores,
            options: self.options,
            is_here: self.is_here,
            directory,
        })
    }
}

impl AtlasTask {
    /// Finds and checks the configuration of the task. `None` if it needs no file.
    fn config_file(&self, places: &ConfigDirs) -> Result<Option<PathBuf>, AtlasError> {
        match self {
            Self::Command { config, .. } => places.submission(config),
            Self::Script { environment, .. } => places.environment(environment),
            Self::Stages { .. } => places.environment("scheduler"),
        }
    }

    fn chosen<'a>(&'a self, file: Option<&'a Path>) -> ChosenConfig<'a> {
        let name = match self {
            Self::Command { config, .. } => config,
            Self::Script { environment, .. } => environment,
            Self::Stages { .. } => "scheduler",
        };
        ChosenConfig { name, file }
    }

    /// Whether the caller waits for the end of the job.
    fn is_local(&self, config: Option<&Path>) -> Result<bool, ConfigError> {
        if let Self::Script { environment, .. } = self { is_local(environment, config) } else { Ok(false) }
    }

    /// The command as the node runs it. `configured` is the entrypoint in `job.config.yaml`.
    fn command(self, configured: Option<&str>, directory: &Path, console: Console) -> Result<Vec<String>, AtlasError> {
        match self {
            Self::Command { entrypoint, command, .. } => {
                let command = command.split()?;
                let program = match (entrypoint, configured) {
                    (Some(entrypoint), _) => entrypoint.split()?,
                    (None, Some(configured)) => unless_replaced(split_command(configured)?, &command),
                    (None, None) => Vec::new(),
                };
                let args = [program, command].concat();
                let args = if args.is_empty() { vec!["main.py".to_owned()] } else { args };
                Ok(runnable(args, directory, console))
            }
            Self::Script { script, .. } => {
                let script = if script.ends_with(".py") { script } else { format!("{}.py", script.replace('.', "/")) };
                Ok(as_module(runnable(vec![script], directory, console), directory))
            }
            Self::Stages { command } => Ok(command),
        }
    }
}

impl CommandLine {
    fn split(self) -> Result<Vec<String>, AtlasError> {
        match self {
            Self::Text(text) => split_command(&text),
            Self::List(args) => Ok(args),
        }
    }
}

/// The program from the entrypoint in job.config.yaml, which runs the command. If both are Python scripts, the script
/// of the caller replaces the entrypoint.
fn unless_replaced(program: Vec<String>, command: &[String]) -> Vec<String> {
    let is_script = |arguments: &[String]| arguments.first().is_some_and(|first| first.ends_with(".py"));
    if is_script(&program) && is_script(command) { Vec::new() } else { program }
}

/// `#` begins no comment, as in Foundations: `--color #fff --lr 3` has four arguments.
fn split_command(text: &str) -> Result<Vec<String>, AtlasError> {
    // Unicode reserves this character for the internal use of programs.
    const HIDDEN_HASH: &str = "\u{ffff}";
    let Some(words) = shlex::split(&text.replace('#', HIDDEN_HASH)) else {
        return Err(ClientError::usage(format!("{text:?} has a quote that is not closed"), "close the quote").into());
    };
    Ok(words.iter().map(|word| word.replace(HIDDEN_HASH, "#")).collect())
}

pub(crate) fn is_lenient(options: &[String]) -> bool {
    options.iter().any(|option| option == LENIENT)
}

fn check_directory(given: &Path) -> Result<PathBuf, AtlasError> {
    let directory = absolute(given);
    if directory.is_dir() {
        return Ok(directory);
    }
    let what = format!("{} is not a directory; use the directory with the files of the job", directory.display());
    Err(ConfigError(what).into())
}

/// Reads `job.config.yaml` in the directory of a job, and prints the warnings about it.
pub(crate) fn read_config(directory: &Path, is_lenient: bool, console: Console) -> Result<JobConfig, ConfigError> {
    let mut warnings = Vec::new();
    let config = job_config::read(directory, &mut warnings);
    if let Some(refusal) = config.as_ref().ok().and_then(|config| config.refusal.clone()).filter(|_| !is_lenient) {
        return Err(ConfigError(refusal));
    }
    warnings.iter().for_each(|warning| console.warning(warning));
    config
}

/// The environment variables of the job. `has_cache_mode`: this process has a cache mode. `fnode submit` then passes it
/// to the job, and it has precedence over the one in `job.config.yaml`.
fn environment(config: JobConfig, has_cache_mode: bool) -> Vec<(String, String)> {
    let mut variables = config.environment;
    if has_cache_mode {
        variables.retain(|(name, _)| name != CACHE_MODE);
    }
    variables.extend(config.log_level.map(|level| ("FOUNDATIONS_LOG_LEVEL".to_owned(), level)));
    variables
}

/// Adds the root of the job's directory to `PYTHONPATH`, so that scripts in subdirectories can import modules from
/// the root, as in Foundations.
pub(crate) fn add_root_to_python_path(job: &mut SubmitRequest) {
    let path = job.env.entry("PYTHONPATH".to_owned()).or_default();
    if !path.split(':').any(|part| part == ".") {
        path.push_str(if path.is_empty() { "." } else { ":." });
    }
}

/// The command as the node runs it. A missing script only causes a warning, because the job may create it.
fn runnable(args: Vec<String>, directory: &Path, console: Console) -> Vec<String> {
    let Some(script) = args.first().filter(|arg| arg.ends_with(".py")) else { return args };
    if !directory.join(script).is_file() {
        let directory = directory.display();
        console.warning(&format!("{script} is not in {directory}; the job will fail unless it creates this file"));
    }
    [vec!["python".to_owned()], args].concat()
}

/// Runs a script in a subdirectory as a module if it imports from its own package (`from .model import f`), because
/// such imports only work in modules. All other scripts run by their path and can import files from their own
/// directory.
fn as_module(command: Vec<String>, directory: &Path) -> Vec<String> {
    let script = command.get(1).map(|script| script.trim_start_matches("./").to_owned()).unwrap_or_default();
    let is_below = script.contains('/') && !script.starts_with('/') && !script.split('/').any(|part| part == "..");
    match script.strip_suffix(".py") {
        Some(module) if is_below && imports_from_package(&directory.join(&script)) => {
            let module =
                module.split('/').filter(|part| !part.is_empty() && *part != ".").collect::<Vec<_>>().join(".");
            [&["python".to_owned(), "-m".to_owned(), module], command.get(2..).unwrap_or_default()].concat()
        }
        _ => command,
    }
}

fn imports_from_package(script: &Path) -> bool {
    let text = std::fs::read(script).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    text.lines()
        .any(|line| line.trim_start().strip_prefix("from ").is_some_and(|rest| rest.trim_start().starts_with('.')))
}

/// Writes the parameters to the directory and submits the job.
async fn launch(client: &mut Client, request: &JobRequest, console: Console) -> Result<Submitted, AtlasError> {
    console.info(STARTED);
    // Check that the daemon runs before anything is written or read.
    let _: NodeInfo = client.get("/node").await?;
    let mut args = arguments(request)?;
    if let Some(report) = submit::sbatch::apply(&mut args)? {
        report.refuse_dry_run(&args)?;
        console.info(&report.summary());
        report.warnings.iter().for_each(|warning| console.warning(warning));
    }
    if let Some(params) = &request.params {
        write_parameters(&request.directory, params)?;
    }
    let directory = request.directory.display();
    console.info(&format!("Preparing to bundle contents of {directory} for execution. Estimating bundle size."));
    console.info("Bundling job contents.");
    console.debug(&format!(
        "The command of the job is {:?}; the data directory of the node is {}",
        request.command,
        client.home().display()
    ));
    let mut job = submit::request(&args)?;
    let sent = client::submit::prepare_job(client, &mut job, args.top()?.as_deref(), WorkKind::Job, false).await?;
    add_root_to_python_path(&mut job);
    let submitted = submit::submitted(client::submit::post(client, "/jobs", &job, &job.id).await?, &job, sent.as_ref());
    if !submitted.answer.warning.is_empty() {
        console.warning(&submitted.answer.warning);
    }
    warn_of_size(submitted.bundle.as_ref().map_or(0, |bundle| bundle.total_bytes), console);
    Ok(submitted)
}

fn warn_of_size(bundle_bytes: u64, console: Console) {
    let megabytes = bundle_bytes as f64 / 1e6;
    if let Some((_, size)) = LARGE_MB.iter().find(|(limit, _)| megabytes > *limit) {
        console.warning(&format!(
            "The job's directory is {size}: {megabytes:.0} MB; list files that the job does not need in .fnodeignore"
        ));
    }
}

/// The arguments for `fnode submit`. The options of the caller have precedence over the configuration.
fn arguments(request: &JobRequest) -> Result<SubmitArgs, ClientError> {
    let configured = [
        ("project", Some(request.project.clone())),
        ("gpus", (request.gpus > 0).then(|| request.gpus.to_string())),
        ("memory", (request.memory_bytes > 0).then(|| format!("{}B", request.memory_bytes))),
        ("archive", request.stores.archive.clone()),
        ("cache-store", request.stores.cache_store.clone()),
        ("params", request.params.as_ref().and_then(AtlasParams::for_log).cloned()),
    ];
    let variables = request.environment.iter().map(|(name, value)| ("env", Some(format!("{name}={value}"))));
    let configured: Vec<_> = configured.into_iter().chain(variables).collect();
    let (script, given): (Vec<_>, Vec<_>) =
        request.options.iter().cloned().partition(|word| word.starts_with("--sbatch="));
    let options = of_values(configured.iter().filter_map(|(name, value)| Some((*name, value.as_deref()?))))?
        .then(&of_words(&given)?);
    let mut args = SubmitArgs {
        dir: (!request.is_here).then(|| request.directory.clone()),
        here: Some(request.directory.clone()),
        command: request.command.clone(),
        options,
        ..SubmitArgs::default()
    };
    if let Some((_, script)) = script.first().and_then(|word| word.split_once('=')) {
        // Beside a batch script, the command has its arguments.
        args.sbatch = [vec![script.to_owned()], std::mem::take(&mut args.command)].concat();
    }
    Ok(args)
}

fn write_parameters(directory: &Path, params: &AtlasParams) -> Result<(), ConfigError> {
    let path = directory.join(params::FILE);
    // A new file would hide the one in `config` from all later jobs. The node writes it for this job alone.
    if params.for_log().is_some() && !path.exists() && directory.join("config").join(params::FILE).exists() {
        return Ok(());
    }
    let write = || {
        let mut aside = tempfile::NamedTempFile::new_in(directory)?;
        std::io::Write::write_all(&mut aside, params.file.as_bytes())?;
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o644);
        aside.as_file().set_permissions(mode)?;
        aside.persist(&path).map_err(|error| error.error)
    };
    write().map(drop).map_err(|error| ConfigError(format!("cannot write {}: {}", path.display(), plain(&error))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strings(text: &[&str]) -> Vec<String> {
        text.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn scripts_that_import_from_their_package_run_as_modules() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("project_code")).unwrap();
        std::fs::create_dir_all(dir.path().join("a")).unwrap();
        std::fs::write(dir.path().join("project_code/driver.py"), "import os\nfrom . import model\n").unwrap();
        std::fs::write(dir.path().join("a/b.py"), "try:\n    from .model import f\nexcept ImportError: pass").unwrap();
        std::fs::write(dir.path().join("a/beside.py"), "from model import *\n").unwrap();
        let module = |script: &str| as_module(strings(&["python", script]), dir.path());
        assert_eq!(module("project_code/driver.py"), strings(&["python", "-m", "project_code.driver"]));
        assert_eq!(module("./a/./b.py"), strings(&["python", "-m", "a.b"]));
        for kept in ["main.py", "./main.py", "/a/b.py", "../a/b.py", "a/beside.py", "a/none.py"] {
            assert_eq!(module(kept), strings(&["python", kept]));
        }
    }

    #[test]
    fn the_root_is_added_to_the_end_of_pythonpath() {
        for (given, expected) in [(None, "."), (Some(""), "."), (Some("lib"), "lib:."), (Some(".:lib"), ".:lib")] {
            let mut job = SubmitRequest::default();
            job.env.extend(given.map(|path| ("PYTHONPATH".to_owned(), path.to_owned())));
            add_root_to_python_path(&mut job);
            assert_eq!(job.env["PYTHONPATH"], expected);
        }
    }

    #[test]
    fn a_script_on_the_command_line_replaces_the_entrypoint() {
        let program = |entrypoint: &[&str], command: &[&str]| unless_replaced(strings(entrypoint), &strings(command));
        assert_eq!(program(&["main.py"], &["train.py", "--fast"]), strings(&[]));
        for (entrypoint, command) in [("main.py", &["--fast"][..]), ("main.py", &[]), ("bash", &["train.py"])] {
            assert_eq!(program(&[entrypoint], command), strings(&[entrypoint]));
        }
    }

    /// Reads a submission in the format of the Python package, and combines it with the configurations in `directory`.
    fn request(directory: &Path, submission: &str) -> JobRequest {
        let submission: Submission = serde_json::from_str(submission).unwrap();
        submission.into_request(directory, ObjectStores::default(), Console::json()).unwrap()
    }

    #[test]
    fn the_caller_has_precedence_over_the_file_and_the_file_over_the_process() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("mnist");
        std::fs::create_dir(&dir).unwrap();
        let process = r#""process_values": {"project_name": "process", "num_gpus": 3, "ram": 3}"#;
        let task = r#""task": {"command": {"config": "scheduler", "command": "main.py --epochs '3 4'"}}"#;
        let caller = r#""values": {"project_name": "caller", "num_gpus": 0, "ram": 0.5}"#;
        let values = |request: &JobRequest| (request.project.clone(), request.gpus, request.memory_bytes);

        let plain = request(&dir, &format!("{{{task}}}"));
        assert_eq!(values(&plain), ("mnist".to_owned(), 0, 0));
        assert_eq!(plain.command, strings(&["python", "main.py", "--epochs", "3 4"]));
        assert_eq!(values(&request(&dir, &format!("{{{task}, {process}}}"))), ("process".to_owned(), 3, 3_000_000_000));

        let config = "project_name: file\nnum_gpus: 2\nram: 2\nlog_level: DEBUG\nparams: {a: 1}\nentrypoint: sh\n";
        std::fs::write(dir.join("job.config.yaml"), config).unwrap();
        let from_file = request(&dir, &format!("{{{task}, {process}}}"));
        assert_eq!(values(&from_file), ("file".to_owned(), 2, 2_000_000_000));
        assert_eq!(from_file.command, strings(&["sh", "main.py", "--epochs", "3 4"]));
        assert_eq!(from_file.params.unwrap().record.as_deref(), Some("{\"a\":1}"));
        assert_eq!(from_file.environment.last().unwrap(), &("FOUNDATIONS_LOG_LEVEL".to_owned(), "DEBUG".to_owned()));

        let params = r#""params": {"file": "{\"b\": NaN}", "record": null}"#;
        let from_caller = request(&dir, &format!("{{{task}, {process}, {caller}, {params}}}"));
        assert_eq!(values(&from_caller), ("caller".to_owned(), 0, 500_000_000));
        assert_eq!(from_caller.params.unwrap(), AtlasParams { file: "{\"b\": NaN}".to_owned(), record: None });
    }

    #[test]
    fn stages_have_the_project_of_their_directory_and_parameters_of_their_own() {
        let dir = tempfile::tempdir().unwrap();
        let stages = r#"{"task": {"stages": {"command": ["python", "-m", "x"]}}}"#;
        std::fs::write(dir.path().join("job.config.yaml"), "params: {a: 1}\nentrypoint: sh\n").unwrap();
        let found = request(dir.path(), stages);
        assert_eq!((found.project.as_str(), found.params), (dir.path().file_name().unwrap().to_str().unwrap(), None));
        assert_eq!(found.command, strings(&["python", "-m", "x"]));
        std::fs::write(dir.path().join("job.config.yaml"), "project_name: named\n").unwrap();
        assert_eq!(request(dir.path(), stages).project, "named");
    }

    #[test]
    fn a_deployed_script_can_be_a_module() {
        let dir = tempfile::tempdir().unwrap();
        for script in ["code.driver", "code/driver.py"] {
            let deploy = format!(r#"{{"task": {{"script": {{"environment": "local", "script": "{script}"}}}}}}"#);
            assert_eq!(request(dir.path(), &deploy).command, strings(&["python", "code/driver.py"]));
        }
    }

    #[test]
    fn the_cache_mode_of_the_process_replaces_the_one_in_the_file() {
        let config =
            JobConfig { environment: vec![("FNODE_CACHE".to_owned(), "verify".to_owned())], ..JobConfig::default() };
        let names = |has_cache_mode| {
            let variables = environment(config.clone(), has_cache_mode);
            variables.into_iter().map(|(name, _)| name).collect::<Vec<_>>()
        };
        assert_eq!(names(false), ["FNODE_CACHE"]);
        assert!(names(true).is_empty());
    }

    #[test]
    fn object_stores_come_from_the_chosen_configuration_or_from_the_process() {
        let dir = tempfile::tempdir().unwrap();
        let places = ConfigDirs::in_directories(dir.path(), &dir.path().join("home"));
        let store = |url: &str| ObjectStores { archive: Some(url.to_owned()), cache_store: None };
        let stores = |task: &str, config: Option<&Path>| {
            let text = format!(r#"{{"task": {task}, "process_stores": {{"archive": "s3://process"}}}}"#);
            let submission: Submission = serde_json::from_str(&text).unwrap();
            submission.stores(&places, config, Console::json()).unwrap()
        };
        let (command, stages) = (r#"{"command": {"config": "lab", "command": []}}"#, r#"{"stages": {"command": []}}"#);
        let config = dir.path().join("lab.config.yaml");
        std::fs::write(&config, "results_config: {archive_end_point: 's3://lab'}\n").unwrap();
        assert_eq!(stores(command, Some(&config)), store("s3://lab"));
        assert_eq!(stores(command, None), store("s3://process"));

        let execution = dir.path().join("config/execution/default.config.yaml");
        std::fs::create_dir_all(execution.parent().unwrap()).unwrap();
        std::fs::write(&execution, "cache_config: {end_point: 'gs://scripts'}\n").unwrap();
        let all = ObjectStores { cache_store: Some("gs://scripts".to_owned()), ..store("s3://process") };
        assert_eq!(stores(stages, Some(&config)), all);
    }

    #[test]
    fn an_invalid_submission_gives_a_single_line() {
        let request = |project: &str| JobRequest {
            is_here: false,
            stores: ObjectStores { archive: Some("s3://lab/x".to_owned()), cache_store: None },
            directory: PathBuf::from("/x"),
            project: project.to_owned(),
            params: None,
            memory_bytes: 5,
            gpus: 1,
            environment: vec![("A".to_owned(), "b=c".to_owned())],
            options: Vec::new(),
            image: None,
            command: strings(&["python", "main.py", "--json"]),
        };
        let with_options = JobRequest { options: strings(&["--memory=1KiB", "--cpus=2"]), ..request("p") };
        let args = arguments(&with_options).unwrap();
        assert_eq!((args.options.request().memory_bytes, args.options.request().cpu_milli), (1024, 2000));
        let options = strings(&["--archive=s3://lab/y", "--environment=exact", "--no-bundle"]);
        let args = arguments(&JobRequest { options, ..request("p") }).unwrap();
        assert_eq!((args.options.value("archive"), args.files().is_none()), (Some("s3://lab/y"), true));
        let args = arguments(&request("p")).unwrap();
        assert_eq!(args.options.value("archive"), Some("s3://lab/x"));
        assert_eq!(
            (args.command, args.options.request().gpus, args.options.request().memory_bytes),
            (strings(&["python", "main.py", "--json"]), 1, 5)
        );
        let refused = arguments(&request("a/b")).unwrap_err().to_string();
        assert!(refused.contains("\"a/b\" cannot name a project") && !refused.contains('\n'), "{refused}");
    }

    #[test]
    fn a_hash_in_a_command_begins_no_comment() {
        assert_eq!(split_command("--color #fff 'a #b'").unwrap(), ["--color", "#fff", "a #b"]);
    }
}
