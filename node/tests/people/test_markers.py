"""Ada plants random markers through every entrance. Bob then tries every route and the reading commands, and sees none.

`FNODE_TEST_SEED=7 pytest node/tests/people/test_markers.py` chooses other markers, and another order.
"""

import contextlib
import http.client
import itertools
import json
import os
import random
import re
import socket
import sys
import unittest
import urllib.parse

from testing.lab import ROOT, Lab, files_below, until

API = "/api/fnode/v1"
SEED = int(os.environ.get("FNODE_TEST_SEED", "0"))
# Prints a digest of all that Ada has planted, and the two values that a log masks.
PROBE = """
import glob, hashlib, os, sys, time

paths = sorted([".env", "notes.txt", "draft.bak", "tracked.pem", *glob.glob("*.key"), *glob.glob("vault/*")])
seen = [(open(path).read(), os.stat(path).st_mode & 0o777) for path in paths]
seen += [os.environ[name] for name in ("NOTE", "DB_PASSWORD", "STORED")]
print("digest", hashlib.sha256(repr(seen).encode()).hexdigest())
print(os.environ["STORED"], os.environ["DB_PASSWORD"], flush=True)
os.makedirs("results", exist_ok=True)
with open("results/score.txt", "w") as file:
    file.write("a public result")
if "--track" in sys.argv:
    import foundations

    foundations.log_metric("loss", 1)
    with open("results/score.txt", "w") as file:
        file.write("a public result")
if "--serve" in sys.argv:
    import http.server

    http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), http.server.BaseHTTPRequestHandler).serve_forever()
while "--stay" in sys.argv:
    time.sleep(1)
"""
SECRET = ["--secret", "STORED"]
SWEEP = "program: probe.py\nmethod: grid\nparameters:\n  rate: [1]\n"
PIPELINE = """
steps:
  first: {command: python3 probe.py, secrets: [STORED]}
  second: {command: python3 probe.py, secrets: [STORED], inputs: [first]}
"""
# The values that a parameter of a query gets, one at a time.
QUERIES = {"whole": "1", "submitted": "1", "artifacts": "1", "changed": "1", "record": "1", "all": "1", "path": "vault"}


