"""What frameworks get from the machines of a lab, and `fnode doctor --cluster`. The cards are stand-ins."""

import json
import pathlib
import resource
import shutil
import signal
import subprocess

import pytest

from node.tests.training.nodes import TWO, NodesCase
from testing.lab import until

HERE = pathlib.Path(__file__).resolve().parent

from node.tests.gpus import gpu_machine  # noqa: E402

FRACTIONS = """import os, torch
torch.cuda.init()
os.write(1, f"{os.environ['XLA_PYTHON_CLIENT_MEM_FRACTION']} {torch.cuda.fractions}\\n".encode())"""


class HardwareCase(NodesCase):
    def start_with_cards(self, cards):
        if not gpu_machine.is_possible():
            self.skipTest("it needs a C compiler and user namespaces")
        self.start()
        self.machine = gpu_machine.GpuMachine(self.lab.shared / "machine")
        for number in range(len(cards)):
            self.machine.nvidia(f"GPU-{number}", bus=number + 1)
        shutil.copytree(HERE / "small_torch", self.project, dirs_exist_ok=True)
        prefix = ["prlimit", "--memlock=65536", *self.machine.command()]
        self.lab.start("a", "--cpus", "2", desk=True, prefix=prefix, config=f'env = {{ CARDS = "{" ".join(cards)}" }}')
        until(lambda: len(self.lab.json("a", "node", "show")["gpus"]) == len(cards))


@pytest.mark.thorough
class Frameworks(HardwareCase):
    @pytest.mark.gate
    def test_ranks_get_locked_memory_the_variables_of_the_fabric_and_no_proxy(self):
        self.start()
        fabric = {"FI_PROVIDER": "efa", "UCX_TLS": "rc", "OFI_NCCL_PROTOCOL": "RDMA"}
        for number, name in enumerate("abc", 2):
            variables = {**fabric, "FI_SECRET": "kept"}
            self.lab.start(
                name, "--listen", f"127.0.0.{number}:0", variables=variables, prefix=["prlimit", "--memlock=4096:"]
            )
        self.lab.meet()
        job = self.submit(
            "env; echo locked=$(ulimit -l)",
            "--nodes",
            "3",
            "--separate-directories",
            "--env",
            "no_grpc_proxy=mine",
            "--wait",
        )
        hard = resource.getrlimit(resource.RLIMIT_MEMLOCK)[1]
        ranks = [
            dict(line.partition("=")[::2] for line in self.ok("logs", job, "--rank", rank).splitlines())
            for rank in "012"
        ]
        for seen in ranks:
            self.assertEqual(seen["locked"], "unlimited" if hard == resource.RLIM_INFINITY else str(hard >> 10))
            self.assertEqual({name: seen[name] for name in (*fabric, "FI_SECRET") if name in seen}, fabric)
            addresses = seen["FNODE_RANK_ADDRS"].split(",")
            self.assertEqual(len(addresses), 3)
            for name in ("no_proxy", "NO_PROXY", "no_grpc_proxy"):
                self.assertLess({seen["MASTER_ADDR"], *addresses}, set(seen[name].split(",")))
        self.assertNotEqual(
            {address for seen in ranks for address in seen["FNODE_RANK_ADDRS"].split(",")}, {"127.0.0.1"}
        )

    def test_ranks_with_only_a_relay_between_them_fail_with_that_reason(self):
        self.start("a")
        for name in "bc":
            self.lab.start(name, "--dial-only", "--label", "site=far")
        self.lab.meet()
        for options in ((), ("--engine", "dask")):
            self.assertIn("only through a relay", self.ended(self.submit("true", *TWO, *options))["ending"]["text"])

    def test_the_processes_on_a_card_divide_its_share(self):
        self.start_with_cards(["0:A100", "1:A100"])
        self.write("fractions_seen.py", FRACTIONS)
        for options, lines in {
            "": ["0.2406 {0: 0.2406}"],
            "--warm": ["0.2406 {0: 0.2406}"],
            "--processes 2": ["0.1156 {0: 0.1156}"] * 2,
            "--gpus 2": ["0.2406 {0: 0.2406, 1: 0.2406}"],
            "--gpus 2 --processes 2": ["0.2406 {0: 0.2406}", "0.2406 {1: 0.2406}"],
            "--env PYTORCH_ALLOC_CONF=per_process_memory_fraction:0.1": ["0.2406 {}"],
        }.items():
            printed = self.ok(
                "submit", "--follow", "--gpu-share", "20GiB", *options.split(), "--", "python3", "fractions_seen.py"
            )
            self.assertEqual(sorted(printed.splitlines()), lines, options)


