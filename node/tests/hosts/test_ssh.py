"""Adds machines through real OpenSSH servers. The machines have names of their own, and share a home."""

import os
import shlex
import shutil

import pytest

from node.tests.hosts.network import PROGRAM, ROOT, SETTINGS, NetworkTest

pytestmark = pytest.mark.thorough

TOOLS = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "sshd"
SSHD = shutil.which("sshd", path=f"/usr/sbin:{TOOLS}/bin:{TOOLS}/sbin")
HOSTS = {"beta": "127.0.0.2", "gamma": "127.0.0.3"}


class SshHosts(NetworkTest):
    def setUp(self):
        super().setUp()
        self.home = self.dir / "far home"
        self.home.mkdir()
        self.call("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "key")
        (self.dir / "known").write_text("* " + (self.dir / "key.pub").read_text())
        config = (
            f"IdentityFile {self.dir}/key\nUserKnownHostsFile {self.dir}/known\nBatchMode yes\nIdentityAgent none\n"
        )
        # A server that the system has not installed lacks its account and its empty directory.
        account = "(cat /etc/passwd; echo sshd:x:65533:65534::/run/sshd:/bin/false) > passwd"
        self.call("sh", "-ec", f"{account}; mount --bind passwd /etc/passwd")
        os.makedirs("/var/empty", 0o755, exist_ok=True)
        for name, address in HOSTS.items():
            config += f"Host {name}\nHostName {address}\n"
            variables = {**SETTINGS, "HOME": self.home, "FNODE_LISTEN": f"{address}:4680"}
            (self.dir / name).write_text(
                f"ListenAddress {address}\nHostKey {self.dir}/key\nAuthorizedKeysFile {self.dir}/key.pub\n"
                "StrictModes no\nUsePAM yes\nPidFile none\nSetEnv "
                + " ".join(f'"{key}={value}"' for key, value in variables.items())
            )
            (self.dir / f"{name}.id").write_text(name[0] * 32)
            become = f"hostname {name}; mount --bind {name}.id /etc/machine-id; {SSHD} -f {self.dir / name}"
            self.call("unshare", "--uts", "--mount", "sh", "-ec", become)
        (self.dir / "ssh").write_text(config)
        self.fnode("start", "--detach", "--name", "alpha", "--listen", "127.0.0.1:4680")

    def add(self, *arguments, code=0):
        return self.fnode("node", "add", "-F", "ssh", *arguments, code=code)["hosts"]

    def far(self, command):
        return self.call("ssh", "-F", "ssh", "beta", command).stdout

    def test_machines_join_and_are_upgraded_while_a_job_runs(self):
        added = self.add("root@beta", "gamma", "--", "--label", "rack=b")
        self.assertEqual([(it["name"], it["is_new"]) for it in added], [("beta", True), ("gamma", True)])
        self.assertEqual(self.alive(), ["alpha", "beta", "gamma"])
        daemon = "~/.local/bin/fnode --json status | grep '\"pid\"'"
        before = self.far(daemon)
        flag = shlex.quote(str(self.dir / "end"))
        script = f"echo $FNODE_ATTEMPT; until [ -e {flag} ]; do sleep 0.1; done"
        job = self.fnode("submit", "--no-bundle", "--node", "beta", "--", "sh", "-c", script)["id"]
        self.call("sh", "-c", f"until fnode logs {job} | grep -q .; do sleep 0.1; done")
        log = self.call(PROGRAM, "logs", job).stdout

        self.assertFalse(self.add("beta")[0]["is_new"])
        self.assertNotEqual(self.far(daemon), before)
        self.assertIn("4680", self.add("beta", "--", "--listen", "127.0.0.1:4680", code=1)[0]["error"])
        self.assertIn("rack=b", self.far("~/.local/bin/fnode node show"), "the old node runs, with its options")
        (self.dir / "end").touch()
        self.call(PROGRAM, "job", "wait", job)
        self.assertEqual(self.call(PROGRAM, "logs", job).stdout, log)

    def test_a_node_finds_the_tools_of_a_login_shell_also_after_an_upgrade(self):
        for folder in ("first", "it's later"):
            (self.home / ".profile").write_text(f'PATH="$HOME/{folder}:$PATH"\n')
            self.add("beta")
            printed = self.call(PROGRAM, "run", "--no-bundle", "--node", "beta", "--", "printenv", "PATH").stdout
            self.assertIn(f"{self.home}/{folder}", printed.split(":"))
        self.assertNotIn(f"{self.home}/first", printed)

    def test_a_failure_leaves_nothing(self):
        self.assertIn("refused", self.add("-p", "23", "beta", code=1)[0]["error"])
        self.assertIn("4680", self.add("beta", "--", "--listen", "127.0.0.1:4680", code=1)[0]["error"])
        self.assertIn(
            "--nonsense", self.call(PROGRAM, "node", "add", "-F", "ssh", "beta", "--", "--nonsense", code=2).stderr
        )
        self.assertEqual(list(self.home.rglob("*")), [])
        self.assertEqual(len(self.fnode("node", "list")["nodes"]), 1)
        self.assertNotIn("far home", self.call("ps", "-eww", "-o", "args").stdout)

    def stand_in(self, **stand_ins):
        (self.dir / "bin").mkdir()
        for name, script in stand_ins.items():
            (self.dir / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
            (self.dir / "bin" / name).chmod(0o755)
        (self.home / ".bashrc").write_text(f"PATH={self.dir}/bin:$PATH\n")

    def test_a_service_in_a_home_on_the_network_gets_a_warning(self):
        starts = '[ "$2" != start ] || sh "$HOME/.local/share/fnode/machines/beta/start" --detach'
        self.stand_in(loginctl="echo Linger=yes", systemctl=starts, stat="echo nfs")
        add = [PROGRAM, "node", "add", "-F", "ssh", "beta"]
        self.assertIn(f'RequiresMountsFor="{self.home}"', self.call(*add).stderr)
        (self.dir / "bin/stat").unlink()
        self.assertNotIn("RequiresMountsFor", self.call(*add).stderr)

    def test_a_node_without_namespaces_gets_a_warning(self):
        (self.home / ".bashrc").write_text("export FNODE_ISOLATION=0\n")
        said = self.call(PROGRAM, "node", "add", "-F", "ssh", "beta").stderr
        self.assertRegex(said, "(?s)no namespaces +jobs can read the keys.*beta: .*FNODE_ISOLATION=0")

    def test_a_node_that_fails_after_joining_is_removed(self):
        self.stand_in(loginctl="echo Linger=yes", systemctl='[ "$2" != enable ] || { echo no space; exit 1; }')
        self.assertIn("cannot start fnode-beta.service: no space", self.add("beta", code=1)[0]["error"])
        self.assertEqual([path.name for path in self.home.rglob("*")], [".bashrc"])
        self.assertEqual(len(self.fnode("node", "list")["nodes"]), 1)
        self.assertNotIn("far home", self.call("ps", "-eww", "-o", "args").stdout)

    def test_a_configuration_of_foundations_chooses_the_host(self):
        project = self.dir / "project"
        (project / "config").mkdir(parents=True)
        (project / "main.py").write_text("import os; print('ran on', os.environ['FNODE_NODE'])")
        (self.dir / "foundations").symlink_to(PROGRAM)

        def deploy(kind):
            text = f"job_deployment_env: {kind}\nssh_config: {{host: beta, user: lou}}\n"
            (project / "config/far.config.yaml").write_text(text)
            line = "cd project; ../foundations deploy --env far --entrypoint main.py 2>&1; echo code $?"
            return self.call("sh", "-c", line).stdout

        self.assertRegex(deploy("ssh"), "(?s)fnode node add lou@beta.*code 2")
        self.assertRegex(deploy("gcp"), "(?s)fnode pool add gcp.*code 2")
        self.add("beta")
        self.assertIn("ran on beta", deploy("ssh"))
