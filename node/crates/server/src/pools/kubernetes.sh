# The commands of a Kubernetes pool. $action says which, and "$@" are options of kubectl.

# The pool keeps its first context. In another cluster, its Jobs would seem to have ended.
if [ "$action" = check ]; then
    command -v kubectl > /dev/null || { echo "kubectl is not on the PATH of the node" >&2; exit 1; }
    kubectl config view --minify --output='jsonpath={.current-context}' "$@" > context && [ -s context ] || {
        echo "kubectl has no context; choose one with: kubectl config use-context NAME" >&2
        exit 1
    }
    kubectl config view --minify --output='jsonpath={.contexts[0].context.namespace}' "$@" > namespace
fi
namespace=$(cat namespace)
set -- --context="$(cat context)" --namespace="${namespace:-default}" --request-timeout=60s "$@"
secret() { kubectl create secret generic "$FNODE_POOL_ID" --from-file=ticket="$FNODE_TICKET_FILE" "$@"; }
create() { printf %s "$FNODE_POOL_MANIFEST" | kubectl create --filename=- "$@"; }
# Prints a line for each object of the kind $1: that kind, and the fields $2.
rows() {
    kind=$1 fields=$2
    shift 2
    kubectl get "$kind" --output="jsonpath={range .items[*]}$kind|$fields{\"\\n\"}{end}" "$@"
}
# Prints "NAME STATE REASON" for each Job. An account that may not read pods or events only gets fewer reasons.
states() {
    own=--selector=fnode-pool=$FNODE_POOL_ID holds='.status.conditions[?(@.status=="True")]'
    jobs=$(rows jobs "{.metadata.name}|{.status.ready}|{$holds.type}" "$own" "$@") || return
    {
        if echo "$jobs" | grep -q '|0*|$'; then
            rows events '{.involvedObject.name}|{.reason}: {.message}' --field-selector=type=Warning --sort-by=.lastTimestamp "$@" || :
            unplaced='{.status.conditions[?(@.type=="PodScheduled")].message}'
            rows pods "{.metadata.labels.job-name}|{.metadata.name}|{.status..waiting.reason} {.status..waiting.message}$unplaced" "$own" "$@" || :
        fi 2> /dev/null
        echo "$jobs"
    } | awk -F '|' '
        $1 == "events" { event[$2] = $3 }
        $1 == "pods" { pod[$2] = $4 ~ /^ *[A-Za-z]* *$/ ? $4 " " event[$3] : $4 }
        $1 != "jobs" { next }
        $4 ~ /Complete|Failed/ { print $2, "ended", $4; next }
        $3 == 1 { print $2, "running"; next }
        {
            why = $4 ~ /Suspended/ ? "suspended" : $2 in pod ? pod[$2] : event[$2]
            is_final = why ~ /ImagePullBackOff|InvalidImageName|ErrImageNeverPull|CreateContainerConfigError/
            is_final = is_final || why ~ /^FailedCreate:.*(forbidden|denied|invalid)/ && why !~ /exceeded quota/
            print $2, is_final ? "failed" : "pending", why ~ /[^ ]/ ? why : "its pod is not ready"
        }'
}
log() {
    ending='{.status.reason} {.status.message} {.status..terminated.reason} {.status..terminated.message}'
    rows pods "{.status.phase} $ending" --selector="job-name=$FNODE_ALLOCATION" --field-selector=status.phase!=Pending "$@" |
        sed 's/^pods|/Kubernetes: /; s/ *$//' | tr -s ' '
    kubectl logs --selector="job-name=$FNODE_ALLOCATION" --all-containers --ignore-errors --tail=14 "$@" || :
} 2> /dev/null
# Waits 45 s for a pod that is on its way, and 10 s for one that has no machine.
await_trial() {
    began=$(date +%s)
    while sleep 1; do
        state=$(states "$@" | cut -d ' ' -f 2-)
        case $state in
        ended*Complete*) return 0 ;;
        ended*) log "$@" >&2; return 1 ;;
        # The rules of a site may forbid just this small pod. The real one was checked.
        "failed FailedCreate:"*) break ;;
        failed*) echo "${state#* }" >&2; return 1 ;;
        running | *ContainerCreating* | *PodInitializing* | *ErrImagePull*) began=$(date +%s) last=${last:-$((began + 45))} ;;
        esac
        [ "$(date +%s)" -lt $((began + 10)) ] && [ "$began" -le "${last:-$began}" ] || break
    done
    echo "unchecked: the program was not tried, because no pod ran in time:" ${state#* }
}

set -f
case $action in
check)
    secret --dry-run=server "$@"
    create --dry-run=server "$@"
    said=$(printf %s "$FNODE_POOL_POD" | kubectl create --dry-run=server --filename=- "$@" 2>&1) || case $said in
        *"exceeded quota"* | *"cannot create resource"*) echo "unchecked: the pod was not checked:" $said ;;
        *) echo "$said (--pod FILE changes the pod)" >&2; exit 1
    esac ;;
try)
    said=$(create "$@" 2>&1) || { echo "unchecked: the program was not tried:" $said; exit; }
    await_trial "$@" && code=0 || code=1
    kubectl delete job "$FNODE_ALLOCATION" --ignore-not-found --wait=false "$@" > /dev/null
    exit $code ;;
prepare) secret --dry-run=client --output=json "$@" | kubectl apply --server-side --filename=- "$@" ;;
script) printf '%s\n' "$FNODE_POOL_MANIFEST" ;;
start) create "$@" ;;
list)
    all=$(states "$@")
    printf '%s\n' "$all" | awk '$2 != "ended"' ;;
log) log "$@" ;;
stop) kubectl delete job "$FNODE_ALLOCATION" --ignore-not-found --cascade=foreground --wait=false "$@" ;;
clean) kubectl delete secret "$FNODE_POOL_ID" --ignore-not-found "$@" ;;
esac
