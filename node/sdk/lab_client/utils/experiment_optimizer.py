"""Searches for hyperparameters. Each trial is an experiment of a group.

As in ML Lab, the trials run one after the other in this process. `GridSearchOptimizer` and `RandomSearchOptimizer` can
also run them as a sweep on all nodes.
"""

from __future__ import annotations

import itertools
import numbers
import random
from typing import Any, Callable, Dict, Iterable, List, Mapping, Optional

import foundations

from .._differences import also_ordered, field_alias
from ..environment import Environment
from ..handler.experiment_handler import RESULT, Experiment, ExperimentGroup, Functions

Values = Optional[Mapping[str, Any]]

# Maximum number of characters of the parameters in the name of an experiment.
_SUFFIX_MAX = 80


class _Optimizer(ExperimentGroup):
    """:param maximize_score: whether higher results are better. Further arguments are for the library."""

    @also_ordered("base_exp group_key context_symbol_table", dict, type(None))
    def __init__(
        self,
        base_exp: Experiment,
        group_key: Optional[str] = None,
        maximize_score: bool = True,
        *,
        context_symbol_table: Any = None,
        **options: Any,
    ) -> None:
        super().__init__(base_exp, group_key)
        self.maximize_score = maximize_score
        self.options = options

    def best_experiment(self, maximize_score: Optional[bool] = None) -> Optional[Experiment]:
        """The experiment with the best result, or None if no result is a number."""
        return super().best_experiment(self.maximize_score if maximize_score is None else maximize_score)

    def _try(self, function: Functions, params: Values, artifacts: Values, chosen: Mapping[str, Any]) -> Any:
        return self.create_exp(_suffix(chosen)).run_exp(function, {**(params or {}), **chosen}, artifacts)

    def _loss(self, function: Functions, params: Values, artifacts: Values, chosen: Mapping[str, Any]) -> float:
        """Runs a trial for a library that minimizes."""
        score = _number(self._try(function, params, artifacts, chosen))
        return -score if self.maximize_score else score


class ParamIteratorOptimizer(_Optimizer):
    """Tries given parameters."""

    #: The `foundations.Sweep` of the last distributed search.
    sweep: Any = None

    def run(
        self,
        exp_function: Functions,
        params: Values = None,
        artifacts: Values = None,
        param_space_iter: Iterable[Mapping[str, Any]] = (),
        max_evals: Optional[int] = None,
    ) -> List[Experiment]:
        """Runs `exp_function` with `params` and each dict of `param_space_iter`. Returns the experiments."""
        for chosen in itertools.islice(param_space_iter, max_evals or None):
            self._try(exp_function, params, artifacts, chosen)
        return self.experiments()

    def _distribute(self, function: Functions, params: Values, artifacts: Values, **search: Any) -> List[Experiment]:
        """Runs a sweep, and makes an experiment of this object for each trial that has ended."""
        base = self.base_exp
        params, artifacts = {**base.params, **(params or {})}, {**base.artifacts, **(artifacts or {})}
        trial = _Trial(function, params, artifacts, base.name, self.group_key, base.exp_metadata.input)
        goal = "maximize" if self.maximize_score else "minimize"
        search = {"name": self.group_key, "cache": False, **search, **self.options}
        self.sweep = foundations.sweep(trial, objective=RESULT, goal=goal, project=base.env.project, **search)
        for ended in self.sweep.wait().trials():
            experiment = self.create_exp(_suffix(ended.params))
            experiment.job_id, experiment.auto_sync = ended.job.job_name(), False
            record = experiment.exp_metadata
            record.status = {"completed": "completed", "failed": "failed"}.get(ended.state, "interrupted")
            record.parameters, record.metrics, record.result = {**params, **ended.params}, ended.metrics, ended.value
        base.env.active_exp = base
        return self.experiments()


class GridSearchOptimizer(ParamIteratorOptimizer):
    """Tries all combinations. Further arguments of the constructor are for `foundations.sweep`, such as ``gpus=1``."""

    def run(  # type: ignore[override]
        self,
        exp_function: Functions,
        params: Values = None,
        artifacts: Values = None,
        param_space: Any = None,
        max_evals: Optional[int] = None,
        distributed: bool = False,
    ) -> List[Experiment]:
        """Runs the search, and returns the experiments.

        :param param_space: a list of values for each name, or a list of such dicts.
        :param distributed: whether the trials are jobs of a sweep. The space must then be one dict.
        """
        if distributed:
            search = {"space": _sweep_space(param_space), "search": "grid", "max_trials": max_evals}
            return self._distribute(exp_function, params, artifacts, **search)
        grids = [param_space] if hasattr(param_space, "items") else param_space
        chosen = (dict(zip(grid, values)) for grid in grids for values in itertools.product(*grid.values()))
        return super().run(exp_function, params, artifacts, chosen, max_evals)


class RandomSearchOptimizer(ParamIteratorOptimizer):
    """Tries random combinations. The constructor is that of `GridSearchOptimizer`."""

    def run(  # type: ignore[override]
        self,
        exp_function: Functions,
        params: Values = None,
        artifacts: Values = None,
        param_space: Any = None,
        max_evals: int = 10,
        distributed: bool = False,
    ) -> List[Experiment]:
        """Runs the search, and returns the experiments.

        :param param_space: for each name a list of values, or a distribution of scipy.
        :param distributed: whether the trials are jobs of a sweep. Use `foundations.tune` instead of scipy then.
        """
        if distributed:
            search = {"space": _sweep_space(param_space), "max_trials": max_evals}
            return self._distribute(exp_function, params, artifacts, **search)
        return super().run(exp_function, params, artifacts, _samples(param_space), max_evals or 10)


