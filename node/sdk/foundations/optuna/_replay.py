"""Turns the entries of a journal into studies. Every process gets the same result from the same entries.

Most entries are those of Optuna's ``JournalStorage``. An entry that starts a trial also has an ``owner``: the process,
its job and attempt, and the slot. A *run* is one call of ``optimize``, and it has one *slot* for each trial of its
budget. A slot holds at most one trial that is not lost, so the budget holds whoever tries to fill it.

Entries with the key ``fnode`` are our own: ``open`` names a run, ``stop`` ends one, and ``lose`` fails a trial and
enqueues it again. Their conditions are checked here, in the order of the journal, so concurrent writers need no lock.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import Any, Callable, DefaultDict, Dict, Optional, Set

from ._journal import Entry

# Numbers of Optuna's journal format.
CREATE_TRIAL, SET_TRIAL_STATE = 4, 6
RUNNING, FAIL, WAITING = 0, 3, 4
# The writer of derived entries. Optuna raises the error of an entry only in the process that wrote it.
_NOBODY = "fnode"


class Replay:
    """The state after some entries.

    :param worker_prefix: identifies the entries of this process.
    :param on_entry: receives the entries that take effect, in the plain format of Optuna.
    """

    def __init__(self, worker_prefix: str, on_entry: Optional[Callable[[Entry], None]] = None) -> None:
        from optuna.storages.journal._storage import JournalStorageReplayResult

        self.result: Any = JournalStorageReplayResult(worker_prefix)
        # By the id of each running trial.
        self.owners: Dict[int, Dict[str, Any]] = {}
        self.lost: Set[int] = set()
        # For each run, the id of the trial in each slot. None if its last trial was lost.
        self.slots: DefaultDict[str, Dict[int, Optional[int]]] = defaultdict(dict)
        # For each stopped run, the error that stopped it, or an empty text.
        self.stops: Dict[str, str] = {}
        # By the token of each `open`.
        self.runs: Dict[str, str] = {}
        self._opened: Counter[Any] = Counter()
        self._on_entry = on_entry

    def apply(self, entry: Entry) -> None:
        """Applies the next entry. Raises Optuna's error if this thread wrote it and it is not allowed."""
        kind = entry.get("fnode")
        if kind == "open":
            # The nth call of each attempt gets the same name, so a later attempt continues the budget.
            caller = (entry["job"], entry["attempt"], entry["study_id"])
            self._opened[caller] += 1
            self.runs[entry["token"]] = "{}:{}:{}".format(entry["job"], entry["study_id"], self._opened[caller])
        elif kind == "stop":
            self.stops[entry["run"]] = self.stops.get(entry["run"]) or entry["error"]
        elif kind == "lose":
            self._lose(entry)
        elif "owner" in entry:
            self._start(entry)
        elif kind is None:
            self._apply_plain(entry)

    def trial(self, trial_id: int) -> Any:
        """The ``FrozenTrial``, or None."""
        return self.result._trials.get(trial_id)

    def _apply_plain(self, entry: Entry) -> None:
        if self._on_entry is not None:
            self._on_entry(entry)
        self.result.apply_logs([entry])
        if entry["op_code"] == SET_TRIAL_STATE and entry["state"] != RUNNING:
            self.owners.pop(entry["trial_id"], None)

    def _start(self, entry: Entry) -> None:
        owner = entry.pop("owner")
        run = owner.get("run")
        if run is not None and (run in self.stops or self.slots[run].get(owner["slot"]) is not None):
            return
        trial_id = entry.get("trial_id", len(self.result._trials))
        before = self.trial(trial_id)
        self._apply_plain(entry)
        if self.trial(trial_id) is not None and (before is None or before.state == WAITING):
            self.owners[trial_id] = owner
            if run is not None:
                self.slots[run][owner["slot"]] = trial_id

    def _lose(self, entry: Entry) -> None:
        trial_id = entry["trial_id"]
        owner = self.owners.get(trial_id)
        if owner is None:
            return
        trial = self.trial(trial_id)
        failure = {"trial_id": trial_id, "state": FAIL, "values": None, "datetime_complete": entry["time"]}
        self._apply_plain(dict(failure, op_code=SET_TRIAL_STATE, worker_id=_NOBODY))
        self.lost.add(trial_id)
        if len(trial.system_attrs.get("retry_history", [])) < entry["max_repeats"]:
            self._apply_plain(_repetition(trial, self.result._trial_id_to_study_id[trial_id]))
            if "run" in owner:
                self.slots[owner["run"]][owner["slot"]] = None


def _repetition(trial: Any, study_id: int) -> Entry:
    """The entry that enqueues a trial again, with the attributes that Optuna's own retry callback sets."""
    from optuna.distributions import distribution_to_json

    # Successive halving must compare the new values, not those of the lost trial.
    kept = {key: value for key, value in trial.system_attrs.items() if not key.startswith("completed_rung_")}
    history = [*kept.get("retry_history", []), trial.number]
    return {
        "op_code": CREATE_TRIAL,
        "worker_id": _NOBODY,
        "study_id": study_id,
        "datetime_start": None,
        "state": WAITING,
        "distributions": {name: distribution_to_json(value) for name, value in trial.distributions.items()},
        "params": {name: trial.distributions[name].to_internal_repr(value) for name, value in trial.params.items()},
        "user_attrs": dict(trial.user_attrs),
        "system_attrs": dict(kept, failed_trial=history[0], retry_history=history),
    }
