"""What XGBoost and LightGBM need beside the interface of scikit-learn: the best iteration, and codes of categories."""

from __future__ import annotations

import json

from . import RequestError, require
from .columns import NAN, is_missing

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


class Booster:
    """A booster of XGBoost with the interface of scikit-learn."""

    def __init__(self, booster: Any) -> None:
        self._booster, self._iterations = booster, (0, 0)
        self.n_features_in_, self.feature_names_in_ = booster.num_features(), booster.feature_names
        self._is_linear = json.loads(booster.save_config())["learner"]["gradient_booster"]["name"] == "gblinear"
        # After early stopping, the estimators of XGBoost predict with the best iteration, and a booster with the last.
        if booster.attr("scikit_learn") and booster.attr("best_iteration") and not self._is_linear:
            self._iterations = (0, int(booster.attr("best_iteration")) + 1)

    def get_booster(self) -> Any:
        return self._booster

    def predict(self, table: Any) -> Any:
        if self._is_linear:
            return self._booster.predict(require("xgboost").DMatrix(table), validate_features=False)
        return self._booster.inplace_predict(table, iteration_range=self._iterations)


class Codes:
    """The categories of one column, as XGBoost has stored them since its version 3.1.

    Some versions store all texts in a row with their lengths in characters, and keep only as many bytes. Texts beyond
    ASCII are then shifted, and the last ones are cut off. XGBoost's own lookup depends on the other rows in that case.
    """

    def __init__(self, stored: dict) -> None:
        self._codes: dict = {}
        # Length, remaining bytes and code of the category that is cut off.
        self._cut = (-1, b"", 0)
        self.is_exact = True
        if "offsets" not in stored:
            self._codes = {value: code for code, value in enumerate(stored["values"])}
        else:
            self._read_texts(bytes(value & 255 for value in stored["values"]), stored["offsets"])
        self.categories = list(self._codes)

    def _read_texts(self, data: bytes, offsets: list) -> None:
        text, ranges = data.decode(errors="ignore"), list(enumerate(zip(offsets, offsets[1:])))
        self.is_exact = data.isascii()
        for code, (start, end) in ranges:
            if end <= len(text):
                self._codes[text[start:end]] = code
            elif start <= len(text):
                self._cut = (end - start, data[len(text[:start].encode()) :], code)
        try:
            by_bytes = {data[start:end].decode(): code for code, (start, end) in ranges}
        except UnicodeDecodeError:
            return
        # The lengths may also be right. A text with two possible codes gets none.
        agreed = {name: code for name, code in by_bytes.items() if self._codes.get(name, code) == code}
        self._codes = {**{name: code for name, code in self._codes.items() if name not in by_bytes}, **agreed}

    def of(self, name: Any, values: Any) -> Any:
        """The codes as floats."""
        return require("numpy").array([NAN if is_missing(each) else self._code(name, each) for each in values.tolist()])

    def _code(self, name: Any, value: Any) -> float:
        if value in self._codes:
            return float(self._codes[value])
        length, start, code = self._cut
        if start and isinstance(value, str) and len(value) == length and value.encode().startswith(start):
            return float(code)
        remedy = "send null instead" if self.is_exact else "XGBoost cuts off names beyond ASCII, so train with others"
        raise RequestError("the model does not know the category {!r:.60} of {}; {}".format(value, name, remedy))


def xgboost_codes(booster: Any) -> dict:
    """`Codes` by the positions of the columns. In older files and for arrays, the values are the codes."""
    if "c" not in (booster.feature_types or ()):
        return {}
    trees = json.loads(booster.save_raw("json"))["learner"]["gradient_booster"]
    stored = trees.get("gbtree", trees).get("model", {}).get("cats", {}).get("enc", ())
    return {place: Codes(each) for place, each in enumerate(stored) if each["values"]}


def lightgbm_categories(booster: Any) -> dict:
    """The categories by the positions of the columns."""
    stored, places = booster.pandas_categorical or [], booster.params.get("categorical_column") or []
    return dict(zip(places, stored)) if len(places) == len(stored) else {}
