"""A job gets a GPU that its packages can use, and compiled packages that fit its torch and its GPU."""

import re

import pytest

from node.tests.environments.gpu_case import BUILDS, MODELS, NATIVE, GpuCase
from node.tests.environments.projects import BACKEND, OWN_BACKEND

# isort: split
from testing.lab import until

# Like torch's extensions, it asks the driver for what to compile.
GENERATION = """
import ctypes
def generation():
    major, minor = ctypes.c_int(), ctypes.c_int()
    nvml = ctypes.CDLL("libnvidia-ml.so.1")
    nvml.nvmlDeviceGetCudaComputeCapability(ctypes.c_long(1), ctypes.byref(major), ctypes.byref(minor))
    return os.environ.get("TORCH_CUDA_ARCH_LIST") or f"{major.value}.{minor.value}"
"""
WITHOUT_ISOLATION = """[project]
name = "train"
version = "0.1"
dependencies = [{}, "kernels"]
[tool.uv]
no-build-isolation-package = ["kernels"]
[[tool.uv.dependency-metadata]]
name = "kernels"
requires-dist = ["torch"]
"""


@pytest.mark.thorough
class GpuFit(GpuCase):
    def setUp(self):
        super().setUp()
        for version, cuda, architectures, _ in BUILDS:
            files = {"torch/version.py": f"cuda = '{cuda}'\n", "torch/lib/libtorch_python.so": f"\0{architectures}\0"}
            # The wheels of torch up to 2.5 have this tag, although no node has compiled them.
            self.add_wheel("main", "torch", version, files, tag=NATIVE)

    def add_kernels(self, value):
        backend = BACKEND.format(name="kernels", value=value, needs="").replace("py3-none-any", NATIVE) + GENERATION
        self.add_sdist("kernels", {"pyproject.toml": OWN_BACKEND, "backend.py": backend})

    def test_every_build_of_torch_gets_exactly_the_models_that_can_run_it(self):
        self.start_with("a", *MODELS)
        for version, _, _, refused in BUILDS:
            self.assertEqual(self.refused_models(f"torch=={version}"), refused, version)

    @pytest.mark.gate
    def test_a_job_leaves_the_best_gpu_for_one_that_fits_or_says_that_there_is_none(self):
        self.start_with("a", "RTX5090", "V100")
        show = "import os; print('on', os.environ['CUDA_VISIBLE_DEVICES'])"
        self.write({"requirements.txt": "torch==2.8.0"})
        self.assertIn("on 0", self.python(show, "--gpus", "1"))
        self.write({"requirements.txt": "torch==2.7.1"})
        self.assertIn("on 1", self.python(show, "--gpus", "1"))
        self.write({"requirements.txt": "torch==2.16.0"})
        waiting = self.submit("--gpu-model", "v100", "--", "true")
        self.assertFalse(self.outcome(waiting))
        explained = self.fnode("job", "explain", waiting)
        self.assertRegex(
            explained,
            r"(?s)CUDA 13.2, compute capability 7.5 to 12.x.*V100.* has compute capability 7.0 and a driver for CUDA 13.0.*another build of torch",
        )
        self.assertTrue(self.outcome(self.submit("--gpu-model", "v100", "--env", "FNODE_GPU_CHECK=0", "--", "true")))
        self.fnode("job", "edit", waiting, "--gpu-model", "5090")
        until(lambda: self.job(waiting)["state"] == "completed")
        self.write({"requirements.txt": "torch==2.7.1"})
        again = self.lab.json("a", "job", "rerun", waiting, "--fresh", "--gpu-model", "v100", cwd=self.project)["id"]
        self.assertTrue(self.outcome(again))

    def test_an_array_uses_only_the_nodes_that_fit(self):
        self.start_with("a", "V100")
        self.start_with("b", "T4")
        self.write({"requirements.txt": "torch==2.16.0"})
        array = self.submit("--gpus", "1", "--array", "1-6", "--", "true")
        self.lab.run("a", "job", "wait", array)
        jobs = [self.job(f"{array}/{index}") for index in range(1, 7)]
        self.assertEqual({(job["node"]["name"], job.get("warning", "")) for job in jobs}, {("b", "")})

    def test_small_jobs_leave_the_large_gpu_to_a_colleague_who_waits_for_it(self):
        self.check_large_gpu_is_left("bob")

    def test_small_jobs_leave_the_large_gpu_to_a_higher_priority_of_their_own_user(self):
        self.check_large_gpu_is_left(None, "--priority", "1")

    def check_large_gpu_is_left(self, user, *options):
        self.start_with("a", "H100")
        self.start_with("b", "RTX3090", "T4")
        self.write({"README": ""})
        waits = f"until test -e {self.lab.shared}/go$FNODE_ARRAY_INDEX; do sleep 0.05; done"
        small = self.submit("--gpus", "1", "--array", "1-9", "--", "sh", "-c", waits)
        until(lambda: self.job(small)["array"]["running"] == 3)
        words = ["submit", self.project, "--cpus", "0.1", "--gpu-memory", "60GiB", *options, "--", "true"]
        large = self.lab.json("a", *words, variables={"FNODE_USER": user})["id"]
        until(lambda: "waits for free resources" in self.fnode("job", "explain", large))
        for index in (1, 2, 3):
            (self.lab.shared / f"go{index}").touch()
        until(lambda: self.job(large)["state"] == "completed")

    def test_a_compiled_package_is_copied_only_to_the_same_generation(self):
        self.check_copies(has_uv=True)

    def test_that_holds_with_pip_too(self):
        self.check_copies(has_uv=False)

    def check_copies(self, has_uv):
        for node, model in {"a": "RTX4090", "b": "L4", "c": "A100"}.items():
            self.start_with(node, model, has_uv=has_uv)
        self.add_kernels("generation()")
        for packages, module, options, expected in [
            ("kernels", "kernels", (), ["8.9", "copied 8.9", "8.0"]),
            ("kernels", "kernels", ("--env", "TORCH_CUDA_ARCH_LIST=7.5"), ["7.5", "copied 7.5", "copied 7.5"]),
            ("torch==2.5.1", "torch", (), ["2.5", "copied 2.5", "copied 2.5"]),
        ]:
            self.write({"requirements.txt": packages})
            logs = [self.value(module, "--node", node, *options) for node in "abc"]
            found = ["copied " * ("copying the env" in log) + "".join(re.findall("got (...)", log)) for log in logs]
            self.assertEqual(found, expected, logs)

    def test_a_node_compiles_again_for_its_new_gpu_and_a_node_without_an_index_says_what_helps(self):
        self.start_with("a", "RTX4090")
        self.add_kernels("generation()")
        self.write({"requirements.txt": "kernels"})
        self.assertIn("got 8.9", self.value("kernels"))
        self.lab.stop("a")
        self.start_with("a", "H100")
        self.assertIn("got 9.0", self.value("kernels"))
        self.start_with("offline", "T4", PIP_NO_INDEX="1")
        self.submit("--node", "offline", "--name", "far", "--", "true")
        until(
            lambda: "(sm_90); name the GPUs of all nodes with --env TORCH_CUDA_ARCH_LIST" in self.fnode("logs", "far")
        )

    @pytest.mark.gate
    def test_a_compiled_package_is_reused_only_with_the_same_torch(self):
        self.start("a", "uv")
        self.add_kernels("__import__('torch').V[:5] + ' ' + os.urandom(4).hex()")
        built = []
        for packages in ('"torch==2.7.1"', '"torch==2.8.0"', '"torch==2.7.1", "tinya"'):
            self.write({"pyproject.toml": WITHOUT_ISOLATION.format(packages)})
            built.append(re.search(r"got (\S+) (\w+)", self.value("kernels")).groups())
        self.assertEqual([torch for torch, _ in built], ["2.7.1", "2.8.0", "2.7.1"])
        self.assertEqual(built[0], built[2])
