"""Tests reading feeds with the unmodified Azure Event Hubs SDK.

Usage: amqp_reader.py SCENARIO CLUSTER_JSON. Exits with code 0 if all assertions pass.
"""

import queue
import sys
import threading
import time
from collections import defaultdict
from datetime import UTC, datetime, timedelta
from typing import Any

from application import CLUSTER, eventually, http, register, request_action, send
from azure.eventhub import EventData, EventHubConsumerClient, EventHubProducerClient, TransportType
from azure.eventhub.exceptions import AuthenticationError, EventHubError


def connection_string(policy: str = "service", key: str | None = None) -> str:
    """Returns an Event Hubs connection string in the format of the Azure portal."""
    status, _ = http("PUT", f"/api/v1/policies/{policy}", b"{}")
    assert status in (201, 409), status
    _, result = http("GET", f"/api/v1/policies/{policy}/keys")
    string: str = result["event_hub_connection_string"]
    return string.replace(result["primary_key"], key or result["primary_key"])


def consumer(node: int = 0, group: str = "$Default", string: str | None = None, **more: Any) -> EventHubConsumerClient:
    """Creates a consumer that connects to the node's port instead of Azure's fixed port."""
    host, port = CLUSTER["nodes"][node]["amqp"].split(":")
    return EventHubConsumerClient.from_connection_string(
        string or connection_string(),
        group,
        custom_endpoint_address=f"sb://{host}:{int(port) + 1}",
        transport_type=TransportType.Amqp,
        connection_verify=CLUSTER["ca"],
        retry_total=0,
        **more,
    )


class BackgroundReader:
    """Reads partitions in the background until it is closed."""

    def __init__(self, client: EventHubConsumerClient, **how: Any) -> None:
        self.client = client
        self.found: queue.Queue[tuple[str, Any]] = queue.Queue()
        self.errors: queue.Queue[Exception] = queue.Queue()
        self.thread = threading.Thread(target=self.run, kwargs=how, daemon=True)
        self.thread.start()

    def run(self, **how: Any) -> None:
        """Receives events until close() is called."""
        self.client.receive(
            on_event=lambda partition, event: self.found.put((partition.partition_id, event)),
            on_error=lambda _, error: self.errors.put(error),
            **how,
        )

    def until(self, device: str, count: int) -> list[tuple[str, Any]]:
        """Waits for the given number of events from one device."""
        found: list[tuple[str, Any]] = []
        while len(found) < count:
            partition, event = self.found.get(timeout=90)
            if event.system_properties[b"iothub-connection-device-id"].decode() == device:
                found.append((partition, event))
        return found

    def close(self) -> None:
        """Stops the reader."""
        self.client.close()
        self.thread.join(30)


def read() -> None:
    """All events arrive in IoT Hub format, and a consumer resumes from the position it specifies."""
    device = register(f"amqp-{time.time_ns()}")
    client = consumer()
    hub = client.get_eventhub_properties()
    assert hub["eventhub_name"] == "telemetry", hub
    assert hub["partition_ids"] == [str(shard) for shard in range(len(hub["partition_ids"]))], hub
    begun = datetime.now(UTC) - timedelta(seconds=1)
    reading = BackgroundReader(client, starting_position="-1")
    for number in range(5):
        send(device, b'{"t": %d}' % number, {"hf-room": "4"} if number == 0 else None)
    events = reading.until(device, 5)
    assert [event.body_as_json()["t"] for _, event in events] == [0, 1, 2, 3, 4]
    partition, first = events[0]
    assert {where for where, _ in events} == {partition}
    assert first.partition_key == device.encode()
    assert first.content_type == "application/json", first.content_type
    assert first.enqueued_time >= begun, first.enqueued_time
    assert first.offset == str(first.sequence_number)
    reading.close()

    client = consumer(1)
    facts = client.get_partition_properties(partition)
    assert facts["last_enqueued_sequence_number"] >= events[-1][1].sequence_number, facts
    assert not facts["is_empty"]
    for position, inclusive, expected in [
        (events[2][1].offset, False, 3),
        (events[2][1].sequence_number, True, 2),
        (begun, True, 0),
    ]:
        reading = BackgroundReader(
            client, partition_id=partition, starting_position=position, starting_position_inclusive=inclusive
        )
        ((_, event),) = reading.until(device, 1)
        assert event.body_as_json()["t"] == expected, (position, event)
        reading.close()
        client = consumer(1)
    client.close()


def unauthorized() -> None:
    """Wrong keys, missing permissions and invalid requests are rejected with an error."""
    wrong = consumer(string=connection_string(key="d3Jvbmc="))
    try:
        wrong.get_eventhub_properties()
        raise AssertionError("a wrong key was accepted")
    except AuthenticationError as error:
        assert "policy" in str(error), error
    unknown_hub = connection_string().replace("EntityPath=telemetry", "EntityPath=orders")
    try:
        consumer(string=unknown_hub).get_eventhub_properties()
        raise AssertionError("a nonexistent event hub was accepted")
    except EventHubError as error:
        assert "telemetry" in str(error), error
    host, port = CLUSTER["nodes"][0]["amqp"].split(":")
    producer = EventHubProducerClient.from_connection_string(
        connection_string(),
        custom_endpoint_address=f"sb://{host}:{int(port) + 1}",
        transport_type=TransportType.Amqp,
        connection_verify=CLUSTER["ca"],
        retry_total=0,
    )
    try:
        producer.send_batch([EventData("x")])
        raise AssertionError("another client was allowed to write telemetry")
    except EventHubError as error:
        assert "event hubs are read-only" in str(error), error


def epochs() -> None:
    """A consumer with an epoch takes over a partition from a consumer on any node."""
    device = register(f"epoch-{time.time_ns()}")
    send(device, b"1")
    first = BackgroundReader(consumer(0, "epochs"), partition_id="0", owner_level=1, starting_position="-1")
    eventually("the first one reads", lambda: http("GET", "/api/v1/groups/eventhub%2Fepochs")[0] == 200)
    second = BackgroundReader(consumer(1, "epochs"), partition_id="0", owner_level=2, starting_position="-1")
    error = first.errors.get(timeout=60)
    assert "epoch" in str(error), error
    third = BackgroundReader(consumer(2, "epochs"), partition_id="0", owner_level=1, starting_position="-1")
    error = third.errors.get(timeout=60)
    assert "higher epoch" in str(error), error
    assert second.errors.empty()
    for reading in (first, second, third):
        reading.close()


def faults() -> None:
    """When a node crashes, a consumer on another node receives every event, in order per device."""
    devices = [register(f"fault-{number}-{time.time_ns()}") for number in range(4)]
    reading = BackgroundReader(consumer(1), starting_position="-1")
    expected = 30
    for number in range(expected):
        if number == 10:
            request_action("kill 1")
        for device in devices:
            send(device, b"%d" % number)
    request_action("start 1")
    received: dict[str, list[int]] = defaultdict(list)
    while min((len(received[device]) for device in devices), default=0) < expected:
        _, event = reading.found.get(timeout=90)
        received[event.partition_key.decode()].append(int(event.body_as_str()))
    for device in devices:
        assert received[device] == list(range(expected)), received[device]
    reading.close()


{"read": read, "unauthorized": unauthorized, "epochs": epochs, "faults": faults}[sys.argv[1]]()
