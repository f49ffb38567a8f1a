"""The reference of the settings of a node, for scripts/reference.

The program names its keys, defaults, variables and options. It describes only the settings that have an option, so
the other descriptions are here. A new setting without a description is an error.
"""

from __future__ import annotations

import json
import re

from testing.lab import Failed
from references.reference_cli import Program, read_help
from references.reference_markdown import code, table

INTRODUCTION = """\
A node takes each value from the first place that has it: an option of `fnode start`, a variable, the key in
`config.toml`, or the default. [Configuration](../operate/configuration.md) has an example of the file."""

MEANINGS = {
    "mdns": "Find nodes of this cluster on the local network. The option turns this off",
    "gateway_tls": "Other machines must call services with [TLS](../concepts/service-requests.md#tls)",
    "gateway_cert": "File with the TLS certificate for services. Without it, the node signs one itself",
    "gateway_key": "File with the key of `gateway_cert`",
    "shared_directory": "Directory on a file system of all nodes, in which [ranks share their files](../guides/distributed-training.md#one-directory-for-all-ranks)",
    "cpus_per_gpu": "CPUs that jobs without GPUs leave for each free GPU. Automatic is 4, but at most half of the node",
    "memory_per_gpu": "The same for memory. Automatic is 16 GiB, but at most half of the node",
    "job_disk_max": "Stop a running job whose files are larger than this size",
    "gpu_idle_warn": "Warn if a job has left [a GPU idle](../guides/gpus.md#idle-gpus) for this time, or `off`",
    "gpu_idle_stop": "Stop a job that has left all its GPUs idle for this time, or `off`",
    "gpu_memory_check": "A GPU with half of its memory in use counts as [used by another program](../guides/gpus.md#gpu-health-checks), even if its driver lists no process",
    "page": "ADDRESS:PORT at which [invited people](../operate/access.md#open-the-tls-port) open the web UI",
    "page_cert": "File with the TLS certificate for `page`. Without it, the node signs one itself",
    "page_key": "File with the key of that certificate",
    "page_names": "The host name in links to `page`, and a wildcard [for tools](../operate/access.md#tools-in-the-lab)",
    "env": "Table of [variables for all jobs](../operate/configuration.md#variables-for-jobs) on this node",
    "copies": "Number of permanent nodes that [keep each file](../operate/storage.md). The highest number of all nodes counts",
    "lost_after": "Longest wait for a job on an unreachable node, before it starts again elsewhere",
    "restart_grace": "Shortest wait for a job on a machine that answers while its daemon is down",
    "repair_after": "Time for which the copies on a silent node are not replaced",
    "copy_rate": "Maximum bytes per second for [background copies](../operate/network.md#background-copies)",
    "log_snapshot_every": "Number of new journal entries after which a snapshot is made",
    "log_horizon": "Time for which journal entries stay after a snapshot covers them",
    "jobs_as": "[Account of jobs](../concepts/isolation.md#who-a-job-runs-as) on a node that runs as root: "
    "`submitter`, `unprivileged` or `node`",
    "containers": "Engine for [containers](../guides/containers.md): `auto`, `podman`, `docker`, or `off` to forbid them",
    "container_mounts": 'Directories of this machine that all containers may read, such as `["/data"]`',
    "cache_trust": "[Whose cached results](../concepts/security.md#whose-cached-results-are-loaded) programs load: "
    "`everyone`, `same-user` or a list of users. With `users`, the default is `same-user`",
    "socket": "Unix socket for the [other users](../operate/access.md#let-colleagues-in) of this machine",
}
# The program prints these defaults with the values of the machine on which it runs.
DEFAULTS = {"name": "the host name", "owner": "the user of the node"}


def _keys(program: Program) -> list[str]:
    """The error about an unknown key lists all keys of the file."""
    home = program.directory / "unknown-key"
    home.mkdir()
    (home / "config.toml").write_text("unknown = 0\n")
    error = program.run("fnode", "--home", str(home), "config", "show").stderr
    keys = re.findall(r"`(\w+)`", error.partition("expected one of")[2])
    if not keys:
        raise Failed(f"fnode no longer lists its settings for an unknown key; adapt {__file__}")
    return keys


def _show(program: Program, **variables: str) -> tuple[str, str]:
    done = program.run("fnode", "--home", "defaults", "--json", "config", "show", **variables)
    return done.stdout, done.stderr


def _variable(program: Program, key: str) -> str:
    """A variable exists if the program names it, as the source of a value or in an error."""
    name = f"FNODE_{key.upper()}"
    return name if name in "".join(_show(program, **{name: "?"})) else ""


def page(program: Program) -> list[str]:
    defaults = {setting["name"]: setting["value"] for setting in json.loads(_show(program)[0])}
    defaults.update(DEFAULTS)
    options = {
        next(word for word in name.split() if word.startswith("--")): about
        for name, about in read_help(program, ["fnode", "start"]).options.items()
    }
    rows = []
    for key in sorted(_keys(program)):
        words = key.replace("_", "-")
        spellings = (f"--{words}", f"--no-{words}", f"--{words.rstrip('s')}")
        option = next((name for name in spellings if name in options), "")
        meaning = MEANINGS.get(key) or re.sub(r" \[default: .*\]|; repeatable", "", options.get(option, ""))
        if not meaning:
            raise Failed(f"the setting {key} has no description; add one to MEANINGS in {__file__}")
        rows.append((code(key), code(option), code(_variable(program, key)), defaults.get(key, ""), meaning))
    return ["# The settings of a node", INTRODUCTION, table(["key", "option", "variable", "default", "meaning"], rows)]
