"""What a batch script asks of its cluster is there, or the lab has said what it means, or the script does not go on."""

from node.tests.training.nodes import BatchCase


class Needs(BatchCase):
    def test_a_missing_module_or_environment_ends_the_job_unless_it_is_provided(self):
        self.start("a")
        lines = {
            "module purge; module load gcc cuda/12.1": "module cuda/12.1",
            "ml cuda/12.1 2> /dev/null": "module cuda/12.1",
            "conda activate torch || true": "environment torch",
            "source venv/bin/activate": "environment venv",
            "srun conda run -n torch true": "environment torch",
        }
        self.write("fnode.toml", 'provided = ["gcc"]\n')
        for line, missing in lines.items():
            job = self.sbatch("-n1", f"{line}\necho went on")
            self.assertEqual(self.ended(job)["state"], "failed", line)
            log = self.ok("logs", job)
            self.assertIn(f"node a has no {missing};", log)
            self.assertNotIn("went on", log)
        self.write("fnode.toml", 'provided = ["gcc", "cuda/*", "torch", "venv"]\n')
        job = self.sbatch("-n1", "\n".join([*lines, "echo went on"]))
        self.completed(job)
        self.assertEqual(self.ok("logs", job), "went on\n")

    def test_an_unknown_place_is_refused_until_a_node_has_its_label(self):
        self.start("a")
        for header, cause in ("-p gpu", "constraint gpu"), ("-C a100", "constraint a100"), ("-w far", "far"):
            self.write("job.sh", f"#!/bin/bash\n#SBATCH {header}\ntrue\n")
            done = self.lab.call("a", "submit", "--sbatch", "job.sh", cwd=self.project)
            self.assertNotEqual(done.returncode, 0)
            self.assertIn(cause, done.stderr)
        self.assertEqual(self.lab.json("a", "jobs")["jobs"], [])
        self.ok("node", "label", "a", "gpu=yes")
        self.assertEqual(self.completed(self.sbatch("-p gpu,other", "echo ran")), ["ran"])
