"""Pipelines: jobs that wait for other jobs and read their outputs. This works inside and outside of jobs.

Example::

    import foundations

    pipeline = foundations.pipelines.run("pipeline.yaml", params={"epochs": 10}).wait()
    if pipeline.state == "failed":
        pipeline.retry()
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
import tempfile
import time
from typing import Any, Dict, Iterable, Iterator, List, Mapping, Optional, Union

from . import _client, _program, _project
from ._jobs import submit_options
from ._process import end

__all__ = ["Pipeline", "get", "list", "run"]

# Maximum time in seconds for which one request waits for the end of a step.
_WAIT_S = 10
# Minimum time in seconds between two such requests.
_PAUSE_S = 0.05

_Path = Union[str, "os.PathLike[str]"]
_Definition = Union[_Path, Mapping[str, Any]]


class Pipeline:
    """A submitted pipeline. Its attributes are from the last request; `refresh` reads them again."""

    def __init__(self, info: Dict[str, Any]) -> None:
        self.id: str = info["id"]
        self.name: str = info["name"]
        self._named = self.id
        self._info = info

    def __repr__(self) -> str:
        return "<Pipeline {} {} ({})>".format(self.name, self.id, self.state)

    @property
    def state(self) -> str:
        """``running``, ``completed``, ``failed``, ``stopped`` or ``incomplete``."""
        return str(self._info["state"])

    @property
    def steps(self) -> Dict[str, Dict[str, Any]]:
        """The steps by name, as in ``fnode pipeline show --json``: each has a ``state``, a ``reason`` and a ``job``."""
        if "steps" not in self._info:
            self.refresh()
        return {step["name"]: step for step in self._info["steps"]}

    def refresh(self) -> Pipeline:
        """Reads the state again."""
        self._info = _client.default().request("GET", "/pipelines/" + self.id)
        return self

    def wait(self, timeout: Optional[float] = None) -> Pipeline:
        """Waits until no step runs or waits any more. A failure is not an error; see `state`.

        :param timeout: maximum time in seconds.
        :raises TimeoutError: the pipeline still runs. It is not stopped.
        """
        deadline = time.monotonic() + (float("inf") if timeout is None else timeout)
        while self.refresh().state == "running":
            left_s = deadline - time.monotonic()
            if left_s <= 0:
                raise TimeoutError("pipeline {} has not ended in {:g} s; it continues".format(self.id, timeout))
            time.sleep(_PAUSE_S)
            active = [step for step in self.steps.values() if step["state"] in ("waiting", "queued", "running")]
            if active and left_s >= 1:
                path = "/jobs/{}/wait?timeout_s={}".format(active[0]["job"]["id"], int(min(left_s, _WAIT_S)))
                _client.default().request("GET", path, timeout_s=6 * _WAIT_S)
        return self

    def stop(self) -> Pipeline:
        """Stops all steps that run or wait.

        :raises RefusedError: there are none.
        """
        _client.default().request("POST", "/pipelines/{}/stop".format(self._id_to_change()))
        return self.refresh()

    def retry(
        self,
        *,
        start_at: Union[str, Iterable[str]] = (),
        fresh: Union[bool, _Definition] = False,
        params: Optional[Mapping[str, Any]] = None,
        directory: Optional[_Path] = None,
        restart: bool = False,
        **options: Any,
    ) -> Pipeline:
        """Continues the failed steps, and runs all steps after them. The others are kept with their outputs.

        :param start_at: steps that run again even if they have succeeded.
        :param fresh: True reads the file again and sends the current code. It may also be a new definition.
        :param params: new values of parameters. They need `fresh`, and so does `directory`.
        :param restart: whether the steps start from the beginning, and not from their checkpoints.
        :param options: options of ``fnode submit`` that change for these steps, such as ``memory="32GiB"``.
        :raises CommandError: no step has failed or changed.
        """
        flags = _program.options(**{"from": [start_at] if isinstance(start_at, str) else [*start_at]})
        flags += _program.options(restart=restart) + submit_options.words(submit_options.check("retry", options), True)
        with contextlib.ExitStack() as stack:
            if isinstance(fresh, Mapping) and not directory:
                flags += _program.options(dir=os.getcwd(), here=True)
            source = fresh if isinstance(fresh, bool) else stack.enter_context(_as_file(fresh))
            flags += _program.options(fresh=source, param=_pairs(params), dir=directory)
            self._info = _program.run("pipeline", "retry", self._id_to_change(), *flags)
        return self

    def remove(self) -> None:
        """Removes the pipeline from all lists. Its jobs stay.

        :raises RefusedError: it has not ended.
        """
        _client.default().request("DELETE", "/pipelines/" + self._id_to_change())

    def _id_to_change(self) -> str:
        _client.default().check_change(self._named, "pipeline", self.id)
        return self.id


def run(
    definition: _Definition,
    *,
    params: Optional[Mapping[str, Any]] = None,
    name: Optional[str] = None,
    project: Optional[str] = None,
    directory: Optional[_Path] = None,
) -> Pipeline:
    """Submits a pipeline, and returns when the cluster has stored all its steps.

    :param definition: the path of a YAML file, or a dictionary with the same keys.
    :param params: values for the parameters of the definition.
    :param directory: the code of the steps. The default is the git repository around the file, or around the current
        directory.
    :raises CommandError: the definition has a mistake, or the node has refused a step.
    """
    flags = _program.options(param=_pairs(params), name=name, project=project, dir=directory)
    if isinstance(definition, Mapping) and not directory:
        flags += _program.options(dir=os.getcwd(), here=True)
    with _as_file(definition) as path:
        end.note_submission()
        return Pipeline(_program.run("pipeline", "run", path, *flags))


def get(pipeline: str) -> Pipeline:
    """The pipeline with this id, or your newest one with this name, or else that of a colleague.

    :raises NotFoundError: there is no such pipeline.
    """
    found = Pipeline(_client.default().request("GET", "/pipelines/" + _client.segment(pipeline)))
    found._named = pipeline
    for note in found._info.get("warnings", ()):
        print("fnode: " + note, file=sys.stderr)
    return found


def list(project: Optional[str] = None, limit: int = 50, user: Optional[str] = None) -> List[Pipeline]:
    """The newest pipelines of the cluster, a project or a user. `limit` is at most 200.

    :param project: the default is the project that ``fnode.toml`` names. Without that, or with ``""``, all projects count.
    """
    query = _client.query({"project": _project.of_list(project), "user": user or "", "limit": str(limit)})
    return [Pipeline(info) for info in _client.default().request("GET", "/pipelines?" + query)["pipelines"]]


def _pairs(params: Optional[Mapping[str, Any]]) -> List[str]:
    def text(value: Any) -> str:
        return str(value).lower() if isinstance(value, bool) else str(value)

    return ["{}={}".format(name, text(value)) for name, value in (params or {}).items()]


@contextlib.contextmanager
def _as_file(definition: _Definition) -> Iterator[str]:
    if not isinstance(definition, Mapping):
        yield os.path.abspath(definition)
        return
    with tempfile.TemporaryDirectory() as directory:
        path = os.path.join(directory, "pipeline.json")
        with open(path, "w", encoding="utf-8") as file:
            json.dump({**definition}, file, indent=1, ensure_ascii=False, default=os.fspath)
        yield path
