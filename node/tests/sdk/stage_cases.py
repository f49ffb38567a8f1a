"""Several nodes, and a project with stages that can wait for each other."""

import json
import os
import textwrap

from node.tests.sdk import cases
from node.sdk.tests import support
from testing.lab import until

from foundations import _client

# The stages of all tests. `place` is a directory that every node can read.
STAGES = """
import os, time
import foundations

DEADLINE_S = {deadline}


def note(place, name):
    with open(os.path.join(place, name), "a") as file:
        file.write(os.environ["FNODE_NODE"] + "\\n")


def wait_for(place, *names):
    until = time.monotonic() + DEADLINE_S
    while not all(os.path.exists(os.path.join(place, name)) for name in names):
        if time.monotonic() > until:
            raise TimeoutError("these files are missing: " + " ".join(names))
        time.sleep(0.01)


class Model:
    def __init__(self, rows):
        self.rows = rows


def seeded_model(seed):
    import random

    random.seed(seed)
    return Model([seed, random.random() < 1])


def check_models(*models):
    assert [model.rows for model in models] == [[0, True], [1, True], [2, True]], models


def load(size):
    return list(range(size))


def meet(rows, place, number, of):
    print("meets", number)
    note(place, "met-%d" % number)
    wait_for(place, *("met-%d" % other for other in range(of)))
    foundations.log_metric("met", number)
    foundations.log_param("param_%d" % number, foundations.load_parameters(log_parameters=False).get("seed"))
    foundations.set_tag("tag_%d" % number, os.environ.get("SECRET_ISH", ""))
    with open("file-%d.txt" % number, "w") as file:
        file.write("number %d of %s" % (number, os.environ["FNODE_JOB_ID"]))
    foundations.save_artifact("file-%d.txt" % number)
    return Model([row * number for row in rows])


def variables(place, of):
    note(place, os.environ["FNODE_NODE"])
    wait_for(place, "two", "three")
    return [os.environ["TOKEN"], os.environ["SEED"]]


def big(place, number):
    note(place, "big-%d" % number)
    wait_for(place, "big-0", "big-1")
    return bytes(70 << 20)


def size(content):
    return len(content)


def total(*models):
    return sum(sum(model.rows) for model in models)


def add(number, place=None):
    if place:
        note(place, "added")
    return number + 1


def fail(place):
    wait_for(place, "hangs")
    raise KeyError("what failed")


def hang(place, *rows):
    note(place, "hangs")
    wait_for(place, "never")


def generator(x):
    return (number for number in range(x))


def listed(numbers, x):
    return list(numbers) + [x]


def once(place, x):
    note(place, "once")
    with open(os.path.join(place, "once")) as file:
        if len(file.read().split()) == 1:
            wait_for(place, "never")
    return x


def hold(place, x):
    note(place, "held")
    wait_for(place, "go")
    return x


def draw(place, x):
    note(place, "drawn")
    return x, os.urandom(8).hex()


def equal(*drawn):
    return list(drawn)
""".format(deadline=support.TIMEOUT_S)
CONFIG = """
parallel_stages: true
worker:
  environment:
    SECRET_ISH: value
    PYTHONPATH: {}
"""


class Parallel(cases.Nodes):
    # The names of the nodes, and the number of processors of each node.
    NODES = ("one", "two", "three")
    CPUS = "1"

    def setUp(self):
        super().setUp()
        for name in self.NODES:
            self.lab.start(name, "--cpus", self.CPUS)
        self.place = self.shared()
        self.write("project/stages.py", STAGES)
        self.write("project/job.config.yaml", CONFIG.format(json.dumps(support.SDK)))
        self.write("project/foundations_job_parameters.json", '{"seed": 7}')
        os.chdir(self.path("project"))

    def run_driver(self, text, state="completed"):
        """Runs a driver script, waits for the end of its job, and returns the id of the job."""
        job = self.start_driver(text)
        self.assertEqual(self.wait(job), state, self.fnode("logs", job))
        return job

    def start_driver(self, text):
        """Runs a driver script and returns the id of its job."""
        text = "import foundations, stages\nstage = foundations.create_stage\nplace = {!r}\n".format(self.place) + text
        self.write("project/driver.py", textwrap.dedent(text))
        self.run_script("driver.py", path=os.getcwd())
        (job,) = [line["id"] for line in _client.default().jobs(project="project") if line["name"].startswith("stages")]
        return job

    def wait(self, job):
        """Waits for the end of a job and returns its state."""
        ends, client = ("completed", "failed", "stopped"), _client.default()
        return until(lambda: (state := client.wait(job, 30)["state"]) in ends and state, job, 2 * support.TIMEOUT_S)

    def noted(self, name):
        """The nodes that have called the function `note` with this name."""
        try:
            return self.read(self.place, name).split()
        except FileNotFoundError:
            return []

    def stages(self, job, name=None):
        (run,) = json.loads(self.fnode("job", "graph", job, "--json"))["runs"]
        return [stage for stage in run["stages"] if name in (None, stage["name"])]

    def parts(self, job):
        return list(_client.default().parts(job))

    def check_clean(self, job):
        """Checks that all parts have ended, and that the graph has deleted its values in the cache."""
        ended = ("completed", "failed", "stopped")
        until(lambda: all(part["state"] in ended for part in self.parts(job)), lambda: str(self.parts(job)))
        self.assertEqual(json.loads(self.fnode("cache", "list", "--json"))["entries"], [])
