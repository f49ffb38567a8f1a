# The commands of a Slurm pool. $action says which, and "$@" are options of sbatch.
# With SSH, the login node runs them. Its home directory must also be that of the compute nodes.

# These variables would hide allocations, or change what is submitted.
plain='unset SBATCH_ARRAY_INX SBATCH_CLUSTERS SBATCH_WAIT $(env | grep -Eo "^S(QUEUE|CANCEL)_[A-Z0-9_]*"); exec "$@"'
there() {
    set -- sh -c "$plain" sh "$@"
    if [ -z "$FNODE_POOL_TARGET" ]; then "$@"; return; fi
    line=
    for word; do line="$line '$(printf %s "$word" | sed "s/'/'\\\\''/g")'"; done
    ssh -o BatchMode=yes -o ConnectTimeout=20 -- "$FNODE_POOL_TARGET" "$line"
}
directory=.fnode-pools/$FNODE_POOL_ID
inside() { there sh -ec 'umask 077; mkdir -p "$HOME/$0"; cd "$HOME/$0"; exec "$@"' "$directory" "$@"; }
put() { inside sh -ec 'cat > "$0.new"; chmod "$1" "$0.new"; mv "$0.new" "$0"' "$@"; }

# Slurm refuses two options of one family, so that of the site replaces the pool's. "none" sends neither.
cpus=" --cpus-per-task=$FNODE_POOL_CPUS" memory=" --mem=${FNODE_POOL_MEMORY_MB}M" gpus=gpu:$FNODE_POOL_GPUS gres= name=
[ "$FNODE_POOL_GPUS" != 0 ] || gpus=
for option; do
    shift
    option=$name$option name=
    case $option in
    --mem | --gres) name=$option=; continue ;;
    --mem=none) memory=; continue ;;
    --gres=none) gpus=; continue ;;
    --mem=* | --mem-per-*) memory= ;;
    --cpus-per-gpu*) cpus= ;;
    -G* | --gpus* | --gres*[=,/]gpu | --gres*[=,/]gpu[:,]* | --gres*[=,/]shard:* | --gres*[=,/]mps:* | --tres-per-task=*gpu*) gpus= ;;
    --gres=*) gres=${option#*=}; continue ;;
    esac
    set -- "$@" "$option"
done
set -- ${gres:+"--gres=$gres${gpus:+,$gpus}"} "$@" $name

batch() {
    echo '#!/bin/sh'
    echo "#SBATCH --nodes=1 --ntasks=1 --no-requeue --time=$(((FNODE_POOL_SECONDS + 59) / 60))$cpus$memory"
    [ -z "$gpus" ] || echo "#SBATCH --gres=$gpus"
    [ $# = 0 ] || echo "#SBATCH $*"
    printf 'set -- "$HOME/%s/fnode" "$HOME/%s/ticket"\n%s\n' "$directory" "$directory" "$FNODE_NODE_COMMAND"
}
# The last options win, so those that limit the spending come last.
submit() {
    batch | inside sbatch --output=%x.log "$@" --job-name="$FNODE_ALLOCATION" --nodes=1 \
        --time="$(((FNODE_POOL_SECONDS + 59) / 60))"
}

case $action in
check)
    for option; do
        case $option in -a* | --ar* | -M* | --clusters* | --wrap* | -W | --wait | --test* | -h | --help)
            echo "a pool cannot use $option, because it submits and watches single jobs" >&2
            exit 1 ;;
        -t* | --time | --time=* | -J* | --job* | -N* | --nodes | --nodes=*)
            echo "a pool sets $option itself; give its own --time and --max-nodes before the --" >&2
            exit 1
        esac
    done
    said=$(submit --test-only "$@" 2>&1) || case $said in
        *MaxSubmit* | *SubmitJobs*) echo "unchecked: Slurm takes no further job of this user now: $said" ;;
        *) echo "$said" >&2; exit 1
    esac ;;
try)
    said=$(inside ./fnode --version)
    case $said in *"fnode "[0-9]*) ;; *) echo "$FNODE_PROGRAM is not fnode" >&2; exit 1 ;; esac
    case $FNODE_NODE_COMMAND in *--pass-env*) needed=--pass-env=NAME ;; *) needed=--temporary ;; esac
    inside ./fnode start $needed --help > /dev/null 2>&1 || { echo "$said is too old for this pool" >&2; exit 1; } ;;
prepare)
    put ticket 600 < "$FNODE_TICKET_FILE"
    if [ "$(cksum < "$FNODE_PROGRAM")" != "$(inside sh -c '[ ! -e fnode ] || cksum < fnode')" ]; then
        put fnode 700 < "$FNODE_PROGRAM"
    fi ;;
script) batch "$@" ;;
start) submit --parsable "$@" ;;
list)
    queue=$(there squeue --me --all --noheader --format='%j %T %r')
    printf '%s\n' "$queue" | awk '$2 ~ /^(CONFIGURING|EXPEDITING|REQUEUE.*|RESV_DEL_HOLD)$/ { $2 = "pending " $2 }
        $2 !~ /^(COMPLETED|CANCELLED|FAILED|TIMEOUT|PREEMPTED|DEADLINE|OUT_OF_MEMORY|(NODE|BOOT)_FAIL)$/' ;;
log)
    inside sh -c 'job=$(squeue --me --all --noheader --states=all --name="$0" --format="%i %T %r %N" | grep -m 1 "^[0-9]")
        file=$0.log
        [ -e "$file" ] || [ -z "$job" ] || file=$(scontrol show job "${job%% *}" | sed -n "s/^ *StdErr=//p")
        [ -z "$job" ] || echo "Slurm: job $job" | sed "s/ None / /"
        [ ! -s "$file" ] || { echo "$(realpath "$file"):"; tail -n 14 "$file"; }' "$FNODE_ALLOCATION" ;;
stop) there sh -ec 'scancel --user="$(id -un)" --name="$0"' "$FNODE_ALLOCATION" ;;
clean) there sh -ec 'rm -rf "$HOME/$0"' "$directory" ;;
esac
