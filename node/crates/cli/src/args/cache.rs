//! Arguments and help texts of `fnode cache …`.

use clap::{Args, Subcommand};

use crate::values;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum CacheCommand {
    /// Show the size of the cache and the computing time that it saved, by project and user
    #[command(after_help = "\
            The sizes include the results of all nodes. The saved time is the original duration of a call, counted\n\
            each time that its result was loaded instead of computed, on all nodes that respond.\n\n\
            EXAMPLES:\n  \
            fnode cache stats\n  \
            fnode cache stats --json | jq .hits")]
    Stats,
    /// List cached results, the newest first
    #[command(after_help = "EXAMPLES:\n  fnode cache list\n  fnode cache list --function lab.train --user ada\n  \
                      fnode cache list --project vision --json")]
    List(CacheListArgs),
    /// Show a cached result
    #[command(after_help = "EXAMPLES:\n  fnode cache show 3fa9\n  fnode cache show 3fa9 --json")]
    Show(CacheKeyArgs),
    /// Explain a result: show its inputs, and the differences to the most similar earlier call
    #[command(after_help = "EXAMPLES:\n  fnode cache why 3fa9\n  \
                      fnode cache why train       the newest result of this function\n  \
                      fnode cache why JOB         what this job has reused or computed")]
    Why(CacheWhyArgs),
    /// Verify cached results: their bytes or, with a command, what their functions compute
    #[command(after_help = "\
            Without a command, all results on this node are compared with their hashes. Damaged ones are fetched\n\
            from another node. With a command, its cached calls are computed again and compared.\n\
            The exit code is 1 if there is a difference. Jobs that the command submits are also verified, but their\n\
            differences are only reported in the logs of these jobs.\n\n\
            EXAMPLES:\n  \
            fnode cache verify\n  \
            fnode cache verify -- python3 train.py\n  \
            fnode cache verify --sample 0.1 -- python3 train.py")]
    Verify(CacheVerifyArgs),
    /// Protect a cached result from eviction
    #[command(after_help = "EXAMPLES:\n  fnode cache keep 3fa9\n  fnode cache keep 3fa9 --undo")]
    Keep(CacheKeepArgs),
    /// Remove cached results from every node, so that the next call computes them again
    #[command(
        after_help = "EXAMPLES:\n  fnode cache purge 3fa9\n  fnode cache purge --function lab.train --dry-run\n  \
                      fnode gc    then frees the disk space"
    )]
    Purge(CachePurgeArgs),
    /// Remove the least recently used cached results from the disk of this node. Other nodes keep their copies
    #[command(after_help = "Results that other nodes also have are removed first. Results that are protected with\n\
                      `fnode cache keep` stay.\n\n\
                      EXAMPLES:\n  fnode cache gc --max-size 20GiB\n  fnode cache gc --max-size 20GiB --dry-run\n  \
                      fnode start --cache-max 20GiB   does this every hour")]
    Gc(CacheGcArgs),
}

#[derive(Debug, Args)]
pub struct CacheListArgs {
    /// Only results of this function, written as package.module.name
    #[arg(long, value_name = "NAME")]
    pub(crate) function: Option<String>,
    #[command(flatten)]
    pub(crate) of: super::ListFilter,
    /// Maximum number of results
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) limit: u32,
}

#[derive(Debug, Args)]
pub struct CacheKeyArgs {
    /// Key of the result, or a unique prefix of it
    #[arg(value_name = "KEY", value_parser = values::cache_key)]
    pub(crate) key: String,
}

#[derive(Debug, Args)]
pub struct CacheWhyArgs {
    /// Key of the result or a unique prefix of it, name of a function, or a job
    #[arg(value_name = "KEY", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) key: String,
}

#[derive(Debug, Args)]
pub struct CacheVerifyArgs {
    /// Compute only this fraction of the cached calls again, greater than 0 and at most 1
    #[arg(long, value_name = "FRACTION", value_parser = values::fraction, requires = "command")]
    pub(crate) sample: Option<f64>,
    /// Command that calls the functions
    #[arg(value_name = "COMMAND", last = true)]
    pub(crate) command: Vec<std::ffi::OsString>,
}

#[derive(Debug, Args)]
pub struct CacheKeepArgs {
    /// Key of the result, or a unique prefix of it
    #[arg(value_name = "KEY", value_parser = values::cache_key)]
    pub(crate) key: String,
    /// End the protection
    #[arg(long)]
    pub(crate) undo: bool,
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("which").required(true).multiple(true))]
pub struct CachePurgeArgs {
    /// Key of the result, or a unique prefix of it
    #[arg(value_name = "KEY", value_parser = values::cache_key, group = "which", conflicts_with_all = ["function", "project", "user", "dry_run"])]
    pub(crate) key: Option<String>,
    /// All results of this function, written as package.module.name
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new(), group = "which")]
    pub(crate) function: Option<String>,
    /// All results that were computed for this project
    #[arg(long, value_name = "PROJECT", value_parser = values::project, group = "which")]
    pub(crate) project: Option<String>,
    /// All results that were computed for this user
    #[arg(long, value_name = "USER", value_parser = clap::builder::NonEmptyStringValueParser::new(), group = "which")]
    pub(crate) user: Option<String>,
    /// Only show what would be removed
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub struct CacheGcArgs {
    /// Maximum size of all cached results on this node. 0 removes everything that is not protected
    #[arg(long, value_name = "SIZE", value_parser = values::size_or_zero)]
    pub(crate) max_size: proto::ByteSize,
    /// Only show what would be removed
    #[arg(long)]
    pub(crate) dry_run: bool,
}
