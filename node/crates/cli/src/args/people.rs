//! Arguments and help texts of `fnode user`, `fnode token`, `fnode audit`, and of the members and quotas of projects.

use std::time::Duration;

use api::people::AccessLevel;
use clap::{Args, Subcommand};

use crate::values;

pub(crate) const USAGE_EXAMPLES: &str = "\
EXAMPLES:
  fnode usage
  fnode usage --by user --weeks 12
  fnode usage --by week --project mnist --json";

#[derive(Debug, Args)]
pub struct UsageArgs {
    /// What has its own rows, separated by commas
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',', value_parser = ["week", "user", "project"],
          default_value = "week,user,project")]
    pub(crate) by: Vec<String>,
    /// Number of weeks up to the current one. A week begins on Monday at 00:00 UTC
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=520),
          allow_negative_numbers = true)]
    pub(crate) weeks: u32,
    /// Only jobs of this user
    #[arg(long, value_name = "USER")]
    pub(crate) user: Option<String>,
    /// Only jobs of this project
    #[arg(long, value_name = "NAME")]
    pub(crate) project: Option<String>,
}

pub(crate) const AUDIT_EXAMPLES: &str = "\
Admins see all entries. Others see their own, and those of the projects that they administer.

EXAMPLES:
  fnode audit
  fnode audit --refused --within 1d
  fnode audit --user ada --project vision --action DELETE";

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum UserCommand {
    /// Add a user, who can then get tokens, a weight and a quota. Accounts of the machines work without this
    #[command(after_help = "EXAMPLES:\n  fnode user add ada --description \"Ada Lovelace\"\n  \
                            fnode user add bob --weight 2 --gpus 4\n  fnode token create laptop --user ada")]
    Add(UserArgs),
    /// List the users, their quotas and what they use
    #[command(after_help = "EXAMPLES:\n  fnode user list\n  fnode user list --json")]
    List,
    /// Show a user
    #[command(after_help = "EXAMPLES:\n  fnode user show ada\n  fnode user show ada --json")]
    Show {
        /// Name of the user
        name: String,
    },
    /// Change the settings of a user. Others stay as they are
    #[command(after_help = "EXAMPLES:\n  fnode user edit ada --admin\n  \
                            fnode user edit bob --cpus 16 --gpus none --queued 5000 --storage 200GiB\n  \
                            fnode user edit bob --disable")]
    Edit(UserArgs),
    /// Remove a user with all tokens, secrets and memberships. Jobs and data stay, and an account can still use open projects
    #[command(
        after_help = "EXAMPLES:\n  fnode user remove ada\n  fnode user edit ada --disable    also refuses her account"
    )]
    Remove {
        /// Name of the user
        name: String,
    },
    /// Become an admin if none can be reached. Only the owner of a node can do this, and the audit shows it
    #[command(after_help = "EXAMPLES:\n  fnode user recover\n  fnode audit --action recovery")]
    Recover,
}

#[derive(Debug, Args)]
pub struct UserArgs {
    /// Name of the user. For a person with an account, the name of the account
    pub(crate) name: String,
    /// Free text, such as the full name
    #[arg(long, value_name = "TEXT")]
    pub(crate) description: Option<String>,
    /// Let the user manage users and quotas, and use every project
    #[arg(long, conflicts_with = "no_admin")]
    pub(crate) admin: bool,
    /// Take these permissions away
    #[arg(long)]
    pub(crate) no_admin: bool,
    /// Refuse all requests of the user, and of the user's tokens and jobs
    #[arg(long, conflicts_with = "enable")]
    pub(crate) disable: bool,
    /// Accept them again
    #[arg(long)]
    pub(crate) enable: bool,
    /// Share of a busy cluster: weight 2 gets twice as much as weight 1 [default: 1]
    #[arg(long, value_name = "N")]
    pub(crate) weight: Option<u32>,
    #[command(flatten)]
    pub(crate) quota: QuotaOptions,
}

/// The value of an option of a quota. `None` stands for `none`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit(pub(crate) Option<u64>);

fn limit(text: &str, parse: impl Fn(&str) -> Result<u64, String>) -> Result<Limit, String> {
    match text {
        "none" => Ok(Limit(None)),
        "0" => Ok(Limit(Some(0))),
        text => parse(text).map(|value| Limit(Some(value))),
    }
}

fn cpus(text: &str) -> Result<Limit, String> {
    limit(text, |text| values::cpus(text).map(u64::from))
}

fn count(text: &str) -> Result<Limit, String> {
    limit(text, |text| text.parse().map_err(|_| "write a whole number, or none".to_owned()))
}

