"""Nothing that a job has written is lost, and directories can be submitted as labs have them."""

import os
import subprocess

import pytest

from node.tests.training.nodes import NodesCase
from testing.lab import until

ODD_FILES = r"""
echo 1 > X.npy; echo 2 > x.npy; echo 3 > 'back\slash'; echo 4 > $'line\nbreak'; echo 5 > $'caf\xe9'
mkdir -p .git closed; echo 6 > .git/HEAD; echo 7 > closed/file; chmod 0 closed/file closed
ln -s /etc/hostname outside; ln -s ../up up; ln -s nowhere dangling; ln -s loop loop; ln -s "$PWD/x.npy" absolute
mkfifo pipe; echo 8 > $C/epoch-1.ckpt; ln -s $C/epoch-1.ckpt $C/last.ckpt
"""


@pytest.mark.thorough
class Outputs(NodesCase):
    @pytest.mark.gate
    def test_every_name_and_link_comes_back_from_another_node(self):
        self.start("a", "b")
        job = self.submit(ODD_FILES, "--node", "b")
        self.assertEqual(self.ended(job)["state"], "completed")
        got = self.get(job)
        names = ["X.npy", "x.npy", "back\\slash", "line\nbreak", os.fsdecode(b"caf\xe9"), ".git/HEAD", "closed/file"]
        self.assertEqual(
            [(got / name).read_text() for name in [*names, "checkpoint/last.ckpt"]], [f"{n}\n" for n in range(1, 9)]
        )
        links = {"outside": "/etc/hostname", "up": "../up", "dangling": "nowhere", "loop": "loop", "absolute": "x.npy"}
        self.assertEqual({name: os.readlink(got / name) for name in links}, links)
        self.assertIn("output not stored: pipe", self.ok("logs", job))

    def test_a_large_output_has_no_limit_and_no_second_copy_on_its_disk(self):
        self.start("a")
        size = (8 << 30) + 1
        job = self.submit(f"truncate -s {size} model.safetensors")
        self.assertEqual(self.ended(job)["outputs"]["total_bytes"], size)
        (blob,) = [path for path in (self.lab.home("a") / "blobs" / "blobs").glob("*/*") if path.stat().st_size == size]
        self.assertLess(blob.stat().st_blocks * 512, 1 << 20, "a copy would not be sparse")

    def test_a_file_that_is_written_again_with_its_content_reaches_the_next_step(self):
        self.start("a")
        self.write("data.txt", "rows\n")
        steps = "  prepare:\n    command: [sh, -c, 'echo rows > data.txt']\n"
        steps += "  train:\n    inputs: [prepare]\n    command: [sh, -c, 'test $(ls inputs/prepare) = data.txt']\n"
        self.write("pipeline.yaml", f"steps:\n{steps}")
        self.ok("pipeline", "run", "pipeline.yaml", "--wait")

    def test_outputs_wait_for_room_and_outlive_a_restart_of_the_machine(self):
        self.start()
        self.limit_room("a", 44)
        self.lab.start("a")
        job = self.submit("head -c 8000000 /dev/urandom > model; sha256sum model; gate go")
        self.printed(job, "model")
        self.limit_room("a", 4)
        self.open_gate("go")
        until(lambda: self.job(job).get("waits_for_storage"), "the notice")
        self.assertRegex(
            self.ok("job", "show", job), "running: the job has ended, but its files are not stored yet.*too full"
        )
        self.assertIn("not stored yet", self.ok("jobs"))
        waited = self.fnode("job", "wait", job, "--timeout", "1s")
        self.assertEqual((waited.returncode, "not stored yet" in waited.stderr), (1, True), waited)
        self.assertIn("not stored yet", self.fnode("job", "get", job, "--to", self.lab.base / "early").stderr)
        self.lab.kill("a")
        self.limit_room("a", 44)
        self.lab.restart("a")
        ended = self.ended(job)
        self.assertEqual((ended["state"], len(ended["attempts"])), ("completed", 1))
        subprocess.run(
            ["sha256sum", "--check", "--quiet"], input=self.lines(job)[0], text=True, cwd=self.get(job), check=True
        )

    def test_a_node_without_room_for_the_outputs_of_another_says_so(self):
        self.start()
        self.limit_room("a", 4)
        for node in "ab":
            self.lab.start(node)
        self.lab.meet()
        job = self.submit("head -c 8000000 /dev/urandom > model", "--node", "b")
        self.assertEqual(self.ended(job)["state"], "completed")
        self.assertIn("too full", self.fnode("job", "get", job, "--to", self.lab.base / "early").stderr)


@pytest.mark.thorough
class Inputs(NodesCase):
    @pytest.mark.gate
    def test_links_of_a_project_work_in_its_job(self):
        self.start("a")
        data = self.lab.shared / "mounted"
        data.mkdir()
        (data / "rows").write_text("data\n")
        self.write("configs/base.yaml", "config\n")
        (self.project / "data").symlink_to(data)
        (self.project / "config.yaml").symlink_to(self.project / "configs" / "base.yaml")
        command = ["--follow", "--", "sh", "-c", "cat data/rows config.yaml; readlink config.yaml"]
        done = self.fnode("submit", *command)
        self.assertEqual(done.stdout, "data\nconfig\nconfigs/base.yaml\n", done.stderr)
        self.assertNotIn("warning", done.stderr)

    def test_the_node_does_not_write_through_a_link_of_a_project(self):
        self.start("a")
        victim = self.lab.shared / "victim"
        victim.write_text("untouched")
        (self.project / "foundations_job_parameters.json").symlink_to(victim)
        (self.project / "outputs").symlink_to(self.lab.shared)
        self.ok("submit", "--wait", "--params", '{"lr": 1}', "--", "grep", "lr", "foundations_job_parameters.json")
        self.assertEqual(victim.read_text(), "untouched")
        self.assertIn("is a file or a link", self.fnode("submit", "--checkpoint", "outputs/a", "--", "true").stderr)

    def test_a_snapshot_of_hugging_face_and_names_that_differ_in_case_are_added(self):
        self.start("a")
        self.write("hub/blobs/0a1b", "weights")
        self.write("hub/snapshots/main/C1.sdf", "upper")
        self.write("hub/snapshots/main/c1.sdf", "lower")
        (self.project / "hub/snapshots/main/model.safetensors").symlink_to("../../blobs/0a1b")
        self.ok("model", "add", "tiny", "hub/snapshots/main")
        (self.project / "hub/blobs/0a1b").unlink()
        job = self.submit("cd models/tiny; cat model.safetensors C1.sdf c1.sdf", "--model", "tiny", "--no-bundle")
        self.ended(job)
        self.assertEqual(self.lines(job), ["weightsupperlower"])
        self.assertIn("cannot be read", self.fnode("model", "add", "tiny", "hub/snapshots/main").stderr)
