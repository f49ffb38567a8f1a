"""Gives the same scripts to a real Slurm and to fnode, and runs the usual ways to train below `srun`."""

import json
import os
import re
import shutil
import sys
import unittest
from pathlib import Path

from nodes import BatchCase

import slurm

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
for options in "" -n2 -n3 -N1 -n1 "-N1 -n1 -w $last" "-r1 -N1 -n1" "-n4 -m cyclic"; do
    srun $options bash -c 'echo = $SLURM_{PROCID,LOCALID,NODEID,NTASKS,NNODES,JOB_NUM_NODES,GTIDS,STEP_ID,STEP_TASKS_PER_NODE} \\
        $([ $SLURMD_NODENAME = $0 ] && echo last)' $last | sort
done
echo = $(echo hi | srun -l cat | sort)
srun sh -c 'exit $SLURM_PROCID'; echo = $?
"""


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
                        request, shown = json.loads(ours.stdout)["request"], real("scontrol", "show", "job", theirs.stdout.strip())
                        self.assertEqual(of_fnode(request), of_slurm(shown))
                        named = re.search(r"ReqNodeList=(\S+)", shown)[1]
                        self.assertEqual(request["nodes"], [] if named == "(null)" else real("scontrol", "show", "hostnames", named).split())
            script = re.sub(r"\$(\w+)\{([\w,]+)\}", lambda it: " ".join(f"${it[1]}{end}" for end in it[2].split(",")), STEPS)
            self.write("job.sh", script)
            job = json.loads(self.ok("--json", "submit", "--sbatch", "job.sh"))["id"]
            real.run("sbatch", "--wait", str(self.project / "job.sh"))
            expected = [line for line in (real.directory / "out").read_text().splitlines() if line.startswith("=")]
        self.assertEqual(len(expected), 21)
        self.assertEqual([line for line in self.completed(f"{job}/3") if line.startswith("=")], expected)


class Frameworks(BatchCase):
    def setUp(self):
        os.environ["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        # The frameworks listen on all addresses.
        self.start("a", "b", network=True)
        shutil.copy(Path(__file__).parent / "ranks_project" / "train.py", self.project)

    def test_lightning(self):
        job = self.sbatch("-N2 --ntasks-per-node=1", "srun python train.py lightning .")
        self.assertIn("SLURM auto-requeueing enabled", "\n".join(self.completed(job)))
        self.assertEqual([path.name for path in self.get(job).rglob("weights")], ["weights"], "the ranks have trained alone")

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
