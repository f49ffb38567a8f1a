"""Datasets, models and services on a real node: from Python, with `fnode service`, and with `foundations`."""

import io
import json
import os
import shutil
import tarfile
import unittest
import zipfile

import pytest

from node.tests.sdk import cases
from node.sdk.tests import support
from testing.lab import until

import foundations
from foundations import datasets, models, services
from lab_client import Environment


TRAIN = """
import foundations
text = foundations.datasets.get("numbers").read_text()
assert text == open("datasets/numbers/numbers.txt").read()
foundations.datasets.get("other")
with open("sum.txt", "w") as file:
    file.write(str(sum(map(int, text.split()))))
foundations.models.add("sum", "sum.txt")
"""


class Versions(cases.LargeNode):
    def test_versions_aliases_and_lineage(self):
        first = datasets.add("numbers", self.write("numbers.txt", "1 2"), aliases="small", metadata={"rows": 2})
        self.assertEqual(datasets.add("numbers", "numbers.txt"), first)
        second = datasets.add("numbers", self.write("numbers.txt", "1 2 3"), tags=["raw"])
        self.assertEqual((str(second), datasets.versions("numbers")), ("numbers@v2", [second, first]))
        self.assertEqual(datasets.get("numbers@small").read_text(), "1 2")
        self.write("other/train/a.txt", "a")
        self.write("other/test/b.txt", "bb")
        datasets.add("other", "other")
        self.assertEqual(datasets.files("other", "test/*"), {"test/b.txt": 2})
        self.assertEqual(os.listdir(datasets.get("other", pattern="train/**")), ["train"])
        self.assertEqual(os.stat(datasets.get("other") / "train/a.txt").st_mode & 0o222, 0)
        (datasets.get("other", to="copy") / "train/a.txt").write_text("changed")
        self.assertRaisesRegex(foundations.CommandError, "with the argument to=", datasets.get, "other", to="copy")
        self.assertEqual((datasets.get("other") / "train/a.txt").read_text(), "a")

        self.write("project/main.py", TRAIN)
        job = self.completed(job_directory="project", project_name="work", datasets=first).job_name()
        self.assertEqual(models.get("sum").read_text(), "3")
        made_by = models.lineage("sum").made_by
        read = sorted((link["name"], link["label"]) for link in made_by["read"])
        self.assertEqual((made_by["id"], read), (job, [("numbers", "v1"), ("other", "v1")]))
        self.assertEqual([use["id"] for use in datasets.lineage(first).used_by], [job])

        datasets.set_alias(second, "small")
        datasets.describe(first, description="digits", metadata={"rows": None, "checked": True})
        self.assertEqual(datasets.version(first).metadata, {"checked": True})
        self.assertEqual(
            [(one.name, one.aliases) for one in datasets.list(search="digits")], [("numbers", {"small": "v2"})]
        )
        datasets.remove("other")
        self.assertRaises(foundations.NotFoundError, datasets.get, "other")
        self.assertRaisesRegex(foundations.CommandError, "missing.txt", datasets.add, "numbers", "missing.txt")

    def test_the_client_of_ml_lab(self):
        env = Environment(project="lab")
        self.write("images/old.txt", "old")
        for _ in range(2):
            self.assertEqual(env.upload_folder("images", "dataset"), "datasets/images.zip.v1")
        with zipfile.ZipFile(env.get_file("datasets/images.zip")) as archive:
            self.assertEqual(archive.namelist(), ["old.txt"])
        folder = env.get_file("datasets/images.zip", unpack=True)
        self.assertEqual((folder, os.listdir(folder)), (os.path.join(env.datasets_folder, "images"), ["old.txt"]))
        os.rename("images/old.txt", "images/new.txt")
        self.assertEqual(env.upload_folder("images", "dataset"), "datasets/images.zip.v2")
        self.assertEqual(os.listdir(env.get_file("datasets/images.zip", unpack=True)), ["new.txt"])
        self.write("mine/keep.txt", "")
        self.assertEqual(
            sorted(os.listdir(env.get_file("datasets/images.zip.v1", unpack="mine"))), ["keep.txt", "old.txt"]
        )

        with tarfile.open("evil.tar", "w") as archive:
            archive.addfile(tarfile.TarInfo("../outside"), io.BytesIO())
        key = env.upload_file("evil.tar", "model", file_name="my model.tar")
        self.assertEqual(key, "models/my model.tar.v1")
        self.assertRaises(tarfile.TarError, env.get_file, key, unpack=True)
        self.assertRaises(ValueError, env.upload_file, "evil.tar", "models")
        self.assertRaises(ValueError, env.upload_file, "evil.tar", "model", file_name="a.v1")

        env.file_handler.delete_remote_file("datasets/images.zip", keep_latest_versions=1)
        listed = env.file_handler.list_remote_files(aggregate_versions=False)
        self.assertEqual([file.key for file in listed], ["datasets/images.zip.v2", key])
        with self.printed():
            self.assertIsNone(env.get_file("datasets/images.zip.v1"))


