"""Packs calls and submits them as an array of jobs. It keeps no state of these jobs."""

from __future__ import annotations

import binascii
import functools
import hashlib
import itertools
import os
import pickle
import re
import time
import zlib
from typing import Any, Dict, List, Mapping, Optional, Sequence, Set, Tuple, Union

from .. import _client, _console, _shell
from .._cache.storage import container
from .._errors import ConfigurationError, DaemonError, RefusedError, SubmissionError
from .._functions import FORMAT_OPTION
from .._functions.project import Project
from .._functions.sending import Shipment
from .._jobs import submit_options
from .._jobs.deployment import _retry
from .._sweeps import shipping
from . import pickling, worker
from .arguments import ArgumentStore
from .pickling import Memo

# Maximum size in bytes of a pickle that is a part of the plan of its array, and of a plan that is a variable.
_PICKLE_MAX, _VARIABLE_MAX = 256 << 10, 32 << 10
# Maximum size in bytes of the pickles in one plan, because each job reads all of them. And of the jobs in one array.
_PLAN_MAX, _ARRAY_MAX = 1 << 20, 1000
_NOT_FOR_CALLS = {
    "array": "use map",
    "no_outputs": "results are outputs, so remove it",
    "engine": "use foundations.submit",
}
# What the node says if too many jobs wait (``QuotaReached`` in ``proto``).
_QUEUE_IS_FULL = re.compile(r"for waiting jobs is ([1-9]\d*)(?:, with (\d+) in use)?")


class QueueFullError(SubmissionError):
    """A quota allows only `room` more jobs to wait at the moment."""

    room = 0


class Packed:
    """A pickle, or the name of its file. `files` are the names of the large values that it refers to."""

    def __init__(self, data: Union[bytes, str], files: List[str]) -> None:
        self.data, self.files = data, files


class Task:
    """What one job runs: a function, and a list with the positional and keyword arguments of each call.

    The other arguments come from their `Shipment`.
    """

    def __init__(self, name: str, function: Packed, calls: Packed, header: bytes, state: Packed, stream: int) -> None:
        self.name, self.stream = name, stream
        self.pickles = function.data, calls.data, header, state.data
        self.files = function.files + calls.files + state.files


