"""Jobs and services in containers, with real Podman (root and rootless) and real Docker.

Each engine has its own storage and, with root, its own network. The image is made of BusyBox. Its Python is that of
the machine, from a mount of /usr. Containers are expensive, so each engine runs only a part of the scenarios, unless
FNODE_TEST_ALL_ENGINES is set.
"""

import json
import os
import subprocess
import unittest

import pytest

from node.tests.sdk import cases
from node.sdk.tests import support
from node.tests.containers.container_cases import IS_ROOT, Scenarios

NOBODY = 65534


@pytest.mark.variant
class RootPodman(Scenarios, unittest.TestCase):
    engine, uid, chosen = "podman", 0, ["its_files", "tmpdir", "workspace", "sessions", "ranks", "colleague"]

    def test_a_later_build_of_a_colleague_in_the_same_engine_does_not_replace_an_image(self):
        def build(archive):
            self.call("podman", "load", "--input", archive)
            self.call("podman", "tag", "localhost/tiny:1", "train:1")

        def version(user, project, image="train:1"):
            words = [
                "submit",
                "--project",
                project,
                "--no-bundle",
                "--image",
                image,
                "--wait",
                "--",
                "cat",
                "/www/version",
            ]
            return self.fnode("logs", self.json(*words, FNODE_USER=user)["id"]).strip()

        build("1.tar")
        self.assertEqual(version("ada", "birds"), "1")
        build("2.tar")
        self.assertEqual([version("bob", "loans"), version("ada", "birds")], ["2", "1"])
        self.assertEqual(version("bob", "loans", "birds/train:1"), "1")


class RootlessPodman(Scenarios, unittest.TestCase):
    engine, uid, chosen = "podman", NOBODY if IS_ROOT else os.geteuid(), ["its_files", "memory", "survives", "sessions"]


@pytest.mark.variant
class Docker(Scenarios, unittest.TestCase):
    engine, uid, chosen = "docker", 0, ["memory", "left", "service", "a_tag", "sessions"]


class WithoutEngine(cases.Nodes):
    def test_a_job_says_why_it_waits_and_an_old_project_runs_without_its_image(self):
        self.lab.start("one")
        job = json.loads(self.fnode("submit", "--json", "--no-bundle", "--image", "python:3.12"))["id"]
        self.assertIn("has no container engine", self.fnode("job", "explain", job))
        self.assertIn("turned off", self.fnode("image", "list"))
        self.write("old/job.config.yaml", "worker:\n  image: python:3.12\n")
        os.symlink(support.PROGRAM, "foundations")
        command = [self.path("foundations"), "submit", "scheduler", "old", "echo", "as before"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=support.TIMEOUT_S)
        self.assertRegex(done.stderr + done.stdout, r"(?s)no node has Podman or Docker.*as before")
