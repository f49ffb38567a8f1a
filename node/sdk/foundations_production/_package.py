"""`load_model_package` and its result. Nothing is unpickled here: that happens where the stages run."""

from __future__ import annotations

from functools import cached_property
from typing import Any

from foundations import models
from foundations._errors import NotFoundError
from foundations._stages import driver_script
from foundations._stages.stage import Stage

from . import _storage
from ._estimators import fit, predict
from ._preprocessor import PackagedPreprocessor, Preprocessor
from ._storage import local_stage
from .exceptions import MissingModelPackageException


class PackagedModel:
    """The model of a package. Its methods create stages."""

    def __init__(self, reference: str) -> None:
        self._reference = reference
        self._fitted = local_stage(_storage.load_shared, reference)

    def encoder(self) -> Stage:
        """The stage whose result is the fitted object."""
        return self._fitted

    def predict(self, *args: Any, **kwargs: Any) -> Stage:
        """The stage that predicts. After `retrain`, it uses the new model."""
        return local_stage(predict, self._fitted, *args, **kwargs)

    def retrain(self, *args: Any, **kwargs: Any) -> Stage:
        """Calls ``fit`` of a copy of the stored object, and returns `encoder`. Its job gets a package of its own."""
        copy = local_stage(_storage.load, self._reference)
        self._fitted = _storage.stored_model(local_stage(fit, copy, *args, **kwargs))
        return self._fitted


class ModelPackage:
    """The result of `load_model_package`."""

    def __init__(self, job_id: str, references: dict[str, list[str]]) -> None:
        self.job_id = job_id
        self._references = references

    @cached_property
    def model(self) -> PackagedModel:
        """The fitted model."""
        return PackagedModel(self._version("model")[0])

    @cached_property
    def preprocessor(self) -> Preprocessor:
        """The fitted preprocessor, in inference mode."""
        reference, metadata = self._version("preprocessor")
        return PackagedPreprocessor(reference, metadata.get("outputs"))

    def _version(self, kind: str) -> tuple[str, dict[str, Any]]:
        references = self._references[kind]
        if not references:
            raise MissingModelPackageException("job {} has stored no {}".format(self.job_id, kind))
        try:
            versions = [models.version(reference) for reference in references]
        except NotFoundError as error:
            text = "cannot find the {} of job {}: {}"
            raise MissingModelPackageException(text.format(kind, self.job_id, error)) from None
        if versions[1:]:
            text = "job {0} has stored several {1}s: {2}; choose one with load_model_package(job_id, {1}='{3}')"
            raise ValueError(text.format(self.job_id, kind, ", ".join(map(str, versions)), versions[-1]))
        return _storage.reference_of(versions[0]), versions[0].metadata


def load_model_package(job_id: str, *, model: str | None = None, preprocessor: str | None = None) -> ModelPackage:
    """The model and the preprocessor that a job has stored. The result has them as ``model`` and ``preprocessor``.

    :param job_id: a completed job, or the job of this process.
    :param model: a version such as ``NAME@v2`` that is used instead. It is needed if the job has stored several models.
    :param preprocessor: the same for the preprocessor.
    :raises MissingModelPackageException: the job does not exist, has not completed, or has stored neither.
    """
    job_id = driver_script.known_job(job_id)
    if not isinstance(job_id, str):
        raise TypeError("load_model_package takes the id of a job, such as job.job_name(), not {!r}".format(job_id))
    references = _storage.references_of_job(job_id)
    if not any(references.values()):
        text = "job {} has stored no model package; run a stage that needs Model.fit or a preprocessor"
        raise MissingModelPackageException(text.format(job_id))
    for kind, chosen in (("model", model), ("preprocessor", preprocessor)):
        if chosen:
            references[kind] = [str(chosen)]
    return ModelPackage(job_id, references)
