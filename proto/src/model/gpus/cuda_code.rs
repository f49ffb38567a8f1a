//! Whether a GPU and its driver can run the code of one build for CUDA. An unknown value excludes nothing.
//!
//! The rules for architectures are those of the CUDA C++ Programming Guide, "Binary Compatibility" and "PTX
//! Compatibility".

use std::fmt;

use super::{ComputeCapability, GpuVendor};
use crate::model::capacity::Gpu;

/// The first version of CUDA whose libraries have code for a generation, the newest first.
const FIRST_SUPPORTED_BY: [(ComputeCapability, (u32, u32)); 3] =
    [(ComputeCapability(100), (12, 8)), (ComputeCapability(90), (11, 8)), (ComputeCapability(80), (11, 0))];
/// The major versions of CUDA that have dropped generations, the newest first, with the oldest one that is left.
const OLDEST_SUPPORTED: [(u32, ComputeCapability); 2] = [(13, ComputeCapability(75)), (12, ComputeCapability(50))];
/// From this major version on, PTX is taken to work on GPUs that are newer than CUDA itself.
const FIRST_FOR_NEWER_GPUS: u32 = 12;

/// What the packages of a job were built for. Its text is `13`, `12.8`, or `12.8 sm_75 sm_80 compute_90`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CudaCode {
    major: u32,
    minor: Option<u32>,
    /// Empty if the packages do not say.
    architectures: Vec<Architecture>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Architecture {
    /// Machine code, as in `sm_86`. It runs on 8.6 and 8.9, but not on 8.0 or 9.0.
    Binary(ComputeCapability),
    /// PTX, as in `compute_86`. The driver compiles it for 8.6 and all later GPUs.
    Portable(ComputeCapability),
    /// Either of them with the features of one architecture, as in `sm_100a`. It runs on 10.0, but not on 10.3.
    Exact(ComputeCapability),
}

impl Architecture {
    /// Code for a family, as in `compute_100f`, runs where machine code does.
    fn read(word: &str) -> Option<Self> {
        let (kind, number) = word.split_once('_')?;
        let capability = ComputeCapability(leading_number(number)?);
        match kind {
            "sm" | "compute" if number.ends_with('a') => Some(Self::Exact(capability)),
            "compute" if number.ends_with('f') => Some(Self::Binary(capability)),
            "sm" => Some(Self::Binary(capability)),
            "compute" => Some(Self::Portable(capability)),
            _ => None,
        }
    }
}

fn leading_number(text: &str) -> Option<u32> {
    text.split(|it: char| !it.is_ascii_digit()).next()?.parse().ok()
}

impl CudaCode {
    /// `None` if the text does not begin with a version.
    pub(super) fn read(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let mut numbers = words.next()?.split('.').map(leading_number);
        Some(Self {
            major: numbers.next()??,
            minor: numbers.next().flatten(),
            architectures: words.filter_map(Architecture::read).collect(),
        })
    }

    pub(super) fn major(&self) -> u32 {
        self.major
    }

    pub(super) fn runs_on(&self, gpu: &Gpu) -> bool {
        // A driver runs all minor versions of its own major version.
        gpu.vendor().is_none_or(|vendor| vendor == GpuVendor::Nvidia)
            && leading_number(&gpu.cuda).is_none_or(|of_driver| of_driver >= self.major)
            && gpu.capability().is_none_or(|capability| self.has_code_for(capability))
    }

    fn has_code_for(&self, gpu: ComputeCapability) -> bool {
        let is_known_to_cuda = self.limit().is_none_or(|limit| gpu < limit);
        if self.architectures.is_empty() {
            return is_known_to_cuda && self.oldest().is_none_or(|oldest| oldest <= gpu);
        }
        self.architectures.iter().any(|architecture| match *architecture {
            Architecture::Exact(code) => code == gpu,
            Architecture::Binary(code) => code.major() == gpu.major() && code <= gpu,
            Architecture::Portable(code) => code <= gpu && (is_known_to_cuda || self.major >= FIRST_FOR_NEWER_GPUS),
        })
    }

    /// The oldest generation that this version of CUDA supports.
    fn oldest(&self) -> Option<ComputeCapability> {
        OLDEST_SUPPORTED.iter().find(|(major, _)| self.major >= *major).map(|(_, oldest)| *oldest)
    }

