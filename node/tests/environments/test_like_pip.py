"""A requirements file means what pip reads, also on a node with uv, and also for a private repository."""

import subprocess

import pytest

from node.tests.environments.projects import BACKEND, OWN_BACKEND, Index, ProjectCase

# isort: split

TOKEN = Index.TOKEN
DEMO = '[project]\nname = "demo"\nversion = "0.1"\n'


@pytest.mark.thorough
class LikePip(ProjectCase):
    def add_repository(self, path, value="'from git'", password=""):
        """Serves a repository with the package `lib`, and returns its address for pip."""
        work = self.lab.base / "repositories" / path
        work.mkdir(parents=True)
        (work / "pyproject.toml").write_text(OWN_BACKEND)
        (work / "backend.py").write_text(BACKEND.format(name="lib", value=value, needs=""))
        script = "git init -q && git add . && git -c user.name=a -c user.email=a@example.org commit -qm a"
        script += ' && git clone -q --bare . "$0" && git -C "$0" update-server-info'
        subprocess.run(["sh", "-c", script, self.index / path], cwd=work, check=True)
        return f"git+{self.url}/{path}".replace("://", f"://ada:{password}@" if password else "://")

    def files_with_token(self, node):
        files = (path for path in self.lab.home(node).rglob("*") if path.is_file() and not path.is_symlink())
        return [
            str(path) for path in files if "secret" not in str(path).lower() and TOKEN.encode() in path.read_bytes()
        ]

    def test_lines_that_uv_refuses_or_ignores_give_what_pip_gives(self):
        self.start("with", "uv", FNODE_SHARE_ENVIRONMENTS="0")
        self.start("without", FNODE_SHARE_ENVIRONMENTS="0")
        self.add_wheel("main", "tinya", "2.0.dev1")
        for text, module, expected in [
            ("--pre\ntinya\n", "tinya", "2.0.dev1"),
            (f"-e {self.add_repository('lib.git')}#egg=lib\n", "lib", "from git"),
            ("tinya --config-settings a=b\n", "tinya", "1.0"),
            (f"-i {self.url}/extra/ --extra-index-url {self.url}/main/\ntinyb\n", "tinyb", "2.0"),
        ]:
            self.write({"requirements.txt": text})
            for node in self.lab.nodes:
                with self.subTest(text=text, node=node):
                    self.assertIn(f"got {expected}", self.value(module, "--node", node))

    def test_pip_takes_over_where_uv_fails_or_ignores_the_python(self):
        self.start("a", "uv")
        self.add_wheel("main", "tinya", "2.0", headers="Requires-Python: <3.8\n")
        for text, module, expected in [
            ("tinya\n", "tinya", "1.0"),
            (f"-f {self.url}/gone/\ntinyb\n", "tinyb", "2.0"),
        ]:
            self.write({"requirements.txt": text})
            self.assertIn(f"got {expected}", self.value(module))

    @pytest.mark.gate
    def test_a_changed_list_shares_the_compiled_modules_of_its_old_packages(self):
        self.start("a", "uv")
        self.add_wheel("main", "tinya", "2.0")
        code = "import os, pip, tinya; print('got', tinya.V[:3], os.stat(tinya.__cached__).st_ino)"
        found = []
        for text in "tinya==1.0\n", "tinya==1.0\ntinyb\n", "tinya==2.0\n":
            self.write({"requirements.txt": text})
            found.append(self.python(code).partition("got ")[2].split()[:2])
        self.assertEqual([version for version, _ in found], ["1.0", "1.0", "2.0"])
        self.assertEqual([inode == found[0][1] for _, inode in found], [True, True, False])

    @pytest.mark.gate
    def test_a_private_repository_gets_the_secret_and_nothing_keeps_it(self):
        self.start("a", "uv")
        self.start("b", "uv")
        address = self.add_repository(
            "private/lib.git", "print(os.environ['LAB_TOKEN']) or os.getenv('OTHER')", "${LAB_TOKEN}"
        )
        for name in ("LAB_TOKEN", "OTHER"):
            self.lab.run("a", "secret", "set", name, input=TOKEN)
        for line in (f"lib @ {address}", f"-e {address}#egg=lib"):
            self.write({"requirements.txt": line})
            self.assertRegex(self.value("lib", "--node", "a"), "could not be built: .*add --secret LAB_TOKEN")
            self.assertIn("got None", self.value("lib", "--node", "a", "--secret", "LAB_TOKEN", "--secret", "OTHER"))
            self.assertRegex(self.value("lib", "--node", "b", "--secret", "LAB_TOKEN"), "(?s)copying the env.*got None")
            for node in ("a", "b"):
                self.assertRegex(self.value("lib", "--node", node), "could not be built: .*add --secret LAB_TOKEN")
        self.assertEqual(self.files_with_token("a") + self.files_with_token("b"), [])

    def test_a_secret_is_hidden_in_an_error_and_keeps_its_environment_on_the_node(self):
        self.start("a", "uv")
        self.lab.run("a", "secret", "set", "LAB_TOKEN", input=TOKEN)
        failing = self.add_repository("private/fails.git", "int(os.environ['LAB_TOKEN'])", "${LAB_TOKEN}")
        self.write({"requirements.txt": f"lib @ {failing}"})
        self.assertIn("base 10: '****'", self.value("lib", "--secret", "LAB_TOKEN"))
        self.assertEqual(self.files_with_token("a"), [])
        keeping = self.add_repository("private/keeps.git", "os.environ['LAB_TOKEN']", "${LAB_TOKEN}")
        self.write({"requirements.txt": f"lib @ {keeping}"})
        self.assertIn("got 1", self.python("import lib; print('got', 1)", "--secret", "LAB_TOKEN"))
        (listed,) = self.lab.json("a", "env", "list")["environments"]
        (copy,) = self.lab.json("a", "env", "show", listed["id"])["copies"]
        self.assertIn("contains a secret", copy["obstacle"])

    def test_a_project_of_uv_and_a_private_index_get_their_secrets(self):
        self.start("a", "uv")
        with_token = self.url.replace("://", f"://ada:{TOKEN}@")
        self.lab.run("a", "secret", "set", "GIT_CONFIG_PARAMETERS", input=f"'url.{with_token}/.insteadOf={self.url}/'")
        self.lab.run("a", "secret", "set", "LAB_TOKEN", input=TOKEN)
        self.write(
            {"pyproject.toml": f'{DEMO}dependencies = ["lib @ {self.add_repository("private/lib.git")}"]\n[tool.uv]\n'}
        )
        self.assertIn("got from git", self.value("lib", "--secret", "GIT_CONFIG_PARAMETERS"))
        self.add_wheel("private", "tinya", "3.0")
        self.replace({"requirements.txt": f"-i {with_token.replace(TOKEN, '${LAB_TOKEN}')}/private/\ntinya\n"})
        self.assertIn("got 3.0", self.value("tinya", "--secret", "LAB_TOKEN"))
        self.assertEqual(self.files_with_token("a"), [])

    @pytest.mark.gate
    def test_uv_run_takes_further_packages_from_the_index_of_the_node(self):
        self.start("a", "uv")
        own = f'[[tool.uv.index]]\nurl = "{self.url}/extra/"\ndefault = true\n'
        for files, expected in [
            ({"README": ""}, "2.0 from main"),
            ({"pyproject.toml": DEMO + 'dependencies = ["tinya"]\n[tool.uv]\n'}, "2.0 from main"),
            ({"pyproject.toml": DEMO + own}, "1.0 from extra"),
        ]:
            self.replace(files)
            command = ["uv", "run", "--with", "tinyb", "python", "-c", "import tinyb; print('got', tinyb.V)"]
            self.assertIn(f"got {expected}", self.fnode("submit", "--follow", "--", *command))

    @pytest.mark.gate
    def test_pixi_and_conda_are_named(self):
        self.start("a", "uv")
        self.assertRegex(self.fnode("doctor"), "conda .*(no micromamba|not on the PATH of the running node)")
        self.write({"pyproject.toml": DEMO + 'dependencies = ["tinya"]\n[tool.pixi.dependencies]\nffmpeg = "*"\n'})
        self.lab.environment["PATH"] = "/usr/bin:/bin"
        self.assertIn("cannot install the packages of pyproject.toml", self.value("tinya"))
        self.write({"pixi.lock": ""})
        self.assertIn("cannot install the packages of pixi.lock", self.value("tinya"))
