"""How the images of an engine are told apart, with real Docker and the program fnode, like `test_projects`.

Docker's containerd store names an image by the digest of its index, which all its architectures share. A script before
`docker` imitates this for the tag `multi:1`, because older versions of Docker lack that store.
"""

import io
import json
import shutil
import tarfile
import unittest

import pytest

from node.tests.containers import container_cases
from testing.lab import until

pytestmark = pytest.mark.thorough

DOCKER = """#!/bin/sh
id=$(printf 'a%.0s' $(seq 64))
for word; do
    shift
    case $word in $id | sha256:$id) word=multi:1;; esac
    set -- "$@" "$word"
done
[ "$*" = "image inspect multi:1" ] || exec {docker} "$@"
found=$({docker} "$@") || exit
printf %s "$found" | sed "s/\\"Id\\": \\"[^\\"]*/\\"Id\\": \\"sha256:$id/"
"""


@pytest.mark.thorough
class ImageIds(container_cases.Scenarios, unittest.TestCase):
    engine, uid, chosen = "docker", 0, ["architectures", "time_zones"]

    @classmethod
    def start_engine(cls):
        super().start_engine()
        script = cls.dir / "bin" / "docker"
        script.parent.mkdir()
        script.write_text(DOCKER.format(docker=shutil.which("docker", path=cls.env["PATH"])))
        script.chmod(0o755)
        cls.env["PATH"] = f"{script.parent}:{cls.env['PATH']}"

    def write_image(self, tag, version, **changes):
        with tarfile.open(fileobj=io.BytesIO(container_cases.image(version))) as archive:
            files = {entry.name: archive.extractfile(entry).read() for entry in archive}
        files["config.json"] = json.dumps({**json.loads(files["config.json"]), **changes}).encode()
        files["manifest.json"] = files["manifest.json"].replace(b"localhost/tiny:1", tag.encode())
        (self.dir / "image.tar").write_bytes(container_cases.tar(files))
        return "image.tar"

    def load(self, *arguments, **changes):
        done = self.call("docker", "load", "--input", self.write_image(*arguments, **changes))
        self.assertEqual(done.returncode, 0, done.stderr)

    def submit_with(self, image):
        return self.json("submit", "--project", "p", "--no-bundle", "--image", image, "--", "cat", "/www/version")["id"]

    def output(self, job):
        self.assertEqual(self.ended(job)["state"], "completed", self.fnode("logs", job))
        return self.fnode("logs", job).strip()

    def test_architectures_with_one_id_are_different_versions(self):
        self.load("multi:1", b"native")
        first = self.submit_with("multi:1")
        self.assertEqual(self.output(first), "native")
        native = self.json("job", "show", first)["image"]

        self.load("multi:1", b"foreign", architecture="riscv64")
        second = self.submit_with("multi:1")
        self.assertNotEqual(self.json("job", "show", second)["image"], native)
        self.assertIn("riscv64", self.fnode("job", "explain", second))
        self.fnode("stop", second)
        self.assertEqual(self.output(self.submit_with(native)), "native")

    def test_builds_in_two_time_zones_are_compared_in_utc(self):
        file = self.write_image("zones:1", b"stored", created="2026-01-01T12:00:00.5+02:00")
        self.fnode("image", "add", "default/zones:1", "--file", file, node="desk")
        until(lambda: "zones:1" in self.fnode("image", "list"))
        self.load("zones:1", b"earlier", created="2026-01-01T18:00:00+09:00")
        self.assertEqual(self.output(self.submit_with("zones:1")), "stored")
        self.load("zones:1", b"later", created="2026-01-01T06:00:00-05:00")
        self.assertEqual(self.output(self.submit_with("zones:1")), "later")
