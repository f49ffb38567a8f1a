"""Reads the metrics of a job as the node describes them."""

from __future__ import annotations

from typing import Any

from .._json_values import restored

# The field for each word before a colon.
_FIELDS = {"last": "last", "last_step": "step", **{it: it for it in ("min", "min_step", "max", "max_step")}}


def shown_values(metrics: dict[str, Any]) -> dict[str, Any]:
    """The last value of each metric, or the one that the job has chosen."""
    return {name: restored(metric.get(metric.get("summary", "last"))) for name, metric in metrics.items()}


def statistics(metrics: dict[str, Any]) -> dict[str, Any]:
    """The values by names such as ``min:loss`` and ``min_step:loss``. An unknown one is None."""
    return {
        f"{kind}:{name}": restored(metric.get(field))
        for name, metric in metrics.items()
        for kind, field in _FIELDS.items()
    }
