# The part of `fnode node add` that runs on the other machine.
# Standard input has a line with the ticket, the program, and at last the line "keep". Without that line, also if the
# connection breaks, everything is undone. Reports are lines that begin with "fnode-add".
system=$1 size=$2 hash=$3 cluster=$4 member=$5 seconds=$6 options=$7
umask_before=$(umask)
machine=$(uname -n | tr -c 'A-Za-z0-9.\n-' _)
dir=$HOME/.local/share/fnode/machines/$machine
program=$dir/fnode
unit=fnode-$machine.service
unit_file=$HOME/.config/systemd/user/$unit
jobs_unit=fnode-jobs-$machine.service
created= is_locked= is_replaced= is_new= was_running= has_new_unit= has_new_linger= home= home_existed=

report() { echo "fnode-add $*"; }
fail() { report "error $(printf %s "$*" | sed 's/^fnode: //' | tr '\n' ' ')"; exit 1; }
escape() { printf %s "$1" | sed "s/'/'\\\\''/g"; }
make_directory() {
    [ -d "$1" ] || { make_directory "$(dirname "$1")" && mkdir "$1" && created="$1
$created"; }
}
stop() {
    [ ! -e "$unit_file" ] || systemctl --user stop "$unit"
    "$program" --home "$home" shutdown "$@"
} >/dev/null 2>&1
start() {
    if [ -e "$unit_file" ]; then systemctl --user start "$unit"; else sh "$dir/start" --detach; fi
} 2>&1 >/dev/null </dev/null 9>&-

undo() {
    if [ -n "$is_replaced" ]; then
        stop ${is_new:+--jobs}
        [ -z "$has_new_unit" ] || { systemctl --user disable "$unit"; systemctl --user stop "$jobs_unit"; rm -f "$unit_file" "${unit_file%/*}/$jobs_unit"; }
        [ -z "$has_new_linger" ] || loginctl disable-linger
        for file in fnode start; do
            if [ -e "$dir/old/$file" ]; then mv -f "$dir/old/$file" "$dir/$file"; else rm -f "$dir/$file"; fi
        done
        [ -z "$was_running" ] || start
        if [ -n "$is_new" ]; then
            for file in "$home"/*; do
                printf '%s\n' "$home_existed" | grep -qxF "${file##*/}" || rm -rf "$file"
            done
        fi
    fi
    [ -z "$is_locked" ] || rm -rf "$dir/new" "$dir/old"
    printf %s "$created" | while IFS= read -r made; do rmdir "$made"; done
} >/dev/null 2>&1

# A service needs linger to survive the logout.
can_have_service() {
    systemctl --user show-environment || return
    [ "$(loginctl show-user "$(id -un)" --property=Linger)" = Linger=yes ] && return
    loginctl --no-ask-password enable-linger && has_new_linger=1
} >/dev/null 2>&1 </dev/null

# The units of scripts/packaging, for one user. Those files have the reasons.
write_units() {
    cat >"${unit_file%/*}/$jobs_unit" <<UNIT || return
[Unit]
Description=Jobs of fnode
ConditionHost=$(uname -n)

[Service]
Delegate=yes
TasksMax=infinity
ExecStart=-/bin/sleep infinity
RemainAfterExit=yes
TimeoutStopSec=25min
ExecStop=-/bin/sh -c 'list=/sys/fs/cgroup\$\$(systemctl --user show --value -p ControlGroup %n)/fnode-node/cgroup.procs; kill \$\$(cat \$\$list); while grep -q . \$\$list; do sleep 0.2; done'
UNIT
    cat >"$unit_file" <<UNIT
[Unit]
Description=fnode
ConditionHost=$(uname -n)
Requires=$jobs_unit
After=$jobs_unit

[Service]
Environment=FNODE_RESPAWN=0 FNODE_JOBS_UNIT=$jobs_unit
ExecStart=/bin/sh "%h/.local/share/fnode/machines/$machine/start"
Restart=on-failure
KillMode=process
OOMPolicy=continue
LimitMEMLOCK=infinity

[Install]
WantedBy=default.target
UNIT
}

# At a boot, systemd may look for the units of a user before a home on the network is mounted.
warn_of_late_home() {
    kind=$(stat -f -c %T "$HOME") manager=user@$(id -u).service
    case $kind in nfs* | cifs | smb* | *afs | ceph | lustre | gpfs | fhgfs | panfs | autofs | fuse*) ;; *) return ;; esac
    systemctl show --property=RequiresMountsFor "$manager" | grep -qF "$HOME" && return
    report step "warning: the home is on $kind, so the service may not start after a reboot. Ask an administrator for this file:"
    for line in "# /etc/systemd/system/$manager.d/home.conf" "[Unit]" "RequiresMountsFor=\"$HOME\"" "After=remote-fs.target autofs.service"; do
        report step "  $line"
    done
} 2>/dev/null </dev/null