    /// The first generation that is newer than this version of CUDA.
    fn limit(&self) -> Option<ComputeCapability> {
        let version = (self.major, self.minor.unwrap_or(u32::MAX));
        FIRST_SUPPORTED_BY.iter().rev().find(|(_, first)| version < *first).map(|(generation, _)| *generation)
    }

    fn version(&self) -> String {
        self.minor.map_or_else(|| self.major.to_string(), |minor| format!("{}.{minor}", self.major))
    }

    /// For people, as in `CUDA 13.0, compute capability 7.5 to 12.x`.
    pub(super) fn summary(&self) -> String {
        use Architecture::{Binary, Exact, Portable};
        let built = self.architectures.iter().map(|(Binary(it) | Portable(it) | Exact(it))| *it);
        let oldest = built.clone().min().or(self.oldest());
        let newest = built.max().map(ComputeCapability::major).or(self.limit().map(|limit| limit.major() - 1));
        let range = match (oldest, newest) {
            (Some(oldest), Some(newest)) => format!(", compute capability {oldest} to {newest}.x"),
            (Some(oldest), None) => format!(", compute capability {oldest} or higher"),
            (None, Some(newest)) => format!(", compute capability up to {newest}.x"),
            (None, None) => String::new(),
        };
        format!("CUDA {}{range}", self.version())
    }
}

impl fmt::Display for CudaCode {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.version())?;
        self.architectures.iter().try_for_each(|architecture| match architecture {
            Architecture::Binary(code) => write!(out, " sm_{}", code.0),
            Architecture::Exact(code) => write!(out, " sm_{}a", code.0),
            Architecture::Portable(code) => write!(out, " compute_{}", code.0),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::real_models::{model, models, rows};
    use super::*;

    fn refused(code: &str, driver_cuda: &str) -> String {
        let code = CudaCode::read(code).unwrap();
        let mut names = Vec::new();
        for (name, gpu) in models() {
            if !code.runs_on(&Gpu { cuda: driver_cuda.to_owned(), ..gpu }) {
                names.push(name);
            }
        }
        names.join(" ")
    }

    #[test]
    fn published_builds_of_torch_run_on_the_models_that_torch_accepts() {
        for row in rows(include_str!("../../../fixtures/torch_builds.csv")) {
            let text = format!("{} {}", row[1], row[2]);
            assert_eq!(refused(&text, "13.0"), row[3], "torch {}", row[0]);
            assert_eq!(CudaCode::read(&text).unwrap().to_string(), text);
        }
    }

    #[test]
    fn without_architectures_the_version_of_cuda_decides() {
        for (version, expected) in [
            ("11.7", "GH200 H100 RTX5090"),
            ("11.8", "RTX5090"),
            ("12.6.77", "RTX5090"),
            ("12.8", ""),
            ("12", ""),
            ("13", "V100 GTX1050"),
        ] {
            assert_eq!(refused(version, "13.0"), expected, "{version}");
        }
        assert_eq!(refused("12.6 sm_50 sm_70 sm_80 compute_90", "13.0"), "GTX1050");
    }

    #[test]
    fn the_driver_needs_the_major_version_and_an_unknown_value_excludes_nothing() {
        let code = CudaCode::read("13.2 sm_90").unwrap();
        let runs = |cuda: &str, driver: &str| {
            code.runs_on(&Gpu { cuda: cuda.to_owned(), driver: driver.to_owned(), ..Gpu::default() })
        };
        assert!(runs("13.0", &model("H100").driver) && !runs("12.9", &model("H100").driver));
        assert!(runs("13.0", "nvidia 580.95") && runs("", "") && !runs("", "amdgpu"));
        assert_eq!(CudaCode::read("cpu"), None);
    }

    #[test]
    fn a_suffix_narrows_the_architecture() {
        let runs_on_10_3 = |text| CudaCode::read(text).unwrap().has_code_for(ComputeCapability(103));
        assert_eq!(["13.0 sm_100", "13.0 sm_100f", "13.0 sm_100a"].map(runs_on_10_3), [true, true, false]);
    }

    #[test]
    fn the_summary_names_the_range_of_generations() {
        let summaries = ["12.6 sm_50 sm_90", "13", "11.8", "11"].map(|it| CudaCode::read(it).unwrap().summary());
        let expected = [
            "CUDA 12.6, compute capability 5.0 to 9.x",
            "CUDA 13, compute capability 7.5 or higher",
            "CUDA 11.8, compute capability up to 9.x",
            "CUDA 11, compute capability up to 9.x",
        ];
        assert_eq!(summaries, expected);
    }
}
