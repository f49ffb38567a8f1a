"""Only the user of a sent function can read its globals and arguments. Its results are as readable as any."""

import json
import unittest

from testing.lab import Lab

SCRIPT = """
import foundations

KEY = "made-up-" + "zebra"

def work(argument):
    return len(KEY) + len(argument)

if __name__ == "__main__":
    {call}
"""
# Prints the paths at which the caller finds a value or a file of the function.
READER = """
import base64, json, re, zlib
from foundations import RefusedError, _client

client = _client.default()

def get(path, body=None):
    try:
        return json.dumps(client.request("POST", path, body)).encode() if body else b"".join(client.download(path))
    except RefusedError:
        return b""

def has_marker(data):
    decoded = [base64.b64decode(text + b"==") for text in re.findall(rb"[\\w+/]{100,}", data) if len(text) % 4 != 1]
    unpacked = [zlib.decompressobj().decompress(part) for part in decoded if part.startswith(b"x\\x01")]
    return any(b"made-up-" + b"zebra" in part for part in [data, *decoded, *unpacked])

paths = []
for job in client.jobs(project="lab"):
    path = "/jobs/" + job["id"]
    files = json.loads(get(path + "/bundle") or "{}").get("files", [])
    paths += [path, *(path + "/bundle/" + file["path"] for file in files if file["path"].endswith(".pkl"))]
for dataset in client.request("GET", "/datasets")["assets"]:
    path = "/datasets/" + _client.segment("lab/" + dataset["name"])
    files = json.loads(get(path + "/files") or "{}").get("files", [])
    paths += [path + "/files/" + file["path"] for file in files]
    manifest = get("/blobs/" + dataset["latest"]["hash"])
    if manifest:
        print("the manifest of", path)
print(*(path for path in paths if has_marker(get(path))), sep="\\n")
"""


class SentFunctions(unittest.TestCase):
    def setUp(self):
        self.lab = Lab.of(self)
        self.lab.start("a", "--cpus", "4")
        self.ada, self.bob = (self.person(name) for name in ("ada", "bob"))

    def person(self, name):
        self.lab.run("a", "user", "add", name)
        person = self.lab.colleague(name, "a")
        person.variables["FNODE_TOKEN"] = self.lab.json("a", "token", "create", name, "--user", name)["token"]
        person.write("fnode.toml", 'project = "lab"\n')
        return person

    def check(self, call):
        self.ada.write("script.py", SCRIPT.format(call=call))
        self.ada.python("import runpy; runpy.run_path('script.py', run_name='__main__')")
        self.assertNotEqual(self.ada.python(READER).strip(), "", "its user finds it")
        self.assertEqual(self.bob.python(READER).strip(), "")
        return self.bob.json("jobs")["jobs"][0]["id"]

    def test_a_small_call_is_in_a_variable_that_others_do_not_get(self):
        job = self.check("foundations.Executor().submit(work, KEY).result()")
        self.assertIn("private to ada", self.bob.refused("job", "rerun", job))
        self.assertNotIn("FOUNDATIONS_CALLS=", json.dumps(self.bob.json("job", "show", job)))
        self.assertIn("outputs", self.bob.json("job", "show", job))
        self.ada.run("job", "rerun", job, "--wait")

    def test_a_large_argument_is_in_a_dataset_that_others_cannot_read(self):
        self.check("pool = foundations.Executor(); pool.submit(work, KEY * 100_000).result(); import os; os._exit(0)")

    def test_a_graph_of_stages_is_a_private_file(self):
        self.check("foundations.create_stage(work)(KEY).run().wait_for_deployment_to_complete()")
