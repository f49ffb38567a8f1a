"""Runs the examples of README.md and of every page in docs/ against real nodes.

    scripts/test --thorough docs         all pages
    pytest node/tests/docs -k sweeps     some pages; FNODE_BIN names a built program

All blocks of a page run in order, in one shell, in an empty directory. The node `alpha` runs, unless the first call of
`fnode` is `fnode start`. Every command must exit with 0, and every job must end without failing.

    ```sh                     one command in each line
    ```console                commands after `$ `, and some of the lines that they print. Numbers and ids may differ
    ```python                 a script. It can import `foundations` after `fnode sdk install`
    ```yaml sweep.yaml        a file in any language. A later command or file must name it
    ```text                   not an example, such as a line of a log

Comments, which the reader does not see:

    <!-- not run: REASON -->  directly above a block. Its syntax is checked, and `fnode` parses its command lines
    <!-- run                  commands that prepare or check an example, up to a line `-->`
    <!-- needs: optuna -->    the page gets the packages of the Python of this test, or is skipped if one is missing
    <!-- needs: minio -->     the page is skipped without this server for S3
    <!-- needs: gpus -->      the page is skipped if the mock of NVML cannot run
    <!-- no warnings -->      no command of the page may print a warning
    <!-- replace: A by B -->  later commands get B instead of the placeholder A, such as `$server` for a URL

No example leaves this machine. `stand_ins.sh` has an `ssh` that stays here, and servers for the hidden commands.
Commands and options between backticks in the text must exist.
"""

import concurrent.futures
import os
import pathlib
import re
import unittest

import pytest

ROOT = pathlib.Path(__file__).resolve().parents[3]

from node.tests.docs import reader  # noqa: E402
from node.tests.docs.pages import Page, PageError, first_missing  # noqa: E402

# The pages in docs/design are for contributors. A generated page says so in its first line.
PATHS = [
    path
    for path in (ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md")))
    if path.parent.name != "design" and not path.read_text("utf-8").startswith("<!-- scripts/reference")
]


def mistakes(text):
    """Everything that is wrong with the examples of a page."""
    try:
        page = Page(text)
    except PageError as error:
        return [str(error)]
    wrong = [problem for block in page.blocks if block.reason for problem in reader.check_without_running(block)]
    for call in page.quoted_calls():
        if word := reader.unknown_word(call):
            wrong.append(f"fnode does not know {word} in `fnode {' '.join(call)}`")
    if wrong or not page.steps:
        return wrong
    missing = [name for name in page.needs if not reader.is_installed(name)]
    if missing:
        raise unittest.SkipTest(f"the examples need {', '.join(missing)}; scripts/test installs that")
    return reader.run(page)


class Pages(unittest.TestCase):
    """One test for each page. Pages mostly wait for nodes, so the selected ones run at the same time."""

    paths = {"test_" + re.sub(r"\W", "_", str(path.relative_to(ROOT).with_suffix(""))): path for path in PATHS}

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def start_selected(cls, request):
        reader.program()
        selected = [item.name for item in request.session.items if item.cls is Pages]
        with concurrent.futures.ThreadPoolExecutor(min(os.cpu_count() + 1, 8)) as pool:
            Pages.results = {name: pool.submit(mistakes, cls.paths[name].read_text("utf-8")) for name in selected}
            yield
            for result in Pages.results.values():
                result.cancel()

    def check(self):
        wrong = self.results[self._testMethodName].result()
        if wrong:
            self.fail(f"{self.paths[self._testMethodName]} (the top of {__file__} has the rules)\n" + "\n".join(wrong))


for test in Pages.paths:
    setattr(Pages, test, Pages.check)


class Checks(unittest.TestCase):
    """The checks find what they are meant to find."""

    def assert_found(self, expected, text):
        self.assertIn(expected, "\n".join(mistakes(text)), text)

    def test_a_block_that_is_neither_run_nor_marked_is_refused(self):
        for info in ("", "bash", "yaml"):
            self.assert_found("line 1: write sh", f"```{info}\nfnode jobs\n```")
        self.assert_found("lines of backticks", "Type:\n\n    fnode jobs")
        self.assert_found("begins with", "```console\nfnode jobs\n```")
        self.assert_found("uses train.py", "```python train.py\nprint(1)\n```")
        self.assert_found("say why", "<!-- not run: -->\n```sh\ntrue\n```")
        self.assert_found("directly above", "<!-- not run: needs root -->\nText\n```sh\ntrue\n```")

    def test_a_replacement_needs_a_later_command(self):
        self.assert_found("contains false", "```sh\nfalse\n```\n<!-- replace: false by true -->")

    def test_commands_that_are_not_run_are_parsed(self):
        block = "<!-- not run: needs root -->\n```sh\n{}\n```".format
        self.assertEqual(mistakes(block("sudo -u fnode fnode --home /x start --join < ticket  # --no")), [])
        self.assert_found("--stale", block("fnode invite | ssh other fnode start --stale"))
        self.assert_found("not a size", block("sudo fnode --home /x submit --memory much -- true"))
        self.assert_found("<NODE>", block("fnode node remove"))
        self.assert_found("--stale", block("scripts/demo --stale"))
        self.assert_found("line 2", "<!-- not run: needs root -->\n```python\nif\n```")

    def test_commands_in_the_text_must_exist(self):
        self.assertEqual(mistakes("Use `fnode job rerun JOB --fresh`."), [])
        self.assert_found("know --stale", "Use `fnode job rerun JOB --stale`.")
        self.assert_found("know repeat", "Use `fnode job repeat`.")

    def test_wrong_output_and_failed_commands_are_found(self):
        wrong = mistakes("```console\n$ echo one\ntwo\n$ false | cat\n$ true\n```\n```python\nraise KeyError\n```")
        self.assertEqual([text.split("\n")[1] for text in wrong], ["not printed: two", "exit code 1", "exit code 1"])

    def test_a_job_that_fails_later_is_found(self):
        self.assert_found("has failed:\nbroken", "```sh\nfnode submit --no-bundle -- sh -c 'echo broken; exit 1'\n```")

    def test_ids_and_numbers_may_differ_but_not_the_order(self):
        self.assertIsNone(first_missing(["job  01a1fd08-649f", "loss 0.8"], "job 77a1fd08-0000 (8 jobs)\n-\nloss 12"))
        self.assertEqual(first_missing(["b", "a"], "a\nb"), "a")
