"""``fnode ssh-config``, ``ssh-proxy`` and ``forward`` for laptops. ``docs/design/sessions.md`` describes their stream."""

from __future__ import annotations

import argparse
import contextlib
import os
import pathlib
import re
import select
import shlex
import socket
import struct
import subprocess
import sys
import threading
import time
from typing import Any, Callable

from .. import _client, _system
from .._atomic_file import remove_file
from .._errors import CommandError, DaemonError, NotFoundError, RefusedError
from . import accounts, transport

_INPUT, _OUTPUT, _ERRORS, _CREDIT, _EXIT = 4, 7, 8, 9, 10
_HEAD = struct.Struct("<IB")
_CHUNK_MAX, _INPUT_WINDOW, _INPUT_CREDIT = 32 << 10, 64, 16
# A job that was just submitted is queued for a moment.
_MOMENT_S = 2
_LOOK_EVERY_S = 0.25


def find_started(client: _client.Client, name: str) -> dict[str, Any]:
    """Waits while the job is being prepared. The node explains why another one cannot be entered."""
    job, began = client.job(name), time.monotonic()
    while "array" not in job and job["state"] in ("preparing", "queued" * (time.monotonic() - began < _MOMENT_S)):
        time.sleep(_LOOK_EVERY_S)
        job = client.job(job["id"])
    return job


def _open(job: str, **request: Any) -> Any:
    return transport.shared().switch("fnode-session", f"/jobs/{_client.segment(job)}/sessions", request)


def _start(work: Callable[..., object], *arguments: Any) -> threading.Thread:
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


def ssh_config() -> str:
    def text(path: Any) -> str:
        return pathlib.Path(path).absolute().as_posix().replace("%", "%%")

    def word(path: Any) -> str:
        return shlex.quote(text(path)) if _system.IS_POSIX else f'"{text(path)}"'

    # An editor starts `ssh` without the variables of a shell.
    command = f"{word(sys.executable)} {word(pathlib.Path(__file__).with_name('__main__.py'))} ssh-proxy"
    if os.environ.get("XDG_CONFIG_HOME"):
        command += " --config-home " + word(os.environ["XDG_CONFIG_HOME"])
    key = os.path.expanduser("~/.ssh/fnode_ed25519")
    lines = ["Host *.fnode", f"ProxyCommand {command} --key {word(key)} -- %n %r", f'IdentityFile "{text(key)}"']
    lines += ["IdentitiesOnly yes", "StrictHostKeyChecking no", "UserKnownHostsFile /dev/null", "LogLevel ERROR"]
    # Accounts of Windows have spaces and domains in their names. Every name leads to the account of the job.
    lines += ["User job"] * (not _system.IS_POSIX)
    return "\n" + "\n    ".join(lines) + "\n"


def _public_key(key: str) -> str:
    """Makes the key if it is missing."""

    def keygen(path: str, *options: str) -> str:
        done = subprocess.run(["ssh-keygen", *options, "-f", path], input=b"", capture_output=True, check=False)
        if done.returncode != 0:
            raise OSError(" ".join(done.stderr.decode(errors="replace").split()))
        return done.stdout.decode(errors="replace")

    new, public = f"{key}.{os.getpid()}", pathlib.Path(key + ".pub")
    try:
        if not os.path.exists(key):
            os.makedirs(os.path.dirname(key), mode=0o700, exist_ok=True)
            keygen(new, "-q", "-t", "ed25519", "-N", "", "-C", "fnode")
            # An editor opens several connections at once, and the first key must stay.
            with contextlib.suppress(FileExistsError):
                (os.rename if os.name == "nt" else os.link)(new, key)
                os.replace(new + ".pub", public)
        return (public.read_text("utf-8", "replace") if public.exists() else keygen(key, "-y")).strip()
    except OSError as error:
        remedy = "check that its directory is yours, and that ssh-keygen is installed"
        raise CommandError(f"cannot make the key {key}: {transport.reason(error)}; {remedy}") from None
    finally:
        for path in new, new + ".pub":
            remove_file(path)


def ssh_proxy(client: _client.Client, host: str, user: str, key: str) -> int:
    """Connects the standard streams to an SSH server in the job. Returns its exit code."""
    name = re.sub(r"\.fnode$", "", host)
    try:
        job = find_started(client, name)["id"]
    except NotFoundError:
        job = find_started(client, re.sub(r"_(\d+)$", r"/\1", name))["id"]
    return relay(_open(job, kind="ssh", user=user, public_key=_public_key(os.path.abspath(key))), job)


