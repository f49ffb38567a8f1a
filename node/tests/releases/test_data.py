"""What a release has stored opens whole, and reaches a node that joins later."""

import json
import lzma
import re
import tarfile
import unittest
from urllib.parse import quote

import answers
from nodes import FIRST, HERE, SECOND, Nodes, current_program, lab, until

# The patterns match places in answers, as `answers.differences` prints them.
NOT_STORED = [
    # A sentence for people. Programs read `ending.reason`.
    r"\.ending\.text$",
    # The releases write these counters from time to time, and not when they end.
    r"^fnode cache stats \.hits",
    # The present machine and its ports.
    r"^fnode node show a \.(?!id$|name$|labels)",
    r"^/services\S* .*\.url$",
]
DEPENDS_ON_NODE = [
    r"^/secrets",
    # The node that fires a schedule is chosen among all nodes.
    r"^/schedules\S* .*\.node$",
    r"\.(is_here|here_\w+)$",
    # The new node is a second holder.
    r"\.(provisional|copies|held_by)$",
]


def without_deleted(answer):
    """The releases counted the deleted job in its project."""
    if answer.get("name") == "project" and "submissions" in answer:
        answer.update({key: answer[key] - 1 for key in ("submissions", "jobs", "completed")})
    return answer


class DataOfRelease:
    """Node `a` has the data directory of the release. All nodes run the current program."""

    def setUp(self):
        self.nodes = Nodes(current_program())
        self.addCleanup(self.nodes.close)
        with tarfile.open(HERE / self.release / "home.tar.xz") as archive:
            archive.extraction_filter = lambda member, _: member
            archive.extractall(self.nodes.home("a"))
        text = lzma.decompress((HERE / self.release / "answers.json.xz").read_bytes())
        self.recorded = json.loads(text, object_hook=lambda answer: self.corrected(without_deleted(answer)))
        self.nodes.start("a")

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
        self.check_answers("a", NOT_STORED)

    def test_a_new_job_runs(self):
        self.check_new_job("a")

    def test_a_node_that_joins_gets_everything(self):
        self.nodes.start("b")
        ignored = NOT_STORED + DEPENDS_ON_NODE
        try:
            until("the history arrives", lambda: not any(self.differences("b", self.recorded, ignored)))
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
        return answer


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
        return answer
