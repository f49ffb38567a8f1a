"""What all formats of models share."""

from __future__ import annotations

from . import LoadError, RequestError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Collection

    from .inputs import Inputs

_EXAMPLES = {"BYTES": "", "BOOL": False}
PACKAGES = {"sklearn": "scikit-learn", "PIL": "pillow", "sentence_transformers": "sentence-transformers"}


def missing_package(source: dict, module: str) -> LoadError:
    package = module.partition(".")[0]
    text = (
        "model {} needs the Python package {}; add it to the requirements.txt of the service, or install it on the node"
    )
    return LoadError(text.format(source["name"], PACKAGES.get(package, package)))


def describe_tensor(name: str, dtype: Any, shape: Any) -> dict:
    from .tensors import datatype_of, numpy

    lengths = [length if isinstance(length, int) else -1 for length in shape]
    return {"name": name, "datatype": datatype_of(numpy.dtype(dtype)), "shape": lengths}


class Model:
    """What all formats share. `packages.Function` has the same methods."""

    name = "predict"
    is_model = True
    is_generator = False
    batch_failures = 0
    # Whether the result for a row is known not to depend on other rows. Only then are requests joined by default.
    is_rowwise = False
    # The names of its columns, as far as it has any.
    names: Collection = ()
    # The names of the options that may stand beside the inputs.
    params: Collection = ()
    # Whether it takes the bodies of Hugging Face and OpenAI, where every field beside the text is an option.
    takes_prompts = False
    takes_any_option = False
    # The end of the error for an unknown output.
    output_hint = ""
    platform = ""
    file = ""
    # Valid values of the columns for which 0 is none.
    examples: dict = {}
    # Tensors, as far as the file describes them.
    inputs: list = []
    outputs: list = []
    # Exceptions by which the package says that the input is wrong.
    input_errors: tuple = (ValueError, TypeError, KeyError, IndexError)

    def bind(self, inputs: Inputs) -> dict:
        """The arguments of `predict`. Those of several requests may be joined along their first dimension."""
        raise NotImplementedError

    def option_names(self) -> Collection:
        """The options that it obeys."""
        return self.params

    def result_names(self) -> list:
        """The names of outputs that mean its whole result."""
        return [self.name]

    def known_parameters(self, options: dict, outputs: list) -> dict:
        """The parameters of `predict`, from options that `checks` has accepted."""
        return options

    def encode(self, value: Any, protocol: str) -> Any:
        """A result as the protocol ``json`` or ``generate`` sends it."""
        return value

    def call(self, arguments: dict, parameters: dict) -> Any:
        """Predicts."""
        try:
            return self.predict(arguments, parameters)
        except Exception as error:
            if self.is_input_error(error):
                # TorchScript puts its code into the message, before the reason.
                reason = str(error).strip().splitlines()[-1] if "TorchScript" in str(error) else error
                raise RequestError("the model rejects the input: {}".format(reason)) from None
            raise

    def is_input_error(self, error: Exception) -> bool:
        """Whether the client has caused the exception."""
        return isinstance(error, self.input_errors)

    def predict(self, arguments: dict, parameters: dict) -> Any:
        """Calls the package."""
        raise NotImplementedError

    def metadata(self) -> dict:
        """Its description for the Open Inference Protocol."""
        return {"platform": self.platform, "inputs": self.inputs, "outputs": self.outputs}

    def describe(self) -> dict:
        """Its `EntrypointInfo`, with one row as an example."""
        parameters = []
        for tensor in self.inputs:
            name = tensor["name"] if len(self.inputs) > 1 else "inputs"
            example, size = self.examples.get(tensor["name"], _EXAMPLES.get(tensor["datatype"], 0)), 1
            for length in reversed(tensor["shape"]):
                example, size = [example] * max(length, 1), size * max(length, 1)
            annotation = "{} {}".format(tensor["datatype"], tensor["shape"])
            example = example if size <= 1000 else None
            parameters.append({"name": name, "annotation": annotation, "required": True, "example": example})
        unknown = [{"name": "inputs", "annotation": "list", "required": True, "example": []}]
        text = "Predicts with the {} model in {}.".format(self.platform, self.file)
        return {"name": "predict", "description": text, "parameters": parameters or unknown}
