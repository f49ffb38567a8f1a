"""The seeded power cuts find the bugs that they are meant to find."""

import pytest

from node.tests.power.seeded_cuts import LAB_WHILE_RESTORING, SeededCuts

pytestmark = pytest.mark.packaging


class DroppedSyncs(SeededCuts):
    def test_with_all_syncs_nothing_is_lost(self):
        self.assertEqual(self.problem(LAB_WHILE_RESTORING), "")

    def test_without_those_of_the_journal_a_job_is_lost(self):
        self.assertIn("an accepted job is lost", self.problem(LAB_WHILE_RESTORING, "--drop-syncs=journal"))

    def test_without_those_of_packs_its_files_are_lost(self):
        self.assertIn("files of an accepted job", self.problem(LAB_WHILE_RESTORING, "--drop-syncs=packs"))
