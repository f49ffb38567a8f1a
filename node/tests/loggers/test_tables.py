"""CSV logs become metrics. These tests need no package; `with_torch.py` and `with_keras.py` have the real writers."""

import itertools
import json
import os
import pathlib
import signal

from node.tests.loggers.logger_case import LoggerCase
from testing.lab import until

# In each of these, the column `@` has the value 1.5 at step 0, and 0.25 at step 1.
FORMS = [
    "epoch,@,time\n0,1.5,00:03\n1,0.25,00:03\n",
    ",Epoch,@\n7,0,1.5\n8,1,0.25\n",
    ",@\n0,1.5\n0,0.25\n",
    "@,lr\n1.5,None\n0.25,None\n",
    '"@","Global_Step","best"\n1.5,0,True\n0.25,1,False',
    "Loss per epoch\nseed,3\n\niteration,@\n-----\n0,1.5\n# saved\n1,0.25\n",
    "# step,@\n0.0e+00,1.5e+00\n1.0e+00,2.5e-01\n",
    "\ufeffepoch,@,optimizer,\r\n0/2,tensor(1.5),adam,\r\n1/2,0.25%,adam,\r\n",
]


class Tables(LoggerCase):
    def logged(self, files, *options):
        return self.train(f"for name, text in {files!r}.items(): open(name, 'wb').write(text.encode())", *options)

    def test_all_usual_forms_give_the_same_curve(self):
        pairs = itertools.product(FORMS, [",", ", ", ";", "\t", " | ", "   "])
        texts = [form.replace(",", separator) for form, separator in pairs if (form[0], separator) != (",", "   ")]
        texts += ["epoch;@\n0;1,5\n1;0,25\n", "epoch,@,val_loss\n0,1.5\n1,0.25,\n"]
        job = self.logged({f"{at}.csv": text.replace("@", f"Loss{at}") for at, text in enumerate(texts)})
        curves = self.curves(job)
        wrong = [text for at, text in enumerate(texts) if curves.pop(f"Loss{at}", None) != [(0, 1.5), (1, 0.25)]]
        self.assertEqual((wrong, curves, self.ok("logs", job)), ([], {}, ""))

    def test_a_point_separates_thousands_only_beside_decimal_commas(self):
        german = "step;a_loss\n500;1.200,5\n1.000;7\n1.500;0,5\n"
        curves = self.curves(self.logged({"a.csv": german, "b.csv": "step;b_loss\n1;1.500\n2;0.25\n"}))
        self.assertEqual(curves, {"a_loss": [(500, 1200.5), (1000, 7), (1500, 0.5)], "b_loss": [(1, 1.5), (2, 0.25)]})

    def test_an_ambiguous_number_is_not_guessed(self):
        job = self.logged({"a.csv": "step;a_loss\n500;9\n1.000;7\n", "b.csv": "step;b_loss\n1;9\n2;1.500\n"})
        self.assertEqual(self.curves(job), {"a_loss": [(500, 9)], "b_loss": [(1, 9)]})
        self.assertRegex(self.ok("logs", job), "a.csv: rows with steps such as 1.000 .* decimals or thousands")
        self.assertRegex(self.ok("logs", job), "b.csv: cells such as 1.500 .* decimals or thousands")

    def test_a_file_that_cannot_be_read_is_named_with_the_cause(self):
        job = self.train(r"""
            open("hparams.yaml", "w").write("net:\n\tdepth: 3\n")
            open("metrics.csv", "w", encoding="cp1252").write("step,loss,g\xfcte\n1,2,3\n")
            open("wide.csv", "w", encoding="utf-16").write("step,loss\n1,2\n")
            open("mac.csv", "w", newline="\r").write("step,loss\n1,2\n")
        """)
        self.assertEqual(self.curves(job), {"loss": [(1, 2)]})
        log = self.ok("logs", job)
        self.assertIn("no parameters from hparams.yaml:2: a tab is not allowed", log)
        self.assertRegex(log, "metrics.csv: the name g.te is not UTF-8")
        for name in "wide.csv", "mac.csv":
            self.assertIn(f"{name} gives no metrics, because it is not UTF-8 text with a line feed", log)

    def test_json_obeys_a_byte_order_mark_and_is_not_repaired(self):
        job = self.train(r"""
            open("results.json", "w", encoding="utf-16").write('{"f1": 0.5}')
            open("log.jsonl", "w", encoding="utf-16").write('{"step": 1, "loss": 3}\n{"step": 2, "loss": 2}\n')
            open("scores.json", "w", encoding="cp1252").write('{"acc_k\xf6ln": 0.5}')
        """)
        self.assertEqual(self.curves(job), {"f1": [(0, 0.5)], "loss": [(1, 3), (2, 2)]})
        self.assertRegex(self.ok("logs", job), "scores.json gives no metrics, .* in UTF-8")

    def test_a_later_row_explains_a_number_of_a_growing_log(self):
        first = r"printf 'step;loss\n1;2.302\n' > a.csv; printf 'step,acc\n1,1\n' > b.csv"
        job = self.submit(first + r"; gate more; printf '2;0.950\n' >> a.csv")
        until(lambda: self.curves(job), "a point")
        self.open_gate("more")
        self.assertEqual(self.curves(self.completed(job))["loss"], [(1, 2.302), (2, 0.95)])

    def test_a_long_state_of_a_trainer_gives_its_curve(self):
        steps = "[{'loss': 1 / step, 'step': step, 'note': 'x' * 5000} for step in range(1, 1001)]"
        job = self.train(
            f"import json; json.dump({{'log_history': {steps}}}, open('trainer_state.json', 'w'), indent=2)"
        )
        self.assertEqual(self.curves(job)["loss"], [(step, 1 / step) for step in range(1, 1001)])

    def test_only_appended_rows_of_a_submitted_log_are_the_jobs(self):
        given = {
            "a.csv": "epoch,a_loss\n0,1\n1,2\n",
            "header.csv": "epoch,header_loss\n0,1\n",
            "counted.csv": "counted_loss,lr\n1,None\n2,None\n",
            "b.jsonl": '{"step": 0, "b_loss": 1}\n{"step": 1, "b_loss": 2}\n',
            "resumed.jsonl": '{"step": 0, "resumed_loss": 1}\n{"step": 1, "resumed_loss": 2}\n',
            "results.jsonl": '{"line_loss": 1.5}\n',
            "scores.json": '{\n"value_loss": 1.5\n}\n',
            "same.csv": "epoch,same_loss\n0,1\n",
            "other.csv": "epoch,other_loss\n0,1\n",
            "unchanged.csv": "epoch,unchanged_loss\n0,1\n",
        }
        appended = {"a.csv": "0,7\n1,8\n", "header.csv": "epoch,header_loss\n0,7\n", "counted.csv": "7,None\n"}
        appended.update({"b.jsonl": '{"step": 0, "b_loss": 7}\n', "resumed.jsonl": '{"step": 2, "resumed_loss": 7}\n'})
        appended.update({"results.jsonl": '{"line_loss": 7.5}\n', "scores.json": '{\n"value_loss": 7.5\n}\n'})
        written = {"same.csv": given["same.csv"], "other.csv": "epoch,other_loss\n0,7\n1,8\n"}
        for name, text in given.items():
            self.write(name, text)
        job = self.train(f"""
            time.sleep(0.05)  # The times of files are coarse.
            for mode, files in ("a", {appended!r}), ("w", {written!r}):
                for name, text in files.items():
                    with open(name, mode) as file:
                        file.write(text)
        """)
        own = {"a": [(0, 7), (1, 8)], "header": [(0, 7)], "counted": [(0, 7)], "b": [(0, 7)], "resumed": [(2, 7)]}
        own.update(line=[(0, 7.5)], value=[(0, 7.5)], same=[(0, 1)], other=[(0, 7), (1, 8)])
        self.assertEqual(self.curves(job), {f"{name}_loss": points for name, points in own.items()})
        self.assertRegex(self.ok("logs", job), r"^fnode: resumed.jsonl was submitted with its rows up to step 1, .*\n$")

    def test_a_submitted_log_that_is_written_again_while_the_job_runs_is_the_jobs(self):
        self.write("log.csv", "epoch,loss\n0,3\n1,2\n")
        job = self.begin("""
            time.sleep(0.05)  # The times of files are coarse.
            with open("log.csv", "w", buffering=1) as log:
                log.write("epoch,loss\\n0,3\\n")
                gate("seen")
                log.write("1,2\\n2,1\\n")
        """)
        until(lambda: self.curves(job), "the first row")
        self.open_gate("seen")
        self.assertEqual(self.curves(self.completed(job)), {"loss": [(0, 3), (1, 2), (2, 1)]})

    def test_a_longer_log_is_the_jobs_unless_the_job_has_read_the_old_rows(self):
        for name in "truncated", "removed", "renamed", "carried":
            self.write(f"{name}.csv", f"epoch,{name}_loss\n0,3\n")
        job = self.train("""
            time.sleep(0.05)  # The times of files are coarse.
            texts = {name: f"epoch,{name}_loss\\n0,3\\n" for name in ("truncated", "removed", "renamed")}
            texts["carried"] = open("carried.csv").read()
            os.remove("removed.csv")
            for name, text in texts.items():
                with open("new" if name == "renamed" else f"{name}.csv", "w") as file:
                    file.write(text + "1,2\\n")
            os.rename("new", "renamed.csv")
        """)
        if os.statvfs(self.lab.base).f_flag & os.ST_NOATIME:
            self.skipTest("the disk has no access times")
        whole = {f"{name}_loss": [(0, 3), (1, 2)] for name in ("truncated", "removed", "renamed")}
        self.assertEqual(self.curves(job), {**whole, "carried_loss": [(1, 2)]})

    def test_a_copy_of_a_submitted_log_is_not_the_jobs(self):
        for name in "copied", "moved", "equal":
            self.write(f"old/{name}.csv", f"epoch,{name}_loss\n0,3\n")
        job = self.train("""
            import shutil
            time.sleep(0.05)  # The times of files are coarse.
            shutil.copy("old/copied.csv", ".")
            shutil.move("old/moved.csv", ".")
            open("equal.csv", "w").write("epoch,equal_loss\\n0,3\\n")
        """)
        if os.statvfs(self.lab.base).f_flag & os.ST_NOATIME:
            self.skipTest("the disk has no access times")
        self.assertEqual(self.curves(job), {"equal_loss": [(0, 3)]})
        self.assertIn(
            "copied.csv gives no metrics, because it is a copy",
            self.ok("logs", self.completed(self.submit("sleep 0.05; cp old/copied.csv ."))),
        )

    def test_a_backup_of_an_earlier_run_gives_no_parameters(self):
        if os.statvfs(self.lab.base).f_flag & os.ST_NOATIME:
            self.skipTest("the disk has no access times")
        self.write("old/hparams.yaml", "lr: 0.1\n")
        self.write("old/metrics.csv", "epoch,loss\n0,1\n")
        trains = "mkdir new; printf 'epoch,loss\\n0,5\\n' > new/metrics.csv"
        for script, expected in (
            (f"cp -r old backup; {trains}; echo 'lr: 0.5' > new/hparams.yaml; cp -r old z", {"lr": 0.5}),
            (f"{trains}; cp old/hparams.yaml new", {"lr": 0.1}),
            ("cp -r old backup", {}),
        ):
            job = self.completed(self.submit(f"sleep 0.05; {script}"))  # The times of files are coarse.
            self.assertEqual(self.job(job).get("params", {}), expected, script)

    def test_rows_that_a_job_carries_over_in_any_way_are_not_its_own(self):
        if os.statvfs(self.lab.base).f_flag & os.ST_NOATIME:
            self.skipTest("the disk has no access times")
        self.write("old/history.csv", "epoch,loss\n0,2\n1,1\n")
        self.write("old/hparams.yaml", "lr: 0.1\n")
        self.write("old/metrics.csv", "epoch,acc\n0,1\n")
        self.write("results.json", '{"f1": 0.5}')
        rows = "printf '2,7\\n3,6\\n'"
        wider = "printf 'epoch,lr,loss\\n0,,2.0\\n1,,1.0\\n2,,7\\n3,,6\\n'"
        for script in (
            f"mkdir new; cp old/history.csv new; {rows} >> new/history.csv",
            f"mv old new; {rows} >> new/history.csv",
            f"cat old/history.csv; sleep 0.05; {wider} > old/history.csv",
            f"cat old/history.csv; {wider} > new.csv",
            f"touch old/*; {{ echo epoch,loss; {rows}; }} > new.csv",
            f"tr -d ' ' < results.json > old_results.json; {rows} >> old/history.csv",
        ):
            job = self.completed(self.submit(f"sleep 0.05; {script}"))  # The times of files are coarse.
            self.assertEqual(self.curves(job), {"loss": [(2, 7), (3, 6)]}, script)
            self.assertEqual(self.job(job).get("params", {}), {}, script)
        job = self.completed(self.submit("sleep 0.05; rm -r old; printf 'epoch,loss\\n0,2\\n1,1\\n2,0\\n' > new.csv"))
        self.assertEqual(self.curves(job), {"loss": [(0, 2), (1, 1), (2, 0)]})

    def test_a_sweep_names_the_trials_that_lack_its_objective(self):
        self.write("train.sh", '[ "$1" = 2 ] || printf "epoch,loss\\n0,$1\\n" > metrics.csv')
        self.write(
            "s.yaml",
            "command: sh train.sh ${x}\nmetric: {name: loss, goal: minimize}\nparameters: {x: [1, 2, 3]}\nmethod: grid\n",
        )
        self.assertIn('trial 1 completed without "loss"', self.ok("sweep", "start", "s.yaml", "--wait"))

    def test_what_a_job_has_loaded_and_written_back_is_not_its_result(self):
        files = {"results.json": {"acc": 0.4}, "history.json": {"loss": [2, 1]}, "scores.json": {"f1": 0.5}}
        for name, value in files.items():
            self.write(name, json.dumps(value))
        job = self.train("""
            import json, pathlib
            files = {name: json.load(open(name)) for name in ("results.json", "history.json")}
            time.sleep(0.05)  # The times of files are coarse.
            files["results.json"]["test_acc"] = 0.7
            files["history.json"]["loss"] += [6, 5]
            for name, value in {**files, "scores.json": {"f1": 0.5}}.items():
                pathlib.Path(name).write_text(json.dumps(value))
        """)
        if os.statvfs(self.lab.base).f_flag & os.ST_NOATIME:
            self.skipTest("the disk has no access times")
        self.assertEqual(self.curves(job), {"test_acc": [(0, 0.7)], "loss": [(2, 6), (3, 5)], "f1": [(0, 0.5)]})
        self.assertIn("results.json was loaded and written back", self.ok("logs", job))

    def test_rows_of_different_curves_are_kept_apart(self):
        files = {
            "a.csv": "epoch,phase,loss\n0,train,4\n1,train,3\n1,val,5\n",
            "b.csv": "step,metric,value\n0,x,1\n0,y,2\n",
        }
        expected = {"train/loss": [(0, 4), (1, 3)], "val/loss": [(1, 5)], "x": [(0, 1)], "y": [(0, 2)]}
        files["c.csv"] = "epoch,step,acc\n0,0,1\n0,1,2\n1,0,3\n"
        files["d.csv"] = "loss,hits,val_loss\n1,,\n"
        files["e.csv"] = "time/iterations,time/total_timesteps,reward\n,64,2\n"
        expected.update(loss=[(0, 1)], reward=[(64, 2)])
        expected.update(acc=[(0, 1), (1, 2), (2, 3)], epoch=[(0, 0), (1, 0), (2, 1)], step=[(2, 0)])
        self.assertEqual(self.curves(self.logged(files)), expected)

    def test_what_is_passed_over_is_named_and_can_be_asked_for(self):
        files = {
            "eeg.csv": "epoch,volts\n3,1\n",
            "fit.dat": "a title\nx y\n5 6\n",
            "odd.csv": 'step,loss\n0,"1,234"\n',
            "bare": "1,2\n",
        }
        job = self.logged(files)
        self.assertEqual(self.curves(job), {})
        self.assertRegex(
            self.ok("logs", job), "odd.csv: cells such as 1,234.*\n.*eeg.csv gives no metrics.*--metrics eeg.csv\n$"
        )
        job = self.logged(files, *(f"--metrics={name}" for name in ("./eeg.csv", "*.dat", "bare", "typo.csv")))
        self.assertEqual(self.curves(job), {"volts": [(3, 1)], "x": [(0, 5)], "y": [(0, 6)]})
        self.assertRegex(self.ok("logs", job), "typo.csv matches no file.*\n.*bare gives no metrics")
        self.assertIn("outside of the job", self.fnode("submit", "--metrics=/tmp/a.csv", "--", "true").stderr)

    def test_a_log_that_gets_a_column_is_read_once_while_the_job_runs(self):
        job = self.begin("""
            os.makedirs("logs/version_0")
            def write(name, mode, text):
                with open("logs/version_0/" + name, mode) as file:
                    file.write(text)
            write("hparams.yaml", "w", "rate: 0.1\\nnet:\\n  wide: true\\nf: !!python/name:torch.relu ''\\n")
            write("metrics.csv", "w", "loss,step\\r\\n3.5,0\\r\\n2.5,1\\r\\n1.")
            gate("more")
            write("metrics.csv", "w", "loss,step,val_loss\\r\\n3.5,0,\\r\\n2.5,1,\\r\\n1.5,2,\\r\\n,2,7\\r\\n")
        """)
        until(lambda: self.curves(job) == {"loss": [(0, 3.5), (1, 2.5)]}, "two points")
        self.open_gate("more")
        self.assertEqual(
            self.curves(self.completed(job)), {"loss": [(0, 3.5), (1, 2.5), (2, 1.5)], "val_loss": [(2, 7)]}
        )
        self.assertEqual(self.params(job), {"rate": 0.1, "net/wide": True})
        self.assertIn(job, self.ok("jobs", "--json", "--where", "metric:val_loss > 6 and param:rate = 0.1"))

    def test_damage_costs_its_own_rows(self):
        job = self.completed(self.submit(r"""printf 'epoch;loss\n0;4\n1;"3\n\xff\0\n2;2;9\n3;1\n4;0.' > fit.log"""))
        self.assertEqual(self.curves(job), {"loss": [(0, 4), (3, 1)]})
        self.assertIn("fit.log is cut off or damaged", self.ok("logs", job))

    def test_a_row_that_is_appended_in_the_first_moment_counts(self):
        self.write("metrics.csv", "epoch,loss\n0,9\n")
        for _ in range(8):
            job = self.lab.json("a", "submit", "--", "sh", "-c", "echo 1,7 >> metrics.csv", cwd=self.project)["id"]
            self.assertEqual(self.curves(self.completed(job)), {"loss": [(1, 7)]})

    def test_an_appended_header_names_the_rows_after_it(self):
        first = r"printf 'epoch,loss,acc\n0,9,1\nacc,epoch,loss\n2,1,8\n' > fit.log"
        job = self.submit(first + r"; gate more; printf '3,2,7\niter,loss,acc\n3,3,3\n' >> fit.log")
        until(lambda: self.curves(job).get("acc") == [(0, 1), (1, 2)], "two points")
        self.open_gate("more")
        expected = {"loss": [(0, 9), (1, 8), (2, 7), (3, 3)], "acc": [(0, 1), (1, 2), (2, 3), (3, 3)]}
        self.assertEqual(self.curves(self.completed(job)), expected)

    def test_each_row_of_fractional_epochs_is_a_step(self):
        job = self.completed(self.submit(r"printf 'epoch,loss\n0.5,9\n1.0,8\n1.5,7\n' > fit.log"))
        expected = {"loss": [(0, 9), (1, 8), (2, 7)], "epoch": [(0, 0.5), (1, 1), (2, 1.5)]}
        self.assertEqual((self.curves(job), self.ok("logs", job)), (expected, ""))

    def test_data_and_submitted_logs_are_no_metrics(self):
        self.write("old/metrics.csv", "loss,step\n9,0\n")
        self.write("history.csv", "epoch,loss\n0,9\n")
        script = r"printf 'id,volts\n0,1\n' > eeg.csv; printf 'epoch 1 loss 2\n2 3 4 5\n' > prose.log"
        script += "; mkdir -p other/a; touch other/.fnode-no-metrics; cp history.csv other/a"
        job = self.completed(self.submit(script))
        self.assertEqual((self.curves(job), self.ok("logs", job)), ({}, ""))

    def test_a_submitted_log_that_the_job_writes_again_is_its_own(self):
        self.write("history.csv", "epoch,loss\n0,9\n")
        job = self.submit(r"printf 'epoch,acc\n0,1\n' > z.csv; gate more; printf 'epoch,loss\n0,9\n' > history.csv")
        until(lambda: self.curves(job), "a point")
        self.open_gate("more")
        self.assertEqual(self.curves(self.completed(job)), {"acc": [(0, 1)], "loss": [(0, 9)]})

    def test_a_log_from_the_checkpoint_goes_on(self):
        first = r"printf 'epoch,loss\n0,9\n1,8\n2,7\n' > $C/fit.log; echo 1 > $C/model; exit 1"
        job = self.submit(rf"[ -e $C/model ] || {{ {first}; }}; printf '2,6\n3,5\n' >> $C/fit.log", "--retries", "1")
        self.assertEqual(self.curves(self.completed(job)), {"loss": [(0, 9), (1, 8), (2, 6), (3, 5)]})

    def test_a_copied_log_and_a_value_of_the_package_appear_once(self):
        job = self.train("""
            import foundations, shutil
            with open("history.csv", "w") as file:
                file.write("epoch,loss\\n")
                for epoch in (1, 2, 3):
                    file.write(f"{epoch},{1 / epoch}\\n")
                    foundations.log_metric("loss", 1 / epoch)
            shutil.copy("history.csv", os.environ["FNODE_CHECKPOINT_DIR"])
        """)
        self.assertEqual(self.curves(job), {"loss": [(1, 1), (2, 1 / 2), (3, 1 / 3)]})

    def test_a_new_daemon_goes_on_where_the_last_one_was(self):
        job = self.submit(r"printf 'epoch,loss\n0,2\n' > a.csv; gate more; printf '1,1\n' >> a.csv")
        until(lambda: self.curves(job), "a point")
        words = {pid: pathlib.Path(f"/proc/{pid}/cmdline") for pid in self.lab.processes("a")}
        (daemon,) = (pid for pid, path in words.items() if path.exists() and b"\0start\0" in path.read_bytes())
        os.kill(daemon, signal.SIGKILL)
        until(lambda: daemon not in self.lab.processes("a"), "the end of the daemon")
        self.lab.restart("a")
        self.open_gate("more")
        self.assertEqual(self.curves(self.completed(job)), {"loss": [(0, 2), (1, 1)]})

    def test_a_sweep_stops_bad_trials_and_finds_its_objective_among_many_metrics(self):
        self.script("""
            import sys
            x, many = float(sys.argv[1]), [f"m{number}" for number in range(1500)]
            with open("history.csv", "w", buffering=1) as file:
                print("epoch", "val/all/loss", *many, sep=",", file=file)
                for epoch in range(2):
                    print(epoch, x, *[1] * len(many), sep=",", file=file)
            if x > 1:
                gate("never")
            # A trial that has ended cannot report.
            while '"reports":[{' not in os.popen("$FNODE_BIN sweep trials $FNODE_SWEEP --json | tr -d ' \\n'").read():
                time.sleep(0.1)
        """)
        definition = {"command": ["python3", "train.py", "${x}"], "method": "grid", "parameters": {"x": [1, 2]}}
        definition["metric"] = {"name": "val/all/loss", "goal": "minimize"}
        definition.update(max_concurrent=1, early_terminate={"type": "hyperband", "min_iter": 1})
        trials = self.sweep(definition)
        found = [(trial["state"], trial["value"]) for trial in trials]
        self.assertEqual(found, [("completed", 1), ("pruned", 2)], json.dumps(trials))
