"""The rules for earlier results, variables and files that the comparison in `test_entrances.py` does not generate."""

import json
import re
import shutil

from node.tests.run import desk_case

SAVES = "mkdir -p outputs/final; echo 1 > outputs/final/weights; echo 2 > prepared"


class Anywhere:
    def files_of_array(self, *options, arguments=()):
        command = ["sh", "-c", "find . -type f ! -name code | sort", "sh", *arguments]
        done = self.fnode("submit", "-q", "--wait", "--array=1", *options, "--", *command)
        return self.fnode("logs", done.stdout.strip() + "/1").stdout.split(), done.stderr

    def test_an_array_gets_a_fetched_checkpoint_only_if_its_user_asks_for_it(self):
        self.write({"code": ""})
        self.sh(SAVES, "--checkpoint=outputs")
        everything = ["./outputs/final/weights", "./prepared"]
        files, said = self.files_of_array(arguments=["--output=outputs"])
        self.assertEqual(files, ["./prepared"])
        self.assertEqual(self.files_of_array(*re.search(r"add (--input) (\S+)", said).groups())[0], everything)
        self.assertEqual(self.files_of_array("--files=outputs", "--files=prepared")[0], everything)
        files, said = self.files_of_array(arguments=["outputs/final"])
        self.assertEqual(files, everything)
        self.assertIn("each job gets outputs/final/weights", said)

    def test_an_array_knows_a_checkpoint_in_a_copy_of_the_directory(self):
        self.write({"code": ""})
        self.sh(f"{SAVES}; echo $FNODE_JOB_ID | tee outputs/final/weights > outputs/last.ckpt", "--checkpoint=outputs")
        self.project = shutil.copytree(self.project, self.project.with_suffix(".copy"), copy_function=shutil.copyfile)
        files, said = self.files_of_array("--checkpoint=outputs")
        self.assertEqual([path for path in files if path.startswith("./")], ["./prepared"])
        self.assertRegex(said, "without the checkpoint in outputs, which was fetched from job [0-9a-f]{8}-")
        self.assertNotIn("./outputs/last.ckpt", self.files_of_array()[0])

    def test_an_array_gets_the_save_that_it_names_and_no_other(self):
        self.write({"code": ""})
        self.sh(
            "mkdir runs/pre runs/ft; echo $FNODE_JOB_ID | tee runs/pre/last.ckpt > runs/ft/next.ckpt",
            "--checkpoint=runs",
        )
        self.assertEqual(self.files_of_array(arguments=["init=runs/pre/last.ckpt"])[0], ["./runs/pre/last.ckpt"])
        said = self.files_of_array("--checkpoint=runs", arguments=["init=runs/pre/last.ckpt"])[1]
        self.assertRegex(said, r"add --input \S+:runs/pre/last.ckpt")
        (self.project / "runs/ft").rename(self.project / "runs/renamed")
        self.assertEqual(self.files_of_array()[0], [])

    def test_an_array_keeps_a_save_that_was_made_by_hand_and_names_it(self):
        self.write({"code": ""})
        self.sh(SAVES, "--checkpoint=outputs")
        self.write({"outputs/final/weights": "by hand"})
        files, said = self.files_of_array("--checkpoint=outputs")
        self.assertIn("./outputs/final/weights", files)
        self.assertIn("already has a checkpoint (outputs/final/weights), from", said)

    def test_a_run_says_whose_save_it_gets_and_how_to_start_without_it(self):
        self.write({"code": ""})
        count = "echo step >> outputs/steps; wc -l < outputs/steps"
        self.sh(count, "--checkpoint=outputs", "--name=first")
        done = self.sh(count, "--checkpoint=outputs")
        job, pattern = re.search(r"of job (\S+), .* add --files '(.*)'", done.stderr).groups()
        self.assertEqual((done.stdout, json.loads(self.fnode("--json", "show", job).stdout)["name"]), ("2\n", "first"))
        done = self.sh(count, "--checkpoint=outputs", "--files", pattern)
        self.assertEqual((done.stdout, self.read("outputs/steps")), ("1\n", "step\n"))
        self.assertNotIn("warning", done.stderr)

    def test_a_run_without_a_checkpoint_path_is_told_of_a_save_unless_it_names_it(self):
        self.write({"code": ""})
        self.sh(SAVES, "--checkpoint=outputs")
        self.assertRegex(self.sh("true").stderr, r"checkpoint \(outputs/final/weights\) of job .* --files '!/outputs'")
        self.assertNotIn("warning", self.fnode("run", "--cpus=0.1", "--", "ls", "outputs/final").stderr)

    def test_a_declared_path_names_the_results_that_it_loses(self):
        self.write({"code": ""})
        self.sh("mkdir -p runs; touch runs/a runs/b", "--writes=runs")
        self.assertIn("removed runs/a and 1 more", self.sh("mkdir -p runs; touch runs/c", "--writes=runs").stderr)

    def test_second_versions_are_not_sent(self):
        copies = ["model.fnode-0a1b2c3d", "out.fnode-0a1b2c3d.7-2/model", "asked.fnode-0a1b2c3d"]
        self.write({**dict.fromkeys([*copies, "notes.fnode-tutorial"], ""), ".fnodeignore": "!asked.*"})
        self.assertEqual(self.fnode("run", "ls").stdout.split(), ["asked.fnode-0a1b2c3d", "notes.fnode-tutorial"])

    def test_the_outputs_of_a_job_may_hide_only_equal_files(self):
        self.write({"code": ""})
        job = self.fnode("submit", "-q", "--wait", "--", "sh", "-c", "echo 1 > rows").stdout.strip()
        self.write({"data/rows": "1\n"})
        self.sh("true", f"--input=data={job}")
        self.write({"data/rows": "2\n"})
        refused = 1 if self.is_laptop else 2
        self.assertIn("would hide your data/rows", self.sh("true", f"--input=data={job}", code=refused).stderr)
        self.assertEqual(self.sh("cat data/rows", f"--input=data={job}", "--files=!/data").stdout, "1\n")


