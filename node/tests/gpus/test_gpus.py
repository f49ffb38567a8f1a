"""Follows GPUs from their drivers through a real node into the variables of real jobs. The cards are stand-ins."""

import hashlib
import json
import os
import subprocess
import unittest

import pytest

from node.tests.gpus import gpu_machine
from node.tests.gpus.gpu_machine import GIB, GPU_IS_LOST, VERSION_MISMATCH
from node.tests.sdk import cases
from node.sdk.tests import support
from testing.lab import until

import foundations

SHOW = "env | grep '^[A-Z]*_VISIBLE_DEVICES='"
BATCH = """#!/bin/bash
#SBATCH --gres=gpu:2 --ntasks-per-gpu=1 --overcommit
srun sh -c 'echo $CUDA_VISIBLE_DEVICES $APPTAINERENV_CUDA_VISIBLE_DEVICES' | sort
srun --gpu-bind=map_gpu:1,0 sh -c 'echo $SLURM_PROCID:$CUDA_VISIBLE_DEVICES' | sort
srun -n1 --gpu-bind=none sh -c 'echo first $CUDA_VISIBLE_DEVICES; touch up; until [ -s next ]; do sleep 0.1; done' &
until [ -e up ]; do sleep 0.1; done
srun -n1 echo second > next 2>&1; wait; cut -c1-13 next
docker run -it -e A --gpus all image --gpus all
"""
# Prints the card that is the first for CUDA, as a script gets it that sets CUDA_VISIBLE_DEVICES=0.
FIRST_CARD = """import ctypes, os
driver, card, uuid = ctypes.CDLL("libcuda.so.1"), ctypes.c_long(), ctypes.create_string_buffer(96)
driver.nvmlDeviceGetHandleByIndex_v2(0, ctypes.byref(card)) or driver.nvmlDeviceGetUUID(card, uuid, 96)
warm = ["warm"] * ("FNODE_STARTED_WARM" in os.environ)
print("first", uuid.value.decode() or "none", "of", os.environ["CUDA_VISIBLE_DEVICES"] or "none", *warm)
"""
ENGINES = """docker run --gpus all image
docker run --gpus device=$CUDA_VISIBLE_DEVICES -e A=1 image
docker run --gpus=1 --env NVIDIA_VISIBLE_DEVICES=1 image --gpus 1
podman run --rm --gpus all --device /dev/fuse image
podman run --device=nvidia.com/gpu=0 image
docker run --gpus device=2 image 2> /dev/null || echo refused
"""
# A Docker that works up to the creation of a job's container. It records the options of that call.
DOCKER = """case "$1" in
info) echo '{{"KernelVersion": "'$(uname -r)'", "Name": "'$(uname -n)'", "CDISpecDirs": ["{0}/cdi"]}}' ;;
image) echo '[{{"Id": "sha256:{1}", "Architecture": "amd64", "Os": "linux", "Size": 1, "Config": {{}}}}]' ;;
save) cat {0}/image.tar ;;
create) echo "$@" > {0}/created; exit 1 ;;
esac"""


