"""Steps that pass files on with `needs`, beside the same commands by hand in one directory."""

import json
import random
import shutil
import subprocess

from node.tests.run import desk_case

SHOW = "for path in $(find . -type f ! -name p.yaml ! -name '.*' | sort); do echo $path $(cat $path); done"


def step(script, *needs, **keys):
    return {"command": ["sh", "-ec", script], "needs": needs, "cpus": 0.1, **keys}


class Needs(desk_case.DeskCase):
    def pipeline(self, steps, *options, code=0, cache=False):
        self.write({"p.yaml": json.dumps({"cache": cache, "steps": steps})})
        done = self.fnode("--json", "pipeline", "run", "p.yaml", *(options or ["--wait"]), code=code)
        self.assertNotIn("warning", done.stderr)
        return json.loads(done.stdout)

    def log(self, name):
        return self.fnode("logs", f"p.{name}").stdout

    def test_generated_steps_see_the_directory_of_the_run_by_hand(self):
        for seed in range(3):
            with self.subTest(seed=seed):
                self.setUp()
                self.compare(random.Random(seed))

    def compare(self, chance):
        """Two branches change their own folders between two steps that change any."""
        paths = [f"{folder}/{name}" for folder in "ab" for name in "xyz"]
        self.write(dict.fromkeys(chance.sample(paths, 4), "old\n"))
        steps = {}
        for name, needs in {"first": "", "a1": "first", "b1": "first", "a2": "a1", "last": "a2 b1"}.items():
            own = [path for path in paths if name[0] in (path[0], "f", "l")]
            changes = [f"echo {name} > ", f"echo {name} >> ", "rm -f "]
            script = "; ".join(chance.choice(changes) + path for path in chance.sample(own, 2))
            steps[name] = step(f"mkdir -p a b; {script}", *needs.split())
        steps["show"] = step(SHOW, "last")
        hand = shutil.copytree(self.project, self.project.with_suffix(".hand"))
        printed = [subprocess.check_output(it["command"], cwd=hand, text=True) for it in steps.values()]
        self.pipeline(steps)
        self.assertEqual(self.log("show"), printed[-1])

    def test_two_contents_from_parallel_jobs_end_the_step_before_its_command(self):
        steps = {
            "a": step("echo a | tee log > a; echo 1 > same"),
            "b": step("echo b | tee log > b; echo 1 > same"),
            "parts": step("echo $FNODE_ARRAY_INDEX > part", array="1-2"),
            "both": step("echo started", "a", "b"),
            "all": step("echo started", "parts"),
            "limited": step("cat *[!l]", "a", "b", files=["!/log"]),
        }
        reasons = {it["name"]: it["reason"] for it in self.pipeline(steps, code=1)["steps"]}
        self.assertRegex(reasons["both"], r"p\.[ab] and p\.[ab] have left different versions of log")
        self.assertIn("several jobs of p.parts", reasons["all"])
        self.assertEqual(self.log("limited"), "a\nb\n1\n")

    def test_files_may_name_the_output_of_an_earlier_step_and_must_match_one(self):
        steps = {
            "make": step("echo 1 > rows.csv; echo 2 > junk"),
            "read": step("ls", "make", files=["*.csv"]),
            "slip": step("echo started", "make", files=["row.csv"]),
        }
        reasons = {it["name"]: it["reason"] for it in self.pipeline(steps, code=1)["steps"]}
        self.assertEqual(self.log("read"), "rows.csv\n")
        self.assertIn("row.csv in `files` matches no", reasons["slip"])

    def test_an_input_leaves_no_outdated_file_and_another_directory_is_not_changed(self):
        self.write({"rows": "old\n", "other/rows": "other\n"})
        steps = {
            "make": step("echo new | tee rows > more"),
            "read": step("cat rows; test ! -e more", inputs="make"),
            "apart": step("cat rows; ls", "make", dir="other"),
        }
        self.pipeline(steps)
        self.assertEqual([self.log("read"), self.log("apart")], ["new\n", "other\nrows\n"])

    def test_a_step_is_reused_only_with_equal_files_of_the_steps_before_it(self):
        for word, reused in ("one", ""), ("one", "make wait read"), ("two", ""), ("one ", "wait read"):
            steps = {"make": step(f"echo {word} > rows"), "wait": step("true", "make")}
            steps["read"] = step("cat rows", "wait")
            self.write({"code": "", ".fnodeignore": "p.yaml"})
            if word == "one" and reused:
                forecast = self.pipeline(steps, "--dry-run", cache=True)
                self.assertEqual(json.dumps(forecast).count('"reuse"'), 3, forecast)
            done = self.pipeline(steps, cache=True)["steps"]
            self.assertEqual([it["name"] for it in done if it["job"].get("reused_from")], reused.split())
            self.assertEqual(self.log("read").split()[-1], word.strip())

    def test_a_retry_and_a_sweep_get_the_files_of_the_steps_that_are_kept(self):
        grid = {"command": ["sh", "-c", "cp rows trial-$0", "${x}"], "method": "grid"}
        self.write({"grid.yaml": json.dumps({**grid, "parameters": {"x": {"values": [1, 2]}}})})
        steps = {
            "make": step("echo new > rows"),
            "grid": {"sweep": "grid.yaml", "needs": "make", "cpus": 0.1},
            "read": step(f"test -e {self.flag}; cat rows trial-*", "grid"),
        }
        self.pipeline(steps, code=1)
        self.flag.touch()
        self.fnode("pipeline", "retry", "p", "--wait")
        self.assertEqual(self.log("read"), "new\n" * 3)

    def test_the_metrics_and_the_model_of_an_earlier_step_stay_its_own(self):
        steps = {
            "train": step("printf 'step,loss\\n1,0.5\\n2,0.25\\n' > metrics.csv; seq 500 > model"),
            "wait": step("true", "train"),
            "publish": step("$FNODE_BIN model add net model", "wait"),
        }
        jobs = {it["name"]: it["job"]["id"] for it in self.pipeline(steps)["steps"]}
        self.assertEqual([name for name, job in jobs.items() if "0.25" in self.fnode("show", job).stdout], ["train"])
        self.assertIn(jobs["train"], self.fnode("--json", "model", "show", "net").stdout)
        self.assertNotIn("CHOICES", self.fnode("--json", "show", jobs["wait"]).stdout)

    def test_the_fetches_of_the_steps_leave_a_file_that_one_removes_and_the_next_writes(self):
        self.write({"model": "old\n"})
        self.pipeline({"clean": step("rm model"), "fit": step("echo new > model", "clean")})
        for name in "clean", "fit":
            self.fnode("job", "get", f"p.{name}", "--to", ".")
        self.assertEqual({path.name: path.read_text() for path in self.project.glob("model*")}, {"model": "new\n"})

    def test_a_declared_path_that_stays_old_is_a_failure_of_the_fetch(self):
        steps = {"good": step("touch good", writes="good"), "bad": step("false", writes="bad")}
        self.pipeline(steps, code=1)
        self.assertIn("bad is not updated", self.fnode("pipeline", "get", "p", code=1).stderr)
