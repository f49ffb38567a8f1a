"""Repositories of the Hub as versions and as inputs of jobs."""

import subprocess
import threading
from unittest import mock

from node.tests.hub.stand_in import LOAD, TOKEN, HubCase, load, load_everywhere, until

CLIENT = """
import os, sys, huggingface_hub as hub
name, commit = sys.argv[1:]
for options in {}, {"cache_dir": "own"}, {"local_dir": "copy"}, {"revision": "v1"}, {"revision": commit}, {"local_files_only": True}:
    assert os.path.getsize(hub.snapshot_download(name, **options) + "/model.safetensors") == 4 << 20
    assert open(hub.hf_hub_download(name, "a b/é.txt", **options)).read() == "text"
assert (hub.model_info(name).sha, hub.model_info(name).pipeline_tag) == (commit, "fill-mask")
assert hub.file_exists(name, "config.json") and not hub.file_exists(name, "adapter_config.json")
assert len(hub.list_repo_files(name)) == 4
assert hub.hf_hub_download("lab/other", "config.json").startswith(os.environ["HOME"])
"""


class Downloads(HubCase):
    def test_users_who_ask_together_cause_one_download_of_one_format(self):
        self.assertEqual(load_everywhere(self.lab, self.repository), [self.loaded] * 2)
        shown = self.bob.json("model", "show", self.address)
        self.assertEqual((shown["asset"]["name"], shown["asset"]["versions"]), (self.name, 1))
        self.assertEqual(shown["version"]["source"], f"{self.address}@{self.loaded[0]}")
        self.assertEqual(
            self.bob.json("model", "add", "base", self.address)["version"]["hash"], shown["version"]["hash"]
        )
        self.assertEqual(load(self.bob, self.repository, revision=":*.safetensors"), self.loaded)
        self.assertEqual(sum(self.hub.sent), self.size)
        self.assertEqual(list(self.lab.base.glob("people/of-*/.cache/fnode/*.download")), [])

    def test_a_job_keeps_its_commit_and_a_new_job_follows_the_branch(self):
        self.assertEqual(load(self.ada, self.repository, "--name", "first"), self.loaded)
        newer = self.push()
        self.assertEqual(load(self.bob, self.repository), newer)
        self.hub.requests.clear()
        self.assertEqual(self.ada.run("job", "rerun", "first", "--follow").split()[-2:], self.loaded)
        self.assertEqual(load(self.bob, self.repository, revision="@" + self.loaded[0]), self.loaded)
        # This Python does not load the node's package.
        isolated = "--model", f"{self.name}@v1", "--", "python3", "-Ic", LOAD, self.repository
        self.assertEqual(self.ada.run("submit", "--no-bundle", "--follow", *isolated).split()[-2:], self.loaded)
        self.assertEqual(self.hub.requests, [])
        self.push()
        self.ada.run("model", "add", self.address + ":config.json")
        with mock.patch.object(self.hub, "is_down", True):
            self.assertEqual(load(self.ada, self.repository), newer)
            self.assertIn(f"copy of commit {newer[0][:8]} is used", self.ada.call("model", "add", self.address).stderr)

    def test_only_the_changed_files_of_a_commit_are_downloaded(self):
        self.ada.run("model", "add", self.address)
        for _ in range(2):
            commit = self.hub.push(self.repository, {**self.files, "config.json": b"[]"})
            self.assertEqual(load(self.bob, self.repository), [commit, self.loaded[1]])
        self.assertEqual(sum(self.hub.sent), self.size + 2)

    def test_all_calls_of_the_client_find_the_model_and_other_repositories_still_work(self):
        commit, _ = self.push(revision="v1")
        self.hub.push("lab/other", {"config.json": b"{}"})
        self.ada.run("model", "add", "client/tagged", self.address + "@v1")
        self.hub.requests.clear()
        self.ada.write("client/main.py", CLIENT)
        command = "python3", "main.py", self.repository, commit
        for options in [], ["--warm"], ["--warm"]:
            self.ada.run("submit", "client", "--follow", "--node", "b", "--model", "tagged", *options, "--", *command)
        self.assertEqual([path for path in self.hub.requests if "lab/other" not in path], [])

    def start_adding(self, person, node):
        variables = {**self.lab.environment, "HOME": str(person.home)}
        command = self.lab.command(node, "model", "add", self.address)
        process = subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
        self.addCleanup(process.communicate)
        self.addCleanup(process.kill)
        return process

    def stall(self):
        """Returns Ada's command, which has half of the weights and gets no more."""
        end = threading.Event()
        self.addCleanup(end.set)
        with mock.patch.object(self.hub, "before_second_half", end.wait):
            process = self.start_adding(self.ada, "a")
            until(
                lambda: any(
                    it.stat().st_size == 2 << 20 for it in self.ada.home.glob(f".cache/fnode/*/{self.loaded[1]}")
                )
            )
        return process

    def test_an_interrupted_download_continues(self):
        self.stall().kill()
        self.hub.sent.clear()
        self.assertEqual(load(self.ada, self.repository), self.loaded)
        self.assertEqual(max(self.hub.sent), 2 << 20)

    def test_a_colleague_waits_and_takes_over(self):
        first, second = self.stall(), self.start_adding(self.bob, "b")
        self.assertIn("is being downloaded on a", second.stderr.readline())
        first.kill()
        until(lambda: second.poll() == 0)
        self.assertEqual(load(self.ada, self.repository), self.loaded)

    def test_a_part_of_a_dataset_does_not_stand_for_the_whole(self):
        self.hub.push("datasets/lab/rows", {"a.csv": b"1", "x.h5": b"2", "x.safetensors": b"3"})
        self.assertEqual(
            self.ada.json("dataset", "add", "rows", "hf://lab/rows", "--pattern", "*.csv")["version"]["files"], 1
        )
        words = "--dataset", "hf://datasets/lab/rows", "--", "sh", "-c", "cat datasets/lab--rows/*"
        self.assertEqual(self.bob.run("submit", "--no-bundle", "--follow", *words).split()[-1], "123")
        self.assertEqual(sum(self.hub.sent), 3)
        self.hub.push("datasets/lab/rows", {"a.csv": b"4"}, "next")
        code = "from foundations import datasets; print((datasets.get('hf://lab/rows') / 'a.csv').read_text())"
        words = "--dataset", "hf://lab/rows@next", "--", "python3", "-c", code
        self.assertEqual(self.bob.run("submit", "--no-bundle", "--follow", *words).split()[-1], "4")

    def test_mistakes_get_one_line_and_add_nothing(self):
        self.hub.push("lab/odd", {"../outside": b"1"})
        mistakes = {
            "hf://lab": "write hf://OWNER/NAME",
            "hf://lab/../x": "write hf://",
            "hf://lab/none": "no such repository",
        }
        mistakes.update({self.address + "@none": "no such revision", self.address + ":*.none": "check the pattern"})
        mistakes.update(
            {self.address: "wrong hash", "hf://lab/odd": "invalid file", "s3://bucket/x": "fnode model add"}
        )
        for address, text in mistakes.items():
            with self.subTest(address), mock.patch.object(self.hub, "alter", lambda data: data[::-1]):
                lines = self.ada.refused("submit", "--no-bundle", "--model", address, "--", "true").splitlines()
                self.assertEqual([text in line for line in lines if "fetching" not in line], [True], lines)
        self.assertIn("has no copy", self.ada.refused("model", "show", self.address))
        self.assertEqual(load(self.ada, self.repository), self.loaded)


