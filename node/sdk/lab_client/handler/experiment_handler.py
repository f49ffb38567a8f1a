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
import sys
import threading
import time
from collections import Counter
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Callable, Dict, Iterator, List, Mapping, Optional, Sequence, Set, Union

from foundations import _console
from foundations._errors import DaemonError, NoDaemonError
from foundations._json_values import scalar
from foundations._process import runtime_info
from foundations._versions.assets import Assets

from .. import _runs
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


@dataclass
class ExperimentMetadata:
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


class Experiment:
    """Records the parameters, metrics and files of one training. It becomes the active experiment of `env`.

    The cluster shows it from its start on: `run_exp`, the first metric, the first upload, or `sync_exp`.

    :param group_key: stored as the tag ``group``.
    :param auto_sync: False keeps the experiment in its local folder until `sync_exp` is called.
    :param track_file_events: whether files that `env` reads and uploads are recorded as lineage.
    :param upload_code_script: whether the running script is stored.
    :param redirect_logs: whether what Python prints during `run_exp` is also stored, as ``stdout.txt``.
    :param upload_code_repo: ignored, like `context_symbol_table`. The commit and the uncommitted changes are recorded.
    """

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
    ) -> None:
        self.env = env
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
    def output_path(self) -> str:
        """The local folder. Its files of up to 50 MB are stored as artifacts when the experiment ends."""
        path = os.path.join(self.env.experiments_folder, self.key)
        os.makedirs(path, exist_ok=True)
        return path

    def create_file_path(self, filename: str) -> str:
        """A path in `output_path`. Its directory is created."""
        path = os.path.join(self.output_path, filename)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        return path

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
                self._run.log_metric(name, float(value), self._steps[name] if step is None else step)
                self._steps[name] += 1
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

    def log_input_file(self, key: str) -> None:
        """Records that a file was read. `Environment.get_file` calls this."""
        if key not in self.exp_metadata.input:
            self.exp_metadata.input.append(key)
            self._send_changes()

    def log_output_file(self, key: str) -> None:
        """Records that a file was made. `Environment.upload_file` calls this, and also makes it lineage."""
        if key not in self.exp_metadata.output:
            self.exp_metadata.output.append(key)

    def log_artifact(self, name: str, artifact: Any) -> None:
        """Records the type, the size and a hash of a Python object."""
        shape = getattr(artifact, "shape", None) or (len(artifact) if hasattr(artifact, "__len__") else None)
        digest = hashlib.sha256(str(artifact).encode("utf-8", "replace")).hexdigest()[:32]
        self.exp_metadata.artifacts[name] = {"type": type(artifact).__name__, "size": str(shape), "hash": digest}

    def add_artifact(self, name: str, artifact: Any) -> None:
        """Like `log_artifact`, and keeps the object in memory for `get_artifact` and for the next function."""
        self.artifacts[name] = artifact
        self.log_artifact(name, artifact)

    def get_artifact(self, name: str) -> Any:
        """An object of `add_artifact`, or None."""
        return self.artifacts.get(name)

    def log_figure(self, figure_name: str = "figure", figure: Any = None) -> str:
        """Stores a figure of matplotlib, by default the current one. Returns its local path."""
        if figure is None:
            from matplotlib import pyplot as figure
        path = self.create_file_path(figure_name if os.path.splitext(figure_name)[1] else figure_name + ".png")
        figure.savefig(path)
        self._start()
        self._upload(path)
        return path

    def log_dependencies(self, dependencies: Sequence[str] = ()) -> None:
        """Records further dependencies. The installed packages are always recorded."""
        self._dependencies.extend(dependencies)

    def upload_file(self, file_path: str, file_name: Optional[str] = None) -> str:
        """Stores a file with the experiment now, and returns the name of the artifact."""
        self._start()
        return self._upload(file_path, file_name or os.path.basename(file_path))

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
                os.mkdir(os.path.join(self.env.experiments_folder, key))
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
        self._dependencies: List[str] = []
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
            _console.warning_once("No node runs here, so experiments stay in {}.".format(self.env.experiments_folder))
            return
        self.job_id = self._run.job_id
        self._send_changes()
        for name, value in list(record.metrics.items()):
            if isinstance(value, numbers.Real):
                self._run.log_metric(name, float(value), 0)
                self._steps[name] = 1

    def _maker(self) -> Optional[str]:
        """The job that an uploaded file names as its maker."""
        self._start()
        return self.job_id

    def _send_changes(self) -> None:
        with self._lock:
            if self._run is None:
                return
            record = self.exp_metadata
            params = {str(name): _text(value) for name, value in record.parameters.items()}
            new = {name: text for name, text in params.items() if name not in self._sent_params}
            if new:
                self._run.log_params(new)
                self._sent_params.update(new)
            tags = {name: value for name, value in record.metrics.items() if not isinstance(value, numbers.Real)}
            # The parameters of a run cannot change.
            tags.update({"param." + name: text for name, text in params.items() if text != self._sent_params[name]})
            tags = {str(name): _text(value) for name, value in {**tags, **record.others}.items()}
            tags = {name: text for name, text in tags.items() if self._sent_tags.get(name) != text}
            if tags:
                self._run.log_tags(tags)
                self._sent_tags.update(tags)
            for info in filter(None, map(self.env.file_handler.get_file_info, record.input[self._sent_inputs :])):
                Assets(info.data_type, self.job_id)._use(info.reference, "")
            self._sent_inputs = len(record.input)

    def _call(self, function: Callable[..., Any]) -> Any:
        offered = {"exp": self, "params": self.params, "config": self.params, "artifacts": self.artifacts}
        offered["log"] = self.log
        named = inspect.signature(function).parameters
        takes_all = any(one.kind is one.VAR_KEYWORD for one in named.values())
        return function(**{name: value for name, value in offered.items() if takes_all or name in named})

    @contextlib.contextmanager
    def _copied_output(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            if self.redirect_logs:
                path = self.create_file_path("stdout.txt")
                file = stack.enter_context(open(path, "a", encoding="utf-8", errors="replace"))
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
        # Not `asdict`, which would copy the objects among the parameters.
        record = dict(vars(self.exp_metadata), host=_runs.host(), runtime=runtime_info.collect(with_git=True))
        with open(self.create_file_path("experiment.json"), "w", encoding="utf-8") as file:
            json.dump(dict(record, dependencies=self._dependencies), file, indent=2, default=str, skipkeys=True)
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
    """Experiments that share a `group_key`, and the settings, parameters and objects of `base_exp`."""

    def __init__(
        self, base_exp: Experiment, group_key: Optional[str] = None, context_symbol_table: Any = None
    ) -> None:
        self.base_exp = base_exp
        self.group_key = group_key or simplified(base_exp.name)
        self.log = base_exp.log
        self._experiments: List[Experiment] = []

    def create_exp(self, name_suffix: Optional[str] = None) -> Experiment:
        """A new experiment of this group."""
        base = self.base_exp
        settings = ("auto_sync", "track_file_events", "upload_code_script", "redirect_logs")
        name = "{} {}".format(base.name, name_suffix) if name_suffix else base.name
        experiment = Experiment(base.env, name, self.group_key, **{key: getattr(base, key) for key in settings})
        for kind in ("parameters", "others", "input", "artifacts"):
            setattr(experiment.exp_metadata, kind, copy.copy(getattr(base.exp_metadata, kind)))
        experiment.artifacts.update(base.artifacts)
        self._experiments.append(experiment)
        return experiment

    def experiments(self) -> List[Experiment]:
        """All experiments of this object, the oldest first."""
        return list(self._experiments)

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
os.register_at_fork(after_in_child=_running.clear)
