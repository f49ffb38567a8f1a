"""Makes the editable packages of a shared environment come from the directory of the job.

The installer has pointed them at its own copy of the project. As a program, this file ends such a build: it removes the
submitted files from the copy, and puts itself into the environment. Python then imports it at each start.
"""

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from importlib.machinery import ModuleSpec

NAME = "_fnode_project"
VARIABLE = "FNODE_PROJECT_DIR"


def pointers(site: str, copy: str) -> "Iterator[tuple[str, str]]":
    """The names and texts of the files with which build backends point at the copy."""
    for name in sorted(os.listdir(site)):
        if name.endswith(".pth") or (name.endswith(".py") and "editable" in name):
            with open(os.path.join(site, name), encoding="utf-8", errors="replace") as file:
                text = file.read()
            if copy in text:
                yield name, text


class BuiltModules:
    """Finds what only the copy has, because the build has written it: compiled extensions and files with a version."""

    copy = directory = ""

    @classmethod
    def find_spec(cls, name: str, path: "Sequence[str] | None" = None, target: object = None) -> "ModuleSpec | None":
        from importlib.machinery import PathFinder

        inside = [one for one in path or [cls.directory] if (str(one) + os.sep).startswith(cls.directory + os.sep)]
        spec = PathFinder.find_spec(name, [cls.copy + str(one)[len(cls.directory) :] for one in inside])
        return spec if spec and spec.has_location else None


def activate(directory: "str | None") -> None:
    """Points the packages at `directory`. A warm process calls it again for each job."""
    if not directory:
        return
    site = os.path.dirname(os.path.abspath(__file__))
    place = os.path.normpath(os.path.join(site, *[os.pardir] * 4))
    copy = os.path.join(os.path.realpath(place), "project")
    directory = os.path.realpath(directory)
    for name, text in pointers(site, copy):
        text = text.replace(copy, directory)
        if name.endswith(".pth"):
            paths = [os.path.normpath(line) for line in text.splitlines() if line.startswith(directory)]
            sys.path.extend(path for path in paths if path not in sys.path)
        elif name[:-3] in sys.modules:
            exec(compile(text, name, "exec"), vars(sys.modules[name[:-3]]))
    BuiltModules.copy, BuiltModules.directory = copy, directory
    if BuiltModules not in sys.meta_path:
        sys.meta_path.append(BuiltModules)  # type: ignore[arg-type, unused-ignore]


def finish_build(list_of_submitted: str) -> None:
    """Runs in the copy."""
    import contextlib
    import py_compile
    import shutil
    import sysconfig

    with open(list_of_submitted, "rb") as file:
        for path in file.read().split(b"\0"):
            with contextlib.suppress(OSError):
                os.remove(path)
    site = sysconfig.get_path("purelib")
    if any(pointers(site, os.getcwd())):
        py_compile.compile(shutil.copy(__file__, os.path.join(site, NAME + ".py")))
        # Python reads these files in the order of their names, and this one must be the last.
        with open(os.path.join(site, "~fnode_project.pth"), "w") as start:
            start.write("import " + NAME + "\n")


if __name__ == "__main__":
    finish_build(sys.argv[1])
else:
    activate(os.environ.get(VARIABLE))
