"""Built-in profiles with Mosquitto, and with replayed messages that are written after each product's documentation.

Usage: profile_devices.py SCENARIO BINARY DIRECTORY BASE_PORT
"""

import json
import shutil
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import paho.mqtt.client as mqtt
from paho.mqtt.enums import CallbackAPIVersion
from polling import eventually
from profile_site import HOT, Place, Registered, places
from secure_cluster import execute
from stamp_cluster import Stamp, run_scenario


class Replay:
    """Connects like such firmware: MQTT 3.1.1, a retained will, and QoS 0."""

    def __init__(self, place: Place, device: Registered, will: tuple[str, str], *filters: str) -> None:
        self.received: list[tuple[str, str]] = []
        codes: list[Any] = []
        self.client = mqtt.Client(CallbackAPIVersion.VERSION2, device.id, reconnect_on_failure=False)
        self.client.username_pw_set(device.id, device.secret)
        self.client.tls_set(place.ca)
        self.client.will_set(*will, qos=1, retain=True)
        self.client.on_connect = lambda _c, _u, _f, code, _p: codes.append(code)
        self.client.on_subscribe = lambda _c, _u, _m, granted, _p: codes.extend(granted)
        self.client.on_message = lambda _c, _u, it: self.received.append((it.topic, it.payload.decode()))
        self.client.connect("127.0.0.1", place.port)
        self.client.loop_start()
        eventually("a CONNACK", lambda: codes)
        assert not codes[0].is_failure, codes
        self.client.subscribe([(it, 0) for it in filters])
        eventually("a SUBACK", lambda: len(codes) > len(filters))
        assert not any(code.is_failure for code in codes), codes

    def publish(self, topic: str, payload: object, retain: bool = False) -> None:
        self.client.publish(topic, payload if isinstance(payload, str) else json.dumps(payload), retain=retain)

    def lose_power(self) -> None:
        self.client.loop_stop()
        connection: Any = self.client.socket()
        connection.shutdown(socket.SHUT_RDWR)


def tasmota(place: Place) -> None:
    device = place.register("tasmota")
    for _ in range(2):
        device.send("POWER", "ON")
    plug = Replay(place, device, ("tele/kitchen/LWT", "Offline"), "cmnd/kitchen/#", "cmnd/tasmotas/#")
    eventually("the queued commands arrive", lambda: plug.received == [("cmnd/kitchen/POWER", "ON")] * 2)
    plug.publish("tele/kitchen/LWT", "Online", retain=True)
    plug.publish("cmnd/kitchen/POWER", "")
    plug.publish("tele/kitchen/STATE", {"Time": "2026-11-18T12:06:40", "POWER": "ON", "Wifi": {"RSSI": 76}})
    plug.publish("tele/kitchen/SENSOR", reading := {"Time": "2026-11-18T12:06:40", "ENERGY": {"Power": 12}})
    (stored,) = device.await_stored("SENSOR")
    assert stored["body"] == reading and "2026-11-18" not in str(stored["device_time"]), stored
    device.await_reported("POWER", "ON")
    plug.lose_power()
    assert "Offline" in str(device.await_stored("LWT", 2)[1])
    device.await_connected(False)

    # The owner changes FullTopic.
    plug = Replay(place, device, ("hall/tele/LWT", "Offline"), "hall/cmnd/#")
    device.send_twice("POWER", "TOGGLE", lambda: plug.received.count(("hall/cmnd/POWER", "TOGGLE")))


def shelly(place: Place) -> None:
    device, base = place.register("shelly"), "shellies/shelly1-B929CC"
    first = Replay(place, device, (f"{base}/online", "false"), "shellies/command", f"{base}/relay/0/command")
    first.publish(f"{base}/temperature", str(HOT))
    device.await_alarm()
    device.send_twice("relay/0/command", "on", lambda: first.received.count((f"{base}/relay/0/command", "on")))
    first.lose_power()
    device.await_stored("online")

    device, base = place.register("shelly"), "shellyplus1pm-a8032ab12345"
    second = Replay(place, device, (f"{base}/online", "false"), f"{base}/rpc", f"{base}/command/switch:0")
    second.publish(f"{base}/status/switch:0", {"id": 0, "output": True, "apower": 8.9})
    assert device.await_stored("status/switch:0")[0]["body"]["apower"] == 8.9

    def answer(_client: object, _data: object, message: mqtt.MQTTMessage) -> None:
        call = json.loads(message.payload)
        assert isinstance(call["id"], int)
        second.publish(f"{call['src']}/rpc", {"id": call["id"], "src": base, "result": call["params"]})

    second.client.message_callback_add(f"{base}/rpc", answer)
    for _ in range(2):
        result = device.api("POST", "/methods/Switch.Set", {"payload": {"id": 0, "on": True}})
        assert result == {"status": 200, "payload": {"id": 0, "on": True}}, result
    second.lose_power()
    device.await_stored("online")


