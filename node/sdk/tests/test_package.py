"""The package as a whole: its public names, its import, and the examples in its docstrings."""

import ast
import builtins
import contextlib
import doctest
import importlib
import os
import pathlib
import pkgutil
import re
import subprocess
import sys

from node.sdk.tests import support

import foundations
from foundations import _errors, testing

PUBLIC = """
    ConfigurationError DaemonError DaemonTimeoutError Deployment Directory DiscreteHyperparameter File
    FloatingHyperparameter FoundationsError Hyperparameter IntegerHyperparameter Job JobPersister JobStatus
    MissingPackageError NoDaemonError NotAvailableYetError NotFoundError ParametersError RefusedError
    RemoteException ResultReader SubmissionError SyncableDirectory TrackError UnknownProjectError __version__
    archive_jobs artifacts cache cancel_queued_jobs config_manager context_aware create_stage
    create_syncable_directory deploy end_job flatten_parameter_dictionary generate_random_parameters
    get_metrics_for_all_jobs get_queued_jobs global_state job_parameters load_parameters log_manager log_metric
    log_metrics log_param log_params
    log_table log_text parameters progress prototype save_artifact set_environment set_job_resources
    pipelines
    set_project_name set_tag set_tensorboard_logdir submit testing track_production_metrics wait_on_deployment_set
    checkpoint_complete Executor
    Sweep Trial checkpoint_dir get_results get_sweep report sweep tune CommandError ServiceError datasets models services schedules
"""


def modules():
    found = [foundations]
    for info in pkgutil.walk_packages(foundations.__path__, "foundations."):
        # These are imported only for models of torch, for joblib, for Hydra and for TensorBoard.
        optional = ("_serving.pretrained", "_serving.torch_models", ".joblib_backend", ".hydra_launcher")
        if not info.name.endswith(("__main__", ".transformers_serve", ".serve_logs", *optional)):
            found.append(importlib.import_module(info.name))
    return found


class Names(support.Case):
    def test_the_public_names_are_complete(self):
        self.assertEqual(foundations.__all__, sorted(PUBLIC.split()))
        self.assertEqual(dir(foundations), foundations.__all__)

    def test_every_public_name_has_a_docstring(self):
        for name in foundations.__all__:
            self.assertTrue(getattr(foundations, name).__doc__, name)

    def test_an_unknown_name_is_an_attribute_error(self):
        with self.assertRaisesRegex(AttributeError, "module 'foundations' has no attribute 'log_metrix'"):
            foundations.log_metrix

    def test_type_checkers_find_the_same_names(self):
        with open(os.path.join(support.SDK, "foundations", "__init__.py")) as file:
            tree = ast.parse(file.read())
        guard = next(node for node in tree.body if isinstance(node, ast.If))
        seen = [alias.name for node in guard.body for alias in node.names]
        self.assertEqual(sorted([*seen, "__version__"]), foundations.__all__)
        self.assertTrue(os.path.exists(os.path.join(support.SDK, "foundations", "py.typed")))

    def test_star_import_works(self):
        names = {}
        exec("from foundations import *", names)
        self.assertIs(names["log_metric"], foundations.log_metric)

    def test_the_version_is_that_of_the_program(self):
        with open(os.path.join(support.REPOSITORY, "Cargo.toml")) as file:
            version = re.search(r'^version = "(.*)"$', file.read(), re.MULTILINE).group(1)
        self.assertEqual(foundations.__version__, version)

    def test_functions_have_type_hints_and_an_example(self):
        for name in foundations.__all__:
            value = getattr(foundations, name)
            if callable(value) and not isinstance(value, type):
                self.assertIn("return", value.__annotations__, name)
                self.assertIn("Example::", value.__doc__, name)

    def test_the_tree_of_exceptions_is_documented(self):
        documented = re.findall(r"[├└]── (\w+)(?: \((\w+)\))?", _errors.__doc__)
        actual = {name: value for name, value in vars(_errors).items() if isinstance(value, type)}
        self.assertEqual({name for name, _ in documented} | {"FoundationsError"}, set(actual))
        for name, builtin in documented:
            if builtin:
                self.assertTrue(issubclass(actual[name], getattr(builtins, builtin)), name)
        self.assertTrue(issubclass(_errors.NotFoundError, _errors.RefusedError))
        self.assertTrue(issubclass(_errors.NoDaemonError, _errors.DaemonError))


class Imports(support.Case):
    def test_the_import_loads_no_slow_module(self):
        slow = "asyncio email http.client inspect json logging numpy pandas re socket subprocess typing urllib uuid"
        code = (
            "import sys; before = set(sys.modules)\nimport foundations\n"
            "print(sorted((set(sys.modules) - before) & set({!r})))"
        ).format(slow.split())
        for job in ({}, {"FNODE_JOB_ID": "j", "FNODE_TRACK": self.path("track")}):
            done = self.isolated(code + "\nimport os; sys.stdout.flush(); os._exit(0)", job)
            self.assertEqual(done.stdout.strip(), "[]", done.stderr)

    def test_the_syntax_is_valid_for_python_3_8(self):
        for path in pathlib.Path(foundations.__file__).parent.rglob("*.py"):
            ast.parse(path.read_text("utf-8"), str(path), feature_version=(3, 8))

    def test_the_examples_in_docstrings_work(self):
        count = 0
        for module in modules():
            # All other examples run in a job.
            is_outside = module.__name__ == "foundations.global_state"
            with contextlib.ExitStack() as stack:
                if not is_outside:
                    stack.enter_context(testing.tracked_job())
                result = doctest.testmod(module)
            self.assertEqual(result.failed, 0, module.__name__)
            count += result.attempted
        self.assertGreater(count, 30)

    def isolated(self, code, job):
        # With -S, Python does not import the site packages of this machine.
        return subprocess.run(
            [sys.executable, "-S", "-c", code],
            env=dict(os.environ, PYTHONPATH=support.SDK, **job),
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            universal_newlines=True,
            timeout=support.TIMEOUT_S,
        )


