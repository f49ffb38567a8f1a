"""Texts and tables of a step, such as the samples of a language model. They are artifacts, like those of W&B."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from .. import _console
from .._loggers import media
from . import track_file
from .metrics import _step_text


def log_text(key: str, text: str, step: int = 0) -> None:
    """Stores a string of any length as the artifact ``media/KEY/step_N.txt``. The web UI shows it over the steps.

    :param key: name of the series.
    :param text: the text. A step can have several.
    :param step: the number of the step.
    :raises TypeError, ValueError: the key or the text is no string, or the step is no whole number.
    :raises OSError: the text could not be stored.

    Example::

        >>> import foundations
        >>> foundations.log_text("story", "Once upon a time", step=100)
    """
    if not isinstance(text, str):
        raise TypeError(f"log_text takes a string, not {type(text).__name__}; use str(), or log_table for rows")
    _store(key, step, text)


def log_table(key: str, rows: Any, step: int = 0) -> None:
    """Stores a table as the artifact ``media/KEY/step_N.csv``. The web UI shows it over the steps.

    :param key: name of the series.
    :param rows: a list with a dict for each row, or a DataFrame of pandas.
    :param step: the number of the step.
    :raises TypeError, ValueError: the key is no string, a row is no dict, or the step is no whole number.
    :raises OSError: the table could not be stored.

    Example::

        >>> import foundations
        >>> foundations.log_table("answers", [{"prompt": "2 + 2", "answer": "4", "reward": 1.0}], step=100)
    """
    if not hasattr(rows, "itertuples"):
        if not isinstance(rows, (list, tuple)) or not all(isinstance(row, Mapping) for row in rows):
            raise TypeError('log_table takes a DataFrame or a list of dicts, such as [{"prompt": "a", "reward": 1}]')
        columns = list(dict.fromkeys(name for row in rows for name in row))
        rows = media.Table(columns, [[row.get(name) for name in columns] for row in rows])
    _store(key, step, rows)


def _store(key: str, step: int, value: Any) -> None:
    if not isinstance(key, str) or not key.strip("./"):
        raise ValueError(f'{key!r} is no name for a text or a table; give a string such as "samples"')
    number, file = int(_step_text(key, step or 0)), track_file.current()
    if file is None:
        _console.warn_not_a_job()
    elif file.has_curves:
        media.store_media(key, number, [value])