class OnLaptop(Anywhere, desk_case.DeskCase):
    is_laptop = True


class WithNode(Anywhere, desk_case.DeskCase):
    def test_a_dataset_is_refused_over_an_edited_file_that_is_not_sent(self):
        self.write({"data/rows.csv": "morning", "load.sh": "cat data/rows.csv", ".fnodeignore": "data"})
        self.fnode("dataset", "add", "rows", "data")
        words = "run", "--dataset=data=rows", "--files=load.sh", "sh", "load.sh"
        self.assertNotIn("warning", self.fnode(*words).stderr)
        self.write({"data/rows.csv": "noon"})
        self.assertIn("the dataset rows would hide your data/rows.csv", self.fnode(*words, code=2).stderr)

    def test_a_failed_job_names_a_directory_that_it_did_not_get(self):
        self.write({"outputs/final/weights": "", "load.sh": "ls outputs/final", ".fnodeignore": "outputs/"})
        for command in ["test", "-d", "outputs/final"], ["sh", "load.sh"]:
            self.assertIn(
                "did not get your outputs/final;", self.fnode("run", *command, code=1 + (command[0] == "sh")).stderr
            )
        self.assertNotIn("did not get", self.fnode("run", "true", "outputs/final").stderr)
        self.assertNotIn("did not get", self.sh("mkdir made; touch made/log; exit 1", code=1).stderr)

    def test_a_sweep_leaves_out_what_a_colleague_has_fetched(self):
        self.write({"code": ""})
        self.sh(SAVES, "--checkpoint=outputs", XDG_CACHE_HOME=self.lab.base / "colleague")
        self.assertEqual(self.files_of_array()[0], ["./prepared"])

    def test_a_job_does_not_pass_on_what_its_node_has_set(self):
        self.write({"code": ""})
        self.write({"fnode.toml": 'variables = ["MKL_*", "OMP_*"]'})
        done = self.sh("MKL_CBWR=AUTO $FNODE_BIN submit -q --no-bundle --cpus=0.1 -- true")
        self.assertNotIn("warning", done.stdout + done.stderr)
        self.assertEqual(
            json.loads(self.fnode("--json", "show", done.stdout.split()[-1]).stdout)["env"], {"MKL_CBWR": "AUTO"}
        )

    def test_a_resumed_job_names_the_save_by_hand_that_it_does_not_continue(self):
        self.write({"code": ""})
        self.sh(SAVES, "--checkpoint=outputs", "--name=first")
        resume = "job", "rerun", "first", "--resume", "--fresh", ".", "--name=second"
        self.assertNotIn("instead of your", self.fnode(*resume).stderr)
        self.write({"outputs/final/weights": "by hand"})
        self.assertIn("instead of your outputs/final/weights", self.fnode(*resume).stderr)

    def test_a_sweep_names_a_parameter_that_its_command_fixes(self):
        self.write({"sweep.yaml": '{"command": ["echo", "${args}"], "parameters": {"lr": {"values": [1, 2]}}}'})
        start = "sweep", "start", "sweep.yaml", "--cpus=0.1"
        self.assertNotIn("in every trial", self.fnode(*start).stderr)
        self.assertIn("gives it 3 in every trial", self.fnode(*start, "--", "echo", "${args}", "--lr", "3").stderr)

    def test_earlier_work_is_refused_if_its_headers_have_changed(self):
        self.write({"job.sh": "#!/bin/sh\n#SBATCH --time=5 --output=out\ntrue\n"})
        self.fnode("submit", "--name=batch", "--sbatch", "job.sh")
        self.fnode("schedule", "add", "@yearly", "--name=yearly-batch", "--sbatch", "job.sh")
        changes = [("job", "rerun", "batch", "--name=again", "--fresh", "."), ("schedule", "edit", "yearly-batch", ".")]
        self.write({"job.sh": "#!/bin/sh\n#SBATCH -t 5 -o out\necho other\n"})
        for change in changes:
            self.fnode(*change)
        self.write({"job.sh": "#!/bin/sh\n#SBATCH --time=9 --array=1-2\necho other\n"})
        for change in changes:
            self.assertIn("job.sh has changed #SBATCH --array, --output, --time;", self.fnode(*change, code=2).stderr)

    def test_a_pipeline_that_is_read_again_names_its_changed_variables(self):
        self.write(
            {"code.py": "# DROPOUT, WARMUP", "pipeline.yaml": '{"steps": {"only": {"command": "false", "cpus": 0.1}}}'}
        )
        self.fnode("pipeline", "run", "pipeline.yaml", "--name=again", "--wait", code=1, DROPOUT="0.9", WARMUP="5")
        self.assertIn(
            "differs in DROPOUT, WARMUP", self.fnode("pipeline", "retry", "again", "--fresh", DROPOUT="0.5").stderr
        )

    def test_a_rerun_without_new_files_names_a_variable_that_differs(self):
        self.write({"code.py": "# DROPOUT"})
        self.sh("true", "--name=dropout", DROPOUT="0.9")
        self.assertNotIn("keeps its earlier", self.fnode("job", "rerun", "dropout").stderr)
        self.assertIn("keeps its earlier DROPOUT", self.fnode("job", "rerun", "dropout", DROPOUT="0.5").stderr)

    def test_work_that_becomes_an_array_loses_a_fetched_checkpoint(self):
        self.write({"code": ""})
        self.sh("echo $FNODE_JOB_ID > runs/last.ckpt", "--checkpoint=runs")
        command = "--", "find", ".", "-type", "f"
        self.fnode("submit", "--name=single", "--wait", *command)
        self.fnode("schedule", "add", "@yearly", "--name=single-each-year", *command)
        said = self.fnode("job", "rerun", "single", "--name=many", "--array=1", "--wait").stderr
        said += self.fnode("schedule", "edit", "single-each-year", "--array=1").stderr
        self.assertEqual(said.count("without the checkpoint in runs"), 2, said)
        self.fnode("schedule", "run", "single-each-year", "--wait")
        newest = json.loads(self.fnode("--json", "jobs").stdout)["jobs"][0]["id"]
        for job in "many", newest:
            self.assertEqual(self.fnode("logs", f"{job}/1").stdout.split(), ["./code"])
        self.assertIn(
            "write the whole command", self.fnode("schedule", "edit", "single-each-year", "--", "-x", code=2).stderr
        )

    def test_arguments_that_a_batch_script_drops_are_named(self):
        self.write({"job.sh": "#!/bin/sh\necho train --lr 0.1\n"})
        self.assertNotIn("never reads", self.fnode("submit", "--name=fixed", "--sbatch", "job.sh").stderr)
        self.assertIn("so --lr has no effect", self.fnode("job", "rerun", "fixed", "--", "--lr", "0.5").stderr)

    def test_a_new_array_names_a_checkpoint_that_no_pattern_can_leave_out(self):
        self.write({"code": ""})
        self.sh("echo $FNODE_JOB_ID > 'runs/epoch[1].ckpt'", "--checkpoint=runs")
        self.fnode("submit", "--name=with-brackets", "--wait", "--", "true")
        said = self.fnode("job", "rerun", "with-brackets", "--array=1").stderr
        self.assertIn("each job still gets the checkpoint runs/epoch[1].ckpt", said)
