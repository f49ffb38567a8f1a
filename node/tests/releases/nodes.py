"""Real nodes of several versions. FNODE_BIN names the current program."""

import json
import pathlib
import tarfile
import urllib.error
import urllib.request

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[2]

from testing import lab  # noqa: E402
from testing.lab import until  # noqa: E402

FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH, SEVENTH = RELEASES = (
    "f45136d",
    "01e73e6",
    "7bb5898",
    "0f0d214",
    "7c58d3c",
    "2df1418",
    "1348ae1",
)
API = "/api/fnode/v1"
PATIENCE_S = 300
WITHOUT_PROXY = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def current_program():
    return lab.build("dev")


def unpack(path, directory):
    with tarfile.open(path) as archive:
        archive.extraction_filter = lambda member, _: member
        archive.extractall(directory)


class Nodes(lab.Lab):
    """A lab with a project and a client of the HTTP API."""

    def __init__(self, program, **options):
        super().__init__(program, **options)
        self.environment.update(FNODE_GATEWAY="127.0.0.1:0", FNODE_GPUS="0", FNODE_CPUS="2")
        self.project = self.base / "project"
        self.write("README", "A project")

    def run(self, node, *argv, **more):
        return super().run(node, *argv, **{"cwd": self.project, **more})

    def write(self, name, text):
        (self.project / name).parent.mkdir(parents=True, exist_ok=True)
        (self.project / name).write_text(text)

    def submit(self, node, script, *options):
        return self.json(node, "submit", *options, "--", "sh", "-c", script)["id"]

    def reached(self, node, job, *states):
        """Waits until the job has one of the states, and returns the job."""

        def poll():
            status, body = self.request(node, f"{API}/jobs/{job.replace('/', '%2F')}")
            return status == 200 and json.loads(body)["state"] in states and json.loads(body)

        return until(poll, f"job {job} is {' or '.join(states)} on {node}")

    def request(self, node, path, body=None, method=None):
        """Returns the status and the bytes of the response. A body that is not bytes is sent as JSON."""
        api = self.api(node)
        headers = {"Authorization": f"Bearer {api['token']}", "Content-Type": "application/json"}
        path, _, context = path.partition("#")
        if context:
            headers["fnode-context"] = context
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{api['addr']}{path}", data, headers, method=method)
        try:
            with WITHOUT_PROXY.open(request, timeout=PATIENCE_S) as response:
                return response.status, response.read()
        except urllib.error.HTTPError as error:
            with error:
                return error.code, error.read()

    def ask(self, node, path, body=None, method=None):
        status, text = self.request(node, path, body, method)
        if status >= 300:
            raise lab.Failed(f"{path} on {node} gave {status}: {text.decode()}")
        return json.loads(text)
