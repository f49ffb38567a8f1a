//! The options and input variables of `sbatch` and `srun` in Slurm 27.05, and what happens to each of them.
//!
//! Their sources are `doc/man/man1` and the lists `env_vars` in `src/sbatch/opt.c` and `src/srun/opt.c`.

use self::Treatment::{Absent, Honoured, Ignored, Refused};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlurmCommand {
    Sbatch,
    Srun,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    Honoured,
    /// It cannot change a result. The text says why, or what to use instead.
    Ignored(&'static str),
    /// With the remedy.
    Refused(&'static str),
    /// The command has no such option.
    Absent,
}

const REMOVE: Treatment = Refused("remove it");
const USE_IMAGE: Treatment = Refused("remove it, and give --image before --sbatch");
const USE_SCRIPT: Treatment = Refused("remove it, and run that program in the script");
const OF_SITE: Treatment = Ignored("only a cluster with Slurm has that");
const MAIL: Treatment = Ignored("fnode webhook sends notifications");
const ACCOUNTING: Treatment = Ignored("see --project, --priority and --preemptible");
const UNBOUND: Treatment = Ignored("tasks are not bound to parts of a node");
const NO_SETTING: Treatment = Ignored("fnode has no such setting");
const OF_JOB: Treatment = Ignored("a step has what its job has");

/// The treatment in a header, that by `srun`, and the options.
///
/// A letter after `/` is the short form. `=` marks a required value, and `?` an optional one. Input variables follow
/// after commas, and the last one wins. Those with `SBATCH_` are for `sbatch`. The variables of an ignored option are
/// ignored too. Those that describe the job, such as `SLURM_NTASKS`, are read where `srun` needs its defaults.
const TABLE: &[(Treatment, Treatment, &str)] = &[
    (
        Honoured,
        Honoured,
        "chdir/D=,SLURM_REMOTE_CWD,SLURM_WORKING_DIR cpus-per-task/c=,SRUN_CPUS_PER_TASK \
         distribution/m=,SBATCH_DISTRIBUTION error/e=,SBATCH_ERROR,SLURM_STDERRMODE,SRUN_ERROR exclude/x= \
         export=,SBATCH_EXPORT,SLURM_EXPORT_ENV,SRUN_EXPORT_ENV gpu-bind=,SBATCH_GPU_BIND gpus/G=,SBATCH_GPUS \
         gpus-per-node=,SBATCH_GPUS_PER_NODE gpus-per-task=,SBATCH_GPUS_PER_TASK gres=,SBATCH_GRES,SLURM_GRES \
         input/i=,SBATCH_INPUT,SLURM_STDINMODE,SRUN_INPUT nodelist/w= nodes/N= ntasks/n= ntasks-per-node= \
         tasks-per-node= open-mode=,SBATCH_OPEN_MODE output/o=,SBATCH_OUTPUT,SLURM_STDOUTMODE,SRUN_OUTPUT \
         overcommit/O,SBATCH_OVERCOMMIT time/t=,SBATCH_TIMELIMIT,SLURM_TIMELIMIT tres-bind=,SBATCH_TRES_BIND \
         tres-per-task=,SBATCH_TRES_PER_TASK,SLURM_TRES_PER_TASK",
    ),
    (
        Honoured,
        OF_JOB,
        "constraint/C=,SBATCH_CONSTRAINT cpus-per-gpu=,SBATCH_CPUS_PER_GPU exclusive?,SBATCH_EXCLUSIVE \
         job-name/J=,SBATCH_JOB_NAME mem=,SBATCH_MEM_PER_NODE mem-per-cpu=,SBATCH_MEM_PER_CPU \
         mem-per-gpu=,SBATCH_MEM_PER_GPU mincpus= partition/p=,SBATCH_PARTITION",
    ),
    (
        Honoured,
        Refused("remove it, and write it in a header"),
        "dependency/d=,SLURM_DEPENDENCY ntasks-per-gpu= signal=,SBATCH_SIGNAL,SLURM_SIGNAL test-only",
    ),
    (
        Honoured,
        Absent,
        "array/a=,SBATCH_ARRAY_INX ignore-pbs no-requeue,SBATCH_NO_REQUEUE requeue?,SBATCH_REQUEUE wait/W,SBATCH_WAIT",
    ),
    (
        Absent,
        Honoured,
        "jobid= kill-on-bad-exit/K?,SLURM_KILL_BAD_EXIT label/l,SLURM_LABELIO mpi=,SLURM_MPI_TYPE \
         overlap,SLURM_OVERLAP preserve-env/E relative/r= wait/W=,SLURM_WAIT",
    ),
    (
        OF_SITE,
        OF_SITE,
        "reservation= licenses/L= clusters/M= cluster-constraint= mcs-label= bb= bbf= quotatype= resources= kv=",
    ),
    (MAIL, MAIL, "mail-type= mail-user="),
    (ACCOUNTING, ACCOUNTING, "account/A= qos/q= nice? priority= wckey= comment="),
    (
        UNBOUND,
        UNBOUND,
        "hint= threads-per-core= ntasks-per-core= ntasks-per-socket= sockets-per-node= cores-per-socket= cpu-freq= \
         gpu-freq= mem-bind= gres-flags= core-spec/S= thread-spec= extra-node-info/B=",
    ),
    (Absent, UNBOUND, "cpu-bind= cpu_bind= exact whole"),
    (
        NO_SETTING,
        NO_SETTING,
        "acctg-freq= consolidate-segments contiguous deadline= delay-boot= extra= max-pids= mem-update= network= \
         no-kill/k? oom-kill-step? oversubscribe/s parsable power= prefer= profile= propagate? quiet/Q reboot \
         relay-io= resv-ports? segment= spread-job spread-segments stepmgr switches= time-min= tmp= use-min-nodes \
         verbose/v",
    ),
    (NO_SETTING, Absent, "batch= get-user-env? kill-on-invalid-dep= wait-all-nodes="),
    (
        Absent,
        NO_SETTING,
        "bcast-exclude= compress? disable-status/X msg-timeout= pty? quit-on-interrupt send-libs? slurmd-debug= \
         threads/T= treewidth= unbuffered/u",
    ),
    (Refused("remove it; fnode schedule starts jobs at a time"), REMOVE, "begin/b="),
    (Refused("remove it; fnode job hold holds a waiting job"), REMOVE, "hold/H"),
    (
        USE_IMAGE,
        USE_IMAGE,
        "container= container-id=,SBATCH_CONTAINER_ID,SRUN_CONTAINER_ID container-image= \
         runtime=,SBATCH_RUNTIME,SRUN_RUNTIME",
    ),
    (
        REMOVE,
        REMOVE,
        "gpus-per-socket=,SBATCH_GPUS_PER_SOCKET,SLURM_GPUS_PER_SOCKET help/h layout= nodefile/F= usage version/V",
    ),
    (REMOVE, Absent, "export-file= gid= uid= user= wrap="),
    (
        Absent,
        USE_SCRIPT,
        "epilog=,SLURM_EPILOG prolog=,SLURM_PROLOG task-epilog=,SLURM_TASK_EPILOG task-prolog=,SLURM_TASK_PROLOG",
    ),
    (
        Absent,
        REMOVE,
        "async bcast?,SLURM_BCAST external-launcher,SLURM_EXTERNAL_LAUNCHER het-group= ignore-signals= immediate/I? \
         multi-prog,SLURM_SRUN_MULTI no-allocate/Z step-dependency= wait-for-children x11?",
    ),
];

#[derive(Clone, Copy)]
pub struct KnownOption {
    pub name: &'static str,
    pub short: Option<char>,
    pub needs_value: bool,
    pub allows_value: bool,
    pub treatment: Treatment,
    variables: &'static str,
}

impl SlurmCommand {
    /// Also those that are refused, because they decide what an abbreviation means.
    pub fn options(self) -> impl Iterator<Item = KnownOption> {
        let rows =
            TABLE.iter().map(move |&(header, step, list)| (if self == Self::Sbatch { header } else { step }, list));
        rows.filter(|(treatment, _)| *treatment != Absent).flat_map(|(treatment, list)| {
            list.split_whitespace().map(move |entry| {
                let (form, variables) = entry.split_once(',').unwrap_or((entry, ""));
                let names = form.trim_end_matches(['=', '?']);
                let (name, short) = names.split_once('/').unwrap_or((names, ""));
                let (needs_value, allows_value) = (form.ends_with('='), names != form);
                KnownOption { name, short: short.chars().next(), needs_value, allows_value, treatment, variables }
            })
        })
    }

    /// Each input variable with its option.
    pub fn variables(self) -> impl Iterator<Item = (&'static str, KnownOption)> {
        let is_own = move |(name, _): &(&str, KnownOption)| name.starts_with("SBATCH_") == (self == Self::Sbatch);
        self.options().flat_map(|it| it.variables.split_terminator(',').map(move |name| (name, it))).filter(is_own)
    }

    /// For an option that nothing has taken: the reason why it may be ignored.
    ///
    /// # Errors
    /// Its refusal, with the remedy.
    pub fn may_ignore(self, name: &str) -> Result<&'static str, String> {
        match self.options().find(|option| option.name == name).map(|option| option.treatment) {
            Some(Ignored(reason)) => Ok(reason),
            Some(Refused(remedy)) => Err(format!("fnode cannot honour --{name}; {remedy}")),
            _ => Err(format!("fnode cannot honour --{name} with this value; remove it")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_and_letter_stands_once_for_a_command() {
        for command in [SlurmCommand::Sbatch, SlurmCommand::Srun] {
            let letters = command.options().filter_map(|option| option.short.map(String::from));
            let mut all = Vec::from_iter(command.options().map(|option| option.name.to_owned()).chain(letters));
            all.sort();
            assert_eq!(all.windows(2).find(|pair| pair[0] == pair[1]), None);
        }
    }

    #[test]
    fn the_manual_names_each_option_that_is_not_honoured() {
        let manual = include_str!("../../../../../../docs/reference/batch-scripts.md");
        let all = SlurmCommand::Sbatch.options().chain(SlurmCommand::Srun.options());
        for option in all.filter(|option| option.treatment != Honoured) {
            assert!(manual.contains(&format!("`--{}`", option.name)), "{}", option.name);
        }
    }
}
