"""Uses every feature of a release on its node `a`, so that the data directory has every kind of stored data.

Nothing may run or be contacted when the directory is opened later. So all jobs end, the schedule and the pool are
paused, the service and the workspace are stopped, and the webhook belongs to a project without jobs.
"""

import json
import subprocess

from node.tests.releases.nodes import API, FIFTH, FIRST, FOURTH, SECOND, SIXTH, THIRD, until

TRAIN = """
import os
import foundations

@foundations.cache
def features(size):
    return list(range(size))

features(3), features(20000)
foundations.log_params(foundations.load_parameters())
for step in range(5):
    foundations.log_metric("loss", 1 / (step + 1))
foundations.log_metric("verdict", "good")
foundations.set_tag("stage", "first")
with open("factor.txt", "w") as file:
    file.write("2")
with open("weights.txt", "w") as file:
    file.write("0123456789abcdef" * 8000)
foundations.save_artifact("factor.txt", "factor")
print("trained with a secret of", len(os.environ["API_KEY"]), "characters")
"""
STAGES = """
import time
import foundations

def load(size):
    # Meanwhile, the other call becomes a job of its own.
    time.sleep(2)
    return size * 2

def fit(first, second):
    foundations.log_metric("score", first + second)

load, fit = foundations.create_stage(load), foundations.create_stage(fit)
fit(load(1), load(2)).run()
"""
PIPELINE = """
params: {epochs: 3}
steps:
  prepare: {command: [sh, -c, 'echo 1 2 3 > numbers.txt']}
  fit:
    command: [python3, -c, "import foundations; foundations.log_metric('accuracy', 0.${epochs})"]
    inputs: [prepare]
  publish: {command: echo published, inputs: [fit], if: fit.accuracy >= 0.9}
"""
DECLARED = """
cache: true
steps:
  split: {command: cp params.yaml data/rows.txt, files: ["params.yaml:split"], writes: [data/rows.txt]}
  fit:
    foreach: [small, large]
    command: [sh, -c, 'cat data/rows.txt > weights/${item}.txt']
    files: [data/rows.txt]
    writes: ["weights/${item}.txt"]
"""
SWEEP = """
command: [sh, -c, '"$FNODE_BIN" sweep report 1 ${x}']
method: grid
metric: {name: loss, goal: minimize}
parameters: {x: [1, 2, 3]}
"""
# Each attempt adds an epoch to the checkpoint, and has a curve, an artifact and a log that is too long for the journal.
EPOCHS = """
import os, pathlib, sys
import foundations

epoch = len(os.listdir("saves")) + 1
print(f"restored {sorted(os.listdir('saves'))}")
print(f"a line of epoch {epoch}\\n" * 2000)
for step in range(1500):
    foundations.log_metric("error", epoch + step % 7)
pathlib.Path(f"saves/epoch-{epoch}").write_text(f"weights {epoch}\\n" * 4000)
pathlib.Path("report.txt").write_text(f"report {epoch}")
foundations.save_artifact("report.txt", "report")
sys.exit(epoch == 1)
"""
CACHED = ["--cache", "--no-bundle", "--project", "project", "--wait"]
ENDED = ("completed", "failed", "stopped")


def before_snapshot(nodes, release):
    nodes.write("train.py", TRAIN)
    nodes.write("stages.py", STAGES)
    nodes.write("model.py", "def predict(x):\n    return x * float(open('factor.txt').read())\n")
    nodes.write("foundations_package_manifest.yaml", "entrypoints: {predict: {module: model, function: predict}}")
    for command in ("init -q", "add train.py stages.py", "-c user.name=owner -c user.email=owner@lab commit -qm first"):
        subprocess.run(["git", *command.split()], cwd=nodes.project, check=True)
    nodes.write("stages.py", STAGES + "# not committed\n")
    nodes.run("a", "secret", "set", "API_KEY", input="made-up")
    options = ["--name", "train", "--params", '{"rate": 0.1}', "--secret", "API_KEY", "--env", "MODE=fast", "--wait"]
    train = nodes.submit("a", "python3 train.py", *options, "--memory", "200MiB", "--priority", "2")
    endings(nodes, train)
    annotations(nodes, train)
    nodes.submit("a", "python3 stages.py", "--name", "stages", "--env", "FNODE_PARALLEL_STAGES=1", "--wait")
    run_outside_of_a_job(nodes)
    if release != FIRST:
        for feature in (versions, sweep_and_pipeline, service, schedule, workspace, mlflow, page, people):
            feature(nodes)
    if release not in (FIRST, SECOND):
        # Erasing makes a snapshot. The next snapshot needs the entries that follow it.
        for feature in (erasure, checkpoints, edits, ranks, pool):
            feature(nodes)
    if release not in (FIRST, SECOND, THIRD):
        for feature in (reuse, logs_of_other_tools, personal_secret):
            feature(nodes)
    if release not in (FIRST, SECOND, THIRD, FOURTH):
        for feature in (run_here, declared_steps):
            feature(nodes)
    if release not in (FIRST, SECOND, THIRD, FOURTH, FIFTH):
        for feature in (traced, levers):
            feature(nodes)
    if release not in (FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH):
        for feature in (passed_variables, ignored_file, names_of_a_project, moved_job, pool_with_variable):
            feature(nodes)


