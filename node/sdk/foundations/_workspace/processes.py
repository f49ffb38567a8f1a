"""Measures the CPU time of all processes that were started in a workspace."""

import collections
import contextlib
import os

_PR_SET_CHILD_SUBREAPER = 36


def adopt_orphans():
    """Keeps programs below this process whose terminal was closed, so that their work still counts."""
    with contextlib.suppress(ImportError, OSError, AttributeError):
        import ctypes

        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def cpu_ms(children):
    """The CPU time of all descendants, also of those that have ended. `children` are our own ``Popen`` objects."""
    own = {child.pid for child in children if child.poll() is None}
    below, states = collections.defaultdict(list), {}
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(OSError, IndexError), open("/proc/{}/stat".format(pid), "rb") as file:
            fields = file.read().rpartition(b")")[2].split()
            below[int(fields[1])].append((pid, sum(map(int, fields[11:15]))))
            states[pid] = fields[0]
    ended = os.times()
    ticks, pending = 0, list(below[os.getpid()])
    for pid, _ in pending:
        if states[pid] == b"Z" and pid not in own:
            with contextlib.suppress(ChildProcessError):
                os.waitpid(pid, os.WNOHANG)
    while pending:
        pid, used = pending.pop()
        ticks += used
        pending += below.pop(pid, [])
    return int(1000 * (ticks / os.sysconf("SC_CLK_TCK") + ended.children_user + ended.children_system))
