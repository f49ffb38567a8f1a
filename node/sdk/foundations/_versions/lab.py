"""The file functions of ML Lab's client. A key such as ``datasets/images.zip.v3`` is the version ``images.zip@v3``."""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import tarfile
import tempfile
import zipfile
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Dict, List, Mapping, Optional, Tuple, Union
from urllib.parse import unquote, urlsplit

from .. import _client, _console, _context
from .._atomic_file import atomic_file
from .._errors import DaemonError, NotFoundError
from .assets import Assets, Version

_ASSETS = {"dataset": Assets("dataset"), "model": Assets("model")}
_KEY = re.compile(r"(dataset|model)s/([^/]+?)(?:\.(v\d+(?:-[0-9a-f]+)?))?")
# Maximum time in seconds without data from a web server.
_DOWNLOAD_TIMEOUT_S = 60


@dataclass(frozen=True)
class FileInfo:
    """A version of a file, with the fields of ML Lab."""

    name: str
    key: str
    version: int
    size: int
    hash: str
    data_type: str
    modified_by: str
    modified_at: datetime
    metadata: Dict[str, Any]


class Environment:
    """Uploads and downloads datasets and models.

    :param project: the project of new files. The default is that of the job, then ``LAB_PROJECT``.
    :param root_folder: directory for unpacked archives and downloads. The default is ``environment`` in the working
        directory, or in the temporary directory of a submitted job, so that these files are not outputs.
    :param lab_endpoint: ignored, because the node of this machine is used. So is `lab_api_token`.
    """

    class DataType:
        """The values of ``data_type``."""

        DATASET = "dataset"
        MODEL = "model"

    def __init__(
        self,
        project: Optional[str] = None,
        root_folder: Optional[str] = None,
        lab_endpoint: Optional[str] = None,
        lab_api_token: Optional[str] = None,
    ) -> None:
        self.project = project or _context.project_name() or os.environ.get("LAB_PROJECT") or "default"
        parent = tempfile.gettempdir() if "FNODE_NODE" in os.environ else os.curdir
        self.root_folder = os.path.abspath(root_folder or os.path.join(parent, "environment"))
        self.file_handler = FileHandler(self)

    @property
    def project_folder(self) -> str:
        """The directory for the local files of the project."""
        return self._folder()

    @property
    def datasets_folder(self) -> str:
        """The directory in which datasets are unpacked."""
        return self._folder("datasets")

    @property
    def models_folder(self) -> str:
        """The directory in which models are unpacked."""
        return self._folder("models")

    @property
    def downloads_folder(self) -> str:
        """The directory for files from URLs."""
        return self._folder("downloads")

    def is_connected(self) -> bool:
        """Whether the node of this machine answers."""
        try:
            _client.default().request("GET", "/node")
        except DaemonError:
            return False
        return True

    def print_info(self, host_info: bool = False) -> None:
        """Prints the project, the root folder, and whether the node answers."""
        print("Project: {}\nRoot folder: {}\nConnected: {}".format(self.project, self.root_folder, self.is_connected()))
        if host_info:
            print("Host: {}".format(os.uname().nodename))

    def create_file_path(self, filename: str) -> str:
        """A path in the folder of the project. Its directory is created."""
        return os.path.join(self._folder(os.path.dirname(filename)), os.path.basename(filename))

    def upload_file(
        self,
        file_path: str,
        data_type: str,
        metadata: Optional[Mapping[str, Any]] = None,
        file_name: Optional[str] = None,
        track_event: bool = True,
    ) -> str:
        """Adds a file as the next version of its name. Returns the key, such as ``datasets/iris.csv.v2``.

        :param data_type: ``dataset`` or ``model``.
        :param file_name: the name in the cluster. The default is the name of the file.
        :param track_event: ignored, because lineage is always recorded.
        :raises ValueError: the type is unknown, or the name ends with a version.
        """
        assets = _assets(data_type)
        name = _allowed_name(file_name or os.path.basename(file_path))
        if re.search(r"\.v\d+$", name):
            raise ValueError("{} names a version, but versions cannot be overwritten; remove the ending".format(name))
        return _key(data_type, assets.add(name, file_path, metadata=metadata, project=self.project))

    def upload_folder(
        self,
        folder_path: str,
        data_type: str,
        metadata: Optional[Mapping[str, Any]] = None,
        file_name: Optional[str] = None,
        track_event: bool = True,
    ) -> str:
        """Adds the content of a directory as the archive ``NAME.zip``. The arguments are those of `upload_file`."""
        if not os.path.isdir(folder_path):
            raise NotADirectoryError("{} is not a directory; use upload_file for a file".format(folder_path))
        name = file_name or os.path.basename(os.path.abspath(folder_path))
        name = _allowed_name(name if name.endswith(".zip") else name + ".zip")
        with tempfile.TemporaryDirectory() as temporary:
            archive = os.path.join(temporary, name)
            _pack(folder_path, archive)
            return self.upload_file(archive, data_type, metadata)

    def get_file(
        self, key: str, force_download: bool = False, unpack: Union[bool, str] = False, track_event: bool = True
    ) -> Optional[str]:
        """The local path of a file, or None if the key does not exist. The file of a key is read-only.

        :param key: a key or a URL. Without ``.vN``, it means the newest version.
        :param force_download: download a URL again, and unpack an archive again.
        :param unpack: True or a directory: unpack a zip or tar archive, and return the directory.
        """
        if urlsplit(key).scheme in ("http", "https"):
            path, folder = self._download(key, force_download), "downloads"
            name, stamp = os.path.basename(path), "{} {}".format(key, os.stat(path).st_mtime_ns)
        else:
            info = self.file_handler.get_file_info(key)
            if info is None:
                _console.warning("File {} does not exist.".format(key))
                return None
            path = str(_ASSETS[info.data_type].get("{}@{}".format(info.name, info.hash)))
            name, stamp, folder = info.name, info.hash, info.data_type + "s"
        if not unpack or os.path.isdir(path):
            return path
        if not tarfile.is_tarfile(path) and not zipfile.is_zipfile(path):
            _console.warning("{} is neither a zip nor a tar archive, so it is not unpacked.".format(key))
            return path
        default = name.lstrip(".").split(".")[0] or "archive"
        target = os.path.join(self._folder(folder), default) if unpack is True else os.path.abspath(str(unpack))
        self._unpack_once(path, target, stamp, force_download)
        return target

    def _folder(self, *parts: str) -> str:
        path = os.path.normpath(os.path.join(self.root_folder, self.project, *parts))
        os.makedirs(path, exist_ok=True)
        return path

    def _download(self, url: str, force: bool) -> str:
        from urllib.request import urlopen

        name = _allowed_name(unquote(os.path.basename(urlsplit(url).path))).lstrip(".") or "download"
        path = os.path.join(self._folder("downloads", "." + _digest(url)), name)
        if force or not os.path.exists(path):
            with urlopen(url, timeout=_DOWNLOAD_TIMEOUT_S) as response, atomic_file(path) as file:
                shutil.copyfileobj(response, file, 1 << 20)
                if response.length:
                    raise ConnectionError("the download of {} is incomplete; try again".format(url))
        return path

    def _unpack_once(self, archive: str, target: str, stamp: str, force: bool) -> None:
        """An empty file records what a directory contains. It is written last, so an interrupted call is repeated."""
        records = os.path.join(self._folder(".unpacked"), _digest(target))
        record = os.path.join(records, _digest(stamp))
        if not force and os.path.isdir(target) and os.path.exists(record):
            return
        shutil.rmtree(records, ignore_errors=True)
        # Files of the earlier version must vanish, but a directory of the user is never emptied.
        if os.path.realpath(target).startswith(os.path.realpath(self.project_folder) + os.sep):
            shutil.rmtree(target, ignore_errors=True)
        _unpack(archive, target)
        os.makedirs(records)
        open(record, "wb").close()


