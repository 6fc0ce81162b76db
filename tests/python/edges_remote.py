"""Logs, settings, module retries and erasures from upstream. Usage: edges_remote.py SCENARIO BINARY DIRECTORY PORT"""

import contextlib
import json
import os
import select
import shutil
import socket
import socketserver
import subprocess
import sys
import threading
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from edge_site import NAME, Site
from polling import eventually
from stamp_cluster import Stamp, run_scenario


def value_of(status: Any, key: str) -> tuple[str, str]:
    return next((it["value"], it["source"]) for it in status["settings"]["items"] if it["key"] == key)


def configure(site: Site, *options: str, code: int = 0) -> str:
    return site.run("edge", "configure", NAME, *options, code=code)


def replace_disk(site: Site, edge: Stamp) -> None:
    edge.down()
    shutil.rmtree(edge.directory / "node-1" / "data")
    edge.up()
    eventually("the device is mirrored", lambda: site.has("pump"))


def settings(cloud: Stamp, edge: Stamp) -> None:
    cloud.create()
    site = Site(cloud, edge)
    site.add("pump")
    for pair, cause in [
        ("upstream=https://other.example", "only on site"),
        ("module_keys_file=keys.pem", "only on site"),
        ("rate_bytes=1", "out of range"),
        ("high=tags.kind = 'pump'", "`tags.kind`"),
        ("local=stream != 'summary'", "--force"),
    ]:
        assert cause in configure(site, "--set", pair, code=65), pair
    developer = site.api("POST", "tokens", {"name": "developer", "role": "developer"})["token"]
    cloud.run("tenant", "create", "other")
    for method, path, body in [("GET", "logs", None), ("PATCH", "settings", {"values": {"rate_bytes": 0}})]:
        assert cloud.send(method, f"/api/v1/edges/{NAME}/{path}", body, token=developer).status == 403
        assert cloud.send(method, f"/api/v1/edges/{NAME}/{path}", body, tenant="other").status == 404

    site.unplug()
    site.api("PATCH", f"devices/{NAME}/twin", {"tags": {"link": "lte"}})
    site.run("edge", "configure", "--where", "tags.link = 'wifi'", "--set", "buffer_bytes=1GiB", code=65)
    changes = ["--set", "local=stream = 'raw'", "--set", "buffer_bytes=16GiB"]
    assert "pending" in site.run("edge", "configure", "--where", "tags.link = 'lte'", *changes)
    assert "not connected" in site.run("edge", "logs", NAME, code=None)
    site.plug()
    eventually("the change is applied", lambda: site.status()["settings"]["state"] == "applied")

    site.unplug()
    edge.down()
    edge.up()
    edge.run("cluster", "reload")
    site.store("pump", ["local"], "raw")
    site.store("pump", ["uploaded"])
    site.append('buffer_bytes = "20GiB"\n')
    assert value_of(site.local(), "buffer_bytes") == ("16GiB", "upstream")
    edge.run("cluster", "reload")
    assert value_of(site.local(), "buffer_bytes") == ("20GiB", "site")
    assert "applied the settings from upstream" in edge.run("edge", "logs", "--previous")
    site.plug()
    assert cloud.telemetry("pump") == ["uploaded"]
    eventually("upstream sees the edge", lambda: site.status()["connected"])
    assert "the uplink is connected" in site.run("edge", "logs", NAME)
    assert len(site.run("edge", "logs", NAME, "--lines", "2").splitlines()) == 2
    records = (f"log of edge {NAME}", "16GiB")
    eventually("both are audited", lambda: all(it in json.dumps(site.api("GET", "audit?limit=1000")) for it in records))

    # An empty disk gets the settings before the devices, however long that takes.
    site.unplug()
    edge.down()
    shutil.rmtree(data := edge.directory / "node-1" / "data")
    edge.up()
    (data / "edge-settings.tmp").mkdir()
    site.plug()
    site.await_problem("before it gets devices")
    assert not site.has("pump")
    (data / "edge-settings.tmp").rmdir()
    eventually("the device is mirrored", lambda: site.has("pump"))
    assert value_of(site.local(), "local") == ("stream = 'raw'", "upstream")


