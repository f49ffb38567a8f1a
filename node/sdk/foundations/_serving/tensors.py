"""Tensors of the Open Inference Protocol, with Triton's binary data and MLServer's content types.

The replica has checked that shapes and sizes are plausible. Inputs become numpy arrays, or lists without numpy.
"""

from __future__ import annotations

import base64
import struct
from math import prod

from . import RequestError, require
from .columns import NAN, is_missing
from .values import plain, to_json

try:
    import numpy
except ImportError:
    numpy = None

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Tuple

# The codes of the module `struct`. numpy knows them, too.
_CODES = dict(zip("BOOL UINT8 UINT16 UINT32 UINT64 INT8 INT16 INT32 INT64 FP16 FP32 FP64".split(), "?BHIQbhiqefd"))
_LENGTH = struct.Struct("<I")


def datatype_of(dtype: Any) -> str:
    """The name that the protocol has for a type of numpy."""
    prefix = {"u": "UINT", "i": "INT", "f": "FP"}.get(dtype.kind)
    return "BOOL" if dtype.kind == "b" else prefix + str(min(dtype.itemsize, 8) * 8) if prefix else "BYTES"


def decode_inputs(request: dict, binary: memoryview) -> dict:
    """The inputs of a request by their names."""
    inputs, start = {}, 0
    for tensor in request["inputs"]:
        options = tensor.get("parameters") or {}
        size = options.get("binary_data_size")
        data = None if size is None else binary[start : start + size]
        start += size or 0
        try:
            inputs[tensor["name"]] = _decode(tensor, data, options.get("content_type"))
        except (ValueError, TypeError, OverflowError, struct.error) as error:
            raise RequestError("input {}: {}".format(tensor["name"], error)) from None
    return inputs


def as_frame(inputs: dict) -> dict:
    """One input that has these inputs as its columns."""
    return {"inputs": require("pandas").DataFrame({name: _column(value) for name, value in inputs.items()})}


def decode_raw(body: bytes, function: Any) -> dict:
    """The only input of a function, from a body that has no JSON."""
    inputs = function.metadata()["inputs"]
    if len(inputs) != 1:
        raise RequestError("a body without JSON needs a model with exactly one input")
    (tensor,) = inputs
    if tensor["datatype"] == "BYTES":
        return {tensor["name"]: body}
    array = require("numpy").frombuffer(body, _CODES[tensor["datatype"]]).reshape(tensor["shape"])
    return {tensor["name"]: array.copy()}


def _column(value: Any) -> Any:
    if isinstance(value, list):
        return value
    return value.reshape(-1) if value.size == len(value) else list(value)


def _flatten(data: Any) -> list:
    data = list(data) if isinstance(data, (list, tuple)) else [data]
    while data and isinstance(data[0], (list, tuple)):
        data = [item for row in data for item in row]
    return data


def _shaped(flat: list, shape: list, code: str) -> Any:
    if len(flat) != prod(shape):
        raise ValueError("it has {} elements, but its shape is {}".format(len(flat), shape))
    if numpy is not None:
        return numpy.array(flat, code).reshape(shape)
    for length in reversed(shape[1:]):
        flat = [flat[start : start + length] for start in range(0, len(flat), length or 1)]
    return flat if shape else flat[0]


def _decode(tensor: dict, binary: Any, content_type: Any) -> Any:
    shape, datatype = tensor["shape"], tensor["datatype"]
    if datatype == "BYTES":
        items = _flatten(tensor["data"]) if binary is None else _split(binary, prod(shape))
        if content_type == "base64":
            return [None if item is None else base64.b64decode(item) for item in items]
        if content_type == "datetime":
            from datetime import datetime

            return [datetime.fromisoformat(item.replace("Z", "+00:00")) if item else None for item in items]
        # MLServer's clients have described strings by several shapes.
        return items if content_type == "str" else _shaped(items, shape, "O")
    if datatype == "BF16" and binary is not None:
        return (require("numpy").frombuffer(binary, "<u2").astype("<u4") << 16).view("<f4").reshape(shape)
    code = _CODES.get(datatype, "f")
    if binary is None:
        flat = _flatten(tensor["data"])
        # numpy would cut off fractions, and take the text "false" for true.
        if code not in "efd" and set(map(type, flat)) - {int, bool} and any(item != int(item) for item in flat):
            raise ValueError("it has elements that are not of the datatype {}".format(datatype))
        return _shaped(flat, shape, code)
    if numpy is None:
        return _shaped(list(struct.unpack("<{}{}".format(prod(shape), code), binary)), shape, code)
    # The copy is aligned, and functions may change it.
    return numpy.frombuffer(binary, code).reshape(shape).copy()


