"""Lets clippy compile our crates, so that one build gives both the programs and the lints.

`cargo clippy` would go through all libraries and all our code a second time. As a script, this file fails if the build
has warnings. Cargo repeats those of the crates that it does not compile again.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys

# Builds share our crates only if they agree on these variables. A lint does not keep the tests from running.
VARIABLES = {"RUSTC_WORKSPACE_WRAPPER": "clippy-driver", "CLIPPY_ARGS": "--cap-lints=warn"}
# With huge pages, the allocator of rustc causes a third of the page faults.
HUGE_PAGES = {"MALLOC_CONF": "thp:always,metadata_thp:always"}


def variables_if_installed() -> dict[str, str]:
    has_clippy = subprocess.run(["cargo", "clippy", "--version"], capture_output=True, check=False).returncode == 0
    return VARIABLES if has_clippy else {}


def is_clean() -> bool:
    command = ["cargo", "build", "--locked", "--workspace", "--all-targets", "--message-format=json"]
    done = subprocess.run(command, env={**os.environ, **VARIABLES}, stdout=subprocess.PIPE, check=False)
    lines = map(json.loads, done.stdout.splitlines())
    found = dict.fromkeys(line["message"]["rendered"] for line in lines if line["reason"] == "compiler-message")
    print("".join(found), end="")
    return done.returncode == 0 and not found


if __name__ == "__main__":
    sys.exit(0 if is_clean() else 1)
