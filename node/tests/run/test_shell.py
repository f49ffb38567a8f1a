"""A job gets the whole shell of its user, and nobody else gets its values. The oracle is `env` in that shell."""

import fnmatch
import json
import os
import re
import shlex
import shutil
import sys
import unittest

from node.tests.run import desk_case
from node.tests.run.desk_case import ROOT, until
from testing.lab import Lab, files_with

DUMP = "python3", "-c", "import json, os; print(json.dumps(dict(os.environ)).encode().hex())"
SECTION = (ROOT / "docs/reference/variables.md").read_text().split("## Variables that stay behind")[1].split("\n## ")[0]
STAY_BEHIND = re.findall(r"`(\S+?)`", SECTION)
FAILS_WITH_TOKEN = """
import os, foundations

def fail():
    raise ValueError(os.environ["HF_TOKEN"])

if __name__ == "__main__":
    foundations.log_params({"hub": {"token": os.environ["HF_TOKEN"]}, "api_key": "of-a-file".upper()})
    foundations.set_tag("login", os.environ["HF_TOKEN"])
    with foundations.Executor() as executor:
        executor.submit(fail).exception()
    fail()
"""


def decoded(output):
    return json.loads(bytes.fromhex(output.split()[-1]))


class Anywhere:
    def seen(self, *options, **shell):
        return decoded(self.fnode("run", "--cpus=0.1", *options, "--", *DUMP, **shell).stdout)

    def test_withheld_variables_stay_at_home_unless_they_are_named(self):
        self.write({"fnode.toml": 'withhold = ["AWS_*", "ONE"]'})
        settings = self.lab.base / "settings/config/execution/default.config.yaml"
        settings.parent.mkdir(parents=True, exist_ok=True)
        settings.write_text("withhold: [TWO]")
        shell = dict.fromkeys(["AWS_REGION", "ONE", "TWO", "THREE"], "stays-at-home")
        shell.update(AWS_PROFILE="lab", OTHER="1", FOUNDATIONS_HOME=settings.parents[2], FOUNDATIONS_WITHHOLD="THREE")
        seen = self.seen("--env", "AWS_PROFILE", **shell)
        self.assertEqual({name for name in shell if name in seen}, {"AWS_PROFILE", "OTHER"})
        self.assertEqual(files_with(self.lab.home("desk"), b"stays-at-home"), [])
        seen = self.seen("--env=none", "--env=ONE", ONE="1", OTHER="1")
        self.assertEqual(("ONE" in seen, "OTHER" in seen), (True, False))

    def test_an_entry_of_withhold_that_is_no_name_is_refused(self):
        for entry in "ONE, TWO", "$ONE", "ONE ":
            self.write({"fnode.toml": f'withhold = ["{entry}"]'})
            done = self.lab.execute([*self.program, "run", "--", "true"], cwd=self.project)
            self.assertIn("is no name of a variable", done.stderr)

    def test_a_path_into_the_directory_leads_into_the_copy_if_the_job_gets_it(self):
        self.write({"data/rows": "sent", "large/rows": "not sent", ".fnodeignore": "large\n"})
        paths = {"DATA": self.project / "data", "LARGE": self.project / "large", "OUT": self.project / "new"}
        self.sh('cd /; mkdir "$OUT"; cat "$DATA/rows" > "$OUT/rows"; echo "$LARGE" > "$OUT/large"', **paths)
        self.assertEqual((self.project / "new/rows").read_text(), "sent")
        self.assertEqual((self.project / "new/large").read_text(), f"{self.project}/large\n")
        self.assertNotEqual(self.seen(**paths)["DATA"], str(paths["DATA"]))

    def test_a_value_that_no_job_can_get_is_refused(self):
        self.write({"code": ""})
        self.assertIn("OLD is not UTF-8", self.fnode("run", "true", code=2, OLD=os.fsdecode(b"\xe9")).stderr)


class OnLaptop(Anywhere, desk_case.DeskCase):
    is_laptop = True


