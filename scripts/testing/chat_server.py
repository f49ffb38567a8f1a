"""A stand-in for the server of a language model, and a client for its streams.

Like real servers, it insists on the name in $NAME and on the key in $KEY, if they are set. Its token is $VERSION.
In a request, `until` names a file, and the answer goes on until that exists. `trace` names a file for what has happened.
With `crash`, the server ends at once.
"""

from __future__ import annotations

import contextlib
import http.client
import http.server
import json
import os
import select
import sys
import urllib.parse
from collections.abc import Generator
from typing import Any

COMMAND = [sys.executable, __file__, "$PORT"]
TOKEN_S = 0.1


def tokens(url: str, **fields: Any) -> Generator[str, None, None]:
    """The pieces of a streamed chat at the base address `url`. It raises an error if the stream is cut."""
    address = urllib.parse.urlsplit(url)
    with contextlib.closing(http.client.HTTPConnection(address.netloc, timeout=300)) as connection:
        body = json.dumps({"stream": True, **fields}).encode()
        connection.request("POST", f"{address.path}/chat/completions", body, {"Content-Type": "application/json"})
        with connection.getresponse() as response:
            if response.status != 200:
                raise ConnectionError(f"status {response.status}: {response.read().decode()}")
            has_finished = False
            for line in response:
                for choice in json.loads(line[5:])["choices"] if line.startswith(b"data: {") else []:
                    has_finished |= bool(choice.get("finish_reason"))
                    yield from filter(None, [choice["delta"].get("content")])
    if not has_finished:
        raise ConnectionError("the stream was cut")


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.fields = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.fields.get("crash"):
            os._exit(1)
        key = os.environ.get("KEY")
        if self.headers["Authorization"] != (key and f"Bearer {key}"):
            self.answer(401, {"error": "wrong key"})
        elif os.environ.get("NAME") not in (None, self.fields["model"]):
            self.answer(400, {"detail": "wrong name"})
        else:
            self.trace("began")
            try:
                self.generate()
            except ConnectionError:
                self.trace("left")

    def generate(self) -> None:
        token, is_stream = {"content": os.environ.get("VERSION", "token")}, self.fields.get("stream")
        if is_stream:
            self.begin(200, "text/event-stream")
            self.event(delta=token)
        while not os.path.exists(self.fields.get("until", "/")):
            if select.select([self.connection], [], [], TOKEN_S)[0]:
                raise ConnectionError
            if is_stream:
                self.event(delta=token)
        if is_stream:
            self.event(delta={}, finish_reason="stop")
        else:
            self.answer(200, {"path": self.path, "request": self.fields, "choices": [{"message": token}]})

    def trace(self, what: str) -> None:
        with open(self.fields.get("trace", os.devnull), "a") as file:
            print(what, file=file)

    def begin(self, status: int, kind: str) -> None:
        self.send_response_only(status)
        self.send_header("Content-Type", kind)
        self.end_headers()

    def answer(self, status: int, value: Any) -> None:
        self.begin(status, "application/json")
        self.wfile.write(json.dumps(value).encode())

    def event(self, **choice: Any) -> None:
        self.wfile.write(f"data: {json.dumps({'model': self.fields['model'], 'choices': [choice]})}\n\n".encode())


if __name__ == "__main__":
    http.server.ThreadingHTTPServer.request_queue_size = 512
    http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
