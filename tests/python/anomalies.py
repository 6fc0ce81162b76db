"""Anomaly detection through failovers and a restore, the choice of a detector, `predict_linear`, and the scikit-learn recipe."""

import json
import random
import shutil
import sys
import time

import cbor2
from polling import eventually
from secure_cluster import CACHE, ROOT, execute
from stamp_cluster import Stamp, run_scenario
from telemetry_steps import alarms, api, kill, store

RANDOM = random.Random(1)


def failover(cluster: Stamp, restored: Stamp) -> None:
    location = str(cluster.directory.parent / "backup")
    cluster.environment["HOLDFAST_BACKUP_URL"] = location
    cluster.create(nodes=3)
    cluster.run("decoder", "put", "all", "--format", "cbor")
    cluster.run("model", "put", str(ROOT / "examples/pump.json"))
    rule = 'raise = "anomaly(body.v)"\nhistory = 1000\nlet = { score = "change_point(body.v)" }'
    cluster.run("rule", "put", cluster.scratch("odd.toml", rule))
    devices = [f"pump-{n}" for n in range(8)]
    for node in (2, 3):
        kill(cluster, node)
        for device in devices:
            store(cluster, device, [cbor2.dumps({"v": RANDOM.random()}) for _ in range(175)])
        cluster.up()
    cluster.run("backup", "create")
    cluster.down()
    key = str(cluster.directory / "root_key")
    restored.run("backup", "restore", "--from", location, "--root-key-file", key, "--base-port", str(restored.port))
    restored.up()
    assert len(restored.result("model", "list")["items"]) == 1 and alarms(restored, "odd") == {}
    for device in devices:
        store(restored, device, [cbor2.dumps({"v": 5})])
    # A backtest sees each value exactly once.
    backtest = restored.result("rule", "test", "odd")
    assert alarms(restored, "odd") == {it["device"]: it["values"] for it in backtest["items"]}
    assert backtest["alarms"] == len(devices) and "alarms per day" in restored.run("rule", "test", "odd")


def routine(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    rule = {"raise": "anomaly(body.v)"}
    assert api(cluster, "PUT", "rules/new", rule)["detector"] == "routine"
    api(cluster, "PUT", "rules/old", rule | {"detector": "range"})
    exported = cluster.run("rule", "show", "old", "--output", "json")
    for edit in ({}, {"mode": "off"}, {"severity": "critical"}):
        assert api(cluster, "PUT", "rules/old", rule | edit)["detector"] == "range"
    cluster.run("rule", "put", cluster.scratch("export.json", exported), "--name", "copy")
    assert api(cluster, "GET", "rules/copy")["detector"] == "range"
    assert cluster.send("PUT", "/api/v1/rules/hot", {"raise": "body.v > 1", "detector": "range"}).status == 400

    # A backlog without event times: a power-on glitch, five defrosts, and one that does not end.
    levels = [85, *([-20] * 390 + [-8] * 10) * 5, *[-20] * 390, *[-8] * 100]
    store(cluster, "freezer", [{"v": level + RANDOM.random()} for level in levels])
    assert list(alarms(cluster, "new")) == ["freezer"]
    assert len(api(cluster, "GET", "alarms?rule=new&state=cleared")["items"]) == 2
    assert cluster.result("rule", "test", "new")["alarms"] == 3
    assert api(cluster, "POST", "rules/unsaved/test", rule)["alarms"] == 3

    def spike_alarms() -> bool:
        store(cluster, "freezer", [{"v": 100}])
        return bool(alarms(cluster, "new"))

    stored = api(cluster, "GET", "rules/new")
    assert "$generation" not in stored
    assert api(cluster, "PUT", "rules/new", stored)["updated_at"] == stored["updated_at"]
    for method, body in (("DELETE", None), ("PUT", rule | {"mode": "off"})):
        store(cluster, "freezer", [{"v": RANDOM.random()} for _ in range(310)])
        api(cluster, "PUT", "rules/new", rule | {"about": method})
        assert spike_alarms(), "an edit keeps the detector"
        api(cluster, method, "rules/new", body)
        api(cluster, "PUT", "rules/new", rule)
        assert not spike_alarms(), "the warm-up starts again"


def prediction(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    rule = {"raise": "wear > 100", "let": {"wear": "predict_linear(body.v, '7d')"}, "time": "body.ts", "late": "0s"}
    api(cluster, "PUT", "rules/wear", rule | {"window": {"tumbling": "1h"}})
    start = (int(time.time()) // 3600 - 2) * 3600
    values = {minute: 40 + minute / 10 + RANDOM.random() for minute in RANDOM.sample(range(1, 60), 20)}
    store(cluster, "mill", [{"ts": start + 60 * minute, "v": v} for minute, v in [*values.items(), (61, 0)]])
    eventually("the window closes", lambda: alarms(cluster, "wear"))
    check = f"abs(predict_linear(wear[1h], 604800) - {alarms(cluster, 'wear')['mill']['wear']}) < bool 1e-8"
    test = {
        "interval": "1m",
        "input_series": [{"series": "wear", "values": " ".join(str(values.get(n, "_")) for n in range(60))}],
        "promql_expr_test": [{"expr": check, "eval_time": "1h", "exp_samples": [{"labels": "{}", "value": 1}]}],
    }
    promtool = shutil.which("promtool") or CACHE / "prometheus/usr/bin/promtool"
    execute(promtool, "test", "rules", cluster.scratch("test.yml", json.dumps({"tests": [test]})))


def recipe(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    devices = ["worn", *(f"pump-{n}" for n in range(5))]
    for device in devices:
        wear = [9 * (device == "worn" and n >= 30) for n in range(100)]
        store(cluster, device, [{"t": RANDOM.gauss(60), "vibration": RANDOM.gauss(5 + it)} for it in wear])
    cluster.run("archive", "flush")
    url, token = f"http://{cluster.file()['nodes'][0]['http']}", cluster.file()["token"]
    scores = execute(
        sys.executable, ROOT / "examples/score_devices.py", "t", "vibration", HOLDFAST_URL=url, HOLDFAST_TOKEN=token
    )
    cluster.run("table", "put", "risk", cluster.scratch("risk.csv", scores))
    api(cluster, "PUT", "rules/at-risk", {"raise": "ref.risk.score > 0.8"})
    for device in devices:
        store(cluster, device, [{}])
    assert list(alarms(cluster, "at-risk")) == ["worn"], scores


if __name__ == "__main__":
    run_scenario([failover, routine, prediction, recipe], sys.argv[1:])
