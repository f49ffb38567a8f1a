"""The suites of scripts/test, in the order in which they start. Long ones come first, so that no processor idles.

A module `test_*.py` needs no entry: it is a suite of the gate, or of the tier that its `pytestmark` names. It gets an
entry in `SPECIAL` if it needs a tool or another Python environment. scripts/test-tools has their packages.
The markers of pytest.ini choose the tests within a suite, and .config/nextest.toml chooses those of Rust.
"""

from __future__ import annotations

import shutil
import sys
from typing import Iterator

from gate import kinds
from gate.kinds import Pytest, python_of
from gate.suite import OWN_VERSION, ROOT, TARGET, Suite, Tier

QUICK, DEFAULT, GATE, THOROUGH, PACKAGING = Tier
HOUR_S = 3600
NEWEST_RELEASE = "1348ae1"
# The gate reads the data of every release back, but lets a new node join only that of the oldest and the newest.
MORE_JOINS = "test_a_node_that_joins and not FirstRelease and not SeventhRelease"
MLFLOW, OLD_MLFLOW = "mlflow-3.18.0", "mlflow-2.22.5"
JUPYTER = {"FNODE_TEST_JUPYTER": python_of("jupyter")}
LLAMA = {"PATH": kinds.path_with("llama")}
# Nodes as on stock Ubuntu 24.04.
NO_NAMESPACES = {"FNODE_TEST_NAMESPACES": "0", "FNODE_TEST_TIER": "gate"}
# ShellCheck and actionlint come from conda-forge, which not every machine can use.
ACTIONLINT = "actionlint" if shutil.which("micromamba") else ""


def imports(directory: str) -> dict[str, str]:
    return {"PYTHONPATH": str(TARGET / directory)}


