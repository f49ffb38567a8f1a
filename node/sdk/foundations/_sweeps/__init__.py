"""Sweeps: searches for hyperparameters. The cluster chooses the parameters and schedules the trials.

- In the program that starts a sweep: ``start.py`` submits it, ``space.py`` converts its ranges, and ``handle.py``
  reads and controls it. ``stage_searches.py`` and ``hyperparameters.py`` are the searches of Foundations.
- ``shipping.py`` sends a function to the jobs.
- In a trial: ``trial.py`` calls the function, ``trial_cache.py`` finds the result of an identical trial, and
  ``reports.py`` asks the scheduler whether to go on. ``after_import.py`` waits for the import of a package.
- ``adaptive.py`` runs a generator that chooses parameters, in a job of its own.
"""
