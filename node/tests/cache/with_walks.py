"""Tries each entry of `proto/src/reuse/walks.rs` with the real library. It needs `scripts/test-tools walks`."""

import os
import sys
import unittest
from pathlib import Path

from node.tests.cache.traced_case import TracedCase

# Code that reaches a place, and a variable that the place uses.
PLACES = [
    ("import fsspec; print(fsspec.config.conf)", "FSSPEC_S3_ANON"),
    ("from lightning.fabric.plugins.environments import LSFEnvironment as it; print(it.detect())", "LSB_JOBID"),
    (
        "from lightning_fabric.plugins.environments import LSFEnvironment as it; print(it.detect())",
        "JSM_NAMESPACE_SIZE",
    ),
    ("import urllib.request as it; print(it.getproxies_environment().get('ftp'))", "ftp_proxy"),
    ("import tqdm; print(tqdm.tqdm(disable=True, file=open('/dev/null', 'w')).total)", "TQDM_TOTAL"),
    ("import wandb; run = wandb.init(); run.log({'a': 1}); print(run.notes); run.finish()", "WANDB_NOTES"),
    ("import accelerate.utils as it\nwith it.clear_environment(): print(1)", None),
    ("import os, unittest.mock as it\nwith it.patch.dict(os.environ, A='1'): print(1)", None),
    ("import numba; print(numba.njit(lambda: 1)())", "NUMBA_OPT"),
    ("import polars; print(polars.Series([1]).sum())", "POLARS_VERBOSE"),
    ("import pyarrow; print(pyarrow.array([1]).sum())", "MIMALLOC_PURGE_DELAY"),
    ("import torch, triton; torch.manual_seed(0); print(torch.nn.LSTM(2, 2)(torch.ones(1, 2))[0].exp())", "MKL_CBWR"),
]


class Walks(TracedCase):
    def shell(self, **more):
        return {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "WANDB_MODE": "offline", **more}

    def test_a_known_place_uses_only_its_own_variables(self):
        others = {name: "7" for name in ("EDITOR", "MODEL_PATH", "SEED", "RATE", "TOTAL", "NOTES", "VERBOSE")}
        for code, variable in PLACES:
            with self.subTest(code):
                root, command = self.project({"main.py": code}), ["python3", "main.py"]
                self.run_in(self.project(like=root), *command, **self.shell())
                reused = self.hits(self.project(like=root), *command, **self.shell(**others))
                self.assertEqual(reused.stdout, self.lab.execute(command, self.shell(**others), cwd=root).stdout)
                if variable:
                    self.assertEqual(self.forecast(root, *command, **self.shell(**{variable: "1"})), "run")


class Messages(unittest.TestCase):
    def test_only_what_writes_to_wandb_is_no_doubt(self):
        from wandb.proto.wandb_server_pb2 import ServerRequest

        sys.path.insert(0, str(Path(__file__).parents[2] / "sdk"))
        from _fnode_network import _reads_from_wandb

        for message, reads in [
            ({"record_publish": {"history": {}}}, False),
            ({"inform_init": {"settings": {"project": {"value": "a"}}}}, False),
            ({"inform_init": {"settings": {"resume": {"value": "must"}}}}, True),
            ({"record_publish": {"use_artifact": {}}}, True),
            ({"record_communicate": {"request": {"download_artifact": {}}}}, True),
            ({"api_request": {"graphql_request": {}}}, True),
        ]:
            self.assertEqual(_reads_from_wandb(ServerRequest(**message)), reads, message)
