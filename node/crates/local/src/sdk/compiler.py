"""Compiles Python files for ``bytecode.rs``. It uses only pipes, so it ends when the daemon does.

Prints the name of this Python's bytecode format. Then answers each source with the content of its ``.pyc`` file
(PEP 552). Each text follows a line with its length.
"""

import marshal
import sys
from importlib.util import MAGIC_NUMBER, source_hash

# Python does not compare such a file with its source. The daemon keeps both unchanged.
UNCHECKED_HASH = (1).to_bytes(4, "little")


def send(data):
    sys.stdout.buffer.write(b"%d\n%b" % (len(data), data))
    sys.stdout.buffer.flush()


send(sys.implementation.cache_tag.encode())
for length in sys.stdin.buffer:
    source = sys.stdin.buffer.read(int(length))
    # Python replaces this name by the path when it imports the module.
    code = compile(source, "<foundations>", "exec", dont_inherit=True)
    send(MAGIC_NUMBER + UNCHECKED_HASH + source_hash(source) + marshal.dumps(code))
