"""Real nodes, real installers and a package index in a directory. FNODE_BIN names a built program."""

import base64
import functools
import io
import os
import pathlib
import shutil
import subprocess
import sys
import tarfile
import threading
import unittest
import zipfile
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

ROOT = pathlib.Path(__file__).resolve().parents[3]

from testing.lab import Lab  # noqa: E402

TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
PATIENCE_S = 900
TOOLS = {
    "uv": shutil.which("uv") or shutil.which(TARGET / "uv/bin/uv"),
    "poetry": shutil.which(TARGET / "poetry/bin/poetry"),
    "micromamba": shutil.which("micromamba"),
}
OWN_BACKEND = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
BACKEND = """
import os, zipfile

def build_wheel(directory, *args, **more):
    with zipfile.ZipFile(directory + "/{name}-0.1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("{name}.py", "V = %r" % ({value},))
        wheel.writestr("{name}-0.1.dist-info/METADATA", "Metadata-Version: 2.1\\nName: {name}\\nVersion: 0.1\\n" + {needs!r})
        wheel.writestr("{name}-0.1.dist-info/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n")
        wheel.writestr("{name}-0.1.dist-info/RECORD", "")
    return "{name}-0.1-py3-none-any.whl"

build_editable = build_wheel
"""


class Index(SimpleHTTPRequestHandler):
    """What is below /private needs the password TOKEN."""

    TOKEN = "sesame-4711"

    def log_message(self, *args):
        pass

    def do_GET(self):
        given = base64.b64decode(self.headers.get("Authorization", "").partition(" ")[2])
        if not self.path.startswith("/private") or given.endswith(b":" + self.TOKEN.encode()):
            return super().do_GET()
        self.send_response(401)
        self.send_header("WWW-Authenticate", 'Basic realm="lab"')
        self.end_headers()


class ProjectCase(unittest.TestCase):
    """The index `main` has tinya 1.0 and tinyb 2.0, and the index `extra` has tinyb 1.0."""

    def setUp(self):
        self.lab = Lab.of(self)
        self.project, self.index = self.lab.base / "project", self.lab.base / "index"
        self.project.mkdir()
        for index, name, version in [("main", "tinya", "1.0"), ("main", "tinyb", "2.0"), ("extra", "tinyb", "1.0")]:
            self.add_wheel(index, name, version)
        server = ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(Index, directory=self.index))
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        self.url = f"http://127.0.0.1:{server.server_address[1]}"
        inherited = self.lab.environment.items()
        kept = {name: value for name, value in inherited if not name.startswith(("PIP_", "UV_", "CONDA", "MAMBA"))}
        self.lab.environment = {**kept, "PIP_CONFIG_FILE": os.devnull, "no_proxy": "127.0.0.1"}

    def add_wheel(self, index, name, version, files=(), tag="py3-none-any", headers=""):
        info = f"{name}-{version}.dist-info"
        (self.index / index / name).mkdir(parents=True, exist_ok=True)
        with zipfile.ZipFile(self.index / index / name / f"{name}-{version}-{tag}.whl", "w") as wheel:
            wheel.writestr(f"{name}/__init__.py", f'V = "{version} from {index}"\n')
            wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{headers}")
            wheel.writestr(f"{info}/WHEEL", f"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: {tag}\n")
            for path, content in dict(files).items():
                wheel.writestr(path, content)
            wheel.writestr(f"{info}/RECORD", "")

    def add_sdist(self, name, files):
        (self.index / "main" / name).mkdir()
        with tarfile.open(self.index / "main" / name / f"{name}-0.1.tar.gz", "w:gz") as archive:
            for path, text in files.items():
                entry = tarfile.TarInfo(f"{name}-0.1/{path}")
                entry.size = len(text)
                archive.addfile(entry, io.BytesIO(text.encode()))

    def start(self, node, *tools, **variables):
        """Starts a node that has these tools. Only pip is told about the index."""
        directory = self.lab.disk(node) / "tools"
        directory.mkdir()
        for tool in tools:
            (directory / tool).symlink_to(TOOLS[tool] or self.skipTest(f"{tool} is not installed"))
        path = os.pathsep.join([str(directory), os.path.dirname(os.path.realpath(sys.executable)), "/usr/bin", "/bin"])
        variables = {"PATH": path, "PIP_INDEX_URL": f"{self.url}/main/", **variables}
        self.lab.start(node, "--cpus", "2", "--gpus", "0", variables=variables)
        self.lab.meet()

    def write(self, files):
        for path, text in files.items():
            (self.project / path).parent.mkdir(parents=True, exist_ok=True)
            (self.project / path).write_bytes(text if isinstance(text, bytes) else text.encode())

    def replace(self, files):
        shutil.rmtree(self.project)
        self.write(files)

    def fnode(self, *argv):
        """Returns all output of a command that may fail."""
        command = [self.lab.program, "--home", self.lab.home(self.lab.nodes[0]), *argv]
        options = {"env": self.lab.environment, "cwd": self.project, "timeout": PATIENCE_S, "text": True}
        return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False, **options).stdout

    def python(self, code, *options):
        return self.fnode("submit", "--follow", *options, "--", "python", "-c", code)

    def value(self, module, *options):
        return self.python(f"import {module}; print('got', {module}.V)", *options)
