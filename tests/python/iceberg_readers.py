"""Independent engines read the archive through the Iceberg REST catalog."""

import json
import os
import sys
import urllib.error
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest import TestCase

from archive_cluster import ArchiveCluster
from chdb.session import Session
from iceberg_trino import trino_server
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.exceptions import ForbiddenError, NoSuchNamespaceError, NoSuchTableError, UnauthorizedError

raises = TestCase().assertRaises
ENDPOINT, KEY, SECRET = (
    os.environ.get(f"HOLDFAST_ARCHIVE_{name}", "") for name in ("ENDPOINT", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY")
)
STORE = {"s3.endpoint": ENDPOINT, "s3.region": "us-east-1"}
LATE = datetime.now(UTC).replace(microsecond=0) - timedelta(days=3)
QUERIES = {
    "SELECT device, seq, temperature, door_open, temperature_text FROM {raw} ORDER BY 1, 2": [
        ["a", 1, 20.5, None, None],
        ["a", 2, None, True, "défaut"],
        ["b", 1, 4, None, None],
    ],
    "SELECT temperature FROM {raw} WHERE time < now() - INTERVAL '1' DAY": [[4]],
    "SELECT count(*) FROM {raw} WHERE device = 'a'": [[2]],
    """SELECT sum("sum") FROM {rollup} WHERE field = 'temperature'""": [[24.5]],
}


def catalog_url(cluster: ArchiveCluster) -> str:
    return f"http://{cluster.file()['nodes'][0]['http']}/iceberg"


def connect(cluster: ArchiveCluster, token: str) -> RestCatalog:
    access = STORE | {"s3.access-key-id": KEY, "s3.secret-access-key": SECRET, "s3.resolve-region": "false"}
    return RestCatalog("holdfast", uri=catalog_url(cluster), token=token, **(access if ENDPOINT else {}))


def create_token(cluster: ArchiveCluster, tenant: str, **fields: Any) -> str:
    body = json.dumps({"name": f"{tenant}-reader", "role": "viewer"} | fields).encode()
    return cluster.request("POST", "/api/v1/tokens", body, Holdfast_Tenant=tenant)["token"]


def fill(cluster: ArchiveCluster) -> None:
    """Writes a late file that lacks the columns which are added afterwards, and a merged file."""
    cluster.register("a", "b")
    policy = {"time_field": "body.t", "rollups": [{"every": "1h"}]}
    cluster.request("PUT", "/api/v1/retention-policies/default", json.dumps(policy).encode())
    cluster.send("a", b'{"temperature": 20.5}')
    cluster.send("b", json.dumps({"temperature": 4, "t": LATE.isoformat()}).encode())
    cluster.run("archive", "flush")
    cluster.send("a", '{"temperature": "défaut", "door": {"open": true}}'.encode())
    cluster.run("archive", "flush")
    cluster.run("archive", "compact")


def check_pyiceberg(cluster: ArchiveCluster, token: str) -> None:
    catalog = connect(cluster, token)
    table = catalog.load_table("default.telemetry")
    assert table.scan().to_arrow().num_rows == 0
    fill(cluster)
    assert catalog.list_tables("default") == [("default", "telemetry"), ("default", "telemetry_1h")]
    rows = table.refresh().scan().to_arrow().to_pylist()
    assert sorted((row["device"], row["seq"], row["payload"]) for row in rows) == sorted(cluster.acknowledged)
    for condition in (f"time <= '{LATE.isoformat()}'", "device = 'b'"):
        scan = table.scan(row_filter=condition, selected_fields=("time", "door_open"))
        assert len(list(scan.plan_files())) == 1, condition
        assert scan.to_arrow().to_pylist() == [{"time": LATE, "door_open": None}]
    assert sum(catalog.load_table("default.telemetry_1h").scan().to_arrow()["sum"].to_pylist()) == 24.5


def check_access(cluster: ArchiveCluster) -> None:
    cluster.run("tenant", "create", "acme")
    acme = connect(cluster, create_token(cluster, "acme"))
    assert acme.list_namespaces() == [("acme",)]
    assert acme.namespace_exists("acme") and not acme.namespace_exists("default")
    assert acme.table_exists("acme.telemetry") and not acme.table_exists("default.telemetry")
    assert not acme.table_exists("acme.telemetry_1h")
    assert acme.load_table("acme.telemetry").scan().to_arrow().num_rows == 0
    raises(NoSuchNamespaceError, acme.list_tables, "default")
    raises(NoSuchTableError, acme.load_table, "default.telemetry")
    raises(NoSuchTableError, acme.load_table, "acme.missing")
    assert sorted(connect(cluster, cluster.file()["token"]).list_namespaces()) == [("acme",), ("default",)]
    raises(UnauthorizedError, connect, cluster, "wrong")
    ingest = create_token(cluster, "default", name="ingest", role="developer", scopes=["telemetry:write"])
    raises(ForbiddenError, connect, cluster, ingest)
    for method, path in (("DELETE", "namespaces/default/tables/telemetry"), ("POST", "tables/rename")):
        with raises(urllib.error.HTTPError) as refused:
            cluster.request(method, f"/iceberg/v1/{path}")
        error = json.load(refused.exception)["error"]
        assert (error["code"], error["type"]) == (406, "UnsupportedOperationException"), error


def check_clickhouse(cluster: ArchiveCluster, token: str, directory: Path) -> None:
    arguments = f"'{catalog_url(cluster)}'"
    settings = f"catalog_type = 'rest', warehouse = 'holdfast', auth_header = 'Authorization: Bearer {token}'"
    settings += ", vended_credentials = false"
    if ENDPOINT:
        bucket = os.environ["HOLDFAST_ARCHIVE_URL"].split("/")[2]
        arguments += f", '{KEY}', '{SECRET}'"
        settings += f", storage_endpoint = '{ENDPOINT}/{bucket}'"
    os.chdir(directory)  # ClickHouse reads local files only below its working directory
    with Session() as session:
        session.query("SET allow_database_iceberg = 1")
        session.query(f"CREATE DATABASE holdfast ENGINE = DataLakeCatalog({arguments}) SETTINGS {settings}")
        for query, expected in QUERIES.items():
            text = query.format(raw="holdfast.`default.telemetry`", rollup="holdfast.`default.telemetry_1h`")
            rows = json.loads(session.query(text, "JSONCompact").bytes())["data"]
            assert rows == expected, (query, rows)
        tables = str(session.query("SHOW TABLES FROM holdfast", "TSV")).split()
        assert tables == ["default.telemetry", "default.telemetry_1h"], tables


def check_trino(cluster: ArchiveCluster, token: str, directory: Path) -> None:
    catalog = STORE | {
        "connector.name": "iceberg",
        "iceberg.catalog.type": "rest",
        "iceberg.rest-catalog.uri": catalog_url(cluster),
        "iceberg.rest-catalog.security": "OAUTH2",
        "iceberg.rest-catalog.oauth2.token": token,
        "iceberg.security": "READ_ONLY",
        "fs.native-s3.enabled": "true",
        "s3.path-style-access": "true",
        "s3.aws-access-key": KEY,
        "s3.aws-secret-key": SECRET,
    }
    with trino_server(directory / "trino", cluster.port + 29, catalog) as execute:
        assert execute("SHOW TABLES FROM holdfast.default") == [["telemetry"], ["telemetry_1h"]]
        for query, expected in QUERIES.items():
            rows = execute(query.format(raw="holdfast.default.telemetry", rollup="holdfast.default.telemetry_1h"))
            assert rows == expected, (query, rows)


def main() -> None:
    engine, binary, directory, port = sys.argv[1:]
    cluster = ArchiveCluster(binary, Path(directory, "cluster"), int(port), {})
    try:
        cluster.create(1)
        token = create_token(cluster, "default")
        check_pyiceberg(cluster, token)
        check_access(cluster)
        {"clickhouse": check_clickhouse, "trino": check_trino}[engine](cluster, token, Path(directory))
    finally:
        cluster.down()


if __name__ == "__main__":
    main()
