"""ML Lab's `Environment` and its files. A key such as ``datasets/images.zip.v3`` is the version ``images.zip@v3``.

Keys belong to a project, but the cluster has each name only once. If another project has a name, it gets a prefix.
"""

from __future__ import annotations

import atexit
import hashlib
import os
import re
import shutil
import tarfile
import tempfile
import time
import zipfile
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Dict, List, Mapping, Optional, Tuple, Union
from urllib.parse import unquote, urlsplit

from foundations import __version__, _client, _console, _context, _home
from foundations._atomic_file import atomic_file
from foundations._errors import CommandError, DaemonError, NotFoundError, RefusedError
from foundations._versions.assets import Assets, Version

from . import _runs
from .handler.experiment_handler import Experiment
from .handler.job_handler import JobHandler, simplified
from .handler.service_handler import ServiceHandler

_ASSETS = {"dataset": Assets("dataset"), "model": Assets("model")}
_KEY = re.compile(r"(dataset|model)s/([^/]+?)(?:\.(v\d+(?:-[0-9a-f]+)?))?")
# Maximum length of a name in the cluster.
_NAME_MAX = 128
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
    #: Not in ML Lab: the version for ``fnode`` and `foundations`, as ``NAME@HASH``.
    reference: str


class Environment:
    """The files, experiments, jobs and services of a project.

    :param project: the default is ``LAB_PROJECT``, which every job has, and otherwise ``default``.
    :param root_folder: directory for unpacked archives, downloads and experiments. ``temp`` is removed at the end of
        the process. The default is ``DATA_ENVIRONMENT``, or ``environment`` in the working directory. In a
        submitted job, it is in the temporary directory, so that these files are not outputs.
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
        self.project = project or os.environ.get("LAB_PROJECT") or _context.project_name() or "default"
        parent = tempfile.gettempdir() if "FNODE_NODE" in os.environ else os.curdir
        root_folder = root_folder or os.environ.get("DATA_ENVIRONMENT")
        if root_folder == "temp":
            root_folder = tempfile.mkdtemp(prefix="lab-")
            atexit.register(shutil.rmtree, root_folder, ignore_errors=True)
        self.root_folder = os.path.abspath(root_folder or os.path.join(parent, "environment"))
        self.operator = _context.user_name()
        #: The experiment that was created or run last. Files that are read and uploaded become its lineage.
        self.active_exp: Optional[Experiment] = None
        self.file_handler = FileHandler(self)
        self.job_handler = JobHandler(self)
        self.service_handler = ServiceHandler(self)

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

    @property
    def experiments_folder(self) -> str:
        """The directory that contains the folder of each experiment."""
        return self._folder("experiments")

    def is_connected(self) -> bool:
        """Whether the node of this machine answers."""
        try:
            _client.default().request("GET", "/node")
        except DaemonError:
            return False
        return True

    def print_info(self, host_info: bool = False) -> None:
        """Prints the node, the project and the folders. With `host_info`, also describes this machine."""
        info = {
            "Node": _home.find().home if self.is_connected() else "not connected",
            "Client version": __version__,
            "Project": self.project,
            "Operator": self.operator,
            "Root folder": self.root_folder,
            "Project folder": os.path.join(self.root_folder, self.project),
        }
        info.update(_runs.host() if host_info else {})
        print("\n".join("{}: {}".format(*pair) for pair in info.items()))

    def create_experiment(self, name: str, **options: Any) -> Experiment:
        """A new `Experiment` in this project."""
        return Experiment(self, name, **options)

    def setup_mlflow(self) -> None:
        """Makes the MLflow client of this process log to this project.

        :raises NoDaemonError: no daemon runs on this machine.
        """
        experiment = _runs.experiment_id(self.project)
        # Jobs cannot read the data directory. The node gives them its address and a token.
        uri = os.environ.get("LAB_API_ENDPOINT") if "FNODE_ATTEMPT" in os.environ else None
        address = _home.find().addr or "127.0.0.1:4681"
        os.environ.update(MLFLOW_TRACKING_URI=uri or "http://" + address, MLFLOW_EXPERIMENT_ID=experiment)
        os.environ.pop("MLFLOW_EXPERIMENT_NAME", None)
        # Calls to the node must not go through a proxy. In a job, the node has seen to that.
        hosts, host = os.environ.get("no_proxy") or os.environ.get("NO_PROXY", ""), address.rpartition(":")[0]
        if not uri and hosts != "*" and host not in hosts.split(","):
            os.environ["no_proxy"] = "{},{}".format(hosts, host).lstrip(",")

    def cleanup(
        self,
        only_selected_project: bool = False,
        max_file_size_mb: float = 50,
        last_file_usage: float = 3,
        replace_with_info: bool = True,
    ) -> List[str]:
        """Removes large, unused files from the root folder, and returns their paths. The cluster keeps its files.

        :param max_file_size_mb: only files that are larger than this.
        :param last_file_usage: only files that were neither read nor changed for this number of days.
        :param replace_with_info: whether each file is replaced by a note, ``NAME.removed.txt``.
        """
        projects = [self.project] if only_selected_project else _projects_in(self.root_folder)
        removed = []
        for project in (os.path.join(self.root_folder, name) for name in projects):
            found = _unused_files(project, max_file_size_mb * 1e6, time.time() - last_file_usage * 86_400)
            if found:
                # Archives are unpacked again at their next use.
                shutil.rmtree(os.path.join(project, ".unpacked"), ignore_errors=True)
            for path in found:
                os.unlink(path)
                if replace_with_info:
                    with open(path + ".removed.txt", "w", encoding="utf-8") as note:
                        note.write("Environment.cleanup removed this file on {}.\n".format(time.strftime("%Y-%m-%d")))
            removed += found
        return removed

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
        :param file_name: the name in the project. The default is the name of the file.
        :param track_event: whether the file is recorded as an output of the active experiment.
        :raises ValueError: the type is unknown, or the name ends with a version.
        """
        _assets(data_type)
        name = _allowed_name(file_name or os.path.basename(file_path))
        if re.search(r"\.v\d+$", name):
            raise ValueError("{} names a version, but versions cannot be overwritten; remove the ending".format(name))
        experiment = self.active_exp if track_event and self.active_exp and self.active_exp.track_file_events else None
        assets = Assets(data_type, experiment._maker() if experiment else None)
        stored = _stored_name(data_type, self.project, name)
        try:
            version = assets.add(stored, file_path, metadata=metadata, project=self.project)
        except CommandError:
            # Another project may have taken the name in the meantime.
            free = _stored_name(data_type, self.project, name)
            if free == stored:
                raise
            version = assets.add(free, file_path, metadata=metadata, project=self.project)
        key = _key(data_type, name, version)
        if experiment:
            experiment.log_output_file(key)
        return key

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
            return self.upload_file(archive, data_type, metadata, track_event=track_event)

    def get_file(
        self,
        key: str,
        force_download: bool = False,
        unpack: Union[bool, str] = False,
        track_event: bool = True,
        version: Union[None, int, str] = None,
    ) -> Optional[str]:
        """The local path of a file, or None if the key does not exist. The file of a key is read-only.

        :param key: a key or a URL. Without ``.vN``, it means the newest version.
        :param force_download: download a URL again, and unpack an archive again.
        :param unpack: True or a directory: unpack a zip or tar archive, and return the directory.
        :param track_event: whether the file is recorded as an input of the active experiment.
        :param version: the number of a version, instead of ``.vN``.
        """
        key = _with_version(key, version)
        if urlsplit(key).scheme in ("http", "https"):
            path, folder = self._download(key, force_download), "downloads"
            name, stamp = os.path.basename(path), "{} {}".format(key, os.stat(path).st_mtime_ns)
        else:
            info = self.file_handler.get_file_info(key)
            if info is None:
                _console.warning("File {} does not exist.".format(key))
                return None
            path = str(_ASSETS[info.data_type].get(info.reference))
            key, name, stamp, folder = info.key, info.name, info.hash, info.data_type + "s"
        if track_event and self.active_exp and self.active_exp.track_file_events:
            self.active_exp.log_input_file(key)
        if not unpack or os.path.isdir(path):
            return path
        if not tarfile.is_tarfile(path) and not zipfile.is_zipfile(path):
            _console.warning("{} is neither a zip nor a tar archive, so it is not unpacked.".format(key))
            return path
        default = name.lstrip(".").split(".")[0] or "archive"
        target = os.path.join(self._folder(folder), default) if unpack is True else os.path.abspath(str(unpack))
        self._unpack_once(path, target, stamp, force_download)
        return target

    def get_file_metadata(self, project: str, key: str, version: Union[None, int, str] = None) -> Optional[FileInfo]:
        """The version that a key names in a project, or None."""
        return _find(project or self.project, _with_version(key, version))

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
        found, project = [], self._environment.project
        start = _name_prefix(project)
        for kind in [data_type] if data_type else _ASSETS:
            assets = {asset.name: asset for asset in _assets(kind).list(project)}
            for stored, asset in assets.items():
                name = stored[len(start) :] if stored.startswith(start) else stored
                # If the project also has the name without the prefix, the key means that one.
                name = stored if name in assets else name
                if name.startswith(prefix or "") or _key(kind, name, asset.latest).startswith(prefix):
                    versions = [asset.latest] if aggregate_versions else _ASSETS[kind].versions(stored)
                    found.extend(_info(kind, name, version) for version in versions)
        return sorted(found, key=lambda info: (info.data_type, info.name))

    def get_file_info(self, key: str) -> Optional[FileInfo]:
        """The version that a key names, or None if the project does not have it."""
        return _find(self._environment.project, key)

    def delete_remote_file(self, key: str, keep_latest_versions: int = 0) -> None:
        """Deletes a version. A key without ``.vN`` means all versions, except for the newest `keep_latest_versions`."""
        (kind, name, selector), project = _parse(key), self._environment.project
        stored = _own_name(kind, project, name)
        if stored is None:
            raise NotFoundError(404, "not_found", "project {} has no file {}".format(project, key))
        _ASSETS[kind].remove(stored + selector, keep=keep_latest_versions)

    def load_local_file(self, key: str) -> Optional[str]:
        """The same as `Environment.get_file`. The node fetches only files that it does not have."""
        return self._environment.get_file(key)


