"""Models that are served without code: scikit-learn, ONNX, PyTorch, XGBoost and MLflow."""

from __future__ import annotations

import importlib.util
import json
import os
import sys

from . import LoadError, RequestError, estimators
from .protocols import mlflow_inputs, require

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_MODULES = {"onnx": "onnxruntime", "torch": "torch", "xgboost": "xgboost", "pickle": "numpy"}
_PACKAGES = {"sklearn": "scikit-learn"}
# For each flavour of MLflow: our format, the field that names its file, and the rest of its path.
_FLAVOURS = {
    "sklearn": ("pickle", "pickled_model", ()),
    "xgboost": ("xgboost", "data", ()),
    "onnx": ("onnx", "data", ()),
    "pytorch": ("torch", "model_data", ("model.pth", "model.pt2")),
}
# Maximum number of columns that are described one by one.
_COLUMNS_MAX = 200
_ONNX_TYPES = {"float": "float32", "double": "float64", "string": "object"}
_DTYPES = {str: "object", bool: "bool", int: "int64"}
_EXAMPLES = {"BYTES": "", "BOOL": False}
_MLFLOW_TYPES = {"boolean": "bool", "integer": "int32", "long": "int64", "float": "float32", "double": "float64"}


def _missing(source: dict, module: str) -> LoadError:
    package = module.partition(".")[0]
    text = (
        "model {} needs the Python package {}; add it to the requirements.txt of the service, or install it on the node"
    )
    return LoadError(text.format(source["name"], _PACKAGES.get(package, package)))


def _has_mlflow() -> bool:
    return all(importlib.util.find_spec(name) for name in ("mlflow", "pandas"))


def _without_mlflow(source: dict) -> dict:
    """The source for the file of the first flavour that can be loaded directly."""
    for name, flavour in (source["mlmodel"].get("flavors") or {}).items():
        if name in _FLAVOURS:
            kind, field, files = _FLAVOURS[name]
            path = os.path.join(source["path"], flavour[field])
            path = next(filter(os.path.exists, (os.path.join(path, file) for file in files)), path)
            code = flavour.get("code") and os.path.join(source["path"], flavour["code"])
            return dict(source, format=kind, path=path, code=code)
    raise _missing(source, "mlflow")


def check_packages(source: dict) -> None:
    """Raises `LoadError` if the package for the format is missing."""
    if source["format"] == "mlflow":
        if not _has_mlflow():
            check_packages(_without_mlflow(source))
    elif importlib.util.find_spec(_MODULES[source["format"]]) is None:
        raise _missing(source, _MODULES[source["format"]])


def load(source: dict) -> Model:
    """Loads a model."""
    check_packages(source)
    file = os.path.relpath(source["path"])
    # Inputs of jobs are links, which MLflow refuses.
    if os.path.isdir(source["path"]):
        source = dict(source, path=os.path.realpath(source["path"]))
    if source["format"] == "mlflow" and not _has_mlflow():
        source = _without_mlflow(source)
        if source["code"]:
            sys.path.append(source["code"])
    kinds = {"pickle": Estimator, "xgboost": XGBoost, "onnx": Onnx, "torch": Torch, "mlflow": PyFunc}
    try:
        model = kinds[source["format"]](source)
    except ModuleNotFoundError as error:
        raise _missing(source, error.name or "") from None
    model.file = file
    print("Model {} is loaded from {}.".format(source["name"], file))
    return model


def _tensor(name: str, dtype: Any, shape: Any) -> dict:
    from .tensors import datatype_of, numpy

    lengths = [length if isinstance(length, int) else -1 for length in shape]
    return {"name": name, "datatype": datatype_of(numpy.dtype(dtype)), "shape": lengths}


def _array(value: Any) -> Any:
    if isinstance(value, (str, bytes)) or not hasattr(value, "__len__"):
        value = [value]
    if not isinstance(value, list):
        return value
    numpy = require("numpy")
    array = numpy.asarray(value)
    # numpy would turn the numbers beside a text into text.
    return numpy.asarray(value, object) if array.dtype.kind == "U" else array


def _table(arguments: dict, columns: Any = None) -> Any:
    """One array or frame from the inputs. Several inputs are columns."""
    value = next(iter(arguments.values()))
    if len(arguments) > 1 or (columns is not None and list(arguments) == list(columns)):
        flat = require("numpy").ravel
        value = require("pandas").DataFrame({name: flat(part) for name, part in arguments.items()})
    if columns is None:
        return value
    if hasattr(value, "columns"):
        return value[list(columns)] if set(columns) <= set(value.columns) else value
    has_pandas = "pandas" in sys.modules or importlib.util.find_spec("pandas")
    return require("pandas").DataFrame(value, columns=columns).infer_objects() if has_pandas else value


