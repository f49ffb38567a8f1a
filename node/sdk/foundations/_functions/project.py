"""What the files of a project say about its globals: which ones a job makes itself, and from what.

This never decides that an ordinary value stays behind. It matters for definitions, for values that cannot travel or
describe a machine, and for files that were corrected after the submission.
"""

from __future__ import annotations

import ast
import os
import re
import sys
import warnings
import zlib
from contextlib import suppress
from importlib.util import resolve_name
from types import ModuleType
from typing import Any, Dict, Iterable, List, Optional, Set, Tuple

from .. import _client, _console
from .._cache.code import packages
from .._laptop import listing
from . import script
from .source import Chain, Source, Statement, parse

# A module, and the name of a global or ``Class.attribute``.
Slot = Tuple[str, str]

# Calls whose results describe the machine or the job.
_ASKS_MACHINE = re.compile(
    r".*\bcuda\.\w+|.*\b(datasets|models)\.get|(.*\.)?(is_available|(local_)?device(_count|s)|list_physical_devices"
    r"|current_accelerator|cpu_count|sched_getaffinity|gethostname|getpid|mkdtemp|gettempdir|TemporaryDirectory"
    r"|checkpoint_dir|load_parameters|create_syncable_directory|Accelerator)|wandb\.init"
)


class Project:
    """The Python files of a submitted directory."""

    def __init__(self, directory: str, has_files: bool = True) -> None:
        self.directory = os.path.realpath(directory)
        self._paths: Dict[str, Optional[str]] = {}
        self._sources: Dict[str, Optional[Source]] = {}
        self._last: Any = None, None
        main = vars(sys.modules["__main__"])
        self.script = self.path_of(main.get("__file__")) if has_files and "_ih" not in main else None
        self._text = script.read(os.path.join(self.directory, self.script)) if self.script else b""
        if self.script and (self._is_ignored(self.script) or not _is_running(self._text)):
            text = "Jobs do not run the set-up of {}, because it is ignored or was edited after its start."
            _console.warning_once(text.format(self.script))
            self.script = None

    def path_of(self, file: Any) -> Optional[str]:
        """The path that a file has in a job. None for those of packages, and outside of the directory."""
        if not isinstance(file, str):
            return None
        if file not in self._paths:
            is_tool = not file.endswith(".py") and os.path.basename(os.path.dirname(file)) == "bin"
            is_own = not is_tool and packages.of_file(file, "") is None and os.path.isfile(file)
            self._paths[file] = self.relative(os.path.realpath(file)) if is_own else None
        return self._paths[file]

    def relative(self, path: str) -> Optional[str]:
        """None if an absolute path is outside of the directory."""
        is_inside = (path + os.sep).startswith(self.directory + os.sep)
        return path[len(self.directory) + 1 :].replace(os.sep, "/") if is_inside else None

    def _is_ignored(self, path: str) -> bool:
        return not listing.not_ignored(_client.default(), self.directory, [path])

    def has(self, module: Any) -> bool:
        """Whether the module with this name is the user's own code."""
        return module == "__main__" or self.path_of(namespace(module).get("__file__")) is not None

    def source(self, module: str) -> Optional[Source]:
        """None for a module that is not in the project, and for a notebook."""
        if module == "__main__":
            return parse(self._text) if self.script else None
        if module not in self._sources and self.has(module):
            self._sources[module] = parse(script.read(namespace(module)["__file__"]))
        return self._sources.get(module)

    def now(self) -> Moment:
        """Describes the program at this submission."""
        places = {(frame.f_globals.get("__name__"), frame.f_lineno) for frame in script.main_frames()}
        running = {place for place in places if self.has(place[0])}
        key = running, len(script.submitting_lines), len(namespace("__main__").get("_ih", ()))
        last = self._last
        if last[0] != key:
            last = self._last = key, Moment(self, running)
        return last[1]  # type: ignore[no-any-return]


