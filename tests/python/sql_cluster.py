"""A local cluster with sample telemetry, and its SQL interfaces."""

import json
import random
import urllib.error
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import psycopg
from archive_cluster import ArchiveCluster

START = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0) - timedelta(days=8)
SITES = {f"pump-{number}": ("north", "south")[number % 2] for number in range(5)}
Connection = psycopg.Connection[tuple[Any, ...]]


class SqlCluster(ArchiveCluster):
    @property
    def tls_port(self) -> int:
        return self.port + 39

    def call(self, method: str, path: str, body: object, **headers: str) -> Any:
        return self.request(method, f"/api/v1/{path}", json.dumps(body).encode(), 1, **headers)

    def create_fleet(self) -> None:
        self.call("PUT", "retention-policies/all", {"time_field": "body.t", "rollups": [{"every": "6h"}]})
        for device, site in SITES.items():
            self.register(device)
            self.call("PATCH", f"devices/{device}/twin/tags", {"site": site})

    def send_week(self, backlog: int) -> None:
        """All backlogs have messages in the same buckets. Later ones add a field and change a type."""
        values = random.Random(backlog)
        for device in list(SITES)[:-1]:
            for step in range(16):
                time = START + timedelta(minutes=step * step * 40 + backlog * 2 % 3)
                body = {
                    "t": time.isoformat(),
                    "temperature": "n/a" if (backlog, step) == (2, 3) else round(values.uniform(1, 40), 2),
                    "door": {"open": values.random() < 0.5},
                    "mode": values.choice(["eco", "größe", "it's"]),
                    "samples": [1, 2],
                    "pressure": step if backlog else None,
                }
                self.send(device, json.dumps(body).encode())

    def address(self) -> str:
        return f"postgresql://{self.file()['nodes'][0]['postgres']}/default"

    def connect(self, **options: Any) -> Connection:
        defaults = {"user": "me", "password": self.file()["token"], "autocommit": True}
        return psycopg.connect(self.address(), **(defaults | options))

    def http_error(self, query: str) -> tuple[int, str]:
        try:
            rows = self.sql(query)
        except urllib.error.HTTPError as error:
            return error.code, json.load(error)["detail"]
        raise AssertionError(f"{query} returned {rows}")

    def workers(self) -> list[int]:
        """The SQL workers of node 1."""
        while True:
            try:
                lists = Path(f"/proc/{self.file()['nodes'][0]['pid']}/task").glob("*/children")
                children = [int(pid) for path in lists for pid in path.read_text().split()]
                return [pid for pid in children if b"\0sql\0" in Path(f"/proc/{pid}/cmdline").read_bytes()]
            except (FileNotFoundError, ProcessLookupError):
                continue  # a thread or process has just exited


def fetch(connection: Connection, query: str, *parameters: object, **options: Any) -> list[tuple[Any, ...]]:
    return connection.execute(query.encode(), parameters or None, **options).fetchall()


def failure(connection: Connection, query: str, **options: Any) -> str:
    """The SQLSTATE and the message."""
    try:
        connection.execute(query.encode(), **options)
    except psycopg.Error as error:
        return f"{error.sqlstate} {error}"
    raise AssertionError(f"{query} succeeded")
