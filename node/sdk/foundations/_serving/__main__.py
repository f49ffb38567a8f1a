"""Runs a worker of ``fnode replica``."""

from .worker import main

if __name__ == "__main__":
    main()
