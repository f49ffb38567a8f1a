"""What a project of Foundations gets without asking: the parameters in its folder `config`, and its name."""

import json
import os

import pytest

from node.tests.sdk import cases

import foundations
from foundations import _client

FILE = "foundations_job_parameters.json"
MANIFEST = 'entrypoints:\n    predict:\n        module: "src.main"\n        function: "predict"\n'
MAIN = """
import foundations
import model, preprocessing

def predict(x):
    return model.load() * preprocessing.scale(x)

if __name__ == "__main__":
    factor = foundations.load_parameters().get("factor", 1)
    foundations.log_metric("factor", factor)
    with open("artifacts/my_model.h5", "w") as file:
        file.write(str(factor))
"""


class Layout(cases.LargeNode):
    def test_a_project_with_config_src_and_artifacts_is_trained_and_served(self):
        files = {
            "config/" + FILE: '{"factor": 3}',
            "src/main.py": MAIN,
            "src/model.py": "def load():\n    return int(open('artifacts/my_model.h5').read())",
            "src/preprocessing.py": "def scale(x):\n    return x / 2",
            "artifacts/my_model.h5": "0",
            "foundations_package_manifest.yaml": MANIFEST,
        }
        for name, text in files.items():
            self.write("mnist_project/" + name, text)
        given = self.completed(job_directory="mnist_project", command="src/main.py", params={"factor": 5})
        # The parameters of one job must not hide those of the project from the next one.
        job = self.completed(job_directory="mnist_project", command="src/main.py")
        self.assertEqual((given.get_metric("factor"), job.get_metric("factor"), job.get_param("factor")), (5, 3, 3))

        name = self.foundations("serve", "start", job.job_name()).splitlines()[-1]
        self.assertEqual(foundations.services.get(name).predict(x=4), 6)
        self.foundations("serve", "stop", name)


@pytest.mark.thorough
class DefaultProject(cases.LargeNode):
    def projects(self):
        """The project of a script, of its stages, of its submission, and of jobs from both commands."""
        before = {job["id"] for job in _client.default().jobs()}
        script = "import foundations\nfoundations.create_stage(abs)(1).run()\nfoundations.submit(command='true')"
        self.assertEqual(self.script(script).returncode, 0)
        self.foundations("submit", "--stream-job-logs", "False", "scheduler", ".", "true")
        self.fnode("submit", "--no-bundle", "--", "true")
        return sorted(job["project"] for job in _client.default().jobs() if job["id"] not in before)

    @pytest.mark.gate
    def test_the_setting_replaces_the_name_of_the_directory(self):
        self.write(".fnodeignore", "home\nfoundations\n")
        self.write("home/.foundations/config/execution/default.config.yaml", "default_project: trial\n")
        self.assertEqual(self.projects(), ["trial"] * 5)

    def test_the_order_of_the_sources(self):
        self.write(".fnodeignore", "home\nfoundations\n")
        self.assertEqual(self.projects(), [os.path.basename(self.dir)] * 5)
        self.write("config/execution/default.config.yaml", "log_level: INFO\ndefault_project: [a]\n")
        self.assertRegex(self.foundations("submit", "scheduler", ".", "true", code=1), "yaml:2: `default_project` is ")
        os.environ["FOUNDATIONS_DEFAULT_PROJECT"] = "chosen"
        self.assertEqual(self.projects(), ["chosen"] * 5)

        self.write("steps/pipeline.yaml", "steps:\n  one:\n    command: ['true']\n")
        self.fnode("pipeline", "run", "steps/pipeline.yaml")
        self.fnode("service", "start", "idle", "steps", "--no-wait", "--min", "0", "--", "true")
        self.assertIn("chosen", self.fnode("--json", "pipeline", "list"))
        self.assertEqual([service.name for service in foundations.services.list("chosen")], ["idle"])

        named = json.loads(self.fnode("--json", "submit", "--no-bundle", "--project", "named", "--", "true"))
        self.write("steps/job.config.yaml", "project_name: in-file\n")
        in_file = self.completed(job_directory="steps", command="true").job_name()
        self.assertEqual(
            [_client.default().job(one)["project"] for one in (named["id"], in_file)], ["named", "in-file"]
        )
