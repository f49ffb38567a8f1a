"""The process of a worker. Its standard input is a socket to ``fnode replica``. All numbers are little-endian.

1. The replica sends one line of JSON that names the models. The worker loads, and responds with a greeting.
2. The replica sends batches: `_BATCH`, and for each call `_CALL` and its body.
3. The worker responds to each call in order, with `_RESULT` and a body. After each piece of a stream, it waits for one
   byte: 1 asks for the next piece, and 0 for the end.

A template gets no batches. For each socket that the replica sends, it forks a worker.
"""

from __future__ import annotations

import _signal
import _socket
import gc
import json
import os
import struct
import sys

from . import LoadError, calls
from .repository import Repository

# Operation, naming, source, entrypoint, number of calls.
_BATCH = struct.Struct("<BBIII")
# Length of the body, length of its JSON, rows.
_CALL = struct.Struct("<III")
# Length of the body, kind, status, length of the JSON before binary tensors, sum and number of predictions.
_RESULT = struct.Struct("<IBHIdI")
_WHOLE, _PIECE, _END = range(3)
# These packages start threads that a forked process would wait for forever.
_NOT_FORKABLE = ("onnxruntime", "tensorflow", "jax", "grpc")


class Channel:
    """The socket to the replica."""

    def __init__(self, descriptor: int) -> None:
        os.set_inheritable(descriptor, False)
        self.socket = _socket.socket(fileno=descriptor)
        self.socket.setblocking(True)
        self.reader = open(descriptor, "rb", closefd=False)
        # A process that the model forks must not hide the end of the worker from the replica.
        os.register_at_fork(after_in_child=self.socket.close)

    def read(self, count: int) -> bytes:
        data = self.reader.read(count)
        if len(data) < count:
            raise EOFError
        return data

    def greet(self, **fields: object) -> None:
        self.socket.sendall(_frame(_WHOLE, json.dumps(dict(fields, pid=os.getpid())).encode()))


def _frame(kind: int, body: bytes) -> bytes:
    return _RESULT.pack(len(body), kind, 200, 0, 0.0, 0) + body


def main() -> None:
    """Runs until the replica closes the socket."""
    # The replica gets these signals, too. It needs its workers for the requests that are still open.
    for number in (_signal.SIGTERM, _signal.SIGINT):
        _signal.signal(number, lambda *_: None)
    channel = Channel(os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    # A replica may be older than this package.
    order = {"first_load": "now", "may_install": False, **json.loads(channel.reader.readline())}
    try:
        offer = {"openai_hint": "use /predict, or serve a language model or a model of Sentence Transformers"}
        if any(source["format"] in ("pretrained", "adapter", "gguf") for source in order["sources"]):
            from . import engines

            offer.update(engines.prepare(order))
        has_engine = "engines" in offer or order["first_load"] == "on_demand"
        repository = Repository(order["sources"], order["memory_bytes"], has_engine)
        entrypoints = repository.describe()
    except LoadError as error:
        channel.greet(error=str(error))
        _exit()
    # The collector would otherwise visit the objects of all imports, and copy their pages in each forked worker.
    if len(order["sources"]) == 1:
        gc.freeze()
    is_template = order["may_fork"] and _can_fork()
    channel.greet(entrypoints=entrypoints, is_template=is_template, **offer)
    executor = calls.Executor(repository, order["service"], order.get("batches_all", False))
    try:
        _serve(_fork_on_request(channel) if is_template else channel, executor)
    except (EOFError, ConnectionError):
        _exit()


def _exit() -> None:
    """Ends the process without waiting for threads of the model."""
    sys.stdout.flush()
    os._exit(0)


def _can_fork() -> bool:
    threading = sys.modules.get("threading")
    if (threading and threading.active_count() > 1) or any(name in sys.modules for name in _NOT_FORKABLE):
        return False
    paths = (os.path.realpath("/proc/self/fd/" + name) for name in os.listdir("/proc/self/fd"))
    return not any(path.startswith(("/dev/nvidia", "/dev/kfd", "/dev/dri", "/dev/dxg")) for path in paths)


def _fork_on_request(channel: Channel) -> Channel:
    """Returns only in the forked workers."""
    previous = _signal.signal(_signal.SIGCHLD, _signal.SIG_IGN)
    while True:
        data, messages, _, _ = channel.socket.recvmsg(1, _socket.CMSG_SPACE(4))
        if not data:
            raise EOFError
        (descriptor,) = struct.unpack("i", messages[0][2][:4])
        if os.fork() == 0:
            _signal.signal(_signal.SIGCHLD, previous)
            if "numpy.random" in sys.modules:
                # All workers would draw the same numbers.
                sys.modules["numpy.random"].seed()
            own = Channel(descriptor)
            own.greet()
            return own
        os.close(descriptor)


def _serve(channel: Channel, executor: calls.Executor) -> None:
    read = channel.read
    while True:
        operation, naming, source, entrypoint, count = _BATCH.unpack(read(_BATCH.size))
        bodies = []
        for _ in range(count):
            length, json_length, rows = _CALL.unpack(read(_CALL.size))
            bodies.append((read(length), json_length, rows))
        _respond(channel, executor.execute(operation, naming, source, entrypoint, bodies))


def _respond(channel: Channel, results: list) -> None:
    frames = []
    for result in results:
        if type(result) is tuple:
            status, body, json_length, (total, count) = result
            frames += (_RESULT.pack(len(body), _WHOLE, status, json_length, total, count), body)
            continue
        for piece in result:
            channel.socket.sendall(b"".join(frames) + _frame(_PIECE, piece))
            frames = []
            if channel.read(1) == b"\0":
                result.close()
        frames.append(_frame(_END, b""))
    channel.socket.sendall(b"".join(frames))
