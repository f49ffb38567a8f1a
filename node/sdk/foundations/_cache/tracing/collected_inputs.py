"""Converts the records of a finished call to inputs."""

from __future__ import annotations

import os
import struct
import sys
from hashlib import sha256

from ..code import packages
from ..hashing.file_contents import content_digest
from ..storage.container import NotStorableError
from . import services, untraced
from .filters import is_system_path
from .inputs import (
    bool_digest,
    directory_name_digest,
    link_digest,
    location_digest,
    modification_time_ns,
    names_digest,
    permissions_digest,
    time_order_digest,
    user_name,
    variable_digest,
)
from .named_paths import is_within
from .trace import READS_WORKING_DIRECTORY, SET_BY_CALL

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Optional, Set, Tuple

    from ..code.code_digest import CodeDigest
    from ..storage.container import PickledValue
    from .inputs import Input
    from .project_paths import ProjectPaths
    from .trace import Trace

    # The base and the name of a file, from `ProjectPaths.relative`.
    FileName = Tuple[str, str]

# If a call has written more files to a directory that it has listed, its result is not stored.
_WRITTEN_NAMES_MAX = 100_000
# Shorter paths are often part of a text by chance.
_PATH_LENGTH_MIN = 3


class ChangedDuringCallError(Exception):
    """Another program has changed a file while the call ran. So it is unknown which content the result belongs to."""


def collect_inputs(
    trace: Trace, project: ProjectPaths, counted_paths: Set[str], counted_packages: Set[str]
) -> Dict[Input, Optional[bytes]]:
    """Returns the inputs of a finished call with their digests at the time when it read them.

    The digest is None for inputs that are the same now. The caller computes it.

    :param counted_paths: paths among the arguments whose content counts already.
    :param counted_packages: packages whose versions are part of the key already.
    :raises ChangedDuringCallError: another program has changed a file that the call has read.
    """
    inputs: Dict[Input, Optional[bytes]] = {}
    written = written_paths(trace)
    for path, (is_relative, stamp) in sorted(trace.read_files.items()):
        if not is_within(path, counted_paths):
            _add_file(inputs, path, project.relative(path, is_relative), stamp, trace)
    for path, is_relative in sorted(trace.imported_files):
        source = source_path(path)
        if os.path.exists(source) and not is_system_path(source):
            inputs[("source", *project.relative(source, is_relative))] = None
    for path, (is_relative, kind) in sorted(trace.checked_paths.items()):
        if kind != "file" and not project.relative(path, is_relative)[0] and trace.native.is_scratch(path):
            continue
        is_written = path in written or is_within(path, trace.written_files)
        if path not in trace.read_files and not is_written and not is_within(path, counted_paths):
            inputs[("exists", *project.relative(path, is_relative))] = sha256(kind.encode()).digest()
        elif kind == "nothing" and untraced.kind_of(path) == "file":
            _add_created_file(inputs, path, project.relative(path, is_relative))
    for path, (is_relative, names) in sorted(trace.listed_directories.items()):
        ignored = _names_written_in(path, trace)
        if ignored is not None and not is_within(path, counted_paths):
            inputs[("names", *project.relative(path, is_relative), *ignored)] = names_digest(names, ignored)
    for (path, mode), (is_relative, is_allowed) in sorted(trace.access_checks.items()):
        if not is_within(path, written):
            inputs[("access", *project.relative(path, is_relative), str(mode))] = bool_digest(is_allowed)
    for (path, pattern), (is_relative, names) in sorted(trace.glob_results.items()):
        ignored = _names_written_in(path, trace)
        if ignored is not None and not is_within(path, counted_paths):
            inputs[("pattern", *project.relative(path, is_relative), pattern, *ignored)] = names_digest(names, ignored)
    _add_created_files_in_listed_directories(inputs, trace, project)
    for path, (is_relative, target) in sorted(trace.read_links.items()):
        if path not in written and not is_within(path, counted_paths):
            inputs[("link", *project.relative(path, is_relative))] = link_digest(path, target)
    _add_variables(inputs, trace)
    for package in sorted(trace.packages - counted_packages - {packages.PYTHON, packages.OWN}):
        inputs["package", package] = None
    for module in sorted(trace.imported_modules):
        inputs["module", module] = None
    for module, name in sorted(trace.dynamic_code):
        inputs["module", module, name] = None
    inputs.update(dict.fromkeys(trace.direct_inputs))
    inputs.update({("origin", name): None for name in trace.searched_modules})
    return inputs


def _add_file(inputs: Any, path: str, file_name: FileName, stamp: Any, trace: Trace) -> None:
    if is_within(path, trace.written_files):
        digest_before = trace.written_files.get(path)
        if stamp is not None and digest_before is not None:
            inputs[("file", *file_name)] = sha256(digest_before).digest()
        return
    now = untraced.stamp(path)
    if now != stamp and not (path in trace.linked_files and now and stamp and now[:-1] == stamp[:-1]):
        raise ChangedDuringCallError(path)
    inputs[("file", *file_name)] = None


def _add_created_file(inputs: Any, path: str, file_name: FileName) -> None:
    """Adds a file that the call has created after it did not find it, for example a checkpoint.

    If there is another file at this path later, the call will read it. So its content counts.
    """
    digest = sha256(content_digest(path)).digest()
    inputs[("left", *file_name, digest.hex())] = digest


def _add_created_files_in_listed_directories(inputs: Any, trace: Trace, project: ProjectPaths) -> None:
    """Adds files that did not exist when the call listed their directory, and that it has created then."""
    listed = dict(trace.listed_directories)
    for (path, _), (is_relative, names) in trace.glob_results.items():
        listed.setdefault(path, (is_relative, names))
    for directory, (is_relative, names) in sorted(listed.items()):
        prefix, found = directory.rstrip(os.sep) + os.sep, set(names)
        created = [path for path in trace.created_files if path.startswith(prefix) and path[len(prefix) :] not in found]
        for path in sorted(created):
            if os.path.isfile(path):
                _add_created_file(inputs, path, project.relative(path, is_relative))


