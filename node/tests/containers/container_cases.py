"""The image, the engines and the scenarios of the tests of containers."""

import contextlib
import hashlib
import io
import json
import os
import pathlib
import platform
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import unittest

import pytest

from node.sdk.tests import support
from testing.lab import Lab, files_below, until

IS_ROOT = os.geteuid() == 0
PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
BUSYBOX = shutil.which("busybox", path=PATH)
RUNS_ALL = bool(os.environ.get("FNODE_TEST_ALL_ENGINES"))
DEADLINE_S = support.TIMEOUT_S
TRACKED = """
import os, subprocess, foundations

@foundations.cache
def double(number):
    return 2 * number

foundations.log_metric("score", double(21))
open("model.txt", "w").write(foundations.datasets.get("numbers").read_text())
foundations.save_artifact("model.txt")
listed = subprocess.run([os.environ["FNODE_BIN"], "secret", "list"], capture_output=True, text=True)
print("secrets:", listed.returncode, listed.stderr)
"""


def tar(entries):
    """An archive. A value is the content of a file, the target of a link, or None for a directory."""
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        for name, value in entries.items():
            entry = tarfile.TarInfo(name)
            entry.mode = 0o755
            if isinstance(value, bytes):
                entry.size = len(value)
            else:
                entry.type, entry.linkname = (tarfile.SYMTYPE, value) if value else (tarfile.DIRTYPE, "")
            archive.addfile(entry, io.BytesIO(value) if entry.size else None)
    return data.getvalue()


def image(version, **settings):
    """What `docker save` would write. All versions share their first layer."""
    programs = {"bin/" + name: "busybox" for name in "sh cat echo env httpd id ls sleep stat touch".split()}
    base = {"bin": None, "bin/busybox": pathlib.Path(BUSYBOX).read_bytes(), "lib": "usr/lib", "lib64": "usr/lib64"}
    layers = [tar({**base, "bin/python": "/usr/bin/python3", **programs}), tar({"www": None, "www/version": version})]
    config = {
        "architecture": {"aarch64": "arm64"}.get(platform.machine(), "amd64"),
        "os": "linux",
        "created": "2026-01-01T00:00:00Z",
        "config": {"Env": ["PATH=/bin"], "Entrypoint": ["env", "ENTERED=yes"], "Cmd": "httpd -f -h /www".split()},
        "rootfs": {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256(layer).hexdigest() for layer in layers]},
    }
    config["config"].update(settings)
    index = [{"Config": "config.json", "RepoTags": ["localhost/tiny:1"], "Layers": ["0.tar", "1.tar"]}]
    texts = {"config.json": json.dumps(config).encode(), "manifest.json": json.dumps(index).encode()}
    return tar({"0.tar": layers[0], "1.tar": layers[1], **texts})


def processes():
    """The command line and the variables of each process, by its number."""
    found = {}
    for path in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            found[int(path.name)] = ((path / "cmdline").read_bytes(), (path / "environ").read_bytes())
    return found