def revert(cloud: Stamp, edge: Stamp) -> None:
    cloud.create()
    site = Site(cloud, edge)
    site.add("pump")
    configure(site, "--set", "rate_bytes=1MiB", "--set", "buffer_bytes=1MiB", "--trial", "5s", "--wait", "1m")
    site.unplug()
    unplugged = time.monotonic()
    for _ in range(7):
        assert site.store("pump", ["x" * 1000] * 100) == 200
    eventually("the outage outlasts the trial", lambda: time.monotonic() - unplugged > 6)
    assert site.local()["settings"]["on_trial"]
    site.plug()
    eventually("the trial ends", lambda: site.store("pump", [1]) and not site.local()["settings"]["on_trial"])
    assert site.local()["settings"]["state"] == "applied"

    site.plug()
    before = site.api("GET", "devices/pump")["telemetry"]["last_seq"]
    configure(site, "--set", "rate_bytes=1KiB", "--trial", "5s", "--wait", "1m")
    replace_disk(site, edge)
    for _ in range(3):
        assert site.store("pump", ["x" * 1000] * 100) == 200
    eventually("the rate is reverted", lambda: site.status()["settings"]["state"] == "reverted")
    status = site.status()
    assert "rate_bytes = 1KiB is too low" in status["settings"]["reason"] and status["problems"], status
    site.plug()
    assert site.api("GET", "devices/pump")["telemetry"]["last_seq"] >= before + 299
    assert value_of(site.local(), "rate_bytes") == ("1MiB", "upstream")
    replace_disk(site, edge)
    status = site.local()
    assert (status["settings"]["state"], value_of(status, "rate_bytes")) == ("reverted", ("1MiB", "upstream"))
    configure(site, "--set", "offline_max=30d", "--wait", "1m")
    assert value_of(site.status(), "rate_bytes") == ("1MiB", "upstream")

    # A new disk does not try proven settings again.
    replace_disk(site, edge)
    assert value_of(site.local(), "rate_bytes") == ("1MiB", "upstream") and not site.local()["settings"]["on_trial"]


def modules(cloud: Stamp, edge: Stamp) -> None:
    cloud.create()
    site, root = Site(cloud, edge), cloud.directory.parent
    root.chmod(0o711)
    key, plc = root / "key", root / "plc"
    subprocess.run(["openssl", "genpkey", "-algorithm", "ed25519", "-out", key], check=True)
    subprocess.run(["openssl", "pkey", "-in", key, "-pubout", "-out", site.config.with_name("modules.pem")], check=True)

    def deploy(script: str, **options: object) -> Any:
        file = Path(cloud.scratch("program", f"#!/bin/sh\n{script}\nexec sleep 600\n"))
        site.upload(file)
        spec = json.loads(subprocess.check_output([edge.binary, "edge", "sign", file, "--key", key]))
        return site.start_job(NAME, {"desired": {"modules": {"reader": spec | {"healthy_after": "1s", **options}}}})

    def log(*options: str) -> str:
        return site.run("edge", "logs", NAME, *options, code=None)

    command = [edge.binary, "edge", "agent", "--dir", str(edge.directory), "--state-dir", str(root / "modules")]
    # An agent kills all processes of its modules' users, and `edges_modules.py` may run at the same time.
    agent = subprocess.Popen(command + (["--first-uid", "60800"] if os.geteuid() == 0 else ["--same-user"]))
    try:
        good = 'case "$HOLDFAST_MODULE_CONFIG" in *plc*) exit 2;; esac; seq 100000'
        bad = f"[ -e {plc} ] || {{ printf 'no \\033[2JPLC for %s' $HOLDFAST_TOKEN; exit 1; }}"
        site.await_job(deploy(good, config={"site": 7}))
        site.await_job(deploy(bad, config={"plc": "a"}), "failed")
        eventually("the earlier version runs", lambda: "100000" in log("--module", "reader"))
        assert "no \\u{1b}[2JPLC for hft-[redacted]\n" in log("--module", "reader", "--previous")
        assert site.status()["modules"][0]["error"].endswith("hft-[redacted]")
        assert "a module has failed" in log("--agent") and "no module other" in log("--module", "other")

        site.await_job(deploy(good))
        assert site.api("GET", f"devices/{NAME}/twin")["desired"]["modules"]["reader"]["config"] == {"site": 7}
        site.await_job(job := deploy(bad), "failed")
        plc.touch()
        site.run("job", "retry", job, "--state", "failed")
        site.await_job(site.api("GET", "jobs")["items"][0]["id"])
    finally:
        agent.terminate()
        agent.wait()


