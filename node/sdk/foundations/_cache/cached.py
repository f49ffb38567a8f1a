"""`foundations.cache`, the decorator for functions whose results are stored.

Keys and pickles of cached results contain the names of this module, of its classes and of `_by_name`. So they must stay
the same.
"""

from __future__ import annotations

import functools
import time

from .. import _console
from . import explanations, single_flight, verify
from .arguments import ArgumentsError
from .effects.replay import replay
from .hashing import added_state
from .hashing.object_graph import Node, UnhashableError
from .hashing.traversal import Traversal
from .key import KeyBuilder
from .lookup import Lookup, Outcome
from .options import CacheOptions
from .recorder import CallRecorder
from .storage import daemon, entry_files, hit_counter, writer
from .tracing import versions
from .tracing.inputs import add_to_traces
from .tracing.pause import pause_tracing
from .tracing.trace import Trace, active_traces
from .tracing.unwatched_files import LocalVariables

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Iterable, Optional, Sequence, Tuple, Type, Union

    from .key import CallKey

    CachedExceptions = Union[bool, Type[BaseException], Tuple[Type[BaseException], ...]]
    ReadTracked = Callable[[], Sequence[Any]]

# Whether this process has called a cached function. It then cannot run another job.
was_used = False


class Cached:
    """A function whose results are cached. Call it like the function itself, which is `__wrapped__`."""

    def __init__(self, function: Callable[..., Any], options: CacheOptions) -> None:
        _check_function(function)
        # Without the attributes of the function, because they could replace methods of this class.
        functools.update_wrapper(self, function, updated=())
        self.__wrapped__: Callable[..., Any] = function
        # Cache entries contain the names of the following attributes if a call changes this object. So they must stay
        # the same.
        self._options = options
        self._ttl = options.ttl
        self._raised = options.cached_exceptions
        self._bytes_max = options.max_bytes
        self._keys = KeyBuilder(function, options.version, options.depends_on, options.ignore, options.files)
        self._lookup = Lookup(self._keys, self._ttl, self._raised)

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self.run(args, kwargs).value

    def __get__(self, instance: Any, owner: Optional[type] = None) -> Any:
        return self if instance is None else BoundCached(self, instance)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self.__wrapped__, name)

    def __repr__(self) -> str:
        return "<cached {}>".format(self._keys.name)

    def __reduce__(self) -> Any:
        return (_by_name, (self.__module__, self.__qualname__))

    def key(self, *args: Any, **kwargs: Any) -> str:
        """Returns the key of a call with these arguments: 64 hexadecimal digits.

        The key depends on what earlier calls have read. So it can be different before and after the first call.

        :raises TypeError: the arguments do not fit, or the call depends on an object without content.
        """
        try:
            with pause_tracing():
                return self._lookup.find(self._keys.key_of(args, kwargs))[1].hex
        except (UnhashableError, ArgumentsError) as error:
            raise TypeError(str(error)) from None

    def forget(self, *args: Any, **kwargs: Any) -> None:
        """Removes the result of a call: from the whole cluster, or only from this machine if no daemon runs."""
        key = self.key(*args, **kwargs)
        writer.flush()
        try:
            daemon.connection().request({"purge": {"key": key}}, daemon.RESPONSE_TIMEOUT_S)
        except daemon.DaemonUnavailableError:
            pass
        entry_files.remove(key)

    def run(self, args: Tuple[Any, ...], kwargs: Dict[str, Any], track: Optional[ReadTracked] = None) -> Outcome:
        """Calls the function or finds its result.

        :param track: returns what the function has tracked. It is stored with the result.
        """
        global was_used
        was_used, mode = True, verify.mode()
        if mode == "off":
            return self._run_uncached(args, kwargs)
        try:
            with pause_tracing():
                key = self._keys.key_of(args, kwargs)
                found, key = self._lookup.find(key)
                if found is not None and mode == "on":
                    hit_counter.count_hit(found.seconds)
                outcome = found or self._request_or_compute(key, args, kwargs, track)
        except UnhashableError as error:
            _console.warning_once("{} runs without the cache: {}".format(self._keys.name, error))
            explanations.note(self._keys.name, "not stored", str(error))
            return self._run_uncached(args, kwargs)
        except ArgumentsError:
            # The function itself raises the usual error.
            return self._run_uncached(args, kwargs)
        if active_traces():
            self._add_to_outer_calls(outcome, key)
        if outcome.effects and mode == "on" and not replay(outcome.effects, key, self._keys.project):
            return self._run_uncached(args, kwargs)
        if outcome.hit and mode == "verify":
            outcome = self._verify(outcome, args, kwargs)
        elif outcome.hit:
            versions.record_lineage(outcome.inputs)
            explanations.on_hit(self._keys.name, outcome)
        if outcome.raised is not None:
            raise outcome.raised from None
        return outcome

    def _run_uncached(self, args: Tuple[Any, ...], kwargs: Dict[str, Any], key: Optional[str] = None) -> Outcome:
        start = time.perf_counter()
        value = self.__wrapped__(*args, **kwargs)
        return Outcome(value, False, time.perf_counter() - start, key)

    def _verify(self, found: Outcome, args: Tuple[Any, ...], kwargs: Dict[str, Any]) -> Outcome:
        """Computes a cached result again and reports whether both are equal. Returns the new outcome."""
        name, key = self._keys.name, found.key or ""
        try:
            computed = self._run_uncached(args, kwargs, found.key)
        except Exception as error:
            verify.report(name, key, _is_same_exception(error, found.raised))
            raise
        if found.raised is not None:
            verify.report(name, key, False)
            return computed
        try:
            is_same = Traversal().digest(found.value, "value") == Traversal().digest(computed.value, "value")
        except UnhashableError as error:
            _console.warning_once("cannot compare the results of {}: {}".format(name, error))
            return computed
        verify.report(name, key, is_same)
        return computed

    def _add_to_outer_calls(self, outcome: Outcome, key: CallKey) -> None:
        """If another cached function has called this one, it gets the same inputs and the same time of expiry."""
        add_to_traces(outcome.inputs, self._keys.project, key.paths, active_traces())
        if outcome.expires_unix_ms is not None:
            for trace in active_traces():
                trace.record_expiry(outcome.expires_unix_ms)

    def _request_or_compute(
        self, key: CallKey, args: Tuple[Any, ...], kwargs: Dict[str, Any], track: Optional[ReadTracked]
    ) -> Outcome:
        """Waits if another thread or another program computes the result already. Otherwise, computes it."""
        is_first = False
        name = key.hex
        other = single_flight.start(name)
        if other is None:
            is_first = True
        elif single_flight.wait(name, other):
            found, key = self._lookup.find(key)
            if found is not None:
                return found
        is_stored = False
        try:
            # Another thread may have stored the result since the last look.
            found, key = self._lookup.find(key) if is_first else (None, key)
            if found is not None:
                is_stored = True
                return found
            recorder = CallRecorder(self._keys, self._ttl, self._bytes_max, key)
            lease, has_daemon, found, key = self._lookup.request(key)
            if found is not None:
                is_stored = True
                return found
            recorder.start(key, lease, has_daemon)
            outcome, is_stored = self._compute(args, kwargs, recorder, track)
            return outcome
        finally:
            if is_first:
                single_flight.finish(name, is_stored)

    def _compute(
        self, args: Tuple[Any, ...], kwargs: Dict[str, Any], recorder: CallRecorder, track: Optional[ReadTracked]
    ) -> Tuple[Outcome, bool]:
        """Calls the function and stores the result. Returns the outcome, and whether it was stored."""
        start = time.perf_counter()
        trace = Trace(recorder.key, self._keys.project, self._ttl)
        try:
            with trace:
                trace.native.variables = LocalVariables()
                value = self.__wrapped__(*args, **kwargs)
        except BaseException as error:
            seconds = time.perf_counter() - start
            is_cached = isinstance(error, Exception) and isinstance(error, self._raised)
            if not (is_cached and recorder.store(error, seconds, trace, is_exception=True)):
                recorder.abandon()
            raise
        seconds = time.perf_counter() - start
        reason = explanations.why_computed(self._keys.name, recorder.key, seconds)
        is_stored = self._may_store(recorder.key, trace) and recorder.store(
            value, seconds, trace, track=track() if track is not None else ()
        )
        if not is_stored:
            recorder.abandon()
        outcome = Outcome(value, False, seconds, recorder.key.hex)
        outcome.expires_unix_ms = recorder.expires_unix_ms
        if is_stored:
            explanations.on_stored(self._keys.name, reason, outcome)
        return outcome, is_stored

    def _may_store(self, key: CallKey, trace: Trace) -> bool:
        """Whether the result of a call that has just ended is stored. Trials of sweeps have further conditions."""
        return True

    def _foundations_describe(self, traversal: Traversal) -> Node:
        """Describes this function when another cached function uses it."""
        dependencies = [dependency for dependency in self._options.depends_on if not isinstance(dependency, str)]
        # These options decide which inputs and which time of expiry the other function inherits.
        variables = [dependency for dependency in self._options.depends_on if isinstance(dependency, str)]
        options = repr((self._ttl, variables, sorted(self._options.files), sorted(self._options.ignore)))
        children = [self.__wrapped__, self._options.version, dependencies, options]
        return added_state.extend(Node(b"cached", children, child_names=["", ".version", "", ""]), self, traversal)


