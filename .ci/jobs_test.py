"""Tests `jobs.py` with scripts that imitate the output of Rust's test harness."""

from __future__ import annotations

import os
import tempfile
import time
import unittest
from pathlib import Path

from jobs import Job, Program, Running, marked

SLOW = "test {} has been running for over 60 seconds"


class Jobs(unittest.TestCase):
    def run_script(self, script: str, *tests: str) -> Running:
        """Runs the script as a test binary until it finishes. The test timeout is 60.2 seconds."""
        with tempfile.TemporaryDirectory() as directory:
            path = Path(directory) / "program"
            path.write_text(f"#!/bin/sh\n{script}\n")
            path.chmod(0o755)
            job = Job("package::module", Program("package", path, path.parent), tests)
            running = Running(job, {}, timeout=60.2, with_ignored=False)
            self.addCleanup(running.output.close)
            end = time.monotonic() + 30
            while not running.has_ended():
                self.assertLess(time.monotonic(), end, "the job did not finish")
                time.sleep(0.01)
        self.assertEqual(list(marked(running.mark)), [], "processes were leaked")
        self.assertFalse(os.path.exists(running.directory), "files were not deleted")
        return running

    def test_passing_job_has_no_problems(self) -> None:
        ran = self.run_script("echo 'test a ... ok'; echo 'test b - should panic ... ok'", "a", "b")
        self.assertEqual((ran.problems(), ran.rest(), ran.remarks), ([], None, []))

    def test_hung_test_is_killed_and_remaining_tests_are_requeued(self) -> None:
        ran = self.run_script(f"echo 'test a ... ok'; echo '{SLOW.format('b')}'; setsid sleep 99 & sleep 99", *"abc")
        self.assertRegex("".join(ran.problems()), "^package b: timed out, killed after")
        rest = ran.rest()
        assert rest
        self.assertEqual(rest.tests, ("c",))

    def test_failure_is_reported(self) -> None:
        ran = self.run_script("echo 'test a ... FAILED'; echo 'test b ... ok'; exit 101", "a", "b")
        self.assertEqual(ran.problems(), ["package a"])

    def test_failure_output_omits_passed_tests(self) -> None:
        ran = self.run_script("printf '%s\\n' 'test b ... ok' early successes: noise failures: cause", "a", "b")
        self.assertEqual(ran.failure_output(), ["early", "failures:", "cause"])

    def test_missing_results_are_reported(self) -> None:
        ran = self.run_script("echo 'test a ... ok'; exit 7", "a", "b")
        self.assertEqual(ran.problems(), ["package: exited with code 7 before b"])
        self.assertEqual(self.run_script("exit 0", "a").problems(), ["package: exited with code 0 before a"])

    def test_interleaved_result_is_recovered_from_summary(self) -> None:
        torn = "echo 'test a ... ok'; echo 'test b ... printed'; echo 'ok'"
        result = "test result: ok. {} passed; 0 failed; 0 ignored; 0 measured"
        self.assertEqual(self.run_script(f"{torn}; echo '{result.format(2)}'", "a", "b").problems(), [])
        ran = self.run_script(f"{torn}; echo '{result.format(1)}'", "a", "b")
        self.assertEqual(ran.problems(), ["package: exited with code 0 before b"])

    def test_skipped_tests_are_reported(self) -> None:
        ran = self.run_script("echo 'test a ... ignored, too long'; echo 'not tested: no netem'", "a")
        self.assertEqual(ran.remarks, ["ignored: package a: too long", "package::module: not tested: no netem"])

    def test_known_failures_are_reported(self) -> None:
        ran = self.run_script("echo 'test a ... ok'; echo 'known failure: slow drain'", "a")
        self.assertEqual(ran.remarks, ["package::module: known failure: slow drain"])


if __name__ == "__main__":
    unittest.main()
