"""A part: a job that runs one stage for the job of a graph, usually on another node.

The part receives the graph and the arguments of its stage, and sends the result back (``transfer.py``). It also sends a
report with everything that the stage has logged and stored. The job of the graph repeats this (``replay.py``), so that
users see only one job.

The report is a dict with some of these keys:

- ``entry``: values for the record of the stage.
- ``result``: ``{"key", "bytes"}`` of the result, or ``{"not_sent": REASON}``.
- ``missing``: uuids of stages whose results no node has any more. The stage did not run.
- ``error``: the pickled exception of the stage, or None if it cannot be pickled.
- ``lines``: the metrics, parameters and tags, as lines of the track file.
- ``files``: the lines of the track file for artifacts, by filename.
"""

from __future__ import annotations

import json
import os
import sys
import time

from .. import _context
from .._cache.storage.entry_files import loads_without_call
from .._functions import receiving, script
from . import transfer
from .execution import StageExecution, execute
from .graph import argument_stages, topological_order
from .record import qualified_name
from .stage import Stage
from .tracked_lines import ARTIFACT

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Optional

# Environment variable with the task of a part in JSON: the uuid of the `stage`, the id of the graph's `job`, and the
# keys of the `graph`, of the `inputs` (by uuid) and of the `result`.
TASK_VARIABLE = "FOUNDATIONS_STAGE"

# Maximum length of the description of a value.
_DESCRIPTION_MAX = 200

_is_part = False


def is_part() -> bool:
    """Whether this process is a part of a graph."""
    return _is_part


def report_key(part_id: str) -> str:
    """The key of a part's report."""
    return transfer.key_for("report", part_id)


def files_key(part_id: str) -> str:
    """The key of the files that a part has stored as artifacts."""
    return transfer.key_for("files", part_id)


def main() -> None:
    """Runs the stage of this part. Raises the exception of the stage, so that the part fails, too."""
    global _is_part
    _is_part = True
    task = json.loads(os.environ[TASK_VARIABLE])
    part_id = _context.job_id() or ""
    # The function of the stage sees the job of the graph as its job.
    os.environ["FNODE_JOB_ID"] = os.environ["FOUNDATIONS_JOB_ID"] = task["job"]
    graph = receiving.loads(bytes(transfer.receive(task["graph"])), task.get("stream", 0))
    stage = next(stage for stage in topological_order(graph["last"]) if stage.uuid() == task["stage"])
    results: Dict[str, Any] = {}
    for needed in argument_stages(stage):
        try:
            results[needed.uuid()] = transfer.receive(task["inputs"][needed.uuid()])
        except transfer.TransferError:
            _send_report(part_id, stage, {"missing": [needed.uuid()]})
            return

    def resolve(stage_or_name: Any) -> Any:
        if isinstance(stage_or_name, Stage):
            return results[stage_or_name.uuid()]
        return graph["params"][stage_or_name]

    started_unix_ms = int(time.time() * 1000)
    execution = execute(stage, resolve)
    if script.is_repetition:
        sys.exit(execution.error and repr(execution.error))
    report: Dict[str, Any] = {
        "entry": dict(execution.entry, started_unix_ms=started_unix_ms, node=os.environ.get("FNODE_NODE")),
        "lines": execution.lines.read(),
        "files": _send_files(part_id, execution.lines.read((ARTIFACT,))),
    }
    if execution.error is None:
        report["result"] = _send_result(task["result"], stage, execution)
    else:
        report["error"] = _pickle_error(execution.error)
    _send_report(part_id, stage, report)
    if execution.error is not None:
        raise execution.error


def _send_result(key: str, stage: Stage, execution: StageExecution) -> Dict[str, Any]:
    """Sends the result, unless it is already in the cache."""
    outcome = execution.outcome
    assert outcome is not None, "a stage without an error has an outcome"
    try:
        size = transfer.find_cached(outcome.key) if outcome.key is not None else None
        if outcome.key is not None and size is not None and loads_without_call(outcome.key):
            return {"key": outcome.key, "bytes": size}
        return {"key": key, "bytes": transfer.send(key, outcome.value, _description(stage))}
    except transfer.TransferError as error:
        return {"not_sent": str(error)}


def _send_files(part_id: str, lines: List[List[Any]]) -> Optional[Dict[str, List[Any]]]:
    """Sends the files that the stage has stored as artifacts. Returns their lines of the track file, by filename."""
    import mmap
    import pickle

    folder = _context.artifacts_dir() or ""
    sent, contents = {}, {}
    for line in lines:
        filename = line[2]
        try:
            with open(os.path.join(folder, filename), "rb") as file:
                size = os.fstat(file.fileno()).st_size
                # An empty file cannot be mapped.
                data: Any = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY) if size else b""
        except (OSError, ValueError):
            continue
        sent[filename] = line
        contents[filename] = pickle.PickleBuffer(data)
    if not sent:
        return None
    transfer.send(files_key(part_id), contents, "files of a stage")
    return sent


def _send_report(part_id: str, stage: Stage, report: Dict[str, Any]) -> None:
    # The report refers to cached results and to the output of this process.
    transfer.flush()
    sys.stdout.flush()
    transfer.send(report_key(part_id), report, _description(stage))


def _pickle_error(error: BaseException) -> Optional[bytes]:
    import pickle

    try:
        data = pickle.dumps(error)
        # Many exception classes can be pickled, but not unpickled.
        pickle.loads(data)
        return data
    except Exception:
        return None


def _description(stage: Stage) -> str:
    return qualified_name(stage)[:_DESCRIPTION_MAX]
