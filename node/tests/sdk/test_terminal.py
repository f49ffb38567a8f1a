"""What people see: the help and the errors of all commands, and tables in terminals of several widths."""

import contextlib
import fcntl
import json
import os
import re
import struct
import subprocess
import sys
import termios
import unicodedata
import unittest
import urllib.error
import urllib.parse
import urllib.request

import pytest

from node.sdk.tests import support
from testing.lab import Lab, until

from foundations._errors import brief
from testing import tiers

LONG = ["x" * 40_000, 'it\'s "a" b; ' * 1_500, "学習 " * 2_000]
WIDE = "学習率の探索" * 6
TRAIN = """
import argparse, foundations
parser = argparse.ArgumentParser()
for number in range(130):
    parser.add_argument(f"--option-{number:03}", type=int, default=number)
options = parser.parse_args()
foundations.log_params(vars(options))
for step in 1, 2:
    foundations.log_metrics({f"a_norm_{layer}": options.option_120 * step for layer in range(30)})
    foundations.log_metric("val_loss", 1 / options.option_120 / step)
"""
# These would take a valid argument for an address, or change the machine.
ONLY_PARSED = (
    "start",
    "login",
    "node",
    "pool",
    "webhook",
    "backup",
    "restore",
    "image",
    "sdk",
    "page",
    "workspace start",
)


def width(line):
    return sum(1 + (unicodedata.east_asian_width(character) in "WF") for character in line)


def on_terminal(command, columns, variables=None, with_notes=False):
    """The standard output of a command in a terminal. Colours are removed afterwards."""
    ours, theirs = os.openpty()
    fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("4H", 24, columns, 0, 0))
    output = b""
    notes = theirs if with_notes else None
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=theirs, stderr=notes, env=variables) as process:
        os.close(theirs)
        with open(ours, "rb", 0) as terminal, contextlib.suppress(OSError):
            while piece := terminal.read(65536):
                output += piece
    # A single node is a risk for `fnode storage`.
    assert process.returncode == 0 or (output and "storage" in command), command
    assert rb"\u{1b}" not in output, output
    return re.sub(r"\x1b\[[\d;]*m|\r", "", output.decode())


def commands(*path):
    """Each command that has no others below it, with its help."""
    text = subprocess.check_output([support.PROGRAM, *path, "--help"], text=True)
    listed = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    for name in re.findall(r"^  (?!help)([a-z-]+)", listed, re.MULTILINE):
        yield from commands(*path, name)
    if not listed:
        yield path, text


