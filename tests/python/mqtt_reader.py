"""Tests reading feeds over MQTT with paho-mqtt.

Usage: mqtt_reader.py SCENARIO CLUSTER_JSON. Exits with code 0 if all assertions pass.
"""

import json
import queue
import sys
import threading
import time
import uuid
from collections import defaultdict
from typing import Any

import paho.mqtt.client as mqtt
from application import CLUSTER, TIMEOUT, create_tenant, eventually, http, register, request_action, send
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

VERSIONS = [mqtt.MQTTv311, mqtt.MQTTv5]


class Reader:
    """A consumer that reconnects and resubscribes automatically."""

    def __init__(
        self,
        *filters: str,
        name: str = "",
        lasts: bool = False,
        version: Any = mqtt.MQTTv5,
        node: int = 1,
        password: str = CLUSTER["token"],
        user: str = "test",
    ) -> None:
        self.messages: queue.Queue[mqtt.MQTTMessage] = queue.Queue()
        self.granted: queue.Queue[list[int]] = queue.Queue()
        self.refused: queue.Queue[str] = queue.Queue()
        options: dict[str, Any] = {"clean_session": not lasts} if version == mqtt.MQTTv311 else {}
        client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id=name, protocol=version, **options)
        client.username_pw_set(user, password)
        client.reconnect_delay_set(min_delay=1, max_delay=1)

        def connected(_client: Any, _data: Any, _flags: Any, reason: Any, _properties: Any) -> None:
            if reason.is_failure:
                self.refused.put(str(reason))
            else:
                client.subscribe([(text, 1) for text in filters])

        def subscribed(_client: Any, _data: Any, _mid: Any, reasons: Any, _properties: Any) -> None:
            self.granted.put([reason.value for reason in reasons])

        client.on_connect = connected
        client.on_subscribe = subscribed
        client.on_message = lambda _client, _data, message: self.messages.put(message)
        arguments: dict[str, Any] = {}
        if version == mqtt.MQTTv5:
            properties = Properties(PacketTypes.CONNECT)
            properties.SessionExpiryInterval = 3600 if lasts else 0
            arguments = {"clean_start": not lasts, "properties": properties}
        host, port = CLUSTER["nodes"][node - 1]["mqtt"].rsplit(":", 1)
        client.connect(host, int(port), keepalive=20, **arguments)
        client.loop_start()
        self.client = client

    def ready(self) -> "Reader":
        """Waits until all subscriptions are granted."""
        granted = self.granted.get(timeout=TIMEOUT)
        assert all(code <= 1 for code in granted), granted
        return self

    def next(self, device: str) -> mqtt.MQTTMessage:
        """Returns the next message from this device and skips the others."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            message = self.messages.get(timeout=max(deadline - time.monotonic(), 0.01))
            if message.topic.startswith(f"devices/{device}/"):
                return message

    def close(self) -> None:
        """Disconnects cleanly."""
        self.client.disconnect()
        self.client.loop_stop()


def read() -> None:
    """Telemetry arrives unchanged with its properties, changes arrive as JSON, and consumers cannot publish."""
    for version in VERSIONS:
        device = register(f"read-{uuid.uuid4().hex[:8]}")
        everything = Reader("devices/+/telemetry/#", "devices/+/changes/twin", version=version).ready()
        one = Reader(f"devices/{device}/telemetry", version=version, node=2).ready()
        send(device, b'{"t": 1.50}', {"X-Holdfast-Property-room": "kitchen"})
        assert http("PATCH", f"/api/v1/devices/{device}/twin/desired", b'{"lit": true}')[0] == 200
        for reader in (everything, one):
            message = reader.next(device)
            assert (message.topic, message.payload) == (f"devices/{device}/telemetry", b'{"t": 1.50}')
            assert message.qos == 1 and not message.retain
            if version == mqtt.MQTTv5:
                result: Any = message.properties
                properties = dict(result.UserProperty)
                assert properties["room"] == "kitchen" and properties["hf-seq"] == "1", properties
        change = everything.next(device)
        assert change.topic == f"devices/{device}/changes/twin", change.topic
        assert json.loads(change.payload)["device"] == device
        # Birth messages, such as those of Home Assistant, do not close the connection.
        qos = 1 if version == mqtt.MQTTv5 else 0
        everything.client.publish("homeassistant/status", "online", qos=qos, retain=True).wait_for_publish(TIMEOUT)
        send(device, b"2")
        assert everything.next(device).payload == b"2"
        everything.close()
        one.close()


def session() -> None:
    """A persistent session receives missed messages, even on another node. A clean session gets only new ones."""
    for version in VERSIONS:
        unique = uuid.uuid4().hex[:8]
        device = register(f"session-{unique}")
        filters = [f"devices/{device}/telemetry", "devices/+/telemetry/#"]
        first = Reader(*filters, name=f"back-{unique}", lasts=True, version=version).ready()
        send(device, b"0")
        assert first.next(device).payload == b"0"
        first.close()
        for number in range(1, 4):
            send(device, b"%d" % number)
        again = Reader(*filters, name=f"back-{unique}", lasts=True, version=version, node=3).ready()
        received = [again.next(device).payload for _ in range(3)]
        if received[0] == b"0":
            # Redelivered because its acknowledgement had not been committed yet.
            received = [*received[1:], again.next(device).payload]
        assert received == [b"1", b"2", b"3"], received
        again.close()
        send(device, b"4")
        fresh = Reader(*filters, name=f"back-{unique}", version=version).ready()
        send(device, b"5")
        assert fresh.next(device).payload == b"5"
        fresh.close()


def shared() -> None:
    """With a shared subscription, every acknowledged message arrives in order while a member and a node fail."""
    unique = uuid.uuid4().hex[:8]
    text = f"$share/{unique}/devices/+/telemetry/#"
    # Every member receives messages only if every shard has a device.
    by_shard: dict[int, str] = {}
    while len(by_shard) < CLUSTER["shards"]:
        device = register(f"shared-{uuid.uuid4().hex}")
        by_shard[http("GET", f"/api/v1/devices/{device}")[1]["shard"]] = device
    devices = list(by_shard.values())
    members = [Reader(text, node=number).ready() for number in (1, 3, 3)]
    acknowledged: dict[str, int] = defaultdict(int)
    is_stopped = threading.Event()

    def load(some: list[str]) -> None:
        while not is_stopped.is_set():
            for device in some:
                send(device, str(acknowledged[device]).encode())
                acknowledged[device] += 1
            time.sleep(0.02)

    senders = [threading.Thread(target=load, args=(devices[part::3],)) for part in range(3)]
    received: list[dict[str, list[int]]] = [defaultdict(list) for _ in members]

    def collect() -> int:
        for member, seen in zip(members, received, strict=True):
            while not member.messages.empty():
                message = member.messages.get()
                device = message.topic.split("/")[1]
                if device in acknowledged:
                    seen[device].append(int(message.payload))
        return sum(len({value for seen in received for value in seen[device]}) for device in devices)

    def shares() -> bool:
        before = [sum(map(len, seen.values())) for seen in received]
        time.sleep(1)
        collect()
        after = [sum(map(len, seen.values())) for seen in received]
        return all(now > then for then, now in zip(before, after, strict=True))

    try:
        for sender in senders:
            sender.start()
        eventually("every member has an assignment", shares)
        members[1].client.disconnect()
        eventually("the other members continue", lambda: collect() > sum(acknowledged.values()) - 60)
        request_action("kill 2")
        request_action("start 2")
        request_action("kill 1")
        time.sleep(3)
        request_action("start 1")
        is_stopped.set()
        for sender in senders:
            sender.join()
        eventually("everything was received", lambda: collect() == sum(acknowledged.values()))
    finally:
        is_stopped.set()
        for member in members:
            member.close()
    total = sum(acknowledged.values())
    repeated = sum(len(values) for seen in received for values in seen.values()) - total
    print(f"{total} messages, {repeated} of them redelivered")
    assert repeated < total / 2
    for seen in received:
        for device, values in seen.items():
            first = list(dict.fromkeys(values))
            assert first == sorted(first), f"{device}: out of order"


def unauthorized() -> None:
    """A tenant receives only its own messages, and an invalid token is rejected."""
    unique = uuid.uuid4().hex[:8]
    tenant = {"Holdfast-Tenant": f"t{unique}"}
    token = create_tenant(f"t{unique}")
    theirs = Reader("devices/+/telemetry/#", password=token["token"]).ready()
    own = Reader("devices/+/telemetry/#", user=f"ops@t{unique}").ready()
    ours = Reader("devices/+/telemetry/#").ready()
    send(register(f"mine-{unique}"), b"1")
    send(register(f"theirs-{unique}", tenant), b"2", tenant)
    for reader in (theirs, own):
        assert reader.next(f"theirs-{unique}").payload == b"2"
        topics = {message.topic.split("/")[1] for message in list(reader.messages.queue)}
        assert f"mine-{unique}" not in topics, topics
        reader.close()
    ours.next(f"mine-{unique}")
    ours.close()
    wrong = Reader("devices/#", password="hft-0123456789ab-wrong")
    assert "uthor" in wrong.refused.get(timeout=TIMEOUT)
    wrong.close()
    # Revoking a token closes its connections.
    revoked = Reader("devices/#", password=token["token"]).ready()
    assert http("DELETE", f"/api/v1/tokens/{token['id']}", headers=tenant)[0] in (200, 204)
    revoked.refused.get(timeout=TIMEOUT)
    revoked.close()


if __name__ == "__main__":
    {"read": read, "session": session, "shared": shared, "unauthorized": unauthorized}[sys.argv[1]]()
