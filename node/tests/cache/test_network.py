"""Cached calls and jobs that use network clients, the cluster's services and the Hub. A missing client skips its test."""

import http.server
import threading
import unittest
from importlib.util import find_spec

import pytest
from node.tests.cache.colleagues import ROOT, Lab, Person, until

from testing.chat_server import COMMAND
from node.tests.hub.stand_in import Hub

START = """
import asyncio, foundations, json, os, socket, subprocess, sys, urllib.request

def show(function, *arguments):
    outcome = foundations.cache(function).run(arguments, {})
    print("=", outcome.value, outcome.hit)

def text(answer):
    return answer["choices"][0]["message"]["content"]
"""
SERVICES = """
service = foundations.services.get("chat")
URL = service.details()["service"]["openai_url"]
ask = foundations.cache(lambda: text(service.call("y", {"model": ""})))
ask()
show(lambda: ask())
show(lambda: text(service.call("x", {"model": ""})))
show(lambda: text(foundations.services.get("chat").call("x", {"model": ""})))
show(lambda: text(json.load(urllib.request.urlopen(URL + "/chat/completions", b'{"model": "chat"}'))))
"""
SERVICE_CLIENTS = {
    "openai": """
client, other = (it(base_url=URL, api_key=os.environ["FNODE_USER"]) for it in (openai.OpenAI, openai.AsyncOpenAI))
show(lambda: client.chat.completions.create(model="chat", messages=[]).choices[0].message.content)
show(lambda it: asyncio.run(it.chat.completions.create(model="chat", messages=[])).choices[0].message.content, other)
""",
    "requests": """
show(lambda it: text(it.post(URL + "/chat/completions", json={"model": "chat"}).json()), requests.Session())
""",
    "aiohttp": """
async def post():
    async with aiohttp.request("POST", URL + "/chat/completions", json={"model": "chat"}) as response:
        return text(await response.json())
show(lambda: asyncio.run(post()))
""",
}
UNSEEN = """
url = foundations.services.get("chat").url
for _ in range(2):
    show(lambda: socket.create_connection(("127.0.0.1", urllib.parse.urlsplit(url).port)).close())
    show(lambda: subprocess.run(["true", url]).stdout)
    show(lambda: foundations.services.get("chat").token)
"""
CLIENTS = {
    "openai": "openai.OpenAI(base_url=url, api_key=key)",
    "anthropic": "anthropic.Anthropic(base_url=url, api_key=key)",
    "httpx": "httpx.Client(base_url=url, headers={'X-Api-Key': key})",
    "httpx2": "httpx2.Client(params={'page_token': url, 'access_token': key})",
    "requests": "requests.Session(); client.headers.update(Referer=url, Authorization=key)",
    "boto3": "boto3.client('s3', 'r', endpoint_url=url, aws_access_key_id=key, aws_secret_access_key=key)",
}
SETTINGS = """
import {}
for url, key in ("http://127.0.0.1/a", "one"), ("http://127.0.0.1/a", "two"), ("http://127.0.0.1/b", "one"):
    client = {}
    show(lambda: int(client is None))
    show(lambda it: 0, client)
"""
SECRETS = """
import requests
session, lazy = requests.Session(), None

def connect():
    global lazy
    if lazy is None:
        lazy = requests.Session()
        lazy.auth = "ada", "sesame"

show(connect)
show(lambda: session.headers.update(Authorization="sesame"))
show(lambda: session.prepare_request(requests.Request("GET", "http://127.0.0.1/")))
"""
HUB = """
import huggingface_hub as hub
show(lambda: open(hub.hf_hub_download("lab/net", "a")).read())
show(lambda: open(hub.hf_hub_download("lab/net", "a", local_files_only=False)).read())
show(lambda: max(hub.list_repo_files("lab/net")))
show(lambda: max(it.rfilename for it in hub.dataset_info("lab/rows").siblings))
show(lambda: urllib.request.urlopen(hub.hf_hub_url("lab/net", "a")).read().decode())
"""
SERVER = """
hub_port = urllib.parse.urlsplit(os.environ["SERVER"]).port
ask = lambda: urllib.request.urlopen(os.environ["SERVER"]).status
for _ in range(2):
    show(ask)
    show(lambda: socket.socket(type=socket.SOCK_DGRAM).sendto(b"", ("127.0.0.1", hub_port)))
    show(lambda: foundations.cache(lambda: ask(), ttl=3600)())
"""
# Each line is a job, and whether it is reused without a lifetime.
HUB_JOBS = [
    ("print(open(hub.hf_hub_download('lab/net', 'a')).read())", True),
    ("print(open(hub.snapshot_download('lab/net') + '/large').read()[:3])", True),
    ("print(max(hub.list_repo_files('lab/net')))", True),
    ("print(hub.get_session().get(hub.constants.ENDPOINT + '/api/trending').status_code)", False),
]
# It makes a run on a server of MLflow, and may then ask that server.
MLFLOW = """
import requests, sys
session = requests.Session()
for route in ("runs/create", "runs/log-batch", *sys.argv[2:]):
    session.post(sys.argv[1] + "/api/2.0/mlflow/" + route)
"""


