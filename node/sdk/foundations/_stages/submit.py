"""Submits a graph of stages as a job."""

from __future__ import annotations

import os

from .._atomic_file import open_private
from .._errors import SubmissionError
from .._functions import FORMAT_OPTION
from .._jobs.submit import submit_task
from .serialization import serialize_graph

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Optional

    from .._jobs.deployment import Deployment
    from .stage import Stage

# In characters. The name of a job has at most 256 bytes.
_NAME_MAX = 64


def submit_graph(last: Stage, params: Dict[str, Any], job_name: Optional[str], parallel: bool) -> Deployment:
    """Submits the working directory as a job that runs the graph. Returns when the job is accepted.

    The graph is in a temporary file of the directory, which is also submitted.

    :raises SubmissionError: the graph cannot be pickled, or the node did not accept the job.
    """
    directory = os.getcwd()
    data = serialize_graph(last, params, job_name, parallel)
    filename = "foundations_stages-{}.pkl".format(os.urandom(4).hex())
    path = os.path.join(directory, filename)
    try:
        with open(path, "wb", opener=open_private) as file:
            file.write(data)
    except OSError as error:
        raise SubmissionError("cannot write {}: {}".format(path, error.strerror)) from error
    try:
        task = {"stages": {"command": ["python", "-m", "foundations._stages", filename]}}
        name = "".join(filter(str.isprintable, str(job_name or "stages of " + last.function_name())))[:_NAME_MAX]
        return submit_task(task, options=[FORMAT_OPTION, "--name=" + name])
    finally:
        os.unlink(path)
