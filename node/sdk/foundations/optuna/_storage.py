"""The storage for Optuna. It is Optuna's ``JournalStorage`` with other methods for writing and reading entries."""

from __future__ import annotations

import functools
import json
import os
import threading
import time
from contextlib import contextmanager
from datetime import datetime, timedelta, timezone
from typing import Any, Dict, Iterator, List, Optional, Set

from .. import _client, _context
from .._errors import DaemonError, MissingPackageError, NotFoundError, RefusedError
from .._stages import driver_script
from . import _optimize
from ._journal import Entry, Journal, JournalChangedError
from ._replay import CREATE_TRIAL, RUNNING, SET_TRIAL_STATE, Replay

# Minimum time in seconds between two searches for lost trials. A search asks for each job that runs a trial.
_SEARCH_INTERVAL_S = 5.0
# A job that is still unknown after this time was deleted. Before, its record may be on its way to this node.
_UNKNOWN_JOB_WAIT = timedelta(minutes=5)

# The names that Optuna chose for the studies of a script that an earlier release has sent.
generated_names: List[str] = []


class SlotTaken(Exception):
    """The trial did not start, because another process filled the slot or stopped the run."""


class SlotAttempt:
    """The attempt of one thread to fill a slot with a trial."""

    def __init__(self, run: str, slot: int, replay: Replay) -> None:
        self.run = run
        self.slot = slot
        # The ids of trials have a meaning only in this state.
        self.replay = replay
        self.trial_id: Optional[int] = None


