"""Runs commands that start nodes."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from typing import Any

from checkpoints import ROOT


def run_to_end(command: Sequence[str], **options: Any) -> int:
    """Returns the exit code. Unlike `subprocess.run`, lets an interrupted command stop its nodes."""
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, cwd=ROOT, **options) as process:
        try:
            return process.wait()
        except KeyboardInterrupt:
            process.terminate()
            process.wait()
            raise
