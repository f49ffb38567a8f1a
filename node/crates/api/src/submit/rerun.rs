//! The request to submit a job again.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::EnvironmentInfo;
use crate::error::ErrorBody;
use crate::options::{Options, entrances};
use crate::record::CheckoutInfo;

/// What to change when a job is submitted again. Fields that are absent do not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RerunRequest {
    pub name: Option<String>,
    /// Program and arguments.
    pub command: Option<Vec<String>>,
    /// Arguments that are added to the command.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub arguments: Vec<String>,
    /// Options of `fnode submit` that change, such as `--gpus=2`, `--timeout=none` or `--warm=false`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub options: Vec<String>,
    /// Parameters as the JSON text of an object. Without `command`, a trial of a sweep also gets them in its command.
    pub params: Option<String>,
    /// Required CPUs, in thousandths.
    pub cpu_milli: Option<u32>,
    /// Required memory, in bytes.
    pub memory_bytes: Option<u64>,
    /// Number of required GPUs.
    pub gpus: Option<u32>,
    /// Required free memory on each GPU, in bytes.
    pub gpu_memory_bytes: Option<u64>,
    /// Required model of the GPUs: words of its name, such as `a100`. Commas separate alternatives. With `any`, the
    /// GPUs of a job may differ.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpu_model: Option<String>,
    /// Required vendor of the GPUs: `nvidia`, `amd` or `intel`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpu_vendor: Option<String>,
    /// Memory that the job gets of each GPU, in bytes. Other jobs with a share use the same GPUs. 0: whole GPUs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpu_share_bytes: Option<u64>,
    /// Maximum duration of an attempt, in seconds. 0: no limit.
    pub timeout_s: Option<u64>,
    /// Content id of the manifest of a bundle that the node already has. It replaces the files of the earlier job,
    /// together with `environment` and `checkout`.
    pub bundle: Option<String>,
    /// Python environment that belongs to `bundle`.
    pub environment: Option<EnvironmentInfo>,
    /// Git checkout that belongs to `bundle`.
    pub checkout: Option<CheckoutInfo>,
    /// Whether the new job continues from the last checkpoint of the earlier one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub resume: bool,
    /// Whether the new array has only the indices whose jobs have failed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub failed: bool,
}

impl RerunRequest {
    /// All options, also those that have a field of their own.
    ///
    /// # Errors
    /// The first wrong one.
    pub fn options(&self) -> Result<Options, ErrorBody> {
        let amount = |number: Option<u64>, unit: &str| {
            number.map(|it| if it == 0 { "none".to_owned() } else { format!("{it}{unit}") })
        };
        let fields = [
            ("name", self.name.clone()),
            ("params", self.params.clone()),
            ("cpus", self.cpu_milli.map(|milli| format!("{milli}m"))),
            ("memory", amount(self.memory_bytes, "B")),
            ("gpus", self.gpus.map(|gpus| gpus.to_string())),
            ("gpu-memory", amount(self.gpu_memory_bytes, "B")),
            ("gpu-model", self.gpu_model.clone()),
            ("gpu-vendor", self.gpu_vendor.clone()),
            ("gpu-share", amount(self.gpu_share_bytes, "B")),
            ("timeout", amount(self.timeout_s, "s")),
        ];
        let words = fields.into_iter().filter_map(|(name, value)| Some(format!("--{name}={}", value?)));
        Options::parse(&entrances::RERUN, &words.chain(self.options.clone()).collect::<Vec<_>>())
    }
}
