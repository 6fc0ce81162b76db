"""Edges whose buffer or disk is full or damaged. Usage: edges_disk.py SCENARIO BINARY DIRECTORY BASE_PORT

`small_card` and `foreign_files` need $CARD, an empty file system of 300 MiB.
"""

import contextlib
import functools
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from edge_site import NAME, Site
from edges import Device
from polling import eventually, poll
from stamp_cluster import Stamp, run_scenario

MIB = 1 << 20
HOT = {
    "run_at": "edge",
    "raise": "body.t > 80",
    "then": [{"twin": {"desired": {"valve": "closed"}}}],
    "after": [{"twin": {"desired": {"valve": "open"}}}],
}


def noise(size: int) -> str:
    return os.urandom(size // 2).hex()


def data(edge: Stamp) -> Path:
    return edge.directory / "node-1" / "data"


def prepare(cloud: Stamp, edge: Stamp, **settings: str) -> tuple[Site, str]:
    """Returns an unplugged site with a rule, and the key of its device `pump`."""
    cloud.create()
    site = Site(cloud, edge, "default", (), **settings)
    site.api("PUT", "rules/hot", HOT)
    key = site.add("pump")
    site.add("bulk")
    eventually("the edge has the rule", lambda: edge.send("GET", "/api/v1/rules/hot").status == 200)
    site.plug()
    site.unplug()
    return site, key


def move_to_card(edge: Stamp) -> Path:
    card = Path(os.environ["CARD"])
    edge.directory = card / "edge"
    return card


def await_valve(edge: Stamp, state: str) -> None:
    def valve() -> Any:
        return edge.request("GET", "/api/v1/devices/pump/twin")["desired"].get("valve")

    poll(f"the valve is {state}", lambda: valve() == state, 20)


def send(device: Device, body: object, qos: int) -> Any:
    return device.client.publish(f"{device.prefix}telemetry", json.dumps(body), qos)


def fill_buffer(site: Site, size: int, count: int = 10) -> None:
    """Until the edge refuses the messages of the device `bulk`."""
    path = "/api/v1/devices/bulk/telemetry/batch?timeout_ms=1000"
    while True:
        status = site.edge.send("POST", path, [{"body": noise(size)} for _ in range(count)]).status
        if status == 429 and "buffer is full" in str(site.local()["problems"]):
            return


def overfill_buffer(site: Site) -> None:
    """The last batch exceeds the share of its device, and leaves no room in a buffer of 64 KiB."""
    for count in (45, 15):
        assert site.store("bulk", [noise(1000) for _ in range(count)]) < 300
    site.await_problem("buffer is full")


def full_buffer(cloud: Stamp, edge: Stamp) -> None:
    site, key = prepare(cloud, edge, buffer_bytes="64KiB")
    pump = Device(edge, "pump", key)
    overfill_buffer(site)

    send(pump, {"t": 90}, 0)
    await_valve(edge, "closed")
    assert site.store("pump", [{"t": 20}]) >= 400
    await_valve(edge, "open")
    withheld = [send(pump, {"t": t}, 1) for t in (21, 91)]
    await_valve(edge, "closed")
    pump.publish("telemetry/alarm", "overtakes")
    assert not any(it.is_published() for it in withheld)

    site.plug()
    eventually("the withheld messages are stored", lambda: len(site.stored("pump")) == 3)
    site.plug()
    assert [it["body"] for it in site.stored("pump")] == ["overtakes", {"t": 21}, {"t": 91}]
    assert [it["valve"] for it in pump.of("twin")] == ["closed", "open", "closed"], "no reading is evaluated twice"
    eventually("the QoS 0 message counts as dropped", lambda: site.status()["dropped"] == 1)


def chatty_device(cloud: Stamp, edge: Stamp) -> None:
    """The pump sends more readings than Paho's window of 20 before the one that matters."""
    site, key = prepare(cloud, edge, buffer_bytes="256KiB")
    pump = Device(edge, "pump", key)
    fill_buffer(site, 1000, count=2)
    site.await_problem("affects only bulk.")
    readings = [{"t": t} for t in [*range(50), 90]]
    sent = [send(pump, reading, 1) for reading in readings]
    await_valve(edge, "closed")

    # Only `low` messages are acknowledged once the other priorities alone exceed the limit.
    assert site.store("bulk", [noise(1000) for _ in range(40)], "alarm") < 300
    dropped = site.local()["dropped"]
    sent += [pump.client.publish(f"{pump.prefix}telemetry/debug", '{"t": 20}', 1) for _ in range(200)]
    eventually("every reading is acknowledged", lambda: all(it.is_published() for it in sent))
    await_valve(edge, "open")

    site.plug()
    bodies = [it["body"] for it in site.stored("pump")]
    assert bodies == readings + [{"t": 20}] * (200 - (site.local()["dropped"] - dropped))


def used_reserve(cloud: Stamp, edge: Stamp) -> None:
    site, key = prepare(cloud, edge, buffer_bytes="64KiB")
    pump = Device(edge, "pump", key)
    overfill_buffer(site)
    for t, valve in [(90, "closed"), (20, "open")] * 50 + [(90, "closed")]:
        send(pump, {"t": t}, 0)
        await_valve(edge, valve)
    assert site.local()["backlog"]["bytes"] < 80 << 10
    site.plug()
    eventually("upstream has the last alarm", lambda: site.alarms() == [("hot", "pump")])
    eventually("and the last value", lambda: site.api("GET", "devices/pump/twin")["desired"] == {"valve": "closed"})
    await_valve(edge, "closed")


def small_card(cloud: Stamp, edge: Stamp) -> None:
    move_to_card(edge)
    site, _ = prepare(cloud, edge)
    site.await_problem("does not fit the disk")
    assert 64 * MIB < site.local()["backlog"]["limit_bytes"] < 150 * MIB
    while not site.local()["dropped"]:
        site.store("bulk", [noise(16_000) for _ in range(10)], "debug")
    assert site.store("pump", ["normal"]) < 300
    fill_buffer(site, 16_000)
    assert site.store("pump", ["fire"], "alarm") < 300

    site.plug()
    eventually("there is room again", lambda: site.store("pump", ["again"]) < 300)
    site.unplug()
    refused = sum(site.store("bulk", [noise(16_000) for _ in range(10)]) >= 400 for _ in range(200))
    assert refused < 10, "the space of the uploaded backlog is free again"
    assert [it["body"] for it in site.stored("pump")][:2] == ["fire", "normal"]


def fill_disk(filler: Path) -> None:
    with contextlib.suppress(OSError), filler.open("ab", buffering=0) as file:
        while True:
            file.write(bytes(MIB))


def foreign_files(cloud: Stamp, edge: Stamp) -> None:
    filler = move_to_card(edge) / "filler"
    site, key = prepare(cloud, edge)
    fill_disk(filler)
    site.await_problem("disk is nearly full")
    pump = Device(edge, "pump", key)
    withheld = send(pump, {"t": 90}, 1)
    await_valve(edge, "closed")
    pump.publish("telemetry/alarm", "fire")
    assert not withheld.is_published()

    filler.unlink()
    eventually("there is room again", withheld.is_published)
    site.plug()
    assert [it["body"] for it in site.stored("pump")] == ["fire", {"t": 90}]
    assert site.alarms() == [("hot", "pump")]

    # A start on a full disk uses the reserve, or waits. `cluster up` could not write its own file.
    eventually("the reserve is allocated again", (data(edge) / "reserve").exists)
    edge.down()
    for has_reserve in (True, False):
        eventually("the edge is disconnected", lambda: not site.status()["connected"])
        fill_disk(filler)
        command = [edge.binary, "node", "--config", str(site.config)]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as node:
            try:
                if not has_reserve:
                    assert node.stderr and any("the start continues when" in line for line in node.stderr)
                    filler.unlink()
                eventually("the edge is connected", lambda: site.status()["connected"])
            finally:
                node.kill()


def overwrite(file: Path, share: float, size: int = 512) -> None:
    """Overwrites the bytes at `share` of the file's content."""
    length = len(file.read_bytes().rstrip(b"\0"))
    with file.open("r+b") as opened:
        opened.seek(int(max(length - size, 0) * share))
        opened.write(b"\xa5" * min(size, length))


def largest(directory: Path, pattern: str) -> Path:
    return max(
        (it for it in directory.rglob(pattern) if it.is_file()), key=lambda it: len(it.read_bytes().rstrip(b"\0"))
    )


def damage_log(directory: Path, share: float) -> None:
    """A whole page, because writes are padded."""
    overwrite(largest(directory / "log", "*"), share, 4096)


def store_with_checkpoint(site: Site, edge: Stamp, device: str, bodies: list[Any]) -> None:
    """Waits for the file `buffer`. A damaged write that it does not cover yet counts as only one record."""
    checkpoint = data(edge) / "buffer"
    before = checkpoint.read_bytes()
    assert site.store(device, bodies) < 300
    eventually("the checkpoint advances", lambda: checkpoint.read_bytes() != before)


def survive(cloud: Stamp, edge: Stamp, damages: list[tuple[Callable[[Path], object], int]], is_killed: bool) -> None:
    """Applies each damage to a backlog of 200 messages, of which it may cost the given number."""
    site, _ = prepare(cloud, edge)
    counted = 0
    for index, (damage, lost_max) in enumerate(damages):
        device = f"device-{index}"
        site.plug()
        key = site.add(device)
        site.unplug()
        for first in range(0, 200, 10):
            store_with_checkpoint(site, edge, device, [[number, noise(1000)] for number in range(first, first + 10)])
        if is_killed:
            edge.signal(signal.SIGKILL)
        else:
            # A start moves the backlog from the log into a table.
            edge.down()
            edge.up()
        edge.down()
        damage(data(edge))
        edge.up()
        site.proxy.is_plugged = True

        def is_uploaded() -> bool:
            with contextlib.suppress(OSError, AssertionError):
                return bool((it := site.local())["connected"] and not it["backlog"]["messages"])
            return False

        eventually("the edge has repaired itself", is_uploaded)
        eventually("the edge has the device", functools.partial(site.has, device))
        Device(edge, device, key).publish("telemetry", [200, ""])
        site.plug()
        numbers, damaged = [it["body"][0] for it in site.stored(device)], site.local()["damaged"]
        lost = 201 - len(numbers)
        print(f"damage {index}: {lost} lost, {damaged - counted} counted")
        assert numbers == sorted(set(numbers)) and numbers[-1] == 200, numbers
        assert lost <= lost_max and lost <= damaged - counted <= lost + 3
        counted = damaged
    eventually("upstream has the count", lambda: cloud.metric("holdfast_edge_damaged_messages_total") == counted)


def damaged_tables(cloud: Stamp, edge: Stamp) -> None:
    def damage_blocks(directory: Path) -> None:
        for table in (it for it in (directory / "state").glob("*.sst") if it.stat().st_size > 50_000):
            # The heads of the buffer follow its records.
            for share in (0.2, 0.5, 0.8, 0.97):
                overwrite(table, share)
        # Otherwise the log would restore the rows.
        overwrite(largest(directory / "log", "*"), 0, 10 * MIB)

    damages: list[tuple[Callable[[Path], object], int]] = [
        (lambda it: damage_log(it, 0.5), 0),
        (damage_blocks, 190),
        (lambda it: overwrite(largest(it / "state", "*.sst"), 1), 0),
        (lambda it: overwrite(largest(it / "state", "MANIFEST-*"), 0.5, 64), 0),
    ]
    survive(cloud, edge, damages, is_killed=False)


def damaged_log_and_metadata(cloud: Stamp, edge: Stamp) -> None:
    def damage_metadata(directory: Path) -> None:
        for file in directory.iterdir():
            if file.is_file() and 0 < file.stat().st_size < MIB:
                overwrite(file, 0)

    damages: list[tuple[Callable[[Path], object], int]] = [
        (lambda it: damage_log(it, 0.7), 50),
        (damage_metadata, 0),
        (lambda it: (it / "state" / "CURRENT").unlink(), 0),
    ]
    survive(cloud, edge, damages, is_killed=True)


def repair_offline(cloud: Stamp, edge: Stamp) -> None:
    site, key = prepare(cloud, edge)
    assert site.store("bulk", ["kept"]) < 300
    edge.down()
    (data(edge) / "state" / "CURRENT").unlink()
    with tempfile.TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        edge.environment["NOTIFY_SOCKET"] = f"{directory}/notify"
        systemd.bind(edge.environment["NOTIFY_SOCKET"])
        edge.up()
        assert systemd.recv(4096).startswith(b"EXTEND_TIMEOUT_USEC="), "systemd waits for a long repair"
    Device(edge, "pump", key).publish("telemetry", {"t": 90})
    await_valve(edge, "closed")
    site.plug()
    assert [it["body"] for name in ("bulk", "pump") for it in site.stored(name)] == ["kept", {"t": 90}]
    assert site.local()["damaged"] == 0 and site.alarms() == [("hot", "pump")]


def lost_state(cloud: Stamp, edge: Stamp) -> None:
    """Damage takes the records of a raise, a clear and their actions, and leaves the devices."""
    edge.environment["HOLDFAST_STORAGE_FLUSH_INTERVAL"] = "10m"
    site, key = prepare(cloud, edge)
    assert site.store("bulk", [{"t": 90}]) < 300
    site.plug()
    site.unplug()
    pump, markers = Device(edge, "pump", key), [noise(100) for _ in range(2)]

    def report(texts: list[str]) -> None:
        for text in texts:
            pump.publish("twin/reported/1", {"text": text})

    report([*(noise(3000) for _ in range(20)), markers[0]])
    assert site.store("bulk", [{"t": 20}]) < 300 and site.store("pump", [{"t": 90}]) < 300
    await_valve(edge, "closed")
    report([markers[1], *(noise(3000) for _ in range(20))])
    # In one file, the reports separate the records from the devices. The last block of an earlier file has both.
    edge.request("POST", "/api/v1/cluster/nodes/1/flush")
    eventually("the state is flushed", lambda: any((data(edge) / "state").glob("*.sst")))
    edge.down()
    # Only the buffer keeps the space after the colon. The feed's copy can share a block with the devices.
    for marker in (f'": "{marker}'.encode() for marker in markers):
        (table,) = (it for it in (data(edge) / "state").glob("*.sst") if marker in it.read_bytes())
        table.write_bytes(table.read_bytes().replace(marker, bytes(len(marker))))
    overwrite(largest(data(edge) / "log", "*"), 0, 10 * MIB)
    edge.up()
    site.plug()
    eventually("upstream has the current alarms", lambda: site.alarms() == [("hot", "pump")])
    site.run("edge", "status", NAME, "--wait", "60s")
    assert site.local()["damaged"] >= 4
    for device, valve in (("pump", "closed"), ("bulk", "open")):
        for node in (cloud, edge):
            assert node.request("GET", f"/api/v1/devices/{device}/twin")["desired"] == {"valve": valve}


if __name__ == "__main__":
    run_scenario(
        [
            full_buffer,
            chatty_device,
            used_reserve,
            small_card,
            foreign_files,
            damaged_tables,
            damaged_log_and_metadata,
            repair_offline,
            lost_state,
        ],
        sys.argv[1:],
    )
