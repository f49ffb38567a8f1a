"""Stages, and the functions that create them. A stage is a function call that runs later."""

from __future__ import annotations

import itertools
from hashlib import sha256

from .context import is_context_aware

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Iterable, Iterator, List, Optional, Tuple

    from .._jobs.deployment import Deployment

# Types in which stages are found, and the maximum number of nested levels.
CONTAINERS = (list, tuple, dict)
DEPTH_MAX = 32

# Numbers all stages of this process.
_numbers = itertools.count()


class Hyperparameter:
    """An argument of a stage whose value is given to ``run(params_dict={name: value})``.

    :param name: the name of the value. The default is the name of the argument.

    Example::

        >>> import foundations
        >>> def scaled(rows, rate):
        ...     return [row * rate for row in rows]
        >>> stage = foundations.create_stage(scaled)([1, 2], rate=foundations.Hyperparameter())
        >>> stage.run_same_process(rate=3)
        [3, 6]
    """

    def __init__(self, name: Optional[str] = None) -> None:
        if name is not None and not isinstance(name, str):
            raise TypeError("the name of a hyperparameter must be a string, not {}".format(type(name).__name__))
        self.name = name

    def __repr__(self) -> str:
        return "Hyperparameter({!r})".format(self.name)


class StageFunction:
    """A function or class whose calls return stages."""

    def __init__(self, function: Callable[..., Any]) -> None:
        from functools import update_wrapper

        if not callable(function):
            raise TypeError("create_stage takes a function or a class, not {}".format(type(function).__name__))
        update_wrapper(self, function, updated=())
        self.__wrapped__: Callable[..., Any] = function

    def __call__(self, *args: Any, **kwargs: Any) -> Stage:
        return Stage(self.__wrapped__, args, kwargs)

    def __repr__(self) -> str:
        return "<stage function {}>".format(getattr(self.__wrapped__, "__qualname__", self.__wrapped__))


