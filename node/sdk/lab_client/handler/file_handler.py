"""Lists, describes and deletes files, with the methods of both generations of ML Lab's client."""

from __future__ import annotations

import logging
import mimetypes
import os
from dataclasses import dataclass
from datetime import date, datetime
from typing import TYPE_CHECKING, Any, Callable, Iterator, Mapping

from foundations import _console
from foundations._errors import NotFoundError
from foundations._versions.assets import Version

from .. import _keys
from .._days import within_days
from .._deleting import delete_each
from .._differences import ExplainsMissing, also_named, also_ordered, field_alias, refuse

if TYPE_CHECKING:
    from ..environment import Environment

VALID_DATATYPES = list(_keys.ASSETS)


@dataclass(frozen=True)
class FileInfo(ExplainsMissing):
    """A version of a file, with the fields of ML Lab."""

    name: str
    key: str
    version: int
    size: int
    hash: str
    data_type: str
    modified_by: str
    modified_at: datetime
    metadata: dict[str, Any]
    #: Not in ML Lab: the version for ``fnode`` and `foundations`, as ``NAME@HASH``.
    reference: str

    _LACKS = ("description icon disabled external_id extension_id", "keep such facts in the metadata of the file")

    id = field_alias("key")
    display_name = field_alias("name")
    file_size = field_alias("size")
    etag = field_alias("hash")
    created_at = updated_at = field_alias("modified_at")
    created_by = updated_by = field_alias("modified_by")

    @property
    def file_extension(self) -> str:
        """The end of the name, without its dot."""
        return os.path.splitext(self.name)[1][1:]

    @property
    def content_type(self) -> str:
        """The media type that belongs to the name."""
        return mimetypes.guess_type(self.name)[0] or "application/octet-stream"


