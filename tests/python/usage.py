"""Metering and chatty devices. Usage: usage.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import csv
import json
import sys
import threading
from typing import Any

from polling import eventually
from stamp_cluster import Stamp, run_scenario
from telemetry_steps import api, connect, kill, sql, store


def total(cluster: Stamp) -> Any:
    row = cluster.result("usage", "--tenant", "default")["items"][0]
    return {key: value for key, value in row.items() if key not in ("from", "to", "archive_bytes")}


def respond(client: Any, _: object, call: Any) -> None:
    client.publish(call.topic.replace("/go/", "/res/"), '{"status":200}')


def billing(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    cluster.run("tenant", "create", "acme", "--max-devices", "5")
    for n in range(4):
        assert "warnings" not in api(cluster, "GET", "tenants/acme")
        cluster.request("PUT", f"/api/v1/devices/a{n}", {}, tenant="acme")
    cluster.request("POST", "/api/v1/devices/a0/telemetry", 12, tenant="acme")
    with connect(cluster, "pump") as device:
        device.on_message = respond
        device.subscribe("devices/pump/methods/#")
        device.publish("devices/pump/telemetry", b"x" * 4097, 1).wait_for_publish()
        api(cluster, "POST", "devices/pump/methods/go", {})
        eventually("an open connection counts", lambda: total(cluster)["connected_minutes"] > 0.01)
    eventually("the device is offline", lambda: not api(cluster, "GET", "devices?where=connected")["items"])
    for _attempt in range(2):
        store(cluster, "pump", [b"abc"], message_id="once")
    api(cluster, "PATCH", "devices/pump/twin", {"tags": {"a": 1}, "desired": {"b": 2}})
    api(cluster, "POST", "devices/pump/messages", {"payload": 1})
    expected = {"messages": 2, "bytes": 4100, "units_4k": 3, "units_5k": 2, "stored_bytes": 4100, "connects": 1}
    expected |= {"twin_updates": 1, "messages_to_devices": 1, "method_calls": 1, "active_devices": 1}
    counted = total(cluster)
    assert expected.items() <= counted.items(), counted

    acme, default = csv.DictReader(cluster.run("usage", "--from", "-30d", "--by", "tenant", "--output", "csv").split())
    assert (acme["bytes"], acme["complete"]) == ("2", "true") and all(
        default[key] == str(counted[key]) for key in counted
    )
    gauges = ("stored_bytes", "active_devices")
    sums = ", ".join(f"{'max' if key in gauges else 'sum'}({key})" for key in expected)
    assert sql(cluster, f"SELECT {sums} FROM usage") == [list(expected.values())]
    assert (acme["active_devices"], acme["registered_devices"]) == ("1", "4"), acme
    zone = ["--time-zone", "Asia/Kathmandu"]
    text = cluster.request("GET", "/api/v1/usage?by=month&time_zone=Asia/Kathmandu&format=csv", tenant="acme")
    assert text.split()[0] == ",".join(acme) and "+05:45" in text, text
    day = cluster.result("usage", "--by", "day", "--tenant", "acme", *zone)["items"][0]
    assert day["from"].endswith("T00:00:00.000+05:45") and day["active_devices"] == 1, day
    assert "IANA" in cluster.run("usage", "--time-zone", "Berlin", code=65)
    query = "SELECT to_char(month, 'DD HH24:MI'), active_devices, complete FROM usage_1mo ORDER BY month LIMIT 1"
    assert cluster.result("sql", query, *zone)["rows"] == [["01 00:00", 1, True]]
    found = cluster.result("device", "list", "--where", "usage.messages = 2", "--select", "usage.bytes")["items"]
    assert found == [{"id": "pump", "usage.bytes": 4100}], found

    token = cluster.result("token", "create", "--name", "billing", "--role", "viewer", "--tenant", "acme")["token"]
    own = cluster.send("GET", "/api/v1/usage?by=month", token=token).body
    assert {it["tenant"] for it in own["items"]} == {"acme"} and "4 of 5" in own["warnings"][0], own
    assert cluster.send("GET", "/api/v1/usage", token=token, tenant="default").status == 403
    assert "400 days" in cluster.run("usage", "--from", "-500d", code=1)
    cluster.run("archive", "flush")
    eventually("the archive is metered", lambda: cluster.result("usage")["items"][0]["archive_bytes"])
    api(cluster, "DELETE", "devices/pump")
    assert total(cluster) == counted | {"stored_bytes": 0, "registered_devices": 0}


def kills_and_restore(cluster: Stamp, restored: Stamp) -> None:
    location = str(cluster.directory.parent / "backup")
    cluster.environment["HOLDFAST_BACKUP_URL"] = location
    cluster.create(nodes=3)
    for node in (2, 3):
        before = total(cluster)["messages"]
        senders = [threading.Thread(target=store, args=(cluster, f"d{n}", [b"12345"] * 1000)) for n in range(8)]
        for sender in senders:
            sender.start()
        eventually("messages arrive", lambda before=before: total(cluster)["messages"] > before)  # type: ignore[misc]
        kill(cluster, node)
        for sender in senders:
            sender.join()
        cluster.up()
    counted = total(cluster)
    assert (counted["messages"], counted["bytes"], counted["active_devices"]) == (16_000, 80_000, 8), counted
    cluster.run("backup", "create")
    kill(cluster, 2)
    kill(cluster, 3)
    partial = cluster.run("usage", "--output", "csv", code=1)
    assert ",false" in partial and "did not respond" in partial, partial
    cluster.down()
    options = ["--root-key-file", str(cluster.directory / "root_key"), "--base-port", str(restored.port)]
    restored.run("backup", "restore", "--from", location, "--shards", "8", *options)
    restored.up()
    assert total(restored) == counted
    assert [False] in sql(restored, "SELECT complete FROM usage_1mo"), "the month contains the gap of the restore"
    for n in range(8):
        api(restored, "DELETE", f"devices/d{n}")
    assert total(restored) == counted | {"stored_bytes": 0, "registered_devices": 0}


def switchover(eu: Stamp, us: Stamp) -> None:
    eu.create()
    us.create(shards=8)
    api(eu, "PUT", "slos/ingest", {"indicator": "ingest", "target": 0.9})
    for n in range(30):
        if n == 10:
            eu.link(us)
            eu.replicate("default", us)
            api(eu, "PUT", "slos/lag", {"indicator": "replication", "threshold": "1m", "target": 0.9})
        if n == 20:
            eventually("the counts are stored", lambda: api(eu, "GET", "slos/ingest")["good"] == 40)
            eventually("the lag is measured", lambda: api(eu, "GET", "slos/lag")["good"])
            eu.run("tenant", "switchover", "default", "--to", "us")
        store(eu if n < 20 else us, f"d{n % 12}", [1, 2])
    assert total(us)["messages"] == total(us)["stored_bytes"] == 60
    assert total(us)["active_devices"] == total(us)["registered_devices"] == 12
    eventually("the SLO continues", lambda: api(us, "GET", "slos/ingest")["good"] == 60)


def chatty(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    for device, count in {"a": 30, "b": 30, "c": 30, "loud": 600, "tank": 900}.items():
        store(cluster, device, [{"fw": "1.2", "v": 0 if device == "tank" else n} for n in range(count)])
        api(cluster, "PATCH", f"devices/{device}/twin/tags", {"kind": "it's" if device == "tank" else "pump"})
    for _attempt in range(15):
        with connect(cluster, "flapping"):
            pass
    report = cluster.result("usage", "chatty", "--by", "tags.kind")
    assert [(it["device"], it["messages_saved"]) for it in report["outliers"]] == [("loud", 570)], report
    assert report["reconnect_loops"] == [{"device": "flapping", "connects": 15, "messages": 0}]
    steady = {(it["group"], it["field"]) for it in report["fields"]}
    assert steady == {("pump", "body.fw"), ("it's", "body.fw"), ("it's", "body.v")}
    for job in cluster.run("usage", "chatty", "--by", "tags.kind").split("# Save")[1:]:
        cluster.run("job", "run", cluster.scratch("job.toml", "#" + job))

    def slowed() -> list[str]:
        return [it["id"] for it in cluster.result("device", "list", "--where", "desired.interval_secs >= 1")["items"]]

    eventually("the printed jobs apply", lambda: slowed() == ["loud", "tank"])


def forecast(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    assert "no messages" in cluster.run("cost", code=65)
    store(cluster, "pump", [b"x" * 5000] * 50)
    for n in range(9):
        api(cluster, "PUT", f"devices/stock-{n}", {})
    page = cluster.directory.parent / "cost.html"
    result = cluster.result("cost", "--devices", "1000", "--growth", "10%", "--months", "3", "--html", str(page))
    assert [it["devices"] for it in result["months"]] == [1000, 1100, 1210] and "<svg" in page.read_text()
    assert result["workload"]["payload_bytes"] == 5000 and "verified" in json.dumps(result["warnings"])
    assert "only 1 of 10 registered devices" in json.dumps(result["warnings"]), result["warnings"]
    prices = cluster.run("cost", "--print-prices").replace("node_month = ", "node_month = -")
    line = prices[: prices.index("node_month = ")].count("\n") + 1
    error = cluster.run("cost", "--prices", cluster.scratch("p.toml", prices, "utf-16"), code=65)
    assert f"p.toml:{line}" in error and "holdfast.node_month" in error, error


if __name__ == "__main__":
    run_scenario([billing, kills_and_restore, switchover, chatty, forecast], sys.argv[1:])
