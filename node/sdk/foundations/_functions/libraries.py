"""The state that libraries keep for a whole process: random generators and common settings."""

from __future__ import annotations

import sys

from .._sweeps.after_import import after_import
from .rebuild import lookup

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Optional, Tuple

# By module: the name of its global generator, and a pattern for the code that seeds it.
_GLOBAL_GENERATORS = {
    "random": ("_inst", r"(?<![\w.])(random\.)?seed\("),
    "numpy.random": ("mtrand._rand", r"(\.random\.|(?<![\w.]))seed\("),
    "torch": ("default_generator", "manual_seed"),
}
_SEEDS_ALL = r"|seed_everything|set_seed|set_random_seed"
# By the word that a program needs to change a setting: the module, and how to read and to write the setting.
_SETTINGS: Dict[str, Any] = {
    "set_default_dtype": ("torch", lambda it: it.get_default_dtype(), lambda it, to: it.set_default_dtype(to)),
    "set_float32_matmul_precision": (
        "torch",
        lambda it: it.get_float32_matmul_precision(),
        lambda it, to: it.set_float32_matmul_precision(to),
    ),
    "use_deterministic_algorithms": (
        "torch",
        lambda it: (it.are_deterministic_algorithms_enabled(), it.is_deterministic_algorithms_warn_only_enabled()),
        lambda it, to: it.use_deterministic_algorithms(to[0], warn_only=to[1]),
    ),
    "jax_enable_x64": (
        "jax",
        lambda it: it.config.jax_enable_x64,
        lambda it, to: it.config.update("jax_enable_x64", to),
    ),
    "seterr": ("numpy", lambda it: it.geterr(), lambda it, to: it.seterr(**to)),
    "set_config": ("sklearn", lambda it: it.get_config(), lambda it, to: it.set_config(**to)),
    "getcontext": ("decimal", lambda it: it.getcontext(), lambda it, to: it.setcontext(to)),
    "setrecursionlimit": ("sys", lambda it: it.getrecursionlimit(), lambda it, to: it.setrecursionlimit(to)),
    "basicConfig": ("logging", lambda it: it.root.level, lambda it, to: it.basicConfig(level=to)),
}
# Other functions that look as if they configure a library, and not the machine.
_CONFIGURES = (
    r"(?!.*(seed|state|device|threads|start_method|resolver))((set|enable|disable)_\w+|register\w*|use|setlocale)"
)
# Objects of which each process has its own, by the name of their class.
_SINGLETONS = {
    "Random": [("random", "_inst")],
    "RandomState": [("numpy.random", "mtrand._rand")],
    "Generator": [("torch", "default_generator")],
}

# In a job: the number of earlier calls that got the same states of generators.
stream = 0


def singleton(value: Any) -> Optional[Tuple[str, str]]:
    """The module and the name of an object that must not be copied."""
    names = _SINGLETONS.get(type(value).__name__, [])
    if value is sys.stdout or value is sys.stderr:
        names = [("sys", "stdout"), ("sys", "stderr")]
    elif type(value).__module__ == "dataclasses":
        names = [("dataclasses", name) for name in vars(sys.modules["dataclasses"])]
    return next((it for it in names if it[0] in sys.modules and lookup(sys.modules[it[0]], it[1]) is value), None)


def is_generator(value: Any) -> bool:
    """Whether a value is a random generator of the program's own."""
    is_known = type(value).__name__ in _SINGLETONS and type(value).__module__.startswith(("random", "numpy.", "torch"))
    return is_known and singleton(value) is None


def state_of(generator: Any) -> Any:
    """The state of any generator, in types that need no import."""
    if hasattr(generator, "bit_generator"):
        return generator.bit_generator.state
    state = generator.getstate() if hasattr(generator, "getstate") else generator.get_state()
    if hasattr(generator, "manual_seed"):
        return bytes(state.tolist())
    return tuple(it.tolist() if hasattr(it, "tolist") else it for it in state) if isinstance(state, tuple) else state


def diverge(generator: Any) -> Any:
    """Gives this call numbers of its own, which follow from the state. The first call draws those of the caller."""
    if stream:
        from hashlib import sha256

        seed = memoryview(sha256(repr((stream, state_of(generator))).encode()).digest())
        if hasattr(generator, "bit_generator"):
            generator.bit_generator.state = type(generator.bit_generator)(seed.cast("I").tolist()).state
        elif hasattr(generator, "manual_seed"):
            generator.manual_seed(seed.cast("Q")[0])
        else:
            generator.seed(bytes(seed) if hasattr(generator, "getstate") else seed.cast("I").tolist())
    return generator


def seeded(code: str) -> Dict[str, Any]:
    """The states of the global generators that this code seeds."""
    import re

    if "seed" not in code:
        return {}
    known = [(module, *it) for module, it in _GLOBAL_GENERATORS.items() if module in sys.modules]
    return {
        it: state_of(lookup(sys.modules[it], name)) for it, name, seeds in known if re.search(seeds + _SEEDS_ALL, code)
    }


def settings(code: str) -> List[Tuple[str, Any]]:
    """The settings that this code may have changed."""
    return [
        (word, read(sys.modules[it])) for word, (it, read, _) in _SETTINGS.items() if it in sys.modules and word in code
    ]


def stays_behind(function: str) -> bool:
    """Whether a function of a library probably changes a setting that does not travel."""
    import re

    return function not in _SETTINGS and re.fullmatch(_CONFIGURES, function) is not None


def restore(settings: List[Tuple[str, Any]], states: Dict[str, Any], diverges: bool) -> None:
    """Takes the results of `settings` and `seeded`. A library that the job does not import is left alone."""

    def prepare(module: Any) -> None:
        name = module.__name__
        for word, value in settings:
            if _SETTINGS[word][0] == name:
                _SETTINGS[word][2](module, value)
        if name in _GLOBAL_GENERATORS:
            generator = lookup(module, _GLOBAL_GENERATORS[name][0])
            if name in states:
                state = module.ByteTensor(list(states[name])) if name == "torch" else states[name]
                (generator.setstate if name == "random" else generator.set_state)(state)
            if diverges and stream:
                diverge(generator)
                if name == "torch":
                    module.cuda.manual_seed_all(generator.initial_seed())

    for name in {
        *states,
        *(_SETTINGS[word][0] for word, _ in settings),
        *(_GLOBAL_GENERATORS.keys() & sys.modules.keys()),
    }:
        after_import(name, prepare, __name__)
