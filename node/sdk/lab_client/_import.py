"""Imports `foundations` without making the script a job, because in ML Lab only experiments are tracked.

A script that also logs with `foundations` becomes a job at its first value.
"""

import os
import sys

_SWITCH = "FOUNDATIONS_COMMAND_LINE"

if "foundations" not in sys.modules and _SWITCH not in os.environ and "FNODE_JOB_ID" not in os.environ:
    os.environ[_SWITCH] = "True"
    try:
        from foundations._process import end, start
    finally:
        del os.environ[_SWITCH]
    _program = start._find_program()
    if _program is not None:
        end._start_job_when_needed(_program)
