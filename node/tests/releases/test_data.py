"""What a release has stored opens whole, and reaches a node that joins later."""

import json
import lzma
import re
import unittest
from urllib.parse import quote

from node.tests.releases import answers
from node.tests.releases.nodes import (
    FIFTH,
    FIRST,
    FOURTH,
    HERE,
    SECOND,
    SEVENTH,
    SIXTH,
    THIRD,
    Nodes,
    current_program,
    lab,
    unpack,
    until,
)

# The patterns match places in answers, as `answers.differences` prints them.
NOT_STORED = [
    # A sentence for people. Programs read `ending.reason`.
    r"\.ending\.text$",
    # The releases write these counters from time to time, and not when they end.
    r"^fnode cache stats \.hits",
    # The present machine and its ports.
    r"^fnode node show a \.(?!id$|name$|labels)",
    r"^/services\S* .*\.(openai_)?url$",
]
NOT_RESTORED = [
    # The restored node is a new member with the old name. It has no cache yet, and does not own the pool.
    r"^fnode node show a \.(id|labels)",
    r"\.provisional$",
    r"^(fnode |/)cache.*\.(is_here|here_\w+)$",
    r"^/pools\S* .*\.status$",
]
DEPENDS_ON_NODE = [
    r"^/secrets",
    # The node that fires a schedule is chosen among all nodes.
    r"^/schedules\S* .*\.node$",
    r"\.(is_here|here_\w+)$",
    # The new node is a second holder.
    r"\.(provisional|copies|held_by)$",
]


def with_present_names(answer, question):
    """The first release had other names for some fields, and later ones had both."""
    names = {"stop_wished": "stop_requested", "owed": "pending", "ran_with": "runtime_info"}
    if re.match("(fnode |/)cache", question):
        names.update(values="entries", here_values="here_entries", kept_values="kept_entries")
    if question.endswith("/why") and "value" in answer:
        answer.setdefault("entry", answer.pop("value"))

    def renamed(fields):
        old = {names[name]: fields.pop(name) for name in list(fields) if name in names}
        return {**old, **fields}

    return json.loads(json.dumps(answer), object_hook=renamed)


def without_deleted(answer):
    """The first two releases counted the deleted job in its project."""
    if answer.get("name") == "project" and "submissions" in answer:
        answer.update({key: answer[key] - 1 for key in ("submissions", "jobs", "completed")})
    return answer


class DataOfRelease:
    """Node `a` has the data directory of the release. All nodes run the current program."""

    not_stored = NOT_STORED

    def setUp(self):
        self.nodes = Nodes(current_program())
        self.addCleanup(self.nodes.close)
        self.fill_home()
        text = lzma.decompress((HERE / self.release / "answers.json.xz").read_bytes())
        recorded = json.loads(text, object_hook=self.corrected)
        self.recorded = {
            question.replace("/cache/values", "/cache/entries"): with_present_names(answer, question)
            for question, answer in recorded.items()
        }
        self.nodes.start("a")

    def fill_home(self):
        unpack(HERE / self.release / "home.tar.xz", self.nodes.home("a"))

    def differences(self, node, questions, ignored):
        ignored = re.compile("|".join(ignored))
        for question in questions:
            new = answers.ask(self.nodes, node, question)
            if question.endswith("/bundle"):
                # This only lists the files, and `/blobs` serves only what the node has.
                for file in new.get("files", []):
                    answers.ask(self.nodes, node, f"{question}/{quote(file['path'], safe='')}")
            if answers.is_refusal(new):
                yield f"{question} is refused: {new}"
            else:
                yield from answers.differences(self.recorded[question], new, ignored, f"{question} ")

    def check_answers(self, node, ignored):
        if found := list(self.differences(node, self.recorded, ignored)):
            self.fail("\n".join([f"{len(found)} differences in the answers of node {node}:", *found[:100]]))

    def check_new_job(self, node):
        """The job needs a stored secret, and a job whose end is only in the snapshot."""
        (train,) = [job for job in self.recorded[answers.ALL_JOBS]["jobs"] if "best" in job.get("tags", {})]
        options = ["--node", node, "--after", train["id"], "--secret", "API_KEY"]
        job = self.nodes.submit("a", "echo $FNODE_NODE $API_KEY | tr - +", *options)
        self.nodes.reached(node, job, "completed")
        self.assertEqual(self.nodes.run(node, "logs", job), f"{node} made+up\n")

    def test_everything_is_read_back(self):
        self.assertGreater(self.nodes.json("a", "status")["log"]["snapshot_entries"], 0)
        self.check_answers("a", self.not_stored)

    def test_a_new_job_runs(self):
        self.check_new_job("a")

    def test_a_node_that_joins_gets_everything(self):
        self.nodes.start("b")
        ignored = self.not_stored + DEPENDS_ON_NODE
        try:
            until(lambda: not any(self.differences("b", self.recorded, ignored)), "the history arrives")
        except lab.Failed:
            self.check_answers("b", ignored)
        self.check_new_job("b")


