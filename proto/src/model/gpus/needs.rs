//! What the packages of a job need of a GPU. Each framework adds its own condition, and a card must meet all.

use std::collections::BTreeMap;
use std::fmt;

use super::cuda_code::CudaCode;
use super::{ComputeCapability, GpuVendor};
use crate::model::capacity::Gpu;

/// With the value `0` in a job's variables, the job gets any GPU, whatever its packages are built for.
pub const CHECK_VARIABLE: &str = "FNODE_GPU_CHECK";
/// The packages whose version is that of CUDA, and those that have its major version after this start of their name.
const OF_CUDA: [&str; 5] =
    ["nvidia-cuda-runtime", "nvidia-cuda-runtime-cu11", "nvidia-cuda-runtime-cu12", "cuda-version", "pytorch-cuda"];
const NAMED_BY_CUDA: [&str; 2] = ["cupy-cuda", "jax-cuda"];
const NAMED_BY_ROCM: [&str; 3] = ["cupy-rocm", "jax-rocm", "tensorflow-rocm"];
/// From this version on, cuDNN needs this generation (`torch/backends/cudnn/__init__.py`).
const NEW_CUDNN: ((u32, u32), ComputeCapability) = ((9, 11), ComputeCapability(75));
const SEPARATOR: &str = "; ";

/// Its text is a list such as `12.8 sm_75 sm_80; 13; cudnn`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GpuNeeds(Vec<Condition>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Condition {
    Cuda(CudaCode),
    NewCudnn,
    Rocm,
}

impl GpuNeeds {
    /// `None` if the text has no condition.
    #[must_use]
    pub fn read(text: &str) -> Option<Self> {
        let read = |part| match part {
            "cudnn" => Some(Condition::NewCudnn),
            "rocm" => Some(Condition::Rocm),
            _ => CudaCode::read(part).map(Condition::Cuda),
        };
        Self::of(text.split(SEPARATOR).filter_map(read).collect())
    }

    fn of(conditions: Vec<Condition>) -> Option<Self> {
        (!conditions.is_empty()).then_some(Self(conditions))
    }

    /// `None` if no package is built for a GPU. `packages` has the versions by name, and `of_torch` what its files say.
    #[must_use]
    pub fn of_packages(packages: &BTreeMap<String, String>, of_torch: Option<&str>) -> Option<Self> {
        let all = || packages.iter();
        let is_for_rocm = |(name, version): (&String, &String)| {
            name == "torch" && version.contains("+rocm") || NAMED_BY_ROCM.iter().any(|start| name.starts_with(start))
        };
        if all().any(is_for_rocm) {
            // Libraries of CUDA come along with other packages, but no card can have both.
            return Self::of(vec![Condition::Rocm]);
        }
        let mut codes = Vec::from_iter(of_torch.map_or_else(|| code_in_version_of_torch(packages), CudaCode::read));
        // torch names its architectures, which says more than the version of the runtime that it brings.
        let has_other_framework = all().any(|(name, _)| name.starts_with("jax-cuda") || name == "tensorflow");
        if codes.is_empty() || has_other_framework {
            let runtimes = all().filter(|(name, _)| OF_CUDA.contains(&name.as_str()));
            codes.extend(runtimes.filter_map(|(_, version)| CudaCode::read(version)));
        }
        for code in all().filter_map(|(name, _)| code_in_name(name)) {
            if !codes.iter().any(|known| known.major() == code.major()) {
                codes.push(code);
            }
        }
        let has_new_cudnn = all().any(|(name, version)| name.starts_with("nvidia-cudnn-cu") && is_new_cudnn(version));
        Self::of(codes.into_iter().map(Condition::Cuda).chain(has_new_cudnn.then_some(Condition::NewCudnn)).collect())
    }

    #[must_use]
    pub fn are_met_by(&self, gpu: &Gpu) -> bool {
        self.0.iter().all(|condition| match condition {
            Condition::Cuda(code) => code.runs_on(gpu),
            Condition::NewCudnn => gpu.capability().is_none_or(|capability| capability >= NEW_CUDNN.1),
            Condition::Rocm => gpu.vendor().is_none_or(|vendor| vendor == GpuVendor::Amd),
        })
    }

