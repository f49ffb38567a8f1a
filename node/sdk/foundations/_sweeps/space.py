"""Converts a space of Python objects to the ``parameters`` of a sweep's definition. The node checks the result."""

from __future__ import annotations

import math
from collections.abc import Iterator, MappingView, Set

from .._errors import brief
from .._json_values import DEPTH_MAX, scalar
from ..tune import Range
from .hyperparameters import DiscreteHyperparameter, FloatingHyperparameter
from .trial import label_text

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Mapping, Optional, Tuple

    from .trial import Objects

    Path = Tuple[str, ...]

# A dict with these keys is written as in a sweep file.
_FILE_KEYS = ({"min", "max"}, {"values"}, {"value"}, {"distribution"}, {"parameters"})
_LABEL_MAX = 60
# The modules in which other tools define their ranges.
_OTHER_TOOLS = ("scipy.stats.", "optuna.distributions.", "ray.tune.", "hyperopt.", "skopt.space.", "ConfigSpace.")


class SpaceEncoder:
    """Converts the space and the pinned trials of one sweep.

    A value that JSON cannot store gets a label. `objects` contains these values, for `trial.restore_objects`.

    :param allows_objects: False if the trials cannot get such values. Tuples then become lists.
    """

    def __init__(self, is_grid: bool = False, allows_objects: bool = True) -> None:
        self.objects: Objects = {}
        self._is_grid = is_grid
        self._allows_objects = allows_objects

    def parameters(self, space: Mapping[str, Any], path: Path = ()) -> Dict[str, Any]:
        """The ``parameters`` of a definition.

        :raises TypeError: the space is no dict with strings as keys, or it has an unsuitable value.
        """
        _check_names(space, "the space", path)
        if not path and _is_whole_definition(space):
            raise TypeError(
                'the space is a whole sweep configuration; pass config["parameters"] as the space, and the rest as '
                "search=, objective=, goal=, max_trials= and scheduler="
            )
        return {name: self._parameter(value, (*path, name)) for name, value in space.items()}

    def pinned(self, params: Mapping[str, Any], path: Path = ()) -> Dict[str, Any]:
        """The values of one trial."""
        _check_names(params, "the parameters of a trial", path)
        pinned = {}
        for name, value in params.items():
            inner = (*path, name)
            is_nested = any(known[: len(inner)] == inner and known != inner for known in self.objects)
            pinned[name] = self.pinned(value, inner) if is_nested else self._value(value, inner)
        return pinned

    def _parameter(self, value: Any, path: Path) -> Dict[str, Any]:
        if isinstance(value, Range):
            return {key: self._field(key, field, path) for key, field in value.fields.items()}
        _check_not_foreign(value, ".".join(path))
        if isinstance(value, FloatingHyperparameter) and not self._is_grid:
            low, high = sorted((float(value._min), float(value._max)))
            return {"min": low, "max": high} if low < high else {"value": low}
        numbers = value._values if isinstance(value, DiscreteHyperparameter) else value
        if isinstance(numbers, range) and len(numbers) > 1 and numbers.step > 0:
            return {"min": numbers[0], "max": numbers[-1], "step": numbers.step}
        if isinstance(value, (DiscreteHyperparameter, FloatingHyperparameter)):
            value = value.grid_elements()
        if isinstance(value, (list, range)) or getattr(value, "ndim", 0) == 1:
            return {"values": [self._value(element, path) for element in value]}
        if isinstance(value, tuple):
            text = (
                "the tuple of `{}` could mean a range, a choice or one value; use tune.uniform, a list or tune.constant"
            )
            raise TypeError(text.format(".".join(path)))
        if isinstance(value, dict) and value:
            if any(keys <= value.keys() for keys in _FILE_KEYS):
                return value
            return {"parameters": self.parameters(value, path)}
        return {"value": self._value(value, path)}

    def _field(self, key: str, field: Any, path: Path) -> Any:
        if key == "values":
            return [self._value(element, path) for element in field]
        return self._value(field, path) if key == "value" else field

    def _value(self, value: Any, path: Path) -> Any:
        """The value itself if JSON can store it, else its label."""
        try:
            label = _plain(value, 0)
        except TypeError:
            if not self._allows_objects:
                text = "the value {} of `{}` cannot be sent as JSON; use numbers, strings, lists or dicts"
                raise TypeError(text.format(_name(value), ".".join(path))) from None
            return self._label(value, path)
        if self._allows_objects and not _is_same_type(label, value):
            self.objects.setdefault(path, {})[label_text(label)] = value
        return label

    def _label(self, value: Any, path: Path) -> str:
        table = self.objects.setdefault(path, {})
        label, number = _name(value), 1
        while table.setdefault(label_text(label), value) is not value:
            number += 1
            label = "{} #{}".format(_name(value), number)
        return label


