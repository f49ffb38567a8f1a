"""Reads the JUnit reports of nextest, pytest and Node.js, and prints the summary that ends a run of scripts/test."""

from __future__ import annotations

import collections
import dataclasses
import re
from pathlib import Path
from xml.etree import ElementTree

from gate import allowed

# Size in characters of the output of failed tests that is repeated at the end. CI may keep only the last 12 KB.
RECAP_MAX = 7000
FAILURES_RECALLED_MAX = 10
# Rust cannot skip a test that has begun. Such a test prints this line, and passes.
RUST_SKIP = re.compile(r"^skipped: (.*)", re.MULTILINE)


@dataclasses.dataclass
class Result:
    name: str
    # "passed", "failed" or "skipped"
    outcome: str
    # The output of a failure, the reason of a skip, or the tests of a suite that have passed only on a retry.
    text: str = ""


def read(report: str | Path) -> list[Result]:
    """A program that has crashed leaves no report, or half of one. That gives no results."""
    try:
        cases = ElementTree.parse(report).iter("testcase")
    except (OSError, ElementTree.ParseError):
        return []
    # Node.js reports a file without tests as one test.
    return [result for case in cases if not case.attrib["name"].endswith(".test.js") for result in _results_of(case)]


def _results_of(case: ElementTree.Element) -> list[Result]:
    """With subtests, a test can have several failures and several skips."""
    name = case.attrib["name"]
    output = "\n".join(case.findtext(stream, "") for stream in ("system-out", "system-err"))
    failures = [str(it.text or it.get("message")) for it in case if it.tag in ("failure", "error")]
    reasons = [it.get("message", "no reason is given") for it in case.findall("skipped")]
    if printed := RUST_SKIP.findall(output):
        reasons.append("; ".join(dict.fromkeys(printed)))
    results = [Result(name, "skipped", reason) for reason in reasons]
    if failures:
        results.append(Result(name, "failed", "\n".join([*failures, output]).strip()))
    flaky = [it.attrib["value"] for it in case.iterfind("properties/property[@name='flaky']")]
    return results or [Result(name, "passed", ", ".join(flaky))]


class Summary:
    def __init__(self, is_ci: bool) -> None:
        self.is_ci = is_ci
        self.counts: collections.Counter[str] = collections.Counter()
        self.failures: list[tuple[str, Result]] = []
        self.notes: collections.Counter[str] = collections.Counter()

    def add(self, suite: str, whole: Result, report: str = "") -> None:
        """Counts the tests in the report of a suite. `whole` counts if they do not explain how the suite has ended."""
        results = read(report)
        has_failure = any(result.outcome == "failed" for result in results)
        if not results or (whole.outcome == "failed" and not has_failure):
            results.append(dataclasses.replace(whole, name=""))
        if whole.outcome == "passed" and whole.text:
            self.notes[f"FLAKY, a bug: passed only on its retry: {suite}: {whole.text}"] += 1
        for result in results:
            self.counts[self._judge(suite, result)] += 1

    def _judge(self, suite: str, result: Result) -> str:
        """Returns what a result counts as."""
        if result.outcome == "failed":
            self.failures.append((suite, result))
        if result.outcome != "skipped" or allowed.may_skip(suite, result.text):
            return result.outcome
        verdict = "failed, because scripts/gate/allowed.py does not list this skip" if self.is_ci else "not tested"
        self.notes[f"{verdict}: {suite}: {result.text}"] += 1
        return "failed" if self.is_ci else "skipped"

    def show(self) -> bool:
        """Returns whether the run has passed."""
        recalled = self.failures[:FAILURES_RECALLED_MAX]
        for suite, result in recalled:
            print(f"\n---- {suite} {result.name}\n{result.text[-RECAP_MAX // len(recalled) :]}")
        print()
        for note, count in self.notes.items():
            print(note + (f" ({count} tests)" if count > 1 else ""))
        for suite in dict.fromkeys(suite for suite, _ in self.failures):
            names = [result.name for owner, result in self.failures if owner == suite and result.name]
            shown = ", ".join(names[:3]) + (f" and {len(names) - 3} more" if names[3:] else "")
            print(f"failed: {suite}{': ' if names else ''}{shown}")
        print(f"{self.counts['passed']} passed, {self.counts['failed']} failed, {self.counts['skipped']} skipped")
        return not self.counts["failed"]
