"""What a name means: every verb with every kind of work, for colleagues who choose the same names."""

import json
import unittest

import pytest
from node.tests.sdk import cases  # noqa: F401
from testing.lab import Lab, until

SHARED_NAMES = ("job", "sweep", "pipeline")
KINDS = (*SHARED_NAMES, "schedule", "service", "workspace")
SMALL = ("--cpus", "0.1")
SERVER = 'echo "output of $FNODE_USER"; exec python3 -m http.server --bind 127.0.0.1 "$PORT"'


def start(person, kind, name, project="p"):
    """Starts work that runs until it is stopped, and returns its id."""
    person.write(f"{project}/run.sh", 'echo "output of $FNODE_USER"; sleep 600')
    person.write(f"{project}/serve.sh", SERVER)
    person.write(f"{project}/s.yaml", "command: sh run.sh\nmax_trials: 1\nparameters: {x: {min: 1, max: 99}}")
    person.write(f"{project}/p.yaml", "steps: {one: {command: sh run.sh, cpus: 0.1}}")
    words = {
        "job": ("submit", "--name", name, *SMALL, "--", "sh", "run.sh"),
        "sweep": ("sweep", "start", "s.yaml", "--name", name, *SMALL),
        "pipeline": ("pipeline", "run", "p.yaml", "--name", name),
        "schedule": ("schedule", "add", "@yearly", "--name", name, *SMALL, "--", "sh", "run.sh"),
        "service": ("service", "start", name, ".", *SMALL, "--no-wait", "--", "sh", "serve.sh"),
        "workspace": ("workspace", "start", name, ".", *SMALL, "--tool", "web=sh serve.sh", "--print"),
    }
    answer = person.json(*words[kind], cwd=project)
    if kind == "sweep":
        person.run("sweep", "extend", answer["id"], "1")
    if kind == "schedule":
        return person.json("schedule", "run", name)["job"]
    return answer["id"] if kind in SHARED_NAMES else name


def shown(person, *words, **more):
    details = person.json(*words, **more)
    return details.get("service", details)


def reach(person, work, *states):
    until(lambda: shown(person, "show", work)["state"] in states, f"{work} is {states}")


