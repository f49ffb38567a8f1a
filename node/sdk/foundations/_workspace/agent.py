"""The server on ``http.sock``. Each connection carries one request of a browser, or one order of the node.

``/`` is a page that frames the tools. It shows warnings, and reports keys and clicks. ``/TOOL/`` is forwarded.
"""

import asyncio
import contextlib
import json
import os
import re
import signal
import subprocess
import time
from pathlib import Path

from . import packages, processes
from .tools import KNOWN, Jupyter, Tool, ToolError

HEAD_MAX = 256 << 10
KERNELS_TIMEOUT_S = 3
EXIT_MAX_S = 5
# The addresses that start a tool. A browser that goes there is sent to the frame.
ENTRANCE = re.compile(r"/[a-z0-9-]+/(\?|$)|/jupyter/lab\b")


class Place:
    """The directories of the workspace."""

    def __init__(self):
        self.name = os.environ["FNODE_WORKSPACE"]
        self.root, self.temporary = Path(os.environ["FNODE_CHECKPOINT_DIR"]), Path(os.environ["TMPDIR"])
        # The real path may be too long for a socket.
        self.sockets = "/proc/{}/fd/{}".format(os.getpid(), os.open(self.temporary, os.O_RDONLY))

    def link_inputs(self):
        """Shows the datasets and models of the job among the files. The node does not save these links."""
        for given in json.loads(os.environ.get("FNODE_INPUTS", "[]")):
            link = self.root / given["path"]
            try:
                link.parent.mkdir(parents=True, exist_ok=True)
                if link.is_symlink():
                    link.unlink()
                link.symlink_to(os.path.realpath(given["path"]))
            except OSError as error:
                print("fnode: cannot put {} at {}: {}".format(given["name"], given["path"], error.strerror))

    def enter(self):
        """Makes the workspace the directory and the Python environment of all programs."""
        programs = self.temporary / "bin"
        programs.mkdir(exist_ok=True)
        (programs / "fnode").symlink_to(os.environ["FNODE_BIN"])
        os.environ["PATH"] = ":".join([str(self.root / ".venv/bin"), str(programs), os.environ["PATH"]])
        os.environ.update(VIRTUAL_ENV=str(self.root / ".venv"), PWD=str(self.root))
        os.chdir(self.root)


class Agent:
    def __init__(self, place):
        self.place = place
        self.tools = {name: kind(name, place) for name, kind in KNOWN.items()}
        self.order = {}
        self.inputs = 0
        self.kernels = []
        self.pip = self.pip_packages = None
        self.exit_code = asyncio.get_running_loop().create_future()

    def install(self, names):
        if self.pip is None or self.pip.poll() is not None:
            print("fnode: installing " + " ".join(names))
            command = [str(self.place.root / ".venv/bin/python"), "-m", "pip", "install", *names]
            self.pip, self.pip_packages = subprocess.Popen(command, stdin=subprocess.DEVNULL), names

    def exit(self, code):
        if not self.exit_code.done():
            self.exit_code.set_result(code)

    def children(self):
        return [process for process in [self.pip, *(tool.process for tool in self.tools.values())] if process]

    async def serve(self, reader, writer):
        try:
            line = await reader.readline()
            if line.startswith(b"{"):
                writer.write(json.dumps(await self.obey(json.loads(line))).encode())
            else:
                await self.respond(line, reader, writer)
            await writer.drain()
        except (OSError, EOFError, ValueError, asyncio.LimitOverrunError):
            pass
        finally:
            writer.close()

    async def obey(self, order):
        """Takes an order of the node, and returns the report."""
        self.order = order
        if order["exit"]:
            print("fnode: this workspace has started on another node; these files become a conflict copy")
            self.exit(1)
        self.set_own_tools(order["tools"])
        await self.look_at_kernels()
        return {
            "tools": [name for name, tool in self.tools.items() if tool.is_installed],
            "inputs": self.inputs,
            "is_busy": any(kernel.get("execution_state") == "busy" for kernel in self.kernels),
            "cpu_ms": processes.cpu_ms(self.children()),
        }

    def set_own_tools(self, scripts):
        for name in dict.fromkeys([*self.tools, *scripts]):
            old, script = self.tools.get(name), scripts.get(name, "")
            if old is not None and old.script == script:
                continue
            if old is not None and old.is_running:
                old.process.terminate()
            if script or name in KNOWN:
                self.tools[name] = Tool(name, self.place, script) if script else KNOWN[name](name, self.place)
            else:
                del self.tools[name]

    async def look_at_kernels(self):
        def last_activity():
            return max((kernel.get("last_activity", "") for kernel in self.kernels), default="")

        jupyter, before = self.tools["jupyter"], last_activity()
        if not isinstance(jupyter, Jupyter) or not jupyter.is_running:
            self.kernels = []
            return
        # If Jupyter does not answer, its last answer stays valid.
        with contextlib.suppress(OSError, ValueError, TypeError, asyncio.TimeoutError):
            self.kernels = await asyncio.wait_for(jupyter.kernels(), KERNELS_TIMEOUT_S)
        # A short cell may have run between two looks.
        self.inputs += last_activity() > before

    def state(self):
        def describe(tool):
            return {"name": tool.name, "title": tool.title, "is_installed": tool.is_installed, "package": tool.package}

        notices = [self.order.get("problem")]
        if self.pip is not None and self.pip.poll() != 0:
            text = "Installing {}…" if self.pip.poll() is None else "Cannot install {}; see fnode workspace logs {}"
            notices.append(text.format(", ".join(self.pip_packages[:5]), self.place.name))
        return {
            "name": self.place.name,
            "node": os.environ.get("FNODE_NODE"),
            "tools": [describe(tool) for tool in self.tools.values()],
            "stops_in_ms": self.order.get("stops_in_ms"),
            "saved_ago_ms": self.order.get("saved_ago_ms"),
            "notices": list(filter(None, notices)),
        }

    async def respond(self, line, reader, writer):
        method, target, _ = line.decode("latin-1").split(" ")
        headers = await _read_headers(reader)
        name, slash, rest = re.match(r"/?([^/?]*)(/?)(.*)", target).groups()
        tool, values = self.tools.get(name), dict(headers)
        # Browsers set this header if a person has caused the request.
        self.inputs += "sec-fetch-user" in values or target == "/_/input"
        if not name:
            policy = {"Content-Security-Policy": "frame-ancestors 'none'"}
            _send(writer, 200, Path(__file__).with_name("frame.html").read_bytes(), "text/html", policy)
        elif name == "_":
            wanted = self.tools.get(rest.partition("install/")[2])
            if method == "POST" and wanted is not None and wanted.package:
                self.install([wanted.package])
            _send(writer, 200, json.dumps(self.state()).encode(), "application/json")
        elif tool is None:
            _send(writer, 404, b"this workspace has no such tool")
        elif not slash:
            _send(writer, 307, b"", more={"Location": tool.prefix + "/" + rest})
        elif method == "GET" and values.get("sec-fetch-dest") == "document" and ENTRANCE.match(target):
            _send(writer, 307, b"", more={"Location": "/#" + target})
        else:
            line = "{} {} HTTP/1.1".format(method, target if tool.keeps_prefix else "/" + rest)
            try:
                await _forward(tool, line, headers, reader, writer)
            except ToolError as error:
                _send(writer, 502, str(error).encode())


