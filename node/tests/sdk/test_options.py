"""Every option of a job goes through every way to start or change work, and is read back.

The options come from the help of the program. The oracle is the job that `fnode submit` makes of the same options.
"""

import itertools
import json
import shlex
import subprocess
import unittest

import pytest
from node.tests.sdk import cases  # noqa: F401
from testing.lab import Lab, until

from foundations._jobs.option_kinds import KINDS

# Options that fit together, as `job show --json` prints them. A new option that is not here gets a value by its kind.
SETS = [
    """--project=other --name=given --cpus=0.5 --memory=3GiB --gpus=2 --gpu-memory=5GiB --gpu-model=a100
    --gpu-vendor=nvidia --gpu-share=6GiB --python=3.10 --label=rack=b --node=a --data=/data --dataset=in=images@v1:*.txt
    --model=net@v1 --env=WORD=it's=-so --secret=KEY --params={"a":1} --packages=gpu.txt --environment=lenient --no-capture
    --no-outputs --warm --archive=file:///archive --cache-store=file:///cache --array=1-3%2 --timeout=2h --retries=2
    --on-lost=fail --lost-after=7m --priority=-5 --after=EARLIER:all_done --checkpoint=out --resume-args=again --grace=1m --signal=USR1@10m""",
    "--nodes=2:3 --processes=2 --shared-directory --hang-timeout=5m --outside --no-env --preemptible --priority=0 --input=old=ENDED:*.txt",
    "--engine=dask --interruptible --pool=spare --image=lab/none:1 --no-entrypoint --no-bundle",
    "--python=3.10 --active-env",
    "--nodes=2 --separate-directories --chdir=extras --git --writes=made",
    "--packages=extras/pyproject.toml --extra=gpu --build-env=FORCE_CUDA=1",
    "--cache --cache-ttl=1h --files=*.txt --metrics=scores.dat",
]
COMMAND = ["echo", "$PORT"]
# What a job shows of its options, in the fields that it had before `options`.
FIELDS = """cpu_milli memory_bytes gpus gpu_memory_bytes gpu_model gpu_vendor gpu_share_bytes python labels nodes data
    secrets timeout_s retries on_lost node_count processes engine hang_timeout_s preemptible outside interruptible pool
    image""".split()
UNRELATED = "--env=UNRELATED=1"
CALL = """
import os, time, foundations
future = foundations.Executor(**{}).submit(abs, 1)
while not future.job_id and not future.done():
    time.sleep(0.05)
while future.job_id and not any(job["id"] == future.job_id for job in foundations._client.default().jobs()):
    time.sleep(0.05)
print(future.job_id or future.result(), flush=True)
os._exit(0)
"""


def name_of(word):
    return word[2:].partition("=")[0]


def keywords(words):
    texts = {name_of(word).replace("-", "_"): word.partition("=")[2] for word in words}
    return {name: int(text) if text.isdigit() else text or True for name, text in texts.items()}


