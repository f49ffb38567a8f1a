//! The command line of `fnode`. The daemon, its HTTP server, and the layers for disk, network and processes are the
//! crates below `node/crates`. Rules about jobs, members and log entries are in `proto`.

pub mod cli;
mod data_directory;
pub mod doctor;
