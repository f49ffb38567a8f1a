"""The address /v1 of the gateway: the choice by `model`, keys, errors, streams, and turns on a GPU."""

import concurrent.futures
import http.client
import json
import os
import shutil
import subprocess
import sys
import threading
import unittest

import pytest

from node.tests.gateway.support import Lab, RemoteCase, call, connect, until

from node.tests.gpus import gpu_machine
from testing.chat_server import COMMAND, tokens

JOB = """import os, sys, time, urllib.request
print("waiting", flush=True)
while not os.path.exists(sys.argv[1]):
    time.sleep(0.1)
print(urllib.request.urlopen(os.environ["FNODE_OPENAI_URL"] + "/chat/completions", b'{"model": "late"}').read())
"""
ECHO = """import http.server, json, sys
class Echo(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        seen = self.path, self.headers["Content-Type"], self.rfile.read(int(self.headers["Content-Length"] or 0)).hex()
        self.wfile.write(b"HTTP/1.0 200 OK\\r\\n\\r\\n" + json.dumps(seen).encode())
    do_POST = do_GET
http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Echo).serve_forever()
"""


def bearer(key):
    return {"Authorization": f"Bearer {key}"}


@pytest.mark.thorough
class OneAddress(RemoteCase):
    def setUp(self):
        self.lab = self.cluster.lab
        self.end, self.trace = (self.lab.shared / f"{self._testMethodName}.{name}" for name in ("end", "trace"))
        self.trace.touch()
        self.slow = {"until": str(self.end), "trace": str(self.trace)}

    def serve(self, name, *argv):
        self.start(name, *argv, command=COMMAND)
        self.url = self.started["service"]["openai_url"]

    def chat(self, model, key="EMPTY", **fields):
        return call(f"{self.url}/chat/completions", {**fields, "model": model}, bearer(key))

    def listed(self, key="EMPTY"):
        return [model["id"] for model in call(f"{self.url}/models", headers=bearer(key)).body["data"]]

    @pytest.mark.gate
    def test_the_model_chooses_a_server_with_its_own_name_and_key(self):
        self.serve("own", "--env", "NAME=a/b", "--env", "KEY=k", "--openai-model", "a/b", "--openai-key", "KEY")
        self.serve("v1")
        self.assertEqual(self.listed(), ["own"])
        self.assertEqual(call(f"{self.url}/models/own").body["id"], "own")
        for path in ("chat/completions", "completions", "responses", "embeddings"):
            for model, seen in (("own", "a/b"), ("v1", "v1")):
                body = call(f"{self.url}/{path}", {"input": "é", "model": model}, bearer("EMPTY")).body
                self.assertEqual((body["path"], body["request"]), (f"/v1/{path}", {"input": "é", "model": seen}))
        self.assertEqual(call(f"{self.started['service']['url']}/x", {"model": ""}).body["path"], "/x")
        stream = tokens(self.url, model="own", **self.slow)
        self.assertEqual(next(stream), "one")
        self.update("own", "two")
        until(lambda: list(tokens(self.url, model="own")) == ["two"])
        self.end.touch()
        self.assertEqual(set(stream), {"one"})

    @pytest.mark.gate
    def test_any_path_that_names_a_model_reaches_its_service(self):
        def send(path, kind=None, body=None):
            connection = connect(self.started["service"]["openai_url"])
            self.addCleanup(connection.close)
            connection.request("POST" if body else "GET", path, body, {"Content-Type": kind} if kind else {})
            return json.load(connection.getresponse())

        def form(model):
            part = b'--b\r\nContent-Disposition: form-data; name="%s"\r\n\r\n%s\r\n'
            return part % (b"file", bytes(range(256)) * 999) + part % (b"model", model.encode()) + b"--b--\r\n"

        for name, inner, options in ("ears", "ears", []), ("renamed", "a/b", ["--openai-model", "a/b"]):
            self.start(name, *options, command=[sys.executable, "-c", ECHO, "$PORT"])
            upload = ["/v1/audio/transcriptions", "multipart/form-data; boundary=b"]
            self.assertEqual(send(*upload, form(name)), [*upload, form(inner).hex()])
            seen = send("/v1/rerank", body=json.dumps({"model": name, "query": "a"}))
            self.assertEqual(json.loads(bytes.fromhex(seen[2])), {"model": inner, "query": "a"})
            self.assertEqual(
                send(f"/v1/voices?model={name}&a=1")[0], f"/v1/voices?model={inner.replace('/', '%2F')}&a=1"
            )
            self.assertEqual(send(f"/services/{name}/v1/rerank", body="text")[2], b"text".hex())
            self.assertIn("error", send(f"/v1/%2E./other?model={name}"))

    def test_a_key_has_the_permissions_of_its_token(self):
        self.lab.run("gate", "user", "add", "bob")
        self.lab.run("gate", "user", "add", "ada")
        self.lab.run("gate", "project", "member", "add", "closed", "ada", "--level", "read")
        self.serve("open", "--openai", "chat")
        self.serve("closed", "--openai", "chat", "--project", "closed", "--public")

        def token(name, *argv):
            return self.lab.run("gate", "token", "create", name, *argv).strip()

        bob = token("bob", "--user", "bob")
        for key, names in {
            bob: ["open"],
            token("ada", "--user", "ada", "--scope", "read"): ["closed", "open"],
            token("ci", "--project", "closed"): ["closed"],
            self.started["token"]: ["closed"],
        }.items():
            self.assertEqual(self.listed(key), names)
            for name in ("open", "closed"):
                self.assertEqual(self.chat(name, key).status, 200 if name in names else 404)
        page = {"Origin": "https://chat.example"}
        self.assertEqual(call(f"{self.url}/models", headers=page).status, 401)
        self.assertEqual(call(f"{self.url}/models", headers={**page, **bearer(bob)}).status, 200)
        self.lab.run("gate", "token", "revoke", "bob")
        self.assertEqual(self.chat("open", bob).body["error"]["code"], "invalid_api_key")

    def test_errors_have_the_form_of_the_protocol(self):
        self.serve("strict", "--env", "NAME=other")
        self.serve("slow", "--request-timeout", "1s")
        late = self.chat("slow", **self.slow)
        self.assertEqual(late.headers["x-should-retry"], "false")
        for reply, status, text in [
            (late, 504, "--request-timeout"),
            (self.chat("strict"), 400, "wrong name"),
            (self.chat("strict", image="x" * (9 << 20)), 400, "wrong name"),
            (self.chat("strict", image="x" * (40 << 20)), 413, "32 MiB"),
            (self.chat("absent"), 404, "/v1/models"),
            (self.chat(None), 400, "field model"),
            (call(f"{self.url}/files"), 404, "/services/NAME/v1"),
        ]:
            self.assertEqual(reply.status, status, reply.body)
            self.assertIn(text, reply.body["error"]["message"])
        self.assertIn("not the key", self.lab.refused("gate", "service", "update", "slow", "--openai-key", "sk-1"))
        start = ["service", "start", "package", self.cluster.package, "--openai", "chat"]
        self.assertIn("only for a command", self.lab.refused("gate", *start))

    def test_a_client_that_leaves_ends_the_work(self):
        self.serve("left", "--openai-model", "inner")
        for is_stream in (True, False):
            self.trace.write_text("")
            connection = connect(self.url)
            connection.request("POST", "/v1/responses", json.dumps({"model": "left", "stream": is_stream, **self.slow}))
            until(self.trace.read_text)
            connection.close()
            until(lambda: self.trace.read_text() == "began\nleft\n")

    def test_only_the_drain_timeout_cuts_a_stream(self):
        self.serve("endless")
        connection = connect(self.url)
        self.addCleanup(connection.close)
        connection.request("POST", "/v1/responses", json.dumps({"model": "endless", "stream": True, **self.slow}))
        response = connection.getresponse()
        self.update("endless", "two")
        until(lambda: any("--drain-timeout" in one["reason"] for one in self.cluster.replicas("endless", "draining")))
        self.cluster.service("scale", "endless", "--drain-timeout", "1s")
        self.assertRaises(http.client.IncompleteRead, response.read)
        [stopped] = until(lambda: self.cluster.replicas("endless", "stopped"))
        self.assertEqual(stopped["reason"], "its requests were cut after 1 s; raise --drain-timeout")


