"""Packages of Foundations: routes, streams, batches, limits, and workers that fail."""

import gzip
import json
import os
import signal
import struct

from node.tests.replica.support import DEADLINE_S, MANIFEST, Case, Replica, package, tensor, until

CODE = '''
import os, pathlib, time
import helper

LOADED_BY = os.getpid()

def predict(x: int, factor=2):
    """Multiplies.

    More text."""
    return {"prediction": x * factor * helper.ONE}

def evaluate(name):
    pathlib.Path(name).write_text(str(os.getpid()))

def pid():
    return [os.getpid(), LOADED_BY]

def hold():
    pathlib.Path("held").touch()
    while not os.path.exists("go"):
        time.sleep(0.01)
    return "done"

def rows(xs):
    if "crash" in xs:
        os._exit(3)
    return [[1 / x, len(xs)] for x in xs]

def total(xs):
    return [sum(xs)]

def words(text_input: str, repeat=1):
    try:
        for _ in range(repeat):
            yield from text_input.split()
    finally:
        pathlib.Path("closed").touch()

async def odd():
    return {"nan": float("nan"), "set": {1}}
'''
FILES = {**package(CODE, *"predict evaluate pid hold rows total words odd".split()), "src/helper.py": "ONE = 1"}


def hold(replica):
    """Keeps a worker busy until the file `go` exists."""
    future = replica.later("/hold", {})
    until((replica.work / "held").exists, "the worker is busy")
    return future


