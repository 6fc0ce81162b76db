"""Stamps as they are operated: in production mode, rebuilt, restored and rolled back.

Usage: stamps_operations.py SCENARIO BINARY DIRECTORY BASE_PORT
"""

import contextlib
import functools
import json
import os
import pty
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import threading
from typing import Any

from kafka import KafkaConsumer
from kafka.errors import KafkaConnectionError
from polling import eventually
from stamp_cluster import Stamp, run_scenario

TELEMETRY = "/api/v1/devices/pump-1/telemetry"


def start(eu: Stamp, us: Stamp, *tenants: str) -> None:
    """Replicates each tenant, with one device and one message, from eu to us."""
    eu.create(shards=2)
    us.create(shards=2)
    eu.link(us)
    for tenant in tenants:
        eu.run("tenant", "create", tenant)
        eu.request("PUT", "/api/v1/devices/pump-1", {}, tenant)
        eu.request("POST", TELEMETRY, 1, tenant)
        eu.replicate(tenant, us)


def problem(stamp: Stamp, tenant: str) -> str:
    return str(stamp.replication(tenant)["problem"])


def rebuilt(eu: Stamp, us: Stamp) -> None:
    start(eu, us, "acme")
    eu.down()
    shutil.rmtree(eu.directory)
    eu.create(shards=2)
    assert eu.send("GET", "/readyz").status == 200 and not eu.is_ready("default")
    eu.run("tenant", "resume", "default", "--force")
    assert eu.is_ready("default")
    us.link(eu)
    eu.run("tenant", "create", "other")
    eu.replicate("other", us)
    assert us.telemetry("pump-1", "acme") == [1]
    assert us.request("GET", "/api/v1/devices", tenant="other")["items"] == []
    eventually("us reports the loss", lambda: "fail over" in problem(us, "acme"))
    us.run("tenant", "failover", "acme", "--accept-data-loss")
    us.replicate("acme", eu)
    assert eu.telemetry("pump-1", "acme") == [1]


def restored(eu: Stamp, us: Stamp) -> None:
    backups = eu.directory.parent / "backups"
    eu.environment["HOLDFAST_BACKUP_URL"] = str(backups)
    start(eu, us, "acme", "idle", "alone")
    for tenant in ("theirs", "halted"):
        us.run("tenant", "create", tenant)
        us.request("PUT", "/api/v1/devices/pump-1", {}, tenant)
        us.replicate(tenant, eu)
    eu.run("backup", "create")
    del eu.environment["HOLDFAST_BACKUP_URL"]
    eu.down()
    snapshot = shutil.copytree(backups, backups.with_name("old-backups"))
    eu.up()
    eventually("eu accepts writes", lambda: eu.is_ready("acme"))
    eu.request("POST", TELEMETRY, 2, "acme")
    eu.replicate("acme", us)
    eu.down()
    us.run("tenant", "replicate", "halted", "--stop", "--force")
    root_key = eu.scratch("root_key", (eu.directory / "root_key").read_text())
    shutil.rmtree(eu.directory)
    options = ["--root-key-file", root_key, "--nodes", "1", "--base-port", str(eu.port)]
    eu.run("backup", "restore", "--from", str(snapshot), *options)
    eu.up()
    assert not any(eu.is_ready(tenant) for tenant in ("acme", "idle", "alone"))
    assert eu.send("POST", TELEMETRY, 3, tenant="acme").status == 503
    assert "tenant resume acme --force" in problem(eu, "acme")
    eu.run("tenant", "resume", "alone", "--force")
    eventually("the operator's confirmation counts", lambda: eu.is_ready("alone"))
    assert "replication alone" in eu.run("audit", "list", "--output", "json")
    assert len(eu.result("audit", "list", "--last", "1")["items"]) == 1 and "raise --last" in eu.last_stderr
    us.link(eu)

    eventually("a standby with nothing newer confirms", lambda: eu.is_ready("idle"))
    eu.request("POST", TELEMETRY, 3, "idle")
    eu.replicate("idle", us)
    assert us.telemetry("pump-1", "idle") == [1, 3]
    assert "earlier copy" in eu.run("tenant", "replicate", "alone", "--to", "us", code=65)
    assert us.telemetry("pump-1", "alone") == [1]

    eventually("us knows that eu serves", lambda: "was restored and serves" in problem(us, "alone"))

    eu.run("tenant", "replicate", "theirs", "--stop", "--force")
    us.replicate("theirs", eu)
    assert us.is_ready("theirs") and not eu.is_ready("theirs")

    # The active stamp has continued without its standby, in the first epoch.
    eu.run("tenant", "replicate", "halted", "--stop", "--force")
    eventually("the copy is deleted", lambda: "halted" not in eu.run("tenant", "list"))
    us.replicate("halted", eu)

    eventually("eu knows that it is outdated", lambda: "has later changes" in problem(eu, "acme"))
    assert "has later changes" in eu.run("tenant", "replicate", "acme", "--stop", "--force", code=65)
    assert not eu.is_ready("acme")
    us.run("tenant", "failover", "acme", "--accept-data-loss")
    eventually("us names the remedy", lambda: "--stop --force" in problem(us, "acme"))
    eu.run("tenant", "replicate", "acme", "--stop", "--force")
    us.replicate("acme", eu)
    assert eu.telemetry("pump-1", "acme") == [1, 2] and not eu.is_ready("acme")


