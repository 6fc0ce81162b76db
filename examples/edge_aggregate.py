#!/usr/bin/env python3
"""An edge module that filters and aggregates telemetry (docs/operate/edge-modules.md). It needs only Python 3.9.

It reads one numeric field from a stream, ignores implausible values, and sends one summary per device and window to the
stream `summary`. After a restart it reads the open window again; an idempotency key stores each summary once.
"""

from __future__ import annotations

import calendar
import json
import math
import os
import time
import urllib.error
import urllib.parse
import urllib.request
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import Any

POSITION_FILE = Path("position")


@dataclass
class Config:
    stream: str = "raw"
    field: str = "value"
    window_secs: int = 60
    min: float = -math.inf
    max: float = math.inf

    def __post_init__(self) -> None:
        """Fails at the start, while the agent can still roll the change back."""
        if (
            not all(isinstance(it, (int, float)) for it in (self.window_secs, self.min, self.max))
            or self.window_secs < 1
        ):
            raise SystemExit("config: min and max must be numbers, and window_secs a number of at least 1")


def request(path: str, body: object = None, headers: dict[str, str] | None = None) -> Any:
    """Retries while the node is down or its buffer is full. Returns None if the device is deleted or disabled."""
    headers = {
        "Authorization": f"Bearer {os.environ['HOLDFAST_TOKEN']}",
        "Content-Type": "application/json",
        **(headers or {}),
    }
    data = None if body is None else json.dumps(body).encode()
    while True:
        Path(os.environ["HOLDFAST_HEARTBEAT_FILE"]).touch()
        try:
            with urllib.request.urlopen(
                urllib.request.Request(os.environ["HOLDFAST_URL"] + path, data, headers), timeout=30
            ) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            if error.code in (404, 409):
                return None
            if error.code < 500 and error.code != 429:
                if error.code == 400 and "&after=" in path:
                    # The edge has a new data directory, so its feed starts over.
                    POSITION_FILE.unlink(missing_ok=True)
                raise SystemExit(f"{path} failed: {error.read().decode()}") from error
            print(f"{path} failed: {error}; retrying")
        except OSError as error:
            print(f"{path} failed: {error}; retrying")
        time.sleep(1)


def reading(event: dict[str, Any], config: Config) -> float | None:
    body = event.get("body")
    value = body.get(config.field) if isinstance(body, dict) and event.get("stream") == config.stream else None
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        return None
    return value if config.min <= value <= config.max and abs(value) < 1e300 else None


def send_summaries(window: dict[str, list[float]], start: int, position: int) -> None:
    for device, values in window.items():
        summary = {"count": len(values), "min": min(values), "max": max(values), "mean": sum(values) / len(values)}
        item = {
            "stream": "summary",
            "body": summary,
            "device_time": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(start)),
        }
        key = {"Idempotency-Key": f"{os.environ['HOLDFAST_MODULE']}-{start}-{position}"}
        request(f"/api/v1/devices/{urllib.parse.quote(device, safe='')}/telemetry/batch", [item], key)
    window.clear()
    with open("position.new", "w") as file:
        file.write(str(position))
        file.flush()
        os.fsync(file.fileno())
    os.replace("position.new", POSITION_FILE)


def main() -> None:
    config = Config(**json.loads(os.environ["HOLDFAST_MODULE_CONFIG"]))
    position = int(POSITION_FILE.read_text()) if POSITION_FILE.exists() else None
    window: dict[str, list[float]] = defaultdict(list)
    start = last = 0
    while True:
        asked_at = time.time()
        page = request(
            "/api/v1/feeds/telemetry/0?wait=1s&" + ("from=oldest" if position is None else f"after={position}")
        )
        for record in page["items"]:
            event = record["event"]
            at = calendar.timegm(time.strptime(event["time"][:19], "%Y-%m-%dT%H:%M:%S"))
            if window and at >= start + config.window_secs:
                send_summaries(window, start, last)
            if (value := reading(event, config)) is not None:
                start, last = at - at % config.window_secs, record["number"]
                window[event["device"]].append(value)
        if window and not page["items"] and asked_at >= start + config.window_secs:
            send_summaries(window, start, last)
        position = position if page["next"] is None else page["next"]


if __name__ == "__main__":
    main()