class Network(unittest.TestCase):
    def setUp(self):
        self.lab = Lab.of(self)

    def check(self, output, expected):
        self.assertEqual([line[2:] for line in output.splitlines() if line.startswith("= ")], expected, output)

    def run_code(self, person, code, **variables):
        person.write("main.py", START + code)
        done = person.run("main.py", AWS_EC2_METADATA_DISABLED="true", **variables)
        return done.stdout + done.stderr

    def serve(self, verb, version):
        options = "--cpus", "0.1", "--env", f"VERSION={version}", "--openai", "chat"
        self.lab.run("ada", "service", verb, "chat", *options, "--", *COMMAND)

        def shares():
            shown = (self.lab.json(node, "service", "show", "chat")["revisions"][0] for node in self.lab.running())
            return {(it["number"], it["current_percent"]) for it in shown}

        until(lambda: self.lab.json("bob", "service", "list")["services"], "both nodes know the service")
        until(lambda: shares() == {(version, 100)}, "both nodes know the revision")

    @pytest.mark.thorough
    def test_a_service_counts_by_its_revision_on_every_node(self):
        ada, bob = Person(self.lab, "ada"), Person(self.lab, "bob")
        code = SERVICES + "".join(f"import {name}{it}" for name, it in SERVICE_CLIENTS.items() if find_spec(name))
        self.serve("start", 1)
        self.check(self.run_code(ada, code), ["1 False"] * code.count("show("))
        self.check(self.run_code(bob, code), ["1 True"] * code.count("show("))
        self.serve("update", 2)
        self.check(self.run_code(bob, code), ["2 False"] * code.count("show("))
        output = self.run_code(ada, UNSEEN)
        self.check(output, ["None False"] * 6)
        self.assertIn("no revision of a service was seen", output)

    def test_a_client_counts_by_its_settings_and_not_by_its_key(self):
        ada = Person(self.lab, "ada")
        for name in filter(find_spec, CLIENTS):
            with self.subTest(name):
                output = self.run_code(ada, SETTINGS.format(name, CLIENTS[name]))
                self.check(output, ["0 False"] * 2 + ["0 True"] * 2 + ["0 False"] * 2)

    @unittest.skipUnless(find_spec("requests"), "it needs requests")
    def test_credentials_are_not_stored(self):
        ada = Person(self.lab, "ada")
        self.run_code(ada, SECRETS)
        self.check(self.run_code(ada, SECRETS), ["None True", "None False", "<PreparedRequest [GET]> False"])
        entries = [path.read_bytes() for path in self.lab.home("ada").glob("cache/values/*/*")]
        self.assertEqual({b"sesame" in entry for entry in entries}, {False})

    @pytest.mark.thorough
    @unittest.skipUnless(find_spec("huggingface_hub"), "it needs huggingface_hub")
    def test_the_hub_counts_by_commit_also_beside_the_model_of_a_job(self):
        hub = self.start_hub()
        hub.push("lab/own", {"config.json": b"{}", "model.safetensors": b"weights"})
        ada = Person(self.lab, "ada")
        ada.write("main.py", START + HUB)
        command = "sh", "-c", f"PYTHONPATH={ROOT}/node/sdk:$PYTHONPATH python3 -B main.py"
        for version in "old", "new":
            for repository in "lab/net", "datasets/lab/rows":
                hub.push(repository, {"a": version.encode(), version: b""})
            for is_hit in False, True:
                output = self.lab.run(
                    "ada", "submit", ada.project, "--follow", "--model", "hf://lab/own", "--", *command
                )
                self.check(output, [f"{version} {is_hit}"] * 5)

    def start_hub(self):
        hub = Hub()
        self.addCleanup(hub.close)
        hub.connect(self.lab)
        hub.push("lab/net", {"a": b"old"})
        return hub

    def test_a_call_that_asks_a_server_is_stored_only_with_a_lifetime(self):
        hub = self.start_hub()
        output = self.run_code(Person(self.lab, "ada"), SERVER, SERVER=hub.url + "/lab/net", HF_ENDPOINT="")
        self.check(output, ["200 False", "0 False", "200 False", "200 False", "0 False", "200 True"])
        self.assertIn("it uses the network (127.0.0.1", output)

    def run_job(self, person, code, *arguments):
        person.write("main.py", code)
        done = self.lab.call("ada", "run", "--cache", person.project, "--", "python3", "main.py", *arguments)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout.strip(), "fnode: reuses " in done.stderr

    @unittest.skipUnless(find_spec("huggingface_hub"), "it needs huggingface_hub")
    def test_a_job_is_reused_until_its_branch_on_the_hub_moves(self):
        hub = self.start_hub()
        ada = Person(self.lab, "ada")
        for line, is_reused in HUB_JOBS:
            for version in "old", "new":
                hub.push("lab/net", {"a": version.encode(), "large": version.encode() * 1000, version: b""})
                runs = [self.run_job(ada, f"import huggingface_hub as hub; {line}") for _ in range(2)]
                expected = version if is_reused else "401"
                self.assertEqual(runs, [(expected, False), (expected, is_reused)], line)
        self.run_job(ada, code := f"import huggingface_hub as hub; {HUB_JOBS[0][0]}")
        hub.is_down = True
        self.assertEqual(self.run_job(ada, code), ("new", False))

    @unittest.skipUnless(find_spec("requests"), "it needs requests")
    def test_a_job_that_only_writes_to_a_tracker_is_reused(self):
        class Tracker(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self):
                self.send_response(200), self.send_header("Content-Length", 0), self.end_headers()

        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Tracker)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close), self.addCleanup(server.shutdown)
        ada, url = Person(self.lab, "ada"), f"http://127.0.0.1:{server.server_port}"
        for routes, is_reused in ([], True), (["runs/search"], False):
            self.assertEqual([self.run_job(ada, MLFLOW, url, *routes)[1] for _ in range(2)], [False, is_reused])
