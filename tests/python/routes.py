"""What arrives at the destinations of routes: a webhook, Debian's mosquitto, and librdkafka's own Kafka cluster.

Usage: routes.py SCENARIO CLUSTER_JSON. Ends with 0 when every assertion held. With the scenario "brokers" it is a Kafka
cluster until it is killed, and writes its addresses.
"""

import base64
import hashlib
import hmac
import json
import queue
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from back_end import CLUSTER, ask, eventually, http, register, send

KEY = b"a key that only the two of them know"
NAME = f"r{uuid.uuid4().hex[:8]}"
DIRECTORY = Path(sys.argv[2]).parent
# Good for localhost, and issued by the cluster's own CA.
CERTIFICATE, PRIVATE_KEY = (DIRECTORY / "node-1" / f"node-1.{end}" for end in ("pem", "key"))


def free_port() -> int:
    """Of this machine, a moment ago."""
    with socket.socket() as found:
        found.bind(("127.0.0.1", 0))
        return int(found.getsockname()[1])


def destination(name: str, url: str, more: str = "") -> None:
    """Writes it into each node's configuration, which is read again."""
    for number, node in enumerate(CLUSTER["nodes"], 1):
        with open(node["config"], "a", encoding="utf-8") as config:
            config.write(f'\n[destinations.{name}]\nurl = "{url}"\n{more}\n')
        status, told = http("POST", "/api/v1/node/reload", b"", number)
        assert status == 200, told
        assert any(change["key"] == f"destinations.{name}" for change in told["changed"]), told


def put(name: str, document: dict[str, Any], status: int = 200) -> Any:
    """Makes a route."""
    found, told = http("PUT", f"/api/v1/routes/{name}", json.dumps(document).encode())
    assert found == status, told
    return told


def show(name: str) -> Any:
    """How it stands, as any node tells it."""
    return http("GET", f"/api/v1/routes/{name}")[1]


class Load:
    """Devices that send until they are told to stop. Every message is acknowledged before the next one."""

    def __init__(self) -> None:
        self.devices = [register(f"{NAME}-{number}") for number in range(6)]
        self.acknowledged: dict[str, int] = defaultdict(int)
        self.is_over = threading.Event()
        self.senders = [threading.Thread(target=self.run, args=(device,)) for device in self.devices]
        for sender in self.senders:
            sender.start()

    def run(self, device: str) -> None:
        """One device."""
        while not self.is_over.is_set():
            send(device, str(self.acknowledged[device]).encode())
            self.acknowledged[device] += 1

    def total(self) -> int:
        """Acknowledged messages."""
        return sum(self.acknowledged.values())

    def goes_on(self, count: int) -> None:
        """Returns when there are so many more."""
        before = self.total()
        eventually("the load goes on", lambda: self.total() > before + count)

    def arrives(self, at: Callable[[], Iterator[tuple[str, int]]]) -> None:
        """Ends the load, and compares with what arrived: everything, and in order, though some may come again."""
        self.is_over.set()
        for sender in self.senders:
            sender.join()
        seen: dict[str, list[int]] = defaultdict(list)

        def is_all() -> bool:
            for device, number in at():
                seen[device].append(number)
            return all(len(set(seen[device])) == count for device, count in self.acknowledged.items())

        eventually("everything arrives", is_all)
        for device, count in self.acknowledged.items():
            assert list(dict.fromkeys(seen[device])) == list(range(count)), f"{device}: out of order"
        came = sum(len(numbers) for numbers in seen.values())
        print(f"{self.total()} messages, {came - self.total()} of them came again")


