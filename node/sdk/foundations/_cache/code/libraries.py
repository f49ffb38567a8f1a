"""Special cases for single libraries: how to describe their objects, and where they store functions of the project.

No library is imported for this.
"""

from __future__ import annotations

import codecs
import copyreg
import sys
import types
from functools import lru_cache
from hashlib import sha256
from itertools import chain

from ..files import File
from ..hashing.object_graph import Node, UnhashableError
from ..hashing.type_traits import OUTPUT_TYPES
from . import packages

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Set, Tuple

    from ..hashing.traversal import Traversal
    from ..hashing.watcher import Watcher

    # A name, and a function or class of the project.
    NamedCode = Tuple[str, Any]

# Py_TPFLAGS_HEAPTYPE: the class was created at run time. Other classes are compiled C code and cannot be changed.
HEAP_TYPE = 1 << 9
# Longer namespaces are searched once. To compare them again at each call takes too long.
_COMPARED_ATTRIBUTES_MAX = 100
# Functions that look for a reducer in `copyreg`.
_COPY_FUNCTIONS = frozenset("copy deepcopy dump dumps".split())
# Large packages that have no registries of functions.
_WITHOUT_REGISTRY = frozenset("numpy pandas scipy sklearn torch matplotlib foundations".split())
_SEARCHED_MODULES_MAX = 200
_NOT_SEARCHED = (None, packages.PYTHON, packages.OWN)
# Classes that projects extend with methods. Code that uses such a method often does not name the package.
_EXTENDED_CLASSES = {
    "pandas": ("DataFrame", "Series", "Index"),
    "polars": ("DataFrame", "LazyFrame", "Series", "Expr"),
    "xarray": ("Dataset", "DataArray"),
}


def _describe_output(value: Any, traversal: Traversal) -> Node:
    return Node(b"output " + type(value).__name__.encode())


def _describe_numba_function(dispatcher: Any, traversal: Traversal) -> Node:
    """Describes a function that numba compiles at the first call, by its Python code and the compiler options."""
    traversal.packages.add("numba")
    options = {name: repr(value) for name, value in dict(getattr(dispatcher, "targetoptions", {})).items()}
    options["locals"] = repr(getattr(dispatcher, "locals", None))
    if not getattr(dispatcher, "_can_compile", True):
        # The program has declared the signatures. Otherwise, they only say which calls there were so far.
        options["signatures"] = repr(dispatcher.nopython_signatures)
    return Node(b"numba", [dispatcher.py_func, options, _numba_overloads(traversal)], child_names=["", "", ""])


def _numba_overloads(traversal: Traversal) -> Node:
    """Describes what the project has registered with `numba.extending.overload`. Compiled code may call any of it."""
    registry = getattr(sys.modules.get("numba.core.typing.templates"), "builtin_registry", None)
    if registry is None:
        return Node(b"overloads")
    overloads = _project_overloads(registry, len(registry.functions))
    if traversal.is_watching:
        traversal.watcher.watch_condition(lambda: _project_overloads(registry, len(registry.functions)) == overloads)
    return Node(b"overloads", overloads)


@lru_cache(maxsize=1)
def _project_overloads(registry: Any, length: int) -> List[Any]:
    functions = [getattr(template, "_overload_func", None) for template in registry.functions]
    return [function for function in filter(_is_function, functions) if function.__module__ and is_of_project(function)]


def _describe_numba_ufunc(function: Any, traversal: Traversal) -> Node:
    traversal.packages.add("numba")
    dispatcher = getattr(function, "_dispatcher", None) or function.gufunc_builder
    declared_types = function.types if getattr(function, "_frozen", False) else None
    options = repr((declared_types, getattr(dispatcher, "signature", None), getattr(dispatcher, "targetoptions", None)))
    children = [dispatcher.py_func, options, _numba_overloads(traversal)]
    return Node(b"numba universal", children, child_names=["", "", ""])


def _describe_numba_class(class_type: Any, traversal: Traversal) -> Node:
    """Describes the fields of a `jitclass`. Its methods are in its base class."""
    return Node(b"numba class", [repr(class_type.struct), _numba_overloads(traversal)])