class FileHandler(ExplainsMissing):
    """The files of an `Environment`.

    ``requested_files`` and ``uploaded_files`` are the keys that were read and added with `track_event`. The functions
    in the lists ``on_file_requested`` and ``on_file_uploaded`` are called with each of them.

    :param file_client: ignored, because the node of this machine is used.
    """

    @also_named(env="environment")
    def __init__(self, environment: Environment, file_client: Any = None) -> None:
        self.env = environment
        self.log = logging.getLogger(__name__)
        self.get_file = environment.get_file
        self.requested_files: list[str] = []
        self.uploaded_files: list[str] = []
        self.on_file_requested: list[Callable[[str], Any]] = []
        self.on_file_uploaded: list[Callable[[str], Any]] = []
        # The number of the version of each path that `get_file` has returned.
        self._versions: dict[str, int] = {}
        # A handler that a program creates itself gets the same events.
        self.__dict__.update(vars(getattr(environment, "file_handler", self)))

    def upload_file(
        self,
        file_path: str,
        data_type: str,
        metadata: Mapping[str, Any] | None = None,
        file_name: str | None = None,
        track_event: bool = True,
        versioning: bool | None = True,
    ) -> str:
        """See `Environment.upload_file`. `versioning` cannot be turned off."""
        _check_versioning(versioning)
        return self.env.upload_file(file_path, data_type, metadata, file_name, track_event)

    def upload_folder(
        self,
        folder_path: str,
        data_type: str,
        metadata: Mapping[str, Any] | None = None,
        file_name: str | None = None,
        track_event: bool = True,
        versioning: bool | None = True,
    ) -> str:
        """See `Environment.upload_folder`. `versioning` cannot be turned off."""
        _check_versioning(versioning)
        return self.env.upload_folder(folder_path, data_type, metadata, file_name, track_event)

    def list_remote_files(
        self, data_type: str | None = None, prefix: str | None = "", aggregate_versions: bool = True
    ) -> list[FileInfo]:
        """The files of the project whose key or name begins with `prefix`. Warns if the filters leave out all files.

        :param aggregate_versions: whether only the newest version of each file is listed.
        """
        prefix = prefix or ""
        _keys.check_folder(prefix)
        if data_type:
            _keys.assets(data_type)
        files = list(self._files(aggregate_versions and not _keys.LABEL.search(prefix)))
        found = [
            info
            for info in files
            if (data_type or info.data_type) == info.data_type
            and (info.key.startswith(prefix) or info.key.partition("/")[2].startswith(prefix))
        ]
        if files and not found:
            text = "No {} of project {} begins with {!r}. Its keys look like {}."
            _console.warning(text.format(data_type or "file", self.env.project, prefix, files[0].key))
        return sorted(found, key=lambda info: (info.data_type, info.name))

    def get_file_info(self, key: str) -> FileInfo | None:
        """The version that a key names, or None if the project does not have it."""
        return self.get_file_metadata(self.env.project, key)

    def get_file_metadata(self, project_id: str, file_key: str, version: int | str | None = None) -> FileInfo | None:
        """The version that a key names in a project, or None. Warns if the text is not a key."""
        key = _keys.with_version(file_key, version)
        try:
            kind, name, selector = _keys.parse(key)
        except ValueError as error:
            _console.warning(str(error))
            return None
        stored = _keys.own_name(kind, project_id or self.env.project, name)
        try:
            return _info(kind, name, _keys.ASSETS[kind].version(stored + selector)) if stored else None
        except NotFoundError:
            return None

    @also_ordered("key version keep_latest_version", str, type(None))
    def delete_remote_file(
        self,
        key: str,
        keep_latest_versions: int = 0,
        version: int | str | None = None,
        keep_latest_version: bool = False,
    ) -> bool:
        """Deletes a version. A key without ``.vN`` means all versions, except for the newest `keep_latest_versions`.

        :param version: the number of a version, instead of ``.vN``. As the second argument, it must be a string.
        :param keep_latest_version: the same as ``keep_latest_versions=1``.
        :returns: True.
        :raises NotFoundError: the project has no such file.
        """
        kind, name, selector = _keys.parse(_keys.with_version(key, version))
        keep = keep_latest_versions or int(keep_latest_version)
        if keep and selector:
            raise ValueError("to keep the latest versions, write the key without a version: {}s/{}".format(kind, name))
        stored = _keys.own_name(kind, self.env.project, name)
        if stored is None:
            raise NotFoundError(404, "not_found", "project {} has no file {}".format(self.env.project, key))
        _keys.ASSETS[kind].remove(stored + selector, keep=keep)
        return True

    def delete_remote_files(self, date_from: date | None = None, date_to: date | None = None) -> None:
        """Deletes all datasets and models of the project, or those whose newest version was added on these days."""
        files = within_days(self._files(True), lambda info: info.modified_at, date_from, date_to, "files")
        delete_each(files, lambda info: _keys.ASSETS[info.data_type].remove(info.reference.partition("@")[0]))

    def download_file(self, key: str) -> str | None:
        """The same as `Environment.get_file`, but the file does not become an input of the experiment."""
        return self.env.get_file(key, track_event=False)

    def load_local_file(self, key: str) -> str | None:
        """The same as `Environment.get_file`. The node fetches only files that it does not have."""
        return self.env.get_file(key)

    def get_version_from_key(self, key: str) -> int:
        """The number of the version in a key, or of a path from `get_file`. 1 for a key without a version."""
        label = _keys.LABEL.search(key)
        return self._versions.get(key) or (int(label[2]) if label else 1)

    def remove_version_from_key(self, key: str) -> str:
        """The key without ``.vN``."""
        return str(_keys.LABEL.sub("", key))

    def _files(self, only_latest: bool) -> Iterator[FileInfo]:
        for kind, assets in _keys.ASSETS.items():
            latest = {asset.name: asset.latest for asset in assets.list(self.env.project)}
            for stored, newest in latest.items():
                name = _keys.name_in_key(self.env.project, stored, newest, latest)
                versions = [newest] if only_latest else assets.versions(_keys.full_name(self.env.project, stored))
                yield from (_info(kind, name, one) for one in versions)


def _check_versioning(versioning: bool | None) -> None:
    if versioning is not None and not versioning:
        refuse("versioning=False", "each upload is a version; remove older ones with delete_remote_file")


def _info(kind: str, name: str, version: Version) -> FileInfo:
    metadata = {key: value for key, value in version.metadata.items() if key != _keys.NAME}
    return FileInfo(
        name=name,
        key=_keys.key_of(kind, name, version),
        reference="{}@{}".format(_keys.full_name(version.project, version.name), version.hash),
        version=version.number,
        size=version.total_bytes,
        hash=version.hash,
        data_type=kind,
        modified_by=version.user,
        modified_at=version.added,
        metadata=dict(metadata, **({"experiment": version.job} if version.job else {})),
    )
