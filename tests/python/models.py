"""Device models validate operators' writes, label values, and never reject telemetry."""

import json
import os
import sys

from edges import Device, webhook
from polling import eventually
from secure_cluster import ROOT, execute, run_node
from stamp_cluster import Stamp, run_scenario
from telemetry_steps import alarms, api, series, sql, store

FILE = ROOT / "examples/pump.json"
PUMP = "dtmi:acme:Pump;1"


def start(cluster: Stamp) -> None:
    cluster.create()
    cluster.run("model", "put", str(FILE))
    for device in ("pump", "plain"):
        store(cluster, device, [{"t": 20.5, "vibration": 1}])
    assert cluster.result("model", "assign", PUMP, "--where", "id = 'pump'")["changed"] == 1


def versions(cluster: Stamp, _: Stamp) -> None:
    start(cluster)
    edited = FILE.read_text().replace('"t"', '"temperature"')
    assert "immutable" in cluster.run("model", "put", cluster.scratch("edited.json", edited), code=65)
    assert cluster.result("model", "put", cluster.scratch("same.json", FILE.read_text(), "utf-16"))["unchanged"] == 1
    second = cluster.scratch("second.json", edited.replace("Pump;1", "Pump;2"))
    invalid = cluster.scratch("invalid.json", edited.replace("Pump;1", "Pump;3").replace("double", "real"))
    assert "invalid.json" in cluster.run("model", "put", second, invalid, code=65)
    assert cluster.result("model", "diff", PUMP, second)["breaking"] == 1
    derived = {"@context": "dtmi:dtdl:context;3", "@id": "dtmi:acme:Big;1", "@type": "Interface", "extends": PUMP}
    assert cluster.result("model", "put", second, cluster.scratch("big.json", json.dumps(derived)))["created"] == 2
    assert "Big" in cluster.run("model", "delete", PUMP, code=65)
    assert cluster.result("model", "assign", "dtmi:acme:Pump;2", "--where", f"model = '{PUMP}'")["changed"] == 1
    assert series(cluster, "pump", "body.t")["points"][0]["avg"] == 20.5
    assert api(cluster, "GET", "devices/pump/twin")["reported"] == {}

    cluster.run("model", "put", cluster.scratch("draft.json", cluster.run("model", "infer")))
    cluster.run("model", "assign", "dtmi:example:Device;1", "--where", "true")
    report = cluster.result("model", "report", "dtmi:example:Device;1")
    assert (report["messages"], report["fields"]) == (2, [])
    cluster.run("tenant", "create", "other")
    assert cluster.result("model", "list", "--tenant", "other")["items"] == []
    assert f"model {PUMP}" in json.dumps(api(cluster, "GET", "audit"))


def writes(cluster: Stamp, _: Stamp) -> None:
    start(cluster)
    patch, call = {"desired": {"interval": "5"}}, {"name": "flush", "payload": {"seconds": 1.5}}
    many = ["pump", *(f"d{n}" for n in range(1_500))]
    for method, route, body, path in [
        ("PATCH", "devices/pump/twin", patch, "desired.interval"),
        ("PUT", "devices/pump/twin/desired", {"serial": "x"}, "desired.serial"),
        ("POST", "devices/pump/methods/flush", {"payload": call["payload"]}, "flush.seconds"),
        ("POST", "jobs", {"name": "a", "where": True, "do": {"method": call}}, "flush.seconds"),
        ("POST", "jobs", {"name": "b", "devices": ["pump"], "do": {"twin": patch}}, "desired.interval"),
        ("POST", "jobs", {"name": "c", "devices": many, "do": {"twin": patch}}, "desired.interval"),
        ("PUT", "configurations/c", {"where": True, "desired": {"intervall": 5}}, "desired.intervall"),
    ]:
        response = cluster.send(method, f"/api/v1/{route}", body)
        assert (response.status, response.body.get("path")) == (422, path), response
        forced = cluster.send(method, f"/api/v1/{route}?force=true", body)
        assert forced.status < 300 or forced.body["type"].endswith("not-connected"), forced
    assert "--force" in cluster.run("device", "twin", "pump", "--desired", '{"mode": "turbo"}', code=65)
    cluster.run("device", "twin", "pump", "--desired", '{"mode": "turbo"}', "--force")
    cluster.run("device", "twin", "pump", "--desired", '{"mode": "turbo", "interval": 5, "serial": null}')
    cluster.run("device", "twin", "plain", "--desired", '{"mode": "turbo"}')
    api(cluster, "POST", "jobs", {"name": "d", "where": "id = 'plain'", "do": {"twin": patch}})


