"""Gives the same scripts to a real Slurm and to fnode, and runs the usual ways to train below `srun`."""

import json
import os
import re
import shutil
import sys
import unittest
from pathlib import Path

from node.tests.gpus import gpu_machine
from node.tests.training import generated_scripts
from node.tests.training.nodes import BatchCase

from testing import slurm
from testing.lab import until

HEADERS = """-c 2|-n2 -c3 --mem-per-cpu=1G|-N2 --ntasks-per-node=2 --mem=1500K|-N1-2 -n4|-N2 -n1|-n 8 --ntasks-per-node=4
--tasks-per-node=2 -N2 --mem=2gb|--job=x --cpus-per-t=2 --part all|-J "a b" # -c 4|-J a#b|-J=x|-Qc2|-c2 -c3|--mincpus=3
-t 30|-t 1:30|-t 2:00:01|-t 1-12|-t 1-2:3|-t 90:90|-t 0|-t UNLIMITED|-a 1-7:2,10%2|-a 0-3|-w s[0-1]|-w s1|--no-requeue
--no-requeue --requeue|--gres=gpu:2 -N2|-N2 -G4|--gpus-per-node=3|-n2 --gpus-per-task=2|--gres=gpu:2 --ntasks-per-gpu=2"""
WRONG = "--cpus=2|--mem=1.5G|--mem=1G --mem-per-cpu=1G|-c=2|-c 2 foo|-w s0,s1 -N1|-c $N|--nope|-t soon|-N 2-1"
STEPS = """#!/bin/bash
#SBATCH -N2 --ntasks-per-node=2 -c1 --mem=1G -a 3 -J same -o out
echo = $SLURM_{JOB_NAME,NNODES,JOB_NUM_NODES,NTASKS,NPROCS,NTASKS_PER_NODE,TASKS_PER_NODE,CPUS_PER_TASK,CPUS_ON_NODE}
echo = $SLURM_{JOB_CPUS_PER_NODE,MEM_PER_NODE,NODEID} $SLURM_ARRAY_TASK_{ID,COUNT,MIN,MAX,STEP}
echo = $(scontrol show hostnames 'a[08-10],b')
last=$(scontrol show hostnames | tail -1)
for options in "" -n2 -n3 -n1 "-N1 -n1 -w $last" "-r1 -N1 -n1" "-n4 -m cyclic"; do
    srun $options bash -c 'echo = $SLURM_{PROCID,LOCALID,NODEID,NTASKS,NNODES,JOB_NUM_NODES,GTIDS,STEP_ID,STEP_TASKS_PER_NODE} \\
        $([ $SLURMD_NODENAME = $0 ] && echo last)' $last | sort
done
echo = $(echo hi | srun -l cat | sort)
srun sh -c 'exit $SLURM_PROCID'; echo = $?
"""
# Each script begins with this. `note NAME` writes the variables of the script or of a task to a file.
PRELUDE = """note() { env | grep ^SLURM > "$1-$SLURM_PROCID.env"; }; export -f note
note script; srun bash -c 'note task' < /dev/null 2> /dev/null
"""
IDIOMS = {
    "-J plain": "set -e; echo $# $1 > arguments; false; touch never",
    "-c2 --mem=100M -A lab -p all -o %x.out -e %x.err": "echo out; echo err >&2; srun echo task; exit 3",
    "-N2 --ntasks-per-node=2 --mem-per-cpu=100M": """srun -o part-%2t-%n-%s.txt sh -c 'echo $SLURM_LOCALID; echo err >&2'
        srun -l -o joint.txt echo hello; sort -o joint.txt joint.txt; srun -N1 -n1 -c2 bash -c 'note one'
        srun sh -c 'exit $SLURM_PROCID'""",
    "-N1 -n2": 'for i in 1 2 3; do srun --exclusive -n1 sh -c "echo $i > step$i" & done; wait; srun nothing',
    "-N2 -n4 -m cyclic": "scontrol show hostnames $SLURM_JOB_NODELIST | wc -l > hosts; srun -n1 -N1 sh -c 'kill -9 $$'",
    "-a 7 -o task_%3a.log --open-mode=append": "sed -n ${SLURM_ARRAY_TASK_COUNT}p README; echo err >&2",
    "--exclusive --mem=0 -x s0": "echo ${FNODE_NODE-$SLURMD_NODENAME} > node; srun -n2 bash -c 'note two'",
    "-N2 --exclusive -c1": "cd $SLURM_SUBMIT_DIR; mkdir out; srun -D out sh -c 'echo $SLURM_NODEID > $SLURM_PROCID'",
    "-N1 -n6 -O -i README --export=ALL,WORD=given": "cat > input; srun --export=ALL,MORE=too sh -c 'echo $WORD $MORE' > words",
    "-w s1 -d singleton --ntasks-per-core=1": """trap 'echo $? > trapped' EXIT; set -euo pipefail
        python3 -m venv --without-pip env; source env/bin/activate; srun python -c 'import sys; print(sys.prefix[-4:])' > prefix
        deactivate; rm -r env; cp /bin/true beside; srun beside; rm beside; source missing.sh""",
}


