"""Changes upstream during an outage. Usage: edges_backlog.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import json
import os
import shutil
import signal
import sys
import time
from typing import Any

from edge_site import NAME, Site
from edges import Device, webhook
from edges_remote import value_of
from edges_trust import connects, root_of, tls
from polling import eventually
from stamp_cluster import Stamp, run_scenario


def valve_rule(where: str, **desired: str) -> Any:
    return {"run_at": "edge", "where": where, "raise": "body.t > 80", "then": [{"twin": {"desired": desired}}]}


def desired(node: Stamp, device: str) -> Any:
    return node.request("GET", f"/api/v1/devices/{device}/twin")["desired"]


def await_synchronized(site: Site) -> None:
    site.plug()
    site.run("edge", "status", NAME, "--wait", "60s")


def known_versions(cloud: Stamp, edge: Stamp) -> None:
    """Each device's rule, tags or assignment change while the edge acts on what it knew."""
    cloud.create()
    site = Site(cloud, edge)
    names = ("edited", "deleted", "off", "upstream", "narrowed", "retagged", "moved", "rewired")
    site.add("box")
    for name in names:
        where = f"tags.kind = '{name}' AND gateway = '{NAME}'"
        site.api("PUT", f"rules/{name}", valve_rule(where, valve="closed", by=name))
    keys = {name: site.add(name, desired={"valve": "open"}, tags={"kind": name}) for name in names}
    await_synchronized(site)
    devices = [Device(edge, name, key) for name, key in keys.items()]

    site.unplug()
    site.api("PUT", "rules/edited", valve_rule("tags.kind = 'edited'", valve="closed", fan="on"))
    site.api("DELETE", "rules/deleted")
    site.api("PUT", "rules/off", {**valve_rule("tags.kind = 'off'", valve="closed"), "mode": "off"})
    reopen = [{"twin": {"desired": {"valve": "open"}}}]
    site.api("PUT", "rules/upstream", {"raise": "body.t > 200", "then": reopen, "after": reopen})
    site.api("PUT", "rules/narrowed", valve_rule("tags.kind = 'other'", valve="closed"))
    for number in range(20):
        site.api("PATCH", "devices/retagged/twin", {"tags": {"kind": number}})
    site.api("PATCH", "devices/moved", {"gateway": None})
    site.api("PATCH", "devices/rewired", {"gateway": "box"})
    for device in devices:
        device.publish("telemetry", {"t": 95})
        device.publish("twin/reported/1", {"valve": "closed"})
        device.publish("twin/reported/2", {"t": 95})
    await_synchronized(site)

    for name, device in zip(names, devices, strict=True):
        twin = site.api("GET", f"devices/{name}/twin")
        assert twin["desired"] == {"valve": "closed", "by": name}, twin
        assert twin["reported"] == {"valve": "closed", "t": 95}, twin
        assert cloud.telemetry(name) == [{"t": 95}]
        assert {patch.get("valve", "closed") for patch in device.of("twin")} == {"closed"}, device.received
    alarms = site.api("GET", "alarms")["items"] + site.api("GET", "alarms?state=cleared")["items"]
    assert {alarm["rule"] for alarm in alarms} >= set(names), alarms
    ended = {"deleted", "off", "upstream", "narrowed", "moved"}
    eventually("these have ended", lambda: ended.isdisjoint(it["rule"] for it in site.api("GET", "alarms")["items"]))
    assert site.status()["conflicts"] == 0 and site.local()["rejected"] == 0

    # The edge never learns that the rule was gone, so its alarm must return upstream.
    rule = {**valve_rule("id = 'box'", valve="closed"), "after": reopen}
    site.api("PUT", "rules/paused", rule)
    eventually("the edge has the rule", lambda: edge.send("GET", "/api/v1/rules/paused").status == 200)
    site.store("box", [{"t": 95}])
    eventually("the alarm arrives", lambda: ("paused", "box") in site.alarms())
    site.unplug()
    site.api("PUT", "rules/paused", {**rule, "mode": "off"})
    eventually("the alarm ends upstream", lambda: ("paused", "box") not in site.alarms())
    site.api("PUT", "rules/paused", rule)
    await_synchronized(site)
    eventually("the alarm returns", lambda: ("paused", "box") in site.alarms())
    assert desired(edge, "box") == {"valve": "closed"}

    # The same applies to a device that was assigned elsewhere and back.
    site.unplug()
    for gateway in (None, NAME):
        site.api("PATCH", "devices/box", {"gateway": gateway})
    await_synchronized(site)
    eventually("the alarm is open upstream", lambda: ("paused", "box") in site.alarms())
    assert desired(edge, "box") == {"valve": "closed"}

    # An acknowledgement ends a latched alarm upstream, but its condition has returned on the edge.
    def states() -> list[str]:
        return [alarm["state"] for alarm in site.api("GET", "alarms")["items"] if alarm["rule"] == "paused"]

    site.api("PUT", "rules/paused", {**rule, "latch": True})
    eventually("the edge latches", lambda: '"latch": true' in json.dumps(edge.request("GET", "/api/v1/rules/paused")))
    site.store("box", [{"t": 20}])
    eventually("the alarm is latched", lambda: states() == ["latched"])
    site.unplug()
    site.store("box", [{"t": 95}])
    site.api("POST", "alarms/paused:box/acknowledge", {})
    await_synchronized(site)
    eventually("the alarm is open again", lambda: states() == ["acknowledged"])
    assert desired(edge, "box") == {"valve": "closed"}


