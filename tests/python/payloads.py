"""Payloads from independent encoders give the same values in rules, series, routes, SQL and the API."""

import base64
import json
import subprocess
import sys
import time
from decimal import Decimal
from pathlib import Path

import cbor2
from edge_site import Site
from edges import webhook
from paho.mqtt.client import Client
from paho.mqtt.enums import CallbackAPIVersion
from polling import eventually
from stamp_cluster import Stamp, run_scenario
from telemetry_steps import alarms, api, series, sql, store

PROTO = """
syntax = "proto3";
package acme;
import "google/protobuf/timestamp.proto";
message Reading {
  enum State { IDLE = 0; BUSY = 1; }
  float t = 1; sint32 drift = 2; int32 offset = 3; uint64 total_wh = 4; State state = 5; repeated int32 samples = 6;
  map<int32, string> labels = 7; optional bool door = 8; google.protobuf.Timestamp at = 9;
}
"""


def protoc(cluster: Stamp, option: str, text: str = "") -> bytes:
    directory = Path(cluster.scratch("meter.proto", PROTO)).parent
    command = [sys.executable, "-m", "grpc_tools.protoc", "-I.", option, "meter.proto"]
    return subprocess.run(command, input=text.encode(), cwd=directory, capture_output=True, check=True).stdout


def put_decoder(cluster: Stamp) -> None:
    protoc(cluster, "--descriptor_set_out=meter.pb")
    put = ("decoder", "put", "meters", "--format", "protobuf", "--descriptor")
    descriptor = str(cluster.directory.parent / "meter.pb")
    assert "protoc" in cluster.run(*put, cluster.scratch("meter.proto", PROTO), code=65)
    assert "acme.Reading" in cluster.run(*put, descriptor, "--message", "acme.Other", code=65)
    assert "tags.kind" in cluster.run(*put, descriptor, "--where", "tags.kind = 'a'", code=65)
    cluster.run(*put, descriptor, "--where", "stream = 'meter'", "--message", "acme.Reading")


