"""The job whose time the benchmarks measure, and whose system calls the gate counts."""

import os
from pathlib import Path

FILES = 100
MODEL_BYTES = 100_000
# A directory in which somebody has worked for months. No job reads its data.
GROWN_FILES = 2_000
GROWN_MIB = 600
SHARD_MIB = 10


def script(results: str = "results") -> str:
    """Writes a model and its metrics into the subdirectory `results`, and prints 24 kB. All three differ in each run."""
    model = f"head -c {MODEL_BYTES} /dev/urandom >{results}/model.bin"
    metrics = f'echo "{{\\"loss\\": 0.$$}}" >{results}/metrics.json'
    return f"mkdir -p {results}; {model}; {metrics}; echo $$; seq 5000"


def write_project(directory: Path, files: int = FILES) -> Path:
    """Fills a directory with different files of about 4 kB, 100 in each subdirectory."""
    for number in range(files):
        path = directory / f"src{number // 100}" / f"{number}.txt"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("".join(f"{line}\n" for line in range(number, number + 900)))
    return directory


def write_grown_project(directory: Path, files: int = GROWN_FILES, data_mib: int = GROWN_MIB) -> Path:
    write_project(directory, files)
    (directory / "data").mkdir()
    for number in range(data_mib // SHARD_MIB):
        (directory / f"data/shard{number}.bin").write_bytes(os.urandom(SHARD_MIB << 20))
    return directory
