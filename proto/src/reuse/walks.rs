//! The places at which a job goes through all its variables, or reads them unseen, and still uses only a few. Any other
//! such place makes all variables count. `node/tests/cache/with_walks.py` tries each entry with the real library.

use std::ops::RangeInclusive;

use crate::text::matches_glob;

/// The places of one package.
struct KnownWalks {
    /// As its metadata spells it. The standard library is `python`.
    package: &'static str,
    /// The first two numbers of the versions whose code was read.
    versions: RangeInclusive<(u32, u32)>,
    /// Globs for paths below the packages. Python code has `:` and its function.
    places: &'static str,
    /// Globs for the variables that are used there.
    uses: &'static str,
}

const fn walks(
    package: &'static str,
    versions: RangeInclusive<(u32, u32)>,
    places: &'static str,
    uses: &'static str,
) -> KnownWalks {
    KnownWalks { package, versions, places, uses }
}

const OF_MKL: &str = "MKL_* INTEL_*";
const WANDB: &str = "wandb/sdk/wandb_setup.py:_load_settings wandb/sdk/wandb_setup.py:did_environment_change \
    wandb/sdk/lib/gitlib.py:run_git wandb/bin/wandb-*";

#[rustfmt::skip]
const OF_PACKAGES: [KnownWalks; 15] = [
    // These choose variables by their names.
    walks("fsspec", (2023, 1)..=(2027, 1), "fsspec/config.py:set_conf_env", "FSSPEC_*"),
    walks("lightning", (2, 0)..=(2, 6), "lightning/fabric/plugins/environments/lsf.py:detect", "LSB_* JSM_*"),
    walks("numba", (0, 68)..=(0, 68), "numba/core/config.py:update", "NUMBA_*"),
    walks("pytorch_lightning", (2, 0)..=(2, 6), "lightning_fabric/plugins/environments/lsf.py:detect", "LSB_* JSM_*"),
    walks("python", (3, 8)..=(3, 14), "urllib/request.py:getproxies_environment", "*_proxy *_PROXY"),
    walks("tqdm", (4, 66)..=(4, 70), "tqdm/utils.py:envwrap", "TQDM_*"),
    walks("wandb", (0, 32)..=(0, 33), WANDB, "WANDB_* _WANDB_*"),
    // These put the variables back later, or hand them to a process, which is observed itself.
    walks("accelerate", (1, 16)..=(1, 16), "accelerate/utils/environment.py:clear_environment", ""),
    walks("python", (3, 8)..=(3, 14), "subprocess.py:_execute_child unittest/mock.py:_patch_dict unittest/mock.py:_clear_dict", ""),
    // These libraries are linked to `environ`: to start processes, for diagnostics, for an allocator, or for MKL.
    walks("llvmlite", (0, 50)..=(0, 50), "llvmlite/binding/libllvmlite.so", ""),
    walks("nvidia_nccl_cu13", (2, 32)..=(2, 32), "nvidia/nccl/lib/libnccl.so.2", "NCCL_*"),
    walks("polars_runtime_32", (2, 2)..=(2, 2), "_polars_runtime_32/_polars_runtime.abi3.so", "POLARS_* AWS_* AZURE_* GOOGLE_*"),
    walks("pyarrow", (17, 0)..=(27, 0), "pyarrow/libarrow.so.*", "MIMALLOC_* mimalloc_*"),
    walks("torch", (2, 9)..=(2, 16), "torch/lib/libtorch_cpu.so torch/lib/libtorch_cpu.so:proc", OF_MKL),
    walks("triton", (3, 5)..=(3, 9), "triton/_C/libtriton.so", ""),
];

/// Programs of the system, which is taken to be the same on all nodes. They read variables only with `getenv`.
const TOOLS: &str = "basename cat cp cut date dirname echo false fc-list file git head hostname ln ls lscpu mkdir mktemp \
    mv nproc readlink realpath rm sleep sort tail tee touch tr true uname uniq wc";
