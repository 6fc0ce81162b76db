"""Builds both images with Podman on a debootstrap base, and runs a production node as docs/start/install.md describes.

Usage: container_image.py HOLDFAST KUBECTL     (as root, with access to Debian's packages)
"""

import json
import os
import shutil
import sys
import tempfile
from pathlib import Path

from namespaces import REPOSITORY, attempt, build_package, documented, progress, run
from polling import poll

# runc also supports hybrid cgroup hierarchies, and Podman's default limits can exceed those of the caller.
ENGINE = """
[containers]
default_ulimits = ["nofile=16384:16384", "nproc=4096:4096"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "none"
tmp_dir = "{directory}/engine"
"""
STORAGE = '[storage]\ndriver = "overlay"\ngraphroot = "{directory}/storage"\nrunroot = "{directory}/run"\n'


def follow(heading: str) -> None:
    for command in documented("start/install.md", heading):
        # The node needs only its own loopback interface.
        command = command.replace("--network host", "--network none --read-only --cap-drop all")
        command = command.replace("podman build", "podman build --network host --pull=never --build-arg BASE=base")
        run("sh", "-c", command.removeprefix("sudo "))


def build(binary: Path, kubectl: Path) -> None:
    run("debootstrap", "--variant=minbase", "trixie", "base")
    run("sh", "-c", "tar -C base -c . | podman import - localhost/base")
    build_package([binary, binary.with_name("holdfast-worker")], Path.cwd())
    shutil.copy(kubectl, "dist/kubectl")
    shutil.copy(REPOSITORY / ".dockerignore", ".")
    shutil.copytree(REPOSITORY / "deploy/docker", "deploy/docker")
    follow("Build the image")
    run("podman", "build", "--pull=never", "-f", "deploy/docker/drills.Dockerfile", "-t", "drills", ".")
    run("podman", "run", "--rm", "--network=none", "--entrypoint=kubectl", "localhost/drills", "version", "--client")


def inside(script: str) -> str:
    access = (
        "HOLDFAST_URL=https://localhost:8443 HOLDFAST_CA=/etc/holdfast/ca.pem HOLDFAST_TOKEN=$(cat /etc/holdfast/token)"
    )
    return run("podman", "exec", "holdfast", "sh", "-ec", f"export {access}; {script}")


def start() -> None:
    follow("Run a container")
    probe = ["podman", "exec", "holdfast", "holdfast", "probe", "ready"]
    poll("the node is ready", lambda: attempt(*probe).returncode == 0, 120)
    run("podman", "healthcheck", "run", "holdfast")


def node_keeps_its_data_in_a_new_container(binary: Path) -> None:
    run(binary, "cluster", "init", "--production", "--dir", "plant-7", "--shards", 4, "--node", "localhost")
    start()
    assert inside("id -u") == "10001\n"
    inside("test -s /etc/ssl/certs/ca-certificates.crt; test -e /usr/share/zoneinfo/Europe/Berlin")
    inside("holdfast device create lamp-1")
    run("podman", "stop", "holdfast")
    assert json.loads(run("podman", "inspect", "holdfast"))[0]["State"]["ExitCode"] == 0
    assert [json.loads(line) for line in attempt("podman", "logs", "holdfast").stderr.splitlines()]
    run("podman", "rm", "holdfast")
    start()
    assert "lamp-1" in inside("holdfast sql 'SELECT * FROM devices' --output json")


def main(binary: Path, kubectl: Path) -> None:
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        for variable, text in (("CONTAINERS_CONF", ENGINE), ("CONTAINERS_STORAGE_CONF", STORAGE)):
            Path(variable).write_text(text.format(directory=directory))
            os.environ[variable] = f"{directory}/{variable}"
        try:
            build(binary, kubectl)
            progress("the images are built")
            node_keeps_its_data_in_a_new_container(binary)
            progress("the node runs")
        except AssertionError:
            print(attempt("podman", "logs", "--tail=20", "holdfast").stderr)
            raise
        finally:
            attempt("podman", "rm", "--force", "holdfast")
            attempt("umount", "storage/overlay")


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