def _names_written_in(directory: str, trace: Trace) -> Optional[Tuple[str, ...]]:
    """Returns what the call has written in a directory, as relative paths. They do not count in a list of its names.

    Returns None if the directory itself does not count, because the call has created and removed it.
    """
    if is_within(directory, trace.written_files) and not os.path.isdir(directory):
        return None
    prefix = directory.rstrip(os.sep) + os.sep
    names = {path[len(prefix) :] for path in trace.written_files if path.startswith(prefix)}
    if len(names) > _WRITTEN_NAMES_MAX:
        raise NotStorableError(
            "the function lists {} and writes too many files to it. Write them to another directory.".format(directory)
        )
    return tuple(sorted(names))


def _add_variables(inputs: Any, trace: Trace) -> None:
    variables = dict(trace.variables)
    if not trace.copies_environment:
        # Otherwise, `native_reads.py` has found the variables that are used.
        variables.update(trace.copied_variables)
    for prefix in sorted(trace.variable_prefixes):
        inputs["variables", prefix] = None
    for name, value in sorted(variables.items()):
        if value != SET_BY_CALL:
            default = trace.default_of(name)
            details = (name,) if default is None else (name, default)
            inputs[("env", *details)] = variable_digest(value, default)


def source_path(path: str) -> str:
    """Returns the path of the source for a compiled Python file."""
    if path.endswith(".py"):
        return path
    from importlib.util import source_from_cache

    try:
        return source_from_cache(path)
    except ValueError:
        return path


def written_paths(trace: Trace) -> Set[str]:
    """Returns everything that the call has written, and all parent directories."""
    paths: Set[str] = set()
    for path in trace.written_files:
        while path not in paths:
            paths.add(path)
            path = os.path.dirname(path)
    return paths


def collect_inputs_in_result(
    pickled: PickledValue, trace: Trace, project: ProjectPaths, code_digest: CodeDigest
) -> Dict[Input, bytes]:
    """Returns inputs that count only because the result contains them: paths, the user, and times of files.

    :param code_digest: the code of the function. It may also use times and permissions for decisions.
    """
    inputs: Dict[Input, bytes] = {}
    _add_file_state(inputs, pickled, trace, project, code_digest)
    for directory in pickled.version_directories():
        inputs["exists", "", directory] = sha256(untraced.kind_of(directory).encode()).digest()
    if any(pickled.contains(":" + port) for port in list(services.omitted_ports)):
        inputs[services.GATEWAY,] = services.current_digest((services.GATEWAY,))
    if not pickled.is_plain:
        # A pickle with code of functions always contains the path of their file.
        return inputs
    if trace.location_variables.keys() & {"USER", "LOGNAME"} and pickled.contains(user_name()):
        inputs["user",] = sha256(user_name().encode()).digest()
    for name, value in trace.location_variables.items():
        text = value
        if name == "TMPDIR" and "tempfile" in sys.modules:
            text = sys.modules["tempfile"].gettempdir()
        if text and len(text) > _PATH_LENGTH_MIN and pickled.contains(text):
            inputs["env", name] = variable_digest(value)
    home = trace.location_variables.get("HOME")
    used = (*trace.read_files, *trace.checked_paths, *trace.created_files)
    if home and any(path.startswith(home + os.sep) and _is_found_by_home(path, trace, project) for path in used):
        inputs["env", "HOME"] = variable_digest(home)
    working_directory = os.getcwd()
    locations = {path for path in (working_directory, project.source) if len(path) > _PATH_LENGTH_MIN}
    if any(pickled.contains(path) for path in locations):
        inputs["place",] = location_digest(project)
    elif READS_WORKING_DIRECTORY in trace.flags and pickled.contains(os.path.basename(working_directory)):
        inputs["directory",] = directory_name_digest()
    return inputs


def _is_found_by_home(path: str, trace: Trace, project: ProjectPaths) -> bool:
    """Libraries ask for the home to find their caches. The project usually lies in it, too."""
    return not project.relative(path, False)[0] and not trace.native.is_scratch(path)


def _add_file_state(
    inputs: Dict[Input, bytes], pickled: PickledValue, trace: Trace, project: ProjectPaths, code_digest: CodeDigest
) -> None:
    """Adds the permissions and modification times of files."""
    files = [
        (path, project.relative(path, is_relative), returns_only_time)
        for path, (is_relative, returns_only_time) in sorted(trace.timed_files.items())
        if not is_within(path, trace.written_files)
    ]
    if code_digest.reads_file_permissions:
        for path, file_name, _ in files:
            inputs[("rights", *file_name)] = permissions_digest(path)
    timed: List[Tuple[str, FileName]] = [
        (path, file_name)
        for path, file_name, returns_only_time in files
        if code_digest.reads_file_times or returns_only_time
    ]
    if len(timed) > 1:
        names = [part for _, file_name in timed for part in file_name]
        inputs[("times", *names)] = time_order_digest([path for path, _ in timed])
    for path, file_name in timed:
        time_ns = modification_time_ns(path)
        # The time as `pickle` stores it: in seconds as a float or an integer, or in nanoseconds.
        encodings = [struct.pack(">d", time_ns / 1e9), struct.pack("<i", time_ns // 10**9), struct.pack("<q", time_ns)]
        if any(encoding in pickled.data for encoding in encodings):
            inputs[("time", *file_name)] = sha256(b"%d" % time_ns).digest()
