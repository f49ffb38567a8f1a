"""The commands of the suites in suites.py: pytest in some Python, nextest, and `node --test`."""

from __future__ import annotations

import dataclasses
import functools
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from gate.suite import CPUS, OWN_VERSION, ROOT, TARGET, Suite, Tier, file_of

GIVEN_PROGRAM = os.environ.get("FNODE_TEST_BIN")
PROGRAM = str((ROOT / (GIVEN_PROGRAM or TARGET / "debug/fnode")).resolve())
# Suites name their tests from node/tests, except in these folders.
FOLDERS = {"package": "node/sdk/tests", "gate": "scripts/gate/tests", "manual": "scripts/manual/tests"}
# The tests in these folders call the Python package in their own process.
WITH_PACKAGE = "package sdk containers gpus people pipelines queue services sweeps workspaces".split()
# With these options, pytest prints a line when a test begins, so the log shows where a suite hangs.
PYTEST_OPTIONS = ["--verbose", "--tb=short", "--no-header", "-p", "no:xdist", "-p", "no:xdist.looponfail"]
MARKERS = {Tier.THOROUGH: "not packaging", Tier.PACKAGING: ""}
MARKERS_OF_GATE = "(gate or not thorough) and not variant and not packaging"
NEXTEST_PROFILES = {Tier.QUICK: "quick", Tier.DEFAULT: "commit", Tier.GATE: "gate"}


@dataclasses.dataclass
class Pytest:
    """Python tests that run in one process."""

    # Folders, modules or classes, separated by spaces, as in "mlflow hub/test_s3 package/test_stages::Results".
    tests: str
    # A virtual environment of scripts/test-tools. Without one, the Python of scripts/test runs the tests.
    environment: str = ""
    # By default, the tier of the first module.
    tier: Tier | None = None
    # Tells apart the suites that begin with the same tests. By default, it is the environment.
    label: str = ""
    needs: str = ""
    wants: str = ""
    variables: dict[str, str] = dataclasses.field(default_factory=dict)
    # An expression for the option -k of pytest.
    only: str = ""
    # The version of another Python of this machine.
    version: str = OWN_VERSION
    runs_alone: bool = False
    timeout_s: int = 3600

    def suite(self, run_tier: Tier) -> Suite:
        tests = self.tests.split()
        name = ", ".join(filter(None, [tests[0], self.label or self.environment]))
        tier = tier_of(tests[0]) if self.tier is None else self.tier
        variables = {"FNODE_TEST_TIER": depth(tier, run_tier), **self.variables}
        if tests[0].partition("/")[0] in WITH_PACKAGE:
            variables.update(PYTHONDONTWRITEBYTECODE="1", FNODE_TEST_BIN=PROGRAM)
        else:
            variables.update(FNODE_BIN=PROGRAM)
        markers = MARKERS.get(Tier[variables["FNODE_TEST_TIER"].upper()], MARKERS_OF_GATE)
        python = python_of(self.environment) if self.environment else find_python(self.version)
        report = str(file_of(name, ".xml"))
        command = [*pytest_command(python, self.version), *PYTEST_OPTIONS, f"--junit-xml={report}"]
        return Suite(
            name,
            [*command, "-m", markers, "-k", self.only, *map(path_of, tests)],
            tier,
            needs=f"pytest-{self.version} {self.environment} {self.needs}",
            wants=self.wants,
            variables=variables,
            uses_program=tier > Tier.QUICK and tests[0] not in ("gate", "manual"),
            runs_alone=self.runs_alone,
            timeout_s=self.timeout_s,
            report=report,
        )


def depth(tier: Tier, run_tier: Tier) -> str:
    """The value of FNODE_TEST_TIER for a suite. In the thorough run, the suites of earlier tiers try all cases."""
    return (max(tier, Tier.THOROUGH) if run_tier >= Tier.THOROUGH else tier).name.lower()


def pytest_command(python: str = sys.executable, version: str = OWN_VERSION) -> list[str]:
    return [python, str(TARGET / f"pytest-{version}/site-packages")]


def python_of(environment: str) -> str:
    return str(TARGET / environment / "bin/python")


@functools.lru_cache(maxsize=None)
def find_python(version: str) -> str:
    """Returns a Python of this version from the path or from pyenv, or an empty text."""
    if version == OWN_VERSION:
        return sys.executable
    pyenv = Path(os.environ.get("PYENV_ROOT", "~/.pyenv")).expanduser()
    for path in [shutil.which(f"python{version}"), *sorted(pyenv.glob(f"versions/{version}.*/bin/python3"))]:
        if path and subprocess.run([path, "-c", ""], capture_output=True, check=False).returncode == 0:
            return str(path)
    return ""


def path_of(test: str) -> str:
    """The argument of pytest for a name such as `package/test_stages::Results`."""
    place, separator, member = test.partition("::")
    folder, _, module = place.partition("/")
    directory = FOLDERS.get(folder, f"node/tests/{folder}")
    return f"{directory}/{module}.py{separator}{member}" if module else directory


def source_of(test: str) -> str:
    """The text of a module. A folder has none, and neither has a missing module, which pytest then reports."""
    path = ROOT / path_of(test).partition("::")[0]
    return path.read_text("utf-8") if path.is_file() else ""


def tier_of(test: str) -> Tier:
    """The tier that the `pytestmark` of a module names. Tests of the package are quick unless they start nodes."""
    source = source_of(test)
    if marked := re.search(r"^pytestmark = pytest\.mark\.(thorough|packaging)", source, re.MULTILINE):
        return Tier[marked[1].upper()]
    return Tier.QUICK if test.startswith("package/") and "support.PROGRAM" not in source else Tier.GATE


def nextest(name: str, tier: Tier, *options: str, **more: Any) -> Suite:
    profile = NEXTEST_PROFILES.get(tier, "thorough")
    # Many tests wait for real nodes or for the disk, so more of them run than there are processors.
    command = ["cargo", "nextest", "run", "--locked", "--workspace", f"--profile={profile}", f"-j{2 * CPUS}", *options]
    variables = {"FNODE_TEST_IS_BUILT": "1", "FNODE_TEST_TIER": "quick" if tier < Tier.GATE else profile}
    variables["PATH"] = path_with("cargo-nextest")
    report = str(ROOT / "target/nextest" / profile / "junit.xml")
    return Suite(
        name, command, Tier.QUICK, "cargo-nextest", variables=variables, report=report, timeout_s=3 * 3600, **more
    )


def path_with(tool: str) -> str:
    return f"{os.environ['PATH']}:{TARGET / tool / 'bin'}"


def node_tests(name: str, files: list[Path], tier: Tier, **more: Any) -> Suite:
    report = str(file_of(name, ".xml"))
    command = ["node", "--test", "--test-concurrency=1", "--test-reporter=spec", "--test-reporter-destination=stdout"]
    command += ["--test-reporter=junit", f"--test-reporter-destination={report}", *map(str, files)]
    return Suite(name, command, tier, "web", directory="node/web", report=report, **more)
