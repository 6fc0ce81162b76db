"""Shared steps of the model, decoder, anomaly, usage and SLO scenarios."""

import base64
import json
import os
import signal
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from paho.mqtt.client import Client
from paho.mqtt.enums import CallbackAPIVersion
from polling import eventually
from stamp_cluster import Stamp


def api(cluster: Stamp, method: str, path: str, body: object = None) -> Any:
    return cluster.request(method, f"/api/v1/{path}", body)


def store(cluster: Stamp, device: str, bodies: list[Any], **fields: object) -> None:
    """Stores each body exactly once, also during a failover. Bytes are sent as they are, other values as JSON."""
    path = f"/api/v1/devices/{device}"
    eventually(
        "the device exists",
        lambda: cluster.send("GET", path).status == 200 or cluster.send("PUT", path, {}).status < 300,
    )
    items = [
        {
            "body_base64": base64.b64encode(it if isinstance(it, bytes) else json.dumps(it).encode()).decode(),
            "message_id": uuid.uuid4().hex,
        }
        | fields
        for it in bodies
    ]
    while items:
        eventually(
            "the batch is stored", lambda: cluster.send("POST", f"{path}/telemetry/batch", items[:25]).status == 200
        )
        del items[:25]


def sql(cluster: Stamp, query: str) -> Any:
    return api(cluster, "POST", "sql", {"query": query})["rows"]


def alarms(cluster: Stamp, rule: str) -> dict[str, Any]:
    """The values of the open alarms, by device."""
    return {it["device"]: it["values"] for it in api(cluster, "GET", f"alarms?rule={rule}")["items"]}


def series(cluster: Stamp, device: str, value: str) -> Any:
    return cluster.result("device", "series", device, "--value", value, "--from", "-1h", "--step", "1s")["series"][0]


def kill(cluster: Stamp, node: int) -> None:
    os.kill(cluster.file()["nodes"][node - 1]["pid"], signal.SIGKILL)


@contextmanager
def connect(cluster: Stamp, device: str) -> Iterator[Client]:
    client = Client(CallbackAPIVersion.VERSION2, device)
    host, port = cluster.file()["nodes"][0]["mqtt"].rsplit(":", 1)
    client.connect(host, int(port))
    client.loop_start()
    eventually("the device connects", client.is_connected)
    yield client
    client.disconnect()
    client.loop_stop()
