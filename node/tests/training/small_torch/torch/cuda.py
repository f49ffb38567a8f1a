"""The cards of the machine are in $CARDS, each as UUID:NAME."""

import contextlib
import os
import types

queued, fractions, device = [], {}, contextlib.nullcontext
_lazy_call = queued.append


def init():
    for call in queued:
        call()


def is_available():
    return True


def device_count():
    return len(os.environ["CUDA_VISIBLE_DEVICES"].split(","))


def get_device_properties(card):
    uuid, name = os.environ["CARDS"].split()[int(os.environ["CUDA_VISIBLE_DEVICES"].split(",")[card])].split(":")
    if name == "talks":
        raise OSError(f"no kernel in {__file__} for {os.environ['WORD']} at 10.1.2.3:80 on {os.environ['FNODE_NODE']}")
    return types.SimpleNamespace(uuid=uuid, name=name, total_memory=80 << 30)


def set_per_process_memory_fraction(fraction, card):
    fractions[card] = round(fraction, 4)
