"""The filter of ML Lab's functions that delete by date."""

from __future__ import annotations

from datetime import date, datetime
from typing import Callable, Iterable, TypeVar

from foundations import _console

T = TypeVar("T")


def within_days(
    things: Iterable[T], time_of: Callable[[T], datetime], date_from: date | None, date_to: date | None, what: str
) -> list[T]:
    """The things from the first to the last of two whole days. A limit without a time zone is in local time.

    :param what: names the things in the warning that none matches.
    """
    for limit in (date_from, date_to):
        if limit is not None and not isinstance(limit, date):
            raise TypeError("date_from and date_to are dates or datetimes, not {!r}".format(limit))
    if date_from and date_to and date_from.toordinal() > date_to.toordinal():
        raise ValueError("date_from is after date_to; swap them")

    def days_after(thing: T, limit: date | None) -> int:
        zone = getattr(limit, "tzinfo", None)
        return time_of(thing).astimezone(zone).toordinal() - limit.toordinal() if limit else 0

    found = [thing for thing in things if days_after(thing, date_from) >= 0 >= days_after(thing, date_to)]
    if not found and (date_from or date_to):
        first, last = (format(limit, "%Y-%m-%d") if limit else "any day" for limit in (date_from, date_to))
        _console.warning("Nothing is deleted, because there are no {} from {} to {}.".format(what, first, last))
    return found
