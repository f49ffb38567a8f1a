"""The current program and Python package have every name of the last release, except those in the changelog."""

import json
import unittest

from node.tests.releases import names
from node.tests.releases.nodes import HERE, RELEASES, ROOT, current_program


class ReleasedNames(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.program = current_program()
        cls.current = names.collect(cls.program, ROOT / "node/sdk")
        cls.released = json.loads((HERE / RELEASES[-1] / "names.json").read_text())

    def check(self, find_missing):
        if missing := [name for name in find_missing(self.released) if not names.REMOVED.search(name)]:
            self.fail("\n  ".join(["keep these names, or put their removal into the changelog:", *missing]))

    def missing_commands(self, old):
        unlisted = names.missing_words(old["commands"], self.current["commands"])
        return [command for command in unlisted if not names.is_hidden(self.program, command)]

    def test_commands_and_flags(self):
        self.check(self.missing_commands)

    def test_routes_query_parameters_fields_and_enum_values(self):
        self.check(lambda old: names.missing_in_routes(old, self.current))

    def test_settings_metrics_and_variables_of_jobs(self):
        self.check(lambda old: names.missing_words(old["node"], self.current["node"]))

    def test_python_names_and_parameters(self):
        self.check(lambda old: names.missing_words(old["python"], self.current["python"]))

    def test_a_command_or_flag_that_is_gone_is_found(self):
        old = {"commands": {"fnode jobs": "--limit --gone -Z", "fnode job gone": ""}}
        self.assertEqual(self.missing_commands(old), ["fnode jobs --gone", "fnode jobs -Z", "fnode job gone"])

    def test_a_route_field_or_value_that_is_gone_is_found(self):
        job = {"id": {}, "state": {"=failed": {}, "=gone": {}}, "attempts": {"gone": {}}}
        old = {
            "routes": {"GET /gone": {}, "GET /jobs/{}": {"query": {"gone": {}}, "response": "OldName"}},
            "types": {"OldName": job},
        }
        places = ["query.gone", "response.state.=gone", "response.attempts.gone"]
        expected = ["GET /gone", *(f"GET /jobs/{{}} {place}" for place in places)]
        self.assertEqual(list(names.missing_in_routes(old, self.current)), expected)
