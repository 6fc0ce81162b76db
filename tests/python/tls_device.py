"""Tests TLS with paho and with Python's ssl module (OpenSSL).

Usage: tls_device.py SCENARIO CLUSTER_JSON. Exits with code 0 if all assertions pass.
"""

import hashlib
import json
import select
import socket
import ssl
import sys
from pathlib import Path

import paho.mqtt.client as mqtt
from application import CLUSTER, request_action

TIMEOUT = 60
DEVICES = 200


def address(kind, node=1):
    host, port = CLUSTER["nodes"][node - 1][kind].split(":")
    return host, int(port)


def context(ca=None, version=None, alpn=None, certificate=None):
    made = ssl.create_default_context(cafile=ca or CLUSTER["ca"])
    if version:
        made.minimum_version = made.maximum_version = version
    if alpn:
        made.set_alpn_protocols(alpn)
    if certificate:
        made.load_cert_chain(*certificate)
    return made


class RawClient:
    """A minimal MQTT 3.1.1 client over TLS."""

    def __init__(self, name, tls=None, host="127.0.0.1", kind="mqtts", session=None):
        self.name = name
        plain = socket.create_connection(address(kind), timeout=TIMEOUT)
        tls = tls or context()
        self.sock = tls.wrap_socket(plain, server_hostname=host, session=session, suppress_ragged_eofs=False)

    def connected(self):
        name = self.name.encode()
        body = b"\x00\x04MQTT\x04\x02\x00\x3c" + len(name).to_bytes(2, "big") + name
        self.sock.sendall(b"\x10" + bytes([len(body)]) + body)
        assert self.read(4) == b"\x20\x02\x00\x00"
        return self

    def read(self, count):
        got = b""
        while len(got) < count:
            more = self.sock.recv(count - len(got))
            assert more, f"closed after {got!r}"
            got += more
        return got

    def ping(self):
        self.sock.sendall(b"\xc0\x00")
        assert self.read(2) == b"\xd0\x00"

    def thumbprint(self):
        return hashlib.sha256(self.sock.getpeercert(binary_form=True)).hexdigest().upper()


def paho(kind, version):
    """paho verifies the server against the CA, publishes with QoS 1 and receives the PUBACK."""
    name = f"tls-paho-{kind}-{version}"
    transport = "websockets" if kind == "wss" else "tcp"
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id=name, protocol=version, transport=transport)
    client.tls_set(ca_certs=CLUSTER["ca"])
    if kind == "wss":
        client.ws_set_options(path="/mqtt")
    client.connect(*address(kind), keepalive=30)
    client.loop_start()
    for number in range(50):
        info = client.publish(f"devices/{name}/telemetry", json.dumps({"n": number}), qos=1)
        info.wait_for_publish(TIMEOUT)
        assert info.is_published()
    # Larger than one TLS record and one server frame.
    info = client.publish(f"devices/{name}/telemetry", b"x" * 100_000, qos=1)
    info.wait_for_publish(TIMEOUT)
    assert info.is_published()
    client.disconnect()
    client.loop_stop()


def versions():
    """TLS 1.2 and 1.3 are accepted; older versions are rejected."""
    for version in [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3]:
        device = RawClient("tls-version", context(version=version)).connected()
        device.ping()
        assert device.sock.version() == version.name.replace("_", "."), device.sock.version()


def resumption():
    """The second connection needs no full handshake."""
    for version in [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3]:
        tls = context(version=version)
        first = RawClient("tls-resumed", tls).connected()
        # In TLS 1.3 the session ticket arrives after the handshake.
        first.ping()
        again = RawClient("tls-resumed", tls, session=first.sock.session).connected()
        again.ping()
        assert again.sock.session_reused, version


def certificates(certificate, key):
    """The server requests a client certificate and checks only that the client holds its key."""
    for version in [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3]:
        RawClient("tls-own", context(version=version, certificate=(certificate, key))).connected().ping()


def names():
    """The server has one certificate, which is valid only for the names it lists."""
    RawClient("tls-name", host="localhost").connected().ping()
    for host in ["elsewhere.example", "127.0.0.2"]:
        try:
            RawClient("tls-name", host=host)
        except ssl.SSLCertVerificationError as error:
            assert "mismatch" in error.verify_message, error.verify_message
        else:
            raise AssertionError(f"the node's certificate was accepted for {host}")
    careless = context()
    careless.check_hostname = False
    RawClient("tls-name", careless, host="elsewhere.example").connected().ping()


