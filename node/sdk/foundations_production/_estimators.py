"""`Transformer` and `Model`: objects of the user whose creation, fit and use are stages."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any, Callable

from foundations import _console
from foundations._stages.stage import Stage, create_stage

from . import _storage


class PreprocessorCall:
    """One call of the function of a preprocessor. It collects the transformers that the function creates.

    :param fitted: in inference mode, the result of `objects` of the call that has fitted them.
    """

    def __init__(self, fitted: list[tuple[str, Stage | None]] | None) -> None:
        self._fitted = fitted
        self._created: list[_Estimator] = []

    @property
    def is_inference(self) -> bool:
        return self._fitted is not None

    def add(self, estimator: _Estimator) -> Stage | None:
        """Returns the fitted object for a new transformer. Transformers are matched by the order of their creation."""
        index = len(self._created)
        self._created.append(estimator)
        if self._fitted is None:
            return None
        name, fitted = self._fitted[index] if index < len(self._fitted) else ("none", None)
        if name != estimator._name:
            text = "transformer {} of the preprocessor is {}, but in training it was {}; create the same ones each time"
            raise ValueError(text.format(index + 1, estimator._name, name))
        return fitted

    def objects(self) -> list[tuple[str, Stage | None]]:
        """The name of the class and the fitted object of each transformer."""
        return [(estimator._name, estimator._fitted) for estimator in self._created]


active_call: ContextVar[PreprocessorCall | None] = ContextVar("active_call", default=None)


class _Estimator:
    def __init__(self, cls: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        if not callable(cls):
            text = "{} takes a class and then its arguments, not a {}"
            raise TypeError(text.format(type(self).__name__, type(cls).__name__))
        self._name = getattr(cls, "__name__", type(cls).__name__)
        self._new = create_stage(cls)(*args, **kwargs)
        self._call = active_call.get()
        self._fitted: Stage | None = self._call.add(self) if self._call else None

    def encoder(self) -> Stage:
        """The stage whose result is the fitted object.

        :raises ValueError: `fit` was not called.
        """
        if self._fitted is None:
            raise ValueError("{} has not been fit; call its method fit first".format(self._name))
        return self._fitted

    def _fit(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Stage:
        if self._call and self._call.is_inference:
            return self.encoder()
        if self._fitted is not None:
            _console.warning("As in Foundations, only the first call of fit counts for {}.".format(self._name))
            return self._fitted
        fitted = Stage(fit, (self._new, *args), kwargs)
        # A preprocessor stores all objects that its function creates.
        self._fitted = fitted if self._call else _storage.stored_model(fitted)
        return self._fitted


class Transformer(_Estimator):
    """A step of a `preprocessor` that learns from the training data.

    :param user_transformer_class: a class with the methods ``fit`` and ``transform``. It gets the other arguments.
    :param list_of_columns: if given, the object gets only these columns of the data.
    :raises ValueError: the caller is not the function of a preprocessor.
    """

    def __init__(
        self, user_transformer_class: Callable[..., Any], *args: Any, list_of_columns: Any = None, **kwargs: Any
    ) -> None:
        super().__init__(user_transformer_class, args, kwargs)
        if self._call is None:
            raise ValueError(
                "a Transformer is stored with its preprocessor; create it in a function with @preprocessor"
            )
        self._columns = list_of_columns

    def fit(self, data: Any, *args: Any, **kwargs: Any) -> Stage:
        """Fits the object and returns `encoder`. In inference mode, the object of the training is used instead."""
        return self._fit((self._selected(data), *args), kwargs)

    def transform(self, data: Any, *args: Any, **kwargs: Any) -> Stage:
        """The stage that transforms the data."""
        return Stage(transform, (self.encoder(), self._selected(data), *args), kwargs)

    def _selected(self, data: Any) -> Any:
        return data if self._columns is None else data[self._columns]


class Model(_Estimator):
    """A model that its job stores after the fit.

    :param user_model_class: a class with the methods ``fit`` and ``predict``. It gets the other arguments.
    """

    def __init__(self, user_model_class: Callable[..., Any], *args: Any, **kwargs: Any) -> None:
        super().__init__(user_model_class, args, kwargs)

    def fit(self, *args: Any, **kwargs: Any) -> Stage:
        """Fits and stores the object. Returns `encoder`."""
        return self._fit(args, kwargs)

    def predict(self, *args: Any, **kwargs: Any) -> Stage:
        """The stage that predicts. It needs the stages of `fit`."""
        return Stage(predict, (self.encoder(), *args), kwargs)


def fit(estimator: Any, /, *args: Any, **kwargs: Any) -> Any:
    estimator.fit(*args, **kwargs)
    return estimator


def transform(estimator: Any, /, *args: Any, **kwargs: Any) -> Any:
    method = estimator.transform if hasattr(estimator, "transform") else estimator.predict
    return method(*args, **kwargs)


def predict(estimator: Any, /, *args: Any, **kwargs: Any) -> Any:
    return estimator.predict(*args, **kwargs)
