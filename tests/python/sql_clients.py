"""PostgreSQL clients."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

from sql_cluster import START, SqlCluster, failure, fetch
from sql_queries import GRAFANA_COLUMNS, GRAFANA_PANELS, GRAFANA_TABLES

TABLES = ["alarms", "devices", "job_executions", "telemetry", "telemetry_1d", "telemetry_1h", "telemetry_6h", "usage"]
TABLES += ["usage_1d", "usage_1mo"]


def run(cluster: SqlCluster, *command: str) -> str:
    environment = {**os.environ, "PGPASSWORD": cluster.file()["token"], "TZ": "Asia/Tokyo"}
    result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=300, check=False)
    assert result.returncode == 0, (command, result.stdout, result.stderr)
    return result.stdout


def psql(cluster: SqlCluster) -> None:
    for command, expected in [
        (r"\dt", "public|telemetry_1h|table"),
        (r"\d telemetry", "temperature|double precision"),
        (r"\d devices", "tags_site|text"),
        (r"\d+ telemetry", "seq|bigint"),
        (r"\dt+", "public|devices|table"),
        (r"\du", "me|"),
        (r"\df pg_catalog.int4abs", "int4abs|integer|integer"),
        (r"\copy (SELECT 1 AS a, 'x,y' AS b) TO STDOUT CSV HEADER", 'a,b\n1,"x,y"\n'),
        (r"\dn", "public|"),
        (r"\l", "default|"),
        ("SELECT ';' AS a; SELECT count(*) FROM telemetry", "a\n;\n(1 row)\ncount\n64\n"),
    ]:
        output = run(cluster, "psql", "-XA", "-U", "me", cluster.address(), "-c", command)
        assert expected in output, (command, output)


def jdbc(cluster: SqlCluster) -> None:
    source, start_ms = str(Path(__file__).parent.parent / "java/SqlClient.java"), str(int(START.timestamp() * 1000))
    run(cluster, "java", "-ea", "-cp", "/usr/share/java/postgresql.jar", source, f"jdbc:{cluster.address()}", start_ms)


def grafana(cluster: SqlCluster) -> None:
    def panel(query: str) -> list[tuple[Any, ...]]:
        with cluster.connect() as connection:
            connection.execute("-- ping")
            return fetch(connection, query)

    assert panel("SELECT current_setting('server_version_num')::int/100 as version") == [(1600,)]
    assert panel("SELECT extversion FROM pg_extension WHERE extname = 'timescaledb'") == []
    assert panel(GRAFANA_TABLES) == [(name,) for name in TABLES]
    assert ("temperature", "double precision") in panel(GRAFANA_COLUMNS)
    # A dashboard has more panels than the tenant has workers.
    with ThreadPoolExecutor(8) as pool:
        results = [(len(rows), rows[0][0]) for rows in pool.map(panel, GRAFANA_PANELS * 4)]
    assert results == [(64, START.timestamp()), (64, START)] * 4, results


def psycopg_parameters(cluster: SqlCluster) -> None:
    values = ("'; --", 7, 2**40, 1.5, Decimal("2.5"), True, None, b"\0\xff", START, START.date(), timedelta(hours=1))
    with cluster.connect() as connection:
        for placeholder in ("%t", "%b"):
            rows = fetch(connection, "SELECT " + ", ".join([placeholder] * len(values)), *values)
            assert rows == [values], rows
        query = "SELECT time_bucket(%s, time) FROM telemetry WHERE device = ANY(%s) AND time <= %s LIMIT %s"
        assert fetch(connection, query, timedelta(days=1), ["pump-1", "pump-2", "a,b"], START, 9) == [(START,)] * 2
        # Drivers such as pgx and asyncpg let the server choose the types.
        query = "SELECT $1::int FROM telemetry WHERE device = $2 AND time > $3 AND temperature > $4 LIMIT $5"
        connection.pgconn.prepare(b"typed", query.encode())
        description = connection.pgconn.describe_prepared(b"typed")
        assert [description.param_type(index) for index in range(5)] == [23, 25, 1184, 701, 20]


def psycopg_sessions(cluster: SqlCluster) -> None:
    with cluster.connect(autocommit=False) as connection:
        for count in (1, 2):
            cluster.send("pump-4", b"{}")
            query = "SELECT count(*) FROM telemetry WHERE device = %s AND time <= now()"
            assert fetch(connection, query, "pump-4", prepare=True) == [(count,)]
        assert "temprature" in failure(connection, "SELECT temprature FROM telemetry")
        assert failure(connection, "SELECT 1").startswith("25P02")
        connection.rollback()
        with connection.cursor("pages") as cursor:
            cursor.execute("SELECT n FROM generate_series(1, %s) n", [250])
            assert [number for (number,) in cursor] == list(range(1, 251))
        assert failure(connection, "SET TIME ZONE 'Europe/Atlantis'").startswith("22023")


def settings_follow_transactions(cluster: SqlCluster) -> None:
    with cluster.connect(application_name="start") as connection:
        for statements, expected in [
            ("BEGIN; SET application_name = 'a'; ROLLBACK", "start"),
            ("BEGIN; SET LOCAL application_name = 'b'", "b"),
            ("COMMIT", "start"),
            ("BEGIN; SET application_name = 'c'; SAVEPOINT s; SET application_name = 'd'; ROLLBACK TO s; END", "c"),
            ("SELECT set_config('application_name', 'e', false)", "e"),
            ("SELECT set_config('application_name', 'f', true)", "e"),
            ("RESET ALL", "start"),
        ]:
            connection.execute(statements.encode())
            assert connection.info.parameter_status("application_name") == expected, statements
            assert fetch(connection, "SHOW application_name") == [(expected,)], statements


def errors_have_the_codes_of_postgresql(cluster: SqlCluster) -> None:
    with cluster.connect() as connection:
        for code, query in [
            ("42601", "SELEC 1"),
            ("42P01", "SELECT * FROM missing"),
            ("42P01", "SELECT 'missing'::regclass"),
            ("42703", "SELECT missing FROM devices"),
            ("42703", "SELECT missing FROM pg_index"),
            ("42803", "SELECT relname, count(*) FROM pg_class"),
            ("42883", "SELECT missing(1)"),
            ("22012", "SELECT 1 / 0"),
            ("22P02", "SELECT 'x'::int"),
            ("34000", "FETCH missing"),
        ]:
            assert failure(connection, query).startswith(code), (query, failure(connection, query))


CHECKS = [psql, jdbc, grafana, psycopg_parameters, psycopg_sessions]
CHECKS += [settings_follow_transactions, errors_have_the_codes_of_postgresql]
