"""Downloads what an engine needs beside the environment of a training, once for each user and node.

The environment itself stays as it is, so the model meets the versions that have trained it, also without a network.
"""

from __future__ import annotations

import fcntl
import hashlib
import importlib.metadata
import importlib.util
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path
from typing import Callable

from . import LoadError
from .engine_limits import gpus

_added: list[str] = []


def with_added() -> list:
    """The start of a command whose Python has the added packages."""
    path = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), *_added]))
    return ["env", "PYTHONPATH=" + path]


def _install_once(what: str, key: str, command: Callable[[Path], list]) -> Path | None:
    cache = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "fnode-engines")
    directory = cache / hashlib.sha256((what + key).encode()).hexdigest()[:16]
    try:
        cache.mkdir(parents=True, exist_ok=True)
        with open(directory.with_suffix(".lock"), "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not (directory / "complete").exists():
                print(f"Installing {what} into {directory}.", flush=True)
                shutil.rmtree(directory, ignore_errors=True)
                subprocess.run(command(directory), check=True)
                (directory / "complete").touch()
    except (OSError, subprocess.CalledProcessError) as error:
        print(f"Cannot install {what}: {error if isinstance(error, OSError) else 'the reason is above'}.")
        return None
    return directory


def _pip() -> list:
    if importlib.util.find_spec("pip"):
        return [sys.executable, "-m", "pip"]
    # An environment of uv has none, but Python brings a wheel that can be run.
    places = [sysconfig.get_config_var("WHEEL_PKG_DIR"), sysconfig.get_path("stdlib") + "/ensurepip/_bundled"]
    wheels = [wheel for place in places if place for wheel in Path(place).glob("pip-*.whl")]
    return [sys.executable, wheels[0] / "pip"] if wheels else ["pip3", "--python", sys.executable]


def add_packages(modules: list, may_install: bool) -> list:
    """Makes modules importable, and returns those that are still missing. It never installs torch or Transformers."""
    missing = [name for name in modules if not importlib.util.find_spec(name)]
    if not (missing and may_install and all(map(importlib.util.find_spec, ("torch", "transformers")))):
        return missing
    versions: dict = {}
    for package in importlib.metadata.distributions():
        facts = package.metadata
        versions.setdefault((facts["Name"] or "").lower().replace("_", "-"), facts["Version"])
    # With these constraints, pip only adds packages.
    pins = "\n".join(sorted(f"{name}==={version}" for name, version in versions.items() if name))
    with tempfile.NamedTemporaryFile("w") as constraints:
        print(pins, file=constraints, flush=True)
        options = "install --quiet --disable-pip-version-check --no-warn-script-location --retries 1 --constraint"
        command = [*with_added(), "PIP_ROOT_USER_ACTION=ignore", *_pip(), *options.split(), constraints.name]
        directory = _install_once(
            ", ".join(missing), sys.version + pins, lambda to: [*command, "--prefix", to, *missing]
        )
    for pattern in ("lib*/*/*-packages", "local/lib*/*/*-packages"):
        for path in map(str, directory.glob(pattern) if directory else ()):
            _added.append(path)
            sys.path.append(path)
    return add_packages(modules, False)


def llama_server(may_install: bool) -> str:
    """The program of the environment, or else that of conda-forge."""
    if shutil.which("llama-server"):
        return "llama-server"
    conda = next(filter(shutil.which, ("micromamba", "mamba", "conda")), None)
    if os.environ.get("ROCR_VISIBLE_DEVICES", "") not in ("", "-1"):
        raise LoadError("a GGUF file on a GPU of AMD needs llama-server for ROCm; put it on the PATH of the node")
    package = "llama.cpp=*=cuda*" if gpus() else "llama.cpp=*=cpu*"
    # Nodes with other processors or drivers may have the same home.
    driver = Path("/sys/module/nvidia/version")
    key = os.uname().machine + (driver.read_text().partition(".")[0] if gpus() and driver.exists() else "")
    command = [conda, "create", "--quiet", "--yes", "--override-channels", "--channel", "conda-forge", package]
    directory = _install_once(package, key, lambda to: [*command, "--prefix", to]) if conda and may_install else None
    if not directory:
        remedy = "put it on the PATH of the node; without --no-env, a node with micromamba or conda downloads it"
        raise LoadError("a GGUF file needs llama-server of llama.cpp; " + remedy)
    return str(directory / "bin/llama-server")
