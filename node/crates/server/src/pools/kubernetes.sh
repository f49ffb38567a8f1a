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

case $action in
check)
    secret --dry-run=server "$@"
    printf %s "$FNODE_POOL_MANIFEST" | kubectl create --dry-run=server --filename=- "$@" ;;
prepare) secret --dry-run=client --output=json "$@" | kubectl apply --server-side --filename=- "$@" ;;
script) printf '%s\n' "$FNODE_POOL_MANIFEST" ;;
start) printf %s "$FNODE_POOL_MANIFEST" | kubectl create --filename=- "$@" ;;
list)
    columns='{.metadata.name} ready={.status.ready} {.status.conditions[?(@.status=="True")].type}'
    jobs=$(kubectl get jobs --selector="fnode-pool=$FNODE_POOL_ID" --output="jsonpath={range .items[*]}$columns{\"\\n\"}{end}" "$@")
    echo "$jobs" | awk '/ (Complete|Failed)( |$)/ || !NF { next }
        { print $1, $2 == "ready=1" ? "running" : / Suspended/ ? "pending suspended" : "pending its pod is not ready" }' ;;
stop) kubectl delete job "$FNODE_ALLOCATION" --ignore-not-found --cascade=foreground --wait=false "$@" ;;
clean) kubectl delete secret "$FNODE_POOL_ID" --ignore-not-found "$@" ;;
esac
