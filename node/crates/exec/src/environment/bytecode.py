"""Compiles the modules of an environment, because jobs cannot write to it.

Its arguments are a directory that builds share, and the `lib` of the environment.

uv links the files of a package from its cache, so a source with the same inode and time is the same file. Its compiled
module is then linked, too. Python corrects the path in a module when it imports it.
"""

from __future__ import annotations

import hashlib
import importlib.util
import os
import py_compile
import sys
import warnings
from collections.abc import Iterator

SUFFIX = f".{sys.implementation.cache_tag}.pyc"


def sources(folder: str) -> Iterator[tuple[str, str, str]]:
    """For each module that is not compiled: its path, that of its compiled file, and its name among the shared ones."""
    entries = list(os.scandir(folder))
    compiled = os.path.join(folder, "__pycache__")
    modules = [it for it in entries if it.name.endswith(".py") and it.is_file(follow_symlinks=False)]
    if modules:
        os.makedirs(compiled, exist_ok=True)
    done = set(os.listdir(compiled)) if modules else set()
    for entry in modules:
        name, stat = entry.name[:-3] + SUFFIX, entry.stat()
        if name not in done:
            shared = f"{stat.st_ino}-{stat.st_mtime_ns}-{stat.st_size}" if stat.st_nlink > 1 else ""
            yield entry.path, os.path.join(compiled, name), shared
    for entry in entries:
        if entry.name != "__pycache__" and entry.is_dir(follow_symlinks=False):
            yield from sources(entry.path)


def link(source: str, target: str) -> bool:
    """A failure only costs a compilation."""
    try:
        os.link(source, target)
    except OSError:
        return False
    return True


def compile_all(modules: list[tuple[str, str, str]], store: str) -> None:
    for source, compiled, shared in modules:
        # Like pip, this skips a file that is no valid Python, such as a template.
        try:
            py_compile.compile(
                source, compiled, doraise=True, invalidation_mode=py_compile.PycInvalidationMode.TIMESTAMP
            )
        except py_compile.PyCompileError:
            continue
        if shared:
            link(compiled, os.path.join(store, shared))


def main() -> int:
    warnings.simplefilter("ignore")
    python = hashlib.sha256(importlib.util.MAGIC_NUMBER + sys.version.encode()).hexdigest()[:16]
    store = os.path.join(sys.argv[1], python)
    os.makedirs(store, exist_ok=True)
    missing = [it for it in sources(sys.argv[2]) if not (it[2] and link(os.path.join(store, it[2]), it[1]))]
    count = min(len(os.sched_getaffinity(0)), 1 + len(missing) // 50)
    for number in range(1, count):
        if os.fork() == 0:
            compile_all(missing[number::count], store)
            return 0
    compile_all(missing[::count], store)
    return int(any([os.wait()[1] for _ in range(1, count)]))


if __name__ == "__main__":
    sys.exit(main())
