"""Replaces functions of the package wandb and of its runs, so that the job gets what they log.

Without an account, the package runs in its mode ``disabled``. It then does nothing, and this module adds what works in
the mode ``offline``, such as the step and the summary of a run. In other modes, the package works as it always does.
"""

from __future__ import annotations

import functools
import glob
import os
import pathlib
import re
import sys
import time
from collections.abc import Mapping
from typing import Any, Callable

from .._process.end import before_end
from .._tracking.parameters import load_parameters
from . import media, wandb_dropped, wandb_job, wandb_resume
from .wandb_account import needs_missing_account
from .wandb_summary import Statistics, Summary
from .wandb_values import RunValues, guarded, has_run

# A larger file that `save` names is no artifact if the node stores it anyway.
_COPIED_OUTPUT_MAX = 100_000_000
_KEY_LENGTH_MIN = 40
# What the module `wandb` has of its active run.
_OF_ACTIVE_RUN = (
    *("config", "summary", "log", "define_metric", "save", "alert", "mark_preempting", "watch", "unwatch"),
    *("log_artifact", "use_artifact", "log_model", "use_model", "link_model"),
)

# The connected runs by their `id()`. They stay alive, so the numbers are not used again.
_runs: dict[int, _ConnectedRun] = {}
# Whether `wandb.config` also gets the parameters of a file that the project has brought.
_reads_own_file = False
_has_logged_in = False


def connect(wandb: Any, reads_own_file: bool = False) -> None:
    """Changes the module. A second call only sets `reads_own_file`."""
    global _reads_own_file
    _reads_own_file = _reads_own_file or reads_own_file
    if not hasattr(wandb, "init") or hasattr(wandb, "_foundations"):
        return
    wandb._foundations = True
    for name, replacement in (("init", _init), ("login", _login), ("_attach", _attach)):
        if hasattr(wandb, name):
            setattr(wandb, name, _wrapped(getattr(wandb, name), replacement, wandb))


def _wrapped(original: Callable[..., Any], replacement: Callable[..., Any], *first: Any) -> Callable[..., Any]:
    def call(*args: Any, **kwargs: Any) -> Any:
        return replacement(*first, original, *args, **kwargs)

    # Up to wandb 0.17, each attribute of a disabled run is another such run.
    return call if isinstance(original, str) else functools.wraps(original)(call)


