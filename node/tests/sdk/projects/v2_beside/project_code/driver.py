from model import *

import foundations
import settings

# Both modules were found: the one in this directory, and the one in the root directory.
foundations.log_metric("score", double(settings.RATE))
