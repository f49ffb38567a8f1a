"""What a project of Foundations gets without asking: the parameters in its folder `config`."""

import unittest

import test_services

import foundations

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


class Layout(test_services.OneNode):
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
        job = self.completed(job_directory="mnist_project", command="src/main.py")
        given = self.completed(job_directory="mnist_project", command="src/main.py", params={"factor": 5})
        self.assertEqual((given.get_metric("factor"), job.get_metric("factor"), job.get_param("factor")), (5, 3, 3))

        name = self.foundations("serve", "start", job.job_name()).splitlines()[-1]
        self.assertEqual(foundations.services.get(name).predict(x=4), 6)
        self.foundations("serve", "stop", name)


if __name__ == "__main__":
    unittest.main()
