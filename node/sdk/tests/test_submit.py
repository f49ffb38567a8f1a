"""`submit` and `deploy`: what the program ``fnode`` is asked, and what is made of its answers.

How the program combines these values with configuration files is tested in ``node/crates/foundations/src/submission.rs``.
"""

import datetime
import inspect
import json
import math
import os
import pathlib
import re
import stat
import subprocess
import sys
import unittest

from node.sdk.tests import support

import foundations
from foundations import _client
from foundations._jobs import submit_options
from foundations.testing import FakeTransport

# Replaces the program: writes its arguments and its input to a file, and prints a given output.
PROGRAM = """#!{python} -S
import json, sys
with open({log!r}, "a") as file:
    file.write(json.dumps([sys.argv[1:], json.load(sys.stdin)]) + "\\n")
sys.stdout.write({output!r})
sys.exit({code})
"""


class Case(support.Case):
    def setUp(self):
        super().setUp()
        self.answer(result={"id": "j1", "project": "p", "is_local": False})

    def answer(self, *messages, **last):
        self.program("".join(json.dumps(line) + "\n" for line in (*messages, last)))

    def program(self, output, code=0):
        text = PROGRAM.format(python=sys.executable, log=self.path("log"), output=output, code=code)
        os.environ["FNODE_BIN"] = self.write("bin/fnode", text)
        os.chmod(os.environ["FNODE_BIN"], stat.S_IRWXU)

    def requests(self):
        """The arguments and the input of each request."""
        if not os.path.exists(self.path("log")):
            return []
        return [json.loads(line) for line in self.read("log").splitlines()]

    def submit(self, **arguments):
        """Submits, and returns the input of the program."""
        with self.printed() as self.lines:
            self.job = foundations.submit(**arguments)
        return self.requests()[-1][1]


class Submit(Case):
    def test_defaults(self):
        self.submit()
        task = {"command": {"config": "scheduler", "entrypoint": None, "command": []}}
        body = {"task": task, "values": {}, "process_values": {}, "process_stores": {}, "params": None}
        self.assertEqual(self.requests(), [[["sdk-request", "submit", "."], body]])
        self.assertEqual((self.job.job_name(), self.lines), ("j1", []))

    def test_none_is_the_default_of_every_argument(self):
        expected = self.submit()
        names = {*inspect.signature(foundations.submit).parameters, *submit_options.NAMES} - {"options"}
        self.assertEqual(self.submit(**dict.fromkeys(names)), expected)

    def test_all_arguments(self):
        body = self.submit(
            scheduler_config="lab",
            job_directory="dir",
            project_name="p",
            entrypoint="bash",
            params={"rate": 0.1, "layers": [1, 2]},
            ram=2,
            num_gpus=1,
            command=["main.py", "--epochs", 3],
        )
        task = {"config": "lab", "entrypoint": "bash", "command": ["main.py", "--epochs", "3"]}
        self.assertEqual(self.requests()[0][0][-1], os.path.abspath("dir"))
        self.assertEqual(body["task"], {"command": task})
        self.assertEqual(body["values"], {"project_name": "p", "num_gpus": 1, "ram": 2})
        file = '{\n    "rate": 0.1,\n    "layers": [\n        1,\n        2\n    ]\n}'
        self.assertEqual(body["params"], {"file": file, "record": '{"rate":0.1,"layers":[1,2]}'})
        self.assertEqual(self.submit(command="main.py 'a b'")["task"]["command"]["command"], "main.py 'a b'")
        self.submit(job_dir="older name")
        self.assertEqual(self.requests()[-1][0][-1], os.path.abspath("older name"))

    def test_values_of_the_process_are_separate(self):
        foundations.set_project_name("of the process")
        foundations.set_job_resources(num_gpus=3, ram=0.5)
        foundations.config_manager["results_config"] = {"archive_end_point": "s3://lab/x"}
        foundations.config_manager["cache_config"] = "used by the project for something else"
        body = self.submit(num_gpus=0)
        self.assertEqual(body["process_values"], {"project_name": "of the process", "num_gpus": 3, "ram": 0.5})
        self.assertEqual((body["values"], body["process_stores"]), ({"num_gpus": 0}, {"archive": "s3://lab/x"}))

    def test_integers_of_numpy_are_accepted(self):
        class Integer:
            def __index__(self):
                return 2

        self.assertEqual(self.submit(num_gpus=Integer(), ram=Integer())["values"], {"num_gpus": 2, "ram": 2})

    def test_parameters_with_nan_are_only_in_the_file(self):
        self.assertEqual(self.submit(params={"x": math.nan})["params"], {"file": '{\n    "x": NaN\n}', "record": None})

    def test_invalid_arguments_are_refused_before_the_program_starts(self):
        for arguments, error, message in (
            ({"ram": 0}, ValueError, "Invalid RAM quantity 0"),
            ({"num_gpus": -1}, ValueError, "Invalid GPU quantity -1: give a whole number from 0 to 256"),
            ({"num_gpus": 257}, ValueError, "Invalid GPU quantity 257"),
            ({"num_gpus": True}, ValueError, "Invalid GPU quantity True"),
            ({"params": [1]}, TypeError, "params must be a dict, not list"),
            ({"params": {"a": object()}}, TypeError, "params contains a value of type object"),
            ({"unknown": 1}, TypeError, "unexpected keyword argument 'unknown'"),
            ({"cpu": 1}, TypeError, "did you mean 'cpus'"),
            ({"gpus": 1, "num_gpus": 2}, TypeError, "also under its other name"),
            ({"memory": "1GiB", "ram": 2}, TypeError, "also under its other name"),
            ({"nodes": ["a", "b"]}, ValueError, "choose nodes by name with node="),
            ({"array": []}, ValueError, "array has no indices"),
        ):
            with self.assertRaisesRegex(error, message):
                foundations.submit(**arguments)
        self.assertEqual(self.requests(), [])

    def test_options_take_the_values_of_python(self):
        for arguments, words in (
            ({"nodes": 2, "processes": 4, "engine": "dask"}, "--nodes=2 --processes=4 --engine=dask"),
            ({"nodes": (2, 4), "node": ["a", "b"]}, "--nodes=2:4 --node=a --node=b"),
            ({"env": {"A": 1, "B": None}, "labels": "fast"}, "--env=A=1 --env=B --label=fast"),
            ({"timeout": datetime.timedelta(hours=1), "grace": 0.5}, "--timeout=3600s --grace=1s"),
            ({"array": range(0, 5, 2), "retries": 0, "warm": False}, "--array=0,2,4 --retries=0"),
            ({"after": [foundations.Deployment("j0"), "j2:all_done"]}, "--after=j0 --after=j2:all_done"),
            ({"data": pathlib.PurePosixPath("/d"), "no_env": True}, "--data=/d --no-env"),
        ):
            self.assertEqual(self.submit(**arguments)["options"], words.split())
        self.assertEqual(self.submit(project="p", gpus=2)["values"], {"project_name": "p", "num_gpus": 2})

    @unittest.skipUnless(support.PROGRAM, "the program fnode is missing")
    def test_every_option_of_the_program_is_an_argument(self):
        shown = subprocess.run([support.PROGRAM, "submit", "--help"], capture_output=True, text=True).stdout
        # These steer the command, and are no options of a job.
        of_command = {"help", "home", "json", "dry-run", "quiet", "no-cache"}
        options = set(re.findall(r"^  (?:-\w,|   ) --([\w-]+)", shown, re.MULTILINE)) - of_command
        self.assertGreater(len(options), 35)
        known = {*submit_options.NAMES, *submit_options.AFTER_SUBMISSION, "params"}
        missing = {option.replace("-", "_") for option in options} - known
        self.assertEqual(missing, set(), "run scripts/reference")

    def test_the_arguments_have_their_documented_names(self):
        names = (
            "scheduler_config job_directory job_dir project_name entrypoint params ram num_gpus stream_job_logs command"
            " datasets models image gpu_model gpu_vendor gpu_share preemptible options"
        )
        self.assertEqual(list(inspect.signature(foundations.submit).parameters), names.split())


