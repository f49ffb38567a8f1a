"""Datasets, models, the names of MLflow and the origins of files belong to a project."""

import unittest

from testing.lab import Lab, until

MLFLOW = """
import json, os, sys, urllib.error, urllib.parse, urllib.request

def call(method, path, **fields):
    url, body = os.environ["MLFLOW_TRACKING_URI"] + "/api/2.0/mlflow/" + path, json.dumps(fields).encode()
    if method == "GET":
        url, body = url + "?" + urllib.parse.urlencode(fields), None
    request = urllib.request.Request(url, body, {"Content-Type": "application/json"}, method=method)
    try:
        return json.load(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request))
    except urllib.error.HTTPError as error:
        return json.load(error)

def train():
    found = call("GET", "experiments/get-by-name", experiment_name="baseline").get("experiment")
    experiment = (found or call("POST", "experiments/create", name="baseline"))["experiment_id"]
    runs = [call("POST", "runs/create", experiment_id=experiment)["run"]["info"]["run_id"] for _ in range(2)]
    call("POST", "registered-models/create", name="net")
    added = call("POST", "model-versions/create", name="net", source=f"runs:/{runs[1]}/model", run_id=runs[1])
    found = call("POST", "runs/search", experiment_ids=[experiment])["runs"]
    print(len(found), added.get("model_version", {}).get("version") or added["message"])

def owner(name):
    found = call("GET", "registered-models/get", name=name)
    print(found.get("registered_model", {}).get("user_id") or found["message"])

exec(sys.argv[1])
"""


class Case(unittest.TestCase):
    def setUp(self):
        self.lab = Lab.of(self)
        self.lab.start("a", "--cpus", "8", desk=True)
        self.ada, self.bob, self.cy = (self.person(*it) for it in (("ada", "birds"), ("bob", "loans"), ("cy", "maps")))

    def person(self, name, project):
        person = self.lab.colleague(name, "a")
        person.write("fnode.toml", f'project = "{project}"\n')
        person.write(".fnodeignore", ".cache\n")
        return person

    def close(self, project, *members):
        """From now on, everybody uses a token, and so has no rights of the node's owner."""
        for name, person in ("ada", self.ada), ("bob", self.bob), ("cy", self.cy):
            self.lab.run("a", "user", "add", name)
            person.variables["FNODE_TOKEN"] = self.lab.json("a", "token", "create", name, "--user", name)["token"]
        for name in members:
            self.lab.run("a", "project", "member", "add", project, name)

    def add(self, person, name, text, kind="dataset"):
        return person.run(kind, "add", name, person.write("rows/a.csv", text).parent)

    def read(self, person, reference, *options):
        return person.run("run", "--no-bundle", *options, "--dataset", reference, "--", "cat", "datasets/train/a.csv")