class Model:
    """What all formats share. `packages.Function` has the same methods."""

    name = "predict"
    is_model = True
    is_generator = False
    batch_failures = 0
    platform = ""
    file = ""
    # Valid values of the columns for which 0 is none.
    examples: dict = {}
    # Tensors, as far as the file describes them.
    inputs: list = []
    outputs: list = []
    # Exceptions by which the package says that the input is wrong.
    input_errors: tuple = (ValueError, TypeError, KeyError, IndexError)

    def bind(self, inputs: dict, is_exact: bool, given: Any = ()) -> dict:
        """Arrays and frames from named inputs."""
        inputs = mlflow_inputs(inputs) if is_exact else inputs
        if not inputs:
            raise RequestError('the request has no input; send rows like {"inputs": [[1, 2], [3, 4]]}')
        return {name: _array(value) for name, value in inputs.items()}

    def known_parameters(self, options: dict, outputs: list) -> dict:
        """The options of a request that change the result."""
        return {}

    def text_columns(self) -> list:
        """The names of the inputs that are texts, even if they look like numbers."""
        return [each["name"] for each in self.inputs if each["datatype"] == "BYTES"]

    def call(self, arguments: dict, parameters: dict) -> Any:
        """Predicts."""
        try:
            return self.predict(arguments, parameters)
        except Exception as error:
            if self.is_input_error(error):
                # TorchScript puts its code into the message, before the reason.
                reason = str(error).strip().splitlines()[-1] if "TorchScript" in str(error) else error
                raise RequestError("the model rejects the input: {}".format(reason)) from None
            raise

    def is_input_error(self, error: Exception) -> bool:
        """Whether the client has caused the exception."""
        return isinstance(error, self.input_errors)

    def predict(self, arguments: dict, parameters: dict) -> Any:
        """Calls the package."""
        raise NotImplementedError

    def metadata(self) -> dict:
        """Its description for the Open Inference Protocol."""
        return {"platform": self.platform, "inputs": self.inputs, "outputs": self.outputs}

    def describe(self) -> dict:
        """Its `EntrypointInfo`, with one row as an example."""
        parameters = []
        for tensor in self.inputs:
            name = tensor["name"] if len(self.inputs) > 1 else "inputs"
            example, size = self.examples.get(tensor["name"], _EXAMPLES.get(tensor["datatype"], 0)), 1
            for length in reversed(tensor["shape"]):
                example, size = [example] * max(length, 1), size * max(length, 1)
            annotation = "{} {}".format(tensor["datatype"], tensor["shape"])
            example = example if size <= 1000 else None
            parameters.append({"name": name, "annotation": annotation, "required": True, "example": example})
        unknown = [{"name": "inputs", "annotation": "list", "required": True, "example": []}]
        text = "Predicts with the {} model in {}.".format(self.platform, self.file)
        return {"name": "predict", "description": text, "parameters": parameters or unknown}


class Estimator(Model):
    """A pickled object with `predict`. As in MLServer, the names of the wanted outputs choose other methods."""

    platform = "sklearn"
    _METHODS = ("predict", "predict_proba", "decision_function", "transform")

    def __init__(self, source: dict) -> None:
        self.model = self.read(source["path"])
        self.methods = [name for name in self._METHODS if hasattr(self.model, name)]
        if not self.methods:
            text = "model {} is a {}, which has no method predict; add a manifest with a function that uses it"
            raise LoadError(text.format(source["name"], type(self.model).__name__))
        self.columns = getattr(self.model, "feature_names_in_", None)
        self.takes_texts = estimators.takes_texts(self.model)
        if self.takes_texts:
            self.inputs = [_tensor("input-0", "object", [-1])]
        elif self.columns is not None and len(self.columns) <= _COLUMNS_MAX and importlib.util.find_spec("pandas"):
            self.examples = estimators.examples(self.model, self.columns)
            dtypes = {name: _DTYPES.get(type(value), "float64") for name, value in self.examples.items()}
            self.inputs = [_tensor(name, dtypes.get(name, "float64"), [-1]) for name in self.columns]
        elif hasattr(self.model, "n_features_in_"):
            self.inputs = [_tensor("input-0", "float64", [-1, int(self.model.n_features_in_)])]
        labels = getattr(getattr(self.model, "classes_", None), "dtype", "float64")
        self.outputs = [
            _tensor(name, labels, [-1]) if name == "predict" else _tensor(name, "float64", [-1, -1])
            for name in self.methods
        ]

    def read(self, path: str) -> Any:
        """Loads the object."""
        if path.endswith(".skops"):
            import skops.io

            return skops.io.load(path, trusted=skops.io.get_untrusted_types(file=path))
        with open(path, "rb") as file:
            # joblib also reads plain pickles.
            return __import__("joblib" if importlib.util.find_spec("joblib") else "pickle").load(file)

    def known_parameters(self, options: dict, outputs: list) -> dict:
        return {"methods": outputs} if set(outputs) & set(self.methods[1:]) else {}

    def predict(self, arguments: dict, parameters: dict) -> Any:
        table = _table(arguments, self.columns)
        table = estimators.texts(table) if self.takes_texts else table
        if not parameters:
            return self._apply(self.methods[0], table)
        return {name: self._apply(name, table) for name in parameters["methods"] if name in self.methods}

    def _apply(self, method: str, table: Any) -> Any:
        value = getattr(self.model, method)(table)
        value = value.toarray() if hasattr(value, "toarray") else value
        # A step that iterates over its input has got the names of the columns.
        is_checked = hasattr(table, "columns") and hasattr(self.model, "steps") and getattr(value, "shape", ())
        if is_checked and len(value) == len(table.columns) != len(table):
            text = 'the model gives {} results for {} rows; send a list like {{"inputs": [...]}} instead of columns'
            raise RequestError(text.format(len(value), len(table)))
        return value


