//! Arguments and help texts of `fnode page` and `fnode webhook`.

use api::page::{Role, WebhookEvent, WebhookFormat};
use clap::{Args, Subcommand};

pub(crate) const EXAMPLES: &str = "\
Every node shows the whole cluster. A link works once, and the browser then stays logged in for 30 days.

EXAMPLES:
  fnode page
  fnode page train                                         the screen of a job
  ssh -t -L 4681:127.0.0.1:4681 lab-a fnode page --stay    from a laptop without a node
  fnode page 'https://lab-a:4682/#/sweeps'                 a colleague's link, through this node
  fnode page --invite ada                                  a link for a colleague, who may only read
  fnode page --invite ada --may submit --token             a token for her MLflow client
  fnode page --end ada";

pub(crate) const LOGIN_EXAMPLES: &str = "\
fnode token create prints the token, and this command with the address and the fingerprint of a node.

EXAMPLES:
  fnode login https://lab-a:4682
  fnode login https://lab-a:4682 --fingerprint 3F:A2:…:9C < token.txt
  fnode login --forget";

#[derive(Debug, Args)]
#[allow(dead_code, reason = "this program only describes the command")]
pub struct LoginArgs {
    /// Address of the TLS port of a node
    #[arg(value_name = "URL")]
    pub(crate) url: Option<String>,
    /// SHA-256 fingerprint that the certificate of the node must have
    #[arg(long, value_name = "SHA256")]
    pub(crate) fingerprint: Option<String>,
    /// Remove the token and the list of nodes from the laptop
    #[arg(long)]
    pub(crate) forget: bool,
}

#[derive(Debug, Default, Args)]
pub struct PageArgs {
    /// A job, or a link to a screen of the web UI, even one of another node. The new link leads to that screen
    #[arg(value_name = "JOB|LINK", value_parser = screen_of, conflicts_with_all = ["token", "end"])]
    pub(crate) screen: Option<String>,
    /// Print the link and open no browser
    #[arg(long)]
    pub(crate) print: bool,
    /// Print the link and wait until Ctrl-C, which keeps an SSH tunnel open
    #[arg(long)]
    pub(crate) stay: bool,
    /// Create a link for another person. First set `page` in config.toml to an address that they can reach
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) invite: Option<String>,
    /// What the invited person may do
    #[arg(long, value_name = "PERMISSION", value_enum, default_value = "read", requires = "invite")]
    pub(crate) may: Role,
    /// Print a token for programs instead of a link. It is valid for a year
    #[arg(long)]
    pub(crate) token: bool,
    /// End all sessions, links and tokens of a person on this node
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new(),
          conflicts_with_all = ["print", "stay", "invite", "token"])]
    pub(crate) end: Option<String>,
    /// End the sessions, links and tokens of everybody on this node
    #[arg(long, conflicts_with_all = ["print", "stay", "invite", "token", "end"])]
    pub(crate) end_all: bool,
}

/// The part of a link after `#`, which begins with `/`, or the name of a job. Characters that could end an attribute of
/// HTML are encoded.
fn screen_of(link: &str) -> Result<String, String> {
    if !link.is_empty() && !link.contains(':') && !link.contains('#') && !link.starts_with('/') {
        return Ok(link.to_owned());
    }
    let (_, screen) = link.trim().split_once("#/").ok_or("it has no #/; copy the whole link, and put it in quotes")?;
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"\"'<>".contains(&byte);
    let encode = |byte: u8| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") };
    Ok(format!("/{}", screen.bytes().map(encode).collect::<String>()))
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum WebhookCommand {
    /// Add or replace a webhook for the whole cluster
    #[command(after_help = "EXAMPLES:\n  fnode webhook add chat https://hooks.example.org/T0/B0 --format slack\n  \
                            fnode webhook add alarm http://lab-a:8000/alarm --on failed --project vision")]
    Add(WebhookAddArgs),
    /// List the webhooks
    #[command(after_help = "EXAMPLES:\n  fnode webhook list\n  fnode webhook list --json")]
    List,
    /// Send a test message
    #[command(after_help = "EXAMPLES:\n  fnode webhook test chat\n  fnode webhook test chat --json")]
    Test {
        /// Name of the webhook
        name: String,
    },
    /// Remove a webhook
    #[command(after_help = "EXAMPLES:\n  fnode webhook remove chat\n  fnode webhook remove chat --json")]
    Remove {
        /// Name of the webhook
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct WebhookAddArgs {
    /// Name of the webhook
    pub(crate) name: String,
    /// URL that receives a POST request for each event. Every member of the cluster can read it
    pub(crate) url: String,
    /// Format of the request
    #[arg(long, value_enum, default_value = "json")]
    pub(crate) format: WebhookFormat,
    /// Events, separated by commas
    #[arg(long, value_name = "EVENTS", value_enum, value_delimiter = ',', default_value = "completed,failed")]
    pub(crate) on: Vec<WebhookEvent>,
    /// Only jobs of this project
    #[arg(long, value_name = "NAME")]
    pub(crate) project: Option<String>,
    /// Only jobs of this user
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
}