class FileHandler:
    """Lists, describes and deletes the files of an `Environment`."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self.get_file = environment.get_file
        self.upload_file = environment.upload_file
        self.upload_folder = environment.upload_folder

    def list_remote_files(
        self, data_type: Optional[str] = None, prefix: str = "", aggregate_versions: bool = True
    ) -> List[FileInfo]:
        """The files of the project whose key or name begins with `prefix`.

        :param aggregate_versions: whether only the newest version of each file is listed.
        """
        found = []
        for kind in [data_type] if data_type else _ASSETS:
            for asset in _assets(kind).list(self._environment.project):
                if asset.name.startswith(prefix or "") or _key(kind, asset.latest).startswith(prefix):
                    versions = [asset.latest] if aggregate_versions else _ASSETS[kind].versions(asset.name)
                    found.extend(_info(kind, version) for version in versions)
        return found

    def get_file_info(self, key: str) -> Optional[FileInfo]:
        """The version that a key names, or None if it does not exist."""
        try:
            kind, reference = _parse(key)
            return _info(kind, _ASSETS[kind].version(reference))
        except (ValueError, NotFoundError):
            return None

    def delete_remote_file(self, key: str, keep_latest_versions: int = 0) -> None:
        """Deletes a version. A key without ``.vN`` means all versions, except for the newest `keep_latest_versions`."""
        kind, reference = _parse(key)
        _ASSETS[kind].remove(reference, keep=keep_latest_versions)

    def load_local_file(self, key: str) -> Optional[str]:
        """The same as `Environment.get_file`. The node fetches only files that it does not have."""
        return self._environment.get_file(key)


def _assets(data_type: str) -> Assets:
    if data_type not in _ASSETS:
        raise ValueError("Invalid data type `{}`: use dataset or model".format(data_type))
    return _ASSETS[data_type]


def _allowed_name(name: str) -> str:
    return re.sub(r"[^A-Za-z0-9._-]", "_", name)


def _parse(key: str) -> Tuple[str, str]:
    """The kind and the reference of a key."""
    match = _KEY.fullmatch(key)
    if match is None:
        raise ValueError("Invalid key `{}`: write datasets/NAME or models/NAME, optionally with .vN".format(key))
    kind, name, label = match.groups()
    return kind, _allowed_name(name) + ("@" + label if label else "")


def _key(kind: str, version: Version) -> str:
    return "{}s/{}.{}".format(kind, version.name, version.label)


def _info(kind: str, version: Version) -> FileInfo:
    return FileInfo(
        name=version.name,
        key=_key(kind, version),
        version=version.number,
        size=version.total_bytes,
        hash=version.hash,
        data_type=kind,
        modified_by=version.user,
        modified_at=version.added,
        metadata=dict(version.metadata, **({"experiment": version.job} if version.job else {})),
    )


def _digest(text: str) -> str:
    return hashlib.sha256(os.fsencode(text)).hexdigest()[:16]


def _pack(folder: str, archive: str) -> None:
    """The archive has a fixed order and no times, so that equal directories are the same version."""
    with zipfile.ZipFile(archive, "w") as packed:
        for directory, subdirectories, names in os.walk(folder):
            subdirectories.sort()
            for name in sorted(names + subdirectories):
                path = os.path.join(directory, name)
                entry = zipfile.ZipInfo.from_file(path, os.path.relpath(path, folder), strict_timestamps=False)
                entry.date_time = (1980, 1, 1, 0, 0, 0)
                if entry.is_dir():
                    packed.writestr(entry, b"")
                    continue
                with open(path, "rb") as source, packed.open(entry, "w") as member:
                    shutil.copyfileobj(source, member, 1 << 20)


def _unpack(archive: str, target: str) -> None:
    os.makedirs(target, exist_ok=True)
    # A tar archive that ends with a zip file also looks like a zip archive.
    if not tarfile.is_tarfile(archive):
        with zipfile.ZipFile(archive) as zipped:
            # This removes `..` and leading slashes from paths, and creates no links.
            zipped.extractall(target)
        return
    with tarfile.open(archive) as packed:
        if hasattr(tarfile, "data_filter"):
            packed.extractall(target, filter="data")
            return
        for member in packed:
            if not (member.isfile() or member.isdir()) or os.path.isabs(member.name) or ".." in member.name.split("/"):
                raise tarfile.TarError("{} contains {}, which is not safe to unpack".format(archive, member.name))
            packed.extract(member, target, set_attrs=False)
