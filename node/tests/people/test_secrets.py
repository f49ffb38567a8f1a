"""A secret belongs to a user or to a project, works on every node, and is in no log."""

import sys
import unittest

from testing.lab import Lab, files_with, until

# Capitals get past the mask.
SHOW = "--no-bundle", "--cpus=0.1", "--follow", "--secret=KEY"
SCRIPT = "--", "sh", "-c", "printenv KEY | tr a-z A-Z"


class Secrets(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.lab = Lab.of(cls)
        cls.lab.start("a", "--cpus", "2")
        cls.lab.start("b", "--cpus", "2")
        cls.lab.meet()

    def user(self, name, *options):
        self.lab.call("a", "user", "add", name)
        token = self.lab.json("a", "token", "create", "own", "--user", name, *options)["token"]
        return {"variables": {"FNODE_TOKEN": token}}

    def value(self, user, project="p", at="a", on="b"):
        return self.lab.run(at, "submit", *SHOW, "--project", project, "--node", on, *SCRIPT, **user).strip()

    def test_a_job_gets_the_value_of_its_user_or_else_of_its_project(self):
        lab, ada, bob, eve = self.lab, self.user("ada"), self.user("bob"), self.user("eve")
        lab.run("b", "secret", "set", "KEY", input="of the owner")
        lab.run("b", "secret", "set", "KEY", input="old", **ada)
        lab.run("a", "secret", "set", "KEY", input="of ada", **ada)
        self.assertEqual([self.value(ada), self.value(ada, at="b", on="a")], ["OF ADA"] * 2)
        self.assertIn("neither bob nor project p", lab.refused("a", "submit", *SHOW, "--project=p", *SCRIPT, **bob))

        for member in "ada", "bob":
            lab.run("a", "project", "member", "add", "team", member)
        lab.run("a", "secret", "set", "KEY", "--project=team", input="of the team", **ada)
        self.assertEqual([self.value(ada, "team"), self.value(bob, "team")], ["OF ADA", "OF THE TEAM"])
        lists = [lab.json("b", "secret", "list", **user)["names"] for user in (ada, bob, eve)]
        self.assertEqual(lists, [["KEY", "team/KEY"], ["team/KEY"], []])
        for words in ("set", "team/KEY"), ("remove", "team/KEY"), ("remove", "KEY@ada"), ("set", "KEY@ada"):
            lab.refused("a", "secret", *words, input="of eve", **eve)
        self.assertIn(
            "belongs to ada", lab.refused("a", "submit", "--no-bundle", "--secret=KEY@ada", "--", "true", **eve)
        )

        hers = lab.json("a", "submit", "--no-bundle", "--project=p", "--secret=KEY", "--wait", *SCRIPT, **ada)["id"]
        self.assertIn("neither bob", lab.refused("a", "job", "rerun", hers, **bob))
        lab.run("a", "secret", "set", "KEY", input="of bob", **bob)
        self.assertEqual(lab.run("a", "job", "rerun", hers, "--follow", **bob), "OF BOB\n")

        lab.run("a", "user", "remove", "ada")
        lab.run("a", "project", "delete", "team", "--yes")
        for value in b"of ada", b"of the team":
            until(lambda value=value: not any(files_with(lab.home(node), value) for node in "ab"), value)

    def test_a_token_without_the_right_reaches_neither_secrets_nor_variables(self):
        lab, own, limited = self.lab, self.user("carl"), self.user("carl", "--secrets=false")
        lab.run("a", "secret", "set", "KEY", input="of carl", **own)
        for words in ("secret", "list"), ("submit", *SHOW, *SCRIPT):
            self.assertIn("may not use secrets", lab.refused("a", *words, **limited))
        self.assertIn("cannot create", lab.refused("a", "token", "create", "more", "--secrets", **limited))
        own["variables"]["RATE"], limited["variables"]["RATE"] = "of the desk", "of the token"
        job = lab.json("a", "submit", "--no-bundle", "--wait", "--", "printenv", "RATE", **own)["id"]
        self.assertEqual(lab.run("a", "job", "rerun", job, "--follow", **limited), "of the token\n")

    def test_no_log_checkpoint_or_exception_has_a_value_even_across_writes_and_a_restart(self):
        lab, dora, gate = self.lab, self.user("dora"), self.lab.shared / "go-on"
        lab.run("a", "secret", "set", "KEY", input="first-half+second-half", **dora)
        script = f"""if True:
            import foundations, os, time
            key, saves = os.environ["KEY"], os.environ["FNODE_CHECKPOINT_DIR"]
            print("whole", key, os.environ["DB_URL"], flush=True)
            print("split", key[:11], end="", flush=True)
            open(saves + "/state", "w").close()
            while not os.path.exists({str(gate)!r}):
                time.sleep(0.05)
            print(key[11:])
            raise ValueError(key)
        """
        dora["variables"]["DB_URL"] = "db://dora:third-half@host"
        words = "submit", "--no-bundle", "--node=b", "--secret=KEY", "--", sys.executable, "-c", script
        job = lab.json("a", *words, **dora)["id"]
        until(
            lambda: "split" in lab.call("a", "logs", job).stdout and lab.json("a", "job", "show", job).get("checkpoint")
        )
        expected = f"whole {'*' * 22} db://dora:✲✼✼*@host\nsplit "
        self.assertEqual(lab.run("a", "logs", job), expected)
        lab.run("a", "secret", "set", "KEY", input="a new value", **dora)
        lab.run("b", "shutdown")
        lab.restart("b")
        gate.touch()
        lab.call("a", "wait", job)
        self.assertTrue(lab.run("a", "logs", job).startswith(f"{expected}{'*' * 22}\n"))
        self.assertIn("*" * 22, lab.run("a", "job", "show", job))
        for node, part in [(node, part) for node in "ab" for part in ("store", "blobs")]:
            self.assertEqual(files_with(lab.home(node) / part, b"-half"), [])
