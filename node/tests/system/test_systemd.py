"""Installs the Debian package on a virtual machine, and uses the system service as docs/operate/system-service.md says.

FNODE_TEST_DEBIAN names another release of Debian, such as trixie.
"""

import json
import os
import pathlib
import re
import shlex
import subprocess
import sys
import tempfile
import unittest

import pytest

from node.tests.system.machine import ROOT, TARGET, TIMEOUT_S, Machine, obstacle

from testing.lab import until

pytestmark = pytest.mark.packaging

PROGRAM = os.environ.get("FNODE_BIN", TARGET / "debug/fnode")
RELEASED = "1348ae1"
RELEASED_PROGRAM = TARGET / "older" / RELEASED / "fnode"
FNODE = "fnode --home /var/lib/fnode"
SUBMIT = f"{FNODE} submit --no-bundle --project test"
# Each start of a node tries Podman, which is slow here. So only its test has it on the path.
PODMAN = "/root/podman"
MEMORY = 256 << 20
# Waits for the test, and then prints its memory limit. On the way, it notes each start.
WAITING_JOB = """
echo $FNODE_ATTEMPT >> /tmp/starts
until [ -e /tmp/go ]; do sleep 1; done
cat /sys/fs/cgroup$(cut -d: -f3 /proc/self/cgroup)/memory.max || true
"""
machine = None


def setUpModule():
    global machine
    if obstacle():
        raise unittest.SkipTest(obstacle())
    with tempfile.TemporaryDirectory() as folder:
        folder = pathlib.Path(folder)
        subprocess.run(["objcopy", "--strip-all", PROGRAM, folder / "fnode"], check=True)
        package = [sys.executable, ROOT / "scripts/package", "--binary", folder / "fnode", "--output", folder, "deb"]
        subprocess.run(package, env={**os.environ, "DPKG_DEB_COMPRESSOR_TYPE": "none"}, check=True)
        files = {"fnode.deb": next(folder.glob("*.deb"))}
        if RELEASED_PROGRAM.exists():
            subprocess.run(["objcopy", "--strip-all", RELEASED_PROGRAM, folder / "released"], check=True)
            unit = subprocess.check_output(["git", "show", f"{RELEASED}:scripts/packaging/fnode.service"], cwd=ROOT)
            (folder / "unit").write_bytes(unit.replace(b"/usr/local/bin", b"/usr/bin"))
            files.update({"released": folder / "released", "released.service": folder / "unit"})
        machine = Machine(files)
    machine.run(f"dpkg -i /root/fnode.deb && useradd --create-home ada && mv /usr/bin/podman {PODMAN}")


def tearDownModule():
    machine.close()


def holds_soon(condition):
    script = f"if {{ {condition}; }} >/dev/null 2>&1; then echo yes; else sleep 1; fi"
    logs = "journalctl -n 40 -u 'fnode*'; tail /var/lib/fnode/run/runner.log || true"
    until(lambda: machine.run(script) == "yes", lambda: f"{condition}\n{machine.run(logs)}", TIMEOUT_S / 4)


def start(command="systemctl restart fnode"):
    machine.run(command)
    holds_soon(f"{FNODE} status")


def output_of_job(script, *options):
    return machine.run(f"{SUBMIT} --follow {' '.join(options)} -- sh -ec {shlex.quote(script)} 2>/dev/null")


def documented(heading):
    """The first example below a heading of docs/operate/system-service.md. The test is root already."""
    text = (ROOT / "docs/operate/system-service.md").read_text().partition(f"# {heading}\n")[2]
    return re.search(r"```sh\n(.*?)```", text, re.DOTALL)[1].replace("sudo ", "")


