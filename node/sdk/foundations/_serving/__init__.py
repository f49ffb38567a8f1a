"""The Python side of ``fnode replica``: workers that load models and call them. They use no framework.

- `worker`: the process and its frames. `calls`: executes batches.
- `protocols`, `tensors` and `values`: turn bodies into arguments, and results into bodies.
- `packages`: functions of a manifest. `model_files`: models without code. `repository`: loads and unloads them.
- `estimators`: what an object of scikit-learn says about its input.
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
