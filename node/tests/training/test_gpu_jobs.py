"""A GPU job uses its GPUs or says why not, and gets its own port, threads and compiled code. The GPUs are mocks."""

import json
import os
import pathlib
import shutil
import zipfile

import pytest

from node.tests.training.nodes import NodesCase
from testing.lab import until

from node.tests.gpus import gpu_machine

# The mock of torch's module waits as torch does, and takes the lock.
EXTENSION = """import os, time
def load():
    lock = os.environ["TORCH_EXTENSIONS_DIR"] + "/op/lock"
    os.makedirs(os.path.dirname(lock), exist_ok=True)
    print("waits" if os.path.exists(lock) else "builds", flush=True)
    open(lock, "w").close()
"""
WITHOUT_P2P = """import os, torch
torch.Tensor.__mul__ = lambda self, _: self
torch.cuda.set_device = init_process_group = lambda _: None
destroy_process_group = lambda: None
def all_reduce(_):
    assert os.environ.get("NCCL_P2P_DISABLE"), "no path between the GPUs"
"""


@pytest.mark.thorough
class GpuJobs(NodesCase):
    def start_with_gpus(self, count, config="", **variables):
        if not gpu_machine.is_possible():
            self.skipTest("it needs a C compiler and user namespaces")
        self.start()
        self.machine = gpu_machine.GpuMachine(self.lab.shared / "machine")
        for number in range(count):
            self.machine.nvidia(f"GPU-{number}", bus=number + 1)
        self.lab.start("a", "--cpus", "2", desk=True, config=config, prefix=self.machine.command(**variables))
        until(lambda: len(self.lab.json("a", "node", "show")["gpus"]) == count)

    def variables(self, *words):
        return dict(line.partition("=")[::2] for line in self.ok("submit", "--follow", *words).splitlines())

    def test_the_last_line_names_the_gpus_that_were_never_used(self):
        self.start_with_gpus(4, 'gpu_idle_warn = "6s"')
        script = "echo on $CUDA_VISIBLE_DEVICES; gate go"
        counts = {"2": 2, "busy": 1}
        jobs = {name: self.submit(script, "--cpus", "0.1", "--gpus", count) for name, count in counts.items()}
        for job in jobs.values():
            self.printed(job, "on ")
        for name in ("2", "busy"):
            self.machine.change("GPU-" + self.lines(jobs[name])[0][len("on ")], percent=90)
        # The warning about an idle GPU shows that the node has taken several samples since then.
        jobs["1"] = self.submit(script, "--cpus", "0.1", "--gpus", "1")
        self.printed(jobs["1"], "less than 5 %")
        for number in range(4):
            self.machine.change(f"GPU-{number}", percent=0)
        self.open_gate("go")
        warnings = {name: self.ended(job).get("warning", "") for name, job in jobs.items()}
        self.assertRegex(warnings["1"], "never seen using its GPU: .*CUDA 12.4")
        self.assertIn("1 of its 2 GPUs: start one rank for each", warnings["2"])
        self.assertEqual(warnings["busy"], "")
        self.assertIn(warnings["1"], self.ok("logs", jobs["1"]).splitlines()[-1])

    @pytest.mark.gate
    def test_a_job_that_completes_on_a_broken_gpu_says_so(self):
        self.start_with_gpus(1)
        self.assertNotIn("warning", self.fnode("run", "--gpus", "1", "--", "true").stderr)
        self.machine.break_cuda("GPU-0")
        last = self.fnode("run", "--gpus", "1", "--", "true").stderr.splitlines()[-1]
        self.assertRegex(last, "never seen using its GPU: .*CUDA cannot start")
        self.assertIn("CUDA cannot start", self.ok("node", "show"))

    def test_a_gpu_that_is_passed_on_early_has_one_job_at_a_time_also_after_a_restart(self):
        self.start_with_gpus(1)
        # Without systemd, the end of a job with a handler stays in doubt for a while.
        self.machine.program("systemctl", "echo offline")
        card = self.lab.shared / "card"
        script = f"trap 'exit 1' TERM; mkdir {card} || exit 9; sleep 0.5; echo ran >> {card}.log; rmdir {card}"
        array = self.submit(script, "--cpus", "0.1", "--gpus", "1", "--array", "1-12")
        log = card.with_suffix(".log")
        until(lambda: log.exists() and log.read_text().count("ran") >= 3)
        self.lab.stop("a")
        self.lab.start("a", "--cpus", "2", desk=True, prefix=self.machine.command())
        self.ok("wait", array)
        self.assertEqual(log.read_text().count("ran"), 12)

    def test_packages_for_a_newer_cuda_wait_for_such_a_driver(self):
        self.start_with_gpus(1, PIP_NO_INDEX="1", PIP_FIND_LINKS="/none")
        self.write("requirements.txt", "--no-index\n./nvidia_cuda_runtime-13.0.96-py3-none-any.whl\n")
        with zipfile.ZipFile(self.project / "nvidia_cuda_runtime-13.0.96-py3-none-any.whl", "w") as wheel:
            info = "nvidia_cuda_runtime-13.0.96.dist-info"
            wheel.writestr(f"{info}/METADATA", "Metadata-Version: 2.1\nName: nvidia-cuda-runtime\nVersion: 13.0.96\n")
            wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
            wheel.writestr(f"{info}/RECORD", "")
        waiting = self.submit("true", "--gpus", "1")
        until(lambda: "has 0 GPUs for the job's packages (CUDA 13.0" in self.ok("job", "explain", waiting))
        self.assertFalse(self.ended(self.submit("true")).get("warning"))
        newer = gpu_machine.GpuMachine(self.lab.shared / "newer", ("cc", "-DCUDA_VERSION=13000"))
        newer.nvidia("GPU-new", bus=1)
        self.lab.start("b", "--cpus", "2", desk=True, prefix=newer.command(PIP_NO_INDEX="1", PIP_FIND_LINKS="/none"))
        self.lab.meet()
        self.assertEqual(self.ended(waiting)["node"]["name"], "b")

    def test_the_doctor_finds_gpus_that_work_together_only_without_p2p(self):
        self.start_with_gpus(2)
        shutil.copytree(pathlib.Path(__file__).with_name("small_torch"), self.project, dirs_exist_ok=True)
        self.write("torch/distributed.py", WITHOUT_P2P)
        done = self.fnode("doctor", "--cluster", "--json", ".", "--env", "CARDS=0:A100 1:A100", "--env", "CC=missing")
        found = {it["subject"]: it for it in json.loads(done.stdout)["findings"]}
        self.assertEqual(found["a: all GPUs"]["verdict"], "bad")
        self.assertIn("NCCL_P2P_DISABLE", found["a: all GPUs"]["remedy"])
        self.assertEqual("C compiler" in found["a: compiler"]["text"].partition("fails")[2], not shutil.which("clang"))

    @pytest.mark.gate
    def test_torchrun_gets_its_port_ranks_and_threads(self):
        self.start_with_gpus(2)
        self.write("torchrun", "#!/bin/sh\nenv\n")
        (self.project / "torchrun").chmod(0o755)
        ports = set()
        for line, threads in {"./torchrun": "1", "./torchrun --nproc-per-node=1": "2", "env": "2"}.items():
            seen = self.variables("--gpus", "2", "--cpus", "2", "--", *line.split())
            self.assertEqual((seen["OMP_NUM_THREADS"], seen["PET_NPROC_PER_NODE"]), (threads, "2"), line)
            self.assertEqual(seen["PET_MASTER_PORT"], seen["MASTER_PORT"])
            ports.add(seen["PET_MASTER_PORT"])
        self.assertEqual(len(ports), 3)
        self.assertNotIn("PET_MASTER_PORT", self.variables("--", "./torchrun", "--master_addr", "alpha"))

    @pytest.mark.gate
    def test_only_equal_sources_share_compiled_code_and_a_stopped_build_blocks_no_other(self):
        self.start("a")
        self.assertNotIn("TORCH_EXTENSIONS_DIR", self.variables("--", "env"))
        directories = []
        for source, notes in (("1", "a"), ("2", "a"), ("1", "b")):
            self.write("kernel.cu", source)
            self.write("README", notes)
            directories.append(self.variables("--", "env")["TORCH_EXTENSIONS_DIR"])
        self.assertEqual([directories.index(it) for it in directories], [0, 1, 0])
        self.write("torch/utils/cpp_extension.py", EXTENSION)
        load = "python3 -c 'import torch.utils.cpp_extension as it, time; it.load(); time.sleep({})'"
        first = self.submit(load.format(1000))
        self.printed(first, "builds")
        self.printed(second := self.submit(load.format(0)), "waits")
        self.ended(second)
        self.ok("stop", first)
        self.ended(first)
        self.printed(self.submit(load.format(0)), "builds")

    def test_srun_refuses_an_mpi_program_whose_tasks_would_not_meet(self):
        self.start("a")
        self.write("job.sh", "#!/bin/bash\n#SBATCH -n 2\nsrun python3 ranks.py\n")
        for code, is_refused in (("if False: from mpi4py import MPI", True), ("pass", False)):
            self.write("ranks.py", code)
            done = self.lab.call("a", "submit", "--follow", "--sbatch", "job.sh", cwd=self.project)
            self.assertEqual(("rank 0 of 1" in done.stdout + done.stderr, done.returncode != 0), (is_refused,) * 2)

    @pytest.mark.gate
    def test_a_job_without_a_memory_reservation_is_killed_first(self):
        self.start("a")
        self.write("score.py", "print(open('/proc/self/oom_score_adj').read())")
        own = int(pathlib.Path("/proc/self/oom_score_adj").read_text())
        for options, score in {"": 1000, "--memory 1GiB": 100, "--warm": 1000, "--warm --memory 1GiB": 100}.items():
            printed = self.ok("submit", "--follow", *options.split(), "--", "python3", "score.py")
            self.assertEqual(int(printed), max(score, own), options)

    @pytest.mark.gate
    def test_a_large_executable_dataset_is_not_copied_but_its_programs_and_locks_work(self):
        self.start("a")
        if "mounted" not in self.lab.call("a", "doctor").stdout.partition("large inputs")[2].partition("\n")[0]:
            self.skipTest("this machine mounts no inputs")
        data = self.lab.base / "data"
        data.mkdir()
        for name in ("a.jpg", "rows"):
            (data / name).write_bytes(os.urandom(64) + bytes(40 << 20))
        (data / "get.sh").write_text("#!/bin/sh\necho script\n")
        shutil.copy(shutil.which("echo"), data / "echo")
        for path in data.iterdir():
            path.chmod(0o777)
        (data / "lock.mdb").write_bytes(bytes(8192))
        self.ok("dataset", "add", "data", data)
        job = self.submit(
            "cd data; ./get.sh; ./echo program; stat -c '%n %a' a.jpg rows lock.mdb", "--dataset", "data=data"
        )
        self.assertNotIn("outputs", self.ended(job))
        self.assertEqual(self.lines(job), ["script", "program", "a.jpg 444", "rows 444", "lock.mdb 644"])

    def test_a_dataset_whose_list_exceeds_64_mib_reaches_another_node(self):
        self.start("a", "b")
        data, count = self.lab.base / "data", 22_000
        deep = data.joinpath(*["d" * 240] * 12)
        deep.mkdir(parents=True)
        for number in range(count):
            (deep / f"{number:0200}").write_text(str(number % 500))
        self.ok("dataset", "add", "data", data)
        job = self.submit("find -L data -type f | wc -l", "--dataset", "data=data", "--node", "b")
        self.ended(job)
        self.assertEqual(self.lines(job), [str(count)])
