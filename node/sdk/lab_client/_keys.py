"""Keys of files, and their names in the cluster. ``datasets/images.zip.v3`` is the version ``images.zip@v3``.

Keys belong to a project, as names do. Releases up to 0.6.0 gave a name a prefix if another project had it.
A name with characters that the cluster does not allow gets a hash, and its versions record the original.
"""

from __future__ import annotations

import hashlib
import os
import re
from typing import Any

from foundations._errors import NotFoundError, RefusedError
from foundations._versions.assets import Assets, Version, full_name

from ._differences import refuse
from .handler.job_handler import simplified

ASSETS = {"dataset": Assets("dataset"), "model": Assets("model")}
#: The metadata of a version that has the name in its key.
NAME = "lab.name"
LABEL = re.compile(r"\.(v(\d+)(?:-[0-9a-f]+)?)$")
_KEY = re.compile(r"(dataset|model)s/(.+)", re.DOTALL)
# Maximum length of a name in the cluster, and of one that leaves room for a prefix.
_NAME_MAX, _SHORT_MAX = 128, 90


def assets(data_type: str) -> Assets:
    check_type(data_type)
    if data_type not in ASSETS:
        raise ValueError("Invalid data type `{}`: use dataset or model".format(data_type))
    return ASSETS[data_type]


def check_type(data_type: str) -> None:
    if data_type in ("experiment", "backup"):
        remedy = (
            "use dataset or model; Experiment.upload_file stores files of experiments, and fnode job get reads them"
        )
        refuse("The data type `{}`".format(data_type), remedy)


def check_folder(key: str) -> None:
    """Refuses keys and prefixes of the types that only ML Lab has."""
    folder, slash, _ = key.partition("s/")
    check_type(folder if slash else "")


def parse(key: str) -> tuple[str, str, str]:
    """The kind and the name of a key, and its version as the end of a reference."""
    check_folder(key)
    match, label = _KEY.fullmatch(LABEL.sub("", key)), LABEL.search(key)
    if match is None:
        raise ValueError("Invalid key `{}`: write datasets/NAME or models/NAME, optionally with .vN".format(key))
    return match[1], match[2], "@" + label[1] if label else ""


def with_version(key: str, version: int | str | None) -> str:
    """`version` replaces the one in the key."""
    if version is None:
        return key
    ending = ".v" + str(version).lstrip("v")
    if not LABEL.fullmatch(ending):
        raise ValueError("Invalid version `{}`: write its number, such as 2".format(version))
    return LABEL.sub("", key) + ending


def key_of(kind: str, name: str, version: Version) -> str:
    return "{}s/{}.{}".format(kind, name, version.label)


def allowed_name(name: str) -> str:
    return re.sub(r"[^A-Za-z0-9._-]", "_", name)


def folder_name(name: str) -> str:
    """The folder for the content of an archive: its name up to the first dot."""
    return _cluster_name(name).split(".")[0]


def digest(text: str) -> str:
    return hashlib.sha256(os.fsencode(text)).hexdigest()[:16]


def name_in_key(project: str, stored: str, latest: Version, others: Any) -> str:
    """The name in the key of a file. `others` contains the names in the cluster of all files of the project."""
    start = _name_prefix(project)
    name = stored[len(start) :] if stored.startswith(start) else stored
    # If the project also has the name without the prefix, the key means that one.
    name = stored if name in others else name
    original = str(latest.metadata.get(NAME, name))
    return original if _cluster_name(original) == name else name


def own_name(kind: str, project: str, name: str) -> str | None:
    """The full name in the cluster of a file of the project. None if the project has no such file."""
    own = _existing(kind, project, _cluster_name(name))
    if own or _cluster_name(name) == name:
        return own
    # `fnode` also allows letters that are not ASCII, and 0.2.0 only replaced characters. Neither records the name.
    names = filter(re.compile(r"[^\W_][\w.-]*").fullmatch, (name, allowed_name(name)))
    found = (_existing(kind, project, one) for one in names)
    return next((one for one in found if one and NAME not in ASSETS[kind].version(one).metadata), None)


def stored_name(kind: str, project: str, name: str) -> str:
    """The full name in the cluster for the next version of a file of the project."""
    name = _cluster_name(name)
    return _existing(kind, project, name) or full_name(project, name)


def _cluster_name(name: str) -> str:
    """Different names stay different, such as ``a/b.csv`` and ``a_b.csv``."""
    if allowed_name(name) == name and name[:1].isalnum() and len(name) <= _NAME_MAX:
        return name
    return "{}-{}".format(digest(name)[:8], allowed_name(name)[-_SHORT_MAX:])


def _existing(kind: str, project: str, name: str) -> str | None:
    names = (name, _name_prefix(project) + name)
    full_names = (full_name(project, it) for it in names if len(it) <= _NAME_MAX)
    return next((it for it in full_names if _exists(kind, it)), None)


def _name_prefix(project: str) -> str:
    """The hash tells projects with similar names apart, and keeps the prefix out of the names that users choose."""
    return "{}-{}.".format(simplified(project)[:20] or "project", digest(project)[:6])


def _exists(kind: str, stored: str) -> bool:
    """False also if the project is hidden."""
    try:
        ASSETS[kind]._details(stored)
    except NotFoundError:
        return False
    except RefusedError as error:
        if error.status != 403:
            raise
        return False
    return True