class Routes(Case):
    @classmethod
    def setUpClass(cls):
        cls.replica = Replica(cls.addClassCleanup, FILES).ready()
        cls.call = cls.replica.call

    def test_the_routes_of_foundations(self):
        for path in ("/", "/predict"):
            self.assertEqual(self.call(path), (200, {"message": "still alive"}))
            self.assertEqual(self.call(path, {"x": 3}), (200, {"prediction": 6}))
        self.assertEqual(self.call("/retrain", {}), (404, {"error": "retrain not set in manifest"}))
        self.assertEqual(self.call("/rows", {"xs": [0]}), (500, {"error": "ZeroDivisionError: division by zero"}))
        self.assertEqual(self.call("/odd", {}), (200, {"nan": None, "set": [1]}))
        for wrong in (b"{", b"[1]", b"[" * 100_000, {}, {"x": 1, "y": 2}):
            self.assertEqual(self.call("/predict", wrong)[0], 400)
        with self.replica.open("/predict", {"x": 1}, {"Origin": "http://a"}) as response:
            names = ("access-control-allow-origin", "fnode-load", "fnode-revision")
            self.assertEqual([response.headers[name] for name in names], ["*", "0", "7"])
        self.assertIn("Model server running successfully", self.replica.log())
        described = self.replica.status()["entrypoints"][0]
        self.assertEqual((described["description"], described["parameters"][1]["example"]), ("Multiplies.", 2))

    def test_quick_calls_that_travel_together_keep_their_own_results(self):
        def ask(x):
            return self.call("/predict", {"x": x if x % 7 else None})

        for x, (status, body) in enumerate(self.replica.threads.map(ask, range(200))):
            self.assertEqual((status, body.get("prediction")), (200, 2 * x) if x % 7 else (500, None))

    def test_evaluate_runs_in_another_process(self):
        self.assertEqual(self.call("/evaluate", {"name": "shadow"}, {"fnode-shadow": "1"}), (202, {}))
        self.assertEqual(self.call("/evaluate", {"name": "result"}), (202, {}))
        until(lambda: self.replica.status()["background"] == 0, "it has ended")
        self.assertNotEqual(int((self.replica.work / "result").read_text()), self.call("/pid", {})[1][0])
        self.assertFalse((self.replica.work / "shadow").exists())

    def test_other_protocols_reach_the_same_function(self):
        status, body = self.call("/v2/models/demo/infer", {"id": "a", "inputs": [tensor("any", [1], "INT32", [4])]})
        output = {"name": "prediction", "datatype": "INT64", "shape": [1], "data": [8]}
        self.assertEqual((status, body), (200, {"model_name": "demo", "id": "a", "outputs": [output]}))
        request = {"inputs": {"x": 2}, "params": {"factor": 5}}
        self.assertEqual(self.call("/invocations", request), (200, {"predictions": {"prediction": 10}}))
        self.assertEqual(self.call("/ping")[0], 200)
        for path in ("/v2/models/other", "/v2/models/demo/stats", "/v2/models/demo/versions/8", "/v2/models/evaluate"):
            self.assertEqual((self.call(path)[0], list(self.call(path)[1])), (404, ["error"]))

    def test_a_tensor_keeps_infinity(self):
        _, body = self.call("/v2/models/demo/infer", {"inputs": [tensor("x", [1], "FP64", [float("-inf")])]})
        self.assertEqual(body["outputs"][0]["data"], [float("-inf")])

    def test_a_function_has_a_configuration_for_triton(self):
        status, config = self.call("/v2/models/words/versions/7/config")
        self.assertEqual((status, config["name"], config["max_batch_size"]), (200, "words", 0))
        expected = {"name": "text_input", "data_type": "TYPE_STRING", "dims": [-1], "format": "FORMAT_NONE"}
        self.assertEqual(config["input"][0], expected)

    def test_an_unloaded_model_is_not_ready_until_it_is_loaded(self):
        for action, status, listed in (("unload", 400, 0), ("load", 200, 1)):
            self.assertEqual(self.call("/v2/repository/models/demo/" + action, {})[0], 200)
            self.assertEqual(self.call("/v2/models/demo/ready"), (status, {"name": "demo", "ready": status == 200}))
            counts = [len(self.call("/v2/repository/index", body)[1]) for body in (b"", {"ready": True})]
            self.assertEqual(counts, [1, listed])

    def test_requests_that_would_get_a_wrong_answer_are_refused(self):
        def infer(datatype, value, **more):
            return self.call("/v2/models/demo/infer", {"inputs": [tensor("x", [1], datatype, [value])], **more})[0]

        self.assertEqual([infer("INT32", value) for value in (2, 2.0, 2.5, "2", None)], [200, 200, 400, 400, 400])
        self.assertEqual([infer("FP64", value) for value in (float("nan"), float("-inf"))], [200, 200])
        self.assertEqual([infer("BOOL", value) for value in (True, "false")], [200, 400])
        self.assertEqual(infer("INT32", 2, outputs=[{"name": "prediction", "parameters": {"classification": 3}}]), 400)
        self.assertEqual([infer("INT32", 2, parameters={name: 3}) for name in ("factor", "facter")], [200, 400])
        self.assertEqual(self.call("/invocations", {"inputs": {"x": 2}, "params": {"facter": 5}})[0], 400)
        self.assertEqual(self.call("/v2/models/words/generate", {"text_input": "a", "temperature": 0})[0], 400)
        self.assertEqual(self.call("/v2/repository/models/demo/load", {"parameters": {"config": "{}"}})[0], 400)

    def test_generators_stream_and_stop_when_the_client_leaves(self):
        request = {"text_input": "a b", "parameters": {"repeat": 2, "stream": False}}
        self.assertEqual(self.call("/v2/models/words/generate", request)[1]["text_output"], "abab")
        with self.replica.open("/words", {"text_input": "a b"}) as response:
            self.assertEqual(response.read(), b'data: "a"\n\ndata: "b"\n\n')
        (self.replica.work / "closed").unlink()
        with self.replica.open("/v2/models/words/generate_stream", {"text_input": "a", "repeat": 10**12}) as response:
            self.assertEqual(json.loads(response.readline()[6:])["text_output"], "a")
            self.assertEqual(self.replica.status()["requests"], 1)
        until((self.replica.work / "closed").exists, "the generator is closed")

    def test_hostile_requests_are_refused(self):
        infer = "/v2/models/rows/infer"
        for shape in ([2**63, 2**63], [10**12, 0], [-1], [1] * 100, [3], [10**6]):
            self.assertEqual(self.call(infer, {"inputs": [tensor("xs", shape, "FP32", [1, 2])]})[0], 400, shape)
        self.assertEqual(self.call(infer, {"inputs": [tensor("xs", [1], "FP8", [1])]})[0], 422)
        for datatype, size, data in (
            ("FP32", 4, b""),
            ("FP32", 2**64 - 1, b"1234"),
            ("BYTES", 4, struct.pack("<I", 2**31)),
        ):
            head = json.dumps({"inputs": [tensor("xs", [1], datatype, binary_data_size=size)]}).encode()
            self.assertEqual(self.call(infer, head + data, {"Inference-Header-Content-Length": len(head)})[0], 400)
        self.assertEqual(self.call(infer, b"{}", {"Inference-Header-Content-Length": 3})[0], 400)
        self.assertEqual(self.call("/", gzip.compress(bytes(1 << 20)) * 1000, {"Content-Encoding": "gzip"})[0], 413)
        self.assertEqual(self.call("/", b"", {"Content-Length": 1 << 40})[0], 413)
        self.assertEqual(self.replica.status()["replaced_workers"], 0)


