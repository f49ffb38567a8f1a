"""Records what a release stores, from its real program. README.md describes the files."""

import argparse
import json
import lzma
import os
import pathlib
import subprocess
import sys
import tarfile

from node.tests.releases import answers
from node.tests.releases import history
from node.tests.releases.nodes import FIRST, HERE, RELEASES, ROOT, SECOND, Nodes, until

# The node records its host, its user and its paths. In these namespaces, none of them is that of the real machine.
# Python's activation scripts are hidden, because a workspace would save copies of them.
ANONYMOUS = """
    hostname lab && ip link set lo up && mount -t tmpfs none /tmp && cp "$1" /tmp/fnode
    echo owner:x:0:0::/tmp:/bin/sh > /tmp/passwd && mount --bind /tmp/passwd /etc/passwd
    echo 00000000-0000-4000-8000-000000000000 > /tmp/boot && mount --bind /tmp/boot /proc/sys/kernel/random/boot_id
    mkdir /tmp/bin && ln -s /usr/bin/python3 /tmp/bin/python
    for scripts in /usr/lib/python3*/venv/scripts; do mount -t tmpfs none "$scripts"; done
    shift && exec env -i PATH=/usr/bin:/bin:/tmp/bin HOME=/tmp USER=owner LANG=C.UTF-8 "$@"
"""
# A node makes these again at its start.
NOT_STORED = {"run", "sdk", "api.json", "peers.json", "daemon.log", "machine"}


def record_data(release, program):
    nodes = Nodes(program, isolated=False)
    try:
        nodes.start("a")
        history.before_snapshot(nodes, release)
        compact(nodes)
        history.after_snapshot(nodes, release)
        history.wait_until_idle(nodes)
        # The answers must come from the disk, as those of a later version do.
        restart(nodes)
        recorded = answers.record(nodes, release)
        if release not in (FIRST, SECOND):
            nodes.run("a", "backup", nodes.base / "backup", "--secrets")
            pack(nodes.base / "backup", HERE / release / "backup.tar.xz")
        shut_down(nodes)
        (HERE / release / "answers.json.xz").write_bytes(lzma.compress(json.dumps(recorded, indent=1).encode()))
        pack(nodes.home("a"), HERE / release / "home.tar.xz")
    finally:
        nodes.close()


def compact(nodes):
    """Lets the node make a snapshot, and delete every segment of the log that it had before."""
    segments = list(nodes.home("a").glob("store/**/*.seg"))
    assert segments, "the log has no files"
    settings = nodes.home("a") / "config.toml"
    settings.write_text('log_snapshot_every = 20\nlog_horizon = "1s"\n')
    restart(nodes)
    until(lambda: not any(segment.exists() for segment in segments), "the old segments are deleted")
    settings.unlink()
    restart(nodes)


def shut_down(nodes):
    nodes.run("a", "shutdown", "--jobs")
    until(lambda: not nodes.processes("a"), "the node is gone")
    nodes.down.add("a")


def restart(nodes):
    shut_down(nodes)
    nodes.restart("a")


def pack(home, path):
    def anonymous(member):
        member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
        return member

    with tarfile.open(path, "w:xz") as archive:
        for entry in sorted(home.iterdir()):
            if entry.name not in NOT_STORED:
                archive.add(entry, entry.name, filter=anonymous)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", choices=RELEASES)
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    (HERE / given.release).mkdir(exist_ok=True)
    if given.inside:
        return record_data(given.release, pathlib.Path("/tmp/fnode"))
    program = subprocess.check_output([ROOT / "scripts/build-older", given.release], text=True).strip()
    unshare = ["unshare", "--map-root-user", "--mount", "--uts", "--net", "sh", "-ec", ANONYMOUS, "sh", program]
    python = [f"PYTHONPATH={ROOT / 'scripts'}", sys.executable, "-B", "-m", "node.tests.releases.record"]
    os.execvp("unshare", [*unshare, *python, *sys.argv[1:], "--inside"])


if __name__ == "__main__":
    main()
