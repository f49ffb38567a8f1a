"""The steps of scripts/test. To add a suite, add a `Step` to `client_tests`, and its packages to scripts/test-tools.

Steps start in the order of `all_steps`. Long ones come first, so that no processor is idle at the end.

A step belongs to the gate unless it names another tier. Within a step, FNODE_TEST_TIER chooses the tests: see tiers.py
for Python and .config/nextest.toml for Rust. The gate has a real test of each feature in these steps:

    Rust tests          the command line, the HTTP API, the routes of Atlas, jobs, arrays, dependencies, secrets, users
                        and isolation, environments, the cache, sweeps, datasets and models, services, webhooks;
                        joining, removal, lost nodes, partitions, snapshots, second copies, archives; the simulator
    Python package      the feature that the module names, such as containers, pipelines, schedules or workspaces
    training            checkpoints, the inputs and outputs of jobs, jobs on several nodes
    data                erasure, the deletion of projects, backups
    gateway, replicas   requests to services, canaries, packages and commands; model files are in the journey of ML Lab
    web page            the table of jobs, its groups and a smoothed curve, in a browser
    releases            the data directories and the names of earlier releases
    the others          what they name: MLflow, Optuna, TensorBoard, the README, the references, the demonstration
"""

import argparse
import os
import pathlib
import shutil
import signal
import subprocess
import sys

from suite_runner import Run, Step, Tier, select

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "testing"))
import linted_build  # noqa: E402

QUICK, GATE, THOROUGH = Tier
ROOT = pathlib.Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
CPUS = len(os.sched_getaffinity(0))
GIVEN_PROGRAM = os.environ.get("FNODE_TEST_BIN")
PROGRAM = pathlib.Path(GIVEN_PROGRAM or TARGET / "debug" / "fnode").resolve()
# The dependencies of steps that start nodes.
BUILT = () if GIVEN_PROGRAM else ("build",)
SDK = ROOT / "node" / "sdk"
# The tests of the Python package without nodes, and with them.
UNIT_TESTS, SYSTEM_TESTS = SDK / "tests", ROOT / "node" / "tests" / "sdk"
SCIENCE = TARGET / "science" / "bin" / "python"
MOTO = TARGET / "moto" / "bin" / "moto_server"
MLFLOW_VERSIONS = os.environ.get("MLFLOW_VERSIONS", "2.22.5 3.18.0").split()
# The modules of these folders that take longest.
SLOW_MODULES = """
    test_offline test_job_process test_warm test_projects test_parallel test_sweeps test_cache_cases test_cache_mutations
""".split()
# The exceptions to the rule in `module_tier`.
MODULE_TIERS = {
    **dict.fromkeys(["test_cache_cases", "test_notebook"], GATE),
    **dict.fromkeys(["test_cache_fuzz", "test_cache_mutations", "test_packaging"], THOROUGH),
    **dict.fromkeys(["test_image_ids", "test_jupyter_server"], THOROUGH),
}
BUILD_TIMEOUT_S = 2 * 3600


def succeeds(*command):
    return bool(shutil.which(command[0])) and subprocess.run(command, capture_output=True, check=False).returncode == 0


def cargo(command, *more):
    return ["cargo", *command.split(), "--locked", "--workspace", *more]


def tool(name, if_it_fails="it cannot be installed", **more):
    return Step(f"install {name}", ["scripts/test-tools", name], cpus=0, if_it_fails=if_it_fails, **more)


def background(name, command, timeout_s=BUILD_TIMEOUT_S, **more):
    return Step(name, command, cpus=0, background=True, timeout_s=timeout_s, **more)


