"""The module from which monitors of Orbit import `track_production_metrics`."""

from foundations._tracking.production import track_production_metrics

__all__ = ["track_production_metrics"]
