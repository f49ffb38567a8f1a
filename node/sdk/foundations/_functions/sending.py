"""Pickles values for a job, and finds the globals that the code in them can reach."""

from __future__ import annotations

import dis
import enum
import functools
import linecache
import marshal
import os
import pathlib
import pickle
import re
import sys
import threading
import types
from collections import Counter
from contextlib import suppress
from typing import Any, Callable, Dict, List, Optional, Set, Tuple

from .. import _console
from .._cache.code import packages
from .._cache.storage import container
from .._errors import SubmissionError
from . import libraries, pickler, rebuild, receiving, script
from .pickler import Later
from .project import Moment, Project, Slot, absolute, namespace

_MISSING = object()
_ATOMS = (str, bytes, int, float, complex, type(None), pathlib.PurePath, enum.Enum)
_LOCKS = {type(threading.Lock()): threading.Lock, type(threading.RLock()): threading.RLock}
# With these, code can read an attribute whose name it does not contain.
_DYNAMIC = {"getattr", "vars", "dir", "__dict__", "getmembers", "asdict"}
# Maximum size in bytes of a setting that travels only because corrected code may read it.
_SETTING_MAX = 2048

# How many calls have got each state of the random generators.
_streams: Counter[int] = Counter()
_streams_lock = threading.Lock()


def dumps(value: Any, what: str, kind: str, calls: int = 1) -> bytes:
    """Converts a value to bytes for `receiving.loads`. The arguments are those of `Shipment`.

    :raises SubmissionError: the value, or a global that it needs, cannot be pickled.
    """
    shipment = Shipment(Project(os.getcwd()), what, kind)
    shipment.pickle(value)
    # In one pickle, an object that is both a global and a part of the value stays one object.
    content = container.pack_pickled(shipment.pickle((shipment.state(), value)), (), {}).joined()
    return pickle.dumps(dict(shipment.header(), stream=shipment.first_stream(calls)), 4) + content


