"""The exceptions of model packages, in the module from which programs for Foundations import them."""

from foundations._errors import FoundationsError


class MissingModelPackageException(FoundationsError, LookupError):
    """The job does not exist, has not completed, or has not stored the model or preprocessor."""
