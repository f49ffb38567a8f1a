"""The names that the first generation of ML Lab's client has for jobs."""

from .job_handler import JobHandler as LabJobHandler
from .job_handler import LabJobConfig

__all__ = ["LabJobConfig", "LabJobHandler"]