class Shipment:
    """What travels at one moment. Call `pickle` for all values, and then `state` and `header`.

    :param what: describes the values in error messages.
    :param kind: ``calls``; ``trials``, which seed the global generators themselves; or ``stages``, whose cache needs the
        same random numbers in each run.
    """

    def __init__(self, project: Project, what: str, kind: str = "calls") -> None:
        script.note_submission()
        self.project, self._what, self._kind = project, what, kind
        # The definitions that were reached, the names in their code, and the globals that this code assigns.
        self._reached: Dict[int, Any] = {}
        self._names: Set[str] = set()
        self._assigned: Set[Slot] = set()
        self._modules: Set[str] = set()
        # Modules and classes whose attributes code may read, by the beginning of their slots.
        self._owners: Dict[Slot, Any] = {}
        # For each slot, whether the call needs it for certain.
        self._slots: Dict[Slot, bool] = {}
        self._aliases: List[Any] = []
        # What later code has changed in functions that travel by name: function, attribute and value.
        self._patches: List[Tuple[Slot, str, Any]] = []
        # The objects of the script that the job must make completely.
        self._left_to_job: List[str] = []
        # The slot whose value is being examined, and what such values contain, by identity.
        self.examined: Optional[Slot] = None
        # The globals with a memmap that is open for writing.
        self.mapped: Set[Slot] = set()
        self.in_globals: Dict[int, Any] = {}
        # The parameters of torch in the values, and whether a global has one of them, too.
        self.parameters: Dict[int, Any] = {}
        self.shares_parameters = False
        self.random_states: List[Any] = []
        # The size of the globals that travel: of their buffers, and of the rest.
        self.array_bytes = self.object_bytes = 0

    @functools.cached_property
    def moment(self) -> Moment:
        return self.project.now()

    def pickle(self, value: Any, reference_to: Optional[Callable[[Any], Any]] = None) -> container.PickledValue:
        """:param reference_to: returns a tuple for a part that travels separately. `receiving.locate` reads lists.
        :raises SubmissionError: the value cannot be pickled.
        """
        try:
            return self._pickle(value, reference_to)
        except Exception as error:
            text = "{} cannot be sent to a job ({}: {}); create such an object inside the function"
            raise SubmissionError(text.format(self._what, type(error).__name__, error)) from error

    def _pickle(self, value: Any, reference_to: Optional[Callable[[Any], Any]] = None) -> container.PickledValue:
        directory = self.project.directory

        def reference(part: Any) -> Any:
            if type(part) is str and part.startswith(directory) and self.project.relative(part) is not None:
                if self.examined and not self.moment.literal(self.examined):
                    self.in_globals[id(part)] = part
                return [part[len(directory) :].replace(os.sep, "/"), id(part) in self.in_globals]
            return reference_to and reference_to(part)

        outer, _current.shipment = getattr(_current, "shipment", None), self
        try:
            if reference_to is None:
                # A pickler that asks about each part is many times slower.
                pickled = container.PickledValue(_CallPickler, value, None)
                if directory.encode("utf-8", "surrogatepass") not in pickled.data:
                    return pickled
            return container.PickledValue(_CallPickler, value, reference)
        finally:
            _current.shipment = outer

    def name_in_job(self, value: Any) -> Optional[Slot]:
        """The name by which a job has this very definition after its set-up."""
        slot = pickler.name_of(value)
        if slot is None or not (self.project.has(slot[0]) or self._modules):
            return slot
        head = slot[0], slot[1].partition(".")[0]
        if not self.moment.stored.isdisjoint([head, (slot[0], value.__qualname__)]):
            return None
        statements = [it for it in self.moment.statements(head) if head[1] in it.binds]
        if not statements:
            return None if slot[0] == "__main__" else slot
        last, found = statements[-1], namespace(slot[0]).get(head[1])
        is_patched = last.is_definition and not last.node.decorator_list and pickler.wrapped(found) is not None
        # A job may take the other branch of an `if`.
        is_chosen = last.defines.count(head[1]) > 1 and not isinstance(found, type) and not self.moment.recipe(head)[1]
        return None if is_patched or is_chosen else slot

    def reach(self, value: Any) -> None:
        """Notes that the job can use a definition or a module."""
        if id(value) in self._reached:
            return
        self._reached[id(value)] = value
        cls = type(value)
        inner = [pickler.wrapped(value)]
        if issubclass(cls, types.ModuleType):
            is_folder = getattr(value, "__file__", None) is None and packages.of_module(value.__name__) is None
            if self.project.has(value.__name__) or is_folder:
                self._owners[value.__name__, ""] = value
        elif issubclass(cls, type) and self.project.has(value.__module__):
            self._modules.add(value.__module__)
            inner += [cls, *value.__bases__, *vars(value).values()]
            if self.name_in_job(value) and not issubclass(value, enum.Enum):
                self._owners[value.__module__, value.__qualname__ + "."] = value
        elif cls is types.FunctionType:
            inner += self._reach_function(value)
        elif cls in (classmethod, staticmethod, property, functools.cached_property, functools.partial):
            inner += [getattr(value, name, None) for name in ("__func__", "fget", "fset", "func")]
        elif not issubclass(cls, type):
            inner.append(cls)
        for part in inner:
            self.reach(part)

    def _reach_function(self, function: Any) -> List[Any]:
        held = {("__defaults__", at): it for at, it in enumerate(function.__defaults__ or ())}
        held.update((("__kwdefaults__", key), it) for key, it in (function.__kwdefaults__ or {}).items())
        for at, cell in enumerate(function.__closure__ or ()):
            held.update((("__closure__", at), it) for it in pickler.contents(cell))
        module = pickler.module_of(function)
        if module and self.project.has(module):
            self._modules.add(module)
            names, reads, writes, imports = _names_in(function.__code__)
            self._names |= names
            self._assigned.update((module, name) for name in writes)
            self._slots.update(((module, name), True) for name in reads)
            if names & {"globals", "eval", "exec"} or {"modules", "__name__"} <= names:
                self.want(*((module, name) for name in function.__globals__ if name[0] != "_"))
            for imported in imports:
                self.reach(sys.modules.get(absolute(imported, module)))
        elif module and packages.of_module(module) is None and not module.startswith(("foundations", "lab_client")):
            _console.warning_once(
                f"The module {module} is outside of the submitted directory. Jobs need it among their packages, "
                "and do not get the values of its globals."
            )
        slot = self.name_in_job(function) if self.project.has(function.__module__) else None
        if slot:
            self.want(*((slot[0], f"{slot[1]}.{name}") for name, it in vars(function).items() if not callable(it)))
            needs = {name for it in self.moment.statements((slot[0], slot[1].partition(".")[0])) for name in it.needs}
            for name in sorted(needs):
                for place in [at for at, it in held.items() if it is namespace(slot[0]).get(name, _MISSING)]:
                    self._aliases.append((slot, (slot[0], name), place))
                    self.want((slot[0], name))
            for kind in ("__defaults__", "__kwdefaults__"):
                aliases = [place for owner, _, place in self._aliases if owner == slot]
                own = [it for place, it in held.items() if place[0] == kind and place not in aliases]
                may_be_filled = slot in self.moment.called and any(type(it) in (list, dict, set) for it in own)
                if may_be_filled or (slot in self.moment.used and kind in self.moment.later_text):
                    self._patch(slot, kind, getattr(function, kind))
            # `functools.singledispatch` keeps further functions there.
            if type(vars(function).get("registry")) is types.MappingProxyType:
                if slot in self.moment.used and "register" in self.moment.later_text:
                    self._patch(
                        slot, "registry", {cls: it for cls, it in function.registry.items() if cls is not object}
                    )
                return [*held.values(), *function.registry.values()]
        return list(held.values())

    def _patch(self, slot: Slot, attribute: str, value: Any) -> None:
        try:
            self._pickle(value)
        except Exception as error:
            _console.warning_once(f"`{slot[1]}.{attribute}` cannot be pickled ({error}). Each job makes its own.")
        else:
            self._patches.append((slot, attribute, value))

    def want(self, *slots: Slot) -> None:
        """Sends these values if they can be pickled."""
        for slot in slots:
            self._slots.setdefault(slot, False)

    def state(self) -> Optional[Later]:
        """A value whose unpickling sets the globals.

        :raises SubmissionError: a global cannot be pickled, and the job cannot make it.
        """
        if not self._modules and not self._owners:
            return None
        moment = self.moment
        # Code can also be reached by a name in a configuration, or through a library.
        self.want(*sorted(it for it in moment.stored if it[0] not in ("__main__", "sys", "os")))
        self.want(*sorted(it for it in moment.changed if it[0] != "__main__" and self.project.has(it[0])))
        if self._kind == "trials" and self.project.script:
            touched = sorted(moment.stored | moment.changed)
            self.want(*(it for it in touched if moment.statements(it) and _is_setting(_value(it))))
        values: Dict[Slot, Any] = {}
        failures: Dict[Slot, Exception] = {}
        while slots := [slot for slot in self._wanted() if slot not in values]:
            values.update((slot, self._examine(slot, failures)) for slot in slots)
        for slot, error in failures.items():
            self._check_left_behind(slot, error)
        for slot in filter(self._slots.get, sorted(self.mapped)):
            remedy = "open it with mode='r', or pass it as an argument to the backend of joblib"
            raise SubmissionError(f"jobs would write to a copy of the global memmap `{slot[1]}`; {remedy}")
        self._warn_of_settings()
        sent = [
            (slot, self._with_submodules(it), self._facts(slot, it))
            for slot, it in values.items()
            if it is not _MISSING
        ]
        generators = list(filter(libraries.is_generator, self.in_globals.values()))
        code = moment.later_text + moment.set_up_text
        seeded = {} if self._kind == "trials" else libraries.seeded(code)
        self.random_states += [seeded, *map(libraries.state_of, generators)]
        state: Dict[str, Any] = {"values": sent, "aliases": self._aliases, "generators": generators}
        state["files"] = moment.files() if sent else {}
        state["left_to_job"], state["patches"] = self._left_to_job, self._patches
        state["libraries"] = libraries.settings(code), seeded, self._kind == "calls"
        return Later(receiving.restore, state)

    def _warn_of_settings(self) -> None:
        used = {it.__name__.partition(".")[0] for it in self._reached.values() if type(it) is types.ModuleType}
        for module, name in sorted(self.moment.called):
            is_used = module.partition(".")[0] in used - {"foundations"} and not self.project.has(module)
            if is_used and name not in self._names and libraries.stays_behind(name):
                text = "Jobs do not repeat the call of {}.{}. If the function needs it, call it there."
                _console.warning_once(text.format(module, name))

    def _wanted(self) -> List[Slot]:
        is_dynamic = not _DYNAMIC.isdisjoint(self._names)
        for (module, prefix), owner in list(self._owners.items()):
            for name, value in list(vars(owner).items()):
                slot = module, prefix + name
                is_method = prefix and hasattr(type(value), "__get__")
                if is_method and slot not in self.moment.stored and not self.moment.is_stored(slot):
                    continue
                if name in self._names:
                    self._slots[slot] = True
                elif slot in self.moment.stored or (name[0] != "_" and (is_dynamic or _is_setting(value))):
                    self.want(slot)
        return list(self._slots)

    def _examine(self, slot: Slot, failures: Dict[Slot, Exception]) -> Any:
        """Reaches the code in a value. Returns the value if it travels."""
        value, moment = _value(slot), self.moment
        is_special = slot[1].endswith("__") and slot not in moment.stored and slot != ("__main__", "__file__")
        is_ours = slot[1] == "SystemExit" or (slot[1] == "__file__" and self.project.script)
        if value is _MISSING or is_special or is_ours:
            return _MISSING
        self._modules.add(slot[0])
        self.reach(value)
        if value is os.environ:
            return Later(getattr, os, "environ")
        if not self._is_made_by_job(slot, value):
            self.examined = slot
            try:
                if type(value) in _LOCKS:
                    raise TypeError("a lock belongs to its process")
                pickled = self._pickle(value)
                self.object_bytes += len(pickled.data)
                self.array_bytes += pickled.bytes - len(pickled.data)
                return value
            except Exception as error:
                failures[slot] = error
            finally:
                self.examined = None
        if not pickler.is_definition(value):
            if slot[0] == "__main__" and not _is_constant(value) and not isinstance(value, types.ModuleType):
                self._left_to_job.append(slot[1])
            # The job's own object may contain functions.
            inputs = moment.inputs(slot)
            is_defined = any(it.is_definition for it in moment.statements(moment.origin(slot)))
            self.want(*(it for it in inputs if self.project.has(it[0]) and (is_defined or callable(_value(it)))))
        return _MISSING

    def _is_made_by_job(self, slot: Slot, value: Any) -> bool:
        moment = self.moment
        origin = moment.origin(slot)
        if slot in moment.stored or not (moment.statements(slot) or origin != slot) or _value(origin) is not value:
            return False
        if isinstance(value, types.ModuleType):
            imports = [it.imports.get(slot[1]) for it in moment.statements(slot)]
            return origin != slot or (value.__name__, None) in imports
        if not self.project.has(origin[0]):
            return origin not in moment.changed and (callable(value) or origin not in moment.passed)
        statements = moment.statements(origin)
        if pickler.is_definition(value) and self.name_in_job(value) == origin:
            return True
        if statements and statements[-1].is_definition:
            return bool(statements[-1].node.decorator_list) and not isinstance(value, (type, types.FunctionType))
        is_mapped = type(value).__name__ == "memmap" and value.mode == "r"
        _, asks_machine, _ = moment.recipe(slot)
        return is_mapped or (asks_machine and self._is_untouched(slot, value))

    def _is_untouched(self, slot: Slot, value: Any) -> bool:
        if self.moment.is_stored(slot):
            return False
        return _is_constant(value) or self.moment.origin(slot) not in self.moment.used

    def _check_left_behind(self, slot: Slot, error: Exception) -> None:
        """The job uses its own value instead. That is right only if the set-up or the call itself makes it."""
        moment = self.moment
        if not self._slots[slot] or slot in self._assigned:
            return
        text = f"`{slot[1]}` of {slot[0]} cannot be pickled ({type(error).__name__}: {error})"
        is_made = slot[0] != "__main__" or self.project.script
        origin, package = moment.origin(slot), packages.of_module(type(_value(slot)).__module__)
        # `update` and `add` are also what programs call on progress bars and loggers.
        if not is_made or slot in moment.stored or (origin in moment.changed and package in (None, packages.PYTHON)):
            remedy = "create it inside the function, or at the top level of a file and leave it unchanged"
            raise SubmissionError(f"{self._what} cannot be sent to a job, because {text}; {remedy}") from error
        if origin in moment.passed | moment.changed and not isinstance(_value(slot), (*_ATOMS, *_LOCKS)):
            _console.warning_once(f"{text}. Each job makes its own, without what the main block has done to it.")

    def _facts(self, slot: Slot, value: Any) -> Dict[str, Any]:
        """What the job needs to choose between this value and its own."""
        moment = self.moment
        origin = moment.origin(slot)
        if slot in moment.stored or not moment.statements(origin):
            return {}
        digest, _, variables = moment.recipe(slot)
        facts: Dict[str, Any] = {"recipe": digest}
        facts.update(("literal", it) for it in moment.literal(slot))
        if self._is_untouched(slot, value):
            # Each machine has its own home and user, but a path in the caller's home may be on a shared disk.
            facts["variables"] = {name: name in os.environ for name in variables if name not in ("HOME", "USER")}
        elif moment.is_stored(slot) or origin in moment.changed or origin in moment.passed:
            facts["is_touched"] = True
        return facts

    def _with_submodules(self, value: Any) -> Any:
        if not isinstance(value, types.ModuleType):
            return value
        found = [value.__name__]
        for parent in found:
            found += [
                f"{parent}.{it}" for it in namespace(parent) if it in self._names and f"{parent}.{it}" in sys.modules
            ]
        return Later(rebuild.imported, found[0], found)

    def _runs_set_up(self) -> bool:
        # A driver of Foundations has no main block, and does not expect to run again for the functions of its modules.
        if self._kind == "stages" and "__main__" not in self._modules:
            return self.moment.sets_attributes or any(it.is_main_block for it in self.moment.omitted)
        return bool(self._modules)

    def header(self) -> Dict[str, Any]:
        """What `script.enter` needs."""
        project, source = self.project, self.project.source("__main__")
        path = _own_path(project, tuple(path for path in sys.path if isinstance(path, str)))
        start = "" if namespace("__main__").get("__package__") else os.path.dirname(project.script or "")
        return {
            "format": 2,
            "directory": project.directory,
            "path": path,
            # What the program has put before the entry with which Python has started it.
            "inserted": [it for at, it in enumerate(path) if start in path[at + 1 :] and it not in path[at + 1 :]],
            "script": project.script,
            "package": project.script and namespace("__main__").get("__package__"),
            # A notebook has the arguments of its kernel.
            "argv": list(map(str, sys.argv)) if project.script else [],
            "runs_set_up": self._runs_set_up(),
            "checksum": source and source.checksum,
            "omitted": source and sorted((it.first, it.last) for it in self.moment.omitted),
            "submitting": source and self.moment.submitting,
        }

    def first_stream(self, calls: int) -> int:
        """Reserves a number of `libraries.stream` for each call."""
        key = hash(repr(self.random_states))
        with _streams_lock:
            _streams[key] += calls
            return _streams[key] - calls if calls else 0


