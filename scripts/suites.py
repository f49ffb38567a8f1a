"""The steps of scripts/test. To add a suite, add a `Step` to `client_tests`, and its packages to scripts/test-tools.

Steps start in the order of `all_steps`. Long ones come first, so that no processor is idle at the end.
"""

import argparse
import os
import pathlib
import shutil
import signal
import subprocess
import sys

from suite_runner import Run, Step, select

ROOT = pathlib.Path(__file__).resolve().parent.parent
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
CPUS = len(os.sched_getaffinity(0))
GIVEN_PROGRAM = os.environ.get("FNODE_TEST_BIN")
PROGRAM = pathlib.Path(GIVEN_PROGRAM or TARGET / "debug" / "fnode").resolve()
# The dependencies of steps that start nodes.
BUILT = () if GIVEN_PROGRAM else ("build",)
SDK = ROOT / "node" / "sdk"
SCIENCE = TARGET / "science" / "bin" / "python"
MOTO = TARGET / "moto" / "bin" / "moto_server"
MLFLOW_VERSIONS = os.environ.get("MLFLOW_VERSIONS", "2.22.5 3.18.0").split()
# The modules of node/sdk/tests that take longest.
SLOW_MODULES = "test_warm test_projects test_parallel test_sweeps test_cache_cases test_cache_mutations".split()
BUILD_TIMEOUT_S = 3600


def succeeds(*command):
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def cargo(command, *more):
    return ["cargo", *command.split(), "--locked", "--workspace", *more]


def tool(name, if_it_fails="it cannot be installed", **more):
    return Step(f"install {name}", ["scripts/test-tools", name], cpus=0, if_it_fails=if_it_fails, **more)


def background(name, command, **more):
    return Step(name, command, cpus=0, background=True, timeout_s=BUILD_TIMEOUT_S, **more)


def preparations():
    yield Step("format", ["cargo", "fmt", "--all", "--check"], cpus=0)
    yield Step("build", cargo("test", "--no-run"), cpus=CPUS, timeout_s=BUILD_TIMEOUT_S)
    yield tool("moto", "it cannot be installed, so the tests of s3:// skip")
    yield tool("jupyter", "it cannot be installed, so notebooks are only tested in an imitation of IPython")
    yield tool("jupyterlab", "it cannot be installed, so workspaces are not tested in a browser")
    yield tool("science")
    yield tool("schemathesis")
    yield tool("serving")
    for version in MLFLOW_VERSIONS:
        yield tool(f"mlflow-{version}", needs=("install science",))


def rust_tests():
    if succeeds("cargo", "nextest", "--version"):
        # Many tests wait for timeouts of real nodes, so more of them run than there are processors.
        nextest = cargo("nextest run", "--test-threads", str(CPUS + 2), "-E")
        most, upgrades = [*nextest, "not test(upgrade::)"], [*nextest, "test(upgrade::)"]
    else:
        plain = cargo("test", "--lib", "--bins", "--tests", "--no-fail-fast", "--")
        most, upgrades = [*plain, "--skip", "upgrade::"], [*plain, "upgrade::"]
    variables = {"FNODE_TEST_MOTO": MOTO, "FNODE_TEST_IS_BUILT": "1"}
    long = {"needs": ("build",), "cpus": CPUS, "timeout_s": BUILD_TIMEOUT_S}
    yield Step("Rust tests", most, wants=("install moto",), variables=variables, **long)
    # Cargo locks the target directory while it compiles. `after` keeps the tests from waiting for the slow checks.
    yield Step("Rust doc tests", cargo("test", "--doc", "--quiet"), needs=("build",), after=("install moto",), cpus=0)
    clippy = cargo("clippy", "--all-targets", "--quiet", "--", "-D", "warnings")
    yield background("lints", clippy, after=("Rust doc tests",))
    yield background(
        "doc links",
        cargo("doc", "--no-deps", "--document-private-items", "--quiet"),
        after=("lints",),
        variables={"RUSTDOCFLAGS": "-D warnings -A rustdoc::private_intra_doc_links"},
    )
    missing = "" if succeeds("scripts/build-older", "--is-there") else "its commit is not in this checkout"
    yield background("an earlier version", ["scripts/build-older"], needs=("build",), skip=missing)
    last = {"needs": ("an earlier version",), "after": ("doc links",), "variables": variables}
    yield Step("Rust tests of upgrades", upgrades, **last)
    if seeds := os.environ.get("FNODE_SIM_SEEDS"):
        sim = ["cargo", "run", "--locked", "--quiet", "-p", "cluster-tests", "--bin", "sim", "--", "--seeds", seeds]
        yield Step(f"simulator, seeds {seeds}", sim, needs=("build",), after=("doc links",), timeout_s=24 * 3600)


