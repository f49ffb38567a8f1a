"""Models: named files and directories with versions, aliases and lineage. This works inside and outside of jobs.

Example::

    import foundations

    version = foundations.models.add("digits", "model.joblib", metadata={"accuracy": 0.97})
    foundations.models.set_alias(version, "champion")
    path = foundations.models.get("digits@champion")
"""

from ._versions.assets import Asset, Assets, Lineage, Version

__all__ = [
    "Asset",
    "Lineage",
    "Version",
    "add",
    "describe",
    "files",
    "get",
    "lineage",
    "list",
    "move",
    "remove",
    "remove_alias",
    "set_alias",
    "version",
    "versions",
]

_ALL = Assets("model")

add = _ALL.add
describe = _ALL.describe
files = _ALL.files
get = _ALL.get
lineage = _ALL.lineage
list = _ALL.list
move = _ALL.move
remove = _ALL.remove
remove_alias = _ALL.remove_alias
set_alias = _ALL.set_alias
version = _ALL.version
versions = _ALL.versions
