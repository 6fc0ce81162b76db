"""Decides when `tests.py` starts another job.

Some tests wait for timers and others saturate a CPU, so any fixed number of jobs either leaves the machine idle or
starves the clusters under test.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from pathlib import Path

# Long enough for the job that started last to show its load.
SAMPLE_SECONDS = 1.0
IDLE_CPUS_MIN = 0.2


def busy_cpu_seconds() -> float:
    """The machine's CPU time so far. A container sees that of its host, and so errs towards fewer jobs."""
    user, nice, system, _idle, _iowait, *interrupts_and_steal = map(int, Path("/proc/stat").read_text().split()[1:9])
    return (user + nice + system + sum(interrupts_and_steal)) / os.sysconf("SC_CLK_TCK")


class Admission:
    """Always admits two jobs more than there are CPUs, and one further job per sample in which CPUs were idle."""

    def __init__(
        self, cpus: int, busy: Callable[[], float] = busy_cpu_seconds, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.cpus, self.busy, self.clock = cpus, busy, clock
        self.sampled_at, self.sampled_busy = clock(), busy()

    def admits(self, running: int) -> bool:
        is_guaranteed = running < self.cpus + 2
        elapsed = self.clock() - self.sampled_at
        if not is_guaranteed and elapsed < SAMPLE_SECONDS:
            return False
        used = self.busy() - self.sampled_busy
        self.sampled_at += elapsed
        self.sampled_busy += used
        return is_guaranteed or self.cpus - used / elapsed >= IDLE_CPUS_MIN
