"""The figure `sweeps` of scripts/bench: searches in Python, beside Optuna and HyperQueue.

`measure` starts a node and copies this file into a project. It then runs the functions in the second half of the file
there, with the Python that has the packages. The time to start a cluster is never counted, for no program.

SWEEPS_PYTHON can name a Python that has scikit-learn, Optuna and HyperQueue already. SWEEPS_PARTS selects
some of no_op, scikit_learn, asha and large. SWEEPS_SCALE multiplies all sizes, for example by 0.01 to see that it works.
SWEEPS_ROUNDS is the number of runs of each comparison.
"""

import json
import os
import pathlib
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import time

SLOTS = len(os.sched_getaffinity(0))
EPOCHS = 27
# ASHA must reach the best loss of a random search with this many complete trials.
RANDOM_TRIALS = 60
SETTINGS = {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1", "no_proxy": "*"}


def measure(bench, python_with):
    from lab import Failed

    with tempfile.TemporaryDirectory(prefix="fnode-sweeps-") as below:
        python = os.environ.get("SWEEPS_PYTHON")
        python = python or python_with(below, "scikit-learn", "optuna", "hyperqueue")
        if not python:
            raise Failed("scikit-learn, Optuna and HyperQueue cannot be installed")
        for part in os.environ.get("SWEEPS_PARTS", "no_op scikit_learn asha large").split():
            started = bench.lab(1, below)
            path = os.path.dirname(python) + os.pathsep + os.environ["PATH"]
            started.lab.environment.update(SETTINGS, PATH=path)
            with started as lab:
                getattr(Figures(bench, lab, python), part)()


class Figures:
    def __init__(self, bench, lab, python):
        from lab import ROOT

        self.bench, self.lab, self.python, self.add = bench, lab, python, bench.report.add
        self.rounds = int(os.environ.get("SWEEPS_ROUNDS", 1 if bench.quick else 3))
        self.project = lab.base / "project"
        self.project.mkdir()
        shutil.copy(__file__, self.project)
        own = {"FNODE_HOME": str(lab.home("n0")), "FNODE_BIN": str(lab.program), "FOUNDATIONS_COMMAND_LINE": "True"}
        # The package is compiled, as it is after pip has installed it, and as those of the peers are.
        sdk = lab.base / "sdk"
        shutil.copytree(ROOT / "node" / "sdk" / "foundations", sdk / "foundations")
        subprocess.run([python, "-m", "compileall", "-q", sdk], check=True)
        self.environment = {**lab.environment, **own, "PYTHONPATH": str(sdk)}

    def size(self, usual, quick):
        return max(2, round((quick if self.bench.quick else usual) * float(os.environ.get("SWEEPS_SCALE", 1))))

    def call(self, function, *arguments):
        """The result of a function of this file in the project."""
        from lab import Failed

        code = (
            f"import json, bench_sweeps; print('\\nresult', json.dumps(bench_sweeps.{function.__name__}(*{arguments})))"
        )
        command = [self.python, "-B", "-c", code]
        done = subprocess.run(
            command, cwd=self.project, env=self.environment, capture_output=True, text=True, check=False
        )
        if done.returncode != 0:
            raise Failed(f"{function.__name__}: {done.stderr.strip().splitlines()[-1:]}")
        return json.loads(done.stdout.rpartition("\nresult ")[2].splitlines()[0])

    def compare(self, what, ours, peer, theirs, goal):
        ratio = statistics.median(theirs) / statistics.median(ours)
        note = f"{peer} {statistics.median(theirs):.2f} s, fnode {statistics.median(ours):.2f} s"
        self.add(f"{what}, × {peer}", f"{ratio:.1f}", "×", goal and f"≥ {goal}", goal and ratio >= goal, note)

    def no_op(self):
        count, base = self.size(1_000, 200), str(self.lab.base)
        ours, separate, optuna = [], [], []
        for seed in range(self.rounds):
            # Optuna reuses its processes, too.
            ours.append(self.call(sweep_s, "nothing", count, {"seed": seed, "reuse": True}))
            separate.append(self.call(sweep_s, "nothing", count, {"seed": seed}))
            optuna.append(self.call(optuna_s, count, f"{base}/optuna-{seed}.db"))
        self.compare(f"{count:,} no-op trials", ours, "Optuna", optuna, 10)
        self.compare("the same with a process for each trial", separate, "Optuna", optuna, None)

    def scikit_learn(self):
        count, ours, peer = self.size(200, 20), [], []
        for seed in range(self.rounds):
            ours.append(self.call(sweep_s, "fit_tree", count, {"seed": seed}))
            peer.append(self.call(hyperqueue_s, count))
        self.compare(f"{count} scikit-learn trials", ours, "HyperQueue", peer, 8)

    def asha(self):
        # The share varies so much with the seed that the median of 20 is not reliable.
        curves, seeds = self.size(520, 80), self.size(101, 3)
        self.call(record_curves, curves)
        shares = [self.call(asha_share, seed, str(self.lab.base / f"epochs-{seed}")) for seed in range(seeds)]
        shares.sort()
        low, median, high = (shares[(len(shares) - 1) * quarter // 4] for quarter in (1, 2, 3))
        note = f"quartiles {low:.0%} to {high:.0%}; {seeds} seeds, {curves} curves"
        self.add(
            "ASHA's epochs to random's best loss, digits", f"{median * 100:.0f}", "%", "≤ 33", median <= 1 / 3, note
        )

    def large(self):
        from bench_scale import memory_mib

        count = self.size(100_000, 5_000)
        took_ms, seconds = self.call(large_sweep, count)
        peak = memory_mib(self.lab, "VmHWM")
        self.add(f"{count:,} random trials: submission", f"{took_ms:.0f}", "ms", "≤ 100", took_ms <= 100)
        self.add(f"{count:,} random trials: peak memory of the daemon", f"{peak:.0f}", "MiB", "≤ 150", peak <= 150)
        self.add(f"{count:,} random trials of true", f"{count / seconds:.0f}", "1/s")


def nothing(x):
    return x


def fit_tree(x):
    from sklearn.datasets import load_digits
    from sklearn.tree import DecisionTreeClassifier

    images, labels = load_digits(return_X_y=True)
    tree = DecisionTreeClassifier(max_features=0.05 + 0.95 * x).fit(images[:1200], labels[:1200])
    return 1 - tree.score(images[1200:], labels[1200:])


def completed(sweep, count):
    counts = sweep.wait().details()["trials"]
    assert counts["completed"] == count, counts


def sweep_s(function, count, options):
    import foundations

    began = time.monotonic()
    space = {"x": foundations.tune.uniform(0, 1)}
    completed(foundations.sweep(globals()[function], space, max_trials=count, **options), count)
    return time.monotonic() - began


def hyperqueue_s(count):
    from hyperqueue import Job, LocalCluster
    from hyperqueue.cluster import WorkerConfig

    job = Job(default_workdir=os.getcwd())
    for trial in range(count):
        code = f"import bench_sweeps; bench_sweeps.fit_tree({trial / count})"
        job.program([sys.executable, "-B", "-c", code], env=SETTINGS, stdout=None, stderr=None)
    with LocalCluster(worker_config=WorkerConfig(cores=SLOTS)) as cluster:
        client, began = cluster.client(), time.monotonic()
        assert client.wait_for_jobs([client.submit(job)])
        return time.monotonic() - began


def optuna_worker(url, count):
    import optuna

    study = optuna.load_study(study_name="bench", storage=url, sampler=optuna.samplers.RandomSampler())
    study.optimize(lambda trial: trial.suggest_float("x", 0, 1), n_trials=count)


def optuna_s(count, database):
    import multiprocessing

    import optuna

    optuna.logging.set_verbosity(optuna.logging.WARNING)
    url = "sqlite:///" + database
    study = optuna.create_study(study_name="bench", storage=url)
    began = time.monotonic()
    with multiprocessing.get_context("fork").Pool(SLOTS) as pool:
        pool.starmap(optuna_worker, [(url, len(range(slot, count, SLOTS))) for slot in range(SLOTS)])
    took = time.monotonic() - began
    assert len(study.trials) == count
    return took


def train_network(number):
    """The loss after each epoch, for a network with random parameters."""
    from sklearn.datasets import load_digits
    from sklearn.metrics import log_loss
    from sklearn.model_selection import train_test_split
    from sklearn.neural_network import MLPClassifier

    images, labels = load_digits(return_X_y=True)
    images, held_images, labels, held_labels = train_test_split(images / 16, labels, random_state=0)
    draw = random.Random(number)
    network = MLPClassifier(
        hidden_layer_sizes=(round(2 ** draw.uniform(3, 7)),),
        learning_rate_init=10 ** draw.uniform(-5, -0.5),
        alpha=10 ** draw.uniform(-6, 1),
        batch_size=round(2 ** draw.uniform(5, 8)),
        activation=draw.choice(["relu", "tanh", "logistic"]),
        random_state=number,
    )
    losses = []
    for _ in range(EPOCHS):
        network.partial_fit(images, labels, classes=range(10))
        losses.append(float(log_loss(held_labels, network.predict_proba(held_images))))
    return losses


def record_curves(count):
    import multiprocessing

    with multiprocessing.get_context("fork").Pool(SLOTS) as pool:
        pathlib.Path("curves.json").write_text(json.dumps(pool.map(train_network, range(count))))


def replay_curve(curve, epochs_file):
    """Reports a recorded curve like a training with checkpoints. Each epoch adds its loss to `epochs_file`."""
    import foundations

    losses = json.loads(pathlib.Path("curves.json").read_text())[curve]
    checkpoint = pathlib.Path(foundations.checkpoint_dir(), "epoch")
    for epoch in range(int(checkpoint.read_text()) if checkpoint.exists() else 0, EPOCHS):
        with open(epochs_file, "a") as file:
            file.write(f"{losses[epoch]!r}\n")
        checkpoint.write_text(str(epoch + 1))
        if not foundations.report(epoch + 1, losses[epoch]):
            return


def asha_share(seed, epochs_file):
    """The epochs after which ASHA has the best loss of a random search, as a share of that search's epochs."""
    import foundations
    from foundations import tune

    curves = json.loads(pathlib.Path("curves.json").read_text())
    goal = min(min(curve) for curve in random.Random(seed).choices(curves, k=RANDOM_TRIALS))
    space = {"curve": tune.integer(0, len(curves) - 1), "epochs_file": epochs_file}
    budget, path = RANDOM_TRIALS * EPOCHS, pathlib.Path(epochs_file)
    path.touch()
    sweep = foundations.sweep(
        replay_curve, space, seed=seed, max_trials=budget, scheduler=tune.ASHA(EPOCHS), max_concurrent=2, reuse=True
    )
    while True:
        has_ended = sweep.state != "running"
        losses = [float(line) for line in path.read_text().split("\n")[:-1]]
        needed = next((count for count, loss in enumerate(losses, 1) if loss <= goal), None)
        if needed or len(losses) >= budget or has_ended:
            sweep.stop()
            sweep.wait()
            return (needed or float("inf")) / budget
        time.sleep(0.5)


def large_sweep(count):
    """The milliseconds of `foundations.sweep`, and the seconds until all trials have ended."""
    import foundations
    from foundations import tune

    space = {"rate": tune.log_uniform(1e-5, 0.1), "layers": tune.integer(1, 8), "optimizer": ["adam", "sgd"]}
    completed(foundations.sweep(["true"], space, max_trials=1, warm=False), 1)
    began = time.monotonic()
    sweep = foundations.sweep(["true", "${args}"], space, max_trials=count, warm=False)
    took_ms = (time.monotonic() - began) * 1000
    completed(sweep, count)
    return took_ms, time.monotonic() - began
