"""Plain text and line protocol give the same values in rules, series, routes, SQL and the API."""

import json
import sys
import time

from edges import webhook
from payloads import erase
from polling import eventually
from stamp_cluster import Stamp, run_scenario
from telemetry_steps import alarms, api, connect, series, sql, store


def lines(start: int) -> bytes:
    """As Telegraf sends a batch."""
    return (
        f'disk,host=a,path=/var/my\\ data used=91.5,inodes=7i,note="a \\"b\\", c" {start + 60}000000000\n'
        f"disk,host=a,path=/ used=10 {start + 60}000000000\n"
        f"disk,host=a,path=/ used=9 {start}000000000\n"
    ).encode()


def through_a_profile(cluster: Stamp, _: Stamp) -> None:
    """No decoder is needed, and a native device's messages are read as before."""
    cluster.create()
    routed = webhook(cluster, "lake")
    start = int(time.time()) - 600
    api(cluster, "PUT", "rules/hot", {"raise": "body.value > 21", "where": "stream = 'room/t'"})
    api(cluster, "PUT", "rules/full", {"raise": "body.used > 90"})
    api(
        cluster,
        "PUT",
        "routes/lake",
        {"feed": "telemetry", "to": "lake", "where": "body.value = 'ON' OR body.used = 9"},
    )
    api(cluster, "PUT", "devices/d", {"profile": "generic"})
    texts = [("relay", b"ON"), ("room/t", b"21.5"), ("failed", b"nan"), ("comma", b"21,5")]
    sent = [*texts, ("disk", lines(start)), ("binary", b"\xff\x00"), ("cut", b'{"t":')]
    with connect(cluster, "d") as client:
        for topic, payload in sent:
            client.publish(topic, payload, 1).wait_for_publish(30)
            if payload == b"ON":
                assert sql(cluster, "SELECT avg(value) FROM telemetry WHERE device = 'd'") == [[None]]
    store(cluster, "native", [b"21.5", b"ON", lines(start)], content_type="text/plain", stream="room/t")
    items = api(cluster, "GET", "devices/d/telemetry")["items"]
    assert [it["decoded"]["value"] for it in items[:4]] == ["ON", 21.5, None, "21,5"]
    assert len(items) == len(sent) and cluster.metric("holdfast_decode_errors_total") == 2
    assert items[-1]["decode_error"].startswith("invalid JSON"), items[-1]
    cluster.run("device", "telemetry", "d")
    assert "failed to decode 2 of 7 messages; the first is seq 6: " in cluster.last_stderr, cluster.last_stderr
    assert cluster.result("decoder", "test")["failed"] == 2
    assert not any("format" in it for it in api(cluster, "GET", "devices/native/telemetry")["items"])
    assert alarms(cluster, "hot") == {"d": {"body.value": 21.5}}
    assert alarms(cluster, "full") == {"d": {"body.used": 91.5, "component": "disk{host=a,path=/var/my data}"}}
    assert [point["max"] for point in series(cluster, "d", "body.used")["points"]] == [9, 91.5]
    cluster.run("rule", "put", cluster.scratch("any.toml", 'raise = "body.value > 50"'))
    assert "several streams" in cluster.last_stderr, cluster.last_stderr
    (warning,) = api(cluster, "POST", "rules/any/test")["warnings"]
    assert "stream = 'relay'" in warning, warning
    streams = ["relay", "disk"]
    eventually("the route delivers", lambda: [it["event"]["stream"] for b in routed for it in json.loads(b)] == streams)
    for step in ("status", "flush"):
        cluster.run("archive", step)
        rows = sql(cluster, "SELECT value, value_text FROM telemetry WHERE device = 'd' AND seq <= 4 ORDER BY seq")
        assert rows == [[None, "ON"], [21.5, None], [None, None], [None, "21,5"]], rows
        query = "SELECT extract(epoch FROM time), path, used, note FROM telemetry WHERE measurement = 'disk' ORDER BY 3"
        assert sql(cluster, query) == [
            [start, "/", 9, None],
            [start + 60, "/", 10, None],
            [start + 60, "/var/my data", 91.5, 'a "b", c'],
        ]
    erase(cluster, "d", "body.inodes = 7")
    assert sql(cluster, "SELECT count(*), count(used) FROM telemetry WHERE device = 'd'") == [[len(sent) - 1, 0]]
    with connect(cluster, "d") as client:
        client.publish("room/h", b"40", 1).wait_for_publish(30)
    assert '"room/t" and "room/h"' in series(cluster, "d", "body.value")["hint"]


def decoders(cluster: Stamp, _: Stamp) -> None:
    """A decoder reaches archived messages, also when it changes their number of rows."""
    cluster.create()
    store(cluster, "host", [lines(int(time.time()) - 600), b"21.5"])
    cluster.run("archive", "flush")
    for name, expected in [("influx", [1, 1, 1, 2]), ("text", [1, 2]), ("influx", [1, 1, 1, 2])]:
        cluster.run("decoder", "put", "all", "--format", name)
        cluster.run("archive", "compact")
        assert sql(cluster, "SELECT seq FROM telemetry ORDER BY 1") == [[seq] for seq in expected], name
    assert sql(cluster, "SELECT sum(used) FROM telemetry") == [[110.5]]
    assert "line 1: it has no fields" in cluster.run("decoder", "test", "all", code=None)


if __name__ == "__main__":
    run_scenario([through_a_profile, decoders], sys.argv[1:])
