"""`foundations_production`: its stages in this process, and packages that real jobs store and load."""

import importlib.util
import json
import os
import pathlib
import unittest

import pytest

from node.tests.sdk import cases
from node.sdk.tests import support

import foundations
from foundations import _client, models
from foundations_production import Model, Transformer, _pickling, load_model_package, preprocessor
from foundations_production.exceptions import MissingModelPackageException

HAS_LIBRARIES = all(map(importlib.util.find_spec, ("sklearn", "pandas", "cloudpickle")))

ESTIMATORS = """
class Center:
    def fit(self, rows):
        self.mean = sum(rows) / len(rows)

    def transform(self, rows):
        return [row - self.mean for row in rows]

class Slope:
    def __init__(self, offset=0):
        self.offset, self.fits = offset, 0

    def fit(self, rows, targets):
        self.slope = sum(x * y for x, y in zip(rows, targets)) / sum(x * x for x in rows)
        self.fits += 1

    def predict(self, rows):
        return [self.slope * row + self.offset for row in rows]
"""

# The class of the transformer is in a module, and everything else is in the script. The line is 2 * (x - 2) + 10.
TRAIN = """
import foundations
from foundations_production import Model, Transformer, load_model_package, preprocessor
from steps.estimators import Center, Slope

OFFSET = 10

class Shifted(Slope):
    def predict(self, rows):
        return [value + OFFSET for value in super().predict(rows)]

@foundations.create_stage
def scale(rows, factor):
    return [row * factor for row in rows]

@preprocessor
def prepare(rows):
    center = Transformer(Center)
    center.fit(rows)
    return scale(center.transform(rows), foundations.Hyperparameter("factor")), len(rows)

@foundations.create_stage
def report(values):
    foundations.log_metric("last", values[-1])

rows, _ = prepare([1, 2, 3])
model = Model(Shifted)
model.fit(rows, [-2, 0, 2])
job = report(model.predict(prepare([5])[0])).run(factor=4)
print(job.get_metric("last"))

package = load_model_package(job.job_name())
rows, count = package.preprocessor([0, 7])
print(report(package.model.predict(rows)).run().get_metric("last"))
print(job.job_name())
"""

# Runs in a directory that has none of the code.
USE = """
import sys
from foundations_production import load_model_package

def predict(package):
    return package.model.predict(package.preprocessor([12])[0]).run_same_process()

first = load_model_package({job!r})
print(predict(first))
for is_inference, rows in ((True, [1, 3]), (False, [9, 11])):
    package = load_model_package({job!r})
    package.preprocessor.set_inference_mode(is_inference)
    job = package.model.retrain(package.preprocessor(rows)[0], [-3, 3]).run()
    job.wait_for_deployment_to_complete(log_output=False)
    package = load_model_package(job.job_name())
    print(predict(package), package.model.encoder().fits.run_same_process())
print(predict(first))
"""

SCRIPT = """
from __future__ import annotations
import collections, dataclasses, os.path, pathlib, sys, threading
import xml.etree.ElementTree
from math import *
import foundations
from foundations_production import _pickling

rows = threading.Lock()
WEIGHTS = {}
WEIGHTS["a"] = 2

@dataclasses.dataclass
class Unit:
    size: int

UNIT = Unit(5)

def double(value):
    return 2 * value

double = foundations.create_stage(double)

if __name__ == "__main__":
    class Estimator(collections.UserDict):
        unit = UNIT

        def predict(self, rows):
            tag = xml.etree.ElementTree.fromstring("<b/>").tag
            return [tag, floor(rows * WEIGHTS["a"]), self.unit.size, double(self["x"]).run_same_process()]

    print("trains")
    _pickling.dump(Estimator(x=4), pathlib.Path("stored"), "the model")
"""

estimators = {}
exec(ESTIMATORS, estimators)
Center, Slope = estimators["Center"], estimators["Slope"]


def centered(rows):
    center = Transformer(Center)
    center.fit(rows)
    return center.transform(rows)


