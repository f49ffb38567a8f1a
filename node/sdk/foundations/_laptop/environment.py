"""Finds the Python environment that a command has by hand."""

from __future__ import annotations

import pathlib
import sys

# An environment with only these has nothing that a job could miss.
_TOOLS = ("pip", "setuptools", "wheel", "pkg_resources", "_distutils_hack", "distutils-precedence", "_virtualenv")
_OWN = ("fnode", "_fnode", "foundations", "lab_client", "__pycache__")


def programs(prefix: str | None) -> list[str] | None:
    """The programs of the virtual or conda environment at `prefix`. ``None`` if it has no packages, or is none."""
    if not prefix:
        return None
    root = pathlib.Path(prefix)
    installed = [*root.glob("lib/python*/site-packages/*"), *root.glob("Lib/site-packages/*")]
    if all(path.name.startswith(_TOOLS + _OWN) or path.name == "README.txt" for path in installed):
        return None
    return sorted({path.stem for folder in ("bin", "Scripts") for path in root.glob(f"{folder}/*")} - {"fnode"})


def of_caller() -> str | None:
    """The environment of this process, which also runs the functions that it sends."""
    is_conda = pathlib.Path(sys.prefix, "conda-meta").is_dir()
    return sys.prefix if is_conda or sys.prefix != sys.base_prefix else None
