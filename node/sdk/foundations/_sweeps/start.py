"""`foundations.sweep`: checks the arguments, converts them to a definition, and submits the sweep."""

from __future__ import annotations

import os
import sys

from .. import _client, _console
from .._errors import ConfigurationError, DaemonError, RefusedError, SubmissionError, brief
from .._functions import script
from .._jobs import submit_options
from .._jobs.deployment import _retry
from .._json_values import is_single, scalar
from .._stages import driver_script
from .._stages.stage import Stage
from . import reports, shipping, trial
from .handle import Sweep
from .space import SpaceEncoder, nest

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Iterable, Iterator, List, Mapping, Optional, Sequence, Union

    from ..tune import Scheduler

_PROGRAM = ["python", "-m", "foundations._sweeps"]
_PREVIEWED_MAX = 1_000


def sweep(
    target: Union[Callable[..., Any], Stage, str, Sequence[str]],
    space: Optional[Mapping[str, Any]] = None,
    *,
    search: Union[str, Callable[[], Iterator[Any]]] = "random",
    objective: Optional[str] = None,
    goal: Optional[str] = None,
    max_trials: Optional[int] = None,
    scheduler: Optional[Scheduler] = None,
    seed: int = 0,
    first_trials: Iterable[Mapping[str, Any]] = (),
    constraints: Union[str, Iterable[str]] = (),
    warm_start: Union[str, Sweep, Iterable[Union[str, Sweep]]] = (),
    max_concurrent: Optional[int] = None,
    max_time: Union[None, float, str] = None,
    max_failures: Optional[int] = None,
    stop_at: Optional[float] = None,
    name: Optional[str] = None,
    project: Optional[str] = None,
    cpus: Optional[float] = None,
    memory: Optional[str] = None,
    gpus: Optional[int] = None,
    gpu_memory: Optional[str] = None,
    gpu_model: Optional[str] = None,
    gpu_vendor: Optional[str] = None,
    gpu_share: Optional[str] = None,
    image: Optional[str] = None,
    env: Optional[Mapping[str, str]] = None,
    secrets: Iterable[str] = (),
    retries: Optional[int] = None,
    timeout: Union[None, float, str] = None,
    preemptible: bool = False,
    nodes: Union[None, int, str] = None,
    processes: Optional[int] = None,
    warm: bool = True,
    reuse: bool = False,
    cache: Optional[bool] = None,
    dry_run: bool = False,
    **options: Any,
) -> Any:
    """Starts a search for the best parameters. Each trial is a job with a copy of the working directory.

    The function returns when the cluster has accepted the sweep. The sweep then needs neither this process nor this
    machine. ``docs/guides/sweeps.md`` in the repository has the details.

    :param target: what each trial runs. A function gets the parameters as keyword arguments, or as a dict if its only
        argument is not named like one of them. It returns the objective or a dict of metrics, or it calls `report`. A
        stage gets them in its `Hyperparameter` arguments. A command can contain ``${args}`` and ``${NAME}``.
    :param space: for each name a range from `foundations.tune`, a list of values, a constant, or a nested dict.
    :param search: ``random``, ``grid``, ``sobol``, ``tpe``, or a generator function. The generator yields lists of
        parameters, and each ``yield`` returns these trials after their end. It must be deterministic.
    :param objective: the metric by which trials are compared. The default is ``objective``.
    :param goal: ``minimize`` or ``maximize``. A named objective needs it, unless it is ``min:NAME`` or ``max:NAME``.
    :param max_trials: the number of trials. The default is 100, all combinations of a grid or of a smaller space, or
        all of a generator.
    :param scheduler: a scheduler from `foundations.tune`, which ends bad trials early.
    :param seed: decides the parameters, and seeds the generators of Python, NumPy and torch for a function.
    :param first_trials: the parameters of the first trials. The search chooses values that are missing.
    :param constraints: conditions that all trials meet, such as ``"layers * width <= 4096"``.
    :param warm_start: earlier sweeps from whose results ``tpe`` learns.
    :param max_concurrent: maximum number of trials that run at the same time. The default is as many as fit.
    :param max_time: seconds or a string such as ``"2h"``, after which the sweep ends. `timeout` is that of one trial.
    :param max_failures: the number of failed trials at which the sweep ends. `retries` is the number for one trial.
    :param stop_at: the sweep ends when a trial reaches this value of the objective.
    :param name: a name for `get_sweep` and the command line.
    :param cpus: what each trial needs, with `memory`, `gpus` and `gpu_memory`. Sizes are strings such as ``"8GiB"``.
    :param gpu_model: model of the GPUs, such as ``"a100"``. `gpu_vendor` is ``nvidia``, ``amd`` or ``intel``.
    :param gpu_share: memory of a GPU for each trial, such as ``"6GiB"``. Several trials then run on one GPU.
    :param image: container image in which the trials run. It needs the same Python version as this process.
    :param env: environment variables of the trials. `secrets` are names from ``fnode secret set``.
    :param preemptible: whether trials only use what is idle, and give way to other jobs.
    :param nodes: number of nodes for each trial, such as ``2`` or ``"2:4"``. `processes` are the ranks on each of them.
    :param warm: whether trials start from a process that has already imported their modules.
    :param reuse: whether one process may run many trials of a function, one after another. This is for trials that
        take milliseconds. They share the state of installed packages, and they do not use the cache.
    :param cache: for a command, as ``fnode submit --cache``.
        Otherwise, whether a function gets the result of an identical earlier trial. By default, and with a
        scheduler, it does not.
    :param dry_run: only check the target and the search, print the number of trials and some samples, and return the
        parameters of up to 1,000 trials.
    :param options: every other option of ``fnode submit``, as for `submit`: ``checkpoint="outputs"``, ``dataset="images"``.
    :returns: the `Sweep`.
    :raises TypeError: an argument has a wrong type, or the function does not take the parameters of the space.
    :raises ConfigurationError: the definition is invalid. This is also a `ValueError`.
    :raises SubmissionError: the function cannot be sent to a job, or this process is a trial.
    :raises NoDaemonError: no daemon runs on this machine.

    Example::

        import foundations
        from foundations import tune

        def loss(x):
            return (x - 2) ** 2

        search = foundations.sweep(loss, {"x": tune.uniform(-10, 10)}, search="tpe", max_trials=50)
        print(search.wait().best.params)
    """
    # The helpers take the arguments by name.
    given = dict(locals())
    submit_options.check("sweep", options)
    options.update((key, value) for key, value in given.items() if key in (*submit_options.NAMES, "secrets"))
    options["secrets"] = secrets or None
    if driver_script.is_loading():
        return [] if dry_run else skip()
    check_not_recursive()
    script.note_submission()
    is_command, command = not callable(target), _command(target)
    # The trials of a function use the cache of functions.
    options["cache"] = cache if is_command else None
    if reuse and (is_command or isinstance(target, Stage) or not warm or cache or image):
        raise ConfigurationError("reuse=True needs a function, and does not work with warm=False, cache=True or image")
    encoder = SpaceEncoder(search == "grid", allows_objects=not is_command)
    definition = _definition(encoder, is_command, given)
    generator = None if isinstance(search, str) else search
    if generator is not None:
        from . import adaptive

        adaptive.add_first_round(definition, generator)
    previewed = preview(definition, _PREVIEWED_MAX if dry_run else 1)
    for warning in previewed.get("warnings", ()):
        _console.warning(warning)
    style = "nothing" if is_command else _style(target, definition)
    uses_cache = cache if scheduler is None and not reuse else False
    value = trial.Target(None if is_command else target, style, encoder.objects, True, uses_cache, generator)
    shipped = value if generator or not is_command else None
    if dry_run:
        if shipped is not None:
            shipping.serialize(shipped)
        return _print_preview(previewed, definition)
    job = prepare(shipping.command_task(command), shipped, options, reuse)
    if generator is not None:
        return adaptive.start(job, definition, scalar(max_trials))
    return submit(job, definition)


