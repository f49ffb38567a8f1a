"""``python -m foundations._laptop …`` does the same as the command ``fnode …`` of the wheel ``fnode-client``."""

import sys

from .cli import main

if __name__ == "__main__":
    sys.exit(main())
