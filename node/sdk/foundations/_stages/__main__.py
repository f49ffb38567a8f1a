"""The program of jobs that run stages.

``python -m foundations._stages FILE`` runs a graph. `Stage.run` submits such jobs.
``python -m foundations._stages --stage NAME`` runs a part of a graph (``part.py``). The name is only for people.
"""

from __future__ import annotations

import os
import sys


def main() -> None:
    """Runs the graph or the part."""
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    if sys.argv[1] == "--stage":
        from . import part

        part.main()
    else:
        _run_graph(sys.argv[1])


def _run_graph(path: str) -> None:
    import tempfile

    from .._functions import receiving, script
    from . import graph_run, serialization

    with open(path, "rb") as file:
        data = file.read()
    if script.is_repetition:
        graph = receiving.loads(data)
        graph["last"].run_same_process(**graph["params"])
        return
    # A process that repeats the stages reads this copy.
    copy = tempfile.TemporaryFile(buffering=0)
    copy.write(data)
    sys.argv[1] = "/proc/{}/fd/{}".format(os.getpid(), copy.fileno())
    try:
        # Otherwise, the node would store the file as an output of the job.
        os.unlink(path)
    except OSError:
        pass
    graph = receiving.loads(data)
    serialization.remember_received(data)
    with copy:
        graph_run.run_in_this_job(graph["last"], graph["params"], graph["job_name"], graph["parallel"])


if __name__ == "__main__":
    main()
