"""Workspaces on real nodes: saves, idleness, the loss of a node, and access. JupyterLab is tested in node/web."""

import contextlib
import glob
import http.client
import json
import os
import shutil
import signal
import subprocess
import time
import urllib.parse

import pytest

from node.tests.sdk import cases
from node.sdk.tests import support
from testing.lab import until
from testing.stored_blobs import stored_blobs

# A tool that runs the body of a request in a shell, and shows the headers that it gets.
SHELL = """
import http.server, os, subprocess

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.answer(str(self.headers).encode())

    def do_POST(self):
        script = self.rfile.read(int(self.headers["Content-Length"]))
        self.answer(subprocess.run(script, shell=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT).stdout)

    def answer(self, body):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body)

http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"""


class Browser:
    """Follows a link, and keeps its cookie."""

    def __init__(self, link):
        self.link, self.cookie = urllib.parse.urlsplit(link), ""
        self.status, headers, _ = self.request(self.link.path)
        self.cookie = headers.get("Set-Cookie", "").partition(";")[0]

    def request(self, path, body=None, **headers):
        connection = http.client.HTTPConnection("127.0.0.1", self.link.port, timeout=support.TIMEOUT_S)
        with contextlib.closing(connection):
            headers = {"Host": self.link.netloc, "Cookie": self.cookie, **headers}
            connection.request("GET" if body is None else "POST", path, body, headers)
            response = connection.getresponse()
            return response.status, response.headers, response.read().decode()

    def run(self, script):
        status, _, text = self.request("/shell/", script)
        assert status == 200, text
        return text.strip()

    def state(self):
        return json.loads(self.request("/_/state")[2])


