"""Follows a page of the manual as a reader does: one bash runs its `sh` blocks in order.

A `text` block shows output of the `sh` block before it. Each of its lines must appear, apart from white space, the
values of numbers, and whatever `…` stands for.
"""

import re
import select
import subprocess
from dataclasses import dataclass
from pathlib import Path

from namespaces import REPOSITORY, progress
from polling import poll

BLOCK_TIMEOUT_SECS = 480
WAIT_TIMEOUT_SECS = 120
# A number, with the unit of a duration because that depends on its value.
NUMBER = re.compile(r"(?:\d+ min )?\d+(?:[.,]\d+)*(?: (?:µs|ms|s)\b)?")


@dataclass
class Step:
    heading: str
    commands: str
    shown: str = ""


def substitute(text: str, substitutions: dict[str, str]) -> str:
    for old, new in substitutions.items():
        assert text.count(old) == 1, f"the page has {old!r} {text.count(old)} times instead of once"
        text = text.replace(old, new)
    return text


def parse_steps(text: str) -> list[Step]:
    steps: list[Step] = []
    heading = ""
    for title, language, body in re.findall(r"^(?:## ([^\n]+)|```(\w*)\n(.*?)^```)", text, re.MULTILINE | re.DOTALL):
        if title:
            heading = title
        elif language == "sh":
            steps.append(Step(heading, body))
        else:
            assert language == "text", f"a block of type {language!r} under {heading!r} would not be tested"
            steps[-1].shown += body
    return steps


def stable_words(line: str) -> str:
    return NUMBER.sub("0", " ".join(line.split()))


def first_missing_line(shown: str, output: str) -> str | None:
    printed = [stable_words(line) for line in output.splitlines()]
    for line in shown.splitlines():
        pattern = ".*".join(re.escape(part.strip()) for part in stable_words(line).split("…"))
        if not any(re.fullmatch(pattern, actual) for actual in printed):
            return line
    return None


def matching(shown: str, output: str) -> str | None:
    return None if first_missing_line(shown, output) else output


class TutorialReader:
    def __init__(self, page: str, substitutions: dict[str, str], directory: Path) -> None:
        self.steps = parse_steps(substitute((REPOSITORY / "docs/start" / page).read_text(), substitutions))
        self.directory, self.home, self.blocks = directory, directory / "work", 0
        self.home.mkdir()
        self.bash = subprocess.Popen(
            ["bash", "-o", "errexit", "-o", "pipefail"], cwd=self.home, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )

    def follow(self, heading: str, terminal: Path | None = None) -> str:
        """Runs the next section, which must have this heading, and returns its output.

        The output that the section shows may also appear in `terminal`, the log of a process in the background.
        """
        assert self.steps[0].heading == heading, f"the next section is {self.steps[0].heading!r}, not {heading!r}"
        outputs = []
        while self.steps and self.steps[0].heading == heading:
            outputs.append(self.run_step(self.steps.pop(0), terminal))
        progress(heading)
        return "".join(outputs)

    def run_step(self, step: Step, terminal: Path | None) -> str:
        if step.commands.startswith("holdfast status") and step.shown:
            # The reader repeats this command until the cluster has settled.
            probe = f"{step.commands.strip()} || true"
            return poll(step.heading, lambda: matching(step.shown, self.run(probe)), WAIT_TIMEOUT_SECS)
        output = self.run(step.commands)
        if terminal:
            poll(f"{terminal} has\n{step.shown}", lambda: matching(step.shown, terminal.read_text()), WAIT_TIMEOUT_SECS)
        else:
            missing = first_missing_line(step.shown, output)
            assert not missing, f"{step.heading}: the page shows a line that the output lacks:\n{missing}"
        return output

    def run(self, commands: str) -> str:
        """Runs commands in the reader's shell, and returns their standard output and standard error."""
        assert self.bash.stdin and self.bash.stdout
        self.blocks += 1
        script, log = (self.directory / f"block-{self.blocks}.{ending}" for ending in ("sh", "log"))
        script.write_text(commands)
        self.bash.stdin.write(f"source '{script}' </dev/null >'{log}' 2>&1; echo\n".encode())
        self.bash.stdin.flush()
        has_ended = bool(select.select([self.bash.stdout], [], [], BLOCK_TIMEOUT_SECS)[0])
        output = log.read_text()
        print(f"$ {commands.rstrip()}\n{output}", flush=True)
        assert has_ended, f"the commands did not end within {BLOCK_TIMEOUT_SECS} s"
        assert self.bash.stdout.readline(), f"a command failed with exit code {self.bash.wait()}"
        return output

    def finish(self) -> None:
        assert not self.steps, f"the section {self.steps[0].heading!r} was not run"
        self.bash.communicate()
        assert not list(self.home.iterdir()), "the cleanup left files behind"
