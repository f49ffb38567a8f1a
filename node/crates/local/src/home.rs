//! The layout of the data directory. This file only computes paths; it does not access the disk.

use std::path::{Path, PathBuf};

use exec::protocol::JOBS_DIR;

/// Name of the directory for checkpoints.
pub const CHECKPOINTS_DIR: &str = "checkpoints";

/// Name of the directory for the homes of jobs.
pub const HOMES_DIR: &str = "homes";

/// Name of the directory for the artifacts of an attempt, in its directory and in the bundle that stores them.
pub const ARTIFACTS_DIR: &str = "artifacts";

/// A node's data directory (`$FNODE_HOME`, default `~/.fnode`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Home(PathBuf);

impl Home {
    /// The data directory at `dir`. The path is made absolute, so that it stays valid if the working directory changes.
    #[must_use]
    pub fn new(dir: &Path) -> Self {
        Self(std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned()))
    }

    /// The path of the data directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.0
    }

    /// The node's private Ed25519 key. Mode 0600.
    #[must_use]
    pub fn identity(&self) -> PathBuf {
        self.0.join("identity")
    }

    /// ID and name of the node's cluster, with the cluster's secrets. Mode 0600.
    #[must_use]
    pub fn cluster(&self) -> PathBuf {
        self.0.join("cluster.json")
    }

    /// Known addresses of peers.
    #[must_use]
    pub fn peers(&self) -> PathBuf {
        self.0.join("peers.json")
    }

    /// The configuration file, which users write.
    #[must_use]
    pub fn config(&self) -> PathBuf {
        self.0.join("config.toml")
    }

    /// Address and token of the HTTP API. Mode 0600.
    #[must_use]
    pub fn api(&self) -> PathBuf {
        self.0.join("api.json")
    }

    /// Sockets, process IDs and files of the runner.
    #[must_use]
    pub fn run(&self) -> PathBuf {
        self.0.join("run")
    }

    /// The port for connections between nodes that was used last.
    #[must_use]
    pub fn last_port(&self) -> PathBuf {
        self.run().join("port")
    }

    /// The name that the node used last. It is also used for the next start, unless another one is given.
    pub fn last_name(&self) -> PathBuf {
        self.run().join("name")
    }

    /// This file exists if a member has removed this node from its cluster.
    #[must_use]
    pub fn removed(&self) -> PathBuf {
        self.0.join("removed")
    }

    /// Exists from when a temporary node begins to leave until it has handed everything over.
    #[must_use]
    pub fn leaving(&self) -> PathBuf {
        self.0.join("leaving")
    }

    /// The Unix socket of the HTTP API, for the owner and for jobs.
    #[must_use]
    pub fn api_socket(&self) -> PathBuf {
        self.run().join("api.sock")
    }

    /// The replicated log and its index.
    #[must_use]
    pub fn store(&self) -> PathBuf {
        self.0.join("store")
    }

    /// The blob store: files that are named by their hash.
    #[must_use]
    pub fn blobs(&self) -> PathBuf {
        self.0.join("blobs")
    }

    /// Python environments that were built for jobs.
    #[must_use]
    pub fn environments(&self) -> PathBuf {
        self.0.join("environments")
    }

    /// One directory for each attempt on this node.
    #[must_use]
    pub fn jobs(&self) -> PathBuf {
        self.0.join(JOBS_DIR)
    }

    /// The Python package `foundations` for jobs, with one directory for each version.
    #[must_use]
    pub fn sdk(&self) -> PathBuf {
        self.0.join("sdk")
    }

    /// One directory for the checkpoints of each job. They are within the directory of the attempts, because jobs see
    /// both through one mount. Otherwise a job could not rename a file from its own directory to here.
    #[must_use]
    pub fn checkpoints(&self) -> PathBuf {
        self.jobs().join(CHECKPOINTS_DIR)
    }

    /// One home for each user whose jobs have no other. Like checkpoints, they are where jobs can write.
    #[must_use]
    pub fn homes(&self) -> PathBuf {
        self.jobs().join(HOMES_DIR)
    }

    /// Links to the directories that attempts share with other ranks. Jobs cannot see them.
    pub fn shared(&self) -> PathBuf {
        self.dir().join("shared")
    }

    /// A link to the directory with the short paths of attempts.
    #[must_use]
    pub fn short_paths(&self) -> PathBuf {
        self.run().join("short-paths")
    }

    /// Cached results on this machine, which the Python package reads without the daemon.
    #[must_use]
    pub fn cache(&self) -> PathBuf {
        self.0.join("cache")
    }

    /// The socket through which programs on this machine use the cache. Mode 0600.
    #[must_use]
    pub fn cache_socket(&self) -> PathBuf {
        self.run().join("cache.sock")
    }

    /// A link to [`Self::cache_socket`], where programs look for it. Jobs see the same link.
    #[must_use]
    pub fn cache_socket_link(&self) -> PathBuf {
        self.0.join("cache.sock")
    }

    /// The queue of uploads to object stores, and temporary files of downloads.
    #[must_use]
    pub fn archive_queue(&self) -> PathBuf {
        // Existing data directories use this name.
        self.0.join("elsewhere")
    }

    /// Credentials for object stores, for a daemon that was started without these variables. Mode 0600.
    #[must_use]
    pub fn storage_env(&self) -> PathBuf {
        self.0.join("storage.env")
    }

    /// Secrets that users have stored on this node. Mode 0600 each.
    #[must_use]
    pub fn secrets(&self) -> PathBuf {
        self.0.join("secrets")
    }

    /// Data from MLflow clients that is not in the log yet.
    #[must_use]
    pub fn drafts(&self) -> PathBuf {
        self.dir().join("drafts")
    }

    /// This file exists from an erasure until the garbage collection that follows it.
    #[must_use]
    pub fn collection_due(&self) -> PathBuf {
        self.0.join("collection-due")
    }

    /// Files on their way into a backup, or out of one.
    #[must_use]
    pub fn backup_scratch(&self) -> PathBuf {
        self.0.join("backup-scratch")
    }

    /// The mount points to which backups have gone, one in each line.
    #[must_use]
    pub fn backup_mounts(&self) -> PathBuf {
        self.0.join("backup-mounts")
    }

    /// Which jobs may have written a file. The node builds it again if it is missing.
    #[must_use]
    pub fn writer_index(&self) -> PathBuf {
        self.0.join("writers.index")
    }

    /// The log of the daemon if it runs in the background.
    #[must_use]
    pub fn daemon_log(&self) -> PathBuf {
        self.0.join("daemon.log")
    }
}

/// The inode of a folder, and when it was made, in nanoseconds. Two machines that share the folder see the same values.
#[must_use]
pub fn identity_of_folder(path: &Path) -> Option<(u64, Option<u64>)> {
    let meta = path.metadata().ok()?;
    let birth = meta.created().ok().and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
    Some((std::os::unix::fs::MetadataExt::ino(&meta), birth.and_then(|since| since.as_nanos().try_into().ok())))
}