def skip() -> Sweep:
    """Replaces a sweep while a job executes the script. Returns the sweep that the script has started at this place."""
    number = driver_script.loading_run_number()
    skipped: Any = driver_script.skip_run()
    return Sweep(driver_script.sweeps[number]) if number in driver_script.sweeps else skipped


def check_not_recursive() -> None:
    """:raises SubmissionError: this process is a trial, or loads the code for one."""
    if shipping.is_receiving or "FNODE_SWEEP" in os.environ:
        raise SubmissionError('a trial cannot start a sweep; put the call below `if __name__ == "__main__":`')


def preview(definition: Dict[str, Any], samples: int) -> Dict[str, Any]:
    """Lets the node check a definition. Returns the number of trials and the first ones."""
    try:
        return _client.default().request("POST", "/sweep-previews", {"definition": definition, "samples": samples})
    except RefusedError as error:
        raise _public_error(error) from None


def prepare(task: Dict[str, Any], value: Any, options: Mapping[str, Any], reuse: bool = False) -> Dict[str, Any]:
    """Sends the directory and returns the job of the trials."""
    # A variable of the user has precedence over `warm`.
    values, words = submit_options.convert("sweep", {"warm": None, **options})
    return shipping.prepare(task, value, ["--env=FOUNDATIONS_REUSE_PROCESS=1"] * bool(reuse) + words, values)