@pytest.mark.thorough
@unittest.skipUnless(
    support.PROGRAM, "the program fnode is missing; run cargo build --bin fnode, or set FNODE_TEST_BIN"
)
class Terminal(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.commands = dict(commands() if tiers.IS_THOROUGH else commands("submit"))
        cls.lab = Lab.of(cls)
        cls.lab.start("a", "--cpus", "4", "--label", "room=" + "r" * 60, config='page = "127.0.0.1:0"\n')
        ada = cls.ada = cls.lab.colleague("ada", "a")
        cls.variables = {**cls.lab.environment, "FNODE_USER": "ada", "NO_COLOR": "", "TERM": "xterm"}
        fixed = {f"option-{number:03}": {"value": 1} for number in range(120)}
        sweep = {"program": "train.py", "method": "grid", "metric": {"name": "val_loss", "goal": "minimize"}}
        ada.write("p/train.py", TRAIN)
        ada.write("p/s.yaml", json.dumps({**sweep, "parameters": {**fixed, "option-120": [4, 5]}}))
        ada.write("p/p.yaml", json.dumps({"steps": {"s" * 60: {"command": "true"}}}))
        cls.runs = [f"{WIDE}{value}" for value in (1, 2, 3, 4)]
        for name in cls.runs:
            ada.run("submit", "p", "--name", name, "--", "python3", "train.py", "--option-120", name[-1])
        ada.run("submit", "p", "--project", WIDE, "--name", "waits", "--gpus", "8", "--", "echo", WIDE)
        ada.run("sweep", "start", "s.yaml", "--name", "search", "--project", "q" * 60, cwd="p")
        ada.run("pipeline", "run", "p.yaml", "--name", "steps", "--project", "q" * 60, cwd="p")
        ada.run("schedule", "add", "@yearly", "p", "--name", "y" * 60, "--", "true")
        ada.run("service", "start", "v" * 40, "p", "--gpus", "8", "--no-wait", "--", "true")
        ada.run("dataset", "add", "d" * 60, "p")
        ada.run("wait", *cls.runs, "search", "steps")

    def shown(self, *words, columns=80):
        return self.fits(on_terminal(self.lab.command("a", *words), columns, self.variables), columns)

    def fits(self, text, columns):
        # The terminal itself wraps sentences, and the commands and addresses that users copy.
        lines = [
            it for it in text.splitlines() if re.search(r"  |^\(", it) and not re.search(r"  (curl |fnode |http)", it)
        ]
        self.assertLessEqual(max(map(width, lines), default=0), columns, "\n" + text)
        return text

    def test_the_help_has_all_commands_in_groups(self):
        text = self.shown("--help")
        self.assertEqual(on_terminal([support.PROGRAM], 80), text)
        self.assertIn("Commands:\n Daily work\n  run ", text)
        completed = re.findall(r'needs_command" -f -a "(\S+)"', self.ada.run("completion", "fish"))
        self.assertEqual({path[0] for path in self.commands}, set(completed) - {"help"})

    @pytest.mark.gate
    def test_the_short_help_of_each_command_with_job_options_has_40_lines(self):
        paths = [path for path, text in self.commands.items() if "--secret <NAME>" in text]
        self.assertIn(("submit",), paths)
        for path in paths:
            with self.subTest(path):
                text = self.shown(*path, "-h")
                self.assertLessEqual(text.count("\n"), 40, "\n" + text)
                self.assertRegex(text, f"(?s)--(gpus|cluster).*EXAMPLES:\n  fnode .*{' '.join(path)} --help")

    def test_all_lists_and_descriptions_fit(self):
        cases = [path for path, text in self.commands.items() if " list [OPTIONS]\n" in text]
        cases += [("show", name) for name in (self.runs[0], "waits", "search", "steps", "y" * 60, "v" * 40)]
        more = "jobs,jobs --params --metrics,status,storage,usage,audit,config show,job explain waits,project show p"
        cases += [*map(str.split, more.split(",")), ("sweep", "trials", "search"), ("job", "compare", *self.runs)]
        for words in cases:
            for columns in 80, 97, 140:
                with self.subTest(words, columns=columns):
                    self.shown(*words, columns=columns)

    @pytest.mark.gate
    def test_text_shows_what_differs_and_json_everything(self):
        cases = [("jobs", "--project", "p", "--params", "--metrics"), ("job", "show", self.runs[0])]
        for words in cases + [("sweep", verb, "search") for verb in ("show", "trials", "best")]:
            with self.subTest(words):
                text, piped = self.shown(*words).lower(), self.ada.run(*words).lower()
                for wanted in "option.120", "val_loss", "--json shows all":
                    self.assertRegex(text, wanted)
                self.assertNotRegex(text, "option.077")
                self.assertLess(text.count("\n"), 70, text)
                self.assertEqual(bool(re.search("option.077", piped)), words[0] == "sweep")
                self.assertNotIn("| cat", piped)
                self.assertRegex(on_terminal(self.lab.command("a", *words, "--json"), 80), "option.077")
        self.assertIn("OPTION_077", self.shown(*cases[0], "--sort", "param:option_077").splitlines()[0])
        compared = self.shown("job", "compare", *self.runs)
        self.assertRegex(compared, r"(?s)option_120 +1 +2 +3\nmetrics.val_loss.*option_120 +4\n.*--all")

    def test_services_and_workspaces_are_readable(self):
        self.shown("workspace", "start", "desk", str(self.ada.home / "p"), "--gpus", "8", "--no-wait")
        self.shown("workspace", "show", "desk")
        options = "--project", "wide", "--gpus", "8", "--min", "3", "--max", "3", "--no-wait"
        self.shown("service", "start", "three", str(self.ada.home / "p"), *options, "--", "true")
        until(lambda: self.shown("service", "show", "three").count("as above") == 2)
        self.assertNotIn("as above", self.ada.run("service", "show", "three"))
        self.assertIn("/services/three", self.shown("service", "list", "--project", "wide"))

    def test_narrow_lists_keep_what_they_are_read_for(self):
        self.assertRegex(self.shown("sweep", "list"), "^SWEEP .*TRIALS +BEST")
        for kind in "sweep", "pipeline":
            short = self.shown(kind, "list").splitlines()[1].split()[0]
            self.assertEqual(len(short), 18)
            self.shown(kind, "show", short)
        self.lab.run("a", "user", "add", "carl")
        self.assertRegex(self.shown("audit"), "^TIME +USER .*WHAT")

    def test_a_list_says_why_rows_or_values_are_missing(self):
        for words, hint in (("--where", "metric:acuracy > 0"), "no job matches"), (("--params",), "is one row"):
            self.assertIn(hint, on_terminal(self.lab.command("a", "jobs", *words), 80, self.variables, with_notes=True))
            self.assertNotIn(hint, self.ada.call("jobs", *words).stderr)

    def test_a_mistyped_option_gets_only_the_similar_one(self):
        self.assertRegex(self.ada.refused("submit", "--gpu", "1", "--", "true"), "'--gpus'; see fnode submit --help")

    def test_doctor_shows_its_findings(self):
        self.assertRegex(self.shown("doctor"), "^WHAT +VERDICT +FINDING\n")

    def test_whoami_names_the_user_of_the_environment(self):
        self.assertRegex(self.shown("whoami"), "submits as +ada, because of FNODE_USER")

    def test_given_parameters_and_metrics_that_differ_have_columns(self):
        for rate in 1, 2:
            code = f"import foundations as f; f.log_metrics(dict(val_loss=1, **{{c * 9: {rate} for c in 'abcdef'}}))"
            given = json.dumps({"opt": {"rate": rate}})
            self.ada.run("submit", "p", "--project", "given", "--params", given, "--wait", "--", "python3", "-c", code)
        for words in ("--params",), ("--where", "param:opt.rate > 0"):
            self.assertRegex(self.ada.run("jobs", "--project", "given", *words), r"OPT.RATE\n.* 2\n.* 1\n")
        self.assertRegex(
            self.shown("jobs", "--project", "given", "--params", "--metrics"), r"^(?!.*VAL_LOSS).*RATE +AAA"
        )
        self.assertNotIn("OPTION-120", self.ada.run("jobs", "search", "--params"))

    def test_trials_show_their_parameters_and_their_reuse(self):
        self.ada.write("r/t.py", "import foundations; foundations.log_metric('loss', 1)")
        sweep = {"program": "t.py", "method": "grid", "metric": {"name": "loss", "goal": "minimize"}}
        self.ada.write("r/s.yaml", json.dumps({**sweep, "parameters": {"depth": [4, 5]}}))
        self.ada.write("r/p.yaml", json.dumps({"cache": True, "steps": {"tune": {"sweep": "s.yaml"}}}))
        for name, check in ("first", self.assertNotRegex), ("second", self.assertRegex):
            check(self.ada.run("pipeline", "run", "p.yaml", "--name", name, "--wait", cwd="r"), "2 of 2 trials reused")
            check(self.shown("sweep", "show", f"{name}.tune"), "reused +2 of 2 trials")
            check(self.shown("jobs", f"{name}.tune", columns=140), r"reused from [\w-]{18}/0")
            self.assertRegex(self.ada.run("jobs", f"{name}.tune", "--params"), r"DEPTH\n.* 4\n.* 5\n")

    def test_packages_that_were_not_recorded_are_no_difference(self):
        self.assertNotRegex(self.ada.run("job", "compare", self.runs[0], "waits"), r"(?m)^(package|python) ")

    def test_the_tables_of_a_laptop_fit(self):
        self.lab.run("a", "user", "add", "bob")
        made = self.lab.call("a", "token", "create", "laptop", "--user", "bob")
        laptop = [sys.executable, "-Bm", "foundations._laptop"]
        variables = {"HOME": str(self.ada.home), "PYTHONPATH": support.SDK, "FNODE_TOKEN": made.stdout.strip()}
        on_terminal([*laptop, "login", *made.stderr.split()[-3:]], 80, variables)
        for words in ("jobs", "--project", "p", "--params"), ("show", self.runs[0]):
            self.assertRegex(self.fits(on_terminal([*laptop, *words], 80, variables), 80), "(?s)option_120.*shows all")

    def test_no_command_repeats_long_input(self):
        cases = []
        for number, (path, text) in enumerate(self.commands.items()):
            long = LONG[number % len(LONG)]
            cases.append((*path, "--" + long))
            count = re.search("Usage: .*", text)[0].partition("--")[0].count(" <")
            if count and not " ".join(path).startswith(ONLY_PARSED):
                cases.append((*path, *[long] * count))
        for option in re.findall(r"^ {2,6}(?:-\w, )?(--(?!home)[\w-]+) <", self.commands["jobs",], re.MULTILINE):
            cases += [("jobs", option, value) for value in LONG]
        for words in cases:
            with self.subTest([word[:20] for word in words]):
                message = self.ada.call(*words).stderr
                self.assertLess(len(message), 900, message[:900])

    @pytest.mark.gate
    def test_the_cause_and_the_remedy_stay_in_all_interfaces(self):
        short, api = "x" * 60 + "…", self.lab.api("a")

        def by_http(text):
            address = f"http://{api['addr']}/api/fnode/v1/jobs?filter={urllib.parse.quote(text)}"
            request = urllib.request.Request(address, headers={"Authorization": "Bearer " + api["token"]})
            with self.assertRaises(urllib.error.HTTPError) as caught:
                urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request)
            with caught.exception as response:
                return "{message}; {hint}".format(**json.load(response)["error"])

        whole = by_http("xxxxxxxx > 1").replace("xxxxxxxx", LONG[0])
        self.assertEqual(by_http(LONG[0] + " > 1"), brief(whole))
        self.assertEqual(self.ada.refused("jobs", "--where", LONG[0] + " > 1"), f"fnode: {brief(whole)}\n")
        self.assertIn(short, brief(whole))
        self.assertEqual(re.sub("x{9,}…", "", brief(whole)), whole.replace(LONG[0], ""))
        self.assertIn("too long", self.ada.refused("jobs", "--where", LONG[0] * 2))
        for call in "submit(command='true', nodes=[x] * 3)", "submit(command='true', after=x)", "datasets.get(x)":
            code = f"import foundations\nx = 'x' * 40000\ntry: foundations.{call}\nexcept Exception as e: print(e)"
            self.assertRegex(self.ada.python(code, cwd="p").splitlines()[-1], "^.{0,200}x….{0,400}; .{9,300}$")

    @pytest.mark.gate
    def test_limits_are_checked_before_the_content(self):
        self.ada.write("big.yaml", json.dumps({"steps": {f"s{number}": {"cpus": "?"} for number in range(1001)}}))
        self.assertIn("has 1001 steps; write 1 to 1000", self.ada.refused("pipeline", "run", "big.yaml"))
        datasets = [f"--dataset=d{number}" for number in range(65)]
        self.assertIn("more than 64", self.ada.refused("submit", "missing", *datasets, "--", "true"))
