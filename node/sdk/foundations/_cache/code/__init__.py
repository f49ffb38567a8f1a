"""Finds the code that a function depends on, and the packages and settings that this code uses.

- `code_digest.py` computes the digest of a function with everything that it uses.
- `functions.py` and `classes.py` describe code of the project for this digest.
- `used_names.py` finds out what the names in a function refer to. They come from `bytecode.py`.
- `syntax_trees.py` ignores formatting and comments, and `code_metadata.py` finds out whether docstrings and type hints
  count. `docs_and_hints.py` describes them.
- `packages.py` distinguishes packages from the project. Only their versions count.
- `libraries.py` and `library_settings.py` contain special cases for single libraries.
- `package_settings.py` searches the texts from `project_sources.py` for settings of all other packages.
"""