class Stages(support.Case):
    def result(self, stage):
        with self.printed():
            return stage.run_same_process()

    def test_only_the_first_call_of_a_preprocessor_fits(self):
        prepare = preprocessor(centered)
        self.assertFalse(prepare.get_inference_mode())
        training, validation = prepare([1, 2, 3]), prepare([10])
        self.assertEqual((self.result(training), self.result(validation)), ([-1, 0, 1], [8]))
        prepare.set_inference_mode(False)
        self.assertEqual((self.result(prepare([10, 20])), self.result(prepare([0]))), ([-5, 5], [-15]))
        self.assertEqual(self.result(validation), [8])

    def test_preprocessors_and_models_inside_a_preprocessor_are_fitted_once(self):
        inner = preprocessor(centered)

        @preprocessor
        def outer(rows, targets=None):
            model = Model(Slope, offset=1)
            model.fit(inner(rows), targets)
            return model.predict(inner(rows))

        outer([1, 3], [-3, 3])
        self.assertEqual(self.result(outer([4])), [7])

    def test_a_transformer_gets_only_its_columns(self):
        @preprocessor
        def prepare(table):
            center = Transformer(Center, list_of_columns="age")
            center.fit(table)
            return center.transform(table), center.encoder().mean

        ages, mean = prepare({"age": [1, 3], "name": ["a", "b"]})
        self.assertEqual((self.result(ages), self.result(mean)), ([-1, 1], 2))

    def test_mistakes_are_named(self):
        self.assertRaisesRegex(ValueError, "in a function with @preprocessor", Transformer, Center)
        self.assertRaisesRegex(TypeError, "Model takes a class .* not a Slope", Model, Slope())
        self.assertRaisesRegex(ValueError, "Slope has not been fit", Model(Slope).predict, [1])
        prepare = preprocessor(lambda cls: Transformer(cls).fit([1]))
        prepare.set_inference_mode()
        self.assertRaisesRegex(ValueError, "not fitted", prepare, Center)
        prepare.set_inference_mode(False)
        prepare(Center)
        self.assertRaisesRegex(ValueError, "is Slope, but in training it was Center", prepare, Slope)
        self.assertRaisesRegex(TypeError, "takes the id of a job", load_model_package, 7)


class Code(support.Case):
    LOAD = "import pathlib\nfrom foundations_production import _pickling\n"
    LOAD += "value = _pickling.load(pathlib.Path('stored'), 'm')\n"

    def output(self, text):
        done = self.script(text, FOUNDATIONS_COMMAND_LINE="True")
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout.splitlines()

    def test_definitions_of_a_script_are_loaded_without_running_it(self):
        os.mkdir("stored")
        self.assertEqual(self.output(SCRIPT), ["trains"])
        self.assertEqual(self.output(self.LOAD + "print(value.predict(1.7))"), ["['b', 3, 5, 8]"])

    def test_a_module_that_has_changed_is_named(self):
        os.mkdir("stored")
        self.write("estimators.py", ESTIMATORS)
        start = "import estimators, pathlib\nfrom foundations_production import _pickling\n"
        self.output(start + "_pickling.dump(estimators.Slope(3), pathlib.Path('stored'), 'it')")
        self.assertEqual(self.output(self.LOAD + "print(value.offset)"), ["3"])
        self.write("estimators.py", ESTIMATORS + "\n# new")
        self.assertIn("estimators.py has changed since m was stored", self.output(self.LOAD)[0])

    def test_an_object_that_cannot_be_pickled_is_an_error(self):
        with self.assertRaisesRegex(foundations.FoundationsError, "the model cannot be stored .*generator.*; "):
            _pickling.dump((one for one in "ab"), pathlib.Path(self.dir), "the model")


class Jobs(cases.LargeNode):
    def run_in(self, directory, text):
        self.write(directory + "/main.py", text)
        os.chdir(self.path(directory))
        return self.run_script("main.py")


