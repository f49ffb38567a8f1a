"""The Jobs of a pool in a real API server, which starts no pods. `scripts/test-tools kubernetes` installs it."""

import json
import unittest

from pool_case import PoolCase

import lab_kubernetes
from lab import until

ENGINE = ["--kubernetes", "--image", "fnode:test"]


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
        self.assertEqual(pod["containers"][0]["resources"]["limits"], {"cpu": "1", "memory": "1073741824", "nvidia.com/gpu": "1"})
        self.assertNotIn(next(self.base.glob("data/pools/*/ticket")).read_text(), json.dumps(jobs))
        self.assertEqual(len(cluster.get("secrets", "-nml")["items"]), 1)
        self.fnode("pool", "remove", "p")
        until(lambda: all("deletionTimestamp" in it["metadata"] for it in cluster.get("jobs", "-nml")["items"]), "the deletion")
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
