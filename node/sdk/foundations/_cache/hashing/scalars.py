"""Encodes values without parts, such as numbers and strings, as bytes.

Two encodings are equal exactly when type and value are equal, in every process. So ``1``, ``1.0`` and ``True`` differ,
and so do ``0.0`` and ``-0.0``. All NaN of Python floats are equal, except for `math.nan` and `numpy.nan`.
"""

from __future__ import annotations

import sys
from hashlib import sha256
from struct import pack

from ..tracing import services
from ..tracing.versions import portable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Optional

# Longer strings and bytes are replaced by their hash.
_INLINE_MAX = 1 << 12


def with_length(tag: bytes, data: bytes) -> bytes:
    """Adds a tag of one byte and the length, so that different sequences of encodings never give the same bytes."""
    if len(data) > _INLINE_MAX:
        data = sha256(data).digest()
        tag = tag.upper() + b"#"
    return b"%b%x:%b" % (tag, len(data), data)


def _encode_int(value: int) -> bytes:
    return with_length(b"i", b"%x" % value)


def _encode_float(value: float) -> bytes:
    return b"f" + (pack(">d", value) if value == value else _encode_nan(value))


def _encode_nan(value: float) -> bytes:
    # `value is numpy.nan` and `numpy.nan in values` are true only for this one object.
    for module, encoded in (("math", b"nan-math"), ("numpy", b"nannumpy")):
        if getattr(sys.modules.get(module), "nan", None) is value:
            return encoded
    return b"nan-----"


def _encode_complex(value: complex) -> bytes:
    return b"c" + _encode_float(value.real) + _encode_float(value.imag)


def _encode_str(value: str) -> bytes:
    in_version = value[:1] == "/" and portable(value)
    if in_version:
        return with_length(b"v", in_version.encode("utf-8", "surrogatepass"))
    at_gateway = value[:7] == "http://" and services.portable(value)
    if at_gateway:
        return with_length(b"g", at_gateway.encode("utf-8", "surrogatepass"))
    return with_length(b"s", value.encode("utf-8", "surrogatepass"))


def _encode_bytes(value: bytes) -> bytes:
    return with_length(b"b", value)


ENCODERS: Dict[type, Callable[[Any], bytes]] = {
    int: _encode_int,
    float: _encode_float,
    complex: _encode_complex,
    str: _encode_str,
    bytes: _encode_bytes,
    bool: lambda value: b"T" if value else b"F",
    type(None): lambda value: b"N",
    type(Ellipsis): lambda value: b"E",
    type(NotImplemented): lambda value: b"M",
}


def encode(value: object) -> Optional[bytes]:
    """Returns the bytes of a scalar, or None if the value is of another type."""
    encoder = ENCODERS.get(type(value))
    return None if encoder is None else encoder(value)
