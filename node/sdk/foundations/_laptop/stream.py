"""A TLS connection that one thread reads while another writes, and whose directions end separately.

A socket of the module `ssl` can do neither.
"""

from __future__ import annotations

import contextlib
import io
import socket
import ssl
import threading
from typing import Any

_READ_SIZE = 256 << 10


class TlsStream(io.RawIOBase):
    def __init__(self, channel: socket.socket, context: ssl.SSLContext, host: str) -> None:
        self.channel = channel
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)
        self._lock, self._received, self._has_ended = threading.Lock(), bytearray(), False

    def shake_hands(self) -> bytes | None:
        """Returns the certificate of the server."""
        while True:
            try:
                self._tls.do_handshake()
                return self._tls.getpeercert(binary_form=True)
            except ssl.SSLWantReadError:
                self.channel.sendall(self._outgoing.read())
                self._incoming.write(self._receive())

    def send(self, data: bytes) -> None:
        """Empty data ends this direction."""
        with self._lock:
            if data:
                self._tls.write(data)
            else:
                with contextlib.suppress(ssl.SSLWantReadError):
                    self._tls.unwrap()
            encrypted = self._outgoing.read()
        self.channel.sendall(encrypted)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while not self._received and not self._has_ended:
            encrypted = self._receive()
            # Everything is decrypted at once, because `unwrap` fails if it finds data.
            with self._lock, contextlib.suppress(ssl.SSLWantReadError):
                self._incoming.write(encrypted)
                with contextlib.suppress(ssl.SSLZeroReturnError):
                    while piece := self._tls.read(16 << 10):
                        self._received += piece
                self._has_ended = True
        size = min(len(buffer), len(self._received))
        buffer[:size] = self._received[:size]
        del self._received[:size]
        return size

    def abort(self) -> None:
        """Also wakes a thread that waits for the connection."""
        with contextlib.suppress(OSError):
            self.channel.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self.abort()
        self.channel.close()
        super().close()

    def _receive(self) -> bytes:
        encrypted = self.channel.recv(_READ_SIZE)
        if not encrypted:
            raise ConnectionResetError("the connection has ended")
        return encrypted