def submit(job: Dict[str, Any], definition: Dict[str, Any]) -> Sweep:
    """Starts the sweep."""
    response = post("/sweeps", {"job": job, "definition": definition})
    if response.get("warning"):
        _console.warning(response["warning"])
    text = "Sweep '{0}' started in project '{1}'. Watch it with: fnode sweep show --watch {0}"
    _console.info(text.format(job["id"], job["project"]))
    return Sweep(job["id"])


def post(path: str, body: Dict[str, Any]) -> Dict[str, Any]:
    """Sends a submission that contains its id. So it can be repeated if the response is lost."""
    is_repeated = False

    def send() -> Dict[str, Any]:
        nonlocal is_repeated
        try:
            return _client.default().request("POST", path, body)
        except DaemonError as error:
            if is_repeated and getattr(error, "code", "") == "conflict":
                return {}
            is_repeated = True
            raise

    try:
        return _retry(send)
    except RefusedError as error:
        raise _public_error(error) from None


def _public_error(error: RefusedError) -> Exception:
    return (ConfigurationError if error.code in ("bad_input", "not_found") else SubmissionError)(str(error))


def _definition(encoder: SpaceEncoder, is_command: bool, given: Mapping[str, Any]) -> Dict[str, Any]:
    """The content of a sweep file for the arguments of `sweep`."""
    from ..tune import Scheduler

    search, scheduler = given["search"], given["scheduler"]
    if scheduler is not None and not isinstance(scheduler, Scheduler):
        raise TypeError(
            "the scheduler must be one such as foundations.tune.ASHA(max_step=27), not {!r}".format(scheduler)
        )
    definition = {key: scalar(given[key]) for key in ("max_trials", "max_concurrent", "max_failures", "seed")}
    definition.update(
        method=search if isinstance(search, str) else "random",
        max_time=None if given["max_time"] is None else submit_options._duration(given["max_time"]),
        parameters=encoder.parameters({} if given["space"] is None else given["space"]) or None,
        first_trials=[encoder.pinned(params) for params in given["first_trials"]] or None,
        constraints=_as_list(given["constraints"]) or None,
        warm_start=[getattr(earlier, "id", earlier) for earlier in _as_list(given["warm_start"])] or None,
        early_terminate=scheduler and dict(scheduler.fields, type=scheduler.kind),
    )
    needs_objective = scheduler is not None or search in ("tpe", "bayes") or given["stop_at"] is not None
    if given["objective"] is not None or needs_objective or not is_command:
        definition["metric"] = {"name": given["objective"] or reports.DEFAULT_OBJECTIVE}
        # The node refuses a named objective without a goal.
        if given["goal"] or given["objective"] is None:
            definition["metric"]["goal"] = given["goal"] or "minimize"
        if given["stop_at"] is not None:
            definition["metric"]["target"] = float(given["stop_at"])
    return {key: value for key, value in definition.items() if value is not None}


