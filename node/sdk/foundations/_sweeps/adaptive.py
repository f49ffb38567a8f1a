"""A search whose parameters come from a Python generator. ``python -m foundations._sweeps.adaptive`` is its driver.

The driver is a job, so it runs again when its node is lost. It has no state of its own. It starts the generator from
the beginning and gives it the recorded results, until the generator yields trials that the sweep does not have yet.
Each list of trials is a round of the sweep. A request for a round names its first trial, so it can be repeated.
"""

from __future__ import annotations

import random
import sys
from time import monotonic, sleep

from .. import _client, _console
from .._errors import ConfigurationError, NotFoundError, RefusedError, brief
from .._jobs.deployment import _retry
from . import shipping
from .after_import import after_import, cancel
from .handle import _ENDED_TRIALS, UNFINISHED, Sweep, Trial, driver_id, wait_for_job
from .space import SpaceEncoder, flatten

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, List, Optional

    Params = Dict[str, Any]

# The driver mostly waits. Each trial asks for this much less, so that the driver does not take the place of a trial.
_DRIVER_CPU_MILLI = 1
# Maximum time in seconds for the sweep, and for the values of ended trials, to reach the driver's node.
_SWEEP_DELAY_MAX_S = 60.0
_VALUE_DELAY_MAX_S = 5.0
_CHECK_EVERY_S = 0.05


def add_first_round(definition: Dict[str, Any], function: Callable[[], Any]) -> None:
    """Runs the generator in this process until its first list, and puts that list into the definition.

    :raises TypeError: the function is no generator function, or it yields something else than lists of dicts.
    :raises ConfigurationError: the generator yields nothing, or the definition has first trials already.
    """
    from inspect import isgenerator

    if "first_trials" in definition:
        raise ConfigurationError("a generator chooses the first trials itself; yield them instead of first_trials")
    modules = [module for module in (random, sys.modules.get("numpy.random")) if module is not None]
    states = [module.getstate() if module is random else module.get_state() for module in modules]
    try:
        _seed(definition["seed"])
        generator = function() if callable(function) else None
        if not isgenerator(generator):
            message = "search must be a name such as 'tpe', or a generator function, not {!r}".format(function)
            raise TypeError(brief(message))
        batch = _next_batch(generator, None)[: definition.get("max_trials")]
        generator.close()
    finally:
        cancel("numpy.random")
        for module, state in zip(modules, states):
            (module.setstate if module is random else module.set_state)(state)
    if not batch:
        raise ConfigurationError("the generator has yielded no trials; yield a list of dicts with parameters")
    definition.update(first_trials=batch, max_trials=len(batch))


def start(job: Dict[str, Any], definition: Dict[str, Any], max_trials: Optional[int]) -> Sweep:
    """Submits the sweep with its first round, and the driver."""
    from .start import post, submit

    sweep = submit(dict(job, cpu_milli=max(1, job["cpu_milli"] - _DRIVER_CPU_MILLI)), definition)
    # It needs the code, the packages and the data of the trials, but neither their resources nor their limits.
    shared = "user project bundle checkout environment python image no_entrypoint labels nodes data inputs secrets"
    driver = {name: job[name] for name in [*shared.split(), "shell"] if name in job}
    driver.update(id=driver_id(sweep.id), cpu_milli=_DRIVER_CPU_MILLI, name=(job["name"] or "sweep") + " generator")
    driver["env"] = {name: value for name, value in job["env"].items() if name != "FNODE_WARM"}
    driver["command"] = ["python", "-m", __name__, sweep.id, *([] if max_trials is None else [str(max_trials)])]
    try:
        post("/jobs", driver)
    except Exception:
        sweep.stop()
        raise
    return sweep


def drive(sweep: Sweep, function: Callable[[], Any], max_trials: Optional[int]) -> None:
    """Runs the generator to its end, or until the sweep ends early."""
    _seed(_when_known(sweep.details)["seed"])
    generator, first, results = function(), 0, None
    while max_trials is None or first < max_trials:
        batch = _next_batch(generator, results)[: None if max_trials is None else max_trials - first]
        if not batch:
            return
        details = sweep.details()
        if details["trials"]["total"] <= first:
            if details["state"] != "completed" or details["reason"]:
                _console.info("The generator ends, because the sweep has ended early.")
                return
            _extend(sweep, first, batch)
        results = _wait_for_trials(sweep, first, len(batch))
        _check_same(batch, results)
        first += len(batch)
        _console.info("{} trials have ended.".format(first))


def _seed(seed: int) -> None:
    random.seed(seed)
    after_import("numpy.random", lambda module: module.seed(seed % (1 << 32)))


def _next_batch(generator: Any, results: Optional[List[Trial]]) -> List[Params]:
    """The next parameters. Empty at the end of the generator."""
    try:
        batch = generator.send(results)
    except StopIteration:
        return []
    if not isinstance(batch, (list, tuple)):
        raise TypeError("the generator must yield a list of dicts with parameters, not {}".format(type(batch).__name__))
    return [SpaceEncoder(allows_objects=False).pinned(params) for params in batch]


def _when_known(request: Callable[[], Any]) -> Any:
    """Repeats a request while the node does not know the sweep or its newest round."""
    deadline = monotonic() + _SWEEP_DELAY_MAX_S
    while True:
        try:
            return _retry(request)
        except RefusedError as error:
            is_behind = isinstance(error, NotFoundError) or "try again" in error.hint
            if not is_behind or monotonic() > deadline:
                raise
        sleep(_CHECK_EVERY_S)


def _extend(sweep: Sweep, first: int, batch: List[Params]) -> None:
    body = {"params": batch, "first": first}
    _when_known(lambda: _client.default().request("POST", sweep._path("/extend"), body))


def _wait_for_trials(sweep: Sweep, first: int, count: int) -> List[Trial]:
    """Waits until these trials have their final results, so that a later driver reads the same ones."""
    deadline = None
    while True:
        details, trials = sweep.details(), sweep.trials(first=first, limit=count)
        has_later_round = details["trials"]["total"] > first + count
        has_ended = all(trial.state in _ENDED_TRIALS for trial in trials)
        if not has_ended or (details["state"] in UNFINISHED and not has_later_round):
            wait_for_job(details["rounds"][-1], 1 if has_later_round else 30)
            continue
        # The end of a trial and its values come from different nodes.
        deadline = deadline or monotonic() + _VALUE_DELAY_MAX_S
        is_missing = details.get("objective") and any(it.state == "completed" and it.step is None for it in trials)
        if not is_missing or monotonic() > deadline:
            return trials
        sleep(_CHECK_EVERY_S)


def _check_same(batch: List[Params], trials: List[Trial]) -> None:
    """The generator must not get results for other parameters than those that it has yielded."""
    for index, params in enumerate(batch):
        recorded = flatten(trials[index].params) if index < len(trials) else None
        if recorded is None or any(recorded.get(name, value) != value for name, value in flatten(params).items()):
            text = (
                "the generator has yielded {}, but the sweep has {} at this place; make it depend only on the results "
                "and on seeded random numbers"
            )
            raise ConfigurationError(text.format(params, recorded))


def main() -> None:
    """Runs the driver. The arguments are the id of the sweep, and optionally the maximum number of trials."""
    sweep, max_trials = Sweep(sys.argv[1]), int(sys.argv[2]) if len(sys.argv) > 2 else None
    target = shipping.receive()
    drive(sweep, target.generator, max_trials)


if __name__ == "__main__":
    main()