class Stage:
    """A function call that runs later. `create_stage` returns functions that create stages.

    The arguments can contain other stages, also in lists, tuples and dicts. These stages run first, and their results
    take their place. A stage runs once in each run, even if several stages need it.

    ``stage[key]``, ``stage.attribute`` and ``stage.method(…)`` are stages, too. ``stage(…)`` does the same as `run`.
    """

    def __init__(self, function: Callable[..., Any], args: Tuple[Any, ...], kwargs: Dict[str, Any], kind: str = "call"):
        self._function = function
        self._args = args
        self._kwargs = kwargs
        # `call`, `item`, `attribute` or `method`.
        self._kind = kind
        # `context_aware` marks the function only in this process, but another process may run the stage.
        self._aware = kind == "call" and is_context_aware(function)
        self._required: List[Stage] = []
        self._caching = False
        self._persisted = False
        self._cache_name: Optional[str] = None
        self._uuid: str
        for name, value in [*enumerate(args, 1), *kwargs.items()]:
            _check_not_recursive(value, [], name)
        # The uuid is the same in every run of a driver script, so that two runs can be compared.
        identity = "{} {} {}".format(
            next(_numbers), self.function_name(), " ".join(stage._uuid for stage in self._needed_stages())
        )
        self._uuid = sha256(identity.encode("utf-8", "surrogatepass")).hexdigest()[:32]

    def run(
        self, params_dict: Optional[Dict[str, Any]] = None, job_name: Optional[str] = None, **kw: Any
    ) -> Deployment:
        """Runs this stage and all stages that it needs as one job.

        In a submitted job, the stages run in that job, and the method returns at their end. Elsewhere, the method
        submits the working directory as a new job and returns at once. The new job imports the modules that contain the
        functions. If the driver script itself contains functions, the job executes the script up to this call.

        :param params_dict: the values of hyperparameters by name. ``run(rate=1)`` also sets a hyperparameter.
        :param job_name: the name of a new job, and the value of its tag ``job_name``.
        :param parallel: whether stages that do not need each other run at the same time, also on other nodes. Their
            results are pickled. The default is `FNODE_PARALLEL_STAGES` (1 or 0), then `parallel_stages` in
            ``job.config.yaml``, then False.
        :returns: the job.
        :raises TypeError: `params_dict` is no dict, or `parallel` is no bool.
        :raises ValueError: a hyperparameter has no value.
        :raises SubmissionError: the stages cannot be pickled, or the node did not accept the job.

        Example::

            import foundations
            import model
            score = foundations.create_stage(model.train)(rate=foundations.Hyperparameter())
            job = score.run(params_dict={"rate": 0.1})
        """
        from .graph_run import run

        return run(self, params_dict, job_name, kw.pop("parallel", None), kw)

    __call__ = run

    def run_same_process(self, **params: Any) -> Any:
        """Runs this stage and all stages that it needs in this process.

        :param params: the values of hyperparameters by name.
        :returns: the result of this stage.
        """
        from .graph_run import GraphRun

        return GraphRun(self, params).execute()

    def stage(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Stage:
        """Creates a stage that calls `function` with the result of this stage as first argument."""
        return Stage(function, (self, *args), kwargs)

    def split(self, num_children: int) -> List[Stage]:
        """Creates a stage for each of the first `num_children` elements of the result.

        Such a stage fails when it runs if there is no such element.

        :raises TypeError: the number is no whole number.
        :raises ValueError: the number is less than 1.
        """
        if isinstance(num_children, bool) or not hasattr(num_children, "__index__"):
            raise TypeError("split takes a whole number, not {}".format(type(num_children).__name__))
        if num_children < 1:
            raise ValueError("split takes a number of at least 1, not {}".format(num_children))
        return [self[index] for index in range(num_children)]

    def persist(self) -> Stage:
        """Stores the result with the job, for `fetch_job_results`. Returns this stage."""
        self._persisted = True
        return self

    def enable_caching(self) -> Stage:
        """Uses cached results for this stage and all stages that it needs. Returns this stage."""
        return self._set_caching(True)

    def disable_caching(self) -> Stage:
        """Uses no cached results for this stage and all stages that it needs. Returns this stage."""
        return self._set_caching(False)

    def require(self, *stages: Stage) -> Stage:
        """Runs other stages before this one, without using their results. Returns this stage."""
        for stage in stages:
            if not isinstance(stage, Stage):
                raise TypeError("require takes stages, not {}".format(type(stage).__name__))
        self._required.extend(stages)
        return self

    def name(self) -> str:
        """The name of the function."""
        return self.function_name()

    def function_name(self) -> str:
        """The name of the function."""
        return str(getattr(self._function, "__name__", self._function))

    def uuid(self) -> str:
        """The id of the stage: 32 hex digits, which are the same in every run of the driver script."""
        return self._uuid

    def set_global_cache_name(self, name: str) -> Stage:
        """Separates the cached results of this stage from those with other names. Returns this stage."""
        self._cache_name = str(name)
        return self

    def grid_search(
        self, params_range_dict: Dict[str, Any], max_iterations: Optional[int] = None
    ) -> Dict[str, Deployment]:
        """Runs this stage for each combination of values, as one sweep. Returns at once, also in a job.

        :param params_range_dict: a `DiscreteHyperparameter`, `FloatingHyperparameter` or `IntegerHyperparameter` for
            each name. The names are sorted, and the value of the last one changes fastest.
        :param max_iterations: maximum number of jobs. The default is all combinations.
        :returns: the jobs by id.
        :raises ValueError, SubmissionError: like `run`.

        Example::

            score = foundations.create_stage(model.train)(rate=foundations.Hyperparameter())
            jobs = score.grid_search({"rate": foundations.DiscreteHyperparameter([0.1, 0.01])})
        """
        from .._sweeps.stage_searches import grid_search

        return grid_search(self, params_range_dict, max_iterations)

    def random_search(self, params_range_dict: Dict[str, Any], max_iterations: int) -> Dict[str, Deployment]:
        """Runs this stage with `max_iterations` independent draws of values, as one sweep. See `grid_search`.

        After ``random.seed(…)``, the draws are the same in each run of the script.
        """
        from .._sweeps.stage_searches import random_search

        return random_search(self, params_range_dict, max_iterations)

    def adaptive_search(
        self,
        set_of_initial_params: Iterable[Dict[str, Any]],
        params_generator_function: Callable[[Any], Iterable[Dict[str, Any]]],
        error_handler: Optional[Callable[[Exception], None]] = None,
    ) -> None:
        """Calls `run` with each set of values, and with those that follow from the results. Returns after the last job.

        The search needs this process. A generator for `foundations.sweep` does not.

        :param params_generator_function: gets the metrics of each job that has ended, as a dict. Returns further sets.
        :param error_handler: gets the exception of a failed job. `params_generator_function` then gets None.
        :raises RemoteException: a job has failed, and there is no `error_handler`.
        """
        from .._sweeps.stage_searches import adaptive_search

        adaptive_search(self, set_of_initial_params, params_generator_function, error_handler)

    def __getitem__(self, key: Any) -> Stage:
        return Stage(get_item, (self, key), {}, "item")

    def __getattr__(self, name: str) -> AttributeStage:
        if name.startswith("_"):
            # For example, pickle looks for special methods before the object has its attributes.
            raise AttributeError(name)
        return AttributeStage(get_attribute, (self, name), {}, "attribute")

    def __iter__(self) -> Iterator[Any]:
        raise TypeError("a stage has no elements before it runs; use stage[0] or stage.split(n)")

    def __bool__(self) -> bool:
        return True

    def __repr__(self) -> str:
        return "<stage {} {}>".format(self.function_name(), self._uuid[:8])

    def _needed_stages(self) -> List[Stage]:
        """The stages that run before this one: those in its arguments, and those of `require`. Each appears once."""
        return find_stages(self._args, self._kwargs, self._required)

    def _set_caching(self, caching: bool) -> Stage:
        from .graph import topological_order

        for stage in topological_order(self):
            stage._caching = caching
        return self


class AttributeStage(Stage):
    """An attribute of a result. A call of it creates a stage that calls the method with this name."""

    def __call__(self, *args: Any, **kwargs: Any) -> Stage:  # type: ignore[override]
        owner, name = self._args
        return Stage(call_method, (owner, name, args, kwargs), {}, "method")


def create_stage(function: Callable[..., Any]) -> Callable[..., Stage]:
    """Converts a function or class, so that its calls create stages. They run when `Stage.run` is called.

    :param function: any function or class.
    :returns: a function with the same arguments.
    :raises TypeError: the argument cannot be called.

    Example::

        >>> import foundations
        >>> load = foundations.create_stage(lambda size: list(range(size)))
        >>> total = foundations.create_stage(sum)
        >>> total(load(4)).run_same_process()
        6
    """
    if isinstance(function, StageFunction):
        return function
    return StageFunction(function)


def get_item(value: Any, key: Any) -> Any:
    """The function of the stage ``stage[key]``."""
    return value[key]


def get_attribute(value: Any, name: str) -> Any:
    """The function of the stage ``stage.name``."""
    return getattr(value, name)


def call_method(value: Any, name: str, args: Tuple[Any, ...], kwargs: Dict[str, Any]) -> Any:
    """The function of the stage ``stage.name(…)``."""
    return getattr(value, name)(*args, **kwargs)


def find_stages(*values: Any) -> List[Stage]:
    """The stages in some values, also in lists, tuples and dicts. Each appears once."""
    found: Dict[int, Stage] = {}
    for value in values:
        _add_stages(value, found, 0)
    return list(found.values())


def _add_stages(value: Any, found: Dict[int, Stage], depth: int) -> None:
    if isinstance(value, Stage):
        found.setdefault(id(value), value)
    elif depth < DEPTH_MAX and type(value) in CONTAINERS:
        for element in value.values() if type(value) is dict else value:
            _add_stages(element, found, depth + 1)


def _check_not_recursive(value: Any, outer: List[int], name: Any) -> None:
    """Checks that an argument does not contain itself. The search for stages in it would not end.

    :param outer: the ids of the containers around `value`.
    :param name: name or number of the argument, for the error message.
    """
    if type(value) not in CONTAINERS or len(outer) >= DEPTH_MAX:
        return
    if id(value) in outer:
        shown = "argument {}".format(name) if isinstance(name, int) else "argument `{}`".format(name)
        raise TypeError("{} of a stage is a {} that contains itself".format(shown, type(value).__name__))
    outer.append(id(value))
    for element in value.values() if type(value) is dict else value:
        if type(element) in CONTAINERS:
            _check_not_recursive(element, outer, name)
    outer.pop()
