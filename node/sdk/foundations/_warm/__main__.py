"""The program that the runner starts: ``python DIRECTORY VERSION scoped|open``."""

import os
import sys
from importlib import import_module, util

# The name under which this directory is imported. Its real name would import `foundations`.
_PACKAGE = "_foundations_warm"

if __name__ == "__main__":
    _directory = sys.path.pop(0)
    _spec = util.spec_from_file_location(_PACKAGE, os.path.join(_directory, "__init__.py"))
    assert _spec is not None
    sys.modules[_PACKAGE] = util.module_from_spec(_spec)
    import_module(_PACKAGE + ".server").main()
