# The commands of a SkyPilot pool. $action says which, and "$@" are options of `sky launch`.

launch() {
    printf %s "$FNODE_POOL_MANIFEST" > "$FNODE_ALLOCATION.yaml"
    trap 'rm -f "$FNODE_ALLOCATION.yaml"' EXIT
    # With --down, the machine deletes itself after its node has ended, also if the owner of the pool is gone.
    sky launch "$@" --yes --detach-run --down --idle-minutes-to-autostop 1 --num-nodes 1 \
        --cluster "$FNODE_ALLOCATION" "$FNODE_ALLOCATION.yaml"
}

case $action in
check) launch --dryrun "$@" ;;
script) printf '%s\n' "$FNODE_POOL_MANIFEST" ;;
start) launch "$@" ;;
list)
    clusters=$(sky status --refresh)
    echo "$clusters" | awk '{ gsub(/\033\[[0-9;]*m/, ""); print $1, / INIT / ? "pending it is being provisioned" : "running" }' ;;
stop) sky down --yes "$FNODE_ALLOCATION" ;;
esac
