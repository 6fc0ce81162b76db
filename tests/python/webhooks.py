"""The profiles `chirpstack` and `ttn`, in production mode. Usage: webhooks.py SCENARIO BINARY DIRECTORY BASE_PORT

The requests are replayed: they are written after the documentation of ChirpStack v4 and The Things Stack v3.
"""

import base64
import http.client
import json
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from edge_site import NAME as EDGE
from edge_site import Site
from passwords import SECRET, allow_plaintext, await_refusal, start_in_production, stream
from polling import eventually
from secure_cluster import assert_secrets_are_hidden
from stamp_cluster import Stamp, run_scenario

TENANT = "acme"
BEARER = {"Authorization": f"Bearer {SECRET}", "Holdfast-Tenant": TENANT}
SENSOR = "0101010101010101"
STATUS_PROFILE = 'unmatched = "reject"\n[[publish]]\ntopic = "status/{part}"\nto = "reported"\n'


def chirpstack_event(number: int, sensor: str = SENSOR, **fields: object) -> Any:
    return {
        "deduplicationId": f"3ac7e3c4-4401-4b8d-9386-{number:012}",
        "time": "2026-07-18T09:34:15.775023242+00:00",
        "deviceInfo": {"tenantName": "ChirpStack", "deviceName": "Soil probe", "devEui": sensor, "tags": {}},
    } | (fields or {"fCnt": number, "fPort": 1, "data": "qg==", "object": {"t": number}, "rxInfo": [{"rssi": -36}]})


def things_event(number: int, device: str = "soil-1", **fields: object) -> Any:
    time = f"2026-02-12T15:15:{number:02}.787000000Z"
    uplink = {
        "f_port": 1,
        "f_cnt": number,
        "frm_payload": "gkHe",
        "decoded_payload": {"t": number},
        "received_at": time,
    }
    return {
        "end_device_ids": {"device_id": device, "application_ids": {"application_id": "farm"}, "dev_eui": "0004A30B"},
        "correlation_ids": [f"as:up:01E0WY8SFS{number}"],
        "received_at": time,
    } | (fields or {"uplink_message": uplink})


def basic(user: str, password: str = SECRET) -> dict[str, str]:
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()}


def post(cluster: Stamp, path: str, body: Any, headers: dict[str, str] = BEARER, **origin: str) -> tuple[int, Any]:
    connection = http.client.HTTPConnection("localhost")
    with stream(cluster, origin.get("over", "https"), origin.get("client", "")) as connection.sock:
        payload = body if isinstance(body, bytes) else json.dumps(body).encode()
        connection.request("POST", f"/api/v1/ingest/{path}", payload, {"Content-Type": "application/json", **headers})
        response = connection.getresponse()
        return response.status, json.load(response)


def api(cluster: Stamp, method: str, path: str, body: object = None) -> Any:
    return cluster.request(method, f"/api/v1/{path}", body, TENANT)


def stored(cluster: Stamp, device: str) -> list[Any]:
    response = cluster.send("GET", f"/api/v1/devices/{device}/telemetry?limit=1000", tenant=TENANT)
    return list(response.body["items"]) if response.status == 200 else []


def add_servers(cluster: Stamp, **fields: str) -> None:
    for gateway, profile in (("lorawan", "chirpstack"), ("things", "ttn")):
        api(cluster, "PUT", f"devices/{gateway}", {"profile": profile, "password": SECRET, **fields})


def replay(cluster: Stamp) -> None:
    """Sends each event twice."""
    things = basic(f"things@{TENANT}")
    for path, body, headers in [
        ("lorawan?event=join", chirpstack_event(1, devAddr="00189440"), BEARER),
        ("lorawan?event=up", chirpstack_event(1), BEARER),
        ("lorawan/any/path?event=status", chirpstack_event(1, margin=6, batteryLevel=75.5), BEARER),
        ("lorawan/?event=up", chirpstack_event(2), BEARER),
        ("lorawan?event=up", chirpstack_event(3, "0202020202020202"), BEARER),
        ("things/joins", things_event(1, join_accept={"session_key_id": "AXBSH1Pk6Z0G166"}), things),
        ("things", things_event(2), things),
        ("things/hooks/up", things_event(3), basic("any user") | {"Holdfast-Tenant": TENANT}),
        ("things/sent", things_event(4, downlink_sent={"f_port": 1}), things),
    ]:
        answers = [post(cluster, path, body, headers) for _ in range(2)]
        assert [status for status, _ in answers] == [201, 200], (path, answers)


def assert_replayed(cluster: Stamp) -> None:
    def streams(device: str) -> list[str]:
        return [it["stream"] for it in stored(cluster, device)]

    eventually("the sensors have their events", lambda: len(streams(SENSOR)) == len(streams("soil-1")) == 4)
    assert (streams(SENSOR), streams("soil-1")) == (["join", "", "status", ""], ["join", "", "", "events"])
    reading = stored(cluster, SENSOR)[1]
    assert reading["body"] == chirpstack_event(1) and reading["device_time"].startswith("2026-07-18T09:34:15.775")
    for child, gateway in ((SENSOR, "lorawan"), ("0202020202020202", "lorawan"), ("soil-1", "things")):
        assert api(cluster, "GET", f"devices/{child}")["gateway"] == gateway
    assert stored(cluster, "lorawan") == stored(cluster, "things") == []


