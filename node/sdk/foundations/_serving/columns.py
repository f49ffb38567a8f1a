"""Gives the values of a request the types that a model expects. JSON and CSV have too few types, and a type that is
guessed from a whole column would make the answer for a record depend on the other records."""

from __future__ import annotations

import base64
import json
import re
import unicodedata

from . import RequestError, require

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterable

JSON, CSV, TENSORS = "JSON", "CSV", "tensors"
NAN = float("nan")
# In place of a value: the record has no such key.
ABSENT = object()
# In place of the missing value of a column: it can have none.
REFUSED = object()
# How R, pandas, spreadsheets and databases write a missing number.
MISSING_WORDS = frozenset(("", "na", "n/a", "#n/a", "<na>", "nan", "nat", "null", "none"))
_BOOLEANS = {"true": True, "false": False}
_INTEGER = re.compile(r"[+-]?(0|[1-9][0-9]*)")
_FLOAT = re.compile(r"[+-]?(((0|[1-9][0-9]*)(\.[0-9]*)?|\.[0-9]+)(e[+-]?[0-9]+)?|inf|infinity|nan)")
_TIME = re.compile(r"\d{4}-\d\d-\d\d([T ]\d|$)")
_EXPECTED = {
    "bool": "true or false",
    "bytes": "base64",
    "datetime": "a time like 2026-01-02T03:04:05",
    "json": "JSON",
    "text": "a text",
}
_OBJECT_KINDS = ("object", "json", "str", "text", "bytes")


class LocalNumber(str):
    """A cell such as ``1,5`` or ``1.500``. If it is a number, it means `plain`, which is ``?`` if that is ambiguous."""

    plain: str

    def __new__(cls, cell: str, plain: str) -> LocalNumber:
        number = super().__new__(cls, cell)
        number.plain = plain
        return number


def guess(cell: str) -> Any:
    """The value of a cell of CSV. A code with leading zeros stays a text."""
    word = cell.strip().lower()
    if isinstance(cell, LocalNumber):
        if cell.plain == "?":
            text = "the mark in {!r} may separate decimals or thousands; write commas between plain numbers"
            raise RequestError(text.format(cell))
        word, cell = cell.plain.lower(), str(cell)
    if _INTEGER.fullmatch(word):
        return int(word)
    return float(word) if _FLOAT.fullmatch(word) else _BOOLEANS.get(word, cell) if word else None


def is_missing(value: Any) -> bool:
    return value is None or (isinstance(value, float) and value != value)


def is_time(value: Any) -> bool:
    return isinstance(value, str) and bool(_TIME.match(value))


def objects(values: Iterable[Any]) -> Any:
    """A vector with these elements, even if they are lists."""
    items = list(values)
    array = require("numpy").empty(len(items), object)
    for index, item in enumerate(items):
        array[index] = item
    return array


def frame(columns: dict, index: Any = None) -> Any:
    """A data frame with exactly the types of these vectors."""
    pandas = require("pandas")
    kept = {name: pandas.Series(part, dtype=object) if part.dtype == object else part for name, part in columns.items()}
    table = pandas.DataFrame(kept)
    if index is not None:
        table.index = index
    return table


