"""Extras, variables of a build, the versions of a rerun, and tools that must find the environment."""

import shutil

import pytest

from node.tests.environments.projects import BACKEND, OWN_BACKEND, ProjectCase

# isort: split
from testing.lab import until

DEMO = '[project]\nname = "demo"\nversion = "0.1"\ndependencies = ["tinya"]\n'
EXTRAS = '[project.optional-dependencies]\nMore_Of = ["tinyb"]\n'


@pytest.mark.thorough
class Wishes(ProjectCase):
    def add_source(self, value):
        """Adds the package `kernels` to the index. Its build evaluates `value`."""
        backend = BACKEND.format(name="kernels", value=value, needs="")
        self.add_sdist("kernels", {"pyproject.toml": OWN_BACKEND, "backend.py": backend})

    def test_a_job_is_reused_while_it_would_get_the_same_packages(self):
        self.start("a", "uv")
        for listed, later in (("tinya==1.0", "reused from"), ("-r base.txt", "got 1.1")):
            self.write({"requirements.txt": listed + "\n", "base.txt": "tinya\n", "used.txt": ""})
            self.assertNotIn("reused from", self.value("tinya", "--cache", "--files=used.txt"))
            self.assertRegex(self.value("tinya", "--cache", "--files=used.txt"), "(?s)got 1.0.*reused from")
            if "base" in listed:
                self.add_wheel("main", "tinya", "1.1")
            until(
                lambda: self.fnode("env", "gc", "--older-than", "1s", "--yes")
                and not self.lab.json("a", "env", "list")["environments"]
            )
            self.assertIn(later, self.value("tinya", "--cache", "--files=used.txt"))

    def test_variables_reach_the_build_and_count_in_its_key(self):
        self.start("a", "uv")
        self.start("offline", "uv", UV_DEFAULT_INDEX=f"{self.url}/main/", PIP_NO_INDEX="1")
        self.add_source("[os.environ.get(name) for name in ('FORCE_CUDA', 'MINE')]")
        self.write({"requirements.txt": "kernels\n"})
        for options, expected in [
            ("--node=a", [None, None]),
            ("--node=a --env=MINE=1", [None, None]),
            ("--node=a --env=FORCE_CUDA=1", ["1", None]),
            ("--node=offline --build-env=MINE=2", [None, "2"]),
        ]:
            self.assertIn(f"got {expected}", self.value("kernels", *options.split()))
        self.assertEqual(len(self.lab.json("a", "env", "list")["environments"]), 3)

    def test_a_build_can_import_another_package_in_the_version_of_the_job(self):
        self.start("a", "uv")
        self.add_wheel("main", "tinyb", "1.0")
        self.add_source("__import__('tinyb').V")
        settings = '[tool.uv]\nno-build-isolation-package = ["kernels"]\n'
        settings += '[[tool.uv.dependency-metadata]]\nname = "kernels"\nrequires-dist = ["tinyb"]\n'
        self.write({"pyproject.toml": DEMO.replace('"tinya"', '"tinyb<2", "kernels"') + settings})
        self.assertIn("got 1.0 from main", self.value("kernels"))

    def test_extras_are_chosen_and_checked(self):
        self.start("a", "uv")
        needs = 'Requires-Dist: tinya\nProvides-Extra: more-of\nRequires-Dist: tinyb; extra == "more-of"\n'
        self.write({"backend.py": BACKEND.format(name="demo", value=1, needs=needs)})
        for kind in "", OWN_BACKEND, "[tool.uv]\n":
            self.write({"pyproject.toml": DEMO + EXTRAS + kind})
            self.assertIn("got 2.0", self.value("tinyb", "--extra", "more-of"))
        self.assertIn("No module named 'tinyb'", self.value("tinyb"))
        self.assertIn("no extra less; choose among more-of", self.python("", "--extra", "less"))
        self.write({"requirements.txt": "tinya\n"})
        self.assertIn("name that file with --packages", self.python("", "--extra", "more-of"))

    @pytest.mark.gate
    def test_an_extra_is_built_with_a_variable(self):
        self.start("a", "uv")
        self.add_source("os.environ.get('MINE')")
        self.write({"pyproject.toml": DEMO + EXTRAS.replace("tinyb", "kernels")})
        self.assertIn("got 7", self.value("kernels", "--extra", "more-of", "--build-env", "MINE=7"))

    @pytest.mark.gate
    def test_uv_run_uses_the_environment_unless_it_needs_another(self):
        self.start("a", "uv")
        self.start("without")
        self.write(
            {"pyproject.toml": DEMO + EXTRAS + "[tool.uv]\n", "main.py": "import sys, tinya; print('in', sys.prefix)"}
        )
        for node, script, prefix in [
            ("a", "uv run python main.py --group a", "/venv"),
            ("a", "uv run --no-sync main.py", "/venv"),
            ("without", "uv run --frozen main.py", "/venv"),
            ("a", "uv run --extra more-of python -c 'import tinyb, main'", "/work/.venv"),
            ("a", "uv sync --all-extras && uv run python -c 'import tinyb, main'", "/work/.venv"),
        ]:
            options = ["--node", node, "--env", f"UV_DEFAULT_INDEX={self.url}/main/"]
            self.assertRegex(
                self.fnode("submit", "--follow", *options, "--", "sh", "-c", script), f"(?m)^in /.*{prefix}$"
            )

    @pytest.mark.gate
    def test_a_login_shell_keeps_the_python_of_the_job(self):
        self.start("a", "uv")
        (self.lab.disk("a") / "home/.profile").write_text("PATH=/usr/bin:/bin\n")
        self.write({"pyproject.toml": DEMO + "[tool.uv]\n", "main.py": "import tinya; print('got', tinya.V)"})
        job = self.lab.json("a", "submit", self.project, "--", "sh", "-c", "echo runs; exec tail -f /dev/null")["id"]
        until(lambda: "runs\n" in self.fnode("logs", job))
        run = "python3 main.py"
        for shell in (
            ["bash", "-lc", run],
            ["sh", "-lc", run],
            ["bash", "--login"],
            ["bash", "-li"],
            ["sh", "-c", "bash -l"],
        ):
            self.assertIn("got 1.0", self.lab.run("a", "exec", job, "--", *shell, input=run + "\n"), shell)

    def test_a_rerun_gets_the_first_versions_or_does_not_start(self):
        self.start("a", "uv")
        self.write({"requirements.txt": "tinya\n"})
        self.assertIn("got 1.0", self.value("tinya", "--name", "paper"))
        first = self.lab.json("a", "job", "show", "paper")["id"]
        self.assertNotIn("first run", self.fnode("job", "rerun", first, "--follow"))

        def rerun():
            until(
                lambda: self.fnode("env", "gc", "--older-than", "1s", "--yes")
                and not self.lab.json("a", "env", "list")["environments"]
            )
            return self.fnode("job", "rerun", first, "--follow")

        self.add_wheel("main", "tinya", "2.0")
        self.assertIn("got 1.0", rerun())
        self.assertIn("got 2.0", self.value("tinya"))
        shutil.rmtree(self.index / "main/tinya")
        self.add_wheel("main", "tinya", "2.0")
        output = rerun()
        self.assertIn("cannot install the versions of the first run: tinya was 1.0 and is 2.0", output)
        self.assertNotIn("got 2.0", output)
        fresh = self.fnode("job", "rerun", first, "--follow", "--fresh", ".")
        self.assertRegex(fresh, "warning: .*tinya was 1.0 and is 2.0\ngot 2.0")
