"""The Python side of ``fnode replica``: workers that load models and call them. They use no framework.

- `worker`: the process and its frames. `calls`: executes batches.
- `protocols`, `tensors`, `csv_body` and `values`: turn bodies into arguments, and results into bodies.
- `checks`: refuses the options and outputs that a model lacks.
- `packages`: functions of a manifest. `model_files`: models without code. `repository`: loads and unloads them.
- `inputs` and `columns`: give a model its inputs by name, with the types that it expects.
- `model`, with `estimators`, `onnx_models`, `torch_models`, `pretrained` and `mlflow_models`: the formats.
- `tasks`: the inputs and options of a model of Transformers.
- `fitted` and `boosters`: what an estimator says about its input. `own_code`: the modules that a pickle needs.
- `engines`: which engine answers OpenAI's protocol, with `engine_options`, `adapters`, `supplies` and `transformers_serve`.
- `engine_limits` and `cuda_memory`: keep an engine within the memory of its service.
- `retrain`: the jobs of ``POST /retrain``.

HTTP, the queue and the limits are in ``node/crates/replica``. numpy and pandas are imported only when they are needed.
"""


class RequestError(Exception):
    """The request is wrong. The client gets `status` and the text, and nothing is logged."""

    def __init__(self, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.status = status


class LoadError(Exception):
    """A model cannot be loaded. The text is one line for its user."""


def require(package: str):
    """Imports a package that this kind of request needs."""
    try:
        return __import__(package)
    except ImportError:
        raise RequestError("this request needs {}; add it to the requirements of the service".format(package)) from None