def rolled_back(eu: Stamp, us: Stamp) -> None:
    start(eu, us, "acme")
    eu.down()
    snapshot = shutil.copytree(eu.directory, eu.directory.with_name("snapshot"))
    eu.up()
    eventually("eu accepts writes", lambda: eu.is_ready("acme"))
    eu.request("POST", TELEMETRY, 2, "acme")
    eu.replicate("acme", us)
    eu.down()
    shutil.rmtree(eu.directory)
    snapshot.rename(eu.directory)
    eu.up()
    eventually("eu reports the lost writes", lambda: "has lost" in problem(eu, "acme"))
    us.signal(signal.SIGSTOP)
    eventually("eu notices the pause", lambda: eu.metric("holdfast_stamp_link_up") == 0)
    us.signal(signal.SIGCONT)
    eventually("the link is up", lambda: eu.metric("holdfast_stamp_link_up") == 1)
    assert eu.send("POST", TELEMETRY, 3, tenant="acme").status == 503
    us.run("tenant", "failover", "acme", "--accept-data-loss")
    us.replicate("acme", eu)
    assert eu.telemetry("pump-1", "acme") == [1, 2]
    assert us.result("tenant", "conflicts", "acme")["items"] == []


def witness(eu: Stamp, us: Stamp) -> None:
    third = Stamp(eu.binary, eu.directory.with_name("witness"), eu.port + 20)
    for stamp in (eu, us):
        stamp.environment |= {"HOLDFAST_REPLICATION_FAILOVER_AFTER": "8s", "HOLDFAST_CHAOS_ALLOW_DRILLS": "true"}
    try:
        start(eu, us, "acme")
        third.create(shards=1)
        eu.link(third)
        us.link(third)
        eu.run("tenant", "replicate", "acme", "--to", "us", "--witness", "witness", "--wait")
        assert "witness of" in refusal(third, "us")

        eu.request("PUT", "/api/v1/chaos/leases/full", {"fault": {"kind": "disk.full"}, "ttl_ms": 120_000})
        eventually("us takes over from a stamp that cannot store", lambda: us.is_ready("acme"))
        us.request("POST", TELEMETRY, 2, "acme")
        eu.request("DELETE", "/api/v1/chaos/leases/full")
        us.replicate("acme", eu)
        assert eu.telemetry("pump-1", "acme") == [1, 2] and us.replication("acme")["epoch"] == 1

        eu.request("PUT", "/api/v1/chaos/leases/full", {"fault": {"kind": "disk.full"}, "ttl_ms": 120_000})
        eventually("eu is full", lambda: "disk is full" in us.run("tenant", "check", "acme", code=None))
        assert "--force" in us.run("tenant", "switchover", "acme", "--to", "eu", code=65)
        eu.request("DELETE", "/api/v1/chaos/leases/full")
        us.replicate("acme", eu)

        third.down()
        eventually("the check fails", lambda: "not reach the witness" in us.run("tenant", "check", "acme", code=None))
        third.up()
        us.run("tenant", "replicate", "acme", "--to", "eu", "--no-witness", "--wait")
        eventually("the witness is free", lambda: not refusal(third, "us"))
    finally:
        third.down()