def documented(row):
    """Matches the variables in a row of the manual's table of differences."""
    page = (Path(__file__).resolve().parents[3] / "docs/reference/batch-scripts.md").read_text()
    names = re.findall("`(.+?)`", re.search(rf"(?m)^\| {row} \|(.*)", page)[1])
    return re.compile(f"(SLURM_)?({'|'.join(names).replace('*', '.*')})").fullmatch


def results(directory, left_out):
    """The content of each file that a script has written, and each variable that it has noted."""
    found, differs = {}, documented("other values")
    for path in directory.rglob("*"):
        name = str(path.relative_to(directory))
        if path.suffix == ".env":
            pairs = (line.split("=", 1) for line in path.read_text().splitlines())
            found.update({f"{name} {key}": bool(differs(key)) or value for key, value in pairs if not left_out(key)})
        elif path.is_file() and not re.fullmatch(r"README|job.sh|slurm-\d+.out", name):
            found[name] = path.read_text()
    return found


def exit_code(real, number):
    """Waits for a job of Slurm. `sbatch --wait` would look only every few seconds."""
    ended = re.compile(r"(?s)JobState=(?:COMPLETED|FAILED).* ExitCode=(\d+)")
    return int(until(lambda: ended.search(real("scontrol", "show", "job", number)), f"job {number} of Slurm")[1])


