"""The loggers of torch, tensorboardX, Lightning and Transformers. It runs with the Python of
`scripts/test-tools training` and the packages of `scripts/test-tools loggers`."""

import json

from node.tests.loggers.logger_case import LoggerCase
from testing.lab import until

WRITER = """
    import numpy
    from {} import SummaryWriter
    writer = SummaryWriter()
    for step in range(2):
        writer.add_scalar("Loss/train", 0.1 + step, step)
        writer.add_scalars("acc", {{"a": 1, "b": 2}}, step)
    writer.add_histogram("weights", numpy.arange(9), 0)
    writer.add_image("in/put", numpy.zeros((3, 4, 4)), 7)
    writer.add_hparams({{"lr": 0.001, "net": "wide", "layers": 3}}, {{"hparam/acc": 0.5}})
    gate("end")
"""
LIGHTNING = """
    import lightning, torch
    from lightning.pytorch.loggers import CSVLogger, TensorBoardLogger, WandbLogger
    class Model(lightning.LightningModule):
        def __init__(self, rate=0.1, wide=True):
            super().__init__()
            self.save_hyperparameters()
            self.layer = torch.nn.Linear(1, 1)
        def training_step(self, batch, _):
            self.log("loss", 1 / (self.global_step + 1))
            return self.layer(batch).sum()
        def validation_step(self, batch, _):
            self.log("val_loss", self.current_epoch + 0.5, batch_size=1)
        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.1)
    data = torch.utils.data.DataLoader(torch.ones(4, 1))
    loggers = [TensorBoardLogger("logs"), CSVLogger("logs", flush_logs_every_n_steps=1), WandbLogger()]
    options = dict(max_epochs=2, log_every_n_steps=2, enable_progress_bar=False, enable_checkpointing=False)
    lightning.Trainer(logger=loggers[{}], **options).fit(Model(), data, data)
"""


class Writers(LoggerCase):
    def check(self, package):
        job = self.begin(WRITER.format(package))
        curves = {"Loss/train": [(0, 0.1), (1, 1.1)], "acc/a": [(0, 1), (1, 1)], "acc/b": [(0, 2), (1, 2)]}
        curves["hparam/acc"] = [(0, 0.5)]
        until(lambda: self.curves(job).keys() >= curves.keys(), "all values, without a flush")
        until(lambda: self.artifacts(job), "the image")
        self.open_gate("end")
        self.assertEqual(self.curves(self.completed(job)), curves)
        self.assertEqual(self.params(job), {"lr": 0.001, "net": "wide", "layers": 3})
        self.assertEqual(self.artifacts(job), ["media/in/put/step_7.png"])
        self.assertEqual(self.artifact(job, "media/in/put/step_7.png")[:4], b"\x89PNG")

    def test_torch(self):
        self.check("torch.utils.tensorboard")

    def test_tensorboardx(self):
        self.check("tensorboardX")

    def test_a_paused_trial_continues_from_its_checkpoint(self):
        self.script("""
            import json, signal, sys, tensorboardX
            path, x = os.environ["FNODE_CHECKPOINT_DIR"] + "/epoch", float(sys.argv[1])
            signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
            with tensorboardX.SummaryWriter() as writer:
                for epoch in (3,) if os.path.exists(path) else (1, 2):
                    writer.add_scalar("loss", x + 1 / 2**epoch, 10 * epoch)
                    open(path, "w").write(str(epoch))
                if epoch == 2:
                    gate("never")
        """)
        definition = {"command": ["python3", "train.py", "${x}"], "method": "grid", "parameters": {"x": [1, 2]}}
        trials = self.sweep(
            {
                **definition,
                "metric": {"name": "loss", "goal": "minimize"},
                "early_terminate": {"type": "asha", "max_step": 3},
            }
        )
        found = [(trial["state"], trial["value"]) for trial in trials]
        self.assertEqual(found, [("completed", 1.125), ("pruned", 2.25)], json.dumps(trials))
        self.assertEqual(self.curve(trials[0]["job"], "loss"), [(10, 1.5), (20, 1.25), (30, 1.125)])


