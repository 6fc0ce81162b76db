"""Builds the tests with cargo, and retries with a clean build if stale artifacts caused a failure."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from jobs import Program

ROOT = Path(__file__).resolve().parent.parent
# holdfast-worker is a separate workspace with its own target directory.
WORKER = ROOT / "node/worker"
# A test file with this name is one binary with a module for each sibling file. The modules run in parallel.
MERGED = "all"


def cargo_environment(workspace: Path, is_shipped: bool) -> dict[str, str]:
    environment = {**os.environ, "MALLOC_CONF": os.environ.get("BUILD_MALLOC_CONF", "")}
    if workspace == WORKER and "CARGO_TARGET_DIR" in environment:
        environment["CARGO_TARGET_DIR"] = str(ROOT / f"{environment['CARGO_TARGET_DIR']}-worker")
    if not is_shipped:
        # Cargo caches artifacts per wrapper path, so a build without lints never satisfies one with lints.
        wrapper = "clippy.sh" if environment.get("CLIPPY") == "1" else "rustc.sh"
        environment["RUSTC_WORKSPACE_WRAPPER"] = str(ROOT / ".ci" / wrapper)
    return environment


def workspace_packages(cargo: str, workspace: Path) -> list[str]:
    metadata = subprocess.run(
        [cargo, "metadata", "--no-deps", "--format-version=1"], stdout=subprocess.PIPE, check=True, cwd=workspace
    )
    return [package["name"] for package in json.loads(metadata.stdout)["packages"]]


def profile(is_shipped: bool) -> str:
    return f"--profile={'release' if is_shipped else 'dev'}"


class BuildFailed(Exception):
    """The build failed. `is_source_error` is true if the compiler reported an error at a source location."""

    def __init__(self, is_source_error: bool) -> None:
        super().__init__("failed to build the tests")
        self.is_source_error = is_source_error


def build(workspace: Path, is_shipped: bool, more: list[str]) -> tuple[list[Program], Path | None]:
    """Runs cargo. Returns the test binaries, and the workspace's executable if it was built too.

    Always builds the entire workspace: for a subset, cargo would recompile dependencies with fewer features.
    """
    cargo = os.environ.get("CARGO", "cargo")
    command = [cargo, "test", profile(is_shipped), "--locked", "--workspace", "--no-run", "--message-format=json"]
    command += more
    environment = cargo_environment(workspace, is_shipped)
    programs: list[Program] = []
    product: Path | None = None
    is_source_error = False
    # cargo inherits the jobserver's pipe.
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, text=True, cwd=workspace, env=environment, close_fds=False
    ) as process:
        assert process.stdout is not None
        for line in process.stdout:
            message = json.loads(line)
            if message["reason"] == "compiler-message":
                diagnostic = message["message"]
                print(diagnostic["rendered"], end="", file=sys.stderr, flush=True)
                is_source_error |= diagnostic["level"] == "error" and bool(diagnostic["spans"])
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
            elif target["name"] in ("holdfast", "holdfast-worker"):
                product = path
    if process.returncode != 0:
        raise BuildFailed(is_source_error)
    return programs, product


def build_workspace(workspace: Path, is_shipped: bool, more: list[str]) -> tuple[list[Program], Path | None]:
    """Builds the tests. A killed compiler can leave objects that fail to link; if so, cleans and rebuilds."""
    try:
        return build(workspace, is_shipped, more)
    except BuildFailed as failed:
        if failed.is_source_error:
            raise
    print("the build failed without a source error; rebuilding the workspace packages", file=sys.stderr, flush=True)
    cargo = os.environ.get("CARGO", "cargo")
    ours = [f"--package={package}" for package in workspace_packages(cargo, workspace)]
    environment = cargo_environment(workspace, is_shipped)
    subprocess.run([cargo, "clean", profile(is_shipped), "--locked", *ours], check=True, cwd=workspace, env=environment)
    return build(workspace, is_shipped, more)


def available_cpus(quota_file: Path = Path("/sys/fs/cgroup/cpu.max")) -> int:
    """The number of CPUs that this process may use, within a container's quota (cgroup v2)."""
    cpus = len(os.sched_getaffinity(0))
    quota, period = quota_file.read_text().split() if quota_file.is_file() else ("max", "")
    return cpus if quota == "max" else min(cpus, max(1, int(quota) // int(period)))


@contextmanager
def jobserver(clients: int) -> Iterator[Callable[[], object]]:
    """Limits concurrent cargo processes to one compiler per CPU in total, with GNU make's jobserver protocol.

    Each client has one implicit job slot. Yields a function that gives a finished client's slot to the others.
    """
    jobs = os.environ.get("CARGO_BUILD_JOBS", "")
    slots = int(jobs) if jobs.isdecimal() else available_cpus()
    reader, writer = os.pipe()
    os.set_inheritable(reader, True)
    os.set_inheritable(writer, True)
    os.write(writer, b"+" * (slots - clients))
    os.environ["CARGO_MAKEFLAGS"] = f"--jobserver-auth={reader},{writer}"
    try:
        yield lambda: os.write(writer, b"+")
    finally:
        del os.environ["CARGO_MAKEFLAGS"]
        os.close(reader)
        os.close(writer)


def build_all(is_shipped: bool, more: list[str]) -> tuple[list[Program], Path | None]:
    """Builds both workspaces, and copies the worker next to the holdfast binary, where a node looks for it."""
    # Each build has long phases that use only one CPU.
    with jobserver(clients=2) as release_slot, ThreadPoolExecutor() as pool:
        builds = [pool.submit(build_workspace, workspace, is_shipped, more) for workspace in (ROOT, WORKER)]
        for future in builds:
            future.add_done_callback(lambda _: release_slot())
    (programs, product), (worker_programs, worker) = (future.result() for future in builds)
    if product and worker:
        installed = product.with_name(worker.name)
        installed.unlink(missing_ok=True)  # a running executable cannot be overwritten
        shutil.copy2(worker, installed)
    return programs + worker_programs, product


if __name__ == "__main__":
    try:
        build_all(is_shipped=False, more=[])
    except BuildFailed as error:
        sys.exit(str(error))
