//! The parts of a node that start and supervise processes. This crate contains the runner, which owns the processes of
//! jobs, and the daemon's client for it. It also builds Python environments and takes the inventory of the hardware.
//!
//! This crate makes no decisions about jobs. It starts what the daemon orders, and reports how each process ended.

pub mod client;
pub mod container;
pub mod end_facts;
pub mod environment;
pub mod file_stats;
pub mod footprint;
pub mod inventory;
mod link;
pub mod log_marks;
pub mod memory;
pub mod namespaces;
pub mod place;
pub mod presence;
pub mod process;
pub mod protocol;
pub mod runner;
pub mod session;
pub mod share;

#[cfg(test)]
mod golden_tests {
    #[test]
    fn golden_files_are_complete() {
        fixtures::golden::check_coverage(
            &["container"],
            &[
                ("InstallOrder", "passed to a process of the same program"),
                ("ClosedDevices", "JSON in a variable of an order, never stored"),
                ("HomeOverlay", "JSON in a variable of an order, never stored"),
            ],
        );
    }
}
