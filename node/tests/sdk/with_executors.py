"""The executor with the real cloudpickle, Jupyter, joblib, scikit-learn, Hydra and submitit, on real nodes.

The name keeps the module from the Python that runs the other tests. `scripts/test-tools executors` has the packages.
"""

import glob
import json
import os
import subprocess
import sys
from unittest import mock

from node.tests.sdk import executor_cases
from node.tests.sdk import function_cases
from node.sdk.tests import support
from testing.lab import until

from foundations import _client


class Lab(executor_cases.Lab):
    HAS_CLOUDPICKLE = True

    def jobs(self, **filters):
        """The jobs that were submitted, without that of the script."""
        return [job for job in _client.default().jobs(**filters) if "foundations._executor" in job["command"]]


class Scripts(executor_cases.Scripts):
    HAS_CLOUDPICKLE = True

    def test_a_notebook_sends_its_functions_arrays_and_cached_functions(self):
        cells = [
            "import foundations, numpy\npool = foundations.Executor()\nfactor = 2",
            "class Result:\n    pass\ndef scaled(rows):\n    rows *= factor\n    made = Result()\n"
            "    made.total = int(rows.sum())\n    return made",
            "rows = numpy.ones((1000, 101))[:, 1:]\nmade = list(pool.map(scaled, [rows] * 2))\n"
            "assert [(type(it), it.total) for it in made] == [(Result, 200_000)] * 2 and rows.sum() == 100_000",
            "factor = 3\nassert pool.submit(lambda: factor).result() == 3",
            "@foundations.cache\ndef slow(x):\n    print('computed')\n    return x * factor",
            "def run():\n    future = pool.submit(slow, 2)\n"
            "    return future.result(), foundations.Deployment(future.job_id).get_job_logs().split()",
            "ran = [run(), run()]\nassert ran == [(6, ['computed']), (6, [])], ran",
            "factor = 4\nslow(2)\nfoundations._cache.storage.writer.flush()\nassert run() == (8, [])",
            "def fail():\n    return 1 / 0",
            "assert 'return 1 / 0' in str(pool.submit(fail).exception().__cause__)",
        ]
        cell = {"cell_type": "code", "metadata": {}, "outputs": [], "execution_count": None}
        notebook = {"cells": [dict(cell, source=text) for text in cells], "nbformat": 4, "nbformat_minor": 4}
        notebook["metadata"] = {"kernelspec": {"name": "python3", "display_name": "Python 3"}}
        self.write("project/book.ipynb", json.dumps(notebook))
        self.check("import nbclient, nbformat\nnbclient.execute(nbformat.read('book.ipynb', as_version=4))")


class AllEntrances(function_cases.Programs):
    def test_it_does_not_matter_who_has_cloudpickle(self):
        self.compare(["main function"], ["executor", "sweep", "stage", "optuna"], ["nobody", "caller", "job"])

    def test_the_adapters_follow_the_same_rule(self):
        self.compare(function_cases.KINDS, ["optuna", "joblib", "submitit"])

    def test_joblib_brings_back_the_files_of_its_calls(self):
        script = """
            import foundations.joblib, joblib, pathlib
            with joblib.parallel_config("fnode"):
                joblib.Parallel(2)([joblib.delayed(pathlib.Path("a.out").write_text)("a")])
            print(pathlib.Path("a.out").read_text())
        """
        self.assertEqual(self.run_text(script)[0], ["a"])

    def test_a_global_memmap_that_is_open_for_writing_is_refused(self):
        script = """
            import foundations, numpy
            table = numpy.memmap("../table", dtype="f8", mode="w+", shape=(3,))
            def fill(at): table[at] = 1
            print(foundations.Executor().submit(fill, 0).exception())
        """
        self.assertIn("a copy of the global memmap `table`", self.run_text(script)[0][0])

    def test_numpy_draws_other_numbers_in_each_call(self):
        script = """
            import foundations, numpy
            from numpy.random import rand
            numpy.random.seed(0)
            new, old = numpy.random.default_rng(), numpy.random.RandomState(1)
            def draw(_): return rand(), new.random(), old.rand()
            drawn = list(foundations.Executor().map(draw, range(3)))
            print(drawn[0] == draw(0), len({*numpy.ravel(drawn)}))
        """
        self.assertEqual(self.run_text(script)[0], ["True 9"])


