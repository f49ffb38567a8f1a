"""Installs the tools of the tests, builds the program, and runs the suites with pytest and cargo nextest.

Without options: lints, unit tests, the data of releases, and real nodes on the main paths.
"""

from __future__ import annotations

import argparse
import dataclasses
import fcntl
import json
import os
import shutil
import signal
import sys

from gate import kinds, preparation, reports, suites, system_packages
from gate.reports import Result, Summary
from gate.suite import CLEANUP_S, CPUS, LOGS, PLAN, RESTORED_VARIABLES, ROOT, TARGET, Suite, Tier, call

EXAMPLES = """examples:
  scripts/test proto                      the unit tests of the rules, and some seeds of the simulator
  scripts/test --gate Rust                the Rust tests of the gate, and the lints of Rust
  scripts/test --thorough test_warm       one suite, with its slow tests
  FNODE_TEST_BIN=PATH scripts/test web    test this program instead of building one (not for the Rust tests)
"""
CONTENTS = {
    Tier.QUICK: "lints, unit tests, golden files and some seeds of the simulator",
    Tier.DEFAULT: "the data of releases, and real nodes on the main paths",
    Tier.GATE: "a real test of every feature, as in CI",
    Tier.THOROUGH: "slow cases, real frameworks and random faults",
    Tier.PACKAGING: "packages, other processors and old systems",
}


def make_parser() -> argparse.ArgumentParser:
    layout = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(
        "scripts/test", None, __doc__, EXAMPLES, formatter_class=layout, allow_abbrev=False
    )
    words = "run the suites whose names contain a word, of all tiers unless one is given"
    parser.add_argument("words", nargs="*", metavar="WORD", help=words)
    group, tiers = parser.add_mutually_exclusive_group(), list(Tier)
    for flag, chosen, text in (
        ("--quick", [Tier.QUICK], f"only {CONTENTS[Tier.QUICK]}"),
        ("--gate", tiers[: Tier.GATE + 1], f"also {CONTENTS[Tier.GATE]}"),
        ("--thorough", tiers[: Tier.THOROUGH + 1], f"the gate, {CONTENTS[Tier.THOROUGH]}; takes hours"),
        ("--packaging", [Tier.PACKAGING], f"only {CONTENTS[Tier.PACKAGING]}"),
        ("--all", tiers, "all tiers, as before a release"),
    ):
        group.add_argument(flag, dest="tiers", action="store_const", const=chosen, help=text)
    parser.add_argument("--install", action="store_true", help="install the system packages that the suites need")
    parser.add_argument("--list", action="store_true", help="only print the names of the suites")
    # One more than there are processors, because tests often wait.
    jobs = "number of suites that pytest runs at a time [default: %(default)s]"
    parser.add_argument("--jobs", type=int, default=CPUS + 1, metavar="N", help=jobs)
    return parser


def choose(args: argparse.Namespace) -> list[Suite]:
    """Returns the suites of this run. A ValueError says what is wrong with the arguments."""
    tiers = args.tiers or [Tier.QUICK, Tier.DEFAULT]
    every = [suites.rust_tests(max(tiers)), *suites.all_suites(max(tiers))]
    if not args.words:
        return [suite for suite in every if suite.tier in tiers]
    every.insert(0, suites.rules(max(tiers) if args.tiers else Tier.QUICK))
    allowed = [suite for suite in every if not args.tiers or suite.tier in tiers]
    for word in args.words:
        if not any(word.lower() in suite.name.lower() for suite in allowed):
            raise ValueError(f"no suite of these tiers has {word!r} in its name; see scripts/test --all --list")
    return [suite for suite in allowed if any(word.lower() in suite.name.lower() for word in args.words)]


def for_workers(chosen: list[Suite], jobs: int) -> list[Suite]:
    """Each worker of xdist begins with two neighbours. With 3 workers, the order 1 4 2 5 3 6 starts the first three."""
    head = chosen[: 2 * jobs]
    if len(head) < 2 * jobs:
        return chosen
    return [suite for worker in range(jobs) for suite in head[worker::jobs]] + chosen[len(head) :]


def run_pytest(chosen: list[Suite], jobs: int, summary: Summary) -> None:
    if not chosen:
        return
    restored = {name: os.environ[name] for name in RESTORED_VARIABLES if name in os.environ}
    chosen = [dataclasses.replace(suite, variables={**restored, **suite.variables}) for suite in chosen]
    PLAN.write_text(json.dumps([dataclasses.asdict(suite) for suite in for_workers(chosen, jobs)], indent=1))
    report = LOGS / f"suites-{'alone' if chosen[0].runs_alone else 'together'}.xml"
    # With larger portions, one worker would get all the long suites.
    workers = [f"--numprocesses={min(jobs, len(chosen))}", "--dist=load", "--maxschedchunk=1"]
    options = [
        "--verbose",
        "--no-header",
        "-rN",
        "--durations=10",
        "-o",
        "python_functions=test",
        f"--junit-xml={report}",
    ]
    call([*kinds.pytest_command(), "scripts/gate/run_suites.py", *workers, *options], cleanup_s=2 * CLEANUP_S)
    results = {result.name: result for result in reports.read(report)}
    for suite in chosen:
        whole = results.get(f"test[{suite.name}]", Result("", "failed", "pytest has not run this suite"))
        # The report of a suite that has not run may be that of an earlier run.
        summary.add(suite.name, whole, suite.report if whole.name and not suite.skip else "")


def run(args: argparse.Namespace, chosen: list[Suite], summary: Summary) -> None:
    packages = system_packages.missing(chosen)
    if packages and (summary.is_ci or args.install):
        print(f"installing system packages: {' '.join(packages)}", flush=True)
        if not system_packages.install(packages):
            summary.add("system packages", Result("", "failed", "apt-get cannot install them; install them yourself"))
            return
        chosen = choose(args)
    elif packages:
        summary.notes[f"these system packages are missing: {' '.join(packages)}; add --install to install them"] += 1
    shutil.rmtree(LOGS, ignore_errors=True)
    LOGS.mkdir()
    print(f"{len(chosen)} suites; their output, and that of the installations, is in {LOGS}", flush=True)
    if not preparation.prepare(chosen, summary):
        return
    run_pytest([suite for suite in chosen if suite.runs_alone], 1, summary)
    run_pytest([suite for suite in chosen if not suite.runs_alone], args.jobs, summary)


def main() -> bool:
    parser = make_parser()
    args = parser.parse_args()
    os.chdir(ROOT)
    try:
        chosen = choose(args)
    except ValueError as error:
        parser.exit(2, f"scripts/test: {error}\n")
    if args.list:
        print("\n".join(f"{suite.tier.name.lower():10}{suite.name}" for suite in chosen))
        return True
    TARGET.mkdir(parents=True, exist_ok=True)
    with open(TARGET / "test.lock", "w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit("scripts/test already runs in this checkout; wait for it, or stop it")
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, lambda number, _: sys.exit(128 + number))
        summary = Summary(is_ci=os.environ.get("CI", "").lower() not in ("", "0", "false"))
        run(args, chosen, summary)
    return summary.show()


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
