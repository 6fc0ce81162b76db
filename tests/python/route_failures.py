"""Tests that routes never skip records silently: failing destinations, bad records and Kafka broker limits.

Usage: route_failures.py SCENARIO CLUSTER_JSON. Exits with code 0 if all assertions pass.
"""

import itertools
import json
import sys
from typing import Any

from application import eventually, http, metrics, register, request_action, send
from mock_kafka import PASSWORD, USER, MockKafka
from routes import DIRECTORY, Hook, destination, pager, put, show

LETTERS = "/api/v1/routes/all/dead-letters"


def metric(name: str, label: str = "") -> float:
    """Returns the sum of a metric over all nodes."""
    lines = metrics().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(name + "{") and label in line)


def status(field: str) -> Any:
    """Returns the status of the route `all`, or None if the request fails."""
    return (show("all") or {}).get(field)


def start_route(to: str) -> None:
    """Creates a route that starts at the oldest record."""
    put("all", {"feed": "telemetry", "to": to, "from": "oldest"})


class Receiver(Hook):
    """A webhook that records the requests it accepts."""

    def __init__(self) -> None:
        super().__init__()
        self.events: list[Any] = []
        pager(self)

    def of(self, device: str) -> list[Any]:
        """Returns the bodies from one device, in order of first arrival."""
        self.events += [record["event"] for record in self.records()]
        return list(dict.fromkeys(event["body"] for event in self.events if event["device"] == device))


def rejects_all() -> None:
    """A destination that rejects everything is down, and receives everything in order once it is fixed."""
    hook = Receiver()
    hook.refuses = lambda _: True
    devices = [register(f"pump-{number}") for number in range(6)]
    for number, device in itertools.product(range(4), devices):
        send(device, str(number).encode())
    start_route("pager")
    eventually("several rounds fail", lambda: metric("holdfast_route_failures_total") >= 4 * len(devices))
    route = show("all")
    assert (route["state"], route["behind"], route["refused"]) == ("down", 24, 0), route
    assert "422" in route["last_error"] and metric("holdfast_route_blocked_shards") > 0, route
    hook.refuses = lambda _: False
    eventually("the route recovers", lambda: status("behind") == 0 and status("state") == "ok")
    assert all(sorted(hook.of(device)) == [0, 1, 2, 3] for device in devices), hook.events
    assert status("refused") == status("dead_letters") == 0 and not hook.faults, hook.faults


def dead_letters() -> None:
    """Bad records block no others, survive a failover, and can be replayed, purged and erased."""
    hook = Receiver()
    hook.refuses = lambda record: str(record["event"]["body"]).startswith("bad")
    for device, bodies in [("pump", ["bad1", "bad2", "a", "b", "bad3", "c"]), ("lamp", ["bad4", "d"])]:
        register(device)
        for body in bodies:
            send(device, json.dumps(body).encode())
    start_route("pager")
    eventually("four are skipped", lambda: status("dead_letters") == 4 and status("behind") == 0)
    assert (hook.of("pump"), hook.of("lamp")) == (["a", "b", "c"], ["d"]), hook.events
    eventually("the metric counts them", lambda: metric("holdfast_route_dead_letters") == 4)
    for node in (2, 3):
        request_action(f"kill {node}")
        eventually("they survive", lambda: status("dead_letters") == 4)
        request_action(f"start {node}")

    first = eventually("a page is listed", lambda: (http("GET", f"{LETTERS}?limit=3")[1] or {}).get("next"))
    assert len(http("GET", f"{LETTERS}?after={first}")[1]["items"]) == 1
    letters = http("GET", LETTERS)[1]["items"]
    ids = {http("GET", f"{LETTERS}/{letter['id']}")[1]["event"]["body"]: letter["id"] for letter in letters}
    assert sorted(ids) == ["bad1", "bad2", "bad3", "bad4"] and "422" in letters[0]["reason"], letters
    assert http("DELETE", f"{LETTERS}?device=pump")[0] == 400
    assert [http("DELETE", f"{LETTERS}/{ids['bad1']}")[0] for _ in range(2)] == [200, 404]
    assert http("DELETE", "/api/v1/devices/lamp")[0] == 204
    assert status("dead_letters") == 2

    hook.refuses = lambda record: record["event"]["body"] == "bad3"
    assert http("POST", f"{LETTERS}/replay") == (202, {"count": 2})

    def left() -> Any:
        return [(letter["id"], letter["replaying"]) for letter in (http("GET", LETTERS)[1] or {}).get("items", [])]

    eventually("one is delivered and one stays", lambda: left() == [(ids["bad3"], False)])
    assert hook.of("pump") == ["a", "b", "c", "bad2"], hook.events

    down = Hook()
    down.go_offline()
    pager(down, "down")
    put("all", {"feed": "telemetry", "to": "down"})

    def replay_fails() -> bool:
        # Retried because the first replay may still go to the previous destination.
        http("POST", f"{LETTERS}/replay")
        return "failed to replay dead letters" in (status("last_error") or "")

    eventually("a waiting replay shows its error", replay_fails)
    assert http("DELETE", LETTERS)[0] == 200
    eventually("the purge clears the error", lambda: status("state") == "ok")
    put("all", {"feed": "telemetry", "to": "pager"})
    for payload in (b'"bad3"', b'"e"'):
        send("pump", payload)
    eventually("the list has a record again", lambda: status("dead_letters") == 1)
    eventually("it is audited", lambda: "dead-letters/replay" in json.dumps(http("GET", "/api/v1/audit")[1]))
    assert http("DELETE", "/api/v1/routes/all")[0] == 204
    put("all", {"feed": "telemetry", "to": "pager"})
    assert status("dead_letters") == 0