class Joblib(Lab):
    def test_mapped_arrays_and_options_work_as_with_its_own_processes(self):
        script = """
            import foundations.joblib, joblib, numpy, os
            def start(value): os.environ["START"] = value
            def fill(whole, row, at):
                whole[at, 0], row[1] = at + int(os.environ["START"]), int(os.environ["OMP_NUM_THREADS"])
            for backend in ("loky", "fnode"):
                out = numpy.memmap("../" + backend, dtype="f8", mode="w+", shape=(3, 20_000))
                out[:] = numpy.nan
                with joblib.parallel_config(backend, inner_max_num_threads=3, initializer=start, initargs=["5"]):
                    joblib.Parallel(2)(joblib.delayed(fill)(out, numpy.asarray(out)[at], at) for at in range(3))
                print(out[:, :2].tolist())
        """
        self.assertEqual(self.check(script), ["[[5.0, 3.0], [6.0, 3.0], [7.0, 3.0]]"] * 2)

    def test_a_grid_search_uses_the_lab_and_sends_its_array_once(self):
        script = """
            import atexit, foundations.joblib, joblib, numpy
            from foundations import _client
            from sklearn.linear_model import Ridge
            from sklearn.model_selection import GridSearchCV

            data = numpy.random.default_rng(0).normal(size=(4000, 101))
            X, y = data[:, 1:], data[:, 0] + data[:, 1]
            sizes = []
            atexit.register(lambda: print(sum(sizes) // X.nbytes))

            def scores(n_jobs):
                search = GridSearchCV(Ridge(), {"alpha": [0.1, 1, 100, 1000]}, cv=3, n_jobs=n_jobs).fit(X, y)
                return search.cv_results_["mean_test_score"]

            class Counting(_client.SocketTransport):
                def send(self, method, path, *more):
                    if method == "DELETE":
                        sizes.append(_client.Client().request("GET", path)["version"]["total_bytes"])
                    return super().send(method, path, *more)

            _client.replace_transport(Counting())
            with joblib.parallel_config(backend="fnode", memory="1GiB"):
                print(joblib.effective_n_jobs(-1))
                numpy.testing.assert_allclose(scores(-1), scores(1))
        """
        self.assertEqual(self.check(script), ["2", "1"])
        self.assertEqual({job["node"]["name"] for job in self.jobs(all="true")}, set(self.NODES))
        self.assertEqual((self.jobs(), self.datasets()), ([], []))

    def test_an_exception_stops_the_other_calls_and_the_backend_stays_usable(self):
        script = """
            import calls, foundations.joblib, os
            from joblib import Parallel, delayed

            with Parallel(n_jobs=2, backend="fnode") as parallel:
                try:
                    parallel([delayed(calls.hold)(place, "held"), delayed(calls.fail)("rate")])
                except KeyError as error:
                    print("in fail" in str(error.__cause__))
                print(parallel(delayed(lambda x: x * x)(x) for x in range(200)) == [x * x for x in range(200)])
            squares = Parallel(n_jobs=-1, backend="fnode", return_as="generator")(delayed(pow)(x, 2) for x in range(3))
            print(list(squares))
        """
        self.assertEqual(self.check(script), ["True", "True", "[0, 1, 4]"])
        until(lambda: sorted(job["state"] for job in self.jobs()) == ["failed", "stopped"])


APP = """
import logging, os, pathlib
import hydra
from hydra.core.hydra_config import HydraConfig
from omegaconf import OmegaConf

OmegaConf.register_new_resolver("twice", lambda x: 2 * x)

@hydra.main(config_path="conf", config_name="config", version_base=None)
def main(config):
    data = open(hydra.utils.to_absolute_path("data.txt")).read()
    assert hydra.utils.get_original_cwd() == os.environ["FNODE_JOB_DIR"]
    logging.getLogger().info("rate %s", config.rate)
    folder = pathlib.Path(HydraConfig.get().runtime.output_dir)
    (folder / "model.txt").write_text(f"{data} {config.model.size} {config.double} {os.environ['FNODE_JOB_CPUS']}")
    return 1 / config.rate

if __name__ == "__main__":
    main()
"""


