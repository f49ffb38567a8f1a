"""Every way to start work, as a function that takes one experiment through it. `test_entrances.py` compares them."""

import json

from node.tests.run.desk_case import ROOT, until

ENTRANCES = []


def entrance(
    *covers,
    is_many=False,
    has_checkpoint=True,
    has_dataset=True,
    is_change=False,
    names_directory=False,
    is_workspace=False,
):
    """`covers` are the commands and the source files that the function tries. A change has had another shell before."""

    def register(function):
        function.covers, function.is_many, function.is_change = covers, is_many, is_change
        function.has_checkpoint, function.has_dataset = has_checkpoint, has_dataset
        function.names_directory, function.is_workspace = names_directory, is_workspace
        ENTRANCES.append(function)
        return function

    return register


class Submitter:
    """Stands in the project with its shell, and collects all that it is told."""

    def __init__(self, case, experiment, entrance):
        self.case, self.lab, self.experiment = case, case.lab, experiment
        self.name = f"{entrance.__name__.replace('_', '-')}-{experiment.seed}"
        self.said, self.streams = "", None
        self.cleanups = []
        self.rate = experiment.rate
        self.command = ["python3", "probe.py", "--rate", str(self.rate)]
        self.params = json.dumps({"rate": self.rate})
        self.keys = {"cpus": 0.1, "env": {"REPORT": self.name}}
        if experiment.has_checkpoint and entrance.has_checkpoint:
            self.keys["checkpoint"] = "outputs"
        if experiment.dataset and entrance.has_dataset:
            self.keys["dataset"] = f"data={experiment.dataset}"
        self.report = f"--env=REPORT={self.name}"
        self.options = [f"--{key}={value}" for key, value in self.keys.items() if key != "env"] + [self.report]
        # The job of these options fails, and reports nothing.
        self.failing = [*self.options, "--env=REPORT="]

    def execute(self, command, is_earlier=False, code=0, is_filter=False, **variables):
        shell = self.experiment.earlier_shell if is_earlier else self.experiment.shell
        variables = {**shell, **self.experiment.activation, **variables, "FILTER": "1" if is_filter else None}
        done = self.lab.execute(
            list(map(str, command)), variables, cwd=self.experiment.directory, input="some rows" * is_filter
        )
        self.streams = done if is_filter else None
        self.case.assertEqual(done.returncode, code, f"{self.name}: {done.stdout}{done.stderr}")
        self.said += "" if is_earlier else done.stdout + done.stderr
        return done.stdout

    def fnode(self, *words, **more):
        return self.execute(self.lab.command("desk", *words), **more)

    def laptop(self, *words, **more):
        return self.execute([*self.case.program, *words], **more)

    def python(self, code):
        path = ":".join(filter(None, [self.experiment.shell.get("PYTHONPATH"), str(ROOT / "node/sdk")]))
        variables = {"FNODE_HOME": self.lab.home("desk"), "FNODE_BIN": self.lab.program, "PYTHONPATH": path}
        start = f"import foundations, subprocess; command, keys, rate = {self.command}, {self.keys}, {self.rate}\n"
        self.execute([self.experiment.python, "-Bc", start + code], FOUNDATIONS_COMMAND_LINE="True", **variables)

    def definition(self, content):
        """A file that is not sent."""
        path = self.experiment.directory / "definition.yaml"
        path.write_text(json.dumps(content))
        return path

    def sweep_file(self):
        parameters = {"rate": {"values": [self.rate]}}
        return self.definition({"command": [*self.command[:-1], "${rate}"], "max_trials": 1, "parameters": parameters})

    def sweep(self, options, **more):
        self.fnode("sweep", "start", self.sweep_file(), "--name", self.name, *options, **more)

    def pipeline(self, **keys):
        step = {"command": self.command, "params": {"rate": self.rate}, **self.keys, **keys}
        return self.definition({"name": self.name, "steps": {"first": {"command": "true", "cpus": 0.1}, "probe": step}})

    def schedule(self, *words, **more):
        self.cleanups.append(["schedule", "remove", self.name])
        self.fnode("schedule", "add", "@yearly", "--name", self.name, *words, **more)

    def service(self, options, **more):
        self.cleanups.append(["service", "stop", self.name])
        self.fnode(
            "service", "start", self.name, ".", "--no-wait", *options, "--", *self.command, "--stay", "$PORT", **more
        )

    def at_night(self):
        self.lab.run("desk", "schedule", "run", self.name)


@entrance("fnode run")
def run(user):
    user.fnode("run", *user.options, "--params", user.params, *user.command, is_filter=True)


@entrance("fnode submit")
def submit(user):
    user.fnode("submit", *user.options, "--params", user.params, "--", *user.command)


@entrance(is_many=True)
def array(user):
    user.fnode("submit", *user.options, "--array=1", "--", *user.command)


