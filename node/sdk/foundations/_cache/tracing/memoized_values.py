"""Handles results that `functools.lru_cache` or `functools.cached_property` has stored before a call.

A call that uses such a result does not read the files again from which it was computed. So these files must be found in
another way:

- If another cached call has computed the result, all inputs of that call are also inputs of this one.
- If the program has computed it outside of any cached call, the stored result itself is an input.
"""

from __future__ import annotations

import functools
import gc
import sys
import weakref
from hashlib import sha256
from json import dumps, loads

from ..code.code_digest import digest_code
from ..effects.object_references import MissingObjectError
from ..hashing import scalars
from ..hashing.object_graph import UnhashableError
from ..hashing.traversal import Traversal
from ..hashing.watcher import MISSING
from ..storage.container import NotStorableError, to_pickle

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, List, Sequence, Tuple

    from ..key import CallKey
    from .inputs import Input
    from .project_paths import ProjectPaths
    from .trace import Trace

# Kinds of inputs and of effects. They are stored in cache entries.
LRU_CACHE, CACHED_PROPERTY = "remembered", "derived"
# The input for an lru_cache contains a text for each result: one of these prefixes, and short digests of arguments and
# result. An optional result may be missing later, because the call would compute it again. A required one must be
# there.
_OPTIONAL, _REQUIRED = "?", "!"
# This text stands for all results. It is used if there are more of them than `_RESULTS_MAX`.
_ALL_RESULTS = "*"
_RESULTS_MAX = 64
_SHORT_DIGEST_LENGTH = 16
# Larger values are not stored with each result. They are computed again when they are needed.
_STORED_BYTES_MAX = 1 << 20
_COMPUTED_MAX = 10_000
# Modules that read no files, and functions that do although their module is in this list or is built in.
_PURE_MODULES = frozenset(
    "builtins math cmath statistics itertools functools operator collections re string textwrap typing dataclasses "
    "copy enum abc numbers fractions decimal heapq bisect numpy".split()
)
_READING_FUNCTIONS = frozenset(
    "open input __import__ exec eval compile random load loadtxt genfromtxt fromfile memmap rand randn randint "
    "default_rng RandomState read_text read_bytes".split()
)


class CallInputs:
    """The inputs of a finished cached call, and the paths among its arguments."""

    __slots__ = ("inputs", "paths", "metadata")

    def __init__(self, key: CallKey) -> None:
        left_out = (CACHED_PROPERTY, "metadata")
        self.inputs = {name: digest for name, digest in key.inputs.items() if name[0] not in left_out}
        self.metadata = key.metadata
        self.paths = key.paths


# Results that a cached call has computed. The key is the id of the function or object, and the id or name of the
# result. The value has a reference to the function or object, and the inputs of the call.
_computed_by_calls: Dict[Tuple[int, Any], Tuple[Callable[[], Any], CallInputs]] = {}