class Datasets(Case):
    def test_equal_names_of_two_projects_are_two_datasets(self):
        self.assertIn(" train@v1\n", self.add(self.ada, "train", "sparrow"))
        self.assertIn(" train@v1\n", self.add(self.bob, "train", "mortgage"))
        self.assertEqual((self.read(self.ada, "train"), self.read(self.bob, "train")), ("sparrow", "mortgage"))
        self.assertEqual(self.read(self.ada, "loans/train@v1"), "mortgage")
        self.assertIn("loans/train@v1", self.ada.run("job", "show"))
        self.assertIn("write birds/train or loans/train", self.cy.refused("dataset", "show", "train"))
        self.bob.run("dataset", "remove", "train", "--all")
        self.assertEqual(self.read(self.ada, "train"), "sparrow")

    def test_the_shelf_is_read_after_the_own_project_and_written_only_by_name(self):
        self.assertIn("default/train@v1", self.add(self.bob, "default/train", "common"))
        self.assertEqual(self.read(self.ada, "train"), "common")
        for line in "remove train --all", "alias train best", "move train birds":
            self.assertIn("write default/train", self.ada.refused("dataset", *line.split()))
        self.add(self.ada, "train", "sparrow")
        self.assertEqual((self.read(self.ada, "train"), self.read(self.cy, "train")), ("sparrow", "common"))

    def test_a_refusal_does_not_name_a_closed_project(self):
        self.close("birds", "ada")
        self.add(self.ada, "train", "sparrow")
        self.assertNotIn("birds", self.bob.refused("dataset", "show", "train"))
        for name in "birds/train", "/birds/train":
            self.assertIn("closed", self.bob.refused("dataset", "get", name))

    def test_python_keeps_the_project_of_a_version_and_of_an_input(self):
        self.add(self.ada, "train", "sparrow")
        self.add(self.bob, "train", "mortgage")
        code = """
            from foundations import datasets
            theirs = datasets.version("loans/train")
            print(datasets.version("train"), theirs, (datasets.get(theirs) / "a.csv").read_text())
            print(*(asset.project for asset in datasets.list("")))
        """
        said = self.ada.python(code).split()
        self.assertEqual(said, ["train@v1", "loans/train@v1", "mortgage", "birds", "loans"])
        code = "from foundations import datasets as d; print(*((d.get(it) / 'a.csv').read_text() for it in %r))"
        command = ["python3", "-c", code % (("train", "loans/train"),)]
        said = self.ada.run("run", "--no-bundle", "--dataset", "theirs=loans/train@v1", "--", *command)
        self.assertEqual(said.split(), ["sparrow", "mortgage"])

    def test_stored_work_keeps_a_dataset_that_has_moved(self):
        self.add(self.ada, "train", "sparrow")
        self.read(self.ada, "train", "--name", "first")
        command = ["--no-bundle", "--dataset", "train", "--", "cat", "datasets/train/a.csv"]
        self.ada.run("schedule", "add", "@yearly", "--name", "nightly", *command)
        self.assertIn("maps/train", self.ada.run("dataset", "move", "train", "maps"))
        self.assertIn("write maps/train", self.ada.refused("dataset", "show", "train"))
        self.assertIn("train@v2", self.add(self.cy, "train", "swallow"))
        self.assertIn("train@v1", self.add(self.ada, "train", "another"))
        self.assertIn("already has", self.ada.refused("dataset", "move", "train", "maps"))

        again = self.ada.json("job", "rerun", "first")["id"]
        self.ada.run("wait", again)
        self.assertEqual(self.ada.run("logs", again).strip(), "sparrow")
        self.assertIn("maps/train@v1", self.ada.run("job", "show", again))
        self.ada.run("schedule", "run", "nightly")
        until(lambda: "swallow" in self.ada.call("logs", "nightly").stdout)
        self.assertEqual(self.ada.json("schedule", "show", "nightly")["job"]["inputs"][0]["reference"], "maps/train")

    def test_a_service_follows_a_model_that_has_moved(self):
        self.add(self.ada, "net", "one", "model")
        server = ["--", "sh", "-c", 'cd models/net && exec python3 -m http.server --bind 127.0.0.1 "$PORT"']
        self.ada.run("model", "alias", "net", "best")
        self.ada.run("service", "start", "web", "--model", "net@best", "--follow-alias", *server)
        self.ada.run("model", "move", "net", "default")
        self.add(self.ada, "default/net", "two", "model")
        self.ada.run("model", "alias", "default/net", "best")
        until(lambda: self.served() == "net@v2")

    def served(self):
        return max(self.ada.json("service", "show", "web")["revisions"], key=lambda it: it["number"])["models"][0]

    def test_a_project_whose_dataset_others_use_is_not_deleted(self):
        self.add(self.ada, "train", "sparrow")
        self.read(self.bob, "birds/train")
        self.assertIn(
            "project loans uses the dataset birds/train", self.ada.refused("project", "delete", "birds", "--yes")
        )
        self.ada.run("dataset", "move", "train", "loans")
        self.read(self.ada, "loans/train")
        self.ada.run("project", "delete", "birds", "--yes")
        self.assertEqual(self.read(self.bob, "train"), "sparrow")