def preparations():
    yield Step("format", ["cargo", "fmt", "--all", "--check"], QUICK, cpus=0)
    variables = {**linted_build.VARIABLES, **linted_build.HUGE_PAGES}
    yield Step("build", cargo("test", "--no-run"), QUICK, cpus=CPUS, variables=variables, timeout_s=BUILD_TIMEOUT_S)
    yield Step("lints and types of Python", ["scripts/lint", "python"], QUICK, cpus=0)
    yield tool("web", tier=QUICK, skip="" if shutil.which("npm") else "it needs npm")
    yield Step("lints of JavaScript", ["scripts/lint", "javascript"], QUICK, needs=("install web",), cpus=0)
    yield tool("moto", "it cannot be installed, so the tests of s3:// skip")
    yield tool("jupyter", "it cannot be installed, so notebooks are only tested in an imitation of IPython")
    yield tool("jupyterlab", "it cannot be installed, so workspaces are not tested in a browser", tier=THOROUGH)
    yield tool("science")
    for name in ("schemathesis", "serving"):
        yield tool(name, tier=THOROUGH)
    for version in MLFLOW_VERSIONS:
        yield tool(f"mlflow-{version}", tier=mlflow_tier(version), needs=("install science",))


def mlflow_tier(version):
    return GATE if version == MLFLOW_VERSIONS[-1] else THOROUGH


def rust_tests(tier):
    if succeeds("cargo", "nextest", "--version"):
        # Many tests wait for timeouts of real nodes, so more of them run than there are processors.
        # It would not tell ignored tests from those of other tiers, so they run.
        nextest = cargo("nextest run", "--run-ignored=all", "--test-threads", str(CPUS + 2))
        profile = "default" if tier == THOROUGH else tier.name.lower()
        most = [*nextest, "--profile", profile, "-E", "not test(upgrade::)"]
        upgrades = [*nextest, "--profile", "upgrades", "-E", "test(upgrade::)"]
        reports = [ROOT / "target" / "nextest" / name / "junit.xml" for name in (profile, "upgrades")]
    else:
        # Cargo alone cannot choose single tests for the gate, so that runs all of them.
        plain, everything = cargo("test", "--lib", "--no-fail-fast"), ["--bins", "--tests"]
        chosen = ["--test=proto", "--test=tidy"] if tier == QUICK else everything
        most = [*plain, *chosen, "--", "--show-output", "--skip", "upgrade::"]
        upgrades, reports = [*plain, *everything, "--", "--show-output", "upgrade::"], [None, None]
    variables = {**linted_build.VARIABLES, "FNODE_TEST_MOTO": MOTO, "FNODE_TEST_IS_BUILT": "1"}
    long = {"needs": ("build",), "cpus": CPUS, "timeout_s": BUILD_TIMEOUT_S, "junit": reports[0]}
    yield Step("Rust tests", most, QUICK, wants=("install moto",), variables=variables, **long)
    # Cargo locks the target directory while it compiles. This order keeps the tests from waiting for the slow checks.
    begun = {"after_line": ("Rust tests", r"^ *(Starting|running) \d+ test")}
    yield background("lints of Rust", [sys.executable, linted_build.__file__], after=("build",), tier=QUICK, **begun)
    late = {"tier": THOROUGH, "needs": ("build",)}
    doc_tests = cargo("test", "--doc", "--quiet")
    yield background("Rust doc tests", doc_tests, after=("lints of Rust",), variables=variables, **late, **begun)
    yield background(
        "doc links",
        cargo("doc", "--no-deps", "--document-private-items", "--quiet"),
        tier=THOROUGH,
        after=("lints of Rust", "Rust doc tests"),
        variables={"RUSTDOCFLAGS": "-D warnings -A rustdoc::private_intra_doc_links"},
    )
    missing = "" if succeeds("scripts/build-older", "--is-there") else "their commits are not in this checkout"
    yield background("earlier versions", ["scripts/build-older"], skip=missing, timeout_s=3 * BUILD_TIMEOUT_S, **late)
    last = {"needs": ("earlier versions",), "after": ("doc links",), "variables": variables}
    yield Step("Rust tests of upgrades", upgrades, THOROUGH, junit=reports[1], **last)
    if seeds := os.environ.get("FNODE_SIM_SEEDS"):
        sim = ["cargo", "run", "--locked", "--quiet", "-p", "cluster-tests", "--bin", "sim", "--", "--seeds", seeds]
        more = {"needs": ("build",), "after": ("lints of Rust", "doc links"), "timeout_s": 24 * 3600}
        yield Step(f"simulator, seeds {seeds}", sim, QUICK, variables=variables, **more)


