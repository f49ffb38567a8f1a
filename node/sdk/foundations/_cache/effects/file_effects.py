"""Finds the files, directories and links that a call has created, changed or removed, and creates them again."""

from __future__ import annotations

import os
import pickle

from .. import explanations
from ..hashing.file_contents import content_digest
from ..storage import entry_files
from ..storage.container import NotStorableError
from ..tracing import untraced
from ..tracing.named_paths import is_within
from ..tracing.pause import pause_tracing
from ..tracing.trace import active_traces

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Iterator, List, Sequence, Tuple

    from ..key import CallKey
    from ..tracing.inputs import Input
    from ..tracing.project_paths import ProjectPaths
    from ..tracing.trace import Trace

    Effect = Tuple[Any, ...]
    # A list with the buffer that all files share, and the start and the end of one file in it.
    Content = Tuple[List[Any], int, int]

# Kinds of effects. They are stored in cache entries.
FILE, ORDER, TIME, DIRECTORY, LINK, REMOVED = (
    "file",
    "order of files",
    "time of file",
    "folder",
    "link",
    "no file",
)
APPENDED, EMPTIED = "end of file", "emptied folder"
# Minimum difference between the times of two files that were written one after the other.
_TIME_STEP_NS = 1_000_000
_EXECUTE_PERMISSIONS = 0o111


class FileChanges:
    """What a finished call has done to files. The methods raise `NotStorableError` if a hit could not repeat it.

    :param project: names files relative to the arguments of the call.
    :param is_in_result: returns whether the result contains a text.
    """

    def __init__(self, trace: Trace, project: ProjectPaths, is_in_result: Callable[[str], bool]) -> None:
        self._trace, self._project, self._is_in_result = trace, project, is_in_result

    def _named(self, paths: Dict[str, bool], is_wanted: Callable[[str], bool]) -> Iterator[Tuple[str, Input]]:
        """Yields paths with their names on all machines. The caches and temporary files of libraries are left out."""
        native = self._trace.native
        for path in filter(is_wanted, sorted(paths)):
            name = self._project.relative(path, paths[path])
            if name[0] or self._is_returned(path):
                yield path, name
            elif native.is_scratch(path):
                continue
            elif is_within(path, native.names.paths) or path.startswith(tuple(native.names.paths)):
                yield path, name
            elif os.path.isfile(path):
                raise NotStorableError(f"it writes {path} outside of the project. Pass this path as an argument.")

    def _is_returned(self, path: str) -> bool:
        return path in self._trace.written_files and (
            self._is_in_result(path) or self._is_returned(os.path.dirname(path))
        )

    def effects(self, bytes_max: int) -> List[Effect]:
        """Returns the effects in the order in which a hit repeats them."""
        trace = self._trace
        effects: List[Effect] = []
        # If the parent was removed too, there is an effect for the parent.
        removed = trace.removed_paths
        for path, name in self._named(removed, lambda path: not is_within(os.path.dirname(path), removed)):
            if not os.path.lexists(path):
                effects.append((REMOVED, name))
            elif os.path.isdir(path) and not os.path.islink(path):
                kept = untraced.tree(path)[1:]
                # Otherwise, the attempt to remove the directory has failed.
                if path in trace.created_directories_and_links:
                    effects.append((EMPTIED, name, [inner[len(path) :] for inner in kept]))
        for path, name in self._named(trace.created_directories_and_links, os.path.lexists):
            target = untraced.link_target(path)
            if target:
                effects.append((LINK, name, self._project.relative(target, False) if os.path.isabs(target) else target))
            elif os.path.isdir(path):
                effects.append((DIRECTORY, name))
        effects += self._contents(bytes_max)
        dated = self._named(trace.dated_files, os.path.exists)
        return effects + [(TIME, name, os.stat(path).st_mtime_ns) for path, name in dated]

    def _contents(self, bytes_max: int) -> List[Effect]:
        trace = self._trace
        # The call has read these files before it changed them. So their new content depends only on the key.
        read = {path: trace.read_files[path] for path in trace.written_files if path in trace.read_files}
        paths = {path: is_relative for path, (is_relative, stamp) in read.items() if stamp != untraced.stamp(path)}
        paths.update({path: read[path][0] for path in trace.appended_files if path in read}, **trace.created_files)
        links = trace.created_directories_and_links
        files = list(self._named(paths, lambda path: os.path.isfile(path) and path not in links))
        files.sort(key=lambda file: os.stat(file[0]).st_mtime_ns)
        ends = list(self._ends(paths))
        contents = _read_files([*((path, 0) for path, _ in files), *(end for end, _ in ends)], bytes_max)
        effects: List[Effect] = [(APPENDED, name, end) for (_, name), end in zip(ends, contents[len(files) :])]
        for (path, name), content in zip(files, contents):
            effects.append((FILE, name, content_digest(path), content, os.stat(path).st_mode & _EXECUTE_PERMISSIONS))
        return effects + [(ORDER, [name for _, name in files])] * (len(files) > 1)

    def _ends(self, whole_files: Dict[str, bool]) -> Iterator[Tuple[Tuple[str, int], Input]]:
        for path, (is_relative, size) in sorted(self._trace.appended_files.items()):
            if path in whole_files or not os.path.isfile(path) or path == untraced.variable("FNODE_TRACK"):
                continue
            name = self._project.relative(path, is_relative)
            if name[0] and self._trace.native.has_company:
                raise NotStorableError(
                    f"other calls may have added to {path} at the same time. Give each its own file."
                )
            if name[0]:
                yield (path, size), name
            elif not self._trace.native.is_scratch(path):
                explanations.on_outer_log(path)

    def free_paths(self, removes_trees: bool) -> List[Input]:
        """Returns the outputs, with their digests, that a hit must not replace.

        The call has found nothing there. It might have extended, kept or removed what it found.
        """
        trace = self._trace
        paths = dict(trace.new_paths)
        for path, is_relative in trace.created_directories_and_links.items() if removes_trees else ():
            if path in trace.checked_paths and path not in trace.removed_paths:
                paths[path] = is_relative
        covered = {*paths, *trace.removed_paths}
        outer = self._named(paths, lambda path: not is_within(os.path.dirname(path), covered) and os.path.exists(path))
        return [(*name, content_digest(path).hex()) for path, name in outer if path not in trace.removed_paths]


