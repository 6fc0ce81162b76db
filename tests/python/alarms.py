"""Tests the notifications and actions of rules while nodes crash.

Usage: alarms.py SCENARIO CLUSTER_JSON. Exits with code 0 if all assertions pass.
"""

import email
import email.policy
import json
import queue
import re
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from typing import Any

import paho.mqtt.client as mqtt
from aiosmtpd.controller import Controller
from application import CLUSTER, eventually, http, metrics, register, request_action, send
from paho.mqtt.enums import CallbackAPIVersion
from routes import NAME, Hook, destination, free_port, pager


def rule(name: str, document: dict[str, Any], status: int = 200) -> Any:
    """Creates a rule."""
    found, result = http("PUT", f"/api/v1/rules/{name}", json.dumps(document).encode())
    assert found == status, result
    return result


def alarms(query: str) -> list[Any]:
    """Returns the alarms from all pages."""
    found: list[Any] = []
    cursor = ""
    while True:
        status, page = http("GET", f"/api/v1/alarms?limit=1000&{query}&cursor={cursor}")
        assert status == 200, page
        found += page["items"]
        cursor = page["next"]
        if not cursor:
            return found


class NotificationHook(Hook):
    """A webhook that stores each notification once and counts its deliveries."""

    def __init__(self) -> None:
        super().__init__()
        self.seen: Counter[str] = Counter()
        self.notifications: list[Any] = []

    def read(self) -> list[Any]:
        """Returns all notifications in order of first arrival."""
        while not self.batches.empty():
            result: Any = self.batches.get()
            data = result["data"]
            for notice in data.get("alarms", [data]):
                self.seen[notice["notice"]] += 1
                if self.seen[notice["notice"]] == 1:
                    self.notifications.append(notice)
        return self.notifications


def crossings() -> None:
    """Each threshold crossing raises one alarm, despite node crashes and a receiver outage.

    Every notification arrives in order, and the device action runs once.
    """
    hook = NotificationHook()
    pager(hook)
    devices = [register(f"{NAME}-{number}") for number in range(24)]
    rounds = 12
    rule(
        "hot",
        {
            "where": f"id LIKE '{NAME}%'",
            "raise": "body.t > 80",
            "clear": "body.t < 75",
            "then": [{"webhook": "pager"}, {"twin": {"desired": {"fan": "on"}}}, {"message": {"body": "hot"}}],
            "after": [{"twin": {"desired": {"fan": "off"}}}],
        },
    )

    def run(device: str) -> None:
        for turn in range(rounds):
            for t in (81 + turn, 90, 78, 74):
                send(device, json.dumps({"t": t}).encode())

    senders = [threading.Thread(target=run, args=(device,)) for device in devices]
    for sender in senders:
        sender.start()
    for node in (1, 2, 3):
        time.sleep(1)
        request_action(f"kill {node}")
        if node == 2:
            hook.go_offline()
        time.sleep(1)
        request_action(f"start {node}")
    hook.go_online()
    for sender in senders:
        sender.join()
    expected = 2 * rounds * len(devices)
    eventually("each notification arrives", lambda: len(hook.read()) >= expected)
    eventually("no notifications are pending", lambda: http("GET", "/api/v1/deliveries")[1]["items"] == [])
    assert len(hook.read()) == expected, (len(hook.notifications), expected)
    assert not hook.faults, hook.faults
    ended = Counter(alarm["device"] for alarm in alarms("state=cleared&rule=hot"))
    assert ended == dict.fromkeys(devices, rounds), ended
    for device in devices:
        own = [notice for notice in hook.notifications if notice["device"] == device]
        assert [notice["change"] for notice in own] == ["raised", "cleared"] * rounds, own
        assert [notice["values"]["body.t"] for notice in own[::2]] == [81 + turn for turn in range(rounds)], own
        twin = http("GET", f"/api/v1/devices/{device}/twin")[1]
        assert twin["desired"] == {"fan": "off"} and twin["versions"]["desired"] == 2 * rounds, twin
        messages = http("GET", f"/api/v1/devices/{device}/messages")[1]["items"]
        assert len(messages) == rounds, messages
    print(f"{expected} notices, {sum(hook.seen.values()) - expected} of them came again")


