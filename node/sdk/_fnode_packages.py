"""Makes a Python that many jobs share behave like that of one job. `sitecustomize` imports this module.

A package that was installed from the project with ``pip install -e`` comes from the job's copy of the project.
``pip install`` writes into a virtual environment in the job's temporary directory, which lies on top of the shared one.
A process ends if it imports a package of the node that has another version than in the shell of the job's user.
"""

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

VARIABLE = "FNODE_JOB_DIR"
_BUILD_FILES = "pyproject.toml", "setup.cfg", "setup.py"
# With these options, the user has chosen where pip installs.
_DESTINATIONS = "--target", "-t", "--prefix", "--root", "--python"
_SITE = "/lib/python{}.{}/site-packages".format(*sys.version_info)
# Read once for each job, because a cached function would take the variables for its inputs.
_own = ""
_given: "list[str]" = []
_exists = os.access


def _identity(root: str) -> "list[bytes]":
    """The line with the project's name in each of its build files."""
    lines = []
    for name in _BUILD_FILES:
        try:
            with open(os.path.join(root, name), "rb") as file:
                lines.append(
                    file.read().replace(b" ", b"").partition(b"name=")[2].split(b"\n")[0].split(b",")[0].strip()
                )
        except OSError:
            continue
    return lines


def _modules(directory: str) -> "set[str]":
    names = set(os.listdir(directory)) - {"setup.py", "tests", "test"} if os.access(directory + "/", os.R_OK) else ()
    return {it for it in names if it.endswith(".py") or os.path.exists(f"{directory}/{it}/__init__.py")}


def _by_ending(path: str, job: str) -> "str | None":
    """For a checkout that this machine cannot see: the longest end of `path` that the job has."""
    names = path.strip("/").split("/")
    copies = (os.path.join(job, *names[start:]) for start in range(len(names)))
    return next((it for it in copies if _exists(it, os.F_OK) or _exists(it + ".py", os.F_OK)), None)


def _unseen_checkouts(site: str, job: str) -> "list[str]":
    """The job's copies of the directories in ``.pth`` files that Python has left out, because they are not here."""
    copies = []
    for name in (it for it in os.listdir(site) if it.endswith(".pth") and _exists(f"{site}/{it}", os.R_OK)):
        with open(f"{site}/{name}", "rb") as file:
            paths = [it for it in os.fsdecode(file.read()).splitlines() if it[:1] == "/" and not _exists(it, os.F_OK)]
        package = (
            name[: -len(".pth")].replace("__editable__.", "").replace("_editable_impl_", "").strip("_").split("-")[0]
        )
        for path in paths:
            is_project = any(package.lower().encode() in it.lower().replace(b"-", b"_") for it in _identity(job))
            copy = _by_ending(path, job) or job
            copy = job if _exists(copy + "/__init__.py", os.F_OK) else copy
            copies += [copy] if is_project or package in _modules(copy) else []
    return copies


def _in_copy(path: str, job: str) -> str:
    """The same place in the job's files, if `path` is in a checkout of a project that the job has too."""
    if not _exists(path, os.F_OK) and not _exists(path + ".py", os.F_OK):
        return _by_ending(path, job) or path
    root = path
    while not _identity(root):
        if root == os.path.dirname(root):
            return path
        root = os.path.dirname(root)
    identity, names = _identity(root), root.split("/")
    for start in range(len(names), 0, -1):
        top = os.path.join(job, *names[start:])
        copy = top + path[len(root) :]
        # A name such as `NAME` may be a variable that many projects have.
        is_literal = any(b'"' in it or b"'" in it for it in identity)
        if _identity(top) == identity and (is_literal or _modules(path) & _modules(copy)):
            return copy if os.path.exists(copy) or os.path.exists(copy + ".py") else path
    return path


def _first_site() -> int:
    return next((at for at, it in enumerate(sys.path) if it.endswith("-packages") and it not in _given), len(sys.path))


def activate(job: "str | None") -> None:
    """Points the editable packages of the project at `job`. A warm process calls it again for each job."""
    global _own, _given
    if not job:
        return
    _own, _given = _choose_own(), os.environ.get("PYTHONPATH", "").split(":")
    for at in range(_first_site(), len(sys.path)):
        if "-packages" not in sys.path[at] and not sys.path[at].startswith(("__editable__", job)):
            sys.path[at] = _in_copy(sys.path[at], job)
    for site in [it for it in sys.path if it.endswith("site-packages") and _exists(it + "/", os.R_OK)]:
        sys.path += [it for it in _unseen_checkouts(site, job) if it not in sys.path]
    for name, finder in list(sys.modules.items()):
        if name.startswith("__editable__") and hasattr(finder, "MAPPING"):
            finder.MAPPING.update({package: _in_copy(path, job) for package, path in finder.MAPPING.items()})
            for paths in getattr(finder, "NAMESPACES", {}).values():
                paths[:] = [_in_copy(path, job) for path in paths]
    _add_own()


