"""Receives a job from the runner. ``node/crates/exec/src/runner/warm/plan.rs`` describes the message."""

from __future__ import annotations

import _socket
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Dict, List, Optional, Tuple

_MESSAGE_MAX = 128 << 10
# Says that the last descriptor of the message is the socket of a reusable process.
_SOCKET_VARIABLE = "FNODE_WARM_SOCKET"
# That socket gets a high number, so that the files of a job get the same numbers as after a cold start.
_SOCKET_DESCRIPTOR = 254


def receive_job(control: _socket.socket) -> Tuple[str, List[str], Dict[str, str], Optional[_socket.socket]]:
    """Waits for a job, and redirects the output to its log. Ends this process if the runner has closed the socket.

    :returns: the directory, the command, the job's own variables, and the socket on which further jobs arrive.
    """
    while True:
        message, attached, _, _ = control.recvmsg(_MESSAGE_MAX, _socket.CMSG_SPACE(12))
        if not message:
            os._exit(0)
        files = [descriptor for _, _, data in attached for descriptor in memoryview(data).cast("i")]
        pid, directory, count, *rest = os.fsdecode(message).split("\0")
        try:
            # A message can be meant for an earlier spare process that was killed.
            if int(pid) != os.getpid():
                continue
            variables = dict([text.split("=", 1) for text in rest[int(count) :]])
            logs, socket = files, None
            if variables.pop(_SOCKET_VARIABLE, None):
                logs, socket = files[:-1], _socket.socket(fileno=os.dup2(files[-1], _SOCKET_DESCRIPTOR, False))
            if logs:
                os.dup2(logs[0], 1)
                os.dup2(logs[-1], 2)
            return directory, rest[: int(count)], variables, socket
        finally:
            for descriptor in files:
                os.close(descriptor)
