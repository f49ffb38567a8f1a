"""Finds what a call has changed besides returning a result, and repeats these changes on a cache hit.

An effect is a tuple of its kind and the details. The effects of a call are stored with its result.

- `object_effects.py`: arguments, globals, and the objects in them
- `file_effects.py`: files, directories and links
- `process_state.py`: environment variables, the working directory, `sys.path` and settings of libraries
- `registrations.py`: handlers of loggers, and classes that are registered with other classes or functions
- `replay.py`: repeats all of them, and restores the random generators
"""
