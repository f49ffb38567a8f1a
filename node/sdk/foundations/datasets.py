"""Datasets: named files and directories with versions, aliases and lineage. This works inside and outside of jobs.

Example::

    import foundations

    foundations.datasets.add("images", "data/images", tags=["raw"])
    directory = foundations.datasets.get("images@v1", pattern="train/**")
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

_ALL = Assets("dataset")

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
