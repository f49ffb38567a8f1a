//! The one list of paths that cannot change the result of a job, each with its reason. All other paths that a job reads
//! or writes count. `docs/reference/cached-jobs.md` shows the list to users.

use std::collections::BTreeMap;

use super::zones::Zone;

/// Paths that have one reason in common.
struct Exemption {
    zone: Zone,
    /// `$NAME` is a variable of the job, or its usual value. A `*` at the end stands for the rest of a name.
    paths: &'static str,
    /// Variables that move such a path, each with a word that the name of the directory must have. So
    /// `NUMBA_CACHE_DIR=/tmp/numba` is exempt, and `NUMBA_CACHE_DIR=/tmp` hides no data.
    moved_by: &'static str,
}

const EXEMPTIONS: [Exemption; 7] = [
    // Compilers name their products by a hash of the sources, and make them again if they are missing.
    Exemption {
        zone: Zone::Ignored,
        paths: "$HOME/.ccache $HOME/.cupy $HOME/.julia/compiled $HOME/.nv $HOME/.triton $XDG_CACHE_HOME/ccache \
            $XDG_CACHE_HOME/go-build $XDG_CACHE_HOME/numba $XDG_CACHE_HOME/sccache $XDG_CACHE_HOME/torch/kernels \
            $XDG_CACHE_HOME/torch_extensions /tmp/torchinductor_*",
        moved_by: "CCACHE_DIR=ccache CUDA_CACHE_PATH=cuda JAX_COMPILATION_CACHE_DIR=jax NUMBA_CACHE_DIR=numba \
            PYTHONPYCACHEPREFIX=pyc TORCH_EXTENSIONS_DIR=fnode- TORCH_EXTENSIONS_DIR=extensions \
            TORCHINDUCTOR_CACHE_DIR=inductor TRITON_CACHE_DIR=triton",
    },
    // The Hub's client keeps its locks and notes there, and pieces of files that are named by their hashes.
    Exemption {
        zone: Zone::Ignored,
        paths: "$HF_HOME/xet $HF_HOME/.agent_harnesses* $HF_HOME/.check_for_* $HF_HUB_CACHE/.locks \
            $HF_HUB_CACHE/CACHEDIR.TAG $HF_HUB_CACHE/version.txt $HF_HUB_CACHE/version_diffusers_cache.txt",
        moved_by: "",
    },
    // These are indexes of the fonts of the machine.
    Exemption {
        zone: Zone::Ignored,
        paths: "$HOME/.fontconfig $XDG_CACHE_HOME/fontconfig $XDG_CACHE_HOME/matplotlib \
            $XDG_CONFIG_HOME/matplotlib/fontlist-* $MPLCONFIGDIR/fontlist-*",
        moved_by: "",
    },
    // Logins say who asks a server, and not what the job computes. A socket among them is a way to the outside.
    Exemption {
        zone: Zone::System,
        paths: "$HOME/.aws $HOME/.git-credentials $HOME/.gitconfig $HOME/.kaggle $HOME/.netrc $HOME/.ssh $XDG_CONFIG_HOME/git \
            $XDG_CONFIG_HOME/wandb $HF_HOME/stored_tokens $HF_HOME/token",
        moved_by: "",
    },
    // Tools keep their own logs, histories and files of running processes there.
    Exemption {
        zone: Zone::Ignored,
        paths: "$HOME/.fnode $HOME/.fnode-machines $HOME/.ipython/profile_default/db \
            $HOME/.ipython/profile_default/history.sqlite* $HOME/.ipython/profile_default/log \
            $HOME/.ipython/profile_default/pid $HOME/.ipython/profile_default/security \
            $HOME/.ipython/profile_default/startup/README $HOME/.jupyter/migrated $HOME/.wandb $XDG_CACHE_HOME/fnode \
            $XDG_CACHE_HOME/wandb $XDG_DATA_HOME/jupyter/runtime $XDG_DATA_HOME/wandb /tmp/hsperfdata_* $FNODE_SOCKET",
        moved_by: "WANDB_CACHE_DIR=wandb",
    },
    // These services read no files for their clients.
    Exemption {
        zone: Zone::Ignored,
        paths: "/dev/log /run/dbus /run/fnode /run/munge /run/nscd /run/nslcd /run/nvidia* /run/samba /run/systemd \
            /tmp/.X11-unix /tmp/nvidia-mps /var/lib/sss",
        moved_by: "CUDA_MPS_PIPE_DIRECTORY=mps",
    },
    // The programs and the settings of the machine are taken to be equal on all nodes.
    Exemption {
        zone: Zone::System,
        paths: "/bin /boot /dev /etc /lib /lib32 /lib64 /nix /proc /run /sbin /snap /sys /usr /var/cache /var/log \
            /opt/rocm /opt/nvidia /opt/intel /memfd:*",
        moved_by: "",
    },
];

/// What libraries take for a variable that is not set.
const USUAL_VALUES: [(&str, &str); 5] = [
    ("XDG_CACHE_HOME", "$HOME/.cache"),
    ("XDG_CONFIG_HOME", "$HOME/.config"),
    ("XDG_DATA_HOME", "$HOME/.local/share"),
    ("HF_HOME", "$XDG_CACHE_HOME/huggingface"),
    ("HF_HUB_CACHE", "$HF_HOME/hub"),
];

/// The exempt paths of a job with these variables.
pub(super) fn paths(variables: &BTreeMap<String, String>) -> Vec<(String, Zone)> {
    let mut found = Vec::new();
    for exemption in &EXEMPTIONS {
        let usual = exemption.paths.split(' ').filter_map(|path| expand(path, variables));
        let moved = exemption.moved_by.split(' ').filter_map(|rule| moved_directory(rule, variables));
        found.extend(usual.chain(moved).map(|path| (path, exemption.zone)));
    }
    found
}

/// Python makes these files from sources that count.
pub(super) fn is_compiled_module(path: &str) -> bool {
    path.split('/').any(|part| part == "__pycache__")
}

fn expand(path: &str, variables: &BTreeMap<String, String>) -> Option<String> {
    let Some(path) = path.strip_prefix('$') else { return Some(path.to_owned()) };
    let (name, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
    let start = match variables.get(name).filter(|value| !value.is_empty()) {
        Some(value) => value.clone(),
        None => expand(USUAL_VALUES.iter().find(|usual| usual.0 == name)?.1, variables)?,
    };
    Some(format!("{}{rest}", start.trim_end_matches('/')))
}

fn moved_directory(rule: &str, variables: &BTreeMap<String, String>) -> Option<String> {
    let (variable, word) = rule.split_once('=')?;
    let directory = variables.get(variable)?.trim_end_matches('/');
    directory.rsplit('/').next()?.to_lowercase().contains(word).then(|| directory.to_owned())
}
