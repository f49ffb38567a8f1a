"""The few calls of torch that fnode makes for GPUs. `with_ranks.py` has the real one, on CPUs."""

from . import cuda

__version__ = "0.0"


class Tensor:
    """It only remembers whether it has been on a card that computes wrongly."""

    def __init__(self, is_wrong=False):
        self.is_wrong = is_wrong

    def to(self, device):
        return Tensor(device == "cuda" and cuda.get_device_properties(0).name == "wrong")

    __mod__ = __matmul__ = reshape = float = long = cpu = lambda self, *_: self


def arange(_):
    return Tensor()


def equal(one, other):
    return one.is_wrong == other.is_wrong