class Markers(unittest.TestCase):
    def setUp(self):
        self.random = random.Random(SEED)
        self.markers = {}
        self.lab = Lab.of(self)
        self.lab.start("a", config='page = "127.0.0.1:0"\n', desk=True)
        self.tokens, self.logins = {}, {}
        for name in "ada", "bob":
            self.lab.run("a", "user", "add", name)
            made = self.lab.call("a", "token", "create", name, "--user", name)
            self.tokens[name], self.logins[name] = made.stdout.strip(), made.stderr.split()
        self.ada, self.bob = self.lab.colleague("ada", "a"), self.lab.colleague("bob", "a")
        self.bob.variables["FNODE_TOKEN"] = self.tokens["bob"]
        self.ada.variables["XDG_CONFIG_HOME"] = self.ada.home / ".config"
        self.project = self.ada.home / "vision"
        self.private_paths = []

    def marker(self, what):
        text = f"m{self.random.getrandbits(96):024x}"
        self.markers[text] = what
        return text

    def private_file(self, path, what, mode=0o644):
        self.ada.write(f"vision/{path}", f"value: {self.marker(what)}\n").chmod(mode)
        self.private_paths.append(path)

    def git(self, *words):
        identity = ["-c", "user.name=Ada", "-c", "user.email=ada@example.org"]
        done = self.lab.execute(["git", *identity, *words], self.ada.variables, cwd=self.project)
        self.assertEqual(done.returncode, 0, done.stderr)

    def plant(self):
        """One line for each kind of private thing."""
        self.ada.write("vision/tracked.pem", "old\n")
        self.git("init", "-q")
        self.git("add", "tracked.pem")
        self.git("commit", "-qm", "first")
        self.ada.write("vision/.gitignore", ".env\n*.key\nconfig.yaml\nresults/\nsaves/\n")
        self.ada.write("vision/.git/info/exclude", "notes.txt\n")
        self.ada.write(".config/git/ignore", "*.bak\n")
        self.private_file(".env", "an ignored file with the mode 600", 0o600)
        self.private_file(f"{self.marker('the name of an ignored file')}.key", "an ignored file")
        self.private_file("config.yaml", "ignored settings")
        self.private_file("notes.txt", "a file in .git/info/exclude")
        self.private_file("draft.bak", "a file in the global list of git")
        self.private_file("tracked.pem", "a changed file that others may not read", 0o640)
        self.private_file("vault/token", "a file in a closed directory")
        self.private_file("saves/first.pt", "an ignored file in a checkpoint directory")
        self.git("remote", "add", "origin", f"https://ada:{self.marker('a password in .git/config')}@example.org/a.git")
        (self.project / "vault").chmod(0o700)
        for name in "NOTE", "DB_PASSWORD":
            self.ada.variables[name] = self.marker(f"the variable {name}")
        self.secret = self.marker("a secret")
        self.fnode("secret", "set", "STORED", "--file", self.ada.write("stored.txt", self.secret))
        self.ada.write("vision/probe.py", PROBE)
        self.ada.write("vision/sweep.yaml", SWEEP)
        self.ada.write("vision/pipeline.yaml", PIPELINE)

    def fnode(self, *words):
        self.ada.run(*words, cwd="vision")

    def python(self, *words, **variables):
        variables = {**self.ada.variables, "PYTHONPATH": ROOT / "node/sdk", **variables}
        done = self.lab.execute([sys.executable, "-B", *words], variables, cwd=self.project)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout

    def from_laptop(self):
        *_, url, _, fingerprint = self.logins["ada"]
        away = {"FNODE_HOME": None, "FNODE_BIN": None, "FNODE_USER": None}
        login = {"FNODE_URL": url, "FNODE_FINGERPRINT": fingerprint, "FNODE_TOKEN": self.tokens["ada"]}
        self.python(
            "-m", "foundations._laptop", "submit", "--git", *SECRET, "--", "python3", "probe.py", **away, **login
        )

    def enter(self):
        """Starts the work of every entrance."""
        probe = [*SECRET, "--cpus", "0.1", "--", "python3", "probe.py"]
        submit = (
            "import foundations\n"
            "foundations.submit(job_directory='.', command=['probe.py'], secret='STORED', stream_job_logs=False)"
        )
        tool = "probe=python3 probe.py --serve"
        entrances = [
            lambda: self.fnode("submit", "--name", "plain", "--cache", *probe),
            lambda: self.fnode("submit", "--name", "with-git", "--git", *probe),
            lambda: self.fnode("submit", "--name", "saving", "--checkpoint", "saves", *probe),
            lambda: self.fnode("submit", "--name", "running", *probe, "--stay"),
            lambda: self.fnode("sweep", "start", "sweep.yaml", "--name", "search", *SECRET),
            lambda: self.fnode("pipeline", "run", "pipeline.yaml", "--name", "steps"),
            lambda: self.fnode("service", "start", "answers", ".", *probe, "--serve"),
            lambda: self.fnode("workspace", "start", "notes", ".", *SECRET, "--cpus", "0.1", "--tool", tool),
            lambda: self.python("-c", submit, FOUNDATIONS_COMMAND_LINE="True"),
            self.from_laptop,
        ]
        self.random.shuffle(entrances)
        for entrance in entrances:
            entrance()
        self.digest = self.python("probe.py", "--track", STORED=self.secret).split()[1]
        # No job has this directory.
        self.private_file("later.secret", "a file of a schedule that has not run", 0o600)
        self.fnode("schedule", "add", "0 0 1 1 *", "--name", "yearly", *probe)
        self.fnode("wait", "plain", "with-git", "saving", "search", "steps")
        self.fnode("job", "rerun", "plain", "--name", "again", "--wait")
        self.fnode("model", "add", "whole", "--from-job", "plain")

    def send(self, who, method, path, body=None):
        """The status and the body. Of a stream, that is what has arrived when it pauses."""
        connection = http.client.HTTPConnection(self.lab.api("a")["addr"], timeout=60)
        headers = {"Authorization": f"Bearer {self.tokens[who]}", "Content-Type": "application/json"}
        with contextlib.closing(connection):
            connection.request(
                method, path, body if isinstance(body, (bytes, type(None))) else json.dumps(body), headers
            )
            channel = connection.sock
            response, data = connection.getresponse(), b""
            if response.length is None:
                channel.settimeout(0.05)
            with contextlib.suppress(socket.timeout):
                while len(data) < 1 << 24 and (piece := response.read1()):
                    data += piece
            return response.status, data

    def own(self, path):
        status, data = self.send("ada", "GET", API + path)
        self.assertEqual(status, 200, data)
        return json.loads(data)

    def check(self, data, request):
        """An error may repeat what Bob has sent."""
        for marker, what in self.markers.items():
            if (marker.encode() in data or marker.encode()[::-1] in data) and marker not in request:
                self.fail(f"bob sees {what} through {request} (seed {SEED})")

    def attempt(self, method, path, body=None):
        status, data = self.send("bob", method, path, body)
        self.check(data, f"{method} {path} {body}")
        return status, data

    def command(self, *words):
        done = self.bob.call(*words)
        self.check((done.stdout + done.stderr).encode(), "fnode " + " ".join(map(str, words)))
        return done

    def check_own_view(self):
        """Each job has got all, and Ada can fetch it. Notes the real ids and hashes."""
        self.jobs, self.hashes, self.bundles = [], {}, set()
        for line in self.own("/jobs?limit=100")["jobs"]:
            job = line["id"] + ("/0" if line["name"] == "search" else "")
            self.jobs.append(job)
            route = "/jobs/" + urllib.parse.quote(job, safe="")
            if line["name"].startswith("workspace"):
                continue
            if "--track" not in line["command"]:
                until(lambda job=job: "digest" in self.ada.call("logs", job).stdout, f"the log of {line}")
                self.assertIn(self.digest, self.ada.run("logs", job), line)
                self.bundles.add(self.own(route)["bundle"]["manifest"])
            files = {file["path"]: file for file in self.own(route + "/directory")["files"]}
            self.assertLessEqual(set(self.private_paths) - {"later.secret"}, set(files), line)
            self.assertEqual(
                self.send("ada", "GET", f"{API}{route}/directory/.env")[1], (self.project / ".env").read_bytes()
            )
            for path in *self.private_paths, ".git/config", ".fnode.diff":
                if files.get(path, {}).get("content"):
                    self.hashes[files[path]["content"]] = files[path]
        self.assertGreaterEqual(len(self.jobs), 12)
        self.bundles.add(self.own("/schedules/yearly")["job"]["bundle"])
        self.bundles.add(self.own("/workspaces/notes")["request"]["bundle"])
        for content, file in self.hashes.items():
            self.assertEqual(self.send("ada", "GET", f"{API}/blobs/{content}")[0], 200, file)
            # The changes of a checkout are named by their hash, which gets nothing.
            if file["path"] != ".fnode.diff":
                self.markers[content] = f"the hash of {file['path']}"

    def values(self, path, name):
        """The real values for a parameter in the path of a route."""
        by_area = {
            "jobs": self.jobs,
            "blobs": [*self.hashes, *self.bundles],
            "sweeps": ["search"],
            "pipelines": ["steps"],
            "schedules": ["yearly"],
            "services": ["answers"],
            "workspaces": ["notes"],
            "models": ["whole"],
            "datasets": ["forged"],
            "users": ["ada"],
        }
        if name == "file":
            return [*self.private_paths, ".git/config", ".fnode.diff", ".fnode.private"]
        if name == "job":
            return self.jobs
        before = path.partition("{" + name + "}")[0].split("/")[-2]
        return by_area.get(before, ["vision"])

    def call_routes(self, is_wanted):
        count = 0
        for path, operations in self.own("/openapi.json")["paths"].items():
            names = re.findall(r"\{(\w+)\}", path)
            for method, operation in operations.items():
                if not is_wanted(method.upper()):
                    continue
                asked = [it["name"] for it in operation.get("parameters", []) if it["in"] == "query"]
                queries = ["", *(f"?{name}={QUERIES[name]}" for name in asked if name in QUERIES)]
                if path.endswith("/wait"):
                    queries = ["?timeout_s=0"]
                for values in itertools.product(*(self.values(path, name) for name in names)):
                    filled = path.format(**{name: urllib.parse.quote(it, safe="") for name, it in zip(names, values)})
                    for query in queries:
                        body = {} if "requestBody" in operation else None
                        count += self.attempt(method.upper(), filled + query, body)[0] == 200
        return count

    def name_hashes(self):
        """Bob puts the hashes into the bodies of requests."""
        self.attempt("POST", API + "/blob-reads", {"contents": [*self.hashes, *self.bundles]})
        forged = []
        for content, file in self.hashes.items():
            listing = {"entries": [{"path": "taken", "content": content, "size": file["size_bytes"]}]}
            answer = json.loads(self.attempt("POST", API + "/laptop/bundles", {"listing": listing})[1])
            self.assertEqual(answer["missing"], [content])
            forged.append(answer["manifest"])
        for bundle in *forged, *self.bundles:
            job = {"project": "vision", "bundle": bundle, "command": ["sh", "-c", "cat taken .env"]}
            for path, body in [
                ("/jobs", job),
                ("/datasets/forged/versions", {"bundle": bundle, "project": "vision"}),
                ("/schedules", {"name": "forged", "settings": {"pattern": "0 0 1 1 *", "job": job}}),
                ("/workspaces", {"name": "forged", "job": dict(job, command=[])}),
            ]:
                status, data = self.attempt("POST", API + path, body)
                self.assertEqual(status, 403, (path, data))
        self.attempt("POST", API + "/search", {})
        for job in self.jobs:
            for route in "runs/get", "artifacts/list":
                self.attempt("GET", f"/api/2.0/mlflow/{route}?run_id={job.replace('-', '')}")

    def use_commands(self):
        # A mask would hide a value that the job has got, so the job reverses it.
        show_all = ["--", "sh", "-c", "find -L . -type f -print -exec cat {} +; env | rev"]
        self.bob.write("own/probe.py", "print('mine')")
        self.bob.run("secret", "set", "STORED", "--file", self.bob.write("stored.txt", "the value of bob"))
        mine = self.bob.json("submit", "own", "--project", "vision", "--cache", "--", "python3", "probe.py")["id"]
        for number, job in enumerate(self.jobs):
            self.command("job", "show", job, "--json")
            self.command("job", "files", job)
            self.command("job", "diff", job)
            self.command("job", "compare", job, mine, "--all")
            self.command("job", "compare", mine, job, "--lines")
            for option in "--whole", "--submitted":
                self.command("job", "get", job, option, "--to", f"got/{number}{option}")
            details = self.own("/jobs/" + urllib.parse.quote(job, safe=""))
            rerun = self.command("job", "rerun", job, "--follow", *show_all)
            if details.get("bundle"):
                self.assertIn("private files", rerun.stderr, details)
            self.command("model", "add", f"taken{number}", "--from-job", job, "--project", "vision")
            self.command("model", "get", f"vision/taken{number}", "--to", f"got/model{number}")
            if details["state"] == "completed":
                self.assertEqual(self.command("run", "own", "--input", job, *show_all).returncode, 0, job)
                self.command("job", "rerun", job, "--fresh", "own", "--resume", "--follow", *show_all)
                self.assertIn("private files", self.command("service", "start", "taken", "--job", job).stderr)
        self.command("model", "get", "vision/whole", "--to", "got/whole")
        self.command("workspace", "get", "notes", "--to", "got/notes")
        self.command("job", "origin", self.bob.write("score.txt", "a public result"), "--json")
        self.command("export", "--project", "vision")
        self.command("schedule", "run", "yearly")
        fetched = files_below(self.bob.home)
        for file in fetched:
            self.check(str(file).encode() + file.read_bytes(), str(file.parent))
        results = [file for file in fetched if file.match("*--whole/results/score.txt")]
        self.assertGreaterEqual(len(results), 10, "what a job has written is public, also where git ignores it")

    def test_a_colleague_sees_no_marker(self):
        self.plant()
        self.enter()
        self.check_own_view()
        self.assertGreater(self.call_routes(lambda method: method == "GET"), 300)
        self.name_hashes()
        self.use_commands()
        self.call_routes(lambda method: method != "GET")
