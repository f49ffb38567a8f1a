//! The one list of the variables that stay in a shell, because they describe its machine or its login. A job gets all
//! others. `docs/reference/variables.md` shows the list, and a test compares the two.

use std::collections::BTreeSet;
use std::sync::LazyLock;

/// A `*` at the start or at the end of a name stands for any text.
pub const OF_MACHINE: [&str; 9] = [
    // The login.
    "HOME USER USERNAME LOGNAME HOSTNAME HOST MAIL TMPDIR TMP TEMP XDG_* SSH_* DBUS_* KRB5CCNAME INVOCATION_ID \
        JOURNAL_STREAM SYSTEMD_EXEC_PID",
    // The shell.
    "SHELL SHLVL PWD OLDPWD _ PS1 PROMPT_COMMAND BASH_ENV",
    // The terminal, the screen and the editor.
    "TERM TERM_* COLORTERM COLUMNS LINES LS_COLORS GPG_TTY TMUX TMUX_* STY WINDOW WINDOWID *DISPLAY XAUTHORITY \
        MPLBACKEND BROWSER GNOME_TERMINAL_* ITERM_* VSCODE_* GIT_ASKPASS JPY_*",
    // Where programs are installed.
    "PATH MANPATH LD_* DYLD_* PYTHONHOME VIRTUAL_ENV* CONDA_* _CONDA_* _CE_* MAMBA_* PYENV_* CUDA_HOME CUDA_PATH MODULEPATH \
        MODULESHOME LOADEDMODULES _LMFILES_ LMOD_* BASH_FUNC_module%% BASH_FUNC_ml%%",
    // Devices.
    "*_VISIBLE_DEVICES CUDA_DEVICE_ORDER ZE_AFFINITY_MASK *_IFNAME *_IB_HCA *_NET_DEVICES",
    // The way into the network.
    "http_proxy https_proxy all_proxy no_proxy HTTP_PROXY HTTPS_PROXY ALL_PROXY NO_PROXY SSL_CERT_* *_CA_BUNDLE",
    // The job or the process from which the command is run.
    "SLURM_* SBATCH_* RANK LOCAL_RANK NODE_RANK WORLD_SIZE LOCAL_WORLD_SIZE MASTER_* TORCHELASTIC_* WANDB_SERVICE",
    // The login to this cluster.
    "FNODE_* FOUNDATIONS_* MLFLOW_TRACKING_* LAB_ENDPOINT LAB_API_* LAB_PROJECT",
    // Windows.
    "OS USERPROFILE APPDATA LOCALAPPDATA NUMBER_OF_PROCESSORS PROCESSOR_*",
];

/// Whether a variable describes the machine or the login.
#[must_use]
pub fn is_of_machine(name: &str) -> bool {
    static PATTERNS: LazyLock<(BTreeSet<&str>, BTreeSet<&str>)> =
        LazyLock::new(|| OF_MACHINE.iter().flat_map(|group| group.split(' ')).partition(|name| name.contains('*')));
    let (globs, names) = &*PATTERNS;
    let matches = |glob: &&str| match glob.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => name.ends_with(&glob[1..]),
    };
    names.contains(name) || globs.iter().any(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_shows_the_same_list() {
        let page = include_str!("../../../docs/reference/variables.md");
        let (_, section) = page.split_once("## Variables that stay behind").unwrap();
        let rows = section.lines().skip_while(|line| !line.starts_with('|')).take_while(|line| line.starts_with('|'));
        let shown: Vec<&str> = rows.flat_map(|row| row.split('`').skip(1).step_by(2)).collect();
        assert_eq!(shown, OF_MACHINE.iter().flat_map(|group| group.split(' ')).collect::<Vec<_>>());
    }

    #[test]
    fn settings_of_the_work_are_not_on_the_list() {
        assert!(["TMUX_PANE", "CONDA_PREFIX_1", "ROCR_VISIBLE_DEVICES", "_"].into_iter().all(is_of_machine));
        let settings = ["TZ", "LANG", "MAX_TOKENS", "DATA_PATH", "HF_HOME", "home", "TERMINAL_REWARD", "LAB_SPLIT"];
        assert_eq!(settings.into_iter().find(|name| is_of_machine(name)), None);
    }
}
