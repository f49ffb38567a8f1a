"""The client of ML Lab on real nodes. `test_services` has the tests of its files."""

import importlib.util
import io
import json
import os
import pickle
import subprocess
import time
import unittest
import unittest.mock
import zipfile
from datetime import date, datetime, timedelta, timezone

import pytest

from node.tests.sdk import cases
from node.sdk.tests import support
from testing.lab import until

import foundations
from foundations import _client, datasets, models
from lab_client import DeploymentCompute, Environment, JobInput, LabJobConfig, ServiceInput, ServiceUpdate
from lab_client import Experiment, UnsupportedError
from lab_client.handler.lab_service_handler import LabServiceConfig, LabServiceHandler
from lab_client.schema import run_options
from lab_client.utils.experiment_optimizer import GridSearchOptimizer, OptunaOptimizer, RandomSearchOptimizer

# A job that needs no arguments to find its project, its data and the service.
SCORE = """
from lab_client import Environment
env = Environment()
exp = env.create_experiment("score")
rows = [line.split(",") for line in open(env.get_file("datasets/houses.csv"))]
answer = env.service_handler.get_service("prices").predict(inputs=[[float(size)] for size, _ in rows])
exp.log_metric("mean", sum(answer) / len(rows))
print("scored in", env.project)
"""

SEARCH = """
from lab_client import Environment
from lab_client.utils.experiment_optimizer import GridSearchOptimizer

def train(exp, params):
    exp.log_metric("twice", 2 * params["x"])
    return -((params["x"] - params["target"]) ** 2)

if __name__ == "__main__":
    search = GridSearchOptimizer(Environment("lab").create_experiment("grid"))
    search.run(train, {"target": 2}, param_space={"x": [1, 2, 4]}, distributed=True)
    best = search.best_experiment()
    print(best.params["x"], best.exp_metadata.metrics["twice"], best.job_id)
"""

SERVER = """
import http.server, os
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write((os.environ["LAB_PROJECT"] + " " + os.environ["WORD"]).encode())
print("listening")
http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"""

# Jobs use the package of this checkout.
PATH = {"PYTHONPATH": support.SDK}


def job(job_id):
    return _client.default().job(job_id, current=True)


class Figure:
    def savefig(self, path):
        with open(path, "wb") as file:
            file.write(b"picture")


@unittest.skipUnless(cases.HAS_SKLEARN, "scikit-learn is not installed")
@pytest.mark.thorough
class Journey(cases.LargeNode):
    @pytest.mark.gate
    def test_from_data_to_a_scheduled_job_on_three_nodes(self):
        from sklearn.linear_model import LinearRegression

        for name in ("two", "three"):
            self.lab.start(name, "--cpus", "4")
        # Jobs and replicas run on the other nodes.
        self.fnode("pause")
        env = Environment("housing")
        data = env.upload_file(self.write("houses.csv", "1,3\n2,5\n3,7\n"), "dataset")
        self.assertEqual(self.counts("one"), {"datasets": 1})

        def train(exp, params):
            rows = [[float(cell) for cell in line.split(",")] for line in self.read(env.get_file(data)).split()]
            sizes, prices = [row[:1] for row in rows], [row[1] for row in rows]
            model = LinearRegression(**params).fit(sizes, prices)
            with open(exp.create_file_path("prices.pkl"), "wb") as file:
                pickle.dump(model, file)
            return model.score(sizes, prices)

        exp = env.create_experiment("line")
        exp.run_exp(train, {"fit_intercept": True})
        key = env.upload_file(exp.create_file_path("prices.pkl"), "model")
        made_by = models.lineage("housing/prices.pkl").made_by
        self.assertEqual((made_by["id"], [link["name"] for link in made_by["read"]]), (exp.job_id, ["houses.csv"]))

        service = env.service_handler.deploy_model(key)
        self.assertEqual((service.id, service.status), ("prices", "running"))
        self.assertAlmostEqual(service.predict(inputs=[[10.0]])[0], 21)

        self.write("score/__main__.py", SCORE)
        nightly = JobInput(display_name="Nightly score", directory="score", parameters=PATH)
        name = env.job_handler.schedule_job(nightly, "0 2 1 1 *", timezone="Europe/Berlin")
        self.assertEqual([one["name"] for one in env.job_handler.list_scheduled_jobs()], ["nightly-score"])
        run = _client.default().request("POST", "/schedules/{}/run".format(name))["job"]
        self.assertTrue(env.job_handler.wait_for_job_completion(run))
        self.assertIn("scored in housing", env.job_handler.get_job_logs(run))
        scored = job(run)
        self.assertAlmostEqual(scored["metrics"]["mean"]["last"], 5)
        self.assertIn(scored["node"]["name"], ("two", "three"))
        self.assertEqual({use["id"] for use in datasets.lineage("housing/houses.csv").used_by}, {exp.job_id, run})

        expected = {"datasets": 1, "experiments": 2, "models": 1, "services": 1, "jobs": 2, "schedules": 1}
        until(lambda: self.counts("three") == expected)
        self.assertIn("1 dataset, 2 experiments, 1 model, 1 service", self.fnode("project", "show", "housing"))
        env.job_handler.delete_scheduled_job(name)
        env.service_handler.delete_services()
        self.assertEqual(sorted(self.counts("one")), ["datasets", "experiments", "jobs", "models"])

    def counts(self, node):
        counts = self.lab.json(node, "project", "show", "housing")["counts"]
        return {what: count for what, count in counts.items() if count}

    @unittest.skipUnless(importlib.util.find_spec("optuna"), "optuna is not installed")
    def test_optuna_chooses_the_parameters(self):
        search = OptunaOptimizer(Environment("lab").create_experiment("tuned"), maximize_score=False)
        search.run(lambda params: params["x"], None, None, lambda trial: {"x": trial.suggest_float("x", 0, 1)}, 3)
        self.assertEqual(search.best_experiment().params, search.optuna_study.best_params)


