"""Tests `building.py` with a fake cargo that reproduces real build failures."""

from __future__ import annotations

import json
import os
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from building import ROOT, BuildFailed, available_cpus, build_workspace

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
        """Builds with a cargo that reports errors at `spans` until it is cleaned. Returns the clean command."""
        diagnostic = {"level": "error", "spans": spans, "rendered": ""}
        message = json.dumps({"reason": "compiler-message", "message": diagnostic})
        with tempfile.TemporaryDirectory() as name:
            directory = Path(name)
            cargo = directory / "cargo"
            cargo.write_text(CARGO.format(directory=directory, message=message))
            cargo.chmod(0o755)
            try:
                with mock.patch.dict(os.environ, CARGO=str(cargo)):
                    build_workspace(ROOT, is_shipped=True, more=[])
            finally:
                self.called = (directory / "called").read_text().split()
            return (directory / "cleaned").read_text().strip()

    def test_link_failure_triggers_clean_rebuild(self) -> None:
        self.assertEqual(self.build([]), "clean --profile=release --locked --package=node")
        self.assertEqual(self.called, ["test", "metadata", "clean", "test"])

    def test_source_error_fails_without_retry(self) -> None:
        with self.assertRaises(BuildFailed):
            self.build(["node/src/main.rs"])
        self.assertEqual(self.called, ["test"])

    def test_a_cpu_quota_limits_the_jobs(self) -> None:
        with tempfile.TemporaryDirectory() as name, mock.patch("os.sched_getaffinity", return_value=range(64)):
            file = Path(name) / "cpu.max"
            self.assertEqual(available_cpus(file), 64)
            for quota, cpus in (("max", 64), ("200000", 2), ("50000", 1), ("9900000", 64)):
                file.write_text(f"{quota} 100000\n")
                self.assertEqual(available_cpus(file), cpus)


if __name__ == "__main__":
    unittest.main()