fn size(text: &str) -> Result<Limit, String> {
    limit(text, |text| values::size(text).map(|size| size.0))
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Quota (none: no limit)")]
pub(crate) struct QuotaOptions {
    /// Maximum number of CPUs of running jobs. Further jobs wait
    #[arg(long, value_name = "N", value_parser = cpus)]
    pub(crate) cpus: Option<Limit>,
    /// Maximum number of GPUs of running jobs. Further jobs wait
    #[arg(long, value_name = "N", value_parser = count)]
    pub(crate) gpus: Option<Limit>,
    /// Maximum number of waiting jobs. Further submissions are refused
    #[arg(long, value_name = "N", value_parser = count)]
    pub(crate) queued: Option<Limit>,
    /// Maximum size of all versions of datasets and models. Further versions are refused
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub(crate) storage: Option<Limit>,
}

#[derive(Debug, Args)]
pub struct ProjectQuotaArgs {
    /// Name of the project
    #[arg(value_parser = values::project)]
    pub(crate) project: String,
    #[command(flatten)]
    pub(crate) quota: QuotaOptions,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum MemberCommand {
    /// Add a member, or change the level of one. The first member closes the project to everybody else
    #[command(after_help = "EXAMPLES:\n  fnode project member add vision ada\n  \
                            fnode project member add vision bob --level read")]
    Add {
        /// Name of the project
        #[arg(value_parser = values::project)]
        project: String,
        /// Name of the user
        user: String,
        /// What the member may do
        #[arg(long, value_enum, default_value = "write")]
        level: AccessLevel,
    },
    /// Remove a member. The project stays closed
    #[command(after_help = "EXAMPLES:\n  fnode project member remove vision bob\n  fnode project open vision")]
    Remove {
        /// Name of the project
        #[arg(value_parser = values::project)]
        project: String,
        /// Name of the user
        user: String,
    },
    /// List the members of a project
    #[command(after_help = "EXAMPLES:\n  fnode project member list vision\n  fnode project member list vision --json")]
    List {
        /// Name of the project
        #[arg(value_parser = values::project)]
        project: String,
    },
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum TokenCommand {
    /// Print a new token, which works on every node. It is shown only once
    #[command(
        after_help = "Programs get the token in FNODE_TOKEN, MLFLOW_TRACKING_TOKEN or Authorization: Bearer.\n\n\
                            EXAMPLES:\n  fnode token create ci --project vision --secrets=false --ttl 30d\n  \
                            fnode token create laptop --user ada    an admin creates a personal token for ada"
    )]
    Create(TokenArgs),
    /// List the tokens that you manage
    #[command(after_help = "EXAMPLES:\n  fnode token list\n  fnode token list --json")]
    List,
    /// Revoke a token on all nodes, with the sessions and tokens that were made with it
    #[command(after_help = "EXAMPLES:\n  fnode token revoke ci\n  fnode token revoke 3fa9c1d27b40")]
    Revoke {
        /// Id or name of the token
        token: String,
    },
}

#[derive(Debug, Args)]
pub struct TokenArgs {
    /// What the token is for
    pub(crate) name: String,
    /// The only project that the token can use [default: all projects of its user]
    #[arg(long, value_name = "NAME", value_parser = values::project)]
    pub(crate) project: Option<String>,
    /// The highest level that the token has [default: write with --project, else all permissions of its user]
    #[arg(long, value_enum)]
    pub(crate) scope: Option<AccessLevel>,
    /// The user as whom the token acts. Only admins may name another one
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Whether the token may set and use the secrets of its user [default: true, unless it only reads]
    #[arg(long, value_name = "false", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) secrets: Option<bool>,
    /// Time for which the token is valid
    #[arg(long, value_name = "DURATION", default_value = "90d", value_parser = values::period)]
    pub(crate) ttl: Duration,
}

#[derive(Debug, Args)]
pub struct AuditArgs {
    /// Only requests of this user
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Only requests about this project
    #[arg(long, value_name = "NAME")]
    pub(crate) project: Option<String>,
    /// Only requests to this node
    #[arg(long, value_name = "NAME")]
    pub(crate) node: Option<String>,
    /// Only entries whose action or object contains this text
    #[arg(long, value_name = "TEXT")]
    pub(crate) action: Option<String>,
    /// Only requests that were refused
    #[arg(long)]
    pub(crate) refused: bool,
    /// Only requests of this last period
    #[arg(long, value_name = "DURATION", value_parser = values::period)]
    pub(crate) within: Option<Duration>,
    /// Maximum number of entries
    #[arg(long, value_name = "N", default_value_t = 50)]
    pub(crate) limit: u32,
}
