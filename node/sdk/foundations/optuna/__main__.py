"""Commands for the Optuna storages of the cluster: ``python -m foundations.optuna list|export|delete``."""

from __future__ import annotations

import argparse
import json
import sys
import time

from .. import _client
from .._errors import ConfigurationError, FoundationsError
from ._journal import Journal
from ._replay import Replay

_FOLLOW_INTERVAL_S = 1.0


def main() -> int:
    """Runs the command and returns the exit code."""
    parser = argparse.ArgumentParser(prog="python -m foundations.optuna", description="Manage Optuna storages")
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("list", help="List the storages with their creators")
    export = commands.add_parser("export", help="Write a storage to a journal file, which optuna-dashboard reads")
    export.add_argument("name", help="Name of the storage")
    export.add_argument("file", help="File to write. It is replaced")
    export.add_argument("-f", "--follow", action="store_true", help="Append new entries until Ctrl-C")
    commands.add_parser("delete", help="Delete a storage with all its studies").add_argument("name")
    arguments = parser.parse_args()
    try:
        if arguments.command == "list":
            for journal in _client.default().request("GET", "/journals")["journals"]:
                print("{project}/{name}\t{user}".format(**journal))
        elif arguments.command == "export":
            _export(arguments.name, arguments.file, arguments.follow)
        else:
            _client.default().request("DELETE", "/journals/" + _client.segment(arguments.name))
    except (FoundationsError, OSError, ImportError) as error:
        print("foundations.optuna: {}".format(error), file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return 0


def _export(name: str, path: str, follow: bool) -> None:
    journal = Journal(name)
    journal.append(None)
    if not journal.unread:
        # If another project has this name, the refusal says so.
        Journal(name).read()
        raise ConfigurationError("there is no storage {!r}; see python -m foundations.optuna list".format(name))
    lines = []
    replay = Replay("", lambda entry: lines.append(json.dumps(entry) + "\n"))
    # The dashboard appends its notes to the same file.
    with open(path, "a", encoding="utf-8") as file:
        file.truncate(0)
        while True:
            while journal.unread:
                replay.apply(journal.unread.popleft())
            file.write("".join(lines))
            file.flush()
            lines.clear()
            if not follow:
                return
            time.sleep(_FOLLOW_INTERVAL_S)
            journal.read()


if __name__ == "__main__":
    sys.exit(main())