@pytest.mark.thorough
class Workspaces(cases.Nodes):
    def setUp(self):
        super().setUp()
        self.write("demo/shell.py", SHELL)
        self.join("alpha")

    def join(self, name):
        self.lab.start(name, "--cpus", "4")

    def workspace(self, verb, *arguments, node="alpha", name="notes"):
        return self.lab.json(node, "workspace", verb, name, *arguments)

    def start(self, *arguments, name="notes"):
        started = self.workspace("start", "demo", "--tool", "shell=exec python shell.py", *arguments, name=name)
        return Browser(started["url"])

    def reaches(self, is_wanted, name="notes"):
        return until(lambda: is_wanted(shown := self.workspace("show", name=name)) and shown, every=0.25)

    def refusal(self, *arguments, **variables):
        return self.lab.refused("alpha", "workspace", *arguments, variables=variables)

    @pytest.mark.gate
    def test_files_and_datasets_move_with_it_and_earlier_saves_can_be_restored(self):
        self.join("beta")
        self.lab.json("alpha", "dataset", "add", "numbers", self.write("numbers.txt", "1 2"), "--project", "demo")
        browser = self.start("--node", "alpha")
        browser.run("echo first > a.txt; mkdir .git; echo main > .git/HEAD; ln -s /usr/share shared")
        browser.run("ln -s $PWD/a.txt own")
        first = self.workspace("save")["last_save"]
        self.assertEqual(first["copies"], 2)
        self.assertEqual(self.workspace("save")["last_save"], first, "nothing has changed")
        browser.run("echo second > a.txt; echo twin > A.TXT")

        moved = self.workspace("move")
        self.assertEqual(moved["node"]["name"], "beta")
        self.assertRegex(moved["warnings"][0], "not saved: A.TXT .* only on alpha")
        self.assertEqual(browser.run("cat own; echo later > b.txt"), "second")
        found = browser.run("cat a.txt .git/HEAD datasets/numbers/*; echo; readlink shared; echo $FNODE_NODE")
        self.assertEqual(found.split("\n"), ["second", "main", "1 2", "/usr/share", "beta"])
        script = "import foundations; print(foundations.datasets.get('numbers').read_text())"
        self.assertIn("1 2", browser.run('python -c "{}"'.format(script)))
        self.assertIn("stop it first", self.refusal("start", "notes", "--from", first["id"]))
        self.check_that_new_work_stays_in_the_project(browser)
        (warning,) = self.workspace("move")["warnings"]
        self.assertIn("not saved: A.TXT", warning)
        self.assertEqual(browser.run("cat A.TXT a.txt b.txt; rm A.TXT").split(), ["twin", "second", "later"])
        self.assertEqual(self.workspace("save")["warnings"], [])

        self.assertEqual(self.workspace("stop")["state"], "stopped")
        self.assertEqual(glob.glob(f"{self.lab.base}/nodes/*/data/jobs/checkpoints/notes.*"), [])
        self.workspace("get", "--to", "last")
        self.assertEqual(self.read("last", "a.txt"), "second\n")
        self.workspace("start", "--from", first["id"])
        self.assertEqual(browser.run("cat a.txt"), "first")
        self.assertEqual([it["name"] for it in self.lab.json("alpha", "dataset", "list")["assets"]], ["numbers"])
        self.assertEqual(self.lab.json("alpha", "service", "list")["services"], [])

        self.check_that_dropped_saves_are_freed(browser)
        self.assertIn("--yes", self.refusal("remove", "notes"))
        self.workspace("remove", "--yes")
        self.assertEqual(self.lab.json("alpha", "workspace", "list")["workspaces"], [])
        self.assertEqual(browser.request("/")[0], 401)

    def check_that_dropped_saves_are_freed(self, browser):
        def stored(node):
            found = set()
            try:
                for blob in stored_blobs(self.lab.home(node)).values():
                    if blob.size < 20:
                        found.add(blob.path.read_bytes()[blob.offset :][: blob.size])
            except FileNotFoundError:
                return stored(node)
            return found

        self.lab.json("alpha", "dataset", "add", "shared", self.write("shared.txt", "state 1"), "--project", "demo")
        for number in range(14):
            browser.run("printf 'state {}' > state".format(number))
            self.workspace("save")
        kept = {b"first\n", b"state 1", *(b"state %d" % number for number in range(4, 14))}
        dropped = {b"state 0", b"state 2", b"state 3"}
        self.assertLessEqual(kept | dropped, stored("alpha") & stored("beta"))
        for path in glob.glob(f"{self.lab.base}/nodes/*/data/blobs/blobs/*/*"):
            os.utime(path, ns=(os.stat(path).st_mtime_ns - 3600 * 10**9,) * 2)
        self.workspace("start", "--idle", "2h")
        # One of them stays if it is the last save of an hour.
        self.reaches(lambda _: all(len(stored(node) & dropped) <= 1 for node in ("alpha", "beta")))
        self.assertLessEqual(kept, stored("alpha") & stored("beta"))

    def check_that_new_work_stays_in_the_project(self, browser):
        """The directory has the node's link to a dataset, which must not prevent a submission."""
        self.assertIn("held by", browser.run("fnode submit -- true"))
        script = """set -e; rm shared; mkdir sub; echo 'print(1)' > sub/m.py
            echo 'steps: {a: {command: "true"}}' > p.yaml
            fnode submit --wait --dataset numbers -- test -d datasets/numbers
            fnode pipeline run p.yaml --wait
            cd sub
            fnode schedule add @yearly -- true
            fnode service start inner --no-wait -- sleep 600
            python -c 'import foundations; foundations.submit(command="m.py")'
            echo all done"""
        self.assertRegex(browser.run(script), "all done$")
        self.assertEqual([it["name"] for it in self.lab.json("beta", "project", "list")["projects"]], ["demo"])
        counts = self.lab.json("beta", "project", "show", "demo")["counts"]
        self.assertEqual([counts[kind] for kind in ("pipelines", "schedules", "services")], [1, 1, 1])
        self.lab.json("alpha", "service", "remove", "inner")

    def test_it_stops_after_a_warning_although_a_tab_is_open_and_work_or_input_keeps_it(self):
        browser = self.start("--idle", "never")
        # A program without a parent, as after `nohup` in a terminal that was closed.
        browser.run("(sh -c 'echo $$ > $TMPDIR/pid; while :; do :; done' > /dev/null 2>&1 &)")
        self.workspace("start", "--idle", "4s")
        time.sleep(2.5)
        self.assertIsNone(self.workspace("show")["stops_unix_ms"], "it works")
        browser.run("kill $(cat $TMPDIR/pid); echo unsaved > a.txt")
        self.workspace("keep", "1h")
        self.assertIsNotNone(self.workspace("show")["keep_until_unix_ms"])
        # The warning lasts for half of the idle time.
        self.workspace("start", "--idle", "8s")
        self.workspace("keep", "never")

        warned = self.reaches(lambda it: it["warnings"])
        self.assertIn("it is idle and stops in", warned["warnings"][0])
        browser.request("/_/input", "")
        self.reaches(lambda it: it["stops_unix_ms"] != warned["stops_unix_ms"] and it["state"] == "running")

        seen = []
        self.reaches(lambda it: seen.append(browser.request("/_/state")[2]) or it["state"] == "stopped")
        self.assertTrue(any('"stops_in_ms": ' in text and '"stops_in_ms": null' not in text for text in seen), seen)
        self.assertIn("it was idle for 8 s", self.workspace("show")["reason"])
        status, _, text = browser.request("/")
        self.assertEqual((status, "it was idle for 8 s" in text), (503, True))
        self.workspace("start", "--idle", "never")
        self.assertEqual(browser.run("cat a.txt"), "unsaved")

    def test_it_starts_elsewhere_when_its_node_is_lost_whose_files_become_a_second_version(self):
        self.join("beta")
        # Only a majority gives up a workspace.
        self.join("gamma")
        self.lab.run("gamma", "pause")
        self.lab.meet()
        browser = self.start("--node", "beta", "--save-every", "1s")
        before = self.workspace("save")["last_save"]["id"]
        old = browser.run("echo saved > a.txt; pwd")
        self.reaches(lambda it: it["last_save"]["id"] != before)
        daemon = self.lab.api("beta")["pid"]
        os.kill(daemon, signal.SIGSTOP)
        self.write(os.path.join(old, "b.txt"), "not saved")

        self.reaches(lambda it: (it["state"], it["node"]["name"]) == ("running", "alpha"))
        self.assertEqual(browser.run("cat *.txt; echo new > a.txt"), "saved")
        os.kill(daemon, signal.SIGCONT)
        shown = self.reaches(lambda it: it["warnings"] and not os.path.exists(old))
        self.assertIn("beta had later changes", shown["warnings"][0])
        (second,) = [save["id"] for save in shown["saves"] if save["is_second_version"]]
        self.workspace("get", "--from", second, "--to", "second")
        self.assertEqual(self.read("second", "b.txt"), "not saved")
        self.assertEqual(browser.run("cat *.txt; echo $FNODE_NODE"), "new\nalpha")

    def test_two_workspaces_that_got_the_same_name_keep_their_files_and_get_second_copies(self):
        self.join("beta")
        self.lab.stop("beta")
        self.start().run("echo alpha > a.txt")
        self.assertEqual(self.workspace("save")["last_save"]["copies"], 1)
        self.lab.stop("alpha")
        self.lab.restart("beta")
        self.workspace("start", "demo", node="beta")
        self.lab.restart("alpha", ticket=self.lab.ticket("beta"))

        (warning,) = self.reaches(lambda it: it["warnings"])["warnings"]
        name = warning.rpartition("is now called ")[2]
        shown = self.reaches(lambda it: it["last_save"]["copies"] == 2 and it["state"] == "running", name=name)
        self.assertIn("it was created as notes", shown["warnings"][0])
        self.assertEqual(Browser(self.workspace("open", name=name)["url"]).run("echo on >> a.txt"), "")
        self.lab.json("alpha", "gc", "--older-than", "1s", "--yes")
        self.workspace("stop", name=name)
        started = self.workspace("start", name=name)
        self.assertEqual((Browser(started["url"]).run("cat a.txt"), started["warnings"]), ("alpha\non", []))
        self.workspace("remove", "--yes", name=name)
        self.assertEqual([it["name"] for it in self.lab.json("alpha", "workspace", "list")["workspaces"]], ["notes"])

    def test_nothing_is_lost_by_a_restart_of_the_daemon_or_of_all_processes(self):
        browser = self.start("--save-every", "1h")
        # A save cannot have the second name.
        process = browser.run(r"echo unsaved > a.txt; echo odd > 'b\c.txt'; echo $PPID")
        self.lab.stop("alpha")
        self.lab.restart("alpha")
        cookie, browser = browser.cookie, Browser(self.workspace("open")["url"])
        browser.cookie = cookie
        self.assertEqual(browser.run("echo $PPID"), process)

        self.lab.end_processes("alpha")
        self.lab.restart("alpha")
        browser = Browser(self.workspace("start")["url"])
        self.reaches(lambda it: browser.request("/shell/")[0] == 200)
        self.assertEqual(browser.run("cat *.txt"), "unsaved\nodd")
        self.assertIn(r"not saved: b\c.txt", self.workspace("save")["warnings"][0])

    def test_it_returns_to_its_restarted_machine_although_another_one_is_free(self):
        self.join("beta")
        browser = self.start("--node", "beta", "--save-every", "1h")
        browser.run("echo unsaved > a.txt")
        self.lab.end_processes("beta")
        self.lab.restart("beta")
        self.reaches(lambda it: browser.request("/shell/")[0] == 200)
        self.assertEqual(browser.run("cat a.txt; echo $FNODE_NODE"), "unsaved\nbeta")

        saved = self.workspace("save")["last_save"]
        self.assertEqual(self.workspace("move")["last_save"]["node"], saved["node"])

    @pytest.mark.skipif(not shutil.which("tensorboard"), reason="TensorBoard is not installed")
    def test_tensorboard_opens_no_port_that_other_accounts_could_reach(self):
        browser = self.start()
        until(lambda: browser.request("/tensorboard/data/runs")[::2] == (200, "[]"), "TensorBoard answers")
        sockets = browser.run("ls -l /proc/$(grep -l 'serve_log[s]' /proc/*/cmdline | cut -d / -f 3)/fd")
        listening = browser.run("""awk '$4 == "0A" { print $10 }' /proc/net/tcp /proc/net/tcp6""").split()
        self.assertIn("socket:", sockets)
        self.assertEqual([inode for inode in listening if f"socket:[{inode}]" in sockets], [])

    def test_it_starts_with_the_repository_of_its_directory(self):
        self.write("demo/.gitignore", "logs\n*.pack\n")
        git = "git -c user.name=Ada -c user.email=ada@example.org"
        script = f"git init -q && git add . && {git} commit -qm first && git gc -q"
        subprocess.run(script, shell=True, check=True, cwd=self.path("demo"))
        self.assertEqual(self.start().run("git log --format=%s; git status --short"), "first")

    def test_only_the_browser_of_its_user_gets_in_and_the_tool_sees_no_secret(self):
        browser, other = self.start(), self.start(name="other")
        self.assertEqual(browser.status, 303)
        self.assertEqual(Browser(browser.link.geturl()).status, 401, "the link works once")
        token = "Bearer " + self.lab.api("alpha")["token"]
        for headers in ({"Cookie": ""}, {"Cookie": other.cookie}, {"Cookie": "", "Authorization": token}):
            self.assertEqual(browser.request("/shell/", **headers)[0], 401, headers)
        for headers in ({"Origin": "http://" + other.link.netloc}, {"Sec-Fetch-Site": "same-site"}):
            self.assertEqual(browser.request("/shell/", "touch x", **headers)[0], 403, headers)
        code = urllib.parse.urlsplit(self.workspace("open", name="other")["url"]).path
        self.assertEqual(browser.request(code)[0], 401, "the link belongs to another workspace")
        self.assertEqual(browser.request("/api/fnode/v1/status")[0], 404, "the API is not at this origin")

        seen = browser.request("/shell/", Cookie=browser.cookie + "; theme=dark", Authorization=token)[2].lower()
        self.assertIn("cookie: theme=dark\n", seen)
        self.assertNotIn("fnode-workspace", seen)
        self.assertNotIn("bearer", seen)
        self.assertIn("can open workspace notes", self.refusal("open", "notes", FNODE_USER="eve"))
        self.assertIn("not from a job", other.run("fnode workspace open notes"))
        self.assertIn("cannot name a workspace", self.refusal("start", "a.b"))
        self.lab.run("alpha", "page", "--end-all")
        self.assertEqual(browser.request("/shell/")[0], 401)
