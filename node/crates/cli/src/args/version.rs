//! Arguments and help texts of `fnode dataset` and `fnode model`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use proto::version::{check_alias, check_full_name};
use serde_json::{Map, Value};

use crate::values::{self, pattern};

pub(crate) const DATASET_EXAMPLES: &str = "\
A REFERENCE is NAME (the latest version), NAME@v3, NAME@ALIAS or NAME@HASH. A name is searched in the project of
this directory, and then in the project default. PROJECT/NAME is that of another project.

EXAMPLES:
  fnode dataset add images ./images --description 'Photos of 2026'
  fnode submit --dataset images@v1 -- python train.py datasets/images
  fnode dataset show images
  fnode dataset get images --pattern 'test/*.png' --to samples";

pub(crate) const MODEL_EXAMPLES: &str = "\
A REFERENCE is NAME (the latest version), NAME@v3, NAME@ALIAS or NAME@HASH. A name is searched in the project of
this directory, and then in the project default. PROJECT/NAME is that of another project. Models of MLflow are
models:/NAME/3, models:/NAME@ALIAS or runs:/RUN/PATH.

EXAMPLES:
  fnode model add digits --from-job train model.pkl
  fnode model add hf://distilbert/distilgpt2
  fnode model alias digits@v2 champion
  fnode model show digits@champion
  fnode submit --model digits@champion -- python evaluate.py models/digits/model.pkl";

/// Examples of the verbs, which datasets and models share. The first word is the verb.
const VERB_EXAMPLES: &[&str] = &[
    "add NAME ./NAME --description 'March 2026'",
    "add NAME --from-job train output --alias champion",
    "add NAME hf://OWNER/REPOSITORY@main",
    "add NAME s3://lab-bucket/NAME",
    "list",
    "list --project vision --search NAME",
    "show NAME",
    "show NAME@v3 --files",
    "get NAME",
    "get NAME@champion --pattern '*.json' --to copy",
    "alias NAME@v3 champion",
    "alias NAME champion --remove",
    "edit NAME --description 'March 2026' --tag reviewed",
    "edit NAME@v3 --metadata source=camera",
    "move NAME vision",
    "move vision/NAME default",
    "remove NAME@v3",
    "remove NAME --keep 2",
];

pub(crate) fn with_dataset_examples(verb: clap::Command) -> clap::Command {
    with_examples(verb, "dataset", "images")
}

pub(crate) fn with_model_examples(verb: clap::Command) -> clap::Command {
    with_examples(verb, "model", "digits")
}

