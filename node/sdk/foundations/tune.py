"""Ranges of parameters and schedulers for `foundations.sweep`.

Each range takes ``when``, a condition on other parameters. The parameter exists only in trials in which it is true.

Example::

    >>> from foundations import tune
    >>> space = {
    ...     "rate": tune.log_uniform(1e-5, 0.1),
    ...     "optimizer": ["adam", "sgd"],
    ...     "momentum": tune.uniform(0, 0.99, when="optimizer == 'sgd'"),
    ...     "model": {"layers": tune.integer(1, 8)},
    ... }
    >>> tune.ASHA(max_step=27)
    ASHA(min_step=1, max_step=27, reduction=3, resume=True)
"""

from __future__ import annotations

import operator as _operator

from ._json_values import scalar as _scalar

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterable, Optional

__all__ = [
    "ASHA",
    "PBT",
    "Hyperband",
    "Median",
    "Range",
    "Scheduler",
    "choice",
    "constant",
    "integer",
    "log_uniform",
    "normal",
    "uniform",
]


class _Fields:
    """A part of a sweep's definition. `fields` has the keys of a sweep file."""

    def __init__(self, **fields: Any) -> None:
        self.fields = {name: _scalar(value) for name, value in fields.items() if value is not None}

    def __repr__(self) -> str:
        return "{}({})".format(type(self).__name__, ", ".join("{}={!r}".format(*item) for item in self.fields.items()))


class Range(_Fields):
    """The values that a parameter can have. The functions of this module return ranges."""


def uniform(min: float, max: float, *, step: Optional[float] = None, when: Optional[str] = None) -> Range:
    """Numbers from `min` to `max`, all equally likely.

    :param step: the distance between possible values. A grid needs it.
    """
    return Range(min=float(min), max=float(max), step=step, when=when)


def log_uniform(min: float, max: float, *, when: Optional[str] = None) -> Range:
    """Numbers from `min` to `max`, with the same probability for each order of magnitude. `min` must be above 0."""
    return Range(min=float(min), max=float(max), log=True, when=when)


def normal(mean: float, deviation: float, *, when: Optional[str] = None) -> Range:
    """Numbers from a normal distribution with this mean and standard deviation."""
    return Range(distribution="normal", mu=float(mean), sigma=float(deviation), when=when)


def integer(min: int, max: int, *, step: Optional[int] = None, log: bool = False, when: Optional[str] = None) -> Range:
    """Whole numbers from `min` to `max`, including both.

    :param step: the distance between possible values. The default is 1.
    :param log: whether each order of magnitude has the same probability.
    :raises TypeError: a limit is no whole number.
    """
    return Range(min=_operator.index(min), max=_operator.index(max), step=step, log=log or None, when=when)


def choice(values: Iterable[Any], *, weights: Optional[Iterable[float]] = None, when: Optional[str] = None) -> Range:
    """One of `values`. A plain list in a space means the same. A function can get any value that can be pickled.

    :param weights: the relative probability of each value. By default, all are equally likely.
    :raises TypeError: the values are a string, or a set, whose order can change.
    """
    if isinstance(values, (str, set, frozenset)):
        raise TypeError("choice takes a list of values, not a {}".format(type(values).__name__))
    shares = None if weights is None else [float(weight) for weight in weights]
    total = sum(shares or ()) or 1.0
    return Range(values=list(values), probabilities=shares and [share / total for share in shares], when=when)


def constant(value: Any, *, when: Optional[str] = None) -> Range:
    """The same value in all trials. Only lists, tuples and dicts need this function."""
    return Range(values=[value], when=when)


class Scheduler(_Fields):
    """Ends bad trials early. It compares the values of `foundations.report`, and steps are those of the reports."""

    kind = ""


class ASHA(Scheduler):
    """Asynchronous successive halving. At each milestone, only the best of every `reduction` trials goes on.

    :param max_step: the step at which a trial is complete.
    :param min_step: the first milestone. Each further one is `reduction` times as large.
    :param resume: whether trials pause and continue later from their checkpoint. Use False for trials that save no
        checkpoints. They then stop at a milestone.
    """

    kind = "asha"

    def __init__(self, max_step: int, *, min_step: int = 1, reduction: int = 3, resume: bool = True) -> None:
        super().__init__(min_step=min_step, max_step=max_step, reduction=reduction, resume=resume)


class Hyperband(Scheduler):
    """Like `ASHA`, but the trials are divided into brackets with different first milestones. This helps slow starters.

    :param brackets: the number of brackets. The default is the number of milestones.
    """

    kind = "hyperband"

    def __init__(
        self,
        max_step: int,
        *,
        min_step: int = 1,
        reduction: int = 3,
        brackets: Optional[int] = None,
        resume: bool = True,
    ) -> None:
        super().__init__(min_step=min_step, max_step=max_step, reduction=reduction, brackets=brackets, resume=resume)


class Median(Scheduler):
    """Stops a trial whose best value is worse than the median of the other trials' means. It needs no checkpoints.

    :param min_step: the first step at which trials are compared.
    :param interval: the number of steps between two comparisons.
    :param min_trials: the number of other trials that must have reached a step before a trial is stopped there.
    """

    kind = "median"

    def __init__(
        self, *, min_step: Optional[int] = None, interval: Optional[int] = None, min_trials: Optional[int] = None
    ) -> None:
        super().__init__(min_step=min_step, interval=interval, min_trials=min_trials)


class PBT(Scheduler):
    """Population-based training. The worst trials continue from the checkpoint of a good one, with changed parameters.

    :param max_step: the step at which a trial is complete.
    :param interval: the number of steps between two comparisons.
    :param quantile: the share of the trials that count as the worst, and as the best.
    """

    kind = "pbt"

    def __init__(self, max_step: int, *, interval: int, quantile: Optional[float] = None) -> None:
        super().__init__(max_step=max_step, interval=interval, quantile=quantile)
