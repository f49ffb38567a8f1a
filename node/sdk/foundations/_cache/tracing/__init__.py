"""Records what a call reads while it runs: files, environment variables, modules and random generators.

- `trace.py` contains the records of a call, and knows which thread works for which call.
  `shared_records.py` exchanges the records with forked processes.
- `audit_hook.py` and `replaced_functions.py` are informed when the program reads something.
- `native_files.py` adds the files of native code and other processes. `file_events.py` gets the events of the kernel
  for the directories of `directory_watch.py`, and `named_paths.py` selects these directories.
- `versions.py` handles datasets and models, and `argument_places.py` the paths among the arguments.
- `network.py` notices the servers whose answers nothing compares.
- `executed_code.py`, `library_hooks.py`, `native_reads.py`, `package_imports.py` and
  `memoized_values.py` find what all these miss.
- `collected_inputs.py` converts the records of a call to inputs, and `inputs.py` computes their digests.
"""