class Experiments(cases.LargeNode):
    def test_an_experiment_stores_its_values_its_files_and_its_end(self):
        env = Environment("lab")
        exp = env.create_experiment("first try")
        exp.log_param("rate", 0.5)

        def prepare(exp, config):
            exp.add_artifact("rows", [config["rate"]] * 3)

        def train(artifacts, log):
            log.info("training")
            for loss in (3, 2.5):
                exp.log_metrics({"loss": loss, "phase": "warm"})
            exp.log_other("who", "ada")
            exp.log_param("rate", 0.1)
            exp.log_figure("curve", Figure())
            return sum(artifacts["rows"])

        with self.printed():
            self.assertEqual(exp.run_exp([prepare, train], {"depth": 2}), 1.5)
        stored = job(exp.job_id)
        self.assertEqual((stored["name"], stored["project"], stored["state"]), ("first try", "lab", "completed"))
        self.assertEqual(stored["params"], {"rate": "0.5", "depth": "2"})
        self.assertEqual({name: it["last"] for name, it in stored["metrics"].items()}, {"loss": 2.5, "result": 1.5})
        self.assertEqual(stored["tags"], {"lab.key": exp.key, "phase": "warm", "who": "ada", "param.rate": "0.1"})
        read = lambda name: b"".join(_client.default().artifact(exp.job_id, name))  # noqa: E731
        self.assertEqual((read("curve.png"), read("stdout.txt")), (b"picture", b"training\n"))
        record = json.loads(read("experiment.json"))
        self.assertEqual((record["command"], record["artifacts"]["rows"]["size"]), ("prepare -> train", "3"))

        def interrupt():
            raise KeyboardInterrupt

        endings = ((lambda: 1 / 0, ZeroDivisionError, "failed"), (interrupt, KeyboardInterrupt, "stopped"))
        for function, error, state in endings:
            self.assertRaises(error, exp.run_exp, function)
            self.assertEqual(env.job_handler.check_job_status(exp.job_id), state)
        self.assertEqual(len(env.job_handler.list_jobs()), 3)

    def test_the_arguments_of_ml_lab(self):
        self.write("kept.txt", "code")
        self.write("plots/a.txt", "a")
        for command in ("init", "add kept.txt"):
            subprocess.run(["git", *command.split()], check=True, capture_output=True)
        env = Environment("lab")
        exp = Experiment(env, "local", False, True, False, True, True, None, "runs", "group", "my-key")
        exp.metrics["direct"] = 2
        exp.exp_metadata.note, exp.exp_metadata.tags = "first try", ["small"]
        exp.add_artifact(artifact_key="rows", artifact=[1])
        self.assertIsNone(exp.get_artifact("columns"))
        exp.write_stdout("a line")
        self.assertEqual((exp.job_id, exp.create_file_path("a.txt")), (None, self.path("runs/my-key/a.txt")))

        exp.sync_exp()
        self.assertEqual(exp.upload_file("plots", False), "plots.zip")
        self.assertEqual(exp.upload_file(path="kept.txt"), "kept.txt")
        exp.log_figure(Figure(), "loss 0.5"), exp.log_figure(Figure()), exp.log_figure(figure=Figure())
        exp.set_completed()
        stored = job(exp.job_id)
        self.assertEqual(stored["tags"], {"lab.key": "my-key", "group": "group", "note": "first try", "small": ""})
        self.assertEqual((stored["metrics"]["direct"]["last"], exp.exp_metadata.resources.output), (2, ["kept.txt"]))
        read = lambda name: b"".join(_client.default().artifact(exp.job_id, name))  # noqa: E731
        self.assertEqual([read(name + ".png") for name in ("loss 0.5", "figure", "figure-2")], [b"picture"] * 3)
        self.assertEqual(read("stdout.txt"), b"a line")
        for archive, names in (("plots.zip", ["a.txt"]), ("experiment-code.zip", ["kept.txt"])):
            self.assertEqual(zipfile.ZipFile(io.BytesIO(read(archive))).namelist(), names)

    def test_a_script_is_no_job_but_its_experiment_ends_with_it(self):
        start = "import lab_client\nlab_client.Environment().create_experiment('open').log_metric('a', 1)\n"
        self.assertIn("ZeroDivisionError", self.script(start + "1 / 0", LAB_PROJECT="lab").stderr)
        self.assertEqual([(it["project"], it["state"]) for it in _client.default().jobs()], [("lab", "failed")])
        self.script("import lab_client, foundations\nfoundations.log_metric('b', 2)")
        self.assertEqual(list(next(_client.default().jobs())["metrics"]), ["b"])

    def test_searches_in_this_process_and_as_a_sweep(self):
        base = Environment("lab").create_experiment("local", auto_sync=False)
        base.log_param("offset", 10)
        space = {"a": [1, 2], "b": (3, 5)}
        for kind in (GridSearchOptimizer, RandomSearchOptimizer):
            search = kind(base)
            tried = search.run(lambda params: sum(params.values()), param_space=space, max_evals=9)
            self.assertEqual([one.exp_metadata.result for one in tried], [17, 16, 15, 14])
            self.assertEqual(search.experiments(reverse_sort=False), tried[::-1])
        self.assertEqual(list(_client.default().jobs()), [])
        best = search.best_experiment()
        best.sync_exp()
        stored = job(best.job_id)
        self.assertEqual((stored["state"], stored["metrics"]["result"]["last"]), ("completed", 17))

        self.write("search/search.py", SEARCH.replace('"grid"))', '"grid"), env={!r})'.format(PATH)))
        os.chdir("search")
        x, twice, job_id = self.run_script("search.py")[-1].split()
        self.assertEqual((float(x), float(twice), job(job_id)["tags"]["group"]), (2, 4, "grid"))
        self.assertEqual(len(foundations.get_sweep("grid").trials("completed")), 3)

    def test_setup_mlflow_names_the_node_and_the_project(self):
        from urllib.request import build_opener

        os.environ.update(http_proxy="http://proxy.invalid", no_proxy=".lab")
        Environment("lab").setup_mlflow()
        self.assertEqual(os.environ["no_proxy"], ".lab,127.0.0.1")
        url = "{MLFLOW_TRACKING_URI}/api/2.0/mlflow/experiments/get?experiment_id={MLFLOW_EXPERIMENT_ID}"
        with build_opener().open(url.format(**os.environ)) as response:
            self.assertEqual(json.load(response)["experiment"]["name"], "lab")


