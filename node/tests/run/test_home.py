"""What a run writes into the home of another machine."""

import os
import pathlib
import time
import unittest

from node.tests.run import desk_case
from testing.lab import HAS_NAMESPACES


@unittest.skipUnless(HAS_NAMESPACES, "the node observes a home in a mount namespace")
class Home(desk_case.DeskCase):
    def setUp(self):
        super().setUp()
        self.write({"code": ""})
        self.name = self.project.name
        self.own = pathlib.Path(self.lab.environment["HOME"], self.name)
        self.far = self.lab.disk("far") / "home" / self.name

    def test_results_come_back_and_caches_stay(self):
        self.far.mkdir()
        (self.far / "rows").write_text("1\n")
        caches = f"~/.cache/{self.name} ~/.{self.name}"
        done = self.sh(
            f"cd ~/{self.name}; mkdir runs; cat rows > runs/model; mkdir -p {caches}; echo ~ > ~/.{self.name}/x"
        )
        self.assertNotIn("warning", done.stderr)
        self.assertEqual((set(desk_case.tree(self.own)), os.listdir(self.project)), ({"runs", "runs/model"}, ["code"]))
        self.assertEqual({(home / "runs/model").read_text() for home in (self.own, self.far)}, {"1\n"})
        self.assertIn(f"fnode-home/{self.name}/runs/model", self.fnode("job", "files").stdout)
        self.assertFalse(self.own.with_name(f".{self.name}").exists())
        self.sh(f"ls {caches}")

    def test_the_files_of_other_programs_are_no_results(self):
        self.far.mkdir()
        process = self.begin(f"{self.waits}; echo job > ~/{self.name}/model")
        (self.far / "diary").write_text("of its owner")
        self.flag.touch()
        process.communicate()
        self.assertEqual(os.listdir(self.own), ["model"])

    def test_no_version_is_lost_that_only_the_user_has(self):
        self.own.mkdir()
        (self.own / "model").write_text("by hand")
        os.utime(self.own / "model", (time.time() - 60,) * 2)
        save = f"mkdir -p ~/{self.name}; printf %s > ~/{self.name}/model"
        self.sh(save % "first")
        self.sh(save % "second")
        process = self.begin(f"{self.waits}; {save % 'third'}")
        (self.own / "model").write_text("edited")
        self.flag.touch()
        process.communicate()
        found = {path.name.split("-")[0]: path.read_text() for path in self.own.iterdir()}
        self.assertEqual(found, {"model": "edited", "model.before": "by hand", "model.fnode": "third"})

    def test_a_job_cannot_send_settings_into_the_home(self):
        self.sh("mkdir -p fnode-home/.ssh; echo key > fnode-home/.ssh/authorized_keys")
        self.assertFalse(self.own.with_name(".ssh").exists())
