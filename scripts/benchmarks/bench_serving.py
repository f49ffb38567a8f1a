"""The figure `serving` of scripts/bench: a trivial prediction through the mesh, beside MLServer and BentoML.

It needs wrk. MLSERVER_PYTHON and BENTOML_PYTHON can name Pythons that have these packages already.
"""

import contextlib
import http.client
import json
import os
import pathlib
import shutil
import signal
import socket
import statistics
import subprocess
import time
import urllib.parse

from lab import Failed, until

CONNECTIONS = 64
JSON = {"x": [1.0, 2.0, 3.0]}
TENSORS = {"inputs": [{"name": "x", "shape": [3], "datatype": "FP64", "data": JSON["x"]}]}
PACKAGE = {
    "foundations_package_manifest.yaml": "entrypoints:\n  predict: {module: model, function: predict}\n",
    "model.py": "def predict(x):\n    return {'y': x}\n",
}
MLSERVER_MODEL = """from mlserver import MLModel
from mlserver.types import InferenceResponse, ResponseOutput

class Echo(MLModel):
    async def predict(self, payload):
        x = payload.inputs[0]
        y = ResponseOutput(name="y", shape=x.shape, datatype=x.datatype, data=x.data)
        return InferenceResponse(model_name=self.name, outputs=[y])
"""
BENTOML_SERVICE = """import bentoml

@bentoml.service(logging={"access": {"enabled": False}})
class Echo:
    @bentoml.api
    async def predict(self, x: list[float]) -> dict:
        return {"y": x}
"""
FOREST = """import joblib
from sklearn.datasets import make_classification
from sklearn.ensemble import RandomForestClassifier

joblib.dump(RandomForestClassifier(random_state=0).fit(*make_classification(2000, random_state=0)), "model.joblib")
"""
FOREST_CONNECTIONS = 32
ROW = {"inputs": [{"name": "x", "shape": [1, 20], "datatype": "FP64", "data": [at / 10 - 1 for at in range(20)]}]}
WRK_SCRIPT = """wrk.method, wrk.body = "POST", [[BODY ]]
wrk.headers["Content-Type"] = "application/json"
function done(all, latency)
  local e = all.errors
  local failed = e.connect + e.read + e.write + e.status + e.timeout
  print(all.requests / all.duration * 1e6, latency:percentile(50) / 1e3, latency:percentile(99) / 1e3, failed)
end
"""


def measure(bench, python_with):
    if not shutil.which("wrk"):
        raise Failed("this figure needs wrk; install it, for example with: apt install wrk")
    seconds, rounds = (1, 1) if bench.quick else (5, 3)
    with bench.lab(2) as lab:

        def load(url, body, connections=CONNECTIONS):
            """Requests per second, and the median and the 99th percentile in milliseconds."""
            runs = [wrk(lab, url, body, connections, seconds) for _ in range(rounds)]
            return [statistics.median(values) for values in zip(*runs)]

        start = ["service", "start", "echo", write(lab.base / "package", PACKAGE), "--node", "n1", "--replicas", "1"]
        remote = lab.json("n0", *start)["service"]["url"]
        local = lab.json("n1", "service", "show", "echo")["service"]["url"]
        ours = {
            "MLServer": load(f"{remote}/v2/models/echo/infer", TENSORS)[0],
            "BentoML": load(f"{remote}/predict", JSON)[0],
        }
        for peer, protocol in (("MLServer", "Open Inference Protocol"), ("BentoML", "JSON")):
            bench.report.add(f"{protocol} through another node", f"{ours[peer]:,.0f}", "req/s")
        # With many connections, the latency only shows how long the queue is.
        (_, near_median, near), (_, far_median, far) = (load(f"{url}/predict", JSON, 1) for url in (local, remote))
        note = f"p99 {near:.2f} → {far:.2f} ms, median {near_median:.2f} → {far_median:.2f} ms"
        added = far - near
        bench.report.add("the hop adds at p99, one connection", f"{added:.2f}", "ms", "≤ 1", added <= 1, note)
        took = statistics.median(wake_s(lab, f"{remote}/predict") for _ in range(bench.rounds(7)))
        bench.report.add("no replica → first prediction, files on the node", f"{took:.2f}", "s", "≤ 1", took <= 1)
        lab.run("n0", "service", "stop", "echo")
        for peer, goal, serve, body in (("MLServer", 3, mlserver, TENSORS), ("BentoML", 5, bentoml, JSON)):
            directory = write(lab.base / peer, {})
            python = os.environ.get(f"{peer.upper()}_PYTHON") or python_with(directory, peer.lower())
            if not python:
                raise Failed(f"{peer} cannot be installed")
            with serving(*serve(pathlib.Path(python).parent, directory), directory, body) as url:
                theirs = load(url, body)[0]
            ratio, note = ours[peer] / theirs, f"{peer}: {theirs:,.0f} req/s"
            what = f"{CONNECTIONS} connections: fnode with a hop / {peer} directly"
            bench.report.add(what, f"{ratio:.1f}", "x", f"≥ {goal}", ratio >= goal, note)


