"""`checkpoint_complete`: tells the node that the checkpoint directory has a whole save."""

from __future__ import annotations

import itertools
import os
import time

from . import _console

# The node renames this file when it has stored the save.
MARKER = ".fnode-complete"
# The wait for the node is this long, plus one second for each `_BYTES_PER_SECOND` in the directory.
_PATIENCE_S = 60
_BYTES_PER_SECOND = 4 << 20
_LOOK_EVERY_S = 0.05
_SAVES = itertools.count(1)


def checkpoint_complete(wait: bool = True) -> bool:
    """Says that the checkpoint directory has a complete save now, so that the node stores it at once.

    After the first call, only marked saves become checkpoints. Outside of a submitted job, the call does nothing.

    :param wait: whether to wait until the node has its copy. Without that, the save counts only if the node copies it
        before the next one begins.
    :returns: whether the node has stored the save.

    Example::

        >>> import pathlib, foundations
        >>> _ = pathlib.Path(foundations.checkpoint_dir(), "epoch").write_text("3")
        >>> _ = foundations.checkpoint_complete()
    """
    directory = os.environ.get("FNODE_CHECKPOINT_DIR")
    if not directory or "FNODE_WORKSPACE" in os.environ:
        return False
    marker = os.path.join(directory, MARKER)
    os.makedirs(directory, exist_ok=True)
    with open(marker, "a") as file:
        # By the size, the nodes of one job know whether they have marked the same save.
        file.truncate(next(_SAVES) if os.environ.get("FNODE_NODES", "1") != "1" else 0)
    if not wait:
        return False
    deadline = time.monotonic() + _PATIENCE_S + _size(directory) / _BYTES_PER_SECOND
    while os.path.exists(marker):
        if time.monotonic() > deadline:
            _console.warning("The node has not stored this checkpoint yet, and the job goes on. See fnode job show.")
            return False
        time.sleep(_LOOK_EVERY_S)
    return True


def _size(directory: str) -> int:
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            try:
                total += os.lstat(os.path.join(parent, name)).st_size
            except FileNotFoundError:
                continue
    return total