class Moment:
    """Divides the code that has run into the set-up, which a job repeats, and the *later* code, which it does not."""

    def __init__(self, project: Project, running: Iterable[Tuple[str, int]] = ()) -> None:
        self._project = project
        self._recipes: Dict[Slot, Tuple[int, bool, List[str]]] = {}
        source = project.source("__main__") or Source(b"")
        submitting = source.at(list(script.submitting_lines))
        self.submitting = [it.digest for it in submitting]
        end = submitting[-1].last if submitting else sys.maxsize
        later = [it for it in source.omitted(self.submitting) if it.first <= end]
        self.omitted = {*later, *(it for it in source.statements if it.first > end)}
        for cell in filter(None, map(parse, () if project.script else _typed_code())):
            later += cell.statements
        # What later code has assigned, has changed in place, has handed to other code, has used, and has called.
        self.stored: Set[Slot] = {("__main__", name) for it in later for name in it.binds}
        self.changed: Set[Slot] = set()
        self.passed: Set[Slot] = set()
        self.used: Set[Slot] = set()
        self.called: Set[Slot] = set()
        pending = [("__main__", it) for it in later]
        for module, line in running:
            found = project.source(module)
            pending += [(module, it) for it in (found.at([line]) if found else ()) if it.is_definition]
        self.later_text = "\n".join(self._note(*it) for it in self._follow(pending, follows_values=False))
        top = [("__main__", it) for it in source.statements if not it.is_definition and it not in self.omitted]
        self.sets_attributes = any(it.stores for _, it in top)
        self.set_up_text = "\n".join(it.text for _, it in self._follow(top, follows_values=False))

    def _note(self, module: str, statement: Statement) -> str:
        for chain in statement.reads | statement.stores | statement.changes:
            slot, rest = self._resolve(module, chain, statement)
            origin = self.origin(slot)
            self.used.add(origin)
            self.called.update([origin] * (chain in statement.calls and not rest))
            if chain in statement.stores and not rest:
                self.stored.add(slot)
            elif chain in statement.changes or chain in statement.stores:
                self.changed.add(origin)
            elif not rest or chain in statement.calls:
                self.passed.add(origin)
        return statement.text

    def statements(self, slot: Slot) -> List[Statement]:
        """The statements of the set-up that make a value."""
        source = self._project.source(slot[0])
        found = source.of_name(slot[1]) if source else []
        return [it for it in found if it.whole not in self.omitted and not it.is_main_block]

    def origin(self, slot: Slot) -> Slot:
        """Follows ``from module import name``."""
        seen = set()
        while slot not in seen:
            seen.add(slot)
            binding = [it for it in self.statements(slot) if slot[1] in it.binds]
            if binding and isinstance(binding[-1].node, ast.ImportFrom):
                module, name = binding[-1].imports.get(slot[1], ("", None))
                slot = (absolute(module, slot[0]), name) if name else slot
            elif not binding:
                stars = [absolute(it.imports["*"][0], slot[0]) for it in self.statements((slot[0], "*"))]
                slot = next(((it, slot[1]) for it in reversed(stars) if slot[1] in namespace(it)), slot)
        return slot

    def _resolve(self, module: str, chain: Chain, statement: Statement) -> Tuple[Slot, Chain]:
        """The last global or attribute of a class in a chain, and the rest of the chain."""
        slot, rest = (module, "".join(chain[:1])), chain[1:]
        value: Any = namespace(module).get(slot[1])
        if slot[1] in statement.imports and slot[1] not in statement.binds:
            imported, name = statement.imports[slot[1]]
            value, rest = sys.modules.get(absolute(imported, module)), (name, *rest) if name else rest
        while rest and rest[0] and issubclass(type(value), (ModuleType, type)):
            is_class = isinstance(value, type)
            slot = (value.__module__, f"{value.__qualname__}.{rest[0]}") if is_class else (value.__name__, rest[0])
            value, rest = vars(value).get(rest[0]), rest[1:]
        return slot, rest

    def _follow(self, start: List[Tuple[str, Statement]], follows_values: bool) -> List[Tuple[str, Statement]]:
        """Adds the definitions that statements call, and optionally the statements whose values they read."""
        found, seen = list(start), set(start)
        for module, statement in found:
            for chain in sorted(statement.reads if follows_values else statement.calls):
                slot = self.origin(self._resolve(module, chain, statement)[0])
                cls = type(namespace(slot[0]).get(slot[1]))
                if not follows_values and self._project.has(cls.__module__):
                    slot = cls.__module__, cls.__qualname__
                for it in self.statements(slot) or self.statements((slot[0], slot[1].partition(".")[0])):
                    counts = chain in statement.calls if it.is_definition else follows_values and not it.imports
                    if counts and (slot[0], it) not in seen:
                        seen.add((slot[0], it))
                        found.append((slot[0], it))
        return found

    def inputs(self, slot: Slot) -> List[Slot]:
        """What the statements of a value read."""
        slot = self.origin(slot)
        return [self._resolve(slot[0], chain, it)[0] for it in self.statements(slot) for chain in sorted(it.reads)]

    def recipe(self, slot: Slot) -> Tuple[int, bool, List[str]]:
        """For the code from which the set-up makes a value: its digest, whether it asks the machine, and the
        environment variables that it may read."""
        if slot not in self._recipes:
            module, name = self.origin(slot)
            source = self._project.source(module)
            own = self.statements((module, name))
            found = [it for _, it in self._follow([(module, it) for it in own], follows_values=True)]
            # Such as `parser.add_argument(…)`.
            inputs = {name for it in found if not it.imports for name in it.binds}
            calls = [it for it in (source.statements if source else ()) if isinstance(it.node, ast.Expr)]
            found += [it for it in calls if it not in self.omitted and any(c[0] in inputs and c[1:] for c in it.calls)]
            asks = any(_ASKS_MACHINE.fullmatch(".".join(chain)) for it in found for chain in it.calls)
            texts = {text for it in found if re.search("environ|getenv", it.text) for text in it.strings}
            digest = zlib.crc32(repr(sorted(it.digest for it in found)).encode())
            self._recipes[slot] = digest, asks, sorted(filter(str.isidentifier, texts))
        return self._recipes[slot]

    def literal(self, slot: Slot) -> List[Any]:
        """A list with the value that the set-up gives, if the file spells it out."""
        with suppress(ValueError, TypeError, AttributeError):
            (statement,) = self.statements(self.origin(slot))
            if len(statement.binds) == 1:
                return [ast.literal_eval(statement.node.value)]
        return []

    def is_stored(self, slot: Slot) -> bool:
        """Whether later code may have assigned the name."""
        return slot in self.stored or (slot[0], re.sub(r"\w+$", "*", slot[1])) in self.stored

    def files(self) -> Dict[str, int]:
        """The checksums of the files that were read."""
        project = self._project
        sources = {name: project.source(name) for name in ("__main__", *project._sources)}
        paths = {project.path_of(namespace(name).get("__file__")): source for name, source in sources.items()}
        return {path: source.checksum for path, source in paths.items() if path and source}


