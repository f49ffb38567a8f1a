"""The tools of a workspace. Each one is a web server that starts when it is first asked for."""

import asyncio
import contextlib
import json
import os
import shutil
import socket
import subprocess
import time
from pathlib import Path

from .packages import VERSION

START_MAX_S = 180
# A tool that has failed is not started again within this time. An open tab asks for it all the time.
RESTART_PAUSE_S = 5
# Each of these settings is written once, so the user can change it.
JUPYTER_SETTINGS = {
    "docmanager-extension/plugin": {"autosaveInterval": 20},
    "apputils-extension/notification": {"fetchNews": "false", "checkForUpdates": False},
}


class ToolError(Exception):
    """A tool cannot be used. The text is for the user."""


class Tool:
    """A command that the user has added. It listens on ``$PORT`` or on ``$FNODE_TOOL_SOCKET``."""

    # The program that must be installed, and the Python package that has it.
    program = package = None
    # Whether it refuses requests for other hosts than loopback.
    needs_local_host = True

    def __init__(self, name, place, script=""):
        self.name, self.title, self.place, self.script = name, getattr(self, "title", name), place, script
        self.prefix = "/" + name
        self.socket = "{}/tool-{}.sock".format(place.sockets, name)
        self.port = self.process = None
        self._started_at = -RESTART_PAUSE_S

    @property
    def keeps_prefix(self):
        return "FNODE_PREFIX" in self.script

    @property
    def is_installed(self):
        return self.program is None or shutil.which(self.program) is not None

    @property
    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def command(self, variables):
        """The program and its arguments. This may add variables."""
        return ["sh", "-c", self.script]

    async def connect(self):
        """Returns the reader and the writer of a new connection."""
        if not self.is_running and time.monotonic() - self._started_at >= RESTART_PAUSE_S:
            self._start()
        while self.is_running:
            with contextlib.suppress(OSError):
                return await self.open()
            waited_s = time.monotonic() - self._started_at
            if waited_s > START_MAX_S:
                raise ToolError("{} does not listen on $PORT".format(self.title))
            await asyncio.sleep(min(0.02 + waited_s / 20, 0.5))
        raise ToolError("{} has ended; see fnode workspace logs {}".format(self.title, self.place.name))

    def open(self):
        if os.path.exists(self.socket):
            return asyncio.open_unix_connection(self.socket)
        return asyncio.open_connection("127.0.0.1", self.port)

    def _start(self):
        if not self.is_installed:
            raise ToolError("{} is not installed on {}".format(self.title, os.environ.get("FNODE_NODE")))
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            self.port = probe.getsockname()[1]
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self.socket)
        variables = dict(os.environ)
        if self.script:
            variables.update(PORT=str(self.port), FNODE_PREFIX=self.prefix, FNODE_TOOL_SOCKET=self.socket)
        print("fnode: starting " + self.title)
        self._started_at = time.monotonic()
        try:
            self.process = subprocess.Popen(self.command(variables), env=variables, stdin=subprocess.DEVNULL)
        except OSError as error:
            raise ToolError("cannot start {}: {}".format(self.title, error)) from None


