"""Two colleagues whose jobs differ in what is outside of their directory: home, name, node variables and packages."""

import hashlib
import os
import sys
import unittest
import venv
from pathlib import Path

from node.tests.cache.traced_case import Lab, tree


class Workplace:
    """A person with a node of the same name, a token, a folder on a shared disk, and an own Python."""

    def __init__(self, lab, name):
        self.lab, self.name = lab, name
        self.home = lab.disk(name) / "home"
        self.scratch = lab.shared / "scratch" / name
        self.python = lab.disk(name) / "python"
        self.packages = self.python / "lib/python{}.{}/site-packages".format(*sys.version_info)
        self.scratch.mkdir(parents=True)
        venv.create(self.python, symlinks=True)
        self.install("one")
        self.put_program("one")
        variables = {"USER": name, "LOGNAME": name, "PATH": f"{self.python}/bin:{self.home}/bin:{os.environ['PATH']}"}
        variables.update(dict.fromkeys(["HF_HOME", "HF_HUB_CACHE", "HF_DATASETS_CACHE"]))
        lab.start(name, config=self.config("one"), variables=variables)
        lab.meet()
        self.person = lab.colleague(name, name)
        self.person.run("secret", "set", "WANDB_API_KEY", input=f"key of {name}")

    def config(self, data):
        return f'[env]\nDATA_ROOT = "{self.lab.shared / data}"\n'

    def set_data_root(self, data):
        self.lab.stop(self.name)
        (self.lab.home(self.name) / "config.toml").write_text(self.config(data))
        self.lab.restart(self.name)
        self.lab.meet()

    def install(self, text):
        """The version stays. The module is too large to count by itself."""
        module = write(self.packages / "lablib.py", f"VALUE = {text!r}\n" + "#" * (1 << 20))
        digest = hashlib.sha256(module.read_bytes()).hexdigest()
        write(
            self.packages / "lablib-0.1.dist-info/RECORD",
            f"lablib.py,sha256={digest},\n../../../bin/tool,{self.name},\n",
        )
        self.edit_package("one")
        self.forget_compiled()

    def edit_package(self, text):
        write(self.packages / "small.py", f"VALUE = {text!r}")
        self.forget_compiled()

    def forget_compiled(self):
        """Python misses a change within one second."""
        for compiled in self.packages.glob("__pycache__/*"):
            compiled.unlink()

    def put_program(self, text):
        write(self.python / "bin/tool", f"#!{self.python}/bin/python\nprint({text!r})").chmod(0o755)

    def run(self, script, *options, files=None):
        """Runs a script of the shell on this person's node, in a new directory. The result has `is_hit`."""
        directory = f"project{len(os.listdir(self.person.home))}"
        for path, text in {"main.sh": script, **(files or {})}.items():
            self.person.write(f"{directory}/{path}", text)
        words = ["run", f"--node={self.name}", "--secret=WANDB_API_KEY", *options, "--", "sh", "main.sh"]
        done = self.person.call(*words, cwd=directory, variables={"HF_TOKEN": f"hf_{self.name}0123"})
        assert done.returncode == 0, done.stdout + done.stderr
        done.is_hit = "fnode: reuses " in done.stderr
        return done

    def files(self):
        """All that a script can have written outside."""
        return [tree(root) for root in (self.home, self.lab.shared)]


def write(path: Path, text: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


class ColleaguesCase(unittest.TestCase):
    maxDiff = None

    @classmethod
    def setUpClass(cls):
        cls.lab = Lab.of(cls)
        cls.ada, cls.boris = Workplace(cls.lab, "ada"), Workplace(cls.lab, "boris")

    def compare(self, who, script, **more):
        """A hit must print and leave what the job does without the cache."""
        done = who.run(script, "--cache", **more)
        if done.is_hit:
            files = who.files()
            self.assertEqual((done.stdout, files), (who.run(script, **more).stdout, who.files()), done.stderr)
        return done

    def hits(self, who, script, **more):
        done = self.compare(who, script, **more)
        self.assertTrue(done.is_hit, done.stderr)

    def misses(self, reason, who, script, **more):
        self.assertRegex(self.compare(who, script, **more).stderr, f"fnode: runs because .*{reason}")
