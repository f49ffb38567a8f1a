"""A suite is one command with tests: pytest for a module, nextest, `node --test`, or a check such as a linter.

Each suite has its own process, because modules of tests set variables and signal handlers when they are imported.
"""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
LOGS = TARGET / "test-logs"
# The suites that scripts/test has chosen for pytest, as JSON.
PLAN = LOGS / "suites.json"
# pytest, its workers and readline set these variables for themselves. A suite gets the values of the user.
RESTORED_VARIABLES = ("PYTHONPATH", "COLUMNS", "LINES")
CPUS = len(os.sched_getaffinity(0))
OWN_VERSION = "{}.{}".format(*sys.version_info)
# Time for a command to stop its nodes after an interrupt.
CLEANUP_S = 20


class Tier(enum.IntEnum):
    """`CONTENTS` in command.py says what each tier adds."""

    QUICK, DEFAULT, GATE, THOROUGH, PACKAGING = range(5)


@dataclasses.dataclass
class Suite:
    name: str
    command: list[str]
    # The first tier that runs it.
    tier: Tier = Tier.GATE
    # The tools of scripts/test-tools without which it is skipped, separated by spaces.
    needs: str = ""
    # The tools that it can do without.
    wants: str = ""
    variables: dict[str, str] = dataclasses.field(default_factory=dict)
    uses_program: bool = True
    # Whether it keeps several processors busy, so that no other suite may run beside it.
    runs_alone: bool = False
    # If this is set, the suite is skipped with this reason.
    skip: str = ""
    directory: str = "."
    timeout_s: int = 3600
    # The JUnit report that the command writes. Without one, the suite is one test, whose result is its exit code.
    report: str = ""

    @property
    def log(self) -> Path:
        return file_of(self.name, ".log")


def file_of(name: str, suffix: str) -> Path:
    return LOGS / (re.sub(r"[^\w.]+", "-", name) + suffix)


def call(command: list[str], timeout_s: float | None = None, cleanup_s: int = CLEANUP_S, **options: Any) -> int:
    """Returns the exit code of a command. After an interrupt or the timeout, it ends the command with its children."""
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL, preexec_fn=_lead_group, **options)
    try:
        return process.wait(timeout_s)
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGINT)
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(cleanup_s)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def _lead_group() -> None:
    os.setpgrp()
    # Programs that a shell starts in the background ignore Ctrl-C, and their children would inherit this.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
