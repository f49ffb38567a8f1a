//! Which paths of a machine count for the result of a job. `docs/guides/reuse.md` shows this table to users.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::version::is_within;

/// The programs and the settings of the machine.
const OF_SYSTEM: &str = "/bin /boot /dev /etc /lib /lib32 /lib64 /nix /proc /run /sbin /snap /sys /usr /var/cache \
    /var/log /opt/rocm /opt/nvidia /opt/intel";
/// The sockets of services that read no files for their clients.
const OF_SERVICES: &str = "/dev/log /run/dbus /run/fnode /run/munge /run/nscd /run/nslcd /run/nvidia-persistenced \
    /run/nvidia-fabricmanager /run/samba /run/systemd /tmp/.X11-unix /tmp/nvidia-mps /var/lib/sss";
const TEMPORARY: &str = "/dev/shm /tmp /var/tmp";
/// What libraries and tools keep in a home directory.
const IN_HOME: &str = ".aws .bashrc .cache .cargo .ccache .conda .condarc .config/git .config/matplotlib .config/pip \
    .config/Ultralytics .config/uv .config/wandb .cupy .fnode .fnode-machines .fontconfig .gitconfig .ipython .julia \
    .keras .local .netrc .npm .nv .profile .rustup .ssh .triton .wandb";
/// The variables with which users move those caches.
const CACHE_VARIABLES: &str = "CCACHE_DIR CUDA_CACHE_PATH FNODE_SOCKET HF_DATASETS_CACHE HF_HOME HF_HUB_CACHE \
    JAX_COMPILATION_CACHE_DIR MPLCONFIGDIR NUMBA_CACHE_DIR PIP_CACHE_DIR PYTHONPYCACHEPREFIX TORCH_EXTENSIONS_DIR \
    TORCHINDUCTOR_CACHE_DIR TRANSFORMERS_CACHE TRITON_CACHE_DIR UV_CACHE_DIR WANDB_CACHE_DIR XDG_CACHE_HOME";
