"""Metrics and tags. A call takes a few microseconds, because it only writes a line to the track file."""

from __future__ import annotations

import operator
from time import time

from .. import _console, _context
from .._errors import brief
from .._json_values import is_single, quote, scalar, single_text
from . import track_file

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import List, Mapping, Optional, Union

    Single = Union[str, int, float, bool]
    Metric = Union[Single, List[Single]]

_NOT_GIVEN: object = object()
# Steps are 64-bit numbers with a sign.
_STEP_MAX = 1 << 63
# Metrics of the node itself, for example `system/cpu`. The node ignores such metrics of a job.
_RESERVED_PREFIX = "system/"
# Maximum length of a value or name in an error message.
_SHOWN_MAX = 30

# Tags that this process has set.
_tags: dict[str, str] = {}


def log_metric(key: str, value: Metric, step: Optional[int] = None) -> None:
    """Adds a data point to a metric of the job. The arguments are checked outside of a job, too.

    :param key: name of the metric. Tables show the last value of a metric, and its history is stored as well.
    :param value: a number, string or bool, or a scalar of numpy, torch or TensorFlow. A flat list adds one point for
        each element. NaN and infinity are allowed. A string keeps its first 1,024 bytes; see `log_text`.
    :param step: the number of the step, for example the epoch. By default, the points are counted.
    :raises ValueError: the name is empty or no string, or starts with ``system/``, or the value is longer than 64 KiB.
    :raises TypeError: the value has another type. No point is stored.
    :raises TrackError: the point could not be stored.

    Example::

        >>> import foundations
        >>> foundations.log_metric("accuracy", 0.93)
    """
    if type(key) is not str and not isinstance(key, str) or not key:
        raise ValueError(brief("Invalid metric name `{}`".format(key)))
    if key.startswith(_RESERVED_PREFIX):
        message = "Invalid metric name `{}`: names that begin with {} are reserved for the node; choose another name"
        raise ValueError(message.format(key, _RESERVED_PREFIX))
    step_text = "null" if step is None else _step_text(key, step)
    text = single_text(value)
    if text is None:
        lines = _list_lines(key, value, step_text)
    else:
        # This format is faster than `encode_line`, and most calls come here.
        lines = ('["m",%s,%s,%s,%r]\n' % (quote(key), text, step_text, time())).encode("utf-8", "replace")
        if len(lines) > track_file.LINE_MAX:
            _check_length(lines, key)
    file = track_file.open_file or track_file.current()
    if file is None:
        _console.warn_not_a_job()
    elif lines and file.has_curves:
        file.write(lines)


def log_metrics(
    metrics: Union[str, Mapping[str, Metric]], value: object = _NOT_GIVEN, step: Optional[int] = None
) -> None:
    """Adds a data point to several metrics. With a name and a value, it does the same as `log_metric`.

    :param metrics: the values by name.
    :param step: the number of the step for all of them.
    :raises ValueError, TypeError, TrackError: like `log_metric`. The metrics before the invalid one are stored.

    Example::

        >>> import foundations
        >>> foundations.log_metrics({"loss": 0.1, "accuracy": 0.9}, step=3)
    """
    if value is not _NOT_GIVEN:
        log_metric(metrics, value, step)  # type: ignore[arg-type]
        return
    if not hasattr(metrics, "items"):
        raise TypeError("log_metrics takes a dict of names and values, or a name and a value")
    for key, metric in metrics.items():  # type: ignore[union-attr]
        log_metric(key, metric, step)


def progress(step: float, total: float) -> None:
    """Reports how much of its work the job has done. The web UI and ``fnode job show`` derive the time left from it.

    :param step: the number of steps that are done, for example epochs.
    :param total: the number of all steps.
    :raises ValueError: `total` is not positive, or `step` is negative or not a number.
    :raises TrackError: the report could not be stored.

    Example::

        >>> import foundations
        >>> foundations.progress(3, 10)
    """
    if not (total > 0 and step >= 0):
        raise ValueError("progress needs a step of at least 0 and a total above 0, not {} and {}".format(step, total))
    file = track_file.open_file or track_file.current()
    if file is None:
        _console.warn_not_a_job()
    else:
        file.write(b'["u","progress",%r,%r]\n' % (min(1.0, float(step / total)), time()))


def set_tag(key: str, value: object = "") -> None:
    """Adds a tag to the job. If the job already has a tag with this key, replaces its value and prints a warning.

    :param key: name of the tag.
    :param value: any value. Its text is stored.
    :raises ValueError: the tag is longer than 64 KiB.
    :raises TrackError: the tag could not be stored.

    Example::

        >>> import foundations
        >>> foundations.set_tag("model", "resnet")
    """
    key, value = str(key), str(value)
    line = track_file.encode_line('"t"', quote(key), quote(value))
    track_file.check_length(line, "tag `{}`".format(key[:_SHOWN_MAX]), "use a shorter text")
    file = track_file.current()
    if file is None:
        _console.warn_not_a_job()
        return
    if key in _tags:
        _console.warning("Tag `{}` updated to `{}`".format(key, value))
    _tags[key] = value
    file.write(line)


@_context.call_between_jobs
def _forget_tags() -> None:
    """Forgets the tags of the job, because this process begins another one."""
    _tags.clear()


def _list_lines(key: str, values: object, step_text: str) -> bytes:
    """One line for each element. All elements are checked first, so that either all points are stored or none."""
    if not isinstance(values, list) or not all(is_single(value) for value in values):
        raise TypeError(
            'Invalid metric with key="{}" of value={} with type {}. Value should be of type string or number, '
            "or a list of strings / numbers".format(key, _shortened(values), type(values))
        )
    now, name, lines = time(), quote(key), []
    for value in values:
        line = ('["m",%s,%s,%s,%r]\n' % (name, single_text(value), step_text, now)).encode("utf-8", "replace")
        _check_length(line, key)
        lines.append(line)
    return b"".join(lines)


def _check_length(line: bytes, key: str) -> None:
    track_file.check_length(line, "metric `{}`".format(key[:_SHOWN_MAX]), "store long texts with save_artifact")


def _step_text(key: str, step: object) -> str:
    try:
        number = operator.index(scalar(step))  # type: ignore[arg-type]
    except TypeError:
        text = "Invalid step {} of metric `{}`: a step is a whole number or None"
        raise TypeError(text.format(_shortened(step), key)) from None
    if not -_STEP_MAX <= number < _STEP_MAX:
        message = "Invalid step {} of metric `{}`: it needs more than 64 bits".format(_shortened(step), key)
        raise ValueError(brief(message))
    return repr(number)


def _shortened(value: object) -> str:
    text = str(value)
    return text if len(text) <= _SHOWN_MAX else text[:_SHOWN_MAX] + " ..."
