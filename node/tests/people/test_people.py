"""Users, closed projects, tokens, quotas, fair share and the audit, on real nodes."""

import http.client
import json
import os
import re
import subprocess

import pytest

from node.tests.sdk import cases
from node.sdk.tests import support
from testing.lab import until

from foundations import _client
from foundations._errors import DaemonError, RefusedError

API = support.PREFIX
MLFLOW = "/api/2.0/mlflow"
# Everything in the closed project has this word in its name, its command or its content.
MARK = "zebra"


class Lab(cases.Nodes):
    """Base class. The account of the tests starts the cluster, so it is the first admin."""

    def start_first(self, *options):
        self.lab.start("one", *options)
        self.me = self.get("/whoami")["user"]["name"]
        self.tokens = {"admin": None}

    def cli(self, *arguments, node="one", who=None, code=0, stdin="", **variables):
        """Runs a command and returns its output, or its messages if it is expected to fail."""
        if who:
            variables["FNODE_TOKEN"] = self.tokens[who]
        done = self.lab.call(node, *arguments, variables=variables, input=stdin)
        self.assertEqual(done.returncode, code, done.stdout + done.stderr)
        return done.stderr if code else done.stdout

    def open(self, method, path, body=None, who="admin", node="one", headers=None):
        """Sends a request over loopback. The admin has the token of the node."""
        api = self.lab.api(node)
        connection = http.client.HTTPConnection(api["addr"], timeout=support.TIMEOUT_S)
        self.addCleanup(connection.close)
        if headers is None:
            token = api["token"] if who == "admin" else self.tokens[who]
            headers = {"Authorization": "Bearer " + token}
        headers = dict(headers, **{"Content-Type": "application/json", "Connection": "close"})
        text = None if body is None else json.dumps(body)
        connection.request(method, path if path.startswith("/api/") else API + path, text, headers)
        return connection.getresponse()

    def send(self, *arguments, **options):
        with self.open(*arguments, **options) as response:
            return response.status, response.read().decode(errors="replace")

    def ok(self, *arguments, **options):
        status, text = self.send(*arguments, **options)
        self.assertEqual(status, 200, text)
        return json.loads(text)

    def get(self, path, **options):
        return self.ok("GET", path, **options)

    def add_users(self, *names):
        for name in names:
            self.ok("POST", "/users", {"name": name})
            self.add_token(name, user=name)

    def add_token(self, name, **request):
        new = self.ok("POST", "/tokens", dict(request, name=name))
        self.tokens[name] = new["token"]
        return new["info"]["id"]

    def submit(self, who, project, script="true", node="one", **more):
        request = dict(more, project=project, command=["sh", "-c", script])
        return self.ok("POST", "/jobs", request, who=who, node=node)["id"]

    def finished(self, job, state="completed"):
        ends = "completed", "failed", "stopped", "skipped"
        found = until(lambda: (now := self.get(f"/jobs/{job}/wait")["state"]) in ends and now)
        self.assertEqual(found, state, self.send("GET", f"/jobs/{job}/log"))
        return job

    def blocked(self, name):
        """A script that runs until the test writes the file `name`."""
        return f"until [ -e {self.shared(name)} ]; do sleep 0.05; done"