# These suites replace those that their modules would have without an entry.
SPECIAL = [
    Pytest("releases/test_data", tier=DEFAULT, only="test_everything"),
    Pytest("releases/test_names", tier=DEFAULT),
    Pytest(
        "releases/test_data releases/test_ignored_files",
        label="new work",
        only=f"not test_everything and not ({MORE_JOINS})",
    ),
    Pytest("releases/test_data", tier=THOROUGH, label="joining nodes", only=MORE_JOINS),
    Pytest("releases/test_mixed", tier=THOROUGH, needs="newest-release"),
    Pytest("docs/test_pages", tier=DEFAULT, label="README and tutorial", only="test_README or tutorial"),
    Pytest("docs", "science", THOROUGH, needs=MLFLOW, wants="minio", variables=imports(MLFLOW), runs_alone=True),
    Pytest("docs/test_links", tier=QUICK),
    Pytest("harness/test_rules", tier=QUICK),
    Pytest("gate", label="rules of a run", needs="lints cargo-nextest", wants=ACTIONLINT),
    Pytest("manual"),
    Pytest("mlflow", "science", needs=MLFLOW, variables=imports(MLFLOW)),
    Pytest("mlflow", "science", THOROUGH, OLD_MLFLOW, needs=OLD_MLFLOW, variables=imports(OLD_MLFLOW)),
    # The Python package
    Pytest("package/test_cache_cases", tier=GATE),
    Pytest("package/test_notebook", tier=GATE, wants="jupyter", variables=JUPYTER),
    Pytest("package/test_jupyter_server", wants="jupyterlab"),
    Pytest("sdk/with_receivers", "receivers", THOROUGH),
    Pytest("sdk/with_executors", "executors", THOROUGH),
    # Services
    Pytest("replica/test_commands replica/test_engines replica/test_packages::Routes"),
    Pytest("replica/test_estimators", "science"),
    Pytest("replica", "serving", THOROUGH),
    Pytest("replica/kinds_sklearn", "science", THOROUGH, needs="model-extras", variables=imports("model-extras")),
    Pytest("replica/kinds_tables", "serving", THOROUGH, needs="model-extras", variables=imports("model-extras")),
    Pytest("replica/kinds_torch", "training", THOROUGH, needs="model-extras", variables=imports("model-extras")),
    Pytest(
        "replica/with_engines", "training", THOROUGH, needs="language llama", variables={**imports("language"), **LLAMA}
    ),
    Pytest(
        "replica/with_clients", "training", THOROUGH, needs="language llama", variables={**imports("language"), **LLAMA}
    ),
    Pytest("replica/with_hub", "training", THOROUGH, needs="language llama", variables=imports("language")),
    # Training. Only the thorough run installs torch, which takes 7 GB.
    Pytest("training/with_numpy", "science"),
    Pytest("training/with_old_torch", "old-torch", THOROUGH),
    Pytest("training/with_lightning", "training", THOROUGH),
    Pytest("training/with_ranks::Frameworks", "training", THOROUGH, runs_alone=True, timeout_s=2 * HOUR_S),
    Pytest("training/with_slurm::Frameworks", "training", THOROUGH, runs_alone=True),
    Pytest("training/with_slurm::Comparison", tier=THOROUGH, needs="slurm", runs_alone=True),
    Pytest("training/with_slurm::Generated", tier=THOROUGH, needs="slurm", runs_alone=True),
    Pytest(
        "training/with_engines",
        tier=THOROUGH,
        needs="apptainer",
        variables={"APPTAINER_BIN": f"{TARGET}/apptainer/bin"},
    ),
    Pytest("frameworks/with_frameworks::Jax", "jax", THOROUGH),
    Pytest("frameworks/with_frameworks::Torch", "training", THOROUGH),
    Pytest("loggers/with_tensorboard", "science"),
    Pytest("loggers/with_wandb", "training", THOROUGH, needs="loggers", variables=imports("loggers")),
    Pytest("loggers/with_torch", "training", THOROUGH, needs="loggers", variables=imports("loggers")),
    Pytest("loggers/with_keras", "keras", THOROUGH),
    Pytest("environments/test_tools", needs="poetry build-wheels"),
    Pytest("environments/with_torch_parts", tier=THOROUGH, needs="science build-wheels torch-parts"),
    # The cache. The differential test uses the libraries that its Python has.
    Pytest("cache/test_files cache/test_differential", "science"),
    Pytest("cache/test_sharing", needs="jupyter", variables=JUPYTER),
    Pytest("cache/test_network", "hub"),
    Pytest("cache/with_walks", "walks", THOROUGH),
    Pytest(
        "cache/with_libraries cache/test_differential",
        "training",
        THOROUGH,
        needs="readers",
        variables=imports("readers/site-packages"),
    ),
    # Models of the Hub and files in S3. Only the test of Transformers leaves this machine.
    Pytest(
        "hub/test_formats hub/test_hub hub/test_related",
        "hub",
        only="test_formats or ask_together or all_calls or restricted or test_related",
    ),
    Pytest("hub/test_s3", "buckets", needs="minio"),
    Pytest("hub/test_hub hub/test_entrances", "hub", THOROUGH),
    Pytest("hub/test_hub hub/test_related", "hub-0", THOROUGH),
    Pytest("hub/with_transformers", "training", THOROUGH),
    # Real servers and systems
    Pytest("sessions/test_ssh", wants="sshd"),
    Pytest("hosts/test_ssh hosts/test_chart", wants="sshd kubernetes"),
    Pytest("pools/test_slurm", wants="slurm sshd"),
    Pytest("pools/test_kubernetes", wants="kubernetes"),
    Pytest("servers/test_object_stores", "buckets", needs="minio azurite"),
    Pytest("servers/test_prometheus", needs="prometheus"),
    Pytest("servers/test_code_server", needs="code-server"),
    Pytest("servers/test_debian", needs="debian-13"),
    Pytest("servers/test_kubelet", needs="kubelet", runs_alone=True),
    Pytest("sessions/with_windows", tier=PACKAGING, needs="windows sshd"),
    Pytest("system/test_systemd", wants="newest-release", runs_alone=True, timeout_s=2 * HOUR_S),
    Pytest("install/test_install", runs_alone=True, timeout_s=3 * HOUR_S),
    Pytest("old_systems/test_old_systems", needs="old-systems", runs_alone=True, timeout_s=2 * HOUR_S),
]