class MemoizedValues:
    """The memoized results that a call can use. Create it before the call."""

    def __init__(self, key: CallKey, project: ProjectPaths) -> None:
        self._key = key
        self._project = project
        functions = {id(function): function for code_digest in key.code_digests for function in code_digest.lru_caches}
        self._functions = [(function, _usage(function), _results(function)) for function in functions.values()]
        # Objects with cached properties, and the values of those properties that the code uses.
        self._owners: List[Tuple[Any, List[Tuple[str, Any]]]] = []
        for owner in key.objects():
            properties = _cached_properties(type(owner))
            if properties and type(getattr(owner, "__dict__", None)) is dict:
                used = [name for name in properties if any(name in code.identifiers for code in key.code_digests)]
                self._owners.append((owner, [(name, vars(owner).get(name, MISSING)) for name in used]))

    def inputs(self, trace: Trace) -> Dict[Input, bytes]:
        """Returns the memoized results that the call has used, as inputs with digests.

        If another cached call has computed a result, the inputs of that call are added to the trace instead.

        :raises NotStorableError: such an input has changed since then.
        """
        inputs: Dict[Input, bytes] = {}
        for function, usage, results in self._functions:
            if _usage(function) != usage:
                self._add_lru_cache(inputs, trace, function, results)
        for owner, properties in self._owners:
            for name, value in properties:
                self._add_cached_property(inputs, trace, owner, name, value)
        return inputs

    def _add_lru_cache(
        self, inputs: Dict[Input, bytes], trace: Trace, function: Any, results_before: List[Tuple[Any, Any]]
    ) -> None:
        is_pure = _is_pure(function.__wrapped__)
        from_program = {
            id(arguments)
            for arguments, _ in results_before
            if not self._add_inputs_of_call(function, id(arguments), trace, inputs)
        }
        if from_program and not is_pure and not _is_found_by_name(function):
            raise NotStorableError(
                "it uses a stored result of `{}`, which the cache cannot find by this name. Use lru_cache as a "
                "decorator of a global function or a method.".format(function.__qualname__)
            )
        entries = []
        for arguments, result in _results(function):
            is_optional = is_pure or id(arguments) not in from_program
            prefix = _OPTIONAL if is_optional else _REQUIRED
            entries.append(prefix + _short_digest(arguments) + _short_digest(result))
        if len(entries) > _RESULTS_MAX:
            entries = [_ALL_RESULTS] if from_program and not is_pure else []
        if entries:
            module, name = function.__module__, function.__qualname__
            inputs[(LRU_CACHE, module, name, *sorted(entries))] = digest_lru_cache(module, name, sorted(entries))

    def _add_cached_property(
        self, inputs: Dict[Input, bytes], trace: Trace, owner: Any, name: str, value_before: Any
    ) -> None:
        value = vars(owner).get(name, MISSING) if value_before is MISSING else value_before
        reference = self._key.objects().reference_to(owner)
        if value is MISSING or reference is None:
            return
        # Whether a call without the stored value would compute the same value again.
        is_optional = value_before is MISSING or self._add_inputs_of_call(owner, name, trace, inputs)
        is_optional = is_optional or _is_pure(_cached_properties(type(owner))[name].func)
        digest = _digest(value)
        inputs[CACHED_PROPERTY, dumps(reference), name, digest.hex() if is_optional else ""] = digest

    def _add_inputs_of_call(self, holder: Any, result_id: Any, trace: Trace, inputs: Dict[Input, bytes]) -> bool:
        """Adds the inputs of the cached call that has computed a result. Returns False if there was no such call."""
        from . import inputs as input_digests
        from . import random_generators

        reference, call_inputs = _computed_by_calls.get((id(holder), result_id), (None, None))
        if reference is None or call_inputs is None or reference() is not holder:
            return False
        for name, digest in call_inputs.inputs.items():
            if name[0] == "random":
                # The earlier state of the generator is unknown now. The present state follows from the same seed.
                inputs[name] = random_generators.digest_of(trace.random_states.get(name[1]))
            elif input_digests.digest_input(name, self._project, call_inputs) != digest:
                holder_name = getattr(holder, "__qualname__", type(holder).__qualname__)
                raise NotStorableError(
                    "it uses a stored result of `{}`, and a file or variable that this result comes from has "
                    "changed".format(holder_name)
                )
        input_digests.add_to_traces(call_inputs.inputs, self._project, call_inputs.paths, (trace,))
        return True

    def effects(self) -> List[Tuple[Any, ...]]:
        """Returns the memoized results that the call has computed, if a cache hit can add them again."""
        effects: List[Tuple[Any, ...]] = []
        for function, _, results_before in self._functions:
            # Python has no way to add a result to a cache with a maximum size.
            if function.cache_info().maxsize is None and _is_found_by_name(function):
                ids_before = {id(arguments) for arguments, _ in results_before}
                added = [pair for pair in _results(function) if id(pair[0]) not in ids_before and _are_scalars(pair[0])]
                if added:
                    effects.append((LRU_CACHE, function.__module__, function.__qualname__, added))
        for owner, properties in self._owners:
            for name, value_before in properties:
                if value_before is MISSING and name in vars(owner):
                    effects.append((CACHED_PROPERTY, owner, name, vars(owner)[name]))
        return list(filter(self._is_storable, effects))

    def _is_storable(self, effect: Any) -> bool:
        try:
            return to_pickle(effect, self._key.objects().reference_to, _STORED_BYTES_MAX).is_plain
        except NotStorableError:
            return False

    def remember_computed(self, key: CallKey) -> None:
        """Remembers which memoized results this call has computed. `key` contains all its inputs."""
        if len(_computed_by_calls) > _COMPUTED_MAX:
            _computed_by_calls.clear()
        call_inputs = CallInputs(key)
        for function, _, results_before in self._functions:
            ids_before = {id(arguments) for arguments, _ in results_before}
            for arguments, _ in _results(function):
                if id(arguments) not in ids_before:
                    reference: Any = lambda function=function: function  # noqa: E731
                    _computed_by_calls[id(function), id(arguments)] = (reference, call_inputs)
        for owner, properties in self._owners:
            for name, value_before in properties:
                if value_before is MISSING and name in vars(owner) and hasattr(type(owner), "__weakref__"):
                    _computed_by_calls[id(owner), name] = (weakref.ref(owner), call_inputs)