class Files(cases.LargeNode):
    def setUp(self):
        super().setUp()
        self.env = Environment("lab")

    def upload(self, name, text, data_type="dataset"):
        return self.env.upload_file(self.write("file", text), data_type, file_name=name)

    def names(self, *filters):
        return [file.name for file in self.env.list_remote_files(*filters)]

    def test_every_name_is_kept_and_found_by_its_beginning(self):
        names = ["test/a.csv", "test_a.csv", "test a.csv", "日本.csv", "中文.csv", ".env", "x" * 200]
        for name in names:
            self.assertEqual(self.upload(name, name), "datasets/{}.v1".format(name))
        self.assertEqual(self.names(), sorted(names))
        for name in names:
            self.assertEqual(self.read(self.env.get_file("datasets/" + name)), name)
            self.assertEqual(self.names("dataset", name[:5]), [name])
            self.assertEqual(self.names(None, "datasets/" + name[:5]), [name])
        self.assertIsNone(self.env.file_handler.get_file_info("datasets/test+a.csv"))
        # As release 0.2.0 has stored `old name.csv`.
        datasets.add("old_name.csv", self.write("old", "old"), project="lab")
        self.assertEqual(self.read(self.env.get_file("datasets/old name.csv")), "old")

        for filters in (("model", None), ("dataset", "*.csv"), (None, "/test")):
            with self.printed() as lines:
                self.assertEqual(self.names(*filters), [])
            self.assertRegex(lines[0], "WARNING: No .* of project lab begins with .*keys look like datasets/")
        self.assertRaisesRegex(ValueError, "use dataset or model", self.names, "datasets")
        for filters in (("experiment",), (None, "backups/")):
            self.assertRaises(UnsupportedError, self.names, *filters)
        self.assertRaises(UnsupportedError, self.env.get_file, "experiments/key/stdout.txt")
        self.assertRaises(UnsupportedError, self.env.file_handler.upload_file, "file", "model", versioning=False)

    def test_versions_and_days_in_the_forms_of_both_generations(self):
        env, handler, seen = self.env, self.env.file_handler, []
        handler.on_file_uploaded.append(seen.append)
        keys = [self.upload("a.csv", text) for text in "1234"]
        self.assertEqual((seen, handler.uploaded_files), (keys, keys))
        paths = [env.get_file(keys[3], "1"), env.get_file("datasets/a.csv", 2, True), env.get_file(keys[2], True)]
        self.assertEqual([self.read(path) for path in paths], ["1", "2", "3"])
        self.assertEqual([handler.get_version_from_key(one) for one in (*paths, keys[3])], [1, 2, 3, 4])
        self.assertEqual([file.key for file in env.list_remote_files(prefix=keys[1])], [keys[1]])

        def versions():
            return [file.version for file in handler.list_remote_files("dataset", "a.csv", False)]

        self.assertRaisesRegex(ValueError, "without a version", handler.delete_remote_file, keys[0], 1)
        handler.delete_remote_file("datasets/a.csv", "3")
        self.assertEqual(versions(), [4, 2, 1])
        handler.delete_remote_file("datasets/a.csv", 2)
        self.assertEqual(versions(), [4, 2])
        env.delete_remote_file("datasets/a.csv", keep_latest_version=True)
        self.assertEqual(versions(), [4])

        self.write("folder/b.txt", "b")
        self.assertEqual(env.upload_file("folder", "model"), "models/folder.zip.v1")
        Environment("other").upload_file("file", "dataset")
        times = [file.modified_at for file in env.list_remote_files()]
        first, last, day = min(times), max(times), timedelta(days=1)
        for limits in ((last + day, None), (None, first - day), (date(2020, 1, 1), date(2020, 1, 2))):
            with self.printed() as lines:
                env.delete_remote_files(*limits)
            self.assertIn("Nothing is deleted, because there are no files from", lines[0])
        self.assertRaisesRegex(ValueError, "swap them", env.delete_remote_files, last + day, first)
        self.assertRaisesRegex(TypeError, "dates or datetimes", env.delete_remote_files, "2020-01-01")
        self.assertEqual(self.names(), ["a.csv", "folder.zip"])
        zone = timezone(timedelta(hours=14))
        env.delete_remote_files(first.astimezone(zone), last.astimezone(zone).replace(hour=0, minute=0))
        self.assertEqual((self.names(), [one.project for one in datasets.list()]), ([], ["other"]))


