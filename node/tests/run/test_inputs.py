"""Inputs are ordinary directories on each kind of node: the same script runs by hand and in a job."""

import os
import shutil
import subprocess
import unittest

from node.tests.run.desk_case import Lab, until

# More files than a node copies for a job.
MANY = 1_100
MAKE = "mkdir -p d/sub d/empty; seq {} | split -l1 - d/sub/; echo 'echo runs' > d/tool; chmod +x d/tool; ln -s sub/aa d/link"
USE = """
D=$0; find $(dirname $D) -path "*$D*" -printf '%p %y\\n' | sort | cksum; $D/tool; cat $D/link
tar c $D 2>/dev/null | tar t | sort | cksum; cp -r $D copy; find copy -type f | wc -l; rm -rf copy
echo new > $D/sub/cache; echo new > $D/top; sed -i s/1/changed/ $D/sub/aa; rm -f $D/sub/ab; cat $D/sub/a? $D/top
"""


class Inputs(unittest.TestCase):
    def start(self, user=None, **variables):
        self.lab, prefix = Lab.of(self), []
        if user:
            self.lab.programs["a"] = shutil.copy(self.lab.program, self.lab.disk("a"))
            self.lab.home("a").mkdir()
            for path in self.lab.disk("a"), self.lab.home("a"):
                os.chown(path, user, user)
            prefix = ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups"]
        self.lab.start("a", "--cpus", "4", desk=not user, prefix=prefix, variables=variables)
        self.ada = self.lab.colleague("ada", "a")
        self.ada.write("p/data/d/submitted", "hidden")

    def job(self, *words):
        return self.ada.run("submit", "--follow", *words, cwd="p")

    def add(self, count):
        hand = self.ada.write(f"hand{count}/p/data/.keep", "").parent
        subprocess.run(["sh", "-c", MAKE.format(count)], cwd=hand, check=True)
        self.ada.run("dataset", "add", "default/d", hand / "d")
        return hand

    def compare(self):
        for count in 30, MANY:
            hand = self.add(count)
            shutil.copytree(hand, hand / "../../data", symlinks=True)
            self.job(
                "--no-bundle", "--name", "made", "--writes", "data/d", "--", "sh", "-c", "cd data;" + MAKE.format(count)
            )
            wanted = {
                it: subprocess.check_output(["sh", "-ec", USE, it], cwd=hand.parent, text=True)
                for it in ("data/d", "../data/d")
            }
            for option, path in (
                ("--dataset=data/d=d", "data/d"),
                ("--dataset=../data/d=d", "../data/d"),
                ("--input=.=made", "data/d"),
            ):
                with self.subTest(count=count, option=option):
                    left_out = ["--files=!/data/d"] * option.startswith("--dataset=data")
                    log = self.job(option, *left_out, "--name", "use", "--", "sh", "-ec", USE, path)
                    self.assertEqual(log.split("fnode: warning: the job has written")[0], wanted[path])
                    got = self.ada.home / self.ada.json("job", "get", "use")["dir"]
                    self.assertEqual(
                        sorted(it.name for it in got.rglob("[!.]*") if it.is_file()), ["aa", "cache", "top"]
                    )
        self.assertEqual(
            self.job("--dataset", "d", "--input", "made", "--", "cat", "datasets/d/link", "inputs/made/data/d/link"),
            "1\n1\n",
        )
        until(lambda: not list(self.lab.home("a").glob("jobs/*/work")), "the directories are removed")

    def test_a_file_of_the_same_size_from_an_archive_is_kept(self):
        self.start()
        self.add(3)
        script = "echo 9 > aa; tar c aa | tar x -C ../d/sub; rm aa"
        self.job("--dataset=../d=d", "--name", "use", "--", "sh", "-ec", script)
        got = self.ada.home / self.ada.json("job", "get", "use")["dir"]
        self.assertEqual({it.name: it.read_text() for it in got.rglob("a?")}, {"aa": "9\n"})

    def test_a_link_beside_the_directory_is_kept_if_it_gets_another_target(self):
        self.start()
        self.add(3)
        self.job("--dataset=../d=d", "--name", "use", "--", "ln", "-sfn", "other", "../d/link")
        got = self.ada.home / self.ada.json("job", "get", "use")["dir"]
        self.assertTrue((got / "fnode-beside/d/link").is_symlink())

    def test_on_a_node_with_namespaces(self):
        self.start()
        self.compare()

    def test_on_a_node_without_namespaces(self):
        self.start(FNODE_ISOLATION="0")
        self.compare()

    @unittest.skipIf(os.getuid(), "it needs root")
    def test_on_a_node_without_privileges(self):
        self.start(4711, PATH="/usr/bin:/bin")
        self.compare()

    @unittest.skipIf(os.getuid(), "it needs root")
    def test_for_a_job_of_another_account(self):
        self.start(FNODE_JOBS_AS="submitter")
        self.compare()

    def test_a_large_input_is_not_copied_and_is_there_for_every_process_of_its_job(self):
        self.start()
        self.add(MANY)
        if self.job("--dataset", "d", "--", "stat", "-fc%T", "datasets/d") != "overlayfs\n":
            self.skipTest("this machine cannot mount overlays")
        count, flag = "cat datasets/d/sub/* | wc -l", self.lab.shared / "flag"
        script = f"echo waits; until [ -e {flag} ]; do sleep 0.05; done; {count}; {self.lab.program} submit --follow -- find -type f 2> /dev/null"
        self.ada.run("submit", "--dataset", "d", "--name", "long", "--", "sh", "-c", script, cwd="p")
        until(lambda: "waits" in self.ada.run("logs", "long"), "the start")
        self.assertEqual(list(self.lab.home("a").glob("jobs/*/work/datasets/d/sub/*")), [])
        self.lab.stop("a")
        self.lab.restart("a")
        self.ada.write("p/count.py", "import os; print(len(os.listdir('datasets/d/sub')))")
        for _ in range(2):
            self.assertEqual(self.job("--dataset", "d", "--warm", "--", "python3", "count.py"), f"{MANY}\n")
        self.assertEqual(self.ada.run("exec", "long", "--", "sh", "-c", count), f"{MANY}\n")
        flag.touch()
        self.assertEqual(self.ada.run("logs", "long", "--follow"), f"waits\n{MANY}\n./data/d/submitted\n")