def _is_whole_definition(space: Mapping[str, Any]) -> bool:
    """Whether this is the argument of ``wandb.sweep``, or the content of a sweep file."""
    if not isinstance(space.get("parameters"), dict):
        return False
    return len(space) == 1 or isinstance(space.get("method"), str) or isinstance(space.get("metric"), (str, dict))


def _check_not_foreign(value: Any, name: str) -> None:
    """Refuses what other tools take for a range. It would become a constant or a nested parameter."""
    if isinstance(value, (Set, MappingView, Iterator)):
        text = "`{}` is a {}; write a list of the values to try, or tune.constant(...) for one value"
        raise TypeError(text.format(name, type(value).__name__))
    if isinstance(value, dict) and "grid_search" in value:
        raise TypeError('`{}` is a grid_search of Ray; write a list of the values, and pass search="grid"'.format(name))
    for kind in dict.fromkeys(map(type, value)) if isinstance(value, list) else [type(value)]:
        modules = ["{}.".format(base.__module__) for base in kind.__mro__]
        tool = next((module for module in modules if module.startswith(_OTHER_TOOLS)), None)
        if tool is not None:
            text = (
                "`{}` has a range of {}; write a list, or uniform, log_uniform, integer or normal from "
                "foundations.tune (tune.choice passes such objects unchanged)"
            )
            raise TypeError(text.format(name, tool.partition(".")[0]))


def _check_names(mapping: Any, what: str, path: Path) -> None:
    if not hasattr(mapping, "items"):
        raise TypeError("{} must be a dict, not {}".format(what, type(mapping).__name__))
    if len(path) > DEPTH_MAX:
        raise TypeError("{} has more than {} nested levels, or contains itself".format(what, DEPTH_MAX))
    for name in mapping:
        if not isinstance(name, str):
            raise TypeError(brief("the name of a parameter must be a string, not {!r}".format(name)))


def _plain(value: Any, depth: int) -> Any:
    """Converts a value to the types of JSON.

    :raises TypeError: this is not possible.
    """
    value = scalar(value)
    kind = type(value)
    if value is None or kind in (bool, str) or (kind is int and -(1 << 63) <= value < 1 << 63):
        return value
    if kind is float and math.isfinite(value):
        return value
    if depth < DEPTH_MAX and kind in (list, tuple):
        return [_plain(element, depth + 1) for element in value]
    if depth < DEPTH_MAX and kind is dict and all(type(key) is str for key in value):
        return {key: _plain(element, depth + 1) for key, element in value.items()}
    raise TypeError(kind.__name__)


def _is_same_type(label: Any, value: Any) -> bool:
    """False if the value contains a tuple, which is a list in its label."""
    return not isinstance(label, (list, dict)) or label == value


def _name(value: Any) -> str:
    name: Optional[str] = getattr(value, "__name__", None)
    text = name if isinstance(name, str) else " ".join(repr(value).split())
    # An address would differ in each run, and with it the seed of the trial.
    return type(value).__name__ if " at 0x" in text else text[:_LABEL_MAX]


def nest(params: Mapping[str, Any], names: Any) -> Dict[str, Any]:
    """Converts the parameters of a trial in the API to those that its function gets.

    :param names: the names of the space. Only in these, a dot separates the keys of nested dicts.
    """
    nested: Dict[str, Any] = {}
    for name, value in params.items():
        *parents, last = name.split(".") if name in names else [name]
        level = nested
        for parent in parents:
            level = level.setdefault(parent, {})
        level[last] = value
    return nested


def flatten(params: Mapping[str, Any], prefix: str = "") -> Dict[str, Any]:
    """Joins the keys of nested dicts with dots."""
    flat: Dict[str, Any] = {}
    for name, value in params.items():
        flat.update(
            flatten(value, prefix + name + ".") if isinstance(value, dict) and value else {prefix + name: value}
        )
    return flat
