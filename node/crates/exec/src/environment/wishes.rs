//! What a job asks of its environment beyond the files of its project: extras, variables for the build, and the
//! versions of an earlier run.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// A build gets these variables of the job without being asked. Others, such as a seed, would cause a build for each job.
const BUILD_VARIABLES: &str = "FORCE_CUDA FORCE_CPU FORCE_ONLY_CUDA FORCE_ONLY_CPU FORCE_CMAKE TORCH_CUDA_ARCH_LIST \
    PYTORCH_ROCM_ARCH CUDA_HOME CUDACXX CUDAARCHS CC CXX CFLAGS CXXFLAGS CPPFLAGS LDFLAGS MAX_JOBS";
const BUILD_PREFIXES: [&str; 5] = ["CMAKE_", "NVCC_", "FLASH_ATTENTION_", "FLASH_ATTN_", "DS_BUILD_"];
/// These come with the node or its installer.
const OF_NODE: [&str; 4] = ["pip", "setuptools", "wheel", "foundations"];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BuildWishes {
    pub extras: BTreeSet<String>,
    pub variables: BTreeMap<String, String>,
    /// `name==version` of packages. They limit the versions, and install nothing by themselves.
    pub pins: Vec<String>,
    /// The requirements themselves, if they are in no file of the project.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub list: String,
    /// The directory of the project in which the user would run pip. The paths in the requirements count from there.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub directory: String,
}

impl BuildWishes {
    /// Its form in a key and in a request to another node. `None` if there are no wishes.
    #[must_use]
    pub fn text(&self) -> Option<String> {
        serde_json::to_string(self).ok().filter(|_| *self != Self::default())
    }
}

/// Whether compilers or the build scripts of common packages read this variable.
#[must_use]
pub fn is_build_variable(name: &str) -> bool {
    BUILD_VARIABLES.split(' ').any(|known| known == name) || BUILD_PREFIXES.iter().any(|start| name.starts_with(start))
}

/// The name of a package or an extra as installers compare it.
pub(super) fn normal_name(name: &str) -> String {
    name.to_lowercase().replace(['_', '.'], "-")
}

/// The versions in a list of `name==version`, by name.
#[must_use]
pub fn versions_in(packages: &[String]) -> BTreeMap<String, String> {
    let all = packages.iter().filter_map(|package| package.split_once("=="));
    let all = all.map(|(name, version)| (normal_name(name), version.to_owned()));
    all.filter(|(name, _)| !OF_NODE.contains(&name.as_str())).collect()
}

#[cfg(test)]
mod tests {
    use fixtures::golden::{Sample, check};

    use super::*;

    #[test]
    fn golden_wishes() {
        let wishes = BuildWishes { pins: vec!["a==1".to_owned()], ..BuildWishes::default() };
        check("exec.BuildWishes", &[Sample::text("pinned", &wishes, &wishes.text().unwrap())]);
        assert_eq!(BuildWishes::default().text(), None, "the keys of released environments stay");
    }
}
