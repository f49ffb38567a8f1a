"""Says which files of the checkout a step reads. Its memory and `--changed` both rest on this.

The inputs of a step are areas. An area is a text with patterns for paths: `*` also matches slashes, a folder ends with
a slash, and a pattern after `!` takes paths out of that area. A path that no area names is an input of every step.
"""

from __future__ import annotations

import fnmatch
import functools
import re
from pathlib import Path
from typing import Callable, Iterable

ROOT = Path(__file__).resolve().parents[2]
# An area that begins with `*` belongs to a check of all files, such as a lint. It makes no path known.
EVERYTHING = "*"
CARGO = "Cargo.lock Cargo.toml proto/*Cargo.toml node/*Cargo.toml cluster-tests/*Cargo.toml .cargo/ !*/mutants.toml"
PYTHON_PACKAGE = "node/sdk/ !node/sdk/tests/ !node/sdk/benches/ !node/sdk/COMPATIBILITY.md"
WEB_UI = "node/web/src/"
# The program, as a test without a browser sees it.
PROGRAM = (
    CARGO,
    PYTHON_PACKAGE,
    "proto/src/ proto/rules/src/ node/src/ node/build.rs node/crates/*/src/ node/crates/*/build.rs !*/tests.rs !*_tests.rs",
    f"{WEB_UI}index.html docs/guides/agents.md",
)
LAB = "scripts/testing/"
DEMOS = "scripts/demo scripts/demos/"
MANUAL = "README.md docs/ !docs/design/"
SITE = "mkdocs.yml scripts/docs scripts/manual/"
REFERENCES = "scripts/reference scripts/references/ docs/reference/"
PACKAGING = "pyproject.toml node/wheel/ scripts/package scripts/packaging/ scripts/wheels/ LICENSE-*"
SCRIPTS = {
    "scripts/demo": DEMOS,
    "scripts/fuzz-http": "scripts/fuzz-http",
    "scripts/torture": "scripts/torture scripts/faults/",
}
# Only the checks of all files read these.
ONLY_LINTED = """
    ARCHITECTURE.md CHANGELOG.md CONTRIBUTING.md docs/design/ node/sdk/COMPATIBILITY.md node/sdk/benches/ node/examples/
    scripts/bench scripts/benchmarks/ scripts/fix .cargo/mutants.toml .ci/run
    .gitignore
"""
NO_TESTS = "!*/test_*.py !*/with_*.py"
TRAINING_HELPERS = f"node/tests/training/ {NO_TESTS}"
SDK_HELPERS = f"node/tests/sdk/ node/tests/gpus/ {NO_TESTS}"
INSTALLATION = (PACKAGING, "README.md docs/start/install.md docs/start/tutorial.md node/tests/docs/")
# What the Python tests in a folder or a module read outside of their folder.
ALSO_READ = {
    "node/sdk/tests/test_cache_records.py": ["node/crates/daemon/tests/"],
    "node/sdk/tests/test_credentials.py": ["proto/fixtures/credentials.txt"],
    "node/tests/run/test_shell.py": ["docs/reference/variables.md"],
    "node/sdk/tests/test_ml_lab_names.py": ["docs/reference/ml-lab.md"],
    "node/sdk/tests/test_package.py": ["Cargo.toml"],
    "node/tests/containers/": [SDK_HELPERS],
    "node/tests/gpus/": [SDK_HELPERS],
    "node/tests/people/": [SDK_HELPERS],
    "node/tests/pipelines/": [SDK_HELPERS],
    "node/tests/queue/": [SDK_HELPERS],
    "node/tests/sdk/": [SDK_HELPERS],
    "node/tests/services/": [SDK_HELPERS],
    "node/tests/sweeps/": [SDK_HELPERS],
    "node/tests/workspaces/": [SDK_HELPERS],
    "node/tests/data/": [TRAINING_HELPERS],
    "node/tests/docs/test_links.py": [EVERYTHING],
    "node/tests/docs/test_pages.py": ["scripts/ !scripts/*/*", DEMOS, SDK_HELPERS],
    "node/tests/docs/test_reference.py": [REFERENCES],
    "node/tests/harness/test_rules.py": [EVERYTHING],
    "node/tests/gateway/": [SDK_HELPERS],
    "node/tests/hosts/": ["scripts/chart/"],
    "node/tests/hub/test_s3.py": ["node/tests/data/bucket.py"],
    "node/tests/install/": INSTALLATION,
    "node/tests/loggers/": [TRAINING_HELPERS],
    "node/tests/old_systems/": INSTALLATION,
    "node/tests/outages/test_demo.py": [DEMOS],
    "node/tests/power/": [SCRIPTS["scripts/torture"]],
    "node/tests/frameworks/": [TRAINING_HELPERS],
    "node/tests/environments/test_gpu_fit.py": [SDK_HELPERS, "proto/fixtures/*.csv"],
    "node/tests/environments/with_torch_parts.py": [SDK_HELPERS, "proto/fixtures/*.csv docs/reference/environments.md"],
    "node/tests/gpus/test_gpus.py": ["proto/fixtures/*.csv"],
    "node/tests/sdk/test_laptop.py": [PACKAGING],
    "node/tests/sdk/test_packaging.py": [*INSTALLATION, DEMOS],
    "node/tests/services/test_services.py": [DEMOS],
    "node/tests/sdk/with_executors.py": [PACKAGING],
    "node/tests/servers/test_kubelet.py": ["scripts/chart/"],
    "node/tests/servers/test_prometheus.py": ["scripts/prometheus/ docs/operate/monitoring.md"],
    "node/tests/sessions/": [PACKAGING],
    "node/tests/system/test_systemd.py": [*INSTALLATION, "docs/operate/system-service.md"],
    "node/tests/training/test_hardware.py": [SDK_HELPERS],
    "node/tests/training/with_slurm.py": ["docs/reference/batch-scripts.md"],
    "scripts/gate/tests/": [EVERYTHING, "scripts/gate/ scripts/mutants scripts/test scripts/test-tools"],
}


