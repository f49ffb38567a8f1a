"""A job of 0.6.0 has no list of its private files, so the `.gitignore` among its files decides."""

import unittest
from pathlib import Path

from node.tests.releases.nodes import Nodes, current_program, unpack

RELEASE = Path(__file__).parent / "1348ae1"


class IgnoredFiles(unittest.TestCase):
    def test_only_its_user_gets_the_ignored_file_of_a_stored_job(self):
        nodes = Nodes(current_program())
        self.addCleanup(nodes.close)
        unpack(RELEASE / "home.tar.xz", nodes.home("a"))
        nodes.start("a")
        nodes.run("a", "user", "recover")
        jobs = nodes.ask("a", "/api/fnode/v1/jobs?limit=1000")["jobs"]
        (job,) = [job for job in jobs if job["name"] == "dotenv"]
        route, own, other = f"/api/fnode/v1/jobs/{job['id']}/bundle", f"#user={job['user']}", "#user=reader"
        files = {file["path"]: file["content"] for file in nodes.ask("a", route + own)["files"]}
        self.assertEqual([file["path"] for file in nodes.ask("a", route + other)["files"]], sorted({*files} - {".env"}))
        for path in f"{route}/.env", f"/api/fnode/v1/blobs/{files['.env']}":
            self.assertEqual(nodes.request("a", path + own), (200, b"PASSWORD=ignored-by-git\n"))
            self.assertNotEqual(nodes.request("a", path + other)[0], 200)