class WithNode(Anywhere, desk_case.DeskCase):
    def test_in_a_real_shell_only_the_listed_variables_differ(self):
        self.write({"code": ""})
        start = "export TZ=JST-9 MAX_TOKENS=512 TEXT=$'a\\nb'; greet() { echo hello; }; export -f greet"
        job = shlex.join(self.lab.command("desk", "run", "--cpus=0.1", "--", *DUMP))
        script = f"{start}; {shlex.join(DUMP)} > ../hand; {job} > ../part; mv ../part ../job"
        command = ["bash", "-lic", script]
        if shutil.which("tmux"):
            command = ["tmux", "-S", str(self.lab.base / "tmux"), "new-session", "-d", *command]
        self.lab.execute(command, cwd=self.project, start_new_session=True)
        until((self.project.parent / "job").exists, "the output of the job")
        by_hand, seen = (decoded((self.project.parent / name).read_text()) for name in ("hand", "job"))
        self.assertIn("BASH_FUNC_greet%%", by_hand)
        differing = {name for name in by_hand.keys() - {"PYTHONPATH"} if seen.get(name) != by_hand[name]}
        listed = {name for pattern in STAY_BEHIND for name in differing if fnmatch.fnmatchcase(name, pattern)}
        self.assertEqual(differing - listed, set())

    def test_work_of_a_job_gets_its_variables_but_not_those_of_its_node(self):
        self.lab.run("desk", "secret", "set", "KEY", input="made-up")
        inner = f"$FNODE_BIN submit --no-bundle --cpus=1.1 --follow -- {shlex.join(DUMP)}"
        self.write({"outer.sh": f"export LATER=1 RAYON_NUM_THREADS=7; {inner}"})
        seen = decoded(self.fnode("run", "--cpus=0.1", "--secret=KEY", "sh", "outer.sh", RATE="0.5").stdout)
        names = "RATE", "LATER", "RAYON_NUM_THREADS", "OMP_NUM_THREADS", "KEY"
        self.assertEqual([seen.get(name) for name in names], ["0.5", "1", "7", "2", None])