_current = threading.local()


class _CallPickler(pickler.Pickler):
    def reference(self, value: Any) -> Optional[Slot]:
        shipment: Shipment = _current.shipment
        shipment.reach(value)
        slot = shipment.name_in_job(value)
        if slot is None and (here := pickler.name_of(value)):
            # The call may pickle it, which needs its name.
            shipment.want((here[0], here[1].partition(".")[0]))
        return slot

    def source_of(self, code: types.CodeType) -> Tuple[str, Optional[List[str]], bytes]:
        # Entries without a time of change have no file.
        known: Any = linecache.cache.get(code.co_filename, ())
        if len(known) == 4 and known[1] is None:
            return code.co_filename, known[2], "".join(known[2]).encode()
        path = _current.shipment.project.path_of(code.co_filename)
        return (path, None, script.read(code.co_filename)) if path else super().source_of(code)

    def captured(self, value: Any) -> Any:
        if not libraries.is_generator(value):
            return value
        _current.shipment.random_states.append(libraries.state_of(value))
        return Later(libraries.diverge, value)

    def reducer_override(self, value: Any) -> Any:
        shipment: Shipment = _current.shipment
        cls = type(value)
        if cls.__name__ == "Parameter" and shipment.examined:
            shipment.shares_parameters |= id(value) in shipment.parameters
        elif cls.__name__ == "Parameter":
            shipment.parameters[id(value)] = value
        if shipment.examined and (cls in _LOCKS or libraries.is_generator(value)):
            shipment.in_globals[id(value)] = value
        if cls in _LOCKS and id(value) in shipment.in_globals:
            return _LOCKS[cls], ()
        if issubclass(cls, types.ModuleType):
            shipment.reach(value)
        elif issubclass(cls, pathlib.Path) and shipment.project.relative(str(value)) is not None:
            return pathlib.Path, (str(value),)
        elif shipment.examined and cls.__name__ == "memmap" and value.mode in ("r+", "w+"):
            shipment.mapped.add(shipment.examined)
        return super().reducer_override(value)


