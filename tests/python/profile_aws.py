"""The profile `aws-iot` with the AWS IoT Device SDK. Usage: profile_aws.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import hashlib
import json
import os
import ssl
import sys
from multiprocessing import get_context
from pathlib import Path
from typing import Any

from awscrt import mqtt
from awsiot import iotshadow, mqtt_connection_builder
from polling import eventually
from profile_site import HOT, Place, places
from secure_cluster import execute
from stamp_cluster import Stamp, run_scenario

QOS = mqtt.QoS.AT_LEAST_ONCE


def connect(settings: dict[str, Any], **more: object) -> Any:
    connection = mqtt_connection_builder.mtls_from_path(endpoint="127.0.0.1", **settings, **more)
    connection.connect().result(60)
    return connection


def connect_and_crash(settings: dict[str, Any]) -> None:
    _connection = connect(settings, will=mqtt.Will("things/lost", QOS, b'{"online":false}', False))
    os._exit(0)


def run_device(place: Place, certificate: Path, key: Path) -> None:
    thumbprint = hashlib.sha256(ssl.PEM_cert_to_DER_cert(certificate.read_text())).hexdigest()
    device = place.register("aws-iot", "--thumbprint", thumbprint, secret_option="")
    files = {"cert_filepath": str(certificate), "pri_key_filepath": str(key), "ca_filepath": place.ca}
    settings = {"port": place.port, "client_id": device.id, **files}
    connection = connect(settings)
    shadow, thing = iotshadow.IotShadowClient(connection), device.id
    events: list[Any] = []
    commands: list[bytes] = []
    for subscribe, request in [
        (shadow.subscribe_to_get_shadow_accepted, iotshadow.GetShadowSubscriptionRequest),
        (shadow.subscribe_to_update_shadow_accepted, iotshadow.UpdateShadowSubscriptionRequest),
        (shadow.subscribe_to_update_shadow_rejected, iotshadow.UpdateShadowSubscriptionRequest),
        (shadow.subscribe_to_shadow_delta_updated_events, iotshadow.ShadowDeltaUpdatedSubscriptionRequest),
    ]:
        subscribe(request(thing_name=thing), QOS, events.append)[0].result(60)
    connection.subscribe("cmd/+", QOS, lambda payload, **_: commands.append(payload))[0].result(60)

    def next_event() -> Any:
        eventually("a shadow event", lambda: events)
        return events.pop(0)

    def report(state: dict[str, object], **more: object) -> Any:
        update = iotshadow.UpdateShadowRequest(thing_name=thing, state=iotshadow.ShadowState(reported=state), **more)
        shadow.publish_update_shadow(update, QOS).result(60)
        return next_event()

    connection.publish("dt/plant/pump", json.dumps({"temperature": HOT}), QOS)[0].result(60)
    device.await_stored("dt/plant/pump")
    device.await_alarm()

    accepted = report({"color": "red", "size": 1}, client_token="first")
    assert (accepted.client_token, accepted.state.reported) == ("first", {"color": "red", "size": 1}), accepted
    device.await_reported("color", "red")
    device.desire(color="green", size=1)
    delta = next_event()
    assert delta.state == {"color": "green"} and delta.version > accepted.version, (delta, accepted)
    shadow.publish_get_shadow(iotshadow.GetShadowRequest(thing_name=thing, client_token="get"), QOS).result(60)
    whole = next_event()
    assert (whole.client_token, whole.state.delta, whole.version) == ("get", delta.state, delta.version), whole
    rejected = report({"color": "blue"}, client_token="stale", version=accepted.version)
    assert (rejected.code, rejected.client_token) == (409, "stale"), rejected
    assert report({"color": "green"}, version=whole.version).version > whole.version

    device.send_twice("cmd/reboot", "now", lambda: commands.count(b"now"))
    connection.disconnect().result(60)
    crashing = get_context("spawn").Process(target=connect_and_crash, args=(settings,))
    crashing.start()
    crashing.join()
    device.await_stored("things/lost")


def sdk(cloud: Stamp, edge: Stamp) -> None:
    certificate, key = cloud.directory.parent / "thing.pem", cloud.directory.parent / "thing.key"
    options = ["-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2"]
    execute("openssl", "req", *options, "-subj", "/CN=AWS IoT Certificate", "-keyout", key, "-out", certificate)
    for place in places(cloud, edge):
        run_device(place, certificate, key)


if __name__ == "__main__":
    run_scenario([sdk], sys.argv[1:])
