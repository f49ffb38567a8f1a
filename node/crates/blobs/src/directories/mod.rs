//! From a directory to a manifest, and back. `walk.rs` lists the files, `scan.rs` hashes them, and `unpack/` writes them.

pub(crate) mod archive;
pub(crate) mod archived_files;
pub(crate) mod data;
pub(crate) mod decoded;
pub(crate) mod folders;
pub(crate) mod git_ignored;
pub(crate) mod ignore_files;
pub mod laptop;
pub(crate) mod left_out;
pub(crate) mod linked;
pub(crate) mod links;
pub(crate) mod manifests;
pub(crate) mod outputs;
pub(crate) mod private_files;
pub(crate) mod reads;
pub(crate) mod scan;
pub(crate) mod stat_cache;
pub(crate) mod survey;
pub(crate) mod times;
pub(crate) mod unpack;
pub(crate) mod walk;
pub(crate) mod watch;
pub(crate) mod working;

use std::sync::Mutex;

/// What a store remembers about the directories that it has made.
#[derive(Default)]
pub(crate) struct DirectoryState {
    manifest: decoded::LastManifest,
    bundles: decoded::SharedBundles,
    linked: linked::LinkedDirectories,
    times: Mutex<times::GivenTimes>,
    reads: reads::ReadWatches,
    spare: unpack::spare::SpareDirectories,
}
