"""Reads a body of CSV as spreadsheets and scripts write it. What is ambiguous is refused."""

from __future__ import annotations

import codecs
import csv
import io
import re

from . import RequestError, require
from .columns import MISSING_WORDS, guess
from .inputs import UNNAMED

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Collection

_QUOTED = re.compile(r'"[^"]*"')
_WITH_COMMA = re.compile(r"[-+]?(\d+|[1-9]\d{0,2}(\.\d{3})+)(,\d+)?([eE][-+]?\d+)?")


def read(body: bytes, names: Collection[Any] = ()) -> dict:
    """The cells of each column, as texts.

    :param names: the columns of the model, as far as they are known.
    """
    is_utf16 = body.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        separator, lines = _lines(body.decode("utf-16" if is_utf16 else "utf-8-sig").lstrip("\r\n"), names)
    except UnicodeDecodeError as error:
        line = body.count(b"\n", 0, error.start) + 1
        raise RequestError("line {} of the CSV is not UTF-8; save it as UTF-8".format(line)) from None
    # In a single column, "" is how a missing value is written.
    lines = [(number, cells) for number, cells in lines if not _is_empty(cells)]
    if len(lines) < 2:
        raise RequestError("the CSV needs a line with the names of the columns, and a line for each record")
    (_, header), *records = lines
    header = [name if name in names else name.strip() or UNNAMED + str(place) for place, name in enumerate(header)]
    for number, cells in records:
        if len(cells) != len(header):
            text = "line {} of the CSV has {} values, but the header has {}; put values with a separator in quotes"
            raise RequestError(text.format(number, len(cells), len(header)))
    columns = dict(zip(header, map(list, zip(*(cells for _, cells in records)))))
    if len(columns) != len(header):
        twice = next(name for name in header if header.count(name) > 1)
        raise RequestError("the header of the CSV has {!r} twice; its first line must name the columns".format(twice))
    columns = {name: cells for name, cells in columns.items() if any(cells) or not name.startswith(UNNAMED)}
    if not any(name in names for name in columns):
        _check_header(columns)
    return _with_decimal_points(columns) if separator == ";" else columns


def _with_decimal_points(columns: dict) -> dict:
    """Where the comma is the decimal mark, a point separates thousands. Columns with any text stay as they are."""
    numeric = {
        name: cells
        for name, cells in columns.items()
        if all(_WITH_COMMA.fullmatch(cell.strip()) or cell.strip().lower() in MISSING_WORDS for cell in cells if cell)
    }
    if not any("," in cell for cells in numeric.values() for cell in cells):
        return columns
    return {**columns, **{name: [it.replace(".", "").replace(",", ".") for it in numeric[name]] for name in numeric}}


def _is_empty(cells: list) -> bool:
    return len(cells) != 1 and not any(cell.strip() for cell in cells)


def _lines(text: str, names: Collection[Any]) -> tuple:
    """The separator, and the number and the cells of each line."""
    header = _QUOTED.sub("", text[:100_000]).partition("\n")[0].partition("\r")[0]
    if header.lower().startswith("sep=") and len(header) == 5:
        separator, skipped = header[4], 1
    else:
        # A name may contain a separator, so the one that gives known names wins.
        found = [each for each in "\t;,|" if each in header and header not in names] or [","]
        separator, skipped = max(found, key=lambda each: sum(name in names for name in header.split(each))), 0
    csv.field_size_limit(max(csv.field_size_limit(), len(text)))
    is_spaced = separator + " " in header
    reader = csv.reader(io.StringIO(text, newline=""), delimiter=separator, skipinitialspace=is_spaced, strict=True)
    try:
        return separator, [(reader.line_num, cells) for cells in reader][skipped:]
    except csv.Error as error:
        raise RequestError("line {} of the CSV has wrong quotes: {}".format(reader.line_num, error)) from None


def _check_header(columns: dict) -> None:
    """Refuses a first line that may be a record."""
    names = [name for name in columns if not name.startswith(UNNAMED)]
    if any(isinstance(guess(name), str) and name.lower() not in MISSING_WORDS for name in names):
        return
    # pandas numbers columns without names. Above whole numbers, that line looks like any other.
    is_numbered = names == [str(place) for place in range(len(names))]
    if not is_numbered or not any(isinstance(guess(cell), float) for name in names for cell in columns[name]):
        raise no_header()


def no_header() -> RequestError:
    return RequestError("the first line of the CSV looks like a record; begin with a line of names, such as a,b")


def as_frame(columns: dict) -> Any:
    """A data frame for a function, which says nothing about its columns. A column with any text has only texts."""

    def typed(cells: list) -> list:
        values = [None if cell.strip().lower() in MISSING_WORDS else guess(cell) for cell in cells]
        types = set(map(type, values)) - {type(None)}
        if str in types or (not types and any(cells)):
            values = [cell or None for cell in cells]
        return [float("nan") if value is None else value for value in values]

    return require("pandas").DataFrame({name: typed(cells) for name, cells in columns.items()})
