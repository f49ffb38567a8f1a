"""Marks for the tests that only `scripts/test --thorough` runs. A test without a mark belongs to the gate.

scripts/test names its tier in FNODE_TEST_TIER. Without this variable, all tests run.
"""

from __future__ import annotations

import os
from typing import Any, TypeVar

TIER = os.environ.get("FNODE_TEST_TIER", "packaging")
IS_THOROUGH = TIER in ("thorough", "packaging")
T = TypeVar("T")
_in_gate: set[Any] = set()


def slow(case: type[T]) -> type[T]:
    """Leaves the tests of a class, also inherited ones, to the thorough run. `gate` marks the exceptions."""
    if not IS_THOROUGH:
        for name in dir(case):
            if name.startswith("test") and vars(case).get(name) not in _in_gate:
                # Unlike a skip, this also saves the fixtures of a class that has no test left.
                setattr(case, name, None)
    return case


def gate(test: T) -> T:
    """Keeps a test of a slow class in the gate, because it is the one that covers its feature."""
    _in_gate.add(test)
    return test


def packaging(test: T) -> T | None:
    """Leaves a test with a node of a release before 0.4.0 to `scripts/test --packaging`, where a step must name it."""
    return test if TIER == "packaging" else None


def sample(cases: list[T]) -> list[T]:
    """All cases in the thorough run, otherwise every tenth."""
    return cases if IS_THOROUGH else cases[::10]