class Column:
    """What a model expects in a column, or in all elements of a tensor.

    :param kind: a numeric type of numpy, ``bool``, ``bytes`` or ``datetime``; ``number`` for any float; ``text`` for
        only texts; ``str`` if cells of CSV are texts; ``json`` if they are JSON; ``object`` for mixed values; empty if
        unknown.
    :param missing: what the model gets for a missing value.
    :param categories: the values that the model has seen.
    :param is_optional: whether a record may lack the column.
    """

    def __init__(self, kind: str = "", missing: Any = NAN, categories: Iterable[Any] = (), is_optional: bool = False):
        self.kind, self.missing, self.is_optional = kind, missing, is_optional
        self.categories = list(categories)
        self._by_text = {str(each): each for each in self.categories if not is_missing(each)}
        if any(map(is_missing, self.categories)):
            self._by_text.pop("", None)
        self._is_integer = kind.startswith(("int", "uint"))
        self._is_numeric = self._is_integer or kind.startswith(("float", "number"))

    def tensor(self, name: Any, values: Any, origin: str) -> Any:
        """An array with the shape of the nested lists."""
        numbers = self._numbers(name, values, origin)
        if numbers is not None:
            return numbers
        cells = require("numpy").array(values, object)
        if self.kind and any(isinstance(cell, list) for cell in cells.flat):
            raise RequestError("the rows of {} have different lengths".format(name))
        return self._convert(name, cells.reshape(-1).tolist(), origin).reshape(cells.shape)

    def vector(self, name: Any, values: Any, origin: str) -> Any:
        """An array with one element for each row."""
        numbers = self._numbers(name, values, origin)
        if numbers is not None and numbers.size == len(numbers) and (self.kind or numbers.ndim == 1):
            return numbers.reshape(-1)
        if not isinstance(values, list):
            values = (values.reshape(-1) if values.size == len(values) and self.kind != "json" else values).tolist()
        elif self.kind not in ("", "json"):
            values = [cell[0] if isinstance(cell, list) and len(cell) == 1 else cell for cell in values]
        return self._convert(name, values, origin)

    def _numbers(self, name: Any, values: Any, origin: str) -> Any:
        """The quick way for values that are all numbers. None for others."""
        if origin == CSV or not (self._is_numeric or not self.kind):
            return None
        first = values
        while isinstance(first, list) and first:
            first = first[0]
        try:
            array = None if isinstance(first, str) else require("numpy").asarray(values)
        except ValueError:
            return None
        return self._cast(name, array) if array is not None and array.dtype.kind in "biuf" else None

    def _cast(self, name: Any, array: Any) -> Any:
        if not self.kind or (self.kind == "number" and array.dtype.kind == "f"):
            return array
        with require("numpy").errstate(invalid="ignore"):
            cast = array.astype("float64" if self.kind == "number" else self.kind, copy=False)
        if self._is_integer and (cast != array).any():
            return self._convert(name, array.reshape(-1).tolist(), JSON).reshape(array.shape)
        return cast

    def _convert(self, name: Any, cells: list, origin: str) -> Any:
        numpy, values = require("numpy"), []
        for row, cell in enumerate(cells, 1):
            if cell is ABSENT and not self.is_optional:
                raise RequestError("record {} has no {}; send null for a missing value".format(row, name))
            try:
                values.append(self._value(self._parse(cell) if origin == CSV else cell, origin))
            except (ValueError, TypeError, OverflowError):
                expected = _EXPECTED.get(self.kind) or ("a number of the type " + self.kind) * self._is_integer
                found = "missing" if is_missing(cell) or cell == "" else "{!r:.60}".format(cell)
                text = "value {} of {} is {}, but the model needs {}"
                raise RequestError(text.format(row, name, found, expected or "a number like 1234.5")) from None
        present = [value for value in values if not is_missing(value)]
        types, is_complete = set(map(type, present)), len(present) == len(values)
        if self.kind == "datetime":
            return numpy.array([None if is_missing(value) else value for value in values], "datetime64[ns]")
        if origin == CSV and not self.kind and not self.categories and str in types and len(types) > 1:
            examples = [
                next(value for value in present if isinstance(value, str) == wanted) for wanted in (True, False)
            ]
            text = "column {} has both {!r:.60} and {}, and the model does not say its type; "
            text += "leave missing values empty, or send JSON"
            raise RequestError(text.format(name, *examples))
        if self.kind in _OBJECT_KINDS or not (types <= {int, float} or (types == {bool} and is_complete)):
            return objects(values)
        if self._is_numeric and (is_complete or not self._is_integer):
            return numpy.array(values, "float64" if self.kind == "number" else self.kind)
        if is_complete:
            return numpy.array(values)
        # A float cannot hold a large id.
        is_exact = self.kind != "bool" and all(isinstance(value, float) or abs(value) <= 1 << 53 for value in present)
        return numpy.array(values, "float64") if is_exact else objects(values)

    def _parse(self, cell: str) -> Any:
        """The value that JSON would have for a cell of CSV."""
        if cell in self._by_text:
            return self._by_text[cell]
        if self._by_text and unicodedata.normalize("NFC", cell.strip()) in self._by_text and self.kind == "str":
            text = "{!a:.60} differs from a known category only in spaces or in the encoding of accents; correct it"
            raise RequestError(text.format(cell))
        if self.kind in ("str", "text", "bytes"):
            return str(cell) if cell or self.missing is REFUSED else None
        if self.kind == "json":
            return json.loads(cell) if cell else None
        is_typed = self.kind not in ("", "object") or self.categories
        if is_typed and cell.strip().lower() in MISSING_WORDS:
            return None
        return cell.strip() if self.kind == "datetime" else guess(cell)

    def _value(self, value: Any, origin: str) -> Any:
        if value is ABSENT or is_missing(value):
            if self.missing is REFUSED:
                raise ValueError
            return self.missing
        if self._is_numeric or self.kind == "bool":
            return self._number(value)
        if self.kind == "bytes" and not isinstance(value, bytes):
            return (
                str.encode(value) if origin == TENSORS else base64.b64decode("".join(str.split(value)), validate=True)
            )
        if self.kind == "datetime":
            if not (is_time(value) or hasattr(value, "isoformat")):
                raise ValueError
            time = require("pandas").Timestamp(value)
            # Adding nanoseconds checks their range.
            return ((time.tz_convert(None) if time.tzinfo else time) + require("pandas").Timedelta(0, "ns")).asm8
        if self.kind == "text" and not isinstance(value, (str, bytes)):
            raise ValueError
        return value

    def _number(self, value: Any) -> Any:
        if isinstance(value, str):
            value = guess(value)
        if self.kind == "bool":
            return (False, True)[(0, 1).index(value)]
        if not self._is_integer:
            return float(value)
        limits = require("numpy").iinfo(self.kind)
        if int(value) != value or not limits.min <= int(value) <= limits.max:
            raise ValueError
        return int(value)


UNKNOWN, NUMBER = Column(), Column("number")
