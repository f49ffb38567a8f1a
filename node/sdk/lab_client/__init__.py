"""The file functions of ML Lab's client, for the datasets and models of an fnode cluster."""

from foundations._versions.lab import Environment, FileHandler, FileInfo

__all__ = ["Environment", "FileHandler", "FileInfo"]