def jobs_of(name: str) -> list[Any]:
    """Returns the jobs that a rule has created, or none while the request fails."""
    status, page = http("GET", "/api/v1/jobs?limit=1000")
    return [job for job in page["items"] if job["by"] == f"rule:{name}"] if status == 200 else []


def tag(device: str, **tags: Any) -> None:
    """Sets a device's tags."""
    status, result = http("PATCH", f"/api/v1/devices/{device}/twin", json.dumps({"tags": tags}).encode())
    assert status == 200, result


def jobs() -> None:
    """Device and site alarms create jobs while each node crashes once.

    Each alarm results in one job execution, and many devices are batched into one job.
    """
    devices = [register(f"{NAME}-{number}") for number in range(40)]
    for number, device in enumerate(devices):
        tag(device, site="o'north" if number < 5 else 7)
    work = {"do": {"message": {"body": "cool down"}}}
    assert "remove where" in rule("hot", {"raise": "true", "then": [{"job": {**work, "where": "true"}}]}, 400)["detail"]
    status, token = http("POST", "/api/v1/tokens", b'{"name": "twins", "role": "operator", "scopes": ["twins:write"]}')
    assert status == 201, token
    hot = {"raise": "body.t > 80", "then": [{"job": work, "wait": "1s"}]}
    status, result = http(
        "PUT", "/api/v1/rules/hot", json.dumps(hot).encode(), 1, {"Authorization": "Bearer " + token["token"]}
    )
    assert status == 403 and "messages:write" in result["detail"], result
    rule("hot", hot)
    valves = {"job": {"do": {"desired": {"valve": "open"}}, "done_when": "true"}, "wait": "0s"}
    rule("site", {"per": "tags.site", "window": {"tumbling": "10s"}, "raise": "max(body.t) > 80", "then": [valves]})
    rounds = 3
    for node in range(1, rounds + 1):
        for number, device in enumerate(devices):
            send(device, b'{"t": 20}')
            send(device, b'{"t": 90}')
            if number == len(devices) // 2:
                request_action(f"kill {node}")
        request_action(f"start {node}")

    def shares(name: str) -> int:
        return sum(job["addressed"] for job in jobs_of(name))

    def stays_hot() -> bool:
        for device in (devices[0], devices[-1]):
            send(device, b'{"t": 90}')
        return shares("site") >= len(devices)

    eventually("each site has its job", stays_hot)
    eventually("each alarm has a job execution", lambda: shares("hot") >= rounds * len(devices))
    eventually("no notifications are pending", lambda: http("GET", "/api/v1/deliveries")[1].get("items") == [])

    def has_all(device: str) -> bool:
        messages = http("GET", f"/api/v1/devices/{device}/messages")[1].get("items", [])
        return len(messages) == rounds and http("GET", f"/api/v1/devices/{device}/twin")[1]["versions"]["desired"] == 1

    eventually("each device has received every action once", lambda: all(map(has_all, devices)))
    assert shares("hot") == rounds * len(devices) and len(jobs_of("hot")) < len(devices), jobs_of("hot")

    def has_one_job_per_site_alarm() -> bool:
        """A site's alarm clears and is raised again if a restart leaves one of its windows without a hot reading."""
        raised = alarms("rule=site") + alarms("state=cleared&rule=site")
        sizes = sorted(5 if alarm["group"] == "o'north" else 35 for alarm in raised)
        return set(sizes) == {5, 35} and sorted(job["addressed"] for job in jobs_of("site")) == sizes

    eventually("each site alarm has exactly one job", has_one_job_per_site_alarm)
    assert "rule:hot" in json.dumps(http("GET", "/api/v1/audit?limit=1000")[1])


