"""Production metrics: numbers about a model in production, by date.

They are ordinary metrics of the job. ``production/NAME`` has the values, and ``production_column/NAME`` the names of
their columns. The step of both is a time in milliseconds. A service shows those of its replicas, and those of jobs
whose tag ``monitors`` has its name.
"""

from __future__ import annotations

import os
import threading
import time
from datetime import datetime, timezone

from .. import _console
from .._errors import brief
from .._json_values import quote
from . import track_file
from .metrics import log_metric

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Mapping, SupportsFloat

# Maximum length of a name in bytes. The node allows 256, including the prefix.
_NAME_MAX = 200

_lock = threading.Lock()
_last_step = 0


def track_production_metrics(metric_name: str, metric_values: Mapping[Any, SupportsFloat]) -> None:
    """Records numbers about a model in production. The screen of its service shows them over time.

    The model is the service in which the function is called, or the one in the variable ``MODEL_NAME``, which
    ``foundations monitor create`` sets.

    :param metric_values: a number for each column. A column is usually a date, as an object or in ISO 8601, and without
        a time zone it is UTC. Other columns are shown at the time of the call.
    :raises TypeError: a value is not a number. Nothing is stored.
    :raises ValueError: the name is empty, too long, or no string.
    :raises TrackError: the values could not be stored.

    Example::

        >>> import foundations
        >>> foundations.track_production_metrics("accuracy", {"2026-03-01": 0.91, "2026-03-02": 0.89})
    """
    if not isinstance(metric_name, str) or not 0 < len(metric_name.encode("utf-8", "replace")) <= _NAME_MAX:
        raise ValueError(brief("Invalid metric name `{}`".format(metric_name)))
    if not hasattr(metric_values, "items"):
        raise TypeError("track_production_metrics takes a name, and a dict with a number for each date")
    points = [(str(column), _number(metric_name, value)) for column, value in metric_values.items()]
    file = track_file.current()
    if file is None:
        _console.warn_not_a_job()
        return
    model = os.environ.get("MODEL_NAME")
    if model and "FNODE_SERVICE" not in os.environ:
        file.write(track_file.encode_line('"t"', '"monitors"', quote(model)))
    for column, value in points:
        step = _step(column)
        log_metric("production_column/" + metric_name, column, step)
        log_metric("production/" + metric_name, value, step)


def _number(name: str, value: Any) -> float:
    try:
        return float(value)
    except (TypeError, ValueError):
        message = "Invalid value {!r:.30} of metric `{}`: it is not a number".format(value, name)
        raise TypeError(brief(message)) from None


def _step(column: str) -> int:
    """The time that a column names. Other columns get the present time, and never the same one."""
    global _last_step
    for text in (column.replace("Z", "+00:00"), column + "-01"):
        try:
            named = datetime.fromisoformat(text)
        except ValueError:
            continue
        return max(0, int(named.replace(tzinfo=named.tzinfo or timezone.utc).timestamp() * 1000))
    with _lock:
        _last_step = max(_last_step + 1, int(time.time() * 1000))
        return _last_step
