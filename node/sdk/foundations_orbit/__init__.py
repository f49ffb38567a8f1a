"""Orbit, the add-on of Foundations for models in production: production metrics and data contracts."""

from foundations._tracking.production import track_production_metrics

from ._contract import DataContract

__all__ = ["DataContract", "track_production_metrics"]