/// The static program of the C library, and the libraries that any Python may bring, with the variables that they use.
const ANYWHERE: [(&str, &str); 3] =
    [("ldconfig*", ""), ("libpython3.*.so*", ""), ("libgomp*.so*", "OMP_* GOMP_* ACC_*")];

/// It follows the path of a program that has loaded the preloaded library.
pub const WITH_GETENV: &str = ":getenv";
/// It follows the path of a program or a library that has opened the file `environ` of a process.
pub const FROM_PROC: &str = ":proc";

/// The globs for the variables that a known place uses. `version_of` gets a directory with packages, and a package.
pub(super) fn uses(place: &str, version_of: impl Fn(&str, &str) -> Option<String>) -> Option<&'static str> {
    let (directory, name) = place.rsplit_once('/')?;
    let is_of_system = ["/bin", "/sbin", "/usr/bin", "/usr/local/bin", "/usr/sbin"].contains(&directory);
    if is_of_system && name.strip_suffix(WITH_GETENV).is_some_and(|tool| TOOLS.split(' ').any(|it| it == tool)) {
        return Some("");
    }
    let is_allowed = |glob: &str| {
        matches_glob(glob, name) && !name.ends_with(FROM_PROC) && (is_of_system || glob.starts_with("lib"))
    };
    if let Some((_, uses)) = ANYWHERE.into_iter().find(|(glob, _)| is_allowed(glob)) {
        return Some(uses);
    }
    let in_packages = place.rfind("-packages/").map(|at| place.split_at(at + "-packages/".len()));
    let (python, rest) = match in_packages {
        Some((_, rest)) => (None, rest),
        None => place.rsplit_once("/python3.")?.1.split_once('/').map(|(minor, rest)| (Some(minor), rest))?,
    };
    let known = OF_PACKAGES.iter().find(|known| {
        (known.package == "python") == python.is_some() && known.places.split(' ').any(|glob| matches_glob(glob, rest))
    })?;
    let version = match python {
        Some(minor) => format!("3.{minor}"),
        None => version_of(in_packages?.0, known.package)?,
    };
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    known.versions.contains(&(numbers.next()??, numbers.next()??)).then_some(known.uses)
}

/// A place for people. It continues the words "all variables count, because it".
#[must_use]
pub(super) fn describe(place: &str) -> String {
    let short = place.rsplit_once("-packages/").map(|(_, rest)| rest);
    let short = short.or_else(|| place.rsplit('/').next()).unwrap_or(place);
    match short.strip_suffix(WITH_GETENV).unwrap_or(short).split_once(':') {
        Some((file, _)) if short.ends_with(FROM_PROC) => format!("uses {file}, which reads them from /proc"),
        Some((file, function)) => format!("goes through them in {function} of {file}"),
        None => format!("uses {}, which can read any", short.trim_end_matches(WITH_GETENV)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_version_at_a_known_place_uses_few_variables() {
        let tqdm = "/venv/lib/python3.11/site-packages/tqdm/utils.py:envwrap";
        for (place, version, expected) in [
            (tqdm, Some("4.67.1"), Some("TQDM_*")),
            (tqdm, Some("4.71.0"), None),
            (tqdm, None, None),
            ("/venv/lib/python3.11/site-packages/tqdm/utils.py:other", Some("4.67.1"), None),
            ("/work/tqdm/utils.py:envwrap", Some("4.67.1"), None),
            ("/usr/lib/python3.11/subprocess.py:_execute_child", None, Some("")),
            ("/usr/lib/python3.99/subprocess.py:_execute_child", None, None),
            ("/venv/lib/python3.11/site-packages/subprocess.py:_execute_child", Some("3.11"), None),
            ("/usr/bin/wc:getenv", None, Some("")),
            ("/usr/bin/wc", None, None),
            ("/home/ada/bin/wc:getenv", None, None),
            ("/usr/bin/bash:getenv", None, None),
            ("/usr/lib/libpython3.11.so.1.0:proc", None, None),
            ("/usr/sbin/ldconfig", None, Some("")),
        ] {
            assert_eq!(uses(place, |_, _| version.map(str::to_owned)), expected, "{place} {version:?}");
        }
    }
}
