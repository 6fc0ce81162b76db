"""Query results, compared with DuckDB's on the messages that were sent."""

import json
import math
from datetime import datetime
from typing import Any

import duckdb
from polling import eventually
from sql_cluster import SITES, START, SqlCluster, fetch
from sql_queries import COMPARED, EXPECTED, POSTGRES_RESULTS, UNSUPPORTED


def reference(cluster: SqlCluster) -> duckdb.DuckDBPyConnection:
    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    database.execute("SET TimeZone = 'UTC'; CREATE TABLE devices (id text, tags_site text)")
    database.executemany("INSERT INTO devices VALUES (?, ?)", list(SITES.items()))
    database.execute("""CREATE TABLE telemetry (device text, seq bigint, payload blob, time timestamptz,
        temperature double, temperature_text text, door_open boolean, mode text, pressure double)""")
    for message in cluster.acknowledged:
        body = json.loads(message[2])
        typed = (None, "n/a") if body["temperature"] == "n/a" else (body["temperature"], None)
        row = (*message, body["t"], *typed, body["door"]["open"], body["mode"], body["pressure"])
        database.execute("INSERT INTO telemetry VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", row)
    for name, width in [("1h", "1 hour"), ("6h", "6 hours"), ("1d", "1 day")]:
        database.execute(f"""CREATE VIEW telemetry_{name} AS
            SELECT device, field, time_bucket(interval '{width}', time) AS bucket, count(*) AS count, sum(v) AS sum,
                min(v) AS min, max(v) AS max, arg_min(v, time) AS first, arg_max(v, time) AS last,
                min(time) AS first_time, max(time) AS last_time, avg(v) AS avg
            FROM (SELECT *, 1::double AS "$.samples[0]", 2::double AS "$.samples[1]" FROM telemetry)
            UNPIVOT (v FOR field IN (temperature, pressure, "$.samples[0]", "$.samples[1]")) GROUP BY ALL""")
    return database


def sort_key(row: tuple[Any, ...]) -> list[str]:
    return [str(value.timestamp() if isinstance(value, datetime) else value) for value in row]


def agree_with_duckdb(cluster: SqlCluster) -> None:
    # The first backlog is rolled up, the second is in raw files, and the third is only in the feeds.
    cluster.run("archive", "flush")
    cluster.run("archive", "compact")
    cluster.send_week(1)
    cluster.run("archive", "flush")
    cluster.send_week(2)
    assert "telemetry_6h/data" in str(cluster.sql("EXPLAIN SELECT * FROM telemetry_6h"))
    database = reference(cluster)
    with cluster.connect() as connection:
        for number, template in enumerate(COMPARED):
            query = template.format(start=f"timestamptz '{START.isoformat()}'")
            columns = [column.to_pylist() for column in database.sql(query).to_arrow_table().columns]
            expected = sorted(zip(*columns, strict=True), key=sort_key)
            actual = sorted(fetch(connection, query, binary=number % 2 == 0), key=sort_key)
            assert 0 < len(expected) == len(actual), (query, len(expected), len(actual))
            for ours, theirs in zip(actual, expected, strict=True):
                for a, b in zip(ours, theirs, strict=True):
                    assert a == b or (isinstance(a, float) and math.isclose(a, b)), (query, ours, theirs)


def functions(cluster: SqlCluster) -> None:
    for query, values in EXPECTED:
        rows = cluster.sql(query)
        assert rows == [[value] for value in values], (query, rows)
    parameters = ["'; --", 7, 1.5, True, None]
    result = cluster.call("POST", "sql", {"query": "SELECT $1, $2, $3, $4, $5", "parameters": parameters})
    assert result["rows"] == [parameters], result
    query = "SELECT count(*) FROM telemetry WHERE device = 'pump-0' AND time >= $1 AND time < $1 + interval '1 second'"
    assert cluster.call("POST", "sql", {"query": query, "parameters": [START.isoformat()]})["rows"] == [[1]]


