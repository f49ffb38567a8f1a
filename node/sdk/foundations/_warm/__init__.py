"""The server for warm starts. It imports the packages of a job once, and each job runs in a copy of its process.

The runner starts this directory as a program. ``docs/design/warm-starts.md`` explains the design.

- `server`: the main loop, and the messages to the runner.
- `preload`: imports modules, and checks that the process can still be copied.
- `spare`: a copy that waits for a job and then becomes its process.
- `learning`: reports to the server what a job imports.
- `compiled`: compiles the job's own files once.
- `program`: runs the script or module, and ends the process as Python does.

These modules must not import the rest of `foundations`, because a job can bring its own copy. They import little else,
because a job starts cold if one of its files has the name of a loaded module.
"""