def values(broker: MockKafka) -> list[bytes]:
    """Returns the values in order of first arrival."""
    return list(dict.fromkeys(value for _, _, value in broker.records))


def scram() -> None:
    """Both SCRAM mechanisms are negotiated, and a broker that does not know the password receives nothing."""
    send(register("pump"), b"21")
    (DIRECTORY / "lake.secret").write_text(PASSWORD, encoding="utf-8")
    login = f'user = "{USER}"\nsecret_file = "{DIRECTORY}/lake.secret"\n'
    for name, mechanism, more, error in [
        ("short", "SCRAM-SHA-256", "", ""),
        ("long", "SCRAM-SHA-512", "", ""),
        ("forged", "SCRAM-SHA-512", "", "server signature is invalid"),
        ("pinned", "PLAIN", 'sasl_mechanism = "SCRAM-SHA-512"', "offers the SASL mechanisms [PLAIN]"),
    ]:
        broker = MockKafka()
        broker.mechanism, broker.forges_signature = mechanism, name == "forged"
        destination(name, f"kafka://127.0.0.1:{broker.port}/fleet", login + more)
        put(name, {"feed": "telemetry", "to": name, "from": "oldest"})
        eventually(name, lambda name=name: show(name)["sent"] or show(name)["last_error"])  # type: ignore[misc]
        assert error in (show(name)["last_error"] or "") and bool(broker.records) != bool(error), show(name)


def kafka_limits() -> None:
    """A topic-wide error skips nothing; requests shrink to the broker's limit; a large record blocks no others."""
    broker = MockKafka()
    broker.errors = [87]
    destination("lake", f"kafka://127.0.0.1:{broker.port}/fleet")
    bodies = [f"{number:020000}".encode() for number in range(60)]
    register("pump")
    for body in bodies:
        send("pump", body)
    start_route("lake")
    eventually("the route is down", lambda: "error 87" in (status("last_error") or ""))
    assert status("refused") == 0 and max(broker.request_sizes) < 1_000_000, broker.request_sizes
    broker.errors = [0]
    eventually("everything arrives", lambda: sorted(values(broker)) == bodies)

    broker.request_bytes_max = 100_000
    broker.records.clear()
    put("again", {"feed": "telemetry", "to": "lake", "from": "oldest"})
    eventually("smaller requests arrive", lambda: values(broker) == bodies)
    assert http("DELETE", "/api/v1/routes/again")[0] == 204
    send("pump", b"7" * 120_000)
    send("pump", b"8")
    eventually("only the oversized record is skipped", lambda: status("dead_letters") == 1 and b"8" in values(broker))


def more_partitions() -> None:
    """After partitions are added, a device moves at most once."""
    broker = MockKafka()
    destination("lake", f"kafka://127.0.0.1:{broker.port}/fleet")
    devices = [register(f"pump-{number}") for number in range(12)]
    for number in range(12):
        for device in devices:
            send(device, f"{device} {number}".encode())
        if number == 0:
            # With a backlog in several shards, the route opens several producers.
            start_route("lake")
        if number == 3:
            eventually("the first records arrive", lambda: len(values(broker)) == 4 * len(devices))
            broker.partitions, broker.errors = 6, [6, 0]
    eventually("everything arrives", lambda: len(values(broker)) == 12 * len(devices))
    assert max(partition for partition, _, _ in broker.records) >= 2
    for device in devices:
        partitions = [partition for partition, key, _ in broker.records if key == device]
        assert len(list(itertools.groupby(partitions))) <= 2, (device, partitions)


if __name__ == "__main__":
    {
        "rejects_all": rejects_all,
        "dead_letters": dead_letters,
        "scram": scram,
        "kafka_limits": kafka_limits,
        "more_partitions": more_partitions,
    }[sys.argv[1]]()