class Messages(Case):
    def test_messages_are_printed_and_warnings_only_once(self):
        messages = [{"level": level, "message": "about " + level} for level in ("INFO", "WARNING")]
        self.answer(*messages, result={"id": "j1", "project": "p", "is_local": False})
        self.submit()
        self.assertEqual(self.lines, ["Foundations INFO: about INFO", "Foundations WARNING: about WARNING"])
        self.submit()
        self.assertEqual(self.lines, ["Foundations INFO: about INFO"])

    def test_other_output_is_a_warning(self):
        self.program('fnode: warning: slow disk\n{"result": {"id": "j1", "project": "p", "is_local": false}}\n')
        self.submit()
        self.assertEqual(self.lines, ["Foundations WARNING: slow disk"])

    def test_errors_have_the_kind_and_the_text_of_the_program(self):
        for kind, error in (
            ("configuration", foundations.ConfigurationError),
            ("no_daemon", foundations.NoDaemonError),
            ("submission", foundations.SubmissionError),
        ):
            self.answer(error=kind, message="this is wrong")
            with self.assertRaisesRegex(error, "^this is wrong$"):
                self.submit()

    def test_a_program_of_another_version_is_an_error(self):
        for output, reason in (
            ("fnode: unrecognized subcommand 'sdk-request'\n", "unrecognized subcommand 'sdk-request'"),
            ('{"error": "new kind", "message": "x"}\n', "it ended with code 2"),
            ("[]\n", r"\[\]"),
            ("", "it ended with code 2"),
        ):
            self.program(output, code=2)
            text = "fnode cannot answer this package, which needs fnode {}: {}; install it, or set FNODE_BIN"
            with self.assertRaisesRegex(foundations.SubmissionError, text.format(foundations.__version__, reason)):
                self.submit()

    def test_a_missing_program_is_an_error(self):
        os.environ["FNODE_BIN"] = self.path("nothing")
        with self.assertRaisesRegex(foundations.SubmissionError, "^cannot run .*nothing: No such file"):
            self.submit()
        del os.environ["FNODE_BIN"]
        os.environ["PATH"] = self.dir
        with self.assertRaisesRegex(foundations.SubmissionError, "^the program fnode is not on PATH; install it"):
            self.submit()