def compile_package(name, python):
    """The tests write no compiled files, so each of their processes would compile the package again."""
    command = [python, "-m", "compileall", "-q", *sorted(SDK.glob("foundations*/"))]
    return Step(name, command, cpus=0, if_it_fails="the package cannot be compiled")


def sdk_tests(name, python, modules, wants=("compile the package",), variables=(), strict=True, **more):
    command = [python, *(["-W", "error::ResourceWarning"] if strict else []), "-m", "unittest", "-v", *modules]
    variables = {"PYTHONDONTWRITEBYTECODE": "1", "FNODE_TEST_BIN": PROGRAM, **dict(variables)}
    return Step(name, command, wants=wants, retry=True, directory=SDK / "tests", variables=variables, **more)


def other_pythons():
    """Yields the version and the path of each other Python that is on the path or in pyenv."""
    pyenv = pathlib.Path(os.environ.get("PYENV_ROOT", "~/.pyenv")).expanduser()
    for minor in range(8, 15):
        candidates = [shutil.which(f"python3.{minor}"), *sorted(pyenv.glob(f"versions/3.{minor}.*/bin/python3"))]
        working = (path for path in candidates if path and succeeds(path, "-c", ""))
        if minor != sys.version_info.minor and (python := next(working, None)):
            yield f"3.{minor}", python


def python_tests():
    missing = "" if succeeds("git", "cat-file", "-e", "01e73e6") else "the list of older files is not in this checkout"
    yield Step("lints and types of Python", ["scripts/lint-python"], cpus=0, skip=missing)
    yield compile_package("compile the package", sys.executable)
    modules = sorted(path.stem for path in SDK.glob("tests/test_*.py"))
    for module in dict.fromkeys([*SLOW_MODULES, *modules]):
        more = {"needs": BUILT}
        if module == "test_notebook":
            more["wants"] = ("compile the package", "install jupyter")
            more["variables"] = {"FNODE_TEST_JUPYTER": TARGET / "jupyter" / "bin" / "python"}
        yield sdk_tests(f"Python package, {module}", sys.executable, [module], **more)


def python_tests_without_a_node():
    yield sdk_tests(
        "cases of the cache with numpy, pandas and scikit-learn",
        SCIENCE,
        ["test_cache_cases", "test_cache_key"],
        needs=("install science",),
        variables={"FNODE_TEST_CASES": "packages"},
        strict=False,
    )
    for version, python in other_pythons():
        compiled = compile_package(f"compile the package for {version}", python)
        yield compiled
        modules = ["test_cache_key", "test_cache", "test_parameters"]
        yield sdk_tests(f"Python {version} without a node", python, modules, wants=(compiled.name,))


def with_nodes(name, command, needs=(), variables=(), **more):
    variables = {"FNODE_BIN": PROGRAM, **dict(variables)}
    return Step(name, command, needs=(*BUILT, *needs), retry=True, variables=variables, **more)


def client_tests(is_thorough):
    """Suites in which other programs use real nodes."""
    missing = "" if shutil.which("chromium") and shutil.which("npm") else "it needs chromium and npm"
    npm = ["sh", "-c", "npm ci --no-audit --no-fund --silent && npm test"]
    yield with_nodes("web page", npm, directory="node/web", skip=missing, wants=("install jupyterlab",))
    for version in MLFLOW_VERSIONS:
        needs, variables = [f"install mlflow-{version}"], {"MLFLOW_VERSIONS": version}
        yield with_nodes(f"MLflow {version}", ["scripts/test-mlflow"], needs, variables)
    newest = f"mlflow-{MLFLOW_VERSIONS[-1]}"
    pages = [SCIENCE, "-B", "-m", "unittest", "discover", "-v", "-s", "node/tests/docs"]
    needs, variables = [f"install {newest}"], {"PYTHONPATH": TARGET / newest, "FNODE_TEST_MOTO": MOTO}
    more = {"wants": ("install moto",), "after": ("Rust tests",), "cpus": 2}
    yield with_nodes("examples of the documentation", pages, needs, variables, **more)
    yield sdk_tests("Optuna studies", SCIENCE, ["test_optuna"], needs=(*BUILT, "install science"), strict=False)
    yield sdk_tests("TensorBoard", SCIENCE, ["test_tensorboard"], needs=(*BUILT, "install science"), strict=False)
    for module in ("requests", "faults", "abuse"):
        command = [sys.executable, "-B", "-m", "unittest", "-v", f"test_{module}"]
        yield with_nodes(f"gateway of services, {module}", command, directory="node/tests/gateway")
    modules, needs = ["test_services.ModelPackage", "test_orbit"], (*BUILT, "install science")
    yield sdk_tests("the MNIST package and data contracts", SCIENCE, modules, needs=needs, strict=False)
    yield sdk_tests("the journey of ML Lab", SCIENCE, ["test_ml_lab.Journey"], needs=needs, strict=False)
    # The clients are installed without compiled files. Python writes those that it needs.
    replicas = [TARGET / "serving" / "bin" / "python", "-m", "unittest", "discover", "-v", "-s", "node/tests/replica"]
    yield with_nodes("replicas, model files and clients of model servers", replicas, ["install serving"])
    yield with_nodes("demonstration of a service", [SCIENCE, "scripts/demo", "--serve"], ["install science"])
    fuzz = ["scripts/fuzz-http", "--cases", "100" if is_thorough else "30"]
    yield with_nodes("HTTP API, random requests", fuzz, ["install schemathesis"])


