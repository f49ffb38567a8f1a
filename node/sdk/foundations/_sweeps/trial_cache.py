"""Finds the result of an identical trial in the cache. A result is stored only if a hit can repeat all its effects."""

from __future__ import annotations

import os

from .. import _console
from .._cache.cached import Cached
from .._cache.options import CacheOptions
from .._stages.tracked_lines import ARTIFACT, TrackedLines, log_again
from .._tracking.metrics import set_tag
from . import reports

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Tuple

    from .._cache.key import CallKey
    from .._cache.tracing.trace import Trace

# Lines of the track file that a hit cannot repeat: artifacts, directories, and what MLflow clients have sent.
_UNREPEATABLE_LINES = (ARTIFACT, "s", "M", "b")
# The cache ignores these variables, but they differ between trials with the same parameters.
_IDENTITY_VARIABLES = ("FNODE_TRIAL", "FNODE_ARRAY_INDEX", "FNODE_JOB_ID", "FOUNDATIONS_JOB_ID", "FNODE_SWEEP")


def call(function: Any, args: Tuple[Any, ...], kwargs: Dict[str, Any], version: object) -> Any:
    """Calls the function of a trial, or logs what an identical call has logged.

    :param version: what else makes two trials different.
    """
    # After the loss of a node, the call depends on the checkpoint. A cached function has options of its own.
    if _has_checkpoint() or isinstance(function, Cached):
        return function(*args, **kwargs)
    cached = _CachedTrial(function, CacheOptions(version=version))
    outcome = cached.run(args, kwargs, cached.lines.read)
    if outcome.hit:
        _console.info("This trial has the result of an identical one. See: fnode cache why {}".format(outcome.key))
        set_tag("cached", outcome.key)
        log_again(outcome.track, keep_times=False)
        reports.current().continue_after(outcome.track)
    return outcome.value


class _CachedTrial(Cached):
    def __init__(self, function: Callable[..., Any], options: CacheOptions) -> None:
        super().__init__(function, options)
        self.lines = TrackedLines()
        self._directory = os.getcwd()
        self._files_before: Dict[str, Tuple[int, int]] = {}

    def _compute(self, *args: Any) -> Any:
        self._files_before = _files(self._directory)
        return super()._compute(*args)

    def _may_store(self, key: CallKey, trace: Trace) -> bool:
        if _has_checkpoint() or self.lines.read(_UNREPEATABLE_LINES):
            return False
        if not key.code_digest.strings.isdisjoint(_IDENTITY_VARIABLES):
            return False
        # The trace misses files that were opened before the call, such as a log.
        files = _files(self._directory)
        changed = {path for path, stamp in files.items() if self._files_before.get(path, stamp) != stamp}
        return changed <= trace.created_files.keys()


def _has_checkpoint() -> bool:
    return bool(os.listdir(reports.checkpoint_dir()))


def _files(directory: str) -> Dict[str, Tuple[int, int]]:
    """The size and the time of each file below a directory."""
    files = {}
    for parent, _, names in os.walk(directory):
        for path in (os.path.join(parent, name) for name in names if not name.endswith(".pyc")):
            try:
                status = os.lstat(path)
            except OSError:
                # A process of the trial has just removed it.
                continue
            files[path] = (status.st_size, status.st_mtime_ns)
    return files
