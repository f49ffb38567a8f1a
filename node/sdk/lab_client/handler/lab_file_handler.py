"""The module in which the first generation of ML Lab's client has its handler of files."""

from .file_handler import FileHandler

__all__ = ["FileHandler"]
