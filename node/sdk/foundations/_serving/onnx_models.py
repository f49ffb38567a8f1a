"""Models of ONNX."""

from __future__ import annotations

import os

from .columns import NAN, REFUSED, Column
from .model import Model, describe_tensor

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from .inputs import Inputs

_ONNX_TYPES = {"float": "float32", "double": "float64", "string": "object"}
# These convert estimators, which treat each row alone.
_ROWWISE_PRODUCERS = ("skl2onnx", "onnxmltools")


def _column(dtype: str) -> Column:
    # ONNX has no missing text. Its imputers replace the empty one.
    if dtype == "object":
        return Column("text", missing="")
    return Column(dtype, missing=NAN if dtype.startswith("float") else REFUSED)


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
        self.is_rowwise = self.session.get_modelmeta().producer_name.lower() in _ROWWISE_PRODUCERS
        self.names = self.columns = {each.name: _column(self._dtype(each)) for each in self.session.get_inputs()}
        self.inputs = [describe_tensor(each.name, self._dtype(each), each.shape) for each in self.session.get_inputs()]
        self.outputs = [
            describe_tensor(each.name, self._dtype(each), each.shape or [-1]) for each in self.session.get_outputs()
        ]

    @staticmethod
    def _dtype(tensor: Any) -> str:
        name = tensor.type[len("tensor(") : -1] if tensor.type.startswith("tensor(") else "string"
        return _ONNX_TYPES.get(name, name)

    def is_input_error(self, error: Exception) -> bool:
        return super().is_input_error(error) or type(error).__name__ == "InvalidArgument"

    def bind(self, inputs: Inputs) -> dict:
        if len(self.columns) == 1 and not self.columns.keys() <= inputs.named.keys():
            arrays = {name: inputs.matrix(column) for name, column in self.columns.items()}
        elif inputs.is_one_array(self.columns):
            arrays = inputs.vectors(self.columns)
        else:
            named = inputs.by_name(self.columns)
            arrays = {name: self.columns[name].tensor(name, part, inputs.origin) for name, part in named.items()}
        return {each["name"]: _fitted(arrays[each["name"]], each["shape"]) for each in self.inputs}

    def predict(self, arguments: dict, parameters: dict) -> Any:
        return {output["name"]: value for output, value in zip(self.outputs, self.session.run(None, arguments))}


def _fitted(array: Any, shape: list) -> Any:
    """One value for each row may be a vector or a column, and a single value may be a scalar."""
    if array.shape[1:] in ((), (1,)) and shape[1:] in ([], [1]) and (shape or array.size == 1):
        return array.reshape([-1, 1][: len(shape)])
    return array
