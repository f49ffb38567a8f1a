"""Handles the global random generators of Python, NumPy and torch as inputs and effects of a call.

If the program has seeded a generator, a call that uses it depends on its state. Without a seed, the program accepts any
numbers, so the state does not count. After a cache hit, the generator gets the state that it had after the computation.
So the program continues with the same numbers.
"""

from __future__ import annotations

import sys
import threading
from functools import lru_cache
from hashlib import sha256

from ..._system import register_at_fork
from ..code import project_sources, syntax_trees
from .pause import pause_tracing
from .trace import recording_traces

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, FrozenSet, Optional, Set, Tuple

    from ..hashing.object_graph import Node
    from ..hashing.traversal import Traversal
    from .trace import Trace

# Functions that seed a generator. A program that calls one of them wants to get the same numbers again.
_SEED_FUNCTIONS = frozenset(
    "seed manual_seed manual_seed_all seed_everything set_seed seed_all fix_seed set_random_seed setstate set_state "
    "set_rng_state set_global_seed enable_full_determinism".split()
)
# These leave the initial entropy of NumPy in place.
_NUMPY_STATE_SETTERS = frozenset(("set_state", "set_bit_generator"))
# By module: how to read and to write the state of its generator. The names of the modules are stored in cache entries.
_GENERATORS: Dict[str, Tuple[Callable[[Any], Any], Callable[[Any, Any], Any]]] = {
    "random": (lambda random: random.getstate(), lambda random, state: random.setstate(state)),
    "numpy.random": (lambda numpy: _read_numpy_state(numpy), lambda numpy, state: numpy.set_state(state)),
    "torch.random": (
        lambda torch: torch.get_rng_state().numpy().tobytes(),
        lambda torch, state: torch.set_rng_state(_to_torch_state(state)),
    ),
}
# Functions that change the state of a generator: the generator, and whether the new state does not depend on the old
# one. None means that the function only reads the state.
_STATE_FUNCTIONS = {
    ("random", "getstate"): ("random", None),
    ("numpy.random", "get_state"): ("numpy.random", None),
    ("torch", "get_rng_state"): ("torch.random", None),
    ("torch.random", "get_rng_state"): ("torch.random", None),
    ("random", "seed"): ("random", True),
    ("random", "setstate"): ("random", False),
    ("numpy.random", "seed"): ("numpy.random", True),
    ("numpy.random", "set_state"): ("numpy.random", False),
    ("torch", "manual_seed"): ("torch.random", True),
    ("torch", "set_rng_state"): ("torch.random", False),
    ("torch.random", "manual_seed"): ("torch.random", True),
    ("torch.random", "set_rng_state"): ("torch.random", False),
}


def _read_numpy_state(numpy: Any) -> Any:
    name, key, *rest = numpy.get_state()
    return (name, key.tobytes(), *rest) if name == "MT19937" else repr((name, key, rest))


def _to_torch_state(state: bytes) -> Any:
    torch = sys.modules["torch"]
    return torch.frombuffer(bytearray(state), dtype=torch.uint8)


def read_states() -> Dict[str, Any]:
    """Returns the states of all generators whose modules are loaded."""
    with pause_tracing():
        return {name: read(sys.modules[name]) for name, (read, _) in _GENERATORS.items() if name in sys.modules}


def read_state(name: str) -> Any:
    """Returns the state of a generator, or None if its module cannot be imported."""
    from importlib import import_module

    try:
        with pause_tracing():
            return _GENERATORS[name][0](import_module(name))
    except ImportError:
        return None


def digest_of(state: Any) -> bytes:
    """Returns the digest of a state."""
    return sha256(repr(state).encode()).digest()


def used_generators(trace: Trace, after: Dict[str, Any]) -> Set[str]:
    """Returns the generators that the call has used or read. `after` contains their states after the call."""
    read = trace.used_generators.union(name for name, count in trace.saved_states.items() if count)
    before = trace.random_states
    return {name for name, state in after.items() if name in before and (name in read or before[name] != state)}


def restore(name: str, state: Any) -> None:
    """Gives a generator a state that `read_state` has returned in another process."""
    _load_numpy_generator()
    module = sys.modules.get(name)
    if module is None:
        return
    if name == "numpy.random" and isinstance(state, tuple):
        numpy = sys.modules["numpy"]
        state = (state[0], numpy.frombuffer(state[1], dtype="u4" if state[0] == "MT19937" else "u8"), *state[2:])
    with pause_tracing():
        _GENERATORS[name][1](module, state)


