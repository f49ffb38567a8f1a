"""Makes batch scripts from seeds. Each task notes what it has, so that Slurm and fnode can be compared."""

import random

CPUS, GPUS = 2, 4
SHOWN = (
    "PROCID LOCALID NODEID NTASKS NNODES GTIDS STEP_TASKS_PER_NODE CPUS_PER_TASK NTASKS_PER_NODE GPUS_ON_NODE".split()
)
TASK = (
    f"task() {{ echo {' '.join(f'{name}=$SLURM_{name}' for name in SHOWN)} GPUS=$CUDA_VISIBLE_DEVICES "
    '> "step$1-$SLURM_PROCID"; exit $(($2 * SLURM_PROCID)); }; export -f task'
)


def headers(chance):
    """Returns the words of the headers, the number of nodes, the tasks of each node, and the option for GPUs."""
    nodes, tasks = chance.choice([1, 2]), chance.choice([1, 2, 2])
    gpus, fills_nodes = chance.choice([0, 0, tasks, GPUS, GPUS]), chance.random() < 0.3
    # With -n alone, Slurm would fill the first node. The manual says that fnode divides the tasks evenly.
    counts = [f"--ntasks-per-node={tasks}"] + [f"-n {nodes * tasks}"] * (nodes == 1 or fills_nodes)
    words = [f"-N{nodes}", chance.choice(counts)] + [f"--cpus-per-task={CPUS // tasks}"] * fills_nodes
    forms = [f"--gres=gpu:{gpus}", f"--gpus-per-node={gpus}", f"--gpus-per-task={gpus // tasks}"]
    of_gpus = chance.choice(forms + [f"-G{gpus}"] * (nodes == 1)) if gpus else ""
    others = ["--mem=100M", "-t 5", "-J x", "-A lab", "--hint=nomultithread", "--export=ALL,A=1", "-m cyclic"]
    return [*words, *filter(None, [of_gpus]), *chance.sample(others, 2)], nodes, tasks, of_gpus


def step(chance, nodes, tasks, of_job):
    """The variables and the options of one srun."""
    part = chance.randint(1, tasks)
    sizes = [("", tasks), ("", tasks), ("-N1 -n1", 1), (f"-N1 -n{part}", part), (f"-n{nodes * tasks}", tasks)]
    sizes += [(f"-r{nodes - 1} -N1 -n1", 1), (f"-N{nodes} -n{nodes * part} --ntasks-per-node={part}", part)]
    size, on_node = chance.choice([*sizes, (f"-n{nodes * CPUS + 1}", 0)])
    others = ["", "", "-l", "-u", "--exact", "--exclusive", "--overlap", "--cpu-bind=none", "--mpi=none", "-m block"]
    others += ["-m cyclic", "-E", "-i none", "--export=ALL", "-c1"]
    # Slurm 22.05 binds no task that is alone on its node, and gives no GPU with `none`. Its manual says otherwise.
    bindings = [f"--gpu-bind={it}" for it in ("single:1", "map_gpu:0", "per_task:1")] * (on_node > 1)
    counts = ["--gres=gpu:1", "--gres=none"] * ("gres" in of_job) + ["--gpus-per-task=1"] * ("task" in of_job)
    of_gpus = chance.choice(["", "", *bindings, *counts]) if of_job else ""
    variable = chance.choice([""] * 4 + ["SLURM_OVERLAP=1", "SLURM_LABELIO=1", "SRUN_CPUS_PER_TASK=1"])
    return f"{variable} srun {size} {chance.choice(others)} {of_gpus}"


def script(seed):
    chance = random.Random(seed)
    words, *sizes = headers(chance)
    lines = ["#!/bin/bash", *(f"#SBATCH {word}" for word in words), TASK, "(task script 0)"]
    for number in range(3):
        call = f"{step(chance, *sizes)} bash -c 'task {number} {int(chance.random() < 0.2)}' < /dev/null"
        lines.append(f"{call}; echo $? > code{number}")
    return "\n".join([*lines, f"exit {chance.choice([0, 0, 3])}", ""])