def pydantic_decorators(cls: Any) -> List[Any]:
    """Returns the arguments of the decorators of a model's methods, for example the fields that a validator checks."""
    decorators = cls.__pydantic_decorators__
    groups = [getattr(decorators, kind) for kind in decorators.__dataclass_fields__]
    return [(name, decorator.info) for group in groups for name, decorator in group.items()]


def _describe_type_adapter(adapter: Any, traversal: Traversal) -> Node:
    traversal.packages.add("pydantic")
    return Node(b"type adapter", [adapter._type, adapter._config], child_names=["", ""])


def _describe_validated_function(wrapper: Any, traversal: Traversal) -> Node:
    traversal.packages.add("pydantic")
    config = getattr(getattr(wrapper, "config_wrapper", None), "config_dict", None)
    children = [wrapper.function, bool(getattr(wrapper, "validate_return", False)), config]
    return Node(b"validated", children, child_names=["", "", ""])


def _describe_lazy_frame(frame: Any, traversal: Traversal) -> Node:
    """Describes a polars query that was not executed yet, by its plan and by the files that it will read."""
    import re

    traversal.packages.add("polars")
    plan = frame.explain(optimized=False)
    if re.search(r"\d+ other (source|file)", plan):
        raise UnhashableError("is a lazy frame that does not name all of its files. Scan them inside the function.")
    files = [File(name) for names in re.findall(r"SCAN \[(.*?)\]", plan) for name in names.split(", ")]
    return Node(b"lazy frame", [frame.__getstate__(), files], child_names=["", ""])


def _describe_numpy_archive(archive: Any, traversal: Traversal) -> Node:
    """Describes an open ``.npz`` file. Its checksums count too, because the path may lead to a newer file by now."""
    traversal.packages.add("numpy")
    opened = archive.zip
    if opened is None or not isinstance(opened.filename, str):
        raise UnhashableError("is an archive that is closed or has no file. Pass its arrays instead.")
    if traversal.is_watching:
        traversal.watcher.watch_condition(lambda: archive.zip is opened)
    members = repr([(member.filename, member.CRC, member.file_size) for member in opened.infolist()])
    return Node(b"archive", [File(opened.filename), members, archive.allow_pickle], child_names=["", "", ""])


def _describe_dataset(dataset: Any, traversal: Traversal) -> Node:
    """Describes a dataset of Hugging Face by its rows. Its fingerprint depends on the paths and times of files."""
    traversal.packages.add("datasets")
    hasher = sha256()
    for table in (dataset._data, dataset._indices):
        hasher.update(b"table")
        for batch in () if table is None else table.to_batches():
            hasher.update(batch.serialize())
            for column in batch.columns:
                hasher.update(repr(column.dictionary.to_pylist()).encode() if hasattr(column, "dictionary") else b"")
    if traversal.is_watching:
        fingerprint = dataset._fingerprint
        traversal.watcher.watch_condition(lambda: dataset._fingerprint == fingerprint)
    form = repr((dataset.features.to_dict(), str(dataset.split), dict(dataset.format, format_kwargs=None)))
    return Node(b"dataset " + hasher.digest(), [form, dataset._format_kwargs, dataset._indexes], child_names=[""] * 3)


def _describe_tokenizer(tokenizer: Any, traversal: Traversal) -> Node:
    """Describes a fast tokenizer of Transformers, without the padding and the truncation that each use sets anew."""
    from json import dumps, loads

    from ..hashing.values import watch_content

    traversal.packages.add("transformers")
    watch_content(tokenizer, traversal, _describe_tokenizer)
    state = {name: value for name, value in vars(tokenizer).items() if name != "deprecation_warnings"}
    state["_tokenizer"] = dumps(dict(loads(tokenizer._tokenizer.to_str()), padding=None, truncation=None))
    # The files have been read.
    options = state["init_kwargs"].items()
    state["init_kwargs"] = {name: value for name, value in options if not name.endswith(("_file", "_files_only"))}
    digest = type(traversal)().digest(sorted(state.items()), "")
    return Node(b"tokenizer " + digest, [type(tokenizer)], child_names=[""])