class Life(Case):
    def test_errors_in_the_manifest_have_the_texts_of_foundations(self):
        entry = "entrypoints: {predict: {module: %s, function: f}}"
        for manifest, text in {
            None: f"Manifest file, {MANIFEST} not found!",
            "a: [": f"Manifest file was not a valid YAML file! ({MANIFEST}:1: a comma or the closing `]` is missing)",
            "a: 1": "Entrypoints section missing from manifest file!",
            "entrypoints: {}": "Prediction entrypoint missing from manifest file!",
            "entrypoints: {predict: {function: f}}": "Prediction module name missing from manifest file!",
            "entrypoints: {predict: {module: m}}": "Prediction function name missing from manifest file!",
            entry % "no.such": "Prediction module defined in manifest file could not be found!",
            entry % "empty": "Prediction function defined in manifest file could not be found!",
            entry % "bad": "Unable to load prediction module from manifest (ModuleNotFoundError: No module named 'no')",
        }.items():
            files = {"empty.py": "", "bad.py": "import no", **({MANIFEST: manifest} if manifest else {})}
            self.assertEqual(self.start(files).failure(), text)

    def test_batches_and_their_fallback_to_single_calls(self):
        replica = self.start(FILES, batch_rows=4).ready()

        def together(path, *lists):
            (replica.work / "go").unlink(missing_ok=True)
            (replica.work / "held").unlink(missing_ok=True)
            hold(replica)
            futures = [replica.later(path, {"xs": each}) for each in lists]
            until(lambda: replica.status()["queued"] == len(lists), "all wait")
            (replica.work / "go").touch()
            return [body if status == 200 else status for status, body in (future.result() for future in futures)]

        self.assertEqual(together("/rows", [1], [2, 4], [1, 1]), [[[1, 3]], [[0.5, 3], [0.25, 3]], [[1, 2], [1, 2]]])
        self.assertEqual(together("/total", [1], [2, 4]), [[1], [6]])
        self.assertEqual(together("/rows", [1], [0]), [[[1, 1]], 500])
        self.assertEqual(together("/rows", ["crash"], [1]), [500, [[1, 1]]])

    def test_a_full_replica_says_429_and_a_hanging_worker_is_replaced(self):
        replica = self.start(FILES, max_requests=1, timeout_s=2).ready()
        held = hold(replica)
        with replica.open("/predict", {"x": 1}) as response:
            self.assertEqual((response.status, response.headers["retry-after"]), (429, "1"))
        self.assertEqual(held.result()[0], 504)
        until(lambda: replica.call("/predict", {"x": 1})[0] == 200, "it serves again")
        self.assertEqual((replica.status()["replaced_workers"], replica.status()["responses"]["full"]), (1, 1))

    def test_workers_are_forked_after_loading_and_replaced(self):
        replica = self.start(FILES, workers=2).ready()
        hold(replica)
        worker, loader = replica.call("/pid", {})[1]
        self.assertNotEqual(worker, loader)
        os.kill(worker, signal.SIGKILL)
        until(lambda: replica.status()["replaced_workers"], "the crash is noticed")
        self.assertEqual(replica.call("/pid", {})[1][1], loader)

    def test_workers_are_not_forked_from_a_process_with_threads(self):
        helper = "import threading\nONE = 1\nthreading.Thread(target=threading.Event().wait).start()"
        worker, loader = self.start({**FILES, "src/helper.py": helper}, workers=2).ready().call("/pid", {})[1]
        self.assertEqual(worker, loader)

    def test_open_requests_finish_after_drain_and_sigterm(self):
        replica = self.start(FILES).ready()
        for x in (1, 2):
            replica.call("/predict", {"x": x})
        held = hold(replica)
        self.assertFalse(replica.call("/.fnode/drain", b"")[1]["ready"])
        # The refusal must also reach a client that is still sending.
        with replica.open("/predict", bytes(4 << 20)) as response:
            self.assertEqual((response.status, response.headers["fnode-retry"]), (503, "1"))
        os.killpg(replica.process.pid, signal.SIGTERM)
        (replica.work / "go").touch()
        self.assertEqual((held.result(), replica.process.wait(DEADLINE_S)), ((200, "done"), 0))
        series = {line[1]: line[2] for line in map(json.loads, replica.track.read_text().splitlines())}
        self.assertEqual([series["service/" + name] for name in ("requests", "errors", "prediction")], [3, 0, 3])
