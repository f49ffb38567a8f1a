//! Arguments of `fnode backup` and `fnode restore`.

use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// A directory of this machine, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX
    #[arg(value_name = "DIR-OR-STORE")]
    pub(crate) place: String,
    /// Include the secrets of all nodes. They are not encrypted
    #[arg(long)]
    pub(crate) secrets: bool,
    /// Afterwards, remove all but the newest N backups from the place
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) keep: Option<u32>,
    /// Make a backup without the files and secrets that only unreachable nodes have
    #[arg(long)]
    pub(crate) skip_missing: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The place that was given to fnode backup
    #[arg(value_name = "DIR-OR-STORE")]
    pub(crate) place: String,
    /// Use the newest backup whose name starts with this, such as a date. Default: the newest of all
    #[arg(long, value_name = "NAME")]
    pub(crate) from: Option<String>,
    /// Only read the whole backup and verify it
    #[arg(long)]
    pub(crate) check: bool,
    /// Only list the backups
    #[arg(long, conflicts_with_all = ["from", "check"])]
    pub(crate) list: bool,
}
