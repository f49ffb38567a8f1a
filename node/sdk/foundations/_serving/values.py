"""Results as JSON. Arrays, frames and tensors are recognized by their methods, so their packages are not imported."""

from __future__ import annotations

import json

from . import RequestError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Tuple

NO_PREDICTIONS = (0.0, 0)


def plain(value: Any) -> Any:
    """Converts a value that JSON does not know by one level."""
    if hasattr(value, "columns") and hasattr(value, "to_dict"):
        return value.to_dicts() if hasattr(value, "to_dicts") else value.to_dict(orient="records")
    if type(value).__name__ in ("NAType", "NaTType"):
        return None
    # A series would choose one format for all its times, so its elements are converted one by one.
    if getattr(getattr(value, "dtype", None), "kind", "") == "M" and hasattr(value, "flat"):
        texts = value.astype(str)
        return [plain(part) for part in value] if value.ndim else None if texts == "NaT" else str(texts)
    for method in ("tolist", "isoformat", "numpy", "model_dump"):
        if hasattr(value, method):
            return getattr(value, method)()
    if isinstance(value, (bytes, bytearray)):
        try:
            return value.decode()
        except UnicodeDecodeError:
            raise RequestError("the result has bytes that are not text; ask for binary tensors, or use base64", 500)
    if isinstance(value, (set, frozenset, range)):
        return list(value)
    if hasattr(value, "__dataclass_fields__"):
        return {name: getattr(value, name) for name in value.__dataclass_fields__}
    if type(value).__name__ in ("Decimal", "UUID"):
        return str(value)
    raise TypeError("a result of type {} cannot be sent as JSON".format(type(value).__name__))


def _cleaned(value: Any) -> Any:
    """Replaces NaN and infinity by None, and numpy's numbers as keys by those of Python."""
    if isinstance(value, float):
        return value if value - value == 0.0 else None
    if value is None or isinstance(value, (str, int)):
        return value
    if isinstance(value, dict):
        return {_cleaned(key): _cleaned(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [_cleaned(item) for item in value]
    return _cleaned(plain(value))


_encode = json.JSONEncoder(separators=(",", ":"), allow_nan=False, default=plain).encode


def to_json(value: Any) -> bytes:
    """The JSON text of a result, in one line."""
    try:
        return _encode(value).encode()
    except (ValueError, TypeError):
        return _encode(_cleaned(value)).encode()


def tensors_to_json(value: Any) -> bytes:
    """Writes NaN and infinity as Triton does, because a client would read ``null`` as NaN."""
    return json.dumps(value, separators=(",", ":"), default=plain).encode()


def count_predictions(value: Any) -> Tuple[float, int]:
    """Sum and number of the numbers in a result. Of a dict, the item ``prediction`` counts, or else the first one."""
    try:
        if isinstance(value, dict):
            value = value.get("prediction", value.get("predictions", next(iter(value.values()), None)))
        if isinstance(value, (int, float)):
            return float(value), 1
        if isinstance(value, list):
            return float(sum(value)), len(value)
        if getattr(getattr(value, "dtype", None), "kind", "O") in "biuf":
            return float(value.sum()), int(value.size)
    except (TypeError, OverflowError):
        # The result is not numeric.
        return NO_PREDICTIONS
    return NO_PREDICTIONS
