"""The profile `sparkplug` with pysparkplug. Usage: profile_sparkplug.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import base64
import json
import os
import signal
import socket
import sys
import time
from datetime import UTC, datetime
from typing import Any

import pysparkplug as psp
from mock_webhook import start_webhook
from polling import eventually
from profile_site import HOT, PRODUCTION, Place, Registered, places
from pysparkplug import DataType
from pysparkplug._protobuf import Payload
from stamp_cluster import Stamp, run_scenario

TEMPERATURE = "Line 1/Temp"
IS_HOT = f'body."{TEMPERATURE}" = {HOT}'
# Offset is reported in other messages than the temperature.
RULE = {"raise": f"{IS_HOT} AND body.Offset = -300"}
# The type, the value that is sent, and its JSON form if that differs.
VALUES: dict[str, tuple[Any, ...]] = {
    TEMPERATURE: (DataType.FLOAT, 21.3),
    "Offset": (DataType.INT16, -300),
    "Total": (DataType.INT64, -(2**40)),
    "Running": (DataType.BOOLEAN, True),
    "Recipe": (DataType.STRING, 'é"'),
    "Spare": (DataType.DOUBLE, None),
    "Serviced": (DataType.DATETIME, datetime(2026, 1, 2, tzinfo=UTC), "2026-01-02T00:00:00.000Z"),
    "Phases": (DataType.INT32_ARRAY, [-1, 2]),
    "Doors": (DataType.BOOLEAN_ARRAY, [True, False, True]),
    "Names": (DataType.STRING_ARRAY, ["a", "b"]),
}
ALIASES = {name: alias for alias, name in enumerate(VALUES)}


def now() -> int:
    return int(time.time() * 1000)


def declared() -> list[psp.Metric]:
    at = now()
    return [psp.Metric(at, name, it[0], value=it[1], alias=ALIASES[name]) for name, it in VALUES.items()]


def aliased(name: str, value: object, at: int | None = None) -> psp.Metric:
    return psp.Metric(at, None, VALUES[name][0], value=value, alias=ALIASES[name], is_historical=at is not None)


def sql(cluster: Stamp, query: str) -> Any:
    return cluster.request("POST", "/api/v1/sql", {"query": query})["rows"]


class Plant:
    """An edge node with one device."""

    def __init__(self, place: Place, node: Registered, port: int | None = None, births: bool = True) -> None:
        self.node, self.plc = node, Registered(node.cloud, f"PLC%20{node.id}")
        self.name, self.commands = f"PLC {node.id}", list[tuple[str, Any, Any, Any]]()
        tls = psp.TLSConfig(ca_certs=place.ca)
        options = psp.ClientOptions(reconnect_on_failure=False)
        self.client = psp.Client(
            node.id, username=node.id, password=node.secret, transport_config=tls, client_options=options
        )
        self.edge = psp.EdgeNode("Plant 7", "n", declared(), self.client, self.on_command)
        self.edge.register(psp.Device(self.name, declared(), self.on_command))
        (self.edge if births else self.client).connect("127.0.0.1", port=port or place.port)
        eventually(
            "the node connects", lambda: self.edge._connected or not births and self.client._client.is_connected()
        )

    def on_command(self, _: psp.EdgeNode, message: psp.Message) -> None:
        (metric,) = message.payload.metrics
        self.commands.append((metric.name, metric.alias, metric.datatype, metric.value))

    def publish(self, payload: bytes) -> None:
        self.client._client.publish(f"spBv1.0/Plant 7/DDATA/n/{self.name}", payload)

    def report(self, *metrics: psp.Metric) -> bytes:
        """Sends aliases without names and types, as the specification asks."""
        payload: bytes = psp.DData(now(), self.edge._seq, metrics).encode()
        self.publish(payload)
        return payload

    def rebirths(self) -> int:
        return self.commands.count(("Node Control/Rebirth", None, DataType.BOOLEAN, True))

    def drop(self) -> None:
        self.client._client.loop_stop()
        self.client._client.socket().shutdown(socket.SHUT_RDWR)


def run_node(place: Place) -> Plant:
    cloud, plant = place.cloud, Plant(place, place.register("sparkplug"))
    node, plc = plant.node, plant.plc
    expected = {name: it[-1] for name, it in VALUES.items()}
    assert plc.await_stored("DBIRTH")[0]["decoded"] == expected and plc.api("GET")["gateway"] == node.id
    plc.await_connected(True)
    states: list[bool] = []
    topic = psp.Topic(message_type=psp.MessageType.STATE, sparkplug_host_id="scada")
    plant.edge.subscribe(topic, psp.QoS.AT_LEAST_ONCE, lambda _, message: states.append(message.payload.online))
    eventually("the host is online", lambda: states == [True])

    plant.edge.update([psp.Metric(now(), TEMPERATURE, DataType.FLOAT, value=HOT)])
    sent = plant.report(*(aliased(name, it[1]) for name, it in VALUES.items()))
    earlier = now() - 600_000
    plant.report(aliased(TEMPERATURE, HOT), aliased(TEMPERATURE, 5, earlier))
    first, _ = plc.await_stored("DDATA", 2)
    assert first["decoded"] == expected and base64.b64decode(first["body_base64"]) == sent
    node.await_alarm()
    plc.await_alarm()
    query = f"SELECT line_1_temp, extract(epoch FROM time) * 1000 FROM telemetry WHERE device = '{plc.id}'"
    # Both data messages can be from the same millisecond.
    rows = sql(cloud, f"{query} ORDER BY time, seq")
    assert [row[0] for row in rows] == [5, 21.3, 21.3, HOT] and round(rows[0][1]) == earlier, rows

    plant.edge.update([psp.Metric(earlier, TEMPERATURE, DataType.FLOAT, value=5, is_historical=True)])
    node.await_stored("NDATA", 2)
    assert node.id in [it["device"] for it in cloud.request("GET", "/api/v1/alarms?rule=line")["items"]]

    node.send_twice("Offset", "-7", lambda: plant.commands.count(("Offset", ALIASES["Offset"], DataType.INT16, -7)))
    plc.send_twice("Running", "false", lambda: sum(it[0] == "Running" and it[3] is False for it in plant.commands))
    assert "-32768 to 32767" in cloud.run("device", "send", plc.id, "--name", "Offset", "--payload", "1e9", code=None)

    assert plant.rebirths() == 0
    plant.publish(Payload(seq=plant.edge._seq + 1, metrics=[{"alias": 99, "int_value": 1}]).SerializeToString())
    plant.publish(b"\xff")
    eventually("a rebirth is requested", lambda: plant.rebirths() == 1)
    assert all(it["decode_error"] for it in plc.await_stored("DDATA", 4)[2:])
    assert place.node.metric("holdfast_sparkplug_faults_total") == 1

    plant.drop()
    assert node.await_stored("NDEATH")[0]["will"]
    node.await_connected(False)
    plc.await_connected(False)
    return plant


def sdk(cloud: Stamp, edge: Stamp) -> None:
    routed: list[bytes] = []
    direct, through_edge = places(cloud, edge)
    with (cloud.directory / "node-1" / "node.toml").open("a") as file:
        file.write(f'\n[destinations.lake]\nurl = "http://127.0.0.1:{start_webhook(routed.append)}"\n')
    cloud.run("cluster", "reload")
    cloud.request("PUT", "/api/v1/routes/hot", {"feed": "telemetry", "to": "lake", "where": IS_HOT})
    cloud.request("PUT", "/api/v1/rules/line", RULE)
    plc = run_node(direct).plc
    assert cloud.metric("holdfast_decode_errors_total") == 1
    run_node(through_edge)
    eventually("the route delivers", lambda: sum(len(json.loads(batch)) for batch in routed) == 4)
    line = cloud.result("device", "series", plc.id, "--value", f'body."{TEMPERATURE}"', "--from", "-1h", "--step", "1s")
    assert line["series"][0]["points"][0]["avg"] == 5
    query = "SELECT device, seq, item, line_1_temp, recipe, total FROM telemetry ORDER BY 1, 2, 3"
    rows = sql(cloud, query)
    cloud.run("archive", "flush")
    assert sql(cloud, query) == rows

    node = through_edge.register("sparkplug")
    Registered(cloud, f"PLC%20{node.id}").api("PUT", "", {})
    plant = Plant(through_edge, node)
    eventually("a device that gets another id is asked for its birth", lambda: plant.rebirths() > 0)


def failover(cluster: Stamp, restored: Stamp) -> None:
    location = str(cluster.directory.parent / "backup")
    cluster.environment |= PRODUCTION | {"HOLDFAST_BACKUP_URL": location}
    restored.environment |= PRODUCTION
    cluster.create(nodes=3, shards=1)
    cluster.request("PUT", "/api/v1/rules/line", RULE)
    place = Place(cluster, cluster)
    node = place.register("sparkplug")

    def values(cluster: Stamp) -> list[float]:
        query = "SELECT line_1_temp FROM telemetry WHERE stream = 'DDATA' ORDER BY seq"
        return [row[0] for row in sql(cluster, query)]

    nodes = {it["id"]: it for it in cluster.file()["nodes"]}
    leader = nodes.pop(cluster.await_leader())
    holder = nodes[max(nodes)]
    plant = Plant(place, node, int(holder["mqtts"].split(":")[1]))
    plant.plc.await_stored("DBIRTH")
    os.kill(leader["pid"], signal.SIGKILL)
    plant.report(aliased(TEMPERATURE, HOT))
    cluster.up()
    plant.plc.await_alarm()
    plant.plc.send_twice("Offset", "-7", lambda: len(plant.commands))
    assert plant.rebirths() == 0

    os.kill(holder["pid"], signal.SIGKILL)
    cluster.up()
    plant = Plant(place, node, births=False)
    plant.report(aliased(TEMPERATURE, 2))
    eventually("a rebirth is requested", lambda: plant.rebirths() == 1)
    plant.plc.await_stored("DDATA", 2)
    assert values(cluster) == [HOT, 2]

    cluster.run("backup", "create")
    cluster.down()
    source = ["--from", location, "--root-key-file", str(cluster.directory / "root_key")]
    restored.run("backup", "restore", *source, "--nodes", "1", "--base-port", str(restored.port))
    restored.up()
    plant = Plant(Place(restored, restored), Registered(restored, node.id, node.secret), births=False)
    plant.report(aliased(TEMPERATURE, 3))
    plant.plc.await_stored("DDATA", 3)
    assert [it["decoded"] for it in plant.plc.stored("DDATA")] == [{TEMPERATURE: it} for it in (HOT, 2, 3)]


if __name__ == "__main__":
    run_scenario([sdk, failover], sys.argv[1:])