class Names(unittest.TestCase):
    def setUp(self):
        self.lab = Lab.of(self)
        self.lab.start("a", "--cpus", "8", config='page = "127.0.0.1:0"\n')
        self.ada, self.bob, self.eve = (self.lab.colleague(name, "a") for name in ("ada", "bob", "eve"))

    def after(self, work):
        return self.ada.json("submit", "--no-bundle", *SMALL, "--after", work, "--", "true")["id"]

    def test_every_verb_takes_every_kind_and_means_the_own_work(self):
        for kind in KINDS:
            with self.subTest(kind):
                ada, name = self.ada, f"my-{kind}"
                own = start(ada, kind, name)
                reach(ada, own, "running", "serving")
                self.assertIn("of ada in project p", self.bob.call("show", name).stderr)
                others = [start(self.bob, kind, name), start(ada, kind, name, "q")] if kind in SHARED_NAMES else []
                for words in ("show",), (kind, "show"):
                    found = shown(ada, *words, name, cwd="p")
                    self.assertEqual((found["user"], found["project"], found["name"]), ("ada", "p", name))
                expected = "" if kind == "workspace" else "output of ada"
                until(lambda: expected in ada.run("logs", name, cwd="p"))  # noqa: B023
                waited = ada.call("wait", name, "--timeout", "1s" if own != name else "1m", cwd="p")
                self.assertEqual(waited.returncode, int(own != name), waited.stderr)
                self.check_list(kind, name)
                if others:
                    self.check_that_eve_changes_nothing(kind, name)
                follow = ("submit", *SMALL, "--after", f"{name}:all_done", "--", "true")
                if kind == "service":
                    self.assertIn("has no end", ada.refused(*follow, cwd="p"))
                    ada.run("stop", name)
                else:
                    follower = ada.json(*follow, cwd="p")["id"]
                    self.assertTrue(ada.json("job", "explain", follower)["waits_for"])
                    ada.run("stop", name, cwd="p")
                    ada.run("wait", follower)
                reach(ada, own, "stopped")
                self.assertEqual(ada.call("wait", name, cwd="p").returncode, 1)
                sure = ["--yes"] * (kind == "workspace")
                ada.run(kind, "remove" if kind in ("job", "sweep") else "delete", name, *sure, cwd="p")
                self.assertIn("there is no", ada.refused(kind, "show", own if others else name))
                for other in others:
                    self.assertEqual(shown(ada, "show", other)["state"], "running")
                    self.eve.run("stop", other)

    def check_list(self, kind, name):
        self.assertIn(name, self.ada.run(kind, "list", "--user", "ada", "--project", "p"))
        self.assertNotIn(name, self.ada.run(kind, "list", "--user", "eve"))
        self.assertIn('there is no project "typo"', self.ada.refused(kind, "list", "--project", "typo"))

    def check_that_eve_changes_nothing(self, kind, name):
        own_verbs = {
            "job": ["job edit _ --priority 1", "job tag _ x", "job keep _", "job hold _", "exec _ -- true"],
            "sweep": ["sweep pause _", "sweep extend _ 1", "sweep resume _", "job stop _", "stop _/0"],
            "pipeline": ["pipeline retry _"],
        }
        for command in ["stop _", f"{kind} stop _", f"{kind} delete _", *own_verbs[kind]]:
            self.assertIn("use its id", self.eve.refused(*command.replace("_", name).split()), command)
        if kind != "job":
            get = f"foundations.{'get_sweep' if kind == 'sweep' else 'pipelines.get'}({name!r})"
            code = f"import foundations\ntry: {get}.stop()\nexcept Exception as error: print(error)"
            self.assertIn("use its id", self.eve.python(code))
            own = self.bob.python(f"import foundations; print({get}.id)").strip()
            self.assertEqual(shown(self.bob, "show", own)["user"], "bob")

    def test_a_sweep_means_all_its_rounds_and_has_a_best_trial(self):
        ada, gates = self.ada, self.lab.shared
        script = f"n=$FNODE_ARRAY_INDEX; until [ -e {gates}/$n ]; do sleep 0.1; done; echo trial $n | tee model.txt\n"
        ada.write("p/run.sh", script + "python3 -c \"import foundations; foundations.log_metric('score', $n)\"")
        definition = {"command": "sh run.sh ${x}", "max_trials": 1, "parameters": {"x": {"min": 1, "max": 99}}}
        ada.write("p/s.yaml", json.dumps({**definition, "metric": {"name": "score", "goal": "maximize"}}))
        sweep = ada.json("sweep", "start", "s.yaml", "--name", "s", cwd="p")["id"]
        follower = self.after("s")
        self.assertIn("none is the best", ada.refused("logs", "s/best"))
        ada.run("sweep", "extend", "s", "1")
        ada.run("job", "edit", "s", "--timeout", "1h")
        trials = [ada.json("show", f"{sweep}/{number}") for number in (0, 1)]
        self.assertEqual([trial["timeout_s"] for trial in trials], [3600, 3600])
        self.assertEqual([job["id"] for job in ada.json("jobs", "s")["jobs"]], [trial["id"] for trial in trials])
        (gates / "0").touch()
        reach(ada, "s/1", "running")
        self.assertIn("not ended in time", ada.refused("job", "wait", "s", "--timeout", "1s"))
        self.assertEqual(ada.json("show", follower)["state"], "queued")
        (gates / "1").touch()
        ada.run("wait", "s", follower)
        self.assertEqual([ada.run("logs", it) for it in ("s", "s/best", f"{sweep}/best")], ["trial 1\n"] * 3)
        ada.run("model", "add", "net", "model.txt", "--from-job", "s/best")
        self.assertIn("net", json.dumps(ada.json("show", trials[1]["id"])["made"]))
        self.assertEqual([len(ada.json("model", "list", "--user", it)["assets"]) for it in ("ada", "bob")], [1, 0])
        code = "from foundations import _client; print(_client.default().job('s/best')['id'])"
        self.assertEqual(ada.python(code).strip(), trials[1]["id"])
        ada.run("sweep", "extend", "s", "1")
        ada.run("job", "stop", "s")
        reach(ada, "s", "stopped")
        ada.run("job", "archive", "s")
        self.assertEqual(ada.json("jobs", "--name", "s")["jobs"], [])

    def test_a_job_follows_the_result_of_a_pipeline_with_a_step_for_failures(self):
        for command, expected in ("true", [0, 1]), ("false", [1, 0]):
            steps = {
                "one": {"command": [command]},
                "alarm": {"command": ["true"], "needs": ["one"], "when": "one_failed"},
            }
            self.ada.write("p/etl.yaml", json.dumps({"steps": steps}))
            self.ada.run("pipeline", "run", "etl.yaml", cwd="p")
            followers = [self.after("etl"), self.after("etl:all_failed")]
            self.assertEqual([self.ada.call("wait", job).returncode for job in followers], expected)

    @pytest.mark.thorough
    def test_the_verbs_of_a_laptop_take_every_kind(self):
        self.lab.run("a", "user", "add", "ada")
        made = self.lab.call("a", "token", "create", "laptop", "--user", "ada")
        *_, url, _, fingerprint = made.stderr.split()
        login = {"FNODE_URL": url, "FNODE_FINGERPRINT": fingerprint, "FNODE_TOKEN": made.stdout.strip()}

        def laptop(*words):
            return self.ada.python(f"from foundations._laptop.cli import main; print('exit', main({words}))", login)

        for kind in KINDS:
            with self.subTest(kind):
                own = start(self.ada, kind, kind)
                reach(self.ada, own, "running", "serving")
                self.assertRegex(laptop("show", kind), f"^{kind} ")
                until(lambda it=kind: ("exit 0" if it == "workspace" else "output of ada") in laptop("logs", it))
                self.assertIn("exit 0", laptop("stop", kind))
                self.assertIn("exit 1", laptop("wait", kind))
                reach(self.ada, own, "stopped")

    def test_a_wrong_clock_does_not_decide_what_is_newest(self):
        self.lab.start("b", clock="-2d")
        self.lab.meet()
        for node in "abab":
            job = self.lab.json(node, "submit", "--no-bundle", "--project", "p", "--name", "x", "--wait", "--", "true")
            self.assertEqual([self.lab.json(asked, "show", "x")["id"] for asked in "ab"], [job["id"]] * 2)
