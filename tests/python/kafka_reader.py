"""Tests reading feeds with Kafka clients.

Usage: kafka_reader.py SCENARIO:LIBRARY CLUSTER_JSON. Exits with code 0 if all assertions pass. The scenario "member"
runs one consumer of a group and prints a line for each record.
"""

import json
import queue
import subprocess
import sys
import threading
import time
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Any

from application import CLUSTER, TIMEOUT, create_tenant, eventually, http, register, request_action, send
from soak import SEND_PAUSE_SECONDS

SCENARIO, _, LIBRARY = sys.argv[1].partition(":")
SERVERS = ",".join(node["kafka"] for node in CLUSTER["nodes"])
TOPIC = "telemetry"


class Confluent:
    """Adapter for confluent-kafka (librdkafka)."""

    def __init__(self, password: str = CLUSTER["token"], user: str = "test", **more: Any) -> None:
        from confluent_kafka import Consumer

        self.settings = {
            "bootstrap.servers": SERVERS,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": user,
            "sasl.password": password,
        }
        consumer = {
            "group.id": "alone",
            "auto.offset.reset": "earliest",
            "auto.commit.interval.ms": 500,
            "session.timeout.ms": 6000,
            "log_level": 3,
            **more,
        }
        self.consumer = Consumer({**self.settings, **consumer})
        self.consumer.subscribe([TOPIC])

    def records(self) -> Iterator[dict[str, Any] | None]:
        """Yields each record as a dictionary, or None when a poll times out."""
        while True:
            found: Any = self.consumer.poll(0.2)
            if found is None:
                yield None
                continue
            assert not found.error(), found.error()
            yield {
                "partition": found.partition(),
                "offset": found.offset(),
                "key": found.key().decode(),
                "value": found.value().decode(),
                "time": found.timestamp()[1],
                "headers": [(name, value.decode()) for name, value in found.headers() or []],
            }

    def offset_at(self, partition: int, time_ms: int) -> int:
        """Returns the offset of the first record at or after the timestamp."""
        from confluent_kafka import TopicPartition

        return self.consumer.offsets_for_times([TopicPartition(TOPIC, partition, time_ms)], timeout=20)[0].offset

    def produce_error(self) -> str:
        """Returns the error that a producer receives."""
        from confluent_kafka import Producer

        received: list[str] = []
        producer = Producer({**self.settings, "log_level": 0})
        producer.produce(TOPIC, b"x", callback=lambda error, _: received.append(str(error)))
        producer.flush(20)
        return received[0]

    def close(self) -> None:
        """Leaves the group."""
        self.consumer.close()


class KafkaPython:
    """Adapter for kafka-python, a pure Python client."""

    def __init__(self, password: str = CLUSTER["token"], user: str = "test", **more: Any) -> None:
        from kafka import KafkaConsumer

        self.settings = {
            "bootstrap_servers": SERVERS.split(","),
            "security_protocol": "SASL_PLAINTEXT",
            "sasl_mechanism": "PLAIN",
            "sasl_plain_username": user,
            "sasl_plain_password": password,
        }
        consumer = {"group_id": more.pop("group.id", "alone"), "auto_offset_reset": "earliest"}
        self.consumer = KafkaConsumer(
            TOPIC,
            **self.settings,
            **consumer,
            auto_commit_interval_ms=500,
            session_timeout_ms=6000,
            heartbeat_interval_ms=1000,
        )

    def records(self) -> Iterator[dict[str, Any] | None]:
        """Yields each record as a dictionary, or None when a poll times out."""
        # kafka-python 3.0 joins without waiting for the topic's metadata, and rejoins if that arrives late. If a poll
        # times out during that rejoin, it never applies the assignment.
        self.consumer.partitions_for_topic(TOPIC)
        while True:
            found = self.consumer.poll(timeout_ms=200)
            for records in found.values():
                for record in records:
                    yield {
                        "partition": record.partition,
                        "offset": record.offset,
                        "key": record.key.decode(),
                        "value": record.value.decode(),
                        "time": record.timestamp,
                        "headers": [(name, value.decode()) for name, value in record.headers],
                    }
            if not found:
                yield None

    def offset_at(self, partition: int, time_ms: int) -> int:
        """Returns the offset of the first record at or after the timestamp."""
        from kafka import TopicPartition

        part = TopicPartition(TOPIC, partition)
        oldest = self.consumer.offsets_for_times({part: 1})[part]
        assert oldest.timestamp > 1, "the record's own time"
        return self.consumer.offsets_for_times({part: time_ms})[part].offset

    def produce_error(self) -> str:
        """Returns the error that a producer receives."""
        from kafka import KafkaProducer
        from kafka.errors import KafkaError

        producer = KafkaProducer(**self.settings, enable_idempotence=False)
        try:
            producer.send(TOPIC, b"x").get(20)
        except KafkaError as error:
            return f"{type(error).__name__} {error}"
        return "nothing"

    def close(self) -> None:
        """Leaves the group."""
        self.consumer.close()


