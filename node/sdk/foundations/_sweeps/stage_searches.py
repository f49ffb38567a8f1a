"""The searches of Foundations over stages. `Stage` describes their arguments."""

from __future__ import annotations

import math
import operator
import random

from .. import _client, _console
from .._jobs.deployment import Deployment
from .._stages import driver_script
from . import start
from .hyperparameters import DiscreteHyperparameter, FloatingHyperparameter, IntegerHyperparameter
from .space import SpaceEncoder
from .trial import Target

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Iterable, List, Optional

    from .._stages.stage import Stage

    Params = Dict[str, Any]

_RANGES = (DiscreteHyperparameter, FloatingHyperparameter, IntegerHyperparameter)


def grid_search(last: Stage, ranges: Params, max_iterations: Optional[int]) -> Dict[str, Deployment]:
    """Implements `Stage.grid_search`."""
    space = {name: list(_method(ranges, name, "grid_elements")()) for name in sorted(ranges)}
    count = math.prod(map(len, space.values())) if space else 0
    encoder = SpaceEncoder(is_grid=True)
    if max_iterations is not None:
        count = min(count, operator.index(max_iterations))
    return _start(last, encoder, {"method": "grid", "parameters": encoder.parameters(space)}, count)


def random_search(last: Stage, ranges: Params, max_iterations: int) -> Dict[str, Deployment]:
    """Implements `Stage.random_search`."""
    count, encoder = operator.index(max_iterations), SpaceEncoder()
    samplers = {name: _method(ranges, name, "random_sample") for name in ranges}
    if not ranges or any(type(value) not in _RANGES for value in ranges.values()):
        # Only this process can draw from the user's own classes.
        draws = [{name: sample() for name, sample in samplers.items()} for _ in range(count)]
        return _start(last, encoder, {"first_trials": [encoder.pinned(params) for params in draws]}, count)
    for sample in samplers.values() if count > 0 else ():
        # Raises the error of an empty range.
        sample()
    definition = {"method": "random", "parameters": encoder.parameters(ranges), "seed": random.getrandbits(32)}
    return _start(last, encoder, definition, count)


def adaptive_search(
    last: Stage,
    initial: Iterable[Params],
    generate: Callable[[Any], Iterable[Params]],
    error_handler: Optional[Callable[[Exception], None]],
) -> None:
    """Implements `Stage.adaptive_search`. The jobs are no sweep, because each starts without waiting for the others."""
    if driver_script.is_loading():
        driver_script.skip_run()
        return
    running = []

    def run_all(sets: Iterable[Params]) -> None:
        for params in sets:
            running.append(_run(last, params))

    run_all(initial)
    while running:
        job = _next_ended(running)
        running.remove(job)
        run_all(generate(_metrics(job, error_handler)) or ())
    _console.info("Adaptive search completed.")


def _run(last: Stage, params: Params) -> Deployment:
    """Submits a job, also in a job. There, `run` would execute the stages, and a failure would end the search."""
    from .._stages.submit import submit_graph

    start.check_holes(last, params)
    return submit_graph(last, dict(params), None, False)


def _next_ended(jobs: List[Deployment]) -> Deployment:
    from .._jobs.deployment import _ENDED, _retry

    while True:
        for job in jobs:
            if _retry(job._job)["state"] in _ENDED:
                return job
        _retry(lambda: _client.default().wait(jobs[0].job_name(), 1))


def _metrics(job: Deployment, error_handler: Optional[Callable[[Exception], None]]) -> Optional[Params]:
    try:
        job.fetch_job_results()
        return dict(job.get_job_details()["metrics"])
    except Exception as error:
        if error_handler is None:
            raise
        error_handler(error)
        return None


def _method(ranges: Params, name: str, method: str) -> Callable[[], Any]:
    if not hasattr(ranges[name], method):
        text = "the range of `{}` is a {}; use one such as foundations.DiscreteHyperparameter([1, 2])"
        # Foundations documents this class.
        raise AttributeError(text.format(name, type(ranges[name]).__name__))
    return getattr(ranges[name], method)


def _start(last: Stage, encoder: SpaceEncoder, definition: Params, count: int) -> Dict[str, Deployment]:
    if count <= 0:
        return {}
    if driver_script.is_loading():
        sweep = start.skip()
    else:
        start.check_not_recursive()
        start.check_holes(last, start._top_names(definition))
        target = Target(last, "stage", encoder.objects, False, False, None)
        job = start.prepare({"stages": {"command": start._command(last)}}, target, {"warm": True})
        sweep = start.submit(job, dict(definition, max_trials=count))
    ids = ["{}/{}".format(sweep.id, number) for number in range(count)]
    return {job_id: Deployment(job_id) for job_id in ids}