def compile_package(name, python, tier):
    """The tests write no compiled files, so each of their processes would compile the package again."""
    command = [python, "-m", "compileall", "-q", *sorted(SDK.glob("foundations*/"))]
    return Step(name, command, tier, cpus=0, if_it_fails="the package cannot be compiled")


def module_path(module):
    name = module.partition(".")[0] + ".py"
    return UNIT_TESTS / name if (UNIT_TESTS / name).exists() else SYSTEM_TESTS / name


def sdk_tests(name, python, modules, wants=("compile the package",), variables=(), strict=True, **more):
    command = [python, *(["-W", "error::ResourceWarning"] if strict else []), "-m", "unittest", "-v", *modules]
    variables = {"PYTHONDONTWRITEBYTECODE": "1", "FNODE_TEST_BIN": PROGRAM, **dict(variables)}
    directory = module_path(modules[0]).parent
    return Step(name, command, wants=wants, directory=directory, variables=variables, **more)


def other_pythons():
    """Yields the version and the path of each other Python that is on the path or in pyenv."""
    pyenv = pathlib.Path(os.environ.get("PYENV_ROOT", "~/.pyenv")).expanduser()
    for minor in range(8, 15):
        candidates = [shutil.which(f"python3.{minor}"), *sorted(pyenv.glob(f"versions/3.{minor}.*/bin/python3"))]
        working = (path for path in candidates if path and succeeds(path, "-c", ""))
        if minor != sys.version_info.minor and (python := next(working, None)):
            yield f"3.{minor}", python


def module_tier(module):
    """Modules are quick unless they start the program."""
    path = module_path(module)
    uses_program = path.parent == SYSTEM_TESTS or "support.PROGRAM" in path.read_text("utf-8")
    return MODULE_TIERS.get(module, GATE if uses_program else QUICK)


def python_tests():
    yield compile_package("compile the package", sys.executable, QUICK)
    modules = sorted(path.stem for folder in (UNIT_TESTS, SYSTEM_TESTS) for path in folder.glob("test_*.py"))
    for module in dict.fromkeys([*SLOW_MODULES, *modules]):
        more = {"needs": BUILT, "tier": module_tier(module)}
        if module == "test_notebook":
            more["wants"] = ("compile the package", "install jupyter")
            more["variables"] = {"FNODE_TEST_JUPYTER": TARGET / "jupyter" / "bin" / "python"}
        if module == "test_jupyter_server":
            more["wants"] = ("compile the package", "install jupyterlab")
        if module == "test_offline":
            # That step also installs uv.
            more["wants"] = ("compile the package", "install science")
        yield sdk_tests(f"Python package, {module}", sys.executable, [module], **more)


def python_tests_without_a_node():
    yield Step("rules of the gate", discover("scripts/gate/tests"), after=("lints and types of Python",))
    modules = ["test_cache", "test_jobs", "test_stages.Results", "test_tracking.Numpy"]
    yield sdk_tests("arrays and tables in the package", SCIENCE, modules, needs=("install science",), strict=False)
    yield sdk_tests(
        "cases of the cache with numpy, pandas and scikit-learn",
        SCIENCE,
        ["test_cache_cases", "test_cache_key"],
        needs=("install science",),
        variables={"FNODE_TEST_CASES": "packages"},
        strict=False,
    )
    more = {"needs": ("install training",), "variables": {"FNODE_TEST_CASES": "torch"}, "tier": THOROUGH}
    training = TARGET / "training" / "bin" / "python"
    yield sdk_tests("cases of the cache with torch", training, ["test_cache_cases"], strict=False, **more)
    for version, python in other_pythons():
        compiled = compile_package(f"compile the package for {version}", python, THOROUGH)
        yield compiled
        modules = ["test_cache_key", "test_cache", "test_parameters"]
        yield sdk_tests(f"Python {version} without a node", python, modules, wants=(compiled.name,), tier=THOROUGH)


