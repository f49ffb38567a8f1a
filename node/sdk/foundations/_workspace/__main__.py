"""The command of the job of a workspace."""

import sys

from .agent import main

sys.exit(main())
