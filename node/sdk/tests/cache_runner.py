"""Runs small projects twice, to find out whether a change makes a cached function compute again.

There are two server processes with different hash seeds, which have imported the package. Each run is a fork of one of
them. This is ten times faster than starting Python. `cache_cases/` contains projects, and `test_cache_cases.py` runs
them.
"""

import json
import os
import shutil
import subprocess
import sys
import textwrap

SDK = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
# Maximum time of a run in seconds.
TIMEOUT_S = 300

SERVER = """\
import gc, importlib, inspect, json, os, pkgutil, signal, sys, types

sys.path.insert(0, os.environ["CACHE_RUNNER_SDK"])
import foundations
from foundations._cache import cached

# The cache imports many of its modules at the first call. Each run would compile them again.
for module in pkgutil.walk_packages(foundations._cache.__path__, "foundations._cache."):
    importlib.import_module(module.name)
for name in json.loads(os.environ["CACHE_RUNNER_MODULES"]):
    importlib.import_module(name)
# The cache remembers the package of each file. Large packages have thousands of them.
for name in list(sys.modules):
    foundations._cache.code.packages.of_module(name)
# Otherwise, the garbage collector of each fork visits and copies all these objects.
gc.freeze()


def run(request):
    os.chdir(request["directory"])
    output = os.open(request["output"], os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    os.dup2(output, 1)
    os.dup2(output, 2)
    os.environ.clear()
    os.environ.update(request["environment"])
    sys.argv = ["main.py", *request["arguments"]]
    sys.path[0] = request["directory"]
    sys.path.insert(1, os.path.join(request["directory"], "site-packages"))
    importlib.invalidate_caches()
    signal.alarm(request["timeout_s"])
    path = os.path.join(request["directory"], "main.py")
    main = types.ModuleType("__main__")
    main.__file__ = path
    sys.modules["__main__"] = main
    with open(path) as file:
        code = compile(file.read(), path, "exec")
    exec(code, vars(main))


for line in sys.stdin:
    child = os.fork()
    if child == 0:
        status = 1
        try:
            run(json.loads(line))
            status = 0
        except BaseException:
            sys.excepthook(*sys.exc_info())
        finally:
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(status)
    _, status = os.waitpid(child, 0)
    print(status, flush=True)
"""


class Server:
    """A Python process that runs each project in a fork of itself."""

    def __init__(self, hash_seed, modules=()):
        environment = dict(
            {key: value for key, value in os.environ.items() if not key.startswith(("FNODE_", "FOUNDATIONS_"))},
            PYTHONHASHSEED=str(hash_seed),
            OPENBLAS_NUM_THREADS="1",
            PYTHONDONTWRITEBYTECODE="1",
            FOUNDATIONS_COMMAND_LINE="True",
            CACHE_RUNNER_SDK=SDK,
            CACHE_RUNNER_MODULES=json.dumps(modules),
        )
        self.environment = environment
        self._process = subprocess.Popen(
            [sys.executable, "-W", "ignore", "-c", SERVER],
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            universal_newlines=True,
        )

    def run(self, directory, home, variables, arguments):
        """Runs ``main.py`` in a directory and returns the lines that it prints.

        :raises AssertionError: the program has failed.
        """
        output = directory + ".output"
        request = {
            "directory": directory,
            "output": output,
            "environment": dict(self.environment, FNODE_HOME=home, **variables),
            "arguments": list(arguments),
            "timeout_s": TIMEOUT_S,
        }
        self._process.stdin.write(json.dumps(request) + "\n")
        self._process.stdin.flush()
        status = self._process.stdout.readline()
        with open(output, encoding="utf-8", errors="replace") as file:
            text = file.read()
        if status.strip() != "0":
            raise AssertionError("main.py failed with status {}:\n{}".format(status.strip() or "none", text))
        # On a busy machine, any call may be slow enough for an explanation.
        return [line for line in text.splitlines() if "(fnode cache why " not in line]

    def close(self):
        self._process.stdin.close()
        self._process.wait(TIMEOUT_S)
        self._process.stdout.close()


