"""Two colleagues who submit commands with the cache. Each run of `work.py` leaves a line where the test counts it."""

import contextlib
import http.client
import itertools
import json
import unittest
from urllib.parse import quote

from testing.lab import Lab, until

# Its results depend on all that it gets. The files `hold` and `fail` of the test make it wait, and fail once.
# It looks for `hold` three times before the test can remove that, because only then does a trace take it for waiting.
# A job that appends to a file outside is never reused, unless that file is exempt.
WORK = """
import hashlib, os, pathlib, sys, time, foundations
control = pathlib.Path({control!r})
for _ in range(3):
    (control / "hold").exists()
with open(control / "__pycache__/runs", "a") as runs:
    runs.write(" ".join(sys.argv[1:]) + "\\n")
while (control / "hold").exists():
    time.sleep(0.05)
if (control / "fail").exists():
    (control / "fail").unlink()
    sys.exit(3)
paths = sorted(pathlib.Path(at, name) for at, _, names in os.walk(".", followlinks=True) for name in names)
seen = [(str(path), path.read_bytes(), os.access(path, os.X_OK)) for path in paths]
variables = [os.environ.get(name) for name in ("MODE", "DATABASE", "FNODE_TRIAL_SEED", "FNODE_ARRAY" + "_INDEX" * ("array" in sys.argv))]
digest = hashlib.sha256(repr((seen, sys.argv, variables)).encode()).hexdigest()
pathlib.Path("out.txt").write_text("constant" if "constant" in sys.argv else digest[:16])
print("said", digest[16:32])
for step in range(3):
    foundations.log_metric("loss", int(digest[step : step + 4], 16))
foundations.log_param("word", digest[32:48])
pathlib.Path(os.environ["TMPDIR"], "plot.txt").write_text(digest[48:])
foundations.save_artifact(os.path.join(os.environ["TMPDIR"], "plot.txt"))
"""


class CommandCase(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        self.lab, self.numbers = Lab.of(self), itertools.count()
        self.control, self.counted = self.lab.shared, 0
        (self.control / "__pycache__").mkdir()
        self.ada, self.bob = self.person("ada", "a"), self.person("bob", "b")

    def person(self, name, node, config=""):
        packages = self.lab.disk(node) / "home/packages"
        self.lab.start(node, "--cpus", "2", config=f'{config}\ncontainers = "off"\n[env]\nPYTHONPATH = "{packages}"\n')
        self.lab.meet()
        person = self.lab.colleague(name, node)
        person.write("p/work.py", WORK.format(control=str(self.control)))
        return person

    def runs(self):
        """The arguments of the runs since the last call."""
        path = self.control / "__pycache__/runs"
        lines = path.read_text().split("\n")[self.counted : -1] if path.exists() else []
        self.counted += len(lines)
        return sorted(lines)

    def submit(self, who, *options, word="x"):
        return who.json("submit", "--cache", *options, "p", "--", "python3", "work.py", word)["id"]

    def ended(self, who, job, state="completed"):
        until(lambda: who.json("job", "show", job)["state"] in ("completed", "failed", "stopped"), job)
        details = who.json("job", "show", job)
        self.assertEqual(details["state"], state, who.call("logs", job).stdout)
        return details

    def done(self, who, *options, **more):
        return self.ended(who, self.submit(who, *options, **more))

    def why(self, who, job):
        return who.json("job", "explain", job)["summary"]

    def runs_because(self, reason, who, *options, **more):
        job = self.done(who, *options, **more)
        self.assertNotIn("reused_from", job)
        self.assertIn(reason, self.why(who, job["id"]))
        return job["id"]

    def get(self, route):
        api = self.lab.api("a")
        with contextlib.closing(http.client.HTTPConnection(api["addr"])) as connection:
            connection.request("GET", "/api/fnode/v1" + route, headers={"Authorization": f"Bearer {api['token']}"})
            return connection.getresponse().read().decode()

    def results(self, who, job):
        """All that a job has made."""
        to, details = who.home / f"got-{next(self.numbers)}", self.ended(who, job)
        who.run("job", "get", job, "--to", to)
        files = {str(path.relative_to(to)): path.read_text() for path in to.rglob("*.txt")}
        route = f"/jobs/{quote(job, safe='')}/artifacts"
        if "plot.txt" in self.get(route):
            files["plot.txt"] = self.get(route + "/plot.txt")
        rows = map(json.loads, who.run("export", "--series", "--format", "json").splitlines())
        curve = [row["value"] for row in rows if row["key"] == "loss" and job in row.values()]
        return {"files": files, "log": who.run("logs", job), "curve": curve, "params": details.get("params")}

    def pipeline(self, who, steps, *options, cache=True):
        steps = {
            name: {"command": f"python3 work.py {name}", "files": ["work.py"], **keys} for name, keys in steps.items()
        }
        return who.json(
            "pipeline", "run", who.write("p/pipeline.yaml", json.dumps({"cache": cache, "steps": steps})), *options
        )
