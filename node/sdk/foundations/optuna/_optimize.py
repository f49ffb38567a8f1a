"""The loop of ``Study.optimize`` for studies in our storage.

Optuna offers a storage no way to take part in that loop. `install` therefore wraps the method. Studies in other
storages still get the original one.
"""

from __future__ import annotations

import copy
import functools
import gc
import inspect
import itertools
import os
import time
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any, Callable, Dict, Iterator, List, Optional, Set

from .._functions import script
from .._stages import driver_script

if TYPE_CHECKING:
    from ._storage import Storage

# Below the logger of Optuna, so that its verbosity applies.
LOGGER = "optuna.foundations"
# Time in seconds between two looks at a slot that another attempt of the job holds.
_WAIT_S = 1.0
# In the job of a trial: the number of trials that the study had before its array.
FIRST_VARIABLE = "FOUNDATIONS_EARLIER_TRIALS"


class Run:
    """One call of ``Study.optimize``, with its arguments."""

    def __init__(self, study: Any, arguments: Dict[str, Any]) -> None:
        from optuna.progress_bar import _ProgressBar

        catch = arguments["catch"]
        self.study = study
        self.storage: Storage = study._storage
        self.objective = arguments["func"]
        self.n_trials: Optional[int] = arguments["n_trials"]
        self.n_jobs: int = arguments["n_jobs"]
        self.catch = (catch,) if isinstance(catch, type) else tuple(catch)
        self.gc_after_trial: bool = arguments["gc_after_trial"]
        self.name = self.storage._open_run(study._study_id)
        self.progress = _ProgressBar(arguments["show_progress_bar"], self.n_trials, arguments["timeout"])
        self._timeout_s: Optional[float] = arguments["timeout"]
        self._callbacks = list(arguments["callbacks"] or ())
        self._start = time.monotonic()

    def should_stop(self) -> bool:
        """Whether ``study.stop`` was called, or the time is over."""
        is_late = self._timeout_s is not None and time.monotonic() - self._start >= self._timeout_s
        return bool(self.study._stop_flag) or is_late

    def on_finished(self, trial: Any) -> None:
        """Calls the callbacks of the user."""
        for callback in self._callbacks:
            callback(self.study, copy.deepcopy(trial))
        self.progress.update(time.monotonic() - self._start, self.study)


@functools.lru_cache(maxsize=None)
def install() -> None:
    """Wraps ``Study.optimize``, once."""
    from optuna import Study

    from ._storage import Storage

    original = Study.optimize

    @functools.wraps(original)
    def optimize(study: Any, *args: Any, **kwargs: Any) -> None:
        if not isinstance(study._storage, Storage):
            original(study, *args, **kwargs)
        elif driver_script.is_loading():
            driver_script.skip_run()
        else:
            call = inspect.signature(original).bind(study, *args, **kwargs)
            call.apply_defaults()
            script.note_submission()
            _optimize(study, call.arguments)

    Study.optimize = optimize  # type: ignore[method-assign,assignment]


def _optimize(study: Any, arguments: Dict[str, Any]) -> None:
    from ._distribute import run_as_jobs
    from ._storage import is_submitted_job

    if study._thread_local.in_optimize_loop:
        raise RuntimeError("Nested invocation of `Study.optimize` method isn't allowed.")
    run = Run(study, arguments)
    study._stop_flag = False
    study._thread_local.in_optimize_loop = True
    try:
        if run.storage.distribute or (run.storage.distribute is None and not is_submitted_job()):
            run_as_jobs(run)
        else:
            # Alone, a seeded study gives the same trials as with any other storage.
            _run_here(run, seeded_per_trial(study.sampler, run.objective) if is_submitted_job() else run.objective)
    finally:
        study._thread_local.in_optimize_loop = False
        run.progress.close()


def _run_here(run: Run, objective: Callable[[Any], Any]) -> None:
    def work(slots: Iterator[int]) -> None:
        run.study._thread_local.in_optimize_loop = True
        try:
            for slot in itertools.takewhile(lambda _: not run.should_stop(), slots):
                trial = fill_slot(run.study, run.name, slot, objective, run.catch)
                if run.gc_after_trial:
                    gc.collect()
                if trial is not None:
                    run.on_finished(trial)
        except BaseException:
            run.study._stop_flag = True
            raise

    threads = (os.cpu_count() or 1) if run.n_jobs == -1 else run.n_jobs
    replay = None
    # If the journal has changed its version, trials that had filled earlier slots can be gone.
    while replay is not run.storage._replay:
        replay = run.storage._replay
        slots = itertools.count(1) if run.n_trials is None else iter(range(1, run.n_trials + 1))
        if threads == 1:
            work(slots)
            continue
        with ThreadPoolExecutor(threads) as pool:
            try:
                list(pool.map(work, [slots] * threads))
            except BaseException:
                run.study._stop_flag = True
                raise


def fill_slot(study: Any, run: str, slot: int, objective: Callable[[Any], Any], catch: Any) -> Any:
    """Runs a trial in the slot, and returns it. Returns None if another process did that, or if the run is stopped."""
    from optuna.study._optimize import _run_trial

    from ._storage import SlotTaken

    storage: Storage = study._storage
    while _wait_until_free(storage, run, slot):
        with storage._claim(run, slot) as claim:
            try:
                _run_trial(study, objective, catch)
            except SlotTaken:
                continue
            except Exception:
                # Optuna raises various errors for a trial that was taken away.
                if claim.replay is storage._replay and claim.trial_id not in claim.replay.lost:
                    raise
            else:
                if claim.replay is storage._replay and claim.trial_id is not None:
                    return claim.replay.trial(claim.trial_id)
    return None


def _wait_until_free(storage: Storage, run: str, slot: int) -> bool:
    """Whether the slot needs a trial. Waits while another process runs one in it."""
    while True:
        with storage._thread_lock:
            storage._read()
            replay = storage._replay
            trial_id = replay.slots[run].get(slot)
            if trial_id is None:
                return run not in replay.stops
            owner = replay.owners.get(trial_id)
        if owner is None:
            return False
        # This process has given up its own trial when the journal changed its version.
        if storage._is_own(owner) or storage._is_lost(replay, trial_id, {}):
            storage._lose(replay, trial_id)
        else:
            time.sleep(_WAIT_S)


def seeded_per_trial(sampler: Any, objective: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Wraps the objective so that the random numbers of the sampler depend on its seed and the number of the trial.

    Otherwise all processes with a copy of a seeded sampler would try the same parameters.
    """
    generators = [(generator, generator.randint(2**31)) for generator in _generators(sampler, set())]

    def seeded(trial: Any) -> Any:
        # A repetition draws like the lost trial, also for parameters that this had not reached.
        number = trial.storage.get_trial(trial._trial_id).system_attrs.get("failed_trial", trial.number)
        for generator, seed in generators:
            generator.seed([seed, number])
        return objective(trial)

    return seeded


def _generators(value: Any, seen: Set[int]) -> List[Any]:
    """The instances of numpy's ``RandomState`` in a sampler and in the samplers that it contains."""
    from numpy.random import RandomState
    from optuna.samplers import BaseSampler
    from optuna.samplers._lazy_random_state import LazyRandomState

    if id(value) in seen:
        return []
    seen.add(id(value))
    if isinstance(value, LazyRandomState):
        return [value.rng]
    if isinstance(value, BaseSampler):
        return [generator for part in vars(value).values() for generator in _generators(part, seen)]
    return [value] if isinstance(value, RandomState) else []
