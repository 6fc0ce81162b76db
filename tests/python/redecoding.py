"""Components are values, and changed decoders reach the archive."""

import json
import sys
import time

import cbor2
from polling import eventually
from stamp_cluster import Stamp, run_scenario
from telemetry_steps import alarms, api, sql, store

DAY = 86_400


def components(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    api(cluster, "PUT", "rules/hot", {"raise": "body.temp > 80"})
    api(cluster, "PUT", "retention-policies/default", {"rollups": [{"every": "1h"}]})
    store(cluster, "pump", [{"flow": 1}])
    assert sql(cluster, "SELECT flow, component FROM telemetry") == [[1, None]]
    inlet, outlet = "urn:dev:ow:10e2073a0108aa01:", "urn:dev:ow:10e2073a0108aa02:"
    pack = [{"n": f"{inlet}temp", "v": 95}, {"bn": outlet, "n": "temp", "v": 20}]
    store(cluster, "logger", [pack], content_type="application/senml+json")
    store(cluster, "logger", [{"temp": 4}], properties={"$.sub": "air"})
    expected = [["air", 4], [inlet, 95], [outlet, 20]]
    for step in ("status", "flush", "compact"):
        cluster.run("archive", step)
        assert sql(cluster, "SELECT component, temp FROM telemetry WHERE temp > 0 ORDER BY 1") == expected
        assert sql(cluster, "SELECT component, avg FROM telemetry_1h WHERE field = 'temp' ORDER BY 1") == expected
    assert not [it for it in api(cluster, "GET", "archive")["columns"] if "urn" in it["name"]]
    (line,) = api(cluster, "GET", f"telemetry-series?device=logger&value=body.temp&component={outlet}")["series"]
    assert [point["avg"] for point in line["points"]] == [20]
    store(cluster, "boiler", [pack], content_type="application/senml+json")
    assert alarms(cluster, "hot") == {"boiler": {"body.temp": 95, "component": inlet}}


def check(cluster: Stamp, rows: int, total: float | None, rolled_up: float) -> None:
    """Until the archive has been decoded again, SQL is right or has a notice."""
    query = "SELECT count(*), sum(json_get(decoded_payload, 'kwh')::float8), count(DISTINCT (device, seq, item))"
    answer = api(cluster, "POST", "sql", {"query": f"{query} FROM telemetry"})
    assert answer["rows"] == [[rows, total, rows]] or "decoded" in str(answer["notices"]), answer
    for _ in range(2):
        cluster.run("archive", "compact")
        assert api(cluster, "GET", "archive")["decoding"] is None
        answer = api(cluster, "POST", "sql", {"query": f"{query} FROM telemetry"})
        assert (answer["rows"], answer["notices"]) == ([[rows, total, rows]], [])
        assert sql(cluster, "SELECT sum(sum) FROM telemetry_1h WHERE field IN ('kwh', 'flow')") == [[rolled_up]]


def changes(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    api(cluster, "PUT", "retention-policies/default", {"rollups": [{"every": "1h"}]})
    start = int(time.time()) - 3 * DAY
    pack = cbor2.dumps([{0: "kwh", 6: start + day * DAY, 2: 10 + day} for day in range(3)])
    for device in ("meter", "erased"):
        store(cluster, device, [pack])
    store(cluster, "pump", [json.dumps({"flow": 100}).encode()], content_type="application/json")
    store(cluster, "pump", [cbor2.dumps({"on": True})], content_type="application/cbor", stream="state")
    cluster.run("archive", "flush")
    cluster.run("archive", "compact")
    erasure = api(cluster, "POST", "erasures", {"device": "erased"})
    put = ("decoder", "put", "meters", "--where", "device <> 'pump'", "--format")

    assert "archive status" in cluster.run(*put, "senml")
    eventually("the erasure ends", lambda: api(cluster, "GET", f"erasures/{erasure['id']}")["state"] == "done")
    check(cluster, rows=5, total=33, rolled_up=133)
    times = sql(cluster, "SELECT extract(epoch FROM time)::bigint FROM telemetry WHERE kwh > 0 ORDER BY item")
    assert times == [[start + day * DAY] for day in range(3)]
    cluster.run(*put, "cbor")
    check(cluster, rows=3, total=None, rolled_up=100)
    cluster.run(*put, "senml")
    check(cluster, rows=5, total=33, rolled_up=133)
    cluster.run("decoder", "delete", "meters")
    check(cluster, rows=5, total=33, rolled_up=133)
    assert sql(cluster, "SELECT sum(kwh) FROM telemetry") == [[33]]
    a_correction_reaches_rollups_after_an_erasure(cluster)


def a_correction_reaches_rollups_after_an_erasure(cluster: Stamp) -> None:
    """The numbers of an array have no column, but must still be counted when their file is rewritten."""
    put = ("decoder", "put", "gauges", "--where", "device = 'gauge'", "--format")
    cluster.run(*put, "cbor")
    store(cluster, "gauge", [cbor2.dumps([{0: "bar", 2: 7}])])
    for device in ("fan", "gone"):
        store(cluster, device, [{"samples": [1, 2, 3]}])
    cluster.run("archive", "flush")
    cluster.run("archive", "compact")
    erasure = api(cluster, "POST", "erasures", {"device": "gone"})
    eventually("the erasure ends", lambda: api(cluster, "GET", f"erasures/{erasure['id']}")["state"] == "done")
    cluster.run(*put, "senml")
    cluster.run("archive", "compact")
    assert sql(cluster, "SELECT field, sum FROM telemetry_1h WHERE device = 'gauge'") == [["bar", 7]]


def erasure(cluster: Stamp, _: Stamp) -> None:
    """The decoder gives the packs their times, directly before a range is erased."""
    cluster.create()
    packs = [[{"n": "t", "v": days, "bt": int(time.time()) - days * DAY}] for days in (3, 10)]
    store(cluster, "logger", packs)
    cluster.run("archive", "flush")
    api(cluster, "PUT", "decoders/packs", {"format": "senml"})
    options = ["--device", "logger", "--from", "-12d", "--to", "-8d", "--wait", "--output", "json"]
    cluster.run("erase", "verify", json.loads(cluster.run("erase", "create", *options))["id"])
    cluster.run("archive", "compact")
    assert sql(cluster, "SELECT t FROM telemetry") == [[3]]


if __name__ == "__main__":
    run_scenario([components, changes, erasure], sys.argv[1:])
