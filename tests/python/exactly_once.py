"""QoS 2, nested streams and refused connections. Usage: exactly_once.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import json
import os
import signal
import sys

from edge_site import Site
from polling import eventually
from raw_clients import RawMqtt, dial, string
from stamp_cluster import Stamp, run_scenario

STREAM = "/tele//Küche 1/$SENSOR,50%"


class Qos2Client:
    """A persistent MQTT 3.1.1 session. All payloads are equal, so only the packet id identifies a message."""

    def __init__(self, cluster: Stamp, node: int, device: str, password: str = "") -> None:
        def connect() -> bool:
            self.mqtt = RawMqtt(dial(cluster.file()["nodes"][node - 1]["mqtt"]))
            fields = b"\0\4MQTT\4\xc0\0\0" + string(device) * 2 + string(password)
            return self.mqtt.exchange(0x10, fields)[3:] == b"\0"

        eventually(f"node {node} accepts {device}", connect)

    def publish(self, owner: str, packet_id: int, dup: bool = False) -> None:
        body = string(f"devices/{owner}/telemetry/{STREAM}") + bytes([0, packet_id]) + b'{"t":1}'
        assert self.mqtt.exchange(0x34 | 8 * dup, body) == bytes([0x50, 2, 0, packet_id])

    def release(self, packet_id: int) -> None:
        assert self.mqtt.exchange(0x62, bytes([0, packet_id])) == bytes([0x70, 2, 0, packet_id])


def streams(cluster: Stamp, device: str) -> list[str]:
    return [it["stream"] for it in cluster.request("GET", f"/api/v1/devices/{device}/telemetry?limit=1000")["items"]]


def kills(cluster: Stamp, _: Stamp) -> None:
    cluster.create(nodes=3, shards=1)
    cluster.request("PUT", "/api/v1/devices/hub", {})
    cluster.request("PUT", "/api/v1/devices/door", {"gateway": "hub"})
    # More than the deduplication window of QoS 1, for each device.
    owners = dict(enumerate(["hub", "door"] * 40, 1))

    def kill(node: int) -> None:
        os.kill(cluster.file()["nodes"][node - 1]["pid"], signal.SIGKILL)

    for number, fault in enumerate(["leader", "leader with the connection", "all nodes"], 1):
        victim = cluster.await_leader()
        other = victim % 3 + 1
        hub = Qos2Client(cluster, other if fault == "leader" else victim, "hub")
        for packet_id, owner in owners.items():
            hub.publish(owner, packet_id, dup=True)
        if fault == "all nodes":
            cluster.down()
            cluster.up()
        else:
            kill(victim)
        if fault == "leader":
            hub.release(1)
            hub.release(2)
        # The client has missed the other PUBRECs.
        hub = Qos2Client(cluster, other, "hub")
        for packet_id, owner in list(owners.items())[2:]:
            hub.publish(owner, packet_id, dup=True)
        for packet_id in owners:
            hub.release(packet_id)
        cluster.up()
        for device in ("hub", "door"):
            assert streams(cluster, device) == [STREAM] * 40 * number, (fault, device, len(streams(cluster, device)))


def edge(cloud: Stamp, local: Stamp) -> None:
    cloud.create()
    site = Site(cloud, local)
    key = site.add("meter")
    site.unplug()
    Qos2Client(local, 1, "meter", key).publish("meter", 1)
    local.signal(signal.SIGKILL)
    local.up()
    meter = Qos2Client(local, 1, "meter", key)
    meter.publish("meter", 1, dup=True)
    meter.release(1)
    site.plug()
    assert streams(cloud, "meter") == [STREAM]


def refusals(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    address = cluster.file()["nodes"][0]["mqtt"]
    will = string("lamp") + string("tele/lamp/LWT" + "\x01" * 2000) + string("Offline") + string("hunter2")
    for first, body in [
        (0x10, b"\0\4MQTT\4\x86\0\0" + will),
        (0x10, b"\0\4MQTT\6\2\0\0" + string("lamp")),
        (0x10, b"\0\4MQTT\4\3\0\0" + string("lamp")),
        (0x10, b"\0\4MQTT\4\2\0\0" + string("a b")),
        (0x30, string("a")),
    ]:
        RawMqtt(dial(address)).exchange(first, body)
    cluster.request("PUT", "/api/v1/devices/off", {"status": "disabled"})
    assert RawMqtt(dial(address)).connect("off") == 5
    lamp = RawMqtt(dial(address))
    assert lamp.connect("lamp") == 0
    assert lamp.exchange(0x30, string("devices/lamp/#")) == b""

    def recorded() -> str:
        return json.dumps(cluster.request("GET", "/api/v1/audit?kind=refused")["items"])

    reasons = [
        "will-topic",
        "unsupported-protocol",
        "malformed",
        "bad-client-id",
        "not-connect",
        "topic-name",
        "disabled",
    ]
    eventually(f"{reasons} are recorded", lambda: all(reason in recorded() for reason in reasons))
    assert "tele/lamp/LWT" in recorded() and "hunter2" not in recorded()


if __name__ == "__main__":
    run_scenario([kills, edge, refusals], sys.argv[1:])