async def _read_headers(reader):
    headers = []
    while (line := await reader.readuntil(b"\n")).strip():
        name, _, value = line.decode("latin-1").partition(":")
        headers.append((name.lower(), value.strip()))
    return headers


def _head(line, headers):
    return "\r\n".join([line, *("{}: {}".format(*header) for header in headers), "", ""]).encode("latin-1")


def _send(writer, status, body, kind="text/plain", more=()):
    headers = {"Content-Type": kind + "; charset=utf-8", "Content-Length": len(body), "Cache-Control": "no-store"}
    writer.write(_head("HTTP/1.1 {} ".format(status), dict(headers, **dict(more)).items()) + body)


async def _forward(tool, line, headers, reader, writer):
    """Passes one request on, and then all bytes in both directions. So streams and WebSockets work."""
    from_tool, to_tool = await tool.connect()
    local, host = "127.0.0.1:{}".format(tool.port), dict(headers).get("host", "")
    scheme = dict(headers).get("x-forwarded-proto", "http")
    own = {"host": local, "origin": "http://" + local} if tool.needs_local_host else {}
    headers = [(name, own.get(name, value)) for name, value in headers if not name.startswith("x-forwarded-")]
    headers += [("x-forwarded-host", host), ("x-forwarded-proto", scheme), ("x-forwarded-prefix", tool.prefix)]

    def outside(name, value):
        if name != "location":
            return name, value
        value = value.replace("http://" + local, "", 1) if value.startswith("http://" + local + "/") else value
        needs_prefix = not tool.keeps_prefix and value.startswith("/") and not value.startswith("//")
        return name, tool.prefix + value if needs_prefix else value

    async def download():
        status = (await from_tool.readuntil(b"\n")).decode("latin-1").strip()
        writer.write(_head(status, [outside(*header) for header in await _read_headers(from_tool)]))
        await _copy(from_tool, writer)

    async def upload():
        to_tool.write(_head(line, headers))
        # A tool may answer and close before it has read everything. Its answer must still arrive.
        with contextlib.suppress(OSError):
            await _copy(reader, to_tool)
        while await reader.read(1 << 16):
            pass

    tasks = [asyncio.ensure_future(download()), asyncio.ensure_future(upload())]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        to_tool.close()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def _copy(reader, writer):
    while data := await reader.read(1 << 16):
        writer.write(data)
        await writer.drain()


async def _run(place, missing):
    agent = Agent(place)
    # The exit code is never 0. That would complete the job, also if it should continue on another node.
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, agent.exit, 128 + signal.SIGTERM)
    if missing:
        agent.install(missing)
    server = await asyncio.start_unix_server(agent.serve, place.sockets + "/http.sock", limit=HEAD_MAX)
    print("fnode: workspace {} is ready in {}".format(place.name, place.root))
    code = await agent.exit_code
    server.close()
    for child in agent.children():
        child.terminate()
    deadline = time.monotonic() + EXIT_MAX_S
    while time.monotonic() < deadline and any(child.poll() is None for child in agent.children()):
        await asyncio.sleep(0.05)
    # Open connections would delay an orderly end.
    os._exit(code)


def main():
    place, missing = Place(), []
    processes.adopt_orphans()
    place.link_inputs()
    try:
        missing = packages.prepare(place.root)
    except (OSError, ValueError) as error:
        # The user needs the tools to repair it.
        print("fnode: cannot prepare .venv: {}".format(error))
    place.enter()
    return asyncio.run(_run(place, missing))
