# The start of the `docker` and the `podman` of a job. An engine counts the cards of the machine, so the options that name
# cards get those of the job. Names begin with _, because `-e NAME` passes the job's variables on.
# shellcheck shell=sh disable=SC2154,SC2086 # tools.rs sets _engine, and _words has several words.

# Sets _cards to the machine's names for a list of the job's cards, or for `all`.
of_machine() {
    _cards='' _asked=$1
    [ "$1" != all ] || _asked=$CUDA_VISIBLE_DEVICES
    for _card in $(echo "$_asked" | tr , ' '); do
        case ${FNODE_MACHINE_GPUS+closed},$_card in
        closed,[0-9]*) _card=$(echo "$FNODE_MACHINE_GPUS," | cut -d, -f$((_card + 1))) ;;
        esac
        [ -n "$_card" ] || { _cards='' && break; }
        _cards=${_cards:+$_cards,}$_card
    done
    [ -n "$_cards" ] && return
    echo "fnode: this job does not have the GPUs for its container ($1); submit it with --gpus" >&2
    exit 125
}

# Sets _words to what replaces an option and its value. It fails for options that name no cards.
translate() {
    _value=${2#\"} && _value=${_value%\"}
    case ${_engine##*/},$1,$_value in
    *,--device,nvidia.com/gpu=*) of_machine "${_value#*=}" ;;
    *,-e,NVIDIA_VISIBLE_DEVICES=[0-9a]* | *,--env,NVIDIA_VISIBLE_DEVICES=[0-9a]*)
        of_machine "${_value#*=}"
        _words="$1 NVIDIA_VISIBLE_DEVICES=$_cards" && return
        ;;
    *,--gpus,*[!0-9a-zA-Z,=-]* | *,--gpus,*,*=*) return 1 ;;
    *,--gpus,all | *,--gpus,device=* | podman,--gpus,*) of_machine "${_value#device=}" ;;
    docker,--gpus,[1-9]*) of_machine "$(echo "$CUDA_VISIBLE_DEVICES" | cut -d, -f"1-$_value")" ;;
    *) return 1 ;;
    esac
    _words="--gpus \"device=$_cards\""
    [ "${_engine##*/},$1" = docker,--gpus ] || _words=$(echo ",$_cards" | sed 's|,| --device=nvidia.com/gpu=|g')
}

# The words after the image belong to the container's command.
_next=verb
for _word; do
    shift
    case ${FNODE_ATTEMPT_ID:+job},$_next,$_word in
    job,verb,run | job,verb,create) _next=option ;;
    job,verb,exec) _next=rest ;;
    job,verb,compose)
        # Its files name the cards with this variable.
        _next=rest
        [ -z "$CUDA_VISIBLE_DEVICES" ] || { of_machine all && CUDA_VISIBLE_DEVICES=$_cards; }
        ;;
    job,option,--gpus | job,option,--device | job,option,--env | job,option,-e) _next=cards _option=$_word && continue ;;
    job,cards,*)
        _next=option
        if translate "$_option" "$_word"; then set -- "$@" $_words; else set -- "$@" "$_option" "$_word"; fi
        continue
        ;;
    job,option,--gpus=* | job,option,--device=* | job,option,--env=*)
        translate "${_word%%=*}" "${_word#*=}" && set -- "$@" $_words && continue
        ;;
    job,value,*) _next=option ;;
    job,option,--rm | job,option,--init | job,option,--privileged | job,option,--read-only | job,option,--detach | \
        job,option,--interactive | job,option,--tty | job,option,--quiet | job,option,--publish-all | job,option,--replace | \
        job,option,--no-healthcheck | job,option,--oom-kill-disable | job,option,--sig-proxy | job,option,--rootfs | \
        job,option,--*=*) ;;
    job,option,--*) _next=value ;;
    # After the letters of switches, a last letter takes the next word.
    job,option,-*) case ${_word#"${_word%%[!ditqP-]*}"} in ?) _next=value ;; esac ;;
    job,option,*) _next=rest ;;
    esac
    set -- "$@" "$_word"
done
