"""The inputs of a request for a model, in one form for all protocols. They are bound by name where they can be."""

from __future__ import annotations

import re

from . import RequestError, require
from .columns import ABSENT, CSV, JSON, UNKNOWN, Column, objects

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterable

_NUMBERED = re.compile(r"(\D*)(\d+)")
# pandas writes its index under an empty name, and reads it under this one.
UNNAMED = "Unnamed: "


def listed(names: Iterable[Any]) -> str:
    """Names for a message."""
    texts = [repr(str(name)) for name in names]
    return ", ".join(texts[:20]) + (", ..." if len(texts) > 20 else "")


def rows_of(value: Any) -> Any:
    """A single value is one row."""
    return value if isinstance(value, list) or getattr(value, "ndim", 0) > 0 else [value]


class Inputs:
    """Values by their names. Rows without names are the only value, and have the name ``inputs``.

    :param origin: `JSON`, `CSV` or `TENSORS`.
    :param is_table: whether each value is a column with one element for each row.
    """

    # The JSON objects that the columns come from.
    records: list = []
    index: Any = None

    def __init__(self, named: dict, origin: str = JSON, is_table: bool = False) -> None:
        if not named:
            raise RequestError('the request has no input; send rows like {"inputs": [[1, 2], [3, 4]]}')
        self.named, self.origin, self.is_table = named, origin, is_table
        # The keys of a JSON object have no order.
        self.is_ordered = origin != JSON

    @classmethod
    def from_json(cls, fields: dict) -> Inputs:
        """From a body for MLflow, or from one record."""
        if "dataframe_split" in fields:
            return cls._from_split(fields["dataframe_split"])
        value = next((fields[name] for name in ("dataframe_records", "instances", "inputs") if name in fields), fields)
        if isinstance(value, dict):
            return cls(value)
        if not (isinstance(value, list) and value and all(isinstance(row, dict) for row in value)):
            return cls({"inputs": value})
        names = {name: None for row in value for name in row}
        inputs = cls({name: [row.get(name, ABSENT) for row in value] for name in names}, is_table=True)
        inputs.records = value
        return inputs

    @classmethod
    def _from_split(cls, split: dict) -> Inputs:
        names, rows = split.get("columns"), [rows_of(row) for row in split["data"]]
        if names is None:
            return cls({"inputs": rows})
        if len(set(names)) != len(names) or any(len(row) != len(names) for row in rows):
            raise RequestError("dataframe_split needs different names in columns, and a value for each in every row")
        inputs = cls({name: [row[place] for row in rows] for place, name in enumerate(names)}, is_table=True)
        inputs.is_ordered, inputs.index = True, split.get("index")
        return inputs

    def is_one_array(self, names: Any = ()) -> bool:
        """Whether there is a single input whose name means nothing to a model with these names."""
        return len(self.named) == 1 and not self.is_table and next(iter(self.named)) not in names

    def is_numbered(self) -> bool:
        """Whether the names are positions, such as ``x0`` and ``x1``, or ``input__1`` and ``input__2``."""
        matches = [match for match in map(_NUMBERED.fullmatch, map(str, self.named)) if match]
        numbers, count = sorted(int(match[2]) for match in matches), len(self.named)
        return len({match[1] for match in matches}) == 1 and numbers in (list(range(count)), list(range(1, count + 1)))

    def in_order(self) -> dict:
        """The inputs for a model that knows them only by their positions."""
        if self.origin == CSV:
            return {name: part for name, part in self.named.items() if not name.startswith(UNNAMED)}
        if len(self.named) == 1 or (self.is_ordered and self.is_table):
            return self.named
        if self.is_numbered():
            return dict(sorted(self.named.items(), key=lambda item: int(re.sub(r"\D", "", str(item[0])))))
        if not self.is_ordered:
            text = "the model has no names for its columns, so the order of {} is unknown; "
            text += 'send rows like {{"inputs": [[1, 2]]}}'
            raise RequestError(text.format(listed(self.named)))
        return self.named

    def matrix(self, column: Column) -> Any:
        """One array of one type. Several inputs are its columns."""
        named = self.in_order()
        if len(named) > 1:
            vectors = [column.vector(name, rows_of(part), self.origin) for name, part in named.items()]
            return require("numpy").stack(vectors, axis=1)
        ((name, value),) = named.items()
        array = column.tensor(name, rows_of(value), self.origin)
        return array[:, None] if self.is_table and array.ndim == 1 else array

    def by_name(self, columns: dict) -> dict:
        """The inputs with these names, in this order. Optional ones may be left out."""
        named = {str(name): part for name, part in self.named.items()}
        missing = [name for name, column in columns.items() if str(name) not in named and not column.is_optional]
        if missing:
            raise RequestError("the model needs {}, but the request has {}".format(listed(missing), listed(named)))
        return {name: rows_of(named[str(name)]) for name in columns if str(name) in named}

    def vectors(self, columns: dict, has_names: bool = True) -> dict:
        """A vector for each of these columns."""
        if self.is_one_array(columns):
            named = self._split_rows(columns)
        elif has_names:
            named = self.by_name(columns)
        else:
            parts = [rows_of(part) for part in self.in_order().values()]
            if len(parts) != len(columns):
                raise RequestError("the model needs {} columns, not {}".format(len(columns), listed(self.named)))
            named = dict(zip(columns, parts))
        if len({len(part) for part in named.values()}) > 1:
            raise RequestError("the columns {} have different lengths".format(listed(named)))
        return {name: columns[name].vector(name, part, self.origin) for name, part in named.items()}

    def all_vectors(self, known: dict) -> dict:
        """A vector for each input, for a model that does not list its columns. The known ones come first."""
        names = [name for name in known if name in self.named] + [name for name in self.named if name not in known]
        return self.vectors({name: known.get(name, UNKNOWN) for name in names})

    def _split_rows(self, columns: dict) -> dict:
        rows = rows_of(next(iter(self.named.values())))
        if len(columns) == 1:
            is_nested = getattr(next(iter(columns.values())), "kind", "") == "json"
            return {name: rows if is_nested else self._unwrapped(rows) for name in columns}
        if getattr(rows, "shape", ())[1:] == (len(columns),):
            return dict(zip(columns, rows.T))
        if not all(isinstance(row, list) and len(row) == len(columns) for row in rows):
            text = "the model needs rows with {} values, for {}; the request has only {}"
            raise RequestError(text.format(len(columns), listed(columns), listed(self.named)))
        return {name: [row[place] for row in rows] for place, name in enumerate(columns)}

    @staticmethod
    def _unwrapped(rows: Any) -> Any:
        if not isinstance(rows, list):
            return rows.reshape(-1) if rows.size == len(rows) else rows
        return [row[0] if isinstance(row, list) and len(row) == 1 else row for row in rows]

    def as_records(self) -> list:
        """An object for each row, with the values as they were sent."""
        if self.records:
            return self.records
        vectors = self.all_vectors({}) if self.origin == CSV else {}
        columns = [objects(rows_of(vectors.get(name, part))) for name, part in self.named.items()]
        if len(set(map(len, columns))) > 1:
            raise RequestError("the columns {} have different lengths".format(listed(self.named)))
        return [dict(zip(self.named, row)) for row in zip(*columns)]
