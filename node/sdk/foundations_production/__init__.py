"""Model packages: a job stores its fitted preprocessor and model, and other jobs load them by its id.

All calls create stages. ``docs/guides/model-packages.md`` in the repository has an example.
"""

from ._estimators import Model, Transformer
from ._package import ModelPackage, PackagedModel, load_model_package
from ._preprocessor import Preprocessor, preprocessor
from .exceptions import MissingModelPackageException

__all__ = [
    "MissingModelPackageException",
    "Model",
    "ModelPackage",
    "PackagedModel",
    "Preprocessor",
    "Transformer",
    "load_model_package",
    "preprocessor",
]
