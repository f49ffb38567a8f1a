"""Batch scripts of Slurm on real nodes. `with_slurm.py` compares them with a real Slurm."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from node.tests.training.nodes import BatchCase
from testing.lab import until

TWO_NODES = """#!/bin/bash -l
#SBATCH --nodes=2 --ntasks-per-n 2 -t 10
#SBATCH --export=ALL,GREETING=hello
set -e
module load cuda
export DATA=$PWD/README
hosts=($(scontrol show hostnames "$SLURM_JOB_NODELIST"))
echo "script $1 ${SLURM_PROCID-none} $SLURM_NTASKS ${hosts[*]}"
srun sh -c 'test $DATA = $PWD/README && echo task $SLURM_PROCID $SLURM_NODEID $SLURM_LOCALID $GREETING' | sort
echo input | srun -l -N1 -n1 -w "${hosts[1]}" sh -c 'cat; echo $SLURMD_NODENAME > second'
srun python -c "import foundations, os; foundations.log_metric('loss', int(os.environ['SLURM_PROCID']), step=1)"
srun sh -c 'exit $SLURM_PROCID' 2> /dev/null || echo code $?
"""


class Scripts(BatchCase):
    def test_a_script_of_another_cluster_runs_with_notes(self):
        self.start("a")
        self.write("lib.sh", "declare kept=$1; shift; source /opt/none/bin/activate")
        self.write("own/bin/activate", "own=active")
        self.write("fnode.toml", 'provided = ["*none", "*venv"]\n')
        script = """set -eu; set -- one two; source /etc/profile; [[ $(type -P srun) == $FNODE_BATCH_DIR/* ]]
            scontrol write batch_script $SLURM_JOB_ID - | cmp - job.sh; PATH=/mine:$PATH; before=$PATH
            source ~/.bashrc; source "$(conda info --base)/etc/profile.d/conda.sh"; eval "$(conda shell.bash hook)"
            conda activate none; source activate none; micromamba activate none; . .venv/bin/activate; deactivate
            source lib.sh; source own/bin/activate; test "$PATH" =  "$before"
            srun bash -ec 'source venv/bin/activate; echo task'; srun conda run -n none echo $kept $1 $own
            source missing.sh 2> /dev/null || echo failed"""
        job = self.sbatch("-x old[1-2] --reservation=lab --gres=scratch:9 -o logs/%x.out", script)
        self.assertEqual(self.completed(job), ["task", "one two active", "failed"])
        self.assertRegex(self.ok("logs", job), "no node old1")
        self.assertIn("one two active\n", (self.get(job) / "logs/job.sh.out").read_text())

    def test_a_job_gets_all_of_a_node_that_is_not_excluded(self):
        self.start("a")
        for name, cpus in ("b", "1"), ("c", "2"):
            self.lab.start(name, "--cpus", cpus, "--gpus", "0")
        self.lab.meet()
        script = "echo on $FNODE_NODE $SLURM_CPUS_ON_NODE $OMP_NUM_THREADS; gate go"
        jobs = []
        for headers in "--exclusive -x a", "--exclusive -x a", "--mem=0":
            jobs.append(self.sbatch(headers, script))
            self.printed(jobs[-1], "on ")
        waiting = [self.sbatch(headers, "true") for headers in ("-x a", "--mem=100M", "-d singleton")]
        self.completed(self.sbatch("-n1", "true"))
        self.assertEqual([self.job(job)["state"] for job in waiting], ["queued"] * 3)
        self.open_gate("go")
        self.assertEqual(
            sorted(line for job in jobs + waiting for line in self.completed(job)), ["on a 1 1", "on b 1 1", "on c 2 2"]
        )

    def test_a_script_from_windows_runs_once_and_its_tasks_on_all_nodes(self):
        self.start("a", "b")
        self.write("fnode.toml", 'provided = ["cuda"]\n')
        (self.project / "job.sh").write_bytes(TWO_NODES.replace("\n", "\r\n").encode("utf-8-sig"))
        options = self.ok("submit", "--dry-run", "--sbatch", "job.sh")
        self.assertEqual(options, "--nodes=2 --cpus=2 --timeout=10m --env=GREETING=hello\n")
        job = json.loads(self.ok("--json", "submit", "--sbatch", "job.sh", "--fast"))["id"]
        tasks = [f"task {rank} {rank // 2} {rank % 2} hello" for rank in range(4)]
        self.assertEqual(self.completed(job), ["script --fast 0 4 127.0.0.1 127.0.0.2", *tasks, "0: input", "code 3"])
        self.assertEqual(self.curve(job, "loss"), [(1, 0)])
        self.assertEqual((self.get(job) / "second").read_text(), "127.0.0.2\n")
        self.assertEqual(len(self.lab.json("a", "jobs")["jobs"]), 1)


@pytest.mark.thorough
class Details(BatchCase):
    def test_an_activation_leads_to_the_environment_that_the_node_has_built(self):
        self.start("a")
        self.write("requirements.txt", "pip\n")
        self.write("fnode.toml", 'provided = ["none"]\n')
        check = "python -c 'import os, sys; print(os.path.samefile(sys.prefix, sys.argv[1]), sys.prefix != sys.base_prefix)'"
        self.write(
            "job.sh", f"#!/bin/sh\nset -eu\nPATH=/usr/bin:/bin\nconda activate none\nsrun {check} $CONDA_PREFIX\n"
        )
        job = json.loads(self.ok("--json", "submit", "--sbatch", "job.sh"))["id"]
        self.assertEqual(self.completed(job)[-1], "True True")

    def test_the_python_package_submits_a_script_with_arguments(self):
        self.start("a")
        logs = "import foundations, os; foundations.log_metric('loss', int(os.environ['SLURM_PROCID']), step=1)"
        self.write("job.sh", f'#!/bin/sh\n#SBATCH -n2 -J named\necho "$SLURM_JOB_NAME $2"\nsrun python -c "{logs}"\n')
        code = "import foundations; print(foundations.submit(sbatch='job.sh', command=['main.py', 'a b']).job_name())"
        paths = {
            "FNODE_HOME": self.lab.home("a"),
            "FNODE_BIN": self.lab.program,
            "PYTHONPATH": Path(__file__).parents[2] / "sdk",
        }
        environment = {**self.lab.environment, **{name: str(path.resolve()) for name, path in paths.items()}}
        printed = subprocess.check_output(
            [sys.executable, "-B", "-c", code], cwd=self.project, env=environment, text=True
        )
        self.assertEqual(self.completed(job := printed.split()[-1]), ["named a b"])
        self.assertEqual((self.job(job)["cpu_milli"], self.curve(job, "loss")), (2000, [(1, 0)]))

    def test_an_array_waits_for_its_dependency(self):
        self.start("a")
        self.sbatch("-J first", "gate go")
        script = "echo $SLURM_ARRAY_JOB_ID $SLURM_JOB_ID $SLURM_ARRAY_TASK_ID $SLURM_ARRAY_TASK_COUNT"
        array = self.sbatch("-a 1-3:2 -d afterok:first", script)
        self.assertEqual(self.job(array)["state"], "queued")
        self.open_gate("go")
        one, three = (self.completed(f"{array}/{index}")[0].split() for index in (1, 3))
        self.assertEqual((one[0], one[2:], three[2:]), (three[0], ["1", "2"], ["3", "2"]))
        self.assertNotEqual(one[1], three[1])

    def test_steps_share_the_nodes_and_a_failure_can_end_one(self):
        self.start("a", "b")
        script = """for i in 1 2 3; do srun -n1 bash -c 'echo on $SLURMD_NODENAME; gate go' & done; wait
            srun -K sh -c '[ $SLURM_PROCID = 1 ] && exit 7; sleep 1000'; echo code $?
            srun -N3 -n3 true; srun nothing; echo code $?; srun seq 300000 | wc -l"""
        job = self.sbatch("-N 2-4", script)
        self.printed(job, "waiting for the CPUs")
        self.assertEqual(sorted(self.lines(job)[:2]), ["on 127.0.0.1", "on 127.0.0.2"])
        self.open_gate("go")
        log = "\n".join(self.completed(job))
        self.assertRegex(log, "(?s)code 7.*do not fit.*cannot run nothing.*code 2\n600000")

    def test_a_script_without_the_variables_of_the_shell_keeps_its_headers(self):
        self.start("a")
        self.write("sub/in", "")
        for export in "NONE", "A=1":
            job = self.sbatch(f"-n2 -D sub -o out --export={export}", "srun echo $SLURM_NTASKS")
            self.assertEqual(self.completed(job), ["2", "2"])
            self.assertEqual((self.get(job) / "sub/out").read_text(), "2\n2\n")
            for option in "--fresh", "--env=none":
                self.assertIn("give the script anew", self.fnode("job", "rerun", job, option).stderr)

    def test_a_step_without_the_variables_of_the_script_gets_none_of_the_submission(self):
        self.start("a")
        script = "export B=2; srun --export=B sh -c 'echo ${A-none} $B'; srun --export=NONE sh -c 'echo ${A-none}$B'"
        self.assertEqual(self.completed(self.sbatch("--export=ALL,A=1", script)), ["none 2", "none"])

    def test_the_usual_options_of_a_project_count_only_where_the_headers_are_silent(self):
        self.start("a")
        self.write("fnode.toml", 'options = ["--cpus=2", "--memory=1GiB", "--label=main", "--env=A=1"]\n')
        self.ok("node", "label", "a", "here=yes", "main=yes")
        job = self.sbatch("-p gone,here -n2", "echo $SLURM_JOB_PARTITION; srun -n1 --exact printenv OMP_NUM_THREADS")
        self.assertEqual(self.completed(job), ["here", "1"])
        self.assertIn("main", self.ok("--json", "submit", "--dry-run", "--sbatch", "job.sh"))
        script = "echo $SLURM_CPUS_ON_NODE ${SLURM_MEM_PER_NODE-all} $A"
        self.assertEqual(self.completed(self.sbatch("-p here --export=NONE", script)), ["2 1024 1"])
        self.assertEqual(self.completed(self.sbatch("-p here -c1 --mem=0 --export=A=2", script)), ["1 all 2"])
        job = self.sbatch("-p here -c1", "echo $SLURM_CPUS_PER_TASK; srun -c1 printenv OMP_NUM_THREADS", "--cpus", "2")
        self.assertEqual(self.completed(job), ["2", "1"])

    def test_a_step_gets_no_other_type_of_gpu_than_it_names(self):
        self.start("a")
        job = self.sbatch("-n1", "srun --gres=gpu:a100:1 true; echo on")
        self.assertEqual((self.ended(job)["state"], self.lines(job)), ("failed", []))
        self.assertIn("name their type in a header", self.ok("logs", job))

    def test_a_refused_step_ends_the_job_and_variables_of_the_shell_replace_headers(self):
        self.start("a")
        self.lab.environment["SBATCH_JOB_NAME"] = "of-shell"
        job = self.sbatch("-J own --tres-per-task=cpu=2", "echo $SLURM_CPUS_PER_TASK; srun --multi-prog x; echo on")
        self.assertEqual([self.ended(job)[key] for key in ("state", "name")], ["failed", "of-shell"])
        self.assertEqual(self.lines(job), ["2"])
        self.assertIn("cannot honour --multi-prog", self.ok("logs", job))

    def test_the_end_time_a_step_on_one_node_and_the_input_variables_are_as_in_slurm_23(self):
        self.start("a", "b")
        script = """echo $((SLURM_JOB_END_TIME - SLURM_JOB_START_TIME)) $(((SLURM_JOB_END_TIME - $(date +%s)) / 1900))
            srun -N1 echo once
            SLURM_KILL_BAD_EXIT=1 srun sh -c '[ $SLURM_PROCID = 1 ] && exit 7; sleep 1000' 2> /dev/null; echo code $?
            export SLURM_OVERLAP=1; srun bash -c 'gate client' & srun -n1 echo beside; wait"""
        job = self.sbatch("-N2 --ntasks-per-node=1 -t 60", script)
        self.printed(job, "beside")
        self.open_gate("client")
        self.assertEqual(self.completed(job), ["3600 1", "once", "code 7", "beside"])

    def test_a_step_fails_if_its_output_cannot_be_written(self):
        self.start("a")
        job = self.sbatch("-n1", "srun echo result > /dev/full; echo code $?")
        self.assertEqual(self.completed(job)[-1], "code 1")

    def test_tasks_survive_the_restart_of_each_daemon(self):
        self.start("a", "b", "c")
        job = self.sbatch("-w b,c", "srun -l bash -c 'echo before; gate go; echo after'")
        self.printed(job, "1: before")
        for node in self.ranks(job):
            self.lab.run(node, "shutdown")
            self.lab.restart(node)
            self.lab.meet()
        self.open_gate("go")
        self.assertEqual(sorted(self.completed(job)), ["0: after", "0: before", "1: after", "1: before"])

    def test_tasks_save_when_the_job_is_stopped(self):
        self.start("a", "b")
        script = (
            """srun bash -c 'trap "sleep 1; touch saved-$SLURM_PROCID; exit" TERM; echo up $SLURM_PROCID; gate never'"""
        )
        job = self.sbatch("-N2", script)
        until(lambda: {"up 0", "up 1"} <= set(self.lines(job)), "both tasks")
        self.ok("stop", job)
        until(lambda: "ending" in self.job(job)["attempts"][0], "the end of the attempt")
        self.assertEqual(sorted(path.name for path in self.get(job).iterdir()), ["saved-0", "saved-1"])

    def test_a_warned_task_requeues_its_job(self):
        self.start("a", "b")
        script = """[ -n "$SLURM_RESTART_COUNT" ] && exec echo again $SLURM_RESTART_COUNT
            scontrol requeue $SLURM_JOB_ID 2>&1 | grep -q "begin anew" && echo 1 > $FNODE_CHECKPOINT_DIR/step
            srun bash -c 'trap "[ $SLURM_PROCID = 0 ] || scontrol requeue $SLURM_JOB_ID" USR1; gate never'"""
        job = self.sbatch("-N2 -t 2 --signal=USR1@118 --requeue", script, "--retries", "1")
        self.assertEqual(self.completed(job)[-1], "again 1")