def with_nodes(name, command, needs=(), variables=(), **more):
    variables = {"FNODE_BIN": PROGRAM, **dict(variables)}
    return Step(name, command, needs=(*BUILT, *needs), variables=variables, **more)


def discover(directory, *more, python=sys.executable):
    return [python, "-B", "-m", "unittest", "discover", "-v", "-s", directory, *more]


def modules_of(directory, title, in_gate):
    """A step for each module of a directory. The modules that are not named belong to the thorough run."""
    for path in sorted((ROOT / directory).glob("test_*.py")):
        name, command = path.stem.removeprefix("test_"), [sys.executable, "-B", "-m", "unittest", "-v", path.stem]
        wants = ("earlier versions",) if "scripts/build-older" in path.read_text() else ()
        yield with_nodes(f"{title}, {name}", command, tier=GATE if name in in_gate else THOROUGH, directory=directory, wants=wants)


def web_tests():
    web, node = ROOT / "node" / "web", ["node", "--test", "--test-concurrency=1", "--test-reporter=spec"]
    units = sorted(web.glob("tests/unit/*.test.js"))
    yield Step("web page, unit tests", [*node, *units], QUICK, needs=("install web",), directory=web)
    more = {"directory": web, "skip": "" if shutil.which("chromium") else "it needs chromium"}
    for path in sorted(set(web.glob("tests/*/*.test.js")) - set(units)):
        name = path.name.removesuffix(".test.js")
        more.update(tier=GATE if name in ("jobs", "numbers") else THOROUGH)
        wanted = {"workspace": ("install jupyterlab",), "tools": ("install jupyterlab", "install science")}
        more.update(wants=wanted.get(name, ()))
        yield with_nodes(f"web page, {name}", [*node, path], ["install web"], **more)