@entrance()
def batch_script(user):
    user.fnode("submit", *user.options, "--params", user.params, "--sbatch", "batch.sh", *user.command)


@entrance("fnode shell", names_directory=True, has_checkpoint=False)
def shell(user):
    user.fnode("shell", ".", *user.options, "--", *user.command)


@entrance("fnode job rerun", is_change=True)
def fresh_rerun(user):
    user.fnode(
        "submit", "--name", user.name, *user.failing, "--params", user.params, "--", *user.command, is_earlier=True
    )
    user.fnode("job", "rerun", user.name, "--fresh", ".", user.report)


@entrance()
def rerun_with_other_arguments(user):
    user.fnode("submit", "--name", user.name, *user.failing, '--params={"rate": 9}', "--", *user.command[:-1], "9")
    user.fnode("job", "rerun", user.name, user.report, "--", "--rate", user.rate)


@entrance("node/web/src/ui/job-actions.js", "node/web/src/screens/job/new-job.js")
def web_form(user):
    user.fnode("submit", "--name", user.name, *user.failing, "--", *user.command[:-1], "9")
    form = {"name": "", "command": [*user.command, "--report", user.name], "params": user.params}
    user.python(
        f"from foundations import _client; _client.default().request('POST', '/jobs/{user.name}/rerun', {form})"
    )


@entrance("fnode sweep start", is_many=True)
def sweep(user):
    user.sweep(user.options)


@entrance("fnode sweep extend", is_many=True)
def extended_sweep(user):
    user.sweep(user.failing)
    user.fnode("sweep", "extend", user.name, 1, user.report)


@entrance("fnode sweep resume", is_many=True, is_change=True)
def resumed_sweep(user):
    user.sweep([*user.failing, "--wait"], is_earlier=True, code=1)
    user.fnode("sweep", "resume", user.name, "--failed", "--fresh", ".", user.report)


@entrance("fnode pipeline run")
def step(user):
    user.fnode("pipeline", "run", user.pipeline())


@entrance(is_many=True)
def step_with_sweep(user):
    sweep = user.sweep_file().rename(user.experiment.directory / "definition.sweep.yaml")
    user.fnode("pipeline", "run", user.definition({"steps": {"probe": {"sweep": sweep.name, **user.keys}}}))


@entrance("fnode pipeline retry")
def retried_step(user):
    user.fnode("pipeline", "run", user.pipeline(env={"REPORT": ""}), "--wait", is_earlier=True, code=1)
    user.fnode("pipeline", "retry", user.name, "--fresh", user.pipeline())


@entrance("fnode schedule add")
def schedule(user):
    user.schedule(*user.options, "--params", user.params, "--", *user.command)
    user.at_night()


@entrance()
def scheduled_pipeline(user):
    user.schedule("--pipeline", user.pipeline())
    user.at_night()


@entrance("fnode schedule edit", is_change=True)
def edited_schedule(user):
    user.schedule(*user.options, "--", *user.command, is_earlier=True)
    user.fnode("schedule", "edit", user.name, ".")
    user.at_night()


@entrance("fnode service start", names_directory=True, has_checkpoint=False)
def service(user):
    user.service(user.options)


@entrance("fnode service update", names_directory=True, has_checkpoint=False, is_change=True)
def updated_service(user):
    user.service(user.failing, is_earlier=True)
    user.fnode("service", "update", user.name, ".", "--no-wait", user.report)


@entrance("fnode workspace start", names_directory=True, is_workspace=True, has_checkpoint=False, has_dataset=False)
def workspace(user):
    user.cleanups.append(["workspace", "remove", user.name, "--yes"])
    user.fnode("workspace", "start", user.name, ".", "--no-wait", "--print", *user.options)
    until(lambda: user.lab.json("desk", "workspace", "show", user.name)["state"] == "running")
    user.lab.run("desk", "exec", user.lab.json("desk", "workspace", "show", user.name)["job"], "--", *user.command)


@entrance("node/sdk/foundations/_jobs/submit.py")
def python_job(user):
    user.python("foundations.submit(command=command, params={'rate': rate}, stream_job_logs=False, **keys)")
    (user.experiment.directory / "foundations_job_parameters.json").unlink()


@entrance("node/sdk/foundations/_sweeps/shipping.py", is_many=True)
def python_sweep(user):
    user.python("foundations.sweep([*command[:-1], '${rate}'], {'rate': [rate]}, search='grid', **keys)")


@entrance("node/sdk/foundations/_executor/submitter.py", is_many=True)
def python_call(user):
    user.python("foundations.Executor(**keys).submit(subprocess.check_call, command).result()")


@entrance("node/sdk/foundations/_laptop/submit.py")
def laptop_run(user):
    user.laptop("run", *user.options, "--params", user.params, "--", *user.command, is_filter=True)


@entrance(is_many=True)
def laptop_array(user):
    user.laptop("submit", *user.options, "--array=1", "--", *user.command)