class Frameworks(LoggerCase):
    def test_lightning_with_each_logger_and_with_all(self):
        for loggers in ("0", "1", "2", ":"):
            with self.subTest(loggers):
                job = self.train(LIGHTNING.format(loggers))
                curves = self.curves(job)
                self.assertEqual(curves.keys() - {"trainer/global_step"}, {"loss", "val_loss", "epoch"})
                losses = [(step, round(value, 6)) for step, value in curves["loss"]]
                self.assertEqual(losses, [(step, round(1 / (step + 1), 6)) for step in (1, 3, 5, 7)])
                self.assertEqual(curves["val_loss"], [(3, 0.5), (7, 1.5)])
                self.assertEqual(self.params(job), {"rate": 0.1, "wide": True})

    def test_transformers_with_tensorboard_and_wandb(self):
        job = self.train("""
            import json, transformers
            config = transformers.GPT2Config(n_layer=1, n_head=1, n_embd=4, vocab_size=8, n_positions=4)
            data = [{"input_ids": [1, 2, 3], "labels": [1, 2, 3]}] * 8
            options = dict(max_steps=6, logging_steps=2, learning_rate=0.01, save_strategy="no", use_cpu=True)
            args = transformers.TrainingArguments("out", report_to=["tensorboard", "wandb"], **options)
            trainer = transformers.Trainer(transformers.GPT2LMHeadModel(config), args, train_dataset=data)
            trainer.train()
            json.dump(trainer.state.log_history, open("history.json", "w"))
        """)
        history, curves = json.loads((self.get(job) / "history.json").read_text()), self.curves(job)
        self.assertEqual(curves["train/loss"], [(entry["step"], entry["loss"]) for entry in history[:3]])
        self.assertEqual([name for name in curves if name.startswith(("tensorboard/", "wandb/"))], [])
        self.assertEqual(curves["train_loss"][0][1], history[-1]["train_loss"])
        self.assertEqual((self.params(job)["learning_rate"], self.params(job)["n_embd"]), (0.01, 4))

    def test_transformers_without_a_logger_has_its_curves_while_it_runs(self):
        job = self.begin("""
            import json, transformers
            class Pause(transformers.TrainerCallback):
                def on_step_begin(self, args, state, control, **more):
                    if state.global_step == 4:
                        gate("seen")
            config = transformers.GPT2Config(n_layer=1, n_head=1, n_embd=4, vocab_size=8, n_positions=4)
            data = [{"input_ids": [1, 2, 3], "labels": [1, 2, 3]}] * 8
            options = dict(max_steps=6, logging_steps=2, eval_strategy="steps", save_steps=6, use_cpu=True)
            args = transformers.TrainingArguments("out", report_to="none", learning_rate=0.01, **options)
            model = transformers.GPT2LMHeadModel(config)
            trainer = transformers.Trainer(model, args, train_dataset=data, eval_dataset=data, callbacks=[Pause])
            trainer.train()
            open("oracle", "w").write(json.dumps(trainer.state.log_history, indent=1))
        """)
        until(lambda: self.job(job).get("metrics", {}).get("eval_loss", {}).get("count") == 2)
        self.open_gate("seen")
        curves, expected = self.curves(self.completed(job)), {}
        for entry in json.loads((self.get(job) / "oracle").read_text()):
            for name in entry.keys() - {"step"}:
                expected.setdefault(name, []).append((entry["step"], entry[name]))
        self.assertEqual(curves.keys(), expected.keys())
        self.assertEqual([curves["loss"], curves["eval_loss"]], [expected["loss"], expected["eval_loss"]])
        self.assertEqual(self.params(job)["learning_rate"], 0.01)
