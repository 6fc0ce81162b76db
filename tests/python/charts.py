"""Charts agree with an independent computation, whether the readings are in shards, in the archive or in rollups."""

import os
import shutil
import sys
from collections import defaultdict
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

from stamp_cluster import Stamp, run_scenario
from telemetry_steps import api, sql, store

Reading = tuple[str, datetime, float]
MIDNIGHT = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)


def charts(cluster: Stamp, **request: object) -> Any:
    return api(cluster, "POST", "charts", request)


def values(result: Any) -> dict[str, float]:
    return {f"{it['field']['title']}/{line['label']}": line["value"] for it in result["charts"] for line in it["lines"]}


def kinds(result: Any) -> list[str]:
    return sorted(it["kind"] for it in result["omissions"])


def send(cluster: Stamp, device: str, readings: Iterable[Reading]) -> None:
    items = [{"body": {"t": t}, "device_time": at.isoformat()} for it, at, t in readings if it == device]
    api(cluster, "POST", f"devices/{device}/telemetry/batch", items)


def expected_days(readings: Iterable[Reading], zone: str) -> Any:
    days = defaultdict(list)
    for _, at, value in readings:
        days[at.astimezone(ZoneInfo(zone)).replace(hour=0, minute=0)].append(value)
    return [(day.timestamp(), len(it), sum(it), max(it)) for day, it in sorted(days.items())]


def days(cluster: Stamp, zone: str) -> tuple[Any, list[str]]:
    result = charts(cluster, step="1d", time_zone=zone, aggregate="sum_all", **{"from": "-60d"})
    points = result["charts"][0]["lines"][0]["points"]
    found = [(datetime.fromisoformat(it["at"]).timestamp(), it["count"], it["value"], it["max"]) for it in points]
    return found, kinds(result)


def fields(cluster: Stamp, _: Stamp) -> None:
    cluster.create(shards=2)
    temperature = {"@type": "Telemetry", "name": "t", "schema": "double"}
    motor = {"@id": "dtmi:acme:Motor;1", "@type": "Interface", "contents": [temperature | {"displayName": "Motor"}]}
    contents = [temperature | {"displayName": "Air"}, {"@type": "Component", "name": "motor", "schema": motor}]
    room = "dtmi:acme:Room;1"
    model = {"@context": "dtmi:dtdl:context;2", "@id": room, "@type": "Interface", "contents": contents}
    api(cluster, "PUT", f"models/{room}", model)
    store(cluster, "a", [{"t": 2, "motor": {"t": 80}, "on": True, "samples": [7]}, {"t": "n/a"}, {"t": " 4"}])
    store(cluster, "b", [{"t": 9}], stream="door")
    store(cluster, "gone", [{"t": 1000}])
    api(cluster, "PATCH", "devices/a/twin", {"tags": {"site": "it's"}})
    api(cluster, "POST", f"models/{room}/assign", {"where": "id IN ('a', 'b', 'gone')"})
    api(cluster, "POST", "archive/flush")
    # The archive has no column for components yet.
    store(cluster, "a", [{"t": 90}], properties={"$.sub": "motor"})
    pack = [{"n": f"urn:dev:{n}:rh", "u": "%RH", "v": n} for n in (1, 3)]
    store(cluster, "senml", [pack], content_type="application/senml+json")
    store(cluster, "b", [{"t": 5}])
    api(cluster, "DELETE", "devices/gone")
    for _step in range(2):
        fleet = charts(cluster, model=room)
        assert values(fleet) == {"Air/": 5, "Motor/": 85}, fleet
        assert kinds(fleet) == ["combined", "deleted_devices", "not_numbers"], fleet
        assert [it["value"] for it in fleet["charts"][0]["highest"]] == [9, 4]
        for chart in fleet["charts"]:
            line, value = chart["lines"][0], chart["field"]["sql"]
            assert sum(it["avg"] * it["count"] for it in line["points"]) in (20, 170), line
            assert sql(cluster, f"SELECT avg({value}) FROM telemetry t WHERE device <> 'gone'") == [[line["value"]]]
        assert values(charts(cluster, model=room, limit=1, group_by="tags.site")) == {"Air/it's": 3, "Air/(not set)": 7}
        assert values(charts(cluster, model=room, stream="door")) == {"Air/": 9}
        assert values(charts(cluster, model=room, aggregate="sum", points=0)) == {"Air/": 9, "Motor/": 90}
        assert values(charts(cluster, where="tags.site = 'it''s'", fields=["body.samples[0]"])) == {"samples[0]/": 7}
        assert values(charts(cluster, devices=["a"])) == {"Air/": 3, "Motor/": 85, "on/": 1}
        assert values(charts(cluster, devices=["b"], time="stored")) == {"Air/default": 5, "Air/door": 9}
        assert values(charts(cluster, devices=["gone"])) == {"t/": 1000}
        assert values(charts(cluster, model="none")) == {"rh/": 2}
        sensors = charts(cluster, devices=["senml"])
        assert values(sensors) == {"rh/urn:dev:1:": 1, "rh/urn:dev:3:": 3}
        assert sensors["fields"][0]["unit"] == "%RH"
        api(cluster, "POST", "archive/flush")
    cluster.request("PUT", "/devices/b/modules/m?api-version=2021-04-12", {"deviceId": "b", "moduleId": "m"})
    api(cluster, "POST", "devices/b%2Fmodules%2Fm/telemetry/batch", [{"body": {"w": 5}}])
    assert kinds(charts(cluster, model=room, fields=["body.w"])) == ["lines"]
    assert values(charts(cluster, fields=["body.w"], group_by="tags.site")) == {"w/(modules)": 5}
    # The fields beyond the device's share have no column.
    store(cluster, "gateway", [{"rssi": {f"b{n}": n for n in range(560)}}])
    wide = charts(cluster, devices=["gateway"], offset=500, limit=1, points=0)
    assert (len(wide["fields"]), kinds(wide), len(values(wide))) == (560, ["fields"], 1), wide["omissions"]
    api(cluster, "POST", "tenants", {"name": "acme"})
    assert cluster.request("POST", "/api/v1/charts", {"devices": ["a"]}, "acme")["charts"] == []


