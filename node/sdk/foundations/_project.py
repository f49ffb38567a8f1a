"""Reads the name that a project gives itself in ``fnode.toml``.

The program has the same rule in ``node/crates/local/src/project_file.rs``, and reports the mistakes in that file. It is
not asked here, because a laptop has no program, and each request to a node already needs the name.
"""

from __future__ import annotations

import json
import os
import re

from . import _context

FILE_NAME = "fnode.toml"
_NAME = r"""(?m)^[ \t]*["']?project["']?[ \t]*=[ \t]*(?:'([^'\n]+)'|("(?:[^"\\\n]|\\.)+"))"""


def find_file(directory: str) -> str | None:
    """The file in `directory`, or else the nearest one above it in the same repository."""
    above = [os.path.realpath(directory)]
    while not os.path.exists(os.path.join(above[-1], ".git")):
        parent = os.path.dirname(above[-1])
        if parent == above[-1]:
            del above[1:]
            break
        above.append(parent)
    return next(filter(os.path.isfile, (os.path.join(place, FILE_NAME) for place in above)), None)


def declared() -> str | None:
    """The name in the file of the working directory, or None."""
    try:
        path = find_file(os.curdir)
        if path is None:
            return None
        with open(path, "rb") as file:
            content = file.read()
        found = re.search(_NAME, content.decode(json.detect_encoding(content)))
        return str(found[1] or json.loads(found[2])) if found else None
    except (OSError, ValueError):
        return None


def of_list(given: str | None) -> str:
    """The project that a list shows. Empty: all projects."""
    if given is not None:
        return given
    name = declared()
    return (_context.project_name() or name) if name else ""
