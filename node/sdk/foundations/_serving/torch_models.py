"""TorchScript, programs of `torch.export`, and pickled modules. Inputs are bound to the parameters of `forward`."""

from __future__ import annotations

import inspect
import itertools
import zipfile

import numpy
import torch

from . import LoadError, RequestError
from .columns import NAN, NUMBER, REFUSED, TENSORS, UNKNOWN, Column
from .inputs import listed, rows_of
from .model import Model, describe_tensor

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from .inputs import Inputs

_SCALARS = {"int": int, "float": float, "bool": bool, "str": str}
# A float32 holds all integers up to this one.
_EXACT_MAX = 1 << 24
# Maximum number of combinations of types that are tried for one call.
_ATTEMPTS_MAX = 32
_MISMATCHES = ("shape", "size", "dimension", "expected", "dtype", "out of range", "guard failed")


class Parameter:
    """A parameter of `forward`. `scalar` is its type if it is no tensor. `dtype` is None if it is unknown."""

    def __init__(self, is_optional: bool = False, scalar: Any = None, dtype: Any = None) -> None:
        self.is_optional, self.scalar, self.dtype = is_optional, scalar, dtype


def _scalar(annotation: Any, default: Any = None) -> Any:
    name = getattr(annotation, "__name__", "") if isinstance(annotation, type) else str(annotation)
    name = name.replace("typing.", "").replace("Optional[", "").replace(" | None", "").rstrip("]")
    return _SCALARS.get(name) or _SCALARS.get(type(default).__name__)