def _assets(data_type: str) -> Assets:
    if data_type not in _ASSETS:
        raise ValueError("Invalid data type `{}`: use dataset or model".format(data_type))
    return _ASSETS[data_type]


def _allowed_name(name: str) -> str:
    return re.sub(r"[^A-Za-z0-9._-]", "_", name)


def _name_prefix(project: str) -> str:
    """The hash tells projects with similar names apart, and keeps the prefix out of the names that users choose."""
    return "{}-{}.".format(simplified(project)[:20] or "project", _digest(project)[:6])


def _project_of(kind: str, stored: str) -> Optional[str]:
    """The project that has a name of the cluster. None if the name is free, and empty if the project is hidden."""
    try:
        return str(_ASSETS[kind]._details(stored)["asset"]["project"])
    except NotFoundError:
        return None
    except RefusedError as error:
        if error.status != 403:
            raise
        return ""


def _own_name(kind: str, project: str, name: str) -> Optional[str]:
    """The name in the cluster of a file of the project. None if the project has no such file."""
    names = (name, _name_prefix(project) + name)
    return next((it for it in names if len(it) <= _NAME_MAX and _project_of(kind, it) == project), None)


def _stored_name(kind: str, project: str, name: str) -> str:
    """The name in the cluster for the next version of a file of the project."""
    own = _own_name(kind, project, name)
    return own or (name if _project_of(kind, name) in (None, project) else _name_prefix(project) + name)


