"""What SLOs count when devices are not served. Usage: slo_counting.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import json
import re
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any

from polling import eventually
from raw_clients import RawMqtt
from secure_cluster import config
from stamp_cluster import Stamp, run_scenario
from telemetry_steps import api, connect, kill

LISTENERS = ["mqtt", "mqtts", "ws", "wss", "http", "https", "amqp", "amqps"]
THRESHOLD_SECS = 1


def put(cluster: Stamp, indicator: str, tenant: str = "", **fields: object) -> None:
    cluster.request("PUT", f"/api/v1/slos/{indicator}", {"indicator": indicator, "target": 0.999} | fields, tenant)


def show(cluster: Stamp, name: str, tenant: str = "") -> Any:
    response = cluster.send("GET", f"/api/v1/slos/{name}", tenant=tenant)
    return response.body if response.status == 200 else {}


def await_evaluations(cluster: Stamp, name: str, count: int) -> None:
    seen: set[str | None] = {None}

    def is_done() -> bool:
        seen.add(show(cluster, name).get("evaluated_at"))
        return len(seen) > count + 1

    eventually("the SLO is evaluated", is_done)


def configure(cluster: Stamp, section: str, key: str, value: object) -> None:
    for node in cluster.file()["nodes"]:
        file, header = config(cluster, node["id"]), f"[{section}]\n"
        text = re.sub(rf"(?m)^{key} *=.*\n", "", file.read_text())
        text += "" if f"\n{header}" in text else f"\n{header}"
        file.write_text(text.replace(f"\n{header}", f"\n{header}{key} = {json.dumps(value)}\n"))
    cluster.run("cluster", "reload")


def probe(cluster: Stamp) -> Any:
    items = api(cluster, "GET", "cluster/dependencies?probe=true")["items"]
    return next((it for it in items if it["dependency"] == "listeners" and it["node"] == 1), {})


def dial(cluster: Stamp, listener: str, device: str, tenant: str) -> tuple[socket.socket, int]:
    """Returns the connection and the return code of its CONNACK."""
    host, port = cluster.file()["nodes"][0][listener].rsplit(":", 1)
    stream = socket.create_connection((host, int(port)), 30)
    if listener == "mqtts":
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        stream = context.wrap_socket(stream)
    body = b"\0\4MQTT\4\x82\0\0" + b"".join(bytes([0, len(it)]) + it.encode() for it in (device, f"{device}@{tenant}"))
    stream.sendall(bytes([0x10, len(body)]) + body)
    return stream, stream.recv(4)[3]


def listeners(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    for tenant in ("acme", "small"):
        cluster.run("tenant", "create", tenant)
    cluster.run("tenant", "update", "small", "--max-connections", "1")
    assert not probe(cluster)
    for tenant in ("default", "acme", "small"):
        put(cluster, "ingest", tenant)
    working = f"published through {', '.join(LISTENERS)}"
    eventually("every listener works", lambda: probe(cluster).get("detail") == working)
    configure(cluster, "proxy", "protocol_listeners", [it for it in LISTENERS if it != "http"])
    configure(cluster, "proxy", "protocol_networks", ["127.0.0.1"])
    assert probe(cluster)["detail"] == working and cluster.metric("holdfast_proxy_headers_total") >= 7
    configure(cluster, "proxy", "protocol_networks", ["192.0.2.1"])
    assert api(cluster, "GET", "devices")["items"] == [] and cluster.metric("holdfast_listener_up") == 8

    held, code = dial(cluster, "mqtt", "first", "small")
    assert code == 0 and dial(cluster, "mqtt", "second", "small")[1] == 3
    await_evaluations(cluster, "ingest", 1)
    assert [show(cluster, "ingest", it)["total"] for it in ("default", "acme", "small")] == [0, 0, 0]

    configure(cluster, "limits", "connections_max", 1)
    for listener in ("mqtt", "mqtts") * 20:
        stream, code = dial(cluster, listener, "pump", "acme")
        stream.close()
        assert code == 3
    assert "mqtts (" in cluster.run("status", code=69) and "https (" not in probe(cluster)["detail"]
    eventually("the refusals count", lambda: show(cluster, "ingest", "acme")["bad"] >= 40)
    eventually("an idle tenant has downtime", lambda: show(cluster, "ingest")["downtime_secs"])
    idle = show(cluster, "ingest")
    assert idle["bad"] <= 1 + idle["downtime_secs"] / 5, idle
    held.close()


def unrelated_refusal(cluster: Stamp, _: Stamp) -> None:
    def wake_up(messages: int) -> socket.socket:
        stream, code = dial(cluster, "mqtt", "sensor", "default")
        assert code == 0
        for _ in range(messages):
            RawMqtt(stream).publish("devices/sensor/telemetry")
        return stream

    cluster.create()
    put(cluster, "ingest", threshold="3s")
    await_evaluations(cluster, "ingest", 1)
    with wake_up(1):
        configure(cluster, "limits", "connections_max", 1)
        assert dial(cluster, "mqtt", "other", "default")[1] == 3
    configure(cluster, "limits", "connections_max", 100)
    time.sleep(8)  # the sensor sleeps
    wake_up(3).close()
    await_evaluations(cluster, "ingest", 2)
    assert show(cluster, "ingest")["good"] == 4, show(cluster, "ingest")


def deliveries(cluster: Stamp, _: Stamp) -> None:
    cluster.create(nodes=3)
    put(cluster, "delivery", threshold="1s")
    doors = [f"door-{number}" for number in range(8)]

    def send_to_all() -> None:
        for door in doors:
            api(cluster, "POST", f"devices/{door}/messages", {"payload": "open"})

    for door in doors:
        api(cluster, "PUT", f"devices/{door}", {})
    send_to_all()
    eventually("stuck messages are bad", lambda: show(cluster, "delivery")["bad"] == 8)
    send_to_all()
    time.sleep(1.1)  # the threshold
    api(cluster, "DELETE", "devices/door-1/messages")
    api(cluster, "DELETE", "devices/door-2")
    with connect(cluster, "door-3") as device:
        device.subscribe("devices/door-3/messages/#", 1)
        eventually("they are acknowledged", lambda: not api(cluster, "GET", "devices/door-3/messages")["items"])
    kill(cluster, 2)
    eventually("the late ones are bad", lambda: show(cluster, "delivery").get("bad", 0) >= 16)
    await_evaluations(cluster, "delivery", 2)
    status = show(cluster, "delivery")
    # A slow failover is downtime.
    assert status["good"] == 0 and status["bad"] <= 16 + 2 * status["downtime_secs"], status


def compare(cluster: Stamp, secs: int, fault: Callable[[], None]) -> None:
    """Runs `fault` under load. The SLO's bad events must be within 5 % of the simulator's late messages."""
    put(cluster, "ingest", threshold=f"{THRESHOLD_SECS}s")
    out = str(cluster.directory.parent / "run")
    load = ["--devices", "60", "--rate", "120", "--duration", f"{secs}s", "--tenant", "default", "--no-audit"]
    command = [cluster.binary, "sim", "run", *load, "--out", out, "--dir", str(cluster.directory)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as run:
        try:
            eventually("the load has begun", lambda: show(cluster, "ingest").get("good", 0) > 120)
            fault()
            run.wait(secs + 120)
        finally:
            run.kill()
    history = subprocess.check_output([cluster.binary, "sim", "history", out], text=True).splitlines()
    messages = [it for it in map(json.loads, history) if it["kind"] == "telemetry"]
    late = sum(it["outcome"] != "ok" or it["done_us"] - it["intended_us"] > THRESHOLD_SECS * 1e6 for it in messages)
    await_evaluations(cluster, "ingest", 2)
    status = show(cluster, "ingest")
    print(f"simulator: {late} of {len(messages)}; SLO: {status['bad']} of {status['total']}")
    assert late and abs(status["bad"] - late) <= 0.05 * late, (late, status)


def lost_quorum(cluster: Stamp, _: Stamp) -> None:
    def fault() -> None:
        kill(cluster, 2)
        kill(cluster, 3)
        time.sleep(12)  # the length of the outage
        cluster.up()

    cluster.create(nodes=3)
    compare(cluster, 45, fault)


if __name__ == "__main__":
    run_scenario([listeners, unrelated_refusal, deliveries, lost_quorum], sys.argv[1:])
