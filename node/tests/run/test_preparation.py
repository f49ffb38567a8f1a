"""The rules for variables and files that the comparison in `test_entrances.py` does not generate."""

import json

from node.tests.run import desk_case


class Anywhere:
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

    def test_a_job_does_not_pass_on_what_its_node_has_set(self):
        self.write({"code": ""})
        self.write({"fnode.toml": 'variables = ["MKL_*", "OMP_*"]'})
        done = self.sh("MKL_CBWR=AUTO $FNODE_BIN submit -q --no-bundle --cpus=0.1 -- true")
        self.assertNotIn("warning", done.stdout + done.stderr)
        self.assertEqual(
            json.loads(self.fnode("--json", "show", done.stdout.split()[-1]).stdout)["env"], {"MKL_CBWR": "AUTO"}
        )

    def test_a_sweep_is_refused_if_its_command_fixes_a_parameter(self):
        self.write({"sweep.yaml": '{"command": ["echo", "${args}"], "parameters": {"lr": {"values": [1, 2]}}}'})
        start = "sweep", "start", "sweep.yaml", "--cpus=0.1"
        self.assertNotIn("in every trial", self.fnode(*start).stderr)
        self.assertIn(
            "gives it 3 in every trial", self.fnode(*start, "--", "echo", "${args}", "--lr", "3", code=2).stderr
        )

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

    def test_a_schedule_gets_no_part_of_a_command(self):
        self.write({"code": ""})
        self.fnode("schedule", "add", "@yearly", "--name=single-each-year", "--", "true")
        self.assertIn(
            "write the whole command", self.fnode("schedule", "edit", "single-each-year", "--", "-x", code=2).stderr
        )
