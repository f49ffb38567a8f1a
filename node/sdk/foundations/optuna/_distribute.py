"""Runs the trials of one call of ``optimize`` as an array, with one job for each slot.

The jobs do not need this process. It calls the callbacks, stops the run, and submits slots again that stayed empty.
"""

from __future__ import annotations

import copyreg
import itertools
import sys
import threading
import time
from contextlib import contextmanager
from typing import Any, Dict, Iterator, List, Set

from .. import _client
from .._errors import DaemonError, RefusedError, RemoteException, SubmissionError
from .._jobs import submit_options
from .._sweeps import shipping
from . import _storage
from ._optimize import FIRST_VARIABLE, LOGGER, Run

_POLL_S = 0.1
# Number of jobs that are submitted at a time if the number of trials has no limit.
_OPEN_ENDED_BATCH = 250
_ENDED = ("completed", "failed", "stopped")


def run_as_jobs(run: Run) -> None:
    """Returns when all slots have a finished trial, or when the run was stopped and its running trials have ended.

    :raises RemoteException: the objective raised an exception that is not in ``catch``.
    :raises SubmissionError: the jobs cannot be submitted, or they fail before they start a trial.
    """
    _Driver(run).drive()


class _Driver:
    def __init__(self, run: Run) -> None:
        import optuna

        self._run = run
        self._storage = run.storage
        self._log = optuna.logging.get_logger(LOGGER)
        # The slots whose trials the callbacks have seen.
        self._reported: Set[int] = set()

    def drive(self) -> None:
        while not self._is_stopped():
            slots = self._empty_slots()
            if not slots:
                break
            array = _submit(self._run, slots)
            self._log.info("%d trials run as jobs. See them with: fnode jobs %s", len(slots), array)
            try:
                self._follow(array)
            except BaseException:
                self._storage._stop_run(self._run.name)
                _stop(array)
                raise
        error = self._storage._replay.stops.get(self._run.name)
        if error:
            raise RemoteException(error)

    def _follow(self, array: str) -> None:
        checked_failures = 0
        while True:
            try:
                job = _client.default().job(array)
            except DaemonError as error:
                if isinstance(error, RefusedError) and error.status < 500:
                    raise
                # The daemon may be restarting. The next read of the journal waits for it.
                job = {"state": "running", "array": {"failed": checked_failures}}
            has_ended = job["state"] in _ENDED
            self._report(has_ended)
            if job["array"]["failed"] > checked_failures:
                checked_failures = job["array"]["failed"]
                self._check_failures(array)
            if has_ended:
                if job["array"]["stopped"] and not self._is_stopped():
                    self._log.warning("Jobs of %s were stopped, so the study stops.", array)
                    self._storage._stop_run(self._run.name)
                return
            if self._is_stopped() and all(trial.state.is_finished() for trial in self._trials().values()):
                self._report(False)
                _stop(array)
                return
            time.sleep(_POLL_S)

    def _report(self, has_ended: bool) -> None:
        """Reads the journal, and passes newly finished trials to the callbacks."""
        with self._storage._thread_lock:
            self._storage._read(everywhere=has_ended)
        if has_ended or time.monotonic() >= self._storage._next_search:
            self._storage._end_lost_trials()
        new = [item for item in self._trials().items() if item[0] not in self._reported and item[1].state.is_finished()]
        for slot, trial in sorted(new, key=lambda item: item[1].datetime_complete):
            self._reported.add(slot)
            text = "Trial %d is %s with values: %s and parameters: %s."
            self._log.info(text, trial.number, trial.state.name, trial.values, trial.params)
            self._run.on_finished(trial)

    def _check_failures(self, array: str) -> None:
        """Raises an error if a job failed before its trial began. All others would probably fail in the same way."""
        client = _client.default()
        failed = list(client._pages("/jobs/{}/members".format(array), {"state": "failed"}))
        with self._storage._thread_lock:
            self._storage._read(everywhere=True)
        for job in failed:
            if int(job["id"].rpartition("/")[2]) not in self._storage._replay.slots[self._run.name]:
                text = "job {0} failed before its trial began{1}; see fnode logs {0}"
                raise SubmissionError(text.format(job["id"], _last_line(job["id"])))

    def _is_stopped(self) -> bool:
        if self._run.name not in self._storage._replay.stops and self._run.should_stop():
            self._storage._stop_run(self._run.name)
        return self._run.name in self._storage._replay.stops

    def _trials(self) -> Dict[int, Any]:
        with self._storage._thread_lock:
            replay = self._storage._replay
            slots = replay.slots[self._run.name]
            return {slot: replay.trial(trial_id) for slot, trial_id in slots.items() if trial_id is not None}

    def _empty_slots(self) -> List[int]:
        filled = {slot for slot, trial in self._trials().items() if trial.state.is_finished()}
        last = len(filled) + _OPEN_ENDED_BATCH if self._run.n_trials is None else self._run.n_trials
        return [slot for slot in range(1, last + 1) if slot not in filled]


def _restore_script_state(arguments: List[str], generated_names: List[str]) -> None:
    """The pickles of earlier releases call this."""
    sys.argv = arguments
    _storage.generated_names[:] = generated_names


@contextmanager
def _picklable_locks() -> Iterator[None]:
    """Genetic samplers contain a lock, which pickle refuses. A job gets a new one."""
    lock_type = type(threading.Lock())
    is_registered = lock_type in copyreg.dispatch_table
    copyreg.dispatch_table.setdefault(lock_type, lambda _: (_new_lock, ()))
    try:
        yield
    finally:
        if not is_registered:
            copyreg.dispatch_table.pop(lock_type, None)


def _new_lock() -> Any:
    return threading.Lock()


def _submit(run: Run, slots: List[int]) -> str:
    """Submits the working directory. Returns the id of the array."""
    options: Dict[str, Any] = {"name": run.study.study_name, **run.storage.job_options}
    options["env"] = {"FNODE_WARM": "1", **options.get("env", {})}
    task = shipping.command_task(["python", "-m", "foundations.optuna._trial_job"])
    # A later run must not repeat the random numbers of this one.
    earlier = len(run.study.get_trials(deepcopy=False))
    options["env"][FIRST_VARIABLE] = earlier
    value = (None, run.name, run.study, run.objective, run.catch)
    with _picklable_locks():
        job = shipping.prepare(task, value, submit_options.words(options), kind="calls")
    return str(_client.default().request("POST", "/jobs", dict(job, array=_ranges(slots)))["id"])


def _ranges(numbers: List[int]) -> str:
    """Sorted numbers in the form ``1-3,7-7``."""
    groups = itertools.groupby(enumerate(numbers), lambda pair: pair[1] - pair[0])
    ranges = ([number for _, number in group] for _, group in groups)
    return ",".join("{}-{}".format(found[0], found[-1]) for found in ranges)


def _stop(array: str) -> None:
    try:
        _client.default().stop(array)
    except RefusedError as error:
        # The last job has just ended.
        if error.code != "conflict":
            raise


def _last_line(job: str) -> str:
    try:
        lines = _client.default().log(job).decode("utf-8", "replace").strip().splitlines()
    except DaemonError:
        return ""
    return " ({})".format(lines[-1]) if lines else ""