def namespace(module: Any) -> Dict[str, Any]:
    """The globals of a module that is imported. Other attributes of a lazy module would load it."""
    found = sys.modules.get(module) if isinstance(module, str) else None
    return object.__getattribute__(found, "__dict__") if issubclass(type(found), ModuleType) else {}


def absolute(name: str, importer: str) -> str:
    """The full name for a relative import."""
    try:
        return resolve_name(name, namespace(importer).get("__package__"))
    except (ImportError, ValueError):
        return name


def _typed_code() -> List[bytes]:
    """The code of a main module that jobs do not have: the cells of a notebook, a file, or the argument of ``-c``."""
    main, words = namespace("__main__"), getattr(sys, "orig_argv", [])
    texts = [*main.get("_ih", ()), *(words[-len(sys.argv) :][:1] if sys.argv[:1] == ["-c"] else ())]
    file = main.get("__file__")
    return [*map(os.fsencode, texts), script.read(file) if file and packages.of_file(file, "") is None else b""]


def _is_running(text: bytes) -> bool:
    """Whether the script of this process has this text."""
    frame = script.top_frame()
    with warnings.catch_warnings(), suppress(SyntaxError, ValueError):
        warnings.simplefilter("ignore")
        return frame is None or frame.f_code == compile(text, frame.f_code.co_filename, "exec", dont_inherit=True)
    return False