def erasures(cloud: Stamp, edge: Stamp) -> None:
    """The test passes the variables that set a process's clock back by three days."""
    cloud.create()
    site = Site(cloud, edge)
    edge.down()
    shutil.rmtree(edge.directory / "node-1" / "data")
    edge.environment |= json.loads(os.environ["CLOCK_BEHIND"])
    edge.up()
    for device in ("truck", "van", "bus", "gone"):
        site.add(device)
        site.store(device, [{"driver": f"{device}-erased"}, {"driver": f"{device}-kept"}])
    site.api("PUT", "devices/direct", {})
    site.plug()
    site.unplug()

    def erase(device: str, *options: str) -> Any:
        return cloud.result("erase", "create", "--device", device, "--force", *options)["id"]

    def report(erasure: str) -> str:
        return " ".join(it for it in site.api("GET", f"erasures/{erasure}")["out_of_reach"] if NAME in it)

    site.api("DELETE", "devices/gone")
    an_hour_ago = datetime.fromtimestamp(time.time() - 3600, UTC).isoformat(timespec="seconds")
    concerning = [
        erase("truck", "--where", "body.driver = 'truck-erased'"),
        erase("bus", "--from", an_hour_ago.replace("+00:00", "Z")),
        erase("van"),
    ]
    assert all("not confirmed" in report(it) for it in concerning)
    assert not report(erase("direct")) and "already deleted" in report(erase("gone"))
    site.store("truck", [{"driver": "truck-kept-too"}])
    site.plug()
    eventually("the edge confirms", lambda: all("have erased" in report(it) for it in concerning))
    feed = json.dumps(edge.request("GET", "/api/v1/feeds/telemetry/0?from=oldest"))
    assert "truck-kept" in feed and not any(it in feed for it in ("truck-erased", "van-", "bus-")), feed
    assert edge.telemetry("truck") == [{"driver": "truck-kept"}, {"driver": "truck-kept-too"}]
    assert {it["device"] for it in edge.request("GET", "/api/v1/erasures")["items"]} == {"truck", "van", "bus"}


def path_prefix(cloud: Stamp, edge: Stamp) -> None:
    cloud.create()
    port = int(cloud.file()["nodes"][0]["http"].rsplit(":", 1)[1])

    class ReverseProxy(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            if not (head := self.request.recv(4096)).startswith(b"GET /IoT/v2/"):
                return
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as node:
                node.sendall(head.replace(b"/IoT/v2", b"", 1))
                while data := (source := select.select([node, self.request], [], [])[0][0]).recv(65536):
                    (self.request if source is node else node).sendall(data)

    server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), ReverseProxy)
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    token, url = (
        cloud.scratch("token", cloud.run("edge", "create", NAME)),
        f"http://127.0.0.1:{server.server_address[1]}",
    )
    edge.run("edge", "init", "--upstream", f"{url}/IoT/v2/", "--token-file", token, "--base-port", str(edge.port))
    edge.up()
    eventually("the edge connects", lambda: cloud.request("GET", f"/api/v1/edges/{NAME}")["connected"])


if __name__ == "__main__":
    run_scenario([settings, revert, modules, erasures, path_prefix], sys.argv[1:])
