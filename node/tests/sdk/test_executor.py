"""`foundations.Executor` on real nodes. The tests need the program fnode, like `test_projects`.

``with_executors.py`` has the tests that need other packages, such as cloudpickle.
"""

import concurrent.futures
import functools
import json
import os
import signal
import subprocess
import sys
import threading
import time
from unittest import mock

import pytest

from node.sdk.tests import support
from node.tests.sdk.executor_cases import Lab, Scripts  # noqa: F401
from testing.lab import until

import foundations
from foundations import _client
from foundations._executor import arguments, outcome


def result(future):
    return future.result(support.TIMEOUT_S)


@pytest.mark.thorough
class Calls(Lab):
    @pytest.mark.gate
    def test_calls_run_warm_on_all_nodes_and_fail_with_their_traceback(self):
        with foundations.Executor(cpus=1, memory="64MiB", env={"SEED": 7}) as pool:
            self.assertIsInstance(pool, concurrent.futures.Executor)
            met = sorted(pool.map(self.calls.meet, [self.place] * 2, range(2), timeout=support.TIMEOUT_S))
            self.assertEqual(met, [("one", "1", "7"), ("two", "1", "7")])
            self.assertEqual(result(pool.submit(dict, fn=1, self=2)), {"fn": 1, "self": 2})
            failed = pool.submit(self.calls.fail, "rate")
            with self.assertRaisesRegex(KeyError, "rate") as caught:
                result(failed)
            self.assertRegex(str(caught.exception.__cause__), r'(?s)calls.py", line \d+, in fail.*KeyError')
            job = _client.default().job(failed.job_id)
            self.assertEqual((job["state"], job["memory_bytes"]), ("failed", 64 << 20))
            self.assertEqual(list(pool.map(pow, range(1000), [2] * 2000)), [x * x for x in range(1000)])
            self.assertEqual(next(iter(_client.default().request("GET", "/jobs")["jobs"]))["array"]["total"], 32)
        with self.assertRaisesRegex(RuntimeError, "after shutdown"):
            pool.submit(abs, 1)

    def test_no_call_continues_the_checkpoint_of_another(self):
        command = "echo step >> outputs/steps; cat outputs/steps"
        with foundations.Executor(cpus=0.5, checkpoint="outputs") as pool:
            self.assertEqual(list(pool.map(subprocess.getoutput, [command] * 40)), ["step"] * 40)

    def test_calls_of_one_job_do_not_see_each_other_s_changes(self):
        pool, pop = self.executor(), list.pop
        for size in (3, 5000):
            values = list(range(size))
            self.assertEqual(list(pool.map(pop, [values] * 4, chunksize=4)), [size - 1] * 4)
            self.assertEqual(list(pool.map(functools.partial(pop, values), [0] * 4, chunksize=4)), [0] * 4)

    def test_a_call_on_several_nodes_has_the_result_of_rank_0_unless_another_fails(self):
        pool = self.executor(nodes=2, processes=1, separate_directories=True)
        self.assertEqual(list(pool.map(os.getenv, ["RANK", "WORLD_SIZE"])), ["0", "2"])
        failed = pool.submit(eval, "1 / (1 - int(__import__('os').environ['RANK']))")
        self.assertRaises(foundations.RemoteException, result, failed)

    def test_calls_keep_the_pythonpath_of_their_node(self):
        site = self.lab.disk("three") / "site"
        self.write(site / "of_node.py", "VALUE = 7")
        self.lab.start("three", config=f'env = {{ PYTHONPATH = "{site}" }}')
        self.lab.meet()
        call = eval, "__import__('of_node').VALUE, __import__('calls').__name__"
        self.assertEqual(result(self.executor(node="three").submit(*call)), (7, "calls"))

    def test_every_other_end_of_a_call_is_an_exception(self):
        pool = self.executor()
        for call, kind, text in (
            ((self.calls.fail, "odd"), foundations.RemoteException, "Odd: ab"),
            ((self.calls.die, "quietly"), foundations.RemoteException, "without a result.*fnode logs"),
            ((self.calls.die, "by a signal"), foundations.RemoteException, "SIGKILL"),
            ((sys.exit, 3), SystemExit, "3"),
            ((threading.Lock,), foundations.RemoteException, "result cannot be sent back"),
            ((len, (x for x in ())), foundations.SubmissionError, "cannot be sent"),
        ):
            error = pool.submit(*call).exception(support.TIMEOUT_S)
            self.assertIsInstance(error, kind)
            self.assertRegex(str(error), text)
            if call[0] is self.calls.die:
                self.assertIn("last words", str(error.__cause__))
        results = pool.map(int, ["1", "2", "x", "4"], chunksize=4)
        self.assertEqual((next(results), next(results)), (1, 2))
        self.assertRaisesRegex(ValueError, "'x'", next, results)
        self.assertEqual(list(pool.map(abs, [])), [])
        endless = pool.map(abs, iter(lambda: -1, None), buffersize=2)
        self.assertEqual([next(endless) for _ in range(3)], [1, 1, 1])
        endless.close()
        slow = self.executor(timeout=1).submit(time.sleep, 60)
        self.assertRegex(str(slow.exception(support.TIMEOUT_S)), "time")
        with self.assertRaises(concurrent.futures.TimeoutError):
            next(pool.map(time.sleep, [60], timeout=0.1))

    def test_bad_options_are_refused_at_once(self):
        for options, kind, text in (
            ({"max_workers": 0}, ValueError, "greater than 0"),
            ({"gpu": 1}, TypeError, "did you mean 'gpus'"),
            ({"memory": "much"}, foundations.ConfigurationError, "--memory: not a size"),
            ({"array": "1-3"}, foundations.ConfigurationError, "use map"),
        ):
            with self.assertRaisesRegex(kind, text):
                foundations.Executor(**options)
        refused = self.executor(node="nowhere").submit(abs, 1).exception(support.TIMEOUT_S)
        self.assertIsInstance(refused, foundations.SubmissionError)
        with self.printed() as lines:
            waiting = self.executor(gpus=1).submit(abs, 1)
            until(lambda: any("does not fit" in text for text in foundations._console._printed))
        self.assertTrue(waiting.cancel(), lines)

    def test_waiting_calls_are_cancelled_and_running_ones_are_terminated(self):
        pool = self.executor(node="one")
        running = pool.submit(self.calls.hold, self.place, "running")
        until(running.running)
        waiting = [pool.submit(self.calls.hold, self.place, "waiting") for _ in range(3)]
        until(lambda: all(future.job_id for future in waiting))
        self.assertEqual((running.cancel(), waiting[1].cancel()), (False, True))
        self.assertEqual(concurrent.futures.wait(waiting, 0).done, {waiting[1]})
        until(lambda: len(list(_client.default().jobs(state="stopped"))) == 1)
        pool.shutdown(wait=False, cancel_futures=True)
        self.assertEqual([future.cancelled() for future in (running, *waiting)], [False, True, True, True])
        until(lambda: len(list(_client.default().jobs(state="stopped"))) == 3)
        pool.terminate_workers()
        self.assertRaisesRegex(foundations.RemoteException, "stopped", result, running)
        until(lambda: self.state(running) == "stopped")
        self.assertEqual(self.noted("waiting"), [])

    def test_many_cancelled_calls_need_few_requests(self):
        stop = self.enter(mock.patch.object(_client.Client, "stop", autospec=True, side_effect=_client.Client.stop))
        pool = self.executor()
        with self.assertRaises(concurrent.futures.TimeoutError):
            results = pool.map(time.sleep, [60] * 1000, chunksize=1, timeout=0)
            until(lambda: _client.default().request("GET", "/jobs")["jobs"])
            next(results)
        pool.terminate_workers()
        until(lambda: not list(_client.default().jobs(state="unfinished")))
        self.assertLess(stop.call_count, 100)

    def test_max_workers_limits_the_jobs(self):
        pool = self.executor(1)
        first, second = (pool.submit(self.calls.hold, self.place, "held") for _ in range(2))
        until(first.running)
        self.assertIsNone(second.job_id)
        self.write(self.shared("go"), "")
        self.assertIn(result(second), self.NODES)

    def test_large_values_travel_once_and_are_removed(self):
        words, pool = [str(number) for number in range(50_000)], self.executor()
        for _ in range(2):
            changed = result(pool.submit(self.calls.change, words, list(words), words))
            self.assertEqual(changed, ("0", "changed", 50_000))
        self.assertEqual([dataset["versions"] for dataset in self.datasets()], [1])
        words[0] = "new"
        self.assertEqual(result(pool.submit(self.calls.change, [0], words, words))[0], "new")
        # A large plan, a large pickle, and a large result.
        noise = [os.urandom(20_000) for _ in range(20)]
        self.assertEqual(list(pool.map(bytes, noise[:4])), noise[:4])
        self.assertEqual(result(pool.submit(tuple, noise)), tuple(noise))
        pool.shutdown()
        self.assertEqual(self.datasets(), [])

    def test_unused_and_abandoned_values_are_removed(self):
        killed = self.executor()
        result(killed.submit(len, "a" * 300_000))
        with mock.patch.multiple(arguments, _ABANDONED_S=-1, _IDLE_S=-1):
            pool = self.executor()
            for letter in "bcb":
                self.assertEqual(result(pool.submit(max, letter * 300_000)), letter)
                until(lambda: not pool._pool._unfinished)
                self.assertEqual([dataset["versions"] for dataset in self.datasets()], [1])


