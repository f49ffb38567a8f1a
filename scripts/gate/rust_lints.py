"""Fails if the build of the given targets has warnings, which include those of clippy: see .cargo/config.toml.

Cargo repeats the warnings of the crates that it does not compile again.
"""

import json
import subprocess
import sys


def is_clean(*targets: str) -> bool:
    command = ["cargo", "build", "--locked", "--workspace", *targets, "--message-format=json"]
    done = subprocess.run(command, stdout=subprocess.PIPE, check=False)
    lines = map(json.loads, done.stdout.splitlines())
    found = dict.fromkeys(line["message"]["rendered"] for line in lines if line["reason"] == "compiler-message")
    print("".join(found), end="")
    return done.returncode == 0 and not found


if __name__ == "__main__":
    sys.exit(0 if is_clean(*sys.argv[1:]) else 1)
