//! The options for the resources of a job, a trial, a replica or a workspace.

use clap::Args;
use proto::ByteSize;

use crate::cli::values;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct ResourceOptions {
    /// Number of CPUs, for example 0.5 or 4 [default: 1, unless it was set before]
    #[arg(long, value_name = "N", value_parser = values::cpus, allow_hyphen_values = true, help_heading = "Requirements")]
    pub(crate) cpus: Option<u32>,
    /// Memory, for example 16GiB
    #[arg(long, value_name = "SIZE", value_parser = values::memory, allow_hyphen_values = true,
          help_heading = "Requirements")]
    pub(crate) memory: Option<ByteSize>,
    /// Number of GPUs. Jobs do not share a GPU
    #[arg(long, value_name = "N", value_parser = values::gpus, allow_hyphen_values = true, help_heading = "Requirements")]
    pub(crate) gpus: Option<u32>,
    /// Free memory on each GPU. Without --gpus, the job gets one GPU
    #[arg(long, value_name = "SIZE", value_parser = values::gpu_memory, allow_hyphen_values = true,
          help_heading = "Requirements")]
    pub(crate) gpu_memory: Option<ByteSize>,
}

impl ResourceOptions {
    /// Takes from `other` what is not given here.
    pub(crate) fn or(self, other: Self) -> Self {
        Self {
            cpus: self.cpus.or(other.cpus),
            memory: self.memory.or(other.memory),
            gpus: self.gpus.or(other.gpus),
            gpu_memory: self.gpu_memory.or(other.gpu_memory),
        }
    }
}