class Submitter:
    """Sends the working directory once, and then any number of tasks.

    :param options: options of ``fnode submit``, and ``initializer`` with ``initargs``.
    :raises TypeError, ConfigurationError, NoDaemonError, SubmissionError: like `foundations.submit`.
    """

    def __init__(self, caller: str, options: Mapping[str, Any]) -> None:
        options = dict(options)
        initializer, initargs = options.pop("initializer", None), options.pop("initargs", ())
        if initializer is not None and not callable(initializer):
            raise TypeError("initializer must be a callable")
        self._initializer = initializer and functools.partial(initializer, *initargs)
        options = submit_options.check(caller, options)
        for name in _NOT_FOR_CALLS.keys() & options.keys():
            raise ConfigurationError(f"{caller} does not take {name}; {_NOT_FOR_CALLS[name]}")
        values, words = submit_options.convert(caller, options)
        # Each call then runs in several processes, and is a submission of its own.
        self.has_ranks = "nodes" in options or "processes" in options
        if self.has_ranks:
            words.append(f"--env={worker.RANKS_VARIABLE}=1")
        elif "warm" not in options:
            words.insert(0, "--env=FNODE_WARM=auto")
        words.insert(0, FORMAT_OPTION)
        self.directory, self.has_files = os.getcwd(), not options.get("no_bundle")
        self._project = Project(self.directory, has_files=self.has_files)
        self._prepared_with = dict(os.environ)
        self.job: Dict[str, Any] = shipping.prepare_module(["python", "-m", __package__], words, values)
        # This default would replace the PYTHONPATH of the node, and ``python -m`` searches the directory anyway.
        if self.job["env"].get("PYTHONPATH") == ".":
            del self.job["env"]["PYTHONPATH"]
        self.arguments = ArgumentStore(self.job["project"])
        self._last_state: Tuple[List[bytes], Packed] = [], Packed(b"", [])

    def pack(self, function: Any, batches: Sequence[Sequence[Any]], memo: Optional[Memo] = None) -> List[Task]:
        """Returns a task for each batch of calls. Later changes of the values have no effect on them.

        :param memo: the large values of earlier calls, if the caller knows that they have not changed.
        :raises SubmissionError: a value cannot be pickled.
        """
        memo = memo or Memo()
        name = str(getattr(function, "__name__", type(function).__name__))
        shipment = Shipment(self._project, "the call")
        shared = self._pack(shipment, function, memo)
        packed = [self._pack_apart(shipment, batch, memo) for batch in batches]
        shipment.pickle(self._initializer)
        values = shipment.state(), self._initializer
        header = pickle.dumps(dict(shipment.header(), working=self._working_directory()), 4)
        if shipment.shares_parameters and all(len(batch) == 1 for batch in batches):
            # Only in one pickle does a global optimizer still train a model that is an argument.
            states = [self._pack(shipment, (*values, (function, batch[0])), memo) for batch in batches]
            repeated = shared.files
        else:
            if shipment.shares_parameters:
                _console.warning_once(
                    "An argument and a global share parameters of torch, but each gets its own copy. Pass chunksize=1."
                )
            states = [self._pack_state(shipment, values, memo)] * len(batches)
            repeated = shared.files + [file for state in states[:1] for file in state.files]
        streams = itertools.accumulate(map(len, batches), initial=shipment.first_stream(sum(map(len, batches))))
        for file in repeated * (len(batches) - 1):
            self.arguments.use(file)
        return [Task(name, shared, calls, header, state, at) for calls, state, at in zip(packed, states, streams)]

    def _working_directory(self) -> Optional[str]:
        path = self._project.relative(os.getcwd())
        if path is None:
            text = "Calls run in a copy of {}, and not in {}. Create the executor after the change of directory."
            _console.warning_once(text.format(self._project.directory, os.getcwd()))
        return path

    def _pack_state(self, shipment: Shipment, state: Any, memo: Memo) -> Packed:
        if shipment.object_bytes <= max(_PICKLE_MAX, shipment.array_bytes):
            return self._pack(shipment, state, memo)
        # Only a pickle shows whether the globals have changed. It takes less time than the search for large values.
        pickled = shipment.pickle(state)
        digests = [hashlib.sha256(part).digest() for part in (memoryview(pickled.data), *pickled.buffers)]
        earlier, packed = self._last_state
        held = list(filter(self.arguments.use, packed.files))
        if digests != earlier or held != packed.files:
            self.arguments.release(held)
            packed = self._pack(shipment, state, memo)
            self._last_state = digests, packed
        return packed

    def _pack_apart(self, shipment: Shipment, batch: Sequence[Any], memo: Memo) -> Packed:
        """A call may change its arguments. So unless they are plain, it is a pickle of its own within the batch."""
        places = [at for at, call in enumerate(batch) if len(batch) > 1 and not pickling.is_plain(call)]
        apart = {at: self._pack(shipment, batch[at], memo) for at in places}
        whole = self._pack(shipment, [apart[at].data if at in apart else call for at, call in enumerate(batch)], memo)
        return Packed(whole.data, [file for it in (whole, *apart.values()) for file in it.files])

    def _pack(self, shipment: Shipment, value: Any, memo: Memo) -> Packed:
        # Each value is kept until the end, because another one could get its identity.
        seen: Dict[int, Tuple[Any, Optional[Tuple[str, int]]]] = {}

        def reference_to(part: Any) -> Any:
            if id(part) not in seen:
                if not pickling.may_be_shared(part):
                    return None
                name = self._file_of(shipment, part, memo)
                # The number keeps equal values apart.
                seen[id(part)] = part, (name, len(seen)) if name else None
            return seen[id(part)][1]

        pickled = shipment.pickle(value, reference_to)
        files = [reference[0] for _, reference in seen.values() if reference]
        if pickled.bytes <= _PICKLE_MAX:
            return Packed(container.pack_pickled(pickled, (), {}).joined(), files)
        name = self._store(pickled)
        return Packed(name, [*files, name])

    def _file_of(self, shipment: Shipment, value: Any, memo: Memo) -> str:
        """The name of the file of a value that is large, or that an earlier call had. Otherwise empty."""
        name = memo.get(value)
        if not (name and self.arguments.use(name)):
            name = self._store(shipment.pickle(value)) if name is not None or pickling.is_large(value) else ""
            memo.set(value, name)
        return name

    def _store(self, pickled: container.PickledValue) -> str:
        return self.arguments.add(container.pack_pickled(pickled, (), {}))

    def send(self, group: str, tasks: Sequence[Task], limit: Optional[int] = None) -> None:
        """Submits the tasks as the jobs of `job_ids`, of which at most `limit` run at a time.

        :raises SubmissionError, DaemonError: the node did not accept them.
        """
        # Pickle stores an object once, so calls with the same function share it.
        same: Dict[Any, Any] = {}
        plan = {
            "tasks": [(*(same.setdefault(data, data) for data in task.pickles), task.stream) for task in tasks],
            "versions": self.arguments.upload({file for task in tasks for file in task.files}),
        }
        job = dict(self.job, id=group, command=[*self.job["command"], tasks[0].name])
        job["env"] = {**job["env"], worker.VARIABLE: self._variable(zlib.compress(pickle.dumps(plan, 4), 1), tasks[0])}
        changed = _shell.changes(_client.default(), self._prepared_with)
        job["shell"] = [*job["shell"], changed] if changed else job["shell"]
        job["array"] = f"0-{len(tasks) - 1}" + (f"%{limit}" if limit else "") if len(tasks) > 1 else ""
        try:
            warning = _retry(lambda: _client.default().request("POST", "/jobs", job)).get("warning")
        except RefusedError as error:
            if quota := _QUEUE_IS_FULL.search(str(error)):
                full = QueueFullError(str(error))
                full.room = max(0, int(quota[1]) - int(quota[2] or 0))
                raise full from None
            # The id is new, so a conflict can mean that only the response to an earlier request was lost.
            if error.code != "conflict" or not _exists(group):
                raise SubmissionError(str(error)) from None
        else:
            if warning:
                _console.warning_once(warning)

    def _variable(self, plan: bytes, first: Task) -> str:
        if len(plan) <= _VARIABLE_MAX:
            return binascii.b2a_base64(plan, newline=False).decode("ascii")
        name = self.arguments.add(container.Container([plan]))
        first.files.append(name)
        return f"{self.arguments.upload({name})[name]}:{name}"


