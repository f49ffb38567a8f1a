"""Runs the checks and tests. Without options: lints, unit tests, the data of releases, and real nodes on the main paths.

A step that has passed runs again only when its inputs change, so the same command resumes a run that has failed.
"""

from __future__ import annotations

import argparse
import fcntl
import os
import signal
import sys
from typing import Iterator

from gate import checkout
from gate import selection
from gate import system_packages
from gate.inputs import ROOT
from gate.memory import Memory, touch_restored_files
from gate.rust_suites import CPUS, TARGET
from gate.suite_runner import Run, Step, Tier
from gate.suites import all_steps

EXAMPLES = """examples:
  scripts/test proto                      the unit tests of the rules, and some seeds of the simulator
  scripts/test --changed --gate           the steps of the gate that your change can affect
  scripts/test --thorough test_warm       one step, with its slow tests
  FNODE_TEST_BIN=PATH scripts/test web    test this program instead of building one (not for the Rust tests)
  FNODE_SIM_SEEDS=0..5000 scripts/test    also these seeds of the simulator
"""
CONTENTS = {
    Tier.QUICK: "lints, unit tests, golden files and some seeds of the simulator",
    Tier.DEFAULT: "the data of releases, and real nodes on the main paths",
    Tier.GATE: "a real test of every feature, as in CI",
    Tier.THOROUGH: "slow cases, real frameworks and random faults",
    Tier.PACKAGING: "packages, other processors and old systems",
}
MEMORY = TARGET / "test-memory.json"


def make_parser() -> argparse.ArgumentParser:
    layout = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(
        "scripts/test", None, __doc__, EXAMPLES, formatter_class=layout, allow_abbrev=False
    )
    parser.add_argument("words", nargs="*", metavar="WORD", help="run the steps of any tier whose names contain a word")
    group, tiers = parser.add_mutually_exclusive_group(), list(Tier)
    for flag, chosen, text in (
        ("--quick", [Tier.QUICK], f"only {CONTENTS[Tier.QUICK]}"),
        ("--gate", tiers[: Tier.GATE + 1], f"also {CONTENTS[Tier.GATE]}"),
        ("--thorough", tiers[: Tier.THOROUGH + 1], f"the gate, {CONTENTS[Tier.THOROUGH]}; takes hours"),
        ("--packaging", [Tier.PACKAGING], f"only {CONTENTS[Tier.PACKAGING]}"),
        ("--all", tiers, "all tiers, as before a release"),
    ):
        group.add_argument(flag, dest="tiers", action="store_const", const=chosen, help=text)
    changed = "only the steps that the changes since a commit can affect, of all tiers unless one is given"
    parser.add_argument(
        "--changed", nargs="?", const="", metavar="COMMIT", help=f"{changed} [default: the upstream branch]"
    )
    parser.add_argument("--fresh", action="store_true", help="also run the steps that have passed before")
    parser.add_argument("--install", action="store_true", help="install the system packages that the steps need")
    parser.add_argument("--list", action="store_true", help="only print the steps, with their last durations")
    # One more than there are processors, because tests often wait.
    jobs = "number of processors to keep busy [default: %(default)s]"
    parser.add_argument("--jobs", type=int, default=CPUS + 1, metavar="N", help=jobs)
    return parser


def choose(args: argparse.Namespace) -> tuple[list[Step], list[Step]]:
    """Returns all steps, and those of this run. A ValueError says what is wrong with the arguments."""
    tiers = args.tiers or ([Tier.QUICK, Tier.DEFAULT] if args.changed is None else list(Tier))
    steps = all_steps(max(tiers))
    if args.words:
        for word in args.words:
            if not selection.named(steps, [word]):
                raise ValueError(f"no step has {word!r} in its name; see scripts/test --all --list")
        chosen = selection.named(steps, args.words)
    else:
        chosen = [step for step in steps if step.tier in tiers and not step.prepares]
    if args.changed is not None:
        paths = checkout.changed(ROOT, args.changed)
        if paths is None:
            raise ValueError(
                f"git cannot compare with {args.changed or 'HEAD'!r}; give --changed a commit of this clone"
            )
        chosen = [step for step in selection.affected(steps, paths) if step in chosen]
    return steps, selection.with_preparations(steps, chosen, max(tiers))


def left_out(steps: list[Step], chosen: list[Step]) -> Iterator[str]:
    for tier, contents in CONTENTS.items():
        if count := sum(step.tier == tier and not step.prepares and step not in chosen for step in steps):
            flag = "" if tier == Tier.DEFAULT else f" --{tier.name.lower()}"
            yield f"left out: {count} of the steps with {contents}; run: scripts/test{flag}"
    if packages := system_packages.missing(chosen):
        yield f"these system packages are missing: {' '.join(packages)}; add --install to install them"


def run(args: argparse.Namespace, steps: list[Step], chosen: list[Step]) -> bool:
    is_ci = os.environ.get("CI", "").lower() not in ("", "0", "false")
    if (is_ci or args.install) and (packages := system_packages.missing(chosen)):
        print(f"installing system packages: {' '.join(packages)}", flush=True)
        if not system_packages.install(packages):
            print("apt-get cannot install them; install them yourself\n0 passed, 1 failed, 0 skipped")
            return False
        steps, chosen = choose(args)
    logs = TARGET / "test-logs"
    logs.mkdir(parents=True, exist_ok=True)
    with open(TARGET / "test.lock", "w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit("scripts/test already runs in this checkout; wait for it, or stop it")
        print(f"{len(chosen)} steps; their output is in {logs}", flush=True)
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, lambda number, _: sys.exit(128 + number))
        touch_restored_files(ROOT, TARGET / "test-began")
        memory = Memory(MEMORY, ROOT, steps, is_ignored=args.fresh)
        return Run(chosen, args.jobs, logs, is_ci, memory, list(left_out(steps, chosen))).run()


def main() -> bool:
    parser = make_parser()
    args = parser.parse_args()
    os.chdir(ROOT)
    try:
        steps, chosen = choose(args)
    except ValueError as error:
        parser.exit(2, f"scripts/test: {error}\n")
    if not args.list:
        return run(args, steps, chosen)
    memory = Memory(MEMORY, ROOT, steps)
    for step in chosen:
        last = memory.last(step)
        print(f"{step.name:70}{last['seconds']:5.0f} s" + "  failed" * last["has_failed"] if last else step.name)
    return True


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
