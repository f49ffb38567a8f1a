"""The rules for runs that overlap, as in `proto/src/directory/units.rs` and `appending.rs`."""

from __future__ import annotations

import collections
import itertools
import re
from typing import Container, Iterable

_TELLING_BYTES = 64
_OF_ROWS = (".csv", ".tsv", ".jsonl", ".ndjson", ".log")


def ancestors(path: str) -> list[str]:
    return [path[:at] for at, letter in enumerate(path) if letter == "/"]


def units(given: Iterable[str], made: Iterable[str], removed: Iterable[str]) -> dict[str, set[str]]:
    """The directories of the run among the paths that a job has `made`, each with its numbered directories."""
    paths, sent, gone = list(made), set(given), set(removed)
    old = {it for path in sent for it in ancestors(path + "/")}
    untouched = {it for path in sent.difference(gone, paths) for it in ancestors(path)}
    renewed = {it for path in gone for it in ancestors(path)} - untouched
    renewed.update(it for path in gone for it in ancestors(path)[-1:])
    children = collections.defaultdict(set)
    for path in paths:
        chain = ancestors(path + "/")
        for above, below in zip(chain, chain[1:]):
            children[above].add(below)
    new = {*children, *paths}
    found: dict[str, set[str]] = {}
    for path in paths:
        created = list(itertools.dropwhile(lambda it: it in old and it not in renewed, ancestors(path)))
        numbered = [it for it in created if it not in old and (_has_next_number(old, new, it) or _has_time(it))][:1]
        for directory in created:
            if directory in numbered or len(children[directory]) > 1 or path in children[directory]:
                found.setdefault(directory, set()).update(numbered)
                break
    return found


def _has_next_number(old: set[str], new: set[str], directory: str) -> bool:
    parts = re.fullmatch(r"(?s)((?:.*/)?[^/0-9]*)([0-9]+)", directory)
    if not parts:
        return False
    stem, number = parts[1], int(parts[2])
    width = len(parts[2]) if parts[2].startswith("0") else 1
    before, after = (f"{stem}{number + step:0{width}}" for step in (-1, 1))
    return (number <= 1 or before in old or (number == 2 and stem in old)) and not {before, after} & new


def _has_time(directory: str) -> bool:
    return bool(re.search(r"(?a)(?<!\d)(\d\d\D\d\d\D\d\d|\d{8}\D?\d{6})(?!\d)", directory.rpartition("/")[2]))


def is_next_file(given: Container[str], made: Container[str], path: str) -> bool:
    """Whether a new file has the number after that of a submitted one that the job has left alone, as ``best-v1.ckpt`` after ``best.ckpt``."""
    parts = re.fullmatch(r"(?s)((?:.*/)?[^/.]*?)([0-9]+)(\.[^/]*|)", path)
    if not parts or path in given:
        return False
    stem, before, ending = parts[1], int(parts[2]) - 1, parts[3]
    width = len(parts[2]) if parts[2].startswith("0") else 1
    earlier = [f"{stem}{before:0{width}}{ending}", *[re.sub("(-v|[-_])$", "", stem) + ending] * (before == 0)]
    return any(it in given and it not in made for it in earlier)


def shows_appending(path: str, size: int, last: bytes) -> bool:
    """Whether a file was appended to, if it begins with the submitted one of `size` bytes, which ends with `last`."""
    return last == b"\n" or size >= _TELLING_BYTES if size else path.endswith(_OF_ROWS)


def missing(local: bytes, of_job: bytes, fetched: int | None, unexplained: bytes, is_of_sibling: bool) -> bytes | None:
    """The part of the job's addition that the user's file lacks. ``None`` if both have written the text anew."""
    if fetched is not None:
        return of_job[fetched:]
    if unexplained.endswith(of_job) or b"\n" + of_job in b"\n" + unexplained:
        return b""
    if unexplained == local and of_job.startswith(local):
        return of_job[len(local) :]
    is_one_longer = local != of_job and (local.startswith(of_job) or of_job.startswith(local))
    return None if is_of_sibling and is_one_longer else of_job
