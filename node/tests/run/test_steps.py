"""Pipelines that declare their paths, beside the same commands by hand in a clean checkout."""

import itertools
import json
import os
import pathlib
import random
import shutil
import subprocess
import tempfile

import pytest
from node.tests.run import desk_case
from node.tests.run.desk_case import ROOT, tree
from testing.tiers import IS_THOROUGH

# Like a downloader, it skips what exists. It also writes beside its inputs, as libraries do for their caches.
STEP = """
import hashlib, json, os, pathlib, sys
name, out, *sources = sys.argv[1:]
files = sorted(it for top in map(pathlib.Path, sources) for it in (top, *top.rglob("*")) if it.is_file())
count = json.load(open("params.json"))[name]
seen = hashlib.sha256(repr([count, [(it, it.read_text(), it.stat().st_mode) for it in files]]).encode()).hexdigest()
print(name, seen)
os.makedirs(out, exist_ok=True)
for number in range(count):
    if not os.path.exists(f"{out}/{number}"):
        pathlib.Path(out, str(number)).write_text(seen[: 8 * number])
os.chmod(f"{out}/0", 0o750)
os.symlink("0", f"{out}/first")
if "FNODE_STEP" in os.environ and files[0].parts[0] == "made":
    files[0].write_text("overwritten")
"""