def first_array(tasks: Sequence[Task]) -> int:
    """How many of the tasks fit into one array. At least one does."""
    size = 0
    seen: Set[Union[bytes, str]] = set()
    for count, task in enumerate(tasks[:_ARRAY_MAX]):
        new = set(task.pickles) - seen
        size += sum(map(len, new))
        seen |= new
        if count and (size > _PLAN_MAX or task.name != tasks[0].name):
            return count
    return min(len(tasks), _ARRAY_MAX)


def new_group() -> str:
    """An id for a submission: a UUID of version 7."""
    digits = f"{time.time_ns() // 10**6:012x}{os.urandom(10).hex()}"
    return f"{digits[:8]}-{digits[8:12]}-7{digits[13:16]}-8{digits[17:20]}-{digits[20:]}"


def job_ids(group: str, count: int) -> List[str]:
    """The ids of the jobs of a submission."""
    return [f"{group}/{index}" for index in range(count)] if count > 1 else [group]


def _exists(group: str) -> bool:
    try:
        return bool(_client.default().job(group))
    except DaemonError:
        return False


def count_slots(cpus: float, memory_bytes: int, gpus: int) -> int:
    """About how many jobs with these needs the cluster runs at the same time when it is idle."""
    slots = 0
    for node in _retry(lambda: _client.default().request("GET", "/nodes"))["nodes"]:
        if node["presence"] == "alive" and node["accepting"] in ("yes", "starting"):
            needs = ((node["cpu_milli"], cpus * 1000), (node["memory_bytes"], memory_bytes), (len(node["gpus"]), gpus))
            slots += min((int(has // need) for has, need in needs if need), default=0)
    return slots
