//! Every option of a job: its name, its help, and its place in a request. The command line, the files of sweeps and
//! pipelines, the Python package and the command that the page copies all follow this table.

use proto::model::job::WARM_VARIABLE;
use proto::model::place::VARIABLES;

use super::values::{self, seconds_text, size_text, text, word_text};
use super::{Access, JobOption};
use crate::submit::shell::ShellChoice;
use crate::submit::{Choices, EnvironmentRuleOption, Packages, SubmitRequest, check_variable};
use crate::version::AssetKind;

/// A field with a default value.
macro_rules! field {
    ($field:ident, $parse:expr, $show:expr) => {
        single!(
            |job, given| job.$field = given.map($parse).transpose()?.unwrap_or(SubmitRequest::default().$field),
            (job.$field != SubmitRequest::default().$field).then(|| $show(&job.$field))
        )
    };
}

/// A field that is an `Option`.
macro_rules! optional {
    ($field:ident, $parse:expr, $show:expr) => {
        single!(|job, given| job.$field = given.map($parse).transpose()?, job.$field.as_ref().map($show))
    };
}

/// A field that has the value `$on` with the flag.
macro_rules! flag {
    ($field:ident = $on:literal) => {
        single!(|job, given| job.$field = given.is_some() == $on, (job.$field == $on).then(String::new))
    };
}

/// A flag that only matters at the submission.
macro_rules! choice {
    ($field:ident) => {
        single!(
            |job, given| Choices::edit(&mut job.env, |it| it.$field = given.is_some()),
            Choices::of(&job.env).$field.then(String::new)
        )
    };
}

/// A variable of the job.
macro_rules! variable {
    ($name:expr, $parse:expr) => {
        single!(
            |job, given| match given.map($parse).transpose()? {
                Some(value) => job.env.insert($name.to_owned(), value),
                None => job.env.remove($name),
            },
            job.env.get($name).cloned()
        )
    };
}

/// One of the choices of packages, which replace each other.
macro_rules! packages {
    ($make:expr, $choice:pat => $shown:expr) => {
        single!(
            |job, given| match given {
                Some(given) => job.choose_packages($make(given.to_owned())),
                #[allow(unused_variables)]
                None if matches!(job.packages(), $choice) => job.choose_packages(Packages::Automatic),
                None => {}
            },
            if let $choice = job.packages() { Some($shown) } else { None }
        )
    };
}

/// A set or a map.
macro_rules! list {
    ($field:ident, $parse:expr, $show:expr) => {
        repeatable!(
            |job, given| match given {
                Some(given) => job.$field.extend([$parse(given)?]),
                None => job.$field.clear(),
            },
            job.$field.iter().map($show)
        )
    };
}

/// The datasets or the models. Their key is their path.
macro_rules! inputs {
    ($kind:expr) => {
        repeatable!(
            |job, given| {
                let new = given.map(|given| values::input($kind, given)).transpose()?;
                job.inputs
                    .retain(|old| old.kind != $kind || new.as_ref().is_some_and(|new| new.place() != old.place()));
                job.inputs.extend(new);
                job.inputs.sort_by_key(|input| input.kind == AssetKind::Model)
            },
            job.inputs.iter().filter(|input| input.kind == $kind).map(values::input_text)
        )
    };
}

macro_rules! single {
    (|$job:ident, $given:ident| $set:expr, $get:expr) => {
        Access {
            is_repeatable: false,
            set: |$job, $given| {
                $set;
                Ok(())
            },
            get: |$job| Vec::from_iter($get),
        }
    };
}

macro_rules! repeatable {
    ($($both:tt)*) => { Access { is_repeatable: true, ..single!($($both)*) } };
}

