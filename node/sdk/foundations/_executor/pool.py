"""The futures of an executor, and the threads that submit their jobs and fetch their results."""

from __future__ import annotations

import atexit
import os
import queue
import sys
import threading
from collections import Counter
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from itertools import islice
from typing import Any, Dict, List, Optional, Set, Tuple

from .. import _client, _console
from .._errors import DaemonError, NotFoundError, RemoteException
from .._jobs.deployment import _retry
from . import files, outcome, submitter
from .submitter import Submitter, Task
from .watch import DELETED, ENDED, Watch

# Number of results that are fetched at the same time.
_COLLECTORS = 4
# How often a call is submitted again because its result was lost with its node.
_REPEATS_MAX = 3
# Number of single jobs that are stopped before the others are looked at again.
_SINGLE_STOPS = 8
# Maximum time in seconds that an interrupted program waits until its jobs are asked to stop.
_STOP_MAX_S = 10.0
# Time in seconds after which a full queue is tried again, unless a call ends before.
_QUOTA_WAIT_S = 2.0


def _group(job: str) -> str:
    return job.partition("/")[0]


class JobFuture(Future):  # type: ignore[type-arg]
    """The future of a job. `job_id` is None until the job is submitted."""

    job_id: Optional[str] = None


class _Entry:
    """A task that has not ended. The result of a batch is its whole outcome."""

    def __init__(self, task: Task, is_batch: bool) -> None:
        self.task, self.is_batch = task, is_batch
        self.future = JobFuture()
        # Whether `set_running_or_notify_cancel` was called, which is allowed once.
        self.is_notified = False
        # Whether the node has the job, and whether the job has ended.
        self.is_accepted = self.is_collected = False
        self.repeats = 0


