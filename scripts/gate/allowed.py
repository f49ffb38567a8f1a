"""What a run of scripts/test may leave out in CI, and which tests get a second try."""

from __future__ import annotations

import re

# Patterns for the whole name of a step, and for the whole reason of a skip. Any other skip fails the run in CI.
SKIPS = [
    # The machines of CI have no driver for Vulkan.
    ("Rust, (commands and the HTTP API|unit tests of exec|slow tests)", "no Vulkan adapter here .*"),
    # These linters come from conda-forge, which not every machine can use.
    ("install actionlint|lints of (shell scripts|workflows)|rules of the gate", "it needs micromamba"),
    # The runners of GitHub have Python 3.12, and their user is not root.
    (
        "Python package, test_cache_key|cases of the cache .*|Python 3.* without a node",
        "compilers since 3.12 lay out jumps .*",
    ),
    ("Rust, unit tests of job_files", "only root reads the files of other users"),
    # Steps in target/science run these tests with their packages.
    (
        "(Python package|sweeps), test_(cache|cache_key|jobs|ml_lab|optuna|orbit|stages|tensorboard|tracking)",
        "(cloudpickle|numpy|Optuna|pandas|polars|pytest|scikit-learn|TensorBoard) is not installed.*",
    ),
    ("workspaces.*", "TensorBoard is not installed"),
    ("services, test_services", "scikit-learn is not installed"),
    ("services, test_model_packages", "scikit-learn, pandas or cloudpickle is not installed"),
    # The step for test_jobs runs this test without pandas.
    ("arrays and tables in the package", "pandas is installed"),
    ("Python package, test_functions", "the history of the repository is missing"),
    # The machines of CI may have only one Python.
    ("environments, unequal machines", "it needs a second version of Python"),
    # A container may have no writable control groups.
    ("outages, (sick_node|builds)", "it needs the right to limit the .* of a control group"),
    # No test may fail for lack of internet.
    ("hub, Transformers", "it needs the Hub .*"),
    # Each scenario runs with one of the three engines.
    ("containers, test_containers", "another engine runs this scenario.*"),
]

# The tests that get a second try, each with its reason.
RETRIES = {
    "test_mapped_files_and_shared_pages_count_neither_for_the_limit_nor_in_figures": (
        "a busy node measures rarely, and without a measurement it reports the kernel's peak, which includes mapped files"
    ),
}


def may_skip(step: str, reason: str) -> bool:
    return any(re.fullmatch(steps, step) and re.fullmatch(reasons, reason) for steps, reasons in SKIPS)


def may_retry(failed: list[str]) -> bool:
    """Whether a step with these failed tests runs again."""
    return bool(failed) and all(name in RETRIES for name in failed)