class XGBoost(Estimator):
    """A file of `save_model`. One that a classifier has saved predicts classes, as the classifier did."""

    platform = "xgboost"

    def read(self, path: str) -> Any:
        import xgboost

        booster = xgboost.Booster(model_file=path)
        if '"classifier"' in (booster.attr("scikit_learn") or "") and importlib.util.find_spec("sklearn"):
            classifier = xgboost.XGBClassifier()
            classifier.load_model(path)
            return classifier
        return _Booster(booster)


class _Booster:
    def __init__(self, booster: Any) -> None:
        self.predict = booster.inplace_predict
        self.n_features_in_ = booster.num_features()
        self.feature_names_in_ = booster.feature_names


class Onnx(Model):
    platform = "onnx_onnxv1"

    def __init__(self, source: dict) -> None:
        import onnxruntime

        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = int(os.environ.get("FNODE_JOB_CPUS", "0"))
        has_gpu = (
            os.environ.get("CUDA_VISIBLE_DEVICES") and "CUDAExecutionProvider" in onnxruntime.get_available_providers()
        )
        providers = ["CUDAExecutionProvider"] * bool(has_gpu) + ["CPUExecutionProvider"]
        self.session = onnxruntime.InferenceSession(source["path"], options, providers=providers)
        self.dtypes = {each.name: self._dtype(each) for each in self.session.get_inputs()}
        self.inputs = [_tensor(each.name, self._dtype(each), each.shape) for each in self.session.get_inputs()]
        self.outputs = [
            _tensor(each.name, self._dtype(each), each.shape or [-1]) for each in self.session.get_outputs()
        ]

    @staticmethod
    def _dtype(tensor: Any) -> str:
        name = tensor.type[len("tensor(") : -1] if tensor.type.startswith("tensor(") else "string"
        return _ONNX_TYPES.get(name, name)

    def is_input_error(self, error: Exception) -> bool:
        return super().is_input_error(error) or type(error).__name__ == "InvalidArgument"

    def predict(self, arguments: dict, parameters: dict) -> Any:
        numpy = require("numpy")
        if len(self.dtypes) == 1:
            arguments = {next(iter(self.dtypes)): _table(arguments)}
        elif hasattr(arguments.get("inputs"), "columns"):
            frame = arguments["inputs"]
            shapes = {each["name"]: [-1, 1][: len(each["shape"])] for each in self.inputs}
            arguments = {name: frame[name].to_numpy().reshape(shape) for name, shape in shapes.items()}
        feed = {name: numpy.asarray(value, self.dtypes.get(name)) for name, value in arguments.items()}
        return {output["name"]: value for output, value in zip(self.outputs, self.session.run(None, feed))}


