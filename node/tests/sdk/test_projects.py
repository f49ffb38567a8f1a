"""Projects for three releases of Foundations, submitted to a node and to a cluster of three nodes.

The tests need the program fnode. This is `FNODE_TEST_BIN`, or the newest one that `cargo build` has written to
``target``.
"""

import json
import os
import shutil
import subprocess
import sys

import pytest

from node.tests.sdk import cases
from node.sdk.tests import support

import foundations
from foundations import _client
from foundations._jobs import data_frames

PROJECTS = os.path.join(os.path.dirname(os.path.abspath(__file__)), "projects")

# Stores a number as a metric, an artifact and a file of a directory.
SCORE = """
import os
import foundations

@foundations.cache
def score(text):
    return int(text)

text = open("number.txt").read()
foundations.log_metric("score", score(text))
foundations.save_artifact("number.txt")
os.makedirs("out", exist_ok=True)
with open("out/weights.txt", "w") as file:
    file.write(text)
foundations.create_syncable_directory("model", "out").upload()
print(text)
"""

# Read before a test clears its environment.
ROUNDS = int(os.environ.get("FNODE_TEST_ROUNDS", "3"))
PROGRAM = support.PROGRAM


@pytest.mark.thorough
class Projects(cases.Nodes):
    def setUp(self):
        super().setUp()
        self.lab.start("one")

    def project(self, name):
        """Copies a project, and makes the copy the working directory. Its jobs use the package of this checkout."""
        copy = self.path(name)
        shutil.copytree(os.path.join(PROJECTS, name), copy)
        config = os.path.join(copy, "job.config.yaml")
        line = "    PYTHONPATH: {}\n".format(json.dumps(support.SDK))
        text = self.read(config) if os.path.exists(config) else "worker:\n  environment:\n"
        with open(config, "w") as file:
            file.write(text.replace("  environment:\n", "  environment:\n" + line))
        os.chdir(copy)
        return copy

    @pytest.mark.gate
    def test_a_deployed_driver_with_stages(self):
        self.project("v1_stages")
        with self.printed():
            job = foundations.deploy(env="local", entrypoint="project_code.driver")
        self.assertEqual(job.get_job_status(), "completed", job.get_job_logs())
        self.assertEqual((job.get_metric("score"), job.get_param("rate")), (22.5, 0.5))
        contexts = job.fetch_job_results()["stage_contexts"].values()
        self.assertEqual([context["stage_name"] for context in contexts], ["load", "train"])
        graph = json.loads(self.fnode("job", "graph", job.job_name(), "--json"))
        self.assertEqual([stage["name"] for stage in graph["runs"][0]["stages"]], ["load", "train"])
        self.assertIn("s1 -> s2;", self.fnode("job", "graph", job.job_name(), "--dot"))

    def test_a_local_driver_with_stages(self):
        self.project("v1_stages")
        lines = self.run_script("project_code/driver.py", path=os.getcwd())
        self.assertEqual(lines, [])
        jobs = [
            job
            for job in _client.default().jobs(project=os.path.basename(os.getcwd()))
            if job["name"].startswith("stages")
        ]
        self.assertEqual(len(jobs), 1)
        job = foundations.Deployment(jobs[0]["id"])
        job.wait_for_deployment_to_complete(log_output=False)
        self.assertEqual(job.get_job_status(), "completed", job.get_job_logs())
        self.assertEqual(job.get_metric("score"), 22.5)

    @pytest.mark.gate
    def test_jobs_and_scripts_share_cached_results(self):
        self.project("v1_stages")
        text = self.read("v1_stages", "project_code", "driver.py").replace("score.run(", "score.enable_caching().run(")
        self.write("v1_stages/project_code/driver.py", text)
        used = []
        for rate in ("0.5", "0.5", "0.25"):
            self.write("v1_stages/project_code/driver.py", text.replace("0.5", rate))
            with self.printed():
                job = foundations.deploy(env="local", entrypoint="project_code.driver")
            self.assertEqual(job.get_job_status(), "completed", job.get_job_logs())
            contexts = job.fetch_job_results()["stage_contexts"].values()
            used.append([context["used_cache"] for context in contexts])
            self.assertEqual(job.get_metric("score"), 45 * float(rate))
        self.assertEqual(used, [[False, False], [True, True], [True, False]])
        # A script in another directory, with an additional comment.
        shutil.copytree(self.path("v1_stages"), self.path("elsewhere"))
        model = self.read("elsewhere", "project_code", "model.py")
        self.write("elsewhere/project_code/model.py", "# A comment.\n" + model)
        self.write(
            "elsewhere/check.py",
            "import foundations\nfrom project_code import model\nload = foundations.cache(model.load)\n"
            "print(load.run((10,), {}).hit, load.run((11,), {}).hit)\n",
        )
        os.chdir(self.path("elsewhere"))
        self.assertEqual(self.run_script("check.py"), ["True False"])

    def test_cache_why_explains_a_miss_and_a_hit_with_the_traced_inputs(self):
        self.write(
            "count.py",
            "import foundations, os\n"
            "@foundations.cache\n"
            "def count():\n"
            "    return [open('{}.csv'.format(n)).read() for n in range(10)], os.environ.get('SPLIT')\n"
            "outcome = count.run((), {})\n"
            "print(outcome.hit, outcome.key)\n",
        )
        for number in range(10):
            self.write("{}.csv".format(number), "a")
        self.run_script("count.py")
        hit, key = self.run_script("count.py")[0].split()
        self.assertEqual(hit, "True")
        lines = self.fnode("cache", "why", key).splitlines()
        self.assertIn("  env SPLIT", lines)
        self.assertRegex("\n".join(lines), r"  file 0.csv, 1.csv, .*7.csv and 2 more")
        self.write("9.csv", "b")
        hit, key = self.run_script("count.py")[0].split()
        self.assertEqual(hit, "False")
        why = json.loads(self.fnode("cache", "why", key, "--json"))
        self.assertEqual(why["differs"], [{"kind": "file", "name": "9.csv", "change": "changed"}])
        self.assertEqual(len(why["inputs"]["file"]), 10)

    def test_result_reader_reads_all_projects(self):
        self.project("v1_stages")
        with self.printed():
            jobs = [foundations.deploy(name, entrypoint="project_code.driver") for name in ("first", "second")]
        with foundations.JobPersister.load_archiver_fetch() as fetch:
            self.assertEqual({job["project"] for job in fetch.jobs()}, {"first", "second"})
            reader = foundations.ResultReader(fetch)
        self.write("copy/mine", "stays")
        reader.create_working_copy(jobs[0].job_name(), self.path("copy"))
        self.assertIn("def load", self.read("copy", "project_code", "model.py"))
        self.assertEqual(self.read("copy", "mine"), "stays")
        with self.assertRaisesRegex(foundations.SubmissionError, "does not exist"):
            reader.create_working_copy("nobody", self.path("copy"))

    def test_deploy(self):
        self.project("v2_deploy")
        words = self.run_script("deploy.py")[-1].split()
        self.assertEqual(words[1], "Completed")
        job = foundations.Deployment(words[0])
        self.assertIn("final loss 0.571", job.get_job_logs())
        details = job.get_job_details()
        self.assertEqual(details["project_name"], "v2-deploy")
        self.assertEqual(
            (job.get_metric("loss"), details["metrics"]["epochs"], details["tags"]), (1.0, 4, ["generation"])
        )
        self.assertEqual((job.get_param("rate"), job.get_param("layers_0_units")), (0.25, 4))

    def test_a_driver_imports_from_its_directory_and_from_the_root(self):
        self.project("v2_beside")
        with self.printed(), self.assertRaisesRegex(foundations.ConfigurationError, "there is no pool gcp"):
            foundations.deploy(env="cloud", entrypoint="project_code.driver")
        for entrypoint in ("project_code.driver", "project_code/driver.py"):
            with self.printed():
                job = foundations.deploy(env="scheduler", entrypoint=entrypoint)
            job.wait_for_deployment_to_complete(log_output=False)
            self.assertEqual(job.get_true_job_status(), "completed", job.get_job_logs())
            self.assertEqual(job.get_metric("score"), 0.5)

    def test_a_search_in_a_subdirectory_with_old_requirements(self):
        copy = self.project("v3_below")
        os.chdir("model")
        # The search runs in a subdirectory, but the configurations are in the root directory.
        shutil.copytree(os.path.join(copy, "config"), "config")
        with self.printed(), self.assertRaisesRegex(foundations.ConfigurationError, "worker's `volumes`; remove it"):
            foundations.submit(job_directory="..", command="model/main.py")
        lines = self.run_script("search.py")
        self.assertEqual([line.split()[0] for line in lines], ["0.25", "0.5"])
        for line in lines:
            job = foundations.Deployment(line.split()[1])
            log = job.get_job_logs()
            self.assertEqual(job.get_true_job_status(), "completed", log)
            self.assertIn("no-such-package==1.15.2", log)
            self.assertRegex(log, "fnode: requirements.txt could not be installed .*; a lenient job has the node's")
            self.assertNotIn("dessa", log)
            self.assertEqual((job.get_metric("best:loss"), job.get_metric("epochs")), (1 - float(line.split()[0]), 3))
            self.assertEqual(job.get_param("sizes_1_0"), 5)

    def test_the_exit_code_of_a_killed_script_is_unknown(self):
        self.project("execution")
        del os.environ["FOUNDATIONS_COMMAND_LINE"]
        self.write("execution/killed.py", "import foundations, os\nos.kill(os.getpid(), 9)\n")
        done = subprocess.run([sys.executable, "killed.py"], env=dict(os.environ, PYTHONPATH=support.SDK))
        self.assertEqual(done.returncode, -9)
        (line,) = list(_client.default().jobs(project="execution"))
        job = foundations.Deployment(line["id"])
        job.wait_for_deployment_to_complete(log_output=False)
        self.assertEqual(job.get_true_job_status(), "failed")
        self.assertEqual(_client.default().job(line["id"])["ending"]["reason"], "untold")

    def test_each_job_of_a_search_has_its_own_files(self):
        self.project("v3_submit")
        lines = self.run_script("search.py")
        self.assertEqual([line.split()[0] for line in lines], ["0.1", "0.2", "0.3"])
        for line in lines:
            rate, _, status, *log = line.split()
            self.assertEqual((status, log), ("completed", ["rate", rate, "threads", "1"]))
        job_id = lines[1].split()[1]
        job = foundations.Deployment(job_id)
        self.assertAlmostEqual(job.get_job_details()["metrics"]["score"], 1.0)
        self.assertEqual((job.get_param("optimizer"), job.get_metric("layers")), ("adam", 2))
        with self.printed():
            foundations.create_syncable_directory("checkpoints", "downloaded", source_job_id=job_id)
        self.assertAlmostEqual(float(self.read("v3_submit", "downloaded", "last.txt")), 1.0)

    @pytest.mark.gate
    def test_a_script_is_tracked(self):
        self.project("execution")
        del os.environ["FOUNDATIONS_COMMAND_LINE"]
        self.assertEqual(self.run_script("train.py"), ["trained"])
        (line,) = list(_client.default().jobs(project="execution"))
        details = foundations.Deployment(line["id"]).get_job_details()
        self.assertEqual((details["status"], details["metrics"]), ("completed", {"loss": 0.1}))
        self.assertEqual(details["parameters"]["optimizer_betas_1"], 0.99)

    def test_the_results_of_a_script_can_be_read_at_its_end(self):
        """``FNODE_TEST_ROUNDS=40`` runs the script 40 times."""
        self.project("execution")
        del os.environ["FOUNDATIONS_COMMAND_LINE"]
        self.write("execution/score.py", SCORE)
        client = _client.default()
        seen = set()
        for number in range(ROUNDS):
            self.write("execution/number.txt", str(number))
            self.assertEqual(self.run_script("score.py"), [str(number)])
            (job,) = {line["id"] for line in client.jobs(project="execution")} - seen
            seen.add(job)
            details = foundations.Deployment(job).get_job_details()
            self.assertEqual((details["status"], details["metrics"]), ("completed", {"score": number}))
            rows, _ = data_frames.metrics_table("execution", False)
            self.assertEqual({row["job_id"]: row.get("score") for row in rows}[job], number)
            with self.printed():
                foundations.create_syncable_directory("model", "model-{}".format(number), source_job_id=job)
            self.assertEqual(self.read("execution", "model-{}".format(number), "weights.txt"), str(number))
            self.assertEqual(b"".join(client.artifact(job, "number.txt")), str(number).encode())

    def test_the_queue_and_the_archive(self):
        self.project("execution")
        with self.printed():
            waiting = foundations.submit(command="train.py", ram=200_000)
            done = foundations.submit(command="train.py")
        done.wait_for_deployment_to_complete(log_output=False)
        ids = [waiting.job_name(), done.job_name(), "nobody"]
        self.assertEqual(foundations.archive_jobs(ids), dict(zip(ids, (False, True, False))))
        self.assertEqual(foundations.cancel_queued_jobs(ids), dict(zip(ids, (True, False, False))))
        waiting.wait_for_deployment_to_complete(log_output=False)
        self.assertEqual(waiting.get_true_job_status(), "failed")


