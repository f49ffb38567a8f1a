"""A server that is run as a command. It returns what it receives, as JSON, as events or through a WebSocket."""

import http.server
import json
import os
import threading

released = threading.Event()


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        if self.path == "/events":
            return self.events()
        if self.path == "/socket":
            return self.socket()
        if self.path == "/release":
            released.set()
        headers = {name.lower(): value for name, value in self.headers.items()}
        body = json.dumps({"path": self.path, "headers": headers, "body": self.read_body().decode()}).encode()
        self.begin(200, {"Content-Type": "application/json", "Content-Length": len(body)})
        self.wfile.write(body)

    do_POST = do_GET

    def read_body(self):
        if "Transfer-Encoding" not in self.headers:
            return self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size + 2)[:size]
        self.rfile.readline()
        return body

    def begin(self, status, headers):
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()

    def events(self):
        """The second event is only sent after the client has seen the first."""
        self.begin(200, {"Content-Type": "text/event-stream", "Connection": "close"})
        self.wfile.write(b"data: first\n\n")
        released.wait()
        self.wfile.write(b"data: second\n\n")

    def socket(self):
        self.begin(101, {"Connection": "Upgrade", "Upgrade": self.headers["Upgrade"], "Sec-WebSocket-Accept": "key"})
        self.wfile.write(b"hello")
        while data := self.rfile.read1():
            self.wfile.write(data)
        self.close_connection = True


http.server.ThreadingHTTPServer.request_queue_size = 128
http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
