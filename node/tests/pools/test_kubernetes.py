"""The Jobs of a pool in a real API server, which starts no pods. `scripts/test-tools kubernetes` installs it."""

import json
import subprocess
import unittest
from concurrent.futures import ThreadPoolExecutor

import pytest

from node.tests.pools.pool_case import PoolCase

from testing import lab_kubernetes
from testing.lab import until

pytestmark = pytest.mark.thorough

ENGINE = ["--kubernetes", "--image", "fnode:test"]
POD = """metadata: {labels: {team: vision}}
spec:
  tolerations: [{key: gpu, operator: Exists}]
  containers:
    - env: [{name: SITE, value: north}]
      volumeMounts: [{name: data, mountPath: /data}]
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: images}}
    - {name: scratch, persistentVolumeClaim: {claimName: fast}}
"""


@unittest.skipUnless(lab_kubernetes.is_available(), "needs an API server")
class Kubernetes(PoolCase):
    def test_jobs_are_created_listed_and_deleted(self):
        cluster = self.enter(lab_kubernetes.start(self.base / "kubernetes"))
        self.lab.environment.update(cluster.variables)
        self.lab.start("owner")
        self.assertIn('"ml" not found', self.refusal(self.add, *ENGINE, "--", "--namespace=ml"))
        cluster("kubectl", "create", "namespace", "ml")
        self.add(*ENGINE, "--gpus", "1", "--", "--namespace=ml")
        cluster("kubectl", "create", "--dry-run=server", "-f-", input=self.fnode("pool", "script", "p")["script"])
        self.submit("--gpus", "1", "--array", "1-3", "--", "true")
        ids, jobs = self.allocations("queued", "queued"), cluster.get("jobs", "-nml")["items"]
        self.assertEqual([job["metadata"]["name"] for job in jobs], ids)
        pod = jobs[0]["spec"]["template"]["spec"]
        self.assertEqual(
            pod["containers"][0]["resources"]["limits"], {"cpu": "1", "memory": str(1536 << 20), "nvidia.com/gpu": "1"}
        )
        self.assertEqual(pod["containers"][0]["resources"]["requests"], {"ephemeral-storage": "10Gi"})
        self.assertEqual((pod["activeDeadlineSeconds"], pod["terminationGracePeriodSeconds"]), (600 + 1800, 3600))
        self.assertNotIn(next(self.base.glob("data/pools/*/ticket")).read_text(), json.dumps(jobs))
        self.assertEqual(len(cluster.get("secrets", "-nml")["items"]), 1)
        self.fnode("pool", "remove", "p")
        until(
            lambda: all("deletionTimestamp" in it["metadata"] for it in cluster.get("jobs", "-nml")["items"]),
            "the deletion",
        )
        self.allocations("stopping", "stopping")
        # The garbage collector of a cluster does this when the pods are gone.
        cluster("kubectl", "patch", "-nml", "jobs", *ids, "--type=merge", "-p", '{"metadata": {"finalizers": null}}')
        until(lambda: not cluster.get("secrets", "-nml")["items"], "the removal")

    def test_without_a_context_nothing_is_dialled(self):
        calls, stand_in = self.base / "calls", self.base / "bin" / "kubectl"
        stand_in.parent.mkdir()
        only_config = f'[ "$1" = config ] && exec {lab_kubernetes.TOOLS}/kubectl "$@"'
        stand_in.write_text(f'#!/bin/sh\necho "$1" >> {calls}\n{only_config}\n')
        stand_in.chmod(0o755)
        (self.base / "empty").touch()
        self.lab.environment.update(KUBECONFIG=str(self.base / "empty"), PATH=f"{stand_in.parent}:/usr/bin:/bin")
        self.lab.start("owner")
        self.assertIn("kubectl has no context", self.refusal(self.add, *ENGINE))
        self.assertEqual(set(calls.read_text().split()), {"config"})


