"""Executes the calls of a batch. The replica chooses the calls. This module joins their rows and splits the result."""

from __future__ import annotations

import sys
from types import GeneratorType

from . import LoadError, RequestError, protocols
from .values import NO_PREDICTIONS, count_predictions, to_json

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterator

    from .repository import Repository

# The operations that call no function. `Operation` in node/crates/replica/src/queue.rs has all numbers.
_METADATA, _LOAD, _UNLOAD, _CONFIG = 7, 8, 9, 11
# Added to an operation that must load no model, because an engine has the memory.
_CHECK_FLAG = 0x80
_NEEDS_MODEL = (100, b"", 0, NO_PREDICTIONS)
# Maximum size of a response in bytes. The replica has the same limit.
_RESPONSE_MAX = 256 << 20
# Number of batches in a row that fail although their calls succeed singly. After them, a function is not batched.
_BATCH_FAILURES_MAX = 3


class Executor:
    """Turns bodies into results. A result is an iterator of events, or a tuple: status, body, length of the JSON before
    binary tensors, and the sum and number of numeric predictions."""

    def __init__(self, repository: Repository, service: str, batches_all: bool) -> None:
        self._repository = repository
        self._service = service
        # With --batch-rows, the user says that no model mixes its rows.
        self._batches_all = batches_all

    def execute(self, operation: int, naming: int, index: int, entrypoint: int, bodies: list) -> list:
        """Returns one result for each body."""
        source = self._repository.sources[index]
        name = (source["name"], self._service, source["entrypoints"][entrypoint]["name"])[naming]
        is_check, operation = divmod(operation, _CHECK_FLAG)
        try:
            if operation == _UNLOAD:
                self._repository.unload(index)
                return [(200, b"{}", 0, NO_PREDICTIONS)]
            if operation == _LOAD and protocols.parse(bodies[0][0]).get("parameters"):
                raise RequestError("a model cannot be loaded with other files or settings; use fnode service update")
            function = _without_weights(source) if is_check else self._repository.get(index)[entrypoint]
            if is_check and (function is None or operation == _LOAD):
                return [_NEEDS_MODEL] * len(bodies)
            if operation not in protocols.BY_OPERATION:
                return [(200, to_json(_describe(operation, function, name, source["label"])), 0, NO_PREDICTIONS)]
        except Exception as error:
            return [_failure(error)] * len(bodies)
        protocol = protocols.BY_OPERATION[operation]
        results: list = []
        for body, json_length, rows in bodies:
            try:
                request = protocol(body, json_length, function, name, source["label"])
                request.rows = rows
                results.append(_NEEDS_MODEL if is_check else request)
            except RequestError as error:
                results.append(_failure(error))
            except (ValueError, TypeError, LookupError, AttributeError, OverflowError, RecursionError) as error:
                results.append(_failure(RequestError("the request is invalid: {}".format(error))))
            except Exception as error:
                results.append(_failure(error))
        may_join = len(bodies) > 1 and (not function.is_model or function.is_rowwise or self._batches_all)
        if may_join and function.batch_failures < _BATCH_FAILURES_MAX and not function.is_generator:
            _run_together(function, results)
        return [result if type(result) is tuple else self._run(function, result, index) for result in results]

    def _run(self, function: Any, request: protocols.Request, index: int) -> Any:
        try:
            try:
                value = function.call(request.arguments, request.parameters)
            except Exception as error:
                if not self._repository.make_room_after(error, index):
                    raise
                value = function.call(request.arguments, request.parameters)
            if request.is_stream or (request.may_stream and type(value) is GeneratorType):
                return _events(request, value)
            return _success(request, request.join(value) if type(value) is GeneratorType else value)
        except Exception as error:
            return _failure(error)


def _without_weights(source: dict) -> Any:
    from . import tasks

    return tasks.without_weights(source)


def _describe(operation: int, function: Any, name: str, label: str) -> dict:
    if operation == _METADATA:
        return dict(function.metadata(), name=name, versions=[label] if label else [])
    return protocols.triton_config(name, function.metadata()) if operation == _CONFIG else {}


