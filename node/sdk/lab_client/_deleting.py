"""The loop of ML Lab's functions that delete many things."""

from __future__ import annotations

from typing import Callable, Iterable, TypeVar

from foundations._errors import RefusedError

T = TypeVar("T")


def delete_each(things: Iterable[T], delete: Callable[[T], object]) -> None:
    """Deletes all that the user may delete.

    :raises RefusedError: at the end, with the reasons for all things that stay.
    """
    refusals = []
    for thing in things:
        try:
            delete(thing)
        except RefusedError as error:
            refusals.append(error)
    if refusals:
        reasons = "; ".join(str(error) for error in refusals)
        raise RefusedError(refusals[0].status, refusals[0].code, f"all but {len(refusals)} were deleted: {reasons}")