def alarms_converge(cloud: Stamp, edge: Stamp) -> None:
    """Each device has its own rule. Only the acknowledged alarm may run the `after` action upstream."""
    cloud.create()
    site = Site(cloud, edge)
    resolved = webhook(cloud, "resolved")
    names = ("adopted", "raised", "bounced", "latched", "shadow", "recreated", "parked", "deleted")

    def put(name: str, **changes: object) -> None:
        after = [] if name in ("adopted", "raised") else [{"webhook": "resolved"}]
        site.api("PUT", f"rules/{name}", {**valve_rule(f"id = '{name}'", valve="closed"), "after": after, **changes})

    def states(node: Stamp) -> dict[str, str]:
        return {it["rule"]: it["state"] for it in node.request("GET", "/api/v1/alarms")["items"] if it["rule"] in names}

    def await_states(**expected: str) -> None:
        eventually(f"both sides have {expected}", lambda: states(cloud) == states(edge) == expected)

    for name in names:
        put(name, latch=name == "latched", mode="shadow" if name == "shadow" else "live")
        site.add(name)
    await_synchronized(site)
    for name in ("adopted", "raised", "bounced", "latched", "deleted"):
        site.store(name, [{"t": 95}, {"t": 20}] if name in ("raised", "latched") else [{"t": 95}])
    await_states(adopted="active", bounced="active", latched="latched", deleted="active")

    for name in ("adopted", "raised"):
        put(name, run_at="upstream")
    eventually("the edge ends the alarm", lambda: "adopted" not in states(edge))
    await_synchronized(site)
    site.store("raised", [{"t": 95}])
    eventually("upstream raises its own", lambda: "raised" in states(cloud))
    for name in ("adopted", "raised"):
        put(name)
    for gateway in (None, NAME):
        site.api("PATCH", "devices/bounced", {"gateway": gateway})
    site.api("DELETE", "devices/deleted")
    site.api("POST", "alarms/latched:latched/acknowledge", {})
    await_synchronized(site)
    # The edge may have seen the device leave.
    eventually("the device is on the edge", lambda: site.store("bounced", [{"t": 95}]) < 300)
    await_states(bounced="active")
    assert site.local()["parked"] == 0

    site.unplug()
    for name in ("shadow", "recreated", "parked"):
        site.store(name, [{"t": 95}])
    put("shadow")
    for name in ("recreated", "parked"):
        site.api("DELETE", f"devices/{name}")
    site.api("PUT", "devices/recreated", {"gateway": NAME})
    site.plug()
    eventually("the edge removes the device", lambda: not site.has("parked"))
    site.add("parked")
    await_synchronized(site)
    await_states(bounced="active", shadow="active")
    cleared = {it["rule"] for it in site.api("GET", "alarms?state=cleared")["items"]}
    assert cleared >= {"recreated", "parked"} and "shadow" not in cleared, cleared

    # The edge loses the rule, but the condition has not ended.
    put("shadow", where="id = 'other'")
    eventually("the alarm ends with the rule", lambda: "shadow" not in states(cloud))
    await_synchronized(site)
    eventually("the `after` action runs", lambda: resolved)
    assert [b"latched" in body for body in resolved] == [True], resolved


