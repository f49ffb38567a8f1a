"""The figure `mlflow` of scripts/bench: a node beside `mlflow server` with SQLite, with the same runs on the same disk.

`measure` starts both servers. It then runs this file with the Python that has MLflow, once for each server.
"""

import contextlib
import http.client
import json
import os
import random
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time

# This file also runs as a script.
sys.path.insert(0, os.path.join(os.path.dirname(__file__), "..", "testing"))
from lab import Failed, until  # noqa: E402

SETTINGS = {"MLFLOW_DISABLE_TELEMETRY": "true", "MLFLOW_SERVER_ENABLE_JOB_EXECUTION": "false", "no_proxy": "*"}
FILTER, ORDER = "metrics.m0 > 0.5 and params.p0 != '0'", ["metrics.m1 DESC"]


def measure(bench, python_with):
    """MLFLOW_PYTHON can name a Python that has MLflow already."""
    runs, environment = 300 if bench.quick else 10_000, {**os.environ, **SETTINGS}
    with bench.lab(1, tempfile.gettempdir()) as lab:
        python = os.environ.get("MLFLOW_PYTHON") or python_with(lab.base, "mlflow==3.18.0")
        if not python:
            raise Failed("MLflow cannot be installed")

        def times(address):
            command = [python, "-B", __file__, address, str(runs), str(bench.rounds(9))]
            return json.loads(subprocess.check_output(command, env=environment).splitlines()[-1])

        ours = times(json.loads((lab.home("n0") / "api.json").read_text())["addr"])
        with mlflow_server(python, lab.base, environment) as address:
            theirs = times(address)
    for what, ms in ours.items():
        ratio, note = theirs[what] / ms, f"{ms:.2f} ms, mlflow server {theirs[what]:.2f} ms"
        bench.report.add(f"MLflow, {runs:,} runs: {what}", f"{ratio:.1f}", "×", "≥ 5", ratio >= 5, note)


@contextlib.contextmanager
def mlflow_server(python, directory, environment):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    command = [python, "-m", "mlflow", "server", "--backend-store-uri=sqlite:///mlflow.db", f"--port={port}", "--workers=1"]
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(command, cwd=directory, env=environment, start_new_session=True, **quiet) as server:
        try:
            until(listens, "mlflow server listens", 300)
            yield f"127.0.0.1:{port}"
        finally:
            os.killpg(server.pid, signal.SIGKILL)


def median_ms(rounds, call):
    took = []
    for number in range(rounds):
        began = time.perf_counter()
        call(number)
        took.append(time.perf_counter() - began)
    return statistics.median(took) * 1000


def main(address, runs, rounds):
    import mlflow

    connection, client = http.client.HTTPConnection(address), mlflow.MlflowClient(f"http://{address}")
    generator = random.Random(1)

    def post(path, **fields):
        connection.request("POST", f"/api/2.0/mlflow/runs/{path}", json.dumps(fields), {"Content-Type": "application/json"})
        response = connection.getresponse()
        assert response.status == 200, response.read()
        return response.read()

    for number in range(1, runs + 1):
        run = json.loads(post("create", experiment_id="0", start_time=number))["run"]["info"]["run_id"]
        metrics = [{"key": f"m{at}", "value": generator.random(), "timestamp": 1} for at in range(5)]
        params = [{"key": f"p{at}", "value": str(generator.randrange(10))} for at in range(5)]
        post("log-batch", run_id=run, metrics=metrics, params=params)
        if number < runs:
            post("update", run_id=run, status="FINISHED", end_time=number + 1)
    search = {"experiment_ids": ["0"], "order_by": ORDER, "max_results": 1000}
    calls = {
        "log_metric, HTTP": (50, lambda step: post("log-metric", run_id=run, key="a", value=1, timestamp=1, step=step)),
        "search_runs, HTTP": (1, lambda _: post("search", filter=FILTER, **search)),
        "log_metric, client": (50, lambda step: client.log_metric(run, "b", 1, step=step)),
        "search_runs, client": (1, lambda _: client.search_runs(filter_string=FILTER, **search)),
    }
    print(json.dumps({what: median_ms(rounds * factor, call) for what, (factor, call) in calls.items()}))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
