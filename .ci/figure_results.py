"""Stores the repetitions of each measurement, so that an interrupted `make figures` can resume."""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from string import ascii_uppercase

from figure_tables import Report

REPETITIONS = 3
# The exit code of a benchmark that found lost messages, or of a script whose assertion failed.
VIOLATION = 1


@dataclass
class Results:
    """The reports of one command, all from the same machine and software."""

    file: Path
    command: str
    machine: str
    software: str
    reports: list[Report] = field(default_factory=list)
    # The exit codes of failed runs. They are kept, so that a later run cannot hide them.
    failures: list[int] = field(default_factory=list)

    @staticmethod
    def resume(file: Path, command: str, machine: str, software: str) -> Results:
        """Returns the stored results if they are complete or can be completed on `machine`, and empty ones otherwise."""
        if file.exists():
            stored = Results(file, **json.loads(file.read_text()))
            if (stored.command, stored.software) == (command, software):
                is_usable = stored.machine == machine or stored.is_complete()
                return stored if is_usable else Results(file, command, machine, software, failures=stored.failures)
            violations = [code for code in stored.failures if code == VIOLATION]
            return Results(file, command, machine, software, failures=violations)
        return Results(file, command, machine, software)

    def is_complete(self) -> bool:
        return len(self.reports) >= REPETITIONS

    def add(self, report: Report) -> None:
        self.reports.append(report)
        self.save()

    def add_failure(self, code: int) -> None:
        self.failures.append(code)
        self.save()

    def save(self) -> None:
        unfinished = self.file.with_suffix(".new")
        unfinished.write_text(json.dumps({key: it for key, it in vars(self).items() if key != "file"}, indent=1))
        unfinished.replace(self.file)


def machine_labels(results: Iterable[Results]) -> dict[str, str]:
    """Returns a letter for each machine, or an empty label if there is only one."""
    machines = list(dict.fromkeys(it.machine for it in results))
    return dict(zip(machines, ascii_uppercase if len(machines) > 1 else [""], strict=False))