class Options(unittest.TestCase):
    maxDiff = None

    @classmethod
    def setUpClass(cls):
        lab = cls.lab = Lab.of(cls)
        lab.start("a", "--label", "rack=b", config='containers = "off"\n')
        lab.run("a", "pause")
        ada = cls.ada = lab.colleague("ada", "a")
        for path in ("p/requirements.txt", "p/gpu.txt", "files/a.txt"):
            ada.write(path, "six\n")
        ada.write("p/extras/pyproject.toml", "[project.optional-dependencies]\ngpu = []\n")
        lab.execute(["git", "init", "-q", ada.home / "p"])
        ada.run("dataset", "add", "default/images", "files")
        ada.run("model", "add", "default/net", "files")
        ada.run("secret", "set", "KEY", input="value")
        lab.start("t", "--temporary", "--pool", "spare", "--cpus", "0.1", config='containers = "off"\n')
        lab.meet()
        lab.run("a", "resume")
        ended = ada.json("submit", "--no-bundle", "--wait", "--", "true")["id"]
        lab.run("a", "pause")
        earlier = ada.json("submit", "--no-bundle", "--", "true")["id"]
        cls.sets = [text.replace("EARLIER", earlier).replace("ENDED", ended).split() for text in SETS]
        # `--each-checkpoint` has only one way, and training/test_evaluations.py tests it.
        for name in sorted(KINDS.keys() - keywords(sum(cls.sets, [])) - {"each_checkpoint"}):
            cls.sets.append(["--" + name.replace("_", "-") + {"flag": "", "duration": "=7m"}.get(KINDS[name], "=2")])
        cls.numbers, cls.oracles = itertools.count(), {}

    def json(self, *words):
        return self.ada.json(*words, cwd=self.ada.home / "p")

    def python(self, code, words):
        code = f"import foundations; options, command = {keywords(words)}, {COMMAND}; print({code})"
        return self.ada.python(code, cwd=self.ada.home / "p").split()[-1]

    def show(self, job):
        return self.json("job", "show", job)

    def new_name(self):
        return f"work-{next(self.numbers)}"

    def files(self, words, *flag):
        return [] if "--no-bundle" in words else [*flag, "."]

    def taken(self, *command, refuses=""):
        """The sets without the options that the command refuses. It must give a reason for those, and hide them."""
        shown = self.ada.run(*command, "--help").replace("[=", " ").split()
        for words in self.sets:
            for word in words:
                if name_of(word) in refuses.split():
                    self.assertRegex(self.ada.refused(*command, word), f"^fnode: --{name_of(word)}: .*; .*; see .*\n$")
                else:
                    self.assertIn("--" + name_of(word), shown)
        return self.without(refuses)

    def without(self, names):
        return [[word for word in words if name_of(word) not in names.split()] for words in self.sets]

    def check(self, job, words, own=""):
        """The job has the options, and no others except those that its kind has of its `own`."""
        details, given = self.show(job), set(map(name_of, words))
        ignored = {"project", "name", *own.split()} - given | {"env"}
        self.assertEqual(
            {word for word in details["options"] if word in words or name_of(word) not in ignored}, set(words)
        )
        key = tuple(word for word in words if word != UNRELATED)
        if key not in self.oracles:
            self.oracles[key] = self.show(self.submit(key))
        for field in set(FIELDS) - set(own.replace("-", "_").split()):
            self.assertEqual(details.get(field), self.oracles[key].get(field), field)
        if "no-bundle" not in own:
            self.assertEqual(*(it.get("environment", {}).get("path") for it in (details, self.oracles[key])))

    def check_changes(self, sets, start, change, own="", fresh=()):
        """A change can give each option, keeps it at an unrelated change and with new files, and can remove it."""
        for words in sets:
            with self.subTest(words=words):
                work = start([])
                needs_files = self.files(words, *fresh) if {"--active-env", "--git"} & set(words) else []
                work, job = change(work, *words, *needs_files)
                self.check(job, words, own)
                for files in ([], self.files(words, *fresh)):
                    work, job = change(work, UNRELATED, *files)
                    self.check(job, [word for word in words if name_of(word) != "after"] + [UNRELATED], own)
                names = set(map(name_of, words)) - {"project", "name", "hang-timeout", "no-bundle"}
                removals = [
                    f"--{name}={'false' if KINDS[name.replace('-', '_')] == 'flag' else 'none'}" for name in names
                ]
                self.check(change(work, *removals)[1], [word for word in words if word == "--no-bundle"], own)

    def submit(self, words):
        return self.json("submit", *words, "--", *COMMAND)["id"]

    def test_submit_and_the_command_that_the_page_copies(self):
        for words in self.sets:
            job = self.submit(words)
            self.check(job, words)
            copy = self.show(self.json(*shlex.split(self.show(job)["submit_command"])[1:])["id"])
            self.check(copy["id"], words)
            self.assertEqual(copy["command"], COMMAND)

    def test_the_usual_options_of_a_project(self):
        self.ada.write("p/fnode.toml", 'options = ["--gpus=2", "--gpu-model=a100", "--timeout=2h"]')
        self.addCleanup((self.ada.home / "p/fnode.toml").unlink)
        usual = ["--gpus=2", "--gpu-model=a100", "--timeout=2h"]
        self.assertEqual(self.show(self.submit([]))["timeout_s"], 7200)
        of_python = self.python("foundations.submit(command=command).job_name()", [])
        for job in self.sweep([]), self.pipeline([])["steps"][0]["job"]["id"], of_python:
            self.assertLessEqual(set(usual), set(self.show(job)["options"]))
        given = self.show(self.submit(["--gpus=0", "--timeout=1h"]))
        self.assertEqual((given["gpus"], given.get("gpu_model"), given["timeout_s"]), (0, None, 3600))
        for word, cause in ("--gpus 1", "write for example --gpus=1"), ("--name=x", "give it with the command"):
            self.ada.write("p/fnode.toml", f'options = ["{word}"]')
            self.assertIn(cause, self.ada.refused("submit", "--", "true", cwd=self.ada.home / "p"))

    def test_rerun(self):
        def rerun(job, *words):
            return [self.json("job", "rerun", job, *words)["id"]] * 2

        self.check_changes(self.taken("job", "rerun", "x"), self.submit, rerun, fresh=["--fresh"])

    def test_a_rerun_takes_other_arguments(self):
        job = self.submit([])
        for given, command in ((["--epochs", "20"], [*COMMAND, "--epochs", "20"]), (["sh", "-c", "ls"],) * 2):
            job = self.json("job", "rerun", job, "--", *given)["id"]
            self.assertEqual(self.show(job)["command"], command)
        self.assertIn("would ignore", self.ada.refused("job", "rerun", job, "--", "--epochs=20"))

    def test_what_options_imply_is_derived_anew(self):
        for first, change, result in [
            ("--pool=spare", "--timeout=1h", "--pool=spare --timeout=1h"),
            ("--gpus=2 --gpu-model=a100", "--gpus=0", ""),
            ("--gpus=2", "--gpu-model=a100", "--gpus=2 --gpu-model=a100"),
            ("--image=lab/none:1 --gpus=1", "--image=none", "--gpus=1"),
            (
                "--no-env --model=net",
                "--packages=gpu.txt --dataset=images",
                "--packages=gpu.txt --dataset=images@v1 --model=net@v1",
            ),
        ]:
            self.check(self.json("job", "rerun", self.submit(first.split()), *change.split())["id"], result.split())

    def test_a_job_inherits_the_cache_mode_unless_it_has_its_own(self):
        for word, mode in (("--env=none", "off"), ("--env=FNODE_CACHE=verify:0.1", "verify:0.1")):
            job = self.ada.json("submit", "--no-bundle", word, "--", "true", variables={"FNODE_CACHE": "off"})["id"]
            self.assertEqual(self.show(job)["env"], {"FNODE_CACHE": mode})

    def test_a_batch_script(self):
        self.ada.write("p/batch.sh", "#!/bin/sh\n#SBATCH --comment=none\n")
        for words in self.without("processes engine no-bundle"):
            self.check(self.json("submit", *words, "--sbatch", "batch.sh")["id"], words)

    def sweep(self, words, in_file=()):
        content = {
            "command": COMMAND,
            "max_trials": 1,
            "parameters": {"x": {"min": 0.0, "max": 1.0}},
            **keywords(in_file),
        }
        return self.json("sweep", "start", self.ada.write("sweep.yaml", json.dumps(content)), *words)["id"]

    def test_sweeps(self):
        def resume(sweep, *words):
            self.json("sweep", "stop", sweep)
            until(lambda: self.show(self.json("sweep", "show", sweep)["rounds"][-1])["state"] == "stopped")
            self.json("sweep", "resume", sweep, *words)
            return sweep, self.json("sweep", "show", sweep)["rounds"][-1]

        for words in self.taken("sweep", "start", "x", refuses="array params"):
            self.check(self.sweep(words), words, "array")
            self.check(self.sweep([], in_file=words), words, "array")
            job = self.python("foundations.sweep(command, {'x': [1]}, search='grid', **options).id", words)
            self.check(job, words, "array warm environment")
        refuses = "array params project name"
        self.check_changes(
            self.taken("sweep", "resume", "x", refuses=refuses), self.sweep, resume, "array", ["--fresh"]
        )
        for words in self.without(refuses + " after active-env git"):
            sweep = self.sweep([])
            self.json("sweep", "extend", sweep, 1, *words)
            self.check(self.json("sweep", "show", sweep)["rounds"][-1], words, "array after")

    def pipeline(self, words):
        self.ada.write("p/pipeline.yaml", json.dumps({"steps": {"only": {"command": COMMAND, **keywords(words)}}}))
        return self.json("pipeline", "run", "pipeline.yaml")

    def test_steps(self):
        for words in self.without("project"):
            job = self.pipeline(words)["steps"][0]["job"]["id"]
            self.check(job, words)
            self.check(self.json(*shlex.split(self.show(job)["submit_command"])[1:])["id"], words)

    @pytest.mark.thorough
    def test_retries_of_pipelines(self):
        def retry(pipeline, *words):
            words = [word for word in words if word != "."]
            return pipeline, self.json("pipeline", "retry", pipeline, "--from=only", *words)["steps"][0]["job"]["id"]

        sets = self.taken("pipeline", "retry", "x", refuses="project name array no-outputs active-env files writes git")
        self.check_changes(sets, lambda words: self.pipeline(words)["id"], retry, "after", ["--fresh"])

    @pytest.mark.thorough
    def test_schedules(self):
        def add(words):
            return self.json("schedule", "add", "@yearly", "--name", self.new_name(), *words, "--", *COMMAND)["name"]

        def edit(name, *words):
            self.json("schedule", "edit", name, *words)
            return name, self.json("schedule", "run", name)["job"]

        self.check_changes(self.taken("schedule", "edit", "x", refuses="after input"), add, edit)
        for words in self.without("after input name"):
            self.check(self.json("schedule", "run", add(words))["job"], words)
            code = f"foundations.schedules.add('@yearly', command, name={self.new_name()!r}, **options).run()"
            self.check(self.python(code, words), words)

    LASTING = """name nodes processes engine shared-directory separate-directories hang-timeout preemptible outside interruptible pool array after timeout signal lost-after
        retries on-lost checkpoint no-outputs no-capture archive warm input cache cache-ttl no-trace files metrics writes chdir git resume-args"""

    @pytest.mark.thorough
    def test_services(self):
        def start(words):
            name = self.new_name()
            self.json("service", "start", name, "--no-wait", *self.files(words), *words, "--", *COMMAND)
            return name

        def replica(name):
            job = f"{name}@{self.json('service', 'show', name)['revisions'][0]['number']}"
            until(lambda: self.ada.call("job", "show", job).returncode == 0, job)
            return job

        def update(name, *words):
            self.json("service", "update", name, "--no-wait", *words)
            return name, replica(name)

        own = "priority no-outputs on-lost"
        for words in self.taken("service", "start", "x", refuses=self.LASTING):
            self.check(replica(start(words)), words, own)
            given = (
                f"{self.new_name()!r}, directory={next(iter(self.files(words)), None)!r}, command=command, wait=False"
            )
            self.check(replica(self.python(f"foundations.services.start({given}, **options).name", words)), words, own)
        # Its --model says what it serves.
        self.check_changes(self.without(self.LASTING + " project model"), start, update, own)

    @pytest.mark.thorough
    def test_workspaces(self):
        def start(name, *words):
            return self.json("workspace", "start", name, "--no-wait", "--print", *words)["job"]

        for words in self.taken("workspace", "start", "x", refuses=self.LASTING + " no-bundle no-entrypoint params"):
            name, only_there = self.new_name(), ["--only-there"] * ("--node=a" in words)
            # Without an environment, its job needs no bundle.
            own = "priority no-outputs no-bundle no-entrypoint environment dataset after"
            job = start(name, ".", *words, *only_there)
            self.check(job, words, own)
            self.assertEqual(start(name, ".", *words, *only_there), job, "the same command only opens it")
            self.json("workspace", "stop", name)
            self.check(start(name, UNRELATED), [*words, UNRELATED], own)

    def test_shells(self):
        refuses = "nodes processes engine shared-directory separate-directories hang-timeout array retries on-lost preemptible outside interruptible pool checkpoint resume-args warm cache cache-ttl no-trace"
        for words in self.taken("shell", refuses=refuses):
            command = self.lab.command("a", "shell", *self.files(words), *words)
            variables = {name: str(value) for name, value in {**self.lab.environment, **self.ada.variables}.items()}
            streams = {"stdin": subprocess.DEVNULL, "stderr": subprocess.PIPE, "text": True}
            with subprocess.Popen(command, cwd=self.ada.home / "p", env=variables, **streams) as shell:
                try:
                    self.check(next(line for line in shell.stderr if "is queued" in line).split()[2], words, "on-lost")
                finally:
                    shell.terminate()

    def test_python(self):
        for words in self.without("params"):
            self.check(
                self.python("foundations.submit(command=command, **options).job_name()", words), words, "environment"
            )
        for words in self.without(
            "params array no-outputs nodes processes engine shared-directory separate-directories hang-timeout"
        ):
            code = CALL.format(keywords(words))
            self.check(self.ada.python(code, cwd=self.ada.home / "p").split()[-1], words, "environment array")
