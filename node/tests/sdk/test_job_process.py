"""The process that a job gets on a real node: TMPDIR, HOME, threads, ports, proxies, variables and memory."""

import http.server
import json
import os
import shutil
import sys
import threading
import unittest

import pytest

from node.tests.sdk import cases
from testing.lab import until

MIB = 1 << 20
IS_ROOT = os.geteuid() == 0

SOCKETS = """
import multiprocessing, os, socket
temporary = os.environ["TMPDIR"]
assert len(temporary) <= 30 and not os.listdir(temporary), temporary
if os.environ.get("FNODE_ARRAY_INDEX", "3")[-1] == "3":
    socket.socket(socket.AF_UNIX).bind(os.path.join(temporary, "s" * 70))
    with multiprocessing.Manager() as manager:
        assert list(manager.list([1])) == [1]
print(temporary, os.environ["MASTER_PORT"], os.getuid(), "FNODE_STARTED_WARM" in os.environ)
"""

# The same request as that of the MLflow client, and one to a host that only the proxy knows.
REQUESTS = """
import os, urllib.request
url = os.environ["MLFLOW_TRACKING_URI"] + "/api/2.0/mlflow/experiments/get?experiment_id=0"
headers = {"Authorization": "Bearer " + os.environ["MLFLOW_TRACKING_TOKEN"]}
print(urllib.request.urlopen(urllib.request.Request(url, headers=headers)).status)
print(urllib.request.urlopen("http://hub.invalid/model").status, os.environ["no_proxy"], os.environ["NO_PROXY"])
"""

# Holds its memory until the node has measured it.
MEMORY = """
import mmap, os, sys, time
kind, size = sys.argv[1], int(sys.argv[2]) << 20
if kind == "mapped":
    with open(sys.argv[3], "rb") as file:
        data = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)
    sum(data[at] for at in range(0, size, 4096))
elif kind == "shared":
    data = mmap.mmap(-1, size)
    for at in range(0, size, 4096):
        data[at] = 1
else:
    data = b"x" * size
    for _ in range(4):
        if os.fork() == 0:
            time.sleep(600)

def measurements():
    with open(os.environ["FNODE_TRACK"], "a+") as track:
        track.seek(0)
        return track.read().count("memory_bytes")

# The next measurement may have begun too early.
before = measurements()
while measurements() < before + 2 or "forever" in sys.argv:
    time.sleep(0.05)
"""


