"""Runs the disaster recovery runbook twice, and reports its costs.

The stamps have three aged nodes each, run in production mode with their own root keys, and are 150 ms apart.

Usage: stamps_aged.py runbook BINARY DIRECTORY BASE_PORT. `AGED_MB` sets the history per node (2000).
"""

import asyncio
import contextlib
import functools
import http.client
import json
import os
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from polling import eventually, poll
from stamp_cluster import Stamp, run_scenario

AGED_MB = int(os.environ.get("AGED_MB", "2000"))
DEVICES = [f"aged-{number:08}" for number in range(1, AGED_MB * 10 + 1)]
ONE_WAY_SECS = 0.075
OUTAGE_SECS = 60
WRITERS = 8
COPY_TIMEOUT_SECS = 3600
SETTINGS = {
    "HOLDFAST_SECURITY_MODE": "production",
    "HOLDFAST_DEVICES_AUTO_REGISTER": "false",
    "HOLDFAST_RETENTION_TELEMETRY_AGE": "1d",
}


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Delays each chunk without limiting the bandwidth to one chunk per delay."""
    chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(256)

    async def receive() -> None:
        with contextlib.suppress(OSError):
            while chunk := await reader.read(1 << 18):
                await chunks.put((time.monotonic() + ONE_WAY_SECS, chunk))
        await chunks.put((0, b""))

    receiving = asyncio.create_task(receive())
    with contextlib.suppress(OSError):
        while (due := await chunks.get())[1]:
            await asyncio.sleep(due[0] - time.monotonic())
            writer.write(due[1])
            await writer.drain()
    receiving.cancel()
    writer.close()


def delay_links_to(stamp: Stamp) -> None:
    """Makes the other stamp reach each of this one's nodes through a relay."""

    async def relay(port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            node_reader, node_writer = await asyncio.open_connection("127.0.0.1", port)
        except OSError:
            writer.close()
            return
        await asyncio.gather(forward(reader, node_writer), forward(node_reader, writer))

    loop, urls = asyncio.new_event_loop(), []
    for node in stamp.file()["nodes"]:
        accept = functools.partial(relay, int(node["https"].split(":")[1]))
        server = loop.run_until_complete(asyncio.start_server(accept, "127.0.0.1", 0))
        urls.append(f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}")
    threading.Thread(target=loop.run_forever, daemon=True).start()
    stamp.environment["HOLDFAST_STAMP_URL"] = ",".join(urls)
    stamp.down()
    stamp.up()


def share_root_keys(*stamps: Stamp) -> None:
    files = [stamp.directory / "root_key" for stamp in stamps]
    keys = [file.read_text() for file in files]
    for file, own, other in zip(files, keys, reversed(keys), strict=True):
        file.write_text(f"{own.strip()}\n{other}")


class Fleet:
    """Lets every device report in turn, and remembers what was acknowledged."""

    def __init__(self) -> None:
        self.acknowledged: list[tuple[str, str]] = []

    @contextlib.contextmanager
    def reporting_to(self, stamp: Stamp) -> Iterator[None]:
        stop, file = threading.Event(), stamp.file()
        headers = {"Authorization": f"Bearer {file['token']}", "Content-Type": "application/json"}

        def write(first: int) -> None:
            connection = http.client.HTTPConnection(file["nodes"][first % 3]["http"], timeout=30)
            devices, started, sent = DEVICES[first::WRITERS], time.monotonic(), 0
            while not stop.wait(started + sent * OUTAGE_SECS / len(devices) - time.monotonic()):
                device, mark = devices[sent % len(devices)], os.urandom(100).hex()
                sent += 1
                try:
                    connection.request("POST", f"/api/v1/devices/{device}/telemetry", json.dumps(mark), headers)
                    with connection.getresponse() as response:
                        response.read()
                        self.acknowledged += [(device, mark)] * (response.status < 300)
                except (OSError, http.client.HTTPException):
                    connection.close()

        with ThreadPoolExecutor(WRITERS) as writers:
            running = [writers.submit(write, first) for first in range(WRITERS)]
            try:
                yield
            finally:
                stop.set()
        for writer in running:
            writer.result()

    def verify(self, stamp: Stamp) -> None:
        """Reads the devices that report first, which include those with unreplicated messages."""
        for device in DEVICES[:200]:
            stored = Counter(body for body in stamp.telemetry(device) if isinstance(body, str))
            assert all(stored[mark] == 1 for sender, mark in self.acknowledged if sender == device), device


def timed(what: str, step: Callable[[], object]) -> None:
    started = time.monotonic()
    step()
    print(f"{what}: {time.monotonic() - started:.1f} s", flush=True)


def total_of(metric: str, stamp: Stamp) -> float:
    total = 0.0
    for node in stamp.file()["nodes"]:
        connection = http.client.HTTPConnection(node["http"])
        connection.request("GET", "/metrics", headers={"Authorization": f"Bearer {stamp.file()['token']}"})
        lines = connection.getresponse().read().decode().splitlines()
        total += sum(float(it.split()[-1]) for it in lines if it.startswith(metric))
    return total


fetched_bytes = functools.partial(total_of, "holdfast_replication_bytes_total")


def await_standby(stamp: Stamp) -> None:
    def is_current() -> bool:
        view = stamp.replication()
        return bool(view["state"] == "standby" and view["lag_ms"] < 2000)

    poll(f"{stamp.name} is a current standby", is_current, COPY_TIMEOUT_SECS)


def await_check(stamp: Stamp) -> None:
    def is_ready() -> bool:
        time.sleep(2)
        return bool(stamp.request("GET", "/api/v1/tenants/default/replication/check")["result"] == "ready")

    poll("the standby could serve the tenant", is_ready, COPY_TIMEOUT_SECS)


def switch_over(active: Stamp, standby: Stamp, fleet: Fleet) -> None:
    await_standby(standby)
    with fleet.reporting_to(active):
        lags = []
        for _ in range(40):
            time.sleep(0.25)
            lags.append(standby.replication()["lag_ms"])
        print(f"highest lag: {max(lags)} ms", flush=True)
        timed("switchover", lambda: standby.run("tenant", "switchover", "default", "--to", standby.name))


def runbook(eu: Stamp, us: Stamp) -> None:
    for stamp in (eu, us):
        stamp.environment |= SETTINGS
        stamp.timeout_secs = COPY_TIMEOUT_SECS
        stamp.up("--nodes=3", "--shards=8", f"--base-port={stamp.port}")
    timed("aging", lambda: eu.run("cluster", "age", f"{AGED_MB}MB"))
    # An old cluster has compacted its history long ago. A compaction during the runbook would cross the link with it.
    timed("archiving", lambda: [eu.run("archive", command) for command in ("flush", "compact")])
    share_root_keys(eu, us)
    for stamp in (eu, us):
        delay_links_to(stamp)
    eu.link(us)
    eu.run("tenant", "replicate", "default", "--to", "us")
    timed("first copy", lambda: await_standby(us))
    timed("copy of the archive", lambda: await_check(eu))
    whole, fleet = AGED_MB * 1e6, Fleet()
    for _ in range(2):
        switch_over(eu, us, fleet)
        switch_over(us, eu, fleet)
        await_standby(us)
        count = len(fleet.acknowledged)
        with fleet.reporting_to(eu):
            eventually("devices report", functools.partial(lambda it: len(fleet.acknowledged) > it + 50, count))
            eu.signal(signal.SIGKILL)
        timed("failover", lambda: us.run("tenant", "failover", "default", "--accept-data-loss"))
        with fleet.reporting_to(us):
            time.sleep(OUTAGE_SECS)
        before = fetched_bytes(us)
        eu.up()
        timed("failback", lambda: await_standby(eu))
        transferred = fetched_bytes(eu) + fetched_bytes(us) - before
        # Every fetched row passes through the log. The link also carries the archive's new files.
        rows = total_of("holdfast_log_bytes_total", eu) / len(eu.file()["nodes"])
        print(f"transferred {transferred / 1e6:.1f} MB; rows: {rows / 1e6:.1f} of {whole / 1e6:.0f} MB", flush=True)
        assert 0 < rows < whole / 10
        assert transferred < whole / 10
        switch_over(us, eu, fleet)
        await_standby(us)
        eu.run("tenant", "replicate", "default", "--verify")
        assert not any(total_of("holdfast_replication_divergences_total", stamp) for stamp in (eu, us))
        fleet.verify(eu)


if __name__ == "__main__":
    run_scenario([runbook], sys.argv[1:])
