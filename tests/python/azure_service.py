"""Tests an application and devices that use the unmodified Azure service and device SDKs.

    azure_service.py SCENARIO CLUSTER_JSON

As with IoT Hub, both are configured only with a connection string.
"""

import base64
import faulthandler
import hashlib
import hmac
import json
import os
import queue
import socket
import sys
import threading
import time
import urllib.parse

from azure_device import (
    CA,
    CLUSTER,
    DEADLINE,
    HOST,
    PROXY,
    client,
    eventually,
    http,
    pump,
    stored,
)

# This is the only way to configure the SDK's trusted CAs.
os.environ["REQUESTS_CA_BUNDLE"] = CLUSTER["ca"]
os.environ["NO_PROXY"] = "localhost,127.0.0.1"

import certifi
import requests
from azure.iot.device import IoTHubDeviceClient, MethodResponse, ProxyOptions, exceptions
from azure.iot.hub import IoTHubConfigurationManager, IoTHubJobManager, IoTHubRegistryManager
from azure.iot.hub.models import (
    CloudToDeviceMethod,
    Configuration,
    ConfigurationContent,
    JobRequest,
    QuerySpecification,
    Twin,
    TwinProperties,
)
from azure.iot.hub.sastoken import SasToken
from msrest.exceptions import HttpOperationError


def service_client(policy, node=0, manager=IoTHubRegistryManager):
    """Creates a client from the policy's connection string, with the node's port instead of 443."""
    http("PUT", "policies/" + policy, {}, expect=(201, 409))
    string = http("GET", f"policies/{policy}/keys")["connection_string"]
    assert string.startswith(f"HostName={HOST};"), string
    port = CLUSTER["nodes"][node]["https"].split(":")[1]
    string = string.replace(HOST, f"{HOST}:{port}", 1)
    hub = IoTHubRegistryManager.from_connection_string(string)

    def known():
        """Retries until the policy has been replicated to the node."""
        try:
            hub.get_twin("nobody")
        except HttpOperationError as error:
            return error.response.status_code == 404

    eventually(f"node {node} knows the policy", known)
    return hub if manager is IoTHubRegistryManager else manager.from_connection_string(string)


def refused(status, code, call):
    try:
        call()
    except HttpOperationError as error:
        assert error.response.status_code == status, error.response.text
        assert f"ErrorCode:{code};" in error.response.json()["Message"], error.response.text
        return
    raise AssertionError(f"not rejected with {code}")


def fleet():
    """Runs the operations that an application performs during a device's lifecycle."""
    hub, other = service_client("iothubowner"), service_client("iothubowner", node=1)
    created = hub.create_device_with_sas("service-pump", "", "", "enabled")
    assert created.connection_state == "Disconnected" and created.status == "enabled", created
    refused(409, "DeviceAlreadyExists", lambda: other.create_device_with_sas("service-pump", "", "", "enabled"))

    # The SDK can deadlock in shutdown() while it reconnects a disabled device: the disconnect event clears the inbox
    # of the method handler, including the request to stop.
    device = client("service-pump", created.authentication.symmetric_key.primary_key, connection_retry=False)
    patches, messages = queue.Queue(), queue.Queue()

    def on_method(request):
        answer = {"got": request.payload, "name": request.name}
        device.send_method_response(MethodResponse.create_from_method_request(request, 201, answer))

    device.connect()
    device.on_twin_desired_properties_patch_received = patches.put
    device.on_message_received = messages.put
    device.on_method_request_received = on_method
    assert other.get_device("service-pump").connection_state == "Connected"

    patch = Twin(tags={"site": "north"}, properties=TwinProperties(desired={"rate": 5}))
    twin = hub.update_twin("service-pump", patch)
    assert twin.tags == {"site": "north"} and twin.properties.desired["rate"] == 5, twin
    patch = patches.get(timeout=DEADLINE)
    assert patch == {"rate": 5, "$version": 2}, patch
    device.patch_twin_reported_properties({"fw": "1.2"})
    assert other.get_twin("service-pump").properties.reported["fw"] == "1.2"
    # The etag covers application writes: a device report does not conflict, another application's write does.
    twin.properties.desired["rate"] = 6
    assert other.update_twin("service-pump", twin, twin.etag).properties.desired["rate"] == 6
    refused(412, "PreconditionFailed", lambda: hub.update_twin("service-pump", twin, twin.etag))

    call = CloudToDeviceMethod(
        method_name="blink", payload={"n": 3}, response_timeout_in_seconds=30, connect_timeout_in_seconds=30
    )
    answer = hub.invoke_device_method("service-pump", call)
    assert (answer.status, answer.payload) == (201, {"got": {"n": 3}, "name": "blink"}), answer
    # Send over HTTP what the SDK would send over AMQP, signed by the SDK.
    signature = str(SasToken(HOST, http("GET", "policies/iothubowner/keys")["primary_key"], "iothubowner"))
    url = "https://{}/api/v1/devices/service-pump/messages".format(CLUSTER["nodes"][0]["https"])
    body = {"payload": {"hello": 1}, "message_id": "m-1"}
    requests.post(url, headers={"Authorization": signature}, json=body).raise_for_status()
    message = messages.get(timeout=DEADLINE)
    assert (json.loads(message.data), message.message_id) == ({"hello": 1}, "m-1"), vars(message)

    device.send_message('{"t": 21}')
    assert [item["body"] for item in stored("service-pump")] == [{"t": 21}]

    for number in range(3):
        hub.create_device_with_x509(f"service-{number}", "AB" * 20, "", "disabled")
    query = QuerySpecification(query="SELECT * FROM devices WHERE STARTSWITH(deviceId, 'service-')")
    found, more = [], None
    while True:
        page = hub.query_iot_hub(query, more, 3)
        found += [item.device_id for item in page.items]
        more = page.continuation_token
        if not more:
            break
    assert found == ["service-0", "service-1", "service-2", "service-pump"], found
    assert hub.get_service_statistics().connected_device_count >= 1
    assert hub.get_device_registry_statistics().disabled_device_count >= 3

    keys = created.authentication.symmetric_key
    hub.update_device_with_sas("service-pump", None, keys.primary_key, keys.secondary_key, "disabled")
    eventually("a disabled device is disconnected", lambda: not device.connected)
    device.shutdown()
    gone = CloudToDeviceMethod(method_name="blink", response_timeout_in_seconds=5, connect_timeout_in_seconds=0)
    refused(404, "DeviceNotOnline", lambda: hub.invoke_device_method("service-0", gone))
    hub.delete_device("service-pump")
    refused(404, "DeviceNotFound", lambda: hub.get_device("service-pump"))


