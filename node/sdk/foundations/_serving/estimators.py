"""Pickled objects with the interface of scikit-learn, and files of XGBoost."""

from __future__ import annotations

import importlib.util
import json

from . import LoadError, RequestError, fitted, require
from .boosters import Booster
from .columns import is_missing, is_time
from .inputs import listed
from .model import Model, describe_tensor, missing_package
from .values import to_json

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from .inputs import Inputs

# Maximum number of columns that are described one by one.
_COLUMNS_MAX = 200
_DTYPES = {str: "object", bool: "bool", int: "int64"}


class Estimator(Model):
    """A pickled object with `predict`. As in MLServer, the names of the wanted outputs choose other methods."""

    platform = "sklearn"
    _METHODS = ("predict", "predict_proba", "decision_function", "transform")

    def __init__(self, source: dict) -> None:
        self.model = self.read(source)
        if (type(self.model).__module__, type(self.model).__name__) == ("xgboost.core", "Booster"):
            self.model = Booster(self.model)
        methods = dict.fromkeys((source.get("method") or "predict", *self._METHODS))
        self.methods = [name for name in methods if hasattr(self.model, name)]
        if not self.methods:
            text = "model {} is a {}, which has no method predict; add a manifest with a function that uses it"
            raise LoadError(text.format(source["name"], type(self.model).__name__))
        self.reader, self.is_rowwise = fitted.Reader(self.model), fitted.is_rowwise(self.model)
        self.names = self.reader.names
        if self.reader.takes_texts:
            self.inputs = [describe_tensor("input-0", "object", [-1])]
        elif 0 < len(self.names) <= _COLUMNS_MAX:
            self.examples = self.reader.examples()
            dtypes = {name: _DTYPES.get(type(value), "float64") for name, value in self.examples.items()}
            self.inputs = [describe_tensor(name, dtypes.get(name, "float64"), [-1]) for name in self.names]
        elif self.reader.columns:
            self.inputs = [describe_tensor("input-0", "float64", [-1, len(self.reader.columns)])]
        labels = getattr(getattr(self.model, "classes_", None), "dtype", "float64")
        self.outputs = [
            describe_tensor(name, labels, [-1]) if name == "predict" else describe_tensor(name, "float64", [-1, -1])
            for name in self.methods
        ]

    def read(self, source: dict) -> Any:
        """Loads the object."""
        path = source["path"]
        if path.endswith(".skops"):
            import skops.io

            return skops.io.load(path, trusted=skops.io.get_untrusted_types(file=path))
        with open(path, "rb") as file:
            # joblib also reads plain pickles.
            return __import__("joblib" if importlib.util.find_spec("joblib") else "pickle").load(file)

    def result_names(self) -> list:
        return self.methods[:1]

    def known_parameters(self, options: dict, outputs: list) -> dict:
        return {"methods": outputs} if set(outputs) & set(self.methods[1:]) else {}

    def bind(self, inputs: Inputs) -> dict:
        return {"unordered" if self.reader.has_unknown_order(inputs) else "inputs": self.reader.read(inputs)}

    def predict(self, arguments: dict, parameters: dict) -> Any:
        (table,) = arguments.values()
        if "unordered" in arguments:
            self._check_order(table)
        if not parameters:
            return self._apply(self.methods[0], table)
        return {name: self._apply(name, table) for name in parameters["methods"] if name in self.methods}

    def _check_order(self, table: Any) -> None:
        """Refuses keys for code that takes its columns by their positions."""
        numpy, names = require("numpy"), list(table.columns)
        given = self._apply(self.methods[0], table)
        try:
            moved = self._apply(self.methods[0], table[names[1:] + names[:1]])
        except (ValueError, TypeError):
            # It checks its columns itself.
            return
        moved = moved.reindex(columns=given.columns) if hasattr(given, "reindex") and given.ndim == 2 else moved
        try:
            is_same = numpy.allclose(given, moved, equal_nan=True)
        except (ValueError, TypeError):
            is_same = json.loads(to_json(given)) == json.loads(to_json(moved))
        if not is_same:
            text = (
                'the answer of the model depends on the order of {}, and keys have none; send "dataframe_split" or rows'
            )
            raise RequestError(text.format(listed(names)))

    def _apply(self, method: str, table: Any) -> Any:
        call = getattr(self.model, method)
        value = call(table) if self.is_rowwise else call_with_times(call, table)
        value = value.toarray() if hasattr(value, "toarray") else value
        # A step that iterates over its input has got the names of the columns.
        is_checked = hasattr(table, "columns") and hasattr(self.model, "steps") and getattr(value, "shape", ())
        if is_checked and len(value) == len(table.columns) != len(table):
            text = 'the model gives {} results for {} rows; send a list like {{"inputs": [...]}} instead of columns'
            raise RequestError(text.format(len(value), len(table)))
        return value


def call_with_times(call: Any, table: Any) -> Any:
    """Code of the user does not say which columns are times. If it fails, it gets the texts of ISO 8601 as times."""
    if not hasattr(table, "columns"):
        return call(table)
    try:
        return call(table.copy())
    except (AttributeError, TypeError, ValueError):
        pandas = require("pandas")
        present = {name: [each for each in table[name].tolist() if not is_missing(each)] for name in table.columns}
        times = [name for name, values in present.items() if values and all(map(is_time, values))]
        # A column without any value may be one of times, too.
        times = times or [name for name, values in present.items() if not values]
        if not times:
            raise
    table = table.copy()
    for name in times:
        table[name] = pandas.to_datetime([pandas.Timestamp(each) for each in table[name].tolist()])
    return call(table)


class XGBoost(Estimator):
    """A file of `save_model`. It predicts as the object that has saved it."""

    platform = "xgboost"

    def read(self, source: dict) -> Any:
        import xgboost

        booster = xgboost.Booster(model_file=source["path"])
        if '"classifier"' not in (booster.attr("scikit_learn") or ""):
            return booster
        if not importlib.util.find_spec("sklearn"):
            raise missing_package(source, "sklearn")
        classifier = xgboost.XGBClassifier()
        classifier.load_model(source["path"])
        return classifier
