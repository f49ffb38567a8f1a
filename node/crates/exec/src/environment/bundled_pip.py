"""Installs what `ensurepip` would, with the uv that is the argument. It only has to link the files."""

import os
import sys
import sysconfig

names = ["pip"] + ["setuptools"] * (sys.version_info < (3, 12))
# Distributions keep the wheels in another place.
places = [sysconfig.get_config_var("WHEEL_PKG_DIR"), os.path.join(os.path.dirname(os.__file__), "ensurepip/_bundled")]
wheels = next((it for it in places if it and os.path.isdir(it)), "/usr/share/python-wheels")
options = ["--quiet", "--no-config", "--no-index", "--find-links", wheels, "--python", sys.executable]
variables = {name: value for name, value in os.environ.items() if name in ("PATH", "TMPDIR", "UV_CACHE_DIR")}
os.execve(sys.argv[1], [sys.argv[1], "pip", "install", *options, *names], variables)
