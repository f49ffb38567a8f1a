# The `docker` of a job. Docker's daemon does not see the fixed path, and would mount a new, empty directory for it.
# So the sources of mounts get their real paths. Names begin with _, because `-e NAME` passes the job's variables on.
_real=$FNODE_ATTEMPT_DIR
# No other job gets this directory then.
[ -z "$_real" ] || true 2>/dev/null >"$_real/$_mark"
# `--gpus all` means those of the job. The words after the image belong to the container's command.
_next=verb
for _word; do
    shift
    case ${_real:+job},$_next,$_word in
    job,verb,run | job,verb,create) _next=option ;;
    job,verb,exec | job,verb,compose) _next=rest ;;
    job,gpus,all | job,option,--gpus=all)
        if [ -z "$CUDA_VISIBLE_DEVICES" ]; then
            echo "fnode: this job has no GPU for --gpus all; submit it with --gpus" >&2
            exit 125
        fi
        _word=${_word%all}\"device=$CUDA_VISIBLE_DEVICES\" _next=option
        ;;
    job,gpus,* | job,value,*) _next=option ;;
    job,option,--gpus) _next=gpus ;;
    job,option,--rm | job,option,--init | job,option,--privileged | job,option,--read-only | job,option,--detach | \
        job,option,--interactive | job,option,--tty | job,option,--quiet | job,option,--publish-all | \
        job,option,--no-healthcheck | job,option,--oom-kill-disable | job,option,--sig-proxy | job,option,--*=*) ;;
    job,option,--*) _next=value ;;
    # After the letters of switches, a last letter takes the next word.
    job,option,-*) case ${_word#"${_word%%[!ditqP-]*}"} in ?) _next=value ;; esac ;;
    job,option,*) _next=rest ;;
    esac
    set -- "$@" "$_word"
done
[ "$_fixed" -ef "$_real" ] || exec "$_docker" "$@"

# Takes the absolute source of a mount.
check() {
    case $1 in "$_fixed"/*) ;; *) return ;; esac
    _top=${1#"$_fixed"/}
    _top=${_top%%[/:,]*}
    if [ -e "$_fixed/$_top" ] && ! [ "$_fixed/$_top" -ef "$_real/$_top" ]; then
        echo "fnode: Docker cannot see $_fixed/$_top, which is mounted only for this job; copy it to \$TMPDIR, or submit with --image" >&2
        exit 125
    elif [ "$_top" = work ] && [ -e "$_real/$_mounts" ]; then
        echo "fnode: warning: Docker cannot see the large inputs of this job; copy them to \$TMPDIR, or submit with --image" >&2
    fi
}

_last= _verb=
for _word; do
    shift
    case $_verb,$_last,$_word in
    ,*,run | ,*,create) _verb=run ;;
    ,*,exec) _verb=exec ;;
    ,*,compose) _verb=run && check "$PWD" ;;
    run,-v,.* | run,--volume,.*) check "$PWD" ;;
    run,-v,"$_fixed"[/:]* | run,-[dit]*v,"$_fixed"[/:]* | run,--volume,"$_fixed"[/:]* | \
        run,*,-v"$_fixed"[/:]* | run,*,-v="$_fixed"[/:]* | run,*,--volume="$_fixed"[/:]*)
        # Without a colon, it is a path in the container.
        case $_word in *:*) check "$_fixed${_word#*"$_fixed"}"; _word=${_word%%"$_fixed"*}$_real${_word#*"$_fixed"} ;; esac
        ;;
    run,--mount,* | run,*,--mount=*)
        for _key in source= src=; do
            case $_word, in *"$_key$_fixed"[/,]*)
                check "$_fixed${_word#*"$_key$_fixed"}"
                _word=${_word%%"$_key$_fixed"*}$_key$_real${_word#*"$_key$_fixed"}
                ;;
            esac
        done
        ;;
    esac
    set -- "$@" "$_word"
    _last=$_word
done
# Relative sources, also those of Compose, begin at the working directory.
[ . -ef "$_real${PWD#"$_fixed"}" ] && cd "$_real${PWD#"$_fixed"}"
exec "$_docker" "$@"
