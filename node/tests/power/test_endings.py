"""How a reboot or a power cut ends an attempt, and which of its files count. The disks lose what was not synced."""

import os
import signal
import unittest

from testing.lab import Lab, send_signal, until

SENT = {"data.csv": "1,2\n" * 9_000, "notes/plan.md": "not in git yet\n"}
# It writes its process id to the file $0, and waits.
WAIT = 'echo $$ > "$0.new"; mv "$0.new" "$0"; while :; do sleep 0.1 & wait; done'


def tree(root):
    files = (path for path in root.rglob("*") if path.is_file() and ".venv" not in path.parts)
    return {str(path.relative_to(root)): path.read_text() for path in files}


class Endings(unittest.TestCase):
    def setUp(self):
        self.lab = Lab.of(self, disks=True)
        self.project = self.lab.base / "project"
        for name, text in SENT.items():
            (self.project / name).parent.mkdir(parents=True, exist_ok=True)
            (self.project / name).write_text(text)
        self.state = self.lab.shared / "state"
        self.state.write_text("running\n")
        systemctl = self.lab.shared / "systemctl"
        systemctl.write_text(f"#!/bin/sh\nexec cat {self.state}\n")
        systemctl.chmod(0o755)
        self.lab.start("a", "--cpus", "4", variables={"PATH": f"{self.lab.shared}:{os.environ['PATH']}"})
        self.lab.flush()

    def begin(self, name, script, *options):
        """Returns the id of the process, when it waits."""
        mark = self.lab.shared / name
        self.lab.run("a", "submit", self.project, "--name", name, *options, "--", "sh", "-c", f"{script}; {WAIT}", mark)
        until(lambda: mark.exists() and self.job(name)["state"] == "running")
        return int(mark.read_text())

    def job(self, name):
        return self.lab.json("a", "job", "show", name)

    def get(self, *words):
        to = self.lab.base / f"got-{len(list(self.lab.base.iterdir()))}"
        self.lab.run("a", *words, "--to", to)
        return tree(to)

    def runner(self):
        return int((self.lab.home("a") / "run/runner.pid").read_text().split()[0])

    def end_runner(self):
        """The rest of a reboot. The power goes before the system has synced anything."""
        send_signal(signal.SIGTERM, [self.runner()])
        until(lambda: not (self.lab.home("a") / "run/runner.pid").exists())
        self.cut()

    def cut(self):
        self.lab.kill("a")
        self.lab.restart("a")

    def test_what_a_crash_has_left_is_given_only_on_request(self):
        script = '[ ! -e "$0" ] || { echo whole > model; exit; }; echo half > model; echo kept > early; sync early'
        self.begin("again", script)
        self.begin("once", script, "--on-lost", "fail")
        self.cut()
        until(lambda: [self.job(it)["state"] for it in ("again", "once")] == ["completed", "failed"])
        self.assertEqual(self.get("job", "get", "again", "--whole"), {**SENT, "model": "whole\n"})
        self.assertEqual(self.get("job", "get", "once", "--whole"), SENT)
        self.lab.run("a", "job", "get", "once", "--to", self.project)
        self.assertEqual(tree(self.project), SENT)
        for name in "again", "once":
            self.assertIn("--attempt 1.1", self.lab.run("a", "logs", name))
            self.assertEqual(self.get("job", "get", name, "--attempt", "1.1"), {"early": "kept\n", "model": ""})

    def test_the_submitted_files_come_back_at_any_time(self):
        self.begin("edits", "echo > data.csv; rm -r notes; echo > new")
        self.assertEqual(self.get("job", "get", "edits", "--submitted"), SENT)
        self.lab.run("a", "stop", "edits")
        until(lambda: self.job("edits")["state"] == "stopped")
        self.assertEqual(self.job("edits")["attempts"][0]["ending"]["text"], "stopped by a user")
        self.assertEqual(list(self.get("job", "get", "edits", "./notes/", "--submitted")), ["notes/plan.md"])
        self.assertRaisesRegex(
            Exception, "submitted without new", self.get, "job", "get", "edits", "new", "--submitted"
        )

    def test_a_save_at_sigterm_and_a_result_without_a_daemon_survive_a_reboot(self):
        save = 'echo 900 > "$FNODE_CHECKPOINT_DIR/step"; echo best > best'
        self.begin(
            "saves", f"""[ ! -e "$0" ] || exec cat "$FNODE_CHECKPOINT_DIR/step" best; trap '{save}; exit 0' TERM"""
        )
        ends = self.begin("ends", """[ ! -e "$0" ] || exit 1; trap 'echo whole > model; exit 0' USR1""")
        self.lab.stop("a")
        os.kill(ends, signal.SIGUSR1)
        # A process stays listed until the runner has seen its exit. Before that, the shutdown could be its cause.
        until(lambda: not os.path.exists(f"/proc/{ends}"))
        self.end_runner()
        self.lab.run("a", "wait", "saves", "ends")
        self.assertIn("900\nbest\n", self.lab.run("a", "logs", "saves"))
        self.assertEqual(self.job("saves")["attempts"][0]["ending"]["text"], "its node was shut down")
        self.assertEqual(self.get("job", "get", "ends", "--whole"), {**SENT, "model": "whole\n"})

    def test_a_job_that_begins_anew_after_a_reboot_has_only_its_own_files(self):
        self.begin(
            "shards",
            'rm -rf out; mkdir out; echo row > out/$FNODE_ATTEMPT; [ ! -e "$0" ] || exit 0; echo half > data.csv',
        )
        self.lab.stop("a")
        self.end_runner()
        self.lab.run("a", "wait", "shards")
        self.assertEqual(list(self.get("job", "get", "shards").values()), ["row\n"])

    def test_a_checkpoint_after_a_fresh_start_brings_no_older_files_back(self):
        save = 'echo 1 > "$FNODE_CHECKPOINT_DIR/step"; touch "$FNODE_CHECKPOINT_DIR/.fnode-complete"'
        script = '[ ! -e "$FNODE_CHECKPOINT_DIR/step" ] || exit 0; mkdir out; echo row > out/$FNODE_ATTEMPT'
        for name in "reboot", "crash":
            self.begin(name, f'{script}; [ ! -e "$0" ] || {{ {save}; }}')
            self.lab.stop("a")
            self.end_runner()
            until(lambda name=name: self.job(name).get("checkpoint"))
            self.lab.stop("a")
            (self.end_runner if name == "reboot" else self.cut)()
            self.lab.run("a", "wait", name)
            self.assertEqual(list(self.get("job", "get", name).values()).count("row\n"), 1)

    def test_a_shutdown_that_reaches_the_job_first_does_not_complete_it(self):
        for state, attempts in ("running", 1), ("stopping", 2):
            self.state.write_text(state)
            os.kill(self.begin(state, """[ ! -e "$0" ] || exit 0; trap 'exit 0' TERM; sleep 0.1"""), signal.SIGTERM)
            self.lab.run("a", "wait", state)
            self.assertEqual(len(self.job(state)["attempts"]), attempts)

    def test_a_workspace_keeps_its_changes_at_a_reboot_and_its_save_at_a_power_cut(self):
        def directory(unlike=None):
            def find():
                found = list(self.lab.home("a").glob("jobs/checkpoints/notes.*"))
                return show()["state"] == "running" and len(found) == 1 and found[0] != unlike and found[0]

            return until(find)

        def show():
            return self.lab.json("a", "workspace", "show", "notes")

        self.lab.json("a", "workspace", "start", "notes", self.project, "--save-every", "1h")
        first = directory()
        (first / "unsaved").write_text("one")
        self.lab.stop("a")
        self.end_runner()
        second = directory(first)
        self.assertEqual((tree(second), show()["warnings"]), ({**SENT, "unsaved": "one"}, []))
        with open(second / "late", "w") as file:
            print("two", file=file, flush=True)
            os.fsync(file.fileno())
        self.cut()
        self.assertEqual(tree(directory(second)), {**SENT, "unsaved": "one"})
        (warning,) = show()["warnings"]
        self.assertIn("conflict copy and may be incomplete", warning)
        self.assertEqual(self.get("workspace", "get", "notes", "--from", warning.split()[-1])["late"], "two\n")
