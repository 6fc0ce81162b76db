"""Tests route delivery to a webhook, Debian's Mosquitto and librdkafka's mock Kafka cluster.

Usage: routes.py SCENARIO CLUSTER_JSON. Exits with code 0 if all assertions pass. The scenario "brokers" prints the
addresses of a mock Kafka cluster and runs it until it is killed.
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

from application import CLUSTER, eventually, http, register, request_action, send
from soak import SEND_PAUSE_SECONDS

KEY = b"a key that only the two of them know"
NAME = f"r{uuid.uuid4().hex[:8]}"
DIRECTORY = Path(sys.argv[2]).parent
# Valid for localhost, and issued by the cluster's CA.
CERTIFICATE, PRIVATE_KEY = (DIRECTORY / "node-1" / f"node-1.{end}" for end in ("pem", "key"))


def free_port() -> int:
    """Returns a local port that is currently free."""
    with socket.socket() as found:
        found.bind(("127.0.0.1", 0))
        return int(found.getsockname()[1])


def destination(name: str, url: str, more: str = "") -> None:
    """Adds a destination to each node's configuration and reloads it."""
    for number, node in enumerate(CLUSTER["nodes"], 1):
        with open(node["config"], "a", encoding="utf-8") as config:
            config.write(f'\n[destinations.{name}]\nurl = "{url}"\n{more}\n')
        status, result = http("POST", "/api/v1/node/reload", b"", number)
        assert status == 200, result
        assert any(change["key"] == f"destinations.{name}" for change in result["changed"]), result


def put(name: str, document: dict[str, Any], status: int = 200) -> Any:
    """Creates a route."""
    found, result = http("PUT", f"/api/v1/routes/{name}", json.dumps(document).encode())
    assert found == status, result
    return result


def show(name: str) -> Any:
    """Returns the status of a route from any node."""
    return http("GET", f"/api/v1/routes/{name}")[1]


class Load:
    """Devices that send until they are stopped. Each message is acknowledged before the next one is sent."""

    def __init__(self) -> None:
        self.devices = [register(f"{NAME}-{number}") for number in range(6)]
        self.acknowledged: dict[str, int] = defaultdict(int)
        self.is_stopped = threading.Event()
        self.senders = [threading.Thread(target=self.run, args=(device,)) for device in self.devices]
        for sender in self.senders:
            sender.start()

    def run(self, device: str) -> None:
        """Sends the messages of one device."""
        while not self.is_stopped.wait(SEND_PAUSE_SECONDS):
            send(device, str(self.acknowledged[device]).encode())
            self.acknowledged[device] += 1

    def total(self) -> int:
        """Returns the number of acknowledged messages."""
        return sum(self.acknowledged.values())

    def wait_for_more(self, count: int) -> None:
        """Waits until the given number of additional messages has been acknowledged."""
        before = self.total()
        eventually("the load continues", lambda: self.total() > before + count)

    def arrives(self, at: Callable[[], Iterator[tuple[str, int]]]) -> None:
        """Stops the load and checks that every message arrived in order. Duplicates are allowed."""
        self.is_stopped.set()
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
    """A webhook receiver that accepts only signed requests and can simulate an outage."""

    def __init__(self, is_encrypted: bool = False) -> None:
        self.port = free_port()
        self.is_encrypted = is_encrypted
        self.batches: queue.Queue[list[Any]] = queue.Queue()
        self.bodies: dict[str, bytes] = {}
        self.refuses: Callable[[Any], bool] = lambda _: False
        self.faults: list[str] = []
        self.is_offline = False
        self.go_online()

    def go_online(self) -> None:
        """Starts listening."""
        hook = self
        hook.is_offline = False

        class Handler(BaseHTTPRequestHandler):
            """Handles one request."""

            protocol_version = "HTTP/1.1"

            def do_POST(self) -> None:
                """Verifies and records the request."""
                body = self.rfile.read(int(self.headers["Content-Length"]))
                if hook.is_offline:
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
                """Disables request logging."""

        self.server = ThreadingHTTPServer(("127.0.0.1", self.port), Handler)
        self.server.daemon_threads = True
        if self.is_encrypted:
            context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            context.load_cert_chain(CERTIFICATE, PRIVATE_KEY)
            self.server.socket = context.wrap_socket(self.server.socket, server_side=True)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def go_offline(self) -> None:
        """Starts an outage: stops listening and stops responding on open connections."""
        self.is_offline = True
        self.server.shutdown()
        self.server.server_close()

    def records(self) -> Iterator[Any]:
        """Returns the records received since the previous call."""
        while not self.batches.empty():
            yield from self.batches.get()

    def numbers(self) -> Iterator[tuple[str, int]]:
        """Returns the device and counter of each record."""
        for record in self.records():
            if record["event"]["device"].startswith(NAME):
                yield record["event"]["device"], record["event"]["body"]


def pager(hook: Hook, name: str = "pager") -> None:
    """Configures the webhook as a destination."""
    secret = DIRECTORY / f"{name}.secret"
    secret.write_text("whsec_" + base64.b64encode(KEY).decode() + "\n", encoding="utf-8")
    more = f'secret_file = "{secret}"'
    if hook.is_encrypted:
        destination(name, f"https://localhost:{hook.port}/fleet", f'{more}\nca_file = "{CLUSTER["ca"]}"')
    else:
        destination(name, f"http://127.0.0.1:{hook.port}/fleet", more)


