"""Files and values in the forms in which people and Windows write them give the same result as clean ones."""

import json
import os

from node.tests.sdk import cases

from foundations import _client

SWEEP = "command: [echo, '${args}']\nmethod: grid\nparameters:\n  city: [Köln, Bonn]\n"
PIPELINE = "steps:\n  first:\n    command: echo Köln\n    no_bundle: true\n"


def forms(text):
    windows = text.replace("\n", "\r\n")
    yield from (f"\ufeff{windows}".encode(encoding) for encoding in ("utf-8", "utf-16-le", "utf-16-be"))
    yield text.replace("\n", "\r").encode()
    yield windows.encode() + b"\x1a"


class Helpers:
    def save(self, name, content):
        with open(self.write(name, ""), "wb") as file:
            file.write(content)


class WithoutNode(Helpers, cases.Nodes):
    def preview(self, text):
        self.write("f.yaml", text)
        return self.outcome("sweep", "start", "f.yaml", "--dry-run", "--no-bundle")

    def test_every_form_of_a_file_gives_the_same_result(self):
        for name, text, command in (
            ("f.yaml", SWEEP, ("sweep", "start", "f.yaml", "--dry-run", "--no-bundle")),
            ("f.yaml", PIPELINE, ("pipeline", "run", "f.yaml", "--dry-run")),
            ("node/config.toml", 'cpus = 1\nname = "köln"\n', ("--home", "node", "config", "show")),
        ):
            self.write(name, text)
            clean = self.fnode(*command)
            for content in forms(text):
                self.save(name, content)
                self.assertEqual(self.fnode(*command), clean, content)
            self.save(name, text.encode("cp1252"))
            self.assertRegex(self.outcome(*command).stderr, r"line \d is not UTF-8 text; save it as UTF-8")

    def test_what_is_probably_not_meant_in_a_sweep_is_named(self):
        for parameter, code, message in (
            ("a:\n    # values: [1]", 2, "f.yaml:5: parameters.a: this parameter has no values"),
            ("a:\xa0[1]\n  b: 1", 2, "f.yaml:5: there is a no-break space"),
            ("a: {min: 0, max: .inf}", 2, "expected a number, but found inf"),
            ("city: [Ulm]", 0, "f.yaml:5: the key `city` exists twice; the one in line 4 is ignored"),
            ("a: {distribution: log_uniform, min: 1e-5, max: 1e-2}", 0, "use log_uniform_values"),
            ("a: 1\nmax_time: 5M", 2, "M can be minutes or months"),
        ):
            done = self.preview(SWEEP.replace("grid", "random") + "  " + parameter)
            self.assertEqual((done.returncode, message in done.stderr), (code, True), done.stderr)
        done = self.preview(
            SWEEP.replace("grid", "random") + "  a: null\n  b: {distribution: log_uniform, min: -9, max: 0}"
        )
        self.assertEqual((done.returncode, done.stderr, "--a=None" in done.stdout), (0, "", True))

    def test_a_setting_with_an_unclear_unit_is_ignored_with_a_warning(self):
        for key, value, shown in (
            ("blobs_max", "200", None),
            ("cache_max", '"1.5"', None),
            ("job_disk_max", "50000", None),
            ("retention", "30", None),
            ("retention", "3650", None),
            ("blobs_max", "21474836480", "20.0 GiB"),
            ("cache_max", '"4Gi"', "4.0 GiB"),
            ("retention", "2592000", "30d"),
        ):
            self.write("node/config.toml", f"{key} = {value}\n")
            done = self.outcome("--home", "node", "config", "show", "--json")
            settings = {setting["name"]: setting["value"] for setting in json.loads(done.stdout)}
            self.assertEqual((settings[key], "the unit is missing" in done.stderr), (shown or "no limit", not shown))

    def test_a_node_starts_with_such_a_setting(self):
        warnings = self.lab.start("one", "--blobs-max", "200", "--retention", "30", config="cache_max = 200\n")
        self.assertEqual(warnings.count("is ignored: the unit is missing"), 3, warnings)
        settings = {it["name"]: it["value"] for it in self.lab.json("one", "config", "show")}
        self.assertEqual({settings[key] for key in ("blobs_max", "cache_max", "retention")}, {"no limit"})


