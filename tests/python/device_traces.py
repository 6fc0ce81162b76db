"""`holdfast device trace`. Usage: device_traces.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import atexit
import base64
import hmac
import json
import os
import signal
import subprocess
import sys
import urllib.request
from urllib.parse import quote

from certificates import EstClient, derived
from polling import eventually
from raw_clients import RawMqtt, dial, http_status, string
from secure_cluster import run_node
from stamp_cluster import Stamp, run_scenario

SECRET, SCOPE = "hunter2", "0ne00000001"


class Trace:
    def __init__(self, cluster: Stamp, device: str, *options: str) -> None:
        command = [cluster.binary, "device", "trace", device, "--output", "json", "--for", "2m", *options]
        self.process = subprocess.Popen([*command, "--dir", cluster.directory], stdout=subprocess.PIPE, text=True)
        atexit.register(self.process.kill)
        self.lines: list[str] = []
        self.expect("started")

    def expect(self, kind: str, detail: str = "", **fields: object) -> None:
        """Reads up to the next such event."""
        for line in self.process.stdout or ():
            self.lines.append(line)
            event = json.loads(line)
            assert event["detail"].isascii() and event["detail"].isprintable(), event
            assert event["kind"] != "committed" or event["duration_ms"] > 0, event
            if event["kind"] == kind and detail in event["detail"] and fields.items() <= event.items():
                return
        raise AssertionError(f"no {kind} {detail} {fields} in\n{''.join(self.lines)}")


def sign(resource: str, key: str, expiry: int = 4102444800) -> str:
    resource = quote(resource, safe="")
    signature = base64.b64encode(hmac.digest(base64.b64decode(key), f"{resource}\n{expiry}".encode(), "sha256"))
    return f"SharedAccessSignature sr={resource}&sig={quote(signature, safe='')}&se={expiry}"


def protocols(cluster: Stamp, _: Stamp) -> None:
    cluster.environment["HOLDFAST_DEVICES_AUTO_REGISTER"] = "false"
    cluster.create(nodes=3, shards=2)
    cluster.run("tenant", "create", "acme", "--host", "acme.test", "--id-scope", SCOPE)
    nodes = cluster.file()["nodes"]

    def mqtt(node: int) -> RawMqtt:
        return RawMqtt(dial(nodes[node - 1]["mqtt"]))

    cluster.request("PUT", "/api/v1/devices/lamp", {})
    key = cluster.request("PUT", "/api/v1/devices/lamp/credentials", {"type": "keys"})["primary_key"]
    token, device = sign("localhost/devices/lamp", key), mqtt(2)
    assert device.connect("lamp", token) == 0
    of_acme = cluster.result("token", "create", "--name", "a", "--role", "developer", "--tenant", "acme")["token"]
    trace, other = Trace(cluster, "lamp"), Trace(cluster, "lamp", "--token", of_acme)
    assert "connected to node 2" in trace.lines[0] and "not registered" in other.lines[0]

    device.publish("devices/lamp/telemetry", SECRET)
    client = f"127.0.0.1:{device.stream.getsockname()[1]}"
    trace.expect("received", "PUBLISH devices/lamp/telemetry id=1 qos=1 bytes=7", node=2, client=client)
    trace.expect("committed", "telemetry")
    trace.expect("sent", "PUBACK id=1")
    for topic in (f"a/{token}", f"a/{key.replace('+', '')}", "a/\x1b[2J\n\u202e"):
        device.publish(topic)
        trace.expect("refused", "_topic")
    device.publish("devices/lamp/twin/reported/1", json.dumps({f"${SECRET}": 1}))
    trace.expect("refused", "reserved")
    device.publish("devices/stranger/telemetry")
    trace.expect("refused", "belongs to another device, stranger")
    cluster.request("PUT", "/api/v1/devices/child", {"gateway": "lamp"})
    child = Trace(cluster, "child")
    device.publish("devices/child/telemetry")
    child.expect("received", "via lamp")
    child.expect("committed", "telemetry")
    device.exchange(0x82, b"\0\2" + string("devices/lamp/#") + b"\0")
    cluster.request("PATCH", "/api/v1/devices/lamp/twin/desired", {"pin": SECRET})
    trace.expect("sent", "PUBLISH devices/lamp/twin/desired")

    for password, user, reason in [
        (SECRET, token, "wrong"),
        (sign("devices/lamp", key, 1), "", "token has expired"),
        (token, "lamp@unknown", "tenant"),
    ]:
        assert mqtt(3).connect("lamp", password, user) == 5
        trace.expect("refused", reason, node=3)
    mqtt(1).exchange(0x10, b"\0\6MQIsdp\2\2\0\0" + string("lamp"))
    trace.expect("refused", "unsupported_protocol")

    browser = RawMqtt(dial(nodes[2]["ws"])).upgrade()
    assert browser.connect("lamp", token, f"localhost/lamp/?api-version=1&pin={SECRET}") == 0
    trace.expect("disconnected", "taken_over", node=2)
    browser.publish(f"devices/lamp/messages/events/pin={SECRET}")
    trace.expect("committed", "telemetry", protocol="websocket")
    run_node("azure_amqp.js", "traced", cluster)
    trace.expect("committed", "telemetry", protocol="amqp")

    def post() -> int:
        path = "POST /api/v1/devices/lamp/telemetry"
        return http_status(dial(nodes[1]["http"]), path, f"Authorization: {token}", body=SECRET)

    assert post() == 201
    trace.expect("committed", protocol="http")
    trace.expect("request", "201")
    cluster.request("PATCH", "/api/v1/devices/lamp", {"status": "disabled"})
    assert post() == 401
    trace.expect("refused", "disabled", protocol="http")

    assert mqtt(3).connect("lamp", token, "lamp@acme") == 5
    other.expect("refused", "not registered")
    assert len(other.lines) == 3, other.lines
    cluster.environment["HOLDFAST_TENANT"] = "acme"
    login = derived(cluster.result("enrollment", "create", "lamps")["primary_key"], "lamp")
    registration, own_key = f"{SCOPE}/registrations/lamp", login.split(":")[1]
    header = f"Authorization: {sign(registration, key)}"
    assert http_status(dial(nodes[0]["http"]), f"PUT /{registration}/register", header, body="{}") == 401
    other.expect("refused", "no enabled enrollment")
    device = mqtt(1)
    assert device.connect("lamp", sign(registration, own_key), f"{registration}/api-version=1") == 0
    device.publish("$dps/registrations/PUT/iotdps-register/?$rid=1")
    other.expect("request", "assigned as device lamp", protocol="provisioning")
    cluster.run("ca", "create")
    EstClient(cluster, "acme").request(login)
    other.expect("request", "simpleenroll")

    cluster.run("tenant", "update", "acme", "--max-messages-per-sec", "1")
    device = mqtt(1)
    assert device.connect("lamp", own_key, "lamp@acme") == 0
    device.stream.sendall((b"\x30\x18" + string("devices/lamp/telemetry")) * 100)
    other.expect("throttled", "tenant_quota")

    cluster.run("ca", "revoke", "lamp")
    EstClient(cluster, "acme").request(login, 401)
    other.expect("refused", "other or revoked")

    shown = "".join(trace.lines + other.lines + child.lines)
    for secret in (SECRET, key[-20:], own_key, token.split("sig=")[1][:12]):
        assert secret not in shown, shown


def lifecycle(cluster: Stamp, _: Stamp) -> None:
    cluster.create(nodes=3, shards=1)

    def wait_until_off(*nodes: int) -> None:
        urls = [f"http://{cluster.file()['nodes'][node - 1]['http']}/metrics" for node in nodes]
        off = b"\nholdfast_device_traces 0"
        eventually("no trace runs", lambda: all(off in urllib.request.urlopen(url, timeout=60).read() for url in urls))

    assert "no events were dropped" in cluster.run("device", "trace", "lamp", "--for", "1s")
    assert cluster.send("GET", "/api/v1/devices/lamp/trace?duration=2h").status == 400
    eventually("the trace is audited", lambda: "/trace" in str(cluster.request("GET", "/api/v1/audit")))
    Trace(cluster, "lamp").process.kill()
    wait_until_off(1, 2, 3)

    token = cluster.result("token", "create", "--name", "a", "--role", "developer")
    trace = Trace(cluster, "lamp", "--token", token["token"])
    cluster.run("token", "revoke", token["id"])
    assert trace.process.wait(60) != 0
    wait_until_off(1, 2, 3)

    # The node that serves the trace crashes, and returns.
    trace = Trace(cluster, "lamp")
    os.kill(cluster.file()["nodes"][0]["pid"], signal.SIGKILL)
    trace.expect("dropped", "interrupted")
    trace.expect("unreachable", node=1)
    cluster.up()
    trace.expect("resumed", node=1)
    RawMqtt(dial(cluster.file()["nodes"][0]["mqtt"])).connect("lamp")
    trace.expect("connect", node=1)
    trace.process.kill()
    wait_until_off(1, 2, 3)


if __name__ == "__main__":
    run_scenario([protocols, lifecycle], sys.argv[1:])
