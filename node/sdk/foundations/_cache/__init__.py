"""The implementation of `foundations.cache`.

This is what happens when a program calls a cached function:

1. `cached.py` is the decorator. `options.py` has checked its options. `verify.py` reads whether the cache is on.
2. `key.py` computes the key of the call from the function (`code/`) and its arguments (`arguments.py`, `hashing/`).
3. `lookup.py` looks for the result on this machine, and then asks the daemon (`storage/`).
4. If there is a result, `effects/replay.py` repeats what the call had changed: files, globals, arguments, random
   generators.
5. Otherwise, the function runs. `single_flight.py` lets other threads wait that want the same result.
6. While it runs, `tracing/` records what it reads and writes.
7. `recorder.py` then stores the result with the names of all inputs and with all changes.
8. `explanations.py` prints whose result a slow call has used, or why it has computed.

`files.py` contains `foundations.File` and `foundations.Directory`. `docs/design/cache.md` in the repository explains
the two kinds of keys, leases and eviction.
"""
