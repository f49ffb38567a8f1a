"""Tells the tracer of a cached job what Python's own calls mean. `sitecustomize` imports this module.

The importer lists a directory, but uses only the names of the modules that it looks for. And a directory that is made
with ``exist_ok`` may be there or not. Without these hints, the job would depend on all names, and on that directory.
`_fnode_reads` adds the variables and the times, and `_fnode_network` the requests.
"""

import os
import sys

import _fnode_reads
from _fnode_hints import SDK, hint, is_installed, look

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_OF_LIBRARIES = frozenset(["ctypes.dlopen", "ctypes.dlsym", "ctypes.dlsym/handle", "import"])
_OF_ATTRIBUTES = ("os.getxattr", "os.listxattr")
_EVENTS = _OF_LIBRARIES | {"os.listdir", "os.scandir", "os.mkdir", *_OF_ATTRIBUTES}
# The installed modules and their functions that list a directory for modules, or for the metadata of packages.
_IMPORTERS = {
    ("_frozen_importlib_external", "_fill_cache"),
    ("importlib._bootstrap_external", "_fill_cache"),
    ("importlib.metadata", "children"),
    ("importlib_metadata", "children"),
    ("pkg_resources", "safe_listdir"),
    ("foundations._process.runtime_info", "_packages_in"),
}
# The modules of clients, and the functions of `_fnode_network` that judge their requests.
_CLIENTS = {
    "requests.adapters": "connect_requests",
    "httpx._transports.default": "connect_httpx",
    "httpx2._transports.default": "connect_httpx",
    "wandb.sdk.lib.service.service_client": "connect_wandb",
}
_INSTALLED = (sys.prefix + "/lib/", sys.base_prefix + "/lib/", SDK)

_machinery: "Any" = sys.modules["_frozen_importlib_external"]
_ENDINGS = ("", *_machinery.EXTENSION_SUFFIXES, *_machinery.SOURCE_SUFFIXES, *_machinery.BYTECODE_SUFFIXES)
_find_spec = _machinery.FileFinder.find_spec
_makedirs = os.makedirs


def _absolute(path: "Any") -> str:
    """An empty text if it is no path, so that the real call raises its own error."""
    try:
        text = os.fsdecode(path)
        whole = text if text.startswith("/") else f"{os.getcwd()}/{text}"
        return "" if b"\0" in os.fsencode(whole) else whole
    except (TypeError, ValueError, OSError):
        return ""


def _hint(name: str, path: str) -> None:
    if path:
        hint(name, path)


def _of_project(directory: "Any") -> str:
    path = _absolute(directory)
    return "" if (path + "/").startswith(_INSTALLED) else path


def _look_for_module(directory: "Any", name: str) -> None:
    start = _of_project(directory) and _absolute(f"{directory}/{name.rpartition('.')[2]}")
    for ending in _ENDINGS if start else ():
        look(start + ending, os.F_OK)


def _ensure(path: "Any", has_parents: bool, exist_ok: bool) -> None:
    whole = _absolute(path)
    if exist_ok:
        _hint("path" if has_parents else "directory", whole)
    elif has_parents:
        _hint("path", whole.rstrip("/").rpartition("/")[0])


def find_spec(self: "Any", fullname: str, target: "Any" = None) -> "Any":
    _look_for_module(self.path, fullname)
    spec = _find_spec(self, fullname, target)
    if fullname in _CLIENTS and spec is not None and spec.loader is not None:
        _connect_after_import(spec.loader, _CLIENTS[fullname])
    return spec


def _connect_after_import(loader: "Any", connector: str) -> None:
    def exec_module(module: "Any") -> None:
        del loader.exec_module
        loader.exec_module(module)
        try:
            getattr(__import__("_fnode_network"), connector)(module)
        except AttributeError:
            # The connections of an unknown version are a doubt.
            return

    loader.exec_module = exec_module


def makedirs(name: "Any", mode: int = 0o777, exist_ok: bool = False) -> None:
    _ensure(name, True, exist_ok)
    _makedirs(name, mode, exist_ok)


def _audit(event: str, arguments: "tuple[Any, ...]") -> None:
    if event not in _EVENTS:
        return
    try:
        caller = sys._getframe(1)
    except ValueError:
        return
    function = caller.f_code.co_name
    module = str(caller.f_globals.get("__name__"))
    if event in _OF_LIBRARIES:
        _fnode_reads.on_library(event, arguments, caller)
    elif event in _OF_ATTRIBUTES:
        if not is_installed(caller.f_code.co_filename) and os.path.exists(arguments[0]):
            hint("attributes", str(os.stat(arguments[0]).st_ino))
    elif not is_installed(caller.f_code.co_filename):
        return
    elif event != "os.mkdir":
        if (module, function) in _IMPORTERS:
            _hint("lists", _of_project(arguments[0]))
    elif function == "mkdir" and module.startswith("pathlib"):
        _ensure(arguments[0], bool(caller.f_locals.get("parents")), bool(caller.f_locals.get("exist_ok")))


def _begin() -> None:
    # The start of Python has already searched the directories in PYTHONPATH.
    for directory in [it for it, finder in sys.path_importer_cache.items() if finder and _of_project(it)]:
        for name in list(sys.modules):
            _look_for_module(directory, name)
        _hint("listed", _absolute(directory))
    # Pickles name a function by its module.
    makedirs.__module__ = "os"
    makedirs.__doc__ = _makedirs.__doc__
    os.makedirs = makedirs
    _machinery.FileFinder.find_spec = find_spec
    sys.addaudithook(_audit)
    _fnode_reads.begin()


if hasattr(sys, "addaudithook"):
    _begin()