trap undo EXIT
trap 'exit 1' HUP INT TERM PIPE
[ "$(uname -sm)" = "$system" ] || fail "it is $(uname -sm), but this program is for $system; build fnode there"
make_directory "$dir" || fail "cannot create $dir; give the user a home that it can write"
exec 9<"$dir"
flock -n 9 2>/dev/null
[ $? != 1 ] || fail "another fnode node add is at work there; wait for its end"
is_locked=1
rm -rf "$dir/new" "$dir/old"
mkdir "$dir/new" "$dir/old" || fail "cannot write to $dir; free some space there"

report ready
read -r ticket
head -c "$size" >"$dir/new/fnode" && chmod 755 "$dir/new/fnode" || fail "cannot write to $dir; free some space there"
[ "$(sha256sum <"$dir/new/fnode")" = "$hash  -" ] || fail "the copy of the program has another hash; try again"
said=$("$dir/new/fnode" --version 2>&1) ||
    fail "the program does not run with $(getconf GNU_LIBC_VERSION || echo its C library): $said; build fnode there"

said=$("$dir/new/fnode" config show 2>&1) || fail "$said"
home=$(printf '%s\n' "$said" | sed -n '/^home  /{s/^home  *//;s/  .*//;p;}')
[ -n "$home" ] || fail "cannot find the data directory; see fnode config show there"
if [ -e "$home/cluster.json" ]; then
    grep -q "$cluster" "$home/cluster.json" || fail "$home belongs to another cluster; move it away"
    [ ! -e "$home/removed" ] || fail "the node in $home was removed from the cluster; shut it down, and move that directory away"
    if "$dir/new/fnode" --home "$home" config show 2>&1 | grep -q 'no daemon is running'; then :; else
        [ -e "$dir/start" ] || fail "a node that was started by hand runs there; shut it down, and give its options after --"
        was_running=1
    fi
else
    is_new=1 home_existed=$(ls "$home" 2>/dev/null)
    umask 077
    make_directory "$home" || fail "cannot create $home; give the user a home that it can write"
    umask "$umask_before"
fi

# uv, conda and CUDA are on the PATH only after a login, which neither ssh nor systemd gives to the node.
login=$(timeout 20 "${SHELL:-sh}" -l -c env 2>/dev/null </dev/null 9>&- | sed -n 's/^PATH=//p' | tail -n 1)
path=$(printf %s "$login:$PATH" | tr : '\n' | awk '/^\// && !seen[$0]++ { printf "%s%s", colon, $0; colon = ":" }')
{
    printf '%s\n' "export PATH='$(escape "${path:-$PATH}")'" &&
        if [ -z "$options" ] && [ -e "$dir/start" ]; then sed '1{/^export PATH=/d;}' "$dir/start"; else
            printf '%s\n' "exec \"\${0%/*}/fnode\" --home '$(escape "$home")' start $options \"\$@\""
        fi
} >"$dir/new/start" || fail "cannot write to $dir; free some space there"
for file in fnode start; do
    [ ! -e "$dir/$file" ] || ln "$dir/$file" "$dir/old/" || cp -p "$dir/$file" "$dir/old/" || fail "cannot write to $dir"
done
is_replaced=1
mv -f "$dir/new/fnode" "$dir/new/start" "$dir/" || fail "cannot write to $dir"

if [ -n "$is_new" ]; then
    report step starting the node
    said=$(printf '%s\n' "$ticket" | sh "$dir/start" --detach --join - 2>&1 9>&-) || fail "$said"
    report "new $("$program" --home "$home" node show | sed -n 's/^id  *//p')"
    if can_have_service; then
        stop --jobs
        make_directory "${unit_file%/*}" && has_new_unit=1 && write_units || fail "cannot write $unit_file"
        said=$(systemctl --user enable "$unit" 2>&1 && start) || fail "cannot start $unit: $said"
    fi
else
    report step restarting the node, while its jobs continue
    stop
    if [ -e "$unit_file" ] && [ ! -e "${unit_file%/*}/$jobs_unit" ]; then
        said=$(write_units 2>&1 && systemctl --user daemon-reload 2>&1) || fail "cannot write $unit_file: $said"
    fi
    said=$(start) || fail "$said"
fi

report step waiting until the nodes see each other
end=$(($(date +%s) + seconds))
until "$program" --home "$home" node show "$member" 2>/dev/null | grep -q '^state  *alive'; do
    [ "$(date +%s)" -lt "$end" ] || fail "its node does not reach this one; run fnode doctor here, and check the firewall"
    sleep 0.2
done
[ ! -e "$unit_file" ] || { report "service $unit"; warn_of_late_home; }
report "node $("$program" --home "$home" node show | sed -n 's/^id  *//p')"
read -r verdict && [ "$verdict" = keep ] || exit 1
trap - EXIT
rm -rf "$dir/new" "$dir/old"
mkdir -p "$HOME/.local/bin" && ln -s "$program" "$HOME/.local/bin/fnode" 2>/dev/null
exit 0
