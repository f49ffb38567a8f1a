"""Runs the function or the stages of a sweep in one trial. Trials can be short, so this module imports little."""

from __future__ import annotations

import json
import os
import random
import sys

from .. import _console
from .._functions import rebuild, script
from .._json_values import is_single
from .._process.end import begin_submitted_job, finish_submitted_job
from .._tracking.parameters import load_parameters, log_params
from . import reports, shipping
from .after_import import after_import

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Optional, Tuple

    # For the keys that lead to a parameter: the objects among its values, by the JSON text of their labels.
    Objects = Dict[Tuple[str, ...], Dict[str, Any]]


def _restore_arguments(arguments: List[str]) -> None:
    """The pickles of earlier releases call this."""
    if arguments:
        sys.argv[:] = arguments


class Target:
    """What each trial of a sweep runs.

    :param function: a function or a stage.
    :param style: how it gets the parameters: ``keywords``, ``dict``, ``nothing`` or ``stage``.
    :param has_result: whether its result is the objective.
    :param uses_cache: whether a trial may take the result of an identical one.
    :param generator: the function that returns the generator of an adaptive search.
    """

    def __init__(
        self, function: Any, style: str, objects: Objects, has_result: bool, uses_cache: Optional[bool], generator: Any
    ) -> None:
        self.function = function
        self.style = style
        self.objects = objects
        self.has_result = has_result
        self.uses_cache = uses_cache
        self.generator = generator


def main() -> None:
    """Runs the trial that this process is. With ``reuse=True``, the node may then give it further trials."""
    _run_trial(shipping.receive())
    process = getattr(sys.modules.get("_foundations_warm.reuse"), "current", None)
    while process is not None:
        script.leave()
        rebuild.classes.clear()
        obstacle = process.clean_up(finish_submitted_job)
        if obstacle is not None:
            _console.info("The process of this trial is not reused, because {}.".format(obstacle))
            return
        process.next_job()
        _console.forget_printed_warnings()
        begin_submitted_job()
        _run_trial(process.load(shipping.receive))


def _run_trial(target: Target) -> None:
    plain = load_parameters(log_parameters=False)
    params = restore_objects(plain, target.objects)
    # A trial that `fnode rerun` has made an ordinary job still has its seed.
    seed = int(os.environ.get("FNODE_TRIAL_SEED", 0))
    seed_generators(seed)
    after_import("wandb", _connect_wandb)
    if target.style == "stage":
        result = _run_stages(target.function, params, plain)
    else:
        log_params(plain)
        result = _call(target, params, seed)
    if target.has_result and result is not None and not script.is_repetition:
        metrics = reports.as_metrics(result)
        reports.current().finish({name: value for name, value in metrics.items() if _is_metric(name, value)})


def seed_generators(seed: int) -> None:
    """Seeds the global generators of Python, NumPy and torch, without importing the last two."""
    random.seed(seed)
    after_import("numpy.random", lambda module: module.seed(seed))
    after_import("torch", lambda module: module.manual_seed(seed))


def restore_objects(params: Dict[str, Any], objects: Objects, path: Tuple[str, ...] = ()) -> Dict[str, Any]:
    """Replaces the labels of values that JSON cannot store, such as classes and tuples, with these values."""
    restored = {}
    for name, value in params.items():
        table = objects.get((*path, name))
        if table is not None:
            value = table.get(label_text(value), value)
        elif isinstance(value, dict):
            value = restore_objects(value, objects, (*path, name))
        restored[name] = value
    return restored


def label_text(label: Any) -> str:
    """The key of a label in `Objects`."""
    return json.dumps(label, sort_keys=True)


def _call(target: Target, params: Dict[str, Any], seed: int) -> Any:
    args = (params,) if target.style == "dict" else ()
    kwargs = params if target.style == "keywords" else {}
    if not target.uses_cache or script.is_repetition:
        return target.function(*args, **kwargs)
    from .trial_cache import call

    # The function can also read its parameters from their file or from wandb, so they always count.
    return call(target.function, args, kwargs, (seed, reports.objective_name(), params))


def _run_stages(last: Any, params: Dict[str, Any], plain: Dict[str, Any]) -> Any:
    from .._stages.graph_run import GraphRun

    return GraphRun(last, params).execute(logged_params=plain)


def _is_metric(name: str, value: Any) -> bool:
    """Warns of other values. They must not fail a trial whose work is done."""
    if is_single(value) or (isinstance(value, list) and all(map(is_single, value))):
        return True
    _console.warning(
        "The result `{}` is not logged, because a metric cannot be a {}.".format(name, type(value).__name__)
    )
    return False


def _connect_wandb(module: Any) -> None:
    from ..wandb_trial import connect

    connect(module)
