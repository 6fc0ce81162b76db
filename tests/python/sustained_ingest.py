"""Tests shared packs, compression, batching and benchmarks. Usage: sustained_ingest.py SCENARIO BINARY DIRECTORY PORT"""

import base64
import json
import random
import signal
import subprocess
import sys
import time
from typing import Any
from xml.etree import ElementTree

import paho.mqtt.client as mqtt
from paho.mqtt.enums import CallbackAPIVersion
from polling import eventually
from stamp_cluster import Stamp, run_scenario

DEVICES = ("kept", "deleted", "erased")


def start(stamp: Stamp, nodes: int) -> None:
    stamp.up("--nodes", str(nodes), "--shards", "1", "--base-port", str(stamp.port), "--no-archive")
    eventually("the feature level is active", lambda: stamp.metric("holdfast_feature_level") >= 2)


def publish(stamp: Stamp, device: str, bodies: list[Any]) -> None:
    stamp.request("PUT", f"/api/v1/devices/{device}", {})
    stamp.request("POST", f"/api/v1/devices/{device}/telemetry/batch", [{"body": body} for body in bodies])


def feed(stamp: Stamp) -> list[Any]:
    return [it["event"]["body"] for it in stamp.request("GET", "/api/v1/feeds/telemetry/0?from=oldest")["items"]]


def copies(stamp: Stamp, bodies: list[Any], files: str) -> list[int]:
    """Restarts the cluster to flush its state. Compression may split a text, so several parts are counted."""
    stamp.down()
    stored = b"".join(file.read_bytes() for file in stamp.directory.glob(f"node-1/data/{files}") if file.is_file())
    stamp.up()
    return [max(stored.count(body["text"][at : at + 20].encode()) for at in range(0, 800, 100)) for body in bodies]


def stored_once(stamp: Stamp, _: Stamp) -> None:
    start(stamp, 1)
    rng = random.Random(1)
    sent = {it: [{"n": n, "text": base64.b64encode(rng.randbytes(600)).decode()} for n in range(10)] for it in DEVICES}
    for device, bodies in sent.items():
        publish(stamp, device, bodies)
    everything = [body for bodies in sent.values() for body in bodies]
    # Reading also writes the buffered rows to the store.
    assert {device: stamp.telemetry(device) for device in DEVICES} == sent
    assert 30 * 800 < stamp.metric("holdfast_state_shared_bytes_total") < 30 * 1000
    assert copies(stamp, everything, "state/*.sst") == [1] * 30

    stamp.request("DELETE", "/api/v1/devices/deleted")
    assert feed(stamp) == everything
    for selection in (["erased"], ["kept", "--where", "body.n = 0"]):
        stamp.run("erase", "verify", stamp.result("erase", "create", "--wait", "--device", *selection)["id"])
    assert copies(stamp, sent["erased"] + sent["kept"][:1], "**/*") == [0] * 11
    assert stamp.telemetry("kept") == sent["kept"][1:]
    assert feed(stamp) == sent["kept"][1:] + sent["deleted"]


def compressed_log(stamp: Stamp, _: Stamp) -> None:
    start(stamp, 3)
    bodies = [{"n": n, "text": "temperature " * 200} for n in range(80)]
    publish(stamp, "pump", bodies)
    stamp.signal(signal.SIGKILL)
    logs = b"".join(file.read_bytes() for file in stamp.directory.glob("node-*/data/log/*.log"))
    assert 0 < logs.count(b"rature") < len(bodies)
    stamp.down()
    stamp.up()
    assert stamp.telemetry("pump") == bodies
    eventually("the feed has all messages", lambda: feed(stamp) == bodies)


def slow_devices(stamp: Stamp, _: Stamp) -> None:
    """All devices use node 1, so their messages take both the local and the forwarded path."""
    stamp.up("--nodes", "3", "--shards", "3", "--base-port", str(stamp.port), "--no-archive")
    eventually("the feature level is active", lambda: stamp.metric("holdfast_feature_level") >= 3)
    clients = {name: mqtt.Client(CallbackAPIVersion.VERSION2, name) for name in (f"meter-{n}" for n in range(12))}
    for client in clients.values():
        client.connect("127.0.0.1", stamp.port)
        client.loop_start()
    eventually("the devices are connected", lambda: all(client.is_connected() for client in clients.values()))
    bodies = [{"n": n} for n in range(5)]
    for body in bodies:
        # The pause makes them slow devices.
        time.sleep(0.3)
        sent = [client.publish(f"devices/{name}/telemetry", json.dumps(body), 1) for name, client in clients.items()]
        for message in sent:
            message.wait_for_publish(30)
            assert message.is_published()
    assert stamp.metric("holdfast_telemetry_deferred_total") > 0
    stamp.signal(signal.SIGKILL)
    stamp.down()
    stamp.up()
    assert [stamp.telemetry(name) for name in clients] == [bodies] * len(clients)


def benchmark(stamp: Stamp, _: Stamp) -> None:
    stamp.directory.mkdir()
    chart = stamp.directory / "chart.svg"
    command = ["bench", "--section", "sustained", "--devices", "10", "--repetitions", "1", "--duration", "2s"]
    command += ["--sustained-duration", "2s", "--compare", "mosquitto", "--chart", str(chart), "--output", "json"]
    assert "not a holdfast binary" in stamp.run(*command, "--baseline", "/bin/true", code=75)
    in_memory = [stamp.binary, *command, "--baseline", "/bin/true", "--dir", "/dev/shm"]
    assert "in-memory file system" in subprocess.run(in_memory, capture_output=True, text=True, check=False).stderr
    measures = {(it["who"], it["name"]): it["median"] for it in json.loads(stamp.run(*command))["measures"]}
    for who in ("holdfast", "mosquitto"):
        assert measures[who, "sustained, incompressible, window 16: throughput"] > 0
    assert measures["holdfast", "sustained, JSON, window 1: at 50 % of the maximum, p99.9"] > 0
    assert "nothing is stored" in ElementTree.parse(chart).getroot().itertext()


def fleet_benchmark(stamp: Stamp, _: Stamp) -> None:
    stamp.directory.mkdir()
    command = ["bench", "--section", "fleet", "--fleet-parts", "load", "--fleet-devices", "20", "--fleet-rates", "100"]
    command += ["--fleet-expiry", "count", "--fleet-retention", "1s", "--fleet-duration", "2s", "--warm-up", "1s"]
    command += ["--repetitions", "1", "--compare", "none", "--output", "json"]
    measures = {it["name"]: it["median"] for it in json.loads(stamp.run(*command))["measures"]}
    for metric in ("throughput", "server CPU", "p99", "memory", "state store"):
        assert measures[f"fleet, 100 msg/s, expiry by count: {metric}"] > 0


if __name__ == "__main__":
    run_scenario([stored_once, compressed_log, slow_devices, benchmark, fleet_benchmark], sys.argv[1:])