class Hook:
    """A program that is written to. It believes signed requests only, and takes nothing while it is away."""

    def __init__(self, is_encrypted: bool = False) -> None:
        self.port = free_port()
        self.is_encrypted = is_encrypted
        self.batches: queue.Queue[list[Any]] = queue.Queue()
        self.bodies: dict[str, bytes] = {}
        self.refuses: Callable[[Any], bool] = lambda _: False
        self.faults: list[str] = []
        self.is_away = False
        self.back()

    def back(self) -> None:
        """Listens again."""
        hook = self
        hook.is_away = False

        class Handler(BaseHTTPRequestHandler):
            """One request."""

            protocol_version = "HTTP/1.1"

            def do_POST(self) -> None:
                """Judges and keeps it."""
                body = self.rfile.read(int(self.headers["Content-Length"]))
                if hook.is_away:
                    self.close_connection = True
                    return
                identity, at = self.headers["webhook-id"], self.headers["webhook-timestamp"]
                signed = hmac.new(KEY, f"{identity}.{at}.".encode() + body, hashlib.sha256).digest()
                if self.headers["webhook-signature"] != "v1," + base64.b64encode(signed).decode():
                    hook.faults.append("a signature is wrong")
                if abs(time.time() - int(at)) > 300:
                    hook.faults.append("the time is wrong")
                if hook.bodies.setdefault(identity, body) != body:
                    hook.faults.append("two requests have one id")
                records = json.loads(body)
                is_refused = any(map(hook.refuses, records if isinstance(records, list) else [records]))
                if not is_refused:
                    hook.batches.put(records)
                self.send_response(422 if is_refused else 204)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, format: str, *args: Any) -> None:
                """Says nothing."""

        self.server = ThreadingHTTPServer(("127.0.0.1", self.port), Handler)
        self.server.daemon_threads = True
        if self.is_encrypted:
            context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            context.load_cert_chain(CERTIFICATE, PRIVATE_KEY)
            self.server.socket = context.wrap_socket(self.server.socket, server_side=True)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def away(self) -> None:
        """Nobody listens, and connections that are open have no answer."""
        self.is_away = True
        self.server.shutdown()
        self.server.server_close()

    def records(self) -> Iterator[Any]:
        """What has come since the last look."""
        while not self.batches.empty():
            yield from self.batches.get()

    def numbers(self) -> Iterator[tuple[str, int]]:
        """Devices and what they counted."""
        for record in self.records():
            if record["event"]["device"].startswith(NAME):
                yield record["event"]["device"], record["event"]["body"]


def pager(hook: Hook, name: str = "pager") -> None:
    """The hook as a destination."""
    secret = DIRECTORY / f"{name}.secret"
    secret.write_text("whsec_" + base64.b64encode(KEY).decode() + "\n", encoding="utf-8")
    more = f'secret_file = "{secret}"'
    if hook.is_encrypted:
        destination(name, f"https://localhost:{hook.port}/fleet", f'{more}\nca_file = "{CLUSTER["ca"]}"')
    else:
        destination(name, f"http://127.0.0.1:{hook.port}/fleet", more)


def webhook() -> None:
    """A node is killed and the hook is away: each acknowledged message arrives, in order per device."""
    hook = Hook()
    pager(hook)
    put("all", {"feed": "telemetry", "to": "pager"})
    load = Load()
    try:
        eventually("something arrives", lambda: not hook.batches.empty())
        hook.away()
        load.goes_on(100)
        eventually("the route says what is wrong", lambda: (show("all") or {}).get("last_error"))
        ask("kill 2")
        load.goes_on(100)
        hook.back()
        load.goes_on(100)
        ask("start 2")
        load.goes_on(100)
        load.arrives(hook.numbers)
    finally:
        load.is_over.set()
    assert not hook.faults, hook.faults
    eventually("the route has come to the end", lambda: show("all")["behind"] == 0 and not show("all")["last_error"])
    assert show("all")["sent"] >= load.total(), show("all")
    assert show("all")["missed"] == show("all")["refused"] == 0, show("all")
    # An operator has it begin anew; afterwards nothing comes any more.
    status, told = http("POST", "/api/v1/groups/route%2Fall/cursors", b'{"to": "oldest"}')
    assert status == 200, told
    load.arrives(hook.numbers)
    assert http("DELETE", "/api/v1/routes/all")[0] == 204
    eventually("its place is forgotten", lambda: http("GET", "/api/v1/groups/route%2Fall")[0] == 404)