def called() -> None:
    """Each alarm raised while a device is offline calls its method once after it reconnects."""
    device = register(f"{NAME}-a")
    rule("hot", {"raise": "body.t > 80", "then": [{"method": {"name": "stop"}}]})
    rounds = 3
    for t in (90, 20) * rounds:
        send(device, json.dumps({"t": t}).encode())
    calls: list[str] = []

    def answer(client: mqtt.Client, _: Any, message: mqtt.MQTTMessage) -> None:
        calls.append(message.topic)
        client.publish(f"devices/{device}/methods/res/{message.topic.rsplit('/', 1)[1]}", '{"status": 200}')

    client = mqtt.Client(CallbackAPIVersion.VERSION2, client_id=device)
    client.on_message = answer
    host, port = CLUSTER["nodes"][1]["mqtt"].split(":")
    client.connect(host, int(port))
    client.loop_start()

    failed = re.compile(r'holdfast_notices_total\{outcome="failed"\} [1-9]')
    eventually("a call finds no subscription", lambda: failed.search(metrics()))
    client.subscribe(f"devices/{device}/methods/#")
    eventually("no notifications are pending", lambda: http("GET", "/api/v1/deliveries")[1]["items"] == [])
    client.loop_stop()
    assert len(calls) == rounds, calls


def sudden() -> None:
    """A rule applies to a message sent right after its creation, and the alarm survives a crash of all nodes."""
    devices = [register(f"{NAME}-{number}") for number in range(12)]
    for number, device in enumerate(devices):
        rule(f"hot-{number}", {"where": f"id = '{device}'", "raise": "body.t > 80"})
        send(device, b'{"t": 90}')
    for step in ("kill", "start"):
        for node in (1, 2, 3):
            request_action(f"{step} {node}")
    for device in devices:
        send(device, b'{"t": 91}')
    eventually("every shard responds", lambda: http("GET", "/api/v1/alarms")[0] == 200)
    assert sorted(alarm["values"]["body.t"] for alarm in alarms("")) == [90] * len(devices), alarms("")
    assert alarms("state=cleared") == []


class MailRecorder:
    """An SMTP handler that stores the messages it receives."""

    def __init__(self) -> None:
        self.port = free_port()
        self.got: queue.Queue[Any] = queue.Queue()
        self.controller = Controller(self, hostname="127.0.0.1", port=self.port)
        self.controller.start()

    async def handle_DATA(self, _server: Any, _session: Any, envelope: Any) -> str:
        """aiosmtpd callback."""
        self.got.put((envelope.rcpt_tos, email.message_from_bytes(envelope.content, policy=email.policy.default)))
        return "250 OK"


def silence() -> None:
    """One email reports all inactive devices, and a second one reports their recovery.

    Some devices are already inactive when the rule is created.
    """
    mails = MailRecorder()
    destination("ops", f"smtp://127.0.0.1:{mails.port}", 'from = "Fleet <fleet@example.com>"\nto = ["ops@example.com"]')
    devices = [register(f"{NAME}-{number}") for number in range(20)]
    talker = register(f"{NAME}-talks")
    send(devices[0], b"1")
    document = {
        "where": f"id LIKE '{NAME}%'",
        "silent": "10s",
        "severity": "critical",
        "then": [{"email": "ops", "wait": "3s", "subject": "{{ count }} silent, as {{ device }}"}],
    }
    rule("silent", document)
    is_stopped = threading.Event()

    def keep_sending() -> None:
        while not is_stopped.wait(1):
            send(talker, b"1")

    talking = threading.Thread(target=keep_sending)
    talking.start()
    try:
        request_action("kill 2")
        to, mail = mails.got.get(timeout=60)
        assert to == ["ops@example.com"] and "fleet@example.com" in mail["From"], mail.as_string()
        assert mail["Subject"] == f"20 silent, as {NAME}-0", mail["Subject"]
        assert {alarm["device"] for alarm in alarms("rule=silent&state=active")} == set(devices)
        for device in devices:
            send(device, b"1")
        _, mail = mails.got.get(timeout=30)
        assert "cleared since" in mail.get_content(), mail.as_string()
        assert alarms("rule=silent") == []
        request_action("start 2")
    finally:
        is_stopped.set()
        talking.join()
        mails.controller.stop()