@pytest.mark.thorough
@unittest.skipUnless(gpu_machine.is_possible(), "it needs a C compiler and user namespaces")
class Gpus(cases.Nodes):
    def setUp(self):
        super().setUp()
        self.use("rig")
        self.machine = gpu_machine.GpuMachine(self.path("machine"))

    def cards(self, count):
        for number in range(count):
            self.machine.nvidia(f"GPU-{number}", bus=number + 1)

    def inside(self, *arguments, **variables):
        command = self.machine.command(support.PROGRAM, *arguments, **variables)
        return subprocess.run(command, capture_output=True, text=True, timeout=support.TIMEOUT_S, check=False)

    def start(self, *options, offers, **variables):
        # The test plugs cards into this machine, so it works there.
        warnings = self.lab.start("rig", *options, desk=True, prefix=self.machine.command(**variables))
        until(lambda: len(self.node()["gpus"]) == offers)
        return warnings

    def node(self):
        return json.loads(self.fnode("node", "show", "--json"))

    def shows(self, text):
        until(lambda: text in self.fnode("node", "show"))

    def submit(self, *options, script=SHOW):
        arguments = ("submit", "--json", "--no-bundle", "--project", "p", "--cpus", "0.1", *options)
        return json.loads(self.fnode(*arguments, "--", "sh", "-c", script))["id"]

    def job(self, job):
        return json.loads(self.fnode("job", "show", "--json", job))

    def variables(self, job):
        """Waits for the end of a job. Returns its variables about devices, by the first word of their names."""
        until(lambda: self.job(job)["state"] in ("completed", "failed"))
        lines = [line.split("_VISIBLE_DEVICES=") for line in self.fnode("logs", job).splitlines()]
        self.assertEqual(self.job(job)["state"], "completed", self.job(job))
        return dict(line for line in lines if len(line) == 2)

    def cuda(self, *options):
        return self.variables(self.submit(*options))["CUDA"]

    def waits(self, text, *options):
        job = self.submit(*options)
        until(lambda: text in self.fnode("job", "explain", job))
        return job

    @pytest.mark.gate
    def test_a_reused_job_waits_for_no_card(self):
        self.cards(1)
        self.start(offers=1)
        # A job that ends before its runner has read the clock saves no time.
        work = f"seq 5000000 | cksum; {SHOW}"
        self.assertEqual(self.variables(self.submit("--gpus", "1", "--cache", script=work))["CUDA"], "0")
        busy = self.submit("--gpus", "1", script="sleep 1000")
        until(lambda: self.job(busy)["state"] == "running")
        self.assertEqual(self.variables(self.submit("--gpus", "1", "--cache", script=work))["CUDA"], "0")
        self.assertGreater(json.loads(self.fnode("usage", "--json"))["total"]["gpu_hours_saved"], 0)
        self.assertEqual(self.variables(self.submit("--cache", script=work))["CUDA"], "")

    @pytest.mark.gate
    def test_tasks_and_the_containers_of_a_job_get_only_its_cards(self):
        self.cards(3)
        self.machine.program("docker", 'echo "$@"')
        self.start("--cpus", "2", offers=3, FNODE_CONTAINERS="off")
        busy = self.submit("--gpus", "1", script="sleep 1000")
        until(lambda: self.job(busy)["state"] == "running")
        self.write("batch/job.sh", BATCH)
        log = self.fnode("submit", "--follow", "--cpus", "1.5", "batch", "--sbatch", "job.sh")
        expected = ["1 1", "2 2", "0:2", "1:1", "first 1,2", "srun: waiting", "second"]
        expected.append('run -it -e A --gpus "device=1,2" image --gpus all')
        self.assertEqual([line for line in log.splitlines() if not line.startswith("fnode")], expected)

    @pytest.mark.gate
    def test_a_job_cannot_open_the_cards_of_others(self):
        self.machine = gpu_machine.GpuMachine(self.path("devices"), ("cc", "-DDEVICES"))
        self.cards(3)
        self.machine.with_device_files()
        for engine in "docker", "podman":
            self.machine.program(engine, 'echo "$@"')
        self.start("--cpus", "2", offers=3, FNODE_CONTAINERS="off")
        busy = self.submit("--gpus", "1", script="sleep 1000")
        until(lambda: self.job(busy)["state"] == "running")
        self.write("work/first.py", FIRST_CARD)
        self.write("work/engines.sh", ENGINES)

        def lines(*arguments):
            log = self.fnode("submit", "--follow", "--cpus", "0.1", "--no-env", "work", *arguments)
            return [line for line in log.splitlines() if not line.startswith("fnode")]

        for options, card in (("--gpus", "2"), "GPU-1 of 0,1"), ((), "none of none"):
            self.assertEqual(lines(*options, "--", "python3", "first.py"), [f"first {card}"])
            warm = (*options, "--warm", "--", "python3", "first.py")
            self.assertTrue(any(lines(*warm) == [f"first {card} warm"] for _ in range(20)))
        session = self.fnode("exec", busy, "--", "python3", "-c", FIRST_CARD)
        self.assertEqual(session.strip(), "first GPU-0 of 0")
        expected = [
            'run --gpus "device=1,2" image',
            'run --gpus "device=1,2" -e A=1 image',
            'run --gpus "device=1" --env NVIDIA_VISIBLE_DEVICES=2 image --gpus 1',
            "run --rm --device=nvidia.com/gpu=1 --device=nvidia.com/gpu=2 --device /dev/fuse image",
            "run --device=nvidia.com/gpu=1 image",
            "refused",
        ]
        self.assertEqual(lines("--gpus", "2", "--", "sh", "engines.sh"), expected)
        self.assertRegex(self.inside("doctor").stdout, "gpu isolation +good +a job can open only its own GPUs")

    def test_jobs_get_the_cards_that_they_ask_for(self):
        self.machine.nvidia("GPU-d", bus=1, model="L4")
        self.machine.nvidia("GPU-c", bus=2, switch="0000:00:02.0")
        self.machine.nvidia("GPU-b", bus=3)
        self.machine.nvidia("GPU-a", bus=4)
        self.machine.amd(bus=5)
        self.machine.amd(bus=14, memory=GIB // 2)
        self.start(offers=5)
        self.shows("GPU 5 (AMD GPU 20b0, 0000:0e:00.0) is not offered: it is the graphics part of the processor")
        self.assertEqual(self.variables(self.submit()), {"CUDA": ""})
        a100 = self.submit("--gpu-model", "a100")
        self.assertEqual(self.variables(a100), {"CUDA": "1", "HIP": "", "ROCR": ""})
        self.assertEqual(self.variables(self.submit("--gpu-vendor", "amd")), {"CUDA": "", "HIP": "0", "ROCR": "0"})
        self.assertEqual(sorted(self.cuda("--gpus", "2").split(",")), ["2", "3"], "these two are on one switch")
        self.assertEqual(len(self.cuda("--gpus", "4", "--gpu-model", "any").split(",")), 4)
        self.waits("has 3 GPUs, 4 required (only whole cards of one model count)", "--gpus", "4")
        self.waits("has 0 GPUs (h100), 1 required", "--gpu-model", "h100")
        self.assertEqual((self.job(a100)["gpu_model"], self.job(a100)["labels"]), ("a100", {}))
        for options, expected in [((), "1"), (("--gpu-model", "l4"), "0"), (("--gpus", "0"), "")]:
            again = json.loads(self.fnode("job", "rerun", "--json", a100, *options))["id"]
            self.assertEqual(self.variables(again)["CUDA"], expected)
        self.write("project/main.sh", SHOW)
        job = foundations.submit(job_directory="project", entrypoint="sh", command=["main.sh"], gpu_model="L4")
        self.assertEqual(self.variables(job.job_name())["CUDA"], "0")
        self.assertIn("write nvidia, amd or intel", self.refused("submit", "--gpu-vendor", "cuda", "--", "true"))
        self.assertIn("but no GPU", self.refused("submit", "--gpus", "0", "--gpu-model", "l4", "--", "true"))

    @pytest.mark.gate
    def test_a_card_that_fails_is_withdrawn_and_uses_no_retry(self):
        self.cards(2)
        self.start(offers=2)
        first = "touch started; until test -e go; do sleep 0.05; done; exit 1"
        job = self.submit("--gpus", "1", script=f"cd {self.dir}; test -e started || {{ {first}; }}; {SHOW}")
        until(lambda: os.path.exists("started"))
        self.machine.change("GPU-0", error=GPU_IS_LOST)
        self.write("go", "")
        self.assertEqual(self.variables(job)["CUDA"], "GPU-1")
        self.assertIn("the job runs again, and this uses no retry", self.fnode("logs", job))
        reason = "GPU 0 (NVIDIA A100-PCIE, 0000:01:00.0) is not offered: it has fallen off the bus"
        self.shows(reason)
        self.assertIn(reason, self.read(self.home("rig"), "daemon.log"))
        self.waits(reason, "--gpus", "2")
        own_fault = self.submit("--gpus", "1", script="exit 3")
        until(lambda: self.job(own_fault)["state"] == "failed")
        self.assertEqual(len(self.job(own_fault)["attempts"]), 1)

    def test_a_card_on_which_cuda_cannot_start_is_withdrawn_until_it_can(self):
        self.cards(2)
        fault = self.machine.break_cuda("GPU-0")
        self.start(offers=2)
        job = self.submit("--gpus", "1", script=f"test ${{CUDA_VISIBLE_DEVICES#GPU-}} != 0 || exit 1; {SHOW}")
        self.assertEqual(self.variables(job)["CUDA"][-1], "1")
        self.assertIn("CUDA cannot start on it (error 802)", self.fnode("status"))
        fault.unlink()
        self.assertEqual(self.variables(self.submit("--gpus", "2", script=SHOW))["CUDA"], "0,1")

    def resident(self, name, *options):
        """Submits a job that runs until the file `name`.end exists. It writes its process id into the file `name`."""
        script = f"cd {self.dir}; env; echo $$ > {name}.new; mv {name}.new {name}"
        return self.submit(*options, script=f"{script}; until test -e {name}.end; do sleep 0.05; done")

    def pid(self, name):
        until(lambda: os.path.exists(name))
        return int(self.read(name))

    def test_jobs_share_a_card_and_only_the_one_that_exceeds_its_share_is_stopped(self):
        self.cards(1)
        self.start(offers=1)
        modest = self.resident("modest", "--gpu-share", "40GiB")
        self.machine.change("GPU-0", holders=f"{self.pid('modest')}:{39 * GIB},", used=39 * GIB, percent=90)
        greedy = self.resident("greedy", "--gpu-share", "20GiB")
        pids = self.pid("modest"), self.pid("greedy")
        self.shows("60.0 GiB leased in shares")
        self.assertEqual(json.loads(self.fnode("user", "list", "--json"))["users"][0]["usage"]["gpu_milli"], 750)
        self.assertIn("XLA_PYTHON_CLIENT_MEM_FRACTION=0.2406", self.fnode("logs", greedy))
        third = self.waits("0 GPUs free, 1 with 30.0 GiB required", "--gpu-share", "30GiB")
        whole = self.waits("0 GPUs free, 1 required", "--gpus", "1")
        self.machine.change("GPU-0", holders=f"{pids[0]}:{39 * GIB},{pids[1]}:{21 * GIB},", used=60 * GIB)
        until(lambda: self.job(greedy)["state"] == "failed")
        ending = self.job(greedy)["ending"]
        self.assertEqual(ending["reason"], "out_of_memory")
        self.assertEqual(ending["text"], "it held 21.0 GiB of a GPU, more than its --gpu-share of 20.0 GiB")
        self.assertEqual([self.job(job)["state"] for job in (modest, whole)], ["running", "queued"])
        self.machine.change("GPU-0", holders="-", used=0, percent=0)
        self.write("modest.end", "")
        self.assertEqual([self.variables(job)["CUDA"] for job in (modest, third, whole)], ["0", "0", "0"])
        self.assertIn("for example 6GiB", self.refused("submit", "--gpu-share", "0.5", "--", "true"))

    def test_a_share_that_cannot_be_enforced_gives_a_warning(self):
        self.cards(1)
        self.start(offers=1)
        for name, holders in [("foreign", f"1:{70 * GIB},"), ("sizeless", "{}:0,")]:
            job = self.resident(name, "--gpu-share", "2GiB")
            self.machine.change("GPU-0", holders=holders.format(self.pid(name)), used=70 * GIB)
            until(lambda job=job: "70.0 GiB of its GPU were in use" in self.job(job).get("warning", ""))
            self.machine.change("GPU-0", holders="-", used=0)
            self.write(f"{name}.end", "")
            self.variables(job)
            self.assertEqual(self.fnode("logs", job).count("cannot be enforced"), 1)

    @pytest.mark.gate
    def test_the_compute_mode_limits_the_jobs_of_a_card(self):
        self.machine.nvidia("GPU-exclusive", bus=1, mode=3)
        self.machine.nvidia("GPU-prohibited", bus=2, mode=2)
        self.start(offers=1)
        self.resident("first", "--gpu-share", "2GiB")
        self.pid("first")
        second = self.waits("GPU 0 takes one job", "--gpu-share", "2GiB")
        self.write("first.end", "")
        self.assertEqual(self.variables(second)["CUDA"], "GPU-exclusive")

    def test_the_driver_is_free_for_a_reset_while_a_card_has_failed_or_is_drained(self):
        self.cards(2)
        self.start("--when-idle", offers=2)
        self.machine.change("GPU-0", ecc=1)
        until(lambda: self.machine.sessions() == 0)
        self.machine.change("GPU-0", ecc=0)
        until(lambda: self.machine.sessions() == 2 and len(self.node()["gpus"]) == 2)
        self.fnode("node", "drain", "rig", "--gpu", "0")
        until(lambda: self.machine.sessions() == 0)
        self.assertEqual(self.cuda("--gpus", "1"), "1")

    def test_an_idle_card_gives_a_warning_and_only_all_idle_cards_stop_a_job(self):
        self.cards(2)
        self.start(offers=2, FNODE_GPU_IDLE_WARN="1s", FNODE_GPU_IDLE_STOP="10s")
        job = self.resident("job", "--gpus", "2", "--retries", "1")
        self.pid("job")
        self.machine.change("GPU-0", percent=80)
        until(lambda: "1 of its 2 GPUs less than 5 %" in self.fnode("jobs"))
        self.assertIn("fnode: warning: it has used", self.fnode("logs", job))
        self.machine.change("GPU-1", percent=80)
        until(lambda: "warning" not in self.job(job))
        for card in ("GPU-0", "GPU-1"):
            self.machine.change(card, percent=1)
        until(lambda: self.job(job)["state"] == "stopped")
        self.assertEqual(self.job(job)["ending"]["text"], "it has used 2 of its 2 GPUs less than 5 % for 10 s")
        self.assertEqual(self.job(job)["tags"], {})

    def test_sweeps_schedules_and_services_choose_cards_too(self):
        self.machine.nvidia("GPU-l", bus=9, model="L4")
        self.cards(2)
        self.start(offers=3)
        command = ["sh", "-c", f"{SHOW} > {self.dir}/trial"]
        self.write("project/empty", "")
        os.chdir("project")
        foundations.sweep(command, {"a": [1]}, search="grid", gpu_model="l4", gpu_vendor="nvidia").wait()
        self.assertEqual(self.read("trial"), "CUDA_VISIBLE_DEVICES=2\n")
        self.fnode("schedule", "add", "0 2 1 1 *", "--name", "n", "--gpus", "2", "--no-bundle", "--", "true")
        self.fnode("schedule", "edit", "n", "--gpu-model", "a100")
        self.assertIn('"gpus":2,"gpu_memory_bytes":0,"gpu_model":"a100"', self.fnode("schedule", "show", "n", "--json"))
        server = f"{SHOW} > {self.dir}/replica; exec python3 -m http.server -b 127.0.0.1 $PORT"
        self.fnode("service", "start", "s", "--gpus", "2", "--", "sh", "-c", server)
        os.remove(self.path("replica"))
        self.fnode("service", "update", "s", "--gpu-model", "a100")
        self.assertEqual(self.read("replica"), "CUDA_VISIBLE_DEVICES=0,1\n")

    def test_cards_with_memory_errors_or_a_replaced_driver_are_withdrawn(self):
        self.cards(2)
        self.start(offers=2)
        self.machine.change("GPU-0", ecc=2)
        self.assertEqual(self.cuda("--gpus", "1"), "GPU-1")
        self.shows("uncorrectable errors (2)")
        self.machine.library.unlink()
        self.waits("driver was replaced", "--gpus", "1")

    def test_a_card_that_a_colleague_uses_is_skipped_and_one_that_a_job_uses_is_not(self):
        self.cards(2)
        self.start(offers=2)
        self.machine.change("GPU-0", held=4 * GIB, used=4 * GIB, percent=100)
        script = f"cd {self.dir}; {SHOW}; touch started; until test -e go; do sleep 0.05; done"
        first = self.submit("--gpus", "1", script=script)
        until(lambda: os.path.exists("started"))
        self.machine.change("GPU-1", held=70 * GIB, used=70 * GIB, percent=100)
        until(lambda: self.node()["gpus"][1]["memory_free_bytes"] == 10 * GIB)
        note = "GPU 0 (NVIDIA A100-PCIE, 0000:01:00.0) is used by a program outside of fnode"
        self.assertEqual(self.node()["gpu_notes"], [note])
        second = self.waits(note, "--gpus", "1")
        self.machine.change("GPU-1", held=0, used=0, percent=0)
        self.write("go", "")
        self.assertEqual([self.variables(job)["CUDA"] for job in (first, second)], ["1", "1"])

    @pytest.mark.gate
    def test_a_drained_card_gets_no_jobs_also_after_a_restart(self):
        self.cards(2)
        self.start(offers=2)
        self.fnode("node", "drain", "rig", "--gpu", "0")
        self.assertEqual(self.cuda("--gpus", "1", "--env", "CUDA_VISIBLE_DEVICES=0"), "1")
        self.fnode("shutdown")
        self.start(offers=2)
        both = self.waits("GPU 0 is drained", "--gpus", "2")
        self.assertEqual(self.node()["labels"], {})
        self.assertIn('rig has no GPU "7"', self.refused("node", "drain", "rig", "--gpu", "7"))
        self.fnode("node", "undrain", "rig", "--gpu", "00000000:01:00.0")
        self.assertIn("is not drained", self.refused("node", "undrain", "rig", "--gpu", "01:00.0"))
        self.assertEqual(self.variables(both)["CUDA"], "0,1")

    def test_jobs_get_real_models_in_the_order_of_a_researcher(self):
        models = list(gpu_machine.MODELS)
        for bus, model in enumerate(reversed(models), 1):
            self.machine.nvidia(f"GPU-{model}", bus=bus, model=model)
        self.start("--cpus", "2", offers=len(models))
        self.shows("nvidia 550.54, compute capability 12.0, CUDA 12.4 GPU-RTX5090")
        for taken, model in enumerate(models, 1):
            self.resident(model, "--gpus", "1")
            self.pid(model)
            self.assertEqual({gpu["uuid"][4:] for gpu in self.node()["gpus"] if gpu["is_leased"]}, set(models[:taken]))

    @pytest.mark.gate
    def test_memory_that_no_process_holds_is_no_program_on_a_gh200_or_without_the_check(self):
        self.machine.nvidia("GPU-0", bus=1, model="GH200", used=70 * GIB)
        self.machine.nvidia("GPU-1", bus=2, model="A100", used=70 * GIB)
        self.start(offers=2)
        self.assertEqual(self.cuda("--gpu-memory", "90GiB"), "0")
        job = self.waits("0000:02:00.0) is used by a program outside", "--gpu-model", "a100", "--gpu-memory", "70GiB")
        self.fnode("shutdown")
        self.start(offers=2, FNODE_GPU_MEMORY_CHECK="false")
        self.assertEqual(self.variables(job)["CUDA"], "1")
        self.machine.change("GPU-0", held=70 * GIB)
        self.waits("0000:01:00.0) is used by a program outside", "--gpu-model", "gh200")

    def test_the_graphics_of_a_processor_computes_in_the_memory_of_the_machine(self):
        self.machine.amd(bus=1, memory=GIB // 2)
        for name, size in {"gtt_total": 96 * GIB, "gtt_used": GIB, "vram_used": GIB // 2}.items():
            self.machine.write(f"sys/bus/pci/devices/0000:01:00.0/mem_info_{name}", size)
        self.start(offers=1, ROCR_VISIBLE_DEVICES="0")
        self.assertEqual(self.variables(self.submit("--gpu-memory", "1GiB"))["ROCR"], "0")

    def test_amd_cards_have_the_numbers_of_rocm(self):
        self.machine.amd(bus=9).chmod(0)
        for bus in (7, 3, 5):
            self.machine.amd(bus)
        self.start(offers=3)
        self.shows("the user of this node cannot open /dev/dri/renderD128")
        self.assertIn("fnode under the system service", self.inside("doctor").stdout)
        self.assertEqual(self.variables(self.submit("--gpus", "1")), {"ROCR": "1", "HIP": "0", "CUDA": "0"})
        self.assertEqual(self.variables(self.submit("--gpus", "2")), {"ROCR": "1,2", "HIP": "0,1", "CUDA": "0,1"})
        self.machine.write("sys/bus/pci/devices/0000:03:00.0/mem_info_vram_used", 23 * GIB)
        self.machine.unplug_amd(bus=5)
        self.assertEqual(self.variables(self.submit("--gpus", "1"))["ROCR"], "0")
        self.shows("0000:05:00.0) is not offered: it has disappeared")

    def test_indices_count_the_cards_that_the_node_hides(self):
        self.cards(4)
        self.start("--gpus", "1", offers=1, CUDA_VISIBLE_DEVICES="2,3")
        self.assertEqual(self.cuda("--gpus", "1"), "2")
        self.assertIn("2 GPUs", self.fnode("limit", "--gpus", "2"))
        self.assertEqual(self.cuda("--gpus", "2"), "2,3")

    def test_late_and_slow_cards_are_found(self):
        self.assertIn("this machine has no GPU", self.start("--gpus", "8", offers=0))
        self.shows("the node has --gpus 8, but finds 0")
        self.machine.error, self.machine.delay_ms = VERSION_MISMATCH, 1000
        self.cards(8)
        self.shows("driver/library version mismatch")
        job = self.waits("driver/library version mismatch", "--gpus", "8")
        self.machine.error = 0
        self.machine.save()
        self.assertEqual(self.variables(job)["CUDA"], "0,1,2,3,4,5,6,7")

    def test_without_the_module_for_unified_memory_no_card_is_offered(self):
        self.cards(1)
        self.machine.program("nvidia-modprobe", "exit 1")
        self.start(offers=0)
        self.shows("sudo nvidia-modprobe -u -c 0")
        self.assertIn("/dev/nvidia-uvm", self.inside("doctor").stdout)
        self.machine.write("dev/nvidia-uvm")
        self.assertEqual(self.cuda("--gpus", "1"), "0")

    def test_a_card_without_an_address_and_without_memory_of_its_own_is_offered(self):
        self.machine.nvidia("5c1b", name="Orin (nvgpu)", total=0)
        self.start(offers=1)
        self.assertEqual(self.cuda("--gpu-memory", "64MiB", "--gpu-vendor", "nvidia"), "0")

    @pytest.mark.gate
    def test_memory_that_a_card_shares_with_its_machine_is_given_out_once(self):
        self.machine.nvidia("GPU-0", bus=1, name="NVIDIA GB10", total=0)
        self.start("--memory", "1GiB", offers=1)
        self.resident("share", "--gpu-share", "600MiB")
        self.pid("share")
        job = self.waits("424", "--memory", "600MiB")
        self.write("share.end", "")
        self.variables(job)

    def test_a_driver_without_device_files_names_the_remedy_and_is_then_found(self):
        self.machine.error = 9
        self.cards(1)
        (self.machine.root / "dev/nvidiactl").unlink()
        self.start(offers=0)
        self.shows("sudo nvidia-smi -L")
        self.assertIn("sudo nvidia-smi -L", self.inside("doctor").stdout)
        self.machine.error = 0
        self.machine.save()
        self.machine.write("dev/nvidiactl")
        self.assertEqual(self.cuda("--gpus", "1"), "0")

    def test_an_old_driver_is_named(self):
        self.machine = gpu_machine.GpuMachine(self.path("old"), ("cc", "-DnvmlDeviceGetMemoryInfo_v2=absent"))
        self.cards(1)
        self.start(offers=1)
        self.shows("reports no memory")

    def test_clients_of_mps_use_a_card(self):
        self.machine = gpu_machine.GpuMachine(self.path("mps"), ("cc", "-DMPS"))
        self.machine.nvidia("GPU-0", bus=1, held=GIB)
        self.start(offers=1)
        self.shows("used by a program outside")

    def test_the_partitions_of_an_amd_card_are_named(self):
        self.machine.amd(bus=1)
        self.machine.write("sys/bus/pci/devices/0000:01:00.0/current_compute_partition", "CPX\n")
        self.start(offers=1)
        self.shows("only the first partition")

    def test_instances_are_single_and_linked_cards_go_together(self):
        self.machine.nvidia("GPU-0", bus=1)
        self.machine.nvidia("GPU-1", bus=2, link="0000:04:00.0")
        self.machine.nvidia("GPU-2", bus=3)
        self.machine.nvidia("GPU-3", bus=4, link="0000:02:00.0", switch="0000:00:02.0")
        for uuid in ("MIG-a", "MIG-b"):
            self.machine.nvidia(uuid, parent=1, name="NVIDIA A100-PCIE MIG 3g.40gb", total=40 * GIB)
        self.start(offers=5)
        self.assertEqual(self.cuda("--gpus", "2"), "GPU-1,GPU-3")
        self.fnode("node", "drain", "rig", "--gpu", "2,3,4")
        self.waits("0 GPUs free, 2 required", "--gpus", "2")
        self.assertEqual(self.cuda("--gpus", "1"), "MIG-a")

    def test_docker_gets_cards_by_the_names_of_an_old_cdi_file(self):
        self.cards(2)
        config = json.dumps({"architecture": "amd64", "os": "linux", "rootfs": {"type": "layers", "diff_ids": []}})
        self.write("config.json", config)
        self.write("manifest.json", json.dumps([{"Config": "config.json", "RepoTags": [], "Layers": []}]))
        subprocess.run(["tar", "-cf", "image.tar", "config.json", "manifest.json"], check=True)
        self.machine.program("docker", DOCKER.format(self.dir, hashlib.sha256(config.encode()).hexdigest()))
        self.write("cdi/nvidia.yaml", 'kind: nvidia.com/gpu\ndevices:\n- name: "0"\n- name: "1"\n- name: all\n')
        self.start(offers=2, FNODE_CONTAINERS="docker")
        self.shows("container-gpus=nvidia")
        self.fnode("node", "drain", "rig", "--gpu", "0")
        self.submit("--gpus", "1", "--image", "trainer")
        until(lambda: os.path.exists("created") and self.read("created"))
        self.assertEqual(
            [word for word in self.read("created").split() if "gpu=" in word], ["--device=nvidia.com/gpu=1"]
        )
