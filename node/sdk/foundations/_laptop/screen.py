"""Fits the tables of a laptop's commands to the terminal. A pipe gets everything."""

from __future__ import annotations

import os
import sys
import unicodedata
from typing import Any, Sequence

from .text import printable

_THE_REST = "| more or --json shows all"
_MINOR = ("PROJECT", "USER", "SUBMITTED", "COMMAND")
# It leaves a unique prefix of an id.
_CELL_MAX = 23
_LINES_MAX = 6


def _columns() -> int:
    try:
        return os.get_terminal_size(sys.stdout.fileno()).columns or sys.maxsize
    except (OSError, ValueError):
        return sys.maxsize


def _width(text: str) -> int:
    return sum(1 + (unicodedata.east_asian_width(it) in "WF") for it in text if not unicodedata.combining(it))


def _start(text: str, width: int) -> str:
    text = text[:width]
    while _width(text) > width:
        text = text[:-1]
    return text


def _cut(title: str, text: str) -> str:
    if title == "ID":
        group, slash, member = text.partition("/")
        return group[:_CELL_MAX] + slash + member
    half = _CELL_MAX // 2
    return text if _width(text) <= _CELL_MAX else f"{_start(text, half)}…{_start(text[::-1], half)[::-1]}"


def aligned(columns: Sequence[Sequence[str]]) -> str:
    measure = len if _columns() == sys.maxsize else _width
    widths = [max(map(measure, column)) for column in columns]
    padded = [[cell + " " * (width - measure(cell)) for cell in column] for column, width in zip(columns, widths)]
    return "\n".join("  ".join(row).rstrip() for row in zip(*padded))


def table(rows: Sequence[Sequence[Any]]) -> str:
    """The first row has the titles. If the table is too wide, the columns whose values differ get room first."""
    columns = [[printable(str(cell)) for cell in column] for column in zip(*rows)]
    room, kept = _columns() + 2, {}
    if sum(max(map(_width, column)) + 2 for column in columns) <= room:
        return aligned(columns)

    def rank(at: int) -> tuple[bool, ...]:
        title, *cells = columns[at]
        return at > 0 and title not in ("NAME", "STATE"), len(set(cells) - {""}) < 2, title in _MINOR

    for at in sorted(range(len(columns)), key=rank):
        column = [_cut(columns[at][0], cell) for cell in columns[at]]
        needed = max(map(_width, column)) + 2
        if needed <= room:
            kept[at], room = column, room - needed
    return f"{aligned([kept[at] for at in sorted(kept)])}\n({len(kept)} of {len(columns)} columns; {_THE_REST})"


def fields(values: dict[str, Any]) -> str:
    """Names with their values, which continue in a few further lines. Empty values are left out."""
    texts = {name: printable(str(value)) for name, value in values.items() if value not in ("", None)}
    room = max(_columns() - max(map(len, texts), default=0) - 2, _CELL_MAX)
    rows: list[tuple[str, str]] = []
    for name, text in texts.items():
        lines: list[str] = []
        rest = text
        while rest and len(lines) < _LINES_MAX:
            line = _start(rest, room)
            lines.append(rest if line == rest else line.rpartition("  ")[0] or line.rpartition(" ")[0] or line)
            rest = rest[len(lines[-1]) :].lstrip()
        rows += zip([name] + [""] * _LINES_MAX, lines + [f"(shortened; {_THE_REST})"] * bool(rest))
    return aligned(list(zip(*rows)))