def selected() -> None:
    """A route sends what its condition is true of, over TLS, and goes past what the destination never takes."""
    hook = Hook(is_encrypted=True)
    pager(hook, "picky")
    hook.refuses = lambda record: record["event"].get("body") == {"t": 85}
    device = register(f"{NAME}-a")
    send(device, b'{"t": 99}')
    put("hot", {"feed": "telemetry", "where": f"device LIKE '{NAME}%' AND body.t > 80", "to": "picky"})
    put("born", {"feed": "changes", "where": f"device = '{NAME}-b'", "to": "picky"})
    for temperature in [20, 81, 85, 79, 90, 82]:
        send(device, json.dumps({"t": temperature}).encode())
    send(register(f"{NAME}-b"), b'{"t": 10}')
    seen: list[Any] = []

    def last() -> bool:
        seen.extend(record["event"] for record in hook.records())
        return len(seen) >= 4

    eventually("what was selected arrives", last)
    assert [event["body"]["t"] for event in seen if event["kind"] == "telemetry"] == [81, 90, 82], seen
    assert [event["device"] for event in seen if event["kind"] != "telemetry"] == [f"{NAME}-b"], seen
    eventually("the refused one is counted", lambda: show("hot")["refused"] == 1)
    assert not hook.faults, hook.faults


class Broker:
    """Debian's mosquitto. It keeps what its clients have not got."""

    def __init__(self, directory: str) -> None:
        self.port = free_port()
        self.config = Path(directory) / "mosquitto.conf"
        lines = [f"listener {self.port} 127.0.0.1", "allow_anonymous false", f"password_file {directory}/users"]
        lines += [f"certfile {CERTIFICATE}", f"keyfile {PRIVATE_KEY}"]
        lines += ["persistence true", f"persistence_location {directory}/", "max_queued_messages 0", "user root"]
        self.config.write_text("\n".join(lines), encoding="utf-8")
        subprocess.run(["mosquitto_passwd", "-c", "-b", f"{directory}/users", "holdfast", "secret"], check=True)
        self.start()

    def start(self) -> None:
        """Returns when it listens."""
        self.process = subprocess.Popen(["/usr/sbin/mosquitto", "-c", self.config], stderr=subprocess.DEVNULL)

        def listens() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self.port)) == 0

        eventually("mosquitto listens", listens)

    def stop(self) -> None:
        """It writes down what it has."""
        self.process.terminate()
        self.process.wait()


def mqtt() -> None:
    """The broker restarts and a node is killed: each acknowledged message arrives, in order per device."""
    import paho.mqtt.client as paho

    with tempfile.TemporaryDirectory() as directory:
        broker = Broker(directory)
        messages: queue.Queue[paho.MQTTMessage] = queue.Queue()
        client = paho.Client(paho.CallbackAPIVersion.VERSION2, client_id="reader", clean_session=False)
        client.username_pw_set("holdfast", "secret")
        client.reconnect_delay_set(min_delay=1, max_delay=1)

        def connected(*_: Any) -> None:
            client.subscribe("fleet/#", 1)

        client.on_connect = connected
        ready = threading.Event()
        client.on_subscribe = lambda *_: ready.set()
        client.on_message = lambda _client, _data, message: messages.put(message)
        client.tls_set(CLUSTER["ca"])
        client.connect("localhost", broker.port)
        client.loop_start()
        assert ready.wait(20)
        (DIRECTORY / "broker.secret").write_text("secret", encoding="utf-8")
        destination(
            "broker",
            f"mqtts://localhost:{broker.port}/fleet/{{device}}/{{kind}}/{{stream}}",
            f'user = "holdfast"\nsecret_file = "{DIRECTORY}/broker.secret"\nca_file = "{CLUSTER["ca"]}"',
        )
        put("out", {"feed": "telemetry", "to": "broker"})

        def numbers() -> Iterator[tuple[str, int]]:
            while not messages.empty():
                message = messages.get()
                _, device, *rest = message.topic.split("/")
                assert rest == ["telemetry", "default"], message.topic
                yield device, int(message.payload)

        load = Load()
        try:
            eventually("something arrives", lambda: not messages.empty())
            broker.stop()
            load.goes_on(100)
            ask("kill 2")
            load.goes_on(100)
            broker.start()
            load.goes_on(100)
            ask("start 2")
            load.goes_on(100)
            load.arrives(numbers)
        finally:
            load.is_over.set()
            client.loop_stop()
            broker.stop()