def after_snapshot(nodes, release):
    """Adds records, and changes some that are only in the snapshot."""
    jobs = nodes.json("a", "jobs", "--name", "train")["jobs"]
    nodes.run("a", "job", "tag", jobs[-1]["id"], "stage=second")
    nodes.submit("a", "echo late | tee late.txt", "--name", "late", "--after", jobs[-1]["id"], "--wait")
    nodes.run("a", "project", "note", "project", "after the snapshot")
    if release != FIRST:
        nodes.run("a", "dataset", "alias", "numbers@v2", "clean")
        nodes.run("a", "pipeline", "run", "pipeline.yaml", "--name", "second", "--param", "epochs=1", "--wait")
        nodes.run("a", "sweep", "start", "sweep.yaml", "--name", "second", "--wait")
    if release not in (FIRST, SECOND):
        nodes.run("a", "job", "rerun", "epochs", "--resume", "--wait")
        edits(nodes)


def endings(nodes, train):
    failed = nodes.submit("a", "echo attempt $FNODE_ATTEMPT; exit 3", "--name", "failed", "--retries", "1")
    array = "echo $FNODE_ARRAY_INDEX | tee index.txt; [ $FNODE_ARRAY_INDEX != 2 ]"
    checkpoint = 'cat "$FNODE_CHECKPOINT_DIR/epoch" || { echo 1 > "$FNODE_CHECKPOINT_DIR/epoch"; exit 1; }'
    jobs = [
        failed,
        nodes.submit("a", array, "--name", "array", "--array", "1-3"),
        nodes.submit("a", "kill -9 $$", "--name", "killed"),
        nodes.submit("a", "sleep 600", "--name", "timeout", "--timeout", "1s"),
        nodes.submit("a", "true", "--name", "never", "--after", failed),
        nodes.submit("a", "echo cleaned", "--name", "cleanup", "--after", f"{failed}:all_failed", "--no-bundle"),
        nodes.submit("a", checkpoint, "--name", "resumed", "--retries", "1"),
        nodes.json("a", "submit", "--name", "unknown-program", "--", "no-such-program")["id"],
        nodes.json("a", "job", "rerun", train)["id"],
    ]
    for job in jobs:
        nodes.reached("a", job, *ENDED)
    script = 'echo 5 > "$FNODE_CHECKPOINT_DIR/epoch"; echo waiting; sleep 600'
    stopped = nodes.submit("a", script, "--name", "stopped")
    lost = nodes.submit("a", "sleep 600", "--name", "lost", "--on-lost", "fail")
    nodes.reached("a", lost, "running")
    until(lambda: b"waiting" in nodes.request("a", f"{API}/jobs/{stopped}/log")[1], "the job prints")
    nodes.run("a", "stop", nodes.submit("a", "true", "--name", "stopped-in-queue", "--after", stopped))
    nodes.run("a", "stop", stopped)
    nodes.reached("a", stopped, "stopped")
    nodes.kill("a")
    until(lambda: not nodes.processes("a"), "the node is gone")
    nodes.restart("a")
    nodes.reached("a", lost, "failed")


def annotations(nodes, train):
    nodes.run("a", "job", "tag", train, "best=yes")
    nodes.run("a", "job", "note", train, "the first model")
    nodes.run("a", "job", "keep", train)
    nodes.run("a", "job", "archive", nodes.submit("a", "true", "--name", "archived", "--project", "other", "--wait"))
    nodes.run("a", "job", "delete", nodes.submit("a", "true", "--name", "deleted", "--wait"))
    nodes.run("a", "project", "describe", "project", "A project with every feature")
    nodes.run("a", "project", "note", "project", "before the snapshot")
    nodes.run("a", "node", "label", "a", "rack=b")
    listed = nodes.json("a", "cache", "list")
    nodes.run("a", "cache", "keep", (listed.get("entries") or listed["values"])[0]["key"])


