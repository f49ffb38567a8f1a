"""Stores the images, texts, tables and files of W&B and of this package as artifacts of the job."""

from __future__ import annotations

import csv
import io
import os
import re
import shutil
from typing import Any, NamedTuple

from .. import _console, _context
from .._atomic_file import atomic_file
from .._json_values import quote, scalar
from .._tracking import track_file

# The node stores the images of TensorBoard under the same names (``node/crates/metrics/src/logs/batch.rs``).
_MEDIA = "media"
_MEDIA_MAX = 20_000

_media_count = 0
# The size and the time of each stored file, by the path of its copy.
_stored: dict[str, tuple[int, int]] = {}


class Table(NamedTuple):
    columns: list[Any]
    data: list[Any]


def is_inside(path: str, directory: str | None) -> bool:
    """Whether the path is that of the directory or below it, after links are resolved."""
    return bool(directory) and (os.path.realpath(path) + os.sep).startswith(os.path.realpath(str(directory)) + os.sep)


def is_inside_job(path: str) -> bool:
    """Whether the node stores a file at this path, as an output or in a checkpoint."""
    return any(is_inside(path, os.environ.get(name)) for name in ("FNODE_JOB_DIR", "FNODE_CHECKPOINT_DIR"))


def store_media(name: str, step: int, value: Any) -> None:
    """Stores a logged value that is an image, a sound, a video, a text, a table, a chart, or a list of them."""
    if isinstance(value, (list, tuple)) and len(value) > 1 and all(isinstance(it, str) for it in value):
        value = [Table([name], [[text] for text in value])]
    for index, element in enumerate(value if isinstance(value, (list, tuple)) else [value]):
        if _store_element(name, step, index, element) is None:
            return


def store_file(path: str, name: str) -> None:
    """Stores a copy of the file under a relative path, unless the copy is current."""
    found, target = os.stat(path), _target(name)
    if target is not None and _stored.get(target) != (found.st_size, found.st_mtime_ns):
        with open(path, "rb") as source, atomic_file(target) as copy:
            shutil.copyfileobj(source, copy, 1 << 20)
        _stored[target] = (found.st_size, found.st_mtime_ns)
        _announce(target)


def _store_element(name: str, step: int, index: int, value: Any) -> str | None:
    """Returns the path among the artifacts, or None if the value is not stored."""
    global _media_count
    content = _content(name, step, value)
    if content is None:
        return None
    _media_count += 1
    if _media_count > _MEDIA_MAX:
        _console.warning_once(f"Further images, texts and tables are not stored; a job has at most {_MEDIA_MAX}.")
        return None
    parts = [part.lstrip(".")[:60] for part in name.split("/")[:8]]
    while True:
        suffix = f"_{index}" if index else ""
        path = "/".join([_MEDIA, *filter(None, parts), f"step_{step}{suffix}{content[0]}"])
        target = _target(path)
        if target is None:
            return None
        if not os.path.exists(target):
            with atomic_file(target) as file:
                file.write(content[1])
            _announce(target)
            return path
        index += 1


def _content(name: str, step: int, value: Any) -> tuple[str, bytes] | None:
    """The ending and the content of the file for a value."""
    if isinstance(value, str):
        return ".txt", value.encode("utf-8", "replace")
    if hasattr(value, "itertuples"):
        value = Table(list(value.columns), list(value.itertuples(index=False)))
    if isinstance(value, Table) or type(value).__module__.startswith("wandb"):
        # A chart has its data in a table.
        table = getattr(value, "table", value)
        if hasattr(table, "columns") and hasattr(table, "data"):
            return ".csv", _table_text(name, step, table).encode("utf-8", "replace")
        path = getattr(value, "_path", None)
        if path:
            with open(path, "rb") as file:
                return os.path.splitext(path)[1], file.read()
    elif hasattr(value, "savefig"):
        image = io.BytesIO()
        value.savefig(image, format="png")
        return ".png", image.getvalue()
    return None


def _table_text(name: str, step: int, table: Any) -> str:
    text = io.StringIO()
    writer = csv.writer(text)
    writer.writerow(table.columns)
    for index, row in enumerate(table.data):
        paths = [
            None if isinstance(cell, str) else _store_element(f"{name}/{column}", step, index, cell)
            for column, cell in zip(table.columns, row)
        ]
        values = [cell.tolist() if hasattr(cell, "tolist") else scalar(cell) for cell in row]
        writer.writerow([path or value for path, value in zip(paths, values)])
    return text.getvalue()


def _target(name: str) -> str | None:
    """The absolute path of an artifact, whose directory exists. None outside of a job."""
    top = _context.artifacts_dir()
    if top is None:
        return None
    target = top + os.path.normpath("/" + re.sub(r"[\x00-\x1f\\]", "_", name).lstrip("/"))
    os.makedirs(os.path.dirname(target), exist_ok=True)
    return target


def _announce(target: str) -> None:
    """Makes the node store the file while the job runs."""
    first, *below = os.path.relpath(target, _context.artifacts_dir()).split(os.sep)
    file = track_file.current()
    if file is not None:
        file.write(track_file.encode_line('"s"' if below else '"a"', quote(first), quote(first)))
