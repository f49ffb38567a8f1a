"""The wheel for laptops with real nodes. The laptop has no program fnode, and a Python like that of Windows."""

import json
import os
import pathlib
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import zipfile
from unittest import mock

import pytest

from node.tests.sdk import cases
from node.sdk.tests import support
from testing.lab import until

from foundations import _client
from foundations._errors import DaemonError, FoundationsError, RefusedError
from foundations._laptop import listing, login, submit, tracking, transport, upload

LIKE_WINDOWS = """
import os, socket, sys

for name in "fork getuid geteuid memfd_create pread register_at_fork uname O_CLOEXEC O_NOFOLLOW O_NONBLOCK".split():
    vars(os).pop(name, None)
del socket.AF_UNIX
os.supports_dir_fd.clear()
sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource", "termios"]))
"""
TRACKED = """
import os, time, foundations

def wait_for(name):
    while not os.path.exists(name):
        time.sleep(0.05)

foundations.log_param("optimizer", "sgd")
foundations.log_param("optimizer", "adam")
foundations.set_tag("kind", "trial")
foundations.log_metric("loss", 0.5)
wait_for("go")
foundations.log_metric("loss", foundations.cache(lambda: 0.1 + 0.2)())
foundations.log_metrics({"note": "good", "gap": float("inf")})
with open("model.bin", "wb") as file:
    file.write(b"a\\nb\\r\\n")
foundations.save_artifact("model.bin", key="model")
wait_for("end")
raise ValueError("diverged")
"""
POOL = """
import os, time, foundations

@foundations.cache
def size(data):
    return len(data)

def place(number):
    return number, "FNODE_ATTEMPT" in os.environ

if __name__ == "__main__":
    with foundations.Executor(cpus=0.5) as pool:
        print(list(pool.map(place, range(2))), flush=True)
        while not os.path.exists("go"):
            time.sleep(0.05)
        print(pool.submit(size, os.urandom(3_000_000)).result())
        print(repr(pool.submit(divmod, 1, 0).exception())[:17])
"""


