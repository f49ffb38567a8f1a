"""Requests through a node that does not host the service: protocols, access, limits and updates."""

import collections
import concurrent.futures
import http.client
import json
import os
import socket
import sys
import urllib.parse

import pytest

from node.tests.gateway.support import HERE, Load, RemoteCase, call, connect, until

SERVER = [sys.executable, "-c", (HERE / "server.py").read_text()]


def versions(replies):
    return collections.Counter(reply.body["version"] for reply in replies if reply.status == 200)


@pytest.mark.thorough
class Requests(RemoteCase):
    @pytest.mark.gate
    def test_headers_events_and_websockets_of_a_command(self):
        url = self.start("echo", command=SERVER)
        address = urllib.parse.urlsplit(url)
        secrets = {"Authorization": "Bearer secret", "Cookie": "fnode-1a=secret; theme=dark"}
        seen = call(f"{url}/a%2Fb?c=1", headers={**secrets, "Origin": f"http://{address.netloc}"}).body
        self.assertEqual(seen["path"], "/a%2Fb?c=1")
        self.assertNotIn("secret", str(seen))
        headers = seen["headers"]
        self.assertEqual(headers["origin"], f"http://{headers['host']}")
        forwarded = [headers[name] for name in ("cookie", "x-forwarded-host", "x-forwarded-prefix")]
        self.assertEqual(forwarded, ["theme=dark", address.netloc, "/services/echo"])
        self.assertEqual(call(f"{url}/.fnode/drain", {}).status, 404)

        connection = connect(url)
        self.addCleanup(connection.close)
        connection.request("GET", "/services/echo/events")
        events = connection.getresponse()
        self.assertEqual(events.readline(), b"data: first\n")
        call(f"{url}/release")
        self.assertEqual(events.read(), b"\ndata: second\n\n")

        with socket.create_connection((address.hostname, address.port), 30) as raw, raw.makefile("rb") as stream:
            upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: a\r\nSec-WebSocket-Version: 13"
            raw.sendall(f"GET /services/echo/socket HTTP/1.1\r\nHost: localhost\r\n{upgrade}\r\n\r\n".encode())
            self.assertIn(b" 101 ", stream.readline())
            self.assertEqual(http.client.parse_headers(stream)["Sec-WebSocket-Accept"], "key")
            self.assertEqual(stream.read(5), b"hello")
            for data in (b"x", os.urandom(50_000)):
                raw.sendall(data)
                self.assertEqual(stream.read(len(data)), data)
        in_progress = 'fnode_service_in_progress{service="echo",version="1"}'
        until(lambda: self.cluster.metrics("gate")[in_progress] == 0, "the WebSocket is closed")

    @pytest.mark.gate
    def test_addresses_access_and_metrics(self):
        url = self.start("open", "--public", "--project", "lab")
        root, token = url.split("/services")[0], {"Authorization": f"Bearer {self.started['token']}"}
        for path in ("/services/open", "/projects/lab/predict", "/projects/lab/open/predict"):
            self.assertEqual(call(root + path, {}).body["version"], "one", path)
        self.assertEqual(call(f"{root}/v2/models/open/ready").status, 200)
        proxied = {"X-Forwarded-For": "192.0.2.1"}
        self.assertEqual(call(url, {}, headers=proxied).status, 401, "a proxy under the account of the node")
        self.assertEqual(call(url, {}, headers={**proxied, **token}).status, 200)
        self.assertEqual(call(f"{root}/v2/repository/index", {}).body[0]["name"], "open")
        for path in ("/services/other/predict", "/projects/other/open/predict", "/metrics"):
            self.assertEqual(call(root + path).status, 404, path)
        self.assertEqual(call(url, {"data": "x" * (9 << 20)}).body["size"], 9 << 20, "a body that is not kept")

        site = {"Origin": "https://example.org"}
        for headers in (site, {"Host": "example.org"}, {**site, "Authorization": "Bearer wrong"}):
            self.assertEqual(call(url, {}, headers).status, 403)
        reply = call(url, {}, {**site, **token, "Host": "example.org"})
        self.assertEqual((reply.status, reply.headers.get_all("Access-Control-Allow-Origin")), (200, ["*"]))
        connection = connect(url)
        self.addCleanup(connection.close)
        connection.request("OPTIONS", "/services/open", headers={**site, "Access-Control-Request-Method": "POST"})
        self.assertEqual(connection.getresponse().status, 204)
        if os.geteuid() == 0:
            os.seteuid(65534)
            try:
                statuses = [call(url, {}).status, call(f"{root}/services/other").status, call(url, {}, token).status]
            finally:
                os.seteuid(0)
            self.assertEqual(statuses, [401, 401, 200], "an account that may not use the node")

        gate, host = self.cluster.metrics("gate"), self.cluster.metrics("host")
        labels = 'service="open",version="1"'
        self.assertGreaterEqual(gate[f'fnode_service_requests_total{{{labels},code="200"}}'], 6)
        self.assertEqual((host[f"fnode_service_queue{{{labels}}}"], gate['fnode_members{state="alive"}']), (0, 2))
        api = json.loads((self.cluster.lab.home("gate") / "api.json").read_text())
        self.assertEqual(call(f"http://{api['addr']}/metrics").status, 401)

    def test_full_slow_and_stopped_are_told_apart(self):
        url = self.start("small", "--max-requests", "1", "--request-timeout", "2s")
        mark = self.cluster.lab.shared / "busy"
        with concurrent.futures.ThreadPoolExecutor() as pool:
            slow = pool.submit(call, url, {"seconds": 60, "mark": str(mark)})
            until(mark.with_name("busy-one").exists, "the slow request runs")
            full = call(url, {})
        self.cluster.service("stop", "small")
        replies = [full, slow.result(), call(url, {})]
        self.assertEqual([(reply.status, "error" in reply.body) for reply in replies], [(429, 1), (504, 1), (503, 1)])
        self.assertIn("Retry-After", full.headers)

    def test_an_idle_service_stops_and_a_request_wakes_it(self):
        url = self.start("lazy", "--min", "0", "--idle", "1s")
        before = call(url, {}).body["pid"]
        until(lambda: not self.cluster.replicas("lazy", "ready", "draining"), "no replica is left")
        with concurrent.futures.ThreadPoolExecutor() as pool:
            replies = list(pool.map(lambda _: call(url, {}), range(4)))
        self.assertEqual([reply.status for reply in replies], [200] * 4)
        self.assertNotEqual(replies[0].body["pid"], before)

    def test_a_planned_update_loses_no_request(self):
        # The gateway must not repeat these requests, so repetitions cannot hide a loss.
        with Load(self.start("rolling") + "/effect") as load:
            self.update("rolling", "two")
            until(lambda: self.cluster.replicas("rolling", "stopped"), "the old replica has ended")
            self.assertEqual(set(versions(load.more(10))), {"two"})
        self.assertEqual(load.failures(), [])

    @pytest.mark.gate
    def test_shadow_canary_and_sessions(self):
        url = self.start("split")
        self.update("split", "two", "--shadow")
        mark = self.cluster.lab.shared / "copy"

        def is_copied():
            self.assertEqual(call(url, {"mark": str(mark)}).body["version"], "one")
            return mark.with_name("copy-two").exists()

        until(is_copied, "the shadow gets a copy")
        self.assertEqual(call(url, {}, {"fnode-revision": "2"}).body["version"], "two")
        self.assertEqual(call(url, {}, {"fnode-revision": "9"}).status, 404)

        self.cluster.service("promote", "split", "--percent", "25")
        other = self.cluster.url("split", "host")
        for gateway in (url, other):
            until(lambda: "two" in versions(call(gateway, {}) for _ in range(10)), "the canary gets requests")
        sessions = [{"fnode-session": f"user-{number}"} for number in range(120)]
        replies = [call(url, {}, session) for session in sessions]
        self.assertIn(versions(replies)["two"], range(18, 43))
        again = [call(other, {}, session).body["version"] for session in sessions[:30]]
        self.assertEqual(again, [reply.body["version"] for reply in replies[:30]])
        first = call(url, {})
        cookie = {"Cookie": first.headers["Set-Cookie"].split(";")[0]}
        self.assertEqual(versions(call(url, {}, cookie) for _ in range(20)), {first.body["version"]: 20})

    def test_a_revision_with_errors_is_rolled_back(self):
        with Load(self.start("guarded")) as load:
            self.update("guarded", "broken", "--canary", "50", "--no-wait")
            until(lambda: self.cluster.show("guarded")["revisions"][0]["rejected"], "the canary is rejected")
            until(lambda: all(reply.status == 200 for reply in load.more(30)), "the errors end")
        failed = {(reply.status, reply.headers["fnode-revision"]) for reply in load.replies if reply.status != 200}
        self.assertEqual(failed, {(500, "2")})
