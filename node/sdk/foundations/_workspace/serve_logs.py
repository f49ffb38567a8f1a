"""Runs TensorBoard on a Unix socket, which its own command cannot do. Other accounts of the machine could reach a port.

The Python of the command ``tensorboard`` runs this file. Its arguments are the socket, and those of that command.
"""

import os
import sys
import threading
from typing import Any

from tensorboard import program
from werkzeug import serving


class Server(program.TensorBoardServer):
    def __init__(self, app: Any, flags: Any) -> None:
        mask = os.umask(0o077)
        self.server = serving.make_server("unix://" + sys.argv[1], 0, app, threaded=True, request_handler=QuietHandler)
        os.umask(mask)

    def serve_forever(self) -> None:
        self.server.serve_forever()

    def get_url(self) -> str:
        return sys.argv[1]


class QuietHandler(serving.WSGIRequestHandler):
    def log_request(self, *details: Any) -> None:
        """An open tab sends requests all the time, which would fill the log of the workspace."""


def main() -> None:
    board = program.TensorBoard(server_class=Server)
    # The fast loader is a second server with a port of its own.
    board.configure(["tensorboard", "--load_fast=false", *sys.argv[2:]])
    board.launch()
    threading.Event().wait()


if __name__ == "__main__":
    main()