class Service(unittest.TestCase):
    def tearDown(self):
        machine.run("""
            systemctl stop fnode fnode-jobs || true
            rm -rf /tmp/go /tmp/starts /etc/systemd/system/fnode.service.d
            systemctl daemon-reload && systemctl reset-failed
        """)

    def submit_waiting_job(self):
        answer = machine.run(f"{SUBMIT} --json --memory {MEMORY} -- sh -c {shlex.quote(WAITING_JOB)} 2>/dev/null")
        holds_soon("[ -s /tmp/starts ]")
        return json.loads(answer)["id"]

    def finish(self, job, starts=1):
        """Returns the last line of the job."""
        machine.run(f"touch /tmp/go && {FNODE} job wait {job}")
        self.assertEqual(len(machine.run("cat /tmp/starts && rm /tmp/go /tmp/starts").split()), starts)
        return machine.run(f"{FNODE} logs {job}").splitlines()[-1]

    def test_a_job_outlives_a_restart_a_crash_and_an_upgrade(self):
        start("systemctl enable --now fnode")
        job = self.submit_waiting_job()
        for event in ["systemctl restart fnode", "kill -9 $daemon", "dpkg -i /root/fnode.deb"]:
            daemon = machine.run("systemctl show -P MainPID fnode")
            machine.run(f"daemon={daemon}; {event}")
            holds_soon(f"[ ! -e /proc/{daemon} ] && systemctl is-active fnode && {FNODE} status")
        self.assertEqual(self.finish(job), str(MEMORY))
        # An idle runner ends with its daemon. The next one finds the cgroups in use.
        start()
        self.assertEqual(self.finish(self.submit_waiting_job()), str(MEMORY))
        self.assertIn("delegated at /system.slice/system-fnode.slice/fnode-jobs", self.finding("cgroup", FNODE))

    @unittest.skipUnless(RELEASED_PROGRAM.exists(), "it needs scripts/build-older")
    def test_a_job_of_the_released_service_outlives_the_upgrade(self):
        self.addCleanup(machine.run, "rm -rf /var/lib/fnode && install -d -m 700 -o fnode -g fnode /var/lib/fnode")
        start("""
            rm -rf /var/lib/fnode && install /root/released /usr/bin/fnode
            cp /root/released.service /usr/lib/systemd/system/fnode.service
            systemctl daemon-reload && systemctl start fnode
        """)
        job = self.submit_waiting_job()
        start("dpkg -i /root/fnode.deb")
        self.finish(job)
        start()
        self.assertEqual(self.finish(self.submit_waiting_job()), str(MEMORY))

    def test_a_job_runs_again_after_all_units_were_stopped_as_for_a_reboot(self):
        start()
        job = self.submit_waiting_job()
        machine.run("systemctl stop fnode-jobs")
        self.assertEqual(machine.run("pgrep -u fnode -fa 'fnode (start|runner)|/tmp/go' || true"), "")
        start()
        self.assertEqual(self.finish(job, starts=2), str(MEMORY))

    def test_a_node_of_root_restarts_while_a_job_runs(self):
        self.addCleanup(machine.run, "rm -rf /var/lib/fnode && install -d -m 700 -o fnode -g fnode /var/lib/fnode")
        start("""
            mkdir /etc/systemd/system/fnode.service.d
            printf '[Service]\nUser=root\nGroup=root\nNoNewPrivileges=no\nCapabilityBoundingSet=~\n' \
                > /etc/systemd/system/fnode.service.d/root.conf
            systemctl daemon-reload && systemctl start fnode
        """)
        job = self.submit_waiting_job()
        start()
        self.assertEqual(self.finish(job), str(MEMORY))
        machine.run("systemctl start systemd-logind")
        self.assertIn("RemoveIPC=no", self.finding("memory", FNODE))
        machine.run("printf '[Login]\nRemoveIPC=no\n' >> /etc/systemd/logind.conf && systemctl restart systemd-logind")
        self.assertNotIn("RemoveIPC", self.finding("memory", FNODE))

    def finding(self, subject, fnode):
        # An emulated processor can miss the time limit of a check.
        for _ in range(20):
            findings = json.loads(machine.run(f"{fnode} --json doctor 2>/dev/null || true"))["findings"]
            text = next(f"{one['text']}; {one['remedy']}" for one in findings if one["subject"] == subject)
            if not text.startswith("no result within"):
                return text
        self.fail(text)

    def test_jobs_can_use_the_devices_of_gpus(self):
        start("""
            install -m 660 -g render /dev/null /tmp/render && install -m 660 -g video /dev/null /tmp/video
            printf '#!/bin/sh\necho $(id -u) "$@" >> /tmp/modprobe' | install /dev/stdin /usr/bin/nvidia-modprobe
            cp /usr/bin/nvidia-modprobe /usr/bin/nvidia-smi
            systemctl start fnode-jobs && systemctl start fnode && rm /usr/bin/nvidia-modprobe /usr/bin/nvidia-smi
        """)
        self.assertEqual(output_of_job("echo > /tmp/render; echo > /tmp/video; cat /tmp/modprobe"), "0 -L\n0 -u -c 0")

    def test_a_job_clones_a_repository_with_ssh(self):
        start("""
            echo 'Include /etc/ssh/policy' > /etc/ssh/ssh_config.d/lab.conf
            printf 'Host forge\nHostName localhost\nUser ada\n' > /etc/ssh/policy
            systemctl start ssh fnode
        """)
        machine.run("""
            runuser -u fnode -- ssh-keygen -q -t ed25519 -N '' -f /var/lib/fnode/.ssh/id_ed25519
            ssh-keyscan -T 120 localhost > /var/lib/fnode/.ssh/known_hosts
            install -D -o ada /var/lib/fnode/.ssh/id_ed25519.pub ~ada/.ssh/authorized_keys
            runuser -l ada -c 'git init -q code && git -C code -c user.name=a -c user.email=a commit -m first --allow-empty'
        """)
        script = "git clone -q forge:code; git -C code log --format=%s; [ ! -e $FNODE_HOME/identity ]"
        self.assertEqual(output_of_job(script), "first")

    def test_rootless_podman_works_with_the_documented_steps(self):
        self.addCleanup(machine.run, f"mv /usr/bin/podman {PODMAN}")
        start(f"mv {PODMAN} /usr/bin && systemctl start fnode")
        holds_soon("journalctl -u fnode | grep 'Podman cannot work.*NoNewPrivileges'")
        start(documented("Rootless Podman"))
        holds_soon(f"{FNODE} node show lab | grep container-engine=podman")
        # The owner of these files needs a subordinate id.
        machine.run("""
            cd / && tar -ch --owner=1234 bin/sh $(ldd bin/sh | grep -o '/[^ ]*') 2>/dev/null |
                runuser -l -s /bin/sh fnode -c 'podman import -q - localhost/shell'
        """)
        self.assertEqual(output_of_job("[ -e /run/.containerenv ]; echo inside", "--image localhost/shell"), "inside")

    def test_apparmor_has_the_profile_if_it_can_read_it(self):
        start()
        label = machine.run("cat /proc/$(systemctl show -P MainPID fnode)/attr/apparmor/current")
        is_new = machine.run("ls /etc/apparmor.d/abi").count("4.0")
        self.assertEqual(label, "fnode (unconfined)" if is_new else "unconfined")
        machine.run("systemctl reload apparmor")

    def test_the_removal_of_the_package_ends_jobs(self):
        self.addCleanup(machine.run, "dpkg -i /root/fnode.deb")
        start()
        self.submit_waiting_job()
        machine.run("dpkg --purge fnode")
        left = "pgrep -u fnode -fa 'fnode (start|runner)|/tmp/go|infinity'; ls -d /var/lib/fnode /etc/apparmor.d/fnode"
        self.assertEqual(machine.run(f"set +e; {{ {left}; }} 2>/dev/null; true"), "")


