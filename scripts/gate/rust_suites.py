"""The steps that build, lint and test the Rust code. A test in a module named `slow` belongs to the thorough run."""

from __future__ import annotations

import os
import shutil
import sys
from typing import Any, Iterator

from gate import inputs
from gate.inputs import ROOT
from gate.suite_runner import Step, Tier

from testing.lab import HUGE_PAGES

QUICK, DEFAULT, GATE, THOROUGH, PACKAGING = Tier
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
CPUS = len(os.sched_getaffinity(0))
BUILD_TIMEOUT_S = 2 * 3600
SOURCES = ("*.rs", inputs.CARGO, "clippy.toml rustfmt.toml")
BUILDS = ALL, RULES, PROGRAM = "build", "build of the rules", "build of the program"

SLOW = "(^|::)slow::|the_largest_states|a_directory_with_many_small_files"
LARGEST = "(^|::)largest::"
# Without optimisation, each of these unit tests of proto takes ten seconds or more.
LONG_RULES = """
    no_busy_model_waits many_receivers_need the_latest_notes_are_kept the_name_of_a_snapshot_with_many_logs
    two_nodes_with_equal_snapshots values_with_a_very_short_encoding
""".split()
# Clusters of real processes wait for timeouts, so the gate has one test for each of their features.
MAIN_PATHS = """
    queued_jobs_survive_the_death a_job_whose_machine_is_lost_goes_on lost_copies_of_outputs_are_replaced
    only_one_node_computes_a_value a_running_job_is_adopted
""".split()
FEATURES = """
    labels_and_amounts_decide a_job_waits_for_others_as_its_triggers_say a_removed_node_is_shut_out
    both_sides_of_a_partition_work blocked_files_are_explained another_machine_must_call_a_service_with_tls
    a_new_node_starts_from_a_snapshot a_node_that_was_away_finds_its_cluster lost_files_are_restored_from
    an_array_is_one_submission a_sweep_survives_its_submitter a_job_is_known_on_every_node
""".split()


def cargo(command: str, *more: str) -> list[str]:
    return ["cargo", command, "--locked", "--workspace", *more]


def runner(build: str, *more: str) -> list[object]:
    return [
        sys.executable,
        "-B",
        ROOT / "scripts/gate/rust_tests.py",
        TARGET / f"{build.replace(' ', '-')}.json",
        *more,
    ]


def builds() -> Iterator[Step]:
    """The first one contains the others, which serve runs that need only a part."""
    more: dict[str, Any] = {"tier": QUICK, "prepares": True, "variables": HUGE_PAGES, "timeout_s": BUILD_TIMEOUT_S}
    # New compiled files of Python would make the next build embed the package again.
    first = ("compile the package",)
    yield Step(ALL, runner(ALL, "--build", "--locked", "--tests"), cpus=CPUS, after=first, **more)
    yield Step(PROGRAM, cargo("build", "--bin", "fnode"), cpus=0, after=(*first, ALL), **more)
    of_rules = runner(RULES, "--build", "--locked", "--test=types", "--test=rules", "--test=sim")
    yield Step(RULES, of_rules, cpus=0, after=(ALL,), **more)


def checks() -> Iterator[Step]:
    yield Step("format", ["cargo", "fmt", "--all", "--check"], QUICK, cpus=0, inputs=SOURCES)
    more: dict[str, Any] = {"after": BUILDS, "timeout_s": BUILD_TIMEOUT_S, "inputs": SOURCES}
    lints = [sys.executable, "-B", ROOT / "scripts/gate/rust_lints.py"]
    # Without this program, the build falls back to rustc, and has no findings of clippy.
    missing = "" if shutil.which("clippy-driver") else "it needs clippy-driver on the PATH"
    yield Step("lints of Rust", [*lints, "--tests"], QUICK, skip=missing, **more)
    yield Step("lints of Rust's examples", [*lints, "--examples"], GATE, skip=missing, **more)
    more.update(after=(*BUILDS, "lints of Rust", "lints of Rust's examples"))
    flags = {"RUSTDOCFLAGS": "-D warnings -A rustdoc::private_intra_doc_links"}
    links = cargo("doc", "--no-deps", "--document-private-items", "--quiet")
    yield Step("doc links", links, THOROUGH, variables=flags, **more)
    yield Step("Rust doc tests", cargo("test", "--doc", "--quiet"), THOROUGH, needs=(ALL,), **more)


