"""Experiments and groups of them. An experiment is stored as a run, which the cluster shows as a job."""

from __future__ import annotations

import atexit
import contextlib
import copy
import hashlib
import inspect
import json
import logging
import numbers
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import zipfile
from collections import Counter
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any, Callable, Dict, Iterator, List, Mapping, Optional, Sequence, Set, Union

from foundations import __version__, _console, _system
from foundations._errors import DaemonError, MissingPackageError, NoDaemonError
from foundations._json_values import scalar
from foundations._process import runtime_info
from foundations._versions.assets import Assets

from .. import _runs
from .._differences import ExplainsMissing, also_named, also_ordered
from .job_handler import simplified

if TYPE_CHECKING:
    from ..environment import Environment

Functions = Union[Callable[..., Any], Sequence[Callable[..., Any]]]

#: The metric that has the result of an experiment, if that is a number.
RESULT = "result"
_RUN_STATUS = {"completed": "FINISHED", "failed": "FAILED", "interrupted": "KILLED"}
# Maximum size of a file in the folder of an experiment that is stored with it, as in ML Lab's backups.
_FILE_MAX = 50 * 1000 * 1000
# Maximum number of characters of a parameter or tag.
_TEXT_MAX = 1000

# The experiments that run. They end with the process.
_running: Set[Experiment] = set()

current_milli_time = _runs.now_ms


def call_function(func: Callable[..., Any], **kwargs: Any) -> Any:
    """Calls a function with those of the arguments that it names."""
    named = inspect.signature(func).parameters
    takes_all = any(one.kind is one.VAR_KEYWORD for one in named.values())
    return func(**{name: value for name, value in kwargs.items() if takes_all or name in named})


class ExperimentState:
    """The values of ``exp_metadata.status``."""

    INITIALIZED = "initialized"
    QUEUED = "queued"
    RUNNING = "running"
    COMPLETED = "completed"
    FAILED = "failed"
    INTERRUPTED = "interrupted"
    UNKNOWN = "unknown"


@dataclass
class ExperimentMetadata(ExplainsMissing):
    """The record of an experiment. It is stored as the artifact ``experiment.json``."""

    key: str
    name: str
    project: str
    operator: str
    group_key: Optional[str] = None
    #: ``initialized``, ``running``, ``completed``, ``failed`` or ``interrupted``.
    status: str = "initialized"
    #: Milliseconds since 1970.
    started_at: Optional[int] = None
    finished_at: Optional[int] = None
    command: str = ""
    result: Any = None
    parameters: Dict[str, Any] = field(default_factory=dict)
    metrics: Dict[str, Any] = field(default_factory=dict)
    others: Dict[str, Any] = field(default_factory=dict)
    #: Keys of files.
    input: List[str] = field(default_factory=list)
    output: List[str] = field(default_factory=list)
    #: A description of each Python object that was added.
    artifacts: Dict[str, Dict[str, Any]] = field(default_factory=dict)
    dependencies: List[str] = field(default_factory=list)
    #: Stored as the tag ``note``.
    note: Optional[str] = None
    #: Stored as tags without a value.
    tags: List[str] = field(default_factory=list)
    updated_at: Optional[int] = None
    client_version: str = __version__

    @property
    def resources(self) -> ExperimentMetadata:
        """This record, because ML Lab has `input`, `output` and `artifacts` in this field."""
        return self

    @property
    def duration(self) -> Optional[int]:
        """Milliseconds from the start until the end, or until now."""
        return self.started_at and (self.finished_at or _runs.now_ms()) - self.started_at


