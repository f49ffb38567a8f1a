"""Finds out which metadata of code a program reads.

Type hints, docstrings, the source text and the list of subclasses usually have no effect. They are part of a key only
if the program reads them. A traversal of code starts without metadata. If it finds code that reads some, it is
repeated.

There are these kinds: ``hints``, ``docs``, ``source``, ``subclasses``, ``layout`` (how an array lies in memory),
``gradients`` (of tensors), ``order`` (of attributes), ``namespace order`` (the same, only for namespaces, whose text
shows it) and ``types`` (the class of an enum member, and through it all other members).
"""

from __future__ import annotations

from collections import Counter
from types import FunctionType

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, FrozenSet, Optional, Set

    from ..hashing.traversal import Traversal

NO_METADATA: FrozenSet[str] = frozenset()
# A traversal adds this to the identifiers if the code uses a member of an enum.
ENUM_MEMBER = "<member>"
# The same for a `types.SimpleNamespace` or an `argparse.Namespace` that the code uses as a whole.
NAMESPACE = "<namespace>"
# The kind of metadata that code reads if it uses this name.
_BY_IDENTIFIER = {
    "get_type_hints": "hints",
    "get_annotations": "hints",
    "__annotations__": "hints",
    "__dataclass_fields__": "hints",
    **dict.fromkeys("__orig_bases__ get_original_bases signature getfullargspec".split(), "hints"),
    **dict.fromkeys("__doc__ getdoc render_doc pydoc doctest DocTestFinder cmdloop onecmd".split(), "docs"),
    **dict.fromkeys("grad backward clip_grad_norm_".split(), "gradients"),
    **dict.fromkeys("getsource getsourcelines getcomments getline getlines".split(), "source"),
    "vars": "order",
    "__dict__": "order",
    "__subclasses__": "subclasses",
    **dict.fromkeys("flags strides writeable".split(), "layout"),
}
# TorchScript compiles a function, and those that it calls, by their hints.
_TORCH_SCRIPT = frozenset(("jit", "script"))
# The kind of metadata that code reads if it uses both names.
_BY_IDENTIFIER_PAIR = {
    frozenset(("fields", "type")): "hints",
    _TORCH_SCRIPT: "hints",
    frozenset((ENUM_MEMBER, "type")): "types",
    frozenset((ENUM_MEMBER, "__class__")): "types",
    **{frozenset((NAMESPACE, name)): "namespace order" for name in ("str", "repr", "format", "pformat")},
}
# The kinds that any package may read of the code that it gets. For example, pydantic makes a schema of them.
DOCS_AND_HINTS = frozenset(("docs", "hints"))
# Packages that are known not to read them. A missing name costs a computation, but never gives a stale result.
_READS_NO_DOCS_OR_HINTS = frozenset(
    "python foundations numpy pandas scipy sklearn torch torchvision torchaudio polars pyarrow numba xgboost lightgbm "
    "catboost statsmodels matplotlib mpl_toolkits seaborn PIL cv2 skimage h5py xarray networkx einops safetensors "
    "tokenizers joblib tqdm yaml loguru rich optuna requests dateutil pytz regex typing_extensions".split()
)
# Packages that call only special methods of the objects that they get, such as `__len__`.
_CALLS_NO_METHODS = frozenset("python foundations numpy pandas tqdm yaml polars pyarrow".split())
# Code with one of these names may call methods by names that are computed at run time.
_DYNAMIC_CALLS = frozenset(
    "getattr hasattr vars dir __dict__ __getattribute__ getmembers attrgetter methodcaller eval exec globals "
    "locals".split()
)
# Methods that the standard library calls.
_CALLED_BY_PYTHON = frozenset(
    "read readline readlines write writelines flush close seek tell fileno isatty run emit format filter handle "
    "default encode decode keys values items get update acquire release start join send throw next put task_done sort_key "
    "exp log sqrt sin cos conjugate".split()
)


def read_by_code(identifiers: Set[str]) -> Set[str]:
    """Returns the kinds of metadata that code with these names reads."""
    return {_BY_IDENTIFIER[identifier] for identifier in identifiers.intersection(_BY_IDENTIFIER)} | {
        kind for pair, kind in _BY_IDENTIFIER_PAIR.items() if pair <= identifiers
    }


def read_of_arguments(identifiers: Set[str], metadata: FrozenSet[str]) -> FrozenSet[str]:
    """Returns the kinds of metadata that code with these names reads of its arguments. `metadata` is already known."""
    return metadata | read_by_code(identifiers | {ENUM_MEMBER, NAMESPACE})


def read_by_packages(names: Set[str]) -> Set[str]:
    """Returns the kinds of metadata that packages read of the code that they get."""
    return set() if names <= _READS_NO_DOCS_OR_HINTS else set(DOCS_AND_HINTS)


def passed_functions(traversal: Traversal) -> FrozenSet[int]:
    """Returns the ids of the functions that the code passes on or stores, after a traversal.

    Nothing can read the docstring and the hints of a function that is only called. TorchScript is an exception.
    """
    references = Counter(
        child for node in traversal.nodes for child in (*node.children, *node.unordered_children) if type(child) is int
    )
    # The root.
    references[0] += 1
    calls = {} if _TORCH_SCRIPT <= traversal.identifiers else traversal.calls
    return frozenset(
        id(value)
        for value, index in zip(traversal.objects, traversal.indices.values())
        if type(value) is FunctionType and references[index] > calls.get(id(value), 0)
    )


def add_reader(name: str, traversal: Traversal) -> None:
    """Notes a function of Python that reads metadata. The code may have imported it under another name."""
    if name in _BY_IDENTIFIER:
        traversal.identifiers.add(name)


def called_methods(traversal: Traversal) -> Optional[FrozenSet[str]]:
    """Returns the names of all methods that the code may call. Other methods need not be part of the key.

    Returns None if this is unknown because a package calls methods, or if there are no other methods.
    """
    if _may_call_anything(traversal):
        return None
    called = traversal.identifiers | _CALLED_BY_PYTHON
    return None if traversal.optional_methods <= called else frozenset(called)


def may_call(code_digest: Any, method: str) -> bool:
    """Returns whether the code of a digest may call a method with this name."""
    return _may_call_anything(code_digest) or method in code_digest.identifiers


def _may_call_anything(code: Any) -> bool:
    return not code.packages <= _CALLS_NO_METHODS or not code.identifiers.isdisjoint(_DYNAMIC_CALLS)


def source_text(code: Any) -> str:
    """Returns the source text of a function or a class, or nothing if it is not available."""
    from inspect import getsource

    try:
        return getsource(code)
    except (OSError, TypeError):
        return ""