def nothing_is_lost_or_taken_over(cluster: Stamp) -> None:
    api(cluster, "PUT", "devices/pump", {})
    for name in ("pump", "soil-1"):
        twice = [post(cluster, "lorawan?event=up", chirpstack_event(4, name)) for _ in range(2)]
        assert [(status, it["device"]) for status, it in twice] == [(it, f"lorawan.{name}") for it in (201, 200)]
    events = [chirpstack_event(4, "pump", queueItemId=item) for item in ("a", "b", "b")]
    assert [post(cluster, "lorawan?event=ack", it)[0] for it in events] == [201, 201, 200]
    unmappable = [b"\x0a\x24protobuf", {"no": "sensor"}]
    for body in unmappable:
        status, answer = post(cluster, "lorawan?event=up", body)
        assert (status, answer["device"]) == (201, "lorawan") and answer["warning"], answer
    assert all("hf-profile-error" in it["properties"] for it in stored(cluster, "lorawan"))
    assert cluster.metric("holdfast_profile_fallbacks_total") == len(stored(cluster, "lorawan")) == len(unmappable)
    assert not stored(cluster, "pump") and api(cluster, "GET", "devices/pump")["gateway"] is None

    api(cluster, "PATCH", f"devices/{SENSOR}", {"status": "disabled"})
    assert post(cluster, "lorawan?event=up", chirpstack_event(5))[0] == 409
    with ThreadPoolExecutor(20) as pool:
        answers = pool.map(lambda it: post(cluster, "lorawan?event=up", chirpstack_event(it, "03")), range(20))
        assert {(status, answer["device"]) for status, answer in answers} == {(201, "03")}

    api(cluster, "PUT", "profiles/status", {"source": STATUS_PROFILE})
    api(cluster, "PATCH", "devices/pump", {"profile": "status", "password": SECRET})
    assert [post(cluster, f"pump/{path}", {"rpm": 3})[0] for path in ("status/motor", "other")] == [201, 400]
    assert api(cluster, "GET", "devices/pump/twin")["reported"]["rpm"] == 3


def logins_are_guarded(cluster: Stamp) -> None:
    event, stranger = chirpstack_event(1, "03"), "203.0.113.9"
    for headers in ({}, basic("lorawan"), basic("lorawan@default") | {"Holdfast-Tenant": TENANT}):
        assert post(cluster, "lorawan?event=up", event, headers)[0] == 401, headers
    for path in ("/api/v1/devices/lorawan/telemetry", "/api/v1/ingest/../devices/lorawan/telemetry"):
        assert cluster.send("POST", path, {}, SECRET, TENANT).status == 401
    guesses = (basic(f"lorawan@{TENANT}", f"guess-{number}") for number in range(200))
    assert any(post(cluster, "lorawan", event, it, client=stranger)[0] == 429 for it in guesses)
    await_refusal(cluster, stranger, "too-many-failures", TENANT)

    status, problem = post(cluster, "lorawan?event=up", event, over="http", client="192.168.1.7")
    assert status == 401 and "listen.plaintext_networks" in problem["detail"]
    allow_plaintext(cluster, "192.168.1.0/24")
    assert post(cluster, "lorawan?event=up", event, over="http", client="192.168.1.7")[0] == 200
    api(cluster, "PATCH", "devices/things", {"password": "replaced"})
    assert post(cluster, "things", things_event(2))[0] == 401
    assert_secrets_are_hidden(cluster, SECRET, "guess-1")


def quotas_apply(cluster: Stamp) -> None:
    count = len(api(cluster, "GET", "devices")["items"])
    cluster.run("tenant", "update", TENANT, "--max-devices", str(count))
    eventually("the devices are counted", lambda: api(cluster, "GET", f"tenants/{TENANT}")["use"]["devices"] == count)
    status, answer = post(cluster, "lorawan?event=up", chirpstack_event(1, "04"))
    assert (status, answer["device"]) == (201, "lorawan") and "quota" in answer["warning"], answer
    cluster.run("tenant", "update", TENANT, "--max-messages-per-sec", "1")
    large = {"padding": "x" * 100_000}
    eventually("the rate is limited", lambda: post(cluster, "lorawan?event=up", large)[0] == 429)


def production(cluster: Stamp, _: Stamp) -> None:
    start_in_production(cluster)
    cluster.run("tenant", "create", TENANT)
    add_servers(cluster)
    replay(cluster)
    assert_replayed(cluster)
    assert cluster.request("GET", "/api/v1/devices")["items"] == []
    nothing_is_lost_or_taken_over(cluster)
    logins_are_guarded(cluster)
    quotas_apply(cluster)


def edge(cloud: Stamp, spare: Stamp) -> None:
    start_in_production(cloud)
    cloud.run("tenant", "create", TENANT)
    site = Site(cloud, spare, TENANT)
    add_servers(cloud, gateway=EDGE)
    eventually("the edge has the gateways", lambda: site.has("lorawan") and site.has("things"))
    assert post(cloud, "lorawan?event=up", chirpstack_event(1))[0] == 401
    site.unplug()
    replay(spare)
    site.plug()
    assert_replayed(cloud)


if __name__ == "__main__":
    run_scenario([production, edge], sys.argv[1:])