def _value(slot: Slot) -> Any:
    path, _, name = slot[1].rpartition(".")
    with suppress(AttributeError, KeyError, TypeError):
        owner = rebuild.lookup(sys.modules[slot[0]], path)
        # Some modules have properties, such as `torch.backends.cudnn`.
        return vars(owner)[name] if path or type(owner) is types.ModuleType else getattr(owner, name)
    return _MISSING


def _is_constant(value: Any) -> bool:
    return isinstance(value, _ATOMS) or type(value).__name__ in ("device", "dtype")


def _is_setting(value: Any) -> bool:
    """Whether a value is small, and consists of plain types."""
    with suppress(ValueError):
        value = vars(value) if type(value).__name__.endswith("Namespace") else value
        is_plain = type(value) in (dict, list, tuple, set, *_ATOMS, bool) and sys.getsizeof(value) <= _SETTING_MAX
        return is_plain and len(marshal.dumps(value)) <= _SETTING_MAX
    return False


@functools.lru_cache(maxsize=1)
def _own_path(project: Project, entries: Tuple[str, ...]) -> List[str]:
    """The entries of `sys.path` that a job has in its directory."""
    own = [os.path.realpath(it) for it in entries if packages.of_file(os.path.join(it, "module.py"), "") is None]
    return [path for path in map(project.relative, own) if path is not None]


@functools.lru_cache(maxsize=1 << 14)
def _names_in(code: types.CodeType) -> Tuple[Set[str], List[str], List[str], List[str]]:
    """All names and words in the code, the globals that it reads and assigns, and the modules that it may import."""
    names: Set[str] = set()
    reads, writes, imports = [], [], []
    for inner in pickler.codes(code):
        texts = [it for it in inner.co_consts if isinstance(it, str)]
        names.update(inner.co_names, filter(str.isidentifier, texts))
        if "query" in inner.co_names:
            reads += re.findall(r"@(\w+)", " ".join(texts))
        if "import_module" in inner.co_names:
            imports += texts
        steps = [step for step in dis.get_instructions(inner) if step.opname != "EXTENDED_ARG"]
        for at, step in enumerate(steps):
            if step.opname in ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS"):
                reads.append(step.argval)
            elif step.opname == "STORE_GLOBAL":
                writes.append(step.argval)
            elif step.opname == "IMPORT_NAME":
                imports.append("." * steps[at - 2].argval + step.argval)
    return names, reads, writes, imports