def _success(request: protocols.Request, value: Any) -> tuple:
    body, json_length = request.encode(value)
    if len(body) > _RESPONSE_MAX:
        raise RequestError("the result has more than {} MiB; send fewer rows".format(_RESPONSE_MAX >> 20), 500)
    return 200, body, json_length, count_predictions(value)


def _failure(error: Exception) -> tuple:
    if isinstance(error, RequestError):
        status, text = error.status, str(error)
    elif isinstance(error, LoadError):
        status, text = 500, str(error)
    else:
        sys.excepthook(type(error), error, error.__traceback__)
        status, text = 500, "{}: {}".format(type(error).__name__, error)
    return status, to_json({"error": text[:2000]}), 0, NO_PREDICTIONS


def _events(request: protocols.Request, value: Any) -> Iterator[bytes]:
    """Server-sent events. The first one is computed at once, so that an early exception still sets the status."""
    items = value if type(value) is GeneratorType else (item for item in [value])
    first = [request.encode(item)[0] for _, item in zip(range(1), items)]

    def events() -> Iterator[bytes]:
        try:
            for body in first:
                yield b"data: " + body + b"\n\n"
            for item in items:
                yield b"data: " + request.encode(item)[0] + b"\n\n"
        except Exception as error:
            yield b"data: " + _failure(error)[1] + b"\n\n"
        finally:
            try:
                items.close()
            except Exception as error:
                _failure(error)

    return events()


def _run_together(function: Any, results: list) -> None:
    """Replaces the requests that could be executed together by their results."""
    groups: dict = {}
    for place, request in enumerate(results):
        if type(request) is not tuple and request.rows and not request.parameters:
            layout = tuple((name, _layout(value, request.rows, function)) for name, value in request.arguments.items())
            if layout and all(part for _, part in layout):
                groups.setdefault(layout, []).append(place)
    for places in groups.values():
        if len(places) < 2:
            continue
        requests = [results[place] for place in places]
        try:
            names = requests[0].arguments
            value = function.call({name: _join([each.arguments[name] for each in requests]) for name in names}, {})
            total, start, parts = sum(each.rows for each in requests), 0, []
            for request in requests:
                parts.append(_success(request, _slice(value, start, start + request.rows, total)))
                start += request.rows
        except RequestError:
            # One of the requests is wrong. Single calls show which.
            continue
        except Exception as error:
            function.batch_failures += 1
            if function.batch_failures == _BATCH_FAILURES_MAX:
                print("Batching is turned off, because batches fail: {}".format(error), file=sys.stderr)
            continue
        function.batch_failures = 0
        for place, part in zip(places, parts):
            results[place] = part


def _layout(value: Any, rows: int, function: Any) -> Any:
    """Values with the same layout can be joined. None if the value does not consist of `rows` rows."""
    if isinstance(value, list):
        return "list" if len(value) == rows else None
    shape = getattr(value, "shape", ())
    if not shape or shape[0] != rows:
        return None
    if hasattr(value, "columns"):
        return tuple(value.columns), tuple(map(str, value.dtypes))
    # For a model file, a vector of numbers may be one sample.
    is_vector = len(shape) == 1 and value.dtype.kind not in "OU"
    return None if is_vector and function.is_model else (value.dtype.str, shape[1:])


def _join(values: list) -> Any:
    if isinstance(values[0], list):
        return [row for value in values for row in value]
    if hasattr(values[0], "columns"):
        return sys.modules["pandas"].concat(values, ignore_index=True)
    return sys.modules["numpy"].concatenate(values)


def _slice(value: Any, start: int, end: int, total: int) -> Any:
    if isinstance(value, dict) and value:
        return {name: _slice(part, start, end, total) for name, part in value.items()}
    if not (isinstance(value, list) or getattr(value, "shape", ())) or len(value) != total:
        raise ValueError("{} rows went in, but the result does not have as many".format(total))
    return getattr(value, "iloc", value)[start:end]