@pytest.mark.thorough
class Machines(unittest.TestCase):
    def serve(self, lab, name, *argv):
        start = ["service", "start", name, "--cpus", "0.1", "--openai", "chat", "--env", f"VERSION={name}"]
        return lab.json("a", *start, *argv, "--", *COMMAND)["service"]["openai_url"]

    def test_a_job_calls_a_service_that_is_younger_than_itself(self):
        lab = Lab.of(self)
        lab.start("a", "--cpus", "2")
        job = lab.json("a", "submit", "--no-bundle", "--", sys.executable, "-c", JOB, lab.shared / "go")["id"]
        until(lambda: "waiting" in lab.run("a", "logs", job))
        self.serve(lab, "late")
        (lab.shared / "go").touch()
        self.assertIn('"content": "late"', lab.run("a", "logs", "--follow", job))

    def test_streams_outlast_scaling_down_and_the_drain_of_their_node(self):
        lab = Lab.of(self)
        lab.start("a")
        lab.start("b")
        lab.meet()
        url, end = self.serve(lab, "chat", "--replicas", "2", "--request-timeout", "10s"), lab.shared / "end"

        def replicas(state):
            return [one for one in lab.json("a", "service", "show", "chat")["replicas"] if one["state"] == state]

        until(lambda: len(replicas("ready")) == 2)
        streams = []
        while not all(one["requests"] for one in replicas("ready")):
            streams.append(tokens(url, model="chat", until=str(end)))
            next(streams[-1])
        lab.run("a", "service", "scale", "chat", "--replicas", "1")
        until(lambda: replicas("draining"))
        lab.run("a", "node", "drain", replicas("ready")[0]["node"])
        until(lambda: len(replicas("draining")) == 2)
        # This is several times the timeout for requests.
        for _ in range(500):
            self.assertEqual({next(stream) for stream in streams}, {"chat"})
        end.touch()
        for stream in streams:
            list(stream)
        until(lambda: not replicas("draining"))

    def test_a_shutdown_says_whether_it_cuts_requests(self):
        lab = Lab.of(self)
        for node in "abcd":
            lab.start(node)
        lab.meet()
        self.serve(lab, "chat", "--node", "d")
        until(lambda: all("chat" in lab.run(node, "service", "list") for node in "bc"))
        urls = [lab.json(node, "service", "show", "chat")["service"]["openai_url"] for node in "abc"]
        list(tokens(urls[2], model="chat"))
        streams = [tokens(url, model="chat", until="never") for url in urls[:2]]
        for stream in streams:
            self.addCleanup(stream.close)
            next(stream)
        for node, cuts in (("c", False), ("b", True), ("d", True)):
            done = lab.call(node, "shutdown")
            self.assertEqual("fnode node drain" in done.stdout + done.stderr, cuts, node)

    def test_a_personal_token_from_another_machine_needs_tls(self):
        lab = Lab.of(self, network=True)
        lab.start("a", config="gateway_tls = false")
        local, key = self.serve(lab, "chat"), lab.run("a", "token", "create", "key").strip()
        curl = ["curl", "-sS", "--noproxy", "*", "-H", f"Authorization: Bearer {key}"]
        remote = local.replace("127.0.0.1", lab.network.address("a"))
        self.assertIn('"chat"', lab.execute([*lab.inside("a"), *curl, f"{local}/models"]).stdout)
        self.assertIn("needs TLS", lab.execute([*lab.inside("b"), *curl, f"{remote}/models"]).stdout)

    def lab_with_small_disk(self):
        lab = Lab.of(self, isolated=False)
        home = lab.home("full")
        home.mkdir()
        mount = ["mount", "-t", "tmpfs", "-o", "size=2g,mode=700", "tmpfs", home]
        if subprocess.run(mount, capture_output=True, check=False).returncode:
            self.skipTest("it needs the right to mount a small disk")
        self.addCleanup(subprocess.run, ["umount", "--lazy", home], check=False)
        lab.start("a", "--cpus", "4")
        lab.start("full")
        lab.meet()
        # These tests are about a node that has used up its reserve.
        reserve = home / "store/reserve"
        until(lambda: reserve.exists() and reserve.stat().st_size, "the reserve is filled")
        # Without a second name, its space would become free whenever the node closes the file.
        os.link(reserve, home / "used")
        (home / "empty").symlink_to("/dev/null")
        (home / "empty").replace(reserve)
        return lab, home

    def test_commands_say_that_the_disk_of_their_node_is_full(self):
        lab, home = self.lab_with_small_disk()
        subprocess.run(["mount", "-o", f"remount,size={shutil.disk_usage(home).used + (1 << 20)}", home], check=True)
        self.assertRaises(OSError, (home / "filler").write_bytes, bytes(16 << 20))
        job = lab.json("a", "submit", "--no-bundle", "--node", "a", "--", "true")["id"]
        warning = r"\Afnode: warning: the disk of this node is full, .*; use another node.*\n"
        self.assertRegex(lab.refused("full", "job", "show", job), warning + r"fnode: there is no job .*\n\Z")
        status = lab.call("full", "--json", "status")
        self.assertRegex(status.stderr, warning + r"\Z")
        self.assertEqual(json.loads(status.stdout)["node"]["name"], "full")
        self.assertEqual(lab.call("a", "status").stderr, "")
        self.assertIn("full tries again later: its disk is full", lab.run("a", "gc"))
        refusal = lab.refused("full", "backup", lab.shared / "backup")
        self.assertRegex(refusal, r"fnode: the disk of \S+ is full.*; free some")

        subprocess.run(["mount", "-o", "remount,size=2g", home], check=True)
        until(lambda: lab.call("full", "job", "show", job).stderr == "")

    def test_a_full_disk_blocks_no_service_and_lets_no_revoked_token_in(self):
        lab, home = self.lab_with_small_disk()
        # The name decides which node controls a service.
        names, key = [f"m{number}" for number in range(6)], lab.run("a", "token", "create", "key").strip()
        for name in names:
            url = self.serve(lab, name, "--node", "a")
        self.serve(lab, "asleep", "--node", "a", "--min", "0", "--idle", "1s")
        until(lambda: "idle" in lab.run("full", "service", "list"))
        on_full = lab.json("full", "service", "show", "m0")["service"]["openai_url"]
        self.assertEqual(call(f"{on_full}/models", headers=bearer(key)).status, 200)

        size = shutil.disk_usage(home).used + (8 << 20)
        subprocess.run(["mount", "-o", f"remount,size={size}", home], check=True)
        lab.run("a", "token", "revoke", "key")
        until(lambda: call(f"{on_full}/models", headers=bearer(key)).status == 503)
        self.assertIn("disk is full", lab.refused("full", "jobs", variables={"FNODE_TOKEN": key}))
        self.assertEqual(list(tokens(on_full, model="m0")), ["m0"])
        self.assertRaisesRegex(ConnectionError, "call another node", list, tokens(on_full, model="asleep"))
        for name in names:
            self.assertEqual(call(f"{url}/responses", {"model": name, "crash": True}).status, 502)
        self.serve(lab, "new")
        self.assertRaisesRegex(ConnectionError, "call another node", list, tokens(on_full, model="new"))
        for path in "/v1/models/new", "/services/new/predict", "/v2/models/new":
            self.assertEqual(call(on_full.replace("/v1", path)).status, 503)
        for name in [*names, "asleep", "new"]:
            self.assertEqual(list(tokens(url, model=name)), [name])

        subprocess.run(["mount", "-o", "remount,size=2g", home], check=True)
        until(lambda: call(f"{on_full}/models", headers=bearer(key)).status == 401)

    def lab_with_gpu(self):
        if not gpu_machine.is_possible():
            self.skipTest("it needs a C compiler and user namespaces")
        lab = Lab.of(self, isolated=False)
        machine = gpu_machine.GpuMachine(lab.base / "machine")
        machine.nvidia("GPU-0", bus=1)
        lab.start("a", "--gpus", "0")
        lab.start("rig", "--gpus", "1", prefix=machine.command())
        lab.meet()
        return lab

    def test_a_model_that_cannot_start_leaves_the_gpu_to_the_others(self):
        lab, shared = self.lab_with_gpu(), ["--gpus", "1", "--min", "0"]
        lab.run("a", "project", "quota", "small", "--cpus", "1")
        job = lab.json(
            "a", "submit", "--no-bundle", "--project", "small", "--node", "a", "--", "sh", "-c", "echo on; sleep 900"
        )
        until(lambda: "on" in lab.run("a", "logs", job["id"]))
        lab.call("a", "service", "start", "broken", *shared, "--", "false")
        until(lambda: "failing" in lab.run("a", "service", "list"))
        self.serve(lab, "blocked", *shared, "--project", "small", "--no-wait")
        until(lambda: "quota of project small" in lab.run("a", "service", "show", "blocked"))
        url = self.serve(lab, "good", *shared)
        # Each of these requests waits longer than an idle model would keep its GPU.
        for _ in range(3):
            self.assertEqual(call(f"{url}/responses", {"model": "broken"}).status, 503)
        self.assertEqual([one["state"] for one in lab.json("a", "service", "show", "good")["replicas"]], ["ready"])
        lab.run("a", "stop", job["id"])
        self.assertEqual(list(tokens(url, model="blocked")), ["blocked"])

    def test_three_busy_models_take_turns_on_one_gpu(self):
        lab, names = self.lab_with_gpu(), ["x", "y", "z"]
        for name in names:
            url = self.serve(lab, name, "--gpus", "1", "--min", "0")
        self.assertEqual([model["id"] for model in call(f"{url}/models").body["data"]], names)
        served, done = set(), threading.Event()

        def ask(name):
            try:
                while not done.wait(0.2) and len(served) < len(names):
                    self.assertEqual(list(tokens(url, model=name)), [name])
                    served.add(name)
            finally:
                done.set()

        with concurrent.futures.ThreadPoolExecutor(len(names)) as pool:
            list(pool.map(ask, names))
