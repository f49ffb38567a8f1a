"""The SkyPilot preset with a stand-in for `sky`, which runs the task on this machine."""

import sys

from pool_case import PoolCase

SKY = """import json, os, pathlib, signal, subprocess, sys
home, (verb, *words) = pathlib.Path.home(), sys.argv[1:]
if verb == "status":
    print("Clusters\\nNAME  INFRA  STATUS", *(f"{path.stem}  AWS  UP" for path in home.glob("*.pid")), sep="\\n")
elif verb == "down":
    os.kill(int((home / f"{words[-1]}.pid").read_text()), signal.SIGTERM)
    (home / f"{words[-1]}.pid").unlink()
elif "nowhere" in words:
    sys.exit("Cloud 'nowhere' is not a valid cloud")
elif "--dryrun" not in words:
    assert "--down" in words
    task = json.loads(pathlib.Path(words[-1]).read_text())
    for target, source in task["file_mounts"].items():
        subprocess.run(["install", "-D", source, os.path.expanduser(target)], check=True)
    node = subprocess.Popen(["bash", "-c", task["run"]], env=dict(os.environ, FNODE_LISTEN="127.0.0.1:0"))
    (home / f"{words[words.index('--cluster') + 1]}.pid").write_text(str(node.pid))
"""


class SkyPilot(PoolCase):
    def test_the_task_starts_a_node(self):
        (sky := self.base / "home" / "sky").write_text(f"#!{sys.executable}\n{SKY}")
        sky.chmod(0o755)
        self.lab.environment["PATH"] = f"{sky.parent}:/usr/bin:/bin"
        self.lab.start("owner")
        self.assertIn("not a valid cloud", self.refusal(self.add, "--skypilot", "--", "--infra", "nowhere"))
        self.add("--skypilot", "--", "--infra", "aws")
        self.completes(self.submit("--", "true")["id"])
        self.remove()
        self.assertEqual(list(sky.parent.glob("*.pid")), [])