def tests(name: str, tier: Tier, sources: str, only: str = "", skip: str = SLOW, build: str = ALL, **more: Any) -> Step:
    """`sources` and the patterns for names are options of rust_tests.py."""
    # Many tests wait for real nodes or for the disk, so more of them run than the step has processors.
    options = ["--sources", sources, "--only", only, "--skip", skip, "--jobs", str(2 * more.get("cpus", 1))]
    variables = {"FNODE_TEST_IS_BUILT": "1", **more.pop("variables", {})}
    needs = (build, *more.pop("needs", ()))
    return Step(name, runner(build, *options), tier, needs, variables=variables, timeout_s=BUILD_TIMEOUT_S, **more)


def tests_with_nodes() -> Iterator[Step]:
    folder, main_paths, features = "cluster-tests/tests/cluster/", "|".join(MAIN_PATHS), "|".join(FEATURES)
    more: dict[str, Any] = {
        "cpus": CPUS,
        "inputs": (*inputs.PROGRAM, folder, "cluster-tests/lab/ scripts/testing/minio_server.py"),
    }
    yield tests("Rust, lost nodes, copies and the cache", DEFAULT, folder, main_paths, **more)
    more.update(wants=("install minio",))
    yield tests("Rust, clusters", GATE, folder, features, **more)
    yield tests("Rust, clusters, other cases", THOROUGH, folder, skip=f"{main_paths}|{features}|{SLOW}", **more)
    more.update(inputs=(*inputs.of_crate("node"), "node/tests/program/ node/tests/sdk/projects/"))
    yield tests("Rust, commands and the HTTP API", GATE, "node/tests/", **more)
    more.update(inputs=(*more["inputs"], "proto/ node/crates/ cluster-tests/"))
    yield tests("Rust, slow tests", THOROUGH, "", SLOW, skip="(?!)", **more)


def simulations() -> Iterator[Step]:
    source = "cluster-tests/tests/sim.rs"
    areas = (*inputs.of_crate("cluster-tests"), source)
    yield tests("simulator", GATE, source, build=RULES, cpus=CPUS, inputs=areas)
    some, few = "in_every_seed|no_file_is_lost", {"FNODE_TEST_TIER": "quick"}
    yield tests("proto, some seeds of the simulator", QUICK, source, some, build=RULES, inputs=areas, variables=few)
    if seeds := os.environ.get("FNODE_SIM_SEEDS"):
        command = [TARGET / "debug/sim", "--seeds", seeds]
        yield Step(f"simulator, seeds {seeds}", command, QUICK, (RULES,), timeout_s=24 * 3600, inputs=areas)


def tests_without_nodes() -> Iterator[Step]:
    rules: dict[str, Any] = {"build": RULES, "inputs": inputs.of_crate("proto/rules")}
    both = "proto/(rules/)?src/"
    yield tests("proto, unit tests", QUICK, both, skip="|".join([SLOW, *LONG_RULES]), **rules)
    yield tests("Rust, long tests of rules", DEFAULT, both, "|".join(LONG_RULES), **rules)
    areas = (*inputs.of_crate("proto/fixtures"), "proto/fixtures/")
    yield tests("Rust, golden files", QUICK, "proto/fixtures/", skip=f"{SLOW}|{LARGEST}", inputs=areas)
    yield tests("Rust, largest messages", GATE, "proto/fixtures/", LARGEST, inputs=areas)
    others = "cluster-tests/(?!tests/(cluster/|sim.rs))"
    yield tests(
        "Rust, structure of the source", QUICK, others, inputs=(inputs.EVERYTHING, "cluster-tests/tests/tidy.rs")
    )
    yield tests("Rust, unit tests of node", QUICK, "node/src/", inputs=inputs.of_crate("node"))
    for manifest in sorted(ROOT.glob("node/crates/*/Cargo.toml")):
        crate, folder = manifest.parent, str(manifest.parent.relative_to(ROOT))
        areas = (*inputs.of_crate(folder), f"{folder}/", *["node/sdk/tests/configs/"] * (crate.name == "foundations"))
        if any("cfg(test)" in path.read_text("utf-8") for path in crate.glob("src/**/*.rs")):
            yield tests(f"Rust, unit tests of {crate.name}", QUICK, f"{folder}/src/", inputs=areas)
        if any(crate.glob("tests/**/*.rs")):
            yield tests(f"Rust, networks and disks, {crate.name}", GATE, f"{folder}/tests/", inputs=areas)