macro_rules! options {
    ($($heading:literal { $($(#[doc = $help:literal])* $name:literal $($value:literal)? => $access:expr,)* })*) => {
        pub static OPTIONS: &[JobOption] = &[$($(JobOption {
            name: $name,
            flag: concat!("--", $name),
            value_name: concat!($($value)?),
            heading: $heading,
            help: concat!($($help),*).trim_ascii(),
            access: $access,
        },)*)*];
    };
}

options! {
    "Names" {
        /// Name of the project [default: in a job its project, else from fnode.toml, default_project, the git repository or DIR]
        "project" "NAME" => field!(project, values::project, String::clone),
        /// Name of the job
        "name" "NAME" => field!(name, text, String::clone),
    }
    "Requirements" {
        /// Number of CPUs, for example 0.5 or 4 [default: 1]
        "cpus" "N" => field!(cpu_milli, values::cpus, values::cpus_text),
        /// Memory, for example 16GiB
        "memory" "SIZE" => field!(memory_bytes, |it| values::memory(it).map(|size| size.0), size_text),
        /// Number of GPUs. They are of one model, and only jobs with --gpu-share share them
        "gpus" "N" => field!(gpus, values::gpus, u32::to_string),
        /// Free memory on each GPU. Without --gpus, the job gets one GPU
        "gpu-memory" "SIZE" => field!(gpu_memory_bytes, |it| values::gpu_memory(it).map(|size| size.0), size_text),
        /// Model of the GPUs, for example a100 or a100,h100. With "any", the GPUs of a job may differ
        "gpu-model" "MODEL" => optional!(gpu_model, values::gpu_model, String::clone),
        /// Vendor of the GPUs: nvidia, amd or intel
        "gpu-vendor" "VENDOR" => optional!(gpu_vendor, values::gpu_vendor, String::clone),
        /// Share each GPU with other jobs, and use at most this much of its memory, for example 6GiB. none: whole GPUs
        "gpu-share" "SIZE" => optional!(gpu_share_bytes, values::gpu_share, size_text),
        /// Python version, for example 3.11
        "python" "VERSION" => single!(
            |job, given| job.set_python(given.map(values::python).transpose()?.unwrap_or_default()),
            Some(job.python.clone()).filter(|version| !version.is_empty())
        ),
        /// Label that the node must have; repeatable
        "label" "KEY[=VALUE]" => list!(labels, values::required_label, values::label_text),
        /// Name or id of a node that may run the job; repeatable
        "node" "NODE" => list!(nodes, text, String::clone),
        /// Path that must exist on the node, for example of a dataset; repeatable
        "data" "PATH" => list!(data, text, String::clone),
    }
    "Several nodes" {
        /// Start on this many nodes together, for example 2; 2:4 takes what is free. CPUs, memory and GPUs count for each
        "nodes" "N[:MAX]" => optional!(node_count, str::parse, ToString::to_string),
        /// Start the command this many times on each node, with RANK and WORLD_SIZE. Not needed with torchrun
        "processes" "N" => optional!(processes, |it| values::number(it, 1..=1_024), u32::to_string),
        /// Start a cluster of dask or ray (preview) on the nodes, and run the command once beside it
        "engine" "ENGINE" => optional!(engine, |it| values::word(it, "dask or ray"), word_text),
        /// Give all nodes one working directory, as on a shared file system. Training code usually expects this
        "shared-directory" => flag!(shared_directory = true),
        /// Give each node its own copy of the directory. Without one of the two, a job that has files shares them
        "separate-directories" => choice!(has_separate_directories),
        /// Fail if no rank computes or writes for this time; none: never [default: 10m]
        "hang-timeout" "DURATION" => optional!(hang_timeout_s, values::seconds_or_none, seconds_text),
    }
    "Outside the lab" {
        /// Allow temporary nodes, such as those of a pool, if their remaining time covers --timeout
        "outside" => flag!(outside = true),
        /// Allow all temporary nodes. If one leaves, the job saves and continues elsewhere without using a retry
        "interruptible" => flag!(interruptible = true),
        /// Run only on the nodes of this pool. Without --timeout, the job is interruptible
        "pool" "NAME" => optional!(pool, text, String::clone),
    }
    "Environment and files" {
        /// Run in a container of this image, for example python:3.12. Without a command, the image's command runs
        "image" "IMAGE" => single!(|job, given| job.set_image(given.map(values::image).transpose()?), job.image.clone()),
        /// Run the command instead of the entry point of the image. By default, it is passed to the entry point
        "no-entrypoint" => flag!(no_entrypoint = true),
        /// Dataset that the job finds in datasets/NAME or at PATH, for example images@v3; repeatable
        "dataset" "[PATH=]REFERENCE[:PATTERN]" => inputs!(AssetKind::Dataset),
        /// Model that the job finds in models/NAME or at PATH, for example digits@champion or hf://OWNER/NAME; repeatable
        "model" "[PATH=]REFERENCE[:PATTERN]" => inputs!(AssetKind::Model),
        /// Job whose outputs this one finds in inputs/JOB or at PATH, or with .=JOB where they were written. It waits for
        /// that job. A sweep gives the outputs of its best trial; repeatable
        "input" "[PATH=]JOB[:PATTERN]" => repeatable!(
            |job, given| {
                let path = given.map(values::job_input_path).transpose()?;
                job.job_inputs.retain(|old| path.is_some() && values::job_input_path(old).ok() != path);
                job.job_inputs.extend(given.map(str::to_owned))
            },
            job.job_inputs.clone()
        ),
        /// Environment variable for the job, which its readers can see. KEY alone passes your own value privately, even
        /// if it would stay behind. With none, the job gets nothing else of your shell; repeatable
        "env" "KEY[=VALUE]" => repeatable!(
            |job, given| set_variable(job, given)?,
            job.env.iter().filter(|(name, value)| is_users(name, value)).map(|(name, value)| format!("{name}={value}"))
                .chain(job.shell_choice.named.iter().cloned())
        ),
        /// Secret that the job receives as an environment variable (see fnode secret set); repeatable
        "secret" "NAME" => list!(secrets, values::secret_name, String::clone),
        /// Parameters for the job: a file in JSON or YAML, or JSON text. The job can read them from a file
        "params" "FILE|JSON" => field!(params, text, String::clone),
        /// Give the job only the files of DIR that match, for example train.py or src/. params.yaml:train gives one key of
        /// a file; repeatable
        "files" "PATTERN" => list!(files, values::file_pattern, String::clone),
        /// File or directory that the job makes. It is absent at the start, and the job fails without it; repeatable
        "writes" "PATH" => list!(writes, values::written_path, String::clone),
        /// Start the command in this subdirectory. The paths in other options do not follow it
        "chdir" "PATH" => optional!(chdir, values::subdirectory, String::clone),
        /// Send .git too, for programs that ask git. Nothing is copied back into it
        "git" => choice!(has_git),
        /// Run in an empty directory and send no files
        "no-bundle" => single!(
            |job, given| if given.is_some() { job.set_files(String::new(), None, None) },
            job.bundle.is_empty().then(String::new)
        ),
        /// Use the Python of the node, and neither a list of packages nor your active environment
        "no-env" => packages!(|_| Packages::None, Packages::None => String::new()),
        /// The file in DIR that lists the packages, if it has several or another name
        "packages" "FILE" => packages!(Packages::File, Packages::File(path) => path),
        /// Extra of the project to install, as in pip install -e .[NAME]; repeatable
        "extra" "NAME" => list!(extras, values::extra, String::clone),
        /// Environment variable for the installation of the packages, for example FORCE_CUDA=1; repeatable
        "build-env" "KEY[=VALUE]" => list!(build_env, values::variable, |(name, value)| format!("{name}={value}")),
        /// Use your active Python environment, even if the files have a list of packages
        "active-env" => packages!(|_| Packages::Active, Packages::Active => String::new()),
        /// exact: the job only gets its own packages; lenient: it also gets those of the node, and starts even if its own
        /// cannot be installed [default: exact]
        "environment" "RULE" => single!(
            |job, given| job.set_rule(values::word(given.unwrap_or("exact"), "exact or lenient")?),
            (job.rule() != EnvironmentRuleOption::Exact).then(|| word_text(&job.rule()))
        ),
        /// CSV or JSON file whose numbers become metrics, for example out/scores.dat or '*.tsv'. Usual logs are found without it; repeatable
        "metrics" "FILE" => list!(metrics, values::log_pattern, String::clone),
        /// Do not store standard output and standard error
        "no-capture" => flag!(capture = false),
        /// Do not store the files that the job creates or changes
        "no-outputs" => flag!(keep_outputs = false),
        /// Start a Python job from a process that has already imported its packages
        "warm" => Access {
            get: |job| Vec::from_iter(job.env.get(WARM_VARIABLE).filter(|value| *value == "1").cloned()),
            ..variable!(WARM_VARIABLE, |_| text("1"))
        },
        /// Archive the files of the job in this object store, not in the node's store: file:///DIRECTORY,
        /// s3://BUCKET/PREFIX, or as a preview gs://… or az://…
        "archive" "PLACE" => variable!(VARIABLES[0], values::end_point),
        /// Share the cached results of the job through this object store, not through the node's store
        "cache-store" "PLACE" => variable!(VARIABLES[1], values::end_point),
    }
    "Scheduling" {
        /// Submit one job for each index: 1-1000 or 1,5,7-9. Each job finds its index in FNODE_ARRAY_INDEX. With
        /// 1-1000%4, at most 4 run at a time
        "array" "INDICES" => field!(array, values::array, String::clone),
        /// Stop the job if it runs longer than this, for example 2h. The time starts again with each retry
        "timeout" "DURATION" => field!(timeout_s, values::seconds, seconds_text),
        /// Number of times to retry a failed job [default: 0]
        "retries" "N" => field!(retries, |it| values::number(it, 0..=crate::submit::RETRIES_MAX), u32::to_string),
        /// What to do if the node of the job is lost: rerun or fail [default: rerun]
        "on-lost" "WHAT" => field!(on_lost, |it| values::word(it, "rerun or fail"), word_text),
        /// Time to wait for an unreachable node before the job counts as lost [default: as long as it has run, at most 5m]
        "lost-after" "DURATION" => optional!(lost_after_s, values::seconds, seconds_text),
        /// Your waiting jobs with a higher priority start first, in all projects. It gives you no advantage over other users
        "priority" "N" => single!(
            |job, given| job.set_priority(given.map(values::priority).transpose()?),
            job.given_priority().as_ref().map(i32::to_string)
        ),
        /// Use only what is idle, even beyond your quota. The job saves and gives way to others without using a retry
        "preemptible" => flag!(preemptible = true),
        /// Start after other work; repeatable. TRIGGER is all_succeeded (default), all_failed, all_done, one_succeeded,
        /// one_failed or one_done
        "after" "JOB[:TRIGGER]" => list!(after, values::after, |it| format!("{}:{}", it.job, word_text(&it.trigger))),
        /// Run on each checkpoint of this training, at its path. The scores join the curves of the training
        "each-checkpoint" "TRAINING" => optional!(each_checkpoint, values::job, String::clone),
    }
    "Saving work" {
        /// Reuse the results of a job with the same command, inputs and packages if the files that it has read are
        /// the same, and let others reuse these
        "cache" => flag!(cache = true),
        /// With --cache: reuse only results of at most this age, also if they have used the network or have no trace
        "cache-ttl" "DURATION" => single!(
            |job, given| {
                let ttl_s = given.map(values::seconds).transpose()?;
                Choices::edit(&mut job.env, |it| it.cache_ttl_s = ttl_s);
            },
            Choices::of(&job.env).cache_ttl_s.as_ref().map(seconds_text)
        ),
        /// With --cache: do not trace the job. You declare that its files, datasets and variables are all that it needs
        "no-trace" => choice!(is_untraced),
        /// Directory or file of the project in which the job saves, for example outputs, last.pt or . for all. It is copied to a
        /// second node after each save, and restored if the job runs again. Can be repeated [default: $FNODE_CHECKPOINT_DIR]
        "checkpoint" "PATH" => repeatable!(
            |job, given| match given.map(text).transpose()? {
                Some(path) if job.checkpoint.is_some() => job.more_checkpoints.push(path),
                first => (job.checkpoint, job.more_checkpoints) = (first, Vec::new()),
            },
            job.checkpoint.iter().chain(&job.more_checkpoints).cloned()
        ),
        /// Arguments that the command also gets after a checkpoint was restored, for example '--resume last.pt'
        "resume-args" "ARGUMENTS" => field!(resume_args, values::arguments, proto::text::shell::join),
        /// Time to save between SIGTERM and SIGKILL when the job is stopped, moved or timed out [default: 10s]
        "grace" "DURATION" => optional!(grace_s, values::seconds, seconds_text),
        /// Send a signal before the timeout, for example USR1@10m. A job that has got it never counts as completed
        "signal" "SIGNAL@DURATION" => optional!(signal, values::signal, |it| format!("{}@{}", it.name, seconds_text(&it.before_s))),
    }
}

/// Carries the shell of a client to the node in a change of earlier work. No user gives it, so it is not in the table.
pub(super) static SHELL: JobOption = JobOption {
    name: "shell",
    flag: "--shell",
    value_name: "JSON",
    heading: "",
    help: "",
    access: Access {
        is_repeatable: true,
        set: |job, given| {
            job.add_shell(serde_json::from_str(given.unwrap_or_default()).map_err(|error| error.to_string())?);
            Ok(())
        },
        get: |_| Vec::new(),
    },
};

/// Applies a value of `--env`.
fn set_variable(job: &mut SubmitRequest, given: Option<&str>) -> Result<(), String> {
    match given {
        None => {
            job.env.retain(|name, value| !is_users(name, value));
            job.shell.clear();
            job.shell_choice = ShellChoice { has_no_others: true, ..ShellChoice::default() };
        }
        Some(name) if !name.contains('=') && name != super::NONE => {
            values::variable(&format!("{name}="))?;
            job.env.remove(name);
            job.shell_choice.named.insert(name.to_owned());
        }
        Some(text) => {
            let (name, value) = values::variable(text)?;
            job.shell_choice.named.remove(&name);
            job.env.insert(name, value);
        }
    }
    Ok(())
}

/// Whether the variable belongs to `--env`, and not to the node or to another option.
fn is_users(name: &str, value: &str) -> bool {
    check_variable(name).is_ok() && name != crate::submit::CHOICES && (name, value) != (WARM_VARIABLE, "1")
}
