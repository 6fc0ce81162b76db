"""Waits for a condition. Uses only the standard library, so that every SDK's environment has it."""

import time
from collections.abc import Callable
from typing import Any


def poll(what: str, probe: Callable[[], Any], timeout: float) -> Any:
    """Returns the first true result of `probe`. An expensive probe, such as a command or a query, runs less often."""
    started = probed = time.monotonic()
    while not (found := probe()):
        now = time.monotonic()
        assert now - started < timeout, f"{what}: not within {timeout} s"
        time.sleep(0.03 + min((now - probed) * 10, (now - started) / 4, 0.5))
        probed = time.monotonic()
    return found


def eventually(what: str, condition: Callable[[], object]) -> None:
    poll(what, condition, 120)