class Torch(Model):
    platform = "pytorch"
    # Whether `forward` has `*args` and `**kwargs`.
    _takes_more = _takes_any = False
    # Of an exported program: the structure of its arguments, and its inputs that are constants.
    _structure: Any = None
    _constants: dict = {}

    def __init__(self, source: dict) -> None:
        self.device = "cuda" if torch.cuda.is_available() else "cpu"
        self.parameters: dict = {}
        self.module = self.read(source)
        options = [name for name, each in self.parameters.items() if each.scalar and each.is_optional]
        self.params = self.params or options
        self.names = [name for name in self.parameters if name not in options]
        weights = itertools.chain(self.module.parameters(), self.module.buffers())
        self.dtype = next((weight.dtype for weight in weights if weight.is_floating_point()), None)

    def read(self, source: dict) -> Any:
        """Loads the module, and finds its parameters."""
        path, names = source["path"], []
        if zipfile.is_zipfile(path):
            with zipfile.ZipFile(path) as archive:
                names = archive.namelist()
        if path.endswith(".pt2"):
            return self._read_exported(torch.export.load(path))
        if any(name.endswith("/constants.pkl") for name in names):
            # PyTorch 2.16 still reads these files, but no longer exports the function.
            load = getattr(torch.jit, "load", None) or torch.jit._serialization.load
            module = load(path, map_location=self.device).eval()
            for each in module.forward.schema.arguments[1:]:
                self.parameters[each.name] = Parameter(each.has_default_value(), _scalar(each.type))
            return module
        module = torch.load(path, map_location=self.device, weights_only=False)
        if not isinstance(module, torch.nn.Module):
            text = "model {} has only weights; save it with torch.export.save, or add a manifest with code for it"
            raise LoadError(text.format(source["name"]))
        # Wrappers take any arguments, and pass them on.
        self.read_signature(module.module if isinstance(module, torch.nn.DataParallel) else module)
        return module.eval()

    def read_signature(self, module: Any) -> None:
        for each in inspect.signature(getattr(module, "_orig_mod", module).forward).parameters.values():
            self._takes_more |= each.kind is each.VAR_POSITIONAL
            self._takes_any |= each.kind is each.VAR_KEYWORD
            if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
                self.parameters[each.name] = Parameter(
                    each.default is not each.empty, _scalar(each.annotation, each.default)
                )

    def _read_exported(self, program: Any) -> Any:
        from torch.utils import _pytree as pytree

        specs = [each.arg for each in program.graph_signature.input_specs if each.kind.name == "USER_INPUT"]
        self._structure, self._constants, self.inputs = program.call_spec.in_spec, {}, []
        paths = pytree.tree_flatten_with_path(pytree.tree_unflatten(range(len(specs)), self._structure))[0]
        # The graph has its own names, in lower case.
        positional = getattr(program.module_call_graph[0].signature, "forward_arg_names", None)
        examples: Any = {node.name: node.meta.get("val") for node in program.graph.nodes}
        for (path, _), spec in zip(paths, specs):
            name = positional[path[1].idx] if positional and len(path) == 2 and path[0].idx == 0 else spec.name
            name = getattr(path[-1], "key", name)
            name, example = spec.name if name in self.parameters else name, examples.get(spec.name)
            if hasattr(spec, "value"):
                self.parameters[name], self._constants[name] = Parameter(True, type(spec.value)), spec.value
            elif not hasattr(example, "dtype"):
                self.parameters[name] = Parameter(scalar=int)
            else:
                self.parameters[name] = Parameter(dtype=example.dtype)
                self.inputs.append(describe_tensor(name, _numpy_type(example.dtype), example.shape))
        return program.module().to(self.device)

    def is_input_error(self, error: Exception) -> bool:
        is_mismatch = any(word in str(error).lower() for word in _MISMATCHES)
        return super().is_input_error(error) or (isinstance(error, (RuntimeError, AssertionError)) and is_mismatch)

    def option_names(self) -> list:
        return [name for name, each in self.parameters.items() if each.scalar and isinstance(name, str)]

    def known_parameters(self, options: dict, outputs: list) -> dict:
        return {name: self._value(name, value, "") for name, value in options.items()}

    def bind(self, inputs: Inputs) -> dict:
        """The keys are names of parameters, positions in `*args`, or the name of a parameter with a key of its dict."""
        known, named = self.parameters, inputs.named
        required = [name for name, each in known.items() if not each.is_optional]
        first, is_any_known = next(iter(known), 0), any(name in known for name in named)
        if self._takes_any and not self._takes_more and not known:
            return {name: self._value(name, value, inputs.origin) for name, value in named.items()}
        if is_any_known:
            unknown = [] if inputs.is_table or self._takes_any else [name for name in named if name not in known]
            if unknown or any(name not in named and not known[name].scalar for name in required):
                raise self._wrong_names(named)
            given = [name for name in known if name in named] + [name for name in named if name not in known]
            used = [name for name in given if name in known or self._takes_any]
            return {name: self._value(name, named[name], inputs.origin) for name in used}
        if len(required) > 1 or self._takes_more:
            return self._by_position(inputs, required)
        if len(named) > 1 and not inputs.is_ordered and not inputs.is_numbered():
            return {(first, name): self._value(name, named[name], inputs.origin) for name in sorted(named)}
        if len(named) > 1 and not inputs.is_table and len(known) > 1:
            return self._by_position(inputs, required)
        return {first: self._untyped(first, inputs.matrix(self._column(first)), inputs.origin)}

    def _by_position(self, inputs: Inputs, required: list) -> dict:
        if len(inputs.named) > 1 and not inputs.is_numbered() and (self.parameters or not inputs.is_ordered):
            raise self._wrong_names(inputs.named)
        if inputs.is_table and not self.parameters:
            return {0: self._untyped(0, inputs.matrix(UNKNOWN), inputs.origin)}
        values = list(inputs.in_order().values())
        names = [*self.parameters, *range(len(values) * self._takes_more)]
        if not sum(not self.parameters[name].scalar for name in required) <= len(values) <= len(names):
            raise self._wrong_names(inputs.named)
        return {name: self._value(name, value, inputs.origin) for name, value in zip(names, values)}

    def _wrong_names(self, named: Any) -> RequestError:
        wanted = listed(self.parameters) or "input-0, input-1 and so on"
        return RequestError("the inputs of the model are {}, but the request has {}".format(wanted, listed(named)))

    def _column(self, name: Any) -> Column:
        dtype = getattr(self.parameters.get(name), "dtype", None)
        return UNKNOWN if dtype is None else Column(_numpy_type(dtype), NAN if dtype.is_floating_point else REFUSED)

    def _value(self, name: Any, value: Any, origin: str) -> Any:
        parameter = self.parameters.get(name) or Parameter()
        if value is None and parameter.is_optional:
            return None
        if parameter.scalar:
            kind = {int: "int64", float: "float64", bool: "bool"}.get(parameter.scalar, "text")
            values = set(Column(kind, REFUSED).tensor(name, rows_of(value), origin).reshape(-1).tolist())
            if len(values) != 1:
                raise RequestError("{} is one value for all rows; send a request for each value".format(name))
            return values.pop()
        return self._untyped(name, self._column(name).tensor(name, rows_of(value), origin), origin)

    def _untyped(self, name: Any, array: Any, origin: str) -> Any:
        """Numbers of JSON and CSV are floats, so that 1 means the same alone and beside 1.5."""
        if array.dtype == object:
            array = NUMBER.tensor(name, array, origin)
        if origin == TENSORS or array.dtype == bool or self._column(name) is not UNKNOWN:
            return array
        if array.dtype.kind != "f" and array.size and numpy.abs(array).max() > _EXACT_MAX:
            return array
        return array.astype("float64" if self.dtype == torch.float64 else "float32")

    def _choices(self, name: Any, value: Any) -> list:
        """What an input may be, the most likely first. Only the model knows whether it takes indices."""
        if not isinstance(value, numpy.ndarray):
            return [value]
        tensor = torch.tensor(value, device=self.device)
        dtype = getattr(self.parameters.get(name), "dtype", None)
        if dtype is not None:
            return [tensor.to(dtype)]
        if not tensor.is_floating_point():
            return [tensor, tensor.to(self.dtype or torch.float32)]
        dtypes = [self.dtype or tensor.dtype, self.dtype or torch.float32]
        is_whole = bool(((tensor == tensor.long()) & (tensor.abs() <= _EXACT_MAX)).all())
        return [tensor.to(each) for each in dict.fromkeys(dtypes + [torch.int64] * is_whole)]

    def predict(self, arguments: dict, parameters: dict) -> Any:
        choices = [self._choices(name, value) for name, value in arguments.items()]
        errors: list[Exception] = []
        for values in itertools.islice(itertools.product(*choices), _ATTEMPTS_MAX):
            # A model may change its input before it fails.
            copies = [value.clone() if isinstance(value, torch.Tensor) else value for value in values]
            try:
                with torch.inference_mode():
                    return _arrays(self._forward({**parameters, **dict(zip(arguments, copies))}))
            except (RuntimeError, IndexError, TypeError, AttributeError) as error:
                if any(isinstance(name, tuple) for name in arguments) and not isinstance(error, RuntimeError):
                    errors.append(self._wrong_names(name[1] for name in arguments))
                else:
                    errors.append(error)
        raise next((error for error in errors if "type" not in str(error).strip().rpartition("\n")[2]), errors[0])

    def _forward(self, values: dict) -> Any:
        keywords = {name: value for name, value in values.items() if isinstance(name, str)}
        if self._structure is not None:
            if not self.parameters.keys() <= {*keywords, *self._constants}:
                raise self._wrong_names(name[1] if isinstance(name, tuple) else name for name in values)
            leaves = [{**self._constants, **keywords}[name] for name in self.parameters]
            positional, keywords = torch.utils._pytree.tree_unflatten(leaves, self._structure)
            return self.module(*positional, **keywords)
        items = {name[1]: value for name, value in values.items() if isinstance(name, tuple)}
        positional = [items] if items else []
        # Hooks and positional-only parameters need the leading arguments by position.
        for name in list(self.parameters)[len(positional) : None if self._takes_more else 1]:
            if name not in keywords:
                break
            positional.append(keywords.pop(name))
        return self.module(*positional, *(value for name, value in values.items() if isinstance(name, int)), **keywords)


def _numpy_type(dtype: Any) -> str:
    return str(dtype).replace("torch.", "").replace("bfloat16", "float32")


def _arrays(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _arrays(part) for name, part in value.items() if name != "past_key_values"}
    if isinstance(value, (tuple, list)):
        return {"output-{}".format(index): _arrays(part) for index, part in enumerate(value)}
    if not hasattr(value, "cpu"):
        return value
    return (value.float() if "bfloat" in str(value.dtype) else value).cpu().numpy()
