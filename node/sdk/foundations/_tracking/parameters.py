"""Parameters of a job. They are read from its parameters file and written to its track file."""

from __future__ import annotations

import json
import os

from .. import _console
from .._errors import ParametersError
from .._json_values import DEPTH_MAX, json_text, quote
from . import track_file

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Mapping, Union

    JsonValue = Union[None, bool, int, float, str, List[Any], Dict[str, Any]]

# Name of the parameters file. It is in the directory of the job.
PARAMETERS_FILE = "foundations_job_parameters.json"
# A node writes the parameters of a submission to the first path. A project may keep its own at either.
_PATHS = (PARAMETERS_FILE, "config/" + PARAMETERS_FILE)
# Maximum length of a name in an error message.
_SHOWN_MAX = 30


def log_param(key: str, value: JsonValue) -> None:
    """Stores a parameter with the job. It replaces an earlier one with the same key.

    :param key: name of the parameter. A value that is not a string is converted to one.
    :param value: any JSON value, including a list or dict. Scalars and arrays of numpy become numbers and lists.
    :raises TypeError: JSON has no such value.
    :raises ValueError: the value is longer than 64 KiB.
    :raises TrackError: the parameter could not be stored.

    Example::

        >>> import foundations
        >>> foundations.log_param("learning_rate", 0.001)
    """
    line = _encode(key, value)
    file = track_file.current()
    if file is None:
        _console.warn_not_a_job()
    else:
        file.write(line)


def log_params(parameters: Mapping[str, JsonValue]) -> None:
    """Flattens a dict with `flatten_parameter_dictionary` and stores each parameter with the job.

    :param parameters: the values by name. Values can be nested lists and dicts.
    :raises TypeError: the argument is no dict, or JSON has no such value. No parameter is stored.
    :raises ValueError, TrackError: like `log_param`.

    Example::

        >>> import foundations
        >>> foundations.log_params({"optimizer": {"name": "adam", "betas": [0.9, 0.99]}})
    """
    if not hasattr(parameters, "items"):
        raise TypeError("log_params takes a dict, not {}".format(type(parameters).__name__))
    flat = flatten_parameter_dictionary(parameters)
    lines = b"".join([_encode(key, value) for key, value in flat.items()])
    file = track_file.current()
    if file is None:
        _console.warn_not_a_job()
    elif lines:
        file.write(lines)


def load_parameters(log_parameters: bool = True) -> Dict[str, Any]:
    """Reads the parameters of this job from ``foundations_job_parameters.json``.

    The parameters of a submission or a trial are found from any working directory. Without them, the file is searched
    in the working directory and its folder ``config``, and then in the same way in the directory of the job.

    :param log_parameters: whether to store them with the job, like `log_params`.
    :returns: the parameters by name. Empty if the file does not exist or is empty.
    :raises ParametersError: the file cannot be read, or does not contain a JSON object.

    Example::

        >>> import foundations
        >>> foundations.load_parameters().get("batch_size", 32)
        32
    """
    parameters = _read_file()
    if log_parameters and parameters:
        _log_loaded(parameters)
    return parameters


def flatten_parameter_dictionary(parameters: Mapping[str, Any]) -> Dict[str, Any]:
    """Converts nested dicts and lists to a dict with one level.

    :param parameters: the values by name.
    :returns: an element of a dict has the name ``key_subkey``, and an element of a list ``key_0``, ``key_1`` and so on.
        Empty dicts and lists become None.
    :raises ValueError: the dict has more than 64 levels, or contains itself.

    Example::

        >>> import foundations
        >>> foundations.flatten_parameter_dictionary({"a": {"b": [1, 2]}, "c": []})
        {'a_b_0': 1, 'a_b_1': 2, 'c': None}
    """
    flat: Dict[str, Any] = {}
    # A stack instead of recursion, so that a dict that contains itself gives a clear error.
    stack = [(str(key), value, 1) for key, value in reversed(list(parameters.items()))]
    while stack:
        key, value, depth = stack.pop()
        if depth > DEPTH_MAX:
            text = "parameter `{}` has more than {} nested levels, or contains itself"
            raise ValueError(text.format(key[:_SHOWN_MAX], DEPTH_MAX))
        if isinstance(value, dict):
            elements = [(key + "_" + str(name), element, depth + 1) for name, element in value.items()]
        elif isinstance(value, (list, tuple)):
            elements = [(key + "_" + str(index), element, depth + 1) for index, element in enumerate(value)]
        else:
            flat[key] = value
            continue
        if not elements:
            flat[key] = None
        stack.extend(reversed(elements))
    return flat


def _log_loaded(parameters: Dict[str, Any]) -> None:
    """Stores the content of the parameters file as a whole, and each parameter."""
    file = track_file.current()
    if file is None:
        _console.warn_not_a_job()
        return
    whole = track_file.encode_line('"P"', json_text(parameters, PARAMETERS_FILE))
    lines = [whole] if len(whole) <= track_file.LINE_MAX else []
    for key, value in flatten_parameter_dictionary(parameters).items():
        try:
            lines.append(_encode(key, value))
        except ValueError as error:
            # The job has not asked to store this parameter, so a value that is too long must not end it.
            _console.warning("The job runs without a record of one parameter: {}".format(error))
    file.write(b"".join(lines))


def _encode(key: object, value: object) -> bytes:
    name = "parameter `{}`".format(str(key)[:_SHOWN_MAX])
    line = track_file.encode_line('"p"', quote(str(key)), json_text(value, name))
    track_file.check_length(line, name, "store large values with save_artifact")
    return line


def _find_file() -> str | None:
    given = os.environ.get("FNODE_PARAMS_FILE", "")
    for directory in [os.path.dirname(given)] if os.path.lexists(given) else ["", os.environ.get("FNODE_JOB_DIR", "")]:
        # Messages and the keys of the cache should not contain the directory of one attempt.
        if os.path.isdir(directory) and os.path.samefile(directory, "."):
            directory = ""
        paths = [path for path in (os.path.join(directory, name) for name in _PATHS) if os.path.lexists(path)]
        if paths[1:]:
            _console.info("The parameters are those of {}, so {} is not used.".format(*paths))
        if paths:
            return paths[0]
    return None


def _read_file() -> Dict[str, Any]:
    path = _find_file()
    if path is None:
        return {}
    try:
        with open(path, "rb", 0) as file:
            content = file.read()
        # Programs on Windows write a byte order mark, UTF-16, or Ctrl-Z at the end.
        text = content.decode(json.detect_encoding(content)).lstrip("\ufeff").rstrip("\x1a")
    except OSError as error:
        raise ParametersError("cannot read {}: {}".format(path, error.strerror)) from None
    except UnicodeDecodeError as error:
        line = content[: error.start].count(b"\n") + 1
        raise ParametersError("line {} of {} is not a text in UTF-8; save it as UTF-8".format(line, path)) from None
    if not text.strip():
        return {}
    try:
        parameters = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise ParametersError("{} is not valid JSON: {}".format(path, error)) from None
    if not isinstance(parameters, dict):
        kind = type(parameters).__name__
        raise ParametersError('{} contains a {}; write an object such as {{"batch_size": 32}}'.format(path, kind))
    return parameters
