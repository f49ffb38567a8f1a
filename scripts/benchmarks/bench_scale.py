"""The figures of scripts/bench for large amounts of jobs: a long queue, and an array of a million."""

import concurrent.futures
import http.client
import json
import pathlib
import statistics
import time

from lab import Failed, until

CLIENTS = 8
# No machine has this much memory, so the jobs wait.
WAITING_JOB = {"project": "queue", "command": ["true"], "memory_bytes": 4 << 40}


def queue(bench):
    """Submits single jobs until 100,000 of them wait on two nodes. The last tenth is measured."""
    count, add = 10_000 if bench.quick else 100_000, bench.report.add
    with bench.lab(2, None) as lab:
        submit_many(lab, count * 9 // 10)
        began = time.monotonic()
        answers_ms = submit_many(lab, count // 10)
        rate, median = len(answers_ms) / (time.monotonic() - began), statistics.median(answers_ms)
        name = f"{count:,} jobs wait"
        add(f"{name}: submissions", f"{rate:.0f}", "1/s", "≥ 300", rate >= 300)
        add(f"{name}: answer, p50", f"{median:.1f}", "ms", "≤ 50", median <= 50, f"longest {max(answers_ms):.0f} ms")
        add(f"{name}: fnode status", f"{command_s(lab, 'n1', 'status') * 1000:.0f}", "ms")
        job_s = command_s(lab, "n0", "submit", "--no-bundle", "--wait", "--", "true")
        add(f"{name}: a job that fits, until its end", f"{job_s * 1000:.0f}", "ms")
        add(f"{name}: memory of a daemon", f"{memory_mib(lab, 'VmRSS'):.0f}", "MiB")


def million(bench):
    """Stops an array of a million waiting jobs on two nodes. Then starts a node that has all their records."""
    count, add = 100_000 if bench.quick else 1_000_000, bench.report.add
    with bench.lab(2, None) as lab:
        job = lab.json("n0", "submit", "--no-bundle", "--array", f"1-{count}", "--memory", "4TiB", "--", "true")["id"]
        lab.run("n0", "stop", job, timeout=900)
        until(lambda: not any(lab.json(node, "status")["queued"] for node in lab.nodes), "all jobs have ended", 900)
        peak, after = memory_mib(lab, "VmHWM"), memory_mib(lab, "VmRSS")
        add(f"array of {count:,} jobs: peak memory", f"{peak:.0f}", "MiB", "≤ 300", peak <= 300, f"{after:.0f} afterwards")
        for what in ("after a shutdown", "once more", "after a power cut"):
            if what == "after a power cut":
                lab.kill("n1")
            else:
                lab.run("n1", "shutdown", "--jobs")
            until(lambda: not lab.processes("n1"), "the node has ended", 60)
            began = time.perf_counter()
            lab.restart("n1")
            took = time.perf_counter() - began
            add(f"start with {count:,} records, {what}", f"{took:.2f}", "s", "≤ 1", took <= 1)


def submit_many(lab, count):
    """Submits jobs from several clients. Returns the time of each answer in milliseconds."""
    api = json.loads((lab.home("n0") / "api.json").read_text())
    headers = {"Authorization": f"Bearer {api['token']}", "Content-Type": "application/json"}
    body = json.dumps(WAITING_JOB).encode()

    def client(_):
        connection, times = http.client.HTTPConnection(api["addr"], timeout=120), []
        for _ in range(count // CLIENTS):
            began = time.monotonic()
            connection.request("POST", "/api/fnode/v1/jobs", body, headers)
            response = connection.getresponse()
            text = response.read()
            if response.status >= 300:
                raise Failed(f"a submission was refused: {text[:300]!r}")
            times.append((time.monotonic() - began) * 1000)
        return times

    with concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
        return [took for times in pool.map(client, range(CLIENTS)) for took in times]


def command_s(lab, node, *argv):
    began = time.monotonic()
    lab.run(node, *argv)
    return time.monotonic() - began


def memory_mib(lab, field):
    """The largest value of a field of /proc/PID/status among the daemons."""
    pids = [lab.json(node, "status")["node"]["pid"] for node in lab.nodes]
    texts = [pathlib.Path(f"/proc/{pid}/status").read_text() for pid in pids]
    return max(int(text.split(f"{field}:")[1].split()[0]) for text in texts) / 1024
