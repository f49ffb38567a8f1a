"""A class for each protocol. It turns a body into the arguments of a function, and its result into a body."""

from __future__ import annotations

import binascii
import json

from . import RequestError, checks, require
from .columns import CSV, TENSORS
from .inputs import Inputs
from .values import tensors_to_json, to_json

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterator, Tuple

_MLFLOW_FIELDS = ("dataframe_split", "dataframe_records", "instances", "inputs")


def parse(body: bytes) -> dict:
    """Parses a JSON object. An empty body is an empty object."""
    try:
        value = json.loads(body) if body else {}
    except (ValueError, RecursionError) as error:
        raise RequestError("the body is not valid JSON: {}".format(error)) from None
    if type(value) is not dict:
        raise RequestError("the body must be a JSON object with the arguments")
    return value


class Request:
    """Foundations: the fields of the body are keyword arguments, and the result is the whole response."""

    rows = 0
    # What the function gets beside its inputs.
    parameters: dict = {}
    # Whether the response is a stream always, or if the function is a generator.
    is_stream = False
    may_stream = True
    _model: Any = None
    _function: Any = None
    # The names of the outputs that the client has asked for.
    _wanted: Any = ()

    def __init__(self, body: bytes, json_length: int, function: Any, name: str, version: str) -> None:
        fields = parse(body)
        if not function.is_model:
            self.arguments = function.bind(fields, is_exact=True)
            return
        if function.takes_prompts and fields.get("stream"):
            raise RequestError("this route does not stream; use /v1/chat/completions or /v1/completions")
        beside = {name: fields.pop(name) for name in list(fields) if _is_option(function, name, fields[name])}
        # A model may have an input with the name of a field of MLflow.
        if len(fields) > 1 and all(name in function.names for name in fields):
            inputs = Inputs(fields)
        else:
            main = [name for name in _MLFLOW_FIELDS + ("messages", "prompt") * function.takes_prompts if name in fields]
            beside.update({name: fields.pop(name) for name in list(fields) if main and name != main[0]})
            inputs = Inputs.from_json(fields)
        self._take_options(function, beside)
        self._bind(function, inputs)

    def _take_options(self, function: Any, fields: dict) -> None:
        """Checks the fields beside the inputs. MLflow says `params`, and Hugging Face says `parameters`."""
        options = {**(fields.pop("parameters", None) or {}), **(fields.pop("params", None) or {})}
        self._function, self._wanted = function, fields.pop("outputs", None) or ()
        self.parameters = checks.parameters(function, {**fields, **options}, self._wanted)

    def _bind(self, model: Any, inputs: Inputs) -> None:
        self._model, self.arguments = model, model.bind(inputs)

    def _encoded(self, value: Any, protocol: str = "json") -> Any:
        if self._wanted:
            named = checks.named_outputs(self._function, value, self._wanted)
            value = named if isinstance(value, dict) and named.keys() <= value.keys() else value
        return value if self._model is None else self._model.encode(value, protocol)

    def encode(self, value: Any) -> Tuple[bytes, int]:
        """The body, and the length of its JSON if binary tensors follow it."""
        return to_json(self._encoded(value)), 0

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
        is_table = options.get("content_type") == "pd"
        if function.is_model:
            self._bind(function, Inputs(inputs, TENSORS, is_table))
        else:
            self.arguments = function.bind(tensors.as_frame(inputs) if is_table else inputs, is_exact=False)
        self._wanted = {output["name"]: output.get("parameters") or {} for output in request.get("outputs") or ()}
        for option in ("classification", "shared_memory_region"):
            if any(wanted.get(option) for wanted in self._wanted.values()):
                raise RequestError("the parameter {} of an output is not supported; leave it out".format(option))
        self._function, self.parameters = function, checks.parameters(function, options, list(self._wanted))
        self._is_binary = bool(options.get("binary_data_output"))
        self._head = {"model_name": name, "id": request.get("id") or ""}
        if version:
            self._head["model_version"] = version

    def encode(self, value: Any) -> Tuple[bytes, int]:
        from . import tensors

        named = checks.named_outputs(self._function, value, self._wanted)
        outputs, binary = tensors.encode_outputs(named, self._wanted, self._is_binary, not self.is_stream)
        head = tensors_to_json(dict(self._head, outputs=outputs))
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
        self.parameters = checks.parameters(function, options)
        if function.is_model:
            self._bind(function, Inputs(fields))
        else:
            self.arguments = function.bind(fields, is_exact=False, given=self.parameters)

    def encode(self, value: Any) -> Tuple[bytes, int]:
        value = self._encoded(value, "generate")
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
        self._take_options(function, {name: fields.pop(name) for name in list(fields) if name not in _MLFLOW_FIELDS})
        if function.is_model:
            self._bind(function, Inputs.from_json(fields))
        else:
            self.arguments = function.bind(mlflow_inputs(fields), is_exact=False, given=self.parameters)

    def encode(self, value: Any) -> Tuple[bytes, int]:
        return to_json({"predictions": self._encoded(value)}), 0