def _describe_joblib_function(memorized: Any, traversal: Traversal) -> Node:
    return Node(b"memorized", [memorized.func], child_names=[""])


# Describers by package and name of a class, also for its subclasses.
BY_NAME: Dict[Any, Any] = {
    **dict.fromkeys(OUTPUT_TYPES, _describe_output),
    ("numba", "Dispatcher"): _describe_numba_function,
    ("numba", "DUFunc"): _describe_numba_ufunc,
    ("numba", "GUFunc"): _describe_numba_ufunc,
    ("numba", "ClassType"): _describe_numba_class,
    ("numpy", "NpzFile"): _describe_numpy_archive,
    ("pydantic", "TypeAdapter"): _describe_type_adapter,
    ("pydantic", "ValidateCallWrapper"): _describe_validated_function,
    ("joblib", "MemorizedFunc"): _describe_joblib_function,
    ("polars", "LazyFrame"): _describe_lazy_frame,
    ("datasets", "Dataset"): _describe_dataset,
    ("transformers", "PreTrainedTokenizerFast"): _describe_tokenizer,
    ("transformers", "TokenizersBackend"): _describe_tokenizer,
}


def beartype_wrapped(function: Any) -> Any:
    """Returns the function for which `beartype` has generated a wrapper with checks.

    Returns None for other functions.
    """
    if function.__code__.co_filename.startswith("<@beartype"):
        return getattr(function, "__wrapped__", None)
    return None


def beartype_options(wrapper: Any) -> str:
    """Returns the configuration of a wrapper that `beartype` has generated."""
    return repr((wrapper.__kwdefaults__ or {}).get("__beartype_conf"))


def is_of_project(code: Any) -> bool:
    """Returns whether a function or a class belongs to the project, even if it was found in a package."""
    if isinstance(code, types.FunctionType):
        return packages.of_code(code.__code__.co_filename, code.__module__) is None
    return packages.of_module(code.__module__) is None


def patches_of_module(module: Any) -> List[NamedCode]:
    """Returns the code that the project has put into a module of a package, or into the classes of this module."""
    patches = []
    for name, value in list(vars(module).items()):
        if isinstance(value, type) and packages.of_module(value.__module__) is not None:
            patches += [(name + "." + attribute, code) for attribute, code in _patches_of_namespace(value)]
        elif type(value) is types.FunctionType and is_of_project(value):
            patches.append((name, value))
    return sorted(patches, key=lambda patch: patch[0])


def _patches_of_namespace(cls: Any) -> List[NamedCode]:
    patches = []
    for name, value in list(vars(cls).items()):
        # pandas, xarray and polars store a registered class in these attributes.
        value = getattr(value, "_accessor", None) or getattr(value, "_ns", None) or value
        value = getattr(value, "__func__", value)
        # Code that a package generates has no module. `attrs` does this.
        if isinstance(value, (type, types.FunctionType)) and value.__module__ and is_of_project(value):
            patches.append((name, value))
    return patches


# By class: the contents of its namespaces, a hash of their ids at the time of the search, and the result.
_patches: Dict[type, Tuple[List[Any], int, List[NamedCode]]] = {}


def patches_of_class(cls: type) -> List[NamedCode]:
    """Returns the code that the project has put into a class of a package, or into its base classes."""
    cached = _patches.get(cls)
    if cached is not None and hash(tuple(map(id, chain.from_iterable(cached[0])))) == cached[1]:
        return cached[2]
    bases = [base for base in cls.__mro__ if base.__flags__ & HEAP_TYPE]
    contents = [vars(base).values() for base in bases if len(vars(base)) <= _COMPARED_ATTRIBUTES_MAX]
    patches = []
    for base in bases:
        if packages.of_module(base.__module__) is not None:
            patches += [(base.__name__ + "." + name, code) for name, code in _patches_of_namespace(base)]
    _patches[cls] = (contents, hash(tuple(map(id, chain.from_iterable(contents)))), patches)
    return patches


