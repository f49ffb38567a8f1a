"""Importing this module adds the backend ``fnode`` to joblib, so that scikit-learn's ``n_jobs`` uses the cluster.

The backend takes the options of `foundations.Executor`.

Example::

    import foundations.joblib, joblib

    with joblib.parallel_config(backend="fnode", cpus=2):
        GridSearchCV(model, grid, n_jobs=-1).fit(X, y)
"""

from importlib.util import find_spec

__all__ = ()

if find_spec("joblib") is not None:
    from ._executor.joblib_backend import register

    register()