def groups() -> None:
    """A group rule evaluates all devices of a site across shards, even after the evaluating node crashes."""
    hook = NotificationHook()
    pager(hook)
    sites = {"north": [50, 90, 100], "south": [10, 20, 30, 90]}
    of: dict[str, list[str]] = {}
    for site, all_t in sites.items():
        of[site] = [register(f"{NAME}-{site}-{number}") for number in range(len(all_t))]
        for device in of[site]:
            tag(device, site=site)
    rule(
        "warm-site",
        {
            "per": "tags.site",
            "window": {"tumbling": "10s"},
            "let": {"t": "avg(body.t)", "n": "count()"},
            "raise": "t > 60 AND n >= 3",
            "then": [{"webhook": "pager"}],
        },
    )
    rule("quiet-site", {"per": "tags.site", "silent": "20s", "raise": "share(silent) > 0.5"})
    is_stopped = threading.Event()
    heat = dict(sites)

    def keep_sending() -> None:
        while not is_stopped.wait(1):
            for site, all_t in heat.copy().items():
                for device, t in zip(of[site], all_t, strict=True):
                    send(device, json.dumps({"t": t}).encode())

    talking = threading.Thread(target=keep_sending)
    talking.start()
    try:
        first = eventually("the site's alarm notification arrives", hook.read)[0]
        assert (first["group"], first["change"]) == ("north", "raised"), first
        assert 60 < first["values"]["t"] <= 100, first
        request_action("kill 1")
        heat["north"] = [0, 0, 0]
        eventually("the clear notification arrives", lambda: len(hook.read()) == 2)
        request_action("start 1")
        assert (hook.notifications[1]["group"], hook.notifications[1]["change"]) == ("north", "cleared"), (
            hook.notifications
        )
        assert alarms("") == []
        status, result = http("POST", "/api/v1/rules/warm-site/test?from=-1h")
        assert status == 200 and result["groups"] == 2, result
        assert [(item["group"], item["device"]) for item in result["items"]] == [("north", first["device"])], result
        del heat["south"]
        found = eventually("an inactive site raises an alarm", lambda: alarms("rule=quiet-site"))
        assert [(alarm["group"], alarm["values"]) for alarm in found] == [("south", {"share(silent)": 1})], found
        status, result = http("POST", f"/api/v1/alarms/{found[0]['id']}/acknowledge", b'{"note": "holidays"}')
        assert status == 204, result
        assert alarms("rule=quiet-site")[0]["state"] == "acknowledged"
    finally:
        is_stopped.set()
        talking.join()


def refused() -> None:
    """A notification is dead-lettered only if the receiver accepts others, and can be replayed.

    Deleting a rule clears its alarms.
    """
    hook = NotificationHook()
    pager(hook, "picky")
    device = register(f"{NAME}-a")
    hook.refuses = lambda _: True
    rule("hot", {"raise": "body.t > 80", "latch": True, "then": [{"webhook": "picky"}]})
    send(device, b'{"t": 99}')

    def dead() -> Any:
        return http("GET", "/api/v1/deliveries?state=dead")[1]["items"]

    attempts: list[Any] = []

    def rejects_hot(notification: Any) -> bool:
        attempts.append(notification)
        return bool(notification["data"]["rule"] == "hot")

    hook.refuses = rejects_hot
    eventually("it is retried", lambda: len(attempts) >= 2)
    waiting = http("GET", "/api/v1/deliveries")[1]["items"]
    assert [item["state"] for item in waiting] == ["waiting"] and "422" in waiting[0]["reason"], waiting
    rule("other", {"raise": "body.other > 0", "then": [{"webhook": "picky"}]})
    send(register(f"{NAME}-other"), b'{"other": 1}')
    found = eventually("the notification is dead-lettered", dead)
    assert [notice["rule"] for notice in hook.read()] == ["other"], hook.notifications
    hook.notifications.clear()
    assert "422" in found[0]["reason"] and found[0]["to"] == "webhook/picky", found
    hook.refuses = lambda _: False
    assert http("POST", f"/api/v1/deliveries/{found[0]['id']}/replay")[0] == 204
    eventually("the replayed notification arrives", hook.read)
    assert not dead()
    # An operator acknowledges the alarm.
    send(device, b'{"t": 20}')
    assert alarms("")[0]["state"] == "latched"
    status, result = http("POST", f"/api/v1/alarms/hot:{device}/acknowledge", b'{"note": "it was the sun"}')
    assert status == 204, result
    eventually("the clear notification arrives", lambda: len(hook.read()) == 2)
    assert hook.notifications[1]["acknowledged_by"] == "config", hook.notifications
    steps = [(step["change"], step["note"]) for step in alarms("state=cleared")[0]["steps"]]
    assert steps == [("raised", ""), ("latched", ""), ("cleared", "it was the sun")], steps
    send(device, b'{"t": 99}')
    eventually("another one", lambda: len(hook.read()) == 3)
    assert http("DELETE", "/api/v1/rules/hot")[0] == 204
    eventually("deleting a rule clears its alarms", lambda: len(hook.read()) == 4)
    assert hook.notifications[3]["change"] == "cleared", hook.notifications