class BoundCached:
    """A cached method of an object. The class and the state of the object are part of the key."""

    __slots__ = ("__wrapped__", "__self__")

    def __init__(self, cached: Cached, instance: Any) -> None:
        self.__wrapped__ = cached
        self.__self__ = instance

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self.__wrapped__(self.__self__, *args, **kwargs)

    def __repr__(self) -> str:
        return "<{!r} of {!r}>".format(self.__wrapped__, self.__self__)

    def __reduce__(self) -> Any:
        return (getattr, (self.__self__, self.__wrapped__.__name__))

    def key(self, *args: Any, **kwargs: Any) -> str:
        """Returns the key of a call. See `Cached.key`."""
        return self.__wrapped__.key(self.__self__, *args, **kwargs)

    def forget(self, *args: Any, **kwargs: Any) -> None:
        """Removes the result of a call. See `Cached.forget`."""
        self.__wrapped__.forget(self.__self__, *args, **kwargs)


def cache(
    function: Optional[Callable[..., Any]] = None,
    *,
    ttl: Optional[float] = None,
    version: object = None,
    depends_on: Sequence[Any] = (),
    ignore: Iterable[str] = (),
    files: Iterable[str] = (),
    cache_exceptions: CachedExceptions = False,
    max_bytes: Optional[int] = None,
) -> Any:
    """Stores the results of a function. Every program of the cluster that would compute the same result can use it.

    A result is used again if everything that the call has read is unchanged: the code of the function and of the
    project functions that it uses, the arguments by content, files, environment variables, packages, seeded random
    generators, and the minor version of Python. Comments, formatting, type hints, the location of the project and the
    user do not count. A call that uses the network is stored only with `ttl`. The cache cannot see the clock, or the
    connections of compiled code and of other programs: use `ttl` for these, too. `docs/concepts/cache.md` in the
    repository has the details.

    After a cache hit, the program continues as after a computation. Files that the call has written are written again,
    and globals and arguments that it has changed are changed again.

    If an argument has no content, such as a generator or a connection, there is a warning and the function runs without
    the cache.

    :param function: the function or method. The decorator can be used with or without options.
    :param ttl: time in seconds after which a result expires.
    :param version: any value. With another value, the function computes again.
    :param depends_on: names of environment variables, paths, modules, functions, classes or values that also count.
    :param ignore: names of arguments that do not count.
    :param files: names of arguments that are strings with file names. The content of the files counts.
    :param cache_exceptions: True to store all exceptions and raise them again, or the classes to store. By default,
        exceptions are not stored.
    :param max_bytes: maximum size of a result that is stored. The default is 16 GiB.
    :returns: the cached function. Its methods ``key(…)`` and ``forget(…)`` take the arguments of a call.
    :raises TypeError: the function is a coroutine function, or an option has a wrong type.
    :raises ValueError: an option has an invalid value.

    Example::

        >>> import foundations
        >>> @foundations.cache
        ... def square(number):
        ...     return number * number
        >>> square(4), square(number=4)
        (16, 16)
    """
    options = CacheOptions(
        ttl=ttl,
        version=version,
        depends_on=depends_on,
        ignore=ignore,
        files=files,
        cache_exceptions=cache_exceptions,
        max_bytes=max_bytes,
    )
    if function is None:
        return lambda decorated: _decorate(decorated, options)
    return _decorate(function, options)