def rights():
    """Each policy grants only its own permissions, and a deleted policy grants none."""
    service, reader = service_client("service"), service_client("registryRead")
    http("PUT", "devices/rights-pump", {})
    assert reader.get_device("rights-pump").authentication.symmetric_key.primary_key is None
    service.update_twin("rights-pump", Twin(tags={"a": 1}))
    code = "IotHubUnauthorizedAccess"
    refused(401, code, lambda: reader.update_twin("rights-pump", Twin(tags={"a": 2})))
    refused(401, code, lambda: service.create_device_with_sas("rights-other", "", "", "enabled"))
    refused(401, code, lambda: service.delete_device("rights-pump"))
    http("DELETE", "policies/service", expect=(204, 404))

    def is_refused():
        try:
            service.get_twin("rights-pump")
        except HttpOperationError as error:
            return error.response.status_code == 401

    eventually("tokens of a deleted policy are rejected", is_refused)
    # Reading the keys is recorded in the audit log.
    seen = http("GET", "audit?kind=read&object=policy%20service")["items"]
    assert seen and seen[0]["what"] == "GET /api/v1/policies/{name}/keys", seen


def policy_tokens():
    """A device authenticates with a token signed with a policy key instead of its own key."""
    http("PUT", "devices/policy-signed", {})
    http("PUT", "devices/policy-signed/credentials", {"type": "keys"})
    policy = http("PUT", "policies/device", {})

    def token(device, key):
        resource = urllib.parse.quote(f"{HOST}/devices/{device}", safe="")
        end = int(time.time()) + 3600
        signed = hmac.new(base64.b64decode(key), f"{resource}\n{end}".encode(), hashlib.sha256).digest()
        signature = urllib.parse.quote(base64.b64encode(signed), safe="")
        return f"SharedAccessSignature sr={resource}&sig={signature}&se={end}&skn=device"

    def connected():
        """Connects, and retries until the policy has been replicated to the node."""
        device = IoTHubDeviceClient.create_from_sastoken(
            token("policy-signed", policy["secondary_key"]),
            server_verification_cert=CA,
            proxy_options=ProxyOptions("HTTP", "127.0.0.1", PROXY.port),
            connection_retry=False,
        )
        try:
            device.connect()
            return device
        except (exceptions.ClientError, exceptions.OperationTimeout) as error:
            print(f"not yet: {error!r}")
            device.shutdown()

    device = eventually("the policy key authenticates the device", connected)
    device.send_message('{"t": 1}')
    http("POST", "policies/device/rotate", {"key": "primary"})
    device.send_message('{"t": 2}')
    http("POST", "policies/device/rotate", {"key": "secondary"})
    eventually("the session closes when its policy key is no longer valid", lambda: not device.connected)
    device.shutdown()
    assert [item["body"]["t"] for item in stored("policy-signed")] == [1, 2]