class Hydra(Lab):
    def multirun(self, *overrides, has_cloudpickle=True):
        self.write("project/app.py", APP)
        self.write("project/data.txt", "data")
        self.write("project/conf/config.yaml", "defaults: [{model: small}, _self_]\nrate: 1\ndouble: ${twice:${rate}}")
        self.write("project/conf/model/small.yaml", "size: 1")
        self.write("project/conf/model/large.yaml", "size: 9")
        if not has_cloudpickle:
            self.write("project/cloudpickle.py", "raise ImportError")
        command = [sys.executable, "app.py", "--multirun", "hydra/launcher=fnode", *overrides]
        environment = dict(os.environ, PYTHONPATH=support.SDK)
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=2 * support.TIMEOUT_S)

    def models(self):
        return [self.read(path) for path in sorted(glob.glob(self.path("project/multirun/*/*/*/model.txt")))]

    def test_each_combination_is_a_job_whose_outputs_come_back(self):
        options = ("hydra.launcher.cpus=0.5", "+hydra.launcher.retries=1", "hydra.job.chdir=true")
        done = self.multirun("model=small,large", "rate=2,4", *options)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertEqual(self.models(), ["data 1 4 1", "data 1 8 1", "data 9 4 1", "data 9 8 1"])
        self.assertIn("rate 4", self.read(*glob.glob(self.path("project/multirun/*/*/3/app.log"))))
        job = _client.default().job(self.jobs()[-1]["id"], current=True)
        self.assertEqual((job["name"], job["cpu_milli"], job["retries"]), ("app", 500, 1))
        self.assertEqual((job["params"], job["metrics"]["objective"]["last"]), ({"model": "large", "rate": 4}, 0.25))

    def test_overrides_may_interpolate_the_variables_of_the_shell(self):
        with mock.patch.dict(os.environ, KEPT="1", RATE="4"):
            done = self.multirun("rate='${oc.decode:${oc.env:RATE}}'", "+a='${oc.env:KEPT}_${rate}'")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_a_run_that_fails_fails_its_job_and_the_program_also_without_cloudpickle(self):
        done = self.multirun("rate=0,1", has_cloudpickle=False)
        self.assertEqual(done.returncode, 1, done.stdout + done.stderr)
        self.assertRegex(done.stderr, r"(?s)rate=0.*return 1 / config.rate.*ZeroDivisionError")
        self.assertEqual(self.models(), ["data 1 0 1", "data 1 2 1"])
        self.assertEqual([job["state"] for job in self.jobs()], ["failed", "completed"])


