"""Random actions on a service and a schedule, beside a small model of each. The effect must equal the preview."""

import json
import random
import re
import unittest
import urllib.error
import urllib.request

from testing.lab import Lab

SHARE = re.compile(r"revision (\d+) .* goes from (\d+) % to (\d+) %")


class Previews(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.lab = Lab.of(cls)
        cls.lab.start("a")
        # No replica starts, so none is rejected.
        cls.lab.run("a", "pause")

    def call(self, method, route, body=None, **headers):
        """None if the node refuses it."""
        api = self.lab.api("a")
        headers.update({"authorization": f"Bearer {api['token']}", "content-type": "application/json"})
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{api['addr']}/api/fnode/v1{route}", data, headers, method=method)
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            self.assertEqual(error.code, 409, error.read())
            return None

    def preview_and_change(self, look, *request):
        before = look()
        preview = self.call(*request, **{"fnode-preview": "1"})
        self.assertEqual(look(), before)
        self.assertEqual(self.call(*request) is None, preview is None)
        return preview and preview["effects"]

    def test_the_shares_of_a_service(self):
        for seed in range(4):
            choices, route = random.Random(seed), f"/services/s{seed}"
            self.call("POST", "/services", {"name": f"s{seed}", "revision": {"job": {"command": ["serve", "1"]}}})
            shares, count = {1: 100}, 1

            def look(route=route):
                return {it["number"]: it["percent"] for it in self.call("GET", route)["revisions"] if it["percent"]}

            for _ in range(15):
                action, percent = choices.choice(["add", "share", "back"]), choices.choice([10, 70, 100])
                one, other = choices.randint(1, count), choices.randint(1, count)
                if action == "add":
                    count, main = count + 1, max(shares, key=lambda it, shares=shares: (shares[it], it))
                    expected, request = {main: 100 - percent, count: percent}, {"canary_percent": percent}
                    request = "POST", f"{route}/revisions", request
                elif action == "share" and one != other:
                    expected = {one: percent, other: 100 - percent}
                    request = "PATCH", route, {"traffic": [{"revision": k, "percent": v} for k, v in expected.items()]}
                else:
                    expected, request = {one: 100}, ("POST", f"{route}/rollback", {"revision": one})
                expected = {number: share for number, share in expected.items() if share}
                effects = self.preview_and_change(look, *request)
                said = {int(n): (int(old), int(new)) for n, old, new in SHARE.findall("\n".join(effects))}
                pairs = {it: (shares.get(it, 0), expected.get(it, 0)) for it in {*shares, *expected}}
                self.assertEqual((look(), said), (expected, {k: v for k, v in pairs.items() if v[0] != v[1]}), seed)
                shares = expected

    def test_a_rollback_leaves_the_newest_revision_and_never_returns_to_it(self):
        self.call("POST", "/services", {"name": "back", "revision": {"job": {"command": ["serve"]}}})
        self.call("POST", "/services/back/revisions", {"canary_percent": 50})
        shares = [{"revision": 1, "percent": 90}, {"revision": 2, "percent": 10}]
        self.call("PATCH", "/services/back", {"traffic": shares})
        answers = [self.call("POST", "/services/back/rollback", {}) for _ in range(2)]
        self.assertEqual([it["percent"] for it in answers[0]["revisions"]], [0, 100])
        self.assertIsNone(answers[1])

    def test_the_job_and_the_times_of_a_schedule(self):
        choices, model = random.Random(0), {"command": ["a"], "retries": 0, "gpus": 0, "paused": False}
        job = {"project": "p", "command": ["a"]}
        self.call("POST", "/schedules", {"name": "t", "settings": {"pattern": "0 0 1 1 *", "job": job}})
        values = {"command": [["a"], ["b"], ["c"]], "retries": [0, 1, 2], "gpus": [0, 1], "paused": [False, True]}

        def look():
            schedule = self.call("GET", "/schedules/t")
            return {name: schedule["job"].get(name, 0) for name in model} | {"paused": schedule["state"] == "paused"}

        for _ in range(30):
            name = choices.choice(list(values))
            old, new = model[name], choices.choice(values[name])
            request = {name: new} if name == "paused" else {"job_changes": {name: new}}
            effects = self.preview_and_change(look, "PATCH", "/schedules/t", request)
            model[name] = new
            if old == new:
                expected = []
            elif name == "paused":
                expected = ["it starts no further run" if new else "its next run is at "]
            elif name == "command":
                expected = [f"later runs execute {new[0]}"]
            else:
                expected = [f"later runs {verb} --{name}={it}" for verb, it in (("lose", old), ("get", new)) if it]
            self.assertEqual((look(), len(effects)), (model, len(expected)), effects)
            self.assertTrue(all(map(str.startswith, effects, expected)), effects)