def _decorate(function: Any, options: CacheOptions) -> Any:
    if isinstance(function, (staticmethod, classmethod)):
        return type(function)(Cached(function.__func__, options))
    return Cached(function, options)


def _check_function(function: Any) -> None:
    if not callable(function):
        raise TypeError("foundations.cache expects a function, not {}".format(type(function).__name__))
    from inspect import isasyncgenfunction, iscoroutinefunction

    if iscoroutinefunction(function) or isasyncgenfunction(function):
        raise TypeError(
            "foundations.cache cannot store the results of {}, because it is a coroutine function. Cache an ordinary "
            "function that it calls.".format(getattr(function, "__qualname__", function))
        )


def _is_same_exception(error: BaseException, cached: Optional[BaseException]) -> bool:
    """Returns whether two exceptions have the same class and text. The class may have been imported again."""

    def description(exception: BaseException) -> Tuple[str, str, str]:
        return type(exception).__module__, type(exception).__qualname__, str(exception)

    return cached is not None and description(error) == description(cached)


def _by_name(module: str, name: str) -> Any:
    """Returns the cached function with this name. Pickles of cached functions refer to this function."""
    from importlib import import_module

    value: Any = import_module(module)
    for attribute in name.split("."):
        value = getattr(value, attribute)
    return value