class Submitit(Lab):
    def setUp(self):
        super().setUp()
        # `AutoExecutor` would prefer a Slurm that is installed on this machine.
        without_slurm = [folder for folder in os.get_exec_path() if not os.path.exists(os.path.join(folder, "srun"))]
        self.enter(mock.patch.dict(os.environ, PATH=os.pathsep.join(without_slurm)))

    def test_jobs_arrays_exceptions_logs_and_cancelling(self):
        script = """
            import calls, foundations.submitit, pickle, submitit

            def add(a, b):
                print("adds", a)
                return a + b, submitit.JobEnvironment().job_id

            executor = submitit.AutoExecutor("logs/%j")
            executor.update_parameters(name="sum", timeout_min=5, mem_gb=0.25, cpus_per_task=1, slurm_partition="x")
            executor.update_parameters(fnode_priority=3, fnode_array_parallelism=1)
            jobs = [executor.submit(add, 1, 2), *executor.map_array(add, [3, 5], [4, 6])]
            assert [job.result() for job in jobs] == [(total, job.job_id) for total, job in zip((3, 7, 11), jobs)]
            assert jobs[2].state == "COMPLETED" and "adds 5" in jobs[2].stdout() and jobs[1].submission().args == (3, 4)
            error = executor.submit(calls.fail, "rate").exception()
            assert isinstance(error, submitit.core.utils.FailedJobError) and "in fail" in str(error), error
            held = executor.submit(calls.hold, place, "held")
            calls.wait_for(place, "held")
            held.cancel()
            assert isinstance(held.exception(), submitit.core.utils.UncompletedJobError) and held.state == "CANCELLED"
            with open("job.pkl", "wb") as file:
                pickle.dump(executor.submit(lambda text: calls.hold(place, "left") and len(text), "a" * 500_000), file)
            print(jobs[0].job_id)
        """
        job = _client.default().job(*self.check(script))
        shown = [job[key] for key in ("name", "timeout_s", "memory_bytes", "priority")]
        self.assertEqual(shown, ["sum", 300, 256 << 20, 3])
        # The last job outlives its script.
        self.write(self.shared("go"), "")
        self.assertEqual(self.check("import pickle\nprint(pickle.load(open('job.pkl', 'rb')).result())"), ["500000"])

    def test_parameters_for_slurm_are_translated_or_named(self):
        script = """
            import foundations.submitit, submitit

            executor = submitit.AutoExecutor("logs", cluster="fnode", slurm_python="other")
            executor.update_parameters(slurm_gres="gpu:a100:2,tmp:9", slurm_mem_per_gpu="1G", slurm_setup=["module load x"])
            executor.update_parameters(timeout_min=5, slurm_time="1:00:00", slurm_job_name="my run", tasks_per_node=2)
            executor.update_parameters(slurm_additional_parameters={"cpus-per-task": 3, "begin": "now"})
            print(executor.submit(abs, 1).job_id)
            print(*sorted(it.split()[2] for it in foundations._console._printed if "ignores" in it))
            executor.update_parameters(slurm_gres="fpga:1")
            try:
                executor.submit(abs, 1)
            except foundations.ConfigurationError as error:
                print(error)
            print(*(it for it in foundations._console._printed if "--gres" in it))
        """
        job, named, refused, ignored = self.check(script)
        job = _client.default().job(job)
        shown = [job[key] for key in ("name", "gpus", "gpu_model", "memory_bytes", "timeout_s", "cpu_milli")]
        self.assertEqual(shown, ["my run", 2, "a100", 2 << 30, 3600, 6000])
        self.assertEqual(named, "slurm_begin; slurm_python; slurm_setup;")
        self.assertIn("fpga", refused)
        self.assertIn("ignoring --gres=tmp:9", ignored)

    def test_a_function_continues_from_its_checkpoint_after_a_timeout(self):
        script = """
            import calls, foundations.submitit, os, signal, submitit

            class Training(submitit.helpers.Checkpointable):
                rounds = 0

                def __call__(self, fails):
                    calls.note(place, f"rounds-{fails}")
                    self.rounds += 1
                    if self.rounds == 1:
                        os.kill(os.getpid(), signal.SIGUSR2)
                    return self.rounds / (not fails)

            executor = submitit.AutoExecutor("logs", cluster="fnode", fnode_max_num_timeout=2)
            executor.update_parameters(timeout_min=10)
            good, bad = executor.map_array(Training(), [False, True])
            print(good.result(), "ZeroDivisionError" in str(bad.exception()), bad.state)
        """
        self.assertEqual(self.check(script), ["2.0 True FAILED"])
        self.assertEqual([len(self.noted(f"rounds-{fails}")) for fails in (False, True)], [2, 2])
        self.assertEqual(_client.default().job(self.jobs()[0]["id"])["signal"], {"name": "USR2", "before_s": 90})

    def test_a_function_that_gives_way_to_another_job_continues_from_its_checkpoint(self):
        script = """
            import calls, foundations, foundations.submitit, submitit

            class Training(submitit.helpers.Checkpointable):
                rounds = 0

                def __call__(self):
                    self.rounds += 1
                    if self.rounds == 1:
                        calls.hold(place, "held")
                    return self.rounds

            executor = submitit.AutoExecutor("logs", cluster="fnode")
            executor.update_parameters(fnode_preemptible=True, fnode_node="one")
            job = executor.submit(Training())
            calls.wait_for(place, "held")
            foundations.submit(command="true", node="one")
            print(job.result())
        """
        self.assertEqual(self.check(script), ["2"])

    def test_tasks_run_together_on_several_nodes(self):
        script = """
            import foundations.submitit, os, signal, submitit

            def task(failing):
                own, ranks = submitit.JobEnvironment(), submitit.helpers.TorchDistributedEnvironment()
                assert own.global_rank != failing, "this task fails"
                if failing:
                    signal.pause()
                return own.global_rank, own.node, own.local_rank, own.num_nodes, ranks.world_size, ranks.master_addr

            executor = submitit.AutoExecutor("logs", cluster="fnode")
            executor.update_parameters(nodes=2, tasks_per_node=2, fnode_cpus=1)
            good, bad = executor.map_array(task, [None, 3])
            assert good.results() == [(n, n // 2, n % 2, 2, 4, "127.0.0.1") for n in range(4)], good.results()
            print(type(bad.exception()).__name__, "this task fails" in str(bad.exception()))
        """
        self.assertEqual(self.check(script), ["FailedJobError True"])

    def test_submitit_finds_the_entry_points_of_the_wheel(self):
        import tomllib

        with open(os.path.join(support.REPOSITORY, "pyproject.toml"), "rb") as file:
            points = tomllib.load(file)["project"]["entry-points"]["submitit"]
        lines = ["[submitit]", *(f"{name} = {value}" for name, value in points.items())]
        self.write("project/fnode-0.dist-info/entry_points.txt", "\n".join(lines))
        self.write("project/fnode-0.dist-info/METADATA", "Name: fnode\nVersion: 0")
        script = """
            import submitit, sys
            submitit.core.plugins.get_executors()
            print("foundations" in sys.modules)
            print(submitit.AutoExecutor("logs").submit(lambda: submitit.JobEnvironment().cluster).result())
        """
        self.assertEqual(self.check(script), ["False", "fnode"])
