"""Directories that a job uploads, and that it or another job downloads again."""

from __future__ import annotations

import os

from .. import _client, _console, _context
from .._atomic_file import atomic_file, is_temporary
from .._errors import NotFoundError, TrackError
from .._json_values import quote
from . import metrics, track_file
from .artifacts import NAME_MAX

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Iterator, Optional, Tuple

    # Size in bytes, and time of the last change in nanoseconds.
    FileState = Tuple[int, int]

_TENSORBOARD_KEY = "__tensorboard__"
# Foundations has this name for the directories of `create_syncable_directory`.
_PACKAGE_NAME = "synced"


def create_syncable_directory(
    key: str, directory_path: Optional[str] = None, source_job_id: Optional[str] = None
) -> SyncableDirectory:
    """Creates a directory that can be stored with the job, and downloads the files that are already stored.

    :param key: name of the directory. A job that continues the work of another job uses the same key.
    :param directory_path: path of the directory. It is created if it does not exist. The default is a new temporary
        directory.
    :param source_job_id: id of the job whose files are downloaded. The default is this job, which may have uploaded
        files in an earlier attempt.
    :returns: the directory, with its methods ``upload()`` and ``download()``.
    :raises NotFoundError: there is no job `source_job_id`.
    :raises DaemonError: the files of another job are needed, and the daemon does not answer.

    Example::

        >>> import foundations
        >>> directory = foundations.create_syncable_directory("checkpoints", "checkpoints")
        >>> str(directory)
        'checkpoints'
        >>> directory.upload()
    """
    # After `end_job`, this starts the next job.
    track_file.current()
    directory = SyncableDirectory(key, directory_path, _context.job_id(), source_job_id, auto_download=False)
    # An explicit id of this job includes its earlier attempts, which may have run on other nodes.
    directory._includes_earlier_attempts = source_job_id is not None
    directory.download()
    return directory


def set_tensorboard_logdir(path: str) -> None:
    """Stores TensorBoard's directory with the job at the end of the process, and sets the tag ``tf``.

    :param path: the directory to which TensorBoard's writer writes.
    :raises TrackError: the tag could not be stored.

    Example::

        import foundations
        foundations.set_tensorboard_logdir("runs")
    """
    from .._process import end

    if track_file.current() is None:
        _console.warn_not_a_job()
        return
    directory = create_syncable_directory(_TENSORBOARD_KEY, path)
    end.before_end(directory.upload)
    metrics.set_tag("tf", "tf")


class SyncableDirectory:
    """A directory with the methods `upload` and `download`. ``str(directory)`` is its path.

    Both methods copy only files that are new, or whose size or time has changed. They never delete files.

    Use `create_syncable_directory` to create one. The constructor has the arguments of Foundations.

    :param key: name of the directory.
    :param directory_path: path of the directory. None creates a temporary directory.
    :param local_directory_key: id of the job to which `upload` adds files. This must be the job of this process. With
        None, `upload` only prints a warning.
    :param remote_job_id: id of the job from which `download` copies files. With None, there are only those of this job.
    :param auto_download: whether to download the files now.
    :param package_name: directories with the same key but different package names are independent.
    """

    def __init__(
        self,
        key: str,
        directory_path: Optional[str],
        local_directory_key: Optional[str],
        remote_job_id: Optional[str],
        auto_download: bool = True,
        package_name: str = _PACKAGE_NAME,
    ) -> None:
        if directory_path is None:
            from tempfile import mkdtemp

            directory_path = mkdtemp(prefix="foundations-")
        self._key = str(key)
        self._path = os.fspath(directory_path)
        self._target_job = local_directory_key
        self._source_job = remote_job_id
        self._includes_earlier_attempts = False
        self._stored_name = _stored_name(self._key, package_name)
        # Downloaded files: content and size in the other job, and the state of the local file after the download.
        self._downloaded: Dict[str, Tuple[Any, Optional[FileState]]] = {}
        os.makedirs(self._path, exist_ok=True)
        if auto_download:
            self.download()

    def __str__(self) -> str:
        return self._path

    def __fspath__(self) -> str:
        return self._path

    def __repr__(self) -> str:
        return "SyncableDirectory({!r}, {!r})".format(self._key, self._path)

    def upload(self) -> None:
        """Stores the present files of the directory with this job. Outside of a job, it only prints a warning.

        :raises TrackError: a file could not be copied, or the directory belongs to another job.
        """
        track = track_file.current()
        artifacts_dir = _context.artifacts_dir()
        if artifacts_dir is None or track is None or self._target_job is None:
            _console.warning("local_job_id required for uploading artifacts")
            return
        if not _is_this_job(self._target_job):
            text = "cannot store files with job {}; a process can store files only with its own job"
            raise TrackError(0, text.format(self._target_job))
        stored = os.path.join(artifacts_dir, self._stored_name)
        for name in _list_files(self._path):
            source, target = os.path.join(self._path, name), os.path.join(stored, name)
            if _file_state(source) != _file_state(target):
                _copy(source, target)
        os.makedirs(stored, exist_ok=True)
        track.write(track_file.encode_line('"s"', quote(self._key), quote(self._stored_name)))

    def download(self) -> None:
        """Copies the files that the source job has stored under this key until now. The job may still run.

        :raises NotFoundError: there is no such job.
        :raises DaemonError: the daemon does not answer, or no reachable node has the files.
        """
        is_own = self._source_job is None or _is_this_job(self._source_job)
        artifacts_dir = _context.artifacts_dir()
        if is_own and artifacts_dir is not None:
            self._copy_from_this_attempt(os.path.join(artifacts_dir, self._stored_name))
        # Most jobs have no earlier attempt, so they do not ask the daemon.
        if self._source_job is not None and (not is_own or self._includes_earlier_attempts):
            self._download_from(self._source_job)

    def _copy_from_this_attempt(self, stored: str) -> None:
        for name in _list_files(stored):
            source, target = os.path.join(stored, name), os.path.join(self._path, name)
            source_state, target_state = _file_state(source), _file_state(target)
            # A file that has changed since the upload stays.
            if source_state is not None and (target_state is None or source_state[1] > target_state[1]):
                _copy(source, target)

    def _download_from(self, job_id: str) -> None:
        client = _client.default()
        prefix = self._stored_name + "/"
        artifacts = client.job(job_id, current=True).get("artifacts") or []
        artifacts = [artifact for artifact in artifacts if artifact.get("filename", "").startswith(prefix)]
        if not artifacts and not _is_this_job(job_id):
            _console.warning("Job {} has no files under the key `{}`.".format(job_id, self._key))
        for artifact in artifacts:
            filename = artifact["filename"]
            name = _checked_path(filename[len(prefix) :])
            target = os.path.join(self._path, name)
            version = (artifact.get("content"), artifact.get("size"))
            if version[0] is not None and self._downloaded.get(name) == (version, _file_state(target)):
                continue
            try:
                _write(target, client.artifact(job_id, filename))
            except NotFoundError:
                _console.warning("File {} of job {} is missing: no reachable node has it.".format(filename, job_id))
                continue
            self._downloaded[name] = (version, _file_state(target))


