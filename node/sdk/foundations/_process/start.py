"""Starts a job for a script or notebook that a user has started, when it imports this package.

One request to the daemon creates the job. This process then sets the environment variables that a node sets for every
job. Programs that it starts inherit them, so they belong to the same job. Without a daemon, one line says that the
program is not tracked, and the program runs as usual.
"""

from __future__ import annotations

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Optional, Union

    from .notebook import Notebook
    from .script import Script

    Program = Union[Script, Notebook]

# Maximum time in seconds that the import waits for the daemon.
TIMEOUT_S = 3.0


def start_job_at_import() -> None:
    """Starts a job if this process is a script or notebook of a user.

    :raises ConfigurationError: ``fnode.toml`` is invalid. The results would otherwise be missing in their project.
    """
    if os.environ.get("FOUNDATIONS_COMMAND_LINE") == "True":
        return
    program = _find_program()
    if program is not None:
        _check_project_file()
        start_job(program)


def _check_project_file() -> None:
    from .. import _project_file

    try:
        directory = os.getcwd()
    except OSError:
        # `start_job` reports this.
        return
    _project_file.read(directory)


def start_job(program: Program) -> None:
    """Starts a job for this process. If that fails, prints the reason."""
    try:
        _start_job(program)
    except Exception as error:
        # The program must run even if it cannot be tracked.
        from .. import _console

        _console.warning("{} This {} is not tracked.".format(_sentence(error), program.kind))
        _console.silence_not_a_job()


def _find_program() -> Optional[Program]:
    """The script or notebook that runs in this process. None for prompts, ``python -m``, ``python -c`` and tools."""
    get_ipython = getattr(sys.modules.get("IPython"), "get_ipython", None)
    shell = get_ipython() if get_ipython is not None else None
    if shell is not None:
        from .notebook import find_notebook

        return find_notebook(shell)
    from .script import find_script

    return find_script()


def _start_job(program: Program) -> None:
    from .. import _home, _project
    from . import end

    directory = os.getcwd()
    project, source = _project.find(directory, _given_project(program))
    request = _request(program, directory, project)
    with _project.storing(project, source, directory):
        if _home.uses_lab():
            from .._laptop import tracking

            object_stores, response = {}, tracking.begin(request)
        else:
            object_stores = _object_stores(program)
            response = _send(program, request, object_stores)
    variables = _variables(response, request["project"], object_stores)
    previous = {name: os.environ.get(name) for name in variables}
    os.environ.update(variables)
    end.record_own_job(end.OwnJob(program, response.get("end_pipe", ""), previous, response.get("finish")))
    program.on_start(response["job"])


def _given_project(program: Program) -> Optional[str]:
    from .. import _config

    return (
        # Known only if this process has had a job before.
        _config.project_name()
        or program.project_name()
        or os.environ.get("FOUNDATIONS_PROJECT_NAME")
        or os.environ.get("PROJECT_NAME")
    )


def _request(program: Program, directory: str, project: str) -> Dict[str, Any]:
    request = {"project": project, "command": program.command(), "directory": directory, "pid": os.getpid()}
    job_id = os.environ.get("FOUNDATIONS_JOB_ID")
    if job_id:
        request["job_id"] = job_id
    user = os.environ.get("FNODE_USER") or os.environ.get("FOUNDATIONS_USER")
    if user:
        request["user"] = user
    return request


def _object_stores(program: Program) -> Dict[str, str]:
    """The object stores in ``config/execution/default.config.yaml``. An error there costs only a warning."""
    from .. import _config
    from .._errors import ConfigurationError

    config = _config.find_execution_config()
    try:
        return {} if config is None else _config.end_points(config)
    except ConfigurationError as error:
        _warn_not_uploaded(program, error)
        return {}


def _send(program: Program, request: Dict[str, Any], object_stores: Dict[str, str]) -> Dict[str, Any]:
    """Sends the request and returns the response. Removes the object stores that the daemon rejects.

    :raises DaemonError: the daemon does not answer, or it rejects something else.
    """
    from .. import _client
    from .._errors import RefusedError

    while True:
        try:
            return _client.default_with_timeout(TIMEOUT_S).track_process(dict(request, **object_stores))
        except RefusedError as error:
            rejected = [name for name in object_stores if _variable(name) in str(error)]
            if not rejected:
                raise
            for name in rejected:
                del object_stores[name]
            _warn_not_uploaded(program, error)


def _warn_not_uploaded(program: Program, error: Exception) -> None:
    from .. import _console

    text = "{} The results of this {} are stored only in this cluster."
    _console.warning(text.format(_sentence(error), program.kind))


def _variables(response: Dict[str, Any], project: str, object_stores: Dict[str, str]) -> Dict[str, str]:
    """The environment variables of the job."""
    from .. import _context, _home

    address = _home.find()
    job_id = response["job"]
    user = response.get("user") or _context.user_name()
    variables = {
        **{_variable(name): url for name, url in object_stores.items()},
        "FNODE_JOB_ID": job_id,
        "FNODE_PROJECT": project,
        "FNODE_USER": user,
        "FNODE_HOME": address.home,
        "FNODE_TRACK": response["track"],
        "FNODE_ARTIFACTS_DIR": response["artifacts_dir"],
        "FOUNDATIONS_JOB_ID": os.environ.get("FOUNDATIONS_JOB_ID") or job_id,
        "FOUNDATIONS_PROJECT_NAME": project,
        "FOUNDATIONS_USER": user,
    }
    for name, value in (("FNODE_NODE", response.get("node")), ("FNODE_BIN", address.binary)):
        if isinstance(value, str) and value and name not in os.environ:
            variables[name] = value
    if _home.uses_lab():
        del variables["FNODE_HOME"]
    return variables


def _variable(object_store: str) -> str:
    """The environment variable for an object store: ``archive`` is in `FNODE_ARCHIVE`."""
    return "FNODE_" + object_store.upper()


def _sentence(error: Exception) -> str:
    text = " ".join(str(error).split()) or type(error).__name__
    return text if text.endswith((".", ")")) else text + "."