def adoption(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    store(cluster, "pump", [{"t": 20.5}])
    draft, pumps = "dtmi:acme:Draft;1", "tags.kind = 'pump'"
    document = json.loads(cluster.run("model", "infer"))
    speed = {"@type": "Property", "name": "speed", "schema": "double", "writable": True}
    motor = {"@id": "dtmi:acme:Motor;1", "@type": "Interface", "contents": [speed]}
    document["contents"].append({"@type": "Component", "name": "motor", "schema": motor})
    cluster.run("model", "put", cluster.scratch("draft.json", json.dumps(document | {"@id": draft})), str(FILE))

    def model_of(device: str) -> object:
        return api(cluster, "GET", f"devices/{device}/twin").get("model")

    def tag(device: str, kind: str) -> object:
        api(cluster, "PATCH", f"devices/{device}/twin", {"tags": {"kind": kind}})
        return model_of(device)

    assert tag("pump", "pump") is None
    assert "warnings" not in cluster.result("model", "assign", draft, "--where", pumps, "--standing")
    api(cluster, "POST", "device-imports", {"devices": [{"id": "new", "tags": {"kind": "pump"}}]})
    assert [model_of("pump"), model_of("new"), tag("new", "fan"), tag("new", "pump")] == [draft, draft, None, draft]

    writes = [
        ("PATCH", "/api/v1/devices/pump/twin", {"desired": {"größe": 1}}),
        ("PATCH", "/twins/pump", {"properties": {"desired": {"azure": 1}}}),
        ("POST", "/api/v1/devices/pump/methods/reboot", {}),
        ("POST", "/api/v1/jobs", {"name": "a", "where": pumps, "do": {"method": {"name": "reboot"}}}),
        ("PUT", "/api/v1/configurations/c", {"where": pumps, "desired": {"eco": True}}),
    ]
    for method, route, body in writes:
        response = cluster.send(method, route, body)
        assert response.status != 422 and draft in response.headers["Holdfast-Warning"], response
    assert cluster.metric("holdfast_model_reported_writes_total") == len(writes)
    eventually("the log lists them", lambda: api(cluster, "GET", f"audit?object=mismatch%20{draft}")["items"])
    api(cluster, "PATCH", "devices/pump/twin/desired", {"motor": {"speed": 2}})
    assert api(cluster, "GET", "devices/pump/twin")["desired"]["motor"] == {"__t": "c", "speed": 2}

    cluster.run("model", "set", draft, "--enforcement", "enforce")
    cluster.run("model", "put", str(cluster.scratch("again.json", json.dumps(document | {"@id": draft}))))
    assert cluster.send("POST", "/api/v1/devices/pump/methods/reboot", {}).status == 422
    assert "enforced" in cluster.result("model", "assign", PUMP, "--where", "id = 'new'")["warnings"][0]
    assert "standing" in cluster.run("model", "delete", draft, code=65)
    [standing] = cluster.result("model", "assignments")["items"]
    cluster.run("model", "assignments", "--delete", standing["id"])
    eventually("the device loses the model", lambda: model_of("pump") is None)
    assert model_of("new") == PUMP

    for model, condition in ((PUMP, pumps), (PUMP, "id = 'pump'"), (draft, pumps)):
        cluster.run("model", "assign", model, "--where", condition, "--standing")
    assert model_of("pump") == PUMP
    assert [it["model"] for it in cluster.result("model", "assignments")["items"]] == [PUMP, draft]


def telemetry(cluster: Stamp, _: Stamp) -> None:
    start(cluster)
    received = webhook(cluster, "pager")
    api(cluster, "PUT", "rules/hot", {"raise": "body.t > 80", "then": [{"webhook": "pager"}]})
    api(cluster, "PUT", "rules/odd", {"raise": "NOT conforms()"})
    bodies = [{"t": 90}, {"t": "hot", "vibration": 1}, {"t": "hot", "rpm": 5}]
    store(cluster, "pump", bodies)
    store(cluster, "plain", bodies[1:])
    assert cluster.telemetry("pump")[1:] == bodies and list(alarms(cluster, "odd")) == ["pump"]
    assert cluster.result("rule", "test", "odd")["alarms"] == 1
    report = cluster.result("model", "report", PUMP)
    counts = {(it["field"], it["kind"]): it["count"] for it in report["fields"]}
    assert counts == {("t", "mistyped"): 2, ("vibration", "missing"): 2, ("rpm", "unknown"): 1}, report
    assert report["mismatched"] == cluster.metric("holdfast_model_mismatches_total") == 2

    assert series(cluster, "pump", "body.t")["unit"] == "°C"
    eventually("the notification arrives", lambda: received)
    assert json.loads(received[0])["data"]["units"] == {"body.t": "°C"}
    comment = "Bearing temperature (°C)"
    for query in (
        "DESCRIBE telemetry",
        "SELECT col_description('telemetry'::regclass, 13)",
        "SELECT description FROM pg_description JOIN pg_class ON objoid = oid WHERE relname = 'telemetry'",
    ):
        assert comment in [row[-1] for row in sql(cluster, query)], query
    file = cluster.file()
    address = f"postgresql://me@{file['nodes'][0]['postgres']}/default"
    assert comment in execute("psql", "-X", address, "-c", r"\d+ telemetry", PGPASSWORD=file["token"])


def components(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    contents = [
        {"@type": "Telemetry", "name": "co2", "schema": "double", "displayUnit": {"en": "ppm"}},
        {"@type": "Command", "name": "reset", "durable": False},
    ]
    sensor = {"@id": "dtmi:acme:Sensor;1", "@type": "Interface", "contents": contents}
    parts = [{"@type": "Component", "name": name, "schema": it} for name, it in (("a", sensor), ("b", sensor["@id"]))]
    template = {
        "@context": ["dtmi:iotcentral:context;2", "dtmi:dtdl:context;2"],
        "capabilityModel": {"@id": "dtmi:acme:Room;1", "@type": "Interface", "contents": parts},
    }
    cluster.run("model", "put", cluster.scratch("templates.json", json.dumps({"value": [template]})))
    api(cluster, "PUT", "rules/stale", {"raise": "body.a.co2 > 800"})
    for component, value in (("a", 900), ("b", 400)):
        store(cluster, "room", [{"co2": value}], properties={"$.sub": component})
    cluster.run("model", "assign", "dtmi:acme:Room;1", "--where", "true")
    line = series(cluster, "room", "body.b.co2")
    assert ([point["avg"] for point in line["points"]], line["unit"]) == ([400], "ppm")
    assert alarms(cluster, "stale") == {"room": {"body.a.co2": 900}}
    assert (
        cluster.send("POST", "/api/v1/devices/room/methods/a*reset", {"payload": ""})
        .body["type"]
        .endswith("not-connected")
    )


def markers(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    speed = {"@type": "Property", "name": "speed", "schema": "double", "writable": True}
    motor = {"@id": "dtmi:acme:Motor;1", "@type": "Interface", "contents": [speed]}
    parts = [{"@type": "Component", "name": name, "schema": it} for name, it in (("a", motor), ("b", motor["@id"]))]
    model = {"@context": "dtmi:dtdl:context;3", "@id": "dtmi:acme:Mill;1", "@type": "Interface", "contents": parts}
    cluster.run("model", "put", cluster.scratch("mill.json", json.dumps(model)))
    devices = {name: Device(cluster, name, "") for name in ("mill", "x")}

    def receives(component: str, value: int) -> None:
        for name, marker in (("mill", {"__t": "c"}), ("x", {})):
            patches, expected = devices[name].of, {"speed": value} | marker
            eventually(f"{name} gets {expected}", lambda: expected in [it.get(component) for it in patches("twin")])  # noqa: B023

    def configure(value: int) -> None:
        body = {"where": True, "desired": {"a": {"speed": value}}}
        eventually("no rollout runs", lambda: cluster.send("PUT", "/api/v1/configurations/c", body).status == 200)

    def desired() -> object:
        return api(cluster, "GET", "devices/mill/twin")["desired"].get("a")

    configure(1)
    eventually("the configuration applies", lambda: desired() == {"speed": 1})
    cluster.run("model", "assign", "dtmi:acme:Mill;1", "--where", "id = 'mill'")
    assert desired() == {"__t": "c", "speed": 1}
    receives("a", 1)
    configure(2)
    receives("a", 2)
    for value in (3, 4):
        twin = {"desired": {"b": {"speed": value}}}
        api(cluster, "POST", "jobs", {"name": str(value), "where": True, "do": {"twin": twin}})
        receives("b", value)
        for device in devices.values():
            device.publish("twin/reported/1", twin["desired"])
    api(cluster, "PUT", "rules/r", {"raise": "body.t > 0", "then": [{"twin": {"desired": {"b": {"speed": 5}}}}]})
    for name in devices:
        store(cluster, name, [{"t": 1}])
    receives("b", 5)


def released_standby(cluster: Stamp, standby: Stamp) -> None:
    """A standby of the previous release gets nothing that it cannot apply."""
    binary, standby.binary = standby.binary, os.environ["HOLDFAST_RELEASED_BIN"]
    start(cluster)
    standby.create()
    cluster.link(standby)
    standing = ("model", "assign", PUMP, "--where", "id = 'plain'", "--standing")
    setting = ("model", "set", PUMP, "--enforcement", "report")
    replicate = ("tenant", "replicate", "default", "--to", standby.name)
    api(cluster, "PUT", "rules/odd", {"raise": "anomaly(body.t)"})
    assert 'rule "odd"' in cluster.run(*replicate, code=65)
    api(cluster, "PUT", "rules/odd", {"raise": "anomaly(body.t)", "detector": "range"})
    cluster.run(*standing)
    assert "model assignment" in cluster.run(*replicate, code=65)
    cluster.run(*standing[:-1], "--remove")
    cluster.replicate("default", standby)

    for command in (standing, setting):
        assert f"upgrade stamp {standby.name}" in cluster.run(*command, code=65)
    draft = cluster.run("model", "infer", "--id", "dtmi:acme:Draft;1")
    assert "after a failover" in api(cluster, "PUT", "models/dtmi:acme:Draft;1", json.loads(draft))["warnings"][0]
    eventually("replication continues", lambda: len(api(standby, "GET", "models")["items"]) == 2)

    standby.binary = binary
    standby.run("cluster", "upgrade", "--force")
    standby.run("cluster", "upgrade", "--finish")
    cluster.run(*standing)
    cluster.run(*setting)
    eventually("the assignment is replicated", lambda: api(standby, "GET", "model-assignments")["items"])


def released_leader(cluster: Stamp, _: Stamp) -> None:
    """During an upgrade, the new settings are refused even if the previous release leads the catalog."""
    binary, cluster.binary = cluster.binary, os.environ["HOLDFAST_RELEASED_BIN"]
    cluster.create(nodes=3, shards=1)
    cluster.run("model", "put", str(FILE))
    cluster.run("cluster", "stop", "1")
    cluster.binary = binary
    cluster.run("cluster", "start", "1")
    for command in (("assign", PUMP, "--where", "true", "--standing"), ("set", PUMP, "--enforcement", "report")):
        assert "upgrade --finish" in cluster.run("model", *command, code=65)


def simulated_fleet(cluster: Stamp, _: Stamp) -> None:
    start(cluster)
    directory = cluster.directory.parent
    execute(cluster.binary, "sim", "init", "--model", FILE, cwd=directory)
    scenario = cluster.scratch("short.toml", (directory / "scenario.toml").read_text().replace("60s", "8s"))
    cluster.run("sim", "run", scenario, "--out", str(directory / "run"))
    report = cluster.result("model", "report", PUMP)
    assert (report["devices"], report["fields"]) == (21, []) and report["messages"] > 1, report
    removed = cluster.result("model", "assign", PUMP, "--where", "true", "--remove")
    assert (removed["changed"], removed["announced"]) == (1, 20)


def console(cluster: Stamp, _: Stamp) -> None:
    start(cluster)
    store(cluster, "pump", [b"\xa2\x61t\x15\x63<b>\x01", b"\xa1"], content_type="application/cbor")
    run_node("console_models.js", "forms", cluster)


if __name__ == "__main__":
    scenarios = [versions, writes, adoption, telemetry, components, markers, simulated_fleet, console]
    run_scenario([*scenarios, released_standby, released_leader], sys.argv[1:])