# These suites repeat tests with other packages or other nodes. Their modules keep their own suites.
REPEATED = [
    Pytest("sweeps/test_optuna", "science"),
    Pytest("sdk/test_tensorboard", "science"),
    Pytest("sdk/test_ml_lab::Journey", "science"),
    Pytest("package/test_orbit", "science", GATE),
    Pytest("services/test_services::ModelPackage", "science", THOROUGH),
    Pytest("services/test_model_packages::Libraries", "science", THOROUGH),
    Pytest(
        "package/test_cache package/test_jobs package/test_stages::Results package/test_tracking::Numpy "
        "package/test_cache_mutations::Mutations::test_each_mutation_with_arrays_is_a_hit_or_a_miss_as_expected",
        "science",
        GATE,
    ),
    Pytest(
        "package/test_cache_cases package/test_cache_key", "science", GATE, variables={"FNODE_TEST_CASES": "packages"}
    ),
    Pytest("package/test_cache_cases", "training", THOROUGH, variables={"FNODE_TEST_CASES": "torch"}),
    Pytest("sessions/test_commands", label="no namespaces", variables=NO_NAMESPACES),
    Pytest(
        "training/test_checkpoints training/test_files", tier=THOROUGH, label="no namespaces", variables=NO_NAMESPACES
    ),
    Pytest("run/test_run run/test_steps", tier=THOROUGH, label="no namespaces", variables=NO_NAMESPACES),
    Pytest("sweeps/test_sweeps", tier=THOROUGH, label="no namespaces", variables=NO_NAMESPACES),
    Pytest("services/test_services", tier=THOROUGH, label="no namespaces", variables=NO_NAMESPACES),
    Pytest("sdk/test_executor", tier=THOROUGH, label="no namespaces", variables=NO_NAMESPACES),
]

# The suites whose names begin like this take longest.
FIRST = tuple(
    """
    sdk/test_offline sdk/test_job_process sdk/test_warm sdk/test_projects sdk/test_parallel sweeps/test_sweeps
    package/test_cache_cases package/test_cache_mutations releases outages power run/ containers services training workspaces
    """.split()
)


def modules() -> Iterator[Pytest]:
    """A suite for each module that `SPECIAL` does not name."""
    special = {test.partition("::")[0] for entry in SPECIAL for test in entry.tests.split()}
    names = [f"{path.parent.name}/{path.stem}" for path in sorted(ROOT.glob("node/tests/*/test_*.py"))]
    names += [f"package/{path.stem}" for path in sorted(ROOT.glob("node/sdk/tests/test_*.py"))]
    for name in names:
        if not special & {name, name.partition("/")[0]}:
            yield Pytest(name)


def other_pythons() -> Iterator[Pytest]:
    tests = "package/test_cache_key package/test_cache package/test_parameters"
    for version in (f"3.{minor}" for minor in range(8, 15)):
        if version != OWN_VERSION and kinds.find_python(version):
            yield Pytest(tests, tier=THOROUGH, label=f"Python {version}", version=version)


def without(program: str) -> str:
    """The reason to skip a suite if this program is missing."""
    return "" if shutil.which(program) else f"it needs {program}"


def web_tests() -> Iterator[Suite]:
    units = sorted(ROOT.glob("node/web/tests/unit/*.test.js"))
    yield kinds.node_tests("web/unit", units, QUICK, uses_program=False, skip=without("npm"))
    wants = {"workspace": "jupyterlab", "tools": "jupyterlab science"}
    for path in sorted(set(ROOT.glob("node/web/tests/*/*.test.js")) - set(units)):
        name = path.name[: -len(".test.js")]
        tier = GATE if name in ("actions", "jobs", "numbers", "projects") else THOROUGH
        skip = without("npm") or without("chromium")
        yield kinds.node_tests(f"web/{name}", [path], tier, wants=wants.get(name, ""), skip=skip)


