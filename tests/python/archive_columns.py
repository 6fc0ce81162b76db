"""Fields keep their columns and rollups, whatever other devices send."""

import sys
import time

from polling import eventually
from stamp_cluster import Stamp, run_scenario
from telemetry_steps import api, sql, store


def agree(cluster: Stamp, query: str, expected: list[list[object]]) -> None:
    """Checks the answer now, and after the files have been written and rewritten."""
    assert sql(cluster, query) == expected, query
    for step in ("flush", "compact"):
        api(cluster, "POST", f"archive/{step}")
        assert sql(cluster, query) == expected, (query, step)


def iceberg_columns(cluster: Stamp, table: str) -> list[str]:
    metadata = cluster.request("GET", f"/iceberg/v1/namespaces/default/tables/{table}")["metadata"]
    return [field["name"] for field in metadata["schemas"][0]["fields"]]


def rollups(cluster: Stamp, _: Stamp) -> None:
    cluster.create(shards=1)
    policy = {"keep": "30d", "time_field": "body.t", "rollups": [{"every": "1h", "keep": "10y"}]}
    api(cluster, "PUT", "retention-policies/default?confirm=true", policy)
    old = (int(time.time()) - 40 * 86_400) * 1000
    store(cluster, "gateway", [{"t": old, "rssi": {f"b{n}": n for n in range(600)}, "samples": [1, 2]}])
    for stream, value in [("temperature", 20), ("pressure", 1000)]:
        store(cluster, "room", [{"t": old, "value": value}] * 2, stream=stream)
    query = """SELECT field, stream, count, avg FROM telemetry_1d
        WHERE field IN ('value', '$.rssi.b599', '$.samples[1]') ORDER BY avg"""
    default = sql(cluster, "SELECT stream FROM telemetry WHERE device = 'gateway'")[0][0]
    expected = [
        ["$.samples[1]", default, 1, 2],
        ["value", "temperature", 2, 20],
        ["$.rssi.b599", default, 1, 599],
        ["value", "pressure", 2, 1000],
    ]
    agree(cluster, query, expected)
    assert sql(cluster, "SELECT count(*) FROM telemetry") == [[0]]
    assert sql(cluster, "SELECT sum(count) FROM telemetry_1h") == [[611]]
    columns = api(cluster, "POST", "sql", {"query": "SELECT * FROM telemetry_1h LIMIT 0"})["columns"]
    for names in ([column["name"] for column in columns], iceberg_columns(cluster, "telemetry_1h")):
        assert names[-3:] == ["avg", "component", "stream"]
    unstored = {it["path"]: it["reason"] for it in api(cluster, "GET", "archive")["fields_without_column"]}
    assert unstored == {'$.rssi."b#"': "limit", "$.samples": "array"}


def edits(cluster: Stamp, _: Stamp) -> None:
    cluster.create(shards=1)
    store(cluster, "broken", [{"temperature": "unavailable", "debug": 7}])
    store(cluster, "plc", [{f"r{n}": n for n in range(520)}])
    api(cluster, "POST", "archive/flush")
    store(cluster, "room", [{"temperature": 21}, {"temperature": "23.5"}])
    answer = api(cluster, "POST", "sql", {"query": "SELECT max(temperature) FROM telemetry WHERE device = 'room'"})
    assert "temperature_number" in str(answer["notices"]), answer

    store(cluster, "room", [{"Debug": 1}])
    api(cluster, "POST", "archive/flush")
    answer = api(cluster, "POST", "sql", {"query": "SELECT max(debug) FROM telemetry"})
    assert "are in debug_2" in str(answer["notices"]), answer

    cluster.run("archive", "column", "retype", "temperature", "number")
    assert "is NULL for values that cannot be converted" in cluster.last_stderr, cluster.last_stderr
    assert "the rollups do not get the converted values" in cluster.last_stderr, cluster.last_stderr
    answer = api(cluster, "POST", "sql", {"query": "SELECT sum(sum) FROM telemetry_1h WHERE field = 'temperature'"})
    assert "only the JSON numbers" in str(answer["notices"]), answer
    cluster.run("archive", "column", "pin", "r519", "--type", "number", "--name", "last_register")
    cluster.run("archive", "column", "drop", "debug", "r4*")
    assert "last_register" not in iceberg_columns(cluster, "telemetry")
    store(cluster, "broken", [{"debug": 8}])
    query = "SELECT sum(temperature), max(temperature_number), sum(last_register) FROM telemetry"
    agree(cluster, f"{query} WHERE temperature > 1 OR last_register > 1", [[44.5, 21, 519]])
    assert api(cluster, "POST", "sql", {"query": query})["notices"] == []
    published = iceberg_columns(cluster, "telemetry")
    assert {"last_register", "temperature"} <= set(published) and "debug" not in published
    assert cluster.send("POST", "/api/v1/sql", {"query": "SELECT debug FROM telemetry"}).status == 400
    assert sql(cluster, "SELECT sum(sum) FROM telemetry_1h WHERE field = 'debug'") == [[15]]
    cluster.run("archive", "column", "pin", "debug")
    agree(cluster, "SELECT sum(debug) FROM telemetry", [[15]])

    old = [{"body": {}, "device_time": "2020-01-01T00:00:00Z"}]
    response = cluster.send("POST", "/api/v1/devices/room/telemetry/batch", old)
    assert "archive.max_lateness" in response.headers["Holdfast-Warning"], response

    unsorted = sql(cluster, "SELECT * FROM telemetry")
    assert sql(cluster, "SELECT * FROM telemetry ORDER BY device, seq") == sorted(unsorted, key=lambda row: row[:2])
    # Changes outside the Raft log are audited through the node's buffer.
    eventually("an audit record", lambda: "archive columns" in cluster.run("audit", "list", "--output", "json"))


