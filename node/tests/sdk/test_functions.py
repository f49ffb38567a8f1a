"""How functions travel to jobs, for all entrances. ``with_executors.py`` adds those that need other packages."""

import os
import subprocess
import textwrap

import pytest

from node.tests.sdk import function_cases
from node.sdk.tests import support

import foundations


@pytest.mark.thorough
class Functions(function_cases.Programs):
    maxDiff = None

    @pytest.mark.gate
    def test_a_call_sees_what_it_sees_by_hand(self):
        self.compare(function_cases.KINDS[:1], ["executor", "sweep", "stage"], ["both"])

    def test_also_in_other_kinds_of_programs(self):
        self.compare(function_cases.KINDS[1:], ["executor", "sweep", "stage"], ["both"])

    def test_calls_draw_other_numbers_and_a_seed_repeats_them(self):
        script = """
            import foundations, random, sys
            from random import random as imported
            unseeded, seeded = random.Random(), random.Random(1)
            def main():
                random.seed(2)
                captured = random.Random(3)
                draw = lambda _: (unseeded.random(), seeded.random(), imported(), captured.random())
                with foundations.Executor() as pool:
                    drawn = [*pool.map(draw, range(4), chunksize=2), pool.submit(draw, 0).result()]
                    given = set(pool.map(random.Random.random, [captured] * 2))
                assert drawn[0] == draw(0) and given == {drawn[0][3]}, drawn
                assert [len(set(column)) for column in zip(*drawn)] == [5] * 4, drawn
                print([row[1:] for row in drawn])
            main()
        """
        self.assertEqual(self.run_text(script)[0], self.run_text(script)[0])

    def test_what_describes_the_job_is_its_own_and_work_is_not_repeated(self):
        script = """
            import foundations, os, sys
            PID, GIVEN, TOKEN = os.getpid(), os.environ.get("GIVEN"), os.environ.get("MY_TOKEN")
            with open(sys.argv[1], "a") as file:
                file.write("ran")
            local = open(sys.argv[2]).read()
            upper = local.upper()
            def look():
                return PID == os.getpid(), GIVEN, TOKEN, upper
            print(foundations.Executor(env={"GIVEN": "job"}).submit(look).result())
        """
        files = self.shared("runs"), self.write("local.txt", "here")
        lines, _ = self.run_text(script, *files, GIVEN="caller", MY_TOKEN="made-up-token")
        self.assertEqual((lines, self.read(files[0])), (["(True, 'job', 'made-up-token', 'HERE')"], "ran"))

    def test_a_call_has_the_variables_of_the_moment_of_its_submission(self):
        script = """
            import foundations, os
            os.environ["MODE"] = "set-up"
            os.environ["FLAGS"] += " more"
            if __name__ == "__main__":
                look = lambda: [os.getenv(it) for it in ("MODE", "FLAGS", "DB_" + "PASS", "LATE")]
                os.environ.update(MODE="main", **{"DB_" + "PASS": "made-up"})
                pool = foundations.Executor()
                print(pool.submit(look).result())
                os.environ.update(MODE="late", LATE="1")
                print(pool.submit(look).result())
        """
        expected = ["['main', 'one more', 'made-up', None]", "['late', 'one more', 'made-up', '1']"]
        self.assertEqual(self.run_text(script, FLAGS="one")[0], expected)

    def test_each_call_gets_a_large_global_as_it_is_then(self):
        script = """
            import foundations
            def look(): return rows[-1]["n"], last is rows[-1]
            if __name__ == "__main__":
                rows = [{"n": n} for n in range(50_000)]
                last, pool = rows[-1], foundations.Executor()
                for last["n"] in (1, 1, 2, 1):
                    print(*pool.submit(look).result())
        """
        self.assertEqual(self.run_text(script)[0], [f"{n} True" for n in (1, 1, 2, 1)])

    def test_a_call_has_the_modules_and_the_directory_of_its_caller(self):
        for name in ("first", "second", "vendor/first", "vendor/second"):
            self.write(f"project/{name}.py", f"NAME = {name!r}\ndef name(): return {name!r}")
        script = """
            import foundations, os, sys, first
            sys.path.insert(0, os.path.abspath("vendor"))
            import second
            def look(): return first.name(), second.name(), open("first.py").read()
            if __name__ == "__main__":
                pool = foundations.Executor()
                os.chdir("vendor")
                print(look(), pool.submit(look).result(), sep="\\n")
        """
        self.assertEqual(*self.run_text(script)[0])

    def test_an_argument_and_a_global_share_their_parameters(self):
        script = """
            import foundations
            class Parameter: pass
            def train(model): return model[0] is optimizer[0]
            if __name__ == "__main__":
                optimizer, pool = [Parameter()], foundations.Executor()
                print(*pool.map(train, [optimizer[:]] * 2))
                list(pool.map(train, [optimizer[:]] * 2, chunksize=2))
        """
        lines, output = self.run_text(script)
        self.assertEqual(lines, ["True True"])
        self.assertIn("Pass chunksize=1", output)

    def test_what_cannot_travel_is_an_error_at_the_submission(self):
        script = """
            import foundations, sqlite3
            STATE = {}
            def assigned(x): return base
            def changed(x): return STATE
            if __name__ == "__main__":
                base = STATE["base"] = sqlite3.connect(":memory:")
                for f in (assigned, changed):
                    for start in (
                        lambda: foundations.Executor().map(f, [1]),
                        lambda: foundations.sweep(f, {"x": [1]}),
                        lambda: foundations.create_stage(f)(1).run(),
                    ):
                        try:
                            start()
                        except foundations.SubmissionError as error:
                            print(str(error).split("`")[1])
        """
        self.assertEqual(self.run_text(script)[0], ["base"] * 3 + ["STATE"] * 3)
        self.assertEqual(list(foundations._client.default().jobs()), [])

    def test_a_setting_of_a_library_that_stays_behind_is_named(self):
        script = """
            import csv, foundations
            if __name__ == "__main__":
                csv.register_dialect("own")
                foundations.sweep(lambda x: len(csv.list_dialects()), {"x": [1]}, dry_run=True)
        """
        self.assertIn("do not repeat the call of csv.register_dialect", self.run_text(script)[1])

    def test_a_process_that_starts_the_main_module_again_runs_the_same_call(self):
        script = """
            import foundations, os, subprocess, sys
            def train(name):
                import __main__
                if "LOCAL_RANK" not in os.environ:
                    command = [sys.executable, "-m", __main__.__spec__.name, *sys.argv[1:]]
                    subprocess.run(command, env=dict(os.environ, LOCAL_RANK="1"), check=True)
                with open(place, "a") as file:
                    print(name + os.environ.get("LOCAL_RANK", "0"), file=file)
                return 0
            if __name__ == "__main__":
                place = sys.argv[1]
                foundations.Executor().submit(train, "call").result()
                foundations.sweep(train, {"name": ["trial"]}, search="grid").wait()
                foundations.create_stage(train)("stage").run().wait_for_deployment_to_complete()
        """
        self.run_text(script, self.shared("ranks"))
        self.assertEqual(self.read(self.shared("ranks")).split(), "call1 call0 trial1 trial0 stage1 stage0".split())

    def test_resumed_trials_get_corrected_code_and_keep_the_settings(self):
        script = """
            import foundations, os
            from sizes import BATCH
            CONFIG, STEPS = {"epochs": 1, "width": 0}, 10 * BATCH
            def broken(): return 1 / 0
            def train(x):
                return broken() + STEPS + CONFIG["width"] + CONFIG["epochs"] + len(large)
            if __name__ == "__main__":
                CONFIG.update(epochs=5000)
                large = os.urandom(60_000)
                foundations.sweep(lambda x: train(x) + 0.0, {"x": [1]}, search="grid", name="search")
        """
        self.write("project/sizes.py", "BATCH = 0")
        self.run_text(script)
        self.assertRaisesRegex(foundations.RemoteException, "ZeroDivision", foundations.get_sweep("search").wait)
        for old, new in {"broken": "mended", "1 / 0": "2", '"width": 0': '"width": 400', "0.0": "0.5"}.items():
            script = script.replace(old, new)
        self.write("project/driver.py", "# A new line.\n" + textwrap.dedent(script))
        self.write("project/sizes.py", "BATCH = 3")
        self.fnode("sweep", "resume", "search", "--failed", "--fresh", ".")
        self.assertEqual(foundations.get_sweep("search").wait().best.value, 65_432.5)

    def test_calls_fail_if_the_packages_of_the_project_cannot_be_installed(self):
        self.write("project/requirements.txt", "--no-index\nabsent==1\n")
        script = """
            import foundations
            for options in ({}, {"no_env": True}):
                print(type(foundations.Executor(**options).submit(abs, 1).exception()).__name__)
            foundations.sweep(lambda x: x, {"x": [1]}, search="grid", name="search")
        """
        self.assertEqual(self.run_text(script)[0], ["NoResultError", "NoneType"])
        self.assertRaisesRegex(
            foundations.RemoteException, "all trials have failed", foundations.get_sweep("search").wait
        )

    def test_an_initializer_runs_once_in_each_job_and_map_waits_at_a_quota(self):
        user = foundations._client.default().request("GET", "/whoami")["user"]["name"]
        self.fnode("user", "edit", user, "--queued", "2")
        script = """
            import foundations
            LOADED = []
            def load(name): LOADED.append(name)
            def use(x): return x, LOADED
            if __name__ == "__main__":
                with foundations.Executor(initializer=load, initargs=["model"]) as pool:
                    assert list(pool.map(use, range(14), chunksize=2)) == [(x, ["model"]) for x in range(14)]
                print(repr(foundations.Executor(initializer=lambda: 1 / 0).submit(abs, 1).exception()))
        """
        lines, output = self.run_text(script)
        self.assertEqual(lines, ["ZeroDivisionError('division by zero')"])
        self.assertIn("quota", output)

    def test_the_pickles_of_a_release_still_run(self):
        command = ["git", "-C", support.REPOSITORY, "archive", "7bb5898:node/sdk"]
        archive = subprocess.run(command, capture_output=True)
        if archive.returncode:
            self.skipTest("the history of the repository is missing")
        os.mkdir(self.path("release"))
        subprocess.run(["tar", "-xC", self.path("release")], input=archive.stdout, check=True)
        script = """
            import foundations
            class Point:
                x = 2
            def make(): return Point()
            def loss(x): return x + Point.x
            best = foundations.sweep(loss, {"x": [1]}, search="grid").wait().best.value
            def later(x): return x + best
            print(int(foundations.sweep(later, {"x": [1]}, search="grid").wait().best.value))
            job = foundations.create_stage(later)(1).run()
            job.wait_for_deployment_to_complete(log_output=False)
            print(job.get_true_job_status(), type(foundations.Executor().submit(make).result()) is Point)
        """
        self.assertEqual(self.run_text(script, path=self.path("release"))[0], ["4", "completed True"])