def programs_with_nodes(run_tier: Tier) -> Iterator[Suite]:
    torture, demo = "scripts/torture", "scripts/demo"
    minutes, cases = ("10", "100") if run_tier >= THOROUGH else ("2", "30")
    yield Suite("references are current", ["scripts/reference", "--check"])
    yield Suite("demonstration of a service", [python_of("science"), demo, "--serve"], needs="science")
    yield Suite("demonstration of a shared pipeline", [demo, "--share"])
    for name, nodes in (("a training", []), ("a training on two nodes", ["--nodes", "2"])):
        command = [demo, "--train", *nodes]
        yield Suite(f"demonstration of {name}", command, THOROUGH, "training", runs_alone=True, timeout_s=2 * HOUR_S)
    yield Suite("random HTTP requests", ["scripts/fuzz-http", "--cases", cases], THOROUGH, "schemathesis")
    yield Suite("random faults", [torture, "--minutes", minutes, "--seed", "1"], THOROUGH, runs_alone=True)
    yield Suite("outages under long work", [torture, "--long-work", "--minutes", "3"], THOROUGH)
    yield Suite("a year of storage", [torture, "--year", "--seed", "1"], THOROUGH, "training", runs_alone=True)
    yield Suite("a hundred power cuts", [torture, "--power-cuts", "100", "--seed", "1"], THOROUGH, runs_alone=True)


def checks() -> Iterator[Suite]:
    """The commands that need no program."""
    lint, rust_lints = [sys.executable, "-B", "scripts/lint"], [sys.executable, "-B", "scripts/gate/rust_lints.py"]
    too_old = "" if sys.version_info >= (3, 10) else "mypy needs Python 3.10"
    yield Suite("types of Python", [*lint, "types"], QUICK, "lints", skip=too_old)
    yield Suite("lints of Python", [*lint, "python"], QUICK, "lints")
    yield Suite("lints of JavaScript", [*lint, "javascript"], QUICK, "web", skip=without("npm"))
    yield Suite("lints of shell scripts", [*lint, "shell"], QUICK, "actionlint", skip=without("micromamba"))
    yield Suite("lints of workflows", [*lint, "workflows"], QUICK, "actionlint", skip=without("micromamba"))
    yield Suite("format of Rust", ["cargo", "fmt", "--all", "--check"], QUICK)
    # Without clippy-driver, the build falls back to rustc, and has no findings of clippy.
    yield Suite("lints of Rust", [*rust_lints, "--tests"], QUICK, skip=without("clippy-driver"))
    yield Suite("lints of Rust's examples", [*rust_lints, "--examples"], skip=without("clippy-driver"))
    yield Suite("site of the manual", [sys.executable, "-B", "scripts/docs", "build"], needs="mkdocs")
    links = "cargo doc --locked --workspace --no-deps --document-private-items --quiet".split()
    flags = {"RUSTDOCFLAGS": "-D warnings -A rustdoc::private_intra_doc_links"}
    yield Suite("doc links", links, THOROUGH, variables=flags, timeout_s=2 * HOUR_S)
    yield Suite("doc tests", "cargo test --locked --workspace --doc --quiet".split(), THOROUGH, timeout_s=2 * HOUR_S)
    deny, path = ["cargo", "deny", "--locked", "check"], {"PATH": kinds.path_with("cargo-deny")}
    yield Suite("licences", [*deny, "licenses", "bans", "sources"], THOROUGH, "cargo-deny", variables=path)
    yield Suite("advisories", [*deny, "--disable-fetch", "advisories"], THOROUGH, "advisories", variables=path)


def rust_tests(run_tier: Tier) -> Suite:
    has_clusters = run_tier >= GATE
    return kinds.nextest("Rust", run_tier, "--tests", wants="minio" if has_clusters else "", runs_alone=has_clusters)


def rules(run_tier: Tier) -> Suite:
    """The part of the Rust tests that `scripts/test proto` runs. It builds no more than it needs."""
    return kinds.nextest("proto", run_tier, "--test=types", "--test=rules", "--test=sim", uses_program=False)


def all_suites(run_tier: Tier) -> list[Suite]:
    """The suites of all tiers except the Rust tests, as a run of this tier calls them."""
    suites = [*web_tests(), *programs_with_nodes(run_tier)]
    for suite in suites:
        suite.variables["FNODE_BIN"] = kinds.PROGRAM
    for suite in checks():
        suite.uses_program = False
        suites.append(suite)
    suites += [entry.suite(run_tier) for entry in (*SPECIAL, *REPEATED, *other_pythons(), *modules())]
    for suite in suites:
        suite.variables.setdefault("FNODE_TEST_TIER", kinds.depth(suite.tier, run_tier))
    return sorted(suites, key=lambda suite: (suite.tier == QUICK, not suite.name.startswith(FIRST)))