def alpn():
    """The MQTT listener accepts any ALPN protocol; the HTTP listener accepts only its own."""
    RawClient("tls-alpn", context(alpn=["x-amzn-mqtt-ca"])).connected().ping()
    http = RawClient("tls-alpn", context(alpn=["h2", "http/1.1"]), kind="https")
    assert http.sock.selected_alpn_protocol() == "http/1.1"
    try:
        RawClient("tls-alpn", context(alpn=["spdy/1"]), kind="https")
    except ssl.SSLError as error:
        assert "ALERT" in str(error).upper(), error
    else:
        raise AssertionError("an unsupported protocol was negotiated")


def goodbye():
    """A session takeover closes the old connection cleanly, with close_notify and without a reset."""
    first = RawClient("tls-goodbye").connected()
    first.ping()
    # Unread input would make the kernel send a reset.
    first.sock.sendall(b"\xc0\x00")
    RawClient("tls-goodbye").connected().ping()
    # suppress_ragged_eofs is off, so a reset or an EOF without close_notify raises an exception.
    while first.sock.recv(100):
        pass


def slow_reader():
    """Large responses arrive intact when the client reads slowly."""
    device = RawClient("tls-slow").connected()
    topic = b"devices/tls-slow/twin/res/#"
    body = b"\x00\x01" + len(topic).to_bytes(2, "big") + topic + b"\x00"
    device.sock.sendall(b"\x82" + bytes([len(body)]) + body)
    assert device.read(5)[:4] == b"\x90\x03\x00\x01"
    ask_topic = b"devices/tls-slow/twin/get/"
    for number in range(200):
        topic = ask_topic + str(number).encode()
        packet = len(topic).to_bytes(2, "big") + topic
        device.sock.sendall(b"\x30" + bytes([len(packet)]) + packet)
    answers = set()
    while len(answers) < 200:
        first = device.read(1)[0]
        length, shift = 0, 0
        while True:
            byte = device.read(1)[0]
            length |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                break
        packet = device.read(length)
        assert first >> 4 == 3, first
        size = int.from_bytes(packet[:2], "big")
        answers.add(packet[2 : 2 + size].split(b"/")[-1].split(b"?")[0])


def rotation():
    """Certificates and roots are rotated without disconnecting any device."""
    devices = []
    tls = context()
    for number in range(DEVICES):
        devices.append(RawClient(f"tls-rotating-{number}", tls).connected())
    before = devices[0].thumbprint()

    def all_live(when):
        for device in devices:
            device.ping()
        ended, _, _ = select.select([device.sock for device in devices], [], [], 0)
        assert not ended, f"{len(ended)} devices received unexpected data {when}"

    old_root = Path(CLUSTER["ca"]).read_text(encoding="ascii")
    request_action("bad")
    all_live("when a bad certificate was refused")
    assert RawClient("tls-new", context()).connected().thumbprint() == before
    request_action("rotate")
    all_live("when the root was rotated")
    both = Path(CLUSTER["ca"]).read_text(encoding="ascii")
    assert both.count("BEGIN CERTIFICATE") == 2 and old_root.strip() in both
    # The node's certificate has not been reissued yet, so clients with either CA bundle trust it.
    assert RawClient("tls-new", context()).connected().thumbprint() == before
    request_action("issue")
    all_live("when certificates were reissued")
    after = RawClient("tls-new", context()).connected()
    assert after.thumbprint() != before
    request_action("finish")
    all_live("when the former root was dropped")
    RawClient("tls-new", context()).connected().ping()
    with open(sys.argv[2] + ".old-root", "w", encoding="ascii") as file:
        file.write(old_root)
    try:
        RawClient("tls-new", context(ca=sys.argv[2] + ".old-root"))
    except ssl.SSLCertVerificationError:
        pass
    else:
        raise AssertionError("the node is still trusted through the old root")
    # A TLS session from before the rotation can still be resumed.
    resumed = RawClient("tls-rotating-0", tls, session=devices[0].sock.session).connected()
    assert resumed.sock.session_reused


def main():
    scenario, *arguments = sys.argv[1].split(":")
    if scenario == "paho":
        paho(arguments[0], mqtt.MQTTv5 if arguments[1] == "5" else mqtt.MQTTv311)
    else:
        globals()[scenario](*arguments)


main()
