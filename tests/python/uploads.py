"""Slow uploads, and the erasure of uploads. Usage: uploads.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import sys
from contextlib import suppress
from http.client import HTTPConnection
from typing import Any
from urllib.parse import quote

from polling import eventually
from secure_cluster import files_with, restart
from stamp_cluster import Stamp, run_scenario

SECRET = b"q7Zk2Xw9Jv4Rb8Nm"


def start(cluster: Stamp) -> None:
    cluster.environment.setdefault("HOLDFAST_UPLOADS_URL", str(cluster.directory.with_name("uploads")))
    cluster.environment["HOLDFAST_UPLOADS_NOTIFICATIONS"] = "true"
    cluster.create(shards=1)
    cluster.run("tenant", "create", "acme")


class Upload:
    def __init__(self, cluster: Stamp, device: str, name: str = "log.bin", tenant: str = "") -> None:
        cluster.send("PUT", f"/api/v1/devices/{device}", {}, tenant=tenant)
        self.grant = cluster.request("POST", f"/devices/{device}/files", {"blobName": name}, tenant)
        self.url = f"/uploads/{quote(self.grant['blobName'])}{self.grant['sasToken']}"

    def begin(self, size: int, first: bytes, query: str = "", **headers: str) -> HTTPConnection:
        connection = HTTPConnection(self.grant["hostName"], timeout=60)
        connection.request("PUT", self.url + query, first, {"Content-Length": str(size)} | headers)
        return connection

    def put(self, content: bytes, query: str = "") -> int:
        return self.begin(len(content), content, query).getresponse().status

    def exists(self) -> bool:
        return self.begin(0, b"", "", **{"If-None-Match": "*"}).getresponse().status == 409


def usage(cluster: Stamp, resource: str) -> float:
    return cluster.metric(f'holdfast_upload_usage{{resource="{resource}"}}')


def tier(report: Any) -> Any:
    return next(it for it in report["tiers"] if it["tier"] == "uploads")


def slow_devices(cluster: Stamp, _: Stamp) -> None:
    cluster.environment["HOLDFAST_LIMITS_HTTP_CONNECTIONS_MAX"] = "400"
    start(cluster)
    slow = [Upload(cluster, f"camera-{n}").begin(200 << 20, bytes(900_000)) for n in range(250)]
    root = cluster.directory.with_name("uploads")
    eventually("the tenant's memory is used up", (root / "_blocks").exists)
    content = SECRET * 1_000_000
    assert Upload(cluster, "door").put(content) == 201
    assert (root / "default/door/log.bin").read_bytes() == content
    assert usage(cluster, "buffer_bytes") < 129 << 20

    for n in range(50):
        slow.append(Upload(cluster, f"late-{n}").begin(200 << 20, b""))
    assert slow[-1].getresponse().status == 503, "the tenant has used its connections"
    eventually("a small file is accepted", lambda: Upload(cluster, "door").put(b"small") == 201)
    assert Upload(cluster, "door", tenant="acme").put(content) == 201
    assert usage(cluster, "requests") >= 250
    for connection in slow:
        connection.close()
    eventually("everything is released", lambda: cluster.metric("holdfast_upload_usage") == 0)
    assert [it.parent.name for it in root.rglob("*") if it.is_file()] == ["door", "door"]


def erasure(cluster: Stamp, _: Stamp) -> None:
    start(cluster)
    kept = [Upload(cluster, "car-70"), Upload(cluster, "car-7", tenant="acme")]
    file, block = Upload(cluster, "car-7", "trips/été [1].gpx"), "&comp=block&blockid=YQ"
    for upload in [*kept, file]:
        assert {upload.put(SECRET if upload is file else b"kept", query) for query in ("", block)} == {201}
    result = {"correlationId": file.grant["correlationId"], "isSuccess": True}
    cluster.request("POST", "/devices/car-7/files/notifications", result)
    create = ("erase", "create", "--device", "car-7")
    assert tier(cluster.result(*create, "--dry-run"))["records"] == 2
    assert tier(cluster.result(*create, "--where", "stream = 'file-upload'", "--dry-run"))["records"] == 0
    buffered = Upload(cluster, "car-7", "a").begin(len(SECRET) + 1, SECRET)
    streaming = Upload(cluster, "car-7", "b").begin(20 << 20, SECRET * 600_000)
    eventually("both are in progress", lambda: usage(cluster, "requests") == 2)

    report = cluster.result(*create, "--wait")
    assert tier(report)["records"] >= 2, report
    assert streaming.getresponse().status == 403
    cluster.run("erase", "verify", report["id"])
    kept.append(Upload(cluster, "car-7", "of the next owner"))
    assert {kept[-1].put(b"kept", query) for query in ("", block)} == {201}
    buffered.send(b"x")
    assert (buffered.getresponse().status, file.put(SECRET)) == (403, 403)
    cluster.run("erase", "verify", report["id"])
    assert cluster.telemetry("car-7") == []
    assert files_with(SECRET.decode(), cluster.directory.with_name("uploads")) == []
    assert not Upload(cluster, "car-7", "trips/été [1].gpx").exists()
    for upload in kept:
        assert upload.exists()
        assert upload.put(b"<BlockList><Latest>YQ</Latest></BlockList>", "&comp=blocklist") == 201

    if "HOLDFAST_UPLOADS_ENDPOINT" in cluster.environment:
        restart(cluster, uploads_endpoint=f"http://127.0.0.1:{cluster.port + 50}")
        assert "uploads.url" in cluster.run("erase", "verify", report["id"], code=1)


def unmounted_store(cluster: Stamp, _: Stamp) -> None:
    backups = cluster.directory.with_name("backups")
    cluster.environment |= {"HOLDFAST_BACKUP_URL": str(backups), "HOLDFAST_BACKUP_INTERVAL": "1s"}
    start(cluster)
    assert Upload(cluster, "car-7").put(SECRET) == 201
    root = cluster.directory.with_name("uploads")
    (root / "default/car-7/left by a crash#1").write_bytes(SECRET)
    upload = Upload(cluster, "car-7", "later")
    eventually("the store is marked", lambda: list(root.glob("_holdfast-*")))
    eventually("the backup store is marked", lambda: list(backups.glob("_holdfast-*")))
    cluster.run("cluster", "dependencies")
    volume = root.rename(root.with_name("volume"))
    root.mkdir(exist_ok=True)
    assert upload.put(SECRET) == 503
    restart(cluster)
    eventually("the probe fails", lambda: "mount the store" in cluster.run("status", code=None))
    cluster.run("status", code=69)
    created = cluster.result("erase", "create", "--device", "car-7")["id"]
    eventually("the tier fails", lambda: tier(cluster.result("erase", "show", created))["state"] == "retrying")
    assert "mount the store" in cluster.run("erase", "verify", created, code=1)

    def mount() -> bool:
        with suppress(OSError):
            volume.rename(root)
        return not volume.exists()

    eventually("the store is back", mount)
    cluster.run("cluster", "dependencies")
    cluster.run("erase", "show", created, "--wait")
    cluster.run("erase", "verify", created)
    assert not (root / "default").exists()
    cluster.down()
    marker = next(backups.glob("_holdfast-*"))
    marker.rmdir()
    cluster.up()
    assert str(marker) in cluster.run("erase", "verify", created, code=1)
    assert str(marker) in cluster.run("backup", "create", code=69)
    assert str(marker) in str(cluster.request("GET", "/api/v1/backups"))
    marker.mkdir()
    (root / "default/car-7").mkdir(parents=True)
    (root / "default/car-7/copied back").write_bytes(SECRET)
    cluster.run("erase", "verify", created, code=1)
    del cluster.environment["HOLDFAST_UPLOADS_URL"]
    restart(cluster)
    assert "uploads.url is not set" in cluster.run("erase", "verify", created, code=1)


if __name__ == "__main__":
    run_scenario([slow_devices, erasure, unmounted_store], sys.argv[1:])
