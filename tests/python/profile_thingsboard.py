"""The profile `thingsboard` with ThingsBoard's SDK. Usage: profile_thingsboard.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import socket
import sys
from typing import Any

from polling import eventually
from profile_site import HOT, Place, places
from stamp_cluster import Stamp, run_scenario
from tb_device_mqtt import TBDeviceMqttClient


def run_device(place: Place) -> None:
    device = place.register("thingsboard", secret_option="--login-token-file")
    client = TBDeviceMqttClient("127.0.0.1", place.port, username=device.secret)
    calls: list[Any] = []
    updates: list[Any] = []
    responses: list[Any] = []

    def answer(request: str, call: Any) -> None:
        calls.append(call)
        client.send_rpc_reply(request, {"echo": call["params"], "request": int(request)})

    try:
        client.set_server_side_rpc_request_handler(answer)
        client.subscribe_to_all_attributes(lambda update, _: updates.append(update))
        # The SDK has no interface for a will, but its MQTT client does.
        client._client.will_set("v1/devices/me/attributes", '{"online":false}', 1)
        client.connect(tls=True, ca_certs=place.ca)
        eventually("the SDK has its limits", lambda: client.rate_limits_received)

        client.send_telemetry({"temperature": HOT})
        client.send_telemetry([{"ts": 1_795_000_000_000 + at, "values": {"temperature": HOT}} for at in (250, 500)])
        timed = device.await_stored("", 2)[1]
        assert timed["device_time"] == "2026-11-18T11:06:40.250Z" and len(timed["readings"]) == 2, timed
        device.await_alarm()

        client.send_attributes({"firmware": "1.2"})
        device.await_reported("firmware", "1.2")
        device.desire(limits={"low": 1, "high": 2}, mode="eco")
        eventually("the attributes arrive", lambda: any("mode" in it for it in updates))
        device.desire(limits={"high": 3}, mode=None)
        eventually("the change arrives", lambda: {"limits": {"low": 1, "high": 3}, "deleted": ["mode"]} in updates)
        client.request_attributes(["firmware"], ["limits"], lambda response, _: responses.append(response))
        eventually("a response", lambda: responses)
        assert responses == [{"client": {"firmware": "1.2"}, "shared": {"limits": {"low": 1, "high": 3}}}]

        for _ in range(2):
            assert device.api("POST", "/methods/setState", {"payload": True})["payload"]["echo"] is True
        device.send_twice("reboot", "5", lambda: calls.count({"method": "reboot", "params": 5}))
        client._client.loop_stop()
        client._client.socket().shutdown(socket.SHUT_RDWR)
        device.await_reported("online", False)
    finally:
        client.stop()


def sdk(cloud: Stamp, edge: Stamp) -> None:
    for place in places(cloud, edge):
        run_device(place)


if __name__ == "__main__":
    run_scenario([sdk], sys.argv[1:])