class Steps(desk_case.DeskCase):
    def pipeline(self, steps, code=0, **more):
        self.write(
            {"p.yaml": "cache: true\nsteps:\n" + "".join(f"  {name}: {json.dumps(it)}\n" for name, it in steps.items())}
        )
        return self.fnode("--json", "pipeline", "run", "p.yaml", "--wait", code=code, **more)

    def computed(self, steps, **more):
        """Runs a pipeline, and returns the steps that were not reused."""
        return {
            it["name"]
            for it in json.loads(self.pipeline(steps, **more).stdout)["steps"]
            if not it["job"].get("reused_from")
        }

    def test_generated_pipelines_equal_the_run_by_hand_and_repeat_nothing(self):
        for seed in range(int(os.environ.get("HERE_SEEDS", "3"))):
            with self.subTest(seed=seed):
                self.compare(random.Random(seed), [f"s{seed}-{number}" for number in range(5)])

    def compare(self, chance, names):
        sources, params, steps, known = {"step.py": STEP, "raw/a": "", "raw/b": ""}, dict.fromkeys(names, 2), {}, set()
        for name in names:
            reads = chance.sample(["raw/a", "raw/b", *(f"made/{it}{part}" for it in steps for part in ("", "/0"))], 2)
            steps[name] = {"command": ["python3", "step.py", name, f"made/{name}", *reads], "writes": f"made/{name}"}
            steps[name]["files"] = ["step.py", f"params.json:{name}", *reads]
        checkouts = [pathlib.Path(tempfile.mkdtemp(prefix="user", dir=self.lab.base)) for _ in "ab"]
        for turn in range(4):
            sources["params.json"] = json.dumps(params)
            self.setUp()
            self.write(sources)
            seen = {subprocess.check_output(it["command"], cwd=self.project, text=True) for it in steps.values()}
            wanted, self.project = tree(self.project / "made"), checkouts[turn % 2]
            self.write({**sources, f"made/{chance.choice(names)}/{chance.randrange(1, 5)}": "leftover"})
            computed = self.computed(
                dict(chance.sample(sorted(steps.items()), len(steps))), FNODE_USER=["ada", "bob"][turn % 2]
            )
            self.assertEqual(tree(self.project / "made"), wanted)
            self.assertEqual(computed, {line.split()[0] for line in seen - known})
            self.assertIn("leftover", [it.read_text() for it in self.project.glob(".fnode-replaced/*/made/*/[0-9]")])
            if IS_THOROUGH:
                self.assertLessEqual(computed, self.computed_by_dvc(sources, steps))
            known |= seen
            params[chance.choice(names)] = chance.randrange(1, 4)
            sources[chance.choice(["raw/a", "raw/b", "notes"])] = str(turn)

    def computed_by_dvc(self, sources, steps):
        subprocess.run([ROOT / "scripts/test-tools", "dvc"], check=True, capture_output=True)
        dvc, self.project = (
            ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "dvc/bin/dvc",
            self.lab.base / min(steps),
        )
        stages = {name: {"cmd": " ".join(it["command"]), "outs": [it["writes"]]} for name, it in steps.items()}
        for name, stage in stages.items():
            stage.update(deps=["step.py", *steps[name]["command"][4:]], params=[{"params.json": [name]}])
        self.write(
            {
                **sources,
                "dvc.yaml": json.dumps({"stages": stages}),
                ".dvc/config": "[core]\nno_scm=true\ncheck_update=false",
            }
        )
        variables = {"DVC_NO_ANALYTICS": "1", "DVC_SITE_CACHE_DIR": self.lab.base / "site", "PYTHONPATH": None}
        done = self.lab.execute([str(dvc), "repro"], variables, cwd=self.project)
        self.assertEqual(done.returncode, 0, done.stderr)
        return {name for name in steps if f"Running stage '{name}'" in done.stdout}

    @pytest.mark.thorough
    def test_each_item_has_its_own_chain(self):
        items, steps = list("abcdefghi"), {}
        self.write({f"0/{item}": item for item in items})
        for at in range(5):
            source, made = f"{at}/${{item}}", f"{at + 1}/${{item}}"
            steps[f"s{at}"] = {"foreach": items, "command": ["cp", source, made], "files": source, "writes": made}
        self.assertEqual(len(self.computed(steps)), 45)
        self.write({"0/c": "C"})
        self.assertEqual(self.computed(steps), {f"s{at}-c" for at in range(5)})
        self.assertEqual("".join(self.read(f"5/{item}") for item in items), "abCdefghi")

    def test_a_later_step_reads_its_part_of_a_matrix(self):
        fit = {"matrix": {"m": ["x", "y"], "seed": [1, 2]}, "command": ["sh", "-c", "echo ${m}${seed} > score"]}
        table = {
            "matrix": {"m": ["x", "y"]},
            "command": ["sh", "-c", "cat inputs/fit/*/score > ${m}"],
            "writes": "${m}",
        }
        self.pipeline({"fit": fit, "table": {**table, "inputs": "fit"}})
        self.assertEqual([self.read("x"), self.read("y")], ["x1\nx2\n", "y1\ny2\n"])

    def test_links_to_an_input_survive_into_the_next_step(self):
        scripts = {"a": "echo image > a", "b": "mkdir b; ln -s $(realpath a ) b/link", "c": "cat b/link > c"}
        self.pipeline({name: {"command": ["sh", "-c", script], "writes": name} for name, script in scripts.items()})
        self.assertEqual([self.read("b/link"), self.read("c")], ["image\n"] * 2)

    def test_a_link_in_a_named_input_leads_to_the_same_input_of_the_reader(self):
        steps = {
            "a": {"command": ["sh", "-c", "echo image > a"]},
            "b": {"command": ["sh", "-c", "ln -s $PWD/inputs/a/a link"], "inputs": "a"},
        }
        reader = {"command": "cp inputs/b/link c", "writes": "c"}
        self.pipeline({**steps, "c": {**reader, "inputs": ["a", "b"]}})
        self.assertEqual(self.read("c"), "image\n")
        self.pipeline({**steps, "c": {**reader, "inputs": "b"}}, code=1)
        self.assertIn("leads to inputs/a/a, which this job does not get", self.fnode("logs", "p.c").stdout)

    def test_a_step_reads_all_trials_of_a_grid_and_an_array_comes_back(self):
        self.write(
            {
                "grid.yaml": "command: [sh, -c, 'echo $0 > score', '${x}']\nmethod: grid\nparameters: {x: {values: [4, 5, 6]}}"
            }
        )
        table = {
            "command": ["sh", "-c", "cat inputs/fit/*/score inputs/fit/*.json | tr -dc 0-9 > table"],
            "inputs": "fit/*",
            "writes": "table",
        }
        parts = {
            "command": ["sh", "-c", "mkdir parts; cp table parts/$FNODE_ARRAY_INDEX"],
            "array": "1-2",
            "writes": "parts",
        }
        self.pipeline({"fit": {"sweep": "grid.yaml"}, "table": table, "parts": parts})
        self.assertEqual([self.read("parts/1"), self.read("parts/2")], ["456456"] * 2)

    @pytest.mark.thorough
    def test_the_shapes_of_public_pipelines_run_with_unchanged_commands(self):
        """After iterative/example-get-started and its -experiments, BlueBrain/Search, and mikropml-snakemake-workflow."""

        def step(reads, writes, key="", **more):
            script = f"find {reads} -type f | sort | xargs cksum > {writes}"
            return {
                "command": ["sh", "-c", script],
                "files": [*reads.split(), *([f"params.yaml:{key}"] * bool(key))],
                "writes": writes,
                **more,
            }

        items, cells = {"foreach": ["x", "y"]}, {"matrix": {"item": ["x", "y"], "seed": [1, 2]}}
        script = {
            "command": "sh train.sh",
            "files": ["train.sh", "out/split"],
            "writes": ["out/models", "out/metrics.json"],
        }
        for shape in [
            [
                step("raw", "out/prepared", "x"),
                step("out/prepared", "out/features", "y.rate"),
                step("out/features", "out/model"),
            ],
            [
                step("raw", "out/split", "x"),
                script,
                step("out/models/last", "out/packed"),
                step("out/models out/split", "out/eval"),
            ],
            [
                step("raw/${item}", "out/a/${item}", "${item}", **items),
                step("out/a/${item}", "out/b/${item}", **items),
                step("out/b", "out/all"),
            ],
            [
                step("raw", "out/pre"),
                step("out/pre", "out/a/${item}-${seed}", **cells),
                step("out/a/${item}-*", "out/b/${item}", **items),
            ],
        ]:
            self.setUp()
            self.write({"raw/x": "1", "raw/y": "2", "params.yaml": "x: 1\ny: {rate: 2}"})
            self.write(
                {
                    "train.sh": "mkdir out/models; cp out/split out/models/1; cp out/split out/models/last; echo {} > out/metrics.json"
                }
            )
            hand = shutil.copytree(self.project, self.project.with_suffix(".hand"))
            for it, item, seed in itertools.product(shape, "xy", "12"):
                line = it["command"] if it is script else f"mkdir -p $(dirname {it['writes']}); {it['command'][2]}"
                subprocess.run(
                    ["sh", "-c", f"item={item} seed={seed}; {line}"], cwd=hand, check=True, capture_output=True
                )
            self.pipeline({f"s{at}": it for at, it in enumerate(shape)})
            self.assertEqual(tree(self.project / "out"), tree(hand / "out"))

    def test_a_service_counts_by_its_revision(self):
        self.write(
            {
                "server/answer": "old",
                "p/ask.py": "import os, urllib.request as web\n"
                "print(web.urlopen(os.environ['FNODE_OPENAI_URL'][:-3] + '/services/words/answer').read())",
            }
        )
        self.fnode(
            "service",
            "start",
            "words",
            "server",
            "--cpus",
            "0.1",
            "--",
            *"python3 -m http.server -b 127.0.0.1 $PORT".split(),
        )
        self.addCleanup(self.fnode, "service", "stop", "words")
        for is_reused, answer in (False, "old"), (True, "old"), (False, "new"):
            if answer == "new":
                self.write({"server/answer": answer})
                self.fnode("service", "update", "words", "server")
            self.assertIn(
                f"b'{answer}'",
                self.fnode("submit", "--cache", "--name", "ask", "--follow", "--", "python3", "ask.py", cwd="p").stdout,
            )
            self.assertEqual("reused_from" in json.loads(self.fnode("--json", "job", "show", "ask").stdout), is_reused)

    def test_a_pattern_waits_for_its_writers_and_the_result_of_a_removed_item_is_left_out(self):
        def steps(*items):
            each = {"foreach": items, "command": ["sh", "-c", "date +%N > o/${item}.txt"], "writes": "o/${item}.txt"}
            return {"join": {"command": ["sh", "-c", "cat o/*.txt > all"], "writes": "all"}, "each": each}

        self.assertNotIn("warning", self.pipeline(steps("x", "y")).stderr)
        first = self.read("all")
        self.fnode("pipeline", "retry", "p", "--from", "each-x", "--wait")
        self.assertEqual(self.read("all"), self.read("o/x.txt") + self.read("o/y.txt"))
        self.assertNotEqual(self.read("all"), first)
        self.write({"o/z.txt": "by hand\n"})
        self.assertNotIn("warning", self.pipeline(steps("x")).stderr)
        self.assertEqual(self.read("all"), self.read("o/x.txt") + "by hand\n")

    def test_a_pattern_selects_in_a_written_directory_or_says_that_it_does_not(self):
        self.write({"own.csv": ""})
        made = {"command": ["sh", "-c", "mkdir data; touch data/a.csv data/log"], "writes": "data"}
        reader = {"command": ["sh", "-c", "echo */* > list"], "writes": "list"}
        self.pipeline({"made": made, "reader": {**reader, "files": "data/*.csv"}})
        self.assertEqual(self.read("list"), "data/a.csv\n")
        self.assertIn("nothing in data", self.pipeline({"made": made, "reader": {**reader, "files": "*.csv"}}).stderr)

    def test_a_wrong_declaration_is_refused_with_its_line(self):
        self.write({"params.toml": "a = 1"})
        for keys, cause in [
            ({"writes": "out/part"}, "writes out too"),
            ({"writes": "back", "files": "out"}, "wait for each other"),
            ({"files": "params.toml:b"}, "has no key b"),
            ({"writes": "../out"}, "not below"),
            ({"matrix": {name: list(range(11)) for name in "abc"}}, "1000 steps"),
        ]:
            done = self.pipeline(
                {"one": {"command": "echo back", "writes": "out"}, "two": {"command": "true", **keys}}, code=2
            )
            self.assertRegex(done.stdout + done.stderr, f"p.yaml:[34]: .*{cause}")

    def test_a_job_fails_without_its_declared_path_and_the_old_one_stays(self):
        self.write({"model": "old", "code": ""})
        done = self.sh("ls", "--writes", "model", code=1)
        self.assertEqual((done.stdout, self.read("model")), ("code\n", "old"))
        self.assertIn("has not written model", done.stderr)

    def test_files_are_chosen_before_the_upload(self):
        self.write({"train.py": "import os; print(os.path.exists('.env'))", ".env": "A=1" * 9999})
        done = self.fnode("--json", "submit", "--files", "*.py", "--", "python3", "train.py")
        self.assertLess(json.loads(done.stdout)["sent_bytes"], 100)

    def test_the_name_of_an_array_means_it_with_its_repairs(self):
        self.write({"code": ""})
        # Job 2 succeeds in the second try, and job 3 in the third.
        tries = f"{self.flag}-$FNODE_ARRAY_INDEX"
        script = f"echo >> {tries}; wc -l < {tries} > tries; test $(cat tries) = $FNODE_ARRAY_INDEX"
        self.fnode("submit", "--name", "seeds", "--array", "1-3", "--wait", "--", "sh", "-c", script, code=1)
        self.fnode("job", "rerun", "seeds", "--failed", "--wait", code=1)
        repair = json.loads(self.fnode("job", "show", "seeds", "--json").stdout)["id"]
        self.assertIn("has not completed", self.sh("true", "--input", "seeds", code=2).stderr)
        self.fnode("job", "rerun", "seeds/2", "--wait", "--", "sh", "-c", "echo 2 > tries")
        self.assertIn("has not completed", self.sh("true", "--input", "seeds", code=2).stderr)
        self.fnode("job", "rerun", repair, "--failed", "--wait")
        done = self.sh("cat inputs/seeds/*/tries", "--input", "seeds")
        self.assertEqual(done.stdout, "1\n2\n3\n")
        self.assertNotIn("warning", done.stderr)

    def test_repairs_of_single_jobs_add_up_also_for_the_rerun_of_a_reader(self):
        self.write({"code": ""})
        script = "echo $WORD > word; test $WORD$FNODE_ARRAY_INDEX != old2"
        words = "--name", "parts", "--array", "1-3", "--env=WORD=old", "--wait"
        self.fnode("submit", *words, "--", "sh", "-c", script, code=1)
        reader = "cat inputs/parts/*/word", "--input", "parts"
        self.sh(*reader, "--after", "parts:all_done", "--name", "joiner")
        for index, word in (2, "two"), (3, "three"):
            self.fnode("job", "rerun", f"parts/{index}", f"--env=WORD={word}", "--wait")
        self.assertEqual(self.sh(*reader).stdout, "old\ntwo\nthree\n")
        self.assertEqual(self.fnode("job", "rerun", "joiner", "--follow").stdout, "old\ntwo\nthree\n")

    def test_a_failed_input_is_taken_only_on_request_and_a_rerun_reads_the_repaired_one(self):
        self.write({"code": ""})
        self.sh(
            f"mkdir out; echo half > out/data; test -e {self.flag}; echo whole > out/data", "--name", "prepare", code=1
        )
        shutil.rmtree(self.project / "out")
        reader = "cat out/data", "--input", ".=prepare", "--name", "reader"
        self.assertIn("--after prepare:all_done", self.sh(*reader, code=2).stderr)
        self.assertEqual(self.sh(*reader, "--after", "prepare:all_done").stdout, "half\n")
        self.assertIn("half\n", self.fnode("job", "rerun", "reader", "--follow").stdout)
        self.flag.touch()
        self.fnode("job", "rerun", "prepare", "--wait")
        self.assertEqual(self.fnode("job", "rerun", "reader", "--follow").stdout, "whole\n")
        done = self.sh("echo started", "--input", "prepare:*.csv", code=1)
        self.assertEqual(done.stdout, "")
        self.assertIn('has written nothing that matches "*.csv"', done.stderr)

    def test_a_job_after_a_pipeline_tells_a_failed_step_from_a_skipped_one(self):
        train = {"command": ["python3", "-c", "import foundations; foundations.log_metric('score', 1)"]}
        for condition, code in ("train.score > 0", 1), ("train.score < 0", 0):
            done = self.pipeline({"train": train, "publish": {"command": "false", "if": condition}}, code=code)
            self.fnode("submit", "--wait", "--after", json.loads(done.stdout)["id"], "--", "true", code=code)