@pytest.mark.thorough
class Deployments(cases.LargeNode):
    def test_jobs_and_services_in_the_forms_of_the_first_generation(self):
        env = Environment("lab")
        jobs, config = env.job_handler, LabJobConfig(command=["sh", "-c", "echo said; exit $CODE"])
        config.params = {"CODE": 3}
        failed = jobs.get_job(jobs.deploy_job(config))
        with self.printed():
            self.assertIs(jobs.check_job_status(failed), False)
        self.assertEqual(jobs.get_job_logs(failed.id, since=failed.created_at - timedelta(minutes=1)), "said\n")
        with self.printed() as lines:
            self.assertEqual(jobs.get_job_logs(failed.id, since=datetime.now() + timedelta(hours=1)), "")
            jobs.delete_jobs(date_to=failed.created_at - timedelta(days=1))
        self.assertEqual((len(lines), len(jobs.list_jobs())), (2, 1))
        jobs.delete_jobs(failed.created_at, failed.created_at)
        self.assertEqual(jobs.list_jobs(), [])

        self.write("server/server.py", SERVER)
        handler = LabServiceHandler(env)
        fields = {"command": ["python3", "server.py"], "directory": "server", "health_endpoint": "8080/ready"}
        for word in ("old", "new"):
            self.assertIs(handler.update_service(LabServiceConfig(None, "My Server", {"WORD": word}, **fields)), True)
            self.assertEqual(handler.get_service("My Server").call("/"), "lab " + word)
        self.assertIn("GET /ready", env.service_handler.get_service_logs("my-server"))
        with self.printed():
            self.assertIs(handler.deploy_service(LabServiceConfig(None, "broken", command=["false"])), False)

    def test_jobs(self):
        env = Environment("lab")
        jobs = env.job_handler

        def shell(script, **params):
            return LabJobConfig(name="step", params=params, command=["sh", "-c", script])

        first = jobs.deploy_job(shell("echo one; echo $LAB_PROJECT $A", A="b=c"), wait=True)
        self.assertEqual((jobs.check_job_status(first), jobs.get_job_logs(first, lines=1)), ("succeeded", "lab b=c\n"))
        with self.printed():
            self.assertFalse(jobs.run_jobs([shell("exit 3"), shell("true")]))
            self.assertEqual(len(jobs.list_jobs()), 2)
            self.assertFalse(jobs.run_jobs([shell("exit 3"), shell("true")], parallel=True))
        running = jobs.deploy_job(shell("sleep 600"))
        self.assertEqual(jobs.get_job_logs(running), "")
        exp = env.create_experiment("kept")
        exp.set_completed()
        jobs.delete_jobs()
        self.assertEqual([one.id for one in jobs.list_jobs()], [exp.job_id])
        self.assertRaisesRegex(ValueError, "nothing to run", jobs.deploy_job, JobInput())
        self.assertEqual(_client.default().request("GET", "/projects/lab")["counts"]["jobs"], 1)

        other = Environment("other").job_handler
        own, newer = jobs.deploy_job(shell("true")), other.deploy_job(shell("true"))
        self.assertEqual((jobs.get_job("step").id, other.get_job("step").id, other.get_job(own)), (own, newer, None))
        for method in (other.delete_job, other.get_job_logs, other.wait_for_job_completion):
            self.assertRaises(foundations.NotFoundError, method, own)
        name = jobs.schedule_job(shell("true"), "0 2 1 1 *")
        self.assertRaises(foundations.NotFoundError, other.delete_scheduled_job, name)
        jobs.delete_scheduled_job(name)
        self.check_that_each_project_has_its_own_files()

    def check_that_each_project_has_its_own_files(self):
        self.fnode("project", "member", "add", "closed", "ada")
        token = self.fnode("token", "create", "ci", "--project", "My Lab").split()[0]
        lab, closed, mine = (Environment(project) for project in ("lab", "closed", "My Lab"))

        def upload(env, name):
            return env.upload_file(self.write(name, env.project), "dataset")

        self.assertEqual(upload(lab, "data.csv"), "datasets/data.csv.v1")
        self.assertIsNone(closed.file_handler.get_file_info("datasets/data.csv"))
        self.assertRaises(foundations.NotFoundError, closed.file_handler.delete_remote_file, "datasets/data.csv")
        self.assertEqual(upload(closed, "data.csv"), "datasets/data.csv.v1")
        with unittest.mock.patch.dict(os.environ, FNODE_TOKEN=token):
            self.assertEqual(upload(mine, "data.csv"), "datasets/data.csv.v1")
        for env in (lab, closed, mine):
            self.assertEqual(self.read(env.get_file("datasets/data.csv.v1")), env.project)
            self.assertEqual([it.key for it in env.file_handler.list_remote_files()], ["datasets/data.csv.v1"])

        inside = JobInput(command=["sh", "-c", "echo secret > a; $FNODE_BIN dataset add data.csv a"])
        with self.printed():
            self.assertTrue(closed.job_handler.run_job(inside))
        self.assertEqual([len(datasets.versions(f"{env.project}/data.csv")) for env in (lab, closed)], [1, 2])

        mine.file_handler.delete_remote_file("datasets/data.csv")
        self.assertEqual(sorted(it.project for it in datasets.list()), ["closed", "lab"])
        lab.file_handler.delete_remote_file("datasets/data.csv")
        self.assertEqual(closed.upload_file(self.write("data.csv", "more"), "dataset"), "datasets/data.csv.v3")

    def test_services(self):
        handler = Environment("lab").service_handler
        self.write("server/server.py", SERVER)
        given = ServiceInput(None, "My Server", {"WORD": "old"}, ["python3"], ["server.py"], directory="server")
        name = handler.deploy_service(given, wait=True)
        self.assertEqual([(one.id, one.status) for one in handler.list_services()], [("my-server", "running")])
        self.assertEqual(handler.get_service(name).call("/"), "lab old")
        self.assertIn("listening", handler.get_service_logs(name))
        handler.update_service(name, ServiceUpdate(parameters={"WORD": "new"}))
        self.assertEqual(handler.get_service(name).call("/"), "lab new")
        other = Environment("other").service_handler
        self.assertIsNone(other.get_service(name))
        self.assertRaises(foundations.NotFoundError, other.delete_service, name)
        self.assertRaises(foundations.NotFoundError, other.update_service, name, ServiceUpdate(parameters={"A": "b"}))
        self.assertRaisesRegex(ValueError, "another project has a service", other.deploy_service, given)
        handler.delete_service(name)
        self.assertIsNone(handler.check_service_status(name))