class FirstRelease(DataOfRelease, unittest.TestCase):
    release = FIRST

    @staticmethod
    def corrected(answer):
        """The second release has changed these results, and a program can only have the answer of one release."""
        # The end of an attempt that was found dead after a restart is not known.
        if "counts" in answer and answer.get("ending", {}).get("reason") == "attempt_gone":
            del answer["ended_unix_ms"]
        # The routes of Foundations give all values of a metric, and not only the last one.
        if answer.get("name") == "loss" and answer.get("type") == "number":
            answer["type"] = "array number"
            if "value" in answer:
                answer["value"] = [1 / (step + 1) for step in range(5)]
        return without_deleted(answer)


class SecondRelease(DataOfRelease, unittest.TestCase):
    release = SECOND

    def setUp(self):
        super().setUp()
        # The only admin is the account that recorded the directory.
        self.nodes.run("a", "user", "recover")

    @staticmethod
    def corrected(answer):
        """The release showed the job of a skipped step as failed, and counted it as such in its project."""
        if answer.get("name") in ("first.publish", "second.publish") and answer.get("state") == "failed":
            answer["state"] = "skipped"
            answer.pop("ending", None)
        if answer.get("name") == "project" and "failed" in answer:
            answer["failed"] -= 2
        # It left the model in MLflow's registry out of its lists.
        if answer.get("name") == "iris" and "models" in answer.get("counts", {}):
            answer["counts"]["models"] += 1
        if [asset["kind"] for asset in answer.get("assets", [])] == ["model"] and "total" in answer:
            answer["total"] += 1
        return without_deleted(answer)


class ThirdRelease(DataOfRelease, unittest.TestCase):
    release = THIRD

    def setUp(self):
        super().setUp()
        self.nodes.run("a", "user", "recover")

    @staticmethod
    def corrected(answer):
        return answer

    def test_a_job_resumes_from_a_stored_checkpoint(self):
        job = self.nodes.json("a", "job", "rerun", "unfinished", "--resume", "--wait")["id"]
        self.assertIn("".join(f"{line}\n" for line in range(1, 10001)), self.nodes.run("a", "logs", job))


class FourthRelease(ThirdRelease):
    release = FOURTH


class FifthRelease(ThirdRelease):
    release = FIFTH


class SixthRelease(ThirdRelease):
    release = SIXTH


class SeventhRelease(ThirdRelease):
    release = SEVENTH

    @staticmethod
    def corrected(answer):
        """Only the user who has recorded the directory sees this personal secret."""
        if "OWNERS_KEY@owner" in answer.get("names", []):
            answer["names"].remove("OWNERS_KEY@owner")
        # A job names a secret without its user.
        if "submit_command" in answer:
            answer["submit_command"] = answer["submit_command"].replace("SHARED_NAME@reader", "SHARED_NAME")
            answer["options"] = [word.replace("SHARED_NAME@reader", "SHARED_NAME") for word in answer["options"]]
        # A journal with a slash in its name now belongs to the project before that slash.
        if answer.get("name") == "vision/tuning":
            answer.update(project="vision", name="tuning")
        return answer


class BackupOfRelease:
    """Node `a` is restored from the backup that the release has made of its data directory."""

    not_stored = NOT_STORED + NOT_RESTORED

    def setUp(self):
        super().setUp()
        # Backups leave large cached results out. The third release also leaves out those that are kept.
        (large,) = [entry for entry in self.recorded["/cache/entries"]["entries"] if entry["bytes"] > 16 << 10]
        if self.release == THIRD:
            del self.recorded[f"/blobs/{large['content']}"], self.recorded[f"/cache/entries/{large['key']}/why"]
        # The account that founded the old cluster is no admin of the new one.
        (owner,) = [user for user in self.recorded["/users"]["users"] if user["name"] == "owner"]
        del owner["is_admin"], owner["is_added"]

    def fill_home(self):
        place = self.nodes.base / "backup"
        unpack(HERE / self.release / "backup.tar.xz", place)
        self.nodes.run("a", "restore", place, "--check")
        self.nodes.run("a", "restore", place)


class BackupOfThirdRelease(BackupOfRelease, ThirdRelease):
    pass


class BackupOfFourthRelease(BackupOfRelease, FourthRelease):
    pass


class BackupOfFifthRelease(BackupOfRelease, FifthRelease):
    pass


class BackupOfSixthRelease(BackupOfRelease, SixthRelease):
    pass


class BackupOfSeventhRelease(BackupOfRelease, SeventhRelease):
    pass