def refusal(stamp: Stamp, peer: str) -> str:
    response = stamp.send("DELETE", f"/api/v1/stamps/{peer}")
    return "" if response.status < 300 else str(response.body["detail"])


def kafka_redirect(eu: Stamp, us: Stamp) -> None:
    """This client never returns to its bootstrap servers while it knows a broker."""
    start(eu, us, "acme")
    token = eu.result("token", "create", "--name", "app", "--role", "owner", "--tenant", "acme")["token"]
    received: list[int] = []

    def consume() -> None:
        consumer = KafkaConsumer(
            "telemetry",
            bootstrap_servers=eu.file()["nodes"][0]["kafka"],
            group_id="billing",
            auto_offset_reset="earliest",
            security_protocol="SASL_PLAINTEXT",
            sasl_mechanism="PLAIN",
            sasl_plain_username="token",
            sasl_plain_password=token,
        )
        while True:
            # The client raises this if a switchover closes its connection during a coordinator lookup.
            with contextlib.suppress(KafkaConnectionError):
                received.extend(int(message.value) for batch in consumer.poll(1000).values() for message in batch)

    threading.Thread(target=consume, daemon=True).start()
    for value, stamp in ((2, us), (3, eu)):
        eventually("the group has caught up", functools.partial(received.__contains__, value - 1))
        stamp.run("tenant", "switchover", "acme")
        stamp.request("POST", TELEMETRY, value, "acme")
    eventually("the group has followed twice", lambda: 3 in received)


def unnamed(eu: Stamp, us: Stamp) -> None:
    """Both clusters have tenants with devices before they become stamps."""
    for stamp in (eu, us):
        del stamp.environment["HOLDFAST_STAMP_NAME"]
        stamp.create(nodes=3 if stamp is eu else 1, shards=2)
        stamp.run("tenant", "create", stamp.name)
        stamp.request("PUT", "/api/v1/devices/pump-1", {}, stamp.name)
        stamp.request("POST", TELEMETRY, stamp.name, stamp.name)
    eu.link(us)
    for active, standby in ((eu, us), (us, eu)):
        active.replicate(active.name, standby)
        assert standby.telemetry("pump-1", active.name) == [active.name]
    assert us.send("POST", "/api/v1/tokens", {"name": "app", "role": "viewer"}, tenant="eu").status == 421
    token = eu.result("token", "create", "--name", "n", "--role", "viewer", "--scope", "tenants:read")["token"]
    assert eu.send("GET", "/api/v1/tenants/eu/conflicts", token=token).status == 403
    routine_work(eu, us)
    differences(eu, us)
    loss_of_a_region(eu, us)


def check(stamp: Stamp, tenant: str) -> set[tuple[str, str]]:
    """The areas and severities of the findings, without warnings."""
    findings = stamp.request("GET", f"/api/v1/tenants/{tenant}/replication/check")["findings"]
    return {(it["area"], it["severity"]) for it in findings if it["severity"] != "warning"}


def await_findings(stamp: Stamp, tenant: str, *expected: tuple[str, str]) -> None:
    eventually(f"the check of {tenant} finds {expected}", lambda: check(stamp, tenant) == set(expected))


def routine_work(eu: Stamp, us: Stamp) -> None:
    for stamp, other in ((eu, us), (us, eu)):
        for tenant in ("eu", "us"):
            await_findings(stamp, tenant)
        assert stamp.result("usage")["complete"]
        assert stamp.result("cluster", "rewrap")["standbys"] == {other.name: [other.name]}
        assert f"active on stamp {other.name}" in stamp.run("cluster", "rewrap", "--tenant", other.name, code=69)
    assert "no standby" in eu.run("tenant", "check", "default", code=1)
    token = eu.result("token", "create", "--name", "app", "--role", "owner", "--tenant", "eu")["token"]
    assert eu.send("GET", "/api/v1/tenants/eu/replication/check", token=token).status == 403


