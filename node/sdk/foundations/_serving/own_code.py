"""The modules of the user that a pickle needs. They are imported from the directory of the model."""

from __future__ import annotations

import contextlib
import filecmp
import importlib.util
import os
import re
import sys

from . import LoadError
from .model import PACKAGES, missing_package

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Iterator

# Packages whose objects are often in pickles. Another name may as well be a file of the user.
_KNOWN = frozenset(
    """catboost category_encoders cloudpickle dill feature_engine imblearn joblib keras lightgbm lightning mlflow numpy
    onnxruntime pandas polars prophet pyarrow pydantic pytorch_lightning scipy skops statsmodels tensorflow timm torch
    torchvision transformers xgboost""".split()
).union(PACKAGES)
_IN_SCRIPT = re.compile(r"attribute '([\w.]+)' on <module '[\w.]*__main__'|__main__' has no attribute '(\w+)'")
# The directories of the models that were loaded, with the names of these models.
_directories: dict = {}


@contextlib.contextmanager
def importable(source: dict) -> Iterator[None]:
    """Lets a model import its modules, and explains a module or a class that it cannot find."""
    directory = _directory(source)
    if directory:
        _refuse_conflicts(source["name"], directory)
        _directories[directory] = source["name"]
        sys.path[:] = [directory, *(path for path in sys.path if path != directory)]
    try:
        yield
    except ModuleNotFoundError as error:
        raise _missing_module(source, error.name or "") from None
    except AttributeError as error:
        match = _IN_SCRIPT.search(str(error))
        if not match:
            raise
        text = "model {} needs {}, which its training script defined; move that into a module, save again, and {}"
        raise LoadError(text.format(source["name"], match[1] or match[2], _remedy(source, "the module"))) from None


def _directory(source: dict) -> str:
    if source["format"] != "mlflow":
        return os.path.dirname(source["path"]) if source["format"] in ("pickle", "torch") else ""
    flavours = (source["mlmodel"].get("flavors") or {}).values()
    return next((os.path.join(source["path"], each["code"]) for each in flavours if each.get("code")), "")


def _refuse_conflicts(model: str, directory: str) -> None:
    """Python has one module for each name, so this model would run the code of another one."""
    for other, owner in _directories.items():
        for module in list(sys.modules.values()) if other != directory else ():
            # Lazy modules import something for each attribute that they are asked for.
            file = getattr(module, "__dict__", {}).get("__file__")
            if isinstance(file, str) and file.startswith(other + os.sep):
                name = os.path.relpath(file, other)
                own = os.path.join(directory, name)
                if os.path.isfile(own) and not filecmp.cmp(file, own, shallow=False):
                    text = "models {} and {} have different files {}, which would mix; start a service for each"
                    raise LoadError(text.format(owner, model, name))


def _missing_module(source: dict, module: str) -> LoadError:
    package = module.partition(".")[0]
    if package in _KNOWN and package != module and importlib.util.find_spec(package):
        text = "model {} was saved with another version of {}, which had {}; pin that version in its requirements.txt"
        return LoadError(text.format(source["name"], PACKAGES.get(package, package), module))
    if package in _KNOWN:
        return missing_package(source, module)
    text = "model {} needs the module {}; if that is your own code, {}; if it is a package, install it for the service"
    return LoadError(text.format(source["name"], module, _remedy(source, module.replace(".", "/") + ".py")))


def _remedy(source: dict, file: str) -> str:
    if source["mlmodel"]:
        return "log the model with {} in code_paths".format(file)
    text = "put {} beside the model file and add their directory (fnode model add {} DIR), or serve the job with --job"
    return text.format(file, source["name"])
