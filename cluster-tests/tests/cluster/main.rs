//! Tests of clusters of real processes. They are one binary, because linking is slow.

mod adoption;
mod both_killed;
mod cache;
mod control;
mod host_death;
mod joining;
mod netns_catch_up;
mod netns_cut_off;
mod netns_firewall;
mod netns_partition;
mod netns_snapshot;
mod rejoining;
mod removal;
mod replication;
mod storage;
mod submit;
mod sweeps;
