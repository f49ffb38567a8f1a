"""The tests of a data contract. Each returns its part of Orbit's report, and adds a sentence for each check."""

from __future__ import annotations

import math
from typing import Any, Dict, Iterable, Iterator, List, Mapping, Optional, Tuple, Union

from ._columns import VALUES_MAX, Column, is_missing, plain, rounded, share, type_name

Attributes = Union[str, Iterable[Any]]
# Maximum number of wrong values that a report lists for a column.
_LISTED_MAX = 100
# The population stability index uses this share for empty bins, because its logarithm needs one above 0.
_EMPTY_SHARE = 1e-4


class Checks:
    """The results of a validation for people."""

    def __init__(self) -> None:
        self.all: List[Dict[str, Any]] = []

    def add(self, test: str, column: Any, passed: bool, detail: str) -> bool:
        """Records a result, and returns `passed`."""
        self.all.append({"test": test, "column": str(column), "passed": bool(passed), "detail": detail})
        return bool(passed)


class SchemaChecker:
    """Compares the names, the order and the types of the columns."""

    def __init__(self, columns: Dict[Any, Column]) -> None:
        self._columns = columns

    def info(self) -> Dict[str, Any]:
        """The expected columns."""
        types = {name: column.type for name, column in self._columns.items()}
        return {"column_names": list(self._columns), "column_types": types}

    def validate(self, frame: Any, checks: Checks) -> Tuple[Dict[str, Any], List[Any]]:
        """Returns the result, and the columns that other tests cannot use."""
        names = list(frame.columns)
        new = [name for name in names if name not in self._columns]
        lost = [name for name in self._columns if name not in names]
        moved = [] if new or lost else [name for name, expected in zip(names, self._columns) if name != expected]
        changed = {}
        for name, column in self._columns.items():
            # A column without values has no type.
            if name not in lost and column.missing < column.rows and frame[name].notna().any():
                if type_name(frame[name]) != column.type:
                    changed[name] = {"ref_type": column.type, "current_type": type_name(frame[name])}
        problems = [(name, "The reference has no such column.") for name in new]
        problems += [(name, "The column is missing.") for name in lost]
        problems += [(name, "The column is at another position.") for name in moved]
        problems += [(name, "The type is {current_type}, not {ref_type}.".format(**changed[name])) for name in changed]
        for name, detail in problems or [("", "The columns and their types are those of the reference.")]:
            checks.add("schema", name, not problems, detail)
        result: Dict[str, Any] = {"passed": not problems}
        if changed:
            result.update(error_message="column datatype mismatches", cols=changed)
        if moved:
            result.update(error_message="columns not in order", columns_out_of_order=moved)
        if new or lost:
            result.update(error_message="column sets not equal", missing_in_ref=new, missing_in_current=lost)
        return result, [*lost, *changed]


class RowCountChecker:
    """Reports how the number of rows differs. It fails only if there are none."""

    def __init__(self, rows: int) -> None:
        self._rows = rows

    def info(self) -> Dict[str, Any]:
        """The number of rows of the reference."""
        return {"number_of_rows": self._rows}

    def validate(self, frame: Any, checks: Checks) -> Dict[str, Any]:
        """Returns both numbers, and their difference as a share of the expected one."""
        rows = len(frame)
        checks.add("row_count", "", rows > 0, "There are {} rows, and the reference has {}.".format(rows, self._rows))
        difference = abs(rows - self._rows) / max(1, self._rows)
        return {"expected_row_count": self._rows, "actual_row_count": rows, "row_count_diff": difference}


class ColumnChecker:
    """A test that has settings for each column that it checks."""

    def __init__(self, columns: Dict[Any, Column]) -> None:
        self._columns = columns
        self._settings: Dict[Any, Any] = {}

    def __str__(self) -> str:
        return str(self._settings)

    def info(self) -> Dict[Any, Any]:
        """The settings of each column that is checked."""
        return dict(self._settings)

    def exclude(self, attributes: Attributes) -> None:
        """Stops checking some columns, or ``"all"``."""
        for name in self._columns if attributes == "all" else self._names(attributes):
            self._settings.pop(name, None)

    def _names(self, attributes: Attributes) -> List[Any]:
        names = [attributes] if isinstance(attributes, str) else list(attributes)
        for name in names:
            if name not in self._columns:
                raise ValueError("Invalid attribute `{}`: the reference data has no such column".format(name))
        return names

    def _checked(self, frame: Any) -> Iterator[Tuple[Any, Any, Any]]:
        """The name, the values and the settings of each column. `frame` has only those that fit the schema."""
        return ((name, frame[name], settings) for name, settings in self._settings.items() if name in frame.columns)


