"""Profiles are stored, given to devices and sent to edges, and `holdfast dev --profile` accepts any client."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from edge_site import Site
from paho.mqtt.client import Client, MQTTv5, MQTTv31, MQTTv311
from paho.mqtt.enums import CallbackAPIVersion
from polling import eventually
from secure_cluster import run_node
from stamp_cluster import Stamp, run_scenario

PLUG = """\
[[publish]]
topic = "tele/{base}/{stream...}"
to = "telemetry"

[messages]
topic = "cmnd/{base}/{name}"
"""


def connect(cluster: Stamp, client_id: str, user: str | None = None, password: str | None = None, **more: Any) -> Any:
    """The client's user data is the reason code of the CONNACK."""
    client = Client(CallbackAPIVersion.VERSION2, client_id, reconnect_on_failure=False, **more)
    client.username_pw_set(user, password)
    client.on_connect = lambda client, _, __, reason, ___: client.user_data_set(reason)
    host, port = cluster.file()["nodes"][0]["mqtt"].split(":")
    client.connect(host, int(port))
    client.loop_start()
    eventually(f"{client_id!r} gets a CONNACK", lambda: client.user_data_get() is not None)
    return client


def publish(client: Any, topic: str, payload: str) -> None:
    assert not client.user_data_get().is_failure, client.user_data_get()
    client.publish(topic, payload, 1).wait_for_publish(120)


def streams(cluster: Stamp, device: str) -> list[str]:
    return [item["stream"] for item in cluster.request("GET", f"/api/v1/devices/{device}/telemetry")["items"]]


def commands(cluster: Stamp, _: Stamp) -> None:
    plug = cluster.scratch("plug.toml", PLUG.replace("\n", "\r\n"), "utf-16")
    message = ("--topic", "tele/kitchen/SENSOR", "--payload", "{}")
    for profile in (plug, "tasmota"):
        assert cluster.result("profile", "test", profile, *message)["to"] == "telemetry"
    error = cluster.run("profile", "put", cluster.scratch("bad.toml", PLUG.replace("telemetry", "telemtry")), code=65)
    assert "line 3" in error and "publish.to" in error, error

    cluster.create(shards=1)
    cluster.run("profile", "put", plug)
    assert cluster.result("profile", "test", "plug", *message)["stream"] == "SENSOR"
    for name in [item["name"] for item in cluster.result("profile", "list")["items"]]:
        shown = cluster.run("profile", "show", name)
        cluster.run("profile", "put", cluster.scratch("shown.toml", shown), "--name", "copy")
        assert cluster.run("profile", "show", "copy") == shown
    assert "built-in" in cluster.run("profile", "put", plug, "--name", "generic", code=65)
    assert "built-in" in cluster.run("profile", "delete", "generic", code=65)
    assert "profile plug" in cluster.run("audit", "list")

    assert "no profile" in cluster.run("device", "create", "a", "--profile", "plugs", code=65)
    assert cluster.result("device", "create", "a", "--profile", "plug")["profile"] == "plug"
    device, received = connect(cluster, "a"), []
    device.on_message = lambda _, __, it: received.append((it.topic, it.payload))
    device.subscribe("cmnd/kitchen/#", 1)
    publish(device, "tele/kitchen/SENSOR", "{}")
    for _attempt in range(2):
        cluster.run("device", "send", "a", "--name", "POWER", "--payload", "ON")
    eventually("both commands arrive", lambda: received == [("cmnd/kitchen/POWER", b"ON")] * 2)

    export = str(cluster.directory.parent / "devices.csv")
    cluster.run("device", "export", export)
    assert cluster.result("device", "update", "a", "--no-profile")["profile"] is None
    cluster.run("device", "import", export, "--if-exists", "update")
    assert "--force" in cluster.run("profile", "delete", "plug", code=65)
    cluster.run("profile", "delete", "plug", "--force")
    assert connect(cluster, "a").user_data_get().is_failure


