"""Pieces of Markdown for the pages that scripts/reference writes. A page is a list of such blocks."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence


def prose(text: str) -> str:
    """Joins a text to one line. Outside of backticks, characters that Markdown would interpret are escaped."""
    parts = " ".join(text.split()).split("`")
    parts[::2] = [re.sub(r"([*<])", r"\\\1", part) for part in parts[::2]]
    return "`".join(parts)


def code(text: str) -> str:
    return f"`{text}`" if text else ""


def fenced(text: str, language: str = "text") -> str:
    return f"```{language}\n{text}\n```"


def table(titles: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Returns a table without its empty columns, or nothing if there are no rows."""
    body = list(rows)
    if not body:
        return ""
    used = [column for column in range(len(titles)) if any(row[column] for row in body)]
    lines = ([row[column].replace("|", "\\|") for column in used] for row in [titles, ["---"] * len(titles), *body])
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def link(text: str, heading: str, page: str = "") -> str:
    """Returns a link to a heading, with the anchor that GitHub gives it."""
    anchor = re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
    return f"[{text}]({page}#{anchor})"
