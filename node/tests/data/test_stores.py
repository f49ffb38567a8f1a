"""Backups and restores outlast a busy store and broken connections. They use a proxy, as do webhooks and downloads."""

import base64

import pytest
from node.tests.data.bucket import Bucket, error
from node.tests.data.labs import DataCase

PLACE = "s3://lab/fnode"
BUSY = 503, error("SlowDown", "Please reduce your request rate.")


class Stores(DataCase):
    def setUp(self):
        self.start()
        self.bucket = self.server()
        kept = {name: value for name, value in self.lab.environment.items() if not name.startswith("AWS_")}
        self.lab.environment = {name: value for name, value in kept.items() if not name.lower().endswith("_proxy")}
        self.lab.environment.update(AWS_ACCESS_KEY_ID="made-up", AWS_SECRET_ACCESS_KEY="made-up", AWS_ALLOW_HTTP="true")
        self.lab.environment.update(AWS_EC2_METADATA_DISABLED="true", AWS_ENDPOINT_URL=self.bucket.url)

    def server(self):
        server = Bucket()
        self.addCleanup(server.close)
        return server

    def start_with_rows(self, count):
        self.lab.start("a")
        self.rows = "".join(f"{row:09}\n" for row in range(count))
        self.add("dataset", "rows", self.rows)

    def get_rows(self, to, *options):
        self.ok("restore", PLACE, "--dataset", "rows", "--to", to, *options)
        self.assertTrue((self.project / to / "rows.txt").read_text() == self.rows)

    @pytest.mark.thorough
    def test_every_kind_of_request_outlasts_a_busy_store(self):
        self.start_with_rows(900_000)
        self.bucket.fault = lambda request: ["drop", BUSY, BUSY, None][min(request.earlier, 3)]
        done = self.fnode("backup", PLACE)
        self.assertEqual(done.returncode, 0, done)
        self.assertRegex(done.stderr, "503 Service Unavailable: SlowDown: .*; trying again for up to 10m")
        self.assertEqual(len(self.lab.json("a", "backup", PLACE, "--keep", "1")["removed"]), 1)
        self.get_rows("got")

    def test_a_download_goes_on_while_it_makes_progress(self):
        self.start_with_rows(100_000)
        self.ok("backup", PLACE)
        self.bucket.fault = lambda _request: 30_000
        self.get_rows("in-pieces", "--retry-for", "1s")
        self.bucket.requests.clear()
        self.bucket.has_ranges, self.bucket.fault = False, lambda request: 100_000 * (request.earlier + 1)
        self.get_rows("without-ranges")

    def test_the_next_restore_continues_inside_of_a_file(self):
        self.start_with_rows(100_000)
        self.ok("backup", PLACE)
        for node, is_damaged in (("new", False), ("other", True)):
            self.bucket.fault = lambda request: BUSY if request.headers["Range"] else 600_000
            with self.assertRaisesRegex(Exception, "SlowDown.*try again later"):
                self.lab.run(node, "restore", PLACE, "--retry-for", "1s")
            if is_damaged:
                self.flip(self.lab.home(node), 600_000)
            self.bucket.fault, self.bucket.requests = lambda _request: None, []
            self.lab.run(node, "restore", PLACE)
            self.assertIn("bytes=600000-", [request.headers["Range"] for request in self.bucket.requests])

    def test_an_error_has_the_status_the_reason_and_a_remedy(self):
        self.start_with_rows(10)
        for fault, expected in (
            ((403, error("RequestTimeTooSkewed")), "403 Forbidden: RequestTimeTooSkewed; "),
            (
                (400, error("InvalidRequest", "Object Lock needs a checksum")),
                "reported: 400 .*Lock.*; set AWS_CHECKSUM_ALG",
            ),
        ):
            self.bucket.fault = (
                lambda it, fault=fault: None if it.command != "PUT" or it.headers["x-amz-checksum-sha256"] else fault
            )
            self.assertRegex(self.refused("backup", PLACE), expected)
        settings = self.lab.home("a") / "storage.env"
        settings.touch(0o600)
        settings.write_text("AWS_CHECKSUM_ALGORITHM=sha256\n")
        self.ok("backup", PLACE)

    def test_a_proxy_is_used_except_for_loopback_and_no_proxy(self):
        proxy, environment = self.server(), self.lab.environment
        # This address leads to the same server, but is not one of loopback.
        outside = self.bucket.url.replace("127.0.0.1", "0.0.0.0")
        environment.update(HTTP_PROXY=proxy.url.replace("//", "//ada:made-up@"), AWS_ENDPOINT_URL=outside)
        self.start_with_rows(10)
        self.ok("backup", PLACE)
        self.get_rows("got")
        proxy.files["iris.csv"] = b"1,2"
        self.ok("dataset", "add", "iris", f"{outside}/lab/iris.csv")
        for name, url in (("far", outside), ("near", self.bucket.url)):
            self.ok("webhook", "add", name, f"{url}/{name}")
            self.ok("webhook", "test", name)
        self.assertEqual(
            [(it.path, it.headers["Proxy-Authorization"]) for it in self.bucket.requests], [("/near", None)]
        )
        login = f"Basic {base64.b64encode(b'ada:made-up').decode()}"
        self.assertEqual({request.headers["Proxy-Authorization"] for request in proxy.requests}, {login})

        proxy.fault, secure = lambda _request: (407, b""), outside.replace("http:", "https:")
        for variables, expected in (
            ({"NO_PROXY": "other, 0.0.0.0"}, "has no complete backup"),
            ({"NO_PROXY": outside.partition("//")[2]}, "has no complete backup"),
            ({"no_proxy": "*"}, "has no complete backup"),
            ({"AWS_ENDPOINT_URL": self.bucket.url}, "has no complete backup"),
            ({"AWS_ENDPOINT_URL": secure, "https_proxy": proxy.url}, "the proxy wants a login"),
            ({"AWS_ENDPOINT_URL": secure, "AWS_PROXY_URL": proxy.url}, "the proxy wants a login"),
            ({"HTTP_PROXY": "http://ada:made-up@[wrong"}, "HTTP_PROXY is not the address of a proxy"),
        ):
            self.lab.environment = {**environment, **variables}
            line = self.refused("restore", PLACE, "--list")
            self.assertIn(expected, line)
            self.assertNotIn("made-up", line)