class Torch(Model):
    """TorchScript, a program of `torch.export`, or a pickled module."""

    platform = "pytorch"

    def __init__(self, source: dict) -> None:
        import zipfile

        import torch

        path, self.device = source["path"], "cuda" if torch.cuda.is_available() else "cpu"
        names = []
        if zipfile.is_zipfile(path):
            with zipfile.ZipFile(path) as archive:
                names = archive.namelist()
        if any(name.endswith("/constants.pkl") for name in names) and not path.endswith(".pt2"):
            self.module = torch.jit.load(path, map_location=self.device).eval()
        elif path.endswith(".pt2"):
            self.module = torch.export.load(path).module().to(self.device)
        else:
            self.module = torch.load(path, map_location=self.device, weights_only=False)
            if not isinstance(self.module, torch.nn.Module):
                text = "model {} has only weights; save it with torch.export.save, or add a manifest with code for it"
                raise LoadError(text.format(source["name"]))
            self.module.eval()
        weights = (weight.dtype for weight in self.module.parameters() if weight.is_floating_point())
        self.dtype = next(weights, torch.float32)

    def is_input_error(self, error: Exception) -> bool:
        words = ("shape", "size", "dimension", "expected")
        is_mismatch = isinstance(error, (RuntimeError, AssertionError)) and any(
            word in str(error).lower() for word in words
        )
        return super().is_input_error(error) or is_mismatch

    def predict(self, arguments: dict, parameters: dict) -> Any:
        import torch

        tensors = [torch.tensor(require("numpy").asarray(value), device=self.device) for value in arguments.values()]
        floats = [tensor.to(self.dtype) if tensor.dtype != torch.bool else tensor for tensor in tensors]
        typed = [cast if tensor.is_floating_point() else tensor for tensor, cast in zip(tensors, floats)]
        with torch.inference_mode():
            try:
                return self._arrays(self.module(*typed))
            except RuntimeError:
                if all(tensor.is_floating_point() for tensor in tensors):
                    raise
                # JSON does not distinguish 1.0 from 1, and only the model knows whether it takes indices.
                return self._arrays(self.module(*floats))

    def _arrays(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {name: self._arrays(part) for name, part in value.items()}
        if isinstance(value, (tuple, list)):
            return {"output-{}".format(index): self._arrays(part) for index, part in enumerate(value)}
        if not hasattr(value, "cpu"):
            return value
        return (value.float() if "bfloat" in str(value.dtype) else value).cpu().numpy()


class PyFunc(Model):
    """An MLflow model, loaded by MLflow."""

    platform = "mlflow"

    def __init__(self, source: dict) -> None:
        import mlflow.pyfunc

        self.model = mlflow.pyfunc.load_model(source["path"])
        signature = source["mlmodel"].get("signature") or {}
        self.schema, outputs, params = (
            json.loads(signature.get(key) or "[]") for key in ("inputs", "outputs", "params")
        )
        self.inputs = [self._tensor(each, "input-{}".format(index)) for index, each in enumerate(self.schema)]
        self.outputs = [self._tensor(each, "output-{}".format(index)) for index, each in enumerate(outputs)]
        self.params = {each["name"] for each in params or ()}
        estimator = getattr(getattr(self.model, "_model_impl", None), "sklearn_model", None)
        self.examples = estimators.examples(estimator, getattr(estimator, "feature_names_in_", ()))
        # MLflow would give it a frame.
        self.text_model = self.model._model_impl if estimators.takes_texts(estimator) else None
        if not set(source["mlmodel"].get("flavors") or ()) & {
            *_FLAVOURS,
            "lightgbm",
            "catboost",
            "keras",
            "tensorflow",
        }:
            # The code of a user may mix its rows.
            self.batch_failures = sys.maxsize

    @staticmethod
    def _tensor(spec: dict, default_name: str) -> dict:
        tensor = spec.get("tensor-spec") or {"dtype": _MLFLOW_TYPES.get(spec["type"], "object"), "shape": [-1]}
        return _tensor(str(spec.get("name") or default_name), tensor["dtype"], tensor["shape"])

    def known_parameters(self, options: dict, outputs: list) -> dict:
        return {name: value for name, value in options.items() if name in self.params}

    def is_input_error(self, error: Exception) -> bool:
        return super().is_input_error(error) or getattr(error, "error_code", "") in (
            "INVALID_PARAMETER_VALUE",
            "BAD_REQUEST",
        )

    def predict(self, arguments: dict, parameters: dict) -> Any:
        """Numbers get the types of the signature, because JSON has none and MLflow does not convert them."""
        if self.text_model is not None:
            return self.text_model.predict(estimators.texts(_table(arguments)))
        numpy, names = require("numpy"), [each.get("name") for each in self.schema]
        dtypes = [each.get("tensor-spec", {}).get("dtype") for each in self.schema]
        if not self.schema:
            data = _table(arguments)
        elif len(dtypes) == 1 and dtypes[0]:
            data = numpy.asarray(_table(arguments), dtypes[0])
        elif dtypes[0]:
            data = {name: numpy.asarray(arguments[name], dtype) for name, dtype in zip(names, dtypes)}
        else:
            is_plain = all(names) and len(arguments) == 1 and not arguments.keys() & set(names)
            data = require("pandas").DataFrame(_table(arguments, names if is_plain else None))
            if len(arguments) == 1 and arguments.keys() & set(names):
                data.columns = list(arguments)
            floats = {
                each.get("name"): _MLFLOW_TYPES[each["type"]]
                for each in self.schema
                if each["type"] in ("float", "double")
            }
            data = data.astype({name: dtype for name, dtype in floats.items() if name in data.columns})
            for name in (each.get("name") for each in self.schema if each["type"] == "integer"):
                if name in data.columns and data[name].dtype.kind == "i":
                    data[name] = data[name].astype("int32")
        return self.model.predict(data, params=parameters) if parameters else self.model.predict(data)
