"""The suites that scripts/test has chosen, as tests of pytest. With pytest-xdist, several of them run at a time."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path
from typing import Callable

import pytest

from gate import allowed, reports
from gate.suite import PLAN, RESTORED_VARIABLES, ROOT, Suite, call

SUITES = [Suite(**fields) for fields in json.loads(PLAN.read_text())]


def environment_of(suite: Suite) -> dict[str, str]:
    """The variables of this pytest and its workers must not reach the suite."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    for name in RESTORED_VARIABLES:
        inherited.pop(name, None)
    return {**inherited, **suite.variables}


def run(suite: Suite) -> str:
    """Returns why the suite has failed, or an empty text."""
    if suite.report:
        Path(suite.report).unlink(missing_ok=True)
    with suite.log.open("ab") as log:
        directory, environment = ROOT / suite.directory, environment_of(suite)
        try:
            code = call(suite.command, suite.timeout_s, cwd=directory, env=environment, stdout=log, stderr=log)
        except subprocess.TimeoutExpired:
            return f"it took more than {suite.timeout_s} s"
    if code != 0:
        return f"its exit code is {code}"
    return "it has run no test" if suite.report and not reports.read(suite.report) else ""


@pytest.mark.parametrize("suite", SUITES, ids=lambda suite: suite.name)
def test(suite: Suite, record_property: Callable[[str, str], None]) -> None:
    if suite.skip:
        pytest.skip(suite.skip)
    problem = run(suite)
    failed = [result.name for result in reports.read(suite.report) if result.outcome == "failed"]
    if failed and all(name in allowed.RETRIES for name in failed):
        problem = run(suite)
        if not problem:
            record_property("flaky", ", ".join(failed))
    if problem:
        output = suite.log.read_text(errors="replace")[-reports.RECAP_MAX :]
        pytest.fail(f"{output}\n{problem}; its output is in {suite.log}", pytrace=False)
