"""Runs the stages of a graph in parallel: in the job of the graph, and in parts on any node.

The job of the graph runs one stage at a time itself. It submits all other stages that are ready as parts, which are
jobs with the same directory and environment (``part.py``). If it has nothing else to do, it stops a part that is still
queued, and runs the stage itself. So a graph also finishes if there is only one processor.

The stages of this process run in the main thread. Each part has a thread that submits it and waits for its end.
"""

from __future__ import annotations

import json
import os
import signal
import threading
import time
from contextlib import contextmanager

from .. import _client, _console, _context, _shell
from .._cache.storage.entry_files import loads_without_call
from .._errors import DaemonError, RemoteException, SubmissionError
from .._functions import FORMAT_VARIABLE
from . import part, record, serialization, transfer, warm_parts
from .execution import StageExecution
from .graph import argument_stages
from .graph_run import GraphRun
from .part_job import PartJob, list_parts
from .replay import replay

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Iterator, List, Optional, Set, Tuple

    from .stage import Stage

    # Key and size in bytes of a result that other jobs can receive.
    SentResult = Tuple[str, int]

# Maximum number of parts at the same time. Each one has a thread.
PARTS_MAX = 32
# Time in seconds that a part may be queued before this process runs its stage.
_QUEUED_MAX_S = 0.3
# Interval in seconds for checking parts that have started. They can be queued again if their node is lost.
_STARTED_CHECK_INTERVAL_S = 2.0
# Interval in seconds for checking queued parts while this process has nothing to do.
_IDLE_INTERVAL_S = 0.1
# A stage runs on another node if more bytes than this would have to be copied here.
_REMOTE_INPUT_MAX_BYTES = 64 << 20
# Maximum number of inputs that influence on which node a part runs. The largest ones count.
_PLACEMENT_INPUTS_MAX = 16
# Number of times that a result may be lost with its nodes before the graph fails.
_LOSSES_MAX = 5
# Maximum length of a function's name in the name of a part.
_NAME_MAX = 100
# Handlers of SIGINT that this module may replace. A program that has set another one needs it.
_DEFAULT_HANDLERS = (signal.default_int_handler, signal.SIG_DFL, signal.SIG_IGN)


def start_parallel_run(last: Stage, params: Dict[str, Any]) -> Optional[ParallelRun]:
    """Prepares a run with parts. Returns None if the stages must run one after the other.

    This is the case in arrays, whose jobs already run in parallel, in parts, and if the graph cannot be pickled.
    """
    job_id = _context.job_id()
    if os.environ.get("FNODE_ARRAY_INDEX") or job_id is None or part.is_part():
        return None
    try:
        run_number, graph = serialization.serialize_for_parts(last, params)
        graph_key = transfer.key_for("graph", job_id, run_number)
        transfer.send(graph_key, graph, "a graph of stages")
    except (SubmissionError, transfer.TransferError) as error:
        _console.warning("The stages run one after the other: {}".format(error))
        return None
    return ParallelRun(last, params, job_id, run_number, graph_key)


class _Interrupted(BaseException):
    """Ends the stage that runs in this process because another one has failed. The stage should not catch it."""


