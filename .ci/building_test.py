"""What `building.py` promises, tried with a cargo that fails as the real one does."""

from __future__ import annotations

import json
import os
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from building import BuildFailed, build_surely

CARGO = """#!/bin/sh
cd {directory}
echo "$1" >> called
case $1 in
  metadata) echo '{{"packages": [{{"name": "node"}}]}}' ;;
  clean) echo "$@" > cleaned ;;
  *) test -e cleaned || {{ echo '{message}'; exit 101; }} ;;
esac
"""


class Building(unittest.TestCase):
    called: list[str]

    def build(self, spans: list[str]) -> str:
        """With errors that point there until somebody cleans; returns how that was done."""
        said = {"level": "error", "spans": spans, "rendered": ""}
        message = json.dumps({"reason": "compiler-message", "message": said})
        with tempfile.TemporaryDirectory() as name:
            directory = Path(name)
            cargo = directory / "cargo"
            cargo.write_text(CARGO.format(directory=directory, message=message))
            cargo.chmod(0o755)
            try:
                with mock.patch.dict(os.environ, CARGO=str(cargo)):
                    build_surely(is_shipped=True, more=[])
            finally:
                self.called = (directory / "called").read_text().split()
            return (directory / "cleaned").read_text().strip()

    def test_objects_that_no_longer_link_are_built_from_nothing(self) -> None:
        self.assertEqual(self.build([]), "clean --profile=release --locked --package=node")
        self.assertEqual(self.called, ["test", "metadata", "clean", "test"])

    def test_an_error_of_the_sources_is_told_at_once(self) -> None:
        with self.assertRaises(BuildFailed):
            self.build(["node/src/main.rs"])
        self.assertEqual(self.called, ["test"])


if __name__ == "__main__":
    unittest.main()
