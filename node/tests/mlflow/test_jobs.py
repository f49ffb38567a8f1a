"""Jobs that use MLflow, and jobs that MLflow reads."""

import os
import sys
from unittest import mock

import pytest

from node.tests.mlflow.support import Case, mlflow, values
from testing.lab import until

BOTH = """
import foundations, mlflow, os
foundations.log_metric("native", 7)
foundations.save_artifact("main.py")
with mlflow.start_run() as run:
    mlflow.log_metric("loss", 1)
    mlflow.log_text("hello", "a.txt")
    assert mlflow.artifacts.load_text(run.info.artifact_uri + "/a.txt") == "hello"
    assert mlflow.get_run(run.info.run_id).data.metrics["native"] == 7
assert mlflow.last_active_run().info.status == "FINISHED"
assert len(mlflow.search_runs(filter_string="metrics.loss = 1", output_format="list")) == 1
with mlflow.start_run(run_name="second"):
    mlflow.set_tag("token", os.environ["MLFLOW_TRACKING_TOKEN"])
"""

WITHOUT_TOKEN = """
import os, requests
def post(path, **fields):
    return requests.post(os.environ["MLFLOW_TRACKING_URI"] + "/api/2.0/mlflow/" + path, json=fields).status_code
assert post("runs/delete", run_id="{run}") == 403
assert post("runs/create", experiment_id="{experiment}") == 200
"""

KILLED_IN_SECOND_RUN = """
import os, requests
def post(path, **fields):
    return requests.post(os.environ["MLFLOW_TRACKING_URI"] + "/api/2.0/mlflow/" + path, json=fields).json()
first = post("runs/create", run_name="first")["run"]["info"]["run_id"]
post("runs/update", run_id=first, status="FINISHED")
post("runs/create", run_name="second")
os.kill(os.getpid(), 9)
"""

SEARCHES = """
import foundations, mlflow, optuna, os

def train(x):
    with mlflow.start_run(nested=True, run_name="trial"), mlflow.start_run(nested=True, run_name="fold"):
        return 1.0

if __name__ == "__main__":
    env = {name: value for name, value in os.environ.items() if name in ("PATH", "PYTHONPATH", "MLFLOW_DISABLE_TELEMETRY")}
    mlflow.set_experiment("searches")
    with mlflow.start_run():
        optuna.create_study(storage=foundations.optuna.Storage(distribute=True, env=env)).optimize(train, n_trials=1)
        foundations.sweep(train, {"x": [1]}, env=env).wait()
"""


@pytest.mark.thorough
class Jobs(Case):
    def test_trials_are_children_of_the_active_run(self):
        parent = self.submit(SEARCHES, f"--env=PATH={os.path.dirname(sys.executable)}:{os.environ['PATH']}")
        experiment = self.a.get_experiment_by_name("searches").experiment_id

        def children(run):
            found = self.a.search_runs([experiment], f"tags.mlflow.parentRunId = '{run}'")
            return [(it.info.run_name, children(it.info.run_id)) for it in found]

        until(lambda: children(parent) == [("trial", [("fold", [])])] * 2, "both trials have their parent")

    @pytest.mark.gate
    def test_the_first_run_of_a_job_is_the_job(self):
        run = self.submit(BOTH, "--node", "b")
        second, first = self.a.search_runs([self.experiment])
        self.assertEqual((first.info.run_id, first.info.status), (run, "FINISHED"))
        self.assertEqual(second.data.tags["fnode.job"].replace("-", ""), run)
        self.a.log_metric(run, "loss", 2, step=1)
        self.a.log_text(run, "late", "b.txt")
        self.assertEqual((values(self.a, run, "loss"), values(self.b, run, "native")), ([1, 2], [7]))
        self.assertEqual([file.path for file in self.a.list_artifacts(run)], ["a.txt", "b.txt", "main.py"])
        with mock.patch.dict(os.environ, MLFLOW_TRACKING_TOKEN=second.data.tags["token"]):
            with self.refused("PERMISSION_DENIED"):
                self.b.get_run(run)

    def test_search_finds_what_foundations_logged_in_an_array(self):
        script = "import foundations as f, os\nf.log_param('deep', True)\n"
        script += "f.log_metric('score', int(os.environ['FNODE_ARRAY_INDEX']))"
        run = self.submit(script, "--array", "1-2")
        table = mlflow.search_runs(filter_string="params.deep = 'True'", order_by=["metrics.score DESC"])
        self.assertEqual(list(table["run_id"]), [f"{run}-2", f"{run}-1"])
        self.assertEqual(values(self.b, f"{run}-2", "score"), [2])

    def test_a_job_without_its_token_is_still_that_job(self):
        other = self.a.create_experiment("chosen by the script")
        with mock.patch.dict(self.lab.environment, FNODE_USER="ada"):
            run = self.submit(WITHOUT_TOKEN.format(run=self.new_run(), experiment=other))
        self.assertEqual([(it.info.run_id, it.info.user_id) for it in self.a.search_runs([other])], [(run, "ada")])

    def test_a_job_is_listed_in_its_experiment_and_under_both_names(self):
        self.a.create_experiment("solo")
        run = self.submit("import mlflow\nmlflow.set_experiment('solo')\nmlflow.start_run(run_name='new')", "--name=old")
        for query in ("solo", "solo&sort=name", "solo&name=old", "solo&name=new", self.name):
            jobs = self.lab.get("a", f"jobs?project={query}").json()["jobs"]
            self.assertEqual([job["id"].replace("-", "") for job in jobs], [run], query)
        self.assertEqual([row["name"] for row in self.lab.search("a", project="solo")], ["new"])
        (solo,) = [it for it in self.lab.get("a", "projects").json()["projects"] if it["name"] == "solo"]
        self.assertEqual((solo["jobs"], solo["completed"]), (1, 1))

    def test_a_killed_job_fails_only_its_open_run(self):
        self.submit(KILLED_IN_SECOND_RUN, result="failed")

        def statuses():
            return {run.info.run_name: run.info.status for run in self.a.search_runs([self.experiment])}

        until(lambda: statuses().get("second", "RUNNING") != "RUNNING", "the second run ends")
        self.assertEqual(statuses(), {"first": "FINISHED", "second": "FAILED"})

    def test_lists_sort_numeric_parameters_as_numbers(self):
        for value in ("10", "1e-05", "auto", "2"):
            with mlflow.start_run(run_name=value):
                mlflow.log_param("C", value)
        jobs = self.lab.get("a", f"jobs?project={self.name}&sort=param:C").json()["jobs"]
        self.assertEqual([job["name"] for job in jobs], ["1e-05", "2", "10", "auto"])

    def test_another_tracking_server_gets_no_token(self):
        script = "from os import environ as e\nassert e['MLFLOW_TRACKING_URI'] == 'x' and 'MLFLOW_TRACKING_TOKEN' not in e"
        self.submit(script, "--env=MLFLOW_TRACKING_URI=x")