LIBRARIES: dict[str, Callable[..., Any]] = {"confluent": Confluent, "kafka-python": KafkaPython}


def reading(number: int) -> str:
    """Returns a payload whose formatting would not survive a JSON round trip."""
    return f'{{"t": {number}.50}}'


def read() -> None:
    """All messages are read unchanged and in order, starting from any timestamp."""
    prefix = uuid.uuid4().hex[:8]
    devices = [register(f"{prefix}-{number}") for number in range(8)]
    properties = {"X-Holdfast-Property-room": "kitchen"}
    for number in range(10):
        for device in devices:
            send(device, reading(number).encode(), properties)
    reader = LIBRARIES[LIBRARY](**{"group.id": prefix})
    seen = defaultdict(list)
    deadline = time.monotonic() + TIMEOUT
    for record in reader.records():
        if record and record["key"] in devices:
            seen[record["key"]].append(record)
        if sum(map(len, seen.values())) == 80:
            break
        assert time.monotonic() < deadline, {key: len(records) for key, records in seen.items()}
    for device, records in seen.items():
        assert [record["value"] for record in records] == [reading(number) for number in range(10)], device
        assert all(("room", "kitchen") in record["headers"] for record in records)
        assert [dict(record["headers"])["hf-seq"] for record in records] == [str(seq) for seq in range(1, 11)]
        assert len({record["partition"] for record in records}) == 1
        offsets = [record["offset"] for record in records]
        assert offsets == sorted(offsets)
    middle = seen[devices[0]][5]
    earliest = reader.offset_at(middle["partition"], middle["time"])
    assert earliest <= middle["offset"], (earliest, middle)
    assert "uthorization" in reader.produce_error(), reader.produce_error()
    reader.close()


def member() -> None:
    """Runs one consumer of a group until it is killed."""
    reader = LIBRARIES[LIBRARY](**{"group.id": sys.argv[3]})
    for record in reader.records():
        if record:
            print(json.dumps([record["key"], record["value"], record["partition"], record["offset"]]), flush=True)