def relay(stream: Any, job: str) -> int:
    """Connects the standard streams to a session, until its command ends. Returns the exit code of that."""
    window = threading.Semaphore(_INPUT_WINDOW)

    def send_input() -> None:
        data = None
        while data != b"" and window.acquire():
            try:
                # A thread that waits in `sys.stdin` would make Python abort at its end.
                data = os.read(0, _CHUNK_MAX)
                stream.raw.send(_HEAD.pack(len(data) + 1, _INPUT) + data)
            except OSError:
                stream.raw.abort()
                return

    with stream, contextlib.suppress(struct.error, ConnectionResetError, ConnectionAbortedError, TimeoutError):
        _start(send_input)
        while True:
            size, kind = _HEAD.unpack(stream.read(_HEAD.size))
            body = stream.read(size - 1)
            if kind == _EXIT and body:
                return int(body[0])
            if kind in (_OUTPUT, _ERRORS):
                file = (sys.stdout if kind == _OUTPUT else sys.stderr).buffer
                file.write(body)
                file.flush()
            for _ in range(_INPUT_CREDIT if kind == _CREDIT else 0):
                window.release()
    raise CommandError(f"the connection to job {job} was lost; see fnode job show, and try again")


def port_pair(given: str) -> tuple[int | None, int]:
    """The local port and that of the job. Also takes the forms of ``ssh -L`` and of ``kubectl port-forward``."""
    found = re.fullmatch(r"(?:([0-9]{0,5}):(?:localhost:|127\.0\.0\.1:)?)?([0-9]{1,5})", given.strip())
    if not found or not 0 < int(found[2]) < 1 << 16 or int(found[1] or 0) >= 1 << 16:
        raise argparse.ArgumentTypeError(
            "write a port from 1 to 65535, such as 6006, or a local port before it: 9000:6006"
        )
    return None if found[1] is None else int(found[1] or 0), int(found[2])


def runs_here(job: dict[str, Any]) -> bool:
    """Whether the job connects to this machine's loopback. This also brings a refusal at once.

    The port of the user is not tried, because some debuggers accept only one connection.
    """
    try:
        with _listen(0) as listener, _open(job["id"], kind="forward", port=listener.getsockname()[1]):
            return bool(select.select([listener], [], [], 2 * _LOOK_EVERY_S)[0])
    except RefusedError as error:
        if error.code != "unreachable" or job["state"] == "queued":
            raise
        return False


def _listen(port: int) -> socket.socket:
    return socket.create_server(("127.0.0.1", port))


def forward(job: str, local: int | None, port: int, is_here: bool, say: Callable[[str], None]) -> int:
    """Passes connections on until this process ends. Returns the local port."""
    wanted = port if local is None else local
    try:
        if is_here and wanted == port:
            raise OSError("the job runs on this machine and needs it")
        listener = _listen(wanted)
    except OSError as error:
        if local is not None:
            why = transport.reason(error).partition(" (")[0]
            raise CommandError(
                f"cannot listen on port {wanted}: {why}; choose another one, or any free one with 0:{port}"
            ) from None
        listener = _listen(0)

    def serve(connection: socket.socket) -> None:
        if accounts.is_of_other_account(connection):
            connection.close()
            return say(f"a connection to port {port} was refused, because it is not from your account")
        try:
            with connection, _open(job, kind="forward", port=port) as stream:
                _pass_on(connection, stream)
        except DaemonError as error:
            say(str(error))

    def accept() -> None:
        while True:
            try:
                _start(serve, listener.accept()[0])
            except OSError:
                # This process may have too many open files.
                time.sleep(_LOOK_EVERY_S)

    _start(accept)
    return int(listener.getsockname()[1])


def _pass_on(local: socket.socket, stream: Any) -> None:
    """The program at the local end reports a broken connection."""

    def send() -> None:
        try:
            local.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := local.recv(8 * _CHUNK_MAX):
                stream.raw.send(data)
            stream.raw.send(b"")
        except OSError:
            stream.raw.abort()

    sender = _start(send)
    with contextlib.suppress(OSError):
        while data := stream.read1(8 * _CHUNK_MAX):
            local.sendall(data)
        local.shutdown(socket.SHUT_WR)
        sender.join()
    with contextlib.suppress(OSError):
        local.shutdown(socket.SHUT_RDWR)