def _split(binary: memoryview, count: int) -> list:
    """The elements of BYTES. They become text if all of them are text, as they are in JSON."""
    items, start = [], 0
    for _ in range(count):
        end = start + 4 + _LENGTH.unpack_from(binary, start)[0]
        items.append(bytes(binary[start + 4 : end]))
        start = end
    if start != len(binary):
        raise ValueError("the lengths of its elements do not add up to binary_data_size")
    try:
        return [item.decode() for item in items]
    except UnicodeDecodeError:
        return items


def encode_outputs(named: dict, wanted: dict, is_binary: bool, may_be_binary: bool) -> Tuple[list, list]:
    """The descriptions of the outputs, and the bytes of the binary ones. `wanted` has the parameters of each."""
    outputs, binary = [], []
    for name in named:
        datatype, shape, flat = _tensor(named[name])
        output = {"name": name, "datatype": datatype, "shape": shape}
        if may_be_binary and wanted.get(name, {}).get("binary_data", is_binary):
            binary.append(_pack(datatype, flat))
            output["parameters"] = {"binary_data_size": len(binary[-1])}
        else:
            output["data"] = flat
            if datatype == "BYTES":
                output["parameters"] = {"content_type": "str"}
        outputs.append(output)
    return outputs, binary


def _tensor(value: Any) -> Tuple[str, list, Any]:
    """Datatype, shape and elements. Elements that are neither numbers nor text become JSON text."""
    if hasattr(value, "detach"):
        value = value.detach().cpu()
    if hasattr(value, "__array__"):
        array = numpy.asarray(value)
        if datatype_of(array.dtype) != "BYTES":
            return datatype_of(array.dtype), list(array.shape) or [1], array.reshape(-1)
        value = plain(value) if array.dtype.kind == "M" else array.tolist()
    flat = list(value) if isinstance(value, (list, tuple)) else [value]
    shape = [len(flat)]
    while True:
        flat = [item.tolist() if hasattr(item, "tolist") else item for item in flat]
        if not flat or not all(isinstance(row, (list, tuple)) and len(row) == len(flat[0]) for row in flat):
            break
        shape.append(len(flat[0]))
        flat = [item for row in flat for item in row]
    kinds = set(map(type, flat))
    for datatype, allowed in (("BOOL", {bool}), ("INT64", {int}), ("FP64", {int, float})):
        if kinds <= allowed and (flat or datatype == "FP64"):
            return datatype, shape, flat
    if kinds - {type(None)} in ({int}, {float}, {int, float}):
        return "FP64", shape, [NAN if item is None else item for item in flat]
    return "BYTES", shape, [_text(item) for item in flat]


def _text(item: Any) -> Any:
    """A missing value is null in JSON, and empty in binary data."""
    if hasattr(item, "isoformat") or type(item).__name__ == "NAType":
        item = plain(item)
    return None if is_missing(item) else item if isinstance(item, (str, bytes)) else to_json(item)


def _pack(datatype: str, flat: Any) -> bytes:
    if datatype == "BYTES":
        items = (item.encode() if isinstance(item, str) else item or b"" for item in flat)
        return b"".join(_LENGTH.pack(len(item)) + item for item in items)
    if isinstance(flat, list):
        return struct.pack("<{}{}".format(len(flat), _CODES[datatype]), *flat)
    return flat.astype("<" + _CODES[datatype], copy=False).tobytes()
