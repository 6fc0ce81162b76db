"""The simulator registers its devices with a profile, and the profile maps their topics."""

import json
import sys

from stamp_cluster import Stamp, run_scenario

# The device that has the readings of each fleet's first connection, and their stream.
READINGS = {
    "generic": ("generic-1", "site/generic-1/state"),
    "tasmota": ("tasmota-1", "SENSOR"),
    "shelly": ("shelly-1", "status/switch:0"),
    "esphome": ("esphome-1", "sensor/energy"),
    "zigbee2mqtt": ("zigbee2mqtt-1-c1", ""),
    "thingsboard": ("thingsboard-1", ""),
    "aws-iot": ("aws-iot-1", "dt/aws-iot/aws-iot-1/telemetry"),
}


def production(cluster: Stamp, _: Stamp) -> None:
    cluster.environment |= {"HOLDFAST_SECURITY_MODE": "production", "HOLDFAST_DEVICES_AUTO_REGISTER": "false"}
    cluster.create()
    text = "name = 'profiles'\nphase = [{ kind = 'steady', duration = '3s' }]\n"
    for name in READINGS:
        text += f"[[fleet]]\nname = '{name}'\nprofile = '{name}'\ncount = 2\nprotocols = {{ mqtt5 = 1, mqtt311 = 1 }}\n"
    out = cluster.directory.parent / "run"
    cluster.run("sim", "run", cluster.scratch("profiles.toml", text), "--out", str(out), "--keep-devices")
    audit = json.loads((out / "audit.json").read_text())
    assert audit["acked"] == audit["stored"] > 0, audit
    for name, (device, stream) in READINGS.items():
        assert cluster.request("GET", f"/api/v1/devices/{name}-1")["profile"] == name
        items = cluster.request("GET", f"/api/v1/devices/{device}/telemetry")["items"]
        assert {it["stream"] for it in items} == {stream}, (name, items)


if __name__ == "__main__":
    run_scenario([production], sys.argv[1:])