@functools.lru_cache(maxsize=None)
def _matcher(area: str) -> Callable[[str], object]:
    def any_of(patterns: Iterable[str]) -> str:
        wholes = (pattern + "*" * pattern.endswith("/") for pattern in patterns)
        return "|".join(map(fnmatch.translate, wholes)) or "(?!)"

    excluded = any_of(word[1:] for word in area.split() if word[0] == "!")
    return re.compile(f"(?!{excluded})(?:{any_of(word for word in area.split() if word[0] != '!')})").match


def within(areas: Iterable[str], paths: Iterable[str]) -> set[str]:
    """Those of the paths that lie in one of the areas."""
    paths = list(paths)
    return {path for area in set(areas) for path in filter(_matcher(area), paths)}


def unknown(areas: Iterable[str], paths: Iterable[str]) -> set[str]:
    paths = set(paths)
    return paths - within([ONLY_LINTED, *(area for area in areas if not area.startswith("*"))], paths)


def of_python_tests(path: str) -> tuple[str, ...]:
    """The inputs of a module of tests, or of a folder. No test imports another module of tests."""
    if path.endswith(".py"):
        folder = path.rpartition("/")[0]
        own = [f"{folder}/ !{folder}/test_*.py !{folder}/with_*.py", path]
        readers = [it for it in ALSO_READ if it in (f"{folder}/", path)]
    else:
        own = [f"{path}/"]
        readers = [it for it in ALSO_READ if it.startswith(f"{path}/")]
    shared = (LAB, PYTHON_PACKAGE, "pytest.ini", f"node/sdk/tests/*.py {NO_TESTS}")
    return (*own, *shared, *(area for reader in readers for area in ALSO_READ[reader]))


def of_crate(folder: str) -> tuple[str, ...]:
    """The sources of a crate and of our crates that it uses."""
    ours = dict(re.findall(r'^(\w+) = \{ path = "(.*?)"', (ROOT / "Cargo.toml").read_text(), re.MULTILINE))
    found = [folder]
    for crate in found:
        manifest = (ROOT / crate / "Cargo.toml").read_text()
        if crate != folder:
            manifest = re.sub(r"(?ms)^\[dev-dependencies\].*?(?=^\[|\Z)", "", manifest)
        used = {ours[name] for name in re.findall(r"^\w+", manifest, re.MULTILINE) if name in ours}
        found += sorted(used - set(found))
    embedded = [PYTHON_PACKAGE, WEB_UI] if ours["assets"] in found else []
    return (CARGO, *(f"{crate}/src/ {crate}/build.rs" for crate in found), *embedded)
