"""Decides whether the parts of a graph start warm (``docs/guides/warm-starts.md``)."""

from __future__ import annotations

import os
import re

from .._cache.code import project_sources

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Dict

_VARIABLE = "FNODE_WARM"
# Code that may have to run before a package is imported. One stage can contain it while another one has already made
# the server import this package.
_PREPARES_IMPORTS = re.compile(
    r"environ\[[^\n]*\]\s*=[^=]|environ\.(?:update|setdefault|pop)|putenv|load_dotenv|patch_all|monkey_patch"
)


def variables() -> Dict[str, str]:
    """The variables to add to a part. Parts inherit the choice of the user, if there is one."""
    if _VARIABLE in os.environ or any(_PREPARES_IMPORTS.search(text) for _, text in project_sources.texts()):
        return {}
    return {_VARIABLE: "auto"}