def watch_methods(cls: type, identifiers: Set[str], watcher: Watcher) -> None:
    """Watches those methods of a package's class that have one of these names."""
    for base in cls.__mro__ if cls.__flags__ & HEAP_TYPE else ():
        namespace = vars(base)
        for name in identifiers.intersection(namespace) if base.__flags__ & HEAP_TYPE else ():
            watcher.watch_name(namespace, name)


# By package: the number of its modules at the time of the search, and the collections that were found.
_collections: Dict[str, Tuple[int, List[Tuple[str, Any]]]] = {}


def registered_functions(top_level_names: Set[str]) -> List[NamedCode]:
    """Returns the code of the project in lists and dicts of packages, for example constructors that were added to yaml.

    Since Python 3.12 this is not necessary: `tracing/executed_code.py` records which of these functions run.
    """
    registered: List[NamedCode] = []
    if hasattr(sys, "monitoring"):
        return registered
    for top_level in sorted(top_level_names - _WITHOUT_REGISTRY):
        for name, collection in _collections_of_package(top_level):
            for value in list(collection.values() if isinstance(collection, dict) else collection):
                value = getattr(value, "__func__", value)
                if isinstance(value, (type, types.FunctionType)) and is_of_project(value):
                    registered.append(("{} {}".format(name, value.__qualname__), value))
    return sorted(registered, key=lambda pair: pair[0])


def _collections_of_package(top_level: str) -> List[Tuple[str, Any]]:
    """Returns the lists, sets and dicts in the modules and classes of a package, with their names."""
    modules = [name for name in list(sys.modules) if name == top_level or name.startswith(top_level + ".")]
    cached = _collections.get(top_level)
    if cached is not None and cached[0] == len(modules):
        return cached[1]
    collections: List[Tuple[str, Any]] = []
    is_searched = len(modules) < _SEARCHED_MODULES_MAX and packages.of_module(top_level) not in _NOT_SEARCHED
    for module in modules if is_searched else ():
        for name, value in list(vars(sys.modules[module] or types).items()):
            attributes = [(name, value)]
            if isinstance(value, type) and value.__module__ == module:
                attributes = [(name + "." + attribute, content) for attribute, content in list(vars(value).items())]
            collections += [
                (module + "." + path, content)
                for path, content in attributes
                if isinstance(content, (dict, list, set)) and not path.endswith("__builtins__")
            ]
    _collections[top_level] = (len(modules), collections)
    return collections


def extensions(identifiers: Set[str], strings: Set[str]) -> List[NamedCode]:
    """Returns the code of the project that these names and strings select in well-known registries.

    The registries are the error handlers of `codecs`, the reducers of `copyreg`, and the methods of classes such as
    `pandas.DataFrame`.
    """
    found = []
    for text in sorted(filter(str.isidentifier, strings)):
        try:
            handler = codecs.lookup_error(text)
        except LookupError:
            continue
        if isinstance(handler, types.FunctionType) and is_of_project(handler):
            found.append(("codecs " + text, handler))
    for kind, reducer in list(copyreg.dispatch_table.items()) if not identifiers.isdisjoint(_COPY_FUNCTIONS) else ():
        if isinstance(reducer, types.FunctionType) and is_of_project(reducer):
            found.append(("copyreg " + kind.__qualname__, reducer))
    for package, class_names in _EXTENDED_CLASSES.items():
        for class_name in class_names if package in sys.modules else ():
            cls: Any = getattr(sys.modules[package], class_name, None)
            if cls is not None:
                methods = [(name, code) for name, code in _patches_of_namespace(cls) if name in identifiers]
                found += [(class_name + "." + name, code) for name, code in methods]
                # The project may have replaced a method by another method of the package.
                functions = [(name, vars(cls)[name]) for name in identifiers if _is_function(vars(cls).get(name))]
                found += [(class_name + "." + name, code) for name, code in sorted(functions) if code.__name__ != name]
    return found


def _is_function(value: Any) -> bool:
    return type(value) is types.FunctionType
