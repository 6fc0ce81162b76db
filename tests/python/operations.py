"""Reloads, support bundles, address lists, certificate renewal and settings files.

Usage: operations.py SCENARIO BINARY DIRECTORY BASE_PORT
"""

import json
import os
import select
import shutil
import signal
import ssl
import subprocess
import sys
import tarfile
from pathlib import Path

from polling import eventually
from secure_cluster import append, config, execute
from stamp_cluster import Stamp, run_scenario


def all_nodes(cluster: Stamp, _: Stamp) -> None:
    cluster.create(nodes=3, shards=2)
    file = cluster.file()
    urls = [f"https://{node['https']}" for node in file["nodes"]]
    variables = {"HOLDFAST_URL": ", ".join(urls), "HOLDFAST_TOKEN": file["token"], "HOLDFAST_CA": file["ca"]}

    def run(*arguments: object, code: int = 0) -> str:
        return execute(cluster.binary, *arguments, code=code, cwd=None, **variables)

    # With one HTTPS address, only the peer network reaches the other nodes.
    one = ("--url", urls[1])
    for node in (1, 2, 3):
        append(config(cluster, node), f"[limits]\nconnections_max = {500 + node}")
    reloaded = json.loads(run("cluster", "reload", *one, "--output", "json"))["nodes"]
    changes = [(it["node"], it["id"], it["changed"][0]["to"]) for it in reloaded]
    assert changes == [(urls[1], 2, "502"), (1, 1, "501"), (3, 3, "503")], reloaded
    append(config(cluster, 3), "hartbeat = 1")
    refusal = run("cluster", "reload", *one, code=65)
    assert "node 3: not reloaded" in refusal and "hartbeat" in refusal, refusal
    assert not cluster.request("POST", "/api/v1/cluster/reload")["complete"]
    run("cluster", "reload", "--node", 1, *one)

    command = [cluster.binary, "device", "watch", "--kinds", "registration"]
    watch = subprocess.Popen(command, env=os.environ | variables, stdout=subprocess.PIPE, bufsize=0)

    def has_printed(text: bytes) -> bool:
        assert watch.stdout
        return bool(select.select([watch.stdout], [], [], 0.5)[0]) and text in watch.stdout.readline()

    try:
        eventually("the stream is open", lambda: run("device", "create", os.urandom(4).hex()) and has_printed(b"reg"))
        os.kill(file["nodes"][0]["pid"], signal.SIGSTOP)
        assert "node 1: " in run("cluster", "reload", "--node", 1, *one, code=69)
        run("device", "create", "during-the-hang")
        eventually("the stream has moved", lambda: has_printed(b"during-the-hang"))
    finally:
        watch.kill()
        watch.wait()
        os.kill(file["nodes"][0]["pid"], signal.SIGKILL)
    assert "node 1 does not respond" in run("status", code=69)
    run("probe", "live")

    bundle = cluster.directory.parent / "bundle.tar.gz"
    report = json.loads(run("support-bundle", "--file", bundle, *one, "--output", "json"))
    assert [it["complete"] for it in report["nodes"]] == [False, True, True] and not report["complete"], report
    with tarfile.open(bundle) as archive:
        files = {it.name.split("/", 1)[1]: data.read().decode() for it in archive if (data := archive.extractfile(it))}
    assert json.loads(files["nodes/3/node.json"])["id"] == json.loads(files["nodes/3/cluster.json"])["answered_by"] == 3
    for secret in (file["token"], (cluster.directory / "secret").read_text().strip()):
        assert not any(secret in text for text in files.values())