def webhook() -> None:
    """Every acknowledged message arrives in order per device, despite a node crash and a webhook outage."""
    hook = Hook()
    pager(hook)
    put("all", {"feed": "telemetry", "to": "pager"})
    load = Load()
    try:
        eventually("something arrives", lambda: not hook.batches.empty())
        hook.go_offline()
        load.wait_for_more(100)
        eventually("the route reports the error", lambda: (show("all") or {}).get("last_error"))
        request_action("kill 2")
        load.wait_for_more(100)
        hook.go_online()
        load.wait_for_more(100)
        request_action("start 2")
        load.wait_for_more(100)
        load.arrives(hook.numbers)
    finally:
        load.is_stopped.set()
    assert not hook.faults, hook.faults
    eventually("the route has caught up", lambda: show("all")["behind"] == 0 and not show("all")["last_error"])
    assert show("all")["sent"] >= load.total(), show("all")
    assert show("all")["missed"] == show("all")["refused"] == 0, show("all")
    # An operator resets the route's offsets; afterwards nothing more is delivered.
    status, result = http("POST", "/api/v1/groups/route%2Fall/cursors", b'{"to": "oldest"}')
    assert status == 200, result
    load.arrives(hook.numbers)
    assert http("DELETE", "/api/v1/routes/all")[0] == 204
    eventually("its offsets are deleted", lambda: http("GET", "/api/v1/groups/route%2Fall")[0] == 404)


def selected() -> None:
    """A route delivers the records that match its condition over TLS, and skips permanently rejected records."""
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

    eventually("the matching records arrive", last)
    assert [event["body"]["t"] for event in seen if event["kind"] == "telemetry"] == [81, 90, 82], seen
    assert [event["device"] for event in seen if event["kind"] != "telemetry"] == [f"{NAME}-b"], seen
    eventually("the rejected record is counted", lambda: show("hot")["refused"] == 1)
    assert not hook.faults, hook.faults


class Broker:
    """Debian's Mosquitto, configured to persist undelivered messages."""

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
        """Starts the broker and waits until it listens."""
        self.process = subprocess.Popen(["/usr/sbin/mosquitto", "-c", self.config], stderr=subprocess.DEVNULL)

        def listens() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self.port)) == 0

        eventually("mosquitto listens", listens)

    def stop(self) -> None:
        """Stops the broker, which saves its state."""
        self.process.terminate()
        self.process.wait()


def mqtt() -> None:
    """Every acknowledged message arrives in order per device, despite a broker restart and a node crash."""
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
            load.wait_for_more(100)
            request_action("kill 2")
            load.wait_for_more(100)
            broker.start()
            load.wait_for_more(100)
            request_action("start 2")
            load.wait_for_more(100)
            load.arrives(numbers)
        finally:
            load.is_stopped.set()
            client.loop_stop()
            broker.stop()


def brokers() -> None:
    """Runs an in-memory cluster of three brokers in this process."""
    from confluent_kafka import Producer

    producer = Producer({"test.mock.num.brokers": 3, "log_level": 0})
    found = producer.list_topics(timeout=20).brokers.values()
    print(",".join(f"{broker.host}:{broker.port}" for broker in found), flush=True)
    signal.pause()


@contextmanager
def kafka_cluster() -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Starts the mock Kafka cluster and returns its process and addresses."""
    arguments = [sys.executable, __file__, "brokers", sys.argv[2]]
    process = subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True)
    try:
        assert process.stdout is not None
        yield process, process.stdout.readline().strip()
    finally:
        process.kill()
        process.wait()


def kafka() -> None:
    """Every acknowledged message arrives in order per device, despite a Kafka outage and a node crash.

    Each is written to the partition that other producers would choose.
    """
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
            load.wait_for_more(100)
            request_action("kill 2")
            load.wait_for_more(100)
            cluster.send_signal(signal.SIGCONT)
            load.wait_for_more(100)
            request_action("start 2")
            load.wait_for_more(100)
            load.arrives(numbers)
        finally:
            load.is_stopped.set()
        # The partitioner of the Java clients.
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
    """Authenticates to a Kafka endpoint that requires a password: this cluster, which rejects all writes."""
    address = CLUSTER["nodes"][0]["kafka"]
    cases = [("known", CLUSTER["token"], "may not write"), ("unknown", "wrong", "rejected user me")]
    for name, token, printed in cases:
        (DIRECTORY / f"{name}.secret").write_text(token, encoding="utf-8")
        more = f'user = "me"\nsecret_file = "{DIRECTORY}/{name}.secret"'
        destination(name, f"kafka://{address}/telemetry", more)
        put(name, {"feed": "changes", "to": name})
        register(f"{NAME}-{name}")
        error = eventually("the route reports the reason", lambda name=name: show(name)["last_error"])  # type: ignore[misc]
        assert printed in error, error


if __name__ == "__main__":
    {
        "webhook": webhook,
        "selected": selected,
        "mqtt": mqtt,
        "kafka": kafka,
        "brokers": brokers,
        "sign_in": sign_in,
    }[sys.argv[1]]()
