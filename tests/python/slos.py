"""Service level objectives. Usage: slos.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import json
import shutil
import signal
import sys
import time
from typing import Any

from mock_webhook import start_webhook
from polling import eventually
from secure_cluster import CACHE, execute, run_node
from stamp_cluster import Stamp, run_scenario
from telemetry_steps import alarms, api, connect, kill, store


def show(cluster: Stamp, name: str) -> Any:
    response = cluster.send("GET", f"/api/v1/slos/{name}")
    return response.body if response.status == 200 else {}


def put(cluster: Stamp, name: str, indicator: str, **fields: object) -> Any:
    return api(cluster, "PUT", f"slos/{name}", {"indicator": indicator, "target": 0.999} | fields)


def add_pager(cluster: Stamp) -> list[tuple[str, str]]:
    received = []

    def receive(text: bytes) -> None:
        body = json.loads(text)
        received.append((body["type"], body["data"]["rule"]))

    port = start_webhook(receive)
    cluster.down()
    secret = cluster.scratch("pager.secret", "whsec_" + "A" * 32)
    for file in cluster.directory.glob("node-*/node.toml"):
        destination = f'url = "http://127.0.0.1:{port}"\nsecret_file = "{secret}"'
        file.write_text(f"{file.read_text()}\n[destinations.pager]\n{destination}\n")
    cluster.up()
    return received


def indicators(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    for text, place in [("target = 99.9", "2: target"), ('target = 0.9\r\ntenant = "a"', "3: tenant")]:
        file = cluster.scratch("bad.toml", f'indicator = "api"\r\n{text}')
        assert f"bad.toml:{place}" in cluster.run("slo", "put", file, code=65)
    assert put(cluster, "ingest", "ingest")["attainment"] is None
    store(cluster, "pump", [1, 2, 3])
    for name in ("api", "delivery", "archive", "freshness"):
        put(cluster, name, name, threshold="1h")
    put(cluster, "late", "delivery", threshold="1ms")
    put(cluster, "stale", "freshness", threshold="1ms", where="id = 'pump'")
    put(cluster, "nobody", "freshness", threshold="1ms", where="id = 'other'")
    api(cluster, "POST", "devices/pump/messages", {"payload": 1})
    with connect(cluster, "pump") as device:
        device.subscribe("devices/pump/messages/#", 1)
        device.publish("devices/pump/telemetry", "4", 1).wait_for_publish()
        eventually("the delivery counts", lambda: show(cluster, "delivery")["good"] == 1)
    eventually("all are good", lambda: all(show(cluster, it)["good"] for it in ("api", "archive", "freshness")))
    eventually("all are bad", lambda: all(show(cluster, it)["attainment"] == 0 for it in ("late", "stale")))
    eventually("all messages count", lambda: show(cluster, "ingest")["good"] == 4)
    assert show(cluster, "nobody")["good"] == 0

    edited = cluster.scratch("edit.json", json.dumps(cluster.result("slo", "show", "ingest") | {"target": "99%"}))
    assert cluster.result("slo", "put", edited)["good"] == 4
    check_edits(cluster)
    cluster.run("tenant", "create", "acme")
    token = cluster.result("token", "create", "--name", "acme", "--role", "viewer", "--tenant", "acme")["token"]
    assert cluster.send("GET", "/api/v1/slos?all_tenants=true", token=token).body == {"items": []}
    assert cluster.send("PUT", "/api/v1/slos/x", {"indicator": "api", "target": 0.9}, token).status == 403
    assert "slo ingest" in cluster.run("audit", "list", "--output", "json")


def check_edits(cluster: Stamp) -> None:
    before = show(cluster, "stale")
    respelled = put(cluster, "stale", "freshness", threshold="1ms", where="'pump'=id")
    assert respelled["since"] == before["since"] and "warnings" not in respelled, respelled
    before = show(cluster, "ingest")
    changed = put(cluster, "ingest", "ingest", threshold="1h")
    assert changed["good"] == 0 and "kept for 90 days" in changed["warnings"][0], changed
    store(cluster, "pump", [5])
    eventually("the new definition counts", lambda: show(cluster, "ingest")["good"])
    report = cluster.result("slo", "show", "ingest", "--from", "-1d", "--time-zone", "Asia/Kolkata")
    first, second = report["period"]["parts"]
    assert first["good"] >= before["good"] and report["good"] == first["good"] + second["good"], report
    assert (second["measures"], report["period"]["complete"]) == ("ingest within 1h", False)
    assert cluster.send("GET", "/api/v1/slos/ingest?month=November").status == 400


def outage(cluster: Stamp, _: Stamp) -> None:
    cluster.create(nodes=3)
    pages = add_pager(cluster)
    put(cluster, "ingest", "ingest", then=[{"webhook": "pager", "wait": "0s"}])
    put(cluster, "lag", "replication", threshold="1s")
    store(cluster, "pump", [1] * 500)
    eventually("the counts are stored", lambda: show(cluster, "ingest")["good"] == 500)
    cluster.signal(signal.SIGKILL)
    time.sleep(3)  # the length of the outage
    cluster.up()
    eventually("the alarm is sent", lambda: ("alarm.raised", "slo@ingest.fast-burn") in pages)
    status = show(cluster, "ingest")
    assert status["good"] == 500 and status["downtime_secs"] >= 3 and status["budget_remaining"] < 0, status
    check_rules(cluster, status)

    def is_drill_skipped() -> bool:
        out = cluster.directory.parent / "drills"
        cluster.run("chaos", "schedule", "bridge", "--once", "--brief", "--out", str(out))
        return "SLO ingest of tenant default is spent" in (out / "history.json").read_text()

    eventually("the drill is skipped", is_drill_skipped)
    job = {"name": "j", "where": "true", "slo": "ingest", "do": {"twin": {"tags": {"done": True}}}}
    assert cluster.send("POST", "/api/v1/jobs", job | {"slo": "typo"}).status == 400
    first, second = (f"jobs/{api(cluster, 'POST', 'jobs', job)['id']}" for _job in range(2))
    eventually("the jobs pause", lambda: all(api(cluster, "GET", it)["state"] == "paused" for it in (first, second)))
    assert api(cluster, "GET", "devices/pump/twin")["tags"] == {}
    api(cluster, "POST", f"{second}/pause")
    kill(cluster, 2)
    cluster.up()
    assert len(alarms(cluster, "slo@ingest.fast-burn")) == 1
    alarm = api(cluster, "GET", "alarms")["items"][0]
    cluster.run("alarm", "ack", alarm["id"])
    assert show(cluster, "lag")["total"] == 0
    # With more good than bad events, this target is met.
    put(cluster, "ingest", "ingest", target=0.5)
    store(cluster, "pump", [1] * status["bad"])
    eventually("the alarm clears", lambda: ("alarm.cleared", "slo@ingest.fast-burn") in pages)
    eventually("the job resumes", lambda: api(cluster, "GET", first)["state"] == "ended")
    assert api(cluster, "GET", second)["state"] == "paused"
    put(cluster, "ingest", "ingest")
    eventually("the alarm returns", lambda: alarms(cluster, "slo@ingest.fast-burn"))
    cluster.run("slo", "delete", "ingest")
    eventually("the alarm ends with its SLO", lambda: not api(cluster, "GET", "alarms")["items"])


def check_rules(cluster: Stamp, status: Any) -> None:
    """Prometheus is quiet before the outage, pages during it, and sees the burn after it."""
    rules = cluster.scratch("rules.yml", cluster.run("slo", "export", "ingest", "--format", "prometheus"))
    series = {
        "events_total": f"0 500x9 _x5 {status['bad']}x5",
        "bad_events_total": f"0x10 _x5 {status['bad']}x5",
        "evaluated_timestamp_seconds": "0+60x10 _x5 960+60x5",
    }
    firing = {"9m": [], "13m": ["HoldfastSloNotEvaluated"], "18m": ["HoldfastSloFastBurn"]}
    test = {
        "interval": "1m",
        "input_series": [
            {"series": f'holdfast_slo_{name}{{tenant="default",slo="ingest"}}', "values": values}
            for name, values in series.items()
        ],
        "promql_expr_test": [
            {
                "expr": 'sum by (alertname) (ALERTS{severity="critical"})',
                "eval_time": at,
                "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in names],
            }
            for at, names in firing.items()
        ],
    }
    promtool = shutil.which("promtool") or CACHE / "prometheus/usr/bin/promtool"
    execute(promtool, "check", "rules", rules)
    execute(
        promtool, "test", "rules", cluster.scratch("test.yml", json.dumps({"rule_files": [rules], "tests": [test]}))
    )
    [exported] = cluster.result("slo", "export", "ingest", "--format", "openslo")
    assert exported["spec"]["objectives"] == [{"target": 0.999}]


def console(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    store(cluster, "pump", [{"<b>": 1}] * 1234)
    cluster.run("tenant", "create", "acme")
    run_node("console_usage.js", "pages", cluster)


if __name__ == "__main__":
    run_scenario([indicators, outage, console], sys.argv[1:])