def certificate_files(cluster: Stamp, _: Stamp) -> None:
    cluster.create(shards=1)
    file, home = cluster.file(), config(cluster).parent
    host, port = file["nodes"][0]["https"].split(":")

    def issue(name: str, ca: Path = cluster.directory / "ca") -> Path:
        (home / name).mkdir()
        execute(cluster.binary, "cert", "issue", "--dir", ca, "--node", 1, "--ip", host, "--out", home / name)
        return home / name

    def link(name: str, target: Path) -> None:
        (home / "link").symlink_to(target)
        (home / "link").replace(home / name)

    def serves(directory: Path) -> bool:
        return ssl.get_server_certificate((host, int(port))) in (directory / "node-1.pem").read_text()

    def failure() -> str:
        issues = cluster.request("GET", "/api/v1/cluster")["nodes"][0]["unfit"]
        return "".join(it["detail"] for it in issues if it["reason"] == "certificate_file")

    original = config(cluster).read_text()
    append(config(cluster), "[limits]\nconnections_max = 123")
    # The layout of a Kubernetes volume.
    first, second = issue("first"), issue("second")
    link("..data", first)
    for name in ("node-1.pem", "node-1.key"):
        link(name, Path("..data", name))
    eventually("the certificate is loaded", lambda: serves(first))
    settings = cluster.request("GET", "/api/v1/node/config")["settings"]
    assert all(it["value"] != "123" for it in settings)
    append(config(cluster), "[half finished")

    shutil.copy(second / "node-1.key", first)
    eventually("the mismatch is reported", lambda: "is not the key" in failure())
    assert serves(first) and "certificate file" in cluster.run("status")
    assert cluster.metric('holdfast_certificate_reloads_total{result="failed"}') == 1
    shutil.copy(second / "node-1.pem", first)
    eventually("the complete pair is loaded", lambda: serves(second) and not failure())

    # The peers would reject a certificate from a CA that is not distributed yet.
    execute(cluster.binary, "cert", "init", "--dir", home / "new-ca", "--cluster", file["cluster_id"])
    third = issue("third", home / "new-ca")
    link("..data", third)
    eventually("the unknown issuer is reported", lambda: "would reject" in failure())
    cluster.run("settings", "set", "messages.queue_max", "9")
    assert serves(second)
    append(Path(file["ca"]), (home / "new-ca/ca.pem").read_text())
    eventually("the CA and the certificate are loaded", lambda: serves(third) and not failure())

    # A separate certificate for clients is renewed even while another file is invalid.
    peer = "peer_cert_file = 'third/node-1.pem'\npeer_key_file = 'third/node-1.key'"
    config(cluster).write_text(original.replace("[tls]", f"[tls]\n{peer}\ndevice_roots_file = 'new-ca/ca.pem'"))
    cluster.run("cluster", "reload")
    (home / "new-ca/ca.pem").write_text("")
    link("..data", second)
    eventually("only the valid file is loaded", lambda: serves(second) and "new-ca/ca.pem" in failure())


def settings_files(cluster: Stamp, _: Stamp) -> None:
    cluster.create(shards=1)
    cluster.run("tenant", "create", "acme")
    cluster.request("PUT", "/api/v1/devices/meter", {}, tenant="acme")
    for number in range(5):
        cluster.request("POST", "/api/v1/devices/meter/telemetry", {"n": number}, tenant="acme")

    def run(verb: str, text: str, *options: str, code: int = 0) -> str:
        return cluster.run("settings", verb, cluster.scratch("settings.toml", text, "utf-16"), *options, code=code)

    count = "retention.telemetry_count"
    wanted = "[messages]\nqueue_max = 7\n\n[tenants.acme.retention]\ntelemetry_count = 50\n"
    for mistake in ("[node]\nzone = 'a'", "[tenants.nobody.retention]\ntelemetry_count = 1", "telemetry_age = 'x'"):
        run("apply", wanted + mistake, code=65)
    assert "--yes" in run("apply", wanted.replace("50", "2"), code=65)
    run("apply", wanted, "--dry-run")
    assert "tenant acme" in run("diff", wanted, code=1)
    assert cluster.run("settings", "export") == ""
    run("apply", wanted)
    assert cluster.run("settings", "export") == wanted
    assert "no changes" in run("apply", wanted, "--prune")
    assert len(cluster.result("settings", "history")["items"]) == 1

    cluster.run("settings", "set", "messages.ttl=2h")
    run("diff", wanted)
    run("diff", wanted, "--prune", code=1)
    run("diff", wanted, "--prune", "--tenant", "acme")
    cluster.run("settings", "reset", "messages.ttl")
    run("diff", wanted, "--prune")
    assert "no settings" in run("apply", "", "--prune", code=65)

    # Neither the cluster's new value nor the tenant's reset deletes data alone.
    assert "deletes data (tenant acme" in run("apply", f"{count} = 2", "--prune", code=65)
    assert cluster.run("settings", "export") == wanted and len(cluster.telemetry("meter", "acme")) == 5
    run("apply", f"{count} = 2", "--prune", "--yes")
    assert cluster.run("settings", "get", count, "--tenant", "acme") == "2\n"
    assert cluster.run("settings", "export") == "[retention]\ntelemetry_count = 2\n"


if __name__ == "__main__":
    run_scenario([all_nodes, certificate_files, settings_files], sys.argv[1:])
