"""Builds and runs tests of Rust. Each test has its own process and a deadline. The output is that of `cargo test`.

Cargo only builds. So steps choose single tests, run side by side, and do not wait for its lock.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path
from typing import Iterator, NamedTuple

# It only catches a hang. The simulator can take minutes on a busy machine.
DEADLINE_S = 1800
SLOWEST_SHOWN = 10


class Test(NamedTuple):
    name: str
    program: str
    folder: str


def build(listing: Path, options: list[str]) -> bool:
    """Writes the test programs to `listing`, by the path of their first source file."""
    command = ["cargo", "test", "--no-run", "--workspace", "--message-format=json-render-diagnostics", *options]
    done = subprocess.run(command, stdout=subprocess.PIPE, check=False)
    built = (it for it in map(json.loads, done.stdout.splitlines()) if it.get("executable") and it["profile"]["test"])
    programs = {
        os.path.relpath(it["target"]["src_path"]): (it["executable"], os.path.dirname(it["manifest_path"]))
        for it in built
    }
    listing.write_text(json.dumps(programs, indent=1))
    return done.returncode == 0


def select(listing: Path, sources: str, only: str, skip: str) -> Iterator[Test]:
    for source, (program, folder) in json.loads(listing.read_text()).items():
        if re.match(sources, source):
            listed = subprocess.check_output([program, "--list", "--format=terse"], text=True)
            names = re.findall(r"^(\S+): test$", listed, re.MULTILINE)
            yield from (Test(it, program, folder) for it in names if re.search(only, it) and not re.search(skip, it))


def run(test: Test) -> tuple[str, bool, str, float]:
    command = ["timeout", "--foreground", "--verbose", "--signal=KILL", str(DEADLINE_S), test.program, test.name]
    command += ["--exact", "--include-ignored", "--nocapture", "--format=terse"]
    began, variables = time.monotonic(), {**os.environ, "CARGO_MANIFEST_DIR": test.folder}
    # A pipe would stay open as long as any node that the test has left behind.
    with tempfile.TemporaryFile("w+", encoding="utf-8", errors="replace") as output:
        code = subprocess.call(command, cwd=test.folder, env=variables, stdout=output, stderr=output)
        output.seek(0)
        text = output.read()
    has_passed = code == 0 and "test result: ok. 1 passed" in text
    return test.name, has_passed, re.sub(r"(?m)^test result: .*", "", text).strip(), time.monotonic() - began


def run_all(tests: list[Test], jobs: int) -> bool:
    seconds, failures = [], []
    with ThreadPoolExecutor(jobs) as pool:
        futures = [pool.submit(run, test) for test in tests]
        try:
            for future in as_completed(futures):
                name, has_passed, text, took = future.result()
                seconds.append((took, name))
                if not has_passed:
                    failures.append(f"---- {name} stdout ----\n{text}\n")
                elif "skipped: " in text:
                    print(f"---- {name} stdout ----\n{text}\n")
                print(f"test {name} ... {'ok' if has_passed else 'FAILED'}", flush=True)
        finally:
            for future in futures:
                future.cancel()
    print(*(f"{took:6.1f} s  {name}" for took, name in sorted(seconds)[-SLOWEST_SHOWN:]), *failures, sep="\n")
    print(f"test result: {len(tests) - len(failures)} passed; {len(failures)} failed")
    return not failures


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("listing", type=Path, help="the file with the built test programs")
    parser.add_argument("--build", nargs=argparse.REMAINDER, help="write that file, with these options of Cargo")
    parser.add_argument("--sources", default="", help="pattern for the start of the path of a test program's source")
    parser.add_argument("--only", default="", help="pattern for the names of the tests that run")
    parser.add_argument("--skip", default="(?!)", help="pattern for the names of the tests that do not")
    parser.add_argument("--jobs", type=int, default=1, help="number of tests at a time")
    args = parser.parse_args()
    if args.build is not None:
        return build(args.listing, args.build)
    return run_all(list(select(args.listing, args.sources, args.only, args.skip)), args.jobs)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
