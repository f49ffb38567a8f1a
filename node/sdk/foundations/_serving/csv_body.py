"""Names the columns of a CSV for a model. The replica has read its cells; ``replica/src/cells.rs`` describes them."""

from __future__ import annotations

from . import RequestError, require
from .columns import MISSING_WORDS, NAN, LocalNumber, guess
from .inputs import UNNAMED

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Collection


def read(body: bytes, names: Collection[Any] = ()) -> dict:
    """The cells of each column, as texts.

    :param names: the columns of the model, as far as they are known.
    """
    header, cells = _header_and_cells(body)
    header = [name if name in names else name.strip() or UNNAMED + str(place) for place, name in enumerate(header)]
    columns = {name: cells[place :: len(header)] for place, name in enumerate(header)}
    if len(columns) != len(header):
        twice = next(name for name in header if header.count(name) > 1)
        raise RequestError("the header of the CSV has {!r} twice; its first line must name the columns".format(twice))
    columns = {name: cells for name, cells in columns.items() if any(cells) or not name.startswith(UNNAMED)}
    if not any(name in names for name in columns):
        _check_header(columns)
    return columns


def _header_and_cells(body: bytes) -> tuple[list[str], list[str]]:
    texts = body.decode().split("\0")
    width = int(texts[0])
    end = 2 + width * int(texts[1])
    cells = texts[2 + width : end]
    for place, meaning in enumerate(texts[end:]):
        if meaning:
            cells[place] = LocalNumber(cells[place], meaning)
    return texts[2 : 2 + width], cells


def _check_header(columns: dict) -> None:
    """Refuses a first line that may be a record, or the upper one of two lines with names."""
    is_named = [not name.startswith(UNNAMED) for name in columns]
    if is_named != sorted(is_named):
        raise RequestError("a column of the CSV has values but no name; begin with one line that names all columns")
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
        present = [cell for cell in cells if cell.strip().lower() not in MISSING_WORDS]
        has_text = any(type(cell) is str and isinstance(guess(cell), str) for cell in present)
        if has_text or (not present and any(cells)):
            return [str(cell) or NAN for cell in cells]
        return [NAN if cell.strip().lower() in MISSING_WORDS else guess(cell) for cell in cells]

    return require("pandas").DataFrame({name: typed(cells) for name, cells in columns.items()})
