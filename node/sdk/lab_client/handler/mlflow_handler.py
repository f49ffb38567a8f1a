"""The handler for MLflow. Every node is a tracking server, so the two errors are never raised."""

from __future__ import annotations

from typing import Any


class MLFlowHandler:
    """:param extension_client: ignored, because the node of this machine is used."""

    def __init__(self, env: Any, extension_client: Any = None) -> None:
        self.env = env

    def setup_mlflow(self) -> None:
        """The same as `Environment.setup_mlflow`."""
        self.env.setup_mlflow()


class ExtensionNotInstalledError(Exception):
    """For programs that catch it."""


class ExtensionNotRunningError(Exception):
    """For programs that catch it."""