def postgres_semantics(cluster: SqlCluster) -> None:
    for expression, value in POSTGRES_RESULTS:
        rows = cluster.sql(f"SELECT {expression}")
        assert rows == [[value]], (expression, rows)
    for query in UNSUPPORTED:
        status, detail = cluster.http_error(query)
        assert status == 400 and "supported" in detail, (query, detail)
    for expression in ("9223372036854775807 + seq", "-9223372036854775807 - seq", "65536::int * 65536::int"):
        status, detail = cluster.http_error(f"SELECT {expression} FROM telemetry")
        assert status == 400 and "verflow" in detail, (expression, detail)
    with cluster.connect() as connection:
        assert fetch(connection, "SELECT tags ->> %s FROM devices WHERE id = 'pump-0'", "site") == [("north",)]
        result = connection.execute("SELECT '-inf'::float8").pgresult
        assert result and result.get_value(0, 0) == b"-Infinity"
        connection.execute("SELECT pg_advisory_unlock_all()")


def filters_skip_files(cluster: SqlCluster) -> None:
    for condition, reads in [("true", True), ("time > now() - interval '1 hour'", False), ("device = 'z'", False)]:
        plan = str(cluster.sql(f"EXPLAIN SELECT seq FROM telemetry WHERE {condition}"))
        assert (".parquet" in plan) == reads, plan


def new_fields_appear_at_once(cluster: SqlCluster) -> None:
    for field, query in [
        ("alpha", "SELECT max(alpha) AS alpha FROM telemetry"),
        ("beta", "SELECT * FROM telemetry LIMIT 0"),
        ("gamma", "SELECT DISTINCT field FROM telemetry_1h"),
        ("delta", "DESCRIBE telemetry"),
    ]:
        cluster.send("pump-1", json.dumps({field: 1}).encode())
        assert field in str(cluster.call("POST", "sql", {"query": query})), query


def twin_columns_keep_their_meaning(cluster: SqlCluster) -> None:
    cluster.call("PATCH", "devices/pump-4/twin/tags", {"site": 7})
    cluster.send("pump-1", b'{"tags": {"site": "elsewhere"}}')
    cluster.sql("DESCRIBE telemetry")
    query = "SELECT DISTINCT device FROM telemetry WHERE device IN (SELECT id FROM devices WHERE tags_site = 'north')"
    assert sorted(cluster.sql(query)) == [["pump-0"], ["pump-2"]]
    assert cluster.sql("SELECT max(tags_site_number) FROM devices") == [[7]]


def alarms_and_jobs(cluster: SqlCluster) -> None:
    cluster.call("PUT", "rules/hot", {"raise": "body.temperature > 80", "severity": "critical"})

    def has_alarm(temperature: int, state: str) -> bool:
        cluster.send("pump-1", json.dumps({"temperature": temperature}).encode())
        rows = cluster.sql("SELECT device, rule, severity, state FROM alarms WHERE raised_at <= now()")
        return bool(rows == [["pump-1", "hot", "critical", state]])

    eventually("an active alarm", lambda: has_alarm(90, "active"))
    eventually("a cleared alarm", lambda: has_alarm(20, "cleared"))
    count = {"query": "SELECT count(*) FROM alarms"}
    assert cluster.call("POST", "sql", count)["notices"] == []
    for temperature in [90, 20] * 32:
        cluster.send("pump-1", json.dumps({"temperature": temperature}).encode())
    eventually("a notice", lambda: "last 32 cleared alarms" in str(cluster.call("POST", "sql", count)["notices"]))
    cluster.run("alarm", "history")
    assert "last 32 cleared alarms" in cluster.last_stderr, cluster.last_stderr
    cluster.call("POST", "jobs", {"name": "slower", "where": "tags.site = 'south'", "do": {"desired": {"every": 60}}})
    query = "SELECT job_name, device FROM job_executions ORDER BY 2"
    expected = [["slower", "pump-1"], ["slower", "pump-3"]]
    eventually("job executions", lambda: cluster.sql(query) == expected)
    for table in ("devices", "alarms", "job_executions"):
        assert cluster.sql(f"SELECT count(*) FROM {table}") == [[len(cluster.sql(f"SELECT * FROM {table}"))]]


CHECKS = [
    agree_with_duckdb,
    functions,
    postgres_semantics,
    filters_skip_files,
    new_fields_appear_at_once,
    twin_columns_keep_their_meaning,
    alarms_and_jobs,
]
