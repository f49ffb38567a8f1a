"""Preprocessors: functions that fit their transformers in the first call, and only use them in later calls."""

from __future__ import annotations

from functools import update_wrapper
from typing import Any, Callable

from foundations._stages.execution import execute
from foundations._stages.graph import hyperparameter_names, topological_order
from foundations._stages.stage import Hyperparameter, Stage

from . import _storage
from ._estimators import PreprocessorCall, active_call
from ._storage import local_stage


class Preprocessor:
    """The result of `preprocessor`. A call returns a stage, or a list of stages if the function returns a tuple."""

    def __init__(self, function: Callable[..., Any]) -> None:
        if not callable(function):
            raise TypeError("preprocessor takes a function, not a {}".format(type(function).__name__))
        update_wrapper(self, function, updated=())
        self.__wrapped__ = function
        self._is_inference = False
        # The fitted transformers, and the stage that stores them.
        self._training: tuple[list[tuple[str, Stage | None]], Stage] | None = None

    def set_inference_mode(self, inference_mode: bool = True) -> None:
        """With False, the next call fits new transformers. Each call turns the inference mode on."""
        self._is_inference = inference_mode

    def get_inference_mode(self) -> bool:
        """Whether the next call uses the transformers that are already fitted."""
        return self._is_inference

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        if active_call.get() is not None:
            # Its transformers belong to the calling preprocessor.
            return self.__wrapped__(*args, **kwargs)
        if not self._is_inference:
            value, fitted = _call(self.__wrapped__, None, args, kwargs)
            names = hyperparameter_names(local_stage(result, [value, fitted]))
            params = {name: Hyperparameter(name) for name in sorted(names)}
            state = {"function": self.__wrapped__, "fitted": fitted, "params": params, "outputs": _count(value)}
            self._training = fitted, _storage.stored_preprocessor(state)
        elif self._training is None:
            raise ValueError("the preprocessor is not fitted; call it with the training data before set_inference_mode")
        else:
            value, _ = _call(self.__wrapped__, self._training[0], args, kwargs)
        self._is_inference = True
        return _split(local_stage(result, value).require(self._training[1]), _count(value))


class PackagedPreprocessor(Preprocessor):
    """The preprocessor of a package. Its function is loaded and called where the stages run."""

    def __init__(self, reference: str, outputs: int | None) -> None:
        self._is_inference = True
        self._state = local_stage(_storage.load_preprocessor, reference)
        self._reference = reference
        self._outputs = outputs

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        # The function gets stages where its caller gave stages, as in the training.
        staged = [key for key, value in [*enumerate(args), *kwargs.items()] if isinstance(value, Stage)]
        if self._is_inference:
            return _split(local_stage(preprocess, self._state, staged, args, kwargs), self._outputs)
        both = local_stage(refit, self._reference, staged, args, kwargs)
        self._is_inference, self._state = True, _storage.stored_preprocessor(both[1])
        return _split(both[0].require(self._state), self._outputs)


def preprocessor(preprocessor_callback: Callable[..., Any]) -> Preprocessor:
    """A decorator for a function that prepares data with `Transformer` objects and other stages.

    The first call fits the transformers, and its job stores them with the function. Later calls do not fit them again.
    """
    return Preprocessor(preprocessor_callback)


def result(value: Any) -> Any:
    return value


def preprocess(state: dict[str, Any], staged: list[Any], args: Any, kwargs: dict[str, Any]) -> Any:
    fitted = [(name, None if one is None else local_stage(result, one)) for name, one in state["fitted"]]
    return _run(state, fitted, staged, args, kwargs)[0]


def refit(reference: str, staged: list[Any], args: Any, kwargs: dict[str, Any]) -> tuple[Any, dict[str, Any]]:
    state = _storage.load(reference)
    value, fitted = _run(state, None, staged, args, kwargs)
    return value, dict(state, fitted=fitted)


def _run(state: dict[str, Any], fitted: Any, staged: list[Any], args: Any, kwargs: dict[str, Any]) -> Any:
    """Calls a stored function, and runs its stages with the hyperparameters of the training."""

    def given(key: Any, value: Any) -> Any:
        return local_stage(result, value) if key in staged else value

    args = [given(key, value) for key, value in enumerate(args)]
    kwargs = {key: given(key, value) for key, value in kwargs.items()}
    last = local_stage(result, _call(state["function"], fitted, args, kwargs))
    results: dict[int, Any] = {}
    for stage in topological_order(last):
        execution = execute(stage, lambda it: results[id(it)] if isinstance(it, Stage) else state["params"][it])
        if execution.error is not None:
            raise execution.error
        assert execution.outcome is not None
        results[id(stage)] = execution.outcome.value
    return results[id(last)]


def _call(function: Callable[..., Any], fitted: Any, args: Any, kwargs: dict[str, Any]) -> tuple[Any, Any]:
    """Returns the result of the function, and its transformers."""
    call = PreprocessorCall(fitted)
    token = active_call.set(call)
    try:
        value = function(*args, **kwargs)
    finally:
        active_call.reset(token)
    # Stages are not found in a named tuple.
    return tuple(value) if isinstance(value, tuple) else value, call.objects()


def _count(value: Any) -> int | None:
    return len(value) if isinstance(value, tuple) else None


def _split(stage: Stage, count: int | None) -> Any:
    return stage.split(count) if count else stage
