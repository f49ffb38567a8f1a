"""Loads models that are served without code. Each format has a module of its own."""

from __future__ import annotations

import importlib.util
import os

from . import own_code
from .model import missing_package

TYPE_CHECKING = False
if TYPE_CHECKING:
    from .model import Model

# For each format: the packages that it needs, and our module and class for it.
_FORMATS = {
    "pickle": (["numpy"], "estimators", "Estimator"),
    "xgboost": (["xgboost"], "estimators", "XGBoost"),
    "onnx": (["onnxruntime"], "onnx_models", "Onnx"),
    "torch": (["torch"], "torch_models", "Torch"),
    "pretrained": (["transformers", "torch"], "pretrained", "Pretrained"),
    "gguf": ([], "engines", "Gguf"),
    "mlflow": ([], "mlflow_models", "PyFunc"),
}
# For each flavour of MLflow: our format, the field that names its file, and the rest of its path.
_FLAVOURS = {
    "sklearn": ("pickle", "pickled_model", ()),
    "xgboost": ("xgboost", "data", ()),
    "onnx": ("onnx", "data", ()),
    "pytorch": ("torch", "model_data", ("model.pth", "model.pt2")),
}


def _has_mlflow() -> bool:
    return all(importlib.util.find_spec(name) for name in ("mlflow", "pandas"))


def _without_mlflow(source: dict) -> dict:
    """The source for the file of the first flavour that can be loaded directly."""
    for name, flavour in (source["mlmodel"].get("flavors") or {}).items():
        if name in _FLAVOURS:
            kind, field, files = _FLAVOURS[name]
            path = os.path.join(source["path"], flavour[field])
            path = next(filter(os.path.exists, (os.path.join(path, file) for file in files)), path)
            method = source["mlmodel"]["flavors"].get("python_function", {}).get("predict_fn")
            return dict(source, format=kind, path=path, method=method)
    raise missing_package(source, "mlflow")


def check_packages(source: dict) -> None:
    """Raises `LoadError` if a package for the format is missing."""
    if source["format"] == "mlflow" and not _has_mlflow():
        source = _without_mlflow(source)
    for package in _FORMATS[source["format"]][0]:
        if importlib.util.find_spec(package) is None:
            raise missing_package(source, package)


def load(source: dict) -> Model:
    """Loads a model."""
    check_packages(source)
    file = os.path.relpath(source["path"])
    # Inputs of jobs are links, which MLflow refuses.
    if os.path.isdir(source["path"]):
        source = dict(source, path=os.path.realpath(source["path"]))
    with own_code.importable(source):
        if source["format"] == "mlflow" and not _has_mlflow():
            source = _without_mlflow(source)
        _, module, name = _FORMATS[source["format"]]
        model = getattr(importlib.import_module("." + module, __package__), name)(source)
    model.file = file
    print("Model {} is loaded from {}.".format(source["name"], file))
    return model