class WithNode(Helpers, cases.OneNode):
    def test_an_ignore_file_is_obeyed_or_stops_the_submission(self):
        for name in ("p/private.txt", "p/sub/key", "p/sub/code", "p/z/key"):
            self.write(name, "")
        for outer, inner in zip(forms("*.log\nprivate.txt\n"), forms("*.log\nkey\n")):
            self.save("p/.fnodeignore", outer)
            self.save("p/sub/.fnodeignore", inner)
            listed = self.fnode("submit", "p", "--follow", "--", "find", ".", "-type", "f", "!", "-name", ".*")
            self.assertEqual(
                sorted(word for word in listed.split() if word.startswith("./")), ["./sub/code", "./z/key"]
            )
        for content, cause in ((b"a\nschl\xfcssel\n", "line 2 is not UTF-8"), (b"a\nk\0e\0y\0\n\0", "mixes encodings")):
            self.save("p/sub/.fnodeignore", content)
            self.assertRegex(self.refused("submit", "p", "--", "true"), "sub/.fnodeignore: .*" + cause)
        typed = (
            "~/data",
            "$HOME/data",
            "*.pt *.ckpt",
            "  data/",
            "data/# big",
            "data, *.pt",
            "sub//data",
            os.path.realpath("p/sub/data"),
        )
        for slip in ("data\\key", ".\\key", "data\\*", '"key" ', *typed):
            self.write("p/sub/.fnodeignore", slip)
            self.assertIn("line 1: this pattern would match nothing", self.refused("submit", "p", "--", "true"))
        os.rename("p/sub/.fnodeignore", "p/sub/.fnodeignore.txt")
        self.assertIn("rename it to .fnodeignore", self.refused("submit", "p", "--", "true"))
        os.remove("p/sub/.fnodeignore.txt")
        os.symlink("nowhere", "p/sub/.fnodeignore")
        self.assertIn("sub/.fnodeignore: it is not a file", self.refused("submit", "p", "--", "true"))

    def test_parameters_are_read_or_refused_with_line_and_cause(self):
        submit = (
            "submit",
            "--no-bundle",
            "--params",
            "p.json",
            "--follow",
            "--",
            "cat",
            "foundations_job_parameters.json",
        )
        for content in forms('{\n"city": "Köln"}\n'):
            self.save("p.json", content)
            self.assertIn('{\n"city": "Köln"}', self.fnode(*submit))
        for text, cause in (('{\n"a": 1,\n}', "line 3, column 1: there is a comma"), ('{"a":' * 200, "nesting")):
            self.write("p.json", text)
            self.assertIn(cause, self.refused(*submit))

    def test_an_invalid_manifest_is_refused_with_line_and_cause(self):
        self.write("m/foundations_package_manifest.yaml", "entrypoints:\n\tpredict: {}\n")
        self.assertIn("manifest.yaml:2: a tab is not allowed here", self.refused("service", "start", "tab", "m"))

    def test_numbers_in_names_are_sorted_by_value(self):
        file = self.write("data.txt", "")
        for name in ("run-10", "run-2", "run-1"):
            self.fnode("dataset", "add", name, file)
            self.fnode("submit", "--no-bundle", "--name", name, "--", "true")
        for command in (("dataset", "list"), ("jobs", "--all", "--sort", "name")):
            names = [word for word in self.fnode(*command).split() if word.startswith("run-")]
            self.assertEqual(names, ["run-1", "run-2", "run-10"])
        page = _client.default().request("GET", "/datasets?after=run-2&limit=1")
        self.assertEqual([asset["name"] for asset in page["assets"]], ["run-10"])