def differences(eu: Stamp, us: Stamp) -> None:
    def is_exported(value: int) -> bool:
        return f'holdfast_replication_standby_ready{{tenant="eu"}} {value}' in eu.request("GET", "/metrics")

    eventually("the metric shows a ready standby", lambda: is_exported(1))
    for key, value in (("retention.telemetry_bytes", "1MiB"), ("feed.retention", "1h")):
        us.run("settings", "set", key, value, "--yes")
        for stamp in (eu, us):
            assert key in stamp.run("tenant", "check", "eu", code=1)
            assert "would delete data" in stamp.run("tenant", "switchover", "eu", "--to", "us", code=65)
        await_findings(us, "us")
        eventually("the metric shows the difference", lambda: is_exported(0))
        us.run("settings", "reset", key)

    config = eu.directory / "node-2/node.toml"
    original = config.read_text()
    config.write_text(original.replace("[tls]", f"[tls]\ndevice_roots_file = '{eu.directory}/ca/ca.pem'"))
    eu.run("cluster", "reload")
    eventually("the root of one node is copied", lambda: us.result("tenant", "roots", "eu")["items"])
    await_findings(us, "eu")
    assert not eu.result("tenant", "roots", "eu")["items"] and not us.result("tenant", "roots", "us")["items"]
    config.write_text(original)
    eu.run("cluster", "reload")
    eventually("the root is removed", lambda: not us.result("tenant", "roots", "eu")["items"])
    await_findings(eu, "eu")


def answer(stamp: Stamp, text: str, *arguments: str) -> int:
    """Runs a command on a terminal, and returns its exit code."""
    controller, terminal = pty.openpty()
    try:
        os.write(controller, f"{text}\n".encode())
        command = [stamp.binary, *arguments, "--dir", str(stamp.directory)]
        return subprocess.run(command, stdin=terminal, stderr=terminal, timeout=180, check=False).returncode
    finally:
        os.close(controller)
        os.close(terminal)


def loss_of_a_region(eu: Stamp, us: Stamp) -> None:
    eu.run("tenant", "create", "second")
    eu.replicate("second", us)
    assert answer(eu, "n", "tenant", "replicate", "second", "--stop") == 64
    us.run("settings", "set", "feed.retention", "1h", "--yes")
    await_findings(us, "eu", ("settings", "data_loss"))

    for index, node in enumerate(nodes := eu.file()["nodes"]):
        os.kill(node["pid"], signal.SIGKILL)
        if running := {f"http://{it['http']}" for it in nodes[index + 1 :]}:
            await_redirect(us, running)
    eventually("us reports the lost link", lambda: ("link", "unknown") in check(us, "eu"))
    assert "feed.retention" in us.run("tenant", "check", "eu", code=1)
    assert "--accept-data-loss" in us.run("tenant", "failover", "--all", code=65)
    assert answer(us, "", "tenant", "failover", "--all", "--accept-data-loss") == 64
    taken = us.result("tenant", "failover", "--all", "--accept-data-loss")["items"]
    assert {it["tenant"] for it in taken} == {"eu", "second"} and "feed.retention" in us.last_stderr
    assert us.is_ready("eu") and us.is_ready("second")
    assert us.result("tenant", "failover", "--all", "--accept-data-loss")["items"] == []


def await_redirect(standby: Stamp, urls: set[str]) -> None:
    eventually(
        "the redirect names a running node",
        lambda: standby.send("PUT", "/api/v1/devices/new", {}, tenant="eu").body["active_url"] in urls,
    )


def desired(stamp: Stamp, device: str) -> Any:
    return stamp.request("GET", f"/api/v1/devices/{device}/twin")["desired"]


