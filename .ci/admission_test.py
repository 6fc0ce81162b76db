"""Tests `admission.py` with a scripted clock and load."""

import unittest

from admission import Admission


class Admitting(unittest.TestCase):
    def test_further_jobs_start_one_at_a_time_while_cpus_are_idle(self) -> None:
        machine = {"now": 0.0, "busy": 0.0}
        admission = Admission(2, busy=lambda: machine["busy"], clock=lambda: machine["now"])
        for now, busy, running, expected in (
            (0.0, 0.0, 3, True),
            (0.5, 0.0, 4, False),  # the sample is too short
            (1.0, 1.0, 4, True),
            (1.1, 1.0, 5, False),  # the last job has just started
            (2.0, 3.0, 5, False),  # both CPUs were busy
            (3.0, 5.0, 3, True),
        ):
            machine.update(now=now, busy=busy)
            self.assertEqual(admission.admits(running), expected, now)
