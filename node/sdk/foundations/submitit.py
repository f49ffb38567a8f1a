"""Importing this module adds the cluster ``fnode`` to submitit. After ``pip install``, submitit finds it without that.

Example::

    import foundations.submitit, submitit

    executor = submitit.AutoExecutor("logs", cluster="fnode")
    executor.update_parameters(gpus_per_node=1, timeout_min=60, fnode_gpu_model="a100")
    print(executor.submit(pow, 2, 10).result())
"""

from importlib.util import find_spec

__all__ = ()

if find_spec("submitit") is not None:
    from foundations_contrib._submitit import register

    register()