def parking(cloud: Stamp, edge: Stamp) -> None:
    cloud.create()
    site = Site(cloud, edge)
    for name in ("disabled", "deleted", "erased", "other"):
        site.add(name)
    site.unplug()
    site.store("disabled", [0])
    # The boundary compares two clocks, which each round to a millisecond.
    time.sleep(0.01)
    site.api("PATCH", "devices/disabled", {"status": "disabled"})
    time.sleep(0.01)
    for name in ("deleted", "erased"):
        site.api("DELETE", f"devices/{name}")
    for name in ("disabled", "deleted", "erased", "other"):
        assert site.store(name, [1, 2, 3]) < 300
    await_synchronized(site)
    assert (stored := (cloud.telemetry("disabled"), cloud.telemetry("other"))) == ([0], [1, 2, 3]), stored
    eventually("upstream shows them", lambda: site.status()["parked"] == 9)
    assert "3 of disabled, which is disabled" in site.run("edge", "status", NAME)
    assert cloud.result("edge", "replay", NAME)["parked"] == 9

    edge.signal(signal.SIGKILL)
    edge.up()
    site.api("PATCH", "devices/disabled", {"status": "enabled"})
    eventually("the edge enables it", lambda: site.store("disabled", [4]) < 300)
    eventually("they arrive by themselves, in order", lambda: cloud.telemetry("disabled") == [0, 1, 2, 3, 4])

    site.run("erase", "create", "--device", "erased", "--force", "--wait")
    eventually("the erasure reaches them", lambda: site.local()["erased"] == 3)
    site.add("erased")
    developer = cloud.result("token", "create", "--name", "app", "--role", "developer")["token"]
    assert cloud.send("POST", f"/api/v1/edges/{NAME}/replay", {"discard": True}, developer).status == 403
    assert cloud.result("edge", "replay", NAME, "--device", "deleted", "--discard")["parked"] == 0
    status = site.local()
    assert (status["parked"], status["discarded"], status["problems"]) == (0, 3, []), status
    assert cloud.telemetry("erased") == []


def restore_early_copy(cloud: Stamp, backups: str) -> None:
    """Restores the copy of the backup store, with the erasure records that were written since."""
    cloud.down()
    for folder, _, _ in os.walk(backups):
        if os.path.basename(folder) == "erased":
            shutil.copytree(folder, folder.replace(backups, backups + "-early"), dirs_exist_ok=True)
    root_key = cloud.scratch("root_key", (cloud.directory / "root_key").read_text())
    shutil.rmtree(cloud.directory)
    del cloud.environment["HOLDFAST_BACKUP_URL"]
    options = ["--root-key-file", root_key, "--nodes=1", f"--base-port={cloud.port}"]
    cloud.run("backup", "restore", "--from", backups + "-early", *options)
    cloud.up()


