//! Arguments and help texts of `fnode service …`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::options::arguments;
use api::options::{Options, entrances};

use crate::values;

const OPENAI: &str = "A command with OpenAI's protocol";

const START_EXAMPLES: &str = "\
A service runs a package (foundations_package_manifest.yaml), models, or a command that listens on $PORT.
With only a NAME, a stopped service starts again.
Language models run in llama.cpp, Transformers or vLLM. vLLM is a preview: it was tested only with a stand-in.
For further flags of an engine, use --env LLAMA_CPP_FLAGS=... or --env VLLM_FLAGS=...

EXAMPLES:
  fnode service start digits --job train
  fnode service start digits ~/mnist --min 2 --max 8
  fnode service start vision --model cats@champion --model dogs@v3 --gpus 1 --min 0 --follow-alias
  fnode service start chat --model assistant --gpus 1 --min 0
  fnode service start own --gpus 1 --health /health --openai-model my-model -- vllm serve my-model --port '$PORT'";

const UPDATE_EXAMPLES: &str = "\
The new revision starts beside the old one, and gets requests when it is ready. What is not given stays as
it is. --public, --private and the options about aliases and rollbacks alone make no new revision.

EXAMPLES:
  fnode service update digits --job train
  fnode service update digits --model digits@v4 --canary 10
  fnode service update digits ~/mnist --shadow
  fnode service update digits --public      a new token; the old one becomes invalid";

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum ServiceCommand {
    /// Serve a job, models, a directory or a command over HTTP
    #[command(after_help = START_EXAMPLES)]
    Start(Box<ServiceStartArgs>),
    /// List services
    #[command(after_help = "EXAMPLES:\n  fnode service list\n  fnode service list --project mnist --json")]
    List {
        #[command(flatten)]
        of: super::ListFilter,
    },
    /// Show the revisions, replicas and traffic of a service
    #[command(
        after_help = "EXAMPLES:\n  fnode service show digits\n  fnode service show digits --json | jq -r .service.url"
    )]
    Show(ServiceNameArgs),
    /// Send one request to a service. The exit code is 1 if the status is 400 or more
    #[command(after_help = "\
            The response is printed when it has ended. For a stream, use curl -N.\n\n\
            EXAMPLES:\n  \
            fnode service call digits predict '{\"rows\": [[0, 1]]}'\n  \
            fnode service call digits predict @request.json --revision 2\n  \
            fnode service call chat v1/models      without a body, the request is a GET")]
    Call(ServiceCallArgs),
    /// Change the number of replicas
    #[command(after_help = "\
            EXAMPLES:\n  \
            fnode service scale digits --replicas 3\n  \
            fnode service scale digits --min 0 --max 4 --idle 10m")]
    Scale(ServiceScaleArgs),
    /// Start a new revision without losing a request, or change who may use the service
    #[command(after_help = UPDATE_EXAMPLES)]
    Update(Box<ServiceUpdateArgs>),
    /// Give a canary or a shadow more of the traffic, by default all of it
    #[command(after_help = "EXAMPLES:\n  fnode service promote digits --percent 50\n  fnode service promote digits")]
    Promote(ServicePromoteArgs),
    /// Give all traffic to an earlier revision
    #[command(after_help = "EXAMPLES:\n  fnode service rollback digits\n  fnode service rollback digits --revision 2")]
    Rollback(ServiceRollbackArgs),
    /// Print the output of a replica
    #[command(after_help = "EXAMPLES:\n  fnode service logs digits\n  fnode service logs digits --revision 2 --follow")]
    Logs(ServiceLogsArgs),
    /// Open the screen of a service in a browser
    #[command(after_help = "EXAMPLES:\n  fnode service open digits\n  fnode service open dashboard --app")]
    Open(ServiceOpenArgs),
    /// Stop all replicas. The service keeps its name and its revisions
    #[command(after_help = "EXAMPLES:\n  fnode service stop digits\n  fnode service start digits")]
    Stop(ServiceNameArgs),
    /// Stop a service and forget it. Its jobs and models stay
    #[command(after_help = "EXAMPLES:\n  fnode service remove digits\n  fnode service list")]
    Remove(ServiceNameArgs),
}

#[derive(Debug, Args)]
pub struct ServiceNameArgs {
    /// Name of the service
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
}

