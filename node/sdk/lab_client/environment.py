"""ML Lab's `Environment`: its folders, and how files get into the cluster and out of it."""

from __future__ import annotations

import atexit
import logging
import os
import shutil
import tarfile
import tempfile
import time
import zipfile
from datetime import date
from typing import Any, List, Mapping, Optional, Sequence, Union
from urllib.parse import unquote, urlsplit

from foundations import __version__, _client, _console, _context, _home, _project
from foundations._atomic_file import atomic_file
from foundations._errors import DaemonError
from foundations._versions.assets import Assets

from . import _keys, _runs
from ._differences import ExplainsMissing, also_ordered
from .handler.experiment_handler import Experiment
from .handler.file_handler import FileHandler, FileInfo
from .handler.job_handler import JobHandler
from .handler.mlflow_handler import MLFlowHandler
from .handler.service_handler import ServiceHandler

__all__ = ["Environment", "FileHandler", "FileInfo"]

# Maximum time in seconds without data from a web server.
_DOWNLOAD_TIMEOUT_S = 60


class Environment(ExplainsMissing):
    """The files, experiments, jobs and services of a project.

    :param project: the default is ``LAB_PROJECT``, which every job has, else the project of the working directory.
    :param root_folder: directory for unpacked archives, downloads and experiments. ``temp`` is removed at the end of
        the process. The default is ``DATA_ENVIRONMENT``, or ``environment`` in the working directory. In a
        submitted job, it is in the temporary directory, so that these files are not outputs. A workspace saves it.
    :param lab_endpoint: ignored with a warning, because the node of this machine is used. So is `lab_api_token`.
    """

    class DataType:
        """The values of ``data_type``. The last two are refused."""

        DATASET = "dataset"
        MODEL = "model"
        EXPERIMENT = "experiment"
        BACKUP = "backup"

    def __init__(
        self,
        project: Optional[str] = None,
        root_folder: Optional[str] = None,
        lab_endpoint: Optional[str] = None,
        lab_api_token: Optional[str] = None,
    ) -> None:
        self.project = project or os.environ.get("LAB_PROJECT") or _project.current() or "default"
        has_outputs = "FNODE_NODE" in os.environ and "FNODE_WORKSPACE" not in os.environ
        parent = tempfile.gettempdir() if has_outputs else os.curdir
        root_folder = root_folder or os.environ.get("DATA_ENVIRONMENT")
        if root_folder == "temp":
            root_folder = tempfile.mkdtemp(prefix="lab-")
            atexit.register(shutil.rmtree, root_folder, ignore_errors=True)
        self.root_folder = os.path.abspath(root_folder or os.path.join(parent, "environment"))
        self.operator = _context.user_name()
        self.log = logging.getLogger(__name__)
        self.lab_endpoint = os.environ.get("LAB_API_ENDPOINT")
        self.lab_api_token = os.environ.get("LAB_API_TOKEN")
        if lab_endpoint not in (None, "", self.lab_endpoint, os.environ.get("LAB_ENDPOINT")):
            _console.warning_once("lab_endpoint is ignored: this client uses the node of this machine.")
        #: The experiment that was created or run last. Files that are read and uploaded become its lineage.
        self.active_exp: Optional[Experiment] = None
        self.file_handler = FileHandler(self)
        self.job_handler = JobHandler(self)
        self.service_handler = ServiceHandler(self)
        self.mlflow_handler = MLFlowHandler(self)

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
        excluded_folders: Optional[Sequence[str]] = None,
    ) -> List[str]:
        """Removes large, unused files from the root folder, and returns their paths. The cluster keeps its files.

        :param max_file_size_mb: only files that are larger than this.
        :param last_file_usage: only files that were neither read nor changed for this number of days.
        :param replace_with_info: whether each file is replaced by a note, ``NAME.removed.txt``.
        :param excluded_folders: names of folders, at any depth, whose files stay.
        """
        excluded = {excluded_folders} if isinstance(excluded_folders, str) else set(excluded_folders or ())
        projects = [self.project] if only_selected_project else _projects_in(self.root_folder)
        removed = []
        for project in (os.path.join(self.root_folder, name) for name in projects):
            found = _unused_files(project, max_file_size_mb * 1e6, time.time() - last_file_usage * 86_400)
            start = len(self.root_folder)
            found = [path for path in found if excluded.isdisjoint(os.path.dirname(path)[start:].split(os.sep))]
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

        :param file_path: a file. A directory is passed to `upload_folder`.
        :param data_type: ``dataset`` or ``model``.
        :param file_name: the name in the project. The default is the name of the file.
        :param track_event: whether the file is recorded as an output of the active experiment.
        :raises ValueError: the type is unknown, or the name ends with a version.
        """
        _keys.assets(data_type)
        if os.path.isdir(file_path):
            return self.upload_folder(file_path, data_type, metadata, file_name, track_event)
        name = file_name or os.path.basename(file_path)
        if _keys.LABEL.search(name):
            raise ValueError("{} names a version, but versions cannot be overwritten; remove the ending".format(name))
        metadata = {**(metadata or {}), _keys.NAME: name}
        experiment = self.active_exp if track_event and self.active_exp and self.active_exp.track_file_events else None
        assets = Assets(data_type, experiment._maker() if experiment else None)
        stored = _keys.stored_name(data_type, self.project, name)
        version = assets.add(stored, file_path, metadata=metadata)
        key = _keys.key_of(data_type, name, version)
        if experiment:
            experiment.log_output_file(key)
        if track_event:
            _announce(key, self.file_handler.uploaded_files, self.file_handler.on_file_uploaded)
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
        _keys.assets(data_type)
        if os.path.isfile(folder_path):
            return self.upload_file(folder_path, data_type, metadata, file_name, track_event)
        if not os.path.isdir(folder_path):
            raise NotADirectoryError("{} is not a directory; check its path".format(folder_path))
        name = file_name or os.path.basename(os.path.abspath(folder_path))
        name = name if name.endswith(".zip") else name + ".zip"
        with tempfile.TemporaryDirectory() as temporary:
            archive = os.path.join(temporary, _keys.allowed_name(name))
            _pack(folder_path, archive)
            return self.upload_file(archive, data_type, metadata, name, track_event)

    @also_ordered("key version force_download unpack", str, int, type(None))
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
        :param version: the number of a version, instead of ``.vN``. It can also be the second argument, before
            `force_download` and `unpack`.
        """
        if urlsplit(key).scheme in ("http", "https"):
            path, folder = self._download(key, force_download), "downloads"
            name, stamp = os.path.basename(path), "{} {}".format(key, os.stat(path).st_mtime_ns)
        else:
            key = _keys.with_version(key, version)
            info = self.file_handler.get_file_info(key)
            if info is None:
                _console.warning("File {} does not exist.".format(key))
                return None
            path = str(_keys.ASSETS[info.data_type].get(info.reference))
            key, name, stamp, folder = info.key, info.name, info.hash, info.data_type + "s"
            self.file_handler._versions[path] = info.version
        if track_event:
            _announce(key, self.file_handler.requested_files, self.file_handler.on_file_requested)
        if track_event and self.active_exp and self.active_exp.track_file_events:
            self.active_exp.log_input_file(key)
        if not unpack or os.path.isdir(path):
            return path
        if not tarfile.is_tarfile(path) and not zipfile.is_zipfile(path):
            _console.warning("{} is neither a zip nor a tar archive, so it is not unpacked.".format(key))
            return path
        default = _keys.folder_name(name)
        target = os.path.join(self._folder(folder), default) if unpack is True else os.path.abspath(str(unpack))
        self._unpack_once(path, target, stamp, force_download)
        return target

    def get_file_metadata(self, project: str, key: str, version: Union[None, int, str] = None) -> Optional[FileInfo]:
        """The version that a key names in a project, or None."""
        return self.file_handler.get_file_metadata(project, key, version)

    def list_remote_files(self, data_type: Optional[str] = None, prefix: Optional[str] = None) -> List[FileInfo]:
        """See `FileHandler.list_remote_files`."""
        return self.file_handler.list_remote_files(data_type, prefix)

    def delete_remote_file(
        self, key: str, version: Union[None, int, str] = None, keep_latest_version: bool = False
    ) -> None:
        """See `FileHandler.delete_remote_file`."""
        self.file_handler.delete_remote_file(key, version=version, keep_latest_version=keep_latest_version)

    def delete_remote_files(self, date_from: Optional[date] = None, date_to: Optional[date] = None) -> None:
        """See `FileHandler.delete_remote_files`."""
        self.file_handler.delete_remote_files(date_from, date_to)

    def _folder(self, *parts: str) -> str:
        path = os.path.normpath(os.path.join(self.root_folder, self.project, *parts))
        os.makedirs(path, exist_ok=True)
        return path

    def _download(self, url: str, force: bool) -> str:
        from urllib.request import urlopen

        name = _keys.allowed_name(unquote(os.path.basename(urlsplit(url).path))).lstrip(".") or "download"
        path = os.path.join(self._folder("downloads", "." + _keys.digest(url)), name)
        if force or not os.path.exists(path):
            with urlopen(url, timeout=_DOWNLOAD_TIMEOUT_S) as response, atomic_file(path) as file:
                shutil.copyfileobj(response, file, 1 << 20)
                if response.length:
                    raise ConnectionError("the download of {} is incomplete; try again".format(url))
        return path

    def _unpack_once(self, archive: str, target: str, stamp: str, force: bool) -> None:
        """An empty file records what a directory contains. It is written last, so an interrupted call is repeated."""
        records = os.path.join(self._folder(".unpacked"), _keys.digest(target))
        record = os.path.join(records, _keys.digest(stamp))
        if not force and os.path.isdir(target) and os.path.exists(record):
            return
        shutil.rmtree(records, ignore_errors=True)
        # Files of the earlier version must vanish, but a directory of the user is never emptied.
        if os.path.realpath(target).startswith(os.path.realpath(self.project_folder) + os.sep):
            shutil.rmtree(target, ignore_errors=True)
        _unpack(archive, target)
        os.makedirs(records)
        open(record, "wb").close()


def _announce(key: str, keys: List[str], listeners: Sequence[Any]) -> None:
    keys.append(key)
    for listener in listeners:
        listener(key)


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
