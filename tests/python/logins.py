"""Login names and tokens, in production mode. Usage: logins.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from edge_site import NAME as EDGE
from edge_site import Site
from passwords import ACCEPTED, LIMITED, PROXY_SECTION, REFUSED, SECRET, login, refusals, start_in_production, stream
from polling import eventually
from raw_clients import RawMqtt, string
from secure_cluster import append, assert_secrets_are_hidden, files_with, restart
from stamp_cluster import Stamp, run_scenario

TOKEN = "q7Zk2VwXn9LbT4sYc8Rj"
OTHER_TOKEN = "Hm3Pd6GfJ1aEu5NoK0iW"


def publish(cluster: Stamp, client_id: str, user: str, topic: str, body: object, password: str = "") -> None:
    with stream(cluster, "mqtt") as connection:
        client = RawMqtt(connection)
        assert client.connect(client_id, password, user) == ACCEPTED
        client.publish(topic, json.dumps(body))


def bodies(cluster: Stamp, device: str, tenant: str = "") -> list[Any]:
    response = cluster.send("GET", f"/api/v1/devices/{device}/telemetry", tenant=tenant)
    return [it["body"] for it in response.body["items"]] if response.status == 200 else []


def has_alias(cluster: Stamp, name: str) -> bool:
    """Unlike a write, a dry run also reports a stale alias."""
    body = {"devices": [{"id": "probe", "login": name}], "dry_run": True}
    return bool(cluster.request("POST", "/api/v1/device-imports", body)["results"][0]["result"] == "failed")


def check_client_ids(cluster: Stamp) -> None:
    client_ids = ["", "random-4f1c", "küche 1/#", "x" * 300, "meter", "plug"]
    for number, client_id in enumerate(client_ids):
        publish(cluster, client_id, "kitchen", "reading", number, SECRET)
        publish(cluster, client_id, TOKEN, "reading", -number)
        assert login(cluster, client_id, "wrong", "kitchen") == login(cluster, client_id, "wrong", "nobody") == REFUSED
    assert bodies(cluster, "plug") == [0, 1, 2, 3, 4, 5] and bodies(cluster, "meter") == [0, -1, -2, -3, -4, -5]
    assert login(cluster, "", "", "kitchen") == REFUSED
    # MQTT 5 without a client id and without clean start, as a client sends it when it reconnects.
    with stream(cluster, "mqtt") as connection:
        body = b"\0\4MQTT\5\x80\0\0\0" + string("") + string(TOKEN)
        connection.sendall(bytes([0x10, len(body)]) + body)
        connack = connection.recv(4096)
        assert connack[3] == ACCEPTED and b"\x12" + string("meter") in connack, connack


def check_tenants(cluster: Stamp) -> None:
    cluster.run("tenant", "create", "acme")
    assert login(cluster, "", "", f"{TOKEN}@acme") == login(cluster, "", "", f"{TOKEN}@missing") == REFUSED
    cluster.request("PUT", "/api/v1/devices/own", {"login_token": TOKEN, "profile": "generic"}, "acme")
    cluster.request("PUT", "/api/v1/devices/squatter", {"login": f"{TOKEN}@acme"})
    publish(cluster, "", f"{TOKEN}@acme", "reading", "acme")
    publish(cluster, "", TOKEN, "reading", "default")
    assert bodies(cluster, "own", "acme") == ["acme"] and bodies(cluster, "meter")[-1] == "default"


def check_device_id_as_user_name(cluster: Stamp) -> None:
    for tenant in ("", "acme"):
        cluster.request("PUT", "/api/v1/devices/fan", {"password": SECRET, "profile": "generic"}, tenant)
    for client_id in ("", "random 1/#", "random-4f1c"):
        publish(cluster, client_id, "fan", "reading", "default", SECRET)
        assert login(cluster, client_id, "wrong", "fan") == login(cluster, client_id, "", "fan") == REFUSED
    # A registered device does not become another one.
    assert login(cluster, "meter", SECRET, "fan") == REFUSED
    for client_id, user in (("random-4f1c", "fan@acme"), ("fan", "DVES_USER@acme")):
        publish(cluster, client_id, user, "reading", "acme", SECRET)
    assert bodies(cluster, "fan") == ["default"] * 3 and bodies(cluster, "fan", "acme") == ["acme"] * 2
    # Outside the named tenant, only a key is accepted, as in earlier releases.
    cluster.request("PUT", "/api/v1/devices/lamp", {})
    key = cluster.request("PUT", "/api/v1/devices/lamp/credentials", {"type": "keys"})["primary_key"]
    assert login(cluster, "lamp", key, "DVES_USER@acme") == ACCEPTED
    cluster.request("PUT", "/api/v1/devices/lamp", {"password": SECRET}, "acme")
    for user in ("DVES_USER@acme", "DVES_USER@acme?model-id=dtmi:a:B;1"):
        publish(cluster, "lamp", user, "devices/lamp/telemetry", "default", key)
    publish(cluster, "lamp", "DVES_USER@acme", "devices/lamp/telemetry", "acme", SECRET)
    assert bodies(cluster, "lamp") == ["default"] * 2 and bodies(cluster, "lamp", "acme") == ["acme"]
    assert login(cluster, "plug", SECRET, "DVES_USER@acme") == REFUSED


def check_uniqueness(cluster: Stamp) -> None:
    assert "plug already has this login" in cluster.run("device", "create", "second", "--login", "kitchen", code=None)
    assert cluster.send("GET", "/api/v1/devices/second").status == 404
    with ThreadPoolExecutor(8) as pool:
        rivals = pool.map(lambda it: cluster.send("PUT", f"/api/v1/devices/rival-{it}", {"login": "hall"}), range(8))
        assert sorted(it.status for it in rivals) == [201] + [409] * 7
    cluster.request("POST", "/api/v1/jobs", {"name": "rivals", "where": "id LIKE 'rival-%'", "do": {"delete": True}})
    eventually("the job removes the alias", lambda: not has_alias(cluster, "hall"))
    cluster.run("device", "update", "plug", "--login", "pantry")
    assert [login(cluster, "", SECRET, it) for it in ("kitchen", "pantry")] == [REFUSED, ACCEPTED]
    assert not has_alias(cluster, "kitchen")
    cluster.run("erase", "create", "--device", "plug", "--wait")
    assert not has_alias(cluster, "pantry")


def check_guessing(cluster: Stamp) -> None:
    def attempt(token: str, client: str = "192.0.2.1") -> int:
        return login(cluster, "", "", token, client, "mqtts")

    assert login(cluster, "", "", TOKEN, "192.0.2.1") == REFUSED
    assert attempt(TOKEN) == ACCEPTED
    assert any(attempt(f"guess-{number}") == LIMITED for number in range(1000))
    assert attempt(TOKEN) == attempt(TOKEN, "192.0.2.2") == ACCEPTED


def check_only_guesses_count(cluster: Stamp) -> None:
    tokens = [f"right-token-{number}" for number in range(100)]
    cluster.run("tenant", "create", "full", "--max-connections=1")
    devices = [{"id": f"meter-{number}", "login_token": token} for number, token in enumerate(tokens)]
    cluster.request("POST", "/api/v1/device-imports", {"devices": devices}, "full")
    limited = 'holdfast_alias_logins_total{result="limited"}'
    before = cluster.metric(limited)
    with stream(cluster, "mqtt") as connection:
        assert RawMqtt(connection).connect("", "", f"{tokens[0]}@full") == ACCEPTED
        codes = [login(cluster, "", "", f"{token}@full", "192.0.2.3", "mqtts") for token in tokens[1:]]
    assert codes.count(ACCEPTED) < 10 and cluster.metric(limited) == before, codes


def check_secrecy(cluster: Stamp) -> None:
    connected = RawMqtt(stream(cluster, "mqtt"))
    assert connected.connect("", "", TOKEN) == ACCEPTED
    cluster.run(
        "device", "import", cluster.scratch("new.csv", f"id,login_token\nmeter,{OTHER_TOKEN}"), "--if-exists=update"
    )
    assert not connected.stream.recv(1)
    assert [login(cluster, "", "", it) for it in (TOKEN, OTHER_TOKEN)] == [REFUSED, ACCEPTED]
    cluster.run("device", "disable", "meter")
    assert login(cluster, OTHER_TOKEN, "", OTHER_TOKEN) == REFUSED
    eventually("the refusal names the device", lambda: "device meter" in str(refusals(cluster)))
    # In the wrong tenant, no device is found, and the client id is all that the record can name.
    assert login(cluster, OTHER_TOKEN, "", f"{OTHER_TOKEN}@acme") == REFUSED
    eventually("the refusal is audited", lambda: f"device {OTHER_TOKEN[:6]}..." in str(refusals(cluster, "acme")))
    short = "Xw4Rt8Kp"
    assert login(cluster, short, "", short) == login(cluster, short, short, short) == REFUSED
    eventually("a short token is audited", lambda: "device Xw..." in str(refusals(cluster)))
    assert_secrets_are_hidden(cluster, short)
    assert OTHER_TOKEN not in cluster.run("device", "export", "--credentials")
    assert_secrets_are_hidden(cluster, OTHER_TOKEN)
    assert not files_with(OTHER_TOKEN, cluster.directory / "node-1")


def names(cluster: Stamp, _: Stamp) -> None:
    start_in_production(cluster, shards=4)
    password, token = cluster.scratch("password", SECRET), cluster.scratch("token", f"{TOKEN}\r\n", "utf-16")
    cluster.run("device", "create", "plug", "--profile=generic", "--login=kitchen", "--password-file", password)
    cluster.run("device", "create", "meter", "--profile=generic", "--login-token-file", token)
    for query in ("", "?where=identity%20!%3D%20'module'"):
        listed = cluster.request("GET", f"/api/v1/devices{query}")["items"]
        logins = [(it["id"], it["login"], it["login_type"]) for it in listed]
        assert logins == [("meter", None, "token"), ("plug", "kitchen", "name")], logins
    checks = (check_client_ids, check_tenants, check_device_id_as_user_name, check_uniqueness, check_guessing)
    for check in (*checks, check_only_guesses_count, check_secrecy):
        check(cluster)


def edge(cloud: Stamp, spare: Stamp) -> None:
    start_in_production(cloud, shards=2)
    cloud.run("tenant", "create", "acme")
    site = Site(cloud, spare, "acme")
    site.api("PUT", "devices/taken", {})
    site.api("PUT", "devices/meter", {"gateway": EDGE, "profile": "generic", "login_token": TOKEN})
    site.api("PUT", "devices/bridge", {"gateway": EDGE, "profile": "zigbee2mqtt", "login": "z2m", "password": SECRET})
    eventually("the edge has the devices", lambda: site.has("meter") and site.has("bridge"))
    assert login(cloud, "", "", f"{TOKEN}@acme") == REFUSED

    site.unplug()
    append(site.config, PROXY_SECTION)
    restart(spare)
    publish(spare, "", f"{TOKEN}@acme", "reading", 1)
    for number, child in enumerate(("lamp", "taken", "lamp")):
        publish(spare, "random", "z2m", f"zigbee2mqtt/{child}", {"n": number}, SECRET)
    site.api("PATCH", "devices/meter", {"login": "z2m-old"})
    site.api("PATCH", "devices/bridge", {"login": None, "login_token": TOKEN})
    site.proxy.is_plugged = True
    eventually("the child reaches upstream", lambda: bodies(cloud, "lamp", "acme") == [{"n": 0}, {"n": 2}])
    assert site.api("GET", "devices/lamp")["gateway"] == "bridge"
    eventually("the meter reaches upstream", lambda: bodies(cloud, "meter", "acme") == [1])
    # A name that is taken upstream gets the gateway as a prefix, also on the edge.
    eventually("the child has another id", lambda: site.has("bridge.taken") and not site.has("taken"))
    eventually("its backlog follows it", lambda: bodies(cloud, "bridge.taken", "acme") == [{"n": 1}])
    assert site.api("GET", "devices/taken")["gateway"] is None and not bodies(cloud, "taken", "acme")

    eventually("the token has moved", lambda: spare.request("GET", "/api/v1/devices/bridge")["login_type"] == "token")
    assert login(spare, "", SECRET, "z2m") == REFUSED
    publish(spare, "", TOKEN, "zigbee2mqtt/switch", {"n": 3})
    eventually("a child of a connected edge arrives", lambda: bodies(cloud, "switch", "acme") == [{"n": 3}])
    publish(spare, "", TOKEN, "zigbee2mqtt/taken", {"n": 4})
    eventually("the child keeps its id", lambda: bodies(cloud, "bridge.taken", "acme") == [{"n": 1}, {"n": 4}])
    assert not site.local()["parked"]
    site.api("PATCH", "devices/lamp/twin/tags", {"room": "hall"})
    eventually("the child is mirrored", lambda: spare.request("GET", "/api/v1/devices/lamp/twin")["tags"])
    site.api("DELETE", "devices/lamp")
    eventually("the child is removed", lambda: not site.has("lamp"))

    site.api("PUT", "rules/hot", {"raise": "body.n > 80", "run_at": "edge"})
    eventually("the edge has the rule", lambda: spare.send("GET", "/api/v1/rules/hot").status == 200)
    publish(spare, "", TOKEN, "zigbee2mqtt/oven", {"n": 0})
    eventually("the oven is registered", lambda: bodies(cloud, "oven", "acme"))
    site.api("PATCH", "devices/oven/twin/tags", {"room": "kitchen"})
    eventually("the oven is mirrored", lambda: spare.request("GET", "/api/v1/devices/oven/twin")["tags"])
    site.unplug()
    site.api("DELETE", "devices/oven")
    publish(spare, "", TOKEN, "zigbee2mqtt/oven", {"n": 91})
    site.proxy.is_plugged = True
    eventually("its records are parked", lambda: site.local()["parked"] and not site.has("oven"))
    publish(spare, "", TOKEN, "zigbee2mqtt/oven", {"n": 1})
    eventually("a deleted child returns", lambda: {"n": 1} in bodies(cloud, "oven", "acme"))

    erased = {"switch": "switch", "taken": "bridge.taken"}
    site.run("erase", "create", *(f"--device={it}" for it in erased.values()), "--wait")
    eventually("the edge runs the erasure for both ids", lambda: spare.run("erase", "list").count("done") == 2)
    assert "zigbee2mqtt/taken" not in json.dumps(spare.request("GET", "/api/v1/feeds/telemetry/0?from=oldest"))
    for name in erased:
        publish(spare, "", TOKEN, f"zigbee2mqtt/{name}", {"n": 5})
    eventually("erased children return", lambda: all(bodies(cloud, it, "acme") == [{"n": 5}] for it in erased.values()))

    site.api("PUT", "devices/fan", {})
    site.unplug()
    publish(spare, "", TOKEN, "zigbee2mqtt/fan", {"n": 6})
    site.run("erase", "create", "--device=fan", "--wait")
    publish(spare, "", TOKEN, "zigbee2mqtt/fan", {"n": 7})
    site.plug()
    kept = [{"n": 6}, {"n": 7}]
    eventually("the erasure of a namesake spares a child", lambda: bodies(cloud, "bridge.fan", "acme") == kept)

    # The quota delays the backlogs until one child has registered again, and the other one is erased.
    site.api("PUT", "devices/bell", {})
    site.unplug()
    for name in ("switch", "bell") * 20:
        publish(spare, "", TOKEN, f"zigbee2mqtt/{name}", {"n": 8})
    site.run("erase", "create", "--device=switch", "--wait")
    site.api("PUT", "devices/switch", {})
    cloud.run("tenant", "update", "acme", "--max-messages-per-sec", "1")
    site.proxy.is_plugged = True
    eventually("the edge is up to date", lambda: site.has("bridge.bell") and not site.has("switch"))
    publish(spare, "", TOKEN, "zigbee2mqtt/switch", {"n": 9})
    site.run("erase", "create", "--device=bridge.bell", "--wait")
    cloud.run("tenant", "update", "acme", "--max-messages-per-sec", "none")
    site.plug()
    eventually("only the later message arrives", lambda: bodies(cloud, "bridge.switch", "acme") == [{"n": 9}])
    eventually("nothing erased stays parked", lambda: not site.local()["parked"])


def restore(cluster: Stamp, restored: Stamp) -> None:
    """A restore returns the logins of deleted devices, and leaves no alias of an erased one."""
    store = cluster.environment["HOLDFAST_BACKUP_URL"] = f"{cluster.directory}-backup"
    start_in_production(cluster, shards=4)
    for number in range(4):
        cluster.request("PUT", f"/api/v1/devices/plug-{number}", {"login": f"name-{number}"})
    cluster.request("PUT", "/api/v1/devices/meter", {"login_token": TOKEN})
    source = ["--from", store, "--to", cluster.result("backup", "create")["restorable"]]
    cluster.run("device", "delete", "meter")
    assert login(cluster, "", "", TOKEN) == REFUSED
    cluster.run("backup", "restore", *source, "--device", "meter")
    assert login(cluster, "", "", TOKEN) == ACCEPTED
    for number in range(3):
        cluster.run("device", "delete", f"plug-{number}", "--erase")
    cluster.down()
    key = str(cluster.directory / "root_key")
    restored.run("backup", "restore", *source, "--root-key-file", key, "--nodes=1", f"--base-port={restored.port}")
    restored.up()
    assert [has_alias(restored, f"name-{number}") for number in range(4)] == [False, False, False, True]


if __name__ == "__main__":
    run_scenario([names, edge, restore], sys.argv[1:])
