"""The summary of a run of W&B without an account. It has what W&B's own service would compute."""

from __future__ import annotations

from collections.abc import Mapping
from fnmatch import fnmatchcase
from typing import Any, Callable

from .._json_values import scalar


class Statistics:
    """Follows the metrics for which ``define_metric`` has chosen a summary."""

    def __init__(self) -> None:
        self._chosen: dict[str, list[str]] = {}
        self._values: dict[str, dict[str, float]] = {}

    def define(self, pattern: str, summary: str) -> None:
        self._chosen[pattern] = summary.lower().replace(" ", "").split(",")

    def add(self, summary: dict[str, Any], data: Mapping[str, Any], prefix: str = "") -> None:
        """Puts logged values into the summary, without counting them as assignments."""
        for key, given in data.items():
            name, value = f"{prefix}{key}", scalar(given)
            matching = (words for it, words in self._chosen.items() if it.endswith("*") and fnmatchcase(name, it))
            words = self._chosen.get(name) or next(matching, [])
            if isinstance(value, Mapping):
                known = dict.get(summary, key)
                value = known if isinstance(known, dict) else {}
                self.add(value, given, name + ".")
            elif "none" in words:
                continue
            elif words and isinstance(value, (int, float)):
                values = self._count(name, value)
                value = {word: values[word] for word in words if word in values} or value
            dict.__setitem__(summary, key, value)

    def _count(self, name: str, value: float) -> dict[str, float]:
        known = self._values.setdefault(name, {"first": value, "min": value, "max": value, "sum": 0, "count": 0})
        known.update(last=value, min=min(known["min"], value), max=max(known["max"], value))
        known.update(sum=known["sum"] + value, count=known["count"] + 1)
        return {**known, "mean": known["sum"] / known["count"]}


class Summary(dict):  # type: ignore[type-arg]
    """The summary of a disabled run. It reports assignments, also those to nested dicts."""

    def __init__(self, on_change: Callable[[dict[str, Any]], None]) -> None:
        object.__setattr__(self, "_on_change", on_change)

    def update(self, *args: Any, **kwargs: Any) -> None:
        data = dict(*args, **kwargs)
        dict.update(self, data)
        self._on_change(data)

    def __setitem__(self, key: str, value: Any) -> None:
        self.update({key: value})

    __setattr__ = __setitem__

    def __getitem__(self, key: str) -> Any:
        value = dict.__getitem__(self, key)
        if type(value) is dict:
            nested = Summary(lambda data: self._on_change({key: data}))
            dict.update(nested, value)
            dict.__setitem__(self, key, nested)
            return nested
        return value

    def __getattr__(self, key: str) -> Any:
        if key not in self:
            raise AttributeError(key)
        return self[key]

    def __reduce__(self) -> Any:
        return dict, (self._as_dict(),)

    def _as_dict(self) -> dict[str, Any]:
        return dict(self)