class HyperoptOptimizer(_Optimizer):
    """Searches with the package hyperopt. Further arguments of the constructor are for its ``fmin``."""

    fmin_args = field_alias("options")
    hyperopt_trials: Any = None
    hyperopt_result: Any = None

    def run(
        self,
        exp_function: Functions,
        params: Values = None,
        artifacts: Values = None,
        param_space: Any = None,
        max_evals: int = 10,
    ) -> List[Experiment]:
        """Runs the search in a space of hyperopt, and returns the experiments."""
        import hyperopt

        options = {"algo": hyperopt.tpe.suggest, "trials": hyperopt.Trials(), **self.options}
        self.hyperopt_trials = options["trials"]
        self.hyperopt_result = hyperopt.fmin(
            lambda chosen: self._loss(exp_function, params, artifacts, chosen),
            param_space,
            max_evals=max_evals,
            **options,
        )
        return self.experiments()


class SkoptOptimizer(_Optimizer):
    """Searches with the package scikit-optimize. ``algo`` is ``gp``, ``gbrt``, ``forest`` or ``dummy``."""

    skopt_args = field_alias("options")
    skopt_result: Any = None

    def __init__(
        self,
        base_exp: Experiment,
        group_key: Optional[str] = None,
        maximize_score: bool = True,
        algo: str = "gp",
        **options: Any,
    ) -> None:
        if algo not in ("gp", "gbrt", "forest", "dummy"):
            raise ValueError("algo is {!r}; write gp, gbrt, forest or dummy".format(algo))
        super().__init__(base_exp, group_key, maximize_score, **options)
        self.skopt_algo = algo

    def run(
        self,
        exp_function: Functions,
        params: Values = None,
        artifacts: Values = None,
        param_space: Any = None,
        max_evals: int = 10,
    ) -> List[Experiment]:
        """Runs the search in a list of named dimensions, and returns the experiments."""
        import skopt

        names = [dimension.name for dimension in param_space]
        self.skopt_result = getattr(skopt, self.skopt_algo + "_minimize")(
            lambda values: self._loss(exp_function, params, artifacts, dict(zip(names, values))),
            param_space,
            n_calls=max_evals,
            **self.options,
        )
        return self.experiments()


class OptunaOptimizer(_Optimizer):
    """Searches with the package optuna. Further arguments of the constructor are for its ``create_study``."""

    optuna_args = field_alias("options")
    optuna_study: Any = None

    def run(
        self,
        exp_function: Functions,
        params: Values = None,
        artifacts: Values = None,
        param_selection_func: Callable[[Any], Mapping[str, Any]] = lambda trial: {},
        max_evals: int = 10,
    ) -> List[Experiment]:
        """Runs the search, and returns the experiments. `param_selection_func` returns the parameters for a trial."""
        import optuna

        def score(trial: Any) -> float:
            return _number(self._try(exp_function, params, artifacts, param_selection_func(trial)))

        direction = "maximize" if self.maximize_score else "minimize"
        self.optuna_study = optuna.create_study(**{"direction": direction, **self.options})
        self.optuna_study.optimize(score, n_trials=max_evals)
        return self.experiments()


class _Trial:
    """What each job of a distributed search runs. Its experiment is that job."""

    def __init__(
        self, function: Functions, params: Values, artifacts: Values, name: str, group_key: str, inputs: List[str]
    ) -> None:
        self.arguments = (function, params, artifacts, name, group_key, inputs)

    def __call__(self, **chosen: Any) -> float:
        function, params, artifacts, name, group_key, inputs = self.arguments
        experiment = Experiment(Environment(), "{} {}".format(name, _suffix(chosen)), group_key, redirect_logs=False)
        experiment.exp_metadata.input.extend(inputs)
        return _number(experiment.run_exp(function, {**(params or {}), **chosen}, artifacts))


def _samples(space: Mapping[str, Any]) -> Iterable[Dict[str, Any]]:
    """Random parameters. If the space has only lists, no combination is repeated."""
    generator = random.Random()
    if any(hasattr(values, "rvs") for values in space.values()):
        while True:
            yield {name: it.rvs() if hasattr(it, "rvs") else generator.choice(list(it)) for name, it in space.items()}
    lists = {name: list(values) for name, values in space.items()}
    count, seen = 1, set()
    for values in lists.values():
        count *= len(values)
    while len(seen) < count:
        positions = tuple(generator.randrange(len(values)) for values in lists.values())
        if positions not in seen:
            seen.add(positions)
            yield {name: values[at] for (name, values), at in zip(lists.items(), positions)}


def _sweep_space(space: Any) -> Dict[str, Any]:
    if not hasattr(space, "items"):
        raise TypeError("the space of a distributed search must be one dict")
    return {name: list(values) if isinstance(values, tuple) else values for name, values in space.items()}


def _suffix(chosen: Mapping[str, Any]) -> str:
    return " ".join("{}={}".format(*pair) for pair in chosen.items())[:_SUFFIX_MAX]


def _number(result: Any) -> float:
    result = result.item() if hasattr(result, "item") else result
    if not isinstance(result, numbers.Real):
        raise TypeError("this search needs a function that returns a number, not {!r}".format(result))
    return float(result)