@pytest.mark.thorough
class Doctor(HardwareCase):
    def doctor(self, code, *words):
        done = self.fnode("doctor", "--cluster", "--json", *words)
        self.assertEqual(done.returncode, code, done.stdout + done.stderr)
        self.assertEqual(self.lab.json("a", "status")["unfinished"], [])
        shown = json.loads(done.stdout)
        self.assertTrue(all(it["remedy"] for it in shown["findings"] if it["verdict"] in ("bad", "warning")))
        return {it["subject"]: f"{it['verdict']}: {it['text']}" for it in shown["findings"]}, shown["report"]

    @pytest.mark.gate
    def test_checkpoints_and_links_need_no_torch(self):
        self.start("a", "b")
        found, _ = self.doctor(0)
        for subject in ("a to b: checkpoint", "b to a: checkpoint"):
            self.assertRegex(found[subject], "^good.*restored")
        self.assertRegex(found["a and b: link"], "bit/s from .*bit/s back")
        restored = self.lab.json("a", "jobs", "--name", "doctor-restore")["jobs"]
        self.assertEqual(
            [job["node"] == self.job(self.job(job["id"])["resumes"])["node"] for job in restored], [False] * 2
        )

    def test_each_card_is_tried_and_the_report_hides_what_is_private(self):
        self.start_with_cards(["0:A100", "0:A100", "2:wrong", "3:talks", "4:A100"])
        self.machine.write("dev/infiniband/uverbs0")
        self.ok("node", "drain", "a", "--gpu", "4")
        self.lab.run("a", "secret", "set", "WORD", input="plum")
        found, report = self.doctor(1, ".", "--secret", "WORD")
        expected = [
            "good.*assigned card",
            "bad.*assigned 1, but has computed on 0",
            "bad.*is wrong",
            "bad.*10.1.2.3",
            "skipped",
        ]
        for number, pattern in enumerate(expected):
            self.assertRegex(found[f"a: GPU {number}"], pattern)
        self.assertIn("node-1: GPU 3: bad: OSError: no kernel in *** for *** at *** on node-1\n", report)
        self.assertIn("only 64 KiB", found["a: locked memory"])
        command = self.machine.command(*self.lab.command("a", "doctor"))
        self.assertIn(
            b"LimitMEMLOCK", subprocess.run(command, env=self.lab.environment, capture_output=True, check=False).stdout
        )

    def test_nodes_that_are_down_or_full_are_named_and_no_job_stays(self):
        self.start("a", "b", "c")
        self.lab.kill("c")
        self.write("torch.py", "import time; time.sleep(1000)")
        self.assertIn("nobody", self.fnode("doctor", "--cluster", "--node", "nobody").stderr)
        command = self.lab.command("a", "doctor", "--cluster", "--node", "a", self.project)
        with subprocess.Popen(command, env=self.lab.environment, stderr=subprocess.DEVNULL) as process:
            until(lambda: self.lab.json("a", "status")["running"])
            process.send_signal(signal.SIGINT)
        self.assertEqual((process.returncode, self.lab.json("a", "status")["unfinished"]), (130, []))
        cpus = self.lab.json("a", "node", "show", "b")["cpu_milli"] / 1000
        self.printed(self.submit("echo full; sleep 1000", "--node", "b", "--cpus", cpus), "full")
        until(lambda: self.lab.json("a", "node", "show", "c")["presence"] != "alive")
        table = self.fnode("doctor", "--cluster", ".", "--timeout", "2s").stdout
        self.assertRegex(table, r"(?s)a: torch +bad.*b: torch +warning +not checked.*\nc +bad.*For a bug report")
        self.assertEqual(len(self.lab.json("a", "status")["unfinished"]), 1)