class Rights(HubCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        for name in "ada", "bob":
            cls.lab.run("a", "user", "add", name)
        cls.lab.run("a", "project", "member", "add", "closed", "ada", "--level", "admin")
        for name, person in ("ada", cls.ada), ("bob", cls.bob):
            person.variables["FNODE_TOKEN"] = cls.lab.run("a", "token", "create", name, "--user", name).strip()
        cls.ada.variables["HF_TOKEN"] = TOKEN
        until(lambda: cls.bob.call("whoami").returncode == 0)

    def test_a_restricted_repository_reaches_others_only_by_a_decision(self):
        for access in "gated", "private":
            self.setUp()
            loaded = self.push(access=access)
            add, submit = (
                ("model", "add", self.address),
                ("submit", "--no-bundle", "--model", self.address, "--", "true"),
            )
            for words in submit, (*add, "--project", "open"):
                self.assertIn("--share", self.ada.refused(*words))
            self.assertEqual(self.hub.sent, [])
            self.ada.run(*add, "--project", "closed")
            self.assertEqual(load(self.ada, self.repository, "--project", "closed"), loaded)
            self.assertIn("--share", self.ada.refused("model", "add", "copy", f"{self.address}@{loaded[0]}"))
            self.assertRegex(self.bob.refused(*submit), "gated or private|no access")
            self.assertIn("has no copy", self.bob.refused("model", "get", self.address))
            self.assertIn("set HF_TOKEN", self.bob.refused(*add, "--share"))
            self.ada.run(*add, "--share")
            self.push(access=access)
            self.assertEqual(load(self.bob, self.repository), loaded)
            self.assertEqual(sum(self.hub.sent), self.size)
        self.assertEqual(
            self.lab.execute(["grep", "-rlF", "--exclude-dir=secrets", TOKEN, str(self.lab.base)]).stdout, ""
        )

    def test_a_user_gets_a_new_commit_although_the_name_belongs_to_another(self):
        self.ada.run("model", "add", self.address)
        newer = self.push()
        self.assertEqual(load(self.bob, self.repository), newer)
        self.ada.write(
            "p/p.yaml", f"steps:\n  one:\n    command: ls models/{self.name}/empty\n    models: ['{self.address}']"
        )
        self.ada.run("pipeline", "run", "p.yaml", "--watch", cwd="p")
        self.assertEqual(sum(self.hub.sent), self.size + (4 << 20))
