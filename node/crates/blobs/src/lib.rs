//! Stores bundles, outputs and logs as files that are named by the BLAKE3 hash of their content.
//!
//! Read in this order: [`BlobStore`] in `store.rs` (the layout, and what is durable when), `data.rs` and `unpack/`
//! (from a directory to a manifest and back), `fetch.rs` and `serve.rs` (verified transfer over any byte stream),
//! `gc.rs`. The daemon calls all of them. It implements [`OpenStream`] with the network layer, and passes incoming
//! streams to [`serve()`].
//!
//! Deliberately absent: libp2p, the log, and decisions about which files to keep and which nodes have them.
//!
//! The methods of [`BlobStore`] block on the disk, so call them on blocking threads. [`fetch()`] and [`serve()`] are
//! futures that move their own disk access to such threads.

mod adopt;
mod archive;
mod batch;
mod checkpoints;
mod damage;
mod data;
mod durable;
mod erase;
mod error;
mod gc;
mod ignore_files;
mod linked;
mod links;
mod outputs;
mod pack;
mod packed;
mod packs;
mod saves;
mod seal;
mod seeding;
mod small;
mod space;
mod stat_cache;
mod store;
mod survey;
mod threads;
mod times;
mod transfer;
mod tree;
mod unpack;
mod verified;
mod walk;
mod whole;
mod working;
mod writeback;

#[cfg(test)]
mod disk_tests;

pub use archive::{Archived, archive};
pub use checkpoints::NotedCheckpoint;
pub use data::{DATA_FILES_MAX, is_small_enough};
pub use error::{BlobError, PackError, UnpackError};
pub use gc::{BlobUsage, Freed, YOUNG};
pub use ignore_files::is_ignored;
pub use outputs::{Collecting, Outputs, SkipReason, Skipped};
pub use pack::PackProgress;
pub use seeding::Seed;
pub use seeding::earlier::{EarlierForm, SAMPLE_BYTES, SEEDED_MIN, sample_offsets};
pub use seeding::early::{Arrival, send_early};
pub use small::SmallBundle;
pub use space::{FreeSpace, RESERVE_BYTES};
pub use store::BlobStore;
pub use survey::{DirSurvey, survey, survey_data};
pub use times::{Checkout, time_of_content};
pub use transfer::fetch::{
    FetchError, FetchProgress, Fetched, OpenStream, Patience, ProviderFailure, Wanted, fetch, fetch_with,
};
pub use transfer::serve::{ServeError, serve};
pub use transfer::wire::PROTOCOL;
pub use walk::{LEFT_OUT, VENV_MARK, seen_by_git};

#[cfg(test)]
mod golden_tests {
    #[test]
    fn golden_files_are_complete() {
        fixtures::golden::check_coverage(&[], &[]);
    }
}
