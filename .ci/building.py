"""Builds the tests with cargo, again from nothing where only what an earlier build left is to blame."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

from jobs import Program

ROOT = Path(__file__).resolve().parent.parent
# Tests in a file of this name are one program with a module for each other file; modules run side by side.
MERGED = "all"


def our_packages(cargo: str) -> list[str]:
    told = subprocess.run(
        [cargo, "metadata", "--no-deps", "--format-version=1"], stdout=subprocess.PIPE, check=True, cwd=ROOT
    )
    return [package["name"] for package in json.loads(told.stdout)["packages"]]


def profile(is_shipped: bool) -> str:
    return f"--profile={'release' if is_shipped else 'quick'}"


class BuildFailed(Exception):
    """Says whether a line of the sources is to blame."""

    def __init__(self, is_of_sources: bool) -> None:
        super().__init__("the tests cannot be built")
        self.is_of_sources = is_of_sources


def build(is_shipped: bool, more: list[str]) -> tuple[list[Program], Path | None]:
    """Runs cargo; returns the test programs, and the product's if that was built too.

    Always for the whole workspace: for fewer packages cargo would compile dependencies again, with fewer features.
    """
    cargo = os.environ.get("CARGO", "cargo")
    command = [cargo, "test", profile(is_shipped), "--locked", "--workspace", "--no-run", "--message-format=json"]
    command += more
    environment = os.environ if is_shipped else {**os.environ, "RUSTC_WORKSPACE_WRAPPER": str(ROOT / ".ci/rustc.sh")}
    programs: list[Program] = []
    product: Path | None = None
    is_of_sources = False
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=ROOT, env=environment) as process:
        assert process.stdout is not None
        for line in process.stdout:
            message = json.loads(line)
            if message["reason"] == "compiler-message":
                said = message["message"]
                print(said["rendered"], end="", file=sys.stderr, flush=True)
                is_of_sources |= said["level"] == "error" and bool(said["spans"])
            if message["reason"] != "compiler-artifact" or not message["executable"]:
                continue
            target, path = message["target"], Path(message["executable"])
            if message["profile"]["test"]:
                package = Path(message["manifest_path"]).parent
                name = package.relative_to(ROOT).as_posix()
                if "lib" not in target["kind"]:
                    is_merged = Path(target["src_path"]).stem == MERGED
                    name += f"::{MERGED if is_merged else target['name']}"
                programs.append(Program(name, path, package))
            elif target["name"] == "holdfast":
                product = path
    if process.returncode != 0:
        raise BuildFailed(is_of_sources)
    return programs, product


def build_surely(is_shipped: bool, more: list[str]) -> tuple[list[Program], Path | None]:
    """A compiler that was killed can leave objects that no longer link: then our packages are built from nothing."""
    try:
        return build(is_shipped, more)
    except BuildFailed as failed:
        if failed.is_of_sources:
            raise
    print("no line of the sources is to blame: building our packages from nothing", file=sys.stderr, flush=True)
    cargo = os.environ.get("CARGO", "cargo")
    ours = [f"--package={package}" for package in our_packages(cargo)]
    subprocess.run([cargo, "clean", profile(is_shipped), "--locked", *ours], check=True, cwd=ROOT)
    return build(is_shipped, more)