class UserService(unittest.TestCase):
    def test_a_node_of_node_add_limits_its_jobs_and_restarts_beside_them(self):
        machine.run("""
            systemctl start systemd-logind && loginctl enable-linger ada && systemctl start user@$(id -u ada)
            mkdir -p /root/bin && cat > /root/bin/ssh <<'SSH' && chmod +x /root/bin/ssh
#!/bin/bash
exec runuser -u ada -- env -i -C /home/ada HOME=/home/ada PATH=/usr/bin XDG_RUNTIME_DIR=/run/user/$(id -u ada) sh -c "${@: -1}"
SSH
        """)
        start()
        self.addCleanup(machine.run, "systemctl stop fnode fnode-jobs; rm -f /tmp/go /tmp/starts")
        options = "--name far --listen 127.0.0.1:0 --api 127.0.0.1:0"
        machine.run(f"PATH=/root/bin:$PATH {FNODE} node add far -- {options}")
        answer = machine.run(
            f"{SUBMIT} --json --node far --memory {MEMORY} -- sh -c {shlex.quote(WAITING_JOB)} 2>/dev/null"
        )
        job = json.loads(answer)["id"]
        holds_soon("[ -s /tmp/starts ]")
        machine.run("/root/bin/ssh 'systemctl --user restart fnode-lab'")
        machine.run(f"touch /tmp/go && {FNODE} job wait {job}")
        self.assertEqual(machine.run(f"cat /tmp/starts; {FNODE} logs {job} | tail -n 1").split(), ["1", str(MEMORY)])
        machine.run("/root/bin/ssh 'systemctl --user stop fnode-jobs-lab && ! systemctl --user is-active fnode-lab'")
        machine.run(f"{FNODE} node remove far --yes")


class SharedHome(unittest.TestCase):
    def test_the_first_example_works_on_nfs_with_machines_from_one_image(self):
        machine.run("""
            install -d -o ada /srv/home /mnt/home
            echo '/srv/home localhost(rw,fsid=0,no_subtree_check)' > /etc/exports
            printf '[nfsd]\ngrace-time=10\nlease-time=10\n' > /etc/nfs.conf
            systemctl start nfs-server && mount -t nfs4 localhost:/ /mnt/home
        """)

        def on(host, command):
            # Both machines have the same id and the same network.
            variables = "HOME=/mnt/home FNODE_LISTEN=127.0.0.1:0 FNODE_API=0 FNODE_MDNS=false FNODE_CONTAINERS=off"
            become = (
                f"hostname {host} && cd /mnt/home && exec setpriv --reuid ada --regid ada --init-groups env {variables}"
            )
            return f"unshare --uts sh -c {shlex.quote(f'{become} {command}')}"

        machine.run(on("first", "fnode start --detach"))
        self.addCleanup(machine.run, on("first", "fnode shutdown --jobs"))
        machine.run(f"{on('first', 'fnode invite')} | {on('second', 'fnode start --detach --join -')}")
        self.addCleanup(machine.run, on("second", "fnode shutdown --jobs"))
        for host in ("first", "second"):
            job = f"fnode submit --no-bundle --follow --node {host} -- sh -c 'echo $FNODE_HOME; find ~ -name identity'"
            home = "/mnt/home/.fnode" if host == "first" else "/mnt/home/.fnode-machines/second"
            self.assertEqual(machine.run(on("first", job) + " 2>/dev/null"), home)
        self.assertIn("file system NFS", machine.run(on("second", "fnode --json doctor") + " || true"))