def is_seeded(name: str) -> bool:
    """Returns whether the program may have seeded a generator."""
    if name.partition(".")[0] not in sys.modules:
        return False
    if name == "numpy.random":
        # NumPy drops its initial entropy when it gets a seed. This also shows seeds that come from a package.
        generator = getattr(sys.modules.get("numpy.random.mtrand"), "_rand", None)
        entropy = getattr(getattr(generator, "_bit_generator", None), "_seed_seq", True)
        if entropy is not True or generator is None:
            return entropy is None or _has_call(project_sources.revision(), _NUMPY_STATE_SETTERS)
    return _has_call(project_sources.revision(), _SEED_FUNCTIONS)


@lru_cache(maxsize=2)
def _has_call(revision: Any, names: FrozenSet[str]) -> bool:
    return any(syntax_trees.has_call(text, names) for _, text in project_sources.texts())


def _load_numpy_generator() -> None:
    # NumPy 2 imports this module at its first use, which may be in the middle of a call.
    if "numpy.random" not in sys.modules:
        with pause_tracing():
            getattr(sys.modules.get("numpy"), "random", None)


class StateFunction:
    """Replaces one of `_STATE_FUNCTIONS` while a cached function runs, and records when it is called."""

    def __init__(self, function: Any, generator: str, is_independent: Optional[bool]) -> None:
        self._function = function
        self._generator = generator
        self._is_independent = is_independent

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        if self._is_independent is None:
            for trace in recording_traces():
                trace.saved_states[self._generator] = trace.saved_states.get(self._generator, 0) + 1
        elif args or kwargs:
            # Without arguments, the function selects a random state.
            record_seeding(self._generator, self._is_independent)
        return self._function(*args, **kwargs)

    def __getattr__(self, name: str) -> Any:
        if name == "_function":
            raise AttributeError(name)
        return getattr(self._function, name)

    def _foundations_describe(self, traversal: Traversal) -> Node:
        from ..hashing.describers import describe

        return describe(self._function, traversal)


def record_use(generator: str, trace: Trace) -> None:
    """Records that a call has drawn numbers. Those that follow from a seed of the call itself do not count."""
    if not trace.seeded_generators.get(generator):
        trace.used_generators.add(generator)


def record_seeding(generator: str, is_independent: bool) -> None:
    """Records that a generator gets a new state.

    :param is_independent: whether the new state does not depend on the old one. Only then can the state before the call
        be ignored, and only if the call has not used the generator yet.
    """
    for trace in recording_traces():
        if not is_independent:
            if trace.random_states.get(generator) != read_state(generator):
                record_use(generator, trace)
            trace.saved_states[generator] = max(0, trace.saved_states.get(generator, 0) - 1)
            trace.seeded_generators[generator] = False
        elif generator not in trace.seeded_generators:
            is_unused = trace.random_states.get(generator) == read_state(generator)
            trace.seeded_generators[generator] = is_unused


_lock = threading.Lock()
_running_calls = 0
_replaced: Dict[Tuple[str, str], StateFunction] = {}


def start_call() -> Dict[str, Any]:
    """Prepares for a call, and returns the states of all generators. `end_call` must follow."""
    global _running_calls
    _load_numpy_generator()
    with _lock:
        _running_calls += 1
        for (module, name), (generator, is_independent) in _STATE_FUNCTIONS.items():
            function = getattr(sys.modules.get(module), name, None)
            if function is not None and not isinstance(function, StateFunction):
                replacement = _replaced.get((module, name))
                if replacement is None or replacement._function is not function:
                    replacement = StateFunction(function, generator, is_independent)
                    _replaced[module, name] = replacement
                setattr(sys.modules[module], name, replacement)
    return read_states()


def end_call() -> None:
    """Ends a call. After the last one, the original functions are restored."""
    global _running_calls
    with _lock:
        _running_calls -= 1
        for (module, name), replacement in _replaced.items() if not _running_calls else ():
            if getattr(sys.modules.get(module), name, None) is replacement:
                setattr(sys.modules[module], name, replacement._function)


def _after_fork() -> None:
    global _lock
    _lock = threading.Lock()


register_at_fork(after_in_child=_after_fork)