def restore_lru_cache(module: str, name: str, results: List[Tuple[Any, Any]]) -> None:
    """Adds results to a `functools.lru_cache` without a maximum size."""
    function = _find_lru_cache(module, name)
    if function is not None and function.cache_info().maxsize is None:
        table = _table(function)
        for arguments, result in results:
            table.setdefault(arguments, result)


def restore_cached_property(owner: Any, name: str, value: Any) -> None:
    """Gives a `functools.cached_property` its value, unless it has one."""
    vars(owner).setdefault(name, value)


def _are_scalars(arguments: Any) -> bool:
    return all(type(one) in scalars.ENCODERS for one in (arguments if type(arguments) is tuple else [arguments]))


def _find_lru_cache(module: str, name: str) -> Any:
    """Returns the memoizing function with this name, also below a property or a decorator, or None."""
    from inspect import unwrap

    def is_lru_cache(value: Any) -> bool:
        return isinstance(value, functools._lru_cache_wrapper)

    function: Any = sys.modules.get(module)
    for attribute in name.split("."):
        function = getattr(function, attribute, None)
    function = unwrap(getattr(function, "fget", getattr(function, "__func__", function)), stop=is_lru_cache)
    return function if is_lru_cache(function) else None


def _is_found_by_name(function: Any) -> bool:
    return _find_lru_cache(function.__module__, getattr(function, "__qualname__", "")) is function


def _table(function: Any) -> Dict[Any, Any]:
    referents = gc.get_referents(function)
    return next((value for value in referents if type(value) is dict and value is not function.__dict__), {})


def _results(function: Any) -> List[Tuple[Any, Any]]:
    """Returns the results in a `functools.lru_cache`, as pairs of arguments and result.

    Only the garbage collector can read them.
    """
    referents = gc.get_referents(function)
    cache = _table(function)
    if function.cache_info().maxsize is None:
        return list(cache.items())
    # With a maximum size, the results are in a linked list. There, each result follows its arguments.
    results = {id(arguments): result for arguments, result in zip(referents, referents[1:])}
    return [(arguments, results[id(arguments)]) for arguments in cache if id(arguments) in results]


def _usage(function: Any) -> Tuple[int, int]:
    info = function.cache_info()
    return info.hits, info.misses


@functools.lru_cache(maxsize=4096)
def _cached_properties(cls: type) -> Dict[str, Any]:
    properties: Dict[str, Any] = {}
    for base in reversed(cls.__mro__):
        properties.update(
            {name: value for name, value in vars(base).items() if isinstance(value, functools.cached_property)}
        )
    return properties


def _is_pure(function: Any) -> bool:
    """Returns whether a function certainly reads nothing but its arguments and what its digest contains."""
    try:
        code_digest = digest_code(function)
    except Exception:
        return False
    return code_digest.called_packages <= _PURE_MODULES and code_digest.identifiers.isdisjoint(_READING_FUNCTIONS)


def _digest(value: Any) -> bytes:
    try:
        return Traversal().digest(value)
    except UnhashableError:
        return b"no content"


def _short_digest(value: Any) -> str:
    return _digest(value).hex()[:_SHORT_DIGEST_LENGTH]


def digest_lru_cache(module: str, name: str, entries: Sequence[str]) -> bytes:
    """Returns the current digest of the input `LRU_CACHE`: the results of a function that the entries select."""
    function = _find_lru_cache(module, name)
    results = [] if function is None else _results(function)
    digests = {_short_digest(arguments): _short_digest(result) for arguments, result in results}
    if entries[0] == _ALL_RESULTS:
        return sha256(repr(sorted(digests.items())).encode()).digest()
    hasher = sha256()
    for entry in entries:
        prefix, arguments_digest, result_digest = (
            entry[:1],
            entry[1 : 1 + _SHORT_DIGEST_LENGTH],
            entry[1 + _SHORT_DIGEST_LENGTH :],
        )
        default = result_digest if prefix == _OPTIONAL else "nothing"
        hasher.update(digests.get(arguments_digest, default).encode())
    return hasher.digest()


def digest_cached_property(key: CallKey, reference: str, name: str, expected: str) -> bytes:
    """Returns the current digest of the input `CACHED_PROPERTY`: the stored value of a property.

    :param reference: the object that has the property, in JSON.
    :param expected: the digest that the property will have when it is computed. It is empty if this is unknown.
    """
    try:
        value = vars(key.objects().resolve(loads(reference))).get(name, MISSING)
    except MissingObjectError:
        return b"nothing"
    return (bytes.fromhex(expected) or b"nothing") if value is MISSING else _digest(value)
