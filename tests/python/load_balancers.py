"""HAProxy with the documented configurations. Usage: load_balancers.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import contextlib
import re
import shutil
import socket
import struct
import subprocess
import sys
import tomllib
from collections.abc import Iterator

from polling import eventually
from raw_clients import RawMqtt, dial, http_status, string, with_tls
from secure_cluster import ROOT, append, config
from stamp_cluster import Stamp, run_scenario

GUIDE = (ROOT / "docs/operate/load-balancers.md").read_text()
TCP_PROXY, HTTP_PROXY = "127.0.1.1", "127.0.2.1"
FORGED = "X-Forwarded-For: 192.0.2.66"
PLAIN = ["mqtt", "http", "ws", "amqp", "kafka", "postgres"]
ENCRYPTED = ["mqtts", "https", "wss", "amqps", "kafkas", "postgres_tls"]


def blocks(language: str) -> list[str]:
    return re.findall(f"```{language}\n(.*?)```", GUIDE, re.DOTALL)


@contextlib.contextmanager
def balancer(cluster: Stamp, listeners: dict[str, str], fronts: dict[str, str]) -> Iterator[None]:
    """Changes only addresses and paths. Plaintext listeners get version 1, and the added TLS listeners get TLVs."""

    def section(text: str, name: str, target: str, source: str) -> str:
        text = re.sub(r"bind :\d+", f"source {source}\n    bind {fronts[name]}", text)
        return f"listen {name}\n" + re.sub(r"node-\d.example:\d+", listeners[target], text.split("\n", 1)[1])

    text, https, mqtts, api = re.split("(?m)^listen ", "".join(blocks("haproxy")))
    text += section(https, "https", "https", TCP_PROXY) + section(api, "api", "https", HTTP_PROXY)
    text += section(mqtts, "mqtts", "mqtts", TCP_PROXY)
    for name in PLAIN + ENCRYPTED[2:]:
        version = "send-proxy" if name in PLAIN else "send-proxy-v2 proxy-v2-options crc32c"
        text += section(mqtts.replace("send-proxy-v2", version), name, name, TCP_PROXY)
    tls = tomllib.loads(config(cluster).read_text())["tls"]
    site = "".join((config(cluster).parent / tls[key]).read_text() for key in ("cert_file", "key_file"))
    text = text.replace("/etc/haproxy/site.pem", cluster.scratch("site.pem", site))
    file = cluster.scratch("haproxy.cfg", text.replace("/etc/haproxy/ca.pem", cluster.file()["ca"]))
    with subprocess.Popen([shutil.which("haproxy") or "/usr/sbin/haproxy", "-db", "-n", "200", "-f", file]) as process:
        try:
            checks = 'holdfast_http_requests_total{method="GET",route="/readyz",status="200"}'
            before = cluster.metric(checks)
            eventually("health checks pass", lambda: process.poll() or cluster.metric(checks) >= before + 6)
            assert process.poll() is None, text
            yield
        finally:
            process.kill()


def fail_to_sign_in(name: str, stream: socket.socket, ca: str) -> None:
    def exchange(request: bytes) -> None:
        stream.sendall(request)
        assert stream.recv(4096), name

    def sized(body: bytes, own: int) -> bytes:
        return struct.pack("!I", len(body) + own) + body

    if name == "postgres_tls":
        exchange(struct.pack("!II", 8, 80877103))
    if name not in PLAIN:
        stream = with_tls(stream, ca)
    plain = b"\0user\0wrong"
    if name.startswith(("http", "api")):
        assert http_status(stream, "GET /metrics", FORGED) == 401
    elif name.startswith("mqtt"):
        assert RawMqtt(stream).connect("nobody") == 5
    elif name.startswith("ws"):
        assert RawMqtt(stream).upgrade(FORGED).connect("nobody") == 5
    elif name.startswith("kafka"):
        exchange(sized(struct.pack("!HHIH", 17, 1, 1, 0) + string("PLAIN"), 0))
        exchange(sized(struct.pack("!HHIH", 36, 0, 2, 0) + sized(plain, 0), 0))
    elif name.startswith("amqp"):
        exchange(b"AMQP\3\1\0\0")
        exchange(sized(b"\2\1\0\0\0\x53\x41\xc0\x15\2\xa3\5PLAIN\xa0\x0b" + plain, 4))
    else:
        exchange(sized(b"\0\3\0\0user\0a\0database\0default\0\0", 4))
        exchange(b"p" + sized(b"wrong\0", 4))


def is_closed_after(stream: socket.socket, request: bytes) -> bool:
    stream.sendall(request)
    with contextlib.suppress(ConnectionResetError):
        return not stream.recv(1)
    return True


def haproxy(cluster: Stamp, spare: Stamp) -> None:
    added = {name: f"127.0.0.1:{spare.port + 20 + at}" for at, name in enumerate(PLAIN[2:] + ENCRYPTED[2:])}
    cluster.create(shards=1)
    cluster.run("cluster", "stop", "1")
    cluster.environment |= {f"HOLDFAST_LISTEN_{name.upper()}": address for name, address in added.items()}
    cluster.environment |= {"HOLDFAST_SECURITY_MODE": "production", "HOLDFAST_DEVICES_AUTO_REGISTER": "false"}
    cluster.up()
    listeners, ca = cluster.file()["nodes"][0] | added, cluster.file()["ca"]
    original = config(cluster).read_text()
    append(config(cluster), "[proxy]\nprotocol_networks = '10.0.0.0/33'\nforwarded_listeners = ['mqtt']")
    problems = cluster.run("cluster", "reload", code=None)
    assert "is not an IP address" in problems and "is not one of" in problems, problems
    config(cluster).write_text(original)
    append(config(cluster), "[proxy]" + "".join(blocks("toml")).replace("[proxy]", "").replace("10.0.", "127.0."))
    cluster.run("cluster", "reload")
    cluster.run("device", "create", "lamp")
    key = cluster.request("PUT", "/api/v1/devices/lamp/credentials", {"type": "keys"})["primary_key"]
    fronts = {name: f"127.0.0.1:{spare.port + at}" for at, name in enumerate([*PLAIN, *ENCRYPTED, "api"])}
    with balancer(cluster, listeners, fronts):
        attempts = [(name, name) for name in fronts] + [("wss", "https"), ("wss", "api")]
        clients = {f"127.0.9.{at + 1}": attempt for at, attempt in enumerate(attempts)}
        for source, (protocol, front) in clients.items():
            fail_to_sign_in(protocol, dial(fronts[front], source), ca)

        def refused() -> set[str]:
            return {it["from"] for it in cluster.request("GET", "/api/v1/audit?kind=refused")["items"]}

        eventually("every client is audited", lambda: refused() >= clients.keys())
        assert refused() == clients.keys()

        device = RawMqtt(with_tls(dial(fronts["mqtts"]), ca))
        assert device.connect("lamp", key) == 0
        device.publish("devices/lamp/telemetry")

        # Only a direct loopback client has its privileges.
        for addresses, source, expected in [
            (listeners, "127.0.0.1", (0, 200)),
            (fronts, "127.0.0.1", (5, 401)),
            (listeners, HTTP_PROXY, (5, 401)),
        ]:
            code = RawMqtt(dial(addresses["mqtt"], source)).connect("lamp", key)
            status = http_status(dial(addresses["http"], source), "GET /metrics", "X-Forwarded-For: 127.0.0.1")
            assert (code, status) == expected, source

        header, connect = b"PROXY TCP4 192.0.2.66 127.0.0.1 1 2\r\n", b"\x10\x0d\0\4MQTT\4\2\0\0\0\1a"
        assert is_closed_after(dial(fronts["mqtt"]), header + connect)
        assert is_closed_after(dial(listeners["mqtt"]), header + connect)
        assert is_closed_after(dial(listeners["mqtt"], TCP_PROXY), connect)
        assert cluster.metric('holdfast_proxy_headers_total{listener="mqtt",result="invalid"}') == 1

        # Addresses share buckets by hash, so one of the other clients may be limited too.
        noisy, *others = (with_tls(dial(fronts["api"], f"127.0.8.{at}"), ca) for at in range(1, 5))
        assert any(http_status(noisy, "GET /api/v1/oidc") == 429 for _ in range(2000))
        assert any(all(http_status(other, "GET /api/v1/oidc") == 200 for _ in range(30)) for other in others)


if __name__ == "__main__":
    run_scenario([haproxy], sys.argv[1:])
