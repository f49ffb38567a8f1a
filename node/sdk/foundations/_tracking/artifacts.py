"""Artifacts: files that a job stores under a name."""

from __future__ import annotations

import os

from .. import _console, _context
from .._atomic_file import atomic_file, remove_file
from .._errors import TrackError
from .._json_values import quote
from .._system import OPEN_FLAGS
from . import track_file

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Dict, Optional, Tuple

# Maximum length of a file name in bytes. File systems allow 255, and a number may be added.
NAME_MAX = 200
# Maximum length of a name in an error message.
_SHOWN_MAX = 30

# Artifacts of this process: the key and the name of the copy.
_artifacts: Dict[str, str] = {}


def save_artifact(filepath: str, key: Optional[str] = None) -> None:
    """Stores a copy of a file with the job. Outside of a job, the function only prints a warning.

    :param filepath: path of the file. Later changes of the file do not change the copy.
    :param key: name of the artifact. The default is the name of the file. If the job already has an artifact with this
        key, the function replaces it and prints a warning.
    :raises FileNotFoundError, IsADirectoryError, PermissionError: the file cannot be read.
    :raises TrackError: the copy could not be stored, for example because the disk is full.

    Example::

        >>> import foundations
        >>> with open("model.txt", "w") as file:
        ...     _ = file.write("weights")
        >>> foundations.save_artifact("model.txt", key="model")
    """
    track = track_file.current()
    folder = _context.artifacts_dir()
    if folder is None or track is None:
        _console.warning("Cannot save artifact outside of job.")
        return
    filepath = os.fspath(filepath)
    if os.path.isdir(filepath):
        text = "{} is a directory; use create_syncable_directory, or pack it into a file"
        raise IsADirectoryError(text.format(filepath))
    basename = os.path.basename(filepath)
    key = basename if key is None else str(key)
    if "FNODE_NODES" in os.environ and os.environ.get("NODE_RANK", "0") != "0":
        text = 'The job has only the artifacts of its first node; write "{}" into its directory to keep it as an output.'
        _console.warning(text.format(key))
    previous = _artifacts.get(key)
    if previous is not None:
        _console.warning('Artifact "{}" already exists - overwriting.'.format(key))
    filename = _copy(filepath, folder, basename, previous)
    line = track_file.encode_line('"a"', quote(key), quote(filename), _media_type(basename))
    track_file.check_length(line, "the name of artifact `{}`".format(key[:_SHOWN_MAX]), "use a shorter name")
    track.write(line)
    _artifacts[key] = filename
    if previous not in (None, filename):
        # The artifact now refers to the new copy.
        remove_file(os.path.join(folder, str(previous)))


@_context.call_between_jobs
def _forget_artifacts() -> None:
    """Forgets the artifacts of the job, because this process begins another one."""
    _artifacts.clear()


def _copy(filepath: str, folder: str, basename: str, previous: Optional[str]) -> str:
    """Copies a file to the artifacts directory and returns the name of the copy.

    Artifacts with different keys can have the same file name. Their copies get a number.
    """
    from shutil import copyfileobj

    with open(filepath, "rb") as source:
        try:
            os.makedirs(folder, exist_ok=True)
            if previous is not None and _is_copy_of(previous, basename):
                with atomic_file(os.path.join(folder, previous)) as target:
                    copyfileobj(source, target, 1 << 20)
                return previous
            name, descriptor = _create(folder, _shorten(basename))
            with os.fdopen(descriptor, "wb") as target:
                copyfileobj(source, target, 1 << 20)
            return name
        except OSError as error:
            text = "cannot store a copy of {}: {}".format(filepath, error.strerror)
            raise TrackError(error.errno, text) from error


def _create(folder: str, basename: str) -> Tuple[str, int]:
    """Creates a new file. Returns its name and an open descriptor."""
    stem, ending = os.path.splitext(basename)
    number = 1
    while True:
        name = basename if number == 1 else "{}-{}{}".format(stem, number, ending)
        try:
            return name, os.open(os.path.join(folder, name), os.O_WRONLY | os.O_CREAT | os.O_EXCL | OPEN_FLAGS, 0o600)
        except FileExistsError:
            number += 1


def _is_copy_of(name: str, basename: str) -> bool:
    """Whether `_create` can have chosen `name` for a file with this basename."""
    stem, ending = os.path.splitext(name)
    original_stem, original_ending = os.path.splitext(_shorten(basename))
    number = stem[len(original_stem) :]
    return ending == original_ending and stem.startswith(original_stem) and (not number or number[1:].isdigit())


def _shorten(basename: str) -> str:
    """Removes the middle of a file name that is too long."""
    if len(os.fsencode(basename)) <= NAME_MAX:
        return basename
    stem, ending = os.path.splitext(basename)
    # A character has at most four bytes.
    return stem[: NAME_MAX // 8] + "~" + ending[: NAME_MAX // 8]


def _media_type(basename: str) -> str:
    """The media type as JSON text."""
    from mimetypes import guess_type

    media_type = guess_type(basename)[0]
    return quote(media_type) if media_type else "null"