class Colleagues(unittest.TestCase):
    def setUp(self):
        self.lab = Lab.of(self)
        self.lab.start("a", "--cpus", "2", desk=True)
        self.lab.start("b", "--cpus", "2")
        self.lab.meet()
        self.project = self.lab.base / "mnist"
        self.project.mkdir()
        (self.project / "fnode.toml").write_text('variables = ["SE*D"]')
        self.tokens = {}
        for name in "ada", "bob":
            self.lab.run("a", "user", "add", name)
            self.tokens[name] = self.lab.json("a", "token", "create", "own", "--user", name)["token"]

    def call(self, user, *words, node="a", **shell):
        return self.lab.run(node, *words, variables={"FNODE_TOKEN": self.tokens[user], **shell}, cwd=self.project)

    def submit(self, user, *options, **shell):
        words = "--json", "submit", "--cpus=0.1", "--wait", *options, "--", *DUMP
        return json.loads(self.call(user, *words, **shell))["id"]

    def test_others_see_only_given_and_listed_values_and_rerun_with_their_own(self):
        shell = {"SEED": "7", "RATE": "private-rate", "NAMED": "private-name", "BUILD": "private-build"}
        first = self.submit("ada", "--env=GIVEN=1", "--env=NAMED", "--build-env=BUILD", **shell)
        second = self.submit("ada", "--env=GIVEN=1", **{**shell, "RATE": "private-other"})
        shown = self.call("bob", "--json", "job", "show", first)
        self.assertEqual({"GIVEN": "1", "SEED": "7"}.items() - json.loads(shown)["env"].items(), set())
        compared = self.call("bob", "job", "compare", first, second)
        self.assertRegex(compared, r"RATE +private 1 +private 2")
        self.assertNotIn("private-", shown + compared + self.call("bob", "job", "compare", "--all", first, second))
        self.assertRegex(self.call("ada", "job", "compare", first, second), r"RATE +private-rate +private-other")

        def rerun(user, *options):
            words = "job", "rerun", first, "--follow", *options
            seen = decoded(self.call(user, *words, node="b", RATE="now", NEW="1"))
            return [seen.get(name) for name in ("GIVEN", "RATE", "NAMED", "NEW")]

        self.assertEqual(rerun("ada"), ["1", "private-rate", "private-name", None])
        self.assertEqual(rerun("ada", "--env=RATE"), ["1", "now", "private-name", None])
        self.assertEqual(rerun("ada", "--fresh", "."), ["1", "private-rate", "private-name", "1"])
        self.assertEqual(rerun("bob"), ["1", "now", None, "1"])

    def test_values_outlast_their_node_and_go_with_the_last_work_that_has_them(self):
        job = self.submit("ada", "--node=a", RATE="rate-of-a-job")
        self.call("ada", "schedule", "add", "@yearly", "--name=yearly", "--", *DUMP, RATE="of-the-schedule")
        self.call("ada", "job", "delete", job)
        self.lab.run("a", "gc")
        self.assertEqual([files_with(self.lab.home(node), b"rate-of-a-job") for node in "ab"], [[], []])
        self.lab.kill("a")
        self.call("ada", "schedule", "run", "yearly", "--wait", node="b")
        self.assertEqual(decoded(self.call("ada", "logs", "yearly", node="b"))["RATE"], "of-the-schedule")

    def test_a_colleague_runs_a_schedule_or_retries_a_pipeline_with_own_variables(self):
        self.lab.run("a", "project", "member", "add", "mnist", "ada", "--level", "admin")
        self.lab.run("a", "project", "member", "add", "mnist", "bob", "--level", "write")
        (self.project / "steps.yaml").write_text("steps:\n  show: {command: [sh, -c, 'printenv RATE; exit 1']}")

        def step(user, *words, **shell):
            variables = {"FNODE_TOKEN": self.tokens[user], **shell}
            self.lab.call("a", "pipeline", *words, "--wait", variables=variables, cwd=self.project)
            return self.call(user, "logs", "steps.show")

        self.assertEqual(step("bob", "run", "steps.yaml", "--name=steps", RATE="first"), "first\n")
        self.assertEqual(step("ada", "retry", "steps", RATE="of-ada"), "of-ada\n")
        self.assertEqual(step("bob", "retry", "steps", RATE="later"), "first\n")

        self.call("bob", "schedule", "add", "@yearly", "--name=yearly", "--", "printenv", "RATE", RATE="first")
        self.assertEqual(self.call("ada", "schedule", "run", "yearly", "--follow", RATE="of-ada"), "of-ada\n")
        self.assertEqual(self.call("bob", "schedule", "run", "yearly", "--follow", RATE="later"), "first\n")
        self.call("ada", "schedule", "edit", "yearly", "--pattern=@monthly", RATE="taken")
        self.assertEqual(self.call("ada", "schedule", "run", "yearly", "--follow", RATE="later"), "taken\n")

    def test_a_script_and_a_call_store_no_credential_of_their_variables(self):
        (self.project / "main.py").write_text(FAILS_WITH_TOKEN)
        variables = {"PYTHONPATH": ROOT / "node/sdk", "FNODE_HOME": self.lab.home("a"), "FNODE_BIN": self.lab.program}
        done = self.lab.execute(
            [sys.executable, "-B", "main.py"], {**variables, "HF_TOKEN": "hf_madeUp0123"}, cwd=self.project
        )
        self.assertIn("ValueError: hf_madeUp0123", done.stderr)
        jobs = json.loads(self.call("bob", "--json", "jobs"))["jobs"]
        self.assertEqual(len(jobs), 2, done.stderr)
        for job in jobs:
            shown = self.call("bob", "job", "show", job["id"])
            self.assertTrue(re.search(r"ValueError: \W{4}\*", shown) and "OF-A-FILE" not in shown, shown)
        for part in "store", "blobs":
            self.assertEqual(files_with(self.lab.home("a") / part, b"hf_madeUp0123"), [])
