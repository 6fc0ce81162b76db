"""Shared helpers for scripts that act as applications: API requests and polling.

The script's second argument is the path of cluster.json. To request a fault, a script prints "kill N" or "start N" and
waits for "ok".
"""

import json
import sys
import urllib.error
import urllib.request
import uuid
from collections.abc import Callable
from typing import Any

from polling import poll

TIMEOUT = 90
with open(sys.argv[2], encoding="utf-8") as file:
    CLUSTER = json.load(file)


def request_action(line: str) -> None:
    """Requests a fault and waits until it has been injected."""
    print(line, flush=True)
    assert sys.stdin.readline() == "ok\n"


def http(
    method: str, path: str, body: bytes | None = None, node: int = 1, headers: dict[str, str] | None = None
) -> Any:
    """Sends an API request and returns the status and JSON body. The status is 0 if there is no response."""
    request = urllib.request.Request(
        "http://{}{}".format(CLUSTER["nodes"][node - 1]["http"], path),
        method=method,
        data=body,
        headers={"Authorization": "Bearer " + CLUSTER["token"], "Content-Type": "application/json", **(headers or {})},
    )
    try:
        with urllib.request.urlopen(request, timeout=20) as answer:
            return answer.status, json.loads(answer.read() or b"null")
    except urllib.error.HTTPError as error:
        return error.code, json.loads(error.read() or b"null")
    except OSError:
        return 0, None


def eventually(what: str, probe: Callable[[], Any]) -> Any:
    return poll(what, probe, TIMEOUT)


def metrics() -> str:
    """Returns the metrics of all nodes."""
    pages = (urllib.request.urlopen(f"http://{node['http']}/metrics", timeout=30) for node in CLUSTER["nodes"])
    return "".join(page.read().decode() for page in pages)


def create_tenant(name: str) -> Any:
    """Returns a developer token of the new tenant."""
    assert http("POST", "/api/v1/tenants", json.dumps({"name": name}).encode())[0] == 201
    request = b'{"name": "reader", "role": "developer", "ttl_secs": 3600}'
    status, token = http("POST", "/api/v1/tokens", request, headers={"Holdfast-Tenant": name})
    assert status == 201, token
    return token


def register(device: str, headers: dict[str, str] | None = None) -> str:
    """Registers a device before its first message."""
    assert http("PUT", f"/api/v1/devices/{device}", headers=headers)[0] == 201
    return device


def send(device: str, body: bytes, headers: dict[str, str] | None = None) -> None:
    """Retries a message with the same idempotency key until a node acknowledges it."""
    headers = {"Idempotency-Key": str(uuid.uuid4()), **(headers or {})}
    turn = 0

    def sent() -> bool:
        nonlocal turn
        turn += 1
        node = turn % len(CLUSTER["nodes"]) + 1
        status, _ = http("POST", f"/api/v1/devices/{device}/telemetry", body, node, headers)
        assert status in (0, 200, 201, 429, 503, 504), status
        return status in (200, 201)

    eventually(f"a message from {device} is received", sent)