class ParallelRun(GraphRun):
    """A run of a graph with parts. All threads use its attributes, and `_changed` protects them.

    A stage is in exactly one of `_waiting`, `_parts` and `_finished`, or it runs in this process.
    """

    def __init__(self, last: Stage, params: Dict[str, Any], job_id: str, run_number: int, graph_key: str) -> None:
        super().__init__(last, params)
        self._job_id = job_id
        self._run_number = run_number
        self._graph_key = graph_key
        self._warm_variables = warm_parts.variables()
        self._changed_variables = _shell.changes(_client.default(), _shell.at_start())
        self._changed = threading.Condition(threading.RLock())
        self._waiting: Dict[str, Stage] = {stage.uuid(): stage for stage in self._stages}
        self._parts: Dict[str, PartJob] = {}
        self._finished: Set[str] = set()
        # Stages that must run in this process, because their arguments or results cannot be pickled.
        self._local_only: Set[str] = set()
        self._needed = {stage.uuid(): [needed.uuid() for needed in stage._needed_stages()] for stage in self._stages}
        # Stages whose result several stages need.
        self._shared = {uuid for uuid, users in self._users.items() if users > 1}
        # Results that other jobs can receive. `_send_lock` prevents that two threads send the same one.
        self._sent: Dict[str, SentResult] = {}
        self._send_lock = threading.Lock()
        # Keys of all values that are deleted when the graph ends.
        self._keys: Set[str] = {graph_key}
        # Parts that have ended, but were not replayed yet. This happens between stages, which use the same track file.
        self._not_replayed: List[PartJob] = []
        self._losses: Dict[str, int] = {}
        self._error: Optional[BaseException] = None
        # Whether a stage runs in this process, and whether `_fail` may interrupt it.
        self._is_busy = False
        self._can_interrupt = False

    # Called by the main thread.

    def _run_all(self) -> None:
        try:
            with self._interruptible():
                self._adopt_earlier_parts()
                self._schedule()
        except _Interrupted:
            assert self._error is not None, "only an error interrupts a stage"
            raise self._error from None
        finally:
            self._stop_parts()
            self._replay_parts()
            transfer.delete(sorted(self._keys))

    def _schedule(self) -> None:
        """Runs stages until the last one has finished."""
        while True:
            self._replay_parts()
            with self._changed:
                if self._error is not None:
                    raise self._error
                if self.last.uuid() in self._finished:
                    return
                finished_count = len(self._finished)
                stage = self._take_local_stage()
            if stage is not None:
                self._run_locally(stage)
            elif not self._take_back_part():
                with self._changed:
                    if finished_count == len(self._finished) and self._error is None:
                        self._changed.wait(_IDLE_INTERVAL_S)

    @contextmanager
    def _interruptible(self) -> Iterator[None]:
        """Within the ``with`` block, `_fail` can end the stage of this process by sending SIGINT."""
        previous = signal.getsignal(signal.SIGINT)
        # Python calls signal handlers only in the main thread.
        if threading.current_thread() is not threading.main_thread() or previous not in _DEFAULT_HANDLERS:
            yield
            return

        def interrupt(number: int, frame: Any) -> None:
            if self._is_busy and self._error is not None:
                raise _Interrupted
            if previous is signal.default_int_handler:
                raise KeyboardInterrupt

        signal.signal(signal.SIGINT, interrupt)
        self._can_interrupt = True
        try:
            yield
        finally:
            self._can_interrupt = False
            signal.signal(signal.SIGINT, previous)

    def _run_locally(self, stage: Stage) -> None:
        entry = self._entries[stage.uuid()]
        try:
            if not self._receive_arguments(stage):
                return
            execution = self._find_earlier_result(stage) or self._run(stage)
            # Several stages need the result, so probably also a part. It is sent now, because later a stage of this
            # process can change the value.
            if stage.uuid() in self._shared:
                self._send_early(stage, execution)
        except _Interrupted:
            entry.update(state="stopped", error=None)
            raise
        finally:
            with self._changed:
                self._is_busy = False
        with self._changed:
            self._finished.add(stage.uuid())

    def _receive_arguments(self, stage: Stage) -> bool:
        """Receives the results of parts that are arguments. If one is lost, the stage waits again: returns False."""
        for needed in argument_stages(stage):
            if needed.uuid() in self._results:
                continue
            try:
                self._results[needed.uuid()] = transfer.receive(self._sent[needed.uuid()][0])
            except transfer.TransferError:
                with self._changed:
                    self._run_again(needed)
                    self._waiting[stage.uuid()] = stage
                return False
        return True

    def _send_early(self, stage: Stage, execution: StageExecution) -> None:
        try:
            self._send_result(stage, execution.outcome.key if execution.outcome is not None else None)
        except transfer.TransferError:
            # If a part needs the result, the error comes again and is handled there.
            return

    def _replay_parts(self) -> None:
        """Repeats what parts that have ended have logged and stored, and stores their results if necessary."""
        with self._changed:
            ended, self._not_replayed = self._not_replayed, []
        for job in ended:
            replay(job)
            stage = job.stage
            if stage._persisted and stage.uuid() in self._sent:
                try:
                    self._store_output(stage, transfer.receive(self._sent[stage.uuid()][0]))
                except transfer.TransferError as error:
                    text = "The result of stage {} could not be stored: {}"
                    _console.warning(text.format(stage.function_name(), error))

    def _take_back_part(self) -> bool:
        """Stops a part that is still queued, so that this process runs its stage. Returns whether there was one."""
        now = time.monotonic()
        with self._changed:
            submitted = [job for job in self._parts.values() if job.id is not None]
        for job in reversed(submitted):
            if now < max(job.next_check, job.submitted_at + _QUEUED_MAX_S):
                continue
            is_queued = job.is_queued()
            with self._changed:
                job.next_check = now + (0.0 if is_queued else _STARTED_CHECK_INTERVAL_S)
                if not is_queued or self._parts.get(job.stage.uuid()) is not job:
                    continue
                self._abandon(job)
                self._wait_for_local_run(job.stage)
            job.stop()
            return True
        return False

    def _stop_parts(self) -> None:
        with self._changed:
            parts = list(self._parts.values())
            for job in parts:
                self._abandon(job)
                if job.id is not None:
                    self._entries[job.stage.uuid()].update(state="stopped", job=job.id)
        for job in parts:
            if job.id is not None:
                job.stop()

    def _adopt_earlier_parts(self) -> None:
        """If this job was lost and runs again, continues with the parts of the earlier attempt."""
        if not _is_later_attempt():
            return
        stages = {self._part_name(stage): stage for stage in self._stages}
        for description in list_parts(self._job_id):
            stage = stages.get(description["name"])
            if stage is None or description["state"] in ("failed", "stopped"):
                continue
            with self._changed:
                if stage.uuid() in self._waiting:
                    del self._waiting[stage.uuid()]
                    job = PartJob(stage)
                    job.id, job.submitted_at = description["id"], time.monotonic()
                    self._keys.add(part.report_key(job.id))
                    self._start_part(job)

    def _find_earlier_result(self, stage: Stage) -> Optional[StageExecution]:
        """If this job was lost and runs again, returns a result that the earlier attempt has sent to a part."""
        if not _is_later_attempt() or stage._kind != "call":
            return None
        key = self._result_key(stage)
        try:
            self._results[stage.uuid()] = transfer.receive(key, 0.0)
        except transfer.TransferError:
            return None
        execution = StageExecution()
        execution.entry.update(state="completed", seconds=0.0, meta_data={}, log=[])
        with self._changed:
            self._keys.add(key)
            self._entries[stage.uuid()].update(execution.entry)
        if stage._persisted:
            self._store_output(stage, self._results[stage.uuid()])
        self._release_needed(stage)
        return execution

    # The caller holds `_changed`.

    def _take_local_stage(self) -> Optional[Stage]:
        """Takes a stage that this process runs now, if there is one. Submits the other stages that are ready."""
        ready = self._ready_stages()
        candidates = [stage for stage in ready if self._must_run_locally(stage)]
        candidates = candidates or [stage for stage in ready if not self._has_large_remote_inputs(stage)]
        if candidates:
            del self._waiting[candidates[0].uuid()]
            self._is_busy = True
        self._submit_ready_stages()
        return candidates[0] if candidates else None

    def _ready_stages(self) -> List[Stage]:
        return [stage for uuid, stage in self._waiting.items() if self._finished.issuperset(self._needed[uuid])]

    def _must_run_locally(self, stage: Stage) -> bool:
        # The other kinds, for example `stage[0]`, take no time.
        return stage._kind != "call" or stage.uuid() in self._local_only

    def _has_large_remote_inputs(self, stage: Stage) -> bool:
        remote = [needed.uuid() for needed in argument_stages(stage) if needed.uuid() not in self._results]
        return sum(self._sent[uuid][1] for uuid in remote) > _REMOTE_INPUT_MAX_BYTES

    def _submit_ready_stages(self) -> None:
        for stage in self._ready_stages():
            if not self._must_run_locally(stage) and len(self._parts) < PARTS_MAX:
                del self._waiting[stage.uuid()]
                self._start_part(PartJob(stage))

    def _start_part(self, job: PartJob) -> None:
        """Starts the thread of a part. The thread submits the job, unless it already has an id."""
        self._parts[job.stage.uuid()] = job
        self._entries[job.stage.uuid()].update(state="submitted", job=job.id)
        threading.Thread(target=self._follow_part, args=(job,), name="foundations-part", daemon=True).start()

    def _abandon(self, job: PartJob) -> None:
        job.is_abandoned = True
        self._parts.pop(job.stage.uuid(), None)
        self._entries[job.stage.uuid()].update(state="waiting", job=None)

    def _wait_for_local_run(self, stage: Stage) -> None:
        """Makes a stage wait until this process runs it."""
        self._local_only.add(stage.uuid())
        self._waiting[stage.uuid()] = stage

    def _run_again(self, stage: Stage) -> None:
        """Makes a stage wait again because its result is lost. Does the same for stages that it needs, if necessary."""
        uuid = stage.uuid()
        if uuid not in self._finished:
            return
        self._losses[uuid] = self._losses.get(uuid, 0) + 1
        if self._losses[uuid] > _LOSSES_MAX:
            text = "the result of stage {} was lost {} times, each time with the nodes that had it"
            self._fail(RemoteException(text.format(stage.function_name(), self._losses[uuid])))
        self._finished.discard(uuid)
        self._sent.pop(uuid, None)
        self._waiting[uuid] = stage
        self._entries[uuid].update(state="waiting", job=None)
        for needed in stage._needed_stages():
            self._users[needed.uuid()] += 1
            if needed.uuid() not in self._results and needed.uuid() not in self._sent:
                self._run_again(needed)

    def _apply_report(self, job: PartJob, report: Dict[str, Any]) -> None:
        """Updates the run with the report of a part that has ended."""
        stage, result = job.stage, report.get("result", {})
        uuid = stage.uuid()
        del self._parts[uuid]
        entry = self._entries[uuid]
        entry.update(report.get("entry", {}), job=job.id)
        job.report = report
        if report.get("files"):
            self._keys.add(part.files_key(job.id or ""))
        if "key" in result:
            self._sent[uuid] = (result["key"], result["bytes"])
            if result["key"] != entry["key"]:
                # Cached results stay after the end of the graph.
                self._keys.add(result["key"])
            self._finished.add(uuid)
            self._release_needed(stage)
            self._not_replayed.append(job)
        elif "not_sent" in result:
            text = "Stage {} runs again in the job of the graph, because its result cannot be sent: {}"
            _console.warning(text.format(stage.function_name(), result["not_sent"]))
            entry.update(state="waiting", job=None)
            self._wait_for_local_run(stage)
        elif "missing" in report:
            entry.update(state="waiting", job=None)
            self._waiting[uuid] = stage
            for needed in stage._needed_stages():
                if needed.uuid() in report["missing"]:
                    self._run_again(needed)
        else:
            self._not_replayed.append(job)
            entry.update(state="failed")
            self._fail(job.exception(entry))

    def _fail(self, error: BaseException) -> None:
        """Ends the graph with an error, and interrupts the stage that runs in this process."""
        if self._error is None:
            self._error = error
            if self._is_busy and self._can_interrupt:
                os.kill(os.getpid(), signal.SIGINT)

    # Called by the thread of a part.

    def _follow_part(self, job: PartJob) -> None:
        """Submits a part if necessary, and waits for its end."""
        try:
            if job.id is None:
                self._submit_part(job)
            report = None if job.is_abandoned else job.wait_for_report()
        except (transfer.TransferError, DaemonError) as error:
            with self._changed:
                if not job.is_abandoned:
                    self._abandon(job)
                    _console.warning_once("A stage runs in the job of the graph, not on another node: {}".format(error))
                    self._wait_for_local_run(job.stage)
                    self._changed.notify_all()
            return
        except Exception as error:
            # A bug in this package. The graph fails, because it would otherwise wait forever.
            with self._changed:
                self._fail(error)
                self._changed.notify_all()
            return
        with self._changed:
            if job.is_abandoned or report is None:
                return
            self._apply_report(job, report)
            if self._is_busy:
                # The main thread runs a stage, so it does not submit those that are ready now.
                self._submit_ready_stages()
            record.write()
            self._changed.notify_all()

    def _submit_part(self, job: PartJob) -> None:
        """Sends the arguments of a stage and submits its part.

        :raises TransferError: an argument cannot be pickled.
        :raises DaemonError: the daemon did not accept the job.
        """
        stage = job.stage
        inputs = {
            needed.uuid(): self._send_result(needed, self._entries[needed.uuid()]["key"])
            for needed in argument_stages(stage)
        }
        largest = sorted(inputs.values(), key=lambda sent: -sent[1])[:_PLACEMENT_INPUTS_MAX]
        task = {
            "graph": self._graph_key,
            "inputs": {uuid: key for uuid, (key, _) in inputs.items()},
            "stage": stage.uuid(),
            "result": self._result_key(stage),
            "job": self._job_id,
            "stream": 1 + list(self._needed).index(stage.uuid()),
        }
        request = {
            "name": self._part_name(stage),
            "command": ["python", "-m", "foundations._stages", "--stage", stage.function_name()],
            "env": {part.TASK_VARIABLE: json.dumps(task), FORMAT_VARIABLE: "2", **self._warm_variables},
            "reads": [key for key, _ in largest],
            "shell": self._changed_variables,
        }
        with self._changed:
            if job.is_abandoned:
                return
        job_id = _client.default().submit_part(self._job_id, request)
        with self._changed:
            job.id, job.submitted_at = job_id, time.monotonic()
            is_abandoned = job.is_abandoned
            # The part can be abandoned since the check above. If the graph has ended, its record still names the part.
            if not is_abandoned or self._entries[stage.uuid()]["state"] == "waiting":
                self._entries[stage.uuid()].update(job=job_id)
            self._keys.add(part.report_key(job_id))
        if is_abandoned:
            job.stop()

    # Called by all threads.

    def _send_result(self, stage: Stage, cache_key: Optional[str]) -> SentResult:
        """Makes a result available to other jobs, if it is not yet.

        :param cache_key: key of the result in the cache, if the stage uses the cache.
        :raises TransferError: the result is lost, or it cannot be pickled.
        """
        uuid = stage.uuid()
        with self._send_lock:
            with self._changed:
                if uuid in self._sent:
                    return self._sent[uuid]
                if uuid not in self._results:
                    raise transfer.TransferError("the result of stage {} is lost".format(stage.function_name()))
                value = self._results[uuid]
            size = transfer.find_cached(cache_key) if cache_key is not None else None
            if cache_key is not None and size is not None and loads_without_call(cache_key):
                sent = (cache_key, size)
            else:
                key = self._result_key(stage)
                sent = (key, transfer.send(key, value, stage.function_name()))
                self._keys.add(key)
            with self._changed:
                self._sent[uuid] = sent
            return sent

    def _result_key(self, stage: Stage) -> str:
        return transfer.key_for("result", self._job_id, self._run_number, stage.uuid())

    def _part_name(self, stage: Stage) -> str:
        """The name of a part's job. A later attempt of the graph's job finds the part by this name."""
        return "{} {}/{}".format(stage.function_name()[:_NAME_MAX], stage.uuid(), self._run_number)


def _is_later_attempt() -> bool:
    """Whether this job was started before, and was lost."""
    return (os.environ.get("FNODE_ATTEMPT", "1"), os.environ.get("FNODE_EPOCH", "1")) != ("1", "1")