class Proxy(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.seen.append(self.path)
        self.send_response(204)
        self.end_headers()

    def log_message(self, *arguments):
        pass


@pytest.mark.thorough
class JobProcess(cases.Nodes):
    def setUp(self):
        super().setUp()
        self.node = "a-long-directory-" + "x" * 25
        self.use(self.node)
        self.data = self.home(self.node)
        os.makedirs(self.data)
        self.write("project/README", "")
        os.chdir("project")

    def start(self, config="", **variables):
        """Starts the node. Only the node has `variables`."""
        self.lab.start(self.node, config=config, variables=variables)

    def output(self, script, *options, **variables):
        done = self.outcome("submit", "--follow", *options, "--", "sh", "-c", script, **variables)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout.strip()

    def variables(self, *options, **variables):
        return dict(line.split("=", 1) for line in self.output("env", *options, **variables).splitlines())

    def submit(self, *arguments):
        return json.loads(self.fnode("--json", "submit", *arguments))["id"]

    def ended(self, job):
        self.outcome("job", "wait", job)
        return json.loads(self.fnode("--json", "job", "show", job))

    @pytest.mark.gate
    def test_all_kinds_of_jobs_have_a_short_empty_tmpdir_and_a_port_of_their_own(self):
        self.start()
        self.write("project/sockets.py", SOCKETS)
        kinds = {"cold": ["--array", "1-14"], "warm": ["--array", "1-14", "--warm"]}
        groups = {kind: self.submit(*options, "--", "python", "sockets.py") for kind, options in kinds.items()}
        lines = []
        for kind, group in groups.items():
            self.assertEqual(self.outcome("job", "wait", group).returncode, 0, self.fnode("logs", group + "/3"))
            lines += [self.fnode("logs", f"{group}/{index}").split() for index in range(1, 15)]
            self.assertEqual({line[3] for line in lines[-14:]}, {str(kind == "warm")})
        self.assertEqual(len({line[1] for line in lines}), 28, lines)
        self.fnode("submit", "--wait", "--no-bundle", "--no-capture", "--no-outputs", "--", "python", "-c", SOCKETS)

    def test_tmpdir_survives_the_daemon_and_counts_for_the_disk_limit(self):
        self.start('job_disk_max = "1MiB"', FNODE_ISOLATION="0")
        script = "echo $TMPDIR; until [ -e $TMPDIR/go ]; do sleep 0.05; done; head -c 3M /dev/urandom > $TMPDIR/large"
        job = self.submit("--", "sh", "-c", script + "; sleep 600")
        until(lambda: "\n" in self.outcome("logs", job).stdout)
        temporary = self.fnode("logs", job).strip()
        self.fnode("shutdown")
        self.start('job_disk_max = "1MiB"', FNODE_ISOLATION="0")
        self.write(os.path.join(temporary, "go"), "")
        self.assertEqual(self.ended(job)["state"], "stopped")
        self.assertIn("job_disk_max", self.fnode("logs", job))
        until(lambda: not os.path.lexists(os.path.dirname(os.path.dirname(temporary))))

    def test_a_directory_of_links_that_was_replaced_is_not_used(self):
        self.start(FNODE_ISOLATION="0")
        job = self.submit("--", "sh", "-c", "echo $TMPDIR; sleep 600")
        until(lambda: "\n" in self.outcome("logs", job).stdout)
        links = os.path.dirname(os.path.dirname(self.fnode("logs", job).strip()))
        self.assertEqual(os.stat(links).st_mode & 0o777, 0o711)
        shutil.rmtree(links)
        os.mkdir(links)
        self.addCleanup(os.rmdir, links)
        temporary = self.output("touch $TMPDIR/x && echo $TMPDIR")
        self.assertFalse(temporary.startswith(links) or len(temporary) > 30, temporary)

    def test_files_in_tmpdir_are_inputs_of_cached_functions(self):
        self.start()
        text = "import os, foundations\npath = os.environ['TMPDIR'] + '/number'\n"
        text += "@foundations.cache\ndef read(path):\n    return open(path).read()\n"
        text += "for number in ('1', '22'):\n    with open(path, 'w') as file:\n        file.write(number)\n"
        self.write("project/cached.py", text + "    assert read(path) == number\n")
        self.output("python cached.py")

    def test_jobs_keep_the_home_of_their_account_if_they_can_write_to_it(self):
        self.start()
        self.assertEqual(self.output("echo $HOME"), str(self.lab.disk(self.node) / "home"))

    def test_a_node_that_lives_in_its_data_directory_keeps_a_home_for_each_user(self):
        self.start(HOME=self.data)
        self.output("mkdir ~/.cache && echo model > ~/.cache/x", FNODE_USER="ada")
        self.fnode("shutdown", "--jobs")
        self.start(HOME=self.data)
        self.assertEqual(self.output("cat ~/.cache/x", FNODE_USER="ada"), "model")
        self.assertEqual(self.output("ls -A ~", FNODE_USER="bob"), "")

    @unittest.skipUnless(IS_ROOT, "only root starts jobs as other users")
    def test_users_without_an_account_have_a_private_home_and_a_short_tmpdir(self):
        self.start(FNODE_JOBS_AS="submitter")
        script = "test $(id -u) != 0 -a ${#TMPDIR} -le 30 && touch $TMPDIR/x && echo model > ~/x && echo $HOME"
        home = self.output(script, FNODE_USER="stranger-one")
        self.assertEqual(self.output("cat ~/x", FNODE_USER="stranger-one"), "model")
        script = "cat {}/x 2>/dev/null || echo closed; ln -s / ${{TMPDIR%/*/*}}/x 2>/dev/null || echo closed"
        self.assertEqual(self.output(script.format(home), FNODE_USER="stranger-two"), "closed\nclosed")

    def start_with_a_closed_python(self):
        """Root gets Python 3.40.1. Other accounts get 3.41.2, which has no program `python`, as on Debian."""
        closed, linked, shared = folders = [self.lab.shared / name for name in ("closed", "linked", "shared")]
        for folder in folders:
            folder.mkdir()
        for folder, version in ((closed, "3.40.1"), (shared, "3.41.2")):
            (folder / "python3").write_text(f"#!/bin/sh\necho {version}\n")
            (folder / "python3").chmod(0o755)
        for link in (closed / "python", linked / "python3"):
            link.symlink_to(closed / "python3")
        closed.chmod(0o700)
        self.start(FNODE_JOBS_AS="submitter", PATH=os.pathsep.join(map(str, [*folders, "/usr/bin", "/bin"])))

    def run_as(self, user, *arguments):
        """Returns the record and the log of the job."""
        job = json.loads(self.outcome("--json", "submit", "--no-env", *arguments, FNODE_USER=user).stdout)["id"]
        return self.ended(job), self.fnode("logs", job).strip()

    def test_the_recorded_python_is_that_of_the_command_or_none(self):
        first, other, shims = folders = [self.lab.shared / name for name in ("first", "other/bin", "shims")]
        for folder in folders:
            folder.mkdir(parents=True)
        self.start(PATH=os.pathsep.join(map(str, [first, "/usr/bin", "/bin"])))
        # These are installed after the start of the node.
        versions = {first / "python3": "3.40.1", other / "python3.42": "3.42.7", shims / "python3": "3.43.0"}
        for program, version in versions.items():
            program.write_text(f"#!/bin/sh\necho {version}\n")
            program.chmod(0o755)
        (other / "python3").symlink_to("python3.42")
        header = other.parent / "include/python3.42/patchlevel.h"
        header.parent.mkdir(parents=True)
        header.write_text('#define PY_VERSION_HEX 1\n#define PY_VERSION   "3.42.7"\n')
        real = os.path.realpath(sys.executable)
        for arguments, is_known in (
            (["--", "python3"], True),
            (["--", str(other / "python3")], True),
            ([f"--env=PATH={other}:/usr/bin:/bin", "--", "python3"], True),
            (["--", str(shims / "python3")], False),
            (["--", "sh", "-c", str(other / "python3")], False),
        ):
            record, log = self.run_as("ada", *arguments)
            self.assertRegex(log, r"^3\.4\d\.\d$")
            self.assertEqual(record["attempts"][0]["runtime_info"]["python"], log if is_known else "", arguments)
        record, log = self.run_as("ada", "--", real, "-V")
        self.assertIn(record["attempts"][0]["runtime_info"]["python"], (log.split()[1], "%d.%d" % sys.version_info[:2]))

    @unittest.skipUnless(IS_ROOT, "only root starts jobs as other users")
    def test_a_job_gets_and_records_the_python_that_its_account_can_execute(self):
        self.start_with_a_closed_python()
        for user, version in (("root", "3.40.1"), ("stranger-one", "3.41.2")):
            for program in ["python3"] if shutil.which("python", path="/usr/bin") else ["python3", "python"]:
                record, log = self.run_as(user, "--", program)
                self.assertEqual((record["attempts"][0]["runtime_info"]["python"], log), (version, version))

    @unittest.skipUnless(IS_ROOT, "only root starts jobs as other users")
    def test_only_those_who_get_a_substitute_for_the_python_of_the_node_reuse_its_results(self):
        self.start_with_a_closed_python()

        def run(user, script):
            record, log = self.run_as(user, "--cache", "--", "python3", script)
            return "reused" if "reused_from" in json.dumps(record) else "ran", log

        self.assertEqual(run("stranger-one", "a.py"), ("ran", "3.41.2"))
        self.assertEqual(run("stranger-two", "a.py"), ("reused", "3.41.2"))
        self.assertEqual(run("root", "a.py"), ("ran", "3.40.1"))
        self.assertEqual(run("root", "b.py"), ("ran", "3.40.1"))
        self.assertEqual(run("stranger-one", "b.py"), ("ran", "3.41.2"))

    def test_threads_follow_the_cpus_unless_somebody_sets_them(self):
        self.start("[env]\nRAYON_NUM_THREADS = 5", OMP_NUM_THREADS="64")
        names = ("OMP_NUM_THREADS", "LOKY_MAX_CPU_COUNT", "NUMBA_NUM_THREADS", "RAYON_NUM_THREADS", "MKL_NUM_THREADS")
        cpus = min(2, len(os.sched_getaffinity(0)))
        for options, expected in [
            (["--cpus", "0.5"], ["1", "1", "1", "5", None]),
            (["--cpus", str(cpus - 0.5)], [*[str(cpus)] * 3, "5", None]),
            (["--env", "OMP_NUM_THREADS=7"], ["7", "1", "1", "5", None]),
        ]:
            self.assertEqual(list(map(self.variables(*options).get, names)), expected)
        self.assertNotIn("MASTER_PORT", self.variables("--env", "MASTER_ADDR=alpha"))
        self.assertEqual(self.variables("--env", "MASTER_PORT=7")["MASTER_PORT"], "7")

    def test_a_script_that_is_started_by_hand_keeps_its_settings(self):
        self.start()
        text = "import os\nbefore = dict(os.environ)\nimport foundations\nfoundations.log_metric('a', 1)\n"
        text += "changed = [name for name in os.environ if before.get(name) != os.environ[name]]\n"
        text += "print('FNODE_JOB_ID' in changed, [it for it in changed if 'FNODE' not in it and 'FOUND' not in it])"
        self.assertIn("True []\n", self.script(text, name="project/by_hand.py").stdout)

    def test_calls_to_the_node_bypass_the_proxy(self):
        proxy = self.enter(http.server.HTTPServer(("127.0.0.1", 0), Proxy))
        proxy.seen = []
        threading.Thread(target=proxy.serve_forever, args=(0.01,), daemon=True).start()
        self.addCleanup(proxy.shutdown)
        for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
            del os.environ[name]
        self.start(http_proxy=f"http://127.0.0.1:{proxy.server_port}", NO_PROXY=".lab")
        self.write("project/calls.py", REQUESTS)
        printed = self.output("python calls.py", "--env", "no_proxy=mine").split()
        self.assertEqual(printed, ["200", "204", *["mine,.lab,localhost,127.0.0.1"] * 2])
        self.assertEqual(proxy.seen, ["http://hub.invalid/model"])
        self.assertEqual(self.variables("--env", "no_proxy=*")["no_proxy"], "*")

    @pytest.mark.gate
    def test_settings_of_the_node_reach_jobs_but_its_tokens_do_not(self):
        passed = {"HF_HOME": "/data/hf", "NCCL_IB_PKEY": "1", "REQUESTS_CA_BUNDLE": "/etc/lab.pem"}
        hidden = {"HF_TOKEN": "made-up", "HF_TOKEN_PATH": "/x", "HF_API_KEY": "made-up", "OTHER": "1"}
        self.start('[env]\nSITE = "b"\nNCCL_DEBUG = "INFO"\nLEVEL = 2', NCCL_DEBUG="WARN", **passed, **hidden)
        found = self.variables("--env", "LEVEL=3")
        expected = {**passed, **dict.fromkeys(hidden), "SITE": "b", "NCCL_DEBUG": "INFO", "LEVEL": "3"}
        self.assertEqual({name: found.get(name) for name in expected}, expected)
        self.assertRegex(self.fnode("config", "show"), r"env +LEVEL,NCCL_DEBUG,SITE ")

    def test_a_job_that_only_adds_its_directory_keeps_the_python_path_of_the_node(self):
        self.start('[env]\nPYTHONPATH = "/lab"')
        self.assertEqual(self.variables("--env", "PYTHONPATH=.")["PYTHONPATH"].split(":")[1], "/lab")
        self.assertNotIn("/lab", self.variables("--env", "PYTHONPATH=src")["PYTHONPATH"].split(":"))

    def test_a_wrong_variable_in_the_configuration_is_refused(self):
        mistakes = {"TMPDIR = '/x'": "for each job", "FNODE_USER = 'a'": "set by the node", "A = [1]": "a number"}
        for line, reason in {**mistakes, "'A=B' = 1": "cannot name a variable"}.items():
            self.write(os.path.join(self.data, "config.toml"), "[env]\n" + line)
            done = self.outcome("config", "show")
            self.assertNotEqual(done.returncode, 0)
            self.assertRegex(done.stderr, r"\Afnode: env\..*config.toml cannot be used.*" + reason + r".*\n\Z")

    def test_a_name_alone_passes_the_value_of_the_submitter(self):
        self.start()
        self.assertEqual(self.output("echo $SEED", "--env", "SEED", SEED="a=b"), "a=b")
        for command in ("submit", "service start web", "schedule add @yearly"):
            done = self.outcome(*command.split(), "--no-bundle", "--env", "NOT_SET", "--", "true")
            self.assertEqual(done.returncode, 2)
            self.assertIn("no such variable is set here", done.stderr, command)

    def test_mapped_files_and_shared_pages_count_neither_for_the_limit_nor_in_figures(self):
        self.start()
        self.write("project/memory.py", MEMORY)
        files = [self.shared("data.bin"), "/dev/shm/" + self.lab.base.name]
        for path in files:
            with open(path, "wb") as file:
                self.addCleanup(os.remove, path)
                file.write(bytes(60 * MIB))

        def submit(limit, *words):
            return self.submit(*(["--memory", limit] if limit else []), "--", "python", "memory.py", *words)

        jobs = [(submit(limit, "mapped", "60", files[0]), 0) for limit in ("50MiB", None)]
        jobs += [(submit("50MiB", "mapped", "60", files[1]), 0)]
        jobs += [(submit(limit, "forked", "60"), 60) for limit in ("120MiB", None)]
        too_large = [submit("50MiB", kind, "60", "forever") for kind in ("forked", "shared")]
        for job, own in jobs:
            shown = self.ended(job)
            self.assertEqual(shown["state"], "completed", shown)
            for figure in (shown["attempts"][-1]["memory_max_bytes"], shown["system"]["system/memory_bytes"]["max"]):
                self.assertTrue(own * MIB < figure < (own + 40) * MIB, (figure, shown))
        for job in too_large:
            self.assertEqual(self.ended(job)["attempts"][-1]["ending"]["reason"], "out_of_memory")
