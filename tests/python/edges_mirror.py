"""What an edge mirrors, and what upstream learns from it. Usage: edges_mirror.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import json
import sys
from typing import Any

import paho.mqtt.client as mqtt
from edge_site import NAME, Site
from edges import Device
from paho.mqtt.enums import CallbackAPIVersion
from polling import eventually
from stamp_cluster import Stamp, run_scenario

MODEL = "dtmi:acme:Pump;1"


def settle(site: Site) -> None:
    site.plug()
    eventually("the edge is synchronized", lambda: site.local()["synchronized"])


def put_edge_rule(site: Site, name: str, rule: dict[str, Any]) -> None:
    site.api("PUT", f"rules/{name}", {"run_at": "edge", **rule})
    eventually(f"the edge has {name}", lambda: site.edge.send("GET", f"/api/v1/rules/{name}").status == 200)


def bodies(site: Site, device: str) -> list[Any]:
    return [it["body"] for it in site.stored(device)]


def order(cloud: Stamp, edge: Stamp) -> None:
    cloud.create()
    site = Site(cloud, edge)
    rules: dict[str, dict[str, Any]] = {
        "threshold": {"raise": "body.t > 80"},
        "hysteresis": {"raise": "body.t > 80", "clear": "body.t < 70"},
        "latch": {"raise": "body.t > 80", "latch": True},
        "last": {"window": {"last": 2}, "raise": "avg(body.t) > 80"},
        "dated": {"time": "device", "raise": "body.t > 80"},
    }
    for name, rule in rules.items():
        site.api("PUT", f"rules/{name}", rule)
    series = ["20 21 H95", "95 96 H20", "95 96 20 20 90 H97", "90 H95 91 H20 20 H95", "L95 20 L96 H20", "L20 95 H75"]
    for index in range(len(series)):
        site.add(f"mixed-{index}")
        site.add(f"plain-{index}")
    settle(site)
    site.unplug()
    for index, readings in enumerate(series):
        # One batch, so the readings have the same time on the edge.
        for kind, streams in (("mixed", {"H": "alarm", "L": "debug"}), ("plain", {})):
            items = [{"body": {"t": int(it[-2:])}, "stream": streams.get(it[0], "")} for it in readings.split()]
            edge.request("POST", f"/api/v1/devices/{kind}-{index}/telemetry/batch", items)
    site.plug()

    def alarms(kind: str) -> list[tuple[str, str, str]]:
        found = [it for query in ("", "&state=cleared") for it in site.api("GET", f"alarms?limit=1000{query}")["items"]]
        return sorted((it["rule"], it["device"][-1], it["state"]) for it in found if it["device"].startswith(kind))

    assert ("threshold", "0", "active") in alarms("plain")
    eventually("the priorities make no difference", lambda: alarms("mixed") == alarms("plain"))


def children(cloud: Stamp, edge: Stamp) -> None:
    cloud.create(nodes=3)
    site = Site(cloud, edge)
    site.api("PUT", "devices/meter", {"gateway": "hub"})
    meter_key = site.api("PUT", "devices/meter/credentials", {"type": "keys"})["primary_key"]
    site.api("PUT", "rules/hot", {"run_at": "edge", "where": "gateway = 'hub'", "raise": "body.t > 80"})
    hub = Device(edge, "hub", site.add("hub"))
    assert site.has("meter"), "children arrive before their gateway"
    assert not Device(cloud, "meter", meter_key).is_accepted
    hub.prefix = "devices/meter/"
    hub.client.subscribe([(hub.prefix + topic, 1) for topic in ("twin/desired", "messages/#", "methods/#")])
    hub.publish("telemetry", {"t": 90})
    hub.publish("twin/reported/1", {"unit": "kWh"})
    eventually("its report", lambda: site.api("GET", "devices/meter/twin")["reported"] == {"unit": "kWh"})
    eventually("its alarm", lambda: site.alarms() == [("hot", "meter")])
    assert site.api("GET", "devices/meter")["connection"]["via"] == NAME
    assert site.api("POST", "devices/meter/methods/echo", {"payload": 7})["payload"] == 7
    site.api("PATCH", "devices/meter/twin", {"desired": {"rate": 2}})
    site.api("POST", "devices/meter/messages", {"payload": 3})
    eventually("its downlinks", lambda: hub.of("twin") and hub.of("messages") == [3])

    site.api("PUT", "devices/later", {"gateway": "hub"})
    site.api("PUT", "devices/hub%2Fmodules%2Fradio", {})
    eventually("later identities follow", lambda: site.has("later") and site.has("hub%2Fmodules%2Fradio"))
    site.add("spare")
    site.store("later", ["kept"])
    site.api("PATCH", "devices/later", {"gateway": "spare"})
    eventually("a child moves", lambda: edge.request("GET", "/api/v1/devices/later")["gateway"] == "spare")
    assert edge.request("GET", "/api/v1/devices/later/telemetry")["items"], "it never left the edge"
    assert "stays on the edge" in site.run("device", "update", "hub", "--gateway", "plant7", code=None)
    assert site.api("GET", "devices/hub")["gateway"] == NAME

    site.unplug()
    hub.publish("telemetry", "backlog")
    site.api("PATCH", "devices/hub", {"gateway": None})
    assert Device(cloud, "meter", meter_key).is_accepted
    settle(site)
    assert bodies(site, "meter") == [{"t": 90}, "backlog"]
    eventually("they leave together", lambda: not site.has("meter") and not site.has("hub%2Fmodules%2Fradio"))
    assert site.api("POST", f"edges/{NAME}/revoke")["keys_to_rotate"] == ["hub", "meter", "spare"]


def reported(cloud: Stamp, edge: Stamp) -> None:
    cloud.create()
    site = Site(cloud, edge)
    site.run("edge", "create", NAME, "--replace", "--allow-direct")
    key = site.add("pump")
    contents = [{"@type": "Telemetry", "name": "t", "schema": "double"}]
    model = {"@context": "dtmi:dtdl:context;2", "@id": MODEL, "@type": "Interface", "contents": contents}
    site.run("model", "put", cloud.scratch("pump.json", json.dumps(model)))
    site.run("model", "assign", MODEL, "--where", "id = 'pump'")
    put_edge_rule(site, "hot", {"where": f"model = '{MODEL}'", "raise": "body.t > 80"})
    settle(site)
    pump = Device(edge, "pump", key)
    pump.publish("telemetry", {"t": 90})
    eventually("the rule knows the model", lambda: site.alarms() == [("hot", "pump")])

    site.unplug()
    Device(cloud, "pump", key).publish("twin/reported/1", {"mode": "direct", "cell": 4})
    pump.publish("twin/reported/1", {"mode": "local"})
    settle(site)
    merged = {"mode": "local", "cell": 4}
    eventually("the twins agree", lambda: edge.request("GET", "/api/v1/devices/pump/twin")["reported"] == merged)
    assert site.api("GET", "devices/pump/twin")["reported"] == merged

    site.run("model", "assign", MODEL, "--where", "reported.kind = 'pump'", "--standing")
    Device(edge, "spare", site.add("spare")).publish("twin/reported/1", {"kind": "pump"})
    eventually("the edge has the model", lambda: edge.request("GET", "/api/v1/devices/spare/twin").get("model"))


def diagnostics(cloud: Stamp, edge: Stamp) -> None:
    cloud.create()
    site = Site(cloud, edge)
    key = site.add("pump")
    put_edge_rule(site, "hot", {"raise": "body.t > 80"})
    pump = Device(edge, "pump", key)
    site.unplug()
    pump.publish("telemetry", {"t": "hot"})
    for number in range(40):
        pump.publish("unknown", number)
    site.plug()
    eventually("rejections arrive", lambda: site.api("GET", "devices/pump/rejected")["total"] == 40)
    eventually("the rule's fault arrives", lambda: site.api("GET", "rules/hot")["watch"]["unevaluated"])
    assert site.status()["rules"] == site.local()["rules"]
    assert "not evaluated" in site.run("edge", "status", NAME)

    put_edge_rule(site, "stop", {"raise": "body.stop", "then": [{"method": {"name": "stop"}}]})
    site.add("absent")
    site.store("absent", [{"stop": True}])
    eventually("a failed action arrives", lambda: "rule stop failed" in " ".join(site.status()["problems"]))

    client = mqtt.Client(CallbackAPIVersion.VERSION2, "pump", reconnect_on_failure=False)
    client.username_pw_set("pump", key)
    client.will_set("devices/pump/telemetry", '"gone"', 1)
    client.connect("127.0.0.1", edge.port)
    eventually("it is connected", lambda: client.loop(0.1) == 0 and client.is_connected())
    Device(edge, "pump", key)
    eventually("the will arrives", lambda: "gone" in bodies(site, "pump"))
    assert [it.get("will", False) for it in site.stored("pump")] == [False, True]


if __name__ == "__main__":
    run_scenario([order, children, reported, diagnostics], sys.argv[1:])
