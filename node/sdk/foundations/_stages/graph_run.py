"""Runs a graph of stages. `GraphRun` runs them one after the other in this process."""

from __future__ import annotations

import os
import sys
import time

from .. import _context
from .._errors import ConfigurationError, brief
from .._tracking import track_file
from .._functions import script
from . import driver_script, record
from .execution import execute
from .graph import hyperparameter_names, topological_order
from .stage import Stage

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Optional, Set

    from .._jobs.deployment import Deployment
    from .execution import StageExecution

# Environment variable with the default of `parallel`.
PARALLEL_VARIABLE = "FNODE_PARALLEL_STAGES"
_BOOLEANS = {"1": True, "true": True, "0": False, "false": False}


def run(
    last: Stage,
    params_dict: Optional[Dict[str, Any]],
    job_name: Optional[str],
    parallel: Optional[bool],
    more_params: Dict[str, Any],
) -> Deployment:
    """Runs a graph in this job, or submits it as a new one. `Stage.run` describes the arguments."""
    parallel = is_parallel(parallel)
    if params_dict is not None and not hasattr(params_dict, "items"):
        text = "params_dict must be a dict with the values of hyperparameters, not {}"
        raise TypeError(text.format(type(params_dict).__name__))
    params = dict(params_dict or {}, **more_params)
    names = hyperparameter_names(last)
    is_loading = driver_script.is_loading()
    if not is_loading:
        _warn_of_unknown_names(set(params) - names)
    missing = sorted(names - set(params))
    if missing:
        text = "the hyperparameter `{0}` has no value; call run(params_dict={{{0!r}: …}})"
        raise ValueError(text.format(missing[0]))
    if is_loading:
        # This job needs only the definitions in the script.
        return driver_script.skip_run()
    script.note_submission()
    if runs_in_this_job():
        with driver_script.count_run():
            return run_in_this_job(last, params, job_name, parallel)
    from .submit import submit_graph

    return submit_graph(last, params, job_name, parallel)


def is_parallel(argument: Optional[bool]) -> bool:
    """The value of `parallel`: the argument, else the environment variable, else the value in ``job.config.yaml``.

    :raises TypeError: the argument is no bool.
    :raises ConfigurationError: the environment variable or the value in the file is invalid.
    """
    if argument is not None:
        if not isinstance(argument, bool):
            raise TypeError(brief("parallel must be True or False, not {!r}".format(argument)))
        return argument
    value = os.environ.get(PARALLEL_VARIABLE, "").lower()
    if value:
        if value not in _BOOLEANS:
            raise ConfigurationError("{} is {!r}; set it to 1 or 0".format(PARALLEL_VARIABLE, value))
        return _BOOLEANS[value]
    from .. import _config

    return _config.has_parallel_stages(os.getcwd())


def runs_in_this_job() -> bool:
    """Whether a graph runs in this process: in submitted jobs, but not in scripts and notebooks of users."""
    end = sys.modules.get("foundations._process.end")
    return _context.job_id() is not None and not (end is not None and end.has_own_job())


def run_in_this_job(last: Stage, params: Dict[str, Any], job_name: Optional[str], parallel: bool = False) -> Deployment:
    """Runs a graph and returns when it has ended.

    :param parallel: whether to run independent stages at the same time, also on other nodes.
    """
    from .results import FinishedRun

    if job_name is not None:
        from .._tracking.metrics import set_tag

        set_tag("job_name", job_name)
    graph_run: Optional[GraphRun] = None
    if parallel:
        from .scheduler import start_parallel_run

        graph_run = start_parallel_run(last, params)
    graph_run = graph_run or GraphRun(last, params)
    graph_run.execute()
    return FinishedRun(_context.job_id() or "", graph_run)


class GraphRun:
    """One run of a graph. It releases each result when no other stage needs it any more."""

    def __init__(self, last: Stage, params: Dict[str, Any]) -> None:
        self.last = last
        self.params = params
        # The results of stages that have called `persist`, by uuid.
        self.outputs: Dict[str, Any] = {}
        self._stages = topological_order(last)
        self.record = record.start_run(last, self._stages, params)
        self._entries = {entry["uuid"]: entry for entry in self.record["stages"]}
        self._results: Dict[str, Any] = {}
        # For each result, the number of stages that still need it. The caller needs that of the last stage.
        self._users = {stage.uuid(): 0 for stage in self._stages}
        for stage in self._stages:
            for needed in stage._needed_stages():
                self._users[needed.uuid()] += 1
        self._users[last.uuid()] += 1

    def execute(self, logged_params: Optional[Dict[str, Any]] = None) -> Any:
        """Runs all stages and returns the result of the last one. Raises the exception of a stage that fails.

        :param logged_params: what to log instead of the parameters, if JSON cannot store these.
        """
        if self.params and track_file.current() is not None:
            from .._tracking.parameters import log_params

            log_params(logged_params or self.params)
        try:
            self._run_all()
        finally:
            record.write(at_end=True)
        return self._results.get(self.last.uuid())

    def _run_all(self) -> None:
        for stage in self._stages:
            self._run(stage)

    def _run(self, stage: Stage) -> StageExecution:
        """Runs a stage in this process."""
        entry = self._entries[stage.uuid()]
        entry.update(state="running", started_unix_ms=int(time.time() * 1000), node=os.environ.get("FNODE_NODE"))
        record.write()
        execution = execute(stage, self._resolve)
        entry.update(execution.entry)
        if execution.error is not None:
            raise execution.error
        assert execution.outcome is not None, "a stage without an error has an outcome"
        self._results[stage.uuid()] = execution.outcome.value
        if stage._persisted:
            self._store_output(stage, execution.outcome.value)
        self._release_needed(stage)
        return execution

    def _store_output(self, stage: Stage, value: Any) -> None:
        self.outputs[stage.uuid()] = value
        self._entries[stage.uuid()]["output"] = record.store_output(stage, value)

    def _release_needed(self, stage: Stage) -> None:
        """Forgets the results that no other stage than this one needed."""
        for needed in stage._needed_stages():
            self._users[needed.uuid()] -= 1
            if not self._users[needed.uuid()]:
                self._results.pop(needed.uuid(), None)

    def _resolve(self, stage_or_name: Any) -> Any:
        if isinstance(stage_or_name, Stage):
            return self._results[stage_or_name.uuid()]
        return self.params[stage_or_name]


def _warn_of_unknown_names(names: Set[Any]) -> None:
    from .. import _console

    if names:
        shown = ", ".join("`{}`".format(name) for name in sorted(map(str, names)))
        _console.warning("No stage uses these hyperparameters: {}. They are only logged with the job.".format(shown))