class SpecialValuesChecker(ColumnChecker):
    """Compares how frequent some values are, such as NaN or -1."""

    def configure(self, attributes: Attributes, thresholds: Mapping[Any, float]) -> None:
        """Checks columns for some values.

        :param thresholds: for each value, by how much its share may differ from the reference, from 0 to 1.
        """
        if not hasattr(thresholds, "items"):
            raise ValueError("Invalid thresholds: use a dict such as {numpy.nan: 0.1}")
        for name in self._names(attributes):
            earlier = self._settings.get(name, {})
            if any(is_missing(value) for value in thresholds):
                # NaN does not equal itself, so it would not replace its earlier entry.
                earlier = {value: limit for value, limit in earlier.items() if not is_missing(value)}
            self._settings[name] = {**earlier, **thresholds}

    def validate(self, frame: Any, checks: Checks) -> Dict[Any, Any]:
        """Returns the shares of each value in each column."""
        import numpy

        results: Dict[Any, Any] = {}
        for name, series, thresholds in self._checked(frame):
            for value, threshold in thresholds.items():
                expected = self._columns[name].share_of(value)
                found = share(series.isna() if is_missing(value) else series == value)
                difference = round(abs(found - expected), 9)
                detail = "{:.1%} of the values are {}, and {:.1%} in the reference.".format(found, value, expected)
                # A dict finds NaN only as the same object, and a loaded contract has another one.
                key = numpy.nan if isinstance(value, float) and math.isnan(value) else value
                results.setdefault(name, {})[key] = {
                    "percentage_diff": rounded(difference),
                    "ref_percentage": rounded(expected),
                    "current_percentage": rounded(found),
                    "passed": checks.add("special_values", name, difference <= threshold, detail),
                }
        return results


class DistributionChecker(ColumnChecker):
    """Compares the distributions of all columns with numbers, dates or categories."""

    def __init__(self, columns: Dict[Any, Column]) -> None:
        super().__init__(columns)
        self.configure([name for name, column in columns.items() if column.has_distribution])

    def configure(
        self, attributes: Attributes, threshold: Optional[float] = None, method: Optional[str] = None
    ) -> None:
        """Changes the test of some columns.

        :param threshold: the largest distance that passes. The default is 0.1.
        :param method: ``l_infinity``, the largest difference in a bin, or ``psi``, the population stability index.
        """
        if method not in (None, "l_infinity", "psi"):
            raise ValueError("Invalid method `{}`: use l_infinity or psi".format(method))
        given = {key: value for key, value in (("threshold", threshold), ("method", method)) if value is not None}
        for name in self._names(attributes):
            if not self._columns[name].has_distribution:
                raise ValueError("Invalid attribute `{}`: it has neither numbers, dates nor categories".format(name))
            self._settings[name] = {**self._settings.get(name, {"threshold": 0.1, "method": "l_infinity"}), **given}

    def validate(self, frame: Any, checks: Checks) -> Dict[Any, Any]:
        """Returns the distance of each column from the reference."""
        results = {}
        for name, series, settings in self._checked(frame):
            method, threshold = settings["method"], settings["threshold"]
            if not series.notna().any():
                passed = checks.add("distribution", name, False, "The column has no values.")
                results[name] = {"binned_" + method: None, "binned_passed": passed}
                continue
            distance = _distance(self._columns[name].compare(series), method)
            detail = "The distance ({}) is {:.3f}, and {:g} is allowed.".format(method, distance, threshold)
            passed = checks.add("distribution", name, distance <= threshold, detail)
            results[name] = {"binned_" + method: rounded(distance), "binned_passed": passed}
        return results