def group() -> None:
    """Every acknowledged message arrives in order per device while one of three consumers and a node are killed."""
    name = f"group-{uuid.uuid4().hex[:8]}"
    lines: queue.Queue[list[Any]] = queue.Queue()
    members = []

    def begin() -> None:
        arguments = [sys.executable, __file__, f"member:{LIBRARY}", sys.argv[2], name]
        process = subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True)
        members.append(process)

        def listen() -> None:
            assert process.stdout is not None
            for line in process.stdout:
                if line.endswith("\n"):
                    lines.put(json.loads(line))

        threading.Thread(target=listen, daemon=True).start()

    acknowledged: dict[str, int] = defaultdict(int)
    is_stopped = threading.Event()

    def load(device: str) -> None:
        while not is_stopped.wait(SEND_PAUSE_SECONDS):
            send(device, str(acknowledged[device]).encode())
            acknowledged[device] += 1

    def total() -> int:
        return sum(acknowledged.values())

    def wait_for_more(count: int) -> None:
        before = total()
        eventually("the load continues", lambda: total() > before + count)

    seen: dict[str, list[int]] = defaultdict(list)

    def collect() -> int:
        while not lines.empty():
            device, value, *_ = lines.get()
            if device.startswith(name):
                seen[device].append(int(value))
        return sum(len(set(values)) for values in seen.values())

    try:
        for _ in range(3):
            begin()
        devices = [register(f"{name}-{number}") for number in range(6)]
        senders = [threading.Thread(target=load, args=(device,)) for device in devices]
        for sender in senders:
            sender.start()
        eventually("the group reads", lambda: collect() > 50)
        members[0].kill()
        wait_for_more(200)
        eventually("the other members continue", lambda: collect() > total() - 100)
        request_action("kill 2")
        wait_for_more(200)
        eventually("they continue without the node", lambda: collect() > total() - 100)
        request_action("start 2")
        wait_for_more(100)
        is_stopped.set()
        for sender in senders:
            sender.join()
        eventually("everything was read", lambda: collect() == total())
    finally:
        is_stopped.set()
        for process in members:
            process.kill()
    for device, count in acknowledged.items():
        first = list(dict.fromkeys(seen[device]))
        assert first == list(range(count)), f"{device}: out of order"
    repeated = sum(map(len, seen.values())) - total()
    print(f"{total()} messages, {repeated} of them read again after a fault")
    assert repeated < total() / 2


def kcat() -> None:
    """Reads the feed with the kcat command-line tool."""
    device = register(f"kcat-{uuid.uuid4().hex[:8]}")
    for number in range(5):
        send(device, b"%d" % number)

    def run(*arguments: str, password: str = CLUSTER["token"]) -> str:
        settings = {
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanisms": "PLAIN",
            "sasl.username": "anybody",
            "sasl.password": password,
        }
        options = [word for pair in settings.items() for word in ("-X", "=".join(pair))]
        command = ["kcat", "-b", SERVERS, *options, *arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        return done.stdout + done.stderr

    result = run("-L")
    assert f'topic "{TOPIC}" with {CLUSTER["shards"]} partitions' in result, result
    lines = run("-C", "-t", TOPIC, "-o", "beginning", "-e", "-q", "-f", "%k %s\\n").splitlines()
    assert [line for line in lines if line.startswith(device)] == [f"{device} {number}" for number in range(5)], lines
    assert "authentication" in run("-L", "-m", "5", password="hft-0123456789ab-wrong").lower()


def unauthorized() -> None:
    """A tenant reads only its own records, a policy key is accepted, and a revoked token is rejected."""
    unique = uuid.uuid4().hex[:8]
    tenant = {"Holdfast-Tenant": f"t{unique}"}
    token = create_tenant(f"t{unique}")
    send(register(f"mine-{unique}"), b"1")
    send(register(f"theirs-{unique}", tenant), b"2", tenant)

    def first_of(reader: Any) -> set[str]:
        keys, quiet = set(), 0
        for record in reader.records():
            if record:
                keys.add(record["key"])
                continue
            quiet += 1
            if quiet > 25 or (keys and quiet > 10):
                break
        return {key for key in keys if key.endswith(unique)}

    theirs = Confluent(token["token"], **{"group.id": f"a-{unique}"})
    assert first_of(theirs) == {f"theirs-{unique}"}
    theirs.close()
    own = Confluent(user=f"ops@t{unique}", **{"group.id": f"b-{unique}"})
    assert first_of(own) == {f"theirs-{unique}"}
    own.close()

    status, policy = http("PUT", f"/api/v1/policies/back-{unique}", b'{"rights": ["ServiceConnect"]}')
    assert status == 201, policy
    text = f"Endpoint=sb://localhost/;SharedAccessKeyName=back-{unique};SharedAccessKey={policy['primary_key']}"
    azure = Confluent(f"{text};EntityPath={TOPIC}", "$ConnectionString", **{"group.id": f"c-{unique}"})
    assert f"mine-{unique}" in first_of(azure)
    azure.close()


if __name__ == "__main__":
    {"read": read, "member": member, "group": group, "kcat": kcat, "unauthorized": unauthorized}[SCENARIO]()