def order_firmware(stamp: Stamp, device: str) -> str:
    """Returns the path and query of the download link."""
    image = stamp.result("artifact", "create", stamp.scratch("image.bin", device))["artifact"]
    stamp.run("job", "run", "--devices", stamp.scratch("ids", device), "--firmware", image, "--version", "9")
    eventually("the device has its order", lambda: "firmware" in desired(stamp, device))
    url: str = desired(stamp, device)["firmware"]["url"]
    return url[url.index("/artifacts/") :]


def automation(eu: Stamp, us: Stamp) -> None:
    """Jobs, rules and a replaced device across a failover and a failback."""
    start(eu, us)
    for device in ("pump-1", "fan", "edited", "early", "late", "sold", "sold-idle", "revived"):
        eu.request("PUT", f"/api/v1/devices/{device}", {})
    eu.request("DELETE", "/api/v1/devices/revived")
    eu.request("PATCH", "/api/v1/devices/sold/twin/desired", {"password": "old"})
    eu.run("rule", "put", eu.scratch("hot.toml", 'raise = "body.t > 80"\nthen = [{twin = {desired = {on = true}}}]\n'))
    link = order_firmware(eu, "early")
    eu.replicate("default", us)
    us.down()
    order_firmware(eu, "late")
    for device in ("fan", "edited"):
        eu.request("POST", f"/api/v1/devices/{device}/telemetry", {"t": 99})
        assert desired(eu, device)["on"]
    eu.request("PATCH", "/api/v1/devices/edited/twin/desired", {"speed": 2})
    eu.request("DELETE", "/api/v1/devices/pump-1")
    eu.request("PUT", "/api/v1/devices/pump-1", {})
    eu.request("PATCH", "/api/v1/devices/sold/twin/desired", {"speed": 2})
    eu.request("POST", "/api/v1/devices/sold-idle/telemetry", 1)
    for device in ("scrapped", "revived"):
        eu.request("PUT", f"/api/v1/devices/{device}", {})
    eu.down()

    us.up()
    us.run("tenant", "failover", "default", "--accept-data-loss")
    assert us.request("GET", link) == "early"
    assert [us.send("GET", it).status for it in (link[:-1], link.replace("until=", "until=1"))] == [403, 403]
    us.run("device", "keys", "pump-1", "--generate")
    us.request("POST", TELEMETRY, 1)
    for device in ("sold", "sold-idle"):
        us.request("DELETE", f"/api/v1/devices/{device}")
        us.request("PUT", f"/api/v1/devices/{device}", {})
    us.request("PUT", "/api/v1/devices/scrapped", {})
    us.request("DELETE", "/api/v1/devices/scrapped")
    eu.up()
    us.replicate("default", eu)
    assert [us.send("GET", f"/api/v1/devices/{it}").status for it in ("scrapped", "revived")] == [404, 200]
    assert (desired(us, "sold"), us.telemetry("sold-idle")) == ({}, [])
    assert us.telemetry("pump-1") == [1] and us.request("GET", "/api/v1/devices/pump-1/credentials")["primary_key"]
    merged = [desired(us, device) for device in ("late", "fan", "edited")]
    assert merged == [{}, {"on": True}, {"on": True, "speed": 2}], merged
    assert {it["device"] for it in us.request("GET", "/api/v1/alarms?rule=hot")["items"]} == {"fan", "edited"}
    conflicts = {(it["device"], it["object"]) for it in us.result("tenant", "conflicts", "default")["items"]}
    expected = {("pump-1", "deletion"), ("pump-1", "credentials"), ("sold", "registration"), ("sold", "desired")}
    assert {it for it in conflicts if it[0]} == expected | {("scrapped", "registration")}, conflicts