class NamesOfFoundations(support.Case):
    def test_modules_from_which_projects_import(self):
        from foundations.artifacts import create_syncable_directory
        from foundations.job_parameters import flatten_parameter_dictionary
        from foundations.parameters.generate_random_parameters import generate_random_parameters
        from foundations.prototype import archive_jobs, cancel_queued_jobs, get_queued_jobs, set_tag

        self.assertIs(create_syncable_directory, foundations.create_syncable_directory)
        self.assertIs(flatten_parameter_dictionary, foundations.flatten_parameter_dictionary)
        self.assertIs(generate_random_parameters, foundations.generate_random_parameters)
        self.assertIs(
            foundations.parameters.generate_random_parameters.generate_random_parameters, generate_random_parameters
        )
        self.assertIs(set_tag, foundations.set_tag)
        from foundations.artifacts.syncable_directory import SyncableDirectory
        from foundations.job_metrics import log_metric
        from foundations.projects import get_metrics_for_all_jobs, set_project_name
        from foundations.submission import submit
        from foundations_contrib.utils import foundations_home

        self.assertEqual(
            (SyncableDirectory, log_metric, get_metrics_for_all_jobs, set_project_name, submit),
            tuple(
                getattr(foundations, name)
                for name in "SyncableDirectory log_metric get_metrics_for_all_jobs set_project_name submit".split()
            ),
        )
        os.environ["FOUNDATIONS_HOME"] = "/lab"
        self.assertEqual(foundations_home(), "/lab")
        self.assertEqual(
            (archive_jobs, cancel_queued_jobs, get_queued_jobs),
            (foundations.archive_jobs, foundations.cancel_queued_jobs, foundations.get_queued_jobs),
        )

    def test_orbit_has_the_production_metrics(self):
        import foundations_orbit

        self.assertIs(foundations_orbit.track_production_metrics, foundations.track_production_metrics)

    def test_global_state_describes_the_job(self):
        from foundations_contrib.global_state import current_foundations_job, redis_connection

        job = current_foundations_job()
        self.assertFalse(job.is_in_running_job())
        with self.assertRaises(ValueError):
            job.job_id
        self.assertEqual(job.project_name, "default")
        os.environ.update(FNODE_JOB_ID="j7", FNODE_PROJECT="mnist", FNODE_USER="ada")
        self.assertEqual((job.job_id, job.project_name, job.user_name), ("j7", "mnist", "ada"))
        self.assertTrue(job.is_in_running_job())
        with self.assertRaisesRegex(foundations.NotAvailableYetError, "there is no Redis"):
            redis_connection.get("jobs")
        self.assertIs(foundations.global_state.config_manager, foundations.config_manager)

    def test_the_context_of_earlier_releases(self):
        from foundations_contrib.global_state import current_foundations_context

        context = current_foundations_context()
        with self.assertRaisesRegex(ValueError, "Job ID is currently undefined"):
            context.pipeline_context().file_name
        self.assertEqual(context.pipeline_context().provenance.project_name, "default")
        os.environ.update(FNODE_JOB_ID="j7", FNODE_PROJECT="mnist", FNODE_USER="ada")
        pipeline = context.pipeline_context()
        self.assertEqual((pipeline.file_name, pipeline.job_id), ("j7", "j7"))
        self.assertEqual((pipeline.provenance.project_name, pipeline.provenance.user_name), ("mnist", "ada"))
        # Some releases have properties, and others have methods.
        self.assertEqual((context.job_id, context.job_id(), context.project_name()), ("j7", "j7", "mnist"))

    def test_the_module_starts_the_program(self):
        program = self.write("fnode", '#!/bin/sh\necho "$0" "$@"\n')
        os.chmod(program, 0o755)
        done = subprocess.run(
            [sys.executable, "-m", "foundations", "submit", "--json"],
            env=dict(os.environ, PYTHONPATH=support.SDK, FNODE_BIN="/bin/echo"),
            stdout=subprocess.PIPE,
            universal_newlines=True,
            timeout=support.TIMEOUT_S,
        )
        self.assertEqual((done.stdout, done.returncode), ("submit --json\n", 0))
        done = subprocess.run(
            [sys.executable, "-m", "foundations"],
            env=dict(os.environ, PYTHONPATH=support.SDK, FNODE_BIN=self.path("nothing")),
            stderr=subprocess.PIPE,
            universal_newlines=True,
            timeout=support.TIMEOUT_S,
        )
        self.assertEqual(done.returncode, 1)
        self.assertEqual(done.stderr.count("\n"), 1, done.stderr)
        self.assertIn("cannot run", done.stderr)

    def test_loggers_have_the_format_of_foundations(self):
        with self.printed() as lines:
            foundations.log_manager.get_logger("a").info("hello %d", 1)
            foundations.log_manager.get_logger("a").debug("not shown")
            foundations.config_manager["log_level"] = "ERROR"
            foundations.log_manager.get_logger("a").info("not shown")
            foundations.log_manager.get_logger("a").error("bad")
            foundations.config_manager["log_level"] = "whatever"
            foundations.log_manager.get_logger("a").error("not shown")
        self.assertEqual(lines, ["Foundations INFO: hello 1", "Foundations ERROR: bad"])
