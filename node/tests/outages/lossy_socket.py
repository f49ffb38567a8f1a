"""Runs a command in a job, behind a socket that loses the first answer to each change, and cuts each download once.

Usage: lossy_socket.py SHARED COMMAND... Before a loss, it makes the file SHARED/lost, and waits until the test removes it.
"""

import contextlib
import os
import pathlib
import re
import socket
import subprocess
import sys
import tempfile
import threading
import time

HEAD = re.compile(rb"(GET|POST|PUT|PATCH|DELETE) (/api/\S+) HTTP/1.1\r\n(.*?)\r\n\r\n", re.DOTALL)
LOST = pathlib.Path(sys.argv[1], "lost")
seen = set()


def is_lost(method, path, headers, answer):
    is_download = method == b"GET" and re.search(rb"/(blobs|artifacts)/", path) and answer.startswith(b"HTTP/1.1 200")
    if method == b"GET" and not is_download:
        return False
    of_request = re.search(rb"fnode-request: (\S+)", headers)
    key = of_request[1] if of_request and not is_download else (method, path)
    is_new = key not in seen
    seen.add(key)
    return is_new


def serve(client):
    daemon, heads = socket.socket(socket.AF_UNIX), []

    def forward_requests():
        with contextlib.suppress(OSError):
            while data := client.recv(1 << 16):
                heads.extend(HEAD.findall(data)[:1])
                daemon.sendall(data)
            daemon.shutdown(socket.SHUT_RDWR)

    with client, daemon, contextlib.suppress(OSError):
        daemon.connect(os.environ["FNODE_HOME"] + "/run/api.sock")
        threading.Thread(target=forward_requests, daemon=True).start()
        while data := daemon.recv(1 << 16):
            if heads and is_lost(*(head := heads.pop()), data):
                if head[0] == b"GET":
                    client.sendall(data[:-1] if len(data) < 1000 else data[:1000])
                LOST.with_suffix(".new").write_bytes(b" ".join(head[:2]))
                LOST.with_suffix(".new").rename(LOST)
                while LOST.exists():
                    time.sleep(0.02)
                break
            client.sendall(data)
        client.shutdown(socket.SHUT_RDWR)


def accept(listener):
    while True:
        threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()


if __name__ == "__main__":
    path = tempfile.mkdtemp() + "/lossy.sock"
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(path)
    listener.listen()
    threading.Thread(target=accept, args=(listener,), daemon=True).start()
    sys.exit(subprocess.call(sys.argv[2:], env={**os.environ, "FNODE_SOCKET": path}))
