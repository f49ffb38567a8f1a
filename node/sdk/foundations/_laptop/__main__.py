"""``python -m foundations._laptop …`` does the same as the command ``fnode …`` of the wheel ``fnode-client``.

``ssh`` runs this file by its path, so that no file of its working directory can hide a module.
"""

import os
import sys

if __name__ == "__main__":
    if not __package__:
        sys.path[0] = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
        os.environ["FOUNDATIONS_COMMAND_LINE"] = "True"
    from foundations._laptop.cli import main

    sys.exit(main())
