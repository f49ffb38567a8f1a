"""Says once what a script gives to W&B and the job does not keep. Without an account, it is kept nowhere."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Callable

from .. import _console

# The attributes of W&B's media that are not in their files.
_DETAILS = {"_caption": "captions", "_masks": "masks", "_boxes": "boxes"}
_PLACES = ("project", "entity")


def note_init(arguments: Mapping[str, Any], is_first: bool) -> None:
    """Notes a call of ``wandb.init`` without an account."""
    if is_first:
        ignored = " and ".join(f"{name}=" for name in _PLACES if arguments.get(name))
        more = f" The job stays in its own project, whatever {ignored} may say." if ignored else ""
        _console.info("W&B has no account here, so only the job gets its values." + more)
    if arguments.get("fork_from"):
        _console.warning_once("wandb.init(fork_from=...) does not get the config, step or summary of the other run.")


def note_values(data: Mapping[str, Any]) -> None:
    """Notes the values of ``run.log`` or of a table's row."""
    for value in data.values():
        if isinstance(value, Mapping):
            note_values(value)
        else:
            _note_media(value[0] if isinstance(value, (list, tuple)) and value else value)


def _note_media(value: Any) -> None:
    if not type(value).__module__.startswith("wandb"):
        return
    kind, table = f"wandb.{type(value).__name__}", getattr(value, "table", value)
    details = " and ".join(title for name, title in _DETAILS.items() if getattr(value, name, None))
    if hasattr(table, "columns") and hasattr(table, "data"):
        for row in table.data[:1]:
            note_values(dict(zip(table.columns, row)))
    elif not getattr(value, "_path", None):
        _console.warning_once(f"The job does not keep values of {kind}; log numbers, images or tables instead.")
    elif details:
        _console.warning_once(
            f"The job keeps the file of a {kind} without its {details}; log them as values of their own."
        )


def watch(original: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    """Replaces ``run.watch``."""
    _console.warning_once("The job does not keep the gradients and weights of wandb.watch; log their norms instead.")
    return original(*args, **kwargs)