def edge(cloud: Stamp, edge: Stamp) -> None:
    """The tenant has no edge rule, with which other definitions are sent."""
    cloud.create(shards=1)
    site = Site(cloud, edge)
    for name in ("plug", "unused"):
        site.api("PUT", f"profiles/{name}", {"source": PLUG.replace("tele/", "old/")})
    key = site.add("a")
    site.run("device", "update", "a", "--profile", "plug")
    site.api("PUT", "profiles/plug", {"source": PLUG})
    site.run("profile", "delete", "unused")
    eventually("the deletion arrives", lambda: edge.send("GET", "/api/v1/profiles/unused").status == 404)
    eventually("the change arrives", lambda: edge.send("GET", "/api/v1/profiles/plug").body.get("source") == PLUG)
    eventually("the device has it", lambda: edge.request("GET", "/api/v1/devices/a")["profile"] == "plug")
    assert edge.send("PUT", "/api/v1/profiles/local", {"source": PLUG}).status == 409

    site.unplug()
    edge.down()
    edge.up()
    publish(connect(edge, "a", "a", key), "tele/kitchen/SENSOR", "{}")
    site.plug()
    eventually("the reading is uploaded", lambda: streams(cloud, "a") == ["SENSOR"])


def dev(node: Stamp, _: Stamp) -> None:
    command = [node.binary, "dev", "--data", str(node.directory), "--base-port", str(node.port), "--no-archive"]
    refused = subprocess.run([*command, "--profile", "generc"], capture_output=True, text=True, check=False)
    assert refused.returncode == 65 and "generic" in refused.stderr, refused
    printed = node.directory.parent / "printed"
    command += ["--profile", "generic"]
    with printed.open("w") as file, subprocess.Popen(command, stdout=file, stderr=file) as process:
        try:
            eventually("the node is ready", lambda: "holdfast is ready" in printed.read_text())
            any_client_is_stored_and_printed(node, printed)
        finally:
            process.terminate()
    assert "in flight at the deadline" not in printed.read_text(), "the printer delays the stop"


def any_client_is_stored_and_printed(node: Stamp, printed: Path) -> None:
    clients = [
        connect(node, ""),
        connect(node, "", "admin", "secret", protocol=MQTTv5),
        connect(node, "Küche / plug #1", "me@example.com", "SharedAccessSignature x", protocol=MQTTv311),
        connect(node, "x" * 300, "only-a-name"),
        connect(node, "old", "old@nowhere", "pw", protocol=MQTTv31),
    ]
    for number, client in enumerate(clients):
        publish(client, f"any/topic {number}", json.dumps({"n": number}))
    lines = [f'stream=any/topic {number} body={{"n":{number}}}' for number in range(len(clients))]
    eventually("the messages are printed", lambda: all(line in printed.read_text() for line in lines))
    assert [item["profile"] for item in node.request("GET", "/api/v1/devices")["items"]] == ["generic"] * len(clients)

    node.request("PUT", "/api/v1/devices/locked", {})
    key = node.request("PUT", "/api/v1/devices/locked/credentials", {"type": "keys"})["primary_key"]
    assert connect(node, "locked", "locked", "wrong").user_data_get().is_failure
    assert not connect(node, "locked", "locked", key).user_data_get().is_failure
    assert node.request("GET", "/api/v1/devices/locked")["profile"] is None


def console(cluster: Stamp, _: Stamp) -> None:
    cluster.create(shards=1)
    run_node("console_profiles.js", "profiles", cluster)


def released(cluster: Stamp, standby: Stamp) -> None:
    """Neither a node nor a standby of the previous release gets a profile."""
    binary, previous = cluster.binary, os.environ["HOLDFAST_RELEASED_BIN"]
    changes = [
        ("profile", "put", cluster.scratch("plug.toml", PLUG)),
        ("device", "create", "a", "--profile", "generic"),
        ("device", "import", cluster.scratch("devices.csv", "id,profile\nb,generic\n")),
    ]
    cluster.binary = standby.binary = previous
    cluster.create(shards=1)
    standby.create(shards=1)
    cluster.link(standby)
    cluster.replicate("default", standby)
    cluster.binary = binary
    cluster.run("cluster", "upgrade", "--force")
    for advice in ("upgrade --finish", f"upgrade stamp {standby.name}"):
        for change in changes:
            assert advice in cluster.run(*change, code=65), change
        cluster.run("cluster", "upgrade", "--finish")


if __name__ == "__main__":
    run_scenario([commands, edge, dev, console, released], sys.argv[1:])
