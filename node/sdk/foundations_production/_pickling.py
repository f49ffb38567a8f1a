"""Writes an object to a directory together with the code that it needs, so that another project can load it.

``object.pkl`` is a pickle. ``code.zip`` has the modules of the project, and an excerpt of the driver script as a
further module. Functions and classes that no module has by name, such as those of a notebook, need cloudpickle.
"""

from __future__ import annotations

import contextlib
import importlib
import io
import os
import pickle
import sys
import types
import zipfile
from pathlib import Path
from typing import IO, Any

from foundations import _console
from foundations._errors import FoundationsError
from foundations._stages import driver_script

from ._script_excerpt import Excerpt

# Python 3.8 can read this version.
_PROTOCOL = 4
_SCRIPTS = ("__main__", driver_script.MODULE_NAME)
_INSTALLED = {"site-packages", "dist-packages"}
# Modules that are not stored, even if they are in the working directory.
_LEFT_OUT = (*_SCRIPTS, "__mp_main__", "foundations", "foundations_production")
# The archives that `load` has added to `sys.path`.
_archives: list[str] = []


def dump(value: Any, directory: Path, what: str) -> None:
    """:param what: describes the value in the error message."""
    excerpt = Excerpt()
    try:
        with open(directory / "object.pkl", "wb") as file:
            _Pickler(file, excerpt).dump(value)
        sources = excerpt.modules(lambda one: _dumps(one, excerpt))
    except Exception as error:
        sources = {}
        _dump_with_code(value, directory, "{} cannot be stored ({})".format(what, error))
    sources.update(_project_modules())
    folders = {"{}/".format(parent): b"" for path in sources for parent in Path(path).parents if parent.name}
    with zipfile.ZipFile(directory / "code.zip", "w") as archive:
        for path, source in sorted({**folders, **sources}.items()):
            archive.writestr(zipfile.ZipInfo(path), source)


def load(directory: Path, name: str) -> Any:
    """Modules that this process can import have precedence over the stored ones. A warning names those that differ."""
    code, python = str(directory / "code.zip"), directory / "python.txt"
    if not os.path.exists(code):
        raise FoundationsError("model {} is not a part of a model package; use foundations.models.get".format(name))
    if python.exists() and python.read_text() != _python_version():
        text = "{} contains code for Python {}, but this is {}; define its classes and functions in a module"
        raise FoundationsError(text.format(name, python.read_text(), _python_version()))
    if code not in _archives:
        _archives.append(code)
        sys.path.append(code)
    try:
        with open(directory / "object.pkl", "rb") as file:
            return pickle.load(file)
    finally:
        _warn_of_changes(code, name)


def _warn_of_changes(code: str, name: str) -> None:
    with zipfile.ZipFile(code) as archive:
        stored = set(archive.namelist())
        for path, source in _project_modules().items():
            if path in stored and archive.read(path) != source:
                _console.warning_once("{} has changed since {} was stored; the new code is used.".format(path, name))


def find(module: str, name: str, is_wrapped: bool) -> Any:
    """Returns a function or class. Stored pickles contain calls of this function, so it keeps its name and place.

    :param is_wrapped: whether a decorator has replaced it. Then the original one is returned.
    """
    value = importlib.import_module(module)
    for part in name.split("."):
        value = getattr(value, part)
    return getattr(value, "__wrapped__", value) if is_wrapped else value


class _Pickler(pickle.Pickler):
    """Also stores modules, decorated functions, and the definitions of the driver script."""

    def __init__(self, file: IO[bytes], excerpt: Excerpt) -> None:
        super().__init__(file, _PROTOCOL)
        self._excerpt = excerpt

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, types.ModuleType):
            return importlib.import_module, (value.__name__,)
        if not isinstance(value, (types.FunctionType, type)):
            return NotImplemented
        module, name = value.__module__, value.__qualname__
        try:
            found = find(module, name, False)
        except (AttributeError, ImportError):
            return NotImplemented
        is_wrapped = found is not value and getattr(found, "__wrapped__", None) is value
        if module in _SCRIPTS and (is_wrapped or found is value):
            return find, (self._excerpt.add(sys.modules[module], name.partition(".")[0]), name, is_wrapped)
        return (find, (module, name, True)) if is_wrapped else NotImplemented


def _dumps(value: Any, excerpt: Excerpt) -> bytes:
    file = io.BytesIO()
    _Pickler(file, excerpt).dump(value)
    return file.getvalue()


def _dump_with_code(value: Any, directory: Path, problem: str) -> None:
    try:
        import cloudpickle
    except ImportError:
        raise FoundationsError(
            problem + "; define its code at the top level of a file, or install cloudpickle"
        ) from None
    # No other process can import the script of a job under this name.
    script = sys.modules.pop(driver_script.MODULE_NAME, None)
    try:
        with open(directory / "object.pkl", "wb") as file:
            cloudpickle.dump(value, file, _PROTOCOL)
    except Exception as error:
        raise FoundationsError(problem + "; leave out what cannot be pickled with __getstate__") from error
    finally:
        if script is not None:
            sys.modules[driver_script.MODULE_NAME] = script
    (directory / "python.txt").write_text(_python_version())


def _project_modules() -> dict[str, bytes]:
    """The source of each imported module that comes from the working directory or from a package, by its path."""
    roots = tuple(os.path.join(root, "") for root in (os.getcwd(), *_archives))
    python = tuple(os.path.join(prefix, "lib", "python") for prefix in (sys.prefix, sys.base_prefix))
    sources = {}
    for name, module in list(sys.modules.items()):
        # Other attributes of lazy modules would import them.
        attributes = object.__getattribute__(module, "__dict__") if issubclass(type(module), types.ModuleType) else {}
        file, loader = str(attributes.get("__file__")), attributes.get("__loader__")
        path = os.path.abspath(file)
        is_own = path.startswith(roots) and not path.startswith(python) and _INSTALLED.isdisjoint(path.split(os.sep))
        if is_own and file.endswith(".py") and name.partition(".")[0] not in _LEFT_OUT and loader is not None:
            ending = "/__init__.py" if os.path.basename(file) == "__init__.py" else ".py"
            with contextlib.suppress(OSError, AttributeError):
                sources[name.replace(".", "/") + ending] = loader.get_data(file)
    return sources


def _python_version() -> str:
    return "{}.{}".format(*sys.version_info)