class Logs(Case):
    def test_the_output_of_the_job_is_printed(self):
        api = FakeTransport({"GET /jobs/j1/log": b"one\ntwo\n", "GET /jobs/j1": support.job(state="failed")})
        with api:
            self.submit(stream_job_logs=True)
        self.assertEqual(
            self.lines,
            [
                "Foundations INFO: Job queued. Ctrl-C to stop streaming - job will not be interrupted or cancelled.",
                "Foundations INFO: Job running, streaming logs.",
                "one",
                "two",
                "Foundations INFO: Job 'j1' has failed.",
            ],
        )

    def test_a_job_without_output_is_also_reported_as_running(self):
        silent = _client.Response(200, {_client.ATTEMPT_HEADER: "1.1"}, iter([]))
        with FakeTransport({"GET /jobs/j1/log": silent, "GET /jobs/j1": support.job(state="completed")}):
            self.submit(stream_job_logs=True)
        expected = ["Foundations INFO: Job running, streaming logs.", "Foundations INFO: Job 'j1' has completed."]
        self.assertEqual(self.lines[1:], expected)

    def test_by_default_the_output_is_not_read(self):
        with FakeTransport() as api:
            self.submit()
        self.assertEqual(api.requests, [])


class Deploy(Case):
    def deploy(self, is_local, *arguments, **more):
        """Deploys. Returns the input of the program, and the paths that were requested from the daemon."""
        self.answer(result={"id": "j1", "project": "p", "is_local": is_local})
        with FakeTransport({"GET /jobs/j1": support.job(state="completed")}) as api, self.printed():
            self.job = foundations.deploy(*arguments, **more)
            self.status = str.__str__(self.job.get_job_status())
        return self.requests()[-1][1], [request.path for request in api.requests][:-1]

    def test_a_local_job_has_ended_when_the_call_returns(self):
        body, paths = self.deploy(True)
        self.assertEqual(body["task"], {"script": {"environment": "local", "script": "main.py"}})
        self.assertEqual((paths, self.status), (["/jobs/j1"], "Completed"))

    def test_other_jobs_are_not_waited_for(self):
        body, paths = self.deploy(False, "p", "cloud", "project_code.driver", params={"a": 1})
        self.assertEqual(body["task"], {"script": {"environment": "cloud", "script": "project_code.driver"}})
        self.assertEqual((body["values"], body["params"]["record"]), ({"project_name": "p"}, '{"a":1}'))
        self.assertEqual((paths, self.status), ([], "completed"))


@unittest.skipUnless(
    support.PROGRAM, "the program fnode is missing; run cargo build --bin fnode, or set FNODE_TEST_BIN"
)
class WithProgram(support.Case):
    """The requests are valid for the program, and its errors arrive."""

    def setUp(self):
        super().setUp()
        os.environ["FNODE_BIN"] = support.PROGRAM

    def fails(self, call, error, message, **arguments):
        with self.printed() as lines, self.assertRaises(error) as caught:
            call(**arguments)
        self.assertIn(message, str(caught.exception))
        self.assertNotIn("\n", str(caught.exception))
        return lines

    def test_without_a_daemon(self):
        foundations.set_job_resources(1, 0.5)
        foundations.config_manager["results_config"] = {"archive_end_point": "s3://lab/x"}
        for call in (foundations.submit, foundations.deploy):
            message = "Cannot currently find Atlas server."
            lines = self.fails(call, foundations.NoDaemonError, message, project_name="p", params={"a": 1})
            warning = "main.py is not in {}; the job will fail unless it creates this file".format(self.dir)
            self.assertEqual(lines[-1], "Foundations INFO: Job submission started. Ctrl-C to cancel.")
            # The same warning is printed once.
            self.assertEqual(lines[:-1], ["Foundations WARNING: " + warning] if call is foundations.submit else [])
        self.assertEqual(os.listdir(self.dir), [])

    def test_invalid_configurations(self):
        error = foundations.ConfigurationError
        self.fails(foundations.submit, error, "nothing is not a directory; use", job_directory="nothing")
        self.fails(foundations.submit, error, "configuration with name: `x`", scheduler_config="x")
        self.fails(foundations.submit, error, "has a quote that is not closed", command="a 'b")
        self.fails(foundations.deploy, error, "environment `x`; see those that exist", env="x")
        self.write("job.config.yaml", "\nram: much\n")
        message = self.path("job.config.yaml") + ":2: `ram` is 'much'; write a number of gigabytes"
        self.fails(foundations.submit, error, message)
        self.fails(foundations.deploy, error, message)


class Lists(unittest.TestCase):
    def test_no_option_gets_a_list_as_its_text(self):
        self.assertEqual(submit_options.words({"checkpoint": ["out", "best.pt"]}), ["--checkpoint=out", "--checkpoint=best.pt"])
        for name in submit_options.NAMES:
            try:
                words = submit_options.words({name: ["1", "2"]})
            except TypeError:
                continue
            self.assertNotIn("[", " ".join(words))
