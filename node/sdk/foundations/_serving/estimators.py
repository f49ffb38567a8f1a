"""What a fitted object of scikit-learn says about its input."""

from __future__ import annotations

from . import RequestError
from .protocols import require

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


def _first_steps(model: Any) -> list:
    """The objects in a search, a pipeline or a union that get its input."""
    if hasattr(model, "best_estimator_"):
        return _first_steps(model.best_estimator_)
    parts = getattr(model, "steps", [])[:1] or getattr(model, "transformer_list", [])
    return [step for _, part in parts for step in _first_steps(part)] or [model]


def takes_texts(model: Any) -> bool:
    """Whether it takes a list of texts. It would read a frame as the list of the names of its columns."""
    return any(hasattr(step, "build_analyzer") for step in _first_steps(model))


def texts(table: Any) -> list:
    """The texts in a list or in one column."""
    array = require("numpy").asarray(table, object)
    if array.shape[1:] not in ((), (1,)) or not all(isinstance(text, (str, bytes)) for text in array.flat):
        raise RequestError('the model takes one text for each row; send {"inputs": ["one text", "another"]}')
    return list(array.flat)


def examples(model: Any, columns: Any) -> dict:
    """A valid value for each of these columns that the model reads as a category or as text."""
    found: dict = {}
    for step in _first_steps(model):
        for _, part, chosen in getattr(step, "transformers_", ()):
            names = _chosen(columns, chosen)
            found.update(dict.fromkeys(names, "text") if takes_texts(part) else examples(part, names))
    # An imputer often comes before the encoder.
    for step in [part for _, part in getattr(model, "steps", ())] or [model]:
        categories = getattr(step, "categories_", ())
        if len(categories) == len(columns):
            return {**{name: known[:1].tolist()[0] for name, known in zip(columns, categories)}, **found}
    return found


def _chosen(columns: Any, chosen: Any) -> list:
    """Names of columns, from names, positions, a mask or a slice."""
    numpy = require("numpy")
    try:
        return numpy.atleast_1d(numpy.asarray(columns, object)[chosen]).tolist()
    except (IndexError, TypeError):
        return [name for name in numpy.atleast_1d(chosen).tolist() if isinstance(name, str)]
