"""The program of trials that call a function: ``python -m foundations._sweeps NAME``. The name is only for people."""

from .trial import main

if __name__ == "__main__":
    main()