def of_slurm(shown):
    """What `scontrol show job` says, in the terms of a request."""
    job = dict(re.findall(r"(\w+)=(\S*)", shown))
    nodes, tasks = int(job["NumNodes"].split("-")[0]), int(job["NumTasks"])
    cpus = max(int(job["MinCPUsNode"]), -(-int(job["NumCPUs"]) // nodes))
    size = job.get("MinMemoryNode") or job["MinMemoryCPU"]
    memory = int(size.rstrip("MG")) * (1 << (30 if "G" in size else 20)) * (cpus if "MinMemoryCPU" in job else 1)
    clock = [int(part) for part in re.findall(r"\d+", job["TimeLimit"])]
    factors = {"TresPerNode": 1, "TresPerJob": 1 / nodes, "TresPerTask": tasks / nodes}
    return {
        "name": re.search("JobName=(.*)", shown)[1],
        "nodes": (nodes, int(job["NumNodes"].split("-")[-1])),
        "cpus": cpus,
        "memory": memory,
        "gpus": sum(int(job[name].split(":")[-1]) * factor for name, factor in factors.items() if name in job),
        "seconds": sum(part * unit for part, unit in zip(reversed(clock), (1, 60, 3600, 86400))),
        "array": job.get("ArrayTaskId", ""),
        "requeue": job["Requeue"] == "1",
    }


def of_fnode(request):
    count = request.get("node_count", {"min": 1, "max": 1})
    return {
        "name": request["name"],
        "nodes": (count["min"], count["max"]),
        "cpus": request["cpu_milli"] // 1000,
        "memory": request["memory_bytes"],
        "gpus": request["gpus"],
        "seconds": request["timeout_s"],
        "array": request["array"],
        "requeue": request["on_lost"] == "rerun",
    }


@unittest.skipUnless(slurm.is_available(), "it needs root and Slurm")
class Comparison(BatchCase):
    maxDiff = None

    def test_variables_files_and_exit_codes_agree(self):
        self.start("a")
        for name in "s0", "s1":
            self.lab.start(name, "--cpus", "2", "--gpus", "0", "--label", "all=yes")
        self.lab.meet()
        self.ok("node", "drain", "a")
        missing, added = documented("only in Slurm"), documented("only here")
        with slurm.start(self.lab.base / "slurm") as real:
            for number, (headers, script) in enumerate(IDIOMS.items()):
                with self.subTest(headers):
                    self.write("job.sh", f"#!/bin/bash\n#SBATCH {headers}\n{PRELUDE}{script}\n")
                    there = shutil.copytree(self.project, real.directory / str(number))
                    job = json.loads(self.ok("--json", "submit", "--sbatch", "job.sh", "a b"))["id"] + "/7" * (
                        "-a 7" in headers
                    )
                    code = real.run("sbatch", "--wait", "job.sh", "a b", cwd=there).returncode
                    self.assertEqual(
                        self.fnode("job", "wait", "--propagate", job).returncode, code, self.ok("logs", job)
                    )
                    ours, theirs = (
                        results(it, lambda key: missing(key) or added(key)) for it in (self.get(job), there)
                    )
                    self.assertIn("task-0.env SLURM_STEP_ID", theirs)
                    pairs = {key: (ours.get(key), theirs.get(key)) for key in {*ours, *theirs}}
                    self.assertEqual({key: pair for key, pair in pairs.items() if pair[0] != pair[1]}, {})

    def test_headers_and_steps_mean_the_same(self):
        self.start("a", "b")
        with slurm.start(self.lab.base / "slurm", cpus=8, memory_mb=16000, gpus=4) as real:
            for headers in re.split("[|\n]", f"{HEADERS}|{WRONG}"):
                with self.subTest(headers):
                    self.write("job.sh", f"#!/bin/sh\n #SBATCH -c 5\n\n#SBATCH {headers}\ntrue\n#SBATCH -c 6\n")
                    theirs = real.run("sbatch", "--parsable", "--hold", "job.sh", cwd=self.project)
                    ours = self.fnode("--json", "submit", "--dry-run", "--sbatch", "job.sh")
                    is_wrong = headers in WRONG.split("|")
                    self.assertEqual((theirs.returncode != 0, ours.returncode), (is_wrong, 2 * is_wrong), ours.stderr)
                    if not is_wrong:
                        request, shown = (
                            json.loads(ours.stdout)["request"],
                            real("scontrol", "show", "job", theirs.stdout.strip()),
                        )
                        self.assertEqual(of_fnode(request), of_slurm(shown))
                        named = re.search(r"ReqNodeList=(\S+)", shown)[1]
                        self.assertEqual(
                            request["nodes"],
                            [] if named == "(null)" else real("scontrol", "show", "hostnames", named).split(),
                        )
            script = re.sub(
                r"\$(\w+)\{([\w,]+)\}", lambda it: " ".join(f"${it[1]}{end}" for end in it[2].split(",")), STEPS
            )
            self.write("job.sh", script)
            job = json.loads(self.ok("--json", "submit", "--sbatch", "job.sh"))["id"]
            real.run("sbatch", "--wait", str(self.project / "job.sh"))
            expected = [line for line in (real.directory / "out").read_text().splitlines() if line.startswith("=")]
        self.assertEqual(len(expected), 21)
        self.assertEqual([line for line in self.completed(f"{job}/3") if line.startswith("=")], expected)


@unittest.skipUnless(slurm.is_available() and gpu_machine.is_possible(), "it needs root, Slurm and a C compiler")
class Generated(BatchCase):
    maxDiff = None

    def test_tasks_variables_gpus_and_exit_codes_agree(self):
        self.start("a")
        for name in "s0", "s1":
            machine = gpu_machine.GpuMachine(self.lab.shared / name)
            for number in range(generated_scripts.GPUS):
                machine.nvidia(f"GPU-{name}-{number}", bus=number + 1)
            self.lab.start(name, "--cpus", generated_scripts.CPUS, prefix=machine.command())
        self.lab.meet()
        self.ok("node", "drain", "a")
        first, count = (int(it) for it in os.environ.get("FNODE_TEST_SCRIPTS", "0,200").split(","))
        resources = {"cpus": generated_scripts.CPUS, "gpus": generated_scripts.GPUS}
        with slurm.start(self.lab.base / "slurm", more="SchedulerParameters=batch_sched_delay=0", **resources) as real:
            for seed in range(first, first + count):
                script = generated_scripts.script(seed)
                with self.subTest(seed=seed):
                    self.write("job.sh", script)
                    job = json.loads(self.ok("--json", "submit", "--sbatch", "job.sh"))["id"]
                    there = shutil.copytree(self.project, real.directory / str(seed))
                    number = real.run("sbatch", "--parsable", "job.sh", cwd=there).stdout.strip()
                    theirs_code = exit_code(real, number)
                    self.ended(job)
                    code = self.fnode("job", "wait", "--propagate", job).returncode
                    ours, theirs = (results(it, None) for it in (self.get(job), there))
                    ours["exit"], theirs["exit"] = code, theirs_code
                    pairs = {key: (ours.get(key), theirs.get(key)) for key in sorted({*ours, *theirs})}
                    differences = [f"{key}:\n  here  {a!r}\n  Slurm {b!r}" for key, (a, b) in pairs.items() if a != b]
                    logs = [self.ok("logs", job), *(path.read_text() for path in there.glob("slurm-*.out"))]
                    self.assertFalse(bool(differences), "\n".join([script, *differences, *logs]))


class Frameworks(BatchCase):
    def setUp(self):
        os.environ["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        # The frameworks listen on all addresses.
        self.start("a", "b", network=True)
        shutil.copy(Path(__file__).parent / "ranks_project" / "train.py", self.project)

    def test_lightning(self):
        job = self.sbatch("-N2 --ntasks-per-node=1", "srun python train.py lightning .")
        self.assertIn("SLURM auto-requeueing enabled", "\n".join(self.completed(job)))
        self.assertEqual(
            [path.name for path in self.get(job).rglob("weights")], ["weights"], "the ranks have trained alone"
        )

    def test_torchrun_has_rank_0_on_the_first_node(self):
        code = """import foundations, os, torch.distributed as group
from foundations._loggers.wandb_values import _rank
before = _rank()
group.init_process_group("gloo")
print("rank", before, group.get_rank(), "of", group.get_world_size(), "on", os.environ["SLURM_NODEID"])
foundations.log_metric(os.environ["KIND"], group.get_rank(), step=1)
group.barrier()
group.destroy_process_group()"""
        self.write("ranks.py", code)
        script = """head=$(scontrol show hostnames $SLURM_JOB_NODELIST | head -1)
            for kind in static c10d; do
                KIND=$kind srun torchrun --nnodes $SLURM_NNODES --rdzv_backend $kind --rdzv_endpoint $head:$MASTER_PORT ranks.py
            done"""
        job = self.sbatch("-N2", script)
        ranks = sorted(line for line in self.completed(job) if line.startswith("rank "))
        self.assertEqual(ranks, ["rank 0 0 of 2 on 0"] * 2 + ["rank 1 1 of 2 on 1"] * 2)
        self.assertEqual([self.curve(job, kind) for kind in ("static", "c10d")], [[(1, 0)]] * 2)
