"""Asks NVIDIA's driver for the memory of the replica's cards, in a process of its own, because asking takes memory."""

from __future__ import annotations

import json
import subprocess
import sys
from typing import NamedTuple

_TIMEOUT_S = 60
# CU_DEVICE_ATTRIBUTE_INTEGRATED
_INTEGRATED = 18


class Card(NamedTuple):
    free_bytes: int
    total_bytes: int
    # Whether its memory is that of the machine, as on a Jetson.
    is_integrated: bool


def cards() -> list[Card]:
    """Empty without that driver."""
    try:
        done = subprocess.run([sys.executable, "-IS", __file__], capture_output=True, check=True, timeout=_TIMEOUT_S)
        return [Card(*json.loads(line)) for line in done.stdout.splitlines()]
    except (OSError, ValueError, subprocess.SubprocessError):
        return []


def _print_cards() -> None:
    from ctypes import CDLL, byref, c_int, c_size_t, c_void_p

    driver, context, free, total = CDLL("libcuda.so.1"), c_void_p(), c_size_t(), c_size_t()
    count, device, is_integrated = c_int(), c_int(), c_int()

    def call(name: str, *arguments: object) -> None:
        if driver[name](*arguments):
            sys.exit(f"{name} has failed")

    call("cuInit", 0)
    call("cuDeviceGetCount", byref(count))
    for index in range(count.value):
        call("cuDeviceGet", byref(device), index)
        call("cuDeviceGetAttribute", byref(is_integrated), _INTEGRATED, device)
        call("cuDevicePrimaryCtxRetain", byref(context), device)
        call("cuCtxSetCurrent", context)
        call("cuMemGetInfo_v2", byref(free), byref(total))
        print(json.dumps([free.value, total.value, bool(is_integrated.value)]))


if __name__ == "__main__":
    _print_cards()
