"""Assigns the arguments of a call to the parameters of its function. So ``f(1)`` and ``f(x=1)`` have the same key."""

from __future__ import annotations

import types

from .code import packages, syntax_trees

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Optional, Tuple

# CO_VARARGS and CO_VARKEYWORDS: the function has `*args` or `**kwargs`.
_VARARGS, _VARKEYWORDS = 0x04, 0x08


class ArgumentsError(Exception):
    """The arguments of a call do not fit the function."""


class ArgumentBinder:
    """Assigns arguments to the parameters of one function. This is faster than `inspect.Signature.bind`."""

    def __init__(self, function: Any) -> None:
        self._function = function
        self._is_plain = type(function) is types.FunctionType
        self._signature: Any = None
        # For a function that only passes on its arguments: the binder of the function that `functools.wraps` names.
        self._wrapped: Optional[ArgumentBinder] = None
        # Whether such a function also looks at the arguments, as ``kwargs.setdefault("rate", 1)`` does.
        self._reads_arguments = False
        # The names of the parameters, and whether the function accepts any keyword argument.
        self.names: Tuple[str, ...] = ()
        self.takes_any_name = True
        if self._is_plain:
            code = function.__code__
            self.names = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
            self.takes_any_name = bool(code.co_flags & _VARKEYWORDS)
            wrapped = getattr(function, "__wrapped__", None)
            if code.co_filename.startswith("<@beartype"):
                # The named parameters of this generated wrapper are only for its own use.
                self.names = ()
            if not self.names and self.takes_any_name and code.co_flags & _VARARGS and callable(wrapped):
                self._wrapped = ArgumentBinder(wrapped)
                self.names = self._wrapped.names
                if packages.of_code(code.co_filename, function.__module__) is None:
                    tree = syntax_trees.tree_of(code)
                    self._reads_arguments = tree is not None and not tree.only_unpacks(code.co_varnames[:2])
            return
        from inspect import signature

        try:
            self._signature = signature(function)
        except (TypeError, ValueError):
            # Some compiled functions have no signature.
            return
        parameters = self._signature.parameters
        self.names = tuple(parameters)
        self.takes_any_name = any(parameter.kind == parameter.VAR_KEYWORD for parameter in parameters.values())

    def bind(self, args: Tuple[Any, ...], kwargs: Dict[str, Any]) -> List[Tuple[str, Any]]:
        """Returns the name and the value of each parameter, in the order of the function. Defaults are included.

        :raises ArgumentsError: the arguments do not fit.
        """
        if not self._is_plain:
            return self._bind_with_signature(args, kwargs)
        if self._wrapped is not None:
            try:
                bound = self._wrapped.bind(args, kwargs)
            except ArgumentsError:
                # The wrapper adds or removes arguments.
                return _unnamed(args, kwargs)
            if self._reads_arguments:
                bound.append(("form of the call", " ".join([str(len(args)), *kwargs])))
            return bound
        function = self._function
        code = function.__code__
        count = code.co_argcount
        names = code.co_varnames
        has_star_parameters = code.co_flags & (_VARARGS | _VARKEYWORDS)
        if not kwargs and len(args) == count and code.co_kwonlyargcount == 0 and not has_star_parameters:
            return list(zip(names, args))
        values = dict(zip(names[:count], args))
        additional: Dict[str, Any] = {}
        keywords = set(names[getattr(code, "co_posonlyargcount", 0) : count + code.co_kwonlyargcount])
        for name, value in kwargs.items():
            if name not in keywords:
                additional[name] = value
            elif name in values:
                raise ArgumentsError("{} got two values for `{}`".format(function.__qualname__, name))
            else:
                values[name] = value
        defaults = dict(zip(names[count - len(function.__defaults__ or ()) : count], function.__defaults__ or ()))
        defaults.update(function.__kwdefaults__ or {})
        bound = []
        for name in names[: count + code.co_kwonlyargcount]:
            if name not in values and name not in defaults:
                raise ArgumentsError("{} got no value for `{}`".format(function.__qualname__, name))
            bound.append((name, values[name] if name in values else defaults[name]))
        if len(args) > count and not code.co_flags & _VARARGS or additional and not code.co_flags & _VARKEYWORDS:
            raise ArgumentsError("{} got arguments that it does not have".format(function.__qualname__))
        if code.co_flags & _VARARGS:
            bound.append(("*", tuple(args[count:])))
        if code.co_flags & _VARKEYWORDS:
            # In the order of the call, because the function sees this order.
            bound.extend(("**" + name, value) for name, value in additional.items())
        return bound

    def _bind_with_signature(self, args: Tuple[Any, ...], kwargs: Dict[str, Any]) -> List[Tuple[str, Any]]:
        if self._signature is None:
            return _unnamed(args, kwargs)
        try:
            bound = self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise ArgumentsError(str(error)) from None
        bound.apply_defaults()
        return list(bound.arguments.items())


def _unnamed(args: Tuple[Any, ...], kwargs: Dict[str, Any]) -> List[Tuple[str, Any]]:
    return [("*", args), *(("**" + name, value) for name, value in kwargs.items())]
