"""Runs the steps of scripts/suites.py side by side. Each step writes to its own log, which is printed if it fails."""

import collections
import dataclasses
import os
import re
import signal
import subprocess
import time

# Time after which a quiet run shows what it is waiting for.
PROGRESS_S = 60
# Time for a step to stop its nodes after an interrupt.
CLEANUP_S = 20


@dataclasses.dataclass
class Step:
    name: str
    command: list
    # Steps that must have passed. Otherwise this one is skipped.
    needs: tuple = ()
    # Steps that must have ended, if they run at all. Their result does not matter.
    after: tuple = ()
    # Steps that are run before this one. It can do without them.
    wants: tuple = ()
    # Number of processors that it keeps busy. Steps with 0 do not wait for a free one.
    cpus: int = 1
    # Whether it gets only the processor time that the tests leave. This is for steps without deadlines.
    background: bool = False
    # Whether it runs again after a failure. If it then passes, it is reported as FLAKY, which is a bug to fix.
    retry: bool = False
    # If this is set, the step only prepares others. A failure counts as a skip with this reason.
    if_it_fails: str = ""
    # If this is set, the step is skipped with this reason.
    skip: str = ""
    directory: str = "."
    # Changes to the environment. None removes a variable.
    variables: dict = dataclasses.field(default_factory=dict)
    timeout_s: int = 1200


class Attempt:
    """A running step. It has its own process group, so that it can be stopped with all its children."""

    def __init__(self, step, logs, is_retry=False):
        self.step, self.is_retry, self.began = step, is_retry, time.monotonic()
        self.log = logs / (re.sub(r"[^\w.]+", "-", step.name) + (".retry.log" if is_retry else ".log"))
        variables = {name: str(value) for name, value in {**os.environ, **step.variables}.items() if value is not None}
        with open(self.log, "wb") as log:
            self.process = subprocess.Popen(
                ["nice", "-n", "19" if step.background else "0", *step.command],
                cwd=step.directory,
                env=variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                preexec_fn=os.setpgrp,
            )

    def seconds(self):
        return time.monotonic() - self.began

    def output(self):
        return re.sub(r"\x1b\[[0-9;]*m", "", self.log.read_text(errors="replace"))

    def exit_code(self):
        """Returns None while it runs."""
        if self.process.poll() is None and self.seconds() > self.step.timeout_s:
            stop([self])
            with open(self.log, "a") as log:
                log.write(f"\nstopped, because it took more than {self.step.timeout_s} s\n")
            return 1
        return self.process.returncode

    def send(self, number):
        try:
            os.killpg(self.process.pid, number)
        except ProcessLookupError:
            pass


def stop(attempts):
    for attempt in attempts:
        attempt.send(signal.SIGINT)
    deadline = time.monotonic() + CLEANUP_S
    while time.monotonic() < deadline and any(attempt.process.poll() is None for attempt in attempts):
        time.sleep(0.1)
    for attempt in attempts:
        attempt.send(signal.SIGKILL)
        attempt.process.wait()


def count_tests(output):
    """Counts the results in the output of cargo-nextest, cargo test, unittest or node --test."""
    counts = collections.Counter()

    def add(pattern, text, **kinds):
        for found in re.finditer(pattern, text, re.MULTILINE):
            if found["kind"] in kinds:
                counts[kinds[found["kind"]]] += int(found["number"])

    number_first = r"(?P<number>\d+) (?P<kind>[a-z]+)"
    nextest = re.findall(r"^ *Summary \[.*?\](.*)", output, re.MULTILINE)
    if nextest:
        # What nextest calls skipped belongs to another step.
        add(number_first, nextest[-1], passed="passed", failed="failed", timed="failed")
        return +counts
    for line in re.findall(r"^test result: .*", output, re.MULTILINE):
        add(number_first, line, passed="passed", failed="failed", ignored="skipped")
    node = {"pass": "passed", "fail": "failed", "cancelled": "failed", "skipped": "skipped"}
    add(r"^\S (?P<kind>[a-z]+) (?P<number>\d+)$", output, **node)
    for ran, rest in re.findall(r"^Ran (\d+) tests? in .*\n\n(?:OK|FAILED)(.*)", output, re.MULTILINE):
        before = sum(counts.values())
        add(r"(?P<kind>[a-z]+)=(?P<number>\d+)", rest, failures="failed", errors="failed", skipped="skipped")
        counts["passed"] += max(0, int(ran) - (sum(counts.values()) - before))
    return +counts