def brokers() -> None:
    """A cluster of three brokers, in the memory of this process."""
    from confluent_kafka import Producer

    producer = Producer({"test.mock.num.brokers": 3, "log_level": 0})
    found = producer.list_topics(timeout=20).brokers.values()
    print(",".join(f"{broker.host}:{broker.port}" for broker in found), flush=True)
    signal.pause()


@contextmanager
def kafka_cluster() -> Iterator[tuple[subprocess.Popen[str], str]]:
    """The process and its addresses."""
    arguments = [sys.executable, __file__, "brokers", sys.argv[2]]
    process = subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True)
    try:
        assert process.stdout is not None
        yield process, process.stdout.readline().strip()
    finally:
        process.kill()
        process.wait()


def kafka() -> None:
    """The cluster answers nothing for some seconds and a node is killed: each acknowledged message arrives, in order
    per device, in the partition where other producers would write it."""
    from confluent_kafka import Consumer, Producer

    with kafka_cluster() as (cluster, servers):
        destination("lake", f"kafka://{servers}/fleet")
        put("out", {"feed": "telemetry", "to": "lake"})
        settings = {"bootstrap.servers": servers, "log_level": 0}
        consumer = Consumer({**settings, "group.id": "test", "auto.offset.reset": "earliest"})
        places: dict[str, set[int]] = defaultdict(set)

        def numbers() -> Iterator[tuple[str, int]]:
            while True:
                record: Any = consumer.poll(0.5)
                if record is None:
                    return
                if record.error():
                    continue
                device = record.key().decode()
                places[device].add(record.partition())
                assert ("hf-kind", b"telemetry") in record.headers(), record.headers()
                yield device, int(record.value())

        load = Load()
        try:
            eventually("the route sends", lambda: show("out")["sent"])
            consumer.subscribe(["fleet"])
            cluster.send_signal(signal.SIGSTOP)
            load.goes_on(100)
            ask("kill 2")
            load.goes_on(100)
            cluster.send_signal(signal.SIGCONT)
            load.goes_on(100)
            ask("start 2")
            load.goes_on(100)
            load.arrives(numbers)
        finally:
            load.is_over.set()
        # As Java's clients choose.
        producer = Producer({**settings, "partitioner": "murmur2_random"})
        chosen: dict[str, int] = {}
        for device in load.devices:

            def delivered(_error: Any, record: Any, device: str = device) -> None:
                chosen[device] = record.partition()

            producer.produce("fleet", b"0", device.encode(), callback=delivered)
        producer.flush(20)
        assert {device: {place} for device, place in chosen.items()} == dict(places), (chosen, places)
        consumer.close()


def sign_in() -> None:
    """At a Kafka cluster that wants a password: this one, which lets nobody write and says so."""
    address = CLUSTER["nodes"][0]["kafka"]
    for name, token, said in [("known", CLUSTER["token"], "may not write"), ("unknown", "wrong", "not let")]:
        (DIRECTORY / f"{name}.secret").write_text(token, encoding="utf-8")
        more = f'user = "me"\nsecret_file = "{DIRECTORY}/{name}.secret"'
        destination(name, f"kafka://{address}/telemetry", more)
        put(name, {"feed": "changes", "to": name})
        register(f"{NAME}-{name}")
        error = eventually("the route says why", lambda name=name: show(name)["last_error"])  # type: ignore[misc]
        assert said in error, error


if __name__ == "__main__":
    {
        "webhook": webhook,
        "selected": selected,
        "mqtt": mqtt,
        "kafka": kafka,
        "brokers": brokers,
        "sign_in": sign_in,
    }[sys.argv[1]]()
