//! The simulator. It runs many real [`rules::Core`]s with a simulated network, and simulated disks, runners and clocks.
//! Everything depends on one seed.
//!
//! A run has two phases. In phase one, faults occur, and the invariants are checked after every step. In phase two,
//! there are no new faults. All work must then finish, and all nodes must agree within a time limit. The same seed
//! always results in exactly the same run ([`Report::digest`]). Start with [`world`]. Each invariant has its own file
//! in [`invariants`].
//!
//! Sockets, files and processes are not simulated. The crates that use them have their own tests.

mod clocks;
mod contention;
pub mod coverage;
mod disk;
mod faults;
mod forgery;
mod hanging_disk;
mod host;
pub mod invariants;
mod keeper;
mod large;
pub mod load;
mod long_work;
mod meter;
mod network;
mod outages;
mod overload;
mod plan;
mod processes;
mod rounds;
mod runner;
mod schedules;
mod services;
mod shell;
mod snapshots;
mod sweeps;
mod temporary;
mod trace;
mod upgrades;
pub mod week;
mod workload;
mod world;
mod writers;
pub mod years;

pub use invariants::Violation;
pub use large::Large;
pub use meter::{Meter, Summary};
pub use plan::Plan;
pub use world::{Failure, Report, measure, run};
