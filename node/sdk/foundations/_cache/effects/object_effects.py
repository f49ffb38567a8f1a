"""Finds the arguments and globals that a call has changed, so that a cache hit can change them in the same way."""

from __future__ import annotations

import copy
import types

from ..code.code_digest import digest_code
from ..hashing.type_traits import is_mutable, is_tensor
from ..hashing.watcher import MISSING, cell_value
from ..storage.container import NotStorableError, to_pickle
from . import object_state
from .object_references import ObjectIndex

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, List, Optional, Tuple

    from ..code.code_digest import CodeDigest
    from ..key import CallKey, KeyBuilder
    from ..storage.container import ReferenceTo
    from .namespaces import Namespaces

    Effect = Tuple[Any, ...]

# Kinds of effects. They are stored in cache entries.
OBJECT, NAME, DELETED_NAME, CLOSURE_VARIABLE = "object", "name", "no name", "variable of a function"
# If a call changes more bytes of its arguments, its result is not stored. Larger globals are not stored, so the next
# call after a hit computes them again.
_STORED_BYTES_MAX = 64 << 20
_NOT_REPEATABLE = "the function changes an argument of type {}, which the cache cannot repeat"


def argument_effects(key: CallKey, key_builder: KeyBuilder) -> List[Effect]:
    """Returns the objects in the arguments that the call has changed, with their new content.

    :raises NotStorableError: the new content cannot be stored, or the objects cannot be changed in place.
    """
    call_objects = key.objects()
    effects: Dict[int, Effect] = {}
    for name, value, digest_before, number in key.mutable_arguments:
        after: Optional[ObjectIndex] = None
        try:
            digest, traversal = key_builder.traverse_again(key, name, value)
            if digest == digest_before:
                continue
            after = ObjectIndex(traversal)
        except Exception:
            # The argument has no content any more. For example, it is a file that the call has closed.
            pass
        changed = _changed_objects(
            call_objects.arguments[number], after, lambda value: key_builder.traverse_again(key, "", value)[0]
        )
        for changed_object in changed:
            if id(changed_object) not in effects:
                try:
                    effects[id(changed_object)] = (OBJECT, changed_object, *object_state.read(changed_object))
                except object_state.UnreadableStateError as error:
                    raise NotStorableError(_NOT_REPEATABLE.format(error)) from None
                except Exception as error:
                    raise _not_storable_argument(error) from None
        if not changed:
            raise NotStorableError(_NOT_REPEATABLE.format(type(value).__qualname__))
    result = list(effects.values())
    if result:
        gradients = [it.grad for _, it, *_ in result if is_tensor(type(it)) and it.grad is not None]
        try:
            limit = _STORED_BYTES_MAX + sum(it.numel() * it.element_size() for it in gradients)
            to_pickle(result, call_objects.reference_to, limit)
        except NotStorableError as error:
            raise _not_storable_argument(error) from None
    return result


def _not_storable_argument(error: Exception) -> NotStorableError:
    return NotStorableError("the function changes an argument, and the new content cannot be stored ({})".format(error))


def _changed_objects(
    before: ObjectIndex, after: Optional[ObjectIndex], compute_digest: Callable[[Any], bytes]
) -> List[Any]:
    """Returns the objects that have another digest than before.

    :param compute_digest: for objects that are not part of the argument any more. Something else may still refer to
        them.
    :raises NotStorableError: the call has changed the added attributes of an array or a table.
    """
    changed = []
    for value in before:
        if not is_mutable(type(value)):
            continue
        digest = None if after is None else after.digest_of(value)
        if after is not None and digest is not None:
            if before.added_attributes.get(id(value)) != after.added_attributes.get(id(value)):
                raise NotStorableError(
                    "the function sets an attribute of a {}, which the cache cannot repeat. Return the value "
                    "instead.".format(type(value).__name__)
                )
        elif after is not None:
            try:
                digest = compute_digest(value)
            except Exception:
                digest = None
        if digest != before.digest_of(value):
            changed.append(value)
    return changed