def _choose_own() -> str:
    """The environment for the job's installations. It is empty if the job has made or chosen this Python itself."""
    own, path = os.environ.get("FNODE_OWN_PACKAGES", ""), os.environ.get("FNODE_PATH", "").split(":")
    is_default = sys.prefix == sys.base_prefix or sys.prefix + "/bin" in path or "/environments/" in sys.prefix
    places = [os.environ.get(name) for name in (VARIABLE, "TMPDIR")]
    return own if is_default and not any(it and sys.prefix.startswith(it) for it in [own, *places]) else ""


def _add_own() -> bool:
    """Puts what the job has installed before the shared packages. Returns whether that is new."""
    if not _own or _own + _SITE in sys.path or not _exists(_own + _SITE, os.F_OK):
        return False
    at, end = _first_site(), len(sys.path)
    sys.modules["site"].addsitedir(_own + _SITE)
    sys.path[at:] = sys.path[end:] + sys.path[at:end]
    return True


def _run_pip_in(own: str) -> None:
    """Replaces this process. pip sees the shared packages from there, and never changes them."""
    import venv

    if not _exists(own, os.F_OK):
        print("fnode: pip changes the packages of this job only", file=sys.stderr, flush=True)
    venv.EnvBuilder(symlinks=True).create(own)
    shared = [it for it in sys.path[_first_site() :] if not it.startswith(own)]
    with open(f"{own}{_SITE}/fnode_shared.pth", "w") as file:
        file.write(f"import sys; sys.prefix.endswith('/.packages') and sys.path.extend({shared!a})\n")
    python = "{}/bin/python{}.{}".format(own, *sys.version_info)
    os.execv(python, [python, "-m", "pip", *(it for it in sys.argv[1:] if it != "--user")])


class _PipFinder:
    """Notices the start of pip."""

    def find_spec(self, name: str, path: "Any" = None, target: "Any" = None) -> None:
        if name == "pip._internal" and {"install", "uninstall"} & set(sys.argv) and _own:
            is_pip = os.path.basename(sys.argv[0].replace("/__main__.py", "")).rstrip("0123456789.") == "pip"
            is_placed = any(it.partition("=")[0] in _DESTINATIONS for it in sys.argv)
            if is_pip and not is_placed and not {"PIP_TARGET", "PIP_PREFIX"} & set(os.environ):
                _run_pip_in(_own)


class _LateFinder:
    """Finds what a child process has installed, and pip itself in an environment that uv has made without it."""

    def find_spec(self, name: str, path: "Any" = None, target: "Any" = None) -> "Any":
        if name == "pip" and sys.argv[:1] == ["-m"] and _own:
            import glob

            places = os.path.dirname(os.__file__) + "/ensurepip/_bundled", "/usr/share/python-wheels"
            sys.path += [wheel for place in places for wheel in glob.glob(place + "/pip-*.whl")][:1]
        elif path is not None or not _add_own():
            return None
        return sys.modules["_frozen_importlib_external"].PathFinder.find_spec(name)


class _VersionFinder:
    """Each line of `conflicts` has a module, its package, the versions of the node and of the shell, and its directory."""

    def __init__(self, conflicts: str) -> None:
        self._conflicts = {line.split(" ")[0]: line.split(" ", 4)[1:] for line in conflicts.splitlines()}

    def find_spec(self, name: str, path: "Any" = None, target: "Any" = None) -> None:
        # The programs of the distribution belong to their machine, like those that are compiled.
        if name not in self._conflicts or getattr(sys, "argv", [""])[0].startswith(
            ("/usr/bin/", "/usr/sbin/", "/snap/")
        ):
            return
        package, of_node, by_hand, site = self._conflicts[name]
        spec = sys.modules["_frozen_importlib_external"].PathFinder.find_spec(name)
        places = [spec.origin or "", *(spec.submodule_search_locations or ())] if spec else []
        if any(place.startswith(site + "/") for place in places):
            cause = f"this node has {package} {of_node}, but the Python of your shell has {by_hand}"
            remedy = "list the packages in requirements.txt, or give --active-env for yours or --no-env for the node's"
            sys.stdout.flush()
            print(f"fnode: {cause}; {remedy}", file=sys.stderr, flush=True)
            # The program could catch an exception, and go on without the package.
            os._exit(1)


if "_FNODE_OTHER_VERSIONS" in os.environ:
    sys.meta_path.insert(0, _VersionFinder(os.environ["_FNODE_OTHER_VERSIONS"]))
sys.meta_path[:] = [_PipFinder(), *sys.meta_path, _LateFinder()]
activate(os.environ.get(VARIABLE))