def training_tests(is_thorough):
    """The files and checkpoints of jobs. Only the thorough run installs torch, which takes 7 GB."""
    unittest, where = ["-B", "-m", "unittest", "-v"], {"directory": "node/tests/training"}
    for module in ("checkpoints", "files"):
        yield with_nodes(f"training, {module}", [sys.executable, *unittest, f"test_{module}"], **where)
    if is_thorough:
        yield tool("training")
        python, needs = TARGET / "training" / "bin" / "python", ["install training"]
        yield with_nodes("training with Lightning", [python, *unittest, "with_lightning"], needs, **where)
        yield with_nodes("demonstration of a training", ["scripts/demo", "--train"], needs, cpus=2, timeout_s=3600)


def random_faults(is_thorough):
    # It has five busy nodes, which would slow down the nodes of the Rust tests.
    command = ["scripts/torture", "--minutes", "10" if is_thorough else "2", "--seed", "1"]
    yield with_nodes("random faults", command, after=("Rust tests",), cpus=2)


def dependency_checks():
    # Without a prebuilt cargo-deny, this compiles for minutes.
    yield tool("cargo-deny", "it cannot be installed (cargo install --locked cargo-deny)", after=("build",))
    deny = ["cargo", "deny", "--locked"]
    options = {"cpus": 0, "variables": {"PATH": f"{TARGET / 'tools' / 'bin'}:{os.environ['PATH']}"}}
    installed = {"needs": ("install cargo-deny",), **options}
    yield Step("licences, bans and sources", [*deny, "check", "licenses", "bans", "sources"], **installed)
    # The database is a git repository, which not every machine reaches.
    fetch = [*deny, "fetch", "db"]
    yield Step("fetch advisories", fetch, if_it_fails="they cannot be reached", timeout_s=60, **installed)
    yield Step("advisories", [*deny, "check", "--disable-fetch", "advisories"], needs=("fetch advisories",), **options)


def all_steps(is_thorough):
    return [
        *preparations(),
        *rust_tests(),
        *random_faults(is_thorough),
        *client_tests(is_thorough),
        *training_tests(is_thorough),
        *python_tests_without_a_node(),
        *python_tests(),
        *dependency_checks(),
    ]


def main():
    parser = argparse.ArgumentParser(prog="scripts/test", description="Runs all checks and tests.")
    parser.add_argument("words", nargs="*", metavar="WORD", help="run only the steps whose names contain a word")
    parser.add_argument("--thorough", action="store_true", help="try real trainings, more random requests and faults")
    parser.add_argument("--list", action="store_true", help="only print the names of the steps")
    # One more than there are processors, because tests often wait.
    jobs = "number of processors to keep busy [default: %(default)s]"
    parser.add_argument("--jobs", type=int, default=CPUS + 1, metavar="N", help=jobs)
    args = parser.parse_args()
    os.chdir(ROOT)
    steps = select(all_steps(args.thorough), args.words)
    if not steps:
        parser.error("no step has such a name; see scripts/test --list")
    if args.list:
        print("\n".join(step.name for step in steps))
        return 0
    logs = TARGET / "test-logs"
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    print(f"{len(steps)} steps; their output is in {logs}", flush=True)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    return 0 if Run(steps, args.jobs, logs).run() else 1


if __name__ == "__main__":
    sys.exit(main())