def large_keys(cluster: Stamp, _: Stamp) -> None:
    cluster.create(shards=1)
    for n in range(3):
        sim = {"iccid": 8944500102198304820 + n, "cell": 2**53 - 1 - n}
        store(cluster, f"sim-{n}", [sim])
        api(cluster, "PATCH", f"devices/sim-{n}/twin", {"tags": sim})
    queries = [
        "SELECT count(DISTINCT KEY) FROM telemetry",
        "SELECT count(DISTINCT KEY), count(DISTINCT device) FROM telemetry",
        "SELECT KEY::bigint, count(*) FROM telemetry GROUP BY 1",
        "SELECT DISTINCT KEY::text FROM telemetry",
        "SELECT DISTINCT tags_KEY::bigint FROM devices",
        "WITH s AS (SELECT KEY::bigint AS id FROM telemetry) SELECT id, count(*) FROM s GROUP BY 1",
        "SELECT count(*) FROM telemetry GROUP BY ROLLUP (KEY)",
        "SELECT DISTINCT id FROM (SELECT KEY AS id FROM telemetry) t LIMIT 5",
        "SELECT DISTINCT ON (KEY) device FROM telemetry ORDER BY KEY, time DESC",
        "SELECT count(*) OVER (PARTITION BY KEY) FROM telemetry",
        "SELECT device FROM telemetry JOIN devices ON tags_KEY = KEY",
        "SELECT device FROM telemetry WHERE KEY IN (SELECT tags_KEY FROM devices)",
        "SELECT 1 UNION ALL SELECT count(DISTINCT tags_KEY) FROM devices",
        "SELECT (SELECT count(DISTINCT tags_KEY) FROM devices)",
    ]

    def has_notice(query: str) -> bool:
        return "neighbouring integers" in str(api(cluster, "POST", "sql", {"query": query})["notices"])

    for _place in ("shards", "archive"):
        for query in queries:
            assert has_notice(query.replace("KEY", "iccid")), query
            assert not has_notice(query.replace("KEY", "cell")), query
        for key in ("device", "iccid IS NULL", "time_bucket('1 hour', to_timestamp(iccid / 1e10))"):
            assert not has_notice(f"SELECT {key}, max(iccid) FROM telemetry GROUP BY 1"), key
        # A plan lists first the input that a join holds in memory.
        join = "SELECT count(*) FROM (SELECT DISTINCT device FROM telemetry) d JOIN telemetry ON cell::text = d.device"
        plan = str(api(cluster, "POST", "sql", {"query": f"EXPLAIN {join}"})["rows"]).partition("HashJoinExec")[2]
        assert plan.index("AggregateExec") < plan.index("observe_keys"), plan
        api(cluster, "POST", "archive/flush")
    cluster.run("archive", "column", "retype", "iccid", "text")
    agree(cluster, "SELECT count(DISTINCT iccid), count(DISTINCT cell) FROM telemetry", [[3, 3]])


def packs(cluster: Stamp, _: Stamp) -> None:
    """Large batches are stored as shared packs, which reach the worker compressed."""
    cluster.create(shards=1)
    api(cluster, "PUT", "retention-policies/default", {"time_field": "body.t"})
    now = int(time.time()) * 1000
    expected: list[list[object]] = []
    for flush in range(2):
        for device in ("a", "b"):
            # Times overlap between flushes and descend within a pack, and a rare field appears only late.
            numbers = range(flush * 200, flush * 200 + 200)
            times = [now - n * 7 % 400 * 1000 for n in numbers]
            rows = [(n, t, n if n == 390 else None) for n, t in zip(numbers, times, strict=True)]
            bodies = [{"n": n, "t": t, "rare": rare, "pad": "x" * 300} for n, t, rare in rows]
            store(cluster, device, bodies)
            expected += [[device, n + 1, n, t // 1000, rare] for n, t, rare in rows]
        if flush == 0:
            api(cluster, "POST", "archive/flush")
    query = "SELECT device, seq, n, extract(epoch FROM time)::bigint, rare FROM telemetry ORDER BY 1, 2"
    agree(cluster, query, sorted(expected, key=lambda row: row[:2]))


if __name__ == "__main__":
    run_scenario([rollups, edits, large_keys, packs], sys.argv[1:])