@unittest.skipUnless(lab_kubernetes.is_available(), "needs an API server")
class RestrictedSite(PoolCase):
    """The real controllers create the pods. The test reports their states, as a kubelet would."""

    def setUp(self):
        super().setUp()
        self.cluster = self.enter(lab_kubernetes.start(self.base / "kubernetes", controllers=True))
        self.cluster("kubectl", "label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
        self.lab.environment.update(self.cluster.variables)
        # While the file `hold` exists, the pool gets no answer. So it cannot give up on a slow test.
        waits = f'while [ "$1" = get -a -e {self.base}/hold ]; do sleep 0.1; done'
        self.program("kubectl", f'{waits}; exec {lab_kubernetes.TOOLS}/kubectl "$@"')
        self.lab.environment["PATH"] = f"{self.base}:/usr/bin:/bin"
        self.lab.start("owner")

    def with_pod(self, text):
        (path := self.base / "pod.yaml").write_text(text)
        return self.add(*ENGINE, "--pod", path)

    def pod(self, serial):
        def find():
            waiting = self.cluster.get("pods", "--field-selector=status.phase=Pending")["items"]
            return [it for it in waiting if it["metadata"]["labels"]["job-name"].endswith(f"-{serial}")]

        return until(find, "a pod", every=1)[0]

    def report(self, serial, phase, **state):
        status = json.dumps({"status": {"phase": phase, "containerStatuses": [{"name": "fnode", "state": state}]}})
        self.cluster(
            "kubectl", "patch", "pod", self.pod(serial)["metadata"]["name"], "--subresource=status", "-p", status
        )

    def with_trial(self, phase, **ending):
        (hold := self.base / "hold").touch()
        with ThreadPoolExecutor() as background:
            added = background.submit(self.with_pod, POD)
            try:
                self.report(0, phase, terminated=ending)
                condition = "Failed" if phase == "Failed" else "Complete"
                self.cluster("kubectl", "wait", "jobs", "--all", f"--for=condition={condition}", "--timeout=5m")
            finally:
                hold.unlink()
        return added.result()

    def test_a_pod_is_checked_tried_and_adapted_and_its_job_saves_at_an_eviction(self):
        for text, reason in [
            ("securityContext: null", "violates PodSecurity"),
            ("spec: {tolerashuns: []}", "unknown field"),
            ("containers: [{command: [sleep]}]", "which the pool sets"),
            ("containers: []", "one container"),
            ("- 1", "no mapping"),
        ]:
            self.assertIn(reason, self.refusal(self.with_pod, text))
        refusal = self.refusal(lambda: self.with_trial("Failed", exitCode=128, message="exec format error"))
        self.assertRegex(refusal, "does not run there.*exec format error")
        self.assertNotIn("warning", self.with_trial("Succeeded", exitCode=0))
        job = self.submit("--", "sh", "-c", "trap 'echo saved; exit' TERM; echo $SITE; sleep 1000 & wait")["id"]
        pod = self.pod(1)
        self.assertEqual((pod["metadata"]["labels"]["team"], pod["spec"]["tolerations"][0]["key"]), ("vision", "gpu"))
        self.assertEqual([it["name"] for it in pod["spec"]["volumes"]], ["ticket", "shm", "data", "scratch"])
        command = [
            *pod["spec"]["containers"][0]["command"][:-2],
            self.lab.program,
            next(self.base.glob("data/pools/*/ticket")),
        ]
        command[2] = command[2].replace("$$", "$")
        variables = {**self.lab.environment, "SITE": "north", "FNODE_LISTEN": "127.0.0.1:0"}
        with subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL) as node:
            try:
                until(
                    lambda: self.fnode("job", "show", job)["state"] == "running"
                    and "north" in self.lab.run("owner", "logs", job)
                )
            finally:
                node.terminate()
        self.assertIn("saved", self.lab.run("owner", "logs", job))

    def test_a_quota_a_full_cluster_and_a_wrong_image_have_their_own_reasons(self):
        self.cluster("kubectl", "create", "quota", "none", "--hard=pods=0")
        until(lambda: self.cluster.get("quota", "none")["status"].get("used"))
        self.assertIn("not tried", self.add(*ENGINE)["warning"])
        self.submit("--", "true")
        self.assertIn("queued", self.shows("exceeded quota: none"))
        self.cluster("kubectl", "delete", "quota", "none")
        self.shows("no nodes available")
        self.report(1, "Pending", waiting={"reason": "ImagePullBackOff", "message": "no such image"})
        self.shows("ended before its node joined (ImagePullBackOff no such image")
        self.remove()
