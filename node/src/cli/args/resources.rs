//! The options for the resources of a job, a trial, a replica or a workspace.

use api::submit::{EngineOption, NodeCountInfo};
use clap::Args;
use proto::ByteSize;

use crate::cli::values;

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct ResourceOptions {
    /// Number of CPUs, for example 0.5 or 4 [default: 1, unless it was set before]
    #[arg(long, value_name = "N", value_parser = values::cpus, allow_hyphen_values = true, help_heading = "Requirements")]
    pub(crate) cpus: Option<u32>,
    /// Memory, for example 16GiB
    #[arg(long, value_name = "SIZE", value_parser = values::memory, allow_hyphen_values = true,
          help_heading = "Requirements")]
    pub(crate) memory: Option<ByteSize>,
    /// Number of GPUs. They are of one model, and only jobs with --gpu-share share them
    #[arg(long, value_name = "N", value_parser = values::gpus, allow_hyphen_values = true, help_heading = "Requirements")]
    pub(crate) gpus: Option<u32>,
    /// Free memory on each GPU. Without --gpus, the job gets one GPU
    #[arg(long, value_name = "SIZE", value_parser = values::gpu_memory, allow_hyphen_values = true,
          help_heading = "Requirements")]
    pub(crate) gpu_memory: Option<ByteSize>,
    /// Model of the GPUs, for example a100 or a100,h100. With "any", the GPUs of a job may differ
    #[arg(long, value_name = "MODEL", value_parser = values::gpu_model, help_heading = "Requirements")]
    pub(crate) gpu_model: Option<String>,
    /// Vendor of the GPUs: nvidia, amd or intel
    #[arg(long, value_name = "VENDOR", value_parser = values::gpu_vendor, help_heading = "Requirements")]
    pub(crate) gpu_vendor: Option<String>,
    /// Share each GPU with other jobs, and use at most this much of its memory, for example 6GiB. none: whole GPUs
    #[arg(long, value_name = "SIZE", value_parser = values::gpu_share, allow_hyphen_values = true,
          help_heading = "Requirements")]
    pub(crate) gpu_share: Option<u64>,
}

impl ResourceOptions {
    /// Takes from `other` what is not given here.
    pub(crate) fn or(self, other: Self) -> Self {
        Self {
            cpus: self.cpus.or(other.cpus),
            memory: self.memory.or(other.memory),
            gpus: self.gpus.or(other.gpus),
            gpu_memory: self.gpu_memory.or(other.gpu_memory),
            gpu_model: self.gpu_model.or(other.gpu_model),
            gpu_vendor: self.gpu_vendor.or(other.gpu_vendor),
            gpu_share: self.gpu_share.or(other.gpu_share),
        }
    }

    /// Without `--gpus`, the job keeps the number `before`. It gets at least one GPU if another option describes it.
    pub(crate) fn gpu_count(&self, before: u32) -> u32 {
        let is_described = self.gpu_memory.is_some() || self.gpu_model.is_some() || self.gpu_vendor.is_some();
        self.gpus.unwrap_or(before.max(u32::from(is_described || self.gpu_share > Some(0))))
    }
}

/// The options for a job or a trial on several nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct NodeOptions {
    /// Start on this many nodes together, for example 2; 2:4 takes what is free. CPUs, memory and GPUs count for each
    #[arg(long = "nodes", value_name = "N[:MAX]", allow_hyphen_values = true, help_heading = "Several nodes")]
    pub(crate) node_count: Option<NodeCountInfo>,
    /// Start the command this many times on each node, with RANK and WORLD_SIZE. Not needed with torchrun
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1024), allow_negative_numbers = true,
          help_heading = "Several nodes")]
    pub(crate) processes: Option<u32>,
    /// Start a cluster of dask or ray on the nodes, and run the command once beside it
    #[arg(
        long,
        value_name = "ENGINE",
        value_enum,
        ignore_case = true,
        hide_possible_values = true,
        help_heading = "Several nodes"
    )]
    pub(crate) engine: Option<EngineOption>,
    /// Fail if no rank computes or writes for this time; none: never [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = super::job::parse_timeout, allow_hyphen_values = true,
          help_heading = "Several nodes")]
    pub(crate) hang_timeout: Option<u64>,
}

impl NodeOptions {
    /// Takes from `other` what is not given here.
    pub(crate) fn or(self, other: &Self) -> Self {
        Self {
            node_count: self.node_count.or(other.node_count),
            processes: self.processes.or(other.processes),
            engine: self.engine.or(other.engine),
            hang_timeout: self.hang_timeout.or(other.hang_timeout),
        }
    }
}

/// The options that let a job or a trial run on temporary nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct OutsideOptions {
    /// Allow temporary nodes, such as those of a pool, if their remaining time covers --timeout
    #[arg(long, help_heading = "Outside the lab")]
    pub(crate) outside: bool,
    /// Allow all temporary nodes. If one leaves, the job saves and continues elsewhere without using a retry
    #[arg(long, help_heading = "Outside the lab")]
    pub(crate) interruptible: bool,
    /// Run only on the nodes of this pool. Without --timeout, the job is interruptible
    #[arg(long, value_name = "NAME", help_heading = "Outside the lab")]
    pub(crate) pool: Option<String>,
}