def run_outside_of_a_job(nodes):
    """A program that the user starts becomes a job too. This one ends with an exception."""
    nodes.run("a", "sdk", "install", "--dir", nodes.base / "sdk")
    nodes.write("local.py", "import foundations\nfoundations.log_metric('local', 1)\nraise ValueError('no data')\n")
    variables = {**nodes.environment, "FNODE_HOME": str(nodes.home("a")), "PYTHONPATH": str(nodes.base / "sdk")}
    subprocess.run(["python3", "-B", "local.py"], cwd=nodes.project, env=variables, capture_output=True, check=False)
    nodes.reached("a", nodes.json("a", "jobs", "--limit", "1")["jobs"][0]["id"], "failed")


def versions(nodes):
    for name in ("a", "b"):
        nodes.write(f"numbers/{name}.csv", f"{name},1\n")
        nodes.run("a", "dataset", "add", "numbers", "numbers", "--tag", "small", "--metadata", "columns=2")
    nodes.run("a", "dataset", "alias", "numbers@v1", "clean")
    options = ["--name", "reader", "--dataset", "numbers@clean", "--wait"]
    reader = nodes.submit("a", "cat datasets/numbers/* > model.txt; echo 2 > factor.txt", *options)
    nodes.run("a", "model", "add", "classifier", "--from-job", reader, "model.txt", "--alias", "champion")


def sweep_and_pipeline(nodes):
    nodes.write("sweep.yaml", SWEEP)
    nodes.write("pipeline.yaml", PIPELINE)
    nodes.run("a", "sweep", "start", "sweep.yaml", "--name", "first", "--wait")
    nodes.run("a", "pipeline", "run", "pipeline.yaml", "--name", "first", "--wait")
    nodes.ask("a", f"{API}/journals/studies", {"after": "", "id": "first", "entries": ['{"trial": 1}']})


def service(nodes):
    nodes.run("a", "service", "start", "scorer", "--job", "reader")
    nodes.run("a", "service", "call", "scorer", "predict", '{"x": 21}')
    nodes.run("a", "service", "update", "scorer", "--env", "MODE=fast")
    nodes.run("a", "service", "stop", "scorer")
    wait_until_idle(nodes)


def schedule(nodes):
    when = ["0 2 29 2 *", "--timezone", "Europe/Berlin"]
    nodes.run("a", "schedule", "add", *when, "--name", "report", ".", "--", "echo", "report")
    nodes.run("a", "schedule", "run", "report", "--follow")
    nodes.run("a", "schedule", "pause", "report")


def workspace(nodes):
    tool = "files=exec python3 -m http.server --bind 127.0.0.1 $PORT"
    nodes.run("a", "workspace", "start", "notes", ".", "--tool", tool, "--print")
    nodes.run("a", "workspace", "save", "notes")
    nodes.run("a", "workspace", "stop", "notes")
    wait_until_idle(nodes)


def mlflow(nodes):
    def post(path, **body):
        return nodes.ask("a", f"/api/2.0/mlflow/{path}", body)

    experiment = post("experiments/create", name="iris")["experiment_id"]
    info = post("runs/create", experiment_id=experiment, run_name="tracked", start_time=1000)["run"]["info"]
    run = info["run_id"]
    metrics = [{"key": "score", "value": step / 4, "step": step, "timestamp": 1000 + step} for step in range(3)]
    post("runs/log-batch", run_id=run, metrics=metrics, params=[{"key": "depth", "value": "3"}])
    folder = info["artifact_uri"].partition(":")[2].strip("/")
    nodes.ask("a", f"/api/2.0/mlflow-artifacts/artifacts/{folder}/model/MLmodel", b"flavors: {}\n", "PUT")
    post("runs/update", run_id=run, status="FINISHED", end_time=2000)
    post("runs/set-tag", run_id=run, key="after", value="the end")
    post("registered-models/create", name="iris")
    post("model-versions/create", name="iris", source=f"runs:/{run}/model", run_id=run)
    post("registered-models/alias", name="iris", alias="champion", version="1")


def page(nodes):
    nodes.ask("a", f"{API}/views/failures", {"route": "/jobs?state=failed"}, "POST")
    nodes.run("a", "webhook", "add", "alarm", "http://127.0.0.1:9/alarm", "--on", "failed", "--project", "unused")