class Experiment:
    """Records the parameters, metrics and files of one training. It becomes the active experiment of `env`.

    The cluster shows it from its start on: `run_exp`, the first metric, the first upload, or `sync_exp`.

    :param group_key: stored as the tag ``group``.
    :param auto_sync: False keeps the experiment in its local folder until `sync_exp` is called.
    :param track_file_events: whether files that `env` reads and uploads are recorded as lineage.
    :param upload_code_script: whether the running script is stored.
    :param redirect_logs: whether what Python prints during `run_exp` is also stored, as ``stdout.txt``.
    :param upload_code_repo: whether the files that git tracks are stored, as ``experiment-code.zip``.
    :param context_symbol_table: ignored, because all installed packages are recorded.
    :param root_folder: the directory that contains `output_path`. The default is ``env.experiments_folder``.
    """

    @also_ordered(
        "env name auto_sync track_file_events upload_code_script upload_code_repo redirect_logs context_symbol_table "
        "root_folder group_key experiment_key",
        bool,
    )
    def __init__(
        self,
        env: Environment,
        name: str,
        group_key: Optional[str] = None,
        experiment_key: Optional[str] = None,
        auto_sync: bool = True,
        track_file_events: bool = True,
        upload_code_script: bool = True,
        upload_code_repo: bool = False,
        redirect_logs: bool = True,
        context_symbol_table: Optional[Mapping[str, Any]] = None,
        root_folder: Optional[str] = None,
    ) -> None:
        self.env = env
        self.init_time = datetime.now()
        self.upload_code_repo = upload_code_repo
        self._root_folder = os.path.abspath(root_folder or env.experiments_folder)
        self.auto_sync = auto_sync
        self.track_file_events = track_file_events
        self.upload_code_script = upload_code_script
        self.redirect_logs = redirect_logs
        self.log = _logger()
        self.artifacts: Dict[str, Any] = {}
        self._lock = threading.RLock()
        key = experiment_key or self._new_key(name)
        self._reset(ExperimentMetadata(key, name, env.project, env.operator, group_key))
        env.active_exp = self

    def __repr__(self) -> str:
        return "<Experiment {} ({})>".format(self.key, self.exp_metadata.status)

    @property
    def key(self) -> str:
        """``DATE-TIME_OPERATOR_NAME``. It is stored as the tag ``lab.key``."""
        return self.exp_metadata.key

    @property
    def name(self) -> str:
        """The name of its job."""
        return self.exp_metadata.name

    @property
    def params(self) -> Dict[str, Any]:
        """The parameters that were logged."""
        return self.exp_metadata.parameters

    @property
    def metrics(self) -> Dict[str, Any]:
        """The last value of each metric."""
        return self.exp_metadata.metrics

    @property
    def stdout_path(self) -> str:
        """The file with what `run_exp` has printed."""
        return self.create_file_path("stdout.txt")

    @property
    def tensorboard_path(self) -> str:
        """The folder ``tensorboard`` in `output_path`."""
        return os.path.dirname(self.create_file_path("tensorboard/"))

    @property
    def tensorboard_logger(self) -> Any:
        """The result of `init_tensorboard_logger`, which is called at the first use."""
        return self._writer or self.init_tensorboard_logger()

    @property
    def output_path(self) -> str:
        """The local folder. Its files of up to 50 MB are stored as artifacts when the experiment ends."""
        path = os.path.join(self._root_folder, self.key)
        os.makedirs(path, exist_ok=True)
        return path

    def create_file_path(self, filename: str, create_folders: bool = True) -> str:
        """A path in `output_path`. With `create_folders`, its directory is created."""
        path = os.path.join(self.output_path, filename)
        if create_folders:
            os.makedirs(os.path.dirname(path), exist_ok=True)
        return path

    def init_tensorboard_logger(self, **kwargs: Any) -> Any:
        """A ``SummaryWriter`` of tensorboardX or PyTorch for `tensorboard_path`. It gets the arguments."""
        try:
            from tensorboardX import SummaryWriter
        except ImportError:
            try:
                from torch.utils.tensorboard import SummaryWriter
            except ImportError:
                raise MissingPackageError("tensorboard_logger needs a writer; pip install tensorboardX") from None
        self._writer = SummaryWriter(self.tensorboard_path, **kwargs)
        return self._writer

    def write_stdout(self, stdout: str) -> None:
        """Adds a string to `stdout_path`."""
        with open(self.stdout_path, "a", encoding="utf-8", errors="replace") as file:
            file.write(stdout)

    def get_metadata_as_dict(self) -> Dict[str, Any]:
        """The content of ``experiment.json``."""
        # Not `asdict`, which would copy the objects among the parameters.
        record = dict(vars(self.exp_metadata), host=_runs.host(), runtime=runtime_info.collect(with_git=True))
        return dict(json.loads(json.dumps(record, default=str, skipkeys=True)))

    def print_info(self) -> None:
        """Prints the folder and the record of the experiment."""
        info = {"path": self.output_path, "job": self.job_id, "auto_sync": self.auto_sync, **vars(self.exp_metadata)}
        print("\n".join("{}: {}".format(*pair) for pair in info.items()))

    def log_param(self, name: str, value: Any) -> None:
        """Records a parameter."""
        self.log_params({name: value})

    def log_params(self, params: Mapping[str, Any]) -> None:
        """Records several parameters."""
        self.params.update(params)
        self._send_changes()

    def log_metric(self, name: str, value: Any, step: Optional[int] = None) -> None:
        """Records a metric. Tables show the last value, and charts all. A value that is no number becomes a tag."""
        with self._lock:
            self._start()
            value = self.exp_metadata.metrics[name] = scalar(value)
            if self._run and isinstance(value, numbers.Real):
                self._send_metric(name, value, step)
            else:
                self._send_changes()

    def log_metrics(self, metrics: Mapping[str, Any], step: Optional[int] = None) -> None:
        """Records several metrics."""
        for name, value in metrics.items():
            self.log_metric(name, value, step)

    def log_other(self, name: str, value: Any) -> None:
        """Records any other value, as a tag."""
        self.log_others({name: value})

    def log_others(self, others: Mapping[str, Any]) -> None:
        """Records several other values."""
        self.exp_metadata.others.update(others)
        self._send_changes()

    @also_named(file_key="key")
    def log_input_file(self, key: str) -> None:
        """Records that a file was read. `Environment.get_file` calls this."""
        if key not in self.exp_metadata.input:
            self.exp_metadata.input.append(key)
            self._send_changes()

    @also_named(file_key="key")
    def log_output_file(self, key: str) -> None:
        """Records that a file was made. `Environment.upload_file` calls this, and also makes it lineage."""
        if key not in self.exp_metadata.output:
            self.exp_metadata.output.append(key)

    @also_named(artifact_key="name")
    def log_artifact(self, name: str, artifact: Any = None) -> None:
        """Records the type, the size and a hash of a Python object."""
        shape = getattr(artifact, "shape", None) or (len(artifact) if hasattr(artifact, "__len__") else None)
        digest = hashlib.sha256(str(artifact).encode("utf-8", "replace")).hexdigest()[:32]
        self.exp_metadata.artifacts[name] = {"type": type(artifact).__name__, "size": str(shape), "hash": digest}

    @also_named(artifact_key="name")
    def add_artifact(self, name: str, artifact: Any) -> None:
        """Like `log_artifact`, and keeps the object in memory for `get_artifact` and for the next function."""
        self.artifacts[name] = artifact
        self.log_artifact(name, artifact)

    @also_named(artifact_key="name")
    def get_artifact(self, name: str) -> Any:
        """An object of `add_artifact`, or None."""
        return self.artifacts.get(name)

    def log_figure(self, figure_name: Any = None, figure: Any = None, name: Optional[str] = None) -> str:
        """Stores a figure of matplotlib, by default the current one. Returns its local path.

        The figure can also come before its name, as in ML Lab. Figures without a name get a number.
        """
        if figure_name is not None and not isinstance(figure_name, str):
            figure_name, figure = figure, figure_name
        if figure is None:
            from matplotlib import pyplot as figure
        name = name or figure_name
        if not name:
            self._figures += 1
            name = "figure" if self._figures == 1 else "figure-{}".format(self._figures)
        path = self.create_file_path(name if os.path.splitext(name)[1][1:].isalpha() else name + ".png")
        figure.savefig(path)
        self._start()
        self._upload(path)
        return path

    def log_dependencies(self, dependencies: Sequence[str] = ()) -> None:
        """Records further dependencies. The installed packages are always recorded."""
        self.exp_metadata.dependencies.extend(dependencies)

    @also_named(path="file_path")
    @also_ordered("file_path log_as_output", bool)
    def upload_file(self, file_path: str, file_name: Optional[str] = None, log_as_output: bool = True) -> str:
        """Stores a file with the experiment now, or a directory as a zip file. Returns the name of the artifact."""
        self._start()
        name = file_name or os.path.basename(os.path.abspath(file_path))
        with tempfile.TemporaryDirectory() as temporary:
            if os.path.isdir(file_path):
                file_path = shutil.make_archive(os.path.join(temporary, "folder"), "zip", file_path)
                name = file_name or name + ".zip"
            self._upload(file_path, name)
        if log_as_output:
            self.log_output_file(name)
        return name

    def upload_resources(self) -> None:
        """The same as `sync_exp` with `upload_resources`."""
        self.sync_exp(upload_resources=True)

    def run_exp(
        self,
        exp_function: Functions,
        params: Optional[Mapping[str, Any]] = None,
        artifacts: Optional[Mapping[str, Any]] = None,
    ) -> Any:
        """Runs a function, or several one after the other, and ends the experiment. Returns the last result.

        A function gets what it names of ``exp``, ``params`` or ``config``, ``artifacts`` and ``log``. An exception
        makes the experiment fail, and is raised again. An experiment that has ended starts again with a new key.
        """
        functions = [exp_function] if callable(exp_function) else list(exp_function)
        old = self.exp_metadata
        if old.finished_at is not None:
            self._reset(ExperimentMetadata(self._new_key(old.name), old.name, old.project, old.operator, old.group_key))
            self.params.update(old.parameters)
        self.env.active_exp = self
        self.params.update(params or {})
        for name, artifact in (artifacts or {}).items():
            self.add_artifact(name, artifact)
        self.exp_metadata.command = " -> ".join(getattr(one, "__name__", type(one).__name__) for one in functions)
        self._start()
        self._send_changes()
        result = None
        try:
            with self._copied_output():
                for function in functions:
                    result = self._call(function)
        except BaseException as error:
            self.exp_metadata.others["error"] = repr(error)
            self._end_quietly("interrupted" if isinstance(error, KeyboardInterrupt) else "failed")
            raise
        self.set_completed(result)
        return result

    def set_completed(self, result: Any = None) -> None:
        """Ends the experiment successfully. A result that is a number is stored as the metric ``result``."""
        self._start()
        if result is not None:
            self.exp_metadata.result = scalar(result)
            self.log_metric(RESULT, result)
        self._end("completed")

    def sync_exp(self, upload_resources: bool = False) -> None:
        """Sends the experiment to the cluster. With `upload_resources`, also the files in `output_path`."""
        with self._lock:
            is_local, self.auto_sync = self._run is None, True
            self._start()
            if is_local and self._run is None:
                self._connect()
            self._send_changes()
            if upload_resources:
                self._store_files()
            if is_local and self.exp_metadata.finished_at is not None:
                self._end(self.exp_metadata.status)

    def backup_exp(self) -> None:
        """The same as `sync_exp` with `upload_resources`."""
        self.sync_exp(upload_resources=True)

    def _new_key(self, name: str) -> str:
        """Also creates the folder, so that two experiments of the same second get different keys."""
        first = "{}_{}_{}".format(time.strftime("%Y-%m-%d-%H-%M-%S"), self.env.operator, simplified(name)[:100])
        key, number = first, 1
        while True:
            try:
                os.makedirs(os.path.join(self._root_folder, key))
                return key
            except FileExistsError:
                number += 1
                key = "{}-{}".format(first, number)

    def _reset(self, metadata: ExperimentMetadata) -> None:
        self.exp_metadata = metadata
        #: The id for ``fnode job show``. None until the cluster knows the experiment.
        self.job_id: Optional[str] = None
        self._run: Optional[_runs.Run] = None
        self._steps: Dict[str, int] = Counter()
        self._writer: Any = None
        self._figures = 0
        self._sent_metrics: Dict[str, Any] = {}
        self._sent_params: Dict[str, str] = {}
        self._sent_tags: Dict[str, str] = {}
        self._sent_inputs = 0

    def _start(self) -> None:
        with self._lock:
            if self.exp_metadata.status == "initialized":
                if self.auto_sync:
                    self._connect()
                self.exp_metadata.status, self.exp_metadata.started_at = "running", _runs.now_ms()
                _running.add(self)

    def _connect(self) -> None:
        record = self.exp_metadata
        tags = {"lab.key": record.key, **({"group": record.group_key} if record.group_key else {})}
        try:
            self._run = _runs.Run(record.project, record.name, tags)
        except NoDaemonError:
            _console.warning_once("No node runs here, so experiments stay in {}.".format(self._root_folder))
            return
        self.job_id = self._run.job_id
        self._send_changes()

    def _send_metric(self, name: str, value: Any, step: Optional[int] = None) -> None:
        assert self._run is not None
        self._run.log_metric(name, float(value), self._steps[name] if step is None else step)
        self._steps[name] += 1
        self._sent_metrics[name] = value

    def _maker(self) -> Optional[str]:
        """The job that an uploaded file names as its maker."""
        self._start()
        return self.job_id

    def _send_changes(self) -> None:
        with self._lock:
            if self._run is None:
                return
            record = self.exp_metadata
            record.updated_at = _runs.now_ms()
            params = {str(name): _text(value) for name, value in record.parameters.items()}
            new = {name: text for name, text in params.items() if name not in self._sent_params}
            if new:
                self._run.log_params(new)
                self._sent_params.update(new)
            for name, value in list(record.metrics.items()):
                if isinstance(value, numbers.Real) and self._sent_metrics.get(name) is not value:
                    self._send_metric(name, value)
            tags = {name: value for name, value in record.metrics.items() if not isinstance(value, numbers.Real)}
            tags.update(dict.fromkeys(record.tags or (), ""), **({"note": record.note} if record.note else {}))
            # The parameters of a run cannot change.
            tags.update({"param." + name: text for name, text in params.items() if text != self._sent_params[name]})
            tags = {str(name): _text(value) for name, value in {**tags, **record.others}.items()}
            tags = {name: text for name, text in tags.items() if self._sent_tags.get(name) != text}
            if tags:
                self._run.log_tags(tags)
                self._sent_tags.update(tags)
            # Inputs can also be URLs.
            keys = [key for key in record.input[self._sent_inputs :] if key.startswith(("datasets/", "models/"))]
            for info in filter(None, map(self.env.file_handler.get_file_info, keys)):
                Assets(info.data_type, self.job_id)._use(info.reference, "")
            self._sent_inputs = len(record.input)

    def _call(self, function: Callable[..., Any]) -> Any:
        offered = {"exp": self, "params": self.params, "config": self.params, "artifacts": self.artifacts}
        return call_function(function, log=self.log, **offered)

    @contextlib.contextmanager
    def _copied_output(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            if self.redirect_logs:
                file = stack.enter_context(open(self.stdout_path, "a", encoding="utf-8", errors="replace"))
                stack.enter_context(contextlib.redirect_stdout(_Tee(sys.stdout, file)))  # type: ignore[type-var]
                stack.enter_context(contextlib.redirect_stderr(_Tee(sys.stderr, file)))  # type: ignore[type-var]
            yield

    def _end(self, status: str) -> None:
        with self._lock:
            _running.discard(self)
            record = self.exp_metadata
            record.status, record.finished_at = status, record.finished_at or _runs.now_ms()
            try:
                self._send_changes()
                self._store_files()
            finally:
                if self._run:
                    self._run.end(_RUN_STATUS[status])

    def _end_quietly(self, status: str) -> None:
        """An error of the node must not hide that of the experiment."""
        try:
            self._end(status)
        except (DaemonError, OSError) as error:
            _console.warning("The end of experiment {} could not be stored: {}".format(self.key, error))

    def _store_files(self) -> None:
        if self._writer:
            self._writer.flush()
        if self.upload_code_repo:
            _pack_checkout(self.create_file_path("experiment-code.zip"))
        with open(self.create_file_path("experiment.json"), "w", encoding="utf-8") as file:
            json.dump(self.get_metadata_as_dict(), file, indent=2)
        script = getattr(sys.modules["__main__"], "__file__", None)
        if self.upload_code_script and script and not script.endswith("__main__.py") and os.path.isfile(script):
            self._upload(script, os.path.basename(script))
        for directory, _, names in os.walk(self.output_path):
            for path in filter(os.path.isfile, (os.path.join(directory, name) for name in names)):
                if os.path.getsize(path) <= _FILE_MAX:
                    self._upload(path)
                else:
                    _console.warning("{} is too large for an artifact; store it with env.upload_file.".format(path))

    def _upload(self, path: str, name: Optional[str] = None) -> str:
        name = name or os.path.relpath(path, self.output_path)
        if self._run:
            with open(path, "rb") as file:
                self._run.upload(name, file.read())
        return name


class ExperimentGroup:
    """Experiments that share a `group_key`, and the settings, parameters and objects of `base_exp`.

    :param use_group_folder: whether their folders are in that of `base_exp`.
    :param context_symbol_table: ignored, as in `Experiment`.
    """

    def __init__(
        self,
        base_exp: Experiment,
        group_key: Optional[str] = None,
        use_group_folder: bool = False,
        context_symbol_table: Any = None,
    ) -> None:
        self.base_exp = base_exp
        self.group_key = group_key or simplified(base_exp.name)
        self.log = base_exp.log
        self._root_folder = base_exp.output_path if use_group_folder else base_exp._root_folder
        self._experiments: List[Experiment] = []

    def create_exp(self, name_suffix: Optional[str] = None, context_symbol_table: Any = None) -> Experiment:
        """A new experiment of this group."""
        base = self.base_exp
        names = ("auto_sync", "track_file_events", "upload_code_script", "upload_code_repo", "redirect_logs")
        settings = {key: getattr(base, key) for key in names}
        name = "{} {}".format(base.name, name_suffix) if name_suffix else base.name
        experiment = Experiment(base.env, name, self.group_key, root_folder=self._root_folder, **settings)
        for kind in ("parameters", "others", "input", "artifacts"):
            setattr(experiment.exp_metadata, kind, copy.copy(getattr(base.exp_metadata, kind)))
        experiment.artifacts.update(base.artifacts)
        self._experiments.append(experiment)
        return experiment

    def experiments(self, reverse_sort: bool = True) -> List[Experiment]:
        """All experiments of this object by their result, the highest first unless `reverse_sort` is False.

        Those whose result is not a number come last.
        """
        scored = sorted(self._scored(), key=lambda one: one.exp_metadata.result, reverse=reverse_sort)
        return list(dict.fromkeys([*scored, *self._experiments]))

    def best_experiment(self, maximize_score: bool = True) -> Optional[Experiment]:
        """The experiment with the best result, or None if no result is a number."""
        return (max if maximize_score else min)(self._scored(), key=lambda one: one.exp_metadata.result, default=None)

    def plot_results(self) -> Any:
        """Draws the results in their order with matplotlib, and returns the figure."""
        from matplotlib import pyplot

        figure, axes = pyplot.subplots()
        axes.plot([one.exp_metadata.result for one in self._scored()], "o")
        axes.set(title=self.group_key, xlabel="experiment", ylabel=RESULT)
        return figure

    def _scored(self) -> List[Experiment]:
        results = ((one, one.exp_metadata.result) for one in self._experiments)
        # NaN is not equal to itself.
        return [one for one, result in results if isinstance(result, numbers.Real) and result == result]


class _Tee:
    """Writes to a stream and to a file. Handlers of `logging` may keep it after the file was closed."""

    def __init__(self, stream: Any, file: Any) -> None:
        self._stream, self._file = stream, file

    def write(self, text: str) -> Any:
        if not self._file.closed:
            self._file.write(text)
        return self._stream.write(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


class _PrintHandler(logging.Handler):
    """Prints to the current standard output, so that `_Tee` gets the lines."""

    def emit(self, record: logging.LogRecord) -> None:
        print(self.format(record))


def _logger() -> logging.Logger:
    logger = logging.getLogger("lab_client.experiment")
    if not logger.handlers:
        logger.addHandler(_PrintHandler())
        logger.setLevel(logging.INFO)
        logger.propagate = False
    return logger


def _pack_checkout(archive: str) -> None:
    """Writes the files that git tracks in the repository of the working directory, as they are now."""

    def git(*arguments: str) -> str:
        return os.fsdecode(subprocess.run(["git", *arguments], capture_output=True, check=True).stdout)

    try:
        root = git("rev-parse", "--show-toplevel").rstrip("\n")
        names = git("-C", root, "ls-files", "-z").split("\0")
    except (OSError, subprocess.CalledProcessError):
        _console.warning_once("upload_code_repo stores nothing, because git finds no repository in " + os.getcwd())
        return
    with zipfile.ZipFile(archive, "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as packed:
        for name in names:
            path = os.path.join(root, name)
            if os.path.isfile(path) and not os.path.islink(path) and os.path.getsize(path) <= _FILE_MAX:
                packed.write(path, name)


def _text(value: Any) -> str:
    return str(scalar(value))[:_TEXT_MAX]


@atexit.register
def _end_all() -> None:
    # Python sets this after an exception that nobody has caught. In a notebook, it does so for any earlier cell.
    error = None if "ipykernel" in sys.modules else getattr(sys, "last_value", None)
    status = "completed" if error is None else "interrupted" if isinstance(error, KeyboardInterrupt) else "failed"
    for experiment in list(_running):
        experiment._end_quietly(status)


# A forked child must not end the experiments of its parent.
_system.register_at_fork(after_in_child=_running.clear)