def empty_will(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    put_decoder(cluster)
    api(cluster, "PUT", "rules/low", {"raise": "body.t < 10"})
    store(cluster, "zero", [b""], stream="meter")
    store(cluster, "lost", [protoc(cluster, "--encode=acme.Reading", "t: 50")], stream="meter")
    client = Client(CallbackAPIVersion.VERSION2, "lost")
    client.will_set("devices/lost/telemetry/meter", b"", 1)
    host, port = cluster.file()["nodes"][0]["mqtt"].rsplit(":", 1)
    client.connect(host, int(port))
    eventually("the device connects", lambda: client.loop(0.1) is not None and client.is_connected())
    connection = client.socket()
    assert connection
    connection.close()
    eventually("the will is stored", lambda: len(api(cluster, "GET", "devices/lost/telemetry")["items"]) == 2)
    assert "decoded" not in api(cluster, "GET", "devices/lost/telemetry")["items"][1]
    assert list(alarms(cluster, "low")) == ["zero"]
    assert [point["min"] for point in series(cluster, "lost", "body.t")["points"]] == [50]
    assert sql(cluster, "SELECT device FROM telemetry WHERE t = 0") == [["zero"]]


def formats(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    store(cluster, "broken", [b"\xa1"], content_type="application/cbor")
    routed = webhook(cluster, "lake")
    put_decoder(cluster)
    api(cluster, "PUT", "rules/hot", {"raise": "body.t > 80"})
    api(cluster, "PUT", "retention-policies/default", {"rollups": [{"every": "1h"}]})
    api(cluster, "PUT", "routes/hot", {"feed": "telemetry", "to": "lake", "where": "body.t > 80"})
    text = 't: 80.3 drift: -12 offset: -12 total_wh: 9007199254740993 samples: [1, -2] labels {key: 1 value: "a"} at {}'
    sent = {
        "cbor": (cbor2.dumps({"t": Decimal("80.3"), "note": 'é"'}), {"content_type": "application/cbor"}),
        "proto": (protoc(cluster, "--encode=acme.Reading", text), {"stream": "meter"}),
        "senml": (cbor2.dumps([{-2: "urn:dev:1:", 0: "t", 2: 80.3}]), {"content_type": "application/senml+cbor"}),
    }
    for device, (payload, fields) in sent.items():
        cluster.run("archive", "flush")
        store(cluster, device, [payload, payload[:-1]], **fields)
        good, bad = api(cluster, "GET", f"devices/{device}/telemetry")["items"]
        assert base64.b64decode(good["body_base64"]) == payload and "body" not in good and bad["decode_error"]
        assert [point["avg"] for point in series(cluster, device, "body.t")["points"]] == [80.3]
    values = {device: {"body.t": 80.3} for device in sent}
    assert alarms(cluster, "hot") == {**values, "senml": {"body.t": 80.3, "component": "urn:dev:1:"}}
    assert cluster.metric("holdfast_decode_errors_total") == 4
    assert cluster.result("decoder", "test")["failed"] == 4
    good, bad = cluster.result("decoder", "test", "meters")["examples"]
    assert bad["seq"] == 2 and good["decoded"] == {
        "t": 80.3,
        "drift": -12,
        "offset": -12,
        "total_wh": 2**53 + 1,
        "state": "IDLE",
        "samples": [1, -2],
        "labels": {"1": "a"},
        "at": "1970-01-01T00:00:00Z",
    }
    eventually(
        "the route delivers",
        lambda: sorted(it["event"]["device"] for batch in routed for it in json.loads(batch)) == list(sent),
    )

    expected = [[device, 80.3, payload.hex()] for device, (payload, _) in sent.items()]
    for step in (["archive", "status"], ["archive", "flush"], ["decoder", "delete", "meters"], ["archive", "compact"]):
        cluster.run(*step)
        assert (
            sql(cluster, "SELECT device, t, encode(payload, 'hex') FROM telemetry WHERE t > 0 ORDER BY 1") == expected
        )
        assert sql(cluster, "SELECT count(*), max(note) FROM telemetry") == [[7, 'é"']]
        assert sql(cluster, "SELECT count(*) FROM telemetry_1h WHERE field = 't'") == [[3]]
    put_decoder(cluster)
    erase(cluster, "proto", "body.drift = -12")
    assert [it["seq"] for it in api(cluster, "GET", "devices/proto/telemetry")["items"]] == [2]
    assert sql(cluster, "SELECT seq FROM telemetry WHERE device = 'proto'") == [[2]]


def erase(cluster: Stamp, device: str, condition: str) -> None:
    erasure = api(cluster, "POST", "erasures", {"device": device, "where": condition})
    eventually("the erasure ends", lambda: api(cluster, "GET", f"erasures/{erasure['id']}")["state"] == "done")


def packs(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    api(cluster, "PUT", "rules/held", {"raise": "body.t > 80", "hold": "2m", "time": "device", "late": "0s"})
    api(cluster, "PUT", "rules/record", {"raise": "body[1].v = 81"})
    start = int(time.time()) - 1_800
    pack = [{"bn": "urn:dev:1:", "bt": start, "bu": "Cel"}, *({"n": "t", "t": 60 * n, "v": 81 + n} for n in range(4))]
    store(cluster, "boiler", [pack], content_type="application/senml+json")
    assert cluster.telemetry("boiler") == [pack] and alarms(cluster, "held") and alarms(cluster, "record")
    for name in ("body.t", 'body."urn:dev:1:t"'):
        line = series(cluster, "boiler", name)
        assert ([point["avg"] for point in line["points"]], line["unit"]) == ([81, 82, 83, 84], "Cel")
    for step in ("status", "flush"):
        cluster.run("archive", step)
        rows = sql(cluster, "SELECT item, extract(epoch FROM time), t FROM telemetry ORDER BY time")
        assert rows == [[n, start + 60 * n, 81 + n] for n in range(4)], rows
    erase(cluster, "boiler", 'body."urn:dev:1:t" = 83')
    assert cluster.telemetry("boiler") == []
    assert sql(cluster, "SELECT t FROM telemetry") == []
    api(cluster, "PUT", "rules/flapping", {"raise": "body.x > 0"})
    store(cluster, "boiler", [[{"n": "x", "v": n % 2} for n in range(1_500)]], content_type="application/senml+json")
    assert [it["reason"] for it in api(cluster, "GET", "rules/flapping")["watch"]["unevaluated"]] == [
        "too_many_readings"
    ]

    store(cluster, "late", [cbor2.dumps({"rpm": 5})])
    sql(cluster, "SELECT * FROM telemetry LIMIT 1")
    cluster.run("decoder", "put", "all", "--format", "cbor")
    assert sql(cluster, "SELECT max(rpm) FROM telemetry") == [[5]]


def edge_rules(cloud: Stamp, edge: Stamp) -> None:
    cloud.create()
    site = Site(cloud, edge)
    put_decoder(cloud)
    site.api("PUT", "rules/hot", {"run_at": "edge", "raise": "body.t > 80"})
    site.add("meter")
    eventually("the rule arrives", lambda: edge.send("GET", "/api/v1/rules/hot").status == 200)
    site.unplug()
    store(edge, "meter", [protoc(cloud, "--encode=acme.Reading", "t: 90")], stream="meter")
    assert alarms(edge, "hot") == {"meter": {"body.t": 90}}


if __name__ == "__main__":
    run_scenario([formats, empty_will, packs, edge_rules], sys.argv[1:])
