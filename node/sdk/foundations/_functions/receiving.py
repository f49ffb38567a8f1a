"""Gives the modules of a job the values that they have in the caller."""

from __future__ import annotations

import io
import os
import pickle
import sys
import zlib

from .. import _console
from .._cache.storage import container
from .._stages import driver_script, serialization
from . import libraries, rebuild, script

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Tuple

_MISSING = object()
# Whether the values go to a program of its own, which keeps those that it has.
_only_adds = False


def loads(data: bytes, stream: int = 0, is_job: bool = True) -> Any:
    """Returns the value that `sending.dumps` or an earlier release has stored.

    :param stream: a number that differs between the jobs that get the same bytes.
    :param is_job: whether this process exists for the value, and takes on the state of the caller.
    """
    global _only_adds
    file = io.BytesIO(data)
    header = pickle.load(file)
    if "format" not in header:
        return serialization.load_earlier(header, file, is_job)
    content = memoryview(bytearray(memoryview(data)[file.tell() :]))
    if is_job:
        libraries.stream = header["stream"] + stream
        script.enter(header)
        return container.unpack(content, locate)[0][1]
    before = script.header, script.directory
    try:
        _only_adds, guest = True, script.create(header, os.getcwd(), driver_script.MODULE_NAME)
        if header["script"] and guest.__file__ != os.path.abspath(vars(sys.modules["__main__"]).get("__file__", "")):
            script.guest = sys.modules[guest.__name__] = guest
            script.set_up(guest)
        return container.unpack(content, locate)[0][1]
    finally:
        _only_adds, script.guest, (script.header, script.directory) = False, None, before


def locate(reference: List[Any]) -> str:
    """The path here for an absolute path in the caller's directory.

    A global leads into the copy, unless only the original has the file. An argument stays if this machine has the
    caller's directory, because the caller may expect a file there.
    """
    rest, is_global = reference
    original, copy = script.header["directory"] + rest, script.directory + rest
    if is_global:
        return str(original if os.path.exists(original) and not os.path.exists(copy) else copy)
    return str(original if os.path.isdir(script.header["directory"]) else copy)


def restore(state: Dict[str, Any]) -> None:
    """Takes what `Shipment.state` has found."""
    for name in script.skipped.keys() & state["left_to_job"]:
        raise script.skipped[name]
    is_edited = any(
        zlib.crc32(script.read(os.path.join(script.directory, it))) != crc for it, crc in state["files"].items()
    )
    # All modules are imported first, because in the caller their set-up came before the changes, too.
    owners = [_owner(slot, is_edited) for slot, _, _ in state["values"]]
    project, replaced = None, {}
    if is_edited:
        from .project import Moment, Project

        project = Moment(Project(script.directory))
    for owner, (slot, value, facts) in zip(owners, state["values"]):
        name = slot[1].rpartition(".")[2]
        own = _MISSING if owner is None else vars(owner).get(name, _MISSING)
        if own is not _MISSING:
            if (_is_own(facts) and name not in script.skipped) or (_only_adds and owner is not script.guest):
                continue
            if project and "recipe" in facts and project.recipe(slot)[0] != facts["recipe"]:
                value = _merge(slot, own, value, facts)
        if owner is not None and own is not value:
            setattr(owner, name, value)
            replaced[slot] = own, value
    for function, slot, place in state["aliases"]:
        if slot in replaced:
            _replace(rebuild.find(*function), place, *replaced[slot])
    if not _only_adds:
        for slot, attribute, value in state.get("patches", ()):
            _patch(slot, attribute, value, is_edited)
        for name, text in state.get("variables", script.variables_of_caller).items():
            if os.environ.get(name) != text:
                os.environ[name] = text
        for generator in state["generators"]:
            libraries.diverge(generator)
        libraries.restore(*state["libraries"])


def _patch(slot: Tuple[str, str], attribute: str, value: Any, is_edited: bool) -> None:
    if attribute == "registry":
        rebuild.register(rebuild.find(*slot), value)
    elif is_edited:
        _console.warning(f"`{slot[1]}` has the defaults of its corrected file, without the changes of the main block.")
    else:
        setattr(rebuild.find(*slot), attribute, value)


def _owner(slot: Tuple[str, str], is_edited: bool) -> Any:
    """None if corrected files lack it, or if the job lacks the packages for a module that it may never use."""
    try:
        return rebuild.lookup(script.module(slot[0]), slot[1].rpartition(".")[0])
    except (ImportError, AttributeError) as error:
        if is_edited or isinstance(error, ImportError):
            return None
        raise


def _is_own(facts: Dict[str, Any]) -> bool:
    """Whether the set-up has read the value from variables that this job has, such as ``RANK`` or those of ``env=``."""
    variables = facts.get("variables", {})
    lacks_one = any(was_set and name not in os.environ for name, was_set in variables.items())
    return not lacks_one and any(name in os.environ for name in variables)


def _merge(slot: Tuple[str, str], own: Any, sent: Any, facts: Dict[str, Any]) -> Any:
    """For a value whose code was corrected: the new value, with the changes that the caller has made to the old one."""
    if "literal" in facts:
        return _with_changes(own, facts["literal"], sent)
    if facts.get("is_touched"):
        text = "`{}` keeps the value that it had at the submission, because the main block may have changed it."
        _console.warning(text.format(slot[1]) + " Submit again to use its corrected code.")
        return sent
    return own


def _with_changes(own: Any, first: Any, sent: Any) -> Any:
    if not all(type(it) is dict for it in (own, first, sent)):
        return own if repr(first) == repr(sent) else sent
    for key in {**first, **sent}:
        own[key] = _with_changes(*(it.get(key, _MISSING) for it in (own, first, sent)))
        if own[key] is _MISSING:
            del own[key]
    return own


def _replace(function: Any, place: Tuple[str, Any], old: Any, new: Any) -> None:
    """Lets a default or a variable of a closure follow the global that it came from."""
    kind, key = place
    held = getattr(function, kind, None) or ()
    if kind == "__defaults__":
        function.__defaults__ = tuple(new if at == key and it is old else it for at, it in enumerate(held))
    elif kind == "__kwdefaults__":
        function.__kwdefaults__ = {name: new if name == key and it is old else it for name, it in dict(held).items()}
    elif key < len(held) and held[key].cell_contents is old:
        held[key].cell_contents = new