class Jupyter(Tool):
    title, program, package, keeps_prefix = "JupyterLab", "jupyter-lab", "jupyterlab", True

    def command(self, variables):
        own, temporary = _own_directory(self.place, "jupyter"), self.place.temporary / "jupyter"
        for name, values in JUPYTER_SETTINGS.items():
            file = own / "settings" / "@jupyterlab" / (name + ".jupyterlab-settings")
            if not file.exists():
                _write_json(file, values)
        _write_json(temporary / "kernels" / "python3" / "kernel.json", self._kernel())
        paths = [str(temporary), str(self.place.root / ".venv/share/jupyter"), variables.get("JUPYTER_PATH")]
        variables.update(
            JUPYTER_PATH=":".join(filter(None, paths)),
            JUPYTER_RUNTIME_DIR=str(temporary / "runtime"),
            JUPYTERLAB_SETTINGS_DIR=str(own / "settings"),
            JUPYTERLAB_WORKSPACES_DIR=str(own / "layouts"),
        )
        # Only the node reaches the socket. It has checked the user and the origin of each request.
        options = dict(sock=self.socket, base_url=self.prefix + "/", root_dir=self.place.root, disable_check_xsrf=True)
        # A login shell would forget the PATH.
        options.update(terminado_settings=json.dumps({"shell_command": [_shell()]}), quit_button=False)
        # The user's configuration may be one for remote access. With a socket, Jupyter accepts only its default port.
        options.update(port=8888, certfile="", keyfile="", client_ca="", password="", password_required=False)
        server = ["--ServerApp.{}={}".format(*option) for option in options.items()]
        # The default name of the cookie has the port, so the browser would collect one for each start.
        identity = ["--IdentityProvider.token=", "--IdentityProvider.cookie_name=jupyter-user"]
        identity += ["--PasswordIdentityProvider." + text for text in ("hashed_password=", "password_required=False")]
        return [self.program, "--no-browser", "--allow-root", *identity, *server]

    def _kernel(self):
        """A kernel in ``.venv``. If that has no ipykernel, it borrows the one beside JupyterLab."""
        beside = Path(shutil.which(self.program)).resolve().parent.parent / "lib" / VERSION / "site-packages"
        start = (
            "import importlib.util, runpy, sys; sys.path.remove('');"
            "importlib.util.find_spec('ipykernel') or sys.path.append({!r});"
            "runpy.run_module('ipykernel_launcher', run_name='__main__', alter_sys=True)"
        ).format(str(beside))
        argv = [str(self.place.root / ".venv/bin/python"), "-c", start, "-f", "{connection_file}"]
        return {"argv": argv, "display_name": "Python 3", "language": "python", "metadata": {"debugger": True}}

    async def kernels(self):
        """The running kernels. Asking for them does not count as activity in Jupyter."""
        reader, writer = await self.open()
        try:
            writer.write(b"GET /jupyter/api/kernels?no_track_activity=1 HTTP/1.0\r\nHost: localhost\r\n\r\n")
            return [dict(kernel) for kernel in json.loads((await reader.read()).partition(b"\r\n\r\n")[2])]
        finally:
            writer.close()


class CodeServer(Tool):
    title, program, needs_local_host = "VS Code", "code-server", False

    def command(self, variables):
        own = _own_directory(self.place, "code")
        places = ["--socket", self.socket, "--user-data-dir", str(own), "--extensions-dir", str(own / "extensions")]
        quiet = ["--disable-telemetry", "--disable-update-check"]
        # The workspace has another path at each start.
        places.append("--ignore-last-opened")
        return [self.program, "--auth", "none", "--socket-mode", "600", *quiet, *places, str(self.place.root)]


class Terminal(Tool):
    title, program, needs_local_host = "Terminal", "ttyd", False

    def command(self, variables):
        return [self.program, "--writable", "--interface", self.socket, _shell()]


class TensorBoard(Tool):
    title, program, package, keeps_prefix = "TensorBoard", "tensorboard", "tensorboard", True

    def command(self, variables):
        script = str(Path(__file__).with_name("serve_logs.py"))
        options = ["--logdir", str(self.place.root), "--path_prefix", self.prefix]
        return [*_python_of(self.program), script, self.socket, *options]


KNOWN = {"jupyter": Jupyter, "code": CodeServer, "terminal": Terminal, "tensorboard": TensorBoard}


def _own_directory(place, name):
    """The directory for the settings of a tool. It is saved with the workspace, and git ignores it."""
    ignore = place.root / ".tools" / ".gitignore"
    if not ignore.exists():
        ignore.parent.mkdir(exist_ok=True)
        ignore.write_text("*\n")
    return ignore.parent / name


def _python_of(program):
    """The command that starts the Python of an installed program. With a long path, its first line names a shell."""
    path = Path(shutil.which(program)).resolve()
    with open(path, "rb") as file:
        line = os.fsdecode(file.readline())
    return line[2:].split() if line.startswith("#!") and "python" in line else [str(path.with_name("python3"))]


def _shell():
    return shutil.which(os.environ.get("SHELL") or "bash") or "sh"


def _write_json(file, value):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(json.dumps(value))