class MinMaxChecker(ColumnChecker):
    """Checks that numbers and dates are within bounds."""

    def configure(self, attributes: Attributes, lower_bound: Any = None, upper_bound: Any = None) -> None:
        """Sets one or both bounds of some columns. The bounds themselves are allowed."""
        if lower_bound is None and upper_bound is None:
            raise ValueError("Invalid bounds: give lower_bound, upper_bound or both")
        for name in self._names(attributes):
            if not self._columns[name].is_ordered:
                raise ValueError("Invalid attribute `{}`: it has neither numbers nor dates".format(name))
            self._settings[name] = {"lower_bound": lower_bound, "upper_bound": upper_bound}

    def validate(self, frame: Any, checks: Checks) -> Dict[Any, Any]:
        """Returns the extreme values of each column, and the share of the values beyond each bound."""
        results: Dict[Any, Any] = {}
        for name, series, bounds in self._checked(frame):
            for end, key, side in (("min", "lower_bound", "below"), ("max", "upper_bound", "above")):
                bound = bounds[key]
                if bound is None or not series.notna().any():
                    continue
                beyond = share(series < bound if end == "min" else series > bound)
                passed = checks.add(
                    "min_max", name, not beyond, "{:.1%} of the values are {} {}.".format(beyond, side, bound)
                )
                result = {key: bound, "passed": passed, end + "_value": plain(getattr(series, end)())}
                if beyond:
                    result["percentage_out_of_bounds"] = rounded(beyond)
                results.setdefault(name, {})[end + "_test"] = result
        return results


class DomainChecker(ColumnChecker):
    """Checks that columns contain only known values."""

    def configure(
        self, attributes: Attributes = (), configuration: Optional[Mapping[Any, Iterable[Any]]] = None
    ) -> None:
        """Checks some columns.

        :param attributes: columns that may have the values of the reference.
        :param configuration: the allowed values of other columns. None or NaN allows missing values.
        """
        for name in self._names(attributes):
            column = self._columns[name]
            if not column.has_all_values:
                text = "Invalid attribute `{}`: it has more than {} different values; list them in configuration"
                raise ValueError(text.format(name, VALUES_MAX))
            self._settings[name] = [*column.counts, *([None] if column.missing else [])]
        for name, values in (configuration or {}).items():
            self._names([name])
            self._settings[name] = list(values)

    def validate(self, frame: Any, checks: Checks) -> Dict[str, Any]:
        """Returns the unknown values of each column."""
        details = []
        for name, series, allowed in self._checked(frame):
            is_wrong = ~series.isin([value for value in allowed if not is_missing(value)])
            if any(is_missing(value) for value in allowed):
                is_wrong &= series.notna()
            found = {"values_out_of_bounds": _listed(series[is_wrong]), "percentage_out_of_bounds": share(is_wrong)}
            detail = "{:.1%} of the values are not allowed.".format(share(is_wrong))
            details.append(_outcome(name, checks.add("domain", name, not is_wrong.any(), detail), found))
        return _summary(details)


class UniquenessChecker(ColumnChecker):
    """Checks that no value of a column is repeated."""

    def configure(self, attributes: Attributes) -> None:
        """Checks some columns."""
        self._settings.update((name, True) for name in self._names(attributes))

    def validate(self, frame: Any, checks: Checks) -> Dict[str, Any]:
        """Returns the repeated values of each column."""
        details = []
        for name, series, _ in self._checked(frame):
            is_repeated = series.duplicated(keep=False) & series.notna()
            found = {"duplicate_values": _listed(series[is_repeated]), "percentage_of_duplicates": share(is_repeated)}
            detail = "{:.1%} of the values occur more than once.".format(share(is_repeated))
            details.append(_outcome(name, checks.add("uniqueness", name, not is_repeated.any(), detail), found))
        return _summary(details)


def _distance(bins: List[Tuple[float, float]], method: str) -> float:
    if method == "l_infinity":
        return round(max(abs(found - expected) for expected, found in bins), 9)
    filled = [(max(expected, _EMPTY_SHARE), max(found, _EMPTY_SHARE)) for expected, found in bins]
    return sum((found - expected) * math.log(found / expected) for expected, found in filled)


def _listed(series: Any) -> List[Any]:
    return [plain(value) for value in series.drop_duplicates().iloc[:_LISTED_MAX]]


def _outcome(name: Any, passed: bool, found: Dict[str, Any]) -> Dict[str, Any]:
    return {
        "attribute_name": name,
        "validation_outcome": "healthy" if passed else "critical",
        **({} if passed else found),
    }


def _summary(details: List[Dict[str, Any]]) -> Dict[str, Any]:
    outcomes = [detail["validation_outcome"] for detail in details]
    summary = {outcome: outcomes.count(outcome) for outcome in ("healthy", "critical", "warning")}
    return {"summary": summary, "details_by_attribute": details}