def people(nodes):
    nodes.run("a", "user", "add", "reader", "--description", "Reads one project", "--cpus", "4", "--weight", "2")
    nodes.run("a", "project", "member", "add", "other", "reader", "--level", "read")
    nodes.run("a", "project", "quota", "other", "--queued", "100")
    nodes.run("a", "token", "create", "laptop", "--user", "reader")
    token = json.loads(nodes.run("a", "--json", "token", "create", "ci", "--project", "other"))["token"]
    nodes.environment["FNODE_TOKEN"] = token
    nodes.submit("a", "true", "--name", "with-token", "--project", "other", "--wait")
    del nodes.environment["FNODE_TOKEN"]
    nodes.run("a", "token", "revoke", "ci")


def checkpoints(nodes):
    nodes.write("epochs.py", EPOCHS)
    options = ["--checkpoint", "saves", "--retries", "1", "--grace", "5s", "--wait"]
    nodes.run("a", "job", "keep", nodes.submit("a", "python3 epochs.py", "--name", "epochs", *options))
    # This job does not complete, so its checkpoint is still needed.
    script = "cat saves/state || { seq 10000 > saves/state; exit 1; }"
    options = ["--name", "unfinished", "--checkpoint", "saves", "--timeout", "1h", "--signal", "USR1@1m"]
    nodes.reached("a", nodes.submit("a", script, *options), "failed")


def edits(nodes):
    blocker = nodes.submit("a", "sleep 600", "--name", "blocker")
    options = ["--name", "edited", "--array", "1-2%1", "--preemptible", "--after", f"{blocker}:all_done"]
    edited = nodes.submit("a", "echo edited", *options)
    nodes.run("a", "job", "hold", edited)
    nodes.run("a", "job", "edit", edited, "--priority", "7", "--timeout", "3h", "--array-limit", "2")
    nodes.run("a", "stop", blocker)
    nodes.run("a", "job", "release", edited)
    nodes.reached("a", edited, "completed")


def ranks(nodes):
    nodes.submit("a", "echo $RANK | tee rank-$RANK.txt", "--name", "ranks", "--processes", "2", "--wait")


def pool(nodes):
    commands = ["--start", "true", "--list", "true", "--stop", "true"]
    nodes.run("a", "pool", "add", "spare", *commands, "--time", "1h", "--max-nodes", "2", "--label", "site=far")
    nodes.run("a", "pool", "pause", "spare")


def reuse(nodes):
    for name in ("computed", "reused"):
        nodes.submit("a", "seq 20000 > table.txt", "--name", name, *CACHED)
    options = ["--name", "follower", "--input", "reused", "--files", "model.py", "--wait"]
    nodes.submit("a", "cat inputs/*/table.txt | wc -l | tee lines.txt", *options)
    script = "mkdir parts; for n in $(seq 40); do seq $n 900 > parts/$n; done; chmod +x parts/1; ln -s parts/2 latest"
    nodes.submit("a", script, "--name", "parts", "--checkpoint", ".", "--wait")


def logs_of_other_tools(nodes):
    script = "printf 'step;loss\\n1;0.5\\n2;0.25\\n' > curve.csv"
    nodes.submit("a", script, "--name", "csv", "--metrics", "curve.csv", "--wait")
    nodes.submit(
        "a", "python3 -c \"import foundations; foundations.log_text('sample', 'a text')\"", "--name", "text", "--wait"
    )


def personal_secret(nodes):
    nodes.environment["FNODE_TOKEN"] = nodes.json("a", "token", "create", "own", "--user", "reader", "--secrets")[
        "token"
    ]
    nodes.run("a", "secret", "set", "OWN_KEY", input="made-up")
    del nodes.environment["FNODE_TOKEN"]


def run_here(nodes):
    """The job changes, renames and protects files, and writes one beside its directory."""
    nodes.write("tables/raw.csv", "1,2\n")
    script = """mv raw.csv done.csv; chmod 600 done.csv; echo more >> ../README; echo '{"f1": 0.5}' > scores.json"""
    options = ["--name", "here", "--chdir", "tables", "--lost-after", "10m", "--metrics", "tables/scores.json"]
    nodes.run("a", "run", *options, "--", "sh", "-c", f"{script}; echo beside > ../../beside.txt")


def declared_steps(nodes):
    nodes.write("params.yaml", "split: {rows: 3}\nfit: {rate: 0.1}\n")
    nodes.write("declared.yaml", DECLARED)
    nodes.run("a", "pipeline", "run", "declared.yaml", "--name", "declared", "--wait")


def traced(nodes):
    """The second job has a further file, which the first one has not read."""
    for name in ("traced", "reused-by-trace"):
        nodes.write(f"{name}.txt", name)
        nodes.submit("a", "cat model.py > copy.py", "--name", name, "--cache", "--wait")