class Lab(cases.Nodes):
    """Base class. `laptop` runs the command of the wheel."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        command = [sys.executable, os.path.join(support.REPOSITORY, "scripts", "package"), "client"]
        cls.wheel = subprocess.check_output([*command, "--output", folder.name], text=True).split(" (")[0]
        cls.packages = os.path.join(folder.name, "packages")
        with zipfile.ZipFile(cls.wheel) as wheel:
            wheel.extractall(cls.packages)
        with open(os.path.join(cls.packages, "sitecustomize.py"), "w") as file:
            file.write(LIKE_WINDOWS)

    def setUp(self):
        super().setUp()
        os.environ.update(XDG_CACHE_HOME=self.path("cache"), XDG_CONFIG_HOME=self.path("config"))
        os.makedirs("programs")
        os.symlink(shutil.which("git"), "programs/git")
        self.variables = {"HOME": self.path("laptop"), "PATH": self.path("programs"), "PYTHONPATH": self.packages}
        self.variables["LANG"] = "C.UTF-8"
        # The laptop has no node.
        del os.environ["FNODE_HOME"]
        self.start("one")
        self.lab.json("one", "user", "add", "ada")
        made = self.run_program(self.lab.command("one", "token", "create", "laptop", "--user", "ada"))
        self.token = made.stdout.strip()
        *_, self.url, _, self.fingerprint = made.stderr.split()

    def start(self, node):
        self.lab.start(node, config='page = "127.0.0.1:0"\n')

    def run_program(self, command, code=0, stdin="", env=None):
        done = subprocess.run(
            command, env=env, input=stdin, capture_output=True, encoding="utf-8", timeout=support.TIMEOUT_S
        )
        self.assertEqual(done.returncode, code, done.stdout + done.stderr)
        return done

    def laptop(self, *arguments, code=0, stdin="", **variables):
        command = [sys.executable, "-m", "foundations._laptop", *arguments]
        done = self.run_program(command, code, stdin, dict(self.variables, **variables))
        self.assertNotIn("Traceback", done.stderr)
        return done

    def json(self, *arguments):
        return json.loads(self.laptop("--json", *arguments).stdout)

    def log_in(self):
        return self.laptop("login", self.url, "--fingerprint", self.fingerprint, stdin=f"\ufeff{self.token}\r\n")

    def begin(self, script, directory="."):
        """Starts a script on the laptop."""
        command = [sys.executable, self.write(os.path.join(directory, "script.py"), script, newline="\r\n")]
        process = subprocess.Popen(
            command, cwd=directory, env=self.variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )
        self.addCleanup(process.communicate)
        self.addCleanup(process.kill)
        return process

    def output(self, process, code=0):
        output = process.communicate(timeout=support.TIMEOUT_S)[0]
        self.assertEqual(process.returncode, code, output)
        return output

    def transport(self, kind=transport.HttpsTransport):
        """A transport in this process, which has all of Linux."""
        made = kind(login.Login(self.token, [login.Port(self.url, [login.fingerprint(self.fingerprint)])]))
        self.addCleanup(lambda: [idle[0].close() for idle in made._idle])
        return made

    def newest(self, node, metric):
        """Waits until the newest job has the metric."""

        def read():
            jobs = [
                self.lab.json(node, "job", "show", job["id"]) for job in self.lab.json(node, "jobs", "-n", "1")["jobs"]
            ]
            return jobs and metric in jobs[0].get("metrics", {}) and jobs[0]

        return until(read)


@pytest.mark.thorough
class Commands(Lab):
    @pytest.mark.gate
    def test_a_laptop_sets_and_uses_secrets(self):
        self.log_in()
        self.laptop("secret", "set", "KEY", stdin="sésame\r\n")
        self.assertEqual(self.json("secret", "list")["names"], ["KEY"])
        words = ("submit", "--no-bundle", "--follow", "--secret", "KEY", "--", "sh", "-c", "printenv KEY | tr s S")
        self.assertEqual(self.laptop(*words).stdout, "SéSame\n")
        self.laptop("secret", "remove", "KEY")
        self.assertIn("neither ada nor project", self.laptop(*words, code=1).stderr)

    @pytest.mark.gate
    def test_a_project_of_windows_is_submitted_followed_and_fetched(self):
        self.assertRegex(self.log_in().stdout, "user +ada")
        script = "import os\nprint(sorted(os.listdir()), os.environ['SEED'])\nopen('a:b.txt', 'w').write('ä\\n')\n"
        self.write("mnist/src/train.py", script, newline="\r\n")
        self.write("mnist/.fnodeignore", "\ufeff*.log\nraw/\n", newline="\r\n")
        for name in "old.log", "raw/x", ".venv/pyvenv.cfg":
            self.write("mnist/" + name, "left out")
        self.write("mnist/data.bin", "x" * 2_000_000)
        options = "mnist", "--cpus", "0.5", "--env", "SEED", "--name", "first", "-f"
        done = self.laptop("submit", *options, "--", "py", r".\src\train.py", SEED="7")
        self.assertEqual(done.stdout, "['.fnodeignore', 'data.bin', 'src'] 7\n")
        job = self.lab.json("one", "job", "show", "first")
        self.assertEqual((job["user"], job["project"], job["cpu_milli"]), ("ada", "mnist", 500))
        self.assertEqual(self.laptop("logs", "first").stdout, done.stdout)
        self.assertIn("a%3Ab.txt", self.laptop("job", "get", "first", "--to", "got").stderr)
        self.assertEqual((os.listdir("got"), self.read("got", "a%3Ab.txt")), (["a%3Ab.txt"], "ä\n"))

        os.rename("mnist/data.bin", "mnist/moved.bin")
        self.write("mnist/wait.sh", "#!/bin/sh\nsleep 600\n")
        second = self.json("submit", "mnist", "--", r".\wait.sh")
        self.assertEqual(second["sent_bytes"], 20)
        until(lambda: self.lab.json("one", "job", "show", second["id"])["state"] == "running")
        self.laptop("stop", second["id"])
        self.laptop("job", "wait", second["id"], code=1)
        self.assertRegex(self.laptop("jobs", "--sort", "-submitted").stdout, r"(?s)ada +stopped.*first +ada +completed")

    @pytest.mark.gate
    def test_a_project_gives_its_name(self):
        self.log_in()
        self.write("clone/fnode.toml", 'project = "shop"\n', newline="\r\n")
        self.json("submit", "--no-bundle", "--project", "other", "--", "true")
        os.chdir("clone")
        self.assertEqual(self.json("jobs")["jobs"], [])
        self.json("submit", "--", "true")
        self.lab.run("one", "submit", "--no-bundle", "--project", "shop", "--", "true")
        for options, projects in (
            ([], ["shop", "shop"]),
            (["--mine"], ["shop"]),
            (["--all-projects"], ["shop", "shop", "other"]),
        ):
            self.assertEqual([job["project"] for job in self.json("jobs", *options)["jobs"]], projects)

    @pytest.mark.gate
    def test_a_script_is_tracked_while_it_runs(self):
        self.log_in()
        process = self.begin(TRACKED)
        job = self.newest("one", "loss")
        self.assertEqual((job["state"], job["user"], job["metrics"]["loss"]["last"]), ("running", "ada", 0.5))
        self.write("go", "")
        self.write("end", "")
        self.assertNotIn("WARNING", self.output(process, 1))
        job = self.json("job", "show", job["id"])
        last = {name: metric["last"] for name, metric in job["metrics"].items()}
        self.assertEqual(last, {"loss": 0.1 + 0.2, "note": "good", "gap": {"f": "inf"}})
        self.assertEqual((job["params"], job["tags"]), ({"optimizer": "adam"}, {"kind": "trial"}))
        self.assertEqual((job["state"], job["error"]["exception"]), ("failed", "ValueError: diverged"))
        self.assertEqual([artifact["key"] for artifact in job["artifacts"]], ["model"])
        self.laptop("job", "get", job["id"], "--to", "got")
        self.assertEqual(pathlib.Path("got/model.bin").read_bytes(), b"a\nb\r\n")
        self.assertEqual(os.listdir("laptop/.cache/fnode/laptop/runs"), [])

    def test_pip_installs_the_command(self):
        self.run_program([sys.executable, "-m", "venv", "environment"])
        self.run_program(["environment/bin/pip", "install", "--no-index", "--disable-pip-version-check", self.wheel])
        variables = dict(self.variables, PYTHONPATH="", FNODE_URL=self.url, FNODE_TOKEN=self.token)
        command = ["environment/bin/fnode", "submit", "--no-bundle", "--propagate", "--", "sh", "-c", "exit 7"]
        self.assertIn("has an unknown certificate", self.run_program(command, 1, env=variables).stderr)
        self.run_program(command, 7, env=dict(variables, FNODE_FINGERPRINT=self.fingerprint))

    def test_the_token_goes_only_to_the_pinned_certificate(self):
        self.assertIn("run: fnode login URL", self.laptop("jobs", code=1).stderr)
        self.assertIn("run: fnode login URL. This script is not tracked", self.output(self.begin("import foundations")))
        self.assertIn(self.fingerprint, self.laptop("login", self.url, code=1, stdin=self.token).stderr)
        wrong = self.laptop("login", self.url, "--fingerprint", "00" * 32, code=1, stdin=self.token)
        self.assertIn("not the given one", wrong.stderr)
        wrong = self.laptop("login", self.url, "--fingerprint", self.fingerprint, code=1, stdin=self.token + "x")
        self.assertIn("fnode token create", wrong.stderr)
        self.assertFalse(os.path.exists("laptop"))
        self.log_in()
        stored = self.read("laptop/.config/fnode/login.json")
        self.write("laptop/.config/fnode/login.json", stored.replace(login.fingerprint(self.fingerprint), "00" * 32))
        refused = self.laptop("submit", "--no-bundle", "--", "true", code=1)
        self.assertIn("has another certificate than the pinned one", refused.stderr)
        self.assertEqual(self.lab.json("one", "jobs")["jobs"], [])
        self.laptop("login", "--forget")
        self.assertEqual(os.listdir("laptop/.config/fnode"), [])

    def test_options_and_their_errors_are_those_of_the_program(self):
        self.log_in()
        self.lab.json("one", "pause")
        self.write("p/requirements.txt", "# none\r\n")
        self.write("p/conf/packages.txt", "nothing-like-this\r\n")
        self.write("p.json", '\ufeff{"rate": 0.1}\r\n')
        options = "p --memory 1GiB --array 1-3 --timeout 1h30m --retries 2 --params p.json".split()
        jobs = [
            self.json("submit", *options, "--packages", r"conf\packages.txt", "--", "true"),
            self.lab.json("one", "submit", *options, "--packages", "conf/packages.txt", "--", "true"),
        ]
        names = "project memory_bytes indices timeout_s retries params_json environment".split()
        ours, theirs = ([self.lab.json("one", "job", "show", job["id"])[name] for name in names] for job in jobs)
        self.assertEqual(ours, theirs)
        for wrong in "--cpus x -- true", "--colour -- true", "p true", "p --packages none.txt -- true":
            expected = self.run_program(self.lab.command("one", "submit", *wrong.split()), 2).stderr
            self.assertEqual(self.laptop("submit", *wrong.split(), code=2).stderr, expected)
        self.assertIn("--gpu-memory", self.laptop("submit", "--help").stdout)
        self.assertIn("requirements.txt", self.laptop("submit", "--active-env", "--", "true", code=2).stderr)
        self.assertIn("not a command on a laptop", self.laptop("start", code=2).stderr)
        self.write("p/run.sh", "echo\n", newline="\r\n")
        warnings = self.laptop("submit", "p", "--", "sh", "run.sh").stderr
        self.assertRegex(warnings, "run.sh has Windows line ends")

    def test_parameters_in_lists_are_those_of_the_program(self):
        def columns(table):
            titles, cells = table.lower().splitlines()
            found = re.finditer(r"batch.size|model\S*|seed", titles)
            return {title[0]: cells[title.start() :].split()[0] for title in found}

        self.log_in()
        self.write("p/train.py", "import foundations\nfoundations.log_params({'batch_size': 8, 'seed': 2})")
        given = json.dumps({"batch-size": 8, "seed": 1, "model": {"depth": 3}})
        self.laptop("submit", "p", "--name", "fit", "--wait", "--params", given, "--", "python3", "train.py")
        for options in ["--params"], ["--sort", "param:seed"]:
            expected = columns(self.run_program(self.lab.command("one", "jobs", *options)).stdout)
            self.assertEqual(expected, {"batch_size": "8", "model.depth": "3", "seed": "2"})
            self.assertEqual(columns(self.laptop("jobs", *options).stdout), expected)
        self.assertIn("batch_size=8, model.depth=3, seed=2", self.laptop("show", "fit").stdout)
        self.assertNotIn("recorded", self.json("jobs", "--params")["jobs"][0])

    def test_logs_and_files_of_a_running_job(self):
        self.log_in()
        script = (
            f"seq 5; mkdir out; echo 1 > out/a; ln -s a out/b; until [ -e {self.shared('go')} ]; do sleep 0.1; done"
        )
        job = self.json("submit", "--no-bundle", "--", "sh", "-c", script + "; echo end")["id"]
        until(lambda: self.laptop("logs", job).stdout and "out/b" in self.laptop("job", "files", job).stdout)
        self.assertEqual(self.laptop("logs", job, "-n", "2").stdout, "4\n5\n")
        self.assertIn("running job", self.laptop("job", "get", job, r"out\a", "--to", ".").stdout)
        self.assertEqual(os.listdir("out"), ["a"])
        command = [sys.executable, "-m", "foundations._laptop", "logs", "-f", "-n", "1", job]
        with subprocess.Popen(
            command, env=self.variables, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
        ) as process:
            first = process.stdout.readline()
            self.write(self.shared("go"), "")
            self.assertEqual(first + process.stdout.read(), b"5\nend\n")
        self.laptop("job", "get", job)
        self.assertEqual(self.read(job, "out", "b"), "1\n")
        self.assertIn("already exists", self.laptop("job", "get", job, code=1).stderr)

    def test_python_submits_with_the_configuration_of_the_project(self):
        self.log_in()
        self.write("p/job.config.yaml", "project_name: digits\nparams:\n  rate: 0.5\n", newline="\r\n")
        self.write("p/src/main.py", "import foundations\nprint(foundations.load_parameters())")
        script = (
            "import foundations\nfoundations.submit(job_directory='p', command=[r'src\\main.py'], stream_job_logs=True)"
        )
        output = self.output(self.begin(script))
        self.assertRegex(output, r"(?s)in project 'digits'.*\{'rate': 0.5\}")
        self.assertNotIn("WARNING", output)
        self.write("p/job.config.yaml", "num_gpus: many\n")
        self.assertIn(f"ConfigurationError: {self.path('p', 'job.config.yaml')}:1", self.output(self.begin(script), 1))

    def test_the_executor_runs_calls_in_the_lab(self):
        self.log_in()
        self.write("project/go", "")
        output = self.output(self.begin(POOL, "project"))
        self.assertEqual(output.splitlines(), ["[(0, True), (1, True)]", "3000000", "ZeroDivisionError"])

    def test_a_lost_response_causes_no_second_job_and_no_second_point(self):
        lost = []

        class Forgetful(transport.HttpsTransport):
            def send(self, method, path, *more):
                response = super().send(method, path, *more)
                if method == "POST" and path.startswith("/jobs") and path not in lost:
                    lost.append(path)
                    raise DaemonError("the connection has ended")
                return response

        link = self.transport(Forgetful)
        job = submit.Submission(link, {"arguments": ["--no-bundle", "--", "true"]}, self.fail).submit()
        self.assertEqual([listed["id"] for listed in self.lab.json("one", "jobs")["jobs"]], [job["id"]])
        with mock.patch.object(tracking, "shared", lambda: link):
            run = tracking.begin({"project": "p", "command": ["train.py"]})
        self.write(run["track"], '["m","loss",1,null,5]\n["m","loss",2,null,6]\n')
        run["finish"](0)
        job = self.lab.json("one", "job", "show", run["job"])
        self.assertEqual((len(lost), job["state"], job["metrics"]["loss"]["count"]), (2, "completed", 2))

    def test_the_node_reads_none_of_its_own_files_for_a_laptop(self):
        client, secret = _client.Client(self.transport()), self.write("secret.json", '{"word": "zebra"}')
        for arguments in ["--params", secret], ["--build-env", "PATH"]:
            request = {"name": "plan", "path": "job/p", "input": json.dumps({"arguments": [*arguments, "--", "true"]})}
            self.assertIn('"error"', client.request("POST", "/laptop/plans", request)["output"])
        for wrong in {"path": secret}, {"path": "../../api.json"}, {"files": {"../x": ""}}, {"name": "submit"}:
            with self.assertRaises(RefusedError) as refused:
                client.request("POST", "/laptop/plans", {"name": "read-config", "path": "here/x", **wrong})
            self.assertEqual(refused.exception.status, 400)


@pytest.mark.thorough
class Bundles(Lab):
    """The id of a bundle is the hash of all its names, contents, links and modes."""

    def assert_same(self, directory):
        """Returns the job of the laptop, or None if both refuse the directory."""
        arguments = [directory, "--", "true"]
        command = self.lab.command("one", "--json", "submit", *arguments)
        theirs = subprocess.run(command, capture_output=True, text=True, timeout=support.TIMEOUT_S)
        try:
            submission = submit.Submission(self.link, {"arguments": arguments}, lambda message: None)
            job = submission.submit()["id"]
        except FoundationsError as error:
            self.assertNotEqual(theirs.returncode, 0, error)
            return None
        self.assertEqual(theirs.returncode, 0, theirs.stderr)
        client, other = _client.Client(self.link), json.loads(theirs.stdout)["id"]
        files = [client.request("GET", f"/jobs/{one}/bundle")["files"] for one in (job, other)]
        # The other job belongs to another user, so its list lacks the private files. The ids of the bundles cover them.
        self.assertEqual([file for file in files[1] if file not in files[0]], [])
        self.assertEqual(
            *([client.job(one).get(name) for name in ("bundle", "checkout", "environment")] for one in (job, other))
        )
        return client.job(job)

    def setUp(self):
        super().setUp()
        self.lab.json("one", "pause")
        self.link, self.maxDiff = self.transport(), None

    @pytest.mark.gate
    def test_a_checkout_with_links_and_odd_names(self):
        names = (
            "a.py gone.py token.txt env/pyvenv.cfg node_modules/x .hg/x b.pyc .DS_Store only/c.pyc d/e/f ä\\ö caf\udce9"
        )
        for name in names.split():
            self.write("p/" + name, "1\n")
        self.write("p/.fnodeignore", "token.txt\n!node_modules\n")
        self.write("p/pyproject.toml", "[project]\nname = 'p'\ndependencies = ['a']\n[tool.setuptools_scm]\n")
        self.write("outside/file", "2")
        os.chmod("p/a.py", 0o755)
        targets = [
            "d/e",
            "d/../a.py",
            self.path("p/d"),
            "../p",
            "../outside/file",
            "../outside",
            self.dir,
            "../none",
            "none",
        ]
        for index, target in enumerate(targets):
            os.symlink(target, f"p/{index}")
        for words in "init", "config user.name Ada", "config user.email ada@example.org", "add .", "commit -m a":
            self.run_program(["git", "-C", "p", *words.split()])
        self.run_program(["git", "-C", "p", "remote", "add", "origin", "https://ada:secret@example.org/p.git?x=1"])
        self.write("p/a.py", "2\r\n")
        os.remove("p/gone.py")
        os.remove("p/token.txt")
        for name in "p/pyproject.toml", "p/.git/index":
            os.utime(name, (1, 1))
        job = self.assert_same("p")
        self.assertEqual(os.path.getmtime("p/.git/index"), 1, "git has not locked and rewritten its index")
        self.assertEqual((job["checkout"]["is_dirty"], job["environment"]["path"]), (True, "pyproject.toml"))

    def test_random_patterns(self):
        chance = random.Random(33)
        names = ["a", "b", "ab", "a.txt", "ä", "[a", "a b", "#a", "__pycache__"]
        pieces = [
            *names,
            *"/ / / * * ** **/ /** ? [ab] [!a] [a-c] []a] {a,b} {,a} {a/**,b} *.txt \\# \\[".split(),
            "\\ ",
            " ",
        ]
        for _ in range(120):
            path = self.path(
                "p", *chance.choices(names, k=chance.randint(1, 3)), chance.choice(names) + "x" * chance.randint(0, 1)
            )
            try:
                self.write(path, "1")
            except OSError:
                continue
        sizes = set()
        for _ in range(40):
            texts = []
            for directory in "p", "p/a":
                lines = [
                    chance.choice(["", "", "", "!"]) + "".join(chance.choices(pieces, k=chance.randint(1, 3)))
                    for _ in range(4)
                ]
                texts.append(chance.choice(["\n", "\r\n"]).join(lines))
                with open(directory + "/.fnodeignore", "wb") as file:
                    file.write(texts[-1].encode(chance.choice(["utf-8", "utf-8-sig", "utf-16"])))
            with self.subTest(texts):
                sizes.add((self.assert_same("p") or {}).get("bundle", {}).get("files"))
        self.assertGreater(len(sizes), 10)

    def test_both_refuse_the_same_directories(self):
        for index, pattern in enumerate([r"data\raw", '"*.log"', "{a", "a}", "[z-a]", "a\\", "*"]):
            self.write(f"{index}/.fnodeignore", pattern)
        self.write("notepad/.fnodeignore.txt", "a")
        os.makedirs("pipe")
        os.mkfifo("pipe/a")
        for directory in [*map(str, range(index + 1)), "notepad", "pipe", "missing", "notepad/.fnodeignore.txt"]:
            self.assertIsNone(self.assert_same(directory), directory)
        with self.assertRaisesRegex(RefusedError, "contains more than 100000 files"):
            _client.Client(self.link).request("POST", "/laptop/levels", {"files": ["a"], "count": 100_000})

    def test_on_windows_the_content_decides_what_is_executable(self):
        self.write("p/run", "#!/bin/sh\n")
        os.chmod(self.write("p/data.txt", "1"), 0o777)
        arguments = _client.Client(self.link), self.path("p")
        with mock.patch.object(listing._system, "IS_POSIX", False):
            found = {path: entry.executable for path, entry in listing.list_bundle(*arguments).items()}
            self.assertEqual(found, {"run": True, "data.txt": False})
            os.symlink(self.dir, "p/outside")
            self.assertRaisesRegex(FoundationsError, "which no node has", listing.list_bundle, *arguments)

    def test_files_are_sent_once_unless_they_change(self):
        for index in range(4200):
            self.write(f"p/{index}", str(index))

        def sent():
            return upload.send_bundle(self.link, listing.list_bundle(_client.Client(self.link), self.path("p")), {})[1]

        with mock.patch.object(upload, "_SETTLED_S", -1):
            self.assertEqual((sent(), sent()), (15690, 0))
            before = os.stat("p/1000")
            self.write("p/1000", "same")
            os.utime("p/1000", ns=(before.st_atime_ns, before.st_mtime_ns))
            self.assertEqual(sent(), 4)
        entry = listing.Entry("file", self.write("large", "x" * 3_000_000), 2_000_000)
        self.assertRaisesRegex(
            FoundationsError, "changed while it was sent", list, upload.send_files(self.link, [entry])
        )


@pytest.mark.thorough
class TwoNodes(Lab):
    def setUp(self):
        super().setUp()
        self.start("two")
        client = _client.Client(self.transport())
        until(lambda: len(client.request("GET", "/laptop/ports")["ports"]) == 2)
        until(lambda: any(token["name"] == "laptop" for token in self.lab.json("two", "token", "list")["tokens"]))
        self.assertEqual(self.log_in().stdout.count("https://"), 2)

    def test_commands_go_on_if_a_node_hangs_or_is_down(self):
        self.write("p/a.txt", "hello")
        pid = self.lab.api("one")["pid"]
        os.kill(pid, signal.SIGSTOP)
        try:
            self.assertEqual(self.json("jobs")["jobs"], [])
        finally:
            os.kill(pid, signal.SIGCONT)
        self.assertNotEqual(self.json("login")["nodes"][0], self.url, "the node that has answered is asked first")
        self.lab.kill("two")
        self.assertEqual(self.laptop("submit", "p", "-f", "--", "cat", "a.txt").stdout, "hello")
        self.lab.kill("one")
        self.assertRegex(self.laptop("jobs", code=1).stderr, r"\Afnode: no node of the lab can be used .*refused.*\n\Z")

    def test_each_rank_has_a_log_and_an_ending(self):
        script = "echo first; echo log $NODE_RANK; test $NODE_RANK = 0 || { sleep 1; exit 3; }"
        job = self.json("submit", "--no-bundle", "--nodes", "2", "--", "sh", "-c", script)["id"]
        self.assertEqual(self.laptop("logs", job, "--rank", "1", "-f").stdout, "first\nlog 1\n")
        self.assertEqual(self.laptop("logs", job, "--rank", "1", "-f", "-n", "1").stdout, "log 1\n")
        self.assertEqual(self.laptop("logs", job, "--rank", "1").stdout, "first\nlog 1\n")
        self.assertIn("log 0\n", self.laptop("logs", job, "--rank", "0").stdout)
        self.assertIn("give 0 to 1", self.laptop("logs", job, "--rank", "2", "-f", code=1).stderr)
        self.assertRegex(self.laptop("job", "show", job).stdout, r"\nrank 0 +on \w+: .*\nrank 1 +on \w+: .*code 3")
        self.assertRegex(self.laptop("job", "wait", job, code=1).stderr, r"failed on \w+: rank 1 on \w+: .*code 3")

    def test_a_bundle_is_sent_again_if_its_only_node_is_gone(self):
        self.write("p/a.txt", "hello")
        link = self.transport()
        request = submit.Submission(link, {"arguments": ["p", "--", "cat", "a.txt"]}, self.fail).prepare()
        self.lab.kill("one")
        job = link.repeat(lambda: _client.Client(link).request("POST", "/jobs", request))["id"]
        self.assertEqual(self.laptop("logs", "-f", job).stdout, "hello")

    def test_the_executor_goes_on_through_the_other_node(self):
        process = self.begin(POOL, "project")
        self.assertEqual(process.stdout.readline(), "[(0, True), (1, True)]\n")
        self.lab.kill("one")
        self.write("project/go", "")
        self.assertIn("3000000\nZeroDivisionError\n", self.output(process))

    def test_tracking_goes_on_through_the_other_node_and_after_an_outage(self):
        process = self.begin(TRACKED)
        job = self.newest("two", "loss")["id"]
        self.lab.kill("one")
        self.write("go", "")
        self.newest("two", "note")
        self.lab.kill("two")
        self.write("end", "")
        self.assertIn("To send the rest, run: fnode jobs", self.output(process, 1))
        for node in "one", "two":
            self.lab.restart(node)
        # The nodes have new ports.
        self.url, _, self.fingerprint = self.run_program(
            self.lab.command("two", "token", "create", "again")
        ).stderr.split()[-3:]
        self.log_in()
        self.assertIn(f"sent the remaining results of job {job}", self.laptop("jobs").stderr)
        found = self.json("job", "show", job)
        self.assertEqual((found["state"], found["metrics"]["loss"]["last"]), ("failed", 0.1 + 0.2))