@pytest.mark.thorough
class Scenarios:
    """A node `worker` with an engine, and a node `desk` without one. Subclasses choose the engine."""

    engine = uid = chosen = None

    @classmethod
    def setUpClass(cls):
        needed = [cls.engine, "busybox", *(["dockerd"] if cls.engine == "docker" else [])]
        if missing := [name for name in needed if not shutil.which(name, path=PATH)]:
            raise unittest.SkipTest("not installed: " + ", ".join(missing))
        if not support.PROGRAM or (cls.uid == 0 and not IS_ROOT):
            raise unittest.SkipTest("this needs root, and the program fnode")
        # Sockets need short paths.
        cls.lab = Lab.of(cls, program=support.PROGRAM, below="/tmp")
        cls.dir = cls.lab.base
        cls.addClassCleanup(cls.release_files)
        cls.env = {"PATH": PATH, "HOME": str(cls.dir), "XDG_RUNTIME_DIR": str(cls.dir), "FNODE_RESPAWN": "0"}
        cls.prefix, cls.program = [], str(cls.dir / "fnode")
        try:
            os.link(support.PROGRAM, cls.program)
        except OSError:
            shutil.copy(support.PROGRAM, cls.program)
        cls.lab.program, cls.lab.environment = cls.program, cls.env
        cls.start_engine()
        for version in "12":
            (cls.dir / f"{version}.tar").write_bytes(image(version.encode()))
        cls.addClassCleanup(cls.shut_down)
        cls.start("worker")
        engine = cls.json("image", "list")["engine"]
        if engine.startswith("none"):
            cls.skip_if_engine_fails()
            raise AssertionError(engine)
        cls.start("desk", cls.fnode("invite").split()[-1])
        cls.fnode("image", "add", "default/tiny:1", "--file", "1.tar", node="desk")

    @classmethod
    def start_engine(cls):
        os.chmod(cls.dir, 0o755)
        if IS_ROOT:
            os.chown(cls.dir, cls.uid, cls.uid)
            holder = cls.background("unshare", "--net", "sh", "-c", "ip link set lo up && echo && exec sleep 3600")
            if not holder.stdout.readline():
                raise unittest.SkipTest("this machine has no network namespaces")
            cls.prefix = ["nsenter", f"--net=/proc/{holder.pid}/ns/net", f"--setuid={cls.uid}", f"--setgid={cls.uid}"]
        if cls.engine == "podman":
            paths = f'graphroot = "{cls.dir}/graph"\nrunroot = "{cls.dir}/runroot"\n'
            (cls.dir / "storage.conf").write_text(f'[storage]\ndriver = "vfs"\n{paths}')
            (cls.dir / "engine.conf").write_text(f'[engine]\ntmp_dir = "{cls.dir}/libpod"\nevents_logger = "none"\n')
            cls.env.update(CONTAINERS_STORAGE_CONF=f"{cls.dir}/storage.conf", CONTAINERS_CONF=f"{cls.dir}/engine.conf")
            return
        cls.env["DOCKER_HOST"] = f"unix://{cls.dir}/docker.sock"
        (cls.dir / "daemon.json").write_text("{}")
        places = {"data-root": "data", "exec-root": "exec", "pidfile": "pid", "config-file": "daemon.json"}
        options = [f"--{name}={cls.dir}/{path}" for name, path in places.items()]
        daemon = cls.background("dockerd", *options, "--iptables=false", "-s", "vfs", "-H", cls.env["DOCKER_HOST"])
        until(lambda: daemon.poll() is not None or cls.call("docker", "version").returncode == 0)
        if daemon.poll() is not None:
            raise unittest.SkipTest("dockerd cannot run here: " + (cls.dir / "errors").read_text()[-300:])

    @classmethod
    def skip_if_engine_fails(cls):
        cls.call(cls.engine, "load", "--input", "1.tar")
        limits = ["--ulimit=nofile=1024", "--ulimit=nproc=4096"]
        done = cls.call(cls.engine, "run", "--rm", "--network=host", *limits, "localhost/tiny:1", "id")
        if done.returncode:
            raise unittest.SkipTest(f"{cls.engine} cannot run containers here: {done.stderr[-300:]}")

    @classmethod
    def background(cls, *command):
        with open(cls.dir / "errors", "a") as errors:
            process = subprocess.Popen([*cls.prefix, *command], env=cls.env, stdout=subprocess.PIPE, stderr=errors)
        cls.addClassCleanup(process.communicate)
        cls.addClassCleanup(process.terminate)
        return process

    @classmethod
    def shut_down(cls):
        for node in ("desk", "worker"):
            cls.call(cls.program, "--home", cls.lab.home(node), "shutdown", "--jobs")

    @classmethod
    def release_files(cls):
        # Rootless Podman leaves a process that holds its namespace.
        for path in [*cls.dir.glob("libpod/pause.pid"), *cls.dir.glob("libpod/tmp/pause.pid")]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(path.read_text()), signal.SIGKILL)
        for line in reversed(pathlib.Path("/proc/self/mounts").read_text().splitlines()):
            if line.split()[1].startswith(f"{cls.dir}/"):
                subprocess.run(["umount", "--lazy", line.split()[1]], check=False)

    @classmethod
    def call(cls, *command, stdin="", **variables):
        options = {"cwd": cls.dir, "env": {**cls.env, **variables}, "timeout": DEADLINE_S, "input": stdin}
        return subprocess.run([*cls.prefix, *command], capture_output=True, text=True, **options)

    @classmethod
    def fnode(cls, *arguments, node="worker", code=0, **options):
        done = cls.call(cls.program, "--home", cls.lab.home(node), *arguments, **options)
        assert done.returncode == code, f"{arguments}: {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout + (done.stderr if code else "")

    @classmethod
    def json(cls, *arguments, **options):
        return json.loads(cls.fnode("--json", *arguments, **options))

    @classmethod
    def start(cls, node, ticket=""):
        os.chown(cls.lab.disk(node), cls.uid, -1)
        variables = {"FNODE_CONTAINERS": cls.engine if node != "desk" else "off", "FNODE_CONTAINER_MOUNTS": "/usr"}
        variables["FNODE_SHARED_DIRECTORY"] = cls.dir
        # The nodes need the files of the engine, which the test also uses.
        options = {"desk": True, "join": False, "ticket": ticket, "prefix": cls.prefix, "variables": variables}
        cls.lab.start(node, "--gpus", "0", "--cpus", "4", **options)

    def setUp(self):
        if not RUNS_ALL and not any(word in self._testMethodName for word in self.chosen):
            self.skipTest("another engine runs this scenario; FNODE_TEST_ALL_ENGINES=1 runs it here, too")

    def submit(self, script, *options, **more):
        command = ["submit", "--project", "p", *([] if "--image" in options else ["--image", "tiny:1"]), *(options or ["--no-bundle"])]
        return self.json(*command, "--", "sh", "-c", script, **more)["id"]

    def ended(self, job):
        self.call(*self.lab.command("worker"), "job", "wait", job)
        return self.json("job", "show", job)

    def wait_for_line(self, job, line):
        until(lambda: line in self.call(*self.lab.command("worker"), "logs", job).stdout)

    def assert_no_container(self):
        # A daemon that has just started tries its engine with a container. This command waits for the end of that.
        self.assertRegex(self.json("image", "list")["engine"], self.engine)
        until(lambda: not list(self.lab.home("worker").glob("containers/*")))
        self.assertEqual(self.call(self.engine, "ps", "--all", "--format={{.Image}} {{.Status}}").stdout, "")

    def process_of(self, job, words):
        mark = f"FNODE_JOB_ID={job}".encode()
        return next(pid for pid, (line, env) in processes().items() if mark in env and words in line)

    def kill_node(self, *parts):
        home = str(self.lab.home("worker")).encode()
        for pid, (line, _) in processes().items():
            if line.startswith(self.program.encode()) and home in line and any(part in line for part in parts):
                os.kill(pid, signal.SIGKILL)
                until(lambda pid=pid: not processes().get(pid, [b""])[0])

    def test_a_job_passes_on_its_files_but_not_its_changes(self):
        (self.dir / "many/sub").mkdir(parents=True)
        for number in range(300):
            (self.dir / f"many/sub/{number}").write_text(f"{number}\n")
        script = "set -e; stat -c %z sub/0; ls . out; cat sub/1; echo more >>sub/1; touch made out/save sub/new"
        logs = []
        for _ in range(2):
            job = self.submit(script, "many", "--checkpoint", "out")
            self.assertEqual(self.ended(job)["state"], "completed")
            until(lambda: not list(self.lab.home("worker").glob("jobs/*/note")))
            logs.append(self.fnode("logs", job).splitlines())
        # The first line shows when a file was made. Files on tmpfs are not passed on.
        start = int(self.call("stat", "-fc%T", ".").stdout == "tmpfs\n")
        self.assertEqual(logs[0][start:], logs[1][start:])

    def test_ranks_share_a_directory_of_the_lab(self):
        self.start("second", self.fnode("invite").split()[-1])
        self.addCleanup(self.lab.stop, "second", "--jobs")
        self.fnode("dataset", "add", "archives", "2.tar", "--project", "p")
        script = """ls datasets/archives/ > part-$NODE_RANK; touch $FNODE_CHECKPOINT_DIR/$NODE_RANK
            until [ -e $FNODE_CHECKPOINT_DIR/1 ]; do sleep 0.1; done; cat part-*"""
        job = self.submit(script, "--no-bundle", "--nodes", "2", "--shared-directory", "--dataset", "archives")
        self.assertEqual((self.ended(job)["state"], self.fnode("logs", job)), ("completed", "2.tar\n2.tar\n"))

    @pytest.mark.gate
    def test_a_job_has_its_files_secrets_and_user_and_tracks_its_results(self):
        (self.dir / "code").mkdir()
        (self.dir / "code/train.py").write_text(TRACKED)
        (self.dir / "numbers.txt").write_text("1 2")
        self.fnode("dataset", "add", "default/numbers", "numbers.txt")
        self.fnode("secret", "set", "SSH_KEY", "--project", "p", stdin="first\nsecond")
        has_python = os.path.exists("/usr/bin/python3")
        script = 'echo errors >&2; exec 2>&1; echo "$ENTERED $SSH_KEY $DOCKER_HOST"\n'
        script += "cat /www/version datasets/numbers/*; echo; id -u\n"
        script += "ls $FNODE_HOME/identity || touch $FNODE_HOME/blobs/x || echo closed; touch /job/made\n"
        options = ["--dataset", "numbers", "--secret", "SSH_KEY", "--env", "DOCKER_HOST=tcp://nowhere", "code"]
        # A root node runs the jobs of unknown users with an id of their own.
        user = {"FNODE_USER": "stranger"} if self.uid == 0 else {}
        job = self.submit(script + "python train.py\n" * has_python + "exit 125", *options, **user)
        shown, log = self.ended(job), self.fnode("logs", job)
        # The engine copies the two outputs separately, so their order is not certain.
        self.assertIn("errors\n", log)
        log = log.replace("errors\n", "")
        self.assertIn("yes *****\n****** tcp://nowhere\n11 2\n", log)
        self.assertIn("closed\n", log)
        self.assertEqual("0" in log.splitlines(), self.uid != 0, log)
        self.assertEqual(shown["attempts"][-1]["ending"]["exit_code"], 125, shown)
        self.assertRegex(shown["image"], "^tiny:1@[0-9a-f]{12}$")
        self.fnode("job", "get", job, "--to", "got")
        self.assertTrue((self.dir / "got/made").exists())
        if has_python:
            self.assertRegex(log, "secrets: 1 .*job")
            self.assertEqual((self.dir / "got/model.txt").read_text(), "1 2")
            self.assertRegex(self.fnode("job", "show", job), r"score\W+42")
            self.assertIn("double", self.fnode("cache", "list"))
        self.assert_no_container()

    @pytest.mark.gate
    def test_a_job_without_its_files_stays_in_the_directory_of_its_image(self):
        (self.dir / "app.tar").write_bytes(image(b"app", WorkingDir="/www"))
        self.fnode("image", "add", "default/app:1", "--file", "app.tar")
        (self.dir / "given").mkdir()
        (self.dir / "given/version").write_text("given")

        def log(*options, script="cat version; echo"):
            job = self.submit(script, *options)
            self.assertEqual(self.ended(job)["state"], "completed", self.fnode("logs", job))
            return self.fnode("logs", job)

        self.assertEqual(log("--no-bundle", "--image", "app:1"), "app\n")
        self.assertEqual(log("given", "--image", "app:1"), "given\n")
        for options in (["--image", "app:1", "--writes", "kept"], []):
            self.assertEqual(log("--no-bundle", *options, script="touch kept /job/other $TMPDIR/x; ls"), "kept\nother\n")
        said = log("--no-bundle", "--image", "app:1", script="touch model.pt .hidden")
        self.assertIn("the job wrote /www/model.pt into its container, which is not kept", said)

    def test_a_run_starts_in_a_folder_of_its_files_with_its_three_streams(self):
        (self.dir / "piped/below").mkdir(parents=True)
        (self.dir / "piped/below/head").write_text("first\n")
        words = ["run", "piped", "--image=tiny:1", "--chdir=below", "--", "sh", "-c", "cat head -; echo progress >&2"]
        done = self.call(self.program, "--home", self.lab.home("worker"), *words, stdin="second\n")
        self.assertEqual((done.returncode, done.stdout), (0, "first\nsecond\n"), done.stderr)
        self.assertIn("progress\n", done.stderr)

    def test_a_job_has_a_short_tmpdir_and_its_files_in_the_home_last(self):
        for user in [{}, {"FNODE_USER": "stranger"}] if self.uid == 0 else [{}]:
            for script in ("echo model > ~/x", "cat ~/x && touch $TMPDIR/x && ls $PWD/../.fnode-tmp && echo $TMPDIR"):
                job = self.submit(script, **user)
                self.assertEqual(self.ended(job)["state"], "completed", self.fnode("logs", job))
            self.assertEqual(self.fnode("logs", job).split(), ["model", "x", "/tmp/job"])

    def test_a_job_has_sessions_inside_its_container(self):
        job = self.submit("sleep 1000")
        until(lambda: self.json("job", "show", job, node="desk")["state"] == "running")
        script = "cat /www/version -; echo $FNODE_JOB_ID; $FNODE_BIN secret list 2>&1; $FNODE_BIN whoami"
        shown = self.fnode("exec", job, "--", "sh", "-c", script, stdin="typed ", node="desk")
        self.assertRegex(shown, f"^[12]typed {job}\n.*a job may not")
        locked = self.fnode("exec", job, "--", "sh", "-c", "ulimit -l", stdin="", node="desk")
        self.assertEqual(locked.strip(), subprocess.getoutput("ulimit -Hl"))
        self.assertIn("/dev/pts/", self.fnode("exec", "-t", job, "--", "busybox", "tty", stdin="", node="desk"))
        self.assertRegex(self.fnode("shell", "--project", "p", "--image", "tiny:1", stdin="cat /www/version"), "[12]")
        self.fnode("stop", job)
        self.assert_no_container()

    def test_a_job_above_its_memory_is_out_of_memory(self):
        script = "a=x; for i in $(busybox seq 26); do a=$a$a; done; sleep 100; exit"
        shown = self.ended(self.submit(script, "--no-bundle", "--memory", "32MiB"))
        self.assertEqual(shown["attempts"][-1]["ending"]["reason"], "out_of_memory", shown)

    def test_a_job_survives_the_daemon_and_the_client_and_is_paused_and_stopped_with_grace(self):
        self.fnode("secret", "set", "WORD", stdin="not-for-ps")
        script = 'trap "echo saved; exit" TERM; echo ready; while :; do sleep 100 & wait; echo awake; done'
        job = self.submit(script, "--no-bundle", "--secret", "WORD")
        self.wait_for_line(job, "ready")
        self.assertEqual([line for line, _ in processes().values() if b"not-for-ps" in line], [])
        supervisor, inside = self.process_of(job, b"supervise-container"), self.process_of(job, b"sleep\x00100")
        for number, state in ((signal.SIGTSTP, ") T "), (signal.SIGCONT, ") S ")):
            os.kill(supervisor, number)
            until(lambda state=state: state in pathlib.Path(f"/proc/{inside}/stat").read_text())
        os.kill(self.process_of(job, b"--attach"), signal.SIGKILL)
        self.kill_node(b"start")
        self.start("worker")
        self.wait_for_line(job, "client has ended")

        # Output is lost until the new client is attached. Only a line that arrives proves that it is.
        def has_output():
            with contextlib.suppress(StopIteration, ProcessLookupError):
                os.kill(self.process_of(job, b"sleep\x00100"), signal.SIGKILL)
            return "awake" in self.fnode("logs", job).partition("client has ended")[2]

        until(has_output)
        self.fnode("stop", job)
        shown = self.ended(job)
        self.assertEqual((shown["state"], len(shown["attempts"])), ("stopped", 1), shown)
        self.wait_for_line(job, "saved")
        self.assert_no_container()

    def test_no_container_is_left_when_its_supervisor_or_the_whole_node_is_killed(self):
        job = self.submit('echo "attempt $FNODE_ATTEMPT"; [ $FNODE_ATTEMPT -ge 3 ] || sleep 1000')
        self.wait_for_line(job, "attempt 1")
        os.kill(self.process_of(job, b"supervise-container"), signal.SIGKILL)
        self.wait_for_line(job, "attempt 2")
        supervisor = self.process_of(job, b"supervise-container")
        self.kill_node(b"start", b"runner")
        os.kill(supervisor, signal.SIGKILL)
        self.start("worker")
        self.assertEqual(self.ended(job)["state"], "completed")
        self.assert_no_container()
        self.assertEqual([line for line, env in processes().values() if job.encode() in env], [])

    def test_a_service_listens_on_its_own_port_and_gets_a_new_image(self):
        self.fnode("service", "start", "web", "--image", "tiny:1", "--port", "80", node="desk")
        self.assertEqual(self.fnode("service", "call", "web", "/version", node="desk").strip(), "1")
        self.fnode("image", "add", "default/tiny:2", "--file", "2.tar")
        self.assertIn("uses image", self.fnode("image", "remove", "default/tiny:1", code=1))
        self.fnode("service", "update", "web", "--image", "tiny:2")
        self.assertEqual(self.fnode("service", "call", "web", "/version").strip(), "2")
        self.fnode("service", "remove", "web")
        self.assert_no_container()
        until(lambda: self.call(*self.lab.command("worker"), "image", "remove", "default/tiny:2").returncode == 0)
        until(lambda: len(list(self.lab.home("worker").glob("images/*"))) == 1)

    def test_a_service_gets_no_answers_from_outside_its_container(self):
        script = 'echo "port=$PORT"; until [ -e $TMPDIR/go ]; do sleep 0.1; done; httpd -f -h /www -p 127.0.0.1:$PORT'
        self.fnode("service", "start", "late", "--no-wait", "--image", "tiny:1", "--", "sh", "-c", script)

        def log():
            return self.call(*self.lab.command("worker"), "service", "logs", "late").stdout

        port = until(lambda: re.search(r"port=(\d+)", log()))[1]
        other = self.background(BUSYBOX, "httpd", "-f", "-h", "/usr/share", "-p", f"127.0.0.1:{port}")
        until(lambda: "a program outside of this job" in log())
        other.kill()
        other.wait()
        for path in self.lab.home("worker").glob("jobs/*/.fnode-tmp/http.sock"):
            path.with_name("go").touch()
        self.assertEqual(self.fnode("service", "call", "late", "/version").strip(), "1")
        self.fnode("service", "remove", "late")
        self.assert_no_container()

    def test_a_workspace_says_that_its_image_needs_python(self):
        text = self.fnode("workspace", "start", "bare", "--image", "tiny:1", "--print", code=1)
        self.assertRegex(text, "check that the image .*tiny:1.* has python3")
        self.fnode("workspace", "remove", "bare", "--yes")

    def test_a_tag_of_the_engine_is_resolved_and_stored_at_the_submission(self):
        def layers(node):
            large = [path.stat().st_size for path in files_below(self.lab.home(node) / "blobs")]
            return [size for size in large if 500_000 < size < (self.dir / "1.tar").stat().st_size]

        self.call(self.engine, "load", "--input", "2.tar")
        self.call(self.engine, "tag", "localhost/tiny:1", "own:1")
        (self.dir / "old").mkdir()
        (self.dir / "old/job.config.yaml").write_text("worker:\n  image: own:1\n")
        script = "from foundations import submit; submit(job_dir='old', command='cat /www/version', stream_job_logs=1)"
        variables = {"FNODE_HOME": str(self.lab.home("worker")), "FNODE_BIN": self.program, "PYTHONPATH": support.SDK}
        command = [sys.executable, "-B", "-c", script]
        variables["FOUNDATIONS_COMMAND_LINE"] = "True"
        done = subprocess.run(command, cwd=self.dir, env=variables, capture_output=True, text=True, timeout=DEADLINE_S)
        self.assertRegex(done.stdout + done.stderr, r"(?s)in a container of the image own:1.*\n2\n.*has completed")
        self.assertEqual(self.json("image", "add", "own:1")["copied_to"], "desk")
        self.assertEqual((len(layers("worker")), len(layers("desk"))), (1, 1))
