# shellcheck shell=bash
# Each bash of a batch job reads this file first. If the node lacks an environment that a line activates, `provided.rs`
# ends the job, or else the line gets that of the job. The braces keep it out of the trace of `bash -x`.
{
    # A profile may have replaced the path, also the one that `#!/bin/bash -l` reads. Returns its argument.
    fnode_keep_path() {
        case $PATH in *"$FNODE_BATCH_DIR"*) ;; *) PATH=$FNODE_BATCH_PATH:$PATH ;; esac
        return "$1"
    }
    fnode_keep_path 0

    fnode_activate() {
        "$FNODE_BIN" batch activate "$1" || exit
        local prefix=$FNODE_BATCH_PREFIX
        fnode_keep_path 0
        PATH=${prefix:+$prefix/bin:}$PATH
        [ -n "$prefix" ] || prefix=${CONDA_PREFIX:-$(python3 -Ic 'import sys; print(sys.prefix)' 2>/dev/null || true)}
        # Scripts read these. They are not exported, because installers would take them for the real thing.
        : "${VIRTUAL_ENV:=$prefix}" "${CONDA_PREFIX:=$prefix}" "${CONDA_DEFAULT_ENV:=$1}"
        deactivate() { :; }
    }

    # Prints the node's own conda, mamba or micromamba, if it has one.
    fnode_find() {
        local path
        while read -r path; do
            if [[ $path == */"$1" && $path != "$FNODE_BATCH_DIR"/* && -x $path ]]; then
                echo "$path"
                break
            fi
        done <<<"${CONDA_EXE-}"$'\n'"${MAMBA_EXE-}"$'\n'"$(type -aP "$1" || true)"
    }

    fnode_conda() {
        { local - && set +x; } 2>/dev/null || true
        local tool=$1 real code name shell=(shell "${2-}" --shell bash)
        real=$(fnode_find "$tool")
        shift
        case ${1-} in
        activate | deactivate)
            [ "$tool" != conda ] || shell=(shell.posix "$1")
            if [ -n "$real" ] && code=$("$real" "${shell[@]}" "${@:2}" 2>/dev/null); then
                eval "$code"
            elif [ "$tool" = mamba ]; then
                fnode_conda conda "$@"
            elif [ "$1" = activate ]; then
                fnode_activate "${2-base}"
            fi
            ;;
        init | shell | shell.*) ;;
        run) (
            name=
            while shift && [[ ${1-} == -* ]]; do
                case $1 in
                -n | --name | -p | --prefix) name=$2 && shift ;;
                --name=* | --prefix=*) name=${1#*=} ;;
                -r | --root-prefix) export MAMBA_ROOT_PREFIX=$2 && shift ;;
                --cwd) cd "$2" && shift || exit ;;
                esac
            done
            [ -z "$name" ] || fnode_conda "$tool" activate "$name"
            exec "$@"
        ) ;;
        *)
            if [ -n "$real" ]; then
                "$real" "$@"
            elif [[ "${1-} ${2-}" == "info --base" ]]; then
                echo "$FNODE_BATCH_DIR"
            else
                echo "fnode: this node has no $tool for: $tool $*; list the packages in requirements.txt or environment.yml" >&2
                [[ "${1-} ${2-}" =~ ^(info|list|config|env\ list|--version|-V) ]] || return 127
            fi
            ;;
        esac
    }

    fnode_define() {
        conda() { fnode_conda conda "$@"; }
        mamba() { fnode_conda mamba "$@"; }
        micromamba() { fnode_conda micromamba "$@"; }
    }

    # Stands in for a missing file that would set up the shell on a cluster. Fails for any other file.
    fnode_replace() {
        { local - && set +x; } 2>/dev/null || true
        case /$1 in
        /activate | /deactivate) fnode_conda conda "$@" ;;
        */activate) fnode_activate "${1%/bin/activate}" ;;
        */conda.sh | */mamba.sh | */.bashrc | */.bash_profile | */.profile | */etc/bashrc | */profile.d/* | */init/bash | */init/sh | */virtualenvwrapper.sh)
            echo "fnode: skipping $1, because this node has no such file" >&2
            ;;
        *) return 1 ;;
        esac
    }

    # Installed programs that happen to be scripts stay as they are.
    if [[ $0 != /* || -n ${BASH_EXECUTION_STRING-} || $0 == "${SLURM_SUBMIT_DIR-}"/* || $0 == "$FNODE_BATCH_DIR"/script ]]; then
        fnode_define
        workon() { fnode_activate "${1-}"; }
        # In a function named `source`, the file could neither declare variables nor shift the arguments of its caller.
        # So an alias passes the next word, which names the file, as the input 87 of `source.sh`.
        builtin shopt -s expand_aliases
        builtin alias {source,.}='\. "$FNODE_BATCH_DIR/source" 87<<<'
        # Other aliases have no effect in a script until it asks for them.
        alias() { :; }
        shopt() {
            [[ $* != *expand_aliases* ]] || unset -f alias
            builtin shopt "$@"
        }
    fi
} 2>/dev/null
