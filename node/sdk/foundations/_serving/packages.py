"""The functions of a package of Foundations. The texts of errors are those of Foundations."""

from __future__ import annotations

import importlib
import inspect
import json
import os
import sys

from . import LoadError, RequestError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterator

_EMPTY = inspect.Parameter.empty
_DATATYPES = {"int": "INT64", "float": "FP64", "bool": "BOOL", "str": "BYTES", "bytes": "BYTES"}
_EXAMPLES = {"int": 0, "float": 0.0, "bool": False, "str": "", "list": [], "dict": {}}


def import_function(directory: str, name: str, module_name: str, function_name: str) -> Any:
    """Imports the function of the entrypoint `name` from the package in `directory`."""
    title = "Prediction" if name == "predict" else name
    for path in (directory, os.path.join(directory, *module_name.split(".")[:-1])):
        if path not in sys.path:
            # The directory of the module comes second, so that `src/src.py` does not hide the package `src`.
            sys.path.insert(0 if path == directory else sys.path.index(directory) + 1, path)
    try:
        module = importlib.import_module(module_name)
    except (Exception, SystemExit) as error:
        if isinstance(error, ModuleNotFoundError) and (module_name + ".").startswith("{}.".format(error.name)):
            raise LoadError(title + " module defined in manifest file could not be found!") from None
        sys.excepthook(type(error), error, error.__traceback__)
        reason = "{}: {}".format(type(error).__name__, str(error).partition("\n")[0])
        raise LoadError("Unable to load {} module from manifest ({})".format(title.lower(), reason)) from None
    function = getattr(module, function_name, None)
    if not callable(function):
        raise LoadError(title + " function defined in manifest file could not be found!")
    return function


def load(source: dict) -> list:
    """The functions of all entrypoints. Only `predict` is imported at once: a module for training may do a lot."""
    os.chdir(source["path"])
    functions = [Function(source["path"], entrypoint) for entrypoint in source["entrypoints"]]
    for function in functions:
        if function.name not in ("evaluate", "retrain"):
            function.load()
    return functions


class Function:
    """An entrypoint. `model.Model` has the same methods, but binds `Inputs`."""

    is_model = False
    output_hint = "; a function names its outputs by returning a dict"

    def __init__(self, directory: str, entrypoint: dict) -> None:
        self.name = entrypoint["name"]
        self.batch_failures = 0
        self.is_generator = False
        self._address = (directory, self.name, entrypoint["module"], entrypoint["function"])
        self._function: Any = None
        self._parameters: dict = {}
        self.takes_any_option = False
        self._required: set = set()
        self._loop: Any = None

    def load(self) -> None:
        """Imports the function."""
        function = self._function = import_function(*self._address)
        self.is_generator = inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)
        try:
            found = list(inspect.signature(function).parameters.values())
        except ValueError:
            # Functions that are written in C may have no signature.
            found, self.takes_any_option = [], True
        self.takes_any_option |= any(each.kind is each.VAR_KEYWORD for each in found)
        named = (each for each in found if each.kind in (each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY))
        self._parameters = {each.name: each for each in named}
        self._required = {name for name, each in self._parameters.items() if each.default is _EMPTY}

    def bind(self, inputs: dict, is_exact: bool, given: Any = ()) -> dict:
        """Keyword arguments from named inputs. Other protocols than that of Foundations invent names and have no single
        values. So a single input may have any name, and a parameter annotated as a number or text gets one."""
        if self._function is None:
            self.load()
        known = self._parameters
        if not is_exact:
            if len(inputs) == 1 and known and not inputs.keys() <= known.keys():
                (value,) = inputs.values()
                columns = set(getattr(value, "columns", ()))
                if len(self._required) > 1 and self._required <= columns:
                    inputs = {name: value[name].to_numpy() for name in known if name in columns}
                else:
                    inputs = {next(iter(known)): value}
            inputs = {name: _single(value, known.get(name)) for name, value in inputs.items()}
        if not self.takes_any_option and not inputs.keys() <= known.keys():
            unknown = min(inputs.keys() - known.keys())
            raise RequestError("{} has no parameter {}; it has: {}".format(self.name, unknown, ", ".join(known)))
        if not self._required <= inputs.keys() and self._required.difference(inputs, given):
            raise RequestError("{} needs: {}".format(self.name, ", ".join(sorted(self._required - inputs.keys()))))
        return inputs

    def option_names(self) -> list:
        if self._function is None:
            self.load()
        return list(self._parameters)

    def result_names(self) -> list:
        return [self.name]

    def known_parameters(self, options: dict, outputs: list) -> dict:
        return options

    def call(self, arguments: dict, parameters: dict) -> Any:
        """Calls the function. Coroutines and asynchronous generators run on one event loop."""
        value = self._function(**{**parameters, **arguments}) if parameters else self._function(**arguments)
        if inspect.iscoroutine(value):
            return self._wait(value)
        return self._iterate(value) if inspect.isasyncgen(value) else value

    def _wait(self, awaitable: Any) -> Any:
        if self._loop is None:
            import asyncio

            self._loop = asyncio.new_event_loop()
        return self._loop.run_until_complete(awaitable)

    def _iterate(self, generator: Any) -> Iterator[Any]:
        try:
            while True:
                yield self._wait(generator.__anext__())
        except StopAsyncIteration:
            return
        finally:
            self._wait(generator.aclose())

    def metadata(self) -> dict:
        """Its description for the Open Inference Protocol."""
        datatypes = {name: _DATATYPES.get(_annotation(each), "FP64") for name, each in self._parameters.items()}
        inputs = [{"name": name, "datatype": datatype, "shape": [-1]} for name, datatype in datatypes.items()]
        return {"platform": "python", "inputs": inputs, "outputs": []}

    def describe(self) -> dict:
        """Its `EntrypointInfo`."""
        text = (inspect.getdoc(self._function) or "") if self._function else ""
        parameters = [
            {
                "name": name,
                "annotation": _annotation(each),
                "required": name in self._required,
                "example": _example(each),
            }
            for name, each in self._parameters.items()
        ]
        return {
            "name": self.name,
            "description": " ".join(text.split("\n\n")[0].split())[:500],
            "parameters": parameters,
        }


def _annotation(parameter: Any) -> str:
    annotation = parameter.annotation
    if annotation is _EMPTY:
        return ""
    return annotation if isinstance(annotation, str) else inspect.formatannotation(annotation)


def _example(parameter: Any) -> Any:
    if parameter.default is _EMPTY:
        return _EXAMPLES.get(_annotation(parameter).partition("[")[0].lower())
    try:
        return parameter.default if len(json.dumps(parameter.default, allow_nan=False)) < 1000 else None
    except (TypeError, ValueError):
        return None


def _single(value: Any, parameter: Any) -> Any:
    """The only element of a tensor, if the parameter is annotated as a single value."""
    kind = _annotation(parameter) if parameter else ""
    if kind in _DATATYPES:
        if getattr(value, "size", 0) == 1 and hasattr(value, "item"):
            value = value.item()
        while isinstance(value, list) and len(value) == 1:
            value = value[0]
    return value.encode() if kind == "bytes" and isinstance(value, str) else value
