"""A job outlives its daemon, so a request in a job waits for the next daemon and is sent again.

A request that may have arrived before is marked, and the daemon makes sure that nothing is done twice. The command line
has the same rules in `node/crates/client/src/connection/restarts.rs`.
"""

from __future__ import annotations

import os
import sys
import time

REQUEST_HEADER = "fnode-request"
REPEATED_HEADER = "fnode-repeated"

# Maximum wait in seconds for the job's own daemon. A job cannot end without it, so it gains nothing by failing early.
DAEMON_WAIT_MAX_S = 3600.0
# Maximum wait in seconds for another node that has the requested files. They may be lost for good.
PEER_WAIT_MAX_S = 60.0
# A request that loses more connections than this probably ends them itself.
_LOST_CONNECTIONS_MAX = 20
# The pause doubles from the first of these times to the second.
_PAUSE_MIN_S, _PAUSE_MAX_S = 0.05, 1.0
# A shorter wait is not reported.
_QUIET_S = 5.0


def is_in_job() -> bool:
    """Whether this process belongs to a job of the node in ``FNODE_HOME``. A job may also name an unused directory."""
    home = os.environ.get("FNODE_HOME", "")
    return "FNODE_ATTEMPT" in os.environ and bool(home) and os.path.isdir(os.path.join(home, "run"))


def _new_id() -> str:
    """A UUID of version 7."""
    random = os.urandom(10).hex()
    now = f"{time.time_ns() // 1_000_000:012x}"
    return f"{now[:8]}-{now[8:]}-7{random[:3]}-8{random[3:6]}-{random[6:18]}"


class RestartWait:
    """The tries of one request. Each ``after_`` method pauses and returns True if the request should be sent again."""

    def __init__(self) -> None:
        self.headers = {REQUEST_HEADER: _new_id()}
        self._lost_connections = 0
        self._failing_since: float | None = None
        self._unreachable_since: float | None = None
        self._is_reported = False

    @property
    def has_begun(self) -> bool:
        """Whether a try has failed."""
        return self._failing_since is not None

    def after_no_daemon(self) -> bool:
        """Nothing was sent."""
        self._unreachable_since = None
        return self._pause("the daemon does not answer; waiting for it for up to 1h")

    def after_lost_connection(self) -> bool:
        """The request may have arrived."""
        self.headers[REPEATED_HEADER] = "1"
        self._lost_connections += 1
        return self._lost_connections <= _LOST_CONNECTIONS_MAX and self.after_no_daemon()

    def after_refusal(self, code: str) -> bool:
        """The daemon has answered with this error."""
        if code == "shutting_down":
            self.headers[REPEATED_HEADER] = "1"
            return self.after_no_daemon()
        if code != "unreachable":
            return False
        if self._unreachable_since is None:
            self._unreachable_since = time.monotonic()
        is_in_time = time.monotonic() - self._unreachable_since < PEER_WAIT_MAX_S
        return is_in_time and self._pause("a node with the files does not answer; waiting for it for up to 1m")

    def _pause(self, notice: str) -> bool:
        if self._failing_since is None:
            self._failing_since = time.monotonic()
        waited_s = time.monotonic() - self._failing_since
        if waited_s >= DAEMON_WAIT_MAX_S:
            return False
        if waited_s >= _QUIET_S and not self._is_reported:
            self._is_reported = True
            print("fnode: " + notice, file=sys.stderr, flush=True)
        time.sleep(min(max(waited_s, _PAUSE_MIN_S), _PAUSE_MAX_S))
        return True
