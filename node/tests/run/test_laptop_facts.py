"""A laptop carries the same facts as a machine with a node."""

from node.tests.run import desk_case, test_times


class Times(desk_case.DeskCase):
    is_laptop = True
    by_hand, finish = test_times.Times.by_hand, test_times.Times.finish

    def test_outputs_come_back_with_their_times(self):
        self.write({"code": "", "old/gone": "", "old/kept": ""})
        script = "mkdir -p out/b empty; echo >out/b/small; rm old/gone; touch -d @1000 chosen; " + test_times.LIST
        in_job = self.sh("sleep 0.05; " + script).stdout
        self.assertEqual(self.by_hand(test_times.LIST), in_job)

    def test_a_fetched_file_is_older_than_an_edit_that_its_job_has_not_seen(self):
        self.write({"source": "old"})
        run = self.begin(f"{self.waits}; cp source product")
        self.write({"source": "new"})
        self.finish(run)
        self.assertEqual(self.by_hand("ls -tr").split(), ["product", "source"])

    def test_a_named_file_comes_from_where_the_user_stands_if_the_job_has_written_it(self):
        self.write({"scripts/code": "", "data/rows": "1"})
        self.by_hand("git init -q")
        self.sh("cp ../data/rows model", "--name=below", cwd="scripts")
        (self.project / "scripts/model").unlink()
        self.fnode("job", "get", "below", "model", "--to", ".", cwd="scripts")
        self.assertEqual(self.read("scripts/model"), "1")
        refused = self.fnode("job", "get", "below", "code", "--to", ".", cwd="scripts", code=1)
        self.assertIn("has not written scripts/code", refused.stderr)
