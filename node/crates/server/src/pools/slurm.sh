# The commands of a Slurm pool. $action says which, and "$@" are options of sbatch.
# With SSH, the login node runs them. Its home directory must also be that of the compute nodes.

there() {
    if [ -z "$FNODE_POOL_TARGET" ]; then "$@"; return; fi
    line=
    for word; do line="$line '$(printf %s "$word" | sed "s/'/'\\\\''/g")'"; done
    ssh -o BatchMode=yes -o ConnectTimeout=20 -- "$FNODE_POOL_TARGET" "$line"
}
directory=.fnode-pools/$FNODE_POOL_ID
inside() { there sh -ec 'umask 077; mkdir -p "$HOME/$0"; cd "$HOME/$0"; exec "$@"' "$directory" "$@"; }
put() { inside sh -ec 'cat > "$0.new"; chmod "$1" "$0.new"; mv "$0.new" "$0"' "$@"; }
batch() {
    printf '#!/bin/sh\n#SBATCH --nodes=1 --ntasks=1 --no-requeue --time=%s --cpus-per-task=%s --mem=%sM\n' \
        "$(((FNODE_POOL_SECONDS + 59) / 60))" "$FNODE_POOL_CPUS" "$FNODE_POOL_MEMORY_MB"
    [ "$FNODE_POOL_GPUS" = 0 ] || echo "#SBATCH --gres=gpu:$FNODE_POOL_GPUS"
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
    submit --test-only "$@" ;;
prepare)
    put ticket 600 < "$FNODE_TICKET_FILE"
    if [ "$(cksum < "$FNODE_PROGRAM")" != "$(inside sh -c '[ ! -e fnode ] || cksum < fnode')" ]; then
        put fnode 700 < "$FNODE_PROGRAM"
    fi ;;
script) batch "$@" ;;
start) submit --parsable "$@" ;;
list) there squeue --me --all --noheader --format='%j %T %r' ;;
stop) there sh -ec 'scancel --user="$(id -un)" --name="$0"' "$FNODE_ALLOCATION" ;;
clean) there sh -ec 'rm -rf "$HOME/$0"' "$directory" ;;
esac