def jobs():
    """Scheduled jobs and automatic configurations, for a few devices of one site."""
    hub = service_client("iothubowner")
    schedule = service_client("iothubowner", manager=IoTHubJobManager)
    configure = service_client("iothubowner", manager=IoTHubConfigurationManager)
    for number in range(3):
        http("PUT", f"devices/job-{number}", {})
        hub.update_twin(f"job-{number}", Twin(tags={"site": "jobs"}))

    twin = Twin(etag="*", tags={"marked": True}, properties=TwinProperties(desired={"rate": 9}))
    asked = JobRequest(type="scheduleUpdateTwin", update_twin=twin, query_condition="tags.site = 'jobs'")
    begun = schedule.create_scheduled_job("mark", asked)
    assert (begun.job_id, begun.type) == ("mark", "scheduleUpdateTwin"), begun

    def ended(name):
        job = schedule.get_scheduled_job(name)
        return job if job.status in ("completed", "cancelled") else None

    done = eventually("the job has finished", lambda: ended("mark"))
    assert done.device_job_statistics.succeeded_count == 3, done.device_job_statistics
    assert hub.get_twin("job-1").properties.desired["rate"] == 9
    refused(409, "ArgumentInvalid", lambda: schedule.create_scheduled_job("mark", asked))

    method = CloudToDeviceMethod(method_name="reboot", payload={}, response_timeout_in_seconds=10)
    call = JobRequest(
        type="scheduleDeviceMethod",
        cloud_to_device_method=method,
        query_condition="deviceId IN ['job-0', 'job-1']",
        max_execution_time_in_seconds=600,
    )
    schedule.create_scheduled_job("reboot", call)
    schedule.cancel_scheduled_job("reboot")
    assert eventually("the call fails because the device is offline", lambda: ended("reboot")).status == "cancelled"
    found = hub.query_iot_hub(QuerySpecification(query="SELECT * FROM devices.jobs WHERE devices.jobs.jobId = 'mark'"))
    assert len(found.items) == 3, found.items
    listed = schedule.query_scheduled_jobs("scheduleUpdateTwin", "completed").items
    assert "mark" in [job["jobId"] for job in listed], listed

    content = ConfigurationContent(device_content={"properties.desired.fan": {"speed": 3}})
    wanted = Configuration(
        id="fans", content=content, target_condition="tags.site='jobs'", priority=5, labels={"a": "b"}
    )
    made = configure.create_configuration(wanted)
    assert (made.priority, made.labels, made.target_condition) == (5, {"a": "b"}, "tags.site='jobs'"), made
    eventually("it has come", lambda: hub.get_twin("job-2").properties.desired.get("fan") == {"speed": 3})
    made.priority = 6
    assert configure.update_configuration(made, made.etag).priority == 6
    assert "fans" in [one.id for one in configure.get_configurations()]
    configure.delete_configuration("fans")
    eventually("it has gone", lambda: not hub.get_twin("job-2").properties.desired.get("fan"))
    refused(404, "ArgumentInvalid", lambda: configure.get_configuration("fans"))


def messages():
    """The SDK sends messages to devices over AMQP, on Azure's fixed port."""
    http("PUT", "devices/bell", {})
    host, port = CLUSTER["nodes"][0]["amqp"].split(":")
    listener = socket.create_server((HOST, 5671))

    def serve():
        while True:
            near, _ = listener.accept()
            far = socket.create_connection((host, int(port) + 1))
            threading.Thread(target=pump, args=(near, far), daemon=True).start()
            threading.Thread(target=pump, args=(far, near), daemon=True).start()

    threading.Thread(target=serve, daemon=True).start()
    # The SDK trusts only the certifi bundle.
    certifi.where = lambda: CLUSTER["ca"]
    service_client("iothubowner")
    string = http("GET", "policies/iothubowner/keys")["connection_string"]
    hub = IoTHubRegistryManager.from_connection_string(string)
    hub.send_c2d_message("bell", "ring", properties={"messageId": "m-1", "room": "4"})
    (message,) = http("GET", "devices/bell/messages")["items"]
    assert (message["id"], message["properties"]) == ("m-1", {"room": "4"}), message


SCENARIOS = {"messages": messages, "jobs": jobs, "fleet": fleet, "rights": rights, "policy_tokens": policy_tokens}

if __name__ == "__main__":
    # The SDKs' calls have no timeouts, so report where a scenario hangs.
    faulthandler.dump_traceback_later(300, exit=True)
    SCENARIOS[sys.argv[1]]()
