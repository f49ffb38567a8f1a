"""What a process runs when a call starts "the main module" again. The script itself would submit its calls again.

multiprocessing imports it for the definitions of the script. Lightning runs it for each further device.
"""

import os
import runpy
import sys
from ast import literal_eval

from . import script

if __name__ in ("__main__", "__mp_main__"):
    _header, _directory, _program, _arguments = literal_eval(os.environ[script.VARIABLE])
    if __name__ == "__main__":
        script.is_repetition = True
        os.chdir(_directory)
        sys.argv[:] = _arguments
        runpy.run_module(_program, run_name="__main__", alter_sys=True)
    else:
        _main = sys.modules[__name__] = script.create(_header, _directory, __name__)
        script.set_up(_main)
        globals().update(vars(_main))