@pytest.mark.thorough
class TwoUsers(cases.Nodes):
    """Two users with their own nodes, and each with a checkout of the same project."""

    LAB = """
import foundations

def scaled(x):
    return 3 * x

@foundations.cache
def work(x):
    return [scaled(x)] * 9000

outcome = work.run((7,), {})
print(outcome.value[0], outcome.hit)
"""

    def setUp(self):
        super().setUp()
        self.lab.start("ada")
        self.lab.start("bob")

    def run_lab(self, user, checkout, text):
        """Runs the project in a checkout of a user and returns its output."""
        self.write(os.path.join(user, checkout, "lab.py"), text)
        os.environ.update(FNODE_HOME=self.home(user), HOME=self.path(user), FNODE_USER=user, FNODE_PROJECT="vision")
        os.environ["FOUNDATIONS_COMMAND_LINE"] = "True"
        os.chdir(self.path(user, checkout))
        return self.run_script("lab.py")

    def cache_stats(self, user):
        return json.loads(self.fnode("--home", self.home(user), "cache", "stats", "--json"))

    def test_users_share_results_until_one_of_them_changes_the_code(self):
        self.assertEqual(self.run_lab("ada", "checkout", self.LAB), ["21 False"])
        # Comments, line breaks and directories have no influence.
        commented = self.LAB.replace("    return 3 * x", "    # Three of them.\n    return (3\n            * x)")
        self.assertEqual(self.run_lab("bob", os.path.join("src", "deep"), commented), ["21 True"])
        # A change of a helper function has an influence. The other user finds the new result.
        edited = self.LAB.replace("3 * x", "4 * x")
        self.assertEqual(self.run_lab("bob", os.path.join("src", "deep"), edited), ["28 False"])
        self.assertEqual(self.run_lab("ada", "checkout", edited), ["28 True"])
        self.assertEqual(self.run_lab("ada", "checkout", self.LAB), ["21 True"])
        for user in ("ada", "bob"):
            stats = self.cache_stats(user)
            self.assertEqual((stats["entries"], {use["user"] for use in stats["uses"]}), (2, {"ada", "bob"}))
            hits = {row["user"]: row["hits"] for row in stats["hits"]}
            self.assertEqual((hits, stats["silent"]), ({"ada": 2, "bob": 1}, []))
        # A purge affects all nodes.
        self.fnode("--home", self.home("bob"), "cache", "purge", "--user", "ada")
        self.assertEqual(self.run_lab("bob", "other", self.LAB), ["21 False"])


@pytest.mark.variant
class ProjectsOfACluster(Projects):
    """The same tests with a paused node, so that the jobs run on the two other nodes of its cluster."""

    def setUp(self):
        super().setUp()
        for name in ("two", "three"):
            self.lab.start(name)
        self.fnode("pause")

    def tearDown(self):
        nodes = {
            (line.get("node") or {}).get("name") for line in json.loads(self.fnode("jobs", "--json", "--all"))["jobs"]
        }
        # Scripts of users run on the paused node.
        others = {"two", "three", None}
        self.assertLessEqual(nodes, others if "script" not in self._testMethodName else others | {"one"})
        super().tearDown()
