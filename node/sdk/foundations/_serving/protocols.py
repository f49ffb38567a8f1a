"""A class for each protocol. It turns a body into the arguments of a function, and its result into a body."""

from __future__ import annotations

import json

from . import RequestError
from .values import to_json

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterator, Tuple

_MLFLOW_FIELDS = ("dataframe_split", "dataframe_records", "instances", "inputs")


def parse(body: bytes) -> dict:
    """Parses a JSON object. An empty body is an empty object."""
    try:
        value = json.loads(body.decode()) if body else {}
    except (ValueError, RecursionError) as error:
        raise RequestError("the body is not valid JSON: {}".format(error)) from None
    if type(value) is not dict:
        raise RequestError("the body must be a JSON object with the arguments")
    return value


class Request:
    """Foundations: the fields of the body are keyword arguments, and the result is the whole response."""

    rows = 0
    # Options that are passed only if the function knows them.
    parameters: dict = {}
    # Whether the response is a stream always, or if the function is a generator.
    is_stream = False
    may_stream = True

    def __init__(self, body: bytes, json_length: int, function: Any, name: str, version: str) -> None:
        fields = parse(body)
        if function.is_model and any(name in fields for name in _MLFLOW_FIELDS):
            self.parameters = _options(fields, function)
        self.arguments = function.bind(fields, is_exact=True)

    def encode(self, value: Any) -> Tuple[bytes, int]:
        """The body, and the length of its JSON if binary tensors follow it."""
        return to_json(value), 0

    def join(self, items: Iterator[Any]) -> Any:
        """One result from all items of a generator."""
        values = list(items)
        return "".join(values) if all(isinstance(value, str) for value in values) else values


class Infer(Request):
    """The Open Inference Protocol: named tensors."""

    may_stream = False

    def __init__(self, body: bytes, json_length: int, function: Any, name: str, version: str) -> None:
        from . import tensors

        if json_length == 0:
            request, inputs = {"parameters": {"binary_data_output": True}}, tensors.decode_raw(body, function)
        else:
            request = parse(body[:json_length])
            inputs = tensors.decode_inputs(request, memoryview(body)[json_length:])
        options = request.get("parameters") or {}
        self.arguments = function.bind(inputs, is_exact=False)
        self._wanted = {output["name"]: output.get("parameters") or {} for output in request.get("outputs") or ()}
        for option in ("classification", "shared_memory_region"):
            if any(wanted.get(option) for wanted in self._wanted.values()):
                raise RequestError("the parameter {} of an output is not supported; leave it out".format(option))
        self.parameters = function.known_parameters(options, list(self._wanted))
        self._is_binary = bool(options.get("binary_data_output"))
        self._head = {"model_name": name, "id": request.get("id") or ""}
        if version:
            self._head["model_version"] = version

    def encode(self, value: Any) -> Tuple[bytes, int]:
        from . import tensors

        outputs, binary = tensors.encode_outputs(value, self._wanted, self._is_binary, not self.is_stream)
        head = to_json(dict(self._head, outputs=outputs))
        return (b"".join([head, *binary]), len(head)) if binary else (head, 0)


class InferStream(Infer):
    is_stream = True


class Generate(Request):
    """Triton's text generation: ``text_input`` and ``parameters`` in, ``text_output`` out."""

    may_stream = False

    def __init__(self, body: bytes, json_length: int, function: Any, name: str, version: str) -> None:
        fields = parse(body)
        self._head = {"model_name": name, "model_version": version}
        if "id" in fields:
            self._head["id"] = fields.pop("id")
        options = fields.pop("parameters", None) or {}
        if "text_input" in fields:
            options = dict(options, **fields)
            fields = {"text_input": options.pop("text_input")}
        self.parameters = function.known_parameters(options, [])
        self.arguments = function.bind(fields, is_exact=False, given=self.parameters)

    def encode(self, value: Any) -> Tuple[bytes, int]:
        return to_json({**self._head, **(value if isinstance(value, dict) else {"text_output": value})}), 0


class GenerateStream(Generate):
    is_stream = True


class Invocations(Request):
    """MLflow's scoring server."""

    may_stream = False

    def __init__(self, body: bytes, json_length: int, function: Any, name: str, version: str) -> None:
        fields = parse(body)
        if sum(name in fields for name in _MLFLOW_FIELDS) != 1:
            raise RequestError("the body must have exactly one of the fields " + ", ".join(_MLFLOW_FIELDS))
        self.parameters = _options(fields, function)
        self.arguments = function.bind(mlflow_inputs(fields), is_exact=False, given=self.parameters)

    def encode(self, value: Any) -> Tuple[bytes, int]:
        return to_json({"predictions": value}), 0


class InvocationsCsv(Invocations):
    def __init__(self, body: bytes, json_length: int, function: Any, name: str, version: str) -> None:
        import io

        texts = dict.fromkeys(function.text_columns() if function.is_model else (), str)
        frame = require("pandas").read_csv(io.BytesIO(body), dtype=texts or None)
        self.arguments = function.bind({"inputs": frame}, is_exact=False)


def triton_config(name: str, metadata: dict) -> dict:
    """The description of a model as Triton's ``ModelConfig``."""

    def describe(tensor: dict, **more: Any) -> dict:
        datatype = "TYPE_" + tensor["datatype"].replace("BYTES", "STRING")
        return dict(more, name=tensor["name"], data_type=datatype, dims=tensor["shape"])

    return {
        "name": name,
        "platform": metadata["platform"],
        "backend": "",
        # Only with 0 are `dims` the whole shape. Another number would be a limit for the rows of a request.
        "max_batch_size": 0,
        "input": [describe(tensor, format="FORMAT_NONE") for tensor in metadata["inputs"]],
        "output": [describe(tensor) for tensor in metadata["outputs"]],
    }


def _options(fields: dict, function: Any) -> dict:
    """The parameters in a body for MLflow. For a model, it may also name outputs."""
    outputs = (fields.get("outputs") or []) if function.is_model else []
    if outputs:
        known = [output["name"] for output in function.outputs]
        if not isinstance(outputs, list) or any(name not in known for name in outputs):
            raise RequestError("outputs must be a list of names; the model has: " + (", ".join(known) or "none"))
    return function.known_parameters(fields.get("params") or {}, outputs)


def mlflow_inputs(fields: dict) -> dict:
    """The named inputs in a body for MLflow. Other bodies are returned unchanged."""
    if "dataframe_split" in fields:
        split = fields["dataframe_split"]
        return {"inputs": require("pandas").DataFrame(split["data"], split.get("index"), split.get("columns"))}
    if "dataframe_records" in fields:
        return {"inputs": require("pandas").DataFrame(fields["dataframe_records"])}
    value = fields.get("instances", fields.get("inputs", fields))
    if isinstance(value, list) and value and all(isinstance(row, dict) for row in value):
        return {name: [row[name] for row in value] for name in value[0]}
    return value if isinstance(value, dict) else {"inputs": value}


def require(package: str) -> Any:
    """Imports a package that this kind of request needs."""
    try:
        return __import__(package)
    except ImportError:
        raise RequestError("this request needs {}; add it to the requirements of the service".format(package)) from None


# By the numbers of `Operation` in node/crates/replica/src/queue.rs.
BY_OPERATION = (Request, Infer, InferStream, Generate, GenerateStream, Invocations, InvocationsCsv)