@pytest.mark.thorough
class Services(cases.LargeNode):
    def package(self, factor):
        self.write("package/foundations_package_manifest.yaml", cases.MANIFEST)
        self.write(
            "package/model.py", "import os\nF = {}\ndef predict(x): return [x * F, os.getenv('A')]".format(factor)
        )
        return "package"

    @pytest.mark.gate
    def test_the_life_of_a_service(self):
        text = self.fnode("service", "start", "times", self.package(2), "--public", "--env", "A=a")
        self.assertRegex(text, r"token +\S+ +\(shown only now\)\n.*curl .*/services/times/predict .*\"x\"")
        self.assertNotIn("shown only now", self.fnode("service", "show", "times"))
        self.assertEqual(json.loads(self.fnode("service", "call", "times", "predict", "-", stdin='{"x": 4}')), [8, "a"])
        self.assertRegex(self.fnode("service", "open", "times", "--print"), "#code=.*&screen=/services/times\n")
        (service,) = services.list("package")
        with self.assertRaises(foundations.ServiceError) as caught:
            service.predict(x=None)
        self.assertEqual(caught.exception.status, 500)
        until(lambda: "TypeError" in self.fnode("service", "logs", "times"))

        service.update(directory=self.package(3), canary=10)
        self.assertEqual([service.call("predict", {"x": 1}, revision=n) for n in (1, 2)], [[2, "a"], [3, "a"]])
        self.assertEqual(service.promote().predict(x=1), [3, "a"])
        self.assertRaisesRegex(foundations.CommandError, "has no canary and no shadow", service.promote)
        self.assertEqual(service.rollback().predict(x=1), [2, "a"])
        with self.assertRaisesRegex(
            foundations.CommandError, "(?s)ZeroDivisionError.*revision 3 of service times failed"
        ):
            service.update(directory=self.package("1 / 0"))
        self.assertEqual(service.predict(x=1), [2, "a"])
        self.assertEqual(service.rollback(1).update(directory=self.package(5), shadow=True).predict(x=1), [2, "a"])
        self.assertEqual(service.promote().predict(x=1), [5, "a"])

        service.stop()
        self.assertEqual(service.state, "stopped")
        self.assertEqual(services.start("times").predict(x=1), [5, "a"])
        self.fnode("service", "scale", "times", "--replicas", "2")
        until(lambda: service.refresh().ready_replicas == 2)
        self.fnode("service", "remove", "times")
        self.assertRaises(foundations.NotFoundError, services.get, "times")
        self.assertRaisesRegex(foundations.CommandError, "has nothing to run", services.start, "times")

    def test_a_command_with_its_files(self):
        self.write("site/hello.txt", "hello")
        command = ["sh", "-c", "exec python3 -m http.server --bind 127.0.0.1 $PORT"]
        self.assertEqual(services.start("site", directory="site", command=command).call("hello.txt"), "hello")
        self.assertRaisesRegex(
            foundations.CommandError, "has no foundations_package", services.start, "b", directory="site"
        )

    def test_the_requirements_of_a_model_can_be_left_out(self):
        self.write("package/requirements.txt", "./missing-package\n")
        models.add("times", self.package(2))
        self.assertEqual(services.start("times", models=["times"], no_env=True).predict(x=1), [2, None])
        (replica,) = json.loads(self.fnode("service", "show", "times", "--json"))["replicas"]
        self.assertRegex(self.fnode("job", "show", replica["job"]), "part of +service times, revision 1")

    def test_models_and_monitors_of_orbit(self):
        first, other = (("--project_name", project, "--model_name", "first") for project in ("churn", "other"))
        self.foundations("orbit", "serve", "start", *first, "--project_directory", self.package(2))
        output = self.foundations("orbit", "serve", "start", *other, "--project_directory", self.package(3))
        self.assertEqual(output.splitlines()[-1], "other-first")
        self.foundations("orbit", "serve", "destroy", *other)
        self.assertIn("project other has no model first", self.foundations("orbit", "serve", "stop", *other, code=1))
        self.foundations("orbit", "serve", "stop", *first)
        self.foundations("orbit", "serve", "start", *first, "--project_directory", "package")
        (service,) = services.list()
        self.assertEqual(service.predict(x=1), [3, None])

        self.write(
            "churn/check.py", "import foundations\nfoundations.track_production_metrics('roc', {'2026-03-01': 0.5})"
        )
        self.assertIn(
            "monitor 'check-py' in project 'churn'", self.foundations("monitor", "create", "churn", "check.py")
        )
        self.fnode("job", "wait", "check-py")
        points = until(lambda: service.history()["production_metrics"].get("roc"))
        self.assertEqual(points, [{"column": "2026-03-01", "unix_ms": 1772323200000, "value": 0.5}])

        self.foundations("orbit", "serve", "stop", *first)
        self.assertIn("model first, which is stopped", self.foundations("monitor", "create", "churn", "check.py"))
        second = ["--project_name", "churn", "--model_name", "second", "--project_directory", "package"]
        self.foundations("orbit", "serve", "start", *second)
        self.assertIn("reports to the model second.", self.foundations("monitor", "create", "churn", "check.py"))

    def test_a_job_that_is_no_package_leaves_no_service(self):
        self.assertEqual(self.foundations("serve", "start", "01ffff", code=1), "Job 01ffff not found!\n")
        self.write("plain/main.py", "")
        job = self.completed(job_directory="plain").job_name()
        self.assertIn("foundations_package_manifest.yaml", self.foundations("serve", "start", job, code=2))
        self.assertEqual(services.list(), [])


