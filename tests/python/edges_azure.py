"""Azure's unmodified SDK with an edge as its gateway. Usage: edges_azure.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import sys
from pathlib import Path
from typing import Any

from azure.iot.device import X509, IoTHubDeviceClient, MethodResponse, ProvisioningDeviceClient, ProxyOptions
from edge_site import NAME, Proxy, Site
from edges_trust import SCOPE, Factory, acme_site, root_of, sign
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


def provisioning(cloud: Stamp, edge: Stamp) -> None:
    site, factory = acme_site(cloud, edge), Factory(cloud, "factory")
    site.run("edge", "trust", NAME, "--provision-certificates")
    site.api("PUT", "enrollments/pumps", {"authorities": [factory.pem]})
    key = sign(site.api("PUT", "enrollments/meters", {"desired": {"rpm": 1}})["primary_key"], "meter")
    x509 = X509(*map(str, factory.issue("pump")))
    options: dict[str, Any] = {
        "server_verification_cert": root_of(edge),
        "proxy_options": ProxyOptions("HTTP", "127.0.0.1", Proxy(port=edge.port + 4).port),
    }
    by_key = ProvisioningDeviceClient.create_from_symmetric_key("localhost", "meter", SCOPE, key, **options)
    by_x509 = ProvisioningDeviceClient.create_from_x509_certificate("localhost", "pump", SCOPE, x509, **options)
    meter_hub, pump_hub = (it.register().registration_state.assigned_hub for it in (by_key, by_x509))
    assert meter_hub == pump_hub == "localhost"
    site.unplug()
    meter = IoTHubDeviceClient.create_from_symmetric_key(key, meter_hub, "meter", **options)
    pump = IoTHubDeviceClient.create_from_x509_certificate(x509, pump_hub, "pump", **options)
    assert meter.get_twin()["desired"]["rpm"] == 1
    pump.send_message('{"t": 1}')
    site.plug()
    assert cloud.telemetry("pump", "acme") == [{"t": 1}]
    meter.shutdown()
    pump.shutdown()


if __name__ == "__main__":
    run_scenario([gateway, provisioning], sys.argv[1:])
