"""Kills leaders and workers and blocks the object store while every node flushes and compacts."""

import contextlib
import itertools
import os
import signal
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from pathlib import Path

from archive_cluster import ArchiveCluster
from polling import eventually

DEVICES = [f"d{number}" for number in range(8)]
NODES = (1, 2, 3)


class StoreProxy:
    """Forwards to the store. Once armed, it stops all traffic in the middle of the next Parquet upload."""

    def __init__(self, port: int) -> None:
        self.port, self.listener = port, socket.create_server(("127.0.0.1", 0))
        self.is_armed, self.is_open = False, threading.Event()
        self.is_open.set()
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            client, server = self.listener.accept()[0], socket.create_connection(("127.0.0.1", self.port))
            for pair in ((client, server), (server, client)):
                threading.Thread(target=self.forward, args=pair, daemon=True).start()

    def forward(self, source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                if self.is_armed and data.startswith(b"PUT ") and b".parquet" in data[:300]:
                    self.is_armed = False
                    self.is_open.clear()
                self.is_open.wait()
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)


def kill_worker(cluster: ArchiveCluster) -> bool:
    """Kills one file worker of the cluster's nodes, if one appears within a second."""
    nodes = {str(node["pid"]) for node in cluster.file()["nodes"]}
    for _ in range(50):
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError, IndexError):
                parent = (process / "stat").read_text().rpartition(")")[2].split()[1]
                if parent in nodes and b"\0files\0" in (process / "cmdline").read_bytes():
                    os.kill(int(process.name), signal.SIGKILL)
                    return True
        time.sleep(0.02)
    return False


def send(cluster: ArchiveCluster, stop: threading.Event) -> None:
    """Retries each message until it is acknowledged, so that no outcome stays unknown."""
    for number in itertools.takewhile(lambda _: not stop.wait(0.02), itertools.count()):
        payload = b'{"v": 1, "field%d": %d}' % (number // 100, number)
        for attempt in range(600):
            with contextlib.suppress(OSError, HTTPException):
                cluster.send(DEVICES[number % 8], payload, NODES[(number + attempt) % 3], Idempotency_Key=str(number))
                break
            time.sleep(0.1)
        else:
            raise AssertionError(f"message {number} was not acknowledged")


def compete(cluster: ArchiveCluster, node: int, stop: threading.Event) -> None:
    """Requests the same work as the other nodes, so that commits conflict."""
    for operation in itertools.takewhile(lambda _: not stop.wait(0.5), itertools.cycle(["flush", "compact"])):
        with contextlib.suppress(OSError, HTTPException):
            cluster.request("POST", f"/api/v1/archive/{operation}", node=node)


def inject_faults(cluster: ArchiveCluster, proxy: StoreProxy, node: int) -> None:
    eventually("a worker is killed", lambda: kill_worker(cluster))
    proxy.is_armed = True
    eventually("an upload is blocked", lambda: not proxy.is_open.is_set())
    os.kill(cluster.file()["nodes"][node - 1]["pid"], signal.SIGKILL)
    sent = len(cluster.acknowledged)
    eventually("ingest continues without the store", lambda: len(cluster.acknowledged) > sent + 50)
    proxy.is_open.set()
    cluster.run("cluster", "start", str(node))


def drill(cluster: ArchiveCluster) -> None:
    endpoint = os.environ["HOLDFAST_ARCHIVE_ENDPOINT"]
    proxy = StoreProxy(int(endpoint.rpartition(":")[2]))
    cluster.environment["HOLDFAST_ARCHIVE_ENDPOINT"] = f"http://127.0.0.1:{proxy.listener.getsockname()[1]}"
    cluster.environment["HOLDFAST_ARCHIVE_FLUSH_INTERVAL"] = "1s"
    cluster.create(3)
    cluster.register(*DEVICES)
    cluster.request("PUT", "/api/v1/retention-policies/default", b'{"rollups": [{"every": "1h"}]}')
    stop = threading.Event()
    with ThreadPoolExecutor(4) as pool:
        tasks = [pool.submit(send, cluster, stop), *(pool.submit(compete, cluster, node, stop) for node in NODES)]
        try:
            for node in NODES:
                inject_faults(cluster, proxy, node)
        finally:
            stop.set()
            proxy.is_open.set()
        for task in tasks:
            task.result()
    eventually("the archive catches up by itself", lambda: cluster.status()["lag_records"] == 0)
    keys = {name: os.environ[f"HOLDFAST_ARCHIVE_{name}"] for name in ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY")}
    access = {f"s3.{name.lower().replace('_', '-')}": value for name, value in keys.items()}
    cluster.assert_complete(access | {"s3.endpoint": endpoint, "s3.region": "us-east-1", "s3.resolve-region": "false"})
    assert cluster.sql("""SELECT sum("sum") FROM telemetry_1h WHERE field = 'v'""") == [[len(cluster.acknowledged)]]