def _read_files(files: List[Tuple[str, int]], bytes_max: int) -> List[Content]:
    """Returns the contents of files from an offset. They are mapped from one temporary file, and need no memory."""
    from mmap import ACCESS_READ, mmap
    from shutil import copyfileobj
    from tempfile import TemporaryFile

    total = sum(os.path.getsize(path) - offset for path, offset in files)
    if total > bytes_max:
        raise NotStorableError(f"its files have {total} bytes, and the limit is {bytes_max} bytes. Raise max_bytes.")
    if not files:
        return []
    ends = [0]
    with TemporaryFile(dir=entry_files.directory()) as copy:
        for path, offset in files:
            with open(path, "rb") as file:
                file.seek(offset)
                copyfileobj(file, copy)
            ends.append(copy.tell())
        copy.flush()
        shared = [pickle.PickleBuffer(mmap(copy.fileno(), 0, access=ACCESS_READ) if ends[-1] else b"")]
    return [(shared, start, end) for start, end in zip(ends, ends[1:])]


def _bytes_of(content: Content) -> memoryview:
    (buffer,), start, end = content
    return memoryview(buffer)[start:end]


def are_free(key: CallKey, project: ProjectPaths, paths: Sequence[Sequence[str]]) -> bool:
    """Returns whether the paths from `FileChanges.free_paths` are missing, or have the content that a hit writes."""
    free = b"nothing".hex()
    return all(content_digest(local_path(name, project, key)).hex() in (free, name[2]) for name in paths)


def local_path(name: Sequence[str], project: ProjectPaths, key: CallKey) -> str:
    """Returns the path on this machine for a name from `ProjectPaths.relative`."""
    path = project.absolute(name[0], name[1], key.paths)
    # A call around this one must record the path in the same way.
    return os.path.join(os.curdir, name[1]) if name[0] == "working directory" else path


def append(key: CallKey, project: ProjectPaths, name: Input, content: Any) -> None:
    """Adds to the end of a file."""
    path = local_path(name, project, key)
    _create_parent(path)
    with open(path, "ab") as file:
        file.write(_bytes_of(content))


def _create_parent(path: str) -> None:
    if untraced.kind_of(os.path.dirname(path)) == "nothing":
        os.makedirs(os.path.dirname(path), exist_ok=True)


def empty_directory(key: CallKey, project: ProjectPaths, name: Input, kept: List[str]) -> None:
    """Removes everything from a directory that the call does not write again."""
    if active_traces():
        return remove(key, project, name)
    root, names = local_path(name, project, key), set(kept)
    for path in reversed(untraced.tree(root)[1:]):
        if path[len(root) :] not in names:
            remove(key, project, ("", path))


def write_file(key: CallKey, project: ProjectPaths, name: Input, digest: bytes, content: Any, permissions: int) -> None:
    """Writes a file, unless it already has this content."""
    path = local_path(name, project, key)
    # A call around this one must see the write.
    if not active_traces() and content_digest(path) == digest:
        return
    with pause_tracing():
        path = os.path.realpath(path) if os.path.islink(path) else path
    _create_parent(path)
    temporary = "{}.{}".format(path, os.urandom(8).hex())
    try:
        with open(temporary, "wb") as file:
            file.write(_bytes_of(content))
        if permissions:
            os.chmod(temporary, os.stat(temporary).st_mode & 0o666 | permissions)
        os.replace(temporary, path)
    except BaseException:
        remove(key, project, ("", temporary))
        raise


def restore_order(key: CallKey, project: ProjectPaths, names: List[Input]) -> None:
    """Changes the modification times of files, so that they show the order in which the call has written the files."""
    paths = [local_path(name, project, key) for name in names]
    times = [os.stat(path).st_mtime_ns for path in paths]
    if any(after <= before for before, after in zip(times, times[1:])):
        latest = max(times)
        for position, path in enumerate(reversed(paths)):
            os.utime(path, ns=(latest, latest - position * _TIME_STEP_NS))


def set_time(key: CallKey, project: ProjectPaths, name: Input, time_ns: int) -> None:
    """Sets the modification time of a file."""
    os.utime(local_path(name, project, key), ns=(time_ns, time_ns))


def remove(key: CallKey, project: ProjectPaths, name: Input) -> None:
    """Removes a file, a link or a whole directory, if it exists."""
    from shutil import rmtree

    path = local_path(name, project, key)
    if os.path.isdir(path) and not os.path.islink(path):
        rmtree(path)
    elif os.path.lexists(path):
        os.remove(path)


def create_directory(key: CallKey, project: ProjectPaths, name: Input) -> None:
    """Creates a directory, if it does not exist."""
    os.makedirs(local_path(name, project, key), exist_ok=True)


def create_link(key: CallKey, project: ProjectPaths, name: Input, target: Any) -> None:
    """Creates a symbolic link, unless it already has this target."""
    path = local_path(name, project, key)
    local_target = target if isinstance(target, str) else project.absolute(*target)
    if untraced.link_target(path) != local_target:
        remove(key, project, name)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        os.symlink(local_target, path)
