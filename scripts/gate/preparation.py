"""Builds the program and installs the tools that the chosen suites need."""

from __future__ import annotations

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from gate import kinds
from gate.reports import Result, Summary
from gate.suite import OWN_VERSION, ROOT, Suite, file_of
from gate.suites import NEWEST_RELEASE
from testing.lab import HUGE_PAGES

# This program reuses the libraries of our build, so it comes after it.
RELEASES = {"newest-release": ["scripts/build-older", NEWEST_RELEASE]}


def tools_of(suites: list[Suite]) -> list[str]:
    named = (name for suite in suites if not suite.skip for name in f"{suite.needs} {suite.wants}".split())
    return list(dict.fromkeys([f"pytest-{OWN_VERSION}", *named]))


def install(tool: str) -> Result:
    if tool.startswith("pytest-"):
        command = [kinds.find_python(tool.partition("-")[2]), "scripts/test-tools", "pytest"]
    else:
        command = RELEASES.get(tool, [sys.executable, "scripts/test-tools", tool])
    log = file_of(f"install {tool}", ".log")
    with log.open("wb") as output:
        code = subprocess.call(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    return Result(tool, "failed", log.read_text(errors="replace")) if code else Result(tool, "passed")


def compile_package(tools: list[str]) -> None:
    """The tests write no compiled files, so each of their processes would compile the package again."""
    for version in (tool.partition("-")[2] for tool in tools if tool.startswith("pytest-")):
        subprocess.call([kinds.find_python(version), "-m", "compileall", "-q", *ROOT.glob("node/sdk/foundations*/")])


def build(suites: list[Suite]) -> bool:
    """The build of all tests contains that of the program. The rules alone are built by nextest."""
    commands = []
    if any(suite.name == "Rust" for suite in suites):
        commands.append("cargo test --no-run --locked --workspace --tests".split())
    if commands or (not kinds.GIVEN_PROGRAM and any(suite.uses_program and not suite.skip for suite in suites)):
        commands.append("cargo build --locked --workspace --bin fnode".split())
    return all(subprocess.call(command, env={**os.environ, **HUGE_PAGES}) == 0 for command in commands)


def prepare(suites: list[Suite], summary: Summary) -> bool:
    """Returns whether tests can run. A suite whose tool cannot be installed gets a reason to skip."""
    tools = tools_of(suites)
    # Files that are compiled later would make the next build embed the package again.
    compile_package(tools)
    # The installations mostly wait for downloads, so they run during the build.
    with ThreadPoolExecutor(1) as pool:
        pending = [pool.submit(install, tool) for tool in tools if tool not in RELEASES]
        try:
            is_built = build(suites)
            installed = [future.result() for future in pending]
        finally:
            for future in pending:
                future.cancel()
    if not is_built:
        summary.add("build", Result("", "failed", "the errors of Cargo are above"))
        return False
    installed += [install(tool) for tool in tools if tool in RELEASES]
    essential = {f"pytest-{OWN_VERSION}", "cargo-nextest"}
    missing = {result.name: result for result in installed if result.outcome == "failed"}
    for tool, result in missing.items():
        if not summary.is_ci and tool not in essential:
            result = Result(tool, "skipped", f"it cannot be installed; see {file_of(f'install {tool}', '.log')}")
        summary.add(f"install {tool}", result)
        for suite in suites:
            if tool in suite.needs.split():
                suite.skip = suite.skip or f"it needs {tool}"
    return f"pytest-{OWN_VERSION}" not in missing