def levers(nodes):
    """There is no booking, because it would expire and change the answers."""
    waiting = nodes.submit("a", "echo resized", "--name", "too-large", "--cpus", "64")
    nodes.run("a", "job", "edit", waiting, "--cpus", "1")
    nodes.run("a", "job", "edit", waiting, "--name", "resized")
    nodes.reached("a", waiting, "completed")
    nodes.run("a", "policy", "set", "--max-timeout", "30d")


def passed_variables(nodes):
    """The script names the first two variables, so they are passed. The third one looks like a credential."""
    shell = {"BATCH_SIZE": "64", "SPLIT": "validation", "MAX_TOKENS": "512"}
    nodes.write("settings.sh", 'echo "$BATCH_SIZE $SPLIT $MAX_TOKENS $MODE"\n')
    nodes.environment.update(shell)
    nodes.run("a", "submit", "--name", "variables", "--env", "MODE=slow", "--wait", "--", "sh", "settings.sh")
    for name in shell:
        del nodes.environment[name]
    nodes.run("a", "secret", "set", "SHARED_NAME", input="of-the-node")
    token = nodes.json("a", "token", "create", "mine", "--secrets")["token"]
    nodes.environment["FNODE_TOKEN"] = nodes.json("a", "token", "create", "second", "--user", "reader", "--secrets")[
        "token"
    ]
    nodes.run("a", "secret", "set", "SHARED_NAME", input="of-the-reader")
    nodes.submit("a", 'echo "${#SHARED_NAME}"', "--name", "personal", "--secret", "SHARED_NAME", "--wait")
    nodes.environment["FNODE_TOKEN"] = token
    nodes.run("a", "secret", "set", "OWNERS_KEY", input="of-the-owner")
    del nodes.environment["FNODE_TOKEN"]


def ignored_file(nodes):
    """Git ignores `.env`, and only its owner may read `key.pem`. Later jobs have neither."""
    files = {".gitignore": ".env\n", ".env": "PASSWORD=ignored-by-git\n", "key.pem": "only-for-its-owner\n"}
    for name, text in files.items():
        nodes.write(name, text)
    (nodes.project / "key.pem").chmod(0o600)
    nodes.submit("a", "cat .env key.pem | wc -c | tee size.txt", "--name", "dotenv", "--wait")
    for name in files:
        (nodes.project / name).unlink()


def names_of_a_project(nodes):
    """The project `vision` has a dataset and a model. Those of `versions` and all studies have no project."""
    nodes.write("fnode.toml", 'project = "vision"\n')
    nodes.write("flowers/rose.csv", "rose,1\n")
    nodes.run("a", "dataset", "add", "flowers", "flowers")
    options = ["--name", "gardener", "--dataset", "flowers", "--dataset", "numbers@v1", "--wait"]
    job = nodes.submit("a", "cat datasets/*/* > petals.txt", *options)
    nodes.run("a", "model", "add", "petals", "--from-job", job, "petals.txt", "--alias", "champion")
    (nodes.project / "fnode.toml").unlink()
    for journal in ("default", "vision%2Ftuning"):
        entries = [json.dumps({"op_code": 0, "worker_id": "first", "study_name": "demo", "directions": [1]})]
        nodes.ask("a", f"{API}/journals/{journal}", {"after": "", "id": "first", "entries": entries})


def moved_job(nodes):
    job = nodes.submit("a", "true", "--name", "moved", "--params", '{"rate": 0.1}', "--wait")
    nodes.run("a", "job", "edit", job, "--project", "vision")


def pool_with_variable(nodes):
    commands = ["--start", "true", "--list", "true", "--stop", "true"]
    nodes.run(
        "a", "pool", "add", "rented", *commands, "--time", "1h", "--max-nodes", "1", "--env", "HF_TOKEN=of-the-pool"
    )
    nodes.run("a", "pool", "pause", "rented")


def erasure(nodes):
    leak = nodes.submit("a", "echo $WORD | tee leak.txt", "--name", "leak", "--env", "WORD=erased", "--wait")
    nodes.run("a", "job", "delete", leak)
    nodes.run("a", "dataset", "add", "withdrawn", "numbers")
    nodes.run("a", "dataset", "remove", "withdrawn@v1")
    nodes.submit("a", "true", "--project", "scratch", "--wait")
    nodes.run("a", "project", "delete", "scratch", "--yes")
    nodes.run("a", "gc")


def wait_until_idle(nodes):
    until(lambda: not nodes.json("a", "status")["unfinished"], "all jobs have ended")