#[derive(Debug, Args)]
#[command(args = arguments(&entrances::SERVICE))]
pub struct ServiceStartArgs {
    /// Name of the service. It is part of its URL
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) wait: WaitOptions,
    #[command(flatten)]
    pub(crate) revision: RevisionOptions,
    #[command(flatten)]
    pub(crate) scaling: ScalingOptions,
    #[command(flatten)]
    pub(crate) policy: PolicyOptions,
}

#[derive(Debug, Args)]
#[command(args = arguments(&entrances::SERVICE_UPDATE))]
pub struct ServiceUpdateArgs {
    /// Name of the service
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Give the new revision only this share of the traffic, until fnode service promote
    #[arg(long, value_name = "PERCENT", value_parser = percent)]
    pub(crate) canary: Option<u8>,
    /// Give the new revision only copies of requests, and drop its responses
    #[arg(long, conflicts_with = "canary")]
    pub(crate) shadow: bool,
    #[command(flatten)]
    pub(crate) wait: WaitOptions,
    #[command(flatten)]
    pub(crate) revision: RevisionOptions,
    #[command(flatten)]
    pub(crate) policy: PolicyOptions,
}

#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct WaitOptions {
    /// Do not wait until the revision gets its requests
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// What replicas run. Everything is optional, because an update keeps what is not given.
#[derive(Debug, Default, PartialEq, Args)]
pub struct RevisionOptions {
    /// Directory with a package, or with the files of the command. Each replica gets its own copy
    #[arg(value_name = "DIR", conflicts_with_all = ["job", "--no-bundle"])]
    pub dir: Option<PathBuf>,
    /// Server that listens on $PORT, and its arguments
    #[arg(value_name = "COMMAND", last = true, num_args = 1.., allow_hyphen_values = true)]
    pub command: Vec<String>,
    /// Id or name of a completed job. Replicas get its files, its outputs and its Python environment
    #[arg(long, value_name = "JOB", conflicts_with = "--no-bundle", help_heading = "Source")]
    pub job: Option<String>,
    /// Model such as digits, digits@v3, digits@champion, models:/digits/3 or hf://OWNER/NAME; repeatable
    #[arg(long = "model", value_name = "MODEL", help_heading = "Source")]
    pub models: Vec<String>,
    /// Port on which the server listens in its container [default: $PORT]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..), help_heading = "Source")]
    pub port: Option<u16>,
    #[command(flatten)]
    pub replica: Options,

    /// For a command: path that returns 200 when it is ready [default: when it accepts connections]
    #[arg(long, value_name = "PATH", help_heading = "Requests")]
    pub health: Option<String>,
    /// Number of Python processes in each replica
    #[arg(long, value_name = "N", help_heading = "Requests")]
    pub workers: Option<u32>,
    /// Maximum number of rows in a batch. 1 turns batching off
    #[arg(long, value_name = "N", help_heading = "Requests")]
    pub batch_rows: Option<u32>,
    /// Maximum time in milliseconds that a request waits for others to fill its batch
    #[arg(long, value_name = "MS", help_heading = "Requests")]
    pub batch_wait_ms: Option<u32>,
    /// Maximum number of requests in each replica. Further ones get the status 429
    #[arg(long, value_name = "N", help_heading = "Requests")]
    pub max_requests: Option<u32>,
    /// Maximum time until a response starts, and to wait for a replica. Streams may run longer [default: 9m]
    #[arg(long, value_name = "DURATION", value_parser = values::duration, help_heading = "Requests")]
    pub request_timeout: Option<Duration>,
    /// Maximum time from the start of a replica's process until it is ready [default: 30m]
    #[arg(long, value_name = "DURATION", value_parser = values::duration, help_heading = "Requests")]
    pub start_timeout: Option<Duration>,

    /// List the command in /v1/models, with what it offers; separate several with commas
    #[arg(long, value_name = "USES", value_delimiter = ',', help_heading = OPENAI)]
    #[arg(value_parser = ["chat", "completions", "embeddings", "none"])]
    pub openai: Option<Vec<String>>,
    /// Name that the command expects in the field "model". Clients use the name of the service. Implies --openai chat
    #[arg(long, value_name = "NAME", help_heading = OPENAI)]
    pub openai_model: Option<String>,
    /// Name of the variable or secret with the API key that the command expects
    #[arg(long, value_name = "VARIABLE", help_heading = OPENAI)]
    pub openai_key: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Args)]
