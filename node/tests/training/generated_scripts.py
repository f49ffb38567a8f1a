"""Makes batch scripts from seeds. Each task notes what it has, so that Slurm and fnode can be compared."""

import random

CPUS = GPUS = 4
SHOWN = "PROCID LOCALID NODEID NTASKS NNODES GTIDS STEP_TASKS_PER_NODE CPUS_PER_TASK NTASKS_PER_NODE GPUS_ON_NODE".split()
TASK = (
    f'task() {{ echo {" ".join(f"{name}=$SLURM_{name}" for name in SHOWN)} GPUS=$CUDA_VISIBLE_DEVICES '
    '> "step$1-$SLURM_PROCID"; exit $(($2 * SLURM_PROCID)); }; export -f task'
)


def headers(chance):
    """Returns the words of the headers, the number of nodes, and the tasks and the GPUs of each node."""
    nodes, tasks = chance.choice([1, 2]), chance.choice([1, 2, 2, 4])
    gpus = chance.choice([0, 0, tasks, GPUS, GPUS])
    words = [f"-N{nodes}", chance.choice([f"--ntasks-per-node={tasks}", f"-n {nodes * tasks}"])]
    words += chance.choice([[], [], [f"--cpus-per-task={CPUS // tasks}"]])
    if gpus:
        forms = [f"--gres=gpu:{gpus}", f"--gpus-per-node={gpus}", f"--gpus-per-task={gpus // tasks}"]
        words += [chance.choice(forms + [f"-G{gpus}"] * (nodes == 1))]
    words += chance.sample(["--mem=100M", "-t 5", "-J x", "-A lab", "--hint=nomultithread", "--export=ALL,A=1", "-m cyclic"], 2)
    return words, nodes, tasks, gpus


def step(chance, nodes, tasks, gpus):
    """The variables and the options of one srun."""
    part = chance.randint(1, tasks)
    sizes = ["", "", "-N1 -n1", f"-N1 -n{part}", f"-N{nodes} -n{nodes * part}", f"-n{nodes * tasks}"]
    sizes += [f"-r{nodes - 1} -N1 -n1", f"-N{nodes} -n{nodes} --ntasks-per-node=1", f"-n{nodes * CPUS + 1}"]
    others = ["", "", "-l", "-u", "--exact", "--exclusive", "--overlap", "--cpu-bind=none", "--mpi=none", "-m block"]
    others += ["-m cyclic", "-E", "-i none", "--export=ALL", "-c1"]
    of_gpus = ["", "", "--gpu-bind=none", "--gpu-bind=single:1", "--gpu-bind=map_gpu:0", "--gpu-bind=per_task:1"]
    of_gpus += ["--gres=gpu:1", "--gpus-per-task=1", "--gres=none"]
    variable = chance.choice([""] * 4 + ["SLURM_OVERLAP=1", "SLURM_LABELIO=1", "SRUN_CPUS_PER_TASK=1"])
    return f"{variable} srun {chance.choice(sizes)} {chance.choice(others)} {chance.choice(of_gpus) if gpus else ''}"


def script(seed):
    chance = random.Random(seed)
    words, *sizes = headers(chance)
    lines = ["#!/bin/bash", *(f"#SBATCH {word}" for word in words), TASK, "(task script 0)"]
    for number in range(3):
        call = f"{step(chance, *sizes)} bash -c 'task {number} {int(chance.random() < 0.2)}' < /dev/null"
        lines.append(f"{call}; echo $? > code{number}")
    return "\n".join([*lines, f"exit {chance.choice([0, 0, 3])}", ""])
