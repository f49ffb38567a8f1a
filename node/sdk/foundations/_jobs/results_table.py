"""The table of `fnode results` as a data frame."""

from __future__ import annotations

from .. import _client, _project
from .._process import end
from .data_frames import import_pandas

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

    import pandas  # type: ignore[import-untyped]

_FIGURES = {"mean": "mean", "deviation": "deviation", "n": "jobs"}


def get_results(
    *metrics: str, where: str = "", at: str = "", over: str | Sequence[str] = (), project: str | None = None
) -> pandas.DataFrame:
    """Returns a data frame with one row for each configuration, and the means of its metrics over the seeds.

    :param metrics: names such as ``loss`` or ``min:loss``. The default is all, apart from speeds and counters.
    :param where: a condition, as in ``fnode jobs --where``.
    :param at: for example ``max:val_acc``. Each metric then has its value at the step of that extreme.
    :param over: further settings to average over, such as ``fold``.
    :param project: the default is the project that `fnode.toml` names. Without that, or with ``""``, all projects count.
    :returns: a column for each setting that differs, ``n``, ``jobs`` (a list of ids), and for each metric
        ``NAME.mean``, ``NAME.deviation`` and ``NAME.n``.
    :raises NotFoundError: no experiment has completed with one of the metrics.
    :raises MissingPackageError: pandas is not installed.

    Example::

        import foundations
        print(foundations.get_results(project="mnist"))
    """
    pandas = import_pandas("get_results")
    end.note_submission()
    joined = [over] if isinstance(over, str) else list(over)
    request = {"project": _project.of_list(project), "filter": where, "metrics": metrics, "at": at, "over": joined}
    table = _client.default().request("POST", "/results", request)
    taken = {"n", "jobs", *table["settings"]}
    bare = [name[len("param:") :] if name.startswith("param:") else name for name in table["settings"]]
    titles = [name if short in taken else short for name, short in zip(table["settings"], bare)]
    figures = [(metric, title) for metric in table["metrics"] for title in _FIGURES]
    rows = []
    for row in table["rows"]:
        numbers = [row["metrics"].get(metric, {"jobs": 0}).get(_FIGURES[title]) for metric, title in figures]
        rows.append([*row["settings"], len(row["jobs"]), row["jobs"], *numbers])
    return pandas.DataFrame(rows, columns=[*titles, "n", "jobs", *(".".join(figure) for figure in figures)])