def restore(cloud: Stamp, edge: Stamp) -> None:
    """The restore loses an assignment, a rule, an erasure, a setting, a host and messages."""
    backups = str(cloud.directory.parent / "backups")
    cloud.environment["HOLDFAST_BACKUP_URL"] = backups
    cloud.environment["HOLDFAST_BACKUP_INTERVAL"] = "1s"
    cloud.create()
    site = Site(cloud, edge)
    key = site.add("pump", desired={"valve": "open"})
    truck_key = site.add("truck")
    site.api("PUT", "devices/late", {})
    cloud.run("backup", "create")
    shutil.copytree(backups, backups + "-early")
    site.add("late")
    site.api("PUT", "rules/hot", valve_rule("id = 'pump'", valve="closed"))
    site.run("edge", "configure", NAME, "--set", "offline_max=30d", "--wait", "1m")
    site.run("edge", "trust", NAME, "--host", "plant.test")
    context = tls(root_of(edge))
    eventually("the new certificate", lambda: connects(edge, "pump", context, key, "plant.test"))
    await_synchronized(site)
    pump = Device(edge, "pump", key)
    pump.publish("telemetry", {"t": 95})
    site.store("truck", [{"driver": "a"}, {"driver": "b"}])
    await_synchronized(site)
    assert desired(cloud, "pump") == {"valve": "closed"}
    site.unplug()
    site.store("truck", [{"driver": "a", "backlog": True}])
    site.store("late", list(range(50)))
    site.run("erase", "create", "--device", "truck", "--where", "body.driver = 'a'", "--wait")

    restore_early_copy(cloud, backups)
    site.plug()
    eventually("the backlog is parked", lambda: site.local()["parked"] == 50)
    site.await_problem("the restored cluster does not assign it")
    assert site.store("late", [50]) < 300, "the edge serves the device until the resume"
    site.await_problem("may lack hosts of the edge")
    assert connects(edge, "truck", context, truck_key, "plant.test")
    assert value_of(site.local(), "offline_max") == ("30d", "upstream")
    site.run("edge", "trust", NAME, "--host", "plant.test")
    site.api("PATCH", "devices/late", {"gateway": NAME})
    cloud.run("backup", "resume")
    await_synchronized(site)
    assert cloud.telemetry("late") == list(range(51))
    assert cloud.telemetry("truck") == [{"driver": "b"}]
    assert site.local()["erased"] == 2, site.local()
    assert desired(edge, "pump") == {"valve": "closed"} and "open" not in json.dumps(pump.of("twin"))
    (conflict,) = cloud.result("edge", "conflicts", NAME)["items"]
    assert (conflict["edge_value"], conflict["upstream_value"]) == ("closed", "open")
    site.api("PATCH", "devices/pump/twin", {"desired": {"valve": "half"}})
    eventually("an operator's value wins", lambda: desired(edge, "pump") == {"valve": "half"})


def restore_before_enrollment(cloud: Stamp, edge: Stamp) -> None:
    """The restored cluster has never known the edge, which enrolls again with its data."""
    backups = str(cloud.directory.parent / "backups")
    cloud.environment["HOLDFAST_BACKUP_URL"] = backups
    cloud.environment["HOLDFAST_BACKUP_INTERVAL"] = "1s"
    cloud.create()
    cloud.request("PUT", "/api/v1/devices/pump", {})
    cloud.request("PUT", "/api/v1/rules/hot", valve_rule("id = 'pump'", valve="closed"))
    cloud.run("backup", "create")
    shutil.copytree(backups, backups + "-early")
    site = Site(cloud, edge)
    site.add("pump")
    await_synchronized(site)
    site.store("pump", [{"t": 95}, {"t": 97}])
    await_synchronized(site)
    site.unplug()
    site.store("pump", [{"t": 96}])
    site.run("erase", "create", "--device", "pump", "--where", "body.t = 97", "--wait")

    restore_early_copy(cloud, backups)
    token = site.run("edge", "create", NAME)
    site.api("PATCH", "devices/pump", {"gateway": NAME})
    cloud.run("backup", "resume")
    site.proxy.is_plugged = True
    site.init(token)
    await_synchronized(site)
    assert cloud.telemetry("pump") == [{"t": 95}, {"t": 96}]
    assert desired(edge, "pump") == desired(cloud, "pump") == {"valve": "closed"}
    assert ("hot", "pump") in site.alarms() and site.local()["lost_in_restore"] == 0


if __name__ == "__main__":
    run_scenario([known_versions, alarms_converge, parking, restore, restore_before_enrollment], sys.argv[1:])
