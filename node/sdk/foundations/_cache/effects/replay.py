"""Repeats the effects of a call after a cache hit."""

from __future__ import annotations

from ... import _console
from ..code import library_settings
from ..tracing import memoized_values, random_generators
from . import file_effects, object_effects, object_state, process_state, registrations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Sequence, Tuple

    from ..key import CallKey
    from ..tracing.project_paths import ProjectPaths

# The state of a random generator after the call. This kind of effect is stored in cache entries.
RANDOM = "random"


def replay(effects: Sequence[Tuple[Any, ...]], key: CallKey, project: ProjectPaths) -> bool:
    """Repeats effects. Returns False after a warning if this is not possible. Then the function must run.

    :param key: the key of the current call.
    """
    try:
        for kind, *details in effects:
            if kind in _ACTIONS:
                _ACTIONS[kind](*details)
            else:
                _ACTIONS_WITH_KEY[kind](key, project, *details)
    except Exception as error:
        _console.warning_once(
            "the changes of a cached call cannot be repeated ({}: {}), so the function runs again".format(
                type(error).__name__, error
            )
        )
        return False
    return True


def _restore_generator(key: CallKey, project: ProjectPaths, name: str, state: Any) -> None:
    if ("random", name) not in key.inputs:
        random_generators.record_seeding(name, True)
    random_generators.restore(name, state)


def _change_directory(key: CallKey, project: ProjectPaths, base: str, name: str) -> None:
    process_state.change_directory(project.absolute(base, name))


def _add_to_path(key: CallKey, project: ProjectPaths, position: int, entry: Any) -> None:
    process_state.add_to_path(position, entry if isinstance(entry, str) else project.absolute(*entry))


_ACTIONS: Dict[str, Any] = {
    object_effects.OBJECT: object_state.write,
    object_effects.NAME: setattr,
    object_effects.DELETED_NAME: object_effects.delete_name,
    object_effects.CLOSURE_VARIABLE: object_effects.set_closure_variable,
    process_state.VARIABLE: process_state.set_variable,
    process_state.SETTINGS: library_settings.write,
    registrations.REGISTRATION: registrations.register,
    memoized_values.LRU_CACHE: memoized_values.restore_lru_cache,
    memoized_values.CACHED_PROPERTY: memoized_values.restore_cached_property,
}
# These actions need the key of the call, which contains its paths.
_ACTIONS_WITH_KEY: Dict[str, Any] = {
    RANDOM: _restore_generator,
    file_effects.FILE: file_effects.write_file,
    file_effects.APPENDED: file_effects.append,
    file_effects.EMPTIED: file_effects.empty_directory,
    file_effects.ORDER: file_effects.restore_order,
    file_effects.TIME: file_effects.set_time,
    file_effects.REMOVED: file_effects.remove,
    file_effects.DIRECTORY: file_effects.create_directory,
    file_effects.LINK: file_effects.create_link,
    process_state.DIRECTORY: _change_directory,
    process_state.PATH: _add_to_path,
    registrations.HANDLERS: registrations.set_handlers,
}
