"""Makes the usual calls of W&B, and prints what each returns or raises. `with_wandb.py` compares two modes with it."""

import pathlib

import numpy
import wandb

CALLS = """
run = wandb.init(project="p", name="n", group="g", job_type="j", tags=["a"], notes="text", config={"lr": 0.1})
run.name, run.group, run.job_type, run.tags, run.notes, run.project, run.url, run.sweep_id, run.resumed, run.disabled
run.offline, run.step, run.start_time > 0, run.path.endswith(run.id)
run.summary["_step"]
run.define_metric("acc", summary="max").name
run.define_metric("val/*", summary="min,mean,last,first"); run.define_metric("hidden", summary="none")
run.define_metric("same", summary="copy").name
for acc in (0.5, 1, 0.75): wandb.log({"acc": acc, "val/loss": 1 - acc, "hidden": 1, "same": acc, "a": {"b": acc}})
run.summary["acc"]["max"], run.summary["_step"], run.step
dict(run.summary["val/loss"]), dict(run.summary["a"])
run.summary["same"]
run.summary["_runtime"] >= 0, run.summary["_timestamp"] > 0
sorted(run.summary.keys())
run.log({"n": numpy.float32(2), "a": {"c": 1}}); run.log({"late": 1}, step=10, commit=True)
run.summary["n"], run.summary["_step"], run.summary.a.b, run.summary.get("nothing", 4), "n" in run.summary, run.step
run.summary["best"] = 3; wandb.summary.update({"other": {"x": 1}}); del run.summary["n"]
run.summary.best, run.summary["other"]["x"], run.summary.get("n")
run.summary["nothing"]
run.config.update({"lr": 0.2})
run.config.update({"lr": 0.3}, allow_val_change=True); run.config.setdefaults({"lr": 1, "wd": 0})
dict(wandb.config), run.config_static.lr
run.name = "other"; run.tags += ("b",); run.notes = "more"
run.name, run.tags, run.notes
wandb.mark_preempting(), run.mark_preempting(), wandb.alert("title", "text", level=wandb.AlertLevel.WARN)
[pathlib.Path(path).name for path in wandb.save("weights.txt")]
artifact = wandb.Artifact("net", "model", metadata={"a": 1}); artifact.add_file("weights.txt")
(logged := run.log_artifact(artifact, aliases=["best"])) is artifact, logged.name + "!", logged.type, logged.metadata
(logged := wandb.log_artifact("weights.txt", name="file", type="data")).name, logged.type
wandb.log_artifact("weights.txt").name.replace(run.id, "ID")
wandb.log_model("weights.txt", "model")
run.log_code(".", include_fn=lambda path: path.endswith("weights.txt")).type
run.status().sync_items_pending >= 0
run.log({"h": wandb.Histogram([1, 2]), "t": wandb.Table(["a"], [[1]]), "i": wandb.Image(numpy.zeros((2, 2), "uint8"))})
wandb.init(config={"b": 2}) is run, wandb.config.lr, wandb.config.get("b")
wandb.init(reinit="return_previous") is run, wandb.init(id="other") is run
(second := wandb.init(reinit="create_new")) is run, wandb.run is run, second.finish(), wandb.log({"x": 1}), run.summary["x"]
(third := wandb.init(reinit=True)) is run, wandb.run is third, dict(third.config), third.step
wandb.init(settings=wandb.Settings(reinit="finish_previous")) is third
wandb.finish(exit_code=0), wandb.run
wandb.log({"x": 3})
(alone := wandb.init(reinit="create_new")).log({"y": 1}), wandb.run, alone.finish(), alone.finish()
"""


def shown(value):
    if isinstance(value, tuple):
        return tuple(map(shown, value))
    if hasattr(value, "keys"):
        return {key: shown(value[key]) for key in sorted(value.keys())}
    return float(value) if type(value) is int else value


pathlib.Path("weights.txt").write_text("weights")
names = {"wandb": wandb, "numpy": numpy, "pathlib": pathlib}
for line in CALLS.strip().splitlines():
    try:
        code = compile(line, "call", "eval")
    except SyntaxError:
        code = compile(line, "call", "exec")
    try:
        result = shown(eval(code, names))
    except Exception as error:
        result = f"raises {type(error).__name__}"
    print("=", line[:50], "->", result)