class Change:
    """One change of a project.

    :param must: ``miss`` if the result can be different, and ``hit`` if it cannot.
    :param edits: pairs of texts. The old text must be in exactly one file.
    :param files: files to write, by name. None removes a file.
    :param variables: environment variables.
    :param arguments: arguments of the program.
    :param then: a function that changes the directory after the edits.
    """

    def __init__(self, must, name, *edits, files=None, variables=None, arguments=(), then=None):
        self.must = must
        self.name = name
        self.edits = edits
        self.files = files or {}
        self.variables = variables or {}
        self.arguments = arguments
        self.then = then


def miss(name, *edits, **more):
    return Change("miss", name, *edits, **more)


def hit(name, *edits, **more):
    return Change("hit", name, *edits, **more)


class Project:
    """A small program.

    :param text: all files in one text. A line ``## NAME`` begins a file. The first file is ``main.py``.
    :param needs: packages that the program imports.
    :param python: the lowest version of Python.
    """

    def __init__(self, kind, text, *changes, needs=(), python=(3, 8)):
        self.kind = kind
        self.changes = changes
        self.needs = needs
        self.python = python
        self.files = {}
        for part in ("## main.py\n" + textwrap.dedent(text).lstrip("\n")).split("## ")[1:]:
            name, _, content = part.partition("\n")
            self.files[name.strip()] = content.rstrip("\n") + "\n"

    def edited(self, change):
        files = dict(self.files)
        for old, new in change.edits:
            holders = [name for name, text in files.items() if old in text]
            if len(holders) != 1:
                raise AssertionError("{}: {!r} is in {} files".format(change.name, old, len(holders)))
            files[holders[0]] = files[holders[0]].replace(old, new, 1)
        files.update(change.files)
        return files


def write(directory, files):
    for name, text in files.items():
        if text is None:
            continue
        path = os.path.join(directory, name)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with open(path, "w", encoding="utf-8") as file:
            file.write(text)


def prepare(place, project, change):
    """Writes a project with a change."""
    write(place, project.edited(change))
    if change.then is not None:
        change.then(place)


def said(lines):
    """Returns the output without warnings and without ``RAN``, which a cached function prints when it runs."""
    return [line for line in lines if line != "RAN" and not line.startswith("Foundations WARNING")]


def is_right(server, project, place, home, change, lines):
    """Returns whether the program prints the same without the cache, or prints something else each time."""
    variables = dict(change.variables, FNODE_CACHE="off")
    found = []
    while len(found) < 2:
        # Some programs print their directory, so it is the same one. It must not contain files of the last run.
        shutil.rmtree(place)
        prepare(place, project, change)
        found.append(said(server.run(place, home, variables, change.arguments)))
        if found[-1] == lines:
            return True
    return found[0] != found[1]


def check(project, root, first, second):
    """Runs a project, and then with each change. Yields the change, a verdict, and the output.

    The verdict is ``right``, ``needless`` (computed again, with the correct output), or ``wrong``.

    After a ``miss``, the program also runs without the cache, because one of several functions may return an old
    result.
    """
    home = os.path.join(root, "home")
    place = os.path.join(root, "first")
    write(place, project.files)
    os.makedirs(home)
    before = first.run(place, home, {}, ())
    if "RAN" not in before:
        raise AssertionError("{}: the first run computed nothing: {}".format(project.kind, before))
    for number, change in enumerate(project.changes):
        # Each change gets a copy of the cache after the first run.
        own_home = os.path.join(root, "home-{}".format(number))
        shutil.copytree(home, own_home)
        place = os.path.join(root, "change-{}".format(number))
        prepare(place, project, change)
        try:
            lines = second.run(place, own_home, change.variables, change.arguments)
            if change.must == "miss":
                good = "RAN" in lines and is_right(second, project, place, own_home, change, said(lines))
                verdict = "right" if good else "wrong"
            elif "RAN" in lines:
                verdict = "needless" if is_right(second, project, place, own_home, change, said(lines)) else "wrong"
            else:
                verdict = "right" if [line for line in before if line != "RAN"] == lines else "wrong"
        except AssertionError as error:
            yield change, "wrong", str(error)
            continue
        yield change, verdict, "\n".join(lines)