def client_tests(is_thorough):
    """Suites in which other programs use real nodes."""
    for version in MLFLOW_VERSIONS:
        needs, variables = [f"install mlflow-{version}"], {"MLFLOW_VERSIONS": version}
        yield with_nodes(f"MLflow {version}", ["scripts/test-mlflow"], needs, variables, tier=mlflow_tier(version))
    newest = f"mlflow-{MLFLOW_VERSIONS[-1]}"
    needs, variables = [f"install {newest}"], {"PYTHONPATH": TARGET / newest, "FNODE_TEST_MOTO": MOTO}
    pages = discover("node/tests/docs", python=SCIENCE)
    first_pages = [*pages, "-k", "test_README", "-k", "tutorial", "-k", "test_links"]
    yield with_nodes("examples of the README and the tutorial, and all links", first_pages, needs, variables)
    more = {"tier": THOROUGH, "wants": ("install moto",), "after": ("Rust tests",), "cpus": 2}
    yield with_nodes("examples of the documentation", pages, needs, variables, **more)
    yield with_nodes("references are current", ["scripts/reference", "--check"])
    yield with_nodes("releases", discover("node/tests/releases"), wants=("earlier versions",))
    yield sdk_tests("Optuna studies", SCIENCE, ["test_optuna"], needs=(*BUILT, "install science"), strict=False)
    yield sdk_tests("TensorBoard", SCIENCE, ["test_tensorboard"], needs=(*BUILT, "install science"), strict=False)
    yield tool("receivers", tier=THOROUGH)
    more = {"needs": (*BUILT, "install receivers"), "strict": False, "tier": THOROUGH}
    yield sdk_tests("Hydra, W&B and PyYAML", TARGET / "receivers" / "bin" / "python", ["with_receivers"], **more)
    yield tool("executors", tier=THOROUGH)
    more = {"needs": (*BUILT, "install executors"), "strict": False, "tier": THOROUGH}
    python = TARGET / "executors" / "bin" / "python"
    yield sdk_tests("the executor with joblib, Hydra and submitit", python, ["with_executors"], **more)
    yield from modules_of("node/tests/outside", "outside machines", ["dial_only", "overload"])
    yield from modules_of("node/tests/gateway", "gateway of services", ["requests", "openai"])
    yield tool("sshd", "it cannot be installed, so ssh is not tested", tier=THOROUGH)
    for step in modules_of("node/tests/sessions", "sessions", ["commands", "laptop"]):
        step.wants = ("install sshd",) * step.name.endswith("ssh")
        yield step
    yield tool("windows", tier=THOROUGH)
    command, needs = [sys.executable, "-B", "-m", "unittest", "-v", "with_windows"], ["install windows", "install sshd"]
    yield with_nodes("the client with Python for Windows", command, needs, tier=THOROUGH, directory="node/tests/sessions")
    needs = (*BUILT, "install science")
    yield sdk_tests("the MNIST package", SCIENCE, ["test_services.ModelPackage"], needs=needs, strict=False, tier=THOROUGH)
    yield sdk_tests("data contracts", SCIENCE, ["test_orbit"], needs=needs, strict=False)
    modules = ["test_model_packages.Libraries"]
    yield sdk_tests("a model package of scikit-learn", SCIENCE, modules, needs=needs, strict=False, tier=THOROUGH)
    yield sdk_tests("the journey of ML Lab", SCIENCE, ["test_ml_lab.Journey"], needs=needs, strict=False)
    replicas = [sys.executable, "-B", "-m", "unittest", "-v", "test_commands", "test_engines", "test_packages.Routes"]
    yield with_nodes("replicas of commands and packages", replicas, directory="node/tests/replica")
    # The clients are installed without compiled files. Python writes those that it needs.
    replicas = [TARGET / "serving" / "bin" / "python", "-m", "unittest", "discover", "-v", "-s", "node/tests/replica"]
    yield with_nodes("replicas, model files and clients of model servers", replicas, ["install serving"], tier=THOROUGH)
    yield tool("model-extras", tier=THOROUGH, needs=("install serving",))
    for kinds, environment in (("sklearn", "science"), ("tables", "serving"), ("torch", "training")):
        command = [TARGET / environment / "bin" / "python", "-m", "unittest", "-v", f"kinds_{kinds}"]
        needs = [f"install {environment}", "install model-extras"]
        variables = {"PYTHONPATH": TARGET / "model-extras"}
        more = {"tier": THOROUGH, "directory": "node/tests/replica"}
        yield with_nodes(f"served models answer as their libraries, {kinds}", command, needs, variables, **more)
    yield tool("language", tier=THOROUGH, needs=("install training",))
    yield tool("llama", tier=THOROUGH)
    with_llama = {"PATH": f"{os.environ['PATH']}:{TARGET / 'llama' / 'bin'}"}
    for name, path in (("engines", with_llama), ("hub", {})):
        command = [TARGET / "training" / "bin" / "python", "-m", "unittest", "-v", f"with_{name}"]
        variables = {"PYTHONPATH": TARGET / "language", **path}
        yield with_nodes(f"language models, {name}", command, ["install language", "install llama"], variables, **more)
    yield with_nodes("demonstration of a service", [SCIENCE, "scripts/demo", "--serve"], ["install science"])
    fuzz = ["scripts/fuzz-http", "--cases", "100" if is_thorough else "30"]
    yield with_nodes("HTTP API, random requests", fuzz, ["install schemathesis"], tier=THOROUGH)


