"""Runs one job of `tests.py`: tests from one binary in one process, monitored until it exits or hangs."""

from __future__ import annotations

import itertools
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

# Environment variable inherited by every process that a job starts, so that orphans can be found.
MARK = "TESTS_JOB"
NUMBERS = itertools.count(1)
# Output of Rust's test harness. It reports a slow test only once, after 60 seconds.
ENDED = re.compile(r"test (\S+)(?: - should panic)? \.\.\. (ok|ignored|FAILED)(?:, (.*))?$")
# A test's output can interleave with another test's result line. The summary line is always intact.
ALL_PASSED = re.compile(r"test result: ok\. (\d+) passed; 0 failed; 0 ignored;")
SLOW = re.compile(r"test (\S+) has been running for over 60 seconds$")
SLOW_SECONDS = 60
# Time for child processes to exit after their test has finished.
GRACE_SECONDS = 2
# Printed by a test that cannot run on this machine.
NOT_TESTED = re.compile(r"not (?:tested|seen): ")
# Printed by a test that reproduces an open fault of the product.
KNOWN_FAILURE = "known failure: "
# With one thread the harness does not report slow tests.
THREADS = "2"


@dataclass(frozen=True)
class Program:
    """A test binary that cargo has built."""

    name: str
    path: Path
    package: Path

    def tests(self) -> list[str]:
        """Returns the names of all tests, including ignored ones."""
        command = [str(self.path), "--list", "--format", "terse"]
        listed = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, cwd=self.package)
        return [line.removesuffix(": test") for line in listed.stdout.splitlines() if line.endswith(": test")]


@dataclass(frozen=True)
class Job:
    """Tests that run in one process."""

    name: str
    program: Program
    tests: tuple[str, ...]


class Running:
    """The process and results of a running job."""

    def __init__(self, job: Job, environment: dict[str, str], timeout: float, with_ignored: bool) -> None:
        self.job, self.timeout = job, timeout
        self.outcomes: dict[str, str] = {}
        self.remarks: list[str] = []
        self.hung: list[str] = []
        self.slow: dict[str, float] = {}
        self.lines: list[str] = []
        self.rest_of_line = ""
        self.mark = f"{os.getpid()}-{next(NUMBERS)}"
        self.directory = tempfile.mkdtemp(prefix="hf-")
        # Some tests run commands as another user.
        os.chmod(self.directory, 0o755)
        output = Path(self.directory) / "output"
        self.began = self.last_output = time.monotonic()
        command = [str(job.program.path), "--exact", *job.tests, "--show-output", f"--test-threads={THREADS}"]
        with output.open("wb") as written:
            self.process = subprocess.Popen(
                command + ["--include-ignored"] * with_ignored,
                stdin=subprocess.DEVNULL,
                stdout=written,
                stderr=subprocess.STDOUT,
                cwd=job.program.package,
                env={**os.environ, **environment, MARK: self.mark, "TMPDIR": self.directory},
                start_new_session=True,
            )
        self.output = output.open(errors="replace")

    def has_ended(self) -> bool:
        """Reads new output and returns whether the job has finished. Stops the job if a test hangs."""
        has_ended = self.process.poll() is not None
        self.read()
        now = time.monotonic()
        self.hung = [test for test, since in self.slow.items() if now - since > self.timeout - SLOW_SECONDS]
        if now - self.last_output > 2 * self.timeout and not self.hung:
            self.hung = self.missing()  # no output at all
        if has_ended or self.hung:
            self.end()
            return True
        return False

    def read(self) -> None:
        lines = (self.rest_of_line + self.output.read()).split("\n")
        self.rest_of_line = lines.pop()
        for line in lines:
            self.last_output = time.monotonic()
            if ended := ENDED.search(line):
                test, outcome, why = ended.groups()
                self.outcomes[test] = outcome
                self.slow.pop(test, None)
                if outcome == "ignored":
                    self.remarks.append(f"ignored: {self.job.program.name} {test}: {why}")
            elif (passed := ALL_PASSED.match(line)) and int(passed[1]) == len(self.job.tests):
                self.outcomes.update(dict.fromkeys(self.missing(), "ok"))
            elif slow := SLOW.search(line):
                self.slow[slow[1]] = time.monotonic()
            elif NOT_TESTED.match(line) or line.startswith(KNOWN_FAILURE):
                self.remarks.append(f"{self.job.name}: {line}")
            self.lines.append(line)

    def end(self) -> None:
        """Kills leftover processes, unmounts leftover mounts, and deletes the files unless HOLDFAST_KEEP is set."""
        self.seconds = time.monotonic() - self.began
        left, deadline = 0, time.monotonic() + GRACE_SECONDS
        while self.process.poll() is not None and list(marked(self.mark)) and time.monotonic() < deadline:
            time.sleep(0.02)
        while pids := list(marked(self.mark)):
            left = max(left, len(pids))
            for pid in pids:
                kill(pid)
            time.sleep(0.02)
        self.process.wait()
        if left and not self.hung:
            self.remarks.append(f"{self.job.name}: left {left} processes running, which were killed")
        unmount_below(self.directory)
        self.output.close()
        if "HOLDFAST_KEEP" not in os.environ:
            shutil.rmtree(self.directory, ignore_errors=True)

    def missing(self) -> list[str]:
        return [test for test in self.job.tests if test not in self.outcomes]

    def failure_output(self) -> list[str]:
        """The output without that of the tests that passed, which can be thousands of lines."""
        lines = self.lines
        if "successes:" in lines and "failures:" in lines:
            lines = lines[: lines.index("successes:")] + lines[lines.index("failures:") :]
        return [line for line in lines if not line.endswith(" ... ok")]

    def problems(self) -> list[str]:
        """Returns one line per failure."""
        program = self.job.program.name
        failed = [f"{program} {test}" for test, outcome in self.outcomes.items() if outcome == "FAILED"]
        if self.hung:
            return failed + [f"{program} {test}: timed out, killed after {self.seconds:.0f} s" for test in self.hung]
        if missing := self.missing():
            failed.append(f"{program}: exited with code {self.process.returncode} before {' '.join(missing)}")
        elif self.process.returncode != 0 and not failed:
            failed.append(f"{program}: exited with code {self.process.returncode}")
        return failed

    def rest(self) -> Job | None:
        """Returns a job with the tests that did not finish because another test hung."""
        tests = tuple(test for test in self.missing() if test not in self.hung) if self.hung else ()
        return Job(self.job.name, self.job.program, tests) if tests else None


def marked(mark: str) -> Iterator[int]:
    """Yields the PIDs of processes that have the mark in their environment."""
    wanted = f"{MARK}={mark}".encode()
    for entry in Path("/proc").glob("[0-9]*"):
        try:
            if wanted in (entry / "environ").read_bytes().split(b"\0"):
                yield int(entry.name)
        except OSError:
            continue  # the process has exited


def kill(pid: int) -> None:
    try:
        os.kill(pid, signal.SIGKILL)
    except ProcessLookupError:
        return


def unmount_below(directory: str) -> None:
    places = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
    for place in sorted((place for place in places if place.startswith(f"{directory}/")), reverse=True):
        subprocess.run(["umount", "--lazy", place], check=False)
