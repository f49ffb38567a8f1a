"""What a run of scripts/test may leave out in CI, and which tests get a second try."""

from __future__ import annotations

import re

# Patterns for the whole name of a suite, and for the whole reason of a skip. Any other skip fails the run in CI.
SKIPS = [
    # The machines of CI have no driver for Vulkan.
    ("Rust", "no Vulkan adapter here .*"),
    # These linters come from conda-forge, which not every machine can use.
    ("lints of (shell scripts|workflows)|gate, .*", "it needs micromamba"),
    # The runners of GitHub have Python 3.12, and their user is not root.
    ("package/test_cache_(key|key, Python .*|cases, .*)", "compilers since 3.12 lay out jumps .*"),
    ("Rust", "only root reads the files of other users"),
    # Suites in target/science run these tests with their packages.
    (
        "(package|sdk|sweeps)/test_(cache|cache_key|jobs|ml_lab|optuna|orbit|stages|tensorboard|tracking)",
        "(cloudpickle|numpy|Optuna|pandas|polars|pytest|scikit-learn|TensorBoard) is not installed.*",
    ),
    ("workspaces.*", "TensorBoard is not installed"),
    ("services/test_services", "scikit-learn is not installed"),
    ("services/test_model_packages", "scikit-learn, pandas or cloudpickle is not installed"),
    # The suite of test_jobs runs this test without pandas.
    ("package/test_cache, science", "pandas is installed"),
    ("sdk/test_functions", "the history of the repository is missing"),
    # The machines of CI may have only one Python.
    ("environments/test_mixed", "it needs a second version of Python"),
    # A container may have no writable control groups.
    ("outages/test_(sick_node|builds)", "it needs the right to limit the .* of a control group"),
    # No test may fail for lack of internet.
    ("hub/with_transformers, training", "it needs the Hub .*"),
    # Each scenario runs with one of the three engines.
    ("containers/test_containers", "another engine runs this scenario.*"),
]

# The tests that get a second try, each with its reason.
RETRIES = {
    "test_mapped_files_and_shared_pages_count_neither_for_the_limit_nor_in_figures": (
        "a busy node measures rarely, and without a measurement it reports the kernel's peak, which includes mapped files"
    ),
}


def may_skip(suite: str, reason: str) -> bool:
    return any(re.fullmatch(suites, suite) and re.fullmatch(reasons, reason) for suites, reasons in SKIPS)
