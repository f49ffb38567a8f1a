"""A search ends when further trials would run in vain, and understands W&B's names of objectives."""

import itertools
import json

from node.tests.loggers.logger_case import LoggerCase

GRID = {"command": "sh trial.sh ${x}", "method": "grid", "max_concurrent": 1}


class Searches(LoggerCase):
    def setUp(self):
        super().setUp()
        self.write("trial.sh", r'echo "{\"loss\": $1.5, \"loss.max\": 7}" > results.json')

    def test_each_combination_runs_once(self):
        for method in ("bayes", "random"):
            space = {"x": [1, 2, 3], "y": ["a", 0.5]}
            trials = self.sweep(
                {
                    **GRID,
                    "method": method,
                    "metric": {"name": "loss", "goal": "minimize"},
                    "parameters": space,
                    "max_concurrent": 2,
                }
            )
            self.assertCountEqual([tuple(it["params"].values()) for it in trials], itertools.product(*space.values()))

    def test_a_misspelt_objective_stops_the_sweep(self):
        for count, state in ((2, "completed"), (30, "failed")):
            self.write(
                "sweep.yaml",
                json.dumps(
                    {**GRID, "metric": {"name": "los", "goal": "minimize"}, "parameters": {"x": list(range(count))}}
                ),
            )
            ended = self.fnode("sweep", "start", "sweep.yaml", "--wait", "--json")
            sweep = json.loads(ended.stdout)
            self.assertEqual(
                (ended.returncode, sweep["state"], sweep["trials"]["completed"]), (1, state, min(count, 5))
            )
            self.assertIn('no trial has logged a number for "los"', sweep["warning"])
        self.assertEqual(sweep["reason"], "its first trials have not logged the objective")
        waiter = self.begin(f"import foundations; foundations.Sweep({sweep['id']!r}).wait()")
        self.assertRegex(self.ended(waiter)["error"]["exception"], 'RemoteException: .*objective; no trial .* "los"')

    def test_reused_trials_have_their_objective(self):
        for _ in range(2):
            trials = self.sweep(
                {**GRID, "metric": {"name": "loss", "goal": "minimize"}, "parameters": {"x": list(range(7))}}, "--cache"
            )
            self.assertEqual([trial["value"] for trial in trials], [x + 0.5 for x in range(7)])

    def test_a_suffix_names_a_statistic_unless_it_is_a_part_of_a_name(self):
        (trial,) = self.sweep({**GRID, "metric": {"name": "loss.max", "goal": "minimize"}, "parameters": {"x": [1]}})
        self.assertEqual(trial["value"], 7)
        self.write("trial.sh", "exec python3 train.py $1")
        self.script("""
            import foundations, sys
            for step, value in enumerate([[9, 1, 2], [5, 6, 7]][int(sys.argv[1])], 1):
                foundations.report(step, {"acc": value})
        """)
        rules = {
            "metric": {"name": "acc.max", "goal": "maximize"},
            "early_terminate": {"type": "hyperband", "min_iter": 2},
        }
        trials = self.sweep({**GRID, **rules, "parameters": {"x": [0, 1]}})
        self.assertEqual([(trial["state"], trial["value"]) for trial in trials], [("completed", 9), ("pruned", 6)])