def _copy(source: str, target: str) -> None:
    """Copies a file and its time. The next upload or download compares the times."""
    from shutil import copyfileobj

    try:
        os.makedirs(os.path.dirname(target), exist_ok=True)
        with open(source, "rb") as file:
            # Taken before the copy, so that a change during the copy causes another copy next time.
            before = os.fstat(file.fileno())
            with atomic_file(target) as copy:
                copyfileobj(file, copy, 1 << 20)
        os.utime(target, ns=(before.st_mtime_ns, before.st_mtime_ns))
    except FileNotFoundError:
        # The file has been removed since it was listed, for example by log rotation.
        return
    except OSError as error:
        raise TrackError(error.errno, "cannot copy {} to {}: {}".format(source, target, error.strerror)) from error


def _write(target: str, pieces: Iterator[bytes]) -> None:
    # The first piece comes before the directory is created, because it raises the error for a missing file.
    first = next(pieces, b"")
    os.makedirs(os.path.dirname(target), exist_ok=True)
    with atomic_file(target) as file:
        file.write(first)
        for piece in pieces:
            file.write(piece)


def _list_files(root: str) -> Iterator[str]:
    """The paths of all files below a directory, relative to it. Nothing if the directory does not exist."""
    for folder, _, names in os.walk(root):
        for name in sorted(names):
            path = os.path.join(folder, name)
            if os.path.isfile(path) and not is_temporary(name):
                yield os.path.relpath(path, root)


def _file_state(path: str) -> Optional[FileState]:
    try:
        info = os.stat(path)
    except OSError:
        return None
    return info.st_size, info.st_mtime_ns


def _checked_path(name: str) -> str:
    """The relative path of a file of another job.

    :raises TrackError: the path leads out of the directory. Such a job may be malicious.
    """
    parts = name.split("/")
    if not name or os.path.isabs(name) or any(part in ("", ".", "..") for part in parts) or "\0" in name:
        raise TrackError(0, "did not download {!r}, because this path leads out of the directory".format(name))
    return os.path.join(*parts)


def _is_this_job(job_id: str) -> bool:
    """Whether the id belongs to the job of this process. The user can have chosen a second id."""
    return job_id in (_context.job_id(), os.environ.get("FOUNDATIONS_JOB_ID"))


def _stored_name(key: str, package_name: str) -> str:
    """The name of the directory in the artifacts directory. It is the same in all jobs."""
    from urllib.parse import quote as escape

    return "{}-{}".format(escape(package_name, safe=""), escape(key, safe="")[:NAME_MAX])
