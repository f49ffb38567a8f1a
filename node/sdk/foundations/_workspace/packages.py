"""The virtual environment ``.venv`` of a workspace. It has what the user installs, on top of the packages of the job.

It is saved with the other files. Its links and paths belong to the machine, so they are made again at each start.
"""

import contextlib
import glob
import importlib.util
import os
import site
import sys
import sysconfig
import venv
from pathlib import Path

VERSION = "python{}.{}".format(*sys.version_info)
# Larger files in bin are programs, and no scripts.
SCRIPT_MAX = 1 << 20
PIP = '#!/bin/sh\nexec "$(dirname "$0")/python" -m pip "$@"\n'


def prepare(root: Path) -> list:
    """Makes ``.venv`` work here. Returns the requirements that were installed for another version of Python."""
    home = root / ".venv"
    for link in home.glob("bin/python*"):
        if link.is_symlink():
            link.unlink()
    venv.EnvBuilder(symlinks=True, prompt=os.environ["FNODE_WORKSPACE"]).create(str(home))
    packages = home / "lib" / VERSION / "site-packages"
    lines = ["import site; site.addsitedir({!r})".format(path) for path in _site_directories()]
    (packages / "zz-packages-of-the-job.pth").write_text("\n".join([*lines, *_pip_wheel(), ""]))
    (home / ".gitignore").write_text("*\n")
    for script in (home / "bin" / "pip", home / "bin" / "pip3"):
        if not script.exists():
            script.write_text(PIP)
            script.chmod(0o755)
    _relocate(root, packages)
    return _left_behind(home, packages)


def _site_directories():
    own = [site.getusersitepackages()] if site.ENABLE_USER_SITE else []
    return [path for path in [*own, *site.getsitepackages()] if os.path.isdir(path)]


def _pip_wheel():
    """If the job has no pip, Python can import it from the wheel that it brings along."""
    if importlib.util.find_spec("pip"):
        return []
    places = [os.path.join(sysconfig.get_path("stdlib"), "ensurepip", "_bundled"), "/usr/share/python-wheels"]
    return [wheel for place in places for wheel in glob.glob(place + "/pip-*.whl")][:1]


def _relocate(root, packages):
    """Scripts and editable packages name the directory in which they were installed."""
    note = root / ".venv" / "last-directory"
    before, now = note.read_bytes() if note.exists() else b"", os.fsencode(root)
    files = [*root.glob(".venv/bin/*"), *packages.glob("*.pth"), *packages.glob("__editable__*.py")]
    for file in [*files, *packages.glob("*.egg-link")] if before not in (b"", now) else []:
        with contextlib.suppress(OSError):
            if not file.is_symlink() and file.stat().st_size <= SCRIPT_MAX:
                text = file.read_bytes()
                if before in text and b"\0" not in text:
                    file.write_bytes(text.replace(before, now))
    note.write_bytes(now)


def _left_behind(home, packages):
    def installed(directory):
        return dict(path.stem.rpartition("-")[::2] for path in directory.glob("*.dist-info"))

    others = {}
    for directory in sorted(home.glob("lib/python*/site-packages")):
        others.update(installed(directory))
    here = installed(packages)
    return ["{}=={}".format(name, version) for name, version in sorted(others.items()) if name not in here]