def logger_tests():
    """Programs that log to TensorBoard, W&B or a CSV file."""
    yield from modules_of("node/tests/loggers", "loggers", ["tables", "best"])
    yield tool("loggers", tier=THOROUGH, needs=("install training",))
    yield tool("keras", tier=THOROUGH)
    environments = {"tensorboard": "science", "wandb": "training", "torch": "training", "keras": "keras"}
    for name, environment in environments.items():
        command = [TARGET / environment / "bin" / "python", "-B", "-m", "unittest", "-v", f"with_{name}"]
        more = {"tier": GATE if name == "tensorboard" else THOROUGH, "directory": "node/tests/loggers"}
        if environment == "training":
            yield with_nodes(f"loggers, {name}", command, ["install loggers"], {"PYTHONPATH": TARGET / "loggers"}, **more)
        else:
            yield with_nodes(f"loggers, {name}", command, [f"install {environment}"], **more)


def training_tests():
    """The files and checkpoints of jobs. Only the thorough run installs torch, which takes 7 GB."""
    yield from modules_of("node/tests/training", "training", ["checkpoints", "continuing", "files", "hardware", "place", "ranks", "sbatch", "shared", "temporary"])
    yield tool("training", tier=THOROUGH)
    lightning = [TARGET / "training" / "bin" / "python", "-B", "-m", "unittest", "-v", "with_lightning"]
    more = {"needs": ["install training"], "tier": THOROUGH}
    yield with_nodes("training with Lightning", lightning, directory="node/tests/training", **more)
    ranks = [*lightning[:-1], "with_ranks.Frameworks"]
    yield with_nodes("training on several nodes", ranks, directory="node/tests/training", cpus=2, timeout_s=7200, **more)
    batch = {"directory": "node/tests/training", "cpus": 2, "tier": THOROUGH}
    yield with_nodes("batch scripts that train", [*lightning[:-1], "with_slurm.Frameworks"], ["install training"], **batch)
    compared = [sys.executable, *lightning[1:-1], "with_slurm.Comparison"]
    yield with_nodes("batch scripts beside a real Slurm", compared, ["install slurm"], **batch)
    on_two = ["scripts/demo", "--train", "--nodes", "2"]
    yield with_nodes("demonstration of a training on two nodes", on_two, cpus=2, timeout_s=7200, **more)
    yield with_nodes("demonstration of a training", ["scripts/demo", "--train"], cpus=2, timeout_s=7200, **more)


def comparisons_by_hand():
    """Real frameworks as jobs and by hand. The gate has one case, with Orbax on two nodes."""
    yield tool("jax")
    for name, environment, tier in (("Jax", "jax", GATE), ("Torch", "training", THOROUGH)):
        command = [TARGET / environment / "bin" / "python", "-B", "-m", "unittest", "-v", f"with_frameworks.{name}"]
        more = {"tier": tier, "directory": "node/tests/same", "timeout_s": 3600}
        yield with_nodes(f"the same as by hand, {name}", command, [f"install {environment}"], **more)


def environment_tests():
    test, more = [sys.executable, "-B", "-m", "unittest", "-v"], {"directory": "node/tests/environments"}
    # That step also installs uv.
    yield with_nodes("environments, submission", [*test, "test_submission"], wants=("install science",), **more)
    yield with_nodes("environments, wishes", [*test, "test_wishes"], wants=("install science",), **more)
    for name in ("poetry", "build-wheels"):
        yield tool(name, tier=THOROUGH)
    more.update(tier=THOROUGH, wants=("earlier versions",))
    yield with_nodes("environments, tools", [*test, "test_tools"], ["install poetry", "install build-wheels"], **more)


def cache_tests():
    """Files and colleagues. The differential test uses the libraries that its Python has."""
    test, more = ["-B", "-m", "unittest", "-v"], {"directory": "node/tests/cache"}
    yield with_nodes("cache, files", [SCIENCE, *test, "test_files", "test_differential"], ["install science"], **more)
    jupyter = {"FNODE_TEST_JUPYTER": TARGET / "jupyter" / "bin" / "python"}
    yield with_nodes("cache, sharing", [sys.executable, *test, "test_sharing"], ["install jupyter"], jupyter, **more)
    yield with_nodes("cache, commands", [sys.executable, *test, "test_commands"], **more)
    yield with_nodes("demonstration of a shared pipeline", ["scripts/demo", "--share"])
    yield tool("readers", tier=THOROUGH, needs=("install training",))
    command = [TARGET / "training" / "bin" / "python", *test, "with_libraries", "test_differential"]
    readers = {"PYTHONPATH": TARGET / "readers" / "site-packages"}
    yield with_nodes("cache, libraries", command, ["install readers"], readers, tier=THOROUGH, timeout_s=3600, **more)


