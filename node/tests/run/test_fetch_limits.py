"""A fetch on a disk that is too small, and of a file with holes."""

import subprocess

from node.tests.run import desk_case


class Fetches(desk_case.DeskCase):
    def test_a_folder_that_does_not_fit_keeps_the_files_of_the_earlier_run(self):
        script = 'mkdir -p model logs; echo "$0" > logs/run; for n in 1 2 3; do yes "$0" | head -c {}K > model/$n; done'
        self.write({"code": ""})
        self.fnode("run", "--", "sh", "-c", script.format(1), "first")
        larger = script.format(1) + "; yes second | head -c 4M > model/2"
        # The limit makes larger writes fail, as a full disk does.
        limited = ["sh", "-c", 'trap "" XFSZ; ulimit -f 2048; exec "$@"', "sh", *self.program]
        done = self.lab.execute([*limited, "run", "--", "sh", "-c", larger, "second"], cwd=self.project)
        self.assertIn("no file of the same folder has changed", done.stderr)
        self.assertEqual([self.read(f"model/{n}").split()[0] for n in (1, 2, 3)], ["first"] * 3)
        self.assertEqual((done.returncode, self.read("logs/run")), (1, "second\n"))

    def test_holes_stay_holes(self):
        script = "echo row > table; truncate -s 64M table; echo end >> table"
        self.write({"code": ""})
        self.sh(script)
        subprocess.run(["sh", "-c", script.replace("table", "by-hand")], cwd=self.project, check=True)
        table, by_hand = self.project / "table", self.project / "by-hand"
        self.assertTrue(table.read_bytes() == by_hand.read_bytes())
        self.assertLessEqual(table.stat().st_blocks, by_hand.stat().st_blocks + 2048)