def history(cluster: Stamp, _: Stamp) -> None:
    cluster.create(shards=1)
    devices = [f"d{n}" for n in range(70)]
    api(cluster, "POST", "device-imports", {"devices": [{"id": it} for it in devices]})
    times = [MIDNIGHT - timedelta(days=ago, minutes=20 * n + 5) for ago in (40, 1) for n in range(36)]
    readings = [(devices[(n // 72 * 20 + n % 72) % 70], at, float(n * n % 97)) for n, at in enumerate(times * 3)]
    for device in devices:
        send(cluster, device, readings)
    zones = ["Europe/Berlin", "Asia/Kolkata", "Asia/Kathmandu"]
    for zone in zones:
        assert days(cluster, zone) == (expected_days(readings, zone), []), zone
    latest = {device: value for device, _at, value in sorted(readings, key=lambda it: it[1])}

    def check_totals() -> None:
        line = charts(cluster, aggregate="sum", **{"from": "-60d"})["charts"][0]["lines"][0]
        assert line["value"] == line["points"][-1]["value"] == sum(latest.values()), line

    check_totals()
    policy = {"keep": "30d", "rollups": [{"every": "1h", "keep": "50d"}]}
    api(cluster, "PUT", "retention-policies/default?confirm=true", policy)
    for step in ("flush", "compact"):
        api(cluster, "POST", f"archive/{step}")
        check_totals()
        for zone in zones:
            # Each reading has a rollup row of its own, so even the hours that span midnight are exact.
            assert days(cluster, zone) == (expected_days(readings, zone), ["history", "resolution"]), (step, zone)
    assert sql(cluster, "SELECT count(*) FROM telemetry") == [[len(readings) // 2]]


def short_retention(cluster: Stamp, _: Stamp) -> None:
    cluster.create(shards=1)
    policy = {"keep": "0s", "rollups": [{"every": "1h", "keep": "50d"}]}
    api(cluster, "PUT", "retention-policies/default?confirm=true", policy)
    store(cluster, "a", [{"t": 1, "volt": "3.5"}, {"t": 3}])
    for step in ("flush", "compact"):
        api(cluster, "POST", f"archive/{step}")
        fleet = charts(cluster, fields=["body.volt"])
        assert (values(fleet), kinds(fleet)) == ({}, ["history"]), fleet
        device = charts(cluster, devices=["a"], **{"from": "-15m"})
        assert (values(device), kinds(device)) == ({"t/": 2, "volt/": 3.5}, []), device


def omissions(cluster: Stamp, _: Stamp) -> None:
    cluster.create(shards=1)
    policy = {"where": "device LIKE 'lab-%'", "keep": "1d"}
    api(cluster, "PUT", "retention-policies/lab?confirm=true", policy)
    store(cluster, "a", [{"t": 1, "samples": [7, 8]}, [{"t": 2}], {"rh": 3}])
    cluster.request("POST", "/api/v1/devices/a/telemetry/batch", [{"body_base64": "/wA="}])
    store(cluster, "lab-1", [{"t": 5}])
    cases: list[tuple[dict[str, object], list[str]]] = [
        ({"devices": ["a"]}, ["arrays", "arrays", "undecodable"]),
        ({"where": "id = 'a'", "fields": ["body.t"]}, ["arrays", "undecodable"]),
        ({"devices": ["lab-1"]}, ["history"]),
        ({"fields": ["body.samples"]}, ["arrays", "arrays", "history", "undecodable"]),
    ]
    for _step in range(2):
        for request, expected in cases:
            result = charts(cluster, **request, **{"from": "-7d"})
            assert kinds(result) == expected, (request, result["omissions"])
        assert values(charts(cluster, fields=["body.samples[1]"])) == {"samples[1]/": 8}
        api(cluster, "POST", "archive/flush")
    store(cluster, "a", [{"t": "n/a"}])
    printed = cluster.run("chart", "--field", "body.t", "--aggregate", "sum", "--output", "csv")
    assert ",6.0," in printed, printed
    assert cluster.metric("holdfast_chart_queries_total") == 11
    download = cluster.send("POST", "/api/v1/sql?format=csv", {"query": "SELECT t FROM telemetry"})
    assert "t_text" in download.headers["Holdfast-Warning"]


def released_files(cluster: Stamp, _: Stamp) -> None:
    """Without a model, the files of the previous release keep naming a component only in a property."""
    binary, cluster.binary = cluster.binary, os.environ["HOLDFAST_RELEASED_BIN"]
    cluster.create(shards=1)
    store(cluster, "a", [{"t": 4}])
    store(cluster, "a", [{"t": 90}], properties={"$.sub": "motor"})
    api(cluster, "POST", "archive/flush")
    cluster.binary = binary
    for step in ("--force", "--finish"):
        cluster.run("cluster", "upgrade", step)
        assert values(charts(cluster)) == {"t/": 4, "motor.t/": 90}, step
    api(cluster, "POST", "archive/compact")
    assert values(charts(cluster, fields=["body.t"], components=True)) == {"t/": 4, "motor.t/": 90}


def without_worker(cluster: Stamp, _: Stamp) -> None:
    alone = cluster.directory.parent / "holdfast"
    try:
        alone.hardlink_to(Path(cluster.binary).resolve())
    except OSError:
        shutil.copy(cluster.binary, alone)
    cluster.binary = str(alone)
    cluster.create(shards=1)
    store(cluster, "a", [{"t": 1}, {"t": "3"}])
    result = charts(cluster, devices=["a"])
    assert (values(result), kinds(result), result["charts"][0]["latest"]["value"]) == ({"t/": 2}, [], 3), result
    assert "holdfast-worker" in cluster.send("POST", "/api/v1/charts", {}).body["detail"]


if __name__ == "__main__":
    run_scenario([fields, history, short_retention, omissions, released_files, without_worker], sys.argv[1:])
