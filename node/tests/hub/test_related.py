"""What a job needs beside the usual files of a model: the base of an adapter, and variants of the weights."""

import json
from unittest import mock

import pytest
from node.tests.hub.stand_in import LOAD, HubCase

VARIANTS = """
import os, sys, huggingface_hub as hub
name = sys.argv[1]
for patterns in None, ["*.safetensors", "*.bin"]:
    assert os.listdir(hub.snapshot_download(name, allow_patterns=patterns)) == ["model.safetensors"]
# PEFT reads this variable.
assert "HF_HUB_OFFLINE" not in os.environ
# These are the calls of Diffusers.
halves = [it.rfilename for it in hub.model_info(name).siblings if ".fp16." in it.rfilename]
print(open(hub.snapshot_download(name, allow_patterns=halves) + "/" + halves[0]).read()[:4])
print(open(hub.hf_hub_download(name, "pytorch_model.bin")).read())
"""


class Related(HubCase):
    def adapter(self, **config):
        self.hub.push(self.repository + "-lora", {"adapter_config.json": json.dumps(config).encode()})
        return self.address + "-lora"

    def load_base(self, *options):
        words = *options, "--", "python3", "-Ic", LOAD, self.repository
        return self.bob.run("submit", "--no-bundle", "--follow", *words).split()[-2:]

    @pytest.mark.thorough
    def test_an_adapter_brings_its_base_unless_the_job_has_another_revision(self):
        adapter = self.adapter(base_model_name_or_path=self.repository, revision=self.loaded[0])
        newer = self.push()
        self.assertEqual(self.load_base("--model", adapter, "--name", "tuned"), self.loaded)
        self.assertEqual(self.load_base("--model", adapter, "--model", self.address), newer)
        self.assertEqual(self.bob.run("job", "rerun", "tuned", "--follow").split()[-2:], self.loaded)

    def test_a_registered_adapter_needs_no_hub(self):
        self.bob.run("model", "add", "mine", self.adapter(base_model_name_or_path=self.repository))
        with mock.patch.object(self.hub, "is_down", True):
            self.assertEqual(self.load_base("--model", "mine"), self.loaded)

    def test_a_base_that_cannot_come_is_named(self):
        for base in "lab/absent", "/data/base":
            done = self.ada.call(
                "submit", "--no-bundle", "--model", self.adapter(base_model_name_or_path=base), "--", "true"
            )
            self.assertRegex(done.stderr, f"warning: the adapter .*{base}")

    def test_a_variant_comes_from_the_commit_of_the_job(self):
        files = {"model.safetensors": b"full", "model.fp16.safetensors": b"half" * 999, "pytorch_model.bin": b"old"}
        self.hub.push(self.repository, files)
        self.ada.run("model", "add", "p/images", self.address)
        self.hub.push(self.repository, dict.fromkeys(files, b"moved"))
        self.ada.write("p/main.py", VARIANTS)
        for options in [], ["--warm"], ["--warm"]:
            words = "--node", "b", "--model", "images", *options, "--", "python3", "main.py", self.repository
            self.assertLessEqual({"half", "old"}, set(self.ada.run("submit", "p", "--follow", *words).splitlines()))
