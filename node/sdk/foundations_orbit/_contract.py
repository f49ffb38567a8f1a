"""Data contracts: compare the data that a model gets in production with the data that it was trained on."""

from __future__ import annotations

import json
import os
import pickle
import sys
import tempfile
from dataclasses import dataclass
from datetime import datetime, timezone
from typing import Any, Dict, Set

import foundations
from foundations import _context
from foundations._atomic_file import atomic_file
from foundations._jobs.data_frames import import_pandas
from foundations._json_values import quote
from foundations._tracking import track_file

from . import _checkers
from ._columns import Column, type_name

# Jobs in which a validation has failed. A later validation that passes does not change their tag.
_failed_jobs: Set[str] = set()


@dataclass
class Options:
    """Which tests run. The schema is always tested."""

    check_row_count: bool = True
    check_distribution: bool = True
    check_special_values: bool = True
    check_min_max: bool = True
    check_domain: bool = True
    check_uniqueness: bool = True


class DataContract:
    """What new data should look like. It needs pandas.

    The schema, the number of rows and the distributions are tested by default. The other tests check only the columns
    that are given to their ``configure``.

    :param contract_name: name of the contract and of its file.
    :param df: the reference data. The contract keeps statistics and the most frequent values of each column.
    :raises MissingPackageError: pandas is not installed.

    Example::

        contract = DataContract("inputs", df=training_data)
        contract.min_max_test.configure(["age"], lower_bound=0, upper_bound=120)
        report = contract.validate(todays_data, inference_period="2026-03-01")
    """

    def __init__(self, contract_name: str, df: Any = None) -> None:
        if df is None:
            raise ValueError("Reference DataFrame Not Provided")
        _check_frame(df)
        self.name = contract_name
        self.options = Options()
        self._columns = columns = {name: Column(df[name]) for name in df.columns}
        self.schema_test = _checkers.SchemaChecker(columns)
        self.row_count_test = _checkers.RowCountChecker(len(df))
        self.distribution_test = _checkers.DistributionChecker(columns)
        self.special_value_test = _checkers.SpecialValuesChecker(columns)
        self.min_max_test = _checkers.MinMaxChecker(columns)
        self.domain_test = _checkers.DomainChecker(columns)
        self.uniqueness_test = _checkers.UniquenessChecker(columns)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, DataContract) and (self.name, self.options) == (other.name, other.options)

    def __str__(self) -> str:
        return str(self.info())

    def info(self) -> Dict[str, Any]:
        """The settings of each test."""
        return {name: test.info() for name, test in vars(self).items() if name.endswith("_test")}

    def exclude(self, attributes: _checkers.Attributes) -> None:
        """Removes some columns, or ``"all"``, from every test except that of the schema."""
        for test in vars(self).values():
            if isinstance(test, _checkers.ColumnChecker):
                test.exclude(attributes)

    def save(self, monitor_package_directory: str) -> None:
        """Writes the contract to ``NAME.pkl`` in a directory."""
        os.makedirs(monitor_package_directory, exist_ok=True)
        with atomic_file(os.path.join(monitor_package_directory, self.name + ".pkl")) as file:
            pickle.dump(self, file, protocol=4)

    @staticmethod
    def load(monitor_package_directory: str, contract_name: str) -> DataContract:
        """Reads a contract that `save` has written. The file is a pickle, so load only files that you trust."""
        with open(os.path.join(monitor_package_directory, contract_name + ".pkl"), "rb") as file:
            return pickle.load(file)

    def validate(self, dataframe_to_validate: Any, inference_period: Any = None) -> Dict[str, Any]:
        """Runs the tests, and returns Orbit's report with the further key ``passed``.

        In a job, the results are also stored for the web UI.

        :param inference_period: the date or period of the data. The default is the present time.
        """
        frame, checks = dataframe_to_validate, _checkers.Checks()
        _check_frame(frame)
        schema, unusable = self.schema_test.validate(frame, checks)
        report: Dict[str, Any] = {"schema_check_results": schema}
        if self.options.check_row_count:
            report["row_count"] = self.row_count_test.validate(frame, checks)
        usable = frame[[name for name in self._columns if name not in unusable]]
        for key, is_on, test, failure_key in (
            ("dist_check_results", self.options.check_distribution, self.distribution_test, "binned_passed"),
            ("special_values_check_results", self.options.check_special_values, self.special_value_test, "passed"),
            ("min_max_test_results", self.options.check_min_max, self.min_max_test, "passed"),
            ("domain_test_results", self.options.check_domain, self.domain_test, None),
            ("uniqueness_test_results", self.options.check_uniqueness, self.uniqueness_test, None),
        ):
            if is_on:
                report[key] = test.validate(usable, checks)
                skipped = [name for name in unusable if failure_key and name in test.info()]
                report[key].update((name, {failure_key: False, "message": "Schema Test Failed"}) for name in skipped)
        report["metadata"] = {
            "reference_metadata": _metadata({name: column.type for name, column in self._columns.items()}),
            "current_metadata": _metadata({name: type_name(frame[name]) for name in frame.columns}),
        }
        report["passed"] = all(check["passed"] for check in checks.all)
        self._store(checks, str(datetime.now(timezone.utc) if inference_period is None else inference_period))
        return report

    def _store(self, checks: _checkers.Checks, period: str) -> None:
        failed = sum(not check["passed"] for check in checks.all)
        foundations.track_production_metrics("{} failed checks".format(self.name), {period: failed})
        track, job = track_file.current(), _context.job_id()
        if track is None or job is None:
            return
        if failed:
            _failed_jobs.add(job)
        track.write(
            track_file.encode_line('"t"', '"data-contract"', quote("failed" if job in _failed_jobs else "passed"))
        )
        stored = {
            "contract": self.name,
            "monitor": os.environ.get("MONITOR_NAME") or os.path.basename(sys.argv[0]),
            "period": period,
            "passed": not failed,
            "checks": sorted(checks.all, key=lambda check: check["passed"]),
        }
        with tempfile.TemporaryDirectory() as directory:
            path = os.path.join(directory, "validation.json")
            with open(path, "w", encoding="utf-8") as file:
                json.dump(stored, file, indent=1)
            foundations.save_artifact(path, key="data-contracts/{}/{}".format(self.name, period))


def _check_frame(frame: Any) -> None:
    if not isinstance(frame, import_pandas("DataContract").DataFrame):
        raise TypeError("a data contract needs a DataFrame of pandas, not {}".format(type(frame).__name__))
    if not frame.columns.is_unique:
        raise ValueError("several columns of the DataFrame have the same name; rename them")


def _metadata(types: Dict[Any, str]) -> Dict[str, Any]:
    return {"column_names": list(types), "type_mapping": types}
