# Gives a batch script the variables and commands of Slurm. Arguments: name, tasks, CPUs of a task, command.
set -e
export SLURM_JOB_NAME="$1" SLURM_NNODES=1 SLURM_JOB_NUM_NODES=1 SLURM_NODEID=0 SLURM_SUBMIT_DIR="$PWD"
[ -z "$2" ] || export SLURM_NTASKS="$2" SLURM_NTASKS_PER_NODE="$2"
[ -z "$3" ] || export SLURM_CPUS_PER_TASK="$3"
shift 3
number() { printf %s "$1" | cksum | cut -d' ' -f1; }
export SLURM_JOB_ID="$(number "$FNODE_JOB_ID/$FNODE_ARRAY_INDEX")" SLURM_JOB_NODELIST=localhost SLURM_NODELIST=localhost
export SLURM_JOBID="$SLURM_JOB_ID"
[ -z "$FNODE_ARRAY_INDEX" ] || export SLURM_ARRAY_TASK_ID="$FNODE_ARRAY_INDEX"
tools=$(mktemp -d)
cat > "$tools/srun" <<'END'
#!/bin/sh
tasks=${SLURM_NTASKS:-1}
while :; do
    case $1 in
        -n | --ntasks) tasks=$2; shift ;;
        --ntasks=*) tasks=${1#*=} ;;
        -n*) tasks=${1#-n} ;;
        -u | --unbuffered | -N1 | --nodes=1) ;;
        -*) echo "srun: fnode does not support $1; remove it" >&2; exit 2 ;;
        *) break ;;
    esac
    shift
done
if ! [ "$tasks" -ge 1 ] 2>/dev/null || [ "$tasks" -gt "${SLURM_NTASKS:-1}" ] || [ $# = 0 ]; then
    echo "srun: it needs a command and 1 to ${SLURM_NTASKS:-1} tasks; for more, raise #SBATCH --ntasks" >&2; exit 2
fi
export SLURM_NTASKS="$tasks" WORLD_SIZE="$tasks"
rank=0 pids= worst=0
while [ $rank -lt "$tasks" ]; do
    export SLURM_PROCID=$rank SLURM_LOCALID=$rank RANK=$rank LOCAL_RANK=$rank
    [ "$tasks" != 1 ] || exec "$@"
    "$@" &
    pids="$pids $!" rank=$((rank + 1))
done
for pid in $pids; do
    wait "$pid"
    code=$?
    [ $code -le $worst ] || worst=$code
done
exit $worst
END
cat > "$tools/scontrol" <<'END'
#!/bin/sh
case "$1 $2" in
    "show hostname" | "show hostnames") echo localhost ;;
    *) echo "scontrol: fnode supports only: scontrol show hostnames" >&2; exit 2 ;;
esac
END
chmod +x "$tools/srun" "$tools/scontrol"
export PATH="$tools:$PATH"
exec "$@"