def tried() -> None:
    """A backtest on stored telemetry finds the same alarms as the live rule."""
    devices = [register(f"{NAME}-{number}") for number in range(3)]
    for device in devices[1:]:
        for t in (20, 81, 90, 20, 99):
            send(device, json.dumps({"t": t}).encode())
    document = {"where": f"id LIKE '{NAME}%'", "raise": "body.t > 80 AND body.tt IS NULL"}
    status, result = http("POST", "/api/v1/rules/any/test?from=-1h", json.dumps(document).encode())
    assert status == 200, result
    assert (result["devices"], result["messages"], result["alarms"], result["is_complete"]) == (3, 10, 4, True), result
    assert result["never_seen"] == ["body.tt"], result
    assert [item["ended_at"] is None for item in result["items"]] == [False, True] * 2, result
    assert http("GET", "/api/v1/alarms")[1]["items"] == []


def edited() -> None:
    """Edits apply to an inactive device, unevaluated readings are counted, and an alarm is cleared manually."""
    hook = NotificationHook()
    pager(hook)
    devices = [register(f"{NAME}-{number}") for number in range(6)]
    document = {"raise": "body.t > 80", "then": [{"webhook": "pager"}]}
    first = rule("hot", document | {"mode": "shadow"})
    for device in devices:
        send(device, b'{"t": "95.5"}')
        send(device, b'{"t": 95}')
    assert rule("hot", document | {"mode": "shadow"}) == first
    counts = http("GET", "/api/v1/rules/hot")[1]["watch"]["unevaluated"]
    assert [count["reason"] for count in counts] == ["wrong_type"] and counts[0]["count"] >= len(devices), counts

    def is_exported() -> bool:
        return bool(re.search(r'holdfast_rule_unevaluated_total\{.*reason="wrong_type".*\} [1-9]', metrics()))

    eventually("the metric counts them", is_exported)
    rule("hot", document)
    eventually("the shadow alarms are announced", lambda: len(hook.read()) == len(devices))
    narrowed = document | {"where": f"id = '{devices[0]}'", "severity": "critical"}
    rule("hot", narrowed)
    eventually("one alarm is left", lambda: [alarm["severity"] for alarm in alarms("")] == ["critical"])
    path = f"/api/v1/alarms/hot:{devices[0]}/clear"
    assert http("POST", path, b'{"note": "sensor replaced"}')[0] == 204
    assert http("POST", path)[0] == 404
    step = alarms("state=cleared&severity=critical")[0]["steps"][-1]
    assert (step["change"], step["by"], step["note"]) == ("cleared", "config", "sensor replaced"), step
    audit = f"/api/v1/audit?device={devices[0]}"
    eventually("it is audited", lambda: '"change": "cleared"' in json.dumps(http("GET", audit)[1]))
    expected = {"raised": len(devices) + 1, "cleared": len(devices)}
    eventually(
        "every alarm has a clear notification", lambda: Counter(notice["change"] for notice in hook.read()) == expected
    )


SCENARIOS: dict[str, Callable[[], None]] = {
    "crossings": crossings,
    "jobs": jobs,
    "called": called,
    "sudden": sudden,
    "silence": silence,
    "groups": groups,
    "refused": refused,
    "tried": tried,
    "edited": edited,
}

if __name__ == "__main__":
    SCENARIOS[sys.argv[1]]()
