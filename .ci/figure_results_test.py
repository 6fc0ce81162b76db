"""Tests which stored measurements `make figures` reuses."""

import tempfile
import unittest
from pathlib import Path

from figure_results import REPETITIONS, VIOLATION, Results, machine_labels


class ResultsTest(unittest.TestCase):
    def stored(self, repetitions: int) -> Path:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        results = Results.resume(Path(directory.name) / "idle.json", "bench", "slow", "0.4.0")
        for number in range(repetitions):
            results.add({"notes": [str(number)]})
        return results.file

    def test_an_unfinished_measurement_resumes_only_on_its_machine(self) -> None:
        file = self.stored(1)
        self.assertEqual(Results.resume(file, "bench", "slow", "0.4.0").reports, [{"notes": ["0"]}])
        elsewhere = Results.resume(file, "bench", "fast", "0.4.0")
        self.assertEqual((elsewhere.machine, elsewhere.reports), ("fast", []))

    def test_a_finished_measurement_keeps_its_machine(self) -> None:
        results = Results.resume(self.stored(REPETITIONS), "bench", "fast", "0.4.0")
        self.assertEqual((results.machine, results.is_complete()), ("slow", True))

    def test_another_command_or_software_is_measured_again(self) -> None:
        file = self.stored(REPETITIONS)
        self.assertEqual(Results.resume(file, "bench --aged 5GB", "slow", "0.4.0").reports, [])
        self.assertEqual(Results.resume(file, "bench", "slow", "0.5.0").reports, [])

    def test_a_failure_is_kept_on_every_machine(self) -> None:
        file = self.stored(1)
        Results.resume(file, "bench", "slow", "0.4.0").add_failure(75)
        for machine in ("slow", "fast"):
            self.assertEqual(Results.resume(file, "bench", machine, "0.4.0").failures, [75])

    def test_a_violation_is_kept_for_another_command(self) -> None:
        file = self.stored(1)
        Results.resume(file, "bench", "slow", "0.4.0").add_failure(VIOLATION)
        self.assertEqual(Results.resume(file, "bench --rate 1", "slow", "0.4.0").failures, [VIOLATION])

    def test_machines_have_labels_only_if_there_are_several(self) -> None:
        slow, fast = (Results(Path(), "bench", machine, "0.4.0") for machine in ("slow", "fast"))
        self.assertEqual(machine_labels([slow, slow]), {"slow": ""})
        self.assertEqual(machine_labels([slow, fast, slow]), {"slow": "A", "fast": "B"})
