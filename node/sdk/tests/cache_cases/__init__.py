"""Small projects with changes, each with the expected effect on the cache. `cache_runner.py` explains the format."""