#[command(next_help_heading = "Scaling")]
pub(crate) struct ScalingOptions {
    /// Fixed number of replicas
    #[arg(long, value_name = "N", conflicts_with_all = ["min", "max"])]
    pub(crate) replicas: Option<u32>,
    /// Minimum number of replicas. With 0, the first request waits for one
    #[arg(long, value_name = "N")]
    pub(crate) min: Option<u32>,
    /// Maximum number of replicas
    #[arg(long, value_name = "N")]
    pub(crate) max: Option<u32>,
    /// Number of requests in each replica above which more replicas start
    #[arg(long, value_name = "N")]
    pub(crate) target_requests: Option<u32>,
    /// Time with less load after which replicas stop
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    pub(crate) idle: Option<Duration>,
    /// Maximum time that running streams get to finish when their replica is replaced or not needed [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    pub(crate) drain_timeout: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Args)]
#[command(next_help_heading = "Access and updates")]
pub(crate) struct PolicyOptions {
    /// Accept requests from other machines that have a token. The token is printed once
    #[arg(long)]
    pub(crate) public: bool,
    /// Accept requests only from users of the cluster's machines. This is the default
    #[arg(long, conflicts_with = "public")]
    pub(crate) private: bool,
    /// Update the service when an alias of its models moves
    #[arg(long)]
    pub(crate) follow_alias: bool,
    /// Keep the versions when an alias moves. This is the default
    #[arg(long, conflicts_with = "follow_alias")]
    pub(crate) no_follow_alias: bool,
    /// Reject a new revision that has clearly more errors than the one before. This is the default
    #[arg(long)]
    pub(crate) auto_rollback: bool,
    /// Do not roll back a new revision that has more errors than the previous one
    #[arg(long, conflicts_with = "auto_rollback")]
    pub(crate) no_auto_rollback: bool,
}

#[derive(Debug, Args)]
pub struct ServiceScaleArgs {
    /// Name of the service
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) scaling: ScalingOptions,
}

#[derive(Debug, Args)]
pub struct ServicePromoteArgs {
    /// Name of the service
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Share of the traffic for the newest revision
    #[arg(long, value_name = "PERCENT", default_value = "100", value_parser = percent)]
    pub(crate) percent: u8,
    #[command(flatten)]
    pub(crate) wait: WaitOptions,
}

#[derive(Debug, Args)]
pub struct ServiceRollbackArgs {
    /// Name of the service
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Number of the revision [default: the one that had the traffic before the last update]
    #[arg(long, value_name = "N")]
    pub(crate) revision: Option<u32>,
    #[command(flatten)]
    pub(crate) wait: WaitOptions,
}

#[derive(Debug, Args)]
pub struct ServiceCallArgs {
    /// Name of the service
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Entrypoint, or any path below the service
    #[arg(value_name = "PATH")]
    pub(crate) path: String,
    /// Body of the request: JSON text, @FILE, or - for standard input
    #[arg(value_name = "JSON")]
    pub(crate) body: Option<String>,
    /// Number of the revision that answers [default: chosen by the shares]
    #[arg(long, value_name = "N")]
    pub(crate) revision: Option<u32>,
}

#[derive(Debug, Args)]
pub struct ServiceLogsArgs {
    /// Name of the service
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Use the newest replica of this revision [default: the newest replica that has started]
    #[arg(long, value_name = "N")]
    pub(crate) revision: Option<u32>,
    /// Print new output until the replica ends. Ctrl-C does not stop it
    #[arg(long, short)]
    pub(crate) follow: bool,
    /// Number of lines to print from the end of the log
    #[arg(long, short = 'n', value_name = "LINES", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(crate) tail: Option<u64>,
}

#[derive(Debug, Args)]
pub struct ServiceOpenArgs {
    /// Name of the service
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Open the service itself, for commands that have a web interface
    #[arg(long)]
    pub(crate) app: bool,
    /// Only print the link
    #[arg(long)]
    pub(crate) print: bool,
}

fn percent(text: &str) -> Result<u8, String> {
    let percent = text.trim_end_matches('%').parse().ok().filter(|percent| (1..=100).contains(percent));
    percent.ok_or_else(|| "write a whole number from 1 to 100".to_owned())
}