@pytest.mark.thorough
class Packages(Jobs):
    @pytest.mark.gate
    def test_a_package_is_stored_loaded_elsewhere_and_retrained(self):
        self.write("train/steps/estimators.py", ESTIMATORS)
        validation, production, job = self.run_in("train", TRAIN)
        self.assertEqual((float(validation), float(production)), (16, 20))
        self.assertEqual(models.version("train/train.package-model").job, job)
        self.assertEqual(self.run_in("use", USE.format(job=job)), ["[30.0]", "[40.0] 2", "[16.0] 2", "[30.0]"])
        for project in "train", "use":
            self.assertEqual(len(models.versions(f"{project}/{project}.package-preprocessor")), 1)

    def test_cached_and_parallel_stages_give_each_job_its_package(self):
        self.write("train/steps/estimators.py", ESTIMATORS)
        start = TRAIN.partition("job = ")[0]
        runs = "last = report(model.predict(rows)).enable_caching()\nfor parallel in (False, False, True):\n"
        runs += (
            "    job = last.run(factor=4, parallel=parallel)\n    job.fetch_job_results()\n    print(job.job_name())\n"
        )
        jobs = self.run_in("train", start + runs)
        record = json.loads(b"".join(_client.default().artifact(jobs[1], "foundations_stages.json")))
        stages = record["runs"][0]["stages"]
        self.assertEqual([stage["hit"] for stage in stages if stage["name"] == "fit"], [True, True])
        for job in jobs:
            self.assertEqual(self.run_in("use", USE.format(job=job).partition("for ")[0]), ["[30.0]"])

    def test_jobs_without_exactly_one_model(self):
        def refuses(error, text, job_id):
            with self.assertRaisesRegex(error, text):
                return load_model_package(job_id).model

        def job(script):
            self.write("My Project/main.py", "from foundations_production import *\n" + ESTIMATORS + script)
            with self.printed():
                submitted = foundations.submit(job_directory="My Project")
                submitted.wait_for_deployment_to_complete()
            return submitted.job_name()

        missing = MissingModelPackageException
        refuses(missing, "does not exist", "00000000-0000-7000-8000-000000000000")
        refuses(missing, "does not exist", "no such job")
        refuses(missing, "has stored no model package", job(""))
        fits = "for offset in (1, 2):\n    Model(Slope, offset).fit([1], [2]).run()\n"
        two = job(fits)
        refuses(ValueError, "several models: My Project/my-project-.*@v1, .*@v2; choose one", two)
        first = models.versions("My Project/" + models.list()[0].name)[-1]
        package = load_model_package(two, model=str(first))
        self.assertEqual(package.model.predict([3]).run_same_process(), [7])
        self.assertRaisesRegex(missing, "has stored no preprocessor", getattr, package, "preprocessor")
        refuses(missing, "is failed, but only a completed job", job(fits + "1 / 0"))
        models.remove(first)
        refuses(missing, "cannot find the model of job", two)

    def test_a_service_answers_with_the_package_of_its_job(self):
        self.write("served/foundations_package_manifest.yaml", cases.MANIFEST)
        self.write("served/estimators.py", ESTIMATORS)
        train = "from foundations_production import *\nfrom estimators import *\nModel(Slope).fit([1], [2]).run()"
        self.write("served/main.py", train)
        job = self.completed(job_directory="served").job_name()
        predict = "def predict(rows):\n    return package.model.predict(rows).run_same_process()\n"
        self.write(
            "served/model.py",
            "from foundations_production import *\npackage = load_model_package({!r})\n".format(job) + predict,
        )
        self.assertEqual(foundations.services.start("line", directory="served").predict(rows=[4]), [8])


@unittest.skipUnless(HAS_LIBRARIES, "scikit-learn, pandas or cloudpickle is not installed")
@pytest.mark.thorough
class Libraries(Jobs):
    def test_nested_definitions_are_stored_with_cloudpickle(self):
        train = """
from foundations_production import Model, Transformer, preprocessor
{}
def main(factor):
    @preprocessor
    def prepare(rows):
        center = Transformer(Center)
        center.fit([factor * row for row in rows])
        return center.transform(rows), None

    job = Model(Slope).fit(prepare([1, 2])[0], [-4, -2]).run()
    job.wait_for_deployment_to_complete()
    print(job.job_name())

main(2)
"""
        job = self.run_in("train", train.format(ESTIMATORS))[-1]
        self.assertEqual(self.run_in("use", USE.format(job=job).partition("for ")[0]), ["[18.0]"])

    def test_the_package_answers_like_a_pipeline_of_scikit_learn(self):
        train = """
import foundations, sys
from foundations_production import Model, Transformer, load_model_package, preprocessor
from sklearn.datasets import load_iris
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

table, kinds = load_iris(return_X_y=True, as_frame=True)
COLUMNS = list(table.columns[1:])

@preprocessor
def prepare(table):
    scaler = Transformer(StandardScaler, list_of_columns=COLUMNS)
    scaler.fit(table)
    return scaler.transform(table)

job = Model(LogisticRegression, C=foundations.Hyperparameter()).fit(prepare(table[::2]), kinds[::2]).run(C=0.1)
job.wait_for_deployment_to_complete()
package = load_model_package(job.job_name())
ours = package.model.encoder().predict_proba(package.preprocessor(table[1:40:2])).run_same_process()
pipeline = make_pipeline(StandardScaler(), LogisticRegression(C=0.1)).fit(table[::2][COLUMNS], kinds[::2])
print(abs(ours - pipeline.predict_proba(table[1:40:2][COLUMNS])).max())
"""
        self.assertLess(float(self.run_in("iris", train)[-1]), 1e-12)