def group_windows(eu: Stamp, us: Stamp) -> None:
    """Every window of the next five minutes overlaps the failover."""
    start(eu, us, "acme")
    window = {"per": "tags.site", "window": {"hopping": ["5m", "10s"]}}
    eu.request("PATCH", "/api/v1/devices/pump-1/twin", {"tags": {"site": "a"}}, "acme")
    for name, condition in (("hot", "max(body.t) > 80"), ("few", "count(body.t) = 1")):
        eu.request("PUT", f"/api/v1/rules/{name}", window | {"raise": condition}, "acme")
    for active, standby in ((eu, us), (us, eu)):  # A switchover waits until the standby has everything.
        active.run("tenant", "switchover", "acme", "--to", standby.name)
    eu.signal(signal.SIGKILL)
    us.run("tenant", "failover", "acme", "--accept-data-loss")
    eventually("us serves the tenant", lambda: us.is_ready("acme"))
    us.request("POST", TELEMETRY, {"t": 99}, "acme")

    def raised() -> list[str]:
        return [it["rule"] for it in us.request("GET", "/api/v1/alarms", tenant="acme")["items"]]

    def reasons(rule: str) -> list[str]:
        watch = us.request("GET", f"/api/v1/rules/{rule}", tenant="acme")["watch"]
        return [it["reason"] for it in watch["unevaluated"]]

    eventually("the reading raises an alarm", raised)
    eventually("the windows are reported", lambda: reasons("few") == reasons("hot") == ["incomplete_window"])
    assert raised() == ["hot"]


def production(eu: Stamp, us: Stamp) -> None:
    """Separate CAs, secrets and root keys, and the default addresses."""

    def run(stamp: Stamp, *arguments: str) -> subprocess.CompletedProcess[str]:
        target = ["--url", f"https://127.0.0.1:{stamp.port + 5}", "--ca", str(stamp.directory / "ca/ca.pem")]
        target += ["--token", (stamp.directory / "token").read_text().strip()]
        return subprocess.run([stamp.binary, *arguments, *target], capture_output=True, text=True, check=False)

    def succeed(stamp: Stamp, *arguments: str) -> str:
        result = run(stamp, *arguments)
        assert result.returncode == 0, (arguments, result.stderr)
        return result.stdout

    def is_up(stamp: Stamp) -> bool:
        return run(stamp, "tenant", "create", stamp.name).returncode == 0

    for stamp in (eu, us):
        stamp.run("cluster", "init", "--production", "--shards=2", "--node=127.0.0.1", f"--base-port={stamp.port}")
    files = [stamp.directory / "node-1/root_key" for stamp in (eu, us)]
    keys = [file.read_text() for file in files]
    for file, own, other in zip(files, keys, reversed(keys), strict=True):
        file.write_text(own + other)
    with contextlib.ExitStack() as nodes:
        for stamp in (eu, us):
            command = [stamp.binary, "node", "--config", str(stamp.directory / "node-1/node.toml")]
            nodes.callback(nodes.enter_context(subprocess.Popen(command, env=stamp.environment)).kill)
            eventually("the node is ready", functools.partial(is_up, stamp))
        succeed(us, "stamp", "link", "--invite-file", eu.scratch("invite", succeed(eu, "stamp", "invite", "us")))
        links = json.loads(succeed(us, "stamp", "status", "--output", "json"))["links"]
        assert links[0]["urls"] == [f"https://127.0.0.1:{eu.port + 5}"]
        succeed(eu, "tenant", "replicate", "default", "--to", "us", "--wait")
        assert "from another CA" in run(eu, "tenant", "check", "default", "--output", "json").stdout
        succeed(eu, "tenant", "switchover", "default", "--to", "us")

        context = ssl.create_default_context(cafile=eu.directory / "ca/ca.pem")
        body = b"\0\4MQTT\5\2\0\x3c\0\0\6pump-1"
        plain = socket.create_connection(("127.0.0.1", eu.port + 4), 30)
        with context.wrap_socket(plain, server_hostname="127.0.0.1") as connection:
            connection.sendall(bytes([0x10, len(body)]) + body)
            assert connection.recv(256).endswith(f"127.0.0.1:{us.port + 4}".encode())


if __name__ == "__main__":
    run_scenario(
        [production, rebuilt, restored, rolled_back, witness, kafka_redirect, unnamed, automation, group_windows],
        sys.argv[1:],
    )