/// The parts of an installation of Python.
const OF_PYTHON: &str = "bin conda-meta etc include lib lib64 pyvenv.cfg share ssl";
/// Directories that do not count, wherever they are outside of the job.
const IGNORED_NAMES: [&str; 2] = ["/__pycache__", "/.pyenv"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Zone {
    /// The job's directory. Its files count by their content.
    Inside,
    /// Files count by their fingerprint, also those that the job writes.
    Data,
    /// Only what the job has not made itself counts.
    Temporary,
    /// Nothing counts. A socket may belong to a service that reads the job's files, such as Docker.
    System,
    /// Nothing counts: it is a cache, or it is part of the job's key.
    Ignored,
}

/// The zone of each directory that has another one than its parent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Zones(Vec<(String, Zone)>);

impl Zones {
    /// The rules for a job with these variables. The caller adds the directories of the job and of its node.
    #[must_use]
    pub fn for_variables(variables: &BTreeMap<String, String>) -> Self {
        let mut zones = Self(Vec::new());
        zones.add("", OF_SYSTEM, Zone::System);
        zones.add("", OF_SERVICES, Zone::Ignored);
        zones.add("", TEMPORARY, Zone::Temporary);
        zones.set("/run/media", Zone::Data);
        variables.get("TMPDIR").into_iter().for_each(|dir| zones.set(dir, Zone::Temporary));
        variables.get("HOME").into_iter().for_each(|home| zones.add(&format!("{home}/"), IN_HOME, Zone::Ignored));
        variables.get("TORCH_HOME").into_iter().for_each(|dir| zones.set(&format!("{dir}/hub"), Zone::Ignored));
        for dir in CACHE_VARIABLES.split(' ').filter_map(|name| variables.get(name)) {
            zones.set(dir, Zone::Ignored);
        }
        zones
    }

    fn add(&mut self, start: &str, names: &str, zone: Zone) {
        names.split(' ').for_each(|name| self.set(&format!("{start}{name}"), zone));
    }

    /// Replaces an earlier rule for the same path, and all those within the job's directory. Relative paths and the root get no rule.
    pub fn set(&mut self, path: &str, zone: Zone) {
        let path = path.trim_end_matches('/');
        if path.starts_with('/') {
            self.0.retain(|(other, _)| other != path && !(zone == Zone::Inside && is_within(other, path)));
            self.0.insert(self.0.partition_point(|(other, _)| other.len() > path.len()), (path.to_owned(), zone));
        }
    }

    /// Ignores the Python with this entry in `sys.path`, because the versions of its packages are compared instead.
    pub fn ignore_python(&mut self, entry: &str) {
        let prefix = entry.split_once("/lib/python").or_else(|| entry.split_once("/lib64/python"));
        prefix.into_iter().for_each(|(prefix, _)| self.add(&format!("{prefix}/"), OF_PYTHON, Zone::Ignored));
    }

    /// Gives each rule also to the path that `resolve` returns for it, unless that has one.
    pub fn follow_links(&mut self, resolve: impl Fn(&str) -> Option<String>) {
        for (path, zone) in self.0.clone() {
            if let Some(real) = resolve(&path).filter(|real| self.0.iter().all(|(other, _)| other != real)) {
                self.set(&real, zone);
            }
        }
    }

    /// The zone of an absolute path without links, and the rest of the path below the directory of its rule.
    #[must_use]
    pub fn of<'a>(&self, path: &'a str) -> (Zone, &'a str) {
        let rule = self.0.iter().find(|(dir, _)| is_within(path, dir));
        let (zone, rest) = rule.map_or((Zone::Data, path), |(dir, zone)| (*zone, &path[dir.len()..]));
        // The job's directory may itself be below a link to a cache, so only the rest is searched.
        let has_name = |name: &&str| rest.match_indices(name).any(|(at, _)| is_within(&rest[at..], name));
        let is_ignored = matches!(zone, Zone::Data | Zone::Temporary) && IGNORED_NAMES.iter().any(has_name);
        (if is_ignored { Zone::Ignored } else { zone }, rest.trim_start_matches('/'))
    }

    /// Whether a directory leads to one with a rule. Its existence says something about the node, not about data.
    #[must_use]
    pub fn is_on_the_way(&self, directory: &str) -> bool {
        self.0.iter().any(|(dir, _)| is_within(dir, directory.trim_end_matches('/')))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rule_of_the_nearest_directory_applies() {
        let variables = [("HOME", "/home/ada"), ("HF_HOME", "/nfs/hf/"), ("TORCH_HOME", "cache")];
        let mut zones = Zones::for_variables(&variables.map(|(name, value)| (name.into(), value.into())).into());
        zones.set("/home/ada/.fnode/jobs/1/work", Zone::Inside);
        zones.set("/usr/share/words", Zone::Data);
        zones.ignore_python("/opt/conda/lib/python3.11/site-packages");
        zones.ignore_python("/nfs/library");
        zones.follow_links(|path| (path == "/home/ada/.cache").then(|| "/scratch/ada".to_owned()));
        for (path, expected) in [
            ("/nfs/data/a.csv", Zone::Data),
            ("/nfs/library/a.py", Zone::Data),
            ("/nfs/library/__pycache__/a.pyc", Zone::Ignored),
            ("/nfs/hf/hub/a", Zone::Ignored),
            ("/nfs/hf2", Zone::Data),
            ("/home/ada/.settings", Zone::Data),
            ("/home/ada/.cache/torch", Zone::Ignored),
            ("/scratch/ada/torch", Zone::Ignored),
            ("/opt/conda/lib/libz.so", Zone::Ignored),
            ("/opt/conda/data", Zone::Data),
            ("/usr/lib/libz.so", Zone::System),
            ("/usr/share/words/english", Zone::Data),
            ("/dev/shm/a", Zone::Temporary),
        ] {
            assert_eq!(zones.of(path).0, expected, "{path}");
        }
        assert_eq!(zones.of("/home/ada/.fnode/jobs/1/work/a/__pycache__"), (Zone::Inside, "a/__pycache__"));
        assert_eq!(["/", "/home/ada", "/nfs/data"].map(|it| zones.is_on_the_way(it)), [true, true, false]);
    }
}