class InvocationsCsv(Invocations):
    def __init__(self, body: bytes, json_length: int, function: Any, name: str, version: str) -> None:
        from . import csv_body

        if function.is_model:
            self._bind(function, Inputs(csv_body.read(body, function.names), CSV, is_table=True))
        else:
            self.arguments = function.bind({"inputs": csv_body.as_frame(csv_body.read(body))}, is_exact=False)


class Embeddings(Request):
    """OpenAI's embeddings, from a model of Sentence Transformers."""

    def __init__(self, body: bytes, json_length: int, function: Any, name: str, version: str) -> None:
        fields = {key: value for key, value in parse(body).items() if value is not None and key not in ("model", "user")}
        texts, self._format, self._name = fields.pop("input", None), fields.pop("encoding_format", "float"), name
        texts = texts if isinstance(texts, list) else [texts]
        if texts in ([], [None]):
            raise RequestError("input is empty; send a text")
        if not all(isinstance(text, str) for text in texts):
            from .engine_options import NO_TOKENS

            raise RequestError(NO_TOKENS)
        if self._format not in ("float", "base64"):
            raise RequestError("encoding_format must be float or base64")
        for unknown in fields.keys() - {"dimensions", "prompt_name"}:
            raise RequestError(f"the model has no option {unknown:.60}; it has: dimensions, encoding_format, prompt_name")
        self.arguments, self.parameters = {"embed": texts}, fields

    def encode(self, value: Any) -> Tuple[bytes, int]:
        rows, usage = value["vectors"], dict.fromkeys(("prompt_tokens", "total_tokens"), value["tokens"])
        if self._format == "base64":
            rows = [binascii.b2a_base64(row.astype("<f4").tobytes(), newline=False).decode() for row in rows]
        data = [{"object": "embedding", "index": index, "embedding": row} for index, row in enumerate(rows)]
        return to_json({"object": "list", "model": self._name, "data": data, "usage": usage}), 0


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


def _is_option(model: Any, name: str, value: Any) -> bool:
    """Whether a field is no input, even if the other fields are the columns of a record."""
    if name == "outputs":
        is_option = isinstance(value, list) and all(isinstance(each, str) for each in value)
    else:
        is_option = name in model.params or (name in ("params", "parameters") and isinstance(value, dict))
    return is_option and name not in model.names


def mlflow_inputs(fields: dict) -> dict:
    """The named inputs of a function in a body for MLflow."""
    if "dataframe_split" in fields:
        split = fields["dataframe_split"]
        return {"inputs": require("pandas").DataFrame(split["data"], split.get("index"), split.get("columns"))}
    if "dataframe_records" in fields:
        return {"inputs": require("pandas").DataFrame(fields["dataframe_records"])}
    value = fields.get("instances", fields.get("inputs", fields))
    if isinstance(value, list) and value and all(isinstance(row, dict) for row in value):
        if any(row.keys() != value[0].keys() for row in value):
            raise RequestError("the records have different keys; send null for a missing value")
        return {name: [row[name] for row in value] for name in value[0]}
    return value if isinstance(value, dict) else {"inputs": value}


# By the numbers of `Operation` in node/crates/replica/src/queue.rs.
BY_OPERATION = dict(enumerate((Request, Infer, InferStream, Generate, GenerateStream, Invocations, InvocationsCsv)))
BY_OPERATION[12] = Embeddings