class WithoutANode(support.Case):
    def test_an_experiment_stays_in_its_folder(self):
        exp = Environment("lab").create_experiment("alone")
        with self.printed():
            exp.run_exp(lambda: 7, {"a": 1})
        record = json.loads(self.read(exp.output_path, "experiment.json"))
        self.assertEqual((exp.job_id, record["result"], record["parameters"]), (None, 7, {"a": 1}))

    def test_cleanup_removes_only_large_and_old_files_of_the_environment(self):
        old = [self.write("root/lab/" + name, "x" * 2000) for name in ("downloads/old", "notes/old")]
        small = self.write("root/lab/downloads/small", "x")
        self.write("root/lab/downloads/new", "x" * 2000)
        for path in [*old, small]:
            os.utime(path, (time.time() - 4 * 86_400,) * 2)
        self.assertEqual(Environment("other", "root").cleanup(True, 0.001), [])
        self.assertEqual(Environment("other", "root").cleanup(False, 0.001, excluded_folders=["downloads"]), [])
        self.assertEqual(Environment("other", "root").cleanup(max_file_size_mb=0.001), old[:1])
        self.assertEqual(sorted(os.listdir("root/lab/downloads")), ["new", "old.removed.txt", "small"])

    def test_the_command_replaces_the_entrypoint_of_an_image(self):
        given = JobInput("trainer:1", command=["a"], args=["b"], compute=DeploymentCompute(min_cpus=2, max_memory=500))
        expected = {"image": "trainer:1", "no_entrypoint": True, "cpus": 2, "memory": "500MB", "gpus": None}
        self.assertEqual(run_options(given), (None, ["a", "b"], expected))

    def test_no_field_of_an_input_is_dropped_silently(self):
        self.assertEqual(run_options(JobInput(compute={"max_gpus": 2}))[2]["gpus"], 2)
        jobs = Environment("lab").job_handler
        for fields in ({"requirements": ["a"]}, {"compute": {"volume_path": "/data"}}, {"endpoints": ["80"]}):
            self.assertRaises(UnsupportedError, jobs.deploy_job, JobInput("image", **fields))
        self.assertRaisesRegex(UnsupportedError, "action_id", jobs.deploy_jobs, [JobInput("image")], "other")
        self.assertRaisesRegex(UnsupportedError, "--idle", run_options, ServiceInput(idle_timeout=timedelta(hours=1)))
        with self.printed() as lines:
            run_options(ServiceInput(description="a service"))
        self.assertEqual(lines, ["Foundations WARNING: The field description is not stored."])