@unittest.skipUnless(cases.HAS_SKLEARN, "scikit-learn is not installed")
@pytest.mark.thorough
class ModelPackage(cases.LargeNode):
    def test_the_mnist_project_is_trained_served_evaluated_and_retrained(self):
        from sklearn.datasets import load_digits

        # Without requirements, jobs use the packages of this test.
        project = os.path.join(support.REPOSITORY, "scripts/demos", "demo-project-mnist")
        shutil.copytree(project, "mnist_project", ignore=shutil.ignore_patterns("requirements.txt"))
        job = self.completed(job_directory="mnist_project", command="python -m src.main")
        name = self.foundations("serve", "start", job.job_name()).splitlines()[-1]
        self.assertRegex(name, r"^model-\d{4}$")
        service = services.get(name)
        self.assertEqual(service.call("/"), {"message": "still alive"})
        images, digits = (column[-400:] for column in load_digits(return_X_y=True))

        def accuracy():
            return (service.predict(images=images)["digits"] == digits).mean()

        first = accuracy()
        self.assertEqual(first, job.get_metric("accuracy"))
        self.assertGreater(first, 0.7)

        self.assertEqual(service.call("evaluate", {"eval_period": "2026-03-01"}), {})
        (point,) = until(lambda: service.history()["production_metrics"].get("accuracy"))
        self.assertEqual((point["column"], point["value"]), ("2026-03-01", first))

        retraining = service.call("retrain", {"training_images": 1300})["job_id"]
        # Every request during the update must succeed.
        until(lambda: service.predict(images=images[:1])["training_images"] == 1300)
        self.assertEqual(service.details()["revisions"][0]["job"], retraining)
        self.assertGreater(accuracy(), first)

        self.foundations("serve", "stop", name)
        self.assertEqual(service.refresh().state, "stopped")
