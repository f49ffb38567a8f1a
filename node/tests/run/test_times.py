"""Modification times in both directions, beside the same commands by hand."""

import os
import shutil
import subprocess
import sys
import time
import unittest

import pytest

from node.tests.run.desk_case import DeskCase, until

LIST = "find . -mindepth 1 -printf '%p %T@\\n' | sort"
NEEDS_MAKE = unittest.skipUnless(shutil.which("make"), "it needs make")
RULE = "model: $(wildcard *.txt)\n\tcat $^ >model\n"


class TimesCase(DeskCase):
    def by_hand(self, script, cwd=""):
        return subprocess.check_output(["sh", "-ec", script], cwd=self.project / cwd, text=True)

    def finish(self, process):
        self.flag.touch()
        self.assertEqual(process.wait(), 0, process.stderr.read())


class Times(TimesCase):
    @pytest.mark.gate
    def test_a_job_finds_the_times_of_files_links_and_folders_also_in_a_recycled_directory(self):
        self.write({f"src/{number}": str(number) for number in range(400)})
        self.write({"runs/a/model": "a", "runs/b/model": "b"})
        self.by_hand("mkdir empty; ln -s runs/a latest; touch -hd @1000.5 latest; touch -d @-5 src/0")
        for change in ("true", "touch runs/a", "touch -d @7 runs/b/model src/1", "mkdir runs/c", "true"):
            self.by_hand(change)
            self.assertEqual(self.sh(f"cat runs/*/model >/dev/null; {LIST}").stdout, self.by_hand(LIST), change)

    def test_outputs_come_back_with_their_times(self):
        self.write({"code": "", "old/gone": "", "old/kept": ""})
        script = (
            "sleep 0.05; mkdir -p out/b out/a empty; head -c 2000000 /dev/urandom >out/b/large; sleep 0.05;"
            f"echo >out/a/small; ln -s out/a latest; rm old/gone; touch -d @1000 chosen; {LIST}"
        )
        in_job = self.sh(script).stdout
        self.assertEqual(self.by_hand(LIST), in_job)
        copy = self.lab.base / f"{self.project.name}-copy"
        self.fnode("job", "get", "--whole", "--to", copy)
        self.assertEqual(self.by_hand(LIST, copy), in_job)

    def test_saves_come_back_in_their_order(self):
        self.write({"code": ""})
        save = "for n in 3 1 2; do head -c 2000000 /dev/urandom >$FNODE_CHECKPOINT_DIR/$n; sleep 0.05; done"
        self.sh(save, "--checkpoint", "out")
        self.assertEqual(self.by_hand("ls -tr out").split(), ["3", "1", "2"])
        self.sh(save, "--name", "saving")
        self.assertEqual(self.by_hand("ls -tr checkpoint").split(), ["3", "1", "2"])
        named = self.lab.base / f"{self.project.name}-named"
        self.fnode("job", "get", "saving", "checkpoint", "--to", named)
        self.assertEqual(self.by_hand("ls -tr checkpoint", named).split(), ["3", "1", "2"])

    def test_a_later_job_finds_the_times_of_its_input(self):
        self.write({"code": ""})
        script = "for n in 3 1 2; do mkdir $n; echo >$n/model; sleep 0.05; done; stat -c %.9Y [123] */model"
        made = self.fnode("submit", "--name", "saves", "--follow", "--", "sh", "-c", script).stdout
        found = self.sh("cd in; ls -A >&2; stat -c %.9Y [123] */model", "--input", "in=saves")
        self.assertIn(made, found.stdout)
        self.assertNotIn(".fnode.times", found.stdout + found.stderr)

    @NEEDS_MAKE
    def test_make_builds_what_its_job_has_not_seen(self):
        for edit in ("a.txt", "b.txt"):
            self.setUp()
            self.write({"Makefile": RULE, "a.txt": "old"})
            process = self.begin(f"{self.waits}; make; sleep 0.05; touch later")
            self.write({edit: "new"})
            self.finish(process)
            self.assertEqual(self.by_hand("ls -tr Makefile model later").split(), ["Makefile", "model", "later"])
            self.sh("make")
            self.assertIn("new", self.read("model"))
            self.by_hand("make -q")

    @NEEDS_MAKE
    def test_a_product_outside_is_built_again_after_a_job_with_an_older_source(self):
        product = f"{self.flag}-product"
        self.write({"Makefile": f"{product}: source\n\tcp source $@\n", "source": "old"})
        process = self.begin(f"{self.waits}; make")
        self.write({"source": "new"})
        self.finish(process)
        self.assertEqual(self.sh(f"make -s; cat {product}").stdout, "new")

    def test_projects_with_equal_times_do_not_share_bytecode(self):
        prefix, second = f"{self.flag}-bytecode", int(time.time())
        for number in "1231":
            self.setUp()
            self.write({"value.py": f"print({number})"})
            os.utime(self.project / "value.py", (second, second))
            script = f"PYTHONDONTWRITEBYTECODE= PYTHONPYCACHEPREFIX={prefix} {sys.executable} -c 'import value'"
            self.assertEqual(self.sh(script).stdout, f"{number}\n")

    def test_times_cost_no_hit_unless_the_job_compares_them(self):
        self.write({"a": "1", "b": "2", "runs/a/x": "", "runs/b/x": ""})
        for options in (["--cache"], ["--cache", "--no-trace"]):
            plain = f"cat a b; cat /proc/sys/kernel/random/uuid # {options}"
            outputs = set()
            for newest in "ab":
                self.by_hand(f"touch -d @1000 a b runs/a runs/b; touch {newest} runs/{newest}")
                outputs.add(self.sh(plain, *options).stdout)
                for script in ("cat a b; ls -t a b", "ls -td runs/a runs/b") if "--no-trace" not in options else ():
                    self.assertEqual(self.sh(script, *options).stdout, self.by_hand(script), (options, newest))
            self.assertEqual(len(outputs), 1, options)

    def test_jobs_that_differ_in_their_times_have_the_same_files(self):
        self.write({"code": ""})
        for name in ("before", "after"):
            self.by_hand("touch code")
            self.sh("true", "--name", name)
        compared = self.fnode("job", "compare", "before", "after").stdout
        self.assertNotRegex(compared, "bundle|code|fnode[.]times")