@pytest.mark.thorough
class Faults(Lab):
    def test_a_call_survives_the_loss_of_its_node(self):
        pool = self.executor()
        futures = [pool.submit(self.calls.hold, self.place, "held") for _ in range(2)]
        until(lambda: len(self.noted("held")) == 2)
        self.lab.kill("two")
        self.write(self.shared("go"), "")
        self.assertEqual([future.result(2 * support.TIMEOUT_S) for future in futures], ["one", "one"])

    def test_a_call_runs_again_if_its_result_is_lost(self):
        read, lost = outcome.read, [([], outcome.LostError("lost"))]
        self.write(self.shared("go"), "")
        with mock.patch.object(outcome, "read", lambda *job: lost.pop() if lost else read(*job)):
            self.assertIn(result(self.executor().submit(self.calls.hold, self.place, "held")), self.NODES)
        self.assertEqual(len(self.noted("held")), 2)

    def test_calls_go_on_while_the_own_node_restarts(self):
        future = self.executor(node="two").submit(self.calls.hold, self.place, "held")
        until(future.running)
        with self.printed():
            self.fnode("shutdown")
            self.write(self.shared("go"), "")
            self.lab.restart("one")
            self.assertEqual(result(future), "two")

    def test_ctrl_c_stops_the_jobs(self):
        text = "import calls, foundations\nfoundations.Executor().submit(calls.hold, {!r}, 'held').result()"
        command = [sys.executable, self.write("project/driver.py", text.format(self.place))]
        with subprocess.Popen(command, env=dict(os.environ, PYTHONPATH=support.SDK), stderr=subprocess.PIPE) as script:
            until(lambda: self.noted("held"))
            script.send_signal(signal.SIGINT)
            self.assertIn(b"KeyboardInterrupt", script.communicate(timeout=support.TIMEOUT_S)[1])
        until(lambda: [job["state"] for job in _client.default().jobs()] == ["stopped"])


@pytest.mark.thorough
class OptionsOfSubmit(Lab):
    NODES = ("one",)

    def test_options_arrive_in_the_job(self):
        with self.printed():
            first = foundations.submit(command="true", no_bundle=True, wait=True, project="p", name="first")
            self.assertTrue(first.is_job_complete())
            options = {"cpus": 0.5, "memory": "64MiB", "env": {"A": "b c"}, "node": "one", "after": first}
            options.update(array=range(1, 3), timeout=90.5, retries=2, environment="exact", no_outputs=True)
            job = _client.default().job(foundations.submit(command="true", follow=True, **options).job_name())
            with self.assertRaises(SystemExit) as caught:
                foundations.submit(command=["sh", "-c", "exit 7"], propagate=True)
        self.assertEqual(caught.exception.code, 7)
        self.assertNotIn("bundle", _client.default().job("first"))
        shown = [job[key] for key in "state cpu_milli memory_bytes nodes indices timeout_s retries".split()]
        self.assertEqual(shown, ["completed", 500, 64 << 20, ["one"], "1-2", 91, 2], json.dumps(job))
        self.assertEqual((job["env"]["A"], job["after"][0]["job"]), ("b c", first.job_name()))
