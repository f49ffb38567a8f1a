"""Predicts with a forest of scikit-learn without joblib, whose task for each tree takes far longer than a few rows do.

The library checks the input and walks the trees. Their values are added in its order, so each bit of the result is equal.
"""

from __future__ import annotations

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_METHODS = {
    "RandomForestClassifier": "predict_proba",
    "ExtraTreesClassifier": "predict_proba",
    "RandomForestRegressor": "predict",
    "ExtraTreesRegressor": "predict",
}
# With more rows, the threads of `n_jobs` may pay.
_ROWS_MAX = 1024


def speed_up(model: Any) -> None:
    """Replaces the method of a forest, also in a search or at the end of a pipeline. Other models stay as they are."""
    if not type(model).__module__.startswith("sklearn."):
        return
    if hasattr(model, "best_estimator_"):
        speed_up(model.best_estimator_)
    elif hasattr(model, "steps"):
        speed_up(model.steps[-1][1])
    elif type(model).__name__ in _METHODS and getattr(model, "n_outputs_", 0) == 1:
        version = [int(part) for part in sys.modules["sklearn"].__version__.split(".")[:2] if part.isdigit()]
        # Before 1.5, a tree of a classifier normalizes the values of its leaves in each call.
        if [1, 5] <= version < [2] and hasattr(model, "_validate_X_predict"):
            _replace(model, _METHODS[type(model).__name__])


def _replace(forest: Any, method: str) -> None:
    original, trees = getattr(forest, method), [member.tree_ for member in forest.estimators_]
    leaves = [(tree.apply, tree.value[:, 0].take) for tree in trees]
    zeros, width = sys.modules["numpy"].zeros, trees[0].value.shape[2]

    def average(table: Any) -> Any:
        if getattr(table, "shape", ())[:1] > (_ROWS_MAX,):
            return original(table)
        rows = forest._validate_X_predict(table)
        total = zeros((rows.shape[0], width))
        for find_leaves, take_values in leaves:
            total += take_values(find_leaves(rows), 0)
        total /= len(leaves)
        return total[:, 0] if method == "predict" else total

    setattr(forest, method, average)
