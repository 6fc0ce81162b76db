"""Shared steps of the security scenarios. Uses only the standard library."""

import gzip
import os
import re
import subprocess
from pathlib import Path

from stamp_cluster import Stamp

CACHE = Path(os.environ.get("HOLDFAST_CACHE", Path.home() / ".cache/holdfast"))
ROOT = Path(__file__).parents[2]


def execute(*command: object, code: int = 0, cwd: Path | None = None, **variables: str) -> str:
    arguments, environment = [str(it) for it in command], os.environ | variables
    result = subprocess.run(
        arguments, cwd=cwd, env=environment, capture_output=True, text=True, timeout=240, check=False
    )
    assert result.returncode == code, (command, result.returncode, result.stdout, result.stderr)
    return result.stdout if code == 0 else result.stdout + result.stderr


def run_node(script: str, argument: str, cluster: Stamp) -> None:
    file = cluster.directory / "cluster.json"
    execute(
        "node", ROOT / "tests/node" / script, argument, file, cluster.binary, NODE_PATH=f"{CACHE}/node/node_modules"
    )


def config(cluster: Stamp, node: int = 1) -> Path:
    return cluster.directory / f"node-{node}/node.toml"


def append(file: Path, text: str) -> None:
    file.write_text(f"{file.read_text()}\n{text}\n")


def secret_file(cluster: Stamp, name: str, text: str) -> str:
    file = cluster.scratch(name, text)
    os.chmod(file, 0o600)
    return file


def restart(cluster: Stamp, **settings: str) -> None:
    """Restarts one node at a time. A setting is named like its environment variable."""
    cluster.environment |= {f"HOLDFAST_{name.upper()}": value for name, value in settings.items()}
    for node in cluster.file()["nodes"]:
        cluster.run("cluster", "stop", str(node["id"]))
        cluster.up()


def files_with(text: str, *directories: Path) -> list[Path]:
    """Searches for parts of the text, because compression can split it."""
    parts = re.findall(b".{12}", text.encode())
    assert parts, text

    def has_part(file: Path) -> bool:
        try:
            content = file.read_bytes()
        except FileNotFoundError:  # A running node has deleted it.
            return False
        return any(part in content for part in parts)

    return [file for it in directories for file in it.rglob("*") if file.is_file() and has_part(file)]


def assert_secrets_are_hidden(cluster: Stamp, *secrets: str) -> None:
    bundle = cluster.directory.parent / "bundle.tar.gz"
    bundle.unlink(missing_ok=True)
    cluster.run("support-bundle", "--file", str(bundle))
    text = gzip.decompress(bundle.read_bytes()).decode(errors="replace")
    text += "".join(Path(node["log"]).read_text() for node in cluster.file()["nodes"])
    text += str(cluster.request("GET", "/api/v1/audit"))
    assert [secret for secret in secrets if secret.strip() in text] == []
