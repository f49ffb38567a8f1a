"""The steps of scripts/test. To add a suite, add a `Step` to `client_tests`, and its packages to scripts/test-tools.

Steps start in the order of `all_steps`. Long ones come first, so that no processor is idle at the end.

A step belongs to the gate unless it names another tier. The markers of pytest.ini choose the Python tests within a step.
The inputs of Python tests follow from their command, and other steps name theirs.
The gate has a real test of each feature in these steps:

    Rust                the command line, the HTTP API, the routes of Atlas, jobs, arrays, dependencies, secrets, users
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

from __future__ import annotations

import os
import pathlib
import shutil
import subprocess
import sys
from typing import Any, Iterator, Sequence

from gate import checkout
from gate import inputs
from gate import rust_suites
from gate.python_tests import OWN_VERSION, install_pytest, marked_tier, prepare_for_pytest, pytest
from gate.inputs import ROOT
from gate.rust_suites import BUILD_TIMEOUT_S, CPUS, TARGET
from gate.suite_runner import Step, Tier

QUICK, DEFAULT, GATE, THOROUGH, PACKAGING = Tier
GIVEN_PROGRAM = os.environ.get("FNODE_TEST_BIN")
PROGRAM = (ROOT / (GIVEN_PROGRAM or TARGET / "debug" / "fnode")).resolve()
# The dependencies of steps that start nodes.
BUILT = () if GIVEN_PROGRAM else (rust_suites.PROGRAM,)
SDK = ROOT / "node" / "sdk"
# The tests of the Python package without nodes.
UNIT_TESTS = SDK / "tests"
# The tests in these folders call that package in their own process, against real nodes.
WITH_PACKAGE = "sdk containers gpus people pipelines queue services sweeps workspaces".split()
FOLDERS = [UNIT_TESTS, *(ROOT / "node/tests" / name for name in WITH_PACKAGE)]
SCIENCE = TARGET / "science" / "bin" / "python"
MLFLOW_VERSIONS = os.environ.get("MLFLOW_VERSIONS", "2.22.5 3.18.0").split()
# The modules of these folders that take longest.
SLOW_MODULES = """
    test_offline test_job_process test_warm test_projects test_parallel test_sweeps test_cache_cases test_cache_mutations