def select(steps, words):
    """Returns the steps whose names contain one of the words, and the steps that they need or want."""
    by_name = {step.name: step for step in steps}
    for step in steps:
        unknown = {*step.needs, *step.wants, *step.after} - set(by_name)
        assert not unknown, f"{step.name} waits for steps that do not exist: {unknown}"
    waiting = [name for name in by_name if not words or any(word.lower() in name.lower() for word in words)]
    selected = set()
    while waiting:
        step = by_name[waiting.pop()]
        selected.add(step.name)
        waiting += {*step.needs, *step.wants} - selected
    return [step for step in steps if step.name in selected]


class Run:
    """Starts the steps in their order, as soon as their dependencies have ended and enough processors are free."""

    def __init__(self, steps, cpus, logs):
        self.waiting, self.cpus, self.logs = list(steps), cpus, logs
        self.running = []
        self.names = {step.name for step in steps}
        self.has_passed = {}
        self.counts = collections.Counter()
        self.failures, self.flaky = [], []
        self.began = self.printed_at = time.monotonic()

    def run(self):
        """Returns whether no step has failed."""
        try:
            while self.waiting or self.running:
                has_progress = self.start_steps()
                assert has_progress or self.running, f"these steps wait for each other: {self.waiting}"
                time.sleep(0.05)
                for attempt in list(self.running):
                    code = attempt.exit_code()
                    if code is not None:
                        self.running.remove(attempt)
                        self.finish(attempt, code)
                if time.monotonic() - self.printed_at > PROGRESS_S:
                    self.show_progress()
        finally:
            stop(self.running)
        print()
        for title, names in (("FLAKY", self.flaky), ("failed", self.failures)):
            for name in names:
                print(f"{title}: {name}")
        print(f"{self.counts['passed']} passed, {self.counts['failed']} failed, {self.counts['skipped']} skipped")
        return not self.failures

    def start_steps(self):
        before, is_full = len(self.waiting), False
        for step in list(self.waiting):
            if any(name not in self.has_passed for name in self.names & {*step.needs, *step.wants, *step.after}):
                continue
            reasons = [f'it needs "{name}"' for name in step.needs if not self.has_passed[name]]
            busy = sum(attempt.step.cpus for attempt in self.running)
            if step.skip or reasons:
                self.waiting.remove(step)
                self.skip(step, step.skip or reasons[0])
            elif step.cpus and busy and (is_full or busy + step.cpus > self.cpus):
                # Smaller steps must not overtake this one, or it would run last.
                is_full = True
            else:
                self.waiting.remove(step)
                self.running.append(Attempt(step, self.logs))
        return len(self.waiting) < before

    def skip(self, step, reason):
        self.has_passed[step.name] = False
        self.counts["skipped"] += 1
        self.say("skipped", f"{step.name}: {reason}")

    def finish(self, attempt, code):
        step, output = attempt.step, attempt.output()
        if code != 0 and step.if_it_fails:
            self.skip(step, f"{step.if_it_fails} (see {attempt.log})")
            return
        # nextest repeats single tests by itself.
        flaky = list(dict.fromkeys(re.findall(r"^ *FLAKY .*\] +(?:\(.*?\) )?(.*)", output, re.MULTILINE)))
        if code != 0 or flaky:
            shown = re.sub(r"^ *PASS \[.*\n", "", output, flags=re.MULTILINE).rstrip()
            print(f"\n---- output of {step.name}\n{shown}\n---- end of {attempt.log}\n")
        if code != 0 and step.retry and not attempt.is_retry:
            self.say("again", f"{step.name}: failed after {attempt.seconds():.0f} s")
            self.running.append(Attempt(step, self.logs, is_retry=True))
            return
        counts = count_tests(output)
        text = "".join(f"{counts[kind]} {kind}, " for kind in ("passed", "failed", "skipped") if counts[kind])
        if code != 0:
            # It may have ended before it counted its tests.
            counts["failed"] = max(1, counts["failed"])
            self.failures.append(step.name)
        elif not counts and not step.if_it_fails:
            counts["passed"] = 1
        if code == 0 and attempt.is_retry:
            flaky.append(step.name)
        self.flaky += flaky
        self.counts += counts
        self.has_passed[step.name] = code == 0
        self.say("FAILED" if code else "FLAKY" if flaky else "ok", f"{step.name}: {text}{attempt.seconds():.0f} s")

    def show_progress(self):
        for attempt in self.running:
            last_line = "".join(attempt.output().strip().splitlines()[-1:])
            self.say("running", f"{attempt.step.name}: {attempt.seconds():.0f} s  {' '.join(last_line.split())[:70]}")

    def say(self, state, text):
        self.printed_at = time.monotonic()
        minutes, seconds = divmod(int(self.printed_at - self.began), 60)
        print(f"{minutes:2}:{seconds:02}  {len(self.has_passed):2}/{len(self.names)}  {state:7}  {text}", flush=True)
