"""Prints the version of this Python and its installed packages as JSON. `fnode submit --active-env` runs this file."""

import sys

# Modules and package metadata in the working directory are not part of the environment.
sys.path[:] = [entry for entry in sys.path if entry]

import json
import os
import re
from importlib import metadata
from urllib.parse import unquote, urlparse

INSTALLERS = {"pip", "wheel", "uv", "conda", "fnode"}


def requirement(name, distribution):
    """Returns the line for a requirements file, or None if other machines cannot install the package."""
    origin = json.loads(distribution.read_text("direct_url.json") or "{}")
    # Packages of conda name the directory in which they were built.
    if not origin or (distribution.read_text("INSTALLER") or "").strip() == "conda":
        return "{}=={}".format(name, distribution.version)
    if origin["url"].startswith("file:"):
        # The submitted directory is the argument. Its packages travel with the job.
        path = os.path.relpath(os.path.realpath(unquote(urlparse(origin["url"]).path)), os.path.realpath(sys.argv[1]))
        is_editable = origin.get("dir_info", {}).get("editable")
        return "-e ./" + path if is_editable and not path.startswith("..") and " " not in path else None
    url = origin["url"]
    if "vcs_info" in origin:
        url = "{vcs}+{url}@{commit_id}".format(url=url, **origin["vcs_info"])
    if "subdirectory" in origin:
        url += "#subdirectory=" + origin["subdirectory"]
    return "{} @ {}".format(name, url)


packages = {}
for distribution in metadata.distributions():
    name = re.sub(r"[-_.]+", "-", distribution.metadata.get("Name") or "").lower()
    if name and name not in INSTALLERS:
        packages.setdefault(name, requirement(name, distribution))
json.dump({"python": "{}.{}".format(*sys.version_info), "packages": packages}, sys.stdout)