class Disks(TimesCase):
    def test_holes_stay_holes_in_a_submitted_file_and_in_an_input(self):
        self.write({"table": "row"})
        os.truncate(self.project / "table", 100 << 20)
        if (self.project / "table").stat().st_blocks > 100:
            self.skipTest("this file system has no holes")
        self.fnode("dataset", "add", "sparse", "table")
        script = "cmp table in/table; stat -Lc %b table in/table"
        blocks = self.sh(script, "--dataset", "in=sparse").stdout.split()
        self.assertLess(max(map(int, blocks)), 2_000, blocks)

    def test_an_edit_through_a_mapping_in_memory_reaches_the_job(self):
        self.project = type(self.project)("/dev/shm") / f"{self.lab.base.name}-{self.project.name}"
        self.addCleanup(shutil.rmtree, self.project)
        self.write({"table": "1"})
        add = "import mmap; f = open('table', 'r+b'); mmap.mmap(f.fileno(), 0)[0] += 1"
        # Only then does a submission remember its hash.
        until(lambda: time.time() - (self.project / "table").stat().st_ctime > 0.1)
        for expected in "12":
            self.assertEqual(self.sh("cat table").stdout, expected)
            subprocess.check_call([sys.executable, "-c", add], cwd=self.project)

    @unittest.skipUnless(os.geteuid() == 0, "only root can mount")
    def test_a_directory_that_is_still_mounted_is_not_passed_on(self):
        self.write({f"src/{number}": str(number) for number in range(400)})
        place = self.lab.shared / f"{self.project.name}-app"
        place.mkdir()
        process = self.begin(f"echo $$ >{place}.pid; {self.waits}")
        # Like a container, this process does not belong to the job.
        command = ["nsenter", "--mount", "--target", place.with_suffix(".pid").read_text().strip()]
        inside = f"mount --bind /var/opt/job/work {place} && echo up && read -r _ && echo >{place}/late"
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL, "text": True}
        with subprocess.Popen([*command, "unshare", "--mount", "sh", "-c", inside], **pipes) as container:
            self.assertEqual(container.stdout.readline(), "up\n")
            self.finish(process)
            self.flag.unlink()
            process = self.begin(self.waits)
            container.communicate("\n")
        self.finish(process)
        self.assertEqual(os.listdir(self.project), ["src"])
