"""Edge nodes with real devices. Usage: edges.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import json
import os
import shutil
import signal
import sys
import time
import urllib.request
from datetime import datetime
from typing import Any

import paho.mqtt.client as mqtt
from edge_site import NAME, Site
from mock_webhook import start_webhook
from paho.mqtt.enums import CallbackAPIVersion
from polling import eventually
from stamp_cluster import Stamp, run_scenario


class Device:
    """Records what it receives, and echoes method calls."""

    def __init__(self, node: Stamp, name: str, key: str, tenant: str = "default") -> None:
        self.prefix = f"devices/{name}/"
        self.received: list[tuple[str, Any]] = []
        codes: list[int] = []
        self.client = mqtt.Client(CallbackAPIVersion.VERSION2, name, protocol=mqtt.MQTTv5, reconnect_on_failure=False)
        self.client.username_pw_set(f"{name}@{tenant}", key)
        self.client.on_connect = lambda _c, _u, _f, code, _p: codes.append(code.value)
        self.client.on_subscribe = lambda *_: codes.append(0)
        self.client.on_message = lambda _c, _u, message: self.receive(message)
        self.client.connect("127.0.0.1", node.port)
        self.client.loop_start()
        eventually("a CONNACK", lambda: codes)
        self.code, self.is_accepted = codes[0], codes[0] == 0
        if self.is_accepted:
            self.client.subscribe([(self.prefix + topic, 1) for topic in ("twin/desired", "messages/#", "methods/#")])
            eventually("a SUBACK", lambda: len(codes) == 2)

    def receive(self, message: mqtt.MQTTMessage) -> None:
        levels, body = message.topic.split("/"), json.loads(message.payload)
        self.received.append((levels[2], body))
        if levels[2] == "methods":
            self.client.publish(f"{self.prefix}methods/res/{levels[-1]}", json.dumps({"status": 200, "payload": body}))

    def of(self, kind: str) -> list[Any]:
        return [body for received, body in self.received if received == kind]

    def publish(self, topic: str, body: object) -> None:
        sent = self.client.publish(self.prefix + topic, json.dumps(body), 1)
        sent.wait_for_publish(60)
        assert sent.is_published()


def outage(cloud: Stamp, edge: Stamp) -> None:
    cloud.create(nodes=3)
    cloud.run("tenant", "create", "acme")
    site = Site(cloud, edge, "acme", local="stream = 'raw'")
    key, stolen_key = site.add("pump", desired={"rpm": 1}), site.add("stolen")
    for name in ("moved", "deleted"):
        site.add(name)
    assert not Device(cloud, "pump", key, "acme").is_accepted
    assert not Device(edge, "pump", stolen_key, "acme").is_accepted
    assert cloud.request("GET", "/api/v1/edges")["items"] == []
    assert "upstream" in edge.run("device", "create", "local", code=65)
    pump = Device(edge, "pump", key, "acme")
    eventually("presence", lambda: site.api("GET", "devices/pump")["connection"]["via"] == NAME)
    assert site.api("POST", "devices/pump/methods/echo", {"payload": 7}) == {"status": 200, "payload": 7}

    site.unplug()
    assert cloud.send("POST", "/api/v1/devices/pump/methods/echo", {}, tenant="acme").status in (404, 409)
    for number in range(30):
        pump.publish(["telemetry/debug", "telemetry", "telemetry/alarm"][number % 3], number)
    pump.publish("telemetry/raw", -1)
    pump.publish("twin/reported/1", {"rpm": 1})
    for name in ("stolen", "moved", "deleted"):
        site.store(name, ["before"])
    edge.signal(signal.SIGKILL)
    killed_at = time.time()
    edge.up()
    site.api("PATCH", "devices/pump/twin", {"desired": {"rpm": 2}})
    for number in range(20):
        site.api("POST", "devices/pump/messages", {"payload": number})
    site.api("PATCH", "devices/stolen", {"status": "disabled"})
    site.api("PATCH", "devices/moved", {"gateway": None})
    site.api("DELETE", "devices/deleted")
    pump, stolen = Device(edge, "pump", key, "acme"), Device(edge, "stolen", stolen_key, "acme")
    assert stolen.is_accepted
    for name in ("stolen", "moved"):
        site.store(name, ["after"])
    site.api("PUT", "devices/stolen/credentials", {"type": "keys"})

    site.plug()
    stored = site.stored("pump")
    assert [it["body"] for it in stored] == [*range(2, 30, 3), *range(1, 30, 3), *range(0, 30, 3)]
    assert all(datetime.fromisoformat(it["device_time"]).timestamp() < killed_at for it in stored)
    assert site.api("GET", "devices/pump/twin")["reported"] == {"rpm": 1}
    assert (cloud.telemetry("stolen", "acme"), cloud.telemetry("moved", "acme")) == (["before"], ["before", "after"])
    eventually("the changes arrive", lambda: pump.of("messages") == list(range(20)) and pump.of("twin"))
    assert pump.of("twin") == [{"rpm": 2, "$version": 2}] and not site.has("moved") and not site.has("deleted")
    eventually("the revocation disconnects", lambda: not stolen.client.is_connected())
    eventually("messages complete", lambda: not site.api("GET", "devices/pump/messages")["items"])
    eventually("rejections are counted", lambda: cloud.metric("holdfast_edge_rejected_messages_total") == 2)


def webhook(node: Stamp, name: str) -> list[bytes]:
    received: list[bytes] = []
    port = start_webhook(received.append)
    with (node.directory / "node-1" / "node.toml").open("a") as file:
        file.write(f'\n[destinations.{name}]\nurl = "http://127.0.0.1:{port}"\n')
    node.run("cluster", "reload")
    return received


def rules(cloud: Stamp, edge: Stamp) -> None:
    cloud.create()
    site = Site(cloud, edge)
    siren, pager = webhook(edge, "siren"), webhook(cloud, "pager")
    site.api("PUT", "tables/limits", [{"id": "pump", "max": 80}, {"id": "elsewhere", "max": 1}])
    actions = [{"twin": {"desired": {"valve": "closed", "fan": 9}}}, {"webhook": "siren"}, {"webhook": "pager"}]
    hot = {"run_at": "edge", "raise": "body.t > ref.limits.max", "then": actions}
    site.run("rule", "put", cloud.scratch("hot.json", json.dumps(hot)))
    site.api(
        "PUT", "rules/lock", {"run_at": "edge", "raise": "body.lock", "then": [{"twin": {"tags": {"locked": True}}}]}
    )
    site.api("PUT", "rules/locked", {"run_at": "edge", "where": "tags.locked = true", "raise": "true"})
    site.api("PUT", "rules/gone", {"on": "session", "raise": "change = 'disconnected'", "where": "id = 'pump'"})
    key = site.add("pump", desired={"valve": "open", "fan": 1})
    pump = Device(edge, "pump", key)
    assert edge.send("GET", "/api/v1/rules/locked").status == 200
    assert "elsewhere" not in json.dumps(edge.request("GET", "/api/v1/tables/limits"))
    assert edge.send("PUT", "/api/v1/rules/own", {"raise": "true"}).status == 409
    site.plug()

    site.unplug()
    site.api("PUT", "rules/quiet", {"silent": "10s"})
    site.api("PUT", "devices/direct", {})
    pump.publish("telemetry", {"t": 90})
    eventually("the rule acts offline", lambda: siren and pump.of("twin"))
    assert pump.of("twin")[0]["valve"] == "closed" and not pager
    site.api("PATCH", "devices/pump/twin", {"desired": {"fan": 5}})
    eventually("two alarms", lambda: len(site.alarms()) >= 2)
    assert site.alarms() == [("edge-offline", NAME), ("quiet", "direct")]
    assert site.api("GET", "devices/pump")["connection"]["state"] == "disconnected"

    site.plug()
    merged = {"valve": "closed", "fan": 5}
    eventually("the twins agree", lambda: edge.request("GET", "/api/v1/devices/pump/twin")["desired"] == merged)
    assert site.api("GET", "devices/pump/twin")["desired"] == merged
    assert all(patch.get("valve") != "open" for patch in pump.of("twin"))
    (conflict,) = cloud.result("edge", "conflicts", NAME)["items"]
    assert (conflict["path"], conflict["edge_value"], conflict["upstream_value"]) == ("desired.fan", 9, 5)
    eventually(
        "real silence is found", lambda: site.alarms() == [("hot", "pump"), ("quiet", "direct"), ("quiet", "pump")]
    )
    assert site.api("GET", "devices/pump")["connection"]["state"] == "connected"
    assert (len(siren), len(pager), site.api("GET", "deliveries")["items"]) == (1, 1, [])
    site.api("POST", f"alarms/{site.api('GET', 'alarms?rule=hot')['items'][0]['id']}/acknowledge", {})
    eventually(
        "the edge learns it", lambda: edge.request("GET", "/api/v1/alarms")["items"][0]["state"] == "acknowledged"
    )
    pump.publish("telemetry", {"t": 20})
    eventually("the alarm clears", lambda: ("hot", "pump") not in site.alarms() and len(siren) == len(pager) == 2)

    pump.publish("telemetry", {"t": 91})
    eventually("the alarm is raised again", lambda: len(pager) == 3)
    site.unplug()
    edge.down()
    shutil.rmtree(edge.directory / "node-1" / "data")
    edge.up()
    assert Device(edge, "pump", key).code == 0x88, "before the first synchronization, a device must retry"
    site.plug()
    site.run("edge", "status", "--wait", "30s")
    eventually("the lost alarm is a problem", lambda: "hot:pump" in str(site.status()["problems"]))
    assert "started with an empty disk" in str(site.status()["problems"])
    site.store("pump", [{"t": 92}])
    eventually("an alarm from a new disk replaces the old one", lambda: len(pager) == 5)
    eventually("the problem ends", lambda: "hot:pump" not in str(site.status()["problems"]))


def jobs(cloud: Stamp, edge: Stamp) -> None:
    cloud.create()
    site = Site(cloud, edge)
    image = cloud.directory.parent / "image.bin"
    image.write_bytes(os.urandom(1 << 20))
    firmware = {"firmware": {"artifact": site.upload(image), "version": "2", "soak": "1s"}}

    def update(name: str) -> Device:
        key = site.add(name)
        device, job = Device(edge, name, key), site.start_job(name, firmware)
        eventually("the order arrives", lambda: device.of("twin"))
        site.unplug()
        url = device.of("twin")[0]["firmware"]["url"]
        assert f":{edge.port + 1}/" in url and urllib.request.urlopen(url).read() == image.read_bytes()
        device.publish("twin/reported/1", {"firmware": {"state": "installing"}})
        device = Device(edge, name, key)
        device.publish("twin/reported/2", {"firmware": {"state": "done", "version": "2"}})
        site.plug()
        site.await_job(job)
        return device

    _, second = update("first"), update("second")
    assert site.proxy.downloaded < 3 << 19, "the image crosses the uplink once"
    site.await_job(site.start_job("second", {"desired": {"rpm": 3}}, done_when="seen"))
    site.await_job(site.start_job("second", {"method": {"name": "reboot"}}))
    assert len(second.of("methods")) == 1


def limits(cloud: Stamp, edge: Stamp) -> None:
    cloud.create()
    site = Site(cloud, edge, buffer_bytes="256KiB")
    site.add("pump")
    site.unplug()
    batch, normal = ["x" * 1000] * 4, 0
    for _ in range(100):
        assert site.store("pump", batch, "debug") < 300
    while site.store("pump", batch) < 300:
        normal += len(batch)
        assert normal < 256
    site.await_problem("buffer is full")
    assert site.store("pump", ["fire"], "alarm") < 300
    assert site.local()["backlog"]["bytes"] <= 256 << 10
    site.plug()
    streams, dropped = [it["stream"] for it in site.stored("pump")], site.local()["dropped"]
    assert dropped > 0 and streams == ["alarm"] + [""] * normal + ["debug"] * (400 - dropped)
    eventually("drops are reported", lambda: site.status()["dropped"] == dropped)

    site.append('offline_max = "5s"\n')
    edge.run("cluster", "reload")
    site.unplug()
    site.await_problem("offline_max")
    assert site.store("pump", ["late"]) >= 400
    site.plug()
    assert site.store("pump", ["kept"]) < 300
    edge.request("PUT", "/api/v1/chaos/leases/full", {"fault": {"kind": "disk.full"}, "ttl_ms": 120_000})
    eventually("upstream learns of the disk", lambda: "disk is nearly full" in str(site.status()["problems"]))
    assert site.store("pump", ["no room"]) >= 400
    edge.request("DELETE", "/api/v1/chaos/leases")
    site.plug()
    assert [it["body"] for it in site.stored("pump")][len(streams) :] == ["kept"]


def drops_on_two_disks(cloud: Stamp, edge: Stamp) -> None:
    """The totals of an edge start again with a new disk."""
    cloud.create()
    site = Site(cloud, edge, buffer_bytes="256KiB")
    site.add("pump")

    def drop(batches: int) -> int:
        eventually("the device is mirrored", lambda: site.has("pump"))
        site.unplug()
        for _ in range(batches):
            assert site.store("pump", ["x" * 1000] * 4, "debug") < 300
        site.plug()
        return int(site.local()["dropped"])

    counter, first = "holdfast_edge_dropped_messages_total", drop(100)
    eventually("the drops are counted", lambda: cloud.metric(counter) == first)
    edge.down()
    shutil.rmtree(edge.directory / "node-1" / "data")
    edge.up()
    eventually("the new disk is reported", lambda: cloud.metric("holdfast_edge_problems"))
    second = drop(80)
    assert 0 < second < first
    eventually("the new drops are added", lambda: cloud.metric(counter) == first + second)


def enrollment(cloud: Stamp, edge: Stamp) -> None:
    cloud.create()
    site = Site(cloud, edge)
    spare = Stamp(edge.binary, edge.directory.with_name("spare"), edge.port + 10)

    def init(token: str, url: str, *options: str, code: int) -> str:
        return spare.run(
            "edge", "init", "--token-file", spare.scratch("t", token), "--upstream", url, *options, code=code
        )

    assert "already used" in init(site.token, site.urls, code=65)
    assert "damaged" in init(site.token[:-9], site.urls, code=65)
    assert "no such edge" in init(site.token, f"http://127.0.0.1:{edge.port + 1}", code=65)
    assert "only on loopback" in init(site.token, "http://upstream.invalid", code=64)
    assert "407" in init(site.token, site.urls, "--proxy", f"127.0.0.1:{site.proxy.port}", code=69)
    assert not spare.directory.exists()
    init(site.run("edge", "create", "packaged"), site.urls, "--system", "--ca", cloud.file()["ca"], code=0)
    assert (spare.directory / "node.toml").exists()
    assert "--replace" in site.run("edge", "create", NAME, code=65)
    assert cloud.send("DELETE", f"/api/v1/devices/{NAME}").status == 409
    developer = cloud.result("token", "create", "--name", "app", "--role", "developer")["token"]
    assert cloud.send("POST", "/api/v1/edges", {"name": "x"}, developer).status == 403

    for name in ("pump", "former", "rotated"):
        site.add(name)
    for name in ("former", "rotated"):
        site.api("PATCH", f"devices/{name}", {"gateway": None})
    site.run("device", "keys", "rotated", "--generate")
    assert cloud.result("edge", "revoke", NAME)["keys_to_rotate"] == ["former", "pump"]
    assert site.store("pump", [1]) < 300
    site.await_problem("was revoked")
    assert site.stored("pump") == [] and site.status()["state"] == "revoked"
    assert "still assigned" in site.run("edge", "delete", NAME, code=65)
    site.init(site.run("edge", "create", NAME))
    site.plug()
    assert cloud.telemetry("pump") == [1]
    assert {"enroll", "POST /api/v1/edges/{name}/revoke"} <= {it["what"] for it in site.api("GET", "audit")["items"]}


def lost_state(cloud: Stamp, edge: Stamp) -> None:
    """Upstream loses messages and an erasure in a failover, and the edge's disk is reverted to a snapshot."""
    standby = Stamp(cloud.binary, cloud.directory.with_name("standby"), cloud.port + 10)
    try:
        cloud.create()
        standby.create()
        cloud.link(standby)
        site = Site(cloud, edge, others=(standby,))
        site.api("PUT", "rules/hot", {"run_at": "edge", "raise": "body.t > 80"})
        site.add("pump")
        site.add("truck")
        site.store("pump", [1])
        site.plug()
        cloud.replicate("default", standby)
        standby.down()
        site.store("pump", [2])
        site.store("truck", [{"t": 1}, {"t": 2}])
        site.plug()
        erasure = cloud.result("erase", "create", "--device", "truck", "--where", "body.t = 1")["id"]
        cloud.signal(signal.SIGKILL)
        standby.up()
        eventually(
            "the failover",
            lambda: (
                standby.run("tenant", "failover", "default", "--accept-data-loss", code=None)
                and standby.is_ready("default")
            ),
        )
        site.cloud = standby
        eventually("the edge resends", lambda: standby.telemetry("pump") == [1, 2])

        site.unplug()
        site.store("pump", [3])
        site.store("truck", [{"t": 90}])
        data, snapshot = edge.directory / "node-1" / "data", edge.directory.with_name("snapshot")
        edge.down()
        shutil.copytree(data, snapshot, ignore=shutil.ignore_patterns("*reserve*"))
        for number in (4, 5):
            shutil.rmtree(data)
            shutil.copytree(snapshot, data)
            edge.up()
            site.store("pump", [number])
            site.plug()
            if number == 4:
                site.store("truck", [{"t": 3}])
                site.plug()
            eventually("the alarm has ended on this disk", lambda: not edge.request("GET", "/api/v1/alarms")["items"])
            edge.down()
        assert standby.telemetry("pump") == [1, 2, 3, 4, 5]
        cloud.up()
        eventually("the failback", lambda: cloud.replication()["state"] == "standby")
        assert standby.telemetry("pump") == [1, 2, 3, 4, 5]
        cloud.run("erase", "show", erasure, "--wait")
        assert standby.telemetry("truck") == [{"t": 2}, {"t": 90}, {"t": 3}]
    finally:
        standby.down()


def unset_clock(cloud: Stamp, edge: Stamp) -> None:
    """The test passes the variables that set a process's clock to 1970."""
    cloud.create()
    site = Site(cloud, edge)
    edge.down()
    shutil.rmtree(edge.directory / "node-1" / "data")
    edge.environment |= json.loads(os.environ["CLOCK_1970"])
    edge.up()
    pump = Device(edge, "pump", site.add("pump"))
    site.unplug()
    before = time.time()
    pump.publish("telemetry", 1)
    after = time.time()
    site.await_problem("clock is not set")
    site.api("POST", "devices/pump/messages", {"payload": 2})
    site.plug()
    (stored,) = site.stored("pump")
    assert before - 10 < datetime.fromisoformat(stored["device_time"]).timestamp() < after + 10
    eventually("messages arrive", lambda: pump.of("messages") == [2])


if __name__ == "__main__":
    run_scenario([outage, rules, jobs, limits, drops_on_two_disks, enrollment, lost_state, unset_clock], sys.argv[1:])