fn with_examples(verb: clap::Command, noun: &str, name: &str) -> clap::Command {
    let own = VERB_EXAMPLES.iter().filter(|example| example.split(' ').next() == Some(verb.get_name()));
    let lines: Vec<_> = own.map(|example| format!("  fnode {noun} {}", example.replace("NAME", name))).collect();
    verb.after_help(format!("EXAMPLES:\n{}", lines.join("\n")))
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum VersionCommand {
    /// Add a file, a directory or a URL as the next version, unless the latest one has this content
    Add(Box<AddArgs>),
    /// List the names and their latest versions
    List {
        #[command(flatten)]
        of: super::ListFilter,
        /// Only those with this text in their name, description or tags
        #[arg(long, value_name = "TEXT")]
        search: Option<String>,
    },
    /// Show a version, the job that made it, the jobs that used it, and the other versions
    Show {
        /// NAME, NAME@v3, NAME@ALIAS or NAME@HASH
        reference: String,
        /// List the files of the version instead
        #[arg(long)]
        files: bool,
        /// List only the files that match, for example 'train/**/*.png'
        #[arg(long, value_name = "PATTERN", value_parser = pattern)]
        pattern: Option<String>,
    },
    /// Copy the files of a version to a directory, and verify them
    Get(GetVersionArgs),
    /// Point aliases such as champion to a version
    Alias {
        /// NAME, NAME@v3, NAME@ALIAS or NAME@HASH
        reference: String,
        /// Names of the aliases
        #[arg(value_name = "ALIAS", required = true, value_parser = alias)]
        aliases: Vec<String>,
        /// Remove the aliases
        #[arg(long)]
        remove: bool,
    },
    /// Change the description, replace the tags, or change the metadata of a version
    Edit {
        /// NAME, NAME@v3, NAME@ALIAS or NAME@HASH
        reference: String,
        #[command(flatten)]
        notes: Notes,
    },
    /// Move a name with all its versions to another project. Jobs, schedules and services keep using it
    Move {
        /// NAME or PROJECT/NAME
        #[arg(value_parser = name)]
        name: String,
        /// The project whose readers can then read it. All projects search default after their own names
        #[arg(value_parser = values::project)]
        project: String,
    },
    /// Remove versions. fnode gc then frees their space
    Remove {
        /// A version, or a name together with --all or --keep
        reference: String,
        /// Remove all versions of the name
        #[arg(long)]
        all: bool,
        /// Remove all versions but the newest N and those with an alias
        #[arg(long, value_name = "N", conflicts_with = "all", value_parser = clap::value_parser!(u32).range(1..))]
        keep: Option<u32>,
    },
}

#[derive(Debug, Args)]
pub struct AddArgs {
    /// Name, such as images or vision/images. A repository hf://OWNER/NAME can stand alone, and is then called OWNER--NAME
    #[arg(value_parser = name)]
    pub(crate) name: String,
    /// A file, a directory, an http or https URL, hf://OWNER/NAME[@REVISION], s3://BUCKET/PATH, gs://… or az://… (both
    /// previews), or a model of MLflow.
    /// With --from-job, a path in the job's directory
    #[allow(rustdoc::broken_intra_doc_links, reason = "the brackets are part of the help")]
    #[arg(value_name = "SOURCE")]
    pub(crate) source: Option<String>,
    /// Take the files that this job has left, without copying them
    #[arg(long, value_name = "JOB")]
    pub(crate) from_job: Option<String>,
    /// Add only the files of a directory that match, for example '*.csv'
    #[arg(long, value_name = "PATTERN", value_parser = pattern, conflicts_with = "from_job")]
    pub(crate) pattern: Option<String>,
    /// Alias that then points to this version; repeatable
    #[arg(long = "alias", value_name = "ALIAS", value_parser = alias)]
    pub(crate) aliases: Vec<String>,
    /// Project of the name [default: the project of this directory]
    #[arg(long, value_name = "NAME", value_parser = values::project)]
    pub(crate) project: Option<String>,
    /// Let all users of an open project read a gated or private repository of the Hub
    #[arg(long)]
    pub(crate) share: bool,
    #[command(flatten)]
    pub(crate) notes: Notes,
}

#[derive(Debug, Args)]
pub struct Notes {
    /// Description of the name
    #[arg(long, value_name = "TEXT")]
    pub(crate) description: Option<String>,
    /// Tag of the name; repeatable
    #[arg(long = "tag", value_name = "TAG")]
    pub(crate) tags: Vec<String>,
    /// Metadata of the version: KEY=VALUE or a JSON object; repeatable. The value null removes a key
    #[arg(long, value_name = "KEY=VALUE|JSON", value_parser = metadata)]
    pub(crate) metadata: Vec<Map<String, Value>>,
}

#[derive(Debug, Args)]
pub struct GetVersionArgs {
    /// NAME, NAME@v3, NAME@ALIAS or NAME@HASH
    pub(crate) reference: String,
    /// Directory to create [default: the name]
    #[arg(long, value_name = "DIR")]
    pub(crate) to: Option<PathBuf>,
    /// Get only the files that match, for example 'train/**/*.png'
    #[arg(long, value_name = "PATTERN", value_parser = pattern)]
    pub(crate) pattern: Option<String>,
    /// Make DIR a link to the node's read-only files instead of a copy
    #[arg(long)]
    pub(crate) link: bool,
}

fn name(text: &str) -> Result<String, String> {
    if text.starts_with(api::version::hub::SCHEME) {
        return Ok(text.to_owned());
    }
    check_full_name(text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}

fn alias(text: &str) -> Result<String, String> {
    check_alias(text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}

fn metadata(text: &str) -> Result<Map<String, Value>, String> {
    if text.trim_start().starts_with('{') {
        return serde_json::from_str(text)
            .map_err(|error| format!("not a JSON object: {}", proto::text::explain_json(text, &error)));
    }
    let (key, value) = text.split_once('=').filter(|(key, _)| !key.is_empty()).ok_or("write KEY=VALUE")?;
    Ok(Map::from_iter([(key.to_owned(), serde_json::from_str(value).unwrap_or_else(|_| value.into()))]))
}