class Results(Case):
    def test_the_origin_of_a_file_is_searched_in_the_own_project(self):
        self.bob.run("run", "--name", "tune", "--", "sh", "-c", "seq 5000 > base.bin")
        self.ada.write("base.bin", (self.bob.home / "base.bin").read_text())
        self.assertEqual(self.ada.json("model", "add", "encoder", "base.bin")["version"]["job"], "")
        self.assertNotEqual(self.bob.json("model", "add", "encoder", "base.bin")["version"]["job"], "")
        self.assertIn("--project loans", self.ada.refused("job", "origin", "base.bin"))
        self.assertIn("tune", self.ada.run("job", "origin", "base.bin", "--project", "loans"))

    def test_work_builds_on_the_job_of_a_colleague_only_by_its_id(self):
        job = self.bob.json("submit", "--name", "prepare", "--wait", "--", "sh", "-c", "echo his > rows")["id"]
        for line in "submit --input prepare -- true", "model add net --from-job prepare rows":
            self.assertIn(f"use its id {job}", self.ada.refused(*line.split()))
        self.assertEqual(self.ada.run("run", "--input", f"got={job}", "--", "cat", "got/rows"), "his\n")

    def test_closed_data_reaches_an_open_project_only_if_that_is_named(self):
        self.close("birds", "ada", "bob")
        self.add(self.bob, "birds/train", "sparrow")
        job = self.bob.json("submit", "--project", "birds", "--wait", "--", "sh", "-c", "echo x > made")["id"]
        for line in (
            "submit --dataset birds/train -- true",
            f"submit --input {job} -- true",
            f"model add net --from-job {job} made",
            "schedule add @yearly --dataset birds/train -- true",
        ):
            self.assertIn("closed project birds", self.bob.refused(*line.split()), line)
        inside = self.bob.call("run", "--", "sh", "-c", '"$FNODE_BIN" dataset get birds/train')
        self.assertIn("closed project birds", inside.stdout + inside.stderr)
        self.assertEqual(self.read(self.bob, "birds/train", "--project", "loans"), "sparrow")


class Mlflow(Case):
    def as_job(self, person, code):
        person.write("client.py", MLFLOW)
        return person.run("run", "--", "python3", "client.py", code).strip()

    def test_equal_names_of_two_projects_stay_apart(self):
        said = [self.as_job(person, "train()") for person in (self.ada, self.bob, self.ada)]
        self.assertEqual(said, ["2 1", "2 1", "4 2"])
        jobs = self.ada.json("jobs", "--all-projects")["jobs"]
        self.assertEqual({(job["user"], job["project"]) for job in jobs}, {("ada", "birds"), ("bob", "loans")})
        self.assertEqual(self.as_job(self.bob, "owner('net'); owner('birds:net')").split(), ["bob", "ada"])
        self.assertIn("write birds:net or loans:net", self.as_job(self.cy, "owner('net')"))
        self.assertEqual(self.bob.json("model", "show", "net")["version"]["label"], "mlflow-1")
        self.assertEqual(self.bob.json("model", "show", "birds/net")["version"]["label"], "mlflow-2")

    def test_a_new_name_moves_a_registered_model(self):
        self.as_job(self.ada, "train(); call('POST', 'registered-models/rename', name='net', new_name='default:net')")
        self.assertEqual(self.as_job(self.bob, "owner('net')"), "ada")
        self.assertEqual(self.as_job(self.bob, "train(); owner('net')").split(), ["2", "1", "bob"])

    def test_a_client_outside_of_a_job_means_the_names_of_its_user(self):
        self.close("birds", "ada")
        self.as_job(self.ada, "train()")
        self.assertEqual(self.by_hand(self.ada, "train()"), "4 2")
        self.assertEqual(self.by_hand(self.bob, "train()"), "2 1")
        self.assertEqual(self.by_hand(self.ada, "owner('net')"), "ada")

    def by_hand(self, person, code):
        token = f"{{'Authorization': 'Bearer {person.variables['FNODE_TOKEN']}', 'Content-Type'"
        source = MLFLOW.replace('{"Content-Type"', token).replace("sys.argv[1]", repr(code))
        return person.python(source, {"MLFLOW_TRACKING_URI": "http://" + self.lab.api("a")["addr"]}).strip()
