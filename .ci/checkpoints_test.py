"""Tests which steps a resumed run repeats."""

import tempfile
import unittest
from pathlib import Path

from checkpoints import Checkpoints


class CheckpointsTest(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def test_a_step_that_passed_is_not_repeated(self) -> None:
        Checkpoints(self.directory, "a").record("node/cli::all", True, "")
        resumed = Checkpoints(self.directory, "b")
        self.assertTrue(resumed.has_passed("node/cli::all"))
        self.assertFalse(resumed.is_due("node/cli::all"))
        self.assertTrue(resumed.is_due("node/cli"))

    def test_a_failure_stands_until_the_next_commit(self) -> None:
        first = Checkpoints(self.directory, "a")
        first.record("drill", False, "lost a message")
        first.record("drill", True, "")
        self.assertFalse(first.is_due("drill"))
        self.assertFalse(first.has_passed("drill"))

        fixed = Checkpoints(self.directory, "b")
        self.assertTrue(fixed.is_due("drill"))
        fixed.record("drill", True, "")
        self.assertTrue(fixed.has_passed("drill"))
        self.assertEqual(first.file("drill", is_good=False).read_text(), "lost a message")
