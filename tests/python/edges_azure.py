"""Azure's unmodified SDK with an edge as its gateway. Usage: edges_azure.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import sys
from pathlib import Path
from typing import Any

from azure.iot.device import IoTHubDeviceClient, MethodResponse, ProxyOptions
from edge_site import Proxy, Site
from polling import eventually
from stamp_cluster import Stamp, run_scenario


def gateway(cloud: Stamp, edge: Stamp) -> None:
    cloud.create()
    cloud.run("tenant", "create", "acme", "--host", "acme.test")
    site = Site(cloud, edge, "acme")
    key = site.add("pump", desired={"rpm": 1})
    site.unplug()
    client = IoTHubDeviceClient.create_from_connection_string(
        f"HostName=acme.test;DeviceId=pump;SharedAccessKey={key};GatewayHostName=localhost",
        server_verification_cert=Path(edge.file()["ca"]).read_text(),
        # The SDK connects only to port 8883.
        proxy_options=ProxyOptions("HTTP", "127.0.0.1", Proxy(port=edge.port + 4).port),
    )
    received: list[Any] = []
    client.on_twin_desired_properties_patch_received = lambda patch: received.append(patch["rpm"])
    client.on_message_received = lambda message: received.append(int(message.data))
    client.on_method_request_received = lambda call: client.send_method_response(
        MethodResponse.create_from_method_request(call, 200, call.payload)
    )
    assert client.get_twin()["desired"]["rpm"] == 1
    client.send_message('{"t": 1}')
    client.patch_twin_reported_properties({"rpm": 1})
    site.api("PATCH", "devices/pump/twin", {"desired": {"rpm": 2}})
    site.api("POST", "devices/pump/messages", {"payload": 3})
    site.plug()
    assert cloud.telemetry("pump", "acme") == [{"t": 1}] and site.api("GET", "devices/pump/twin")["reported"] == {
        "rpm": 1
    }
    eventually("the changes arrive", lambda: sorted(received) == [2, 3])
    assert site.api("POST", "devices/pump/methods/echo", {"payload": 4})["payload"] == 4
    client.shutdown()


if __name__ == "__main__":
    run_scenario([gateway], sys.argv[1:])