def hub_tests():
    """Models of the Hub and files in S3. Only the last step leaves this machine."""
    test, more = ["-B", "-m", "unittest", "-v"], {"directory": "node/tests/hub"}
    yield tool("hub")
    yield tool("hub-0", tier=THOROUGH)
    client, some = [TARGET / "hub/bin/python", *test], "-k Formats -k ask_together -k all_calls -k restricted".split()
    yield with_nodes("hub", [*client, *some, "test_formats", "test_hub"], ["install hub"], **more)
    yield with_nodes("hub, S3", [TARGET / "moto/bin/python", *test, "test_s3"], ["install moto"], **more)
    more["tier"] = THOROUGH
    yield with_nodes("hub, all cases", [*client, "test_hub", "test_entrances"], ["install hub"], **more)
    yield with_nodes("hub, old client", [TARGET / "hub-0/bin/python", *test, "test_hub"], ["install hub-0"], **more)
    command = [TARGET / "training/bin/python", *test, "with_transformers"]
    yield with_nodes("hub, Transformers", command, ["install training"], **more)


def pool_tests():
    for name in ("slurm", "kubernetes"):
        yield tool(name, "it cannot be installed, so its pools are not tested", tier=THOROUGH)
    for step in modules_of("node/tests/pools", "pools", ["commands"]):
        step.wants = tuple(f"install {name}" for name in ("slurm", "kubernetes") if step.name.endswith(name))
        step.wants += ("install sshd",) * step.name.endswith("slurm")
        yield step


def system_tests():
    test, more = [sys.executable, "-B", "-m", "unittest", "-v"], {"directory": "node/tests/system"}
    yield with_nodes("machines with a shared home", [*test, "test_machines"], **more)
    yield with_nodes("the lab of the tests", [*test, "test_lab"], directory="node/tests/fixture")
    yield Step("rules of the tests", [*test, "test_rules"], QUICK, directory="node/tests/fixture")
    hosts = {"directory": "node/tests/hosts"}
    yield with_nodes("a ticket before the first node", [*test, "test_ticket"], **hosts)
    hosts.update(tier=THOROUGH, wants=("install sshd", "install kubernetes"))
    yield with_nodes("SSH hosts and the Helm chart", [*test, "test_ssh", "test_chart"], **hosts)
    # It emulates a processor, which would slow down the nodes of the Rust tests.
    more.update(tier=THOROUGH, wants=("earlier versions",), after=("Rust tests",), cpus=2, timeout_s=7200)
    yield with_nodes("system service in a virtual machine", [*test, "test_systemd"], **more)


def random_faults(is_thorough):
    # It has five busy nodes, which would slow down the nodes of the Rust tests.
    command = ["scripts/torture", "--minutes", "10" if is_thorough else "2", "--seed", "1"]
    yield with_nodes("random faults", command, tier=THOROUGH, after=("Rust tests",), cpus=2)
    yield tool("faketime", tier=THOROUGH)
    command, needs = ["scripts/torture", "--year", "--seed", "1"], ["install faketime", "install training"]
    yield with_nodes("a year of storage", command, needs, tier=THOROUGH, after=("Rust tests",), cpus=2, timeout_s=3600)