class Storage:
    """Stores Optuna studies on all nodes of the cluster. Pass it as ``storage`` to Optuna.

    ``study.optimize`` then runs each trial as a job. In a submitted job, it runs the trials in its own process. In both
    cases, a trial whose process or node dies is failed and repeated with the same parameters.

    :param name: name of the storage, like that of a database. It can contain several studies. It belongs to the
        current project, and ``vision/tuning`` names a storage of another one.
    :param distribute: whether ``study.optimize`` runs trials as jobs. The default is yes, except in a submitted job.
    :param max_repeats: number of times that a lost trial is repeated.
    :param job_options: options of ``fnode submit`` for these jobs, for example ``gpus=1``, ``active_env=True`` or
        ``env={"KEY": "value"}``.
    :raises MissingPackageError: Optuna is not installed.
    :raises NoDaemonError: no daemon runs on this machine.

    Example::

        storage = foundations.optuna.Storage("tuning", gpus=1, memory="16GiB")
        study = optuna.create_study(study_name="resnet", storage=storage, load_if_exists=True)
    """

    def __new__(cls, *args: Any, **kwargs: Any) -> Storage:
        return object.__new__(_with_optuna(cls))

    def __init__(
        self, name: str = "default", *, distribute: Optional[bool] = None, max_repeats: int = 2, **job_options: Any
    ) -> None:
        self.name = name
        self.distribute = distribute
        self.max_repeats = int(max_repeats)
        self.job_options = job_options
        self._thread_lock = threading.RLock()
        project = job_options.get("project")
        self._backend = Journal("{}/{}".format(project, name) if project and "/" not in name else name)
        self._pid = os.getpid()
        self._worker_id_prefix = os.urandom(8).hex() + "-"
        self._replay = Replay(self._worker_id_prefix)
        self._claims: Dict[int, SlotAttempt] = {}
        self._opened_studies: Set[int] = set()
        self._is_current = False
        self._is_broken = False
        self._next_search = 0.0
        # A job executes the script of its objective again. What the script writes then must not reach the cluster.
        self._is_private_copy = driver_script.is_loading()
        self._backend.append(None)
        self._apply_unread()
        _optimize.install()

    def __reduce__(self) -> Any:
        options = dict(self.job_options, distribute=self.distribute, max_repeats=self.max_repeats)
        return _reopen, (self._backend.name, options, self._opened_studies)

    # Methods of Optuna's class that are replaced or extended.

    @property
    def _replay_result(self) -> Any:
        return self._replay.result

    def _write_log(self, op_code: int, extra_fields: Entry) -> None:
        self._notice_fork()
        entry = {"op_code": op_code, "worker_id": self._replay_result.worker_id, **extra_fields}
        claim = self._claims.get(threading.get_ident())
        if claim is not None and claim.replay is not self._replay:
            raise JournalChangedError(self.name)
        is_start = entry.get("state") == {CREATE_TRIAL: None, SET_TRIAL_STATE: RUNNING}.get(op_code, -1)
        if is_start:
            entry["owner"] = self._identity()
        if is_start and claim is not None and claim.trial_id is None:
            self._start_in_slot(entry, claim)
        else:
            self._append(entry)
        # Optuna reads after each write, but the response to the write had all entries.
        self._is_current = True

    def _sync_with_backend(self) -> None:
        is_current, self._is_current = self._is_current, False
        if not is_current:
            self._read()

    def create_new_study(self, directions: Any, study_name: Optional[str] = None) -> int:
        """Creates a study. Optuna calls this and the other public methods."""
        if self._is_private_copy:
            study_name = study_name or (generated_names.pop(0) if generated_names else None)
            for study in self._replay_result.get_all_studies():
                if study.study_name == study_name:
                    return int(study._study_id)
        return int(super().create_new_study(directions, study_name))  # type: ignore[misc]

    def get_study_id_from_name(self, study_name: str) -> int:
        """Finds a study, even one that was just created on another node."""
        with self._thread_lock:
            self._read(everywhere=True)
            study_id: int = super().get_study_id_from_name(study_name)  # type: ignore[misc]
            self._opened_studies.add(study_id)
            return study_id

    def get_all_trials(self, study_id: int, deepcopy: bool = True, states: Any = None) -> Any:
        """The trials of a study. Lost ones are failed first."""
        if time.monotonic() >= self._next_search:
            self._end_lost_trials()
        return super().get_all_trials(study_id, deepcopy, states)  # type: ignore[misc]

    # Runs and their slots, for `_optimize` and `_distribute`.

    def _open_run(self, study_id: int) -> str:
        """The name of a new run. In a later attempt of a job, it is that of the same call in the first attempt."""
        token = os.urandom(8).hex()
        if not is_submitted_job():
            return token
        owner = self._identity()
        entry = {"fnode": "open", "token": token, "job": owner["job"], "attempt": owner["attempt"]}
        with self._thread_lock:
            self._insist(dict(entry, study_id=study_id))
            return self._replay.runs[token]

    def _stop_run(self, run: str, error: str = "") -> None:
        """Lets no further trial of the run start."""
        with self._thread_lock:
            self._insist({"fnode": "stop", "run": run, "error": error})

    @contextmanager
    def _claim(self, run: str, slot: int) -> Iterator[SlotAttempt]:
        """The next trial that this thread starts belongs to the slot."""
        claim = self._claims[threading.get_ident()] = SlotAttempt(run, slot, self._replay)
        try:
            yield claim
        finally:
            del self._claims[threading.get_ident()]

    def _start_in_slot(self, entry: Entry, claim: SlotAttempt) -> None:
        entry["owner"].update(run=claim.run, slot=claim.slot)
        self._append(entry)
        trial_id = self._replay.slots[claim.run].get(claim.slot)
        if trial_id is not None and self._is_own(self._replay.owners.get(trial_id)):
            claim.trial_id = trial_id
        elif trial_id is not None or claim.run in self._replay.stops or "trial_id" not in entry:
            raise SlotTaken

    # Lost trials.

    def _end_lost_trials(self) -> None:
        self._next_search = time.monotonic() + _SEARCH_INTERVAL_S
        with self._thread_lock:
            self._read()
            replay = self._replay
            running = [trial_id for trial_id, owner in replay.owners.items() if not self._is_own(owner)]
        jobs: Dict[str, Any] = {}
        for trial_id in running:
            if self._is_lost(replay, trial_id, jobs):
                try:
                    self._lose(replay, trial_id)
                except RefusedError as error:
                    # A user who may only read sees the trial as running.
                    if error.code != "forbidden":
                        raise

    def _is_lost(self, replay: Replay, trial_id: int, jobs: Dict[str, Any]) -> bool:
        """Whether the attempt that runs the trial has ended. `jobs` remembers the responses of the node."""
        owner = replay.owners.get(trial_id)
        if owner is None or not owner["job"] or self._is_private_copy:
            return False
        try:
            job = jobs[owner["job"]] = jobs.get(owner["job"]) or _client.default().job(owner["job"])
        except NotFoundError:
            return "run" in owner and datetime.now() - replay.trial(trial_id).datetime_start > _UNKNOWN_JOB_WAIT
        except DaemonError:
            return False
        endings = [attempt.get("ending") for attempt in job["attempts"] if attempt["id"] == owner["attempt"]]
        # A script that calls `ask` and succeeds has left the trial open on purpose, for a later `tell`.
        if job["state"] == "completed" and "run" not in owner and len(job["attempts"]) <= 1:
            return False
        return any(endings) or job["state"] in ("completed", "failed", "stopped")

    def _lose(self, replay: Replay, trial_id: int) -> None:
        """Fails a running trial and enqueues it again. Does nothing if the trial has ended meanwhile."""
        now = datetime.now(timezone.utc).isoformat(timespec="microseconds")
        with self._thread_lock:
            if replay is self._replay:
                try:
                    self._append({"fnode": "lose", "trial_id": trial_id, "time": now, "max_repeats": self.max_repeats})
                except JournalChangedError:
                    self._check_not_broken()

    def _identity(self) -> Dict[str, Any]:
        attempt = "{}.{}".format(os.environ.get("FNODE_EPOCH"), os.environ.get("FNODE_ATTEMPT"))
        return {
            "process": self._worker_id_prefix,
            "job": _context.job_id(),
            "attempt": attempt if is_submitted_job() else None,
        }

    def _is_own(self, owner: Optional[Dict[str, Any]]) -> bool:
        return owner is not None and owner["process"] == self._worker_id_prefix

    def _notice_fork(self) -> None:
        if self._pid != os.getpid():
            self._pid = os.getpid()
            self._worker_id_prefix = self._replay_result._worker_id_prefix = os.urandom(8).hex() + "-"

    # The journal. The caller holds the lock.

    def _append(self, entry: Entry) -> None:
        """:raises JournalChangedError: the entry was not appended, because its ids may have another meaning now."""
        self._check_not_broken()
        if self._is_private_copy:
            self._backend.unread.append(json.loads(json.dumps(entry)))
        else:
            try:
                self._backend.append(entry)
            except JournalChangedError:
                self._reload()
                raise
        self._apply_unread()

    def _insist(self, entry: Entry) -> None:
        """Appends an entry that has the same meaning in every version of the journal."""
        try:
            self._append(entry)
        except JournalChangedError:
            self._append(entry)

    def _read(self, everywhere: bool = False) -> None:
        self._check_not_broken()
        if not self._is_private_copy:
            try:
                self._backend.append(None) if everywhere else self._backend.read()
            except JournalChangedError:
                self._reload()
        self._apply_unread()

    def _apply_unread(self) -> None:
        while self._backend.unread:
            self._replay.apply(self._backend.unread.popleft())

    def _reload(self) -> None:
        """Continues with the version of the journal that has won. Fails if this process could then mix up ids."""
        import optuna

        old, self._is_broken = self._replay, True
        self._replay = Replay("")
        self._backend.rewind()
        self._backend.append(None)
        self._apply_unread()
        # Only now, so that errors of old entries are not raised again.
        self._replay_result._worker_id_prefix = self._worker_id_prefix
        before, after = self._names(old), self._names(self._replay)
        has_asked = any(self._is_own(owner) and "run" not in owner for owner in old.owners.values())
        self._is_broken = has_asked or before != after
        self._check_not_broken()
        text = "The storage %r continues with its version from the other side of a partition. Recent trials are gone."
        optuna.logging.get_logger(_optimize.LOGGER).warning(text, self.name)

    def _names(self, replay: Replay) -> Dict[int, str]:
        studies = replay.result.get_all_studies()
        return {study._study_id: study.study_name for study in studies if study._study_id in self._opened_studies}

    def _check_not_broken(self) -> None:
        if self._is_broken:
            raise JournalChangedError(self.name)


def is_submitted_job() -> bool:
    """Whether a node has started this process, and not a user."""
    return "FNODE_ATTEMPT" in os.environ


def _reopen(name: str, options: Dict[str, Any], opened_studies: Set[int]) -> Storage:
    storage = Storage(name, **options)
    storage._opened_studies.update(opened_studies)
    return storage


@functools.lru_cache(maxsize=None)
def _with_optuna(cls: type) -> Any:
    """A subclass that also inherits from Optuna's class. It is made at the first use, when Optuna is imported."""
    try:
        from optuna.storages import JournalStorage
    except ImportError as error:
        raise MissingPackageError("foundations.optuna needs Optuna ({}); pip install optuna".format(error)) from None
    return cls if issubclass(cls, JournalStorage) else type(cls.__name__, (cls, JournalStorage), {})
