"""Takes every kind of state through every operation. Usage: state_operations.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import json
import re
import sys
from pathlib import Path
from typing import Any

from encryption import new_root_key
from polling import eventually
from state_expectations import BY_DESIGN, KNOWN_FAILURES, REASSIGNED
from state_fixture import PROFILE, PUMPS, SHARDS, TENANT, Cluster, Fixture
from state_probes import PROBES

Facts = dict[str, list[Any]]


def without(value: Any, fields: list[str]) -> Any:
    if isinstance(value, dict):
        return {key: without(item, fields) for key, item in value.items() if key not in fields}
    return [without(item, fields) for item in value] if isinstance(value, list) else value


def observe(fixture: Fixture, cluster: Cluster) -> Facts:
    """Probes that write run first, so that the others see their effects."""
    facts = {name: PROBES[name].read(cluster, fixture) for name in sorted(PROBES, key=lambda it: not PROBES[it].writes)}
    empty = [name for name, found in facts.items() if not any(found)]
    assert not empty, f"these probes read nothing from the fixture: {empty}"
    return facts


def known_failures(operation: str) -> dict[str, str]:
    return {name: fault for failing, name, fault in KNOWN_FAILURES if operation in failing}


def listed_probes(operation: str) -> set[str]:
    return known_failures(operation).keys() | BY_DESIGN.get(operation, set())


def check_differences(operation: str, differing: set[str]) -> None:
    listed = listed_probes(operation)
    assert differing <= listed, f"{operation} changed {differing - listed}"
    assert listed <= differing, f"{operation} now handles {listed - differing}; update state_expectations.py"
    for name, fault in known_failures(operation).items():
        print(f"known failure: {operation}, {name}: {fault}")


def compare(operation: str, fixture: Fixture, cluster: Cluster, expected: Facts) -> None:
    listed = listed_probes(operation)
    reassigned = REASSIGNED.get(operation, {})
    differences: dict[str, str] = {}

    def matches(name: str) -> bool:
        probe = PROBES[name]
        fields = f"{probe.ignored} {reassigned.get('*', '')} {reassigned.get(name, '')}".split()
        before, after = without([expected[name], probe.read(cluster, fixture)], fields)
        missing = [fact for fact in before if fact not in after]
        added = [fact for fact in after if fact not in before]
        if before == after or (probe.grows and not missing):
            differences.pop(name, None)
        else:
            differences[name] = f"{len(before)} facts became {len(after)}; missing {missing[:1]}, added {added[:1]}"
        return name not in differences

    # Counts and image files arrive in the background. Listed differences are read once everything else has arrived.
    pending = [name for name, probe in PROBES.items() if name not in listed and not probe.writes]
    remaining = sorted(PROBES.keys() - pending, key=lambda name: (PROBES[name].writes, name))

    def has_arrived() -> bool:
        pending[:] = [name for name in pending if not matches(name)]
        return not pending

    try:
        eventually(f"{operation} keeps the state", has_arrived)
        for name in remaining:
            matches(name)
    finally:
        for name in sorted(differences.keys() - listed):
            print(f"{operation} changed {name}: {differences[name]}")
    check_differences(operation, set(differences))


def switchover(fixture: Fixture, home: Cluster, standby: Cluster) -> None:
    """The standby has received the state as changes."""
    expected = observe(fixture, home)
    home.switch_over(standby)
    compare("switchover", fixture, standby, expected)
    standby.switch_over(home)
    assert standby.result("cluster", "rewrap")["standbys"] == {home.name: [TENANT]}
    home.run("tenant", "replicate", TENANT, "--stop")
    standby.down()


def failover(fixture: Fixture, home: Cluster) -> None:
    """The standby receives the state as a copy. `home` never learns of the failover."""
    expected = observe(fixture, home)
    standby = fixture.start_standby(home, "successor")
    home.down()
    standby.fail_over()
    compare("failover", fixture, standby, expected)
    standby.down()
    home.up()
    home.run("tenant", "resume", TENANT, "--force")
    home.run("tenant", "replicate", TENANT, "--stop", "--force")
    home.await_active()


def export(fixture: Fixture, home: Cluster) -> None:
    expected = observe(fixture, home)
    file = str(fixture.directory / "devices.jsonl")
    home.command("device", "export", file, "--credentials")
    target = fixture.start("imported")
    target.run("tenant", "create", TENANT)
    target.api("PUT", "profiles/plug", PROFILE)
    target.command("device", "import", file)
    compare("export", fixture, target, expected)
    target.down()


def restore(fixture: Fixture, home: Cluster) -> None:
    expected = observe(fixture, home)
    home.back_up()
    home.down()
    for operation, shards in (("restore", SHARDS), ("offline reshard", 3 * SHARDS)):
        restored = fixture.restore(home, f"restored-{shards}", shards=shards)
        compare(operation, fixture, restored, expected)
        restored.down()
    home.up()
    home.await_active()


def rewrap(fixture: Fixture, home: Cluster) -> None:
    def restart(keys: str) -> None:
        home.down()
        file.write_text(keys)
        home.up()
        home.await_active()

    expected = observe(fixture, home)
    file, key = home.directory / "root_key", new_root_key()
    restart(f"{key}{file.read_text()}")
    eventually("the rewrap", lambda: "were rewrapped" in home.run("cluster", "rewrap", code=None))
    restart(key)
    compare("rewrap", fixture, home, expected)


def snapshot(fixture: Fixture, home: Cluster) -> None:
    """Replaces the only node. The logs begin at a restore, so the new node needs a snapshot of every group."""
    expected = observe(fixture, home)
    with open(home.file()["nodes"][0]["log"], encoding="utf-8") as log:
        home.run("cluster", "add")
        home.run("cluster", "remove", "1")
        installed = set(re.findall(r"installed what=(.*)", log.read()))
    assert len(installed) == SHARDS + 1, installed
    home.await_active()
    compare("snapshot", fixture, home, expected)


def erasure(fixture: Fixture, home: Cluster) -> None:
    """Exactly the facts that name the device disappear."""
    before = observe(fixture, home)
    home.command("erase", "create", "--device", PUMPS[0], "--wait")
    expected = {name: [it for it in facts if PUMPS[0] not in json.dumps(it)] for name, facts in before.items()}
    compare("erasure", fixture, home, expected)


def online_reshard(fixture: Fixture, home: Cluster) -> None:
    expected = observe(fixture, home)
    larger = fixture.start_standby(home, "larger", 3 * SHARDS)
    home.switch_over(larger)
    compare("online reshard", fixture, larger, expected)


def operations(fixture: Fixture, home: Cluster, standby: Cluster) -> None:
    fixture.populate(home)
    switchover(fixture, home, standby)
    # The erasure comes early, so that the other operations meet the gaps that it leaves.
    for operation in (export, erasure, failover, restore, rewrap, snapshot, online_reshard):
        operation(fixture, home)


def failback(fixture: Fixture, home: Cluster, standby: Cluster) -> None:
    """The fixture is populated within the replication lag."""
    standby.down()
    fixture.populate(home)
    expected = observe(fixture, home)
    home.down()
    standby.up()
    standby.fail_over()
    standby.write_twin("shared", {"after": 1})
    expected["usage"][0]["twin_updates"] += 2
    expected["usage"][0]["connects"] += 1
    assert "unless the other stamp returns" in standby.run("usage", "--output", "json", code=1)
    standby.recover(home)
    standby.switch_over(home)
    compare("failback", fixture, home, expected)
    assert "without connected minutes" in home.run("usage", "--output", "json")


def main() -> None:
    name, binary, directory, port = sys.argv[1:]
    scenario = {"operations": operations, "failback": failback}[name]
    with Fixture(binary, Path(directory), int(port)) as fixture:
        home = fixture.start_home()
        scenario(fixture, home, fixture.start_standby(home, "standby"))


if __name__ == "__main__":
    main()