    /// For people, as in `CUDA 13.0, compute capability 7.5 to 12.x`.
    #[must_use]
    pub fn summary(&self) -> String {
        let parts = self.0.iter().map(|condition| match condition {
            Condition::Cuda(code) => code.summary(),
            Condition::NewCudnn => format!("cuDNN for compute capability {} or higher", NEW_CUDNN.1),
            Condition::Rocm => "ROCm".to_owned(),
        });
        Vec::from_iter(parts).join(", and ")
    }
}

/// As in `2.5.1+cu124`.
fn code_in_version_of_torch(packages: &BTreeMap<String, String>) -> Option<CudaCode> {
    let (_, digits) = packages.get("torch")?.split_once("+cu")?;
    let number: u32 = digits.split('.').next()?.parse().ok()?;
    CudaCode::read(&format!("{}.{}", number / 10, number % 10))
}

/// CuPy once had the minor version in its name, too, as in `cupy-cuda102`.
fn code_in_name(name: &str) -> Option<CudaCode> {
    CudaCode::read(NAMED_BY_CUDA.iter().find_map(|start| name.strip_prefix(start))?.get(..2)?)
}

fn is_new_cudnn(version: &str) -> bool {
    let mut numbers = version.split('.').map_while(|part| part.parse::<u32>().ok());
    numbers.next().zip(numbers.next()).is_some_and(|version| version >= NEW_CUDNN.0)
}

impl fmt::Display for GpuNeeds {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.0.iter().map(|condition| match condition {
            Condition::Cuda(code) => code.to_string(),
            Condition::NewCudnn => "cudnn".to_owned(),
            Condition::Rocm => "rocm".to_owned(),
        });
        out.write_str(&Vec::from_iter(parts).join(SEPARATOR))
    }
}

#[cfg(test)]
mod tests {
    use super::super::real_models::model;
    use super::*;

    fn needs(packages: &str, of_torch: &str) -> Option<GpuNeeds> {
        let pairs = packages.split_whitespace().filter_map(|it| it.split_once('='));
        let packages = pairs.map(|(name, version)| (name.to_owned(), version.to_owned())).collect();
        GpuNeeds::of_packages(&packages, Some(of_torch).filter(|text| !text.is_empty()))
    }

    #[test]
    fn each_framework_adds_its_condition() {
        for (packages, of_torch, expected) in [
            ("torch=2.5.1+cu118", "", "11.8"),
            ("torch=2.8.0 nvidia-cuda-runtime-cu12=12.8.90 nvidia-cudnn-cu12=9.10.2.21", "", "12.8"),
            ("jax-cuda12-plugin=0.6.0 cupy-cuda13x=13.6", "", "13; 12"),
            ("jax-cuda12-plugin=0.12.2 nvidia-cuda-runtime-cu12=12.9.79 nvidia-cudnn-cu12=9.29.0", "", "12.9; cudnn"),
            ("cuda-version=12.6", "", "12.6"),
            ("torch=2.5.1+cpu numpy=2.0", "", ""),
            ("torch=2.8.0+rocm6.4 cupy-cuda12x=13.6", "", "rocm"),
            ("nvidia-cuda-runtime-cu12=12.8.90", "13.0 sm_75", "13.0 sm_75"),
            ("jax-cuda13-plugin=0.8.0", "12.8 sm_70", "12.8 sm_70; 13"),
        ] {
            let found = needs(packages, of_torch);
            assert_eq!(found.as_ref().map(GpuNeeds::to_string).unwrap_or_default(), expected, "{packages}");
            assert_eq!(found, GpuNeeds::read(expected));
        }
    }

    #[test]
    fn a_card_must_meet_all_conditions() {
        let runs = |text: &str, name: &str, cuda: &str| {
            GpuNeeds::read(text).unwrap().are_met_by(&Gpu { cuda: cuda.to_owned(), ..model(name) })
        };
        assert!(runs("12.9", "V100", "13.0") && !runs("12.9; cudnn", "V100", "13.0"));
        assert!(runs("12.8 sm_90; 13", "H100", "13.0") && !runs("12.8 sm_90; 13", "H100", "12.4"));
        assert!(!runs("rocm", "H100", "13.0"));
        assert!(GpuNeeds::read("rocm").unwrap().are_met_by(&Gpu { driver: "amdgpu".to_owned(), ..Gpu::default() }));
    }
}