def forest(bench, python_with):
    """A forest of 100 trees, with one row in each request. Both servers have one worker and the same Python."""
    if not shutil.which("wrk"):
        raise Failed("this figure needs wrk; install it, for example with: apt install wrk")
    seconds, rounds = (1, 1) if bench.quick else (5, 3)
    with bench.lab(1) as lab:

        def rate(url):
            return statistics.median(wrk(lab, url, ROW, FOREST_CONNECTIONS, seconds)[0] for _ in range(rounds))

        directory = write(lab.base / "forest", {})
        python = os.environ.get("MLSERVER_PYTHON") or python_with(lab.base, "mlserver", "mlserver-sklearn")
        if not python:
            raise Failed("MLServer cannot be installed")
        subprocess.run([python, "-c", FOREST], cwd=directory, check=True)
        programs = pathlib.Path(python).parent
        lab.run("n0", "model", "add", "forest", directory / "model.joblib")
        start = ["service", "start", "echo", "--model", "forest", "--no-env", "--env", f"PATH={programs}:{os.environ['PATH']}"]
        ours = rate(lab.json("n0", *start, "--replicas", "1")["service"]["url"] + "/v2/models/echo/infer")
        lab.run("n0", "service", "stop", "echo")
        model = {"implementation": "mlserver_sklearn.SKLearnModel", "parameters": {"uri": "model.joblib"}}
        batching = {"max_batch_size": FOREST_CONNECTIONS, "max_batch_time": 0.01}
        with serving(*mlserver(programs, directory, **model, **batching), directory, ROW) as url:
            theirs = rate(url)
        what = f"a random forest, {FOREST_CONNECTIONS} connections: fnode / MLServer with batching"
        note = f"{ours:,.0f} and {theirs:,.0f} req/s"
        bench.report.add(what, f"{ours / theirs:.1f}", "x", "≥ 3.5", ours >= 3.5 * theirs, note)


def write(directory, files):
    directory.mkdir(exist_ok=True)
    for name, text in files.items():
        (directory / name).write_text(text)
    return directory


def wrk(lab, url, body, connections, seconds):
    until(lambda: answers(url, body), f"{url} answers", 30)
    script = write(lab.base, {"post.lua": WRK_SCRIPT.replace("BODY", json.dumps(body))}) / "post.lua"
    argv = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", "--timeout", "10s", "-s", script, url]
    *figures, failed = map(float, subprocess.run(argv, capture_output=True, text=True, check=True).stdout.split()[-4:])
    if failed:
        raise Failed(f"{failed:.0f} requests to {url} have failed")
    return figures


def answers(url, body):
    address = urllib.parse.urlsplit(url)
    with contextlib.closing(http.client.HTTPConnection(address.netloc, timeout=60)) as connection:
        with contextlib.suppress(OSError):
            connection.request("POST", address.path, json.dumps(body), {"Content-Type": "application/json"})
            return connection.getresponse().status == 200
    return False


def wake_s(lab, url):
    """Seconds for a request to a service without replicas."""

    def is_idle():
        return all(one["state"] == "stopped" for one in lab.json("n0", "service", "show", "echo")["replicas"])

    lab.run("n0", "service", "scale", "echo", "--min", "0", "--idle", "1s")
    until(is_idle, "the service has no replica", 60)
    began = time.monotonic()
    if not answers(url, JSON):
        raise Failed("the service did not wake")
    return time.monotonic() - began


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def mlserver(programs, directory, **model):
    """Its fastest configuration for a trivial model: one process, no log of requests, no metrics."""
    port = free_port()
    settings = {"host": "127.0.0.1", "http_port": port, "grpc_port": free_port(), "metrics_endpoint": None}
    files = {
        "settings.json": json.dumps({**settings, "parallel_workers": 0, "debug": False}),
        "model-settings.json": json.dumps({"name": "echo", "implementation": "echo.Echo", **model}),
        "echo.py": MLSERVER_MODEL,
    }
    return [programs / "mlserver", "start", write(directory, files)], f"http://127.0.0.1:{port}/v2/models/echo/infer"


def bentoml(programs, directory):
    port = free_port()
    write(directory, {"service.py": BENTOML_SERVICE})
    argv = [programs / "bentoml", "serve", "service:Echo", "--host", "127.0.0.1", "--port", str(port)]
    return argv, f"http://127.0.0.1:{port}/predict"


@contextlib.contextmanager
def serving(argv, url, directory, body):
    log = directory / "log"
    variables = {**os.environ, "BENTOML_HOME": str(directory / "home"), "BENTOML_DO_NOT_TRACK": "true"}
    with log.open("w") as output:
        server = subprocess.Popen(
            argv, cwd=directory, env=variables, stdout=output, stderr=output, start_new_session=True
        )
    try:
        until(lambda: server.poll() is not None or answers(url, body), f"{argv[0].name} answers", 120)
        if server.poll() is not None:
            raise Failed(f"{argv[0].name} has ended: {log.read_text()[-500:]}")
        yield url
    finally:
        with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.killpg(server.pid, signal.SIGTERM)
            server.wait(10)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(server.pid, signal.SIGKILL)
        server.wait()
