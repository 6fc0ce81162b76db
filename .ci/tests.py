"""Builds the tests with cargo and runs the test binaries in parallel.

The tests are discovered from cargo's output, so a new package or file needs no change here.
Many tests mostly wait, so further jobs start while CPUs are idle, longest first.
A test that hangs is killed and reported. Skipped tests are listed in the summary.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path

from admission import Admission
from building import MERGED, BuildFailed, available_cpus, build_all
from checkpoints import Checkpoints
from jobs import Job, Program, Running

# Each worker (lane) gets its own slice of this range, which is below the kernel's ephemeral ports.
PORTS = range(20_000, 32_000)
LANES_MAX = 12
# The only check that --complete lets a machine skip, because setup cannot install a kernel module.
NO_NETEM = "this kernel has no netem"

# Jobs that run exclusively, by their printed names. They saturate the machine, which would starve other clusters.
ALONE = (
    # Two clusters, and drills that refuse to start if the baseline is slow.
    "tests::client_console::drills_are_started_followed_and_stopped",
    "tests::operator_limits",
    "tests::fault_grow::scales_from_three_to_five_and_back_under_load",
    "tests::fault_overload::connect_storm_does_not_affect_connected_devices",
    "tests::fault_overload::overload_preserves_goodput_leaders_and_memory_limit",
)
# Each test in these modules runs in its own process, because it has its own cluster or measures its process.
APART = (
    "simulator::measuring",
    "tests::chaos_*",
    "tests::client_console",
    "tests::edges",
    "tests::fault_*",
    "tests::metering",
    "tests::operator_backup",
    "tests::operator_restore",
    "tests::sim_cluster",
    "tests::sim_kinds",
    "tests::stamps",
    "tests::sustained_ingest",
    "tests/simulation::schedules",
)


def is_one_of(patterns: tuple[str, ...], name: str) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)


class Memory:
    """Cache of job durations, and of the binaries that have passed since they were last built."""

    def __init__(self, path: Path) -> None:
        self.path = path
        stored = json.loads(path.read_text()) if path.is_file() else {}
        self.seconds: dict[str, float] = stored.get("seconds", {})
        self.passed: dict[str, int] = stored.get("passed", {})

    def has_passed(self, program: Program) -> bool:
        return self.passed.get(str(program.path)) == program.path.stat().st_mtime_ns

    def note(self, program: Program, is_good: bool) -> None:
        self.passed[str(program.path)] = program.path.stat().st_mtime_ns if is_good else 0

    def keep(self) -> None:
        new = self.path.with_suffix(".new")
        self.passed = {path: at for path, at in self.passed.items() if Path(path).exists()}
        new.write_text(json.dumps({"seconds": self.seconds, "passed": self.passed}, indent=1))
        new.replace(self.path)


def jobs_of(program: Program) -> Iterator[Job]:
    """Yields one job per binary, per module of a merged binary, or per test that matches APART."""
    groups: dict[str, list[str]] = {}
    for test in program.tests():
        name, rest = program.name, test
        if name.endswith(f"::{MERGED}"):
            module, _, rest = test.partition("::")
            name = name.removesuffix(MERGED) + module
        if is_one_of(APART, name):
            name += f"::{rest}"
        groups.setdefault(name, []).append(test)
    for name, tests in groups.items():
        yield Job(name, program, tuple(tests))


class Scheduler:
    """Runs jobs in parallel and reports their results."""

    def __init__(self, options: argparse.Namespace, memory: Memory, environment: dict[str, str]) -> None:
        self.options, self.memory, self.environment = options, memory, environment
        self.counts = {"ok": 0, "ignored": 0, "FAILED": 0}
        self.failed: list[str] = []
        self.remarks: list[str] = []
        self.is_good: dict[Program, bool] = {}
        self.seconds = 0.0
        self.checkpoints = Checkpoints(options.checkpoints) if options.checkpoints else None

    def expected_length(self, job: Job) -> tuple[float, bool, int]:
        """Jobs without a recorded duration are the longest: first those that wait for clusters, then by test count."""
        return self.memory.seconds.get(job.name, float("inf")), job.name.startswith("tests::"), len(job.tests)

    def run(self, waiting: list[Job], lanes: int) -> None:
        waiting = [job for job in waiting if not self.checkpoints or self.checkpoints.is_due(job.name)]
        waiting.sort(key=self.expected_length, reverse=True)
        admission = Admission(available_cpus())
        running: dict[int, Running] = {}
        options, size = self.options, len(PORTS) // lanes
        try:
            while waiting or running:
                if waiting and len(running) < lanes and admission.admits(len(running)):
                    lane = min(set(range(lanes)) - running.keys())
                    first = PORTS.start + lane * size
                    environment = {**self.environment, "TESTS_PORTS": f"{first}-{first + size}"}
                    running[lane] = Running(waiting.pop(0), environment, options.timeout, options.ignored)
                time.sleep(0.05)
                for lane, job in list(running.items()):
                    if job.has_ended():
                        del running[lane]
                        self.report(job)
                        if rest := job.rest():
                            waiting.insert(0, rest)
        finally:
            for job in running.values():
                job.end()

    def report(self, done: Running) -> None:
        problems = done.problems()
        if self.options.complete:
            problems += [remark for remark in done.remarks if ": not tested: " in remark and NO_NETEM not in remark]
        program, name = done.job.program, done.job.name
        for outcome in done.outcomes.values():
            self.counts[outcome] += 1
        self.is_good[program] = self.is_good.get(program, True) and not problems
        self.seconds += done.seconds
        self.failed += problems
        self.remarks += done.remarks
        if self.checkpoints:
            self.checkpoints.record(name, not problems, "\n".join([*done.failure_output(), *problems]))
        if problems:
            print(*done.failure_output(), *problems, sep="\n")
        else:
            self.memory.seconds[name] = round(done.seconds, 1)
        print(f"{'FAILED' if problems else 'ok':>6} {done.seconds:6.1f} s  {name} ({len(done.job.tests)})", flush=True)

    def conclude(self) -> None:
        for program, is_good in self.is_good.items():
            self.memory.note(program, is_good and self.options.only == "*")
        self.memory.keep()
        print("", *self.remarks, *(f"FAILED: {problem}" for problem in self.failed), sep="\n")
        counts = f"{self.counts['ok']} passed, {len(self.failed)} failed, {self.counts['ignored']} ignored"
        print(f"{counts}; {self.seconds:.0f} s of tests", end=" ")


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--lanes", type=int, default=min(4 * available_cpus(), LANES_MAX), help="limit of parallel jobs"
    )
    parser.add_argument("--timeout", type=float, default=600, help="timeout per test, in seconds")
    parser.add_argument("--changed", action="store_true", help="run only unit tests that changed since they passed")
    parser.add_argument("--complete", action="store_true", help="fail if a test cannot run on this machine")
    parser.add_argument("--seed", default=os.environ.get("PROPTEST_RNG_SEED", "1"), help="seed of property tests")
    parser.add_argument("--ignored", action="store_true", help="also run ignored tests")
    parser.add_argument("--only", default="*", help="job name pattern, such as 'tests::client_*'")
    parser.add_argument("--skip", default="", help="pattern of job names to leave out")
    parser.add_argument("--checkpoints", type=Path, help="record results here, and skip the jobs that have one")
    parser.add_argument("--program", help="holdfast binary to test instead of the one built with the tests")
    parser.add_argument("--shipped", action="store_true", help="build with the release profile")
    parser.add_argument("cargo", nargs="*", metavar="CARGO", help="extra cargo arguments, such as -- --lib")
    return parser.parse_args()


def main() -> int:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated by SIGTERM"))  # also stops the jobs
    options, began = arguments(), time.monotonic()
    memory = Memory(Path(os.environ.get("HOLDFAST_CACHE", Path.home() / ".cache/holdfast")) / "tests.json")
    try:
        programs, product = build_all(options.shipped, options.cargo)
    except BuildFailed as failed:
        sys.exit(str(failed))
    built = time.monotonic()
    # Tests of procedural macros link against the compiler's own libraries.
    libraries = subprocess.run(["rustc", "--print", "target-libdir"], stdout=subprocess.PIPE, text=True, check=True)
    os.environ["LD_LIBRARY_PATH"] = libraries.stdout.strip()
    if options.changed:
        programs = [program for program in programs if "::" not in program.name]
        passed = [program for program in programs if memory.has_passed(program)]
        programs = [program for program in programs if program not in passed]
        print("unchanged since they passed:", *(program.name for program in passed))
    jobs = [job for program in programs for job in jobs_of(program) if fnmatchcase(job.name, options.only)]
    is_whole = options.only == "*" and not options.changed
    for pattern in ALONE + APART if is_whole else ():
        if not any(fnmatchcase(job.name, f"{pattern}*") for job in jobs):
            sys.exit(f".ci/tests.py lists {pattern}, which matches no test")
    jobs = [job for job in jobs if not fnmatchcase(job.name, options.skip)]
    if not jobs and not options.changed:
        sys.exit(f"no job matches {options.only}")
    alone = [job for job in jobs if is_one_of(ALONE, job.name)]
    tried = options.program or product
    environment = {"HOLDFAST_BIN": str(tried)} if tried else {}
    environment["PROPTEST_RNG_SEED"] = options.seed
    scheduler = Scheduler(options, memory, environment)
    scheduler.run([job for job in jobs if job not in alone], options.lanes)
    scheduler.run(alone, 1)
    scheduler.conclude()
    print(f"in {time.monotonic() - built:.0f} s, after {built - began:.0f} s of building")
    if scheduler.checkpoints:
        return 0 if all(scheduler.checkpoints.has_passed(job.name) for job in jobs) else 1
    return 1 if scheduler.failed else 0


if __name__ == "__main__":
    sys.exit(main())