def _command(target: Any) -> Union[str, List[str]]:
    if isinstance(target, Stage):
        return [*_PROGRAM, target.function_name()]
    if callable(target):
        return [*_PROGRAM, getattr(target, "__name__", type(target).__name__)]
    if not isinstance(target, (str, list, tuple)) or not target:
        raise TypeError(brief("a sweep runs a function, a stage or a command, not {!r}".format(target)))
    return target if isinstance(target, str) else [str(word) for word in target]


def _top_names(definition: Dict[str, Any]) -> List[str]:
    """The keys that the parameters of a trial can have."""
    pinned = (name for params in definition.get("first_trials", ()) for name in params)
    return list(definition.get("parameters") or dict.fromkeys(pinned))


def _style(function: Any, definition: Dict[str, Any]) -> str:
    """How a function or stage gets the parameters. Mistakes are found here, and not in each trial."""
    import inspect

    names = _top_names(definition)
    if isinstance(function, Stage):
        check_holes(function, names)
        return "stage"
    try:
        signature = inspect.signature(function)
    except ValueError:
        # Some built-in functions have no signature.
        return "keywords"
    arguments = list(signature.parameters.values())
    required = [it for it in arguments if it.default is it.empty and it.kind <= it.POSITIONAL_OR_KEYWORD]
    label = getattr(function, "__name__", repr(function))
    if not arguments:
        if names and not _may_read_parameters(function):
            text = "{} takes no arguments, so it would not get the parameters {}; add them, or **params"
            raise TypeError(text.format(label, ", ".join(names)))
        return "nothing"
    takes_first = required == arguments[:1] or (len(arguments) == 1 and arguments[0].kind < arguments[0].KEYWORD_ONLY)
    if (
        takes_first
        and signature.parameters.keys().isdisjoint(names)
        and arguments[-1].kind != arguments[-1].VAR_KEYWORD
        and _may_be_dict(arguments[0], names)
    ):
        return "dict"
    try:
        signature.bind(**dict.fromkeys(names))
    except TypeError as error:
        raise TypeError(
            "{} cannot be called with the parameters {}: {}".format(label, ", ".join(names), error)
        ) from None
    for argument in required:
        if "when" in definition.get("parameters", {}).get(argument.name, ()):
            raise TypeError("`{}` has a condition, so it needs a default value in {}".format(argument.name, label))
    return "keywords"


def _may_be_dict(argument: Any, names: List[str]) -> bool:
    """False if the default, the annotation or the name of the argument shows that it is one parameter."""
    from difflib import get_close_matches

    is_annotated = getattr(argument.annotation, "__name__", argument.annotation) in ("int", "float", "str", "bool")
    return not (is_annotated or is_single(argument.default) or get_close_matches(argument.name, names, cutoff=0.8))


def _may_read_parameters(function: Any) -> bool:
    """Whether a function without arguments may get its parameters from wandb or from their file."""
    import inspect

    if "wandb" in sys.modules:
        return True
    try:
        source = "".join(inspect.findsource(inspect.unwrap(function))[0]).lower()
    except (OSError, TypeError):
        return True
    return any(word in source for word in ("wandb", "load_parameters", "job_parameters"))


def check_holes(last: Stage, names: Iterable[str]) -> None:
    """Warns of names that no stage uses.

    :raises ValueError: a hyperparameter of the stages is not among the names.
    """
    from .._stages.graph import hyperparameter_names
    from .._stages.graph_run import _warn_of_unknown_names

    holes = hyperparameter_names(last)
    missing = sorted(holes.difference(names))
    if missing:
        raise ValueError("the hyperparameter `{}` has no value; add a range for it to the search".format(missing[0]))
    _warn_of_unknown_names(set(names) - holes)


def _print_preview(previewed: Dict[str, Any], definition: Dict[str, Any]) -> List[Dict[str, Any]]:
    samples = [sample["params"] for sample in previewed["samples"]]
    names = {name for params in samples for name in params} if "parameters" in definition else ()
    samples = [nest(params, names) for params in samples]
    print("The sweep would have {} trials. The first ones:".format(previewed["trials"]))
    for number, params in enumerate(samples[:10]):
        print("{:>4}  {}".format(number, params))
    return samples


def _as_list(value: Any) -> List[Any]:
    return [value] if isinstance(value, (str, Sweep)) else list(value)