""".split()
# These need no node, but are too slow for the quick run.
GATE_MODULES = ("test_cache_cases", "test_notebook")
NEWEST_RELEASE = "1348ae1"
WEB = "node/web/"


def succeeds(*command: Any) -> bool:
    return bool(shutil.which(command[0])) and subprocess.run(command, capture_output=True, check=False).returncode == 0


def tool(name: str, if_it_fails: str = "it cannot be installed", **more: Any) -> Step:
    more = {"installs": TARGET / name, "pinned_in": ("scripts/test-tools",), "if_it_fails": if_it_fails, **more}
    return Step(f"install {name}", [sys.executable, "scripts/test-tools", name], cpus=0, prepares=True, **more)


def programs_of_releases() -> Iterator[Step]:
    missing = "" if succeeds("scripts/build-older", "--is-there") else "their commits are not in this checkout"
    more: dict[str, Any] = {
        "cpus": 0,
        "background": True,
        "prepares": True,
        "skip": missing,
        "timeout_s": 3 * BUILD_TIMEOUT_S,
    }
    more.update(needs=BUILT, pinned_in=("scripts/build-older",))
    yield Step("newest release", ["scripts/build-older", NEWEST_RELEASE], THOROUGH, **more)
    yield Step("earlier releases", ["scripts/build-older"], PACKAGING, after=("newest release",), **more)


def lints() -> Iterator[Step]:
    lint, settings = [sys.executable, "-B", "scripts/lint"], "scripts/lint .config/unlinted.txt ruff.toml mypy.ini"
    yield tool("lints", tier=QUICK)
    more: dict[str, Any] = {"needs": ("install lints",), "cpus": 0, "inputs": ("* !*.rs !*.js !*.md", settings)}
    yield Step("lints of Python", [*lint, "python"], QUICK, **more)
    too_old = "" if sys.version_info >= (3, 10) else "mypy needs Python 3.10"
    yield Step("types of Python", [*lint, "types"], QUICK, skip=too_old, **more)
    more = {"installs": ROOT / WEB / "node_modules", "pinned_in": (f"{WEB}package*",)}
    yield tool("web", tier=QUICK, skip="" if shutil.which("npm") else "it needs npm", **more)
    more = {"needs": ("install web",), "cpus": 0, "inputs": ("*.js *.mjs", f"{WEB}package* {WEB}eslint*", settings)}
    yield Step("lints of JavaScript", [*lint, "javascript"], QUICK, **more)
    missing = "" if shutil.which("micromamba") else "it needs micromamba"
    yield tool("actionlint", tier=QUICK, skip=missing)
    more = {"needs": ("install actionlint",), "cpus": 0, "skip": missing}
    yield Step(
        "lints of shell scripts", [*lint, "shell"], QUICK, inputs=("* !*.rs !*.js !*.md !*.py", settings), **more
    )
    yield Step("lints of workflows", [*lint, "workflows"], QUICK, inputs=(".github/", settings), **more)


def manual_site() -> Iterator[Step]:
    yield tool("mkdocs")
    more: dict[str, Any] = {"needs": ("install mkdocs",), "inputs": (inputs.EVERYTHING, inputs.SITE)}
    yield Step("site of the manual", [sys.executable, "-B", "scripts/docs", "build"], **more)
    tests = pytest("scripts/manual/tests")
    yield Step("site of the manual, unit tests", tests, inputs=(inputs.SITE,))


def preparations() -> Iterator[Step]:
    yield install_pytest(sys.executable, OWN_VERSION, QUICK)
    yield tool("minio", "it cannot be installed, so the tests of s3:// skip")
    yield tool("buckets")
    yield tool("jupyter", "it cannot be installed, so notebooks are only tested in an imitation of IPython")
    yield tool("jupyterlab", "it cannot be installed, so workspaces are not tested in a browser", tier=THOROUGH)
    yield tool("science")
    for name in ("schemathesis", "serving"):
        yield tool(name, tier=THOROUGH)
    for version in MLFLOW_VERSIONS:
        yield tool(f"mlflow-{version}", tier=mlflow_tier(version), needs=("install science",))


def mlflow_tier(version: str) -> Tier:
    return GATE if version == MLFLOW_VERSIONS[-1] else THOROUGH


def compile_package(name: str, python: object, tier: Tier) -> Step:
    """The tests write no compiled files, so each of their processes would compile the package again."""
    command = [python, "-m", "compileall", "-q", *sorted(SDK.glob("foundations*/"))]
    return Step(name, command, tier, cpus=0, prepares=True, if_it_fails="the package cannot be compiled")


def module_path(module: str) -> pathlib.Path:
    name = module.partition("::")[0] + ".py"
    return next(folder / name for folder in FOLDERS if (folder / name).exists())


def sdk_tests(
    name: str,
    python: object,
    modules: list[str],
    wants: tuple[str, ...] = ("compile the package",),
    variables: Any = (),
    version: str = OWN_VERSION,
    **more: Any,
) -> Step:
    paths = [module_path(module).relative_to(ROOT).with_name(module) for module in modules]
    command = pytest(*map(str, paths), python=python, version=version)
    variables = {"PYTHONDONTWRITEBYTECODE": "1", "FNODE_TEST_BIN": PROGRAM, **dict(variables)}
    if any(map(uses_program, modules)):
        more.update(needs=(*BUILT, *more.get("needs", ())), inputs=inputs.PROGRAM)
    return Step(name, command, wants=wants, variables=variables, **more)


def other_pythons() -> Iterator[tuple[str, object]]:
    """Yields the version and the path of each other Python that is on the path or in pyenv."""
    pyenv = pathlib.Path(os.environ.get("PYENV_ROOT", "~/.pyenv")).expanduser()
    for minor in range(8, 15):
        candidates = [shutil.which(f"python3.{minor}"), *sorted(pyenv.glob(f"versions/3.{minor}.*/bin/python3"))]
        working = (path for path in candidates if path and succeeds(path, "-c", ""))
        if minor != sys.version_info.minor and (python := next(working, None)):
            yield f"3.{minor}", python


def uses_program(module: str) -> bool:
    path = module_path(module)
    return path.parent != UNIT_TESTS or "support.PROGRAM" in path.read_text("utf-8")


def module_tier(module: str) -> Tier:
    """Modules are quick unless they start the program."""
    return marked_tier(module_path(module), GATE if uses_program(module) or module in GATE_MODULES else QUICK)


def python_tests() -> Iterator[Step]:
    yield compile_package("compile the package", sys.executable, QUICK)
    modules = sorted(path.stem for folder in FOLDERS for path in folder.glob("test_*.py"))
    for module in dict.fromkeys([*SLOW_MODULES, *modules]):
        tier = module_tier(module)
        more: dict[str, Any] = (
            {"tier": tier} if tier == QUICK else {"tier": tier, "needs": BUILT, "inputs": inputs.PROGRAM}
        )
        if module == "test_notebook":
            more["wants"] = ("compile the package", "install jupyter")
            more["variables"] = {"FNODE_TEST_JUPYTER": python_of("jupyter")}
        if module == "test_jupyter_server":
            more["wants"] = ("compile the package", "install jupyterlab")
        if module == "test_offline":
            # That step also installs uv.
            more["wants"] = ("compile the package", "install science")
        folder = module_path(module).parent.name
        title = "Python package" if folder in ("tests", "sdk") else folder
        yield sdk_tests(f"{title}, {module}", sys.executable, [module], **more)


def python_tests_without_a_node() -> Iterator[Step]:
    yield Step(
        "rules of the gate",
        pytest("scripts/gate/tests"),
        needs=("install lints",),
        after=("types of Python", "install actionlint"),
    )
    modules = ["test_cache", "test_jobs", "test_stages::Results", "test_tracking::Numpy"]
    modules.append("test_cache_mutations::Mutations::test_each_mutation_with_arrays_is_a_hit_or_a_miss_as_expected")
    yield sdk_tests("arrays and tables in the package", SCIENCE, modules, needs=("install science",))
    yield sdk_tests(
        "cases of the cache with numpy, pandas and scikit-learn",
        SCIENCE,
        ["test_cache_cases", "test_cache_key"],
        needs=("install science",),
        variables={"FNODE_TEST_CASES": "packages"},
    )
    more: dict[str, Any] = {
        "needs": ("install training",),
        "variables": {"FNODE_TEST_CASES": "torch"},
        "tier": THOROUGH,
    }
    training = python_of("training")
    yield sdk_tests("cases of the cache with torch", training, ["test_cache_cases"], **more)
    for version, python in other_pythons():
        compiled = compile_package(f"compile the package for {version}", python, THOROUGH)
        yield compiled
        yield install_pytest(python, version, THOROUGH)
        modules = ["test_cache_key", "test_cache", "test_parameters"]
        yield sdk_tests(
            f"Python {version} without a node", python, modules, wants=(compiled.name,), version=version, tier=THOROUGH
        )


def with_nodes(
    name: str,
    command: list[Any],
    needs: Sequence[str] = (),
    variables: Any = (),
    reads: Sequence[str] = (),
    **more: Any,
) -> Step:
    variables = {"FNODE_BIN": PROGRAM, **dict(variables)}
    more.update(inputs=(*inputs.PROGRAM, inputs.LAB, *reads))
    return Step(name, command, needs=(*BUILT, *needs), variables=variables, **more)


def python_of(environment: str) -> pathlib.Path:
    return TARGET / environment / "bin" / "python"


def suite(
    name: str,
    folder: str,
    modules: str = "",
    needs: Sequence[str] = (),
    environment: str = "",
    only: str = "",
    **more: Any,
) -> Step:
    """Python tests with nodes, from a folder of node/tests.

    `modules` names files without their ending, or classes as in `test_place::Upgrade`. Without any, the whole folder
    runs. `environment` is one of scripts/test-tools, and `only` an expression for the option -k of pytest.
    """
    paths = [f"node/tests/{folder}/{module}" for module in modules.split()] or [f"node/tests/{folder}"]
    command = pytest(*paths, python=python_of(environment) if environment else sys.executable, only=only)
    installed = [f"install {environment}"] if environment else []
    return with_nodes(name, command, [*installed, *needs], **more)


def reads_of(folder: str) -> tuple[str, ...]:
    """The tests of `fnode run` search the web UI for ways to start work."""
    return (inputs.WEB_UI,) if folder == "run" else ()


def modules_of(folder: str, title: str) -> Iterator[Step]:
    """A step for each module of a folder of node/tests, in the tier of its marker."""
    for path in sorted((ROOT / "node/tests" / folder).glob("test_*.py")):
        name = path.stem[len("test_") :]
        yield suite(f"{title}, {name}", folder, path.stem, reads=reads_of(folder), tier=marked_tier(path, GATE))


def web_tests() -> Iterator[Step]:
    web, node = ROOT / "node" / "web", ["node", "--test", "--test-concurrency=1", "--test-reporter=spec"]
    units = sorted(web.glob("tests/unit/*.test.js"))
    yield Step("web page, unit tests", [*node, *units], QUICK, needs=("install web",), directory=web, inputs=(WEB,))
    more: dict[str, Any] = {"directory": web, "skip": "" if shutil.which("chromium") else "it needs chromium"}
    for path in sorted(set(web.glob("tests/*/*.test.js")) - set(units)):
        name = path.name[: -len(".test.js")]
        more.update(tier=GATE if name in ("jobs", "numbers", "projects") else THOROUGH)
        wanted = {"workspace": ("install jupyterlab",), "tools": ("install jupyterlab", "install science")}
        more.update(wants=wanted.get(name, ()), reads=(f"{WEB} !*.test.js", str(path.relative_to(ROOT))))
        yield with_nodes(f"web page, {name}", [*node, path], ["install web"], **more)


def client_tests(is_thorough: bool) -> Iterator[Step]:
    """Suites in which other programs use real nodes."""
    needs: Sequence[str]
    more: dict[str, Any]
    for version in MLFLOW_VERSIONS:
        more = {"tier": mlflow_tier(version), "variables": {"PYTHONPATH": TARGET / f"mlflow-{version}"}}
        yield suite(f"MLflow {version}", "mlflow", "", [f"install mlflow-{version}"], "science", **more)
    yield Step("links of the manual", pytest("node/tests/docs/test_links"), QUICK)
    more = {"tier": DEFAULT, "reads": ["README.md docs/start/tutorial.md"], "only": "test_README or tutorial"}
    yield suite("examples of the README and the tutorial", "docs", "test_pages", **more)
    newest = f"mlflow-{MLFLOW_VERSIONS[-1]}"
    more = {"tier": THOROUGH, "wants": ("install minio",), "cpus": 2, "reads": [inputs.MANUAL]}
    more.update(variables={"PYTHONPATH": TARGET / newest})
    yield suite("examples of the documentation", "docs", "", [f"install {newest}"], "science", **more)
    yield with_nodes("references are current", ["scripts/reference", "--check"], reads=[inputs.REFERENCES])
    yield sdk_tests("Optuna studies", SCIENCE, ["test_optuna"], needs=(*BUILT, "install science"))
    yield sdk_tests("TensorBoard", SCIENCE, ["test_tensorboard"], needs=(*BUILT, "install science"))
    yield tool("receivers", tier=THOROUGH)
    more = {"needs": (*BUILT, "install receivers"), "tier": THOROUGH}
    yield sdk_tests("Hydra, W&B and PyYAML", python_of("receivers"), ["with_receivers"], **more)
    yield tool("executors", tier=THOROUGH)
    more = {"needs": (*BUILT, "install executors"), "tier": THOROUGH}
    python = python_of("executors")
    yield sdk_tests("the executor with joblib, Hydra and submitit", python, ["with_executors"], **more)
    yield from modules_of("network", "outside machines")
    yield from modules_of("gateway", "gateway of services")
    yield tool("sshd", "it cannot be installed, so ssh is not tested", tier=THOROUGH)
    for step in modules_of("sessions", "sessions"):
        step.wants = ("install sshd",) * step.name.endswith("ssh")
        yield step
    yield tool("windows", tier=PACKAGING)
    needs = ["install windows", "install sshd"]
    yield suite("the client with Python for Windows", "sessions", "with_windows", needs, tier=PACKAGING)
    needs = (*BUILT, "install science")
    yield sdk_tests("the MNIST package", SCIENCE, ["test_services::ModelPackage"], needs=needs, tier=THOROUGH)
    yield sdk_tests("data contracts", SCIENCE, ["test_orbit"], needs=needs)
    modules = ["test_model_packages::Libraries"]
    yield sdk_tests("a model package of scikit-learn", SCIENCE, modules, needs=needs, tier=THOROUGH)
    yield sdk_tests("the journey of ML Lab", SCIENCE, ["test_ml_lab::Journey"], needs=needs)
    yield suite("replicas of commands and packages", "replica", "test_commands test_engines test_packages::Routes")
    yield suite("replicas of estimators", "replica", "test_estimators", environment="science")
    yield suite("replicas, model files and clients of model servers", "replica", environment="serving", tier=THOROUGH)
    yield tool("model-extras", tier=THOROUGH, needs=("install serving",))
    more = {"tier": THOROUGH, "needs": ["install model-extras"], "variables": {"PYTHONPATH": TARGET / "model-extras"}}
    for kinds, environment in (("sklearn", "science"), ("tables", "serving"), ("torch", "training")):
        name = f"served models answer as their libraries, {kinds}"
        yield suite(name, "replica", f"kinds_{kinds}", environment=environment, **more)
    yield tool("language", tier=THOROUGH, needs=("install training",))
    yield tool("llama", tier=THOROUGH)
    with_llama = {"PATH": f"{os.environ['PATH']}:{TARGET / 'llama' / 'bin'}"}
    for name, path in (("engines", with_llama), ("hub", {}), ("clients", with_llama)):
        more = {"tier": THOROUGH, "variables": {"PYTHONPATH": TARGET / "language", **path}}
        needs = ["install language", "install llama"]
        yield suite(f"language models, {name}", "replica", f"with_{name}", needs, "training", **more)
    yield with_nodes("demonstration of a service", [SCIENCE, "scripts/demo", "--serve"], ["install science"])
    fuzz = ["scripts/fuzz-http", "--cases", "100" if is_thorough else "30"]
    yield with_nodes("HTTP API, random requests", fuzz, ["install schemathesis"], tier=THOROUGH)


def logger_tests() -> Iterator[Step]:
    """Programs that log to TensorBoard, W&B or a CSV file."""
    yield from modules_of("loggers", "loggers")
    yield tool("loggers", tier=THOROUGH, needs=("install training",))
    yield tool("keras", tier=THOROUGH)
    yield suite("loggers, tensorboard", "loggers", "with_tensorboard", environment="science")
    more: dict[str, Any] = {"tier": THOROUGH, "variables": {"PYTHONPATH": TARGET / "loggers"}}
    for name in ("wandb", "torch"):
        yield suite(f"loggers, {name}", "loggers", f"with_{name}", ["install loggers"], "training", **more)
    yield suite("loggers, keras", "loggers", "with_keras", environment="keras", tier=THOROUGH)


def machine_tests() -> Iterator[Step]:
    """Other suites again, with nodes as on stock Ubuntu 24.04, and jobs that call container engines."""
    variables = {"FNODE_TEST_NAMESPACES": "0", "FNODE_TEST_TIER": "gate"}
    for folder, modules, tier in (
        ("sessions", "test_commands", GATE),
        ("training", "test_checkpoints test_files", GATE),
        ("run", "test_run test_steps", THOROUGH),
        ("sweeps", "test_sweeps", THOROUGH),
        ("services", "test_services", THOROUGH),
        ("sdk", "test_executor", THOROUGH),
    ):
        name = f"{folder}, without namespaces"
        yield suite(name, folder, modules, variables=variables, reads=reads_of(folder), tier=tier)
    yield tool("apptainer", tier=THOROUGH)
    more: dict[str, Any] = {"tier": THOROUGH, "variables": {"APPTAINER_BIN": TARGET / "apptainer/bin"}}
    yield suite("jobs that call Docker and Apptainer", "training", "with_engines", ["install apptainer"], **more)


def training_tests() -> Iterator[Step]:
    """The files and checkpoints of jobs. Only the thorough run installs torch, which takes 7 GB."""
    yield from modules_of("training", "training")
    yield suite("training, served models", "training", "with_numpy", environment="science")
    yield tool("training", tier=THOROUGH)
    yield tool("old-torch", tier=THOROUGH)
    yield suite("training with an old torch", "training", "with_old_torch", environment="old-torch", tier=THOROUGH)
    more: dict[str, Any] = {"environment": "training", "tier": THOROUGH}
    yield suite("training with Lightning", "training", "with_lightning", **more)
    yield suite("training on several nodes", "training", "with_ranks::Frameworks", cpus=2, timeout_s=7200, **more)
    yield suite("batch scripts that train", "training", "with_slurm::Frameworks", cpus=2, **more)
    more = {"needs": ["install slurm"], "cpus": 2, "tier": THOROUGH}
    yield suite("batch scripts beside a real Slurm", "training", "with_slurm::Comparison", **more)
    more = {"needs": ["install training"], "tier": THOROUGH}
    on_two = ["scripts/demo", "--train", "--nodes", "2"]
    yield with_nodes("demonstration of a training on two nodes", on_two, cpus=2, timeout_s=7200, **more)
    yield with_nodes("demonstration of a training", ["scripts/demo", "--train"], cpus=2, timeout_s=7200, **more)


def comparisons_by_hand() -> Iterator[Step]:
    """Real frameworks as jobs and by hand. The gate has one case, with Orbax on two nodes."""
    yield tool("jax")
    for name, environment, tier in (("Jax", "jax", GATE), ("Torch", "training", THOROUGH)):
        more: dict[str, Any] = {"environment": environment, "tier": tier}
        yield suite(f"the same as by hand, {name}", "frameworks", f"with_frameworks::{name}", **more)


def environment_tests() -> Iterator[Step]:
    for name, module in (
        ("submission", "test_submission"),
        ("wishes", "test_wishes"),
        ("unequal machines", "test_mixed"),
        ("like pip", "test_like_pip"),
        ("fit of GPUs", "test_gpu_fit"),
    ):
        # That step also installs uv.
        yield suite(f"environments, {name}", "environments", module, wants=("install science",))
    for name in ("poetry", "build-wheels", "torch-parts"):
        yield tool(name, tier=THOROUGH)
    needs = ["install poetry", "install build-wheels"]
    yield suite("environments, tools", "environments", "test_tools", needs, tier=THOROUGH)
    needs = ["install science", "install build-wheels", "install torch-parts"]
    yield suite("environments, real torch", "environments", "with_torch_parts", needs, tier=THOROUGH)


def cache_tests() -> Iterator[Step]:
    """Files and colleagues. The differential test uses the libraries that its Python has."""
    yield suite("cache, files", "cache", "test_files test_differential", environment="science")
    jupyter = {"FNODE_TEST_JUPYTER": python_of("jupyter")}
    yield suite("cache, sharing", "cache", "test_sharing", ["install jupyter"], variables=jupyter)
    yield suite("cache, commands", "cache", "test_commands")
    yield suite("cache, traces", "cache", "test_traces")
    yield suite("cache, network disk", "cache", "test_network_disk")
    yield suite("cache, generated programs", "cache", "test_generated")
    yield suite("cache, network", "cache", "test_network", environment="hub")
    yield with_nodes("demonstration of a shared pipeline", ["scripts/demo", "--share"])
    yield tool("readers", tier=THOROUGH, needs=("install training",))
    more: dict[str, Any] = {"tier": THOROUGH, "variables": {"PYTHONPATH": TARGET / "readers" / "site-packages"}}
    yield suite(
        "cache, libraries", "cache", "with_libraries test_differential", ["install readers"], "training", **more
    )


def hub_tests() -> Iterator[Step]:
    """Models of the Hub and files in S3. Only the last step leaves this machine."""
    yield tool("hub")
    yield tool("hub-0", tier=THOROUGH)
    some = "test_formats or ask_together or all_calls or restricted or test_related"
    yield suite("hub", "hub", "test_formats test_hub test_related", environment="hub", only=some)
    yield suite("hub, S3", "hub", "test_s3", ["install minio"], "buckets")
    yield suite("hub, all cases", "hub", "test_hub test_entrances", environment="hub", tier=THOROUGH)
    yield suite("hub, old client", "hub", "test_hub test_related", environment="hub-0", tier=THOROUGH)
    yield suite("hub, Transformers", "hub", "with_transformers", environment="training", tier=THOROUGH)


def pool_tests() -> Iterator[Step]:
    for name in ("slurm", "kubernetes"):
        yield tool(name, "it cannot be installed, so its pools are not tested", tier=THOROUGH)
    for step in modules_of("pools", "pools"):
        step.wants = tuple(f"install {name}" for name in ("slurm", "kubernetes") if step.name.endswith(name))
        step.wants += ("install sshd",) * step.name.endswith("slurm")
        yield step


def server_tests() -> Iterator[Step]:
    """Real servers and systems, each in a network without a route out."""
    for name in ("azurite", "prometheus", "code-server", "debian-13"):
        yield tool(name, tier=THOROUGH)
    pinned_in = ("scripts/test-tools scripts/testing/debian_systems.py scripts/chart/Containerfile",)
    yield tool("kubelet", tier=THOROUGH, needs=("install kubernetes",), pinned_in=pinned_in)
    for name, environment, tools in (
        ("object_stores", "buckets", "minio azurite"),
        ("prometheus", "", "prometheus"),
        ("code_server", "", "code-server"),
        ("debian", "", "debian-13"),
        ("kubelet", "", "kubelet"),
    ):
        needs = [f"install {it}" for it in tools.split()]
        more: dict[str, Any] = {"tier": THOROUGH, "cpus": 1 + (name == "kubelet")}
        yield suite(f"real servers, {name}", "servers", f"test_{name}", needs, environment, **more)


def system_tests() -> Iterator[Step]:
    yield suite("machines with a shared home", "system", "test_machines")
    yield suite("the lab of the tests", "harness", "test_lab")
    yield Step("rules of the tests", pytest("node/tests/harness/test_rules"), QUICK)
    yield suite("a ticket before the first node", "hosts", "test_ticket")
    more: dict[str, Any] = {"tier": THOROUGH, "wants": ("install sshd", "install kubernetes")}
    yield suite("SSH hosts and the Helm chart", "hosts", "test_ssh test_chart", **more)
    more = {"tier": PACKAGING, "wants": ("earlier releases",), "cpus": 2, "timeout_s": 7200}
    yield suite("system service in a virtual machine", "system", "test_systemd", **more)


def random_faults(is_thorough: bool) -> Iterator[Step]:
    command = ["scripts/torture", "--minutes", "10" if is_thorough else "2", "--seed", "1"]
    yield with_nodes("random faults", command, tier=THOROUGH, cpus=2)
    command = ["scripts/torture", "--long-work", "--minutes", "3"]
    yield with_nodes("outages under long work", command, tier=THOROUGH, timeout_s=3600)
    command, needs = ["scripts/torture", "--year", "--seed", "1"], ["install training"]
    yield with_nodes("a year of storage", command, needs, tier=THOROUGH, cpus=2, timeout_s=3600)


def power_cuts() -> Iterator[Step]:
    for step in modules_of("power", "power cuts"):
        if step.name.endswith("known_bugs"):
            step.needs += ("earlier releases",)
        yield step
    command = ["scripts/torture", "--power-cuts", "100", "--seed", "1"]
    yield with_nodes("power cuts, a hundred", command, tier=THOROUGH, cpus=2, timeout_s=3600)


def installations() -> Iterator[Step]:
    # They compile the program, which would slow down every test that waits for a node.
    # pip and Cargo install the last commit, whatever the files are.
    commit = "".join(checkout.git(ROOT, "rev-parse", "HEAD^{tree}") or [])
    more: dict[str, Any] = {
        "cpus": CPUS + 1,
        "timeout_s": 3 * 3600,
        "inputs": inputs.PROGRAM,
        "variables": {"TESTED_TREE": commit},
    }
    yield Step("installations from git", pytest("node/tests/install"), PACKAGING, **more)
    yield tool("old-systems", tier=PACKAGING)
    more = {"tier": PACKAGING, "cpus": CPUS + 1, "timeout_s": BUILD_TIMEOUT_S}
    yield suite("old systems", "old_systems", "", ["install old-systems"], **more)


def dependency_checks() -> Iterator[Step]:
    # Without a prebuilt cargo-deny, this compiles for minutes.
    if_it_fails = "it cannot be installed (cargo install --locked cargo-deny)"
    yield tool("cargo-deny", if_it_fails, tier=THOROUGH, after=rust_suites.BUILDS, installs=TARGET / "tools")
    deny = ["cargo", "deny", "--locked"]
    options: dict[str, Any] = {
        "tier": THOROUGH,
        "cpus": 0,
        "variables": {"PATH": f"{TARGET / 'tools' / 'bin'}:{os.environ['PATH']}"},
    }
    installed = {"needs": ("install cargo-deny",), **options}
    check = [*deny, "check", "licenses", "bans", "sources"]
    yield Step("licences, bans and sources", check, inputs=(inputs.CARGO, "deny.toml"), **installed)
    # The database is a git repository, which not every machine reaches.
    fetch = [*deny, "fetch", "db"]
    yield Step(
        "fetch advisories", fetch, prepares=True, if_it_fails="they cannot be reached", timeout_s=60, **installed
    )
    yield Step("advisories", [*deny, "check", "--disable-fetch", "advisories"], needs=("fetch advisories",), **options)


def release_tests() -> Iterator[Step]:
    yield suite("releases, data", "releases", "test_data", only="test_everything", tier=DEFAULT)
    yield suite("releases, names", "releases", "test_names", tier=DEFAULT)
    yield suite(
        "releases, new work on their data", "releases", "test_data test_ignored_files", only="not test_everything"
    )
    newest = ["newest release"]
    yield suite("releases, beside the newest one", "releases", "test_mixed", newest, tier=THOROUGH)


def all_steps(tier: Tier) -> list[Step]:
    steps = [
        *rust_suites.builds(),
        *lints(),
        *preparations(),
        *programs_of_releases(),
        *rust_suites.checks(),
        *rust_suites.tests_with_nodes(),
        *rust_suites.simulations(),
        *release_tests(),
        *random_faults(tier >= THOROUGH),
        *modules_of("outages", "outages"),
        *power_cuts(),
        *modules_of("run", "fnode run"),
        *system_tests(),
        *web_tests(),
        *client_tests(tier >= THOROUGH),
        *training_tests(),
        *machine_tests(),
        *manual_site(),
        *comparisons_by_hand(),
        *logger_tests(),
        *modules_of("data", "data"),
        *environment_tests(),
        *pool_tests(),
        *server_tests(),
        *cache_tests(),
        *hub_tests(),
        *rust_suites.tests_without_nodes(),
        *python_tests_without_a_node(),
        *python_tests(),
        *dependency_checks(),
        *installations(),
    ]
    for step in steps:
        # The gate runs the same tests in a step as the tiers before it, so it repeats none of them.
        depth = max(step.tier, THOROUGH) if tier >= THOROUGH else step.tier
        step.variables = {"FNODE_TEST_TIER": depth.name.lower(), **step.variables}
        step.inputs += tuple(inputs.SCRIPTS[word] for word in map(str, step.command) if word in inputs.SCRIPTS)
        prepare_for_pytest(step)
    return steps