def _init(wandb: Any, original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    lacks_account, kept = not _has_logged_in and needs_missing_account(kwargs), {}
    if lacks_account:
        # The mode `disabled` ignores `reinit`, and always replaces the active run.
        reinit = _reinit(wandb, kwargs)
        active = [it.run for it in _runs.values() if not it.is_finished and it.process == os.getpid()]
        if reinit == "create_new":
            kept = {name: getattr(wandb, name) for name in ("run", *_OF_ACTIVE_RUN) if hasattr(wandb, name)}
        elif reinit in (True, "finish_previous") or (reinit == "default" and "ipykernel" in sys.modules):
            for run in active:
                run.finish()
        elif active:
            return active[-1]
        kwargs["mode"] = "disabled"
        wandb_dropped.note_init(kwargs, is_first=not _runs)
    earlier = _resumed_job(wandb, kwargs, lacks_account)
    run = original(*args, **kwargs)
    vars(wandb).update(kept)
    if id(run) not in _runs:
        if _reads_own_file or "FNODE_PARAMS_FILE" in os.environ:
            _lock_parameters(run.config, load_parameters(log_parameters=False))
        guarded(_ConnectedRun, wandb, run, kwargs.get("dir") or os.environ.get("WANDB_DIR") or ".", lacks_account)
        if earlier is not None and id(run) in _runs:
            _runs[id(run)].resume(earlier)
    return run


def _resumed_job(wandb: Any, arguments: dict[str, Any], lacks_account: bool) -> dict[str, Any] | None:
    """None if the call begins a run, or continues one of this job or of its checkpoint."""
    run_id, must_exist = wandb_resume.request_of(arguments)
    if not run_id or has_run(run_id):
        return None
    earlier = wandb_resume.earlier_job(run_id)
    if earlier is None and must_exist and lacks_account:
        raise wandb.errors.UsageError(f'resume="must", but none of your jobs in this project has had the run {run_id}')
    return earlier


def _reinit(wandb: Any, arguments: dict[str, Any]) -> Any:
    """The setting from the call, from ``wandb.setup`` or from its variable."""
    given, setup = arguments.get("settings"), getattr(wandb.sdk.wandb_setup, "_singleton", None)
    choices = (
        arguments.get("reinit"),
        given.get("reinit") if isinstance(given, dict) else getattr(given, "reinit", None),
        getattr(getattr(setup, "_settings", None), "reinit", None),
        os.environ.get("WANDB_REINIT"),
    )
    return next((it for it in choices if it not in (None, "default")), "default")


def _login(wandb: Any, original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    global _has_logged_in
    # The key has been the first and the second argument.
    has_key = kwargs.get("key") or any(isinstance(it, str) and len(it) >= _KEY_LENGTH_MIN for it in args)
    can_ask = os.isatty(0) or "ipykernel" in sys.modules
    if not (has_key or can_ask or _has_logged_in) and needs_missing_account({"base_url": kwargs.get("host")}):
        return True
    result = original(*args, **kwargs)
    _has_logged_in = _has_logged_in or bool(result)
    return result


def _attach(wandb: Any, original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """W&B calls this for a run that another process has started."""
    run = original(*args, **kwargs)
    if run is not None and id(run) not in _runs:
        guarded(_ConnectedRun, wandb, run, ".")
    return run


def _unpickle(run_id: str, config: dict[str, Any], directory: str) -> Any:
    import wandb  # type: ignore[import-not-found]

    connect(wandb)
    known = [it.run for it in _runs.values() if it.run.id == run_id]
    return known[-1] if known else wandb.init(id=run_id, config=config, dir=directory, mode="disabled")


def _lock_parameters(config: Any, parameters: dict[str, Any]) -> None:
    """As in a sweep of W&B, the script cannot replace these values with its defaults."""
    values = {name: _merged(config.get(name), value) for name, value in parameters.items()}
    for name in values:
        config._items.pop(name, None)
    config.update_locked(values, user="sweep")


def _merged(default: Any, value: Any) -> Any:
    """Nested parameters keep the other keys of the script's default."""
    if not (isinstance(default, dict) and isinstance(value, dict)):
        return value
    return {**default, **{name: _merged(default.get(name), inner) for name, inner in value.items()}}


class _ConnectedRun:
    """Replaces the methods of one run. Each replacement gets the original as its first argument."""

    def __init__(self, wandb: Any, run: Any, directory: Any, lacks_account: bool = False) -> None:
        moment = getattr(run._settings, "resume_from", None)
        rewound_to = int(moment.value) if moment and hasattr(moment, "value") else None
        self.run, self.values, self.is_finished = run, RunValues(str(run.id), rewound_to), False
        self._is_disabled = run.disabled is True or getattr(run._settings, "mode", None) == "disabled"
        # The arguments of `save`. Their files are stored again at the end.
        self._saved: dict[tuple[str, str], None] = {}
        self.process, self._began, self._statistics = os.getpid(), time.time(), Statistics()
        self._described: tuple[dict[str, str], str] = ({}, "")
        _runs[id(run)] = self
        before_end(self.finish)
        before_end(lambda: guarded(self.values.warn_of_earlier_metrics))
        if self._is_disabled:
            self._imitate(os.fspath(directory), lacks_account)
        else:
            self._watch_summary(run.summary)
            # The node warns of runs without this file.
            guarded(pathlib.Path(run._settings.sync_dir, ".fnode-connected").touch)
        self._watch_config(run.config)
        _watch_exit(type(run))
        guarded(self._describe)
        stored = ["log_artifact", "upsert_artifact", "finish_artifact", "log_model", "link_model"]
        imitated = [*stored, "use_artifact", "use_model", "log_code", "status"] * self._is_disabled
        for name in ("log", "define_metric", "save", "alert", "finish", *imitated):
            if hasattr(run, name):
                setattr(run, name, _wrapped(getattr(run, name), getattr(self, "_" + name)))
        if self._is_disabled and hasattr(run, "watch"):
            run.watch = _wrapped(run.watch, wandb_dropped.watch)
        if wandb.run is run:
            for name in _OF_ACTIVE_RUN:
                if hasattr(run, name):
                    setattr(wandb, name, getattr(run, name))

    def resume(self, job: dict[str, Any]) -> None:
        self.values.tag({wandb_resume.RESUMES_TAG: job["id"]}, {})
        self.values.skip_to(wandb_resume.next_step(job))
        if self._is_disabled:
            wandb_resume.restore(self.run, job)
            self.run._settings.resumed = True

    def finish(self) -> None:
        """Stores what may have changed without a call."""
        if not self.is_finished:
            self.is_finished = True
            guarded(self.values.flush)
            guarded(self._describe)
            guarded(self.values.configure, dict(self.run.config.items()))
            for pattern, base in self._saved:
                guarded(self._store_files, pattern, base)

    def _describe(self) -> None:
        """The script may assign a name, tags or notes at any time."""
        settings, (old_tags, old_notes) = self.run._settings, self._described
        tags, notes = self._described = wandb_job.description(settings), settings.run_notes or ""
        if (tags, notes) != (old_tags, old_notes) and not self.values.rank:
            self.values.tag(tags, old_tags)
            if notes or "wandb.name" in tags:
                wandb_job.name_job(tags.get("wandb.name", ""), notes)

    def _imitate(self, top: str, lacks_account: bool) -> None:
        """Gives a disabled run a directory among the outputs, a step, a summary, and a way into other processes."""
        run, values = self.run, self.values
        top = os.path.abspath(top if media.is_inside_job(top) else os.environ.get("FNODE_JOB_DIR", top))
        directory = os.path.join(top, "wandb", f"run-{run.id}", "files")

        def make_directory(_: Any) -> str:
            os.makedirs(directory, exist_ok=True)
            return directory

        members = {
            "dir": property(make_directory),
            "step": property(lambda _: values.step),
            # A script may log nothing to a run that its user has disabled.
            "disabled": not lacks_account,
            "offline": lacks_account,
            "__reduce_ex__": lambda *_: (_unpickle, (run.id, dict(run.config.items()), top)),
            "__module__": type(run).__module__,
        }
        object.__setattr__(run, "__class__", type(type(run).__name__, (type(run),), members))
        run.summary = Summary(lambda data: guarded(values.summarize, data))

    def _watch_config(self, config: Any) -> None:
        original = config._callback

        def on_change(*args: Any, **kwargs: Any) -> None:
            if original is not None:
                original(*args, **kwargs)
            guarded(self.values.configure, dict(config.items()))

        config._set_callback(on_change)
        self.values.configure(dict(config.items()))

    def _watch_summary(self, summary: Any) -> None:
        original = summary._update_callback

        def on_change(record: Any) -> None:
            data = {".".join(item.key): item.value for item in record.update}
            original(record)
            guarded(self.values.summarize, data)

        summary._set_update_callback(on_change)

    def _log(self, original: Any, data: Any, step: Any = None, commit: Any = None, *args: Any, **kwargs: Any) -> None:
        if not self._is_disabled:
            original(data, step, commit, *args, **kwargs)
        elif isinstance(data, Mapping):
            now, at = time.time(), self.values.step if step is None else step
            guarded(self._statistics.add, self.run.summary, data)
            guarded(wandb_dropped.note_values, data)
            dict.update(self.run.summary, _step=at, _timestamp=now, _runtime=now - self._began)
        guarded(self._describe)
        guarded(self.values.log, data, step, commit)

    def _alert(self, original: Any, *args: Any, **kwargs: Any) -> None:
        original(*args, **kwargs)
        guarded(lambda: wandb_job.alert(*args, **kwargs))

    def _status(self, original: Any) -> Any:
        return sys.modules["wandb.sdk.wandb_run"].RunStatus()

    def _define_metric(self, original: Any, name: str, step_metric: Any = None, *args: Any, **kwargs: Any) -> Any:
        metric = original(name, step_metric, *args, **kwargs)
        if self._is_disabled and hasattr(metric, "_name"):
            metric._name = name
        if step_metric is not None:
            self.values.define_axis(name, str(getattr(step_metric, "name", step_metric)))
        options = {**dict(zip(("step_sync", "hidden", "summary", "goal"), args)), **kwargs}
        if options.get("summary"):
            guarded(self._statistics.define, name, options["summary"])
            guarded(self.values.define_summary, name, options["summary"], options.get("goal"))
        return metric

    def _save(
        self, original: Any, glob_str: Any = None, base_path: Any = None, policy: str = "live", **more: Any
    ) -> Any:
        if glob_str is None:
            return original()
        result = original(glob_str, base_path, policy, **more)
        pattern = os.fsdecode(glob_str)
        base = base_path or (os.path.dirname(pattern) if os.path.isabs(pattern) else ".")
        saved = (os.path.abspath(pattern), os.path.abspath(base))
        if policy != "now":
            self._saved[saved] = None
        if policy != "end":
            guarded(self._store_files, *saved)
        return glob.glob(saved[0]) if self._is_disabled else result

    def _store_files(self, pattern: str, base: str) -> None:
        for path in [pattern] if os.path.exists(pattern) else glob.glob(pattern):
            if not os.path.isfile(path):
                continue
            needs_no_copy = os.path.getsize(path) > _COPIED_OUTPUT_MAX or media.is_inside(path, self.run.dir)
            if not (needs_no_copy and media.is_inside_job(path)):
                media.store_file(path, os.path.relpath(path, base))

    def _log_artifact(
        self, _: Any, artifact_or_path: Any, name: Any = None, type: Any = None, *args: Any, **kwargs: Any
    ) -> Any:
        guarded(_store_artifact, artifact_or_path, name)
        if not isinstance(artifact_or_path, (str, os.PathLike)):
            return artifact_or_path
        name = re.sub(
            r"[^\w.-]", "-", name or f"run-{self.run.id}-{os.path.basename(artifact_or_path)}", flags=re.ASCII
        )
        artifact = sys.modules["wandb"].Artifact(name[:128], type or "unspecified")
        artifact.wait = lambda *_, **__: artifact
        return artifact

    def _log_model(self, original: Any, path: Any, name: Any = None, *args: Any, **kwargs: Any) -> None:
        guarded(_store_artifact, path, name)

    _upsert_artifact = _finish_artifact = _log_artifact

    def _link_model(
        self, original: Any, path: Any, registered_model_name: Any, name: Any = None, *args: Any, **kwargs: Any
    ) -> None:
        guarded(_store_artifact, path, name or registered_model_name)

    def _use_artifact(self, original: Any, artifact_or_name: Any = None, *args: Any, **kwargs: Any) -> Any:
        """W&B uploads an artifact that it is given. Only its server knows one by a name."""
        if hasattr(artifact_or_name, "manifest"):
            return self._log_artifact(original, artifact_or_name)
        raise TypeError("without an account of W&B, no artifact can be fetched; submit the job with --input or --model")

    _use_model = _use_artifact

    def _log_code(self, original: Any, root: Any = ".", name: Any = None, *args: Any, **kwargs: Any) -> Any:
        """The job has its code already."""
        return sys.modules["wandb"].Artifact(f"code-{self.run.id}", "code")

    def _finish(self, original: Any, *args: Any, **kwargs: Any) -> Any:
        self.finish()
        return original(*args, **kwargs)


def _store_artifact(artifact: Any, name: str | None) -> None:
    """Stores the files of an artifact of W&B in a directory with its name. They replace those of earlier versions."""
    if not isinstance(artifact, (str, os.PathLike)):
        for entry in artifact.manifest.entries.values():
            if entry.local_path:
                media.store_file(entry.local_path, f"{artifact.name.partition(':')[0]}/{entry.path}")
                # W&B removes its own copy after the upload, which does not happen.
                if os.path.dirname(entry.local_path).endswith(os.path.join("artifacts", "staging")):
                    os.remove(entry.local_path)
                    entry.local_path = None
        artifact.wait = lambda *_, **__: artifact
        return
    top = os.path.abspath(artifact)
    if not os.path.isdir(top):
        media.store_file(top, os.path.join(name or "", os.path.basename(top)))
    for directory, _, files in os.walk(top):
        for path in (os.path.join(directory, file) for file in files):
            media.store_file(path, os.path.join(name or os.path.basename(top), os.path.relpath(path, top)))


def _watch_exit(run_class: Any) -> None:
    """A pruned trial ends with ``SystemExit(0)``. ``with wandb.init():`` would print it and fail the run."""
    original = run_class.__exit__
    if original.__module__ == __name__:
        return

    def leave(run: Any, kind: Any, error: Any, traceback: Any) -> None:
        connected = _runs.get(id(run))
        if connected is not None:
            connected.finish()
        is_normal = isinstance(error, SystemExit) and error.code in (0, None)
        original(run, *((None, None, None) if is_normal else (kind, error, traceback)))
        if connected is not None and connected._is_disabled:
            run.finish()

    run_class.__exit__ = leave