def _find(project: str, key: str) -> Optional[FileInfo]:
    try:
        kind, name, selector = _parse(key)
        stored = _own_name(kind, project, name)
        return _info(kind, name, _ASSETS[kind].version(stored + selector)) if stored else None
    except (ValueError, NotFoundError):
        return None


def _parse(key: str) -> Tuple[str, str, str]:
    """The kind and the name of a key, and its version as the end of a reference."""
    match = _KEY.fullmatch(key)
    if match is None:
        raise ValueError("Invalid key `{}`: write datasets/NAME or models/NAME, optionally with .vN".format(key))
    kind, name, label = match.groups()
    return kind, _allowed_name(name), "@" + label if label else ""


def _with_version(key: str, version: Union[None, int, str]) -> str:
    return key if version is None else "{}.v{}".format(key, str(version).lstrip("v"))


def _projects_in(root: str) -> List[str]:
    return os.listdir(root) if os.path.isdir(root) else []


def _unused_files(project: str, size_min: float, used_before: float) -> List[str]:
    """Looks only into the folders that an `Environment` makes. The root folder may contain other things."""
    found = []
    for folder in ("datasets", "models", "downloads", "experiments"):
        for directory, _, names in os.walk(os.path.join(project, folder)):
            for path in (os.path.join(directory, name) for name in sorted(names)):
                stat = os.lstat(path)
                if stat.st_size > size_min and max(stat.st_atime, stat.st_mtime) < used_before:
                    found.append(path)
    return found


def _key(kind: str, name: str, version: Version) -> str:
    return "{}s/{}.{}".format(kind, name, version.label)


def _info(kind: str, name: str, version: Version) -> FileInfo:
    return FileInfo(
        name=name,
        key=_key(kind, name, version),
        reference="{}@{}".format(version.name, version.hash),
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
