"""What SLOs count when devices are not served. Usage: slo_counting.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import json
import re
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any

import raw_clients
from polling import eventually
from raw_clients import RawMqtt, string, with_tls
from secure_cluster import config
from stamp_cluster import Stamp, run_scenario
from telemetry_steps import api, connect, kill

LISTENERS = ["mqtt", "mqtts", "ws", "wss", "http", "https", "amqp", "amqps"]
THRESHOLD_SECS = 1


def put(cluster: Stamp, indicator: str, tenant: str = "", **fields: object) -> None:
    cluster.request("PUT", f"/api/v1/slos/{indicator}", {"indicator": indicator, "target": 0.999} | fields, tenant)


def show(cluster: Stamp, name: str, tenant: str = "") -> Any:
    response = cluster.send("GET", f"/api/v1/slos/{name}", tenant=tenant)
    return response.body if response.status == 200 else {}


def await_evaluations(cluster: Stamp, name: str, count: int) -> None:
    seen: set[str | None] = {None}

    def is_done() -> bool:
        seen.add(show(cluster, name).get("evaluated_at"))
        return len(seen) > count + 1

    eventually("the SLO is evaluated", is_done)


def configure(cluster: Stamp, section: str, key: str, value: object) -> None:
    for node in cluster.file()["nodes"]:
        file, header = config(cluster, node["id"]), f"[{section}]\n"
        text = re.sub(rf"(?m)^{key} *=.*\n", "", file.read_text())
        text += "" if f"\n{header}" in text else f"\n{header}"
        file.write_text(text.replace(f"\n{header}", f"\n{header}{key} = {json.dumps(value)}\n"))
    cluster.run("cluster", "reload")


def probe(cluster: Stamp) -> Any:
    items = api(cluster, "GET", "cluster/dependencies?probe=true")["items"]
    return next((it for it in items if it["dependency"] == "listeners" and it["node"] == 1), {})


def dial(cluster: Stamp, listener: str, device: str, tenant: str) -> tuple[socket.socket, int]:
    """Returns the connection and the return code of its CONNACK."""
    host, port = cluster.file()["nodes"][0][listener].rsplit(":", 1)
    stream = socket.create_connection((host, int(port)), 30)
    if listener == "mqtts":
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        stream = context.wrap_socket(stream)
    body = b"\0\4MQTT\4\x82\0\0" + b"".join(bytes([0, len(it)]) + it.encode() for it in (device, f"{device}@{tenant}"))
    stream.sendall(bytes([0x10, len(body)]) + body)
    return stream, stream.recv(4)[3]


def listeners(cluster: Stamp, _: Stamp) -> None:
    cluster.create()
    for tenant in ("acme", "small"):
        cluster.run("tenant", "create", tenant)
    cluster.run("tenant", "update", "small", "--max-connections", "1")
    assert not probe(cluster)
    for tenant in ("default", "acme", "small"):
        put(cluster, "ingest", tenant)
    working = f"published through {', '.join(LISTENERS)}"
    eventually("every listener works", lambda: probe(cluster).get("detail") == working)
    configure(cluster, "proxy", "protocol_listeners", [it for it in LISTENERS if it != "http"])
    configure(cluster, "proxy", "protocol_networks", ["127.0.0.1"])
    assert probe(cluster)["detail"] == working and not cluster.metric("holdfast_devices_active")
    counted = r"(?m)^holdfast_(proxy_headers|tls_handshakes|http_requests.*telemetry).* [1-9]"
    assert not re.search(counted, cluster.request("GET", "/metrics")), "the metrics omit the probes"
    configure(cluster, "proxy", "protocol_networks", ["192.0.2.1"])
    assert api(cluster, "GET", "devices")["items"] == [] and cluster.metric("holdfast_listener_up") == 8

    held, code = dial(cluster, "mqtt", "first", "small")
    assert code == 0 and dial(cluster, "mqtt", "second", "small")[1] == 3
    await_evaluations(cluster, "ingest", 1)
    assert [show(cluster, "ingest", it)["total"] for it in ("default", "acme", "small")] == [0, 0, 0]

    configure(cluster, "limits", "connections_max", 1)
    for listener in ("mqtt", "mqtts") * 20:
        stream, code = dial(cluster, listener, "pump", "acme")
        stream.close()
        assert code == 3
    assert cluster.metric("holdfast_mqtt_rejected_total") == 40, "the probes are refused too"
    assert "mqtts (" in cluster.run("status", code=69) and "https (" not in probe(cluster)["detail"]
    eventually("the refusals count", lambda: show(cluster, "ingest", "acme")["bad"] >= 40)
    eventually("an idle tenant has downtime", lambda: show(cluster, "ingest")["downtime_secs"])
    idle = show(cluster, "ingest")
    assert idle["bad"] <= 1 + idle["downtime_secs"] / 5, idle

    # Silent clients occupy the slots for rejections, so that the others are closed unread. Only `small` has used mqtt.
    host, port = cluster.file()["nodes"][0]["mqtt"].rsplit(":", 1)
    silent: list[socket.socket] = []
    while cluster.metric("holdfast_slo_unattributed_refusals_total") < 100:
        assert len(silent) < 900, "no connection is closed unread"
        silent += [socket.create_connection((host, int(port)), 30) for _ in range(50)]
    eventually("the unread connections count", lambda: show(cluster, "ingest", "small")["bad"] >= 100)
    for stream in silent:
        stream.close()
    held.close()


def backlogs(cluster: Stamp, _: Stamp) -> None:
    """Each tenant has one device, which sends eight messages at once after a refusal and 8 s of silence."""

    def post() -> None:
        cluster.request("POST", "/api/v1/devices/pump/telemetry", {}, "http")

    def wake_up(tenant: str, sender: str, messages: int) -> RawMqtt:
        stream, code = dial(cluster, "mqtt", "pump", tenant)
        assert code == 0
        for _ in range(messages):
            RawMqtt(stream).publish(f"devices/{sender}/telemetry")
        return RawMqtt(stream)

    cluster.create()
    for tenant in ("http", "gateway", "sleeper"):
        cluster.run("tenant", "create", tenant)
        cluster.request("PUT", "/api/v1/devices/pump", {}, tenant)
        put(cluster, "ingest", tenant, threshold="2s")
    cluster.request("PUT", "/api/v1/devices/child", {"gateway": "pump"}, "gateway")
    for _pause in range(4):
        time.sleep(1)
        post()
    with wake_up("sleeper", "pump", 1).stream, wake_up("gateway", "child", 1).stream:
        configure(cluster, "limits", "connections_max", 1)
        for device, tenant in (("other", "sleeper"), ("other", "http"), ("pump", "gateway")):
            assert dial(cluster, "mqtt", device, tenant)[1] == 3
    configure(cluster, "limits", "connections_max", 100)
    time.sleep(8)
    for _message in range(8):
        post()
    sleeper, gateway = wake_up("sleeper", "pump", 8), wake_up("gateway", "child", 8)
    time.sleep(3.2)  # the end of a backlog
    post()
    sleeper.publish("devices/pump/telemetry")
    gateway.publish("devices/child/telemetry")
    eventually("the requests were late", lambda: show(cluster, "ingest", "http")["bad"] >= 4)
    eventually("the child's messages were late", lambda: show(cluster, "ingest", "gateway")["bad"] >= 4)
    assert show(cluster, "ingest", "sleeper")["bad"] <= 2, "only the refusal and its downtime count"


def expire_certificate(cluster: Stamp, secs: int) -> None:
    def openssl(arguments: str) -> bytes:
        return subprocess.run(["openssl", *arguments.split()], capture_output=True, check=True).stdout

    file, ca = cluster.directory / "node-1/node-1.pem", cluster.directory / "ca"
    request = openssl(f"x509 -x509toreq -copy_extensions copy -in {file} -key {file.parent}/node-1.key")
    keys = f"database={cluster.scratch('index', '')}\nserial={cluster.scratch('serial', '77')}\ncopy_extensions=copy"
    settings = cluster.scratch("ca.cnf", f"[ca]\n{keys}\npolicy=any\n[any]\nCN=optional\n")
    start, end = (time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() + it)) for it in (-600, secs))
    issue = f"ca -batch -notext -preserveDN -md sha256 -config {settings} -name ca -outdir {cluster.directory.parent}"
    issuer = f"-cert {ca}/ca.pem -keyfile {ca}/root-key.pem -startdate {start} -enddate {end}"
    file.write_bytes(openssl(f"{issue} {issuer} -in {cluster.scratch('request', request.decode())}"))
    cluster.run("cluster", "reload")


def freeze_and_expiry(cluster: Stamp, _: Stamp) -> None:
    def is_rejected() -> bool:
        try:
            with_tls(raw_clients.dial(cluster.file()["nodes"][0]["mqtts"]), cluster.file()["ca"]).close()
        except ssl.SSLCertVerificationError:
            return True
        return False

    cluster.create()
    cluster.run("tenant", "create", "secure")
    put(cluster, "ingest", threshold="1s")
    put(cluster, "ingest", "secure")
    stream, secure = dial(cluster, "mqtt", "pump", "default")[0], dial(cluster, "mqtts", "pump", "secure")[0]
    expire_certificate(cluster, 6)
    await_evaluations(cluster, "ingest", 0)
    cluster.signal(signal.SIGSTOP)
    try:
        for number in range(1, 41):
            body = string("devices/pump/telemetry") + bytes([0, number]) + b"{}"
            stream.sendall(bytes([0x32, len(body)]) + body)
            time.sleep(0.1)
    finally:
        cluster.signal(signal.SIGCONT)
    # The estimate expects more messages in the next 2 s, so it finds 20 of the 30 late ones.
    eventually("the messages of the freeze are late", lambda: show(cluster, "ingest")["bad"] >= 18)

    eventually("the certificate has expired", is_rejected)
    eventually("the probe names the cause", lambda: "Expired" in probe(cluster)["detail"])
    assert all(is_rejected() for _attempt in range(30))
    eventually("the handshakes count", lambda: show(cluster, "ingest", "secure")["bad"] >= 30)
    assert show(cluster, "ingest")["total"] <= 41, "a tenant without TLS is not affected"
    secure.close()


def deliveries(cluster: Stamp, _: Stamp) -> None:
    cluster.create(nodes=3)
    put(cluster, "delivery", threshold="1s")
    doors = [f"door-{number}" for number in range(8)]

    def send_to_all() -> None:
        for door in doors:
            api(cluster, "POST", f"devices/{door}/messages", {"payload": "open"})

    for door in doors:
        api(cluster, "PUT", f"devices/{door}", {})
    send_to_all()
    eventually("stuck messages are bad", lambda: show(cluster, "delivery")["bad"] == 8)
    send_to_all()
    time.sleep(1.1)  # the threshold
    api(cluster, "DELETE", "devices/door-1/messages")
    api(cluster, "DELETE", "devices/door-2")
    with connect(cluster, "door-3") as device:
        device.subscribe("devices/door-3/messages/#", 1)
        eventually("they are acknowledged", lambda: not api(cluster, "GET", "devices/door-3/messages")["items"])
    kill(cluster, 2)
    eventually("the late ones are bad", lambda: show(cluster, "delivery").get("bad", 0) >= 16)
    await_evaluations(cluster, "delivery", 2)
    status = show(cluster, "delivery")
    # A slow failover is downtime.
    assert status["good"] == 0 and status["bad"] <= 16 + 2 * status["downtime_secs"], status


def compare(cluster: Stamp, secs: int, fault: Callable[[], None]) -> None:
    """Runs `fault` under load. The SLO's bad events must be within 5 % of the simulator's late messages."""
    put(cluster, "ingest", threshold=f"{THRESHOLD_SECS}s")
    out = str(cluster.directory.parent / "run")
    load = ["--devices", "60", "--rate", "120", "--duration", f"{secs}s", "--tenant", "default", "--no-audit"]
    command = [cluster.binary, "sim", "run", *load, "--out", out, "--dir", str(cluster.directory)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as run:
        try:
            eventually("the load has begun", lambda: show(cluster, "ingest").get("good", 0) > 120)
            fault()
            run.wait(secs + 120)
        finally:
            run.kill()
    history = subprocess.check_output([cluster.binary, "sim", "history", out], text=True).splitlines()
    messages = [it for it in map(json.loads, history) if it["kind"] == "telemetry"]
    late = sum(it["outcome"] != "ok" or it["done_us"] - it["intended_us"] > THRESHOLD_SECS * 1e6 for it in messages)
    await_evaluations(cluster, "ingest", 2)
    status = show(cluster, "ingest")
    print(f"simulator: {late} of {len(messages)}; SLO: {status['bad']} of {status['total']}")
    assert late and abs(status["bad"] - late) <= 0.05 * late, (late, status)


def lost_quorum(cluster: Stamp, _: Stamp) -> None:
    def fault() -> None:
        kill(cluster, 2)
        kill(cluster, 3)
        time.sleep(12)  # the length of the outage
        cluster.up()

    cluster.create(nodes=3)
    compare(cluster, 45, fault)


if __name__ == "__main__":
    run_scenario([listeners, backlogs, freeze_and_expiry, deliveries, lost_quorum], sys.argv[1:])
