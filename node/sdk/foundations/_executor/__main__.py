"""The program of an executor's jobs: ``python -m foundations._executor NAME``. The name is only for people."""

from .worker import main

if __name__ == "__main__":
    main()
