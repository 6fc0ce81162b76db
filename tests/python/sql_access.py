"""Authentication, tenant isolation and read-only access."""

import select
from typing import Any

import psycopg
from polling import eventually
from sql_cluster import Connection, SqlCluster, failure, fetch
from sql_queries import FORBIDDEN


def assert_refused(cluster: SqlCluster, reason: str, **options: Any) -> None:
    try:
        cluster.connect(**options).close()
        message = "connected"
    except psycopg.OperationalError as error:
        message = str(error)
    assert reason in message, message


def assert_ended(connection: Connection) -> None:
    assert select.select([connection], [], [], 120)[0], "the idle session stayed open"
    failure(connection, "SELECT 1")
    assert connection.closed


def no_writes_and_no_files(cluster: SqlCluster) -> None:
    source, target = cluster.directory / "source.csv", cluster.directory / "target.csv"
    source.write_text("a\n1\n")
    with cluster.connect() as connection:
        for template in FORBIDDEN:
            query = template.format(source=source, target=target)
            assert cluster.http_error(query)[0] == 400, query
            for is_extended in (False, True):
                assert failure(connection, query, prepare=is_extended).startswith(("25006", "42")), query
            assert not target.exists(), query
        assert fetch(connection, "SELECT count(*) FROM telemetry") == [(64,)]


def tls(cluster: SqlCluster) -> None:
    with cluster.connect(port=cluster.tls_port, sslmode="verify-full", sslrootcert=cluster.file()["ca"]) as connection:
        assert len(fetch(connection, "SELECT * FROM generate_series(1, 20000)")) == 20000
    assert_refused(cluster, "requires TLS", port=cluster.tls_port, sslmode="disable")


def tokens_and_tenants(cluster: SqlCluster) -> None:
    def token(**options: object) -> Any:
        return cluster.call("POST", "tokens", {"name": "sql", "role": "viewer", **options}, Holdfast_Tenant="acme")

    cluster.run("tenant", "create", "acme")
    cluster.call("PUT", "devices/own", {}, Holdfast_Tenant="acme")
    cluster.call("POST", "devices/own/telemetry", {"level": 1}, Holdfast_Tenant="acme")
    viewer = token()
    assert_refused(cluster, "not a valid token", password="wrong")
    for database in ("default", "missing"):
        assert_refused(cluster, "not available to this token", password=viewer["token"], dbname=database)
    writer = token(role="developer", scopes=["telemetry:write"])
    assert_refused(cluster, "devices:read", password=writer["token"], dbname="acme")
    eventually("an audit record", lambda: "POSTGRES sign-in" in cluster.run("audit", "list", "--output", "json"))

    connection = cluster.connect(password=viewer["token"], dbname="acme", user="me@default")
    assert fetch(connection, "SELECT id FROM devices UNION ALL SELECT device FROM telemetry") == [("own",)] * 2
    assert "temperature" not in str(fetch(connection, "SELECT column_name FROM information_schema.columns"))
    assert "not found" in failure(connection, 'SELECT * FROM "default".public.telemetry')
    cluster.run("token", "revoke", viewer["id"])
    assert_ended(connection)

    connection = cluster.connect(dbname="acme")
    cluster.run("tenant", "update", "acme", "--disable")
    assert_ended(connection)


CHECKS = [no_writes_and_no_files, tls, tokens_and_tenants]