@pytest.mark.thorough
class TwoNodes(Lab):
    """Rights are set on the node `one`, and checked on `two`."""

    def setUp(self):
        super().setUp()
        self.start_first("--cpus", "8")
        self.lab.start("two", "--cpus", "8")
        self.add_users("ada", "bob", "cy", "eve")
        for user, level in ("ada", "admin"), ("bob", "write"), ("cy", "read"):
            self.cli("project", "member", "add", "secret", user, "--level", level)

    def sync(self):
        until(lambda: not self.get("/jobs?current=1", node="two").get("behind"))

    @pytest.mark.gate
    def test_an_origin_has_only_jobs_that_the_caller_can_read(self):
        hidden = self.finished(self.submit("bob", "secret", f"echo {MARK} > hidden.txt"))
        script = "wc -c < in/hidden.txt > shown.txt"
        shown = self.finished(self.submit("bob", "open", script, job_inputs=[f"in={hidden}"]))
        self.sync()
        hashes = [self.get(f"/jobs/{job}/files")["files"][0]["content"] for job in (hidden, shown)]
        for who, expected in ("cy", [[hidden], [shown, hidden]]), ("eve", [[], [shown]]):
            chains = [self.get(f"/origins/{content}", who=who, node="two") for content in hashes]
            self.assertEqual([[job["id"] for job in chain["jobs"]] for chain in chains], expected)
            self.assertEqual(hidden in json.dumps(chains), who == "cy")
        self.assertEqual(self.send("GET", f"/jobs/{hidden}/origin", who="eve")[0], 403)
        self.assertEqual(self.send("GET", f"/comparison?jobs={shown},{hidden}", who="eve")[0], 403)

    @pytest.mark.gate
    def test_a_move_needs_both_projects_and_comparisons_keep_closed_ones_closed(self):
        job = self.finished(self.submit("bob", "open", name=MARK))
        reader = self.finished(self.submit("bob", "open", job_inputs=[f"in={job}"]))
        own = self.finished(self.submit("eve", "open"))

        def move(who, job, project):
            return self.send("PATCH", f"/jobs/{job}/marks", {"project": project}, who=who)[0]

        self.assertEqual([move("eve", own, "secret"), move("eve", job, "other"), move("bob", job, "secret")], [403, 403, 200])
        self.assertEqual(self.send("PATCH", f"/jobs/{reader}/marks", {"params": {"lr": 1}}, who="eve")[0], 403)
        self.sync()
        for path in f"/jobs/{job}", f"/experiments/{job}/change", f"/comparison?jobs={own},{job}":
            self.assertEqual(self.send("GET", path, who="eve", node="two")[0], 403, path)
        for path in f"/experiments?ids={job}", f"/experiments/{reader}/change", f"/comparison?jobs={own},{reader}", "/jobs?experiments=true":
            self.assertNotIn(MARK, json.dumps(self.get(path, who="eve", node="two")), path)
        self.assertIn(MARK, json.dumps(self.get(f"/comparison?jobs={own},{reader}", who="cy", node="two")))
        self.assertEqual([move("bob", job, "open"), move("ada", job, "open")], [403, 200])

    @pytest.mark.gate
    def test_the_table_of_permissions(self):
        self.add_token("reads", user="ada", project="secret", scope="read")
        self.add_token("writes", user="ada", project="secret")
        self.add_token("other", user="ada", project="open")
        job, open_job = self.finished(self.submit("bob", "secret")), self.finished(self.submit("eve", "open"))
        self.sync()
        run = {"run_id": job.replace("-", "")}
        tag = {"note": "seen"}
        everybody = "admin ada bob cy eve reads writes other"
        readers = "admin ada bob cy reads writes"
        table = [
            ("GET", "/status", None, everybody),
            ("GET", f"/jobs/{job}", None, readers),
            ("GET", f"/jobs/{job[:-4]}/log", None, readers),
            ("GET", "/jobs?project=secret", None, readers),
            ("GET", "/projects/secret/members", None, readers),
            ("GET", "/api/v2beta/projects/secret/job_listing", None, readers),
            ("GET", f"{MLFLOW}/runs/get?run_id={run['run_id']}", None, readers),
            ("GET", f"{MLFLOW}/experiments/get-by-name?experiment_name=secret", None, readers),
            ("GET", f"/jobs/{open_job}", None, "admin ada bob cy eve other"),
            ("POST", "/jobs", {"project": "secret", "command": ["true"]}, "admin ada bob writes"),
            ("POST", "/jobs", {"project": "open", "command": ["true"], "after": [{"job": job}]}, "admin ada bob cy"),
            ("POST", f"/jobs/{job}/rerun", None, "admin ada bob writes"),
            ("POST", "/projects/secret/notes", {"text": "hello"}, "admin ada bob writes"),
            ("PATCH", f"/jobs/{job}/marks", tag, "admin ada bob"),
            ("PATCH", f"/jobs/{open_job}/marks", tag, "admin eve"),
            ("POST", f"{MLFLOW}/runs/set-tag", dict(run, key="k", value="v"), "admin ada bob"),
            ("PUT", "/projects/secret", {"description": "ours"}, "admin ada"),
            ("PUT", "/projects/secret/members/dan", {"level": "read"}, "admin ada"),
            ("PUT", "/projects/secret/quota", {"gpus": 1}, "admin"),
            ("PATCH", "/users/eve", {"weight": 2}, "admin"),
            ("POST", "/tokens", {"project": "secret"}, "admin ada bob"),
            ("POST", "/tokens", {"user": "cy"}, "admin cy"),
            ("GET", "/secrets", None, everybody.replace("reads", "")),
        ]
        for method, path, body, allowed in table:
            found = {who: self.send(method, path, body, who=who, node="two")[0] for who in everybody.split()}
            expected = {who: 200 if who in allowed.split() else 403 for who in found}
            self.assertEqual(found, expected, (method, path, body))

        # A job has the restriction of the token that has submitted it.
        script = f"{support.PROGRAM} job show {open_job}"
        self.finished(self.submit("ada", "secret", script))
        limited = self.finished(self.submit("writes", "secret", script), "failed")
        self.assertIn("can only use project secret", self.send("GET", f"/jobs/{limited}/log")[1])

        # Users may close only projects in which nobody else has worked.
        self.assertIn("only an admin", self.cli("project", "member", "add", "open", "cy", who="ada", code=1))
        self.cli("project", "member", "add", "mine", "cy", who="eve")
        self.assertEqual(self.get("/projects/mine/members")["members"], {"eve": "admin", "cy": "write"})

        # The owner of a node is an ordinary user unless it is an admin.
        self.assertIn("the only admin", self.cli("user", "edit", self.me, "--no-admin", code=1))
        self.cli("user", "edit", "ada", "--admin")
        self.cli("user", "edit", self.me, "--no-admin", node="two")
        self.assertIn("is not a member", self.cli("logs", job, node="two", code=1))
        self.assertIn("belongs to eve", self.cli("job", "delete", open_job, node="two", code=1))
        refusal = self.cli("project", "note", "open", "hi", node="two", code=1, FNODE_USER="ada")
        self.assertIn("only an admin may act for", refusal)
        self.cli("user", "recover", node="two")
        self.cli("logs", job, node="two")

    def fill_project(self):
        """Creates objects of all kinds. Returns values for the parameters of paths, and the id of an MLflow run."""
        self.write("code/data.txt", MARK)
        self.write("code/sweep.yaml", "command: echo zebra\nmetric: {name: loss, goal: minimize}\nmethod: grid\nparameters:\n  x: [1]\n")
        self.write("code/line.yaml", "name: zebra\nproject: secret\nsteps:\n  a:\n    command: echo zebra\n")
        os.chdir("code")
        ada = {"who": "ada"}
        secret = "--project", "secret"
        script = "echo zebra | tee out.txt"
        submitted = self.cli("submit", "--json", *secret, "--name", MARK, "--", "sh", "-c", script, **ada)
        job = self.finished(json.loads(submitted.splitlines()[0])["id"])
        self.submit("ada", "secret", "echo zebra", name="zebra-waits", gpus=9)
        self.submit("ada", "secret", self.blocked("never"), name="zebra-runs")
        for kind in "dataset", "model":
            self.cli(kind, "add", MARK, "data.txt", *secret, **ada)
        self.cli("sweep", "start", "sweep.yaml", *secret, "--name", "zebra-sweep", **ada)
        self.cli("schedule", "add", "0 0 1 1 *", "--name", MARK, *secret, ".", "--", "echo", MARK, **ada)
        self.cli("pipeline", "run", "line.yaml", **ada)
        revision = {"job": {"project": "secret", "command": ["sleep", "600"], "gpus": 9}}
        self.ok("POST", "/services", {"name": MARK, "project": "secret", "revision": revision}, **ada)
        self.ok("POST", "/workspaces", {"name": MARK, "job": {"project": "secret", "command": [], "gpus": 9}}, **ada)
        self.ok("POST", "/projects/secret/notes", {"text": MARK}, **ada)
        self.experiment = self.get(f"{MLFLOW}/experiments/get-by-name?experiment_name=secret")["experiment"]
        created = {"experiment_id": self.experiment["experiment_id"], "run_name": MARK}
        run = self.ok("POST", f"{MLFLOW}/runs/create", created, **ada)["run"]["info"]["run_id"]
        self.ok("POST", f"{MLFLOW}/registered-models/create", {"name": MARK}, **ada)
        self.ok("POST", f"{MLFLOW}/model-versions/create", {"name": MARK, "source": f"runs:/{run}/m"}, **ada)
        self.sync()
        return [job, MARK, self.get("/sweeps")["sweeps"][0]["id"], self.get("/pipelines")["pipelines"][0]["id"]], run

    def check_hashes_stay_secret(self, job, run):
        """A member uses files of the closed project in an open one, in every way."""
        ada = {"who": "ada"}
        self.ok("PUT", f"/api/2.0/mlflow-artifacts/artifacts/1/{run}/artifacts/m/weights", MARK, **ada)
        dataset = self.get("/datasets/secret%2Fzebra")["version"]["hash"]
        inputs = [{"kind": "dataset", "reference": "secret/zebra@" + dataset}]
        request = {"project": "open", "command": ["true"], "inputs": inputs}
        reads = self.finished(self.ok("POST", "/jobs", request, **ada)["id"])
        loads = self.finished(self.submit("ada", "open", inputs=[{"kind": "model", "reference": f"runs:/{run}/m"}]))
        self.ok("POST", "/schedules", {"name": "uses", "settings": {"pattern": "@yearly", "job": request}}, **ada)
        pipeline = {"name": "uses", "project": "open", "definition": {"steps": [{"name": "a", "job": request}]}}
        self.ok("POST", "/pipelines", pipeline, **ada)
        self.ok("POST", "/schedules", {"name": "line", "settings": {"pattern": "@yearly", "pipeline": pipeline}}, **ada)
        self.ok("POST", "/workspaces", {"name": "uses", "job": dict(request, command=[], gpus=9)}, **ada)
        revision = {"from_job": job, "job": {"command": ["sleep", "600"], "gpus": 9}}
        self.ok("POST", "/services", {"name": "uses", "project": "open", "revision": revision}, **ada)
        replica = until(lambda: self.get("/services/uses")["replicas"])[0]["job"]
        until(lambda: self.send("GET", f"/jobs/{replica}")[0] == 200)

        files = self.get(f"/jobs/{replica}/bundle")
        hashes = {dataset, files["manifest"], self.get(f"/jobs/{loads}")["read"][0]["hash"]}
        hashes |= {file["content"] for file in files["files"]}
        self.assertEqual({len(one) for one in hashes}, {64})
        paths = {"/jobs?record=true", "/jobs?record=true&sort=name", "/schedules/line"}
        for path, methods in self.get("/openapi.json")["paths"].items():
            if "get" in methods and not path.endswith(("/events", "/wait", "/openapi.json")):
                names = [reads, loads, replica] if "/jobs/" in path else ["uses"]
                paths |= {re.sub(r"{\w+}", "out.txt", re.sub(r"{\w+}", name, path, count=1)) for name in names}
        for path in sorted(paths):
            status, text = self.send("GET", path, who="eve")
            self.assertEqual((status < 500, [one for one in hashes if one in text]), (True, []), (path, text))
        self.assertEqual(self.get(f"/jobs/{reads}/lineage", who="eve")["read"][0]["label"], "v1")
        self.assertEqual(self.get(f"/jobs/{reads}/lineage", who="cy")["read"][0]["hash"], dataset)
        for who, status in ("cy", 200), ("eve", 404):
            self.assertEqual(self.send("GET", f"/jobs/{replica}/bundle/out.txt", who=who)[0], status)
        for earlier in reads, loads, replica:
            self.assertEqual(self.send("POST", f"/jobs/{earlier}/rerun", {"command": ["env"]}, who="eve")[0], 403)
        self.ok("POST", f"/jobs/{loads}/rerun", **ada)

    def check_runs_stay_closed(self, job, run):
        """Outsiders find no ids. With an id, they cannot register the run, and change nothing in its project."""
        self.assertIn(job, self.send("GET", f"/jobs/{job[:4]}", who="cy")[1])
        for start in job[:4], job[:18]:
            self.assertNotRegex(self.send("GET", f"/jobs/{start}", who="eve")[1], f"{job}|closed")
        address = f"mlflow-artifacts:/1/{run}/artifacts/m"
        sources = [{"source": source} for source in (address, f"runs:/{run}/m", "models:/zebra/1")]
        for who in "eve", "cy":
            self.ok("POST", f"{MLFLOW}/registered-models/create", {"name": who}, who=who)
            for source in [*sources, {"source": "s3://bucket/m", "run_id": run}]:
                status, text = self.send("POST", f"{MLFLOW}/model-versions/create", dict(source, name=who), who=who)
                self.assertEqual(status, 403, (source, text))

        # A registered version counts as storage until it is deleted.
        def stored():
            return self.get("/users/ada")["usage"]["stored_bytes"]

        before, version = stored(), {"name": MARK, "source": address}
        self.ok("POST", f"{MLFLOW}/model-versions/create", version, who="ada")
        self.assertEqual(stored(), before + len(json.dumps(MARK)))
        self.cli("user", "edit", "ada", "--storage", f"{stored() + 1}B")
        status, text = self.send("POST", f"{MLFLOW}/model-versions/create", version, who="ada")
        self.assertEqual((status, "quota" in text), (403, True), text)
        self.ok("DELETE", f"{MLFLOW}/model-versions/delete", {"name": MARK, "version": "2"}, who="ada")
        self.assertEqual(stored(), before)

        experiment = self.get(f"{MLFLOW}/experiments/get-by-name?experiment_name=open")["experiment"]["experiment_id"]
        self.ok("POST", f"{MLFLOW}/logged-models", {"experiment_id": experiment, "source_run_id": run}, who="eve")
        entry = until(lambda: self.get("/audit?user=eve&action=logged-models")["entries"])[0]
        self.assertEqual((entry["project"], entry["status"]), ("open", 200))

    def test_no_route_shows_a_closed_project(self):
        names, run = self.fill_project()
        requests = [
            ("POST", "/search", {"describe": True}),
            ("POST", "/curves", {"jobs": names[:1], "keys": ["loss"]}),
            ("GET", "/jobs?sort=name", None),
            ("GET", "/jobs?filter=zebra", None),
            ("GET", f"/api/v2beta/projects/default/job_listing/{names[0]}/logs", None),
            ("GET", f"{MLFLOW}/runs/get?run_id={run}", None),
            ("GET", f"{MLFLOW}/registered-models/search", None),
            ("GET", f"{MLFLOW}/model-versions/search", None),
            ("POST", f"{MLFLOW}/experiments/search", {"max_results": 100}),
            ("POST", f"{MLFLOW}/runs/search", {"experiment_ids": [self.experiment["experiment_id"]]}),
        ]
        for path, methods in self.get("/openapi.json")["paths"].items():
            # The audit shows the outsider her own refused requests.
            if "get" in methods and not path.endswith(("/events", "/wait", "/openapi.json", "/audit")):
                wanted = ["secret"] if "/projects/" in path else names
                paths = {re.sub(r"{\w+}", "out.txt", re.sub(r"{\w+}", name, path, count=1)) for name in wanted}
                requests += [("GET", path, None) for path in sorted(paths)]
        shown = set()
        for method, path, body in requests:
            status, text = self.send(method, path, body, who="eve", node="two")
            self.assertLess(status, 500, (path, text))
            is_about_secret = "/projects/secret" in path or f"/jobs/{names[0]}" in path
            self.assertFalse(status == 200 and (MARK in text or '"secret"' in text or is_about_secret), (path, text))
            status, text = self.send(method, path, body, who="cy", node="two")
            if status == 200 and MARK in text:
                shown.add(path.replace(API, ""))
        # A member sees it on these ways, so the test can fail.
        lists = "jobs status overview search sweeps datasets models services schedules pipelines workspaces"
        expected = {"/" + name for name in lists.split()} | {f"/jobs/{names[0]}/log", f"{MLFLOW}/model-versions/search"}
        self.assertEqual(expected - shown, set())

        inputs = [{"kind": "dataset", "reference": "secret/" + MARK}]
        for method, path, body in [
            ("POST", "/jobs", {"project": "p", "command": ["true"], "inputs": inputs}),
            ("POST", "/models/stolen/versions", {"job": names[0], "path": "out.txt", "project": "p"}),
            ("POST", "/datasets/secret%2Fzebra/uses", None),
            ("POST", "/tensorboards", {"jobs": names[:1]}),
            ("POST", "/services/zebra/calls", {"path": "/"}),
            ("POST", "/schedules/zebra/run", None),
            ("POST", "/workspaces", {"name": MARK}),
            ("POST", f"{MLFLOW}/runs/create", {"experiment_id": self.experiment["experiment_id"]}),
            ("GET", f"{MLFLOW}/model-versions/get?name=zebra&version=1", None),
            ("GET", f"/api/2.0/mlflow-artifacts/artifacts?path=1/{run}/artifacts", None),
        ]:
            status, text = self.send(method, path, body, who="eve", node="two")
            self.assertEqual((status, "is closed" in text), (403, True), (path, text))

        with self.open("GET", "/events", who="eve") as events:
            hidden, seen = self.finished(self.submit("ada", "secret")), self.submit("eve", "open")
            while seen not in (line := events.readline().decode()):
                self.assertTrue(line and hidden not in line, line)

        self.check_hashes_stay_secret(names[0], run)
        self.check_runs_stay_closed(names[0], run)

        # The gateway knows callers by their account.
        address = re.search(r"http://([\d.:]+)/services", self.send("GET", "/services/zebra")[1]).group(1)
        self.ok("PATCH", "/users/ada", {"is_admin": True})
        self.ok("PATCH", f"/users/{self.me}", {"is_admin": False})
        gateway = http.client.HTTPConnection(address, timeout=support.TIMEOUT_S)
        self.addCleanup(gateway.close)
        gateway.request("GET", "/services/zebra/")
        self.assertIn(b"closed project", gateway.getresponse().read())

    def test_weights_divide_the_cluster_among_the_jobs_of_two_coordinators(self):
        self.cli("user", "edit", "ada", "--weight", "20")
        self.sync()
        # Four jobs fit on a node. They are too long to be accepted in advance.
        more = {"array": "1-10000", "cpu_milli": self.get("/nodes/one")["cpu_milli"] // 4}
        jobs = [self.submit(who, "p", "sleep 0.9", node, **more) for who, node in (("bob", "one"), ("ada", "two"))]

        def completed():
            return [self.get(f"/jobs/{job}")["array"]["completed"] for job in jobs]

        until(lambda: sum(completed()) > 16)
        before = completed()
        until(lambda: sum(completed()) > sum(before) + 32)
        bob, ada = (now - then for now, then in zip(completed(), before))
        self.assertTrue(1.5 * bob < ada, (bob, ada))

    @pytest.mark.gate
    def test_tokens_end_with_the_token_that_has_made_them(self):
        self.add_token("laptop", user="bob")
        for name, maker in ("child", "laptop"), ("grandchild", "child"), ("sibling", "bob"):
            self.tokens[name] = self.cli("token", "create", name, who=maker).strip()
        self.assertEqual(self.get("/whoami", who="grandchild")["user"]["name"], "bob")
        said = self.cli("token", "revoke", "laptop", who="bob")
        self.assertRegex(said, "tokens that end with it: (grand)?child of bob, (grand)?child of bob")
        self.sync()
        statuses = [self.send("GET", "/whoami", who=name, node="two")[0] for name in ("child", "grandchild", "sibling")]
        self.assertEqual(statuses, [401, 401, 200])
        self.assertEqual({token["name"] for token in self.get("/tokens", who="bob")["tokens"]}, {"bob", "sibling"})

    @pytest.mark.gate
    def test_tokens_end_everywhere_and_the_audit_says_who_did_what(self):
        self.tokens["ci"] = token = self.cli("token", "create", "ci", "--project", "secret", who="bob").strip()
        self.add_token("short", user="bob", ttl_s=1)
        for project, is_unknown in ("secert", True), ("secret", False):
            command = [support.PROGRAM, "--home", self.home("one"), "token", "create", "x", "--project", project]
            said = subprocess.run(command, capture_output=True, text=True, timeout=support.TIMEOUT_S).stderr
            self.assertIn(f"only in project {project}, with the scope write", said)
            self.assertEqual("there is no project" in said, is_unknown, said)
            self.cli("token", "revoke", "x")
        self.sync()
        job = self.submit("ci", "secret", "echo up; " + self.blocked("never"), node="two")
        os.environ.update(FNODE_HOME=self.home("two"), FNODE_TOKEN=token)
        self.assertEqual(_client.default().request("GET", "/whoami")["project"], "secret")
        with self.open("POST", "/page/login", {"token": token}, node="two", headers={}) as login:
            cookie = login.getheader("Set-Cookie").split(";")[0]
            session = {"node": "two", "headers": {"Cookie": cookie, "fnode-session-key": json.load(login)["key"]}}
        self.assertEqual(self.get("/whoami", **session)["project"], "secret")
        self.assertEqual(self.send("POST", "/page/links", who="ci")[0], 403)

        with self.open("GET", f"/jobs/{job}/log?follow=1", who="ci", node="two") as by_token:
            with self.open("GET", f"/jobs/{job}/log?follow=1", who="cy", node="two") as by_member:
                self.assertEqual((by_token.readline(), by_member.readline()), (b"up\n", b"up\n"))
                self.cli("token", "revoke", "ci", who="bob")
                self.cli("project", "member", "remove", "secret", "cy", who="ada")
                self.assertEqual((by_token.read(), by_member.read()), (b"", b""))
        self.assertRaises(RefusedError, _client.default().request, "GET", "/whoami")
        os.environ["FNODE_TOKEN"] = "typo"
        self.assertRaises(DaemonError, _client.default().request, "GET", "/whoami")
        self.assertIn("is not a token", self.cli("jobs", code=2))
        del os.environ["FNODE_TOKEN"]
        self.assertEqual(self.send("GET", "/jobs", **session)[0], 401)
        until(lambda: self.send("GET", "/jobs", who="short")[0] == 401)
        self.assertEqual(self.send("POST", f"/jobs/{job}/stop", who="eve", node="two")[0], 403)
        self.cli("user", "edit", "bob", "--disable")
        self.assertIn("is disabled", self.cli("jobs", who="bob", code=1))
        self.cli("user", "remove", "bob")
        self.assertIn("was revoked", self.cli("jobs", who="bob", code=1))
        found = subprocess.run(["grep", "-rlsF", "-D", "skip", token, self.home("one")], capture_output=True)
        self.assertEqual(found.stdout, b"")

        # The entries of a node survive its restart, and other nodes show them.
        self.cli("shutdown", node="two")
        self.lab.restart("two")
        refused = until(lambda: self.get("/audit?refused=true&user=eve&node=two")["entries"])[0]
        wanted = {"action": "POST /jobs/{id}/stop", "target": job, "project": "secret", "from": "loopback"}
        self.assertEqual({key: refused[key] for key in wanted}, wanted)
        until(lambda: self.get(f"/audit?user=bob&action={job}")["entries"])
        table = self.cli("audit", "--user", "bob", who="ada")
        self.assertRegex(table, rf"two, loopback, token \w+ +secret +Submit a job or an array: {job}")
        self.assertIn("cy is no longer a member", self.cli("audit", "--action", "/members"))
        self.assertEqual({entry["user"] for entry in self.get("/audit", who="eve")["entries"]}, {"eve"})


@pytest.mark.thorough
class OneNode(Lab):
    def setUp(self):
        super().setUp()
        self.start_first("--cpus", "2")

    def test_nothing_changes_for_one_user(self):
        self.finished(self.submit("admin", "p", user="anybody"))
        self.assertEqual(self.get("/audit"), {"entries": [], "is_on": False})
        self.assertRegex(self.cli("whoami"), r"role +admin")
        job = {"command": ["true"], "project": "p"}
        self.assertEqual(self.send("POST", "/jobs", dict(job, user="a" * 65))[0], 400)
        settings = {"pattern": "@yearly", "job": job}
        status, text = self.send("POST", "/schedules", {"name": "ä" * 50000, "settings": settings})
        self.assertEqual((status, len(text) < 1000), (400, True), text[:1000])
        for name in "abc":
            self.ok("POST", "/schedules", {"name": name, "settings": settings})
        self.assertEqual([it["name"] for it in self.get("/schedules?after=a&limit=1")["schedules"]], ["b"])

    @pytest.mark.gate
    def test_quotas_refuse_or_let_wait_also_after_a_restart(self):
        self.add_users("ada")
        self.cli("user", "edit", "ada", "--cpus", "1", "--queued", "2")
        self.cli("project", "quota", "p", "--storage", "1KiB")
        self.cli("shutdown")
        self.lab.start("one", "--cpus", "2")
        first = self.submit("ada", "p", self.blocked("go"))
        until(lambda: self.get("/users/ada")["usage"]["cpu_milli"] == 1000)
        second = self.submit("ada", "p")
        self.finished(self.submit("admin", "p"))
        self.assertIn("the quota of user ada for CPUs is 1, with 1 in use", self.cli("job", "explain", second))
        for more, reason in ({"array": "1-2"}, "for waiting jobs is 2"), ({"cpu_milli": 2000}, "for CPUs is 1"):
            status, text = self.send("POST", "/jobs", dict(more, project="p", command=["true"]), who="ada")
            self.assertEqual((status, reason in text), (403, True), text)
        steps = [{"name": name, "job": {"command": ["true"]}} for name in "ab"]
        pipeline = {"name": "etl", "project": "p", "definition": {"steps": steps}}
        status, text = self.send("POST", "/pipelines", pipeline, who="ada")
        self.assertEqual((status, "for waiting jobs is 2" in text), (403, True), text)
        self.assertEqual(self.get("/pipelines")["pipelines"], [])
        self.cli("user", "edit", "ada", "--cpus", "none")
        self.finished(second)
        self.cli("user", "edit", "ada", "--cpus", "1")
        third = self.submit("ada", "p")
        self.assertEqual(self.get(f"/jobs/{third}")["state"], "queued")
        self.write(self.shared("go"), "")
        self.finished(first)
        self.finished(third)
        self.assertEqual(self.get("/users/ada")["quota"]["queued"], 2)

        # A name means one's own pipeline, and the schedule of another user is not offered for an edit.
        own, _ = (self.ok("POST", "/pipelines", pipeline, who=who) for who in ("ada", "admin"))
        found = self.get("/pipelines/etl", who="ada")
        self.assertEqual(found["id"], own["id"])
        self.assertIn("several users or projects", found["warnings"][0])
        add = ("schedule", "add", "@yearly", "--name", "etl", "--project", "p", "--no-bundle", "--", "true")
        self.cli(*add)
        self.assertIn("share the names", self.cli(*add, who="ada", code=1))

        self.cli("dataset", "add", "d", self.write("a", "a" * 600), "--project", "p", who="ada")
        refusal = self.cli("dataset", "add", "p/d", self.write("b", "b" * 600), who="ada", code=1)
        self.assertIn("the quota of project p for datasets and models", refusal)
        self.cli("dataset", "remove", "p/d", "--all", who="ada")
        self.cli("dataset", "add", "d", "b", "--project", "p", who="ada")

    def refused(self, reason, *arguments, **options):
        status, text = self.send(*arguments, **options)
        self.assertEqual((status, reason in text), (403, True), (arguments, text))

    def test_work_never_has_more_rights_than_its_caller(self):
        self.add_users("ada", "wil")
        for user, level in ("ada", "write"), ("wil", "admin"):
            self.ok("PUT", f"/projects/vision/members/{user}", {"level": level})
        self.add_token("ci", user="ada", project="open")
        self.add_token("root-ci", project="open")
        self.cli("secret", "set", "KEY", stdin="hidden")
        self.cli("dataset", "add", "closed", self.write("a", "a"), "--project", "vision", who="ada")
        closed_job = self.finished(self.submit("ada", "vision"))
        closed = [{"kind": "dataset", "reference": "vision/closed"}]
        whoami = [support.PROGRAM, "--json", "whoami"]

        def job(project, **more):
            return {"project": project, "command": whoami, "cpu_milli": 100, **more}

        def rights(started):
            found = json.loads(self.send("GET", f"/jobs/{self.finished(started)}/log")[1])
            return found["user"]["name"], found.get("project") or None

        def schedule(name, who, work):
            self.ok("POST", "/schedules", {"name": name, "settings": {"pattern": "@yearly", "job": work}}, who=who)

        part = {"name": "p", "command": whoami}
        parent = self.submit("admin", "vision", self.blocked("never"), cpu_milli=100)
        self.assertEqual(rights(self.ok("POST", f"/jobs/{parent}/parts", part, who="wil")["id"]), ("wil", None))
        parent = self.submit("ada", "open", gpus=9, inputs=closed)
        self.refused("only use project open", "POST", f"/jobs/{parent}/parts", part, who="ci")

        definition = {"method": "random", "max_trials": 1, "metric": {"name": "loss", "goal": "minimize"}, "parameters": {"p": [1, 2]}}
        sweep = self.ok("POST", "/sweeps", {"definition": definition, "job": job("vision", gpus=9)}, who="ada")["id"]
        self.refused("permissions of ada", "POST", f"/sweeps/{sweep}/extend", {"trials": 1}, who="wil")

        steps = {"steps": [{"name": "a", "job": job("")}]}
        self.ok("POST", "/pipelines", {"name": "adas", "project": "vision", "definition": steps}, who="ada")
        self.refused("permissions of ada", "POST", "/pipelines/adas/retry", {"definition": steps}, who="wil")
        self.ok("POST", "/pipelines", {"name": "cis", "project": "open", "definition": steps}, who="ci")
        retried = self.ok("POST", "/pipelines/cis/retry", {"from": ["a"]}, who="ada")
        self.assertEqual(rights(retried["steps"][0]["job"]["id"]), ("ada", "open"))

        for name, who, project in ("adas", "ada", "vision"), ("wide", "ada", "open"), ("cis", "ci", "open"):
            self.ok("POST", "/workspaces", {"name": name, "job": job(project, command=[], gpus=9)}, who=who)
        self.refused("permissions of ada", "POST", "/workspaces", {"name": "adas", "tools": {"x": "id"}}, who="wil")
        self.refused("no such limit", "POST", "/workspaces", {"name": "wide", "tools": {"x": "id"}}, who="ci")
        self.refused("no such limit", "POST", "/workspaces/wide/links", {}, who="ci")
        self.ok("POST", "/workspaces/cis/stop", who="ci")
        self.ok("POST", "/workspaces", {"name": "cis"}, who="ada")
        self.ok("POST", "/workspaces/cis/links", {}, who="ci")
        self.add_token("root")
        self.ok("POST", "/workspaces", {"name": "key", "job": job("open", command=[], gpus=9, secrets=["KEY"])})
        self.refused("KEY", "POST", "/workspaces/key/links", {}, who="root")

        revision = {"revision": {"job": job("", gpus=9)}}
        self.ok("POST", "/services", dict(revision, name="adas", project="vision"), who="ada")
        self.ok("POST", "/services/adas/revisions", revision, who="wil")
        self.assertIn('"user":"wil"', self.send("GET", "/services")[1])
        self.refused("belongs to wil", "POST", "/services/adas/revisions", revision, who="ada")
        of_job = {"name": "made", "project": "open", "revision": {"from_job": closed_job, "job": job("", gpus=9)}}
        self.ok("POST", "/services", of_job, who="ada")
        self.refused("only use project open", "POST", "/services/made/revisions", revision, who="ci")
        self.ok("PATCH", "/services/made", {"stopped": True}, who="ci")
        self.refused("no such limit", "PATCH", "/services/made", {"stopped": False}, who="ci")

        schedule("roots", "admin", job("vision"))
        self.assertEqual(rights(self.ok("POST", "/schedules/roots/run", who="wil")["job"]), ("wil", None))
        self.assertEqual(rights(self.ok("POST", "/schedules/roots/run")["job"]), (self.me, None))
        schedule("data", "ada", job("open", inputs=closed))
        schedule("key", "admin", job("open", secrets=["KEY"]))
        for name, who, reason in ("data", "ci", "only use project open"), ("key", "root-ci", "KEY"):
            self.refused(reason, "POST", f"/schedules/{name}/run", who=who)
            self.refused(reason, "PATCH", f"/schedules/{name}", {"pattern": "@daily"}, who=who)
            self.ok("PATCH", f"/schedules/{name}", {"paused": True}, who=who)

        # A schedule or an experiment is work in a project, too.
        schedule("nightly", "admin", job("reports"))
        self.ok("POST", f"{MLFLOW}/experiments/create", {"name": "trials"}, who="ada")
        for project in "reports", "trials":
            self.refused("others also use", "PUT", f"/projects/{project}/members/wil", {"level": "admin"}, who="wil")

        # The end of a token stops its schedules, also those that its jobs have made. Their limit stays.
        schedule("direct", "ci", job("open"))
        add = f"{support.PROGRAM} schedule add @yearly --name indirect --project open --no-bundle -- true"
        self.finished(self.submit("ci", "open", add))
        self.ok("POST", "/services", dict(revision, name="cis", project="open"), who="ci")
        said = self.cli("token", "revoke", "ci")
        self.assertRegex(said, r"skip their runs from now on: direct, indirect; services .*: cis; jobs ")
        self.refused("was revoked", "POST", "/schedules/direct/run", who="ada")
        self.ok("PATCH", "/schedules/indirect", {"pattern": "* * * * * *"}, who="ada")
        until(lambda: "was revoked" in self.cli("schedule", "show", "indirect"))
        self.cli("schedule", "resume", "direct", who="ada")
        self.assertEqual(rights(self.ok("POST", "/schedules/direct/run", who="ada")["job"]), ("ada", "open"))
        self.ok("PATCH", "/schedules/indirect", {"pattern": "@yearly", "paused": False})
        self.assertEqual(rights(self.ok("POST", "/schedules/indirect/run")["job"]), (self.me, "open"))

    def at_gateway(self, url, path, token):
        address, _, prefix = url[len("http://") :].partition("/")
        connection = http.client.HTTPConnection(address, timeout=support.TIMEOUT_S)
        self.addCleanup(connection.close)
        connection.request("POST", f"/{prefix}{path}", "{}", {"Authorization": "Bearer " + token})
        response = connection.getresponse()
        return response.status, json.load(response)

    @pytest.mark.gate
    def test_only_writers_change_a_service_through_its_entrypoints(self):
        self.add_users("ada", "bob", "cy")
        for user, level in ("ada", "write"), ("bob", "write"), ("cy", "read"):
            self.ok("PUT", f"/projects/vision/members/{user}", {"level": level})
        self.add_token("reads", user="ada", scope="read")
        self.add_token("ci", user="ada", project="vision")
        entrypoints = {name: {"module": "m", "function": "f"} for name in ("predict", "evaluate", "retrain")}
        self.write("package/foundations_package_manifest.yaml", json.dumps({"entrypoints": entrypoints}))
        self.write("package/m.py", "def f(): return 1")
        start = "service", "start", "s", "package", "--project", "vision", "--cpus", "0.1", "--public", "--json"
        started = json.loads(self.cli(*start, who="ada"))
        url, self.tokens["public"] = started["service"]["url"], started["token"]

        unload = "/v2/repository/models/m/unload"
        refused = [(who, path) for who in ("cy", "reads", "public") for path in ("/retrain", "/evaluate", unload)]
        for who, path in [*refused, ("cy", "//retrain/"), ("bob", "/retrain"), ("bob", unload)]:
            self.assertEqual(self.at_gateway(url, "/predict", self.tokens[who]), (200, 1))
            self.assertEqual(self.at_gateway(url, path, self.tokens[who])[0], 403, (who, path))
            if who != "public":
                self.refused("", "POST", "/services/s/calls", {"path": path, "body": "{}"}, who=who)
        self.assertEqual(self.get("/jobs")["jobs"], [])
        self.assertEqual(self.at_gateway(url, "/evaluate", self.tokens["bob"])[0], 202)

        status, answer = self.at_gateway(url, "/retrain", self.tokens["ci"])
        self.assertEqual(status, 202, answer)
        self.finished("update-s")
        self.assertEqual(self.get("/services/s")["revisions"][0]["job"], answer["job_id"])
        self.assertEqual({job["user"] for job in self.get("/jobs")["jobs"]}, {"ada"})

        def audited():
            return {(it["user"], it["status"]) for it in self.get("/audit?action=retrain")["entries"]}

        until(lambda: audited() >= {("cy", 403), ("bob", 403), ("ada", 202)})

    def test_a_long_queue_does_not_starve_a_later_user(self):
        self.add_users("ada", "bob")
        many = self.submit("ada", "p", "sleep 0.05", array="1-10000", priority=100)
        until(lambda: self.get(f"/jobs/{many}")["array"]["completed"] > 4)
        self.finished(self.submit("bob", "p"))
        # Ada's jobs take four minutes, and a job that does not fit is preferred after 30 s.
        self.assertLess(self.get(f"/jobs/{many}")["array"]["completed"], 300)
