"""Starts nodes on machines that share a home directory, or that restrict namespaces.

A machine is a set of namespaces with a host name and a machine id. test_systemd.py repeats the first test on NFS.
"""

import concurrent.futures
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import unittest

ROOT = pathlib.Path(__file__).resolve().parents[3]
PROGRAM = pathlib.Path(os.environ.get("FNODE_BIN", ROOT / "target/debug/fnode")).resolve()
UNSHARE = ["unshare", "--map-root-user", "--mount", "--uts"]
BECOME = 'hostname "$1" && mount --bind "$2" /etc/machine-id && shift 2 && exec "$@"'
ALPHA, BETA = ("alpha", "a" * 32), ("beta", "b" * 32)


def can_play_machines():
    done = subprocess.run([*UNSHARE, "sh", "-c", BECOME, "sh", "alpha", "/dev/null", "true"], capture_output=True)
    return done.returncode == 0


@unittest.skipUnless(can_play_machines(), "it needs namespaces and /etc/machine-id")
class Machines(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.home = pathlib.Path(folder.name)
        self.addCleanup(self.stop_nodes)
        self.environment = {
            "HOME": folder.name,
            "PATH": os.environ["PATH"],
            "PYTHONPATH": str(ROOT / "node/sdk"),
            "PYTHONDONTWRITEBYTECODE": "1",
            **{"FNODE_LISTEN": "127.0.0.1:0", "FNODE_API": "0", "FNODE_MDNS": "false", "FNODE_GPUS": "0"},
            **{"FNODE_JOBS_AS": "node", "FNODE_CONTAINERS": "off"},
        }

    def stop_nodes(self):
        for api in self.home.glob(".fnode*/**/api.json"):
            subprocess.run([PROGRAM, "--home", api.parent, "shutdown", "--jobs"], capture_output=True)

    def on(self, machine, *command, code=0, given=""):
        host, machine_id = machine
        with tempfile.NamedTemporaryFile("w") as file:
            print(machine_id, file=file, flush=True)
            command = [*UNSHARE, "sh", "-c", BECOME, "sh", host, file.name, *command]
            options = {"env": self.environment, "cwd": self.home, "input": given, "timeout": 120}
            done = subprocess.run(command, capture_output=True, text=True, **options)
        self.assertEqual(done.returncode, code, done.stdout + done.stderr)
        return done

    def start(self, machine, *more, **options):
        """Returns the description of the node."""
        return json.loads(self.on(machine, PROGRAM, "--json", "start", "--detach", *more, **options).stdout)

    def test_machines_with_one_home_are_two_nodes(self):
        first = self.start(ALPHA)
        second = self.start(BETA, "--join", "-", given=self.on(ALPHA, PROGRAM, "invite").stdout)
        self.assertEqual((second["name"], second["cluster_name"]), ("beta", "alpha"))
        self.assertNotEqual(first["id"], second["id"])
        for machine, directory in [(ALPHA, ".fnode"), (BETA, ".fnode-machines/beta")]:
            node = json.loads(self.on(machine, PROGRAM, "--json", "status").stdout)["node"]
            found = self.on(machine, sys.executable, "-c", "from foundations import _home; print(_home.find().home)")
            self.assertEqual([node["home"], found.stdout.strip()], [str(self.home / directory)] * 2)
        job = ["submit", "--no-bundle", "--follow", "--node", "beta", "--", "sh", "-c"]
        seen = self.on(ALPHA, PROGRAM, *job, "echo $FNODE_NODE; find ~ -name cluster.json")
        self.assertEqual(seen.stdout, "beta\n", "a job sees the secret of the cluster in no data directory")

    def test_machines_that_start_together_get_a_directory_each(self):
        with concurrent.futures.ThreadPoolExecutor() as pool:
            nodes = list(pool.map(self.start, [ALPHA, BETA, ("gamma", "c" * 32)]))
        self.assertEqual(len({node["id"] for node in nodes}), 3)

    def test_the_directory_of_a_stopped_node_is_taken_only_on_request(self):
        first = self.start(ALPHA)
        self.on(ALPHA, PROGRAM, "shutdown")
        self.assertIn("~/.fnode belongs to another machine", self.on(BETA, PROGRAM, "start", "--detach").stderr)
        named = ("--home", first["home"])
        refusal = self.on(BETA, PROGRAM, "start", *named, code=1).stderr
        self.assertRegex(refusal, r"\Afnode: \S+ belongs to the machine alpha; .* remove \S+/machine if .*\n\Z")
        self.assertIn("belongs to the machine alpha", self.on(BETA, PROGRAM, "--json", "doctor", *named, code=1).stdout)
        # A directory of an earlier version does not have this file either.
        (self.home / ".fnode/machine").unlink()
        self.assertEqual(self.start(BETA, *named)["id"], first["id"])

    def test_a_renamed_or_reinstalled_machine_keeps_its_node(self):
        nodes = set()
        for machine in [ALPHA, ("renamed", ALPHA[1]), ("renamed", ""), ("container", "")]:
            nodes.add(self.start(machine)["id"])
            self.on(machine, PROGRAM, "shutdown")
        self.assertEqual(len(nodes), 1)

    def test_a_start_warns_if_the_keys_cannot_be_hidden(self):
        self.assertEqual(self.on(ALPHA, PROGRAM, "start", "--detach").stderr, "")
        self.on(ALPHA, PROGRAM, "shutdown")
        # This limit belongs to the user namespace of the test.
        forbid = ["sh", "-c", 'echo 0 > /proc/sys/user/max_mnt_namespaces && exec "$@"', "sh"]
        warning = self.on(ALPHA, *forbid, PROGRAM, "start", "--detach").stderr
        self.assertIn("warning: jobs can read the keys and secrets of the node", warning)

    def test_a_start_on_a_full_disk_says_so(self):
        fill = 'mount -t tmpfs -o size=64k none "$HOME"; cat /dev/zero > "$HOME/filler" 2>&-; exec "$@"'
        for options in (["--detach"], []):
            refusal = self.on(ALPHA, "sh", "-c", fill, "sh", PROGRAM, "start", *options, code=1).stderr
            self.assertRegex(refusal, r"fnode: the disk of \S+ is full.*; free some space")
