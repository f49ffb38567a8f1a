"""Translates the parameters ``slurm_…`` of submitit. Resources follow the rules of ``fnode submit --sbatch``."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Any, Dict

from foundations import CommandError, ConfigurationError, _console, _home, _program

_HEADERS = (
    "job_name time nodes ntasks ntasks_per_node ntasks_per_gpu cpus_per_task cpus_per_gpu mincpus gres gpus gpus_per_node "
    "gpus_per_task mem mem_per_cpu mem_per_gpu dependency"
).split()
# The parameters of all clusters, by the headers that they stand for.
_SHARED = {
    "nodes": "nodes",
    "ntasks_per_node": "tasks_per_node",
    "cpus_per_task": "cpus_per_task",
    "gpus_per_node": "gpus_per_node",
}
_UNCHANGED = (
    "name",
    "timeout_min",
    "mem_gb",
    "tasks_per_node",
    "stderr_to_stdout",
    "array_parallelism",
    "signal_delay_s",
)
_REMEDIES = {
    "partition constraint": "choose nodes with fnode_label or fnode_gpu_model",
    "nodelist exclude": "name the allowed nodes with fnode_node",
    "setup teardown python": "use requirements.txt, fnode_env or fnode_image",
    "account qos": "see fnode_project and fnode_priority",
    "exclusive": "ask for all CPUs of a node",
}


def translate(slurm: Dict[str, Any], own: Dict[str, Any]) -> Dict[str, Any]:
    """Adds the parameters for Slurm, without their prefix, to those of `FnodeExecutor`. A warning names the others.

    :raises ConfigurationError: the resources are invalid, or contradict each other.
    """
    given = {**slurm, **{name.replace("-", "_"): it for name, it in slurm.get("additional_parameters", {}).items()}}
    given.pop("additional_parameters", None)
    given = {
        "gpus_per_node" if name == "num_gpus" else name: it for name, it in given.items() if it not in (None, "", [])
    }
    found = {**own, **{name: given.pop(name) for name in _UNCHANGED if name in given}}
    found.update((name, own[name]) for name in ("array_parallelism", "signal_delay_s") if name in own)
    # Only the program reads headers, and a laptop does not have it.
    headers = {} if _home.uses_lab() else {name: given.pop(name) for name in _HEADERS if name in given}
    for name in given:
        remedies = (text for names, text in _REMEDIES.items() if name in names.split())
        remedy = next(remedies, "the options of fnode submit have the prefix fnode_")
        _console.warning_once(f"fnode ignores slurm_{name}; {remedy}.")
    if not headers:
        return found
    shared = {header: found.pop(name) for header, name in _SHARED.items() if found.get(name)}
    options = _options({**shared, **headers})
    # As on Slurm, they replace the parameters of all clusters.
    found.update((name, options.pop(name)) for name in ("name", "timeout_min") if name in options)
    return {**options, **found}


def _options(headers: Dict[str, Any]) -> Dict[str, Any]:
    lines = [f'#SBATCH --{name.replace("_", "-")}="{value}"' for name, value in headers.items()]
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "update_parameters").write_text("\n".join(["#!/bin/sh", *lines, "true"]), "utf-8")
        try:
            report = _program.run("submit", folder, "--dry-run", "--sbatch", "update_parameters")
        except CommandError as error:
            raise ConfigurationError(str(error)) from None
    options: Dict[str, Any] = {}
    for name, _, value in (word[2:].partition("=") for word in report["options"]):
        options[name.replace("-", "_")] = [*options.get(name, ()), value] if name == "after" else value
    variables, nodes = report["request"]["env"], int(options.get("nodes", "1").partition(":")[0])
    tasks = int(variables.get("SLURM_NTASKS") or nodes * int(variables.get("SLURM_NTASKS_PER_NODE", 1)))
    if tasks % nodes:
        raise ConfigurationError(f"{tasks} tasks cannot be divided evenly among {nodes} nodes; use tasks_per_node")
    options.update(nodes=nodes, tasks_per_node=tasks // nodes)
    if "timeout" in options:
        options["timeout_min"] = int(options.pop("timeout").rstrip("m"))
    if "gpus" in options:
        options["gpus"] = int(options["gpus"])
    return options