class Pool:
    """Runs tasks, at most `limit` at a time. With `archives`, jobs that have completed are hidden in lists.

    With `fetches`, the files that a task has written are in the caller's directory when its future is done.
    """

    def __init__(self, sender: Submitter, limit: Optional[int], archives: bool = False, fetches: bool = False) -> None:
        self.submitter = sender
        self._fetches = fetches and sender.has_files
        self._limit, self._archives = limit or sys.maxsize, archives
        self._changed = threading.Condition()
        # Each unfinished entry waits, or has a job, or gets its result at this moment.
        self._unfinished: Set[_Entry] = set()
        self._waiting: Dict[_Entry, None] = {}
        self._jobs: Dict[str, _Entry] = {}
        # For each submission, the number of jobs that have not completed.
        self._incomplete: Counter[str] = Counter()
        # The size of the next array, if a quota has refused the last one.
        self._quota_room = sys.maxsize
        self._to_stop: List[str] = []
        self._ended: queue.SimpleQueue[Optional[Tuple[_Entry, str, str]]] = queue.SimpleQueue()
        self._is_closed, self._is_done, self._pid = False, threading.Event(), os.getpid()
        self._watch = Watch(self._accepted_jobs, self._on_state)
        targets = (self._send_all, *[self._collect_all] * _COLLECTORS)
        self._threads = [threading.Thread(target=target, name="foundations-pool", daemon=True) for target in targets]
        for thread in self._threads:
            thread.start()
        atexit.register(self._on_exit)

    def check_open(self) -> None:
        """:raises RuntimeError: `close` was called."""
        if self._is_closed:
            raise RuntimeError("cannot schedule new futures after shutdown")

    def add(self, tasks: List[Task], is_batch: bool) -> List[JobFuture]:
        """Returns a future for each task. Tasks that are added while others are being sent become one array."""
        entries = [_Entry(task, is_batch) for task in tasks]
        with self._changed:
            self.check_open()
            self._unfinished.update(entries)
            self._waiting.update(dict.fromkeys(entries))
            self._changed.notify()
        for entry in entries:
            # The callback must not keep the task in memory.
            held = [entry]
            entry.future.add_done_callback(lambda _, held=held: self._on_done(held.pop()))  # type: ignore[misc]
        return [entry.future for entry in entries]

    def close(self) -> None:
        """Accepts no more tasks. The threads end after the last one."""
        with self._changed:
            self._is_closed = True
            self._changed.notify()

    def join(self) -> None:
        """Waits until a closed pool has ended, with the callbacks of its futures. Ctrl-C stops the jobs."""
        try:
            # A callback would wait for itself.
            for thread in () if threading.current_thread() in self._threads else self._threads:
                # On Windows, Ctrl-C does not interrupt a wait without a limit.
                while thread.is_alive():
                    thread.join(1)
        except KeyboardInterrupt:
            self.terminate()
            raise

    def cancel(self, also_running: bool = False) -> None:
        """Cancels the futures. Those that run get an exception."""
        with self._changed:
            # Nothing may be sent in the place of a cancelled job, except a call that runs again.
            self._waiting = {entry: None for entry in self._waiting if entry.is_notified}
            entries = list(self._unfinished)
        for entry in entries:
            if not entry.future.cancel() and also_running:
                self._settle(entry, [], RemoteException("the call was stopped with its executor"))

    def terminate(self) -> None:
        """Closes the pool and stops all its jobs."""
        self.close()
        self.cancel(also_running=True)
        self._is_done.wait(_STOP_MAX_S)

    def _on_exit(self) -> None:
        if os.getpid() != self._pid:
            return
        # Nobody reads the results after an uncaught exception.
        if hasattr(sys, "last_value"):
            self.terminate()
        else:
            self.close()
            self.join()

    def _notify(self, entry: _Entry) -> bool:
        """Marks a future as running, or tells those who wait that it is cancelled. False in that case."""
        with self._changed:
            if not entry.is_notified:
                entry.is_notified = True
                entry.future.set_running_or_notify_cancel()
        return not entry.future.cancelled()

    def _settle(self, entry: _Entry, results: List[Any], error: Optional[BaseException]) -> None:
        # `cancel` may have been faster.
        with suppress(InvalidStateError):
            if not self._notify(entry):
                return
            if entry.is_batch:
                entry.future.set_result((results, error))
            elif error is not None:
                entry.future.set_exception(error)
            else:
                entry.future.set_result(results[0])

    def _on_done(self, entry: _Entry) -> None:
        self._notify(entry)
        with self._changed:
            self._waiting.pop(entry, None)
            job = entry.future.job_id or ""
            if self._jobs.pop(job, None) and not entry.is_collected:
                self._to_stop.append(job)
            self._unfinished.discard(entry)
            self._changed.notify()
        self.submitter.arguments.release(entry.task.files)

    def _accepted_jobs(self) -> List[str]:
        with self._changed:
            return [job for job, entry in self._jobs.items() if entry.is_accepted and not entry.is_collected]

    def _on_state(self, job: str, state: str) -> None:
        with self._changed:
            entry = self._jobs.get(job)
            if entry is None or entry.is_collected:
                return
            if state == "running":
                self._notify(entry)
            elif state in ENDED or state == DELETED:
                entry.is_collected = True
                self._ended.put((entry, job, state))

    def _send_all(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._to_stop or self._room() or self._has_ended())
                stopped = self._next_stops()
                group, entries = self._next_array()
                if not stopped and not entries:
                    break
            for job in stopped:
                self._stop(job)
            if entries:
                self._send(group, entries)
        self._watch.close()
        for _ in range(_COLLECTORS):
            self._ended.put(None)
        self.submitter.arguments.close()
        self._is_done.set()
        atexit.unregister(self._on_exit)

    def _has_ended(self) -> bool:
        return self._is_closed and not self._unfinished

    def _room(self) -> int:
        return min(len(self._waiting), self._limit - len(self._jobs), self._quota_room)

    def _next_array(self) -> Tuple[str, List[_Entry]]:
        group, entries = submitter.new_group(), list(islice(self._waiting, self._room()))
        entries = entries[: 1 if self.submitter.has_ranks else submitter.first_array([entry.task for entry in entries])]
        for job, entry in zip(submitter.job_ids(group, len(entries)), entries):
            del self._waiting[entry]
            entry.future.job_id, self._jobs[job] = job, entry
            self._incomplete[group] += 1
        return group, entries

    def _send(self, group: str, entries: List[_Entry]) -> None:
        connection = self._watch.connection
        try:
            self.submitter.send(group, [entry.task for entry in entries])
            self._quota_room = min(2 * self._quota_room, sys.maxsize)
        except submitter.QueueFullError as error:
            self._wait_for_quota(group, entries, error.room)
        except Exception as error:
            for entry in entries:
                # Without an answer, the node may still have the job, which is then stopped.
                self._settle(entry, [], error)
        else:
            with self._changed:
                for entry in entries:
                    entry.is_accepted = entry.future.job_id is not None
            if connection is None or connection is not self._watch.connection:
                self._watch.compare_soon()

    def _wait_for_quota(self, group: str, entries: List[_Entry], room: int) -> None:
        _console.warning_once("The quota for waiting jobs is reached. Further calls are submitted when there is room.")
        with self._changed:
            kept = [entry for entry in entries if self._jobs.pop(entry.future.job_id or "", None)]
            for entry in kept:
                entry.future.job_id = None
            del self._incomplete[group]
            self._waiting, self._quota_room = {**dict.fromkeys(kept), **self._waiting}, max(1, room)
            unfinished = len(self._unfinished)
            self._changed.wait_for(lambda: room or len(self._unfinished) < unfinished, _QUOTA_WAIT_S)

    def _next_stops(self) -> List[str]:
        """One request stops the rest of an array. So only a few single jobs are chosen, while more may be cancelled."""
        if not self._to_stop:
            return []
        groups = {_group(job) for job in self._to_stop} - {_group(job) for job in self._jobs}
        single = [job for job in self._to_stop if _group(job) not in groups]
        self._to_stop = single[_SINGLE_STOPS:]
        return [*groups, *single[:_SINGLE_STOPS]]

    def _stop(self, job: str) -> None:
        with suppress(DaemonError):
            _retry(lambda: _client.default().stop(job))

    def _collect_all(self) -> None:
        while (ended := self._ended.get()) is not None:
            self._collect(*ended)
            del ended

    def _collect(self, entry: _Entry, job: str, state: str) -> None:
        try:
            results, error = outcome.read(job, state)
            if error is None and state == "failed" and self.submitter.has_ranks:
                results, error = [], RemoteException(f"another rank of the call has failed; see fnode job show {job}")
            if self._fetches and state in ("completed", "failed") and not isinstance(error, outcome.LostError):
                failure = files.bring_back(job, self.submitter.directory)
                error = error or failure
        except NotFoundError:
            results, error = [], RemoteException(f"job {job} was deleted before its result was read")
        except DaemonError:
            # The next comparison reports the job again.
            entry.is_collected = False
            return
        group = _group(job)
        with self._changed:
            if isinstance(error, outcome.LostError) and entry.repeats < _REPEATS_MAX and job in self._jobs:
                del self._jobs[job]
                entry.repeats += 1
                entry.future.job_id, entry.is_accepted, entry.is_collected = None, False, False
                self._waiting[entry] = None
                self._changed.notify()
                return
            self._incomplete[group] -= error is None
            is_complete = self._incomplete[group] == 0 and self._incomplete.pop(group) == 0
        if is_complete and self._archives:
            with suppress(DaemonError):
                _client.default().archive(group)
        self._settle(entry, results, error)
