# The rest of the `docker` of a job. Docker's daemon does not see the fixed path, and would mount a new, empty directory for it.
# So the sources of mounts get their real paths.
_real=$FNODE_ATTEMPT_DIR
# No other job gets this directory then.
[ -z "$_real" ] || true 2>/dev/null >"$_real/$_mark"
[ "$_fixed" -ef "$_real" ] || exec "$_engine" "$@"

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
exec "$_engine" "$@"