def esphome(place: Place) -> None:
    device, command = place.register("esphome"), "home/kitchen/switch/relay/command"
    node = Replay(place, device, ("home/kitchen/status", "offline"), command, "esphome/discover")
    node.publish("home/kitchen/sensor/temperature/state", str(HOT), retain=True)
    device.await_stored("sensor/temperature")
    device.await_alarm()
    device.send_twice("switch/relay", "ON", lambda: node.received.count((command, "ON")))
    node.lose_power()
    device.await_stored("status")


def zigbee2mqtt(place: Place) -> None:
    device = place.register("zigbee2mqtt")
    bridge = Replay(place, device, ("zigbee2mqtt/bridge/state", '{"state":"offline"}'), "zigbee2mqtt/#")
    lamp, topic = Registered(place.cloud, f"{device.id}%2Ffloor%20lamp"), f"zigbee2mqtt/{device.id}/floor lamp"
    bridge.publish("zigbee2mqtt/bridge/state", {"state": "online"}, retain=True)
    # The device database of a large network exceeds the size limit of a message.
    bridge.publish("zigbee2mqtt/bridge/devices", [{"definition": "x" * 4000}] * 200, retain=True)
    bridge.publish(f"{topic}/availability", {"state": "online"}, retain=True)
    bridge.publish(topic, {"temperature": HOT, "linkquality": 120})
    lamp.await_stored("")
    assert "bridge/devices" not in place.node.run("device", "rejected", device.id)
    lamp.await_alarm()
    lamp.await_connected(True)
    lamp.send_twice("", '{"state":"ON"}', lambda: bridge.received.count((f"{topic}/set", '{"state":"ON"}')))
    lamp.desire(brightness=40)
    eventually("the desired state arrives", lambda: (f"{topic}/set", '{"brightness":40}') in bridge.received)
    for state in ("offline", "online"):
        bridge.publish(f"{topic}/availability", {"state": state})
        lamp.await_connected(state == "online")
    bridge.lose_power()
    device.await_stored("bridge/state", 2)
    lamp.await_connected(False)


def mosquitto_bridge(place: Place) -> None:
    device, port = place.register("generic"), str(place.node.port + 20)
    settings = f"""
user root
listener {port} 127.0.0.1
allow_anonymous true
connection holdfast
address localhost:{place.port}
bridge_cafile {place.ca}
remote_clientid {device.id}
remote_username {device.id}
remote_password {device.secret}
topic home/# out 2
topic commands/# in 1
"""
    program = shutil.which("mosquitto") or "/usr/sbin/mosquitto"
    broker = subprocess.Popen([program, "-c", place.cloud.scratch(f"{device.id}.conf", settings)])
    try:
        device.await_connected(True)
        received: list[bytes] = []
        subscribed: list[object] = []
        local = mqtt.Client(CallbackAPIVersion.VERSION2, reconnect_on_failure=False)
        local.on_message = lambda _c, _u, it: received.append(it.payload)
        local.on_subscribe = lambda *it: subscribed.append(it)
        local.connect("127.0.0.1", int(port))
        local.subscribe("commands/heater", 1)
        local.loop_start()
        eventually("a SUBACK", lambda: subscribed)
        execute("mosquitto_pub", "-h", "127.0.0.1", "-p", port, "-q", 2, "-t", "home/living room/t", "-m", HOT)
        device.await_stored("home/living room/t")
        device.await_alarm()
        device.send_twice("commands/heater", "ON", lambda: received.count(b"ON"))
    finally:
        broker.kill()
        broker.wait()
    # The bridge publishes 1 when it connects, and its will is 0.
    device.await_stored(f"$SYS/broker/connection/{device.id}/state", 2)


def thingsboard(place: Place) -> None:
    """The SDK does not wait for its SUBACKs, so its first request can arrive together with them."""
    device, topic = place.register("thingsboard"), "v1/devices/me/rpc"
    firmware = Replay(place, device, ("lost", ""), "v1/devices/me/attributes")
    firmware.client.subscribe(f"{topic}/response/+")
    firmware.publish(f"{topic}/request/1", {"method": "getSessionLimits"})
    eventually("the limits arrive", lambda: firmware.received)


def replayed(cloud: Stamp, edge: Stamp) -> None:
    both = places(cloud, edge)
    with ThreadPoolExecutor(5) as pool:
        for place in both:
            runs = [
                pool.submit(it, place) for it in (tasmota, shelly, esphome, zigbee2mqtt, mosquitto_bridge, thingsboard)
            ]
            if errors := [error for run in runs if (error := run.exception())]:
                raise BaseExceptionGroup(f"failed on {place.node.name}", errors)


if __name__ == "__main__":
    run_scenario([replayed], sys.argv[1:])
