# The commands of a SkyPilot pool. $action says which, and "$@" are options of `sky launch`.

task=$PWD/$FNODE_ALLOCATION.yaml
# The first command starts SkyPilot's server, which fails once its working directory is deleted.
cd "${HOME:-/}" 2> /dev/null || cd /

launch() {
    printf %s "$FNODE_POOL_MANIFEST" > "$task"
    trap 'rm -f "$task"' EXIT
    # With --down, the machine deletes itself after its node has ended, also if the owner of the pool is gone.
    sky launch "$@" --yes --detach-run --down --idle-minutes-to-autostop 1 --num-nodes 1 --cluster "$FNODE_ALLOCATION" "$task"
}

case $action in
check)
    rented=0 previous=
    for option; do
        [ "$previous" != --gpus ] || option=--gpus=$option
        case $option in
        --gpus=*:*) rented=${option##*:} ;;
        --gpus=*) rented=1 ;;
        -t* | --instance-type*) rented=$FNODE_POOL_GPUS ;;
        esac
        previous=$option
    done
    if [ "$rented" -lt "$FNODE_POOL_GPUS" ] 2> /dev/null; then
        echo "it would rent $rented of $FNODE_POOL_GPUS GPUs; name them after the --, such as --gpus L4:$FNODE_POOL_GPUS" >&2
        exit 1
    fi
    launch --dryrun "$@" ;;
try) echo "unchecked: the program was not tried, because that would rent a machine" ;;
script) printf '%s\n' "$FNODE_POOL_MANIFEST" ;;
start) launch "$@" ;;
list) sky status --refresh --output json "$FNODE_POOL_ID-*" 2> /dev/null || sky status --refresh "$FNODE_POOL_ID-*" ;;
log) sky logs --no-follow "$FNODE_ALLOCATION" || : ;;
stop) sky down --yes "$FNODE_ALLOCATION" ;;
esac