def global_effects(key: CallKey, key_builder: KeyBuilder, namespaces: Namespaces) -> List[Effect]:
    """Returns the changes of globals, classes and functions of the project, and of the objects in them.

    Some new values cannot be stored, for example a connection. They are left out if the call has read the name before
    it set it. Then the next call after a cache hit does the same and sets the name again.

    :raises NotStorableError: the call has set such a value without reading the name first.
    """
    call_objects = key.objects()
    effects: List[Effect] = []
    for owner, name, value in namespaces.changes():
        effect = (DELETED_NAME, owner, name) if value is MISSING else (NAME, owner, name, value)
        try:
            to_pickle(effect, call_objects.reference_to, _STORED_BYTES_MAX)
        except NotStorableError as error:
            if any(_has_read(code_digest, owner, name) for code_digest in key.code_digests):
                continue
            owner_name = getattr(owner, "__qualname__", getattr(owner, "__name__", type(owner).__name__))
            raise NotStorableError(
                "the function sets `{}.{}`, which cannot be stored: {}".format(owner_name, name, error)
            ) from None
        effects.append(effect)
    for code_digest in key.code_digests:
        if not code_digest.watcher.is_unchanged():
            changes = _changes_in_globals(code_digest, _digest_again(code_digest, key, key_builder), namespaces)
            effects += [effect for effect in changes if _is_storable(effect, call_objects.reference_to)]
    return effects


def _has_read(code_digest: CodeDigest, owner: Any, name: str) -> bool:
    if isinstance(owner, types.ModuleType):
        return code_digest.watcher.has_read(vars(owner), name)
    return code_digest.objects.digest_of(owner) is not None


def _digest_again(code_digest: CodeDigest, key: CallKey, key_builder: KeyBuilder) -> Optional[CodeDigest]:
    try:
        if code_digest is key.code_digest:
            return key_builder.code_digest()
        return digest_code(code_digest.code, code_digest.metadata)
    except Exception:
        # A global has no content now. The next call warns about it.
        return None


def _changes_in_globals(before: CodeDigest, after: Optional[CodeDigest], namespaces: Namespaces) -> List[Effect]:
    """Returns the changed objects in globals, and the changed variables of enclosing functions."""
    effects: List[Effect] = []
    for value in _changed_objects(before.objects, None if after is None else after.objects, lambda value: b""):
        try:
            effects.append((OBJECT, value, *object_state.read(value)))
        except Exception:
            # The object cannot be changed in place. An `itertools.count` of floats is an example. The names get a copy
            # of it instead.
            effects += [
                (NAME, owner, name, copied) for copied in _copy(value) for owner, name in namespaces.names_of(value)
            ]
    cells = {id(cell): cell_value(cell) for cell in before.watcher.changed_cells()}
    for function in [before.code, *before.objects] if cells else ():
        closure = (isinstance(function, types.FunctionType) and function.__closure__) or ()
        for position, cell in enumerate(closure):
            if id(cell) in cells:
                effects.append((CLOSURE_VARIABLE, function, position, cells[id(cell)]))
    return effects


def _copy(value: Any) -> List[Any]:
    """Returns a list with a copy of an object. It is empty if the object cannot be copied.

    The pickle contains the copy itself. It would contain only a reference to the original.
    """
    try:
        return [copy.copy(value)]
    except Exception:
        return []


def _is_storable(effect: Effect, reference_to: ReferenceTo) -> bool:
    """Returns False for an object that the next call creates again, for example a lock or a very large table.

    :raises NotStorableError: the effect has a function or changes an array, and cannot be stored. Nothing repeats it.
    """
    try:
        to_pickle(effect, reference_to, _STORED_BYTES_MAX)
    except NotStorableError as error:
        is_array = is_tensor(type(effect[1])) or type(effect[1]).__name__ in ("ndarray", "DataFrame")
        if error.is_caused_by_code or is_array:
            raise NotStorableError(
                "the function changes a global, and the new content cannot be stored ({})".format(error)
            ) from None
        return False
    return True


def delete_name(owner: Any, name: str) -> None:
    """Deletes a global or an attribute, if it exists."""
    if hasattr(owner, name):
        delattr(owner, name)


def set_closure_variable(function: Any, position: int, value: Any) -> None:
    """Sets a variable of an enclosing function."""
    function.__closure__[position].cell_contents = value
