"""What a contract remembers about a column of its reference data. It does not keep the rows."""

from __future__ import annotations

from typing import Any, Dict, List, Optional, Tuple

BINS = 50
# Maximum number of distinct values that are counted in a column. The most frequent ones are kept.
VALUES_MAX = 1000
# Whole numbers and dates are categories if at most this share of them is distinct. For texts, it is the second share.
_DISTINCT_NUMBERS, _DISTINCT_TEXTS = 0.1, 0.5


class Column:
    """The type, the frequent values and the distribution of a column."""

    def __init__(self, series: Any) -> None:
        import numpy

        self.type = type_name(series)
        self.rows = len(series)
        self.missing = int(series.isna().sum())
        # Lists and other objects cannot be counted.
        counts = series.iloc[:0].value_counts() if self.type == "object" else series.value_counts()
        counts = counts[counts > 0]
        self.has_all_values = self.type != "object" and len(counts) <= VALUES_MAX
        self.counts: Dict[Any, int] = {plain(value): int(count) for value, count in counts.iloc[:VALUES_MAX].items()}
        self.is_ordered = self.type.lower().startswith(("int", "uint", "float", "datetime"))
        distinct_max = _DISTINCT_NUMBERS if self.is_ordered else _DISTINCT_TEXTS if self.type == "str" else 1
        self.is_categorical = (
            self.has_all_values and "float" not in self.type.lower() and len(counts) <= distinct_max * self.rows
        )
        self._edges: List[float] = []
        if self.is_ordered and not self.is_categorical and len(numbers := _finite_numbers(series)):
            # Each bin has the same share of the reference. The outer ones have no limit.
            self._edges = numpy.unique(numpy.quantile(numbers, numpy.arange(1, BINS) / BINS)).tolist()
        self._shares = self._bin_shares(series) if self.has_distribution else []

    @property
    def has_distribution(self) -> bool:
        """False for columns such as names, in which most values occur once."""
        return self.missing < self.rows and (self.is_categorical or bool(self._edges))

    def share_of(self, value: Any) -> float:
        """The share of the reference that has a value. None and NaN stand for missing values."""
        return (self.missing if is_missing(value) else self.counts.get(value, 0)) / max(1, self.rows)

    def compare(self, series: Any) -> List[Tuple[float, float]]:
        """For each bin, its share of the reference and of `series`. Missing and infinite values are left out."""
        return list(zip(self._shares, self._bin_shares(series)))

    def _bin_shares(self, series: Any) -> List[float]:
        import numpy

        if self.is_categorical:
            found = {plain(value): int(count) for value, count in series.value_counts().items()}
            # The last bin is for values that the reference does not have.
            counts = [found.pop(value, 0) for value in self.counts] + [sum(found.values())]
        else:
            numbers = _finite_numbers(series)
            bins = numpy.searchsorted(self._edges, numbers)
            # A value that is frequent enough to be an edge several times must not hide smaller ones in its bin.
            bins += numbers >= self._edges[0]
            counts = numpy.bincount(bins, minlength=len(self._edges) + 2).tolist()
        total = max(1, sum(counts))
        return [count / total for count in counts]


def type_name(series: Any) -> str:
    """The name of the data type. Texts are ``str`` in all versions of pandas."""
    from pandas.api.types import infer_dtype

    name = str(series.dtype)
    if name in ("object", "string"):
        return {"string": "str", "boolean": "bool"}.get(infer_dtype(series, skipna=True), "object")
    return name


def is_missing(value: Any) -> bool:
    """Whether a single value is None, NaN, NaT or NA."""
    import pandas

    return bool(pandas.isna(value))


def plain(value: Any) -> Any:
    """Converts a scalar of numpy to one of Python."""
    return value.item() if type(value).__module__ == "numpy" else value


def share(is_selected: Any) -> float:
    """The share of the rows for which a series of booleans is true."""
    return int(is_selected.sum()) / max(1, len(is_selected))


def rounded(value: Optional[float]) -> Optional[float]:
    """Reports have three decimals, as in Orbit."""
    return None if value is None else round(value, 3)


def _finite_numbers(series: Any) -> Any:
    import numpy

    present = series.dropna()
    if str(series.dtype).startswith("datetime"):
        return present.to_numpy(dtype="datetime64[ns]").astype("int64").astype(float)
    numbers = present.to_numpy(dtype=float)
    return numbers[numpy.isfinite(numbers)]