def installations():
    yield tool("actionlint", tier=THOROUGH)
    linters = TARGET / "actionlint" / "bin"
    command = [linters / "actionlint", "-shellcheck", linters / "shellcheck", ".github/workflows/release.yml"]
    yield Step("release workflow", command, THOROUGH, needs=("install actionlint",), cpus=0)
    # They compile the program, which would slow down every test that waits for a node.
    yield Step("installations from git", discover("node/tests/install"), THOROUGH, cpus=CPUS + 1, timeout_s=3 * 3600)
    yield tool("old-systems", tier=THOROUGH)
    more = {"tier": THOROUGH, "cpus": CPUS + 1, "timeout_s": BUILD_TIMEOUT_S}
    yield with_nodes("old systems", discover("node/tests/old_systems"), ["install old-systems"], **more)


def dependency_checks():
    # Without a prebuilt cargo-deny, this compiles for minutes.
    if_it_fails = "it cannot be installed (cargo install --locked cargo-deny)"
    yield tool("cargo-deny", if_it_fails, tier=THOROUGH, after=("build",))
    deny = ["cargo", "deny", "--locked"]
    options = {"tier": THOROUGH, "cpus": 0, "variables": {"PATH": f"{TARGET / 'tools' / 'bin'}:{os.environ['PATH']}"}}
    installed = {"needs": ("install cargo-deny",), **options}
    yield Step("licences, bans and sources", [*deny, "check", "licenses", "bans", "sources"], **installed)
    # The database is a git repository, which not every machine reaches.
    fetch = [*deny, "fetch", "db"]
    yield Step("fetch advisories", fetch, if_it_fails="they cannot be reached", timeout_s=60, **installed)
    yield Step("advisories", [*deny, "check", "--disable-fetch", "advisories"], needs=("fetch advisories",), **options)


def all_steps(tier):
    steps = [
        *preparations(),
        *rust_tests(tier),
        *random_faults(tier == THOROUGH),
        *system_tests(),
        *web_tests(),
        *client_tests(tier == THOROUGH),
        *training_tests(),
        *comparisons_by_hand(),
        *logger_tests(),
        *modules_of("node/tests/data", "data", ["storage", "erase", "journal", "backup", "restore", "stores"]),
        *environment_tests(),
        *pool_tests(),
        *cache_tests(),
        *hub_tests(),
        *python_tests_without_a_node(),
        *python_tests(),
        *dependency_checks(),
        *installations(),
    ]
    for step in steps:
        step.variables = {**step.variables, "FNODE_TEST_TIER": max(tier, step.tier).name.lower()}
    return steps


def main():
    description = "Runs the gate: format, lints, unit tests, and a real test of every feature."
    parser = argparse.ArgumentParser(prog="scripts/test", description=description, allow_abbrev=False)
    parser.add_argument("words", nargs="*", metavar="WORD", help="run the steps of any tier whose names contain a word")
    tiers, choice = parser.add_mutually_exclusive_group(), {"dest": "tier", "action": "store_const", "default": GATE}
    tiers.add_argument("--quick", const=QUICK, help="run only lints, unit tests, golden files and some seeds", **choice)
    tiers.add_argument("--thorough", const=THOROUGH, help="run everything, which takes hours", **choice)
    parser.add_argument("--list", action="store_true", help="only print the names of the steps")
    # One more than there are processors, because tests often wait.
    jobs = "number of processors to keep busy [default: %(default)s]"
    parser.add_argument("--jobs", type=int, default=CPUS + 1, metavar="N", help=jobs)
    args = parser.parse_args()
    os.chdir(ROOT)
    steps = select(all_steps(args.tier), args.words, args.tier)
    if not steps:
        parser.error("no step has such a name; see scripts/test --thorough --list")
    if args.list:
        print("\n".join(step.name for step in steps))
        return 0
    logs = TARGET / "test-logs"
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    print(f"{len(steps)} steps; their output is in {logs}", flush=True)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    is_ci = os.environ.get("CI", "").lower() not in ("", "0", "false")
    return 0 if Run(steps, args.jobs, logs, is_ci).run() else 1


if __name__ == "__main__":
    sys.exit(main())
