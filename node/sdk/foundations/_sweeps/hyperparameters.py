"""The ranges of Foundations, for `Stage.grid_search` and `Stage.random_search`. `foundations.sweep` takes them too."""

from __future__ import annotations

import random

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterable, List, Optional, Sequence

# A grid has at most as many values as an array has jobs.
_GRID_MAX = 1_000_000
# The share of a step by which the last value of a grid may miss `max`, because floats are rounded.
_TOLERANCE = 1e-9


class DiscreteHyperparameter:
    """A list of values.

    Example::

        >>> import foundations
        >>> foundations.DiscreteHyperparameter(["adam", "sgd"]).grid_elements()
        ['adam', 'sgd']
    """

    def __init__(self, values: Iterable[Any]) -> None:
        self._values: Sequence[Any] = values if isinstance(values, range) else list(values)

    def grid_elements(self) -> List[Any]:
        """All values."""
        return list(self._values)

    def random_sample(self) -> Any:
        """One of the values.

        :raises ValueError: there is no value.
        """
        if not self._values:
            raise ValueError("cannot sample from empty list")
        return random.choice(self._values)


class IntegerHyperparameter(DiscreteHyperparameter):
    """The numbers of ``range(start, stop, step)``. `stop` is not among them.

    Example::

        >>> import foundations
        >>> foundations.IntegerHyperparameter(1, 7, 2).grid_elements()
        [1, 3, 5]
    """

    def __init__(self, start: int, stop: int, step: int = 1) -> None:
        super().__init__(range(start, stop, step))


class FloatingHyperparameter:
    """The numbers from `min` to `max`, including both.

    :param step: the distance between the values of a grid. A random search ignores it.

    Example::

        >>> import foundations
        >>> foundations.FloatingHyperparameter(0.1, 0.3, 0.1).grid_elements()
        [0.1, 0.2, 0.3]
    """

    def __init__(self, min: float, max: float, step: Optional[float] = None) -> None:
        self._min = min
        self._max = max
        self._step = step

    def grid_elements(self) -> List[float]:
        """The values of a grid.

        :raises TypeError: there is no step.
        :raises ValueError: the step is not positive, or it gives more than a million values.
        """
        if self._step is None:
            raise TypeError("step cannot be None")
        if self._step == 0:
            raise ValueError("step cannot be 0 for grid search")
        if self._min > self._max:
            return []
        steps = (self._max - self._min) / self._step + _TOLERANCE
        if self._step < 0 or not steps < _GRID_MAX:
            raise ValueError("a step of {} gives too many values; use a larger one".format(self._step))
        values = [self._min + index * self._step for index in range(int(steps) + 1)]
        return [float("{:.15g}".format(value)) if isinstance(value, float) else value for value in values]

    def random_sample(self) -> float:
        """A number from the uniform distribution."""
        return random.uniform(self._min, self._max)
